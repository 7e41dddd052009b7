//! Releases the held topics of a cluster, whose brokers may be running.

use std::time::{Duration, UNIX_EPOCH};

use folio_cluster::{Cluster, ClusterBuilder};
use folio_ledger::{LedgerFactory, wait};
use folio_service::error::Error;
use folio_service::topics::stored::release_record;
use folio_service::util::concurrently;

use super::schemas::record_lost_versions;
use super::stores::{is_held, set_field, store_error, with_catalog, with_factory};

/// How often releasing a topic is tried, because its owner may open it again at the same time.
const MAX_ATTEMPTS: usize = 5;

/// Releases the held topics whose names `select` accepts, and returns those names.
pub(super) fn release(
    builder: ClusterBuilder,
    select: &mut dyn FnMut(&str) -> bool,
) -> Result<Vec<String>, Error> {
    let cluster = builder.create(false).assume_loss(false).backup_interval(Duration::ZERO).connect()?;

    let released = with_factory(&cluster, |factory| release_selected(factory, select));
    // Notify the brokers after a failure too, because some topics may have been released.
    let notified = notify_brokers(&cluster);
    wait(cluster.close())?;

    let names = released?;
    notified?;
    Ok(names)
}

pub(super) fn release_selected(
    factory: &LedgerFactory,
    select: &mut dyn FnMut(&str) -> bool,
) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for ledger in wait(factory.list()).map_err(store_error)? {
        if is_held(&ledger) && select(&ledger.name) {
            names.push(ledger.name);
        }
    }

    let releases = names.iter().map(|name| release_topic(factory, name)).collect();
    wait(concurrently(releases))?;
    Ok(names)
}

async fn release_topic(factory: &LedgerFactory, name: &str) -> Result<(), Error> {
    let mut attempt = 1;
    while let Err(cause) = try_release_topic(factory, name).await {
        if attempt == MAX_ATTEMPTS {
            return Err(store_error(format!("cannot release {name:?}: {cause}")));
        }
        attempt += 1;
    }
    Ok(())
}

/// Takes a topic over from its owner, and releases it.
async fn try_release_topic(factory: &LedgerFactory, name: &str) -> Result<(), Error> {
    // This goes first, because a topic that is not held is not released again.
    record_lost_versions(factory, name).await?;

    let ledger = factory.ledger(name).await.map_err(store_error)?;
    let released = ledger.release_rescued().await.map_err(store_error);

    // The owner may have taken the topic back already, which does not undo the release.
    let _closed = ledger.close().await;
    released
}

/// Changes the record that makes each broker check its held topics. An idle owner would not notice the takeover.
fn notify_brokers(cluster: &Cluster) -> Result<(), Error> {
    with_catalog(cluster, |catalog| {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().to_string();
        set_field(catalog, &release_record(), "time", now.into())
    })
}
