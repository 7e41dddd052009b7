//! Repairs a cluster whose etcd is restored, lost or damaged, and releases the topics that this holds.

mod catalog;
mod partitions;
mod recreated;
mod release;
mod schemas;
mod stores;
#[cfg(test)]
mod tests;

use folio_broker::{StoredSnapshots, TransactionCoordinator};
use folio_cluster::{Cluster, ClusterBuilder};
use folio_ledger::storage::{MetadataStore, StoreError};
use folio_ledger::{LedgerFactory, RepairReport, StoredLedger, ask, wait};
use folio_service::config::Location;
use folio_service::error::Error;
use folio_service::refusal::REPLICATION_PAUSED;
use folio_service::replication::pause;

use self::catalog::repair_catalog;
use self::partitions::restore_partitions;
use self::recreated::separate_recreated_topics;
use self::schemas::reserve_named_versions;
use self::stores::{may_be_outdated, store_error, with_catalog, with_factory};
use super::losses::{describe_lost_blocks, lost_snapshot};
use crate::builder::ServerBuilder;

const UNKNOWN_LOCATION: &str = "the brokers have not recorded their bucket, as releases up to 0.1.2 do not, so it counts \
                                as the original; if it is a copy, keep its brokers from reaching the remote clusters";

impl ServerBuilder {
    /// Repairs the cluster that `storageUrl` and `etcdEndpoints` name, as `folio repair` does.
    ///
    /// In addition to [`ClusterBuilder::repair`](folio_cluster::ClusterBuilder::repair), it gives partitioned
    /// topics the partitions that were added after etcd's state, and transactions their outcomes. Like
    /// [`repair`](crate::repair()), it replaces damaged settings, and holds the topics that depend on them. No broker
    /// may be running.
    ///
    /// If the bucket is a copy of the one that the brokers have used, replication is paused, unless
    /// [`resume_replication`](Self::resume_replication) is set.
    ///
    /// # Errors
    /// Fails if a setting is invalid or missing, or like that method.
    pub fn repair_cluster(self, mut progress: impl FnMut(u64)) -> Result<RepairReport, Error> {
        let resumes_replication = self.resumes_replication;
        let (builder, location) = self.into_cluster_builder()?;
        repair(builder, &location, resumes_replication, &mut progress)
    }

    /// Releases the held topics of that cluster whose names `select` accepts, and returns those names.
    ///
    /// The brokers may be running. The clients of each released topic then reconnect.
    ///
    /// # Errors
    /// Fails if a setting is invalid or missing, or if etcd or the bucket cannot be used. It can be repeated.
    pub fn release_in_cluster(self, mut select: impl FnMut(&str) -> bool) -> Result<Vec<String>, Error> {
        release::release(self.into_cluster_builder()?.0, &mut select)
    }
}

/// Performs a repair. Not generic, so that it is compiled here instead of in each calling crate.
fn repair(
    builder: ClusterBuilder,
    location: &Location,
    resumes_replication: bool,
    progress: &mut dyn FnMut(u64),
) -> Result<RepairReport, Error> {
    builder.repair_with(progress, |cluster, report| {
        repair_topics(cluster, report)?;
        wait(pause_if_moved(&cluster.metadata(), location, resumes_replication)).map_err(store_error)
    })
}

/// Records the bucket's `location`, and pauses replication if the brokers have used another.
async fn pause_if_moved(
    store: &dyn MetadataStore,
    location: &Location,
    resumes_replication: bool,
) -> Result<(), StoreError> {
    let last = pause::last_location(store).await?;
    if last.is_none() && !resumes_replication {
        tracing::warn!("{UNKNOWN_LOCATION}");
    }

    let has_moved = last.is_some_and(|last| last != *location);
    let is_paused = !resumes_replication && (has_moved || pause::is_paused(store).await?);
    ask(|done| store.commit(vec![pause::set_paused(is_paused), pause::set_location(location)], done)).await?;

    if is_paused {
        tracing::warn!("{REPLICATION_PAUSED}");
    }
    Ok(())
}

/// Makes the catalogue and the topics' properties agree with the repaired stores, and adds to their `report`.
#[doc(hidden)]
pub fn repair_topics(cluster: &Cluster, report: &mut RepairReport) -> Result<(), Error> {
    let was_outdated = !report.held.is_empty();
    if was_outdated {
        separate_recreated_topics(cluster, report)?;
    }

    with_factory(cluster, |factory| {
        // Unlike the report, the list also shows the topics that an interrupted repair has held.
        let ledgers = wait(factory.list()).map_err(store_error)?;

        // This goes first, because a damaged catalogue cannot be loaded.
        repair_catalog(factory, &ledgers, report)?;
        with_catalog(cluster, |catalog| restore_partitions(catalog, &ledgers, report))?;
        restore_compaction(factory, &ledgers, report)?;
        reserve_named_versions(factory, &ledgers, report)?;

        if was_outdated {
            wait(TransactionCoordinator::recover(factory, &ledgers, report))?;
        }
        Ok(())
    })?;

    describe_lost_blocks(report);
    Ok(())
}

/// Lets each outdated topic serve what is intact of its compacted snapshot. Reports the snapshots that are lost.
fn restore_compaction(
    factory: &LedgerFactory,
    ledgers: &[StoredLedger],
    report: &mut RepairReport,
) -> Result<(), Error> {
    let snapshots = StoredSnapshots::new(ledgers.iter().map(|stored| &stored.name));

    for stored in ledgers {
        let StoredLedger { name, properties, .. } = stored;
        if snapshots.is_missing(name, properties) {
            report.other_losses.push(lost_snapshot(name));
        }
        if !may_be_outdated(stored) {
            continue;
        }

        // Opening a topic takes several commits, so skip it unless a property changes.
        let mut changed = snapshots.repaired_properties(name, properties, true);
        changed.retain(|key, value| properties.get(key) != Some(value));
        if changed.is_empty() {
            continue;
        }

        let ledger = wait(factory.ledger(name)).map_err(store_error)?;
        for (key, value) in &changed {
            wait(ledger.set_property(key, value)).map_err(store_error)?;
        }
        wait(ledger.close()).map_err(store_error)?;
    }
    Ok(())
}
