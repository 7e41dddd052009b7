//! Deduplicates messages by producer name and sequence ID.
//!
//! Two sequence IDs are tracked for each name: the highest *pushed* to the ledger, and the highest *stored*.
//! A message above the pushed ID is new, and one at or below the stored ID is a duplicate. Between the two,
//! its status is unknown until the appends in flight complete.
//!
//! A *snapshot* persists the stored IDs as the mark-delete properties of a durable cursor. It covers every
//! entry before the cursor's first unacknowledged position. Recovery loads the snapshot and replays the
//! entries from that position on. The IDs are read after the position is chosen, so a snapshot may cover
//! later entries too, but never misses an earlier one.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_ledger::{
    Entry, MAX_PROPERTIES_BYTES, ManagedCursor, Position, Properties, ScanError, ScanOptions, ScanOutcome,
};
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::Instant;
use folio_sync::{Arc, Counter, Mutex};

use crate::options::Deduplication;
use crate::util::stamp::Stamp;

/// Maximum size of a snapshot, which must fit in a cursor's mark-delete properties.
const MAX_SNAPSHOT_BYTES: usize = MAX_PROPERTIES_BYTES;
/// Minimum number of entries per producer name that triggers a snapshot. This bounds the cost per entry.
const MIN_ENTRIES_PER_NAME: u64 = 16;
/// Snapshot bytes reserved for each producer, in addition to the length of its name.
const NAME_OVERHEAD_BYTES: usize = 26;

/// The highest pushed and stored sequence IDs of one producer name, each plus 1, or 0 if there is none.
#[derive(Debug)]
pub(crate) struct Sequences {
    pushed: AtomicU64,
    stored: AtomicU64,
}

/// The result of checking a sequence ID for duplication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupStatus {
    New,
    Duplicate,
    Unknown,
}

// Relaxed throughout: only one producer at a time uses a name, nothing is in flight during a reset, and the
// next producer is admitted under a lock.
impl Sequences {
    fn new(next: u64) -> Self {
        Self { pushed: AtomicU64::new(next), stored: AtomicU64::new(next) }
    }

    /// Returns the status of an entry, and records the entry as pushed if it is new.
    ///
    /// `sequence` is its lowest sequence ID, and `next` is its highest plus 1.
    #[inline]
    pub(crate) fn check_and_advance(&self, sequence: u64, next: u64) -> DedupStatus {
        if sequence >= self.pushed.load(Ordering::Relaxed) {
            self.pushed.store(next, Ordering::Relaxed);
            DedupStatus::New
        } else if sequence < self.stored.load(Ordering::Relaxed) {
            DedupStatus::Duplicate
        } else {
            DedupStatus::Unknown
        }
    }

    /// Returns the highest sequence ID that was pushed to the ledger, if any.
    pub(crate) fn last(&self) -> Option<u64> {
        self.pushed.load(Ordering::Relaxed).checked_sub(1)
    }

    fn record_stored(&self, next: u64) {
        self.stored.store(next.max(self.stored.load(Ordering::Relaxed)), Ordering::Relaxed);
    }
}

struct ProducerRecord {
    sequences: Arc<Sequences>,
    /// The time at which maintenance first found no producer with this name.
    idle_since: Option<Instant>,
}

impl ProducerRecord {
    /// Returns `true` if a producer is using this name.
    fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.sequences) > 1
    }
}

#[derive(Default)]
struct SequenceTable {
    by_name: BTreeMap<String, ProducerRecord>,
    bytes: usize,
}

impl SequenceTable {
    fn add(&mut self, name: &str, next: u64) -> Arc<Sequences> {
        self.bytes += name.len() + NAME_OVERHEAD_BYTES;
        let sequences = Arc::new(Sequences::new(next));
        self.by_name
            .insert(name.to_owned(), ProducerRecord { sequences: Arc::clone(&sequences), idle_since: None });
        sequences
    }

    /// Retains only the records for which `keep` returns `true`.
    fn retain(&mut self, mut keep: impl FnMut(&mut ProducerRecord) -> bool) {
        let mut freed = 0;
        self.by_name.retain(|name, record| {
            let is_retained = keep(record);
            freed += if is_retained { 0 } else { name.len() + NAME_OVERHEAD_BYTES };
            is_retained
        });
        self.bytes -= freed;
    }

    /// Records the sequence ID of a stored entry during recovery. Returns `false` if the entry is malformed.
    fn replay(&mut self, entry: &Entry) -> bool {
        let Ok(entry) = folio_wire::Entry::parse_trusted(&entry.payload) else { return false };
        let metadata = entry.metadata;
        let is_last_chunk = metadata
            .chunks
            .is_none_or(|chunks| metadata.chunk_id.is_none_or(|chunk_id| chunk_id + 1 >= chunks));
        // A replicated entry has the name and sequence ID of a producer of another topic.
        if metadata.marker_type.is_none() && is_last_chunk && Stamp::of(&metadata).is_none() {
            let name = metadata.producer_name;
            let record = self.by_name.get(name).map(|record| Arc::clone(&record.sequences));
            record
                .unwrap_or_else(|| self.add(name, 0))
                .record_stored(metadata.last_sequence_id().saturating_add(1));
        }
        true
    }
}

