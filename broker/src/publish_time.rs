//! Reads the publish times of stored entries, from which the age of a backlog follows.

use folio_ledger::storage::{LogStorage, ReadLimits};
use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{Done, Entry, ManagedLedger, Position, ScanOptions, ask};
use folio_sync::{Arc, Mutex};

use crate::error::TopicError;
use crate::snapshot::FILLER_MARKER;

/// The number of entries after which the search for one that has a publish time ends.
const MAX_SEARCHED_ENTRIES: u32 = 100;

/// Returns the publish time of an encoded entry, unless it is malformed or replaces an entry that a repair lost.
pub(crate) fn of(entry: &[u8]) -> Option<u64> {
    let metadata = folio_wire::Entry::parse_trusted(entry).ok()?.metadata;
    (metadata.marker_type != Some(FILLER_MARKER)).then_some(metadata.publish_time_ms)
}

/// Returns the first publish time from `first` on. Reads through the cache.
pub(crate) async fn read<T: Send + 'static>(ledger: &ManagedLedger<T>, first: Position) -> Option<u64> {
    let found = Arc::new(Mutex::new(None));
    let scan_found = Arc::clone(&found);
    let visit = move |entry: &Entry| {
        let time = of(&entry.payload);
        *scan_found.lock() = time;
        time.is_none()
    };

    let cursor = ledger.cursor(first, || ());
    let options =
        ScanOptions { batch: 1, max_entries: MAX_SEARCHED_ENTRIES.into(), ..ScanOptions::default() };
    let scanned = ask(|done: Done<_, TopicError>| {
        cursor.scan_then(options, visit, move |_| {
            let time = *found.lock();
            done.complete(Ok(time));
        });
    });
    scanned.await.ok()?
}

/// Like [`read`], but reads from the store, and only the ledger of `first`.
pub(crate) async fn read_stored(log: &dyn LogStorage, first: Position) -> Option<u64> {
    let limits = ReadLimits { entries: 1, bytes: usize::MAX };
    for entry in first.entry..first.entry.saturating_add(MAX_SEARCHED_ENTRIES.into()) {
        let entries = ask(|done| log.read(first.ledger, entry, limits, done)).await.ok()?;
        if let Some(time) = of(entries.first()?) {
            return Some(time);
        }
    }
    None
}
