//! Repairs a cluster whose etcd has been restored or lost, and releases the topics that this holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::ledger::{HELD_PROPERTY, LedgerFactory, LedgerOptions, StoredLedger, ask};
use folio_broker::{Broker, StoredSnapshots, wait};
use folio_cluster::Cluster;
use folio_ledger::RepairReport;
use folio_service::catalog::{Catalog, Key};
use folio_service::error::Error;
use folio_service::names::TopicName;
use folio_service::service::is_valid_field;
use folio_service::topics::partitions::PARTITIONS;
use folio_service::topics::stored::release_record;
use folio_service::util::concurrently;

use crate::builder::ServerBuilder;

/// How often releasing a topic is tried, because its owner may open it again at the same time.
const RELEASE_ATTEMPTS: usize = 5;

impl ServerBuilder {
    /// Repairs the cluster that `storageUrl` and `etcdEndpoints` name, as `folio repair` does.
    ///
    /// In addition to [`ClusterBuilder::repair`](folio_cluster::ClusterBuilder::repair), it gives partitioned
    /// topics the partitions that were added after etcd's state. No broker may be running.
    ///
    /// # Errors
    /// Fails if a setting is invalid or missing, or like that method.
    pub fn repair_cluster(self, progress: impl FnMut(u64)) -> Result<RepairReport, Error> {
        let builder = self.into_cluster_builder()?;
        let mut report = builder.clone().repair(progress)?;
        let cluster = builder.backup_interval(Duration::ZERO).connect()?;
        let restored =
            with_catalog(&cluster, |broker, catalog| restore_partitions(broker, catalog, &mut report))
                .and_then(|()| restore_compaction(&cluster, &mut report));
        wait(cluster.close())?;
        super::describe_lost_blocks(&mut report);
        if !report.held.is_empty() {
            report.other_losses.push(super::LOST_TRANSACTIONS.to_owned());
        }
        restored.map(|()| report)
    }

    /// Releases the held topics of that cluster whose names `select` accepts, and returns those names.
    ///
    /// The brokers may be running. The clients of each released topic then reconnect.
    ///
    /// # Errors
    /// Fails if a setting is invalid or missing, or if etcd or the bucket cannot be used. It can be repeated.
    pub fn release_in_cluster(self, select: impl FnMut(&str) -> bool) -> Result<Vec<String>, Error> {
        let cluster = self.into_cluster_builder()?.create(false).backup_interval(Duration::ZERO).connect()?;
        let released = release(&cluster, select);
        // Also after a failure, because some topics may have been released.
        let announced = with_catalog(&cluster, |_, catalog| {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().to_string();
            set(catalog, &release_record(), "time", now)
        });
        wait(cluster.close())?;
        released.and_then(|names| announced.map(|()| names))
    }
}

fn with_catalog(
    cluster: &Cluster,
    work: impl FnOnce(&Broker, &Arc<Catalog>) -> Result<(), Error>,
) -> Result<(), Error> {
    let broker = Broker::builder().threads(1).with_stores(cluster.log(), cluster.metadata())?;
    let catalog = Arc::new(Catalog::new(Some(cluster), is_valid_field));
    wait(catalog.load(&broker))?;
    work(&broker, &catalog)?;
    Ok(wait(broker.close())?)
}

fn set(catalog: &Arc<Catalog>, key: &Key, field: &str, value: impl serde::Serialize) -> Result<(), Error> {
    Ok(wait(catalog.set(key, field, value)).map_err(|refusal| folio_cluster::Error::Etcd(refusal.message))?)
}

