//! Deduplicates messages by producer name and sequence ID.
//!
//! Two sequence IDs are tracked for each name: the highest *pushed* to the ledger, and the highest *stored*.
//! A message above the pushed ID is new, and one at or below the stored ID is a duplicate. Between the two,
//! its status is unknown until the appends in flight complete.
//!
//! A *snapshot* persists the stored IDs as the mark-delete properties of durable [cursors](shards). It covers
//! every entry before their first unacknowledged position. Recovery loads the snapshot and replays the
//! entries from that position on. The IDs are read after the position is chosen, so a snapshot may cover
//! later entries too, but never misses an earlier one.

mod shards;
mod table;

use folio_ledger::{Entry, ManagedLedger, Position, ScanError, ScanOptions, ScanOutcome, ask};
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

use self::shards::Shards;
use self::table::SequenceTable;
use super::PendingPublish;
use crate::error::TopicError;
use crate::options::Deduplication;

pub(crate) use self::shards::stored_dedup_cursors;
pub(crate) use self::table::{DedupStatus, Sequences};

/// Minimum number of entries per producer name that triggers a snapshot. This bounds the cost per entry.
const MIN_ENTRIES_PER_NAME: u64 = 16;

/// The deduplication state of a topic.
pub(crate) struct Dedup {
    options: Deduplication,
    shards: Arc<Shards>,
    /// Locked briefly for lookups, and while a snapshot is built.
    table: Mutex<SequenceTable>,
    /// Number of entries that triggers a snapshot. It grows with the number of names to amortize the cost.
    snapshot_threshold: AtomicU64,
    /// Incremented only by append completions, which run on one thread at a time.
    entries_since_snapshot: AtomicU64,
    /// When maintenance last started a snapshot, or else when the topic was opened.
    last_periodic_at: Mutex<Instant>,
    /// Number of entries that could not be parsed during recovery.
    pub(crate) unreadable: u64,
}

impl Dedup {
    /// Loads the snapshot and replays the entries after it.
    pub(crate) async fn recover(
        options: Deduplication,
        ledger: &Arc<ManagedLedger<PendingPublish>>,
        now: Instant,
    ) -> Result<Self, TopicError> {
        let shards = Shards::open(ledger, options.repair).await.map_err(TopicError::Cursor)?;
        let (mut table, cursors) = (SequenceTable::default(), shards.cursors());
        for (shard, cursor) in cursors.iter().enumerate() {
            table.load(shard, &cursor.mark_properties());
        }
        let recovered = Arc::new(Mutex::new((table, 0_u64)));
        let scan_state = Arc::clone(&recovered);
        let visit = move |entry: &Entry| {
            let (table, unreadable) = &mut *scan_state.lock();
            *unreadable += u64::from(!table.replay(entry));
            true
        };
        // This is the main cursor, unless another one was repaired.
        let oldest = cursors.iter().min_by_key(|cursor| cursor.first_unacked()).unwrap_or(&cursors[0]);
        ask(|done| {
            oldest.scan(ScanOptions::default(), visit, move |scanned| {
                done.complete(match scanned {
                    Ok(ScanOutcome::Completed) => Ok(()),
                    Ok(_) => Err(TopicError::Deduplication(ScanError::new(None, None))),
                    Err(error) => Err(TopicError::Deduplication(error)),
                });
            });
        })
        .await?;
        let (mut table, unreadable) = std::mem::take(&mut *recovered.lock());
        table.reset_to_stored();
        if table.len() > options.max_names {
            table.evict(options.max_names);
        }
        Ok(Self {
            snapshot_threshold: AtomicU64::new(options.entries),
            options,
            shards: Arc::new(shards),
            table: Mutex::new(table),
            entries_since_snapshot: AtomicU64::new(0),
            last_periodic_at: Mutex::new(now),
            unreadable,
        })
    }

    /// Returns the sequence IDs for `name`, adding a record if needed. Returns `None` if the table is full.
    pub(crate) fn sequences(&self, name: &str) -> Option<Arc<Sequences>> {
        self.table.lock().get_or_add(name, self.options.max_names)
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

    /// Writes the stored sequence IDs to the cursors. All entries before `end` must have been recorded.
    pub(crate) fn snapshot(&self, end: Position) {
        self.entries_since_snapshot.store(0, Ordering::Relaxed);
        let table = self.table.lock();
        let threshold = self.options.entries.max(MIN_ENTRIES_PER_NAME * table.len() as u64);
        self.snapshot_threshold.store(threshold, Ordering::Relaxed);
        let snapshot = table.snapshot();
        drop(table);
        Shards::write(&self.shards, end, snapshot);
    }

    /// Returns the number of snapshots that could not be written.
    pub(crate) fn failures(&self) -> u64 {
        self.shards.failures.get()
    }

    /// Resets the pushed sequence IDs to the stored ones, so that failed messages can be published again.
    ///
    /// No message may be in flight.
    pub(crate) fn reset_to_stored(&self) {
        self.table.lock().reset_to_stored();
    }

    /// Removes the names that have had no producer for [`Deduplication::inactivity`].
    pub(crate) fn remove_inactive(&self, now: Instant) {
        self.table.lock().remove_inactive(now, self.options.inactivity);
    }

    /// Returns `true`, and restarts the interval, if a periodic snapshot is due.
    pub(crate) fn start_periodic_snapshot(&self, now: Instant) -> bool {
        let mut last_periodic_at = self.last_periodic_at.lock();
        let is_due = now.since(*last_periodic_at) >= self.options.interval;
        if is_due {
            *last_periodic_at = now;
        }
        is_due
    }
}
