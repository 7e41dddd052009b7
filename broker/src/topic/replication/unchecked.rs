//! Records the ledgers that a stream cannot have sent, which detects a source that was restored from a backup.
//!
//! A restored store allocates ledger IDs again that the destination may have seen, and would discard as
//! duplicates. Each open therefore persists its first ledger ID as *unchecked* before anything is published,
//! unless an earlier one is still recorded. The replicator compares the destination's position with that ID,
//! and clears it before it sends anything. A position in an unchecked ledger thus comes from another history.

use folio_ledger::unstable::LedgerCallbacks;
use folio_ledger::{Done, LedgerError, ManagedLedger, Position};

use super::change::STREAM_PROPERTY;
use crate::publish::PendingPublish;

type Ledger = ManagedLedger<PendingPublish>;

/// Returns the name of the ledger property that holds the ID. Its value is empty once it is cleared.
fn property(remote: &str) -> String {
    format!("folio.unchecked.{remote}")
}

/// Returns the name of the ledger property that holds the last entry before the unchecked ledgers.
fn last_entry_property(remote: &str) -> String {
    format!("folio.unchecked-after.{remote}")
}

/// Returns the last entry before the unchecked ledgers of the stream to `remote`, if it has any such ledgers.
pub(super) fn last_entry(ledger: &Ledger, remote: &str) -> Option<Position> {
    first(ledger, remote)?;
    let properties = ledger.properties();
    let last = properties.get(&last_entry_property(remote))?.parse::<Position>().ok();
    Some(last.filter(|last| last.entry >= 0).unwrap_or(Position::EARLIEST))
}

/// Returns the first unchecked ledger of the stream to `remote`, if it has one.
pub(super) fn first(ledger: &Ledger, remote: &str) -> Option<i64> {
    let properties = ledger.properties();
    let text = properties.get(&property(remote)).filter(|text| !text.is_empty())?;

    // If the ID is damaged, every ledger is unchecked. A new stream then repeats entries, but skips none.
    Some(text.parse().unwrap_or(0))
}

/// Returns the lowest ID that the ledgers of the current owner can have.
fn first_of_owner(ledger: &Ledger) -> i64 {
    ledger.epoch().cast_signed() - 1
}

/// Returns a position after which no earlier owner has sent anything to `remote`.
pub(super) fn max_sent(ledger: &Ledger, remote: &str) -> Position {
    Position { ledger: first(ledger, remote).unwrap_or_else(|| first_of_owner(ledger)), entry: -1 }
}

/// Marks the ledgers of a newly opened topic as unchecked, also for the streams of removed remotes.
///
/// `last` is the last entry that the topic had before anything could be trimmed.
pub(in crate::topic) async fn mark(ledger: &Ledger, last: Position) -> Result<(), LedgerError> {
    let properties = ledger.properties();
    for remote in properties.keys().filter_map(|name| name.strip_prefix(STREAM_PROPERTY)) {
        if first(ledger, remote).is_none() {
            let last = last.to_string();
            ledger.set_property(&last_entry_property(remote), &last).await?;

            let id = first_of_owner(ledger).to_string();
            ledger.set_property(&property(remote), &id).await?;
        }
    }
    Ok(())
}

/// Persists that the stream to `remote` may send any ledger.
pub(super) fn clear(ledger: &Ledger, remote: &str, done: Done<(), LedgerError>) {
    ledger.set_property_then(&property(remote), "", done);
}