/// The deduplication state of a topic.
pub(crate) struct Dedup {
    options: Deduplication,
    cursor: Arc<ManagedCursor>,
    /// Locked briefly for lookups, and while a snapshot is built.
    table: Mutex<SequenceTable>,
    /// Number of entries that triggers a snapshot. It grows with the number of names to amortize the cost.
    snapshot_threshold: AtomicU64,
    /// Incremented only by append completions, which run on one thread at a time.
    entries_since_snapshot: AtomicU64,
    /// Number of entries that could not be parsed during recovery.
    pub(crate) unreadable: u64,
    /// Number of snapshots that the cursor rejected.
    pub(crate) failures: Counter,
}

impl Dedup {
    /// Loads the snapshot from `cursor`, replays the entries after it, and calls `done` with the result.
    pub(crate) fn recover(
        options: Deduplication,
        cursor: ManagedCursor,
        done: impl FnOnce(Result<Self, ScanError>) + Send + 'static,
    ) {
        let mut table = SequenceTable::default();
        for (name, next) in &*cursor.mark_properties() {
            table.add(name, next.parse().unwrap_or(0));
        }
        let recovered = Arc::new(Mutex::new((table, 0_u64)));
        let (scan_state, cursor) = (Arc::clone(&recovered), Arc::new(cursor));
        let visit = move |entry: &Entry| {
            let (table, unreadable) = &mut *scan_state.lock();
            *unreadable += u64::from(!table.replay(entry));
            true
        };
        let dedup_cursor = Arc::clone(&cursor);
        cursor.scan(ScanOptions::default(), visit, move |scanned| {
            let (table, unreadable) = std::mem::take(&mut *recovered.lock());
            let dedup = Self {
                snapshot_threshold: AtomicU64::new(options.entries),
                options,
                cursor: dedup_cursor,
                table: Mutex::new(table),
                entries_since_snapshot: AtomicU64::new(0),
                unreadable,
                failures: Counter::default(),
            };
            dedup.reset_to_stored();
            done(match scanned {
                Ok(ScanOutcome::Completed) => Ok(dedup),
                Ok(_) => Err(ScanError::new(None, None)),
                Err(error) => Err(error),
            });
        });
    }

    /// Returns the sequence IDs for `name`, adding a record if needed. Returns `None` if the table is full.
    pub(crate) fn sequences(&self, name: &str) -> Option<Arc<Sequences>> {
        let mut table = self.table.lock();
        if let Some(record) = table.by_name.get_mut(name) {
            record.idle_since = None;
            return Some(Arc::clone(&record.sequences));
        }
        let has_capacity = |table: &SequenceTable| {
            table.bytes + name.len() + NAME_OVERHEAD_BYTES <= MAX_SNAPSHOT_BYTES
                && table.by_name.len() < self.options.max_names
        };
        if !has_capacity(&table) {
            // Unused names that never published hold no information, so they can be evicted.
            table.retain(|record| record.is_in_use() || record.sequences.last().is_some());
        }
        has_capacity(&table).then(|| table.add(name, 0))
    }

    /// Records a stored entry, and takes a snapshot if one is due.
    ///
    /// `next` is the entry's highest sequence ID plus 1, or 0 if it is exempt from deduplication.
    pub(crate) fn record_stored(&self, sequences: &Sequences, next: u64, position: Position) {
        sequences.record_stored(next);
        let entries = self.entries_since_snapshot.load(Ordering::Relaxed) + 1;
        self.entries_since_snapshot.store(entries, Ordering::Relaxed);
        if entries >= self.snapshot_threshold.load(Ordering::Relaxed) {
            self.snapshot(position.next());
        }
    }

    /// Writes the stored sequence IDs to the cursor. All entries before `end` must have been recorded.
    pub(crate) fn snapshot(&self, end: Position) {
        self.entries_since_snapshot.store(0, Ordering::Relaxed);
        let table = self.table.lock();
        let threshold = self.options.entries.max(MIN_ENTRIES_PER_NAME * table.by_name.len() as u64);
        self.snapshot_threshold.store(threshold, Ordering::Relaxed);
        let next = |record: &ProducerRecord| record.sequences.stored.load(Ordering::Relaxed);
        let stored = table.by_name.iter().filter(|(_, record)| next(record) > 0);
        let properties: Properties =
            stored.map(|(name, record)| (name.clone(), next(record).to_string())).collect();
        drop(table);
        if self.cursor.mark_delete_with(end, properties).is_err() {
            self.failures.add(1);
        }
    }

    /// Resets the pushed sequence IDs to the stored ones, so that failed messages can be published again.
    ///
    /// No message may be in flight.
    pub(crate) fn reset_to_stored(&self) {
        for record in self.table.lock().by_name.values() {
            let stored = record.sequences.stored.load(Ordering::Relaxed);
            record.sequences.pushed.store(stored, Ordering::Relaxed);
        }
    }

    /// Removes the names that have had no producer for [`Deduplication::inactivity`].
    pub(crate) fn remove_inactive(&self, now: Instant) {
        let inactivity: Duration = self.options.inactivity;
        self.table.lock().retain(|record| {
            if record.is_in_use() {
                record.idle_since = None;
                return true;
            }
            now.since(*record.idle_since.get_or_insert(now)) < inactivity
        });
    }

    /// Returns the interval between periodic snapshots.
    pub(crate) fn interval(&self) -> Duration {
        self.options.interval
    }
}
