//! Finds the schema versions that restored messages name and etcd lacks.
//!
//! The repair only notes them in a property, so that uploads can still get their numbers. The release then records the
//! remaining ones as lost.

use std::sync::Arc;

use folio_ledger::{LedgerFactory, ManagedLedger, Promise, RepairReport, StoredLedger, ask, wait};
use folio_service::error::Error;
use folio_service::names::TopicName;
use folio_service::schema::lost;

use super::stores::{may_be_outdated, store_error};
use crate::repair::losses::lost_schemas;
use crate::repair::records::topic_name;

/// The property of a topic that has the number after the highest version that its restored messages name.
const NAMED_VERSIONS: &str = "folio.schema-versions";
/// How long before the last ledger was closed an interrupted repair may have restored others.
const MAX_REPAIR_MS: u64 = 24 * 60 * 60 * 1_000;

/// Notes the versions that the restored messages of each outdated topic need, and reports those that are missing.
pub(super) fn note_named_versions(
    factory: &LedgerFactory,
    ledgers: &[StoredLedger],
    report: &mut RepairReport,
) -> Result<(), Error> {
    let last_closes = ledgers.iter().filter_map(|stored| stored.closed_at_ms.last());
    let earliest_repair_ms = last_closes.max().map_or(0, |time| time.saturating_sub(MAX_REPAIR_MS));

    for stored in ledgers.iter().filter(|stored| may_be_outdated(stored)) {
        let Some(name) = topic_name(&stored.name) else { continue };
        let count =
            lost::count_named(factory, restored_ledgers(stored, earliest_repair_ms)).map_err(store_error)?;
        if count == 0 {
            continue;
        }

        // A damaged head refuses registrations by itself.
        let next = match lost::next_in_cluster(Arc::clone(&factory.parts().metadata), &name) {
            Err(folio_service::schema::Error::Damaged(_)) => continue,
            next => next.map_err(store_error)?,
        };
        if next >= count {
            continue;
        }

        let ledger = wait(factory.ledger(&stored.name)).map_err(store_error)?;
        let noted = count.max(noted_count(&ledger).unwrap_or(0)).to_string();
        wait(ask(|done| ledger.set_property(NAMED_VERSIONS, &noted, done))).map_err(store_error)?;
        wait(ask(|done| ledger.close(done))).map_err(store_error)?;

        let loss = lost_schemas(&name, &(next..count));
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

fn noted_count(ledger: &ManagedLedger<Promise>) -> Option<u64> {
    ledger.properties().get(NAMED_VERSIONS)?.parse().ok()
}

/// Records the noted versions of the topic `stored` as lost, unless they have been uploaded.
pub(super) async fn record_lost_versions(
    factory: &LedgerFactory,
    stored: &str,
    ledger: &ManagedLedger<Promise>,
) -> Result<(), Error> {
    let Some((name, count)) = TopicName::from_stored(stored).zip(noted_count(ledger)) else { return Ok(()) };
    lost::record_in_cluster(Arc::clone(&factory.parts().metadata), &name, count).await.map_err(store_error)
}
