//! Finds the schema versions that restored messages name and etcd lacks.
//!
//! The repair reserves their numbers for uploads, in the history that all partitions share. The release then records
//! the remaining ones as lost.

use std::sync::Arc;

use folio_ledger::{LedgerFactory, RepairReport, StoredLedger};
use folio_service::error::Error;
use folio_service::names::TopicName;
use folio_service::schema::{self, lost};

use super::stores::{may_be_outdated, store_error};
use crate::repair::listing::Listing;
use crate::repair::losses::lost_schemas;
use crate::repair::records::topic_name;

/// How long before the last ledger was closed an interrupted repair may have restored others.
const MAX_REPAIR_MS: u64 = 24 * 60 * 60 * 1_000;

/// Reserves the versions that the restored messages of each outdated topic need, and reports those that are missing.
pub(super) fn reserve_named_versions(
    factory: &LedgerFactory,
    ledgers: &[StoredLedger],
    report: &mut RepairReport,
) -> Result<(), Error> {
    let last_closes = ledgers.iter().filter_map(|stored| stored.closed_at_ms.last());
    let earliest_repair_ms = last_closes.max().map_or(0, |time| time.saturating_sub(MAX_REPAIR_MS));
    let listing = Listing::new(ledgers);

    for stored in ledgers.iter().filter(|stored| may_be_outdated(stored)) {
        let Some(name) = topic_name(&stored.name) else { continue };
        let restored = |stored| restored_ledgers(stored, earliest_repair_ms);
        let snapshots: Vec<_> = listing.snapshots_of(&stored.name).into_iter().map(restored).collect();
        let count = lost::count_named(factory, restored(stored), &snapshots).map_err(store_error)?;
        if count == 0 {
            continue;
        }

        // A damaged head refuses registrations by itself.
        let missing = match lost::reserve_in_cluster(Arc::clone(&factory.parts().metadata), &name, count) {
            Err(schema::Error::Damaged(_)) => continue,
            missing => missing.map_err(store_error)?,
        };
        if missing.is_empty() {
            continue;
        }

        let loss = lost_schemas(&name, &missing);
        report.other_losses.push(format!("{loss}; upload them in their original order before the release"));
    }
    Ok(())
}

/// Returns the ledgers of a topic that the repair may have extended or added. It gives them one time of their close.
fn restored_ledgers(stored: &StoredLedger, earliest_repair_ms: u64) -> &[i64] {
    let last_close = stored.closed_at_ms.last().filter(|time| **time >= earliest_repair_ms);
    let first = stored.closed_at_ms.iter().position(|time| Some(time) == last_close);
    first.map_or(&[], |first| &stored.ledger_ids[first..])
}

/// Records the reserved versions of the topic `stored` as lost, unless they have been uploaded.
pub(super) async fn record_lost_versions(factory: &LedgerFactory, stored: &str) -> Result<(), Error> {
    let Some(name) = TopicName::from_stored(stored) else { return Ok(()) };
    match lost::record_in_cluster(Arc::clone(&factory.parts().metadata), &name).await {
        Err(schema::Error::Damaged(_)) => Ok(()),
        recorded => recorded.map_err(store_error),
    }
}