/// Corrects the partition counts that would hide a restored topic or partition.
fn restore_partitions(
    broker: &Broker,
    catalog: &Arc<Catalog>,
    report: &mut RepairReport,
) -> Result<(), Error> {
    // An interrupted repair may have restored and held them.
    let stored = wait(broker.ledger_factory().list());
    let stored = stored.map_err(|error| folio_cluster::Error::Etcd(error.to_string()))?.into_iter();
    let held: BTreeSet<_> = stored
        .filter(|ledger| ledger.properties.contains_key(HELD_PROPERTY))
        .map(|ledger| ledger.name)
        .collect();
    let is_rebuilt = |stored: &String| report.rebuilt.binary_search(stored).is_ok();
    let mut parents = BTreeMap::<_, (u32, bool)>::new();
    for stored in &held {
        if let Some((parent, index)) = TopicName::from_stored(stored).and_then(|name| name.parent()) {
            let (count, is_new) = parents.entry(parent).or_default();
            (*count, *is_new) = (index.saturating_add(1).max(*count), *is_new || is_rebuilt(stored));
        }
    }
    let mut losses = Vec::new();
    for (name, (count, is_new)) in parents {
        let (key, plain) = (Key::topic(&name), name.stored());
        let known: u32 = catalog.get(&key, PARTITIONS).unwrap_or(0);
        // A topic that was created again as the other kind replaces its predecessor.
        let is_plain = held.contains(&plain) && !is_new && (known == 0 || is_rebuilt(&plain));
        if held.contains(&plain) {
            let (used, hidden) = if is_plain { ("plain", "partitioned") } else { ("partitioned", "plain") };
            losses
                .push(format!("the kind of {name}; it is {used}, which hides a {hidden} topic of that name"));
        }
        if is_plain {
            set(catalog, &key, PARTITIONS, None::<u32>)?;
        } else if known < count {
            set(catalog, &key, PARTITIONS, count)?;
            losses.push(format!(
                "the partition count of {name}; it now has the {count} partitions that the bucket shows, so raise \
                 that number if it had more"
            ));
        }
    }
    report.other_losses.append(&mut losses);
    Ok(())
}

fn failed(error: &dyn std::fmt::Display) -> Error {
    folio_cluster::Error::Etcd(error.to_string()).into()
}

/// Returns a factory that trims nothing. The owner applies the real retention when it opens a topic again.
fn factory(cluster: &Cluster) -> Result<LedgerFactory, Error> {
    let options = LedgerOptions {
        retention_time: None,
        retention_bytes: None,
        create: false,
        ..LedgerOptions::default()
    };
    let factory = LedgerFactory::builder().options(options).with_stores(cluster.log(), cluster.metadata());
    factory.map_err(|error| failed(&error))
}

/// Lets each compacted topic that the repair holds serve what is intact of its snapshot.
fn restore_compaction(cluster: &Cluster, report: &mut RepairReport) -> Result<(), Error> {
    let factory = factory(cluster)?;
    let stored = wait(factory.list()).map_err(|error| failed(&error))?;
    let snapshots = StoredSnapshots::new(stored.iter().map(|ledger| &ledger.name));
    for StoredLedger { name, properties, .. } in &stored {
        report
            .other_losses
            .extend(snapshots.is_missing(name, properties).then(|| super::lost_snapshot(name)));
        let mut repaired = snapshots.repaired_properties(name, properties, true);
        repaired.retain(|key, value| properties.get(key) != Some(value));
        if properties.contains_key(HELD_PROPERTY) && !repaired.is_empty() {
            let ledger = wait(factory.ledger(name)).map_err(|error| failed(&error))?;
            for (key, value) in &repaired {
                wait(ask(|done| ledger.set_property(key, value, done))).map_err(|error| failed(&error))?;
            }
            wait(ask(|done| ledger.close(done))).map_err(|error| failed(&error))?;
        }
    }
    let _nothing_is_open = wait(factory.close());
    Ok(())
}

fn release(cluster: &Cluster, mut select: impl FnMut(&str) -> bool) -> Result<Vec<String>, Error> {
    let factory = factory(cluster)?;
    let stored = wait(factory.list()).map_err(|error| failed(&error))?.into_iter();
    let names: Vec<_> = stored
        .filter(|ledger| ledger.properties.contains_key(HELD_PROPERTY) && select(&ledger.name))
        .map(|ledger| ledger.name)
        .collect();
    let attempts = names.iter().map(|name| async {
        let mut result = release_one(&factory, name).await;
        for _ in 1..RELEASE_ATTEMPTS {
            if result.is_err() {
                result = release_one(&factory, name).await;
            }
        }
        result.map_err(|cause| failed(&format_args!("cannot release {:?}: {cause}", *name)))
    });
    let released = wait(concurrently(attempts.collect()));
    let _nothing_is_open = wait(factory.close());
    released.map(|_| names)
}

/// Takes a topic over from its owner, and releases it.
async fn release_one(factory: &LedgerFactory, name: &str) -> Result<(), String> {
    let ledger = factory.ledger(name).await.map_err(|error| error.to_string())?;
    let released = ask(|done| ledger.release_rescued(done)).await;
    let _may_be_fenced = ask(|done| ledger.close(done)).await;
    released.map_err(|error| error.to_string())
}
