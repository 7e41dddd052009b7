//! Tracks the last stored source position of each stream that is replicated to a topic.
//!
//! As for [sequence IDs](super::dedup), a snapshot in the mark-delete properties of a durable cursor covers
//! the entries before the cursor, and recovery replays the [stamps](Stamp) of the entries after it.

use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{
    Entry, ManagedCursor, ManagedLedger, Position, Properties, ScanError, ScanOptions, ScanOutcome,
};
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::{Arc, Mutex};

use super::PendingPublish;
use crate::util::stamp::Stamp;

/// Maximum number of streams to track, which keeps a snapshot within the size limit of cursor properties.
const MAX_STREAMS: usize = 256;
/// Number of stored entries that triggers a snapshot.
const SNAPSHOT_ENTRIES: u64 = 1_000;

/// The source position of a stream's last stored entry. Each connection of the stream holds a clone.
pub(crate) type StreamPosition = Arc<Mutex<Option<Position>>>;

/// Returns the name of the producer that publishes the entries of `stream`.
pub(crate) fn stream_producer_name(stream: u64) -> String {
    format!("folio.replication.{stream:016x}")
}

/// Streams by ID, from the least to the most recently connected.
#[derive(Default)]
struct StreamTable(Vec<(u64, StreamPosition)>);

impl StreamTable {
    /// Returns the position of `stream`, and makes it the most recent one.
    ///
    /// A full table forgets its oldest unconnected stream. Returns `None` if there is none.
    fn touch(&mut self, stream: u64) -> Option<StreamPosition> {
        let position = match self.0.iter().rposition(|(id, _)| *id == stream) {
            Some(index) => self.0.remove(index).1,
            None if self.0.len() < MAX_STREAMS => StreamPosition::default(),
            None => {
                self.0.remove(self.0.iter().position(|(_, position)| Arc::strong_count(position) == 1)?);
                StreamPosition::default()
            }
        };
        self.0.push((stream, Arc::clone(&position)));
        Some(position)
    }

    fn restore(&mut self, stamp: Stamp) {
        if let Some(stored) = self.touch(stamp.stream) {
            let mut stored = stored.lock();
            *stored = (*stored).max(Some(stamp.position));
        }
    }
}

/// The state that deduplicates the entries replicated to a topic.
pub(crate) struct Sources {
    cursor: Arc<ManagedCursor>,
    /// Locked briefly for lookups, and while a snapshot is built.
    table: Mutex<StreamTable>,
    entries_since_snapshot: AtomicU64,
}

impl Sources {
    /// Loads the snapshot from `cursor`, replays the entries after it, and calls `done` with the result.
    ///
    /// If the snapshot is damaged, all entries that `ledger` retains are replayed.
    pub(crate) fn recover(
        ledger: &ManagedLedger<PendingPublish>,
        cursor: ManagedCursor,
        done: impl FnOnce(Result<Self, ScanError>) + Send + 'static,
    ) {
        let mut table = StreamTable::default();
        let mut is_intact = true;
        for text in cursor.mark_properties().values() {
            match Stamp::parse(text) {
                Some(stamp) => table.restore(stamp),
                None => is_intact = false,
            }
        }

        let cursor = Arc::new(cursor);
        let scan_cursor = if is_intact {
            Arc::clone(&cursor)
        } else {
            tracing::warn!(
                topic = ledger.name(),
                "cannot decode a replicated position; searching the log for it"
            );
            Arc::new(ledger.cursor(Position::EARLIEST, || ()))
        };

        let table = Arc::new(Mutex::new(table));
        let scan_table = Arc::clone(&table);
        let visit = move |entry: &Entry| {
            let entry = folio_wire::Entry::parse_trusted(&entry.payload);
            if let Some(stamp) = entry.ok().and_then(|entry| Stamp::of(&entry.metadata)) {
                scan_table.lock().restore(stamp);
            }
            true
        };
        Arc::clone(&scan_cursor).scan_then(ScanOptions::default(), visit, move |scanned| {
            // Dropping the cursor earlier would end its scan.
            drop(scan_cursor);
            let table = Mutex::new(std::mem::take(&mut *table.lock()));
            let sources = Self { cursor, table, entries_since_snapshot: AtomicU64::new(0) };
            done(match scanned {
                Ok(ScanOutcome::Completed) => Ok(sources),
                Ok(_) => Err(ScanError::new(None, None)),
                Err(error) => Err(error),
            });
        });
    }

    /// Returns the position of a connecting stream, or `None` if too many streams are connected.
    pub(crate) fn connect(&self, stream: u64) -> Option<StreamPosition> {
        self.table.lock().touch(stream)
    }

    /// Returns the last stored position of each stream, from the least to the most recently connected.
    pub(crate) fn positions(&self) -> Vec<(u64, Position)> {
        self.table.lock().0.iter().filter_map(|(stream, stored)| Some((*stream, (*stored.lock())?))).collect()
    }

    /// Counts stored entries of any producer, of which `last` is the last, and takes a snapshot if one is due.
    pub(super) fn on_stored(&self, entries: u64, last: Position) {
        // Relaxed: the count only decides when to take a snapshot.
        if self.entries_since_snapshot.fetch_add(entries, Ordering::Relaxed) + entries >= SNAPSHOT_ENTRIES {
            self.snapshot(last.next());
        }
    }

    /// Writes the positions to the cursor. All entries before `end` must have been recorded.
    pub(crate) fn snapshot(&self, end: Position) {
        self.entries_since_snapshot.store(0, Ordering::Relaxed);
        if self.cursor.backlog() == 0 {
            return;
        }
        let stamp = |(stream, stored): &(u64, StreamPosition)| {
            Some(Stamp { stream: *stream, position: (*stored.lock())? })
        };
        // The keys preserve the order of the table.
        let property = |(index, stamp): (usize, Stamp)| (format!("{index:03}"), stamp.to_string());
        let properties: Properties =
            self.table.lock().0.iter().filter_map(stamp).enumerate().map(property).collect();
        // This fails only if the ledger is closed. The next recovery then replays more entries.
        let _acknowledged = self.cursor.mark_delete_with(end, properties);
    }
}
