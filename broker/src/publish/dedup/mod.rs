//! Deduplicates messages by producer name and sequence ID.
//!
//! Two sequence IDs are tracked for each name: the highest *pushed* to the ledger, and the highest *stored*.
//! A message above the pushed ID is new, and one at or below the stored ID is a duplicate. Between the two,
//! its status is unknown until the appends in flight complete. The chunks of a message share one ID, which
//! only the last chunk advances. The earlier ones are [tracked](sequences) by their chunk IDs. A [batch] that
//! does not state its highest ID needs further checks.
//!
//! A *snapshot* persists the stored IDs as the mark-delete properties of durable [cursors](shards). It covers
//! every entry before their first unacknowledged position. Recovery loads the snapshot and replays the
//! entries from that position on. The IDs are read after the position is chosen, so a snapshot may cover
//! later entries too, but never misses an earlier one.

mod batch;
mod damage;
mod sequences;
mod shards;
mod switch;
mod table;

use folio_ledger::unstable::CursorCallbacks;
use folio_ledger::{Entry, ManagedCursor, ManagedLedger, Position, ScanError, ScanOptions, ScanOutcome, ask};
use folio_sync::atomic::{AtomicBool, AtomicU64, Ordering};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex, OnceLock};

use self::shards::{Shards, Snapshot};
use self::switch::Switch;
use self::table::SequenceTable;
use super::PendingPublish;
use crate::error::{ProducerError, TopicError};
use crate::memory::{Charge, Memory, Purpose};
use crate::options::{Deduplication, TopicOptions};

pub(crate) use self::sequences::{DedupStatus, Sequences};

/// Minimum number of entries per producer name that triggers a snapshot. This bounds the cost per entry.
const MIN_ENTRIES_PER_NAME: u64 = 16;

/// The deduplication state of a topic that has or has had deduplication.
#[derive(Default)]
pub(crate) struct Dedup {
    /// Lets publishes check for `active` without its lock.
    is_enabled: AtomicBool,
    /// Locked briefly for lookups, and while a snapshot is built.
    active: Mutex<Option<Active>>,
    /// Number of entries that triggers a snapshot. It grows with the number of names to amortize the cost.
    snapshot_threshold: AtomicU64,
    /// Incremented only by append completions, which run on one thread at a time.
    entries_since_snapshot: AtomicU64,
    /// Held only briefly.
    switch: Mutex<Switch>,
    /// The topic's options while deduplication is not as it was when the topic was opened.
    switched_options: OnceLock<TopicOptions>,
    /// Number of entries that could not be parsed during recovery.
    pub(crate) unreadable: u64,
}

/// The state that exists only while deduplication is enabled.
struct Active {
    options: Deduplication,
    shards: Arc<Shards>,
    table: SequenceTable,
    /// When maintenance last started a snapshot, or else when deduplication began.
    last_periodic_at: Instant,
    /// The memory of `table`, if the broker has a budget.
    charge: Option<Charge>,
    /// Whether the log says that names were forgotten for the budget.
    has_warned: bool,
}

impl Active {
    /// Drops the removed names that no crash can bring back, and charges the budget for the rest.
    fn update_memory(&mut self) {
        self.table.forget_removed(self.shards.persisted());
        if let Some(charge) = &mut self.charge {
            charge.set(self.table.estimated_bytes());
        }
    }
}

/// Visits all unacknowledged entries of `cursor`.
async fn scan(
    cursor: &ManagedCursor,
    visit: impl FnMut(&Entry) -> bool + Send + 'static,
) -> Result<(), TopicError> {
    ask(|done| {
        cursor.scan_then(ScanOptions::default(), visit, move |scanned| {
            done.complete(match scanned {
                Ok(ScanOutcome::Completed) => Ok(()),
                Ok(_) => Err(TopicError::Deduplication(ScanError::new(None, None))),
                Err(error) => Err(TopicError::Deduplication(error)),
            });
        });
    })
    .await
}

impl Dedup {
    /// Loads the snapshot and replays the entries after it.
    pub(crate) async fn recover(
        options: Deduplication,
        ledger: &ManagedLedger<PendingPublish>,
        memory: Option<Arc<Memory>>,
        now: Instant,
    ) -> Result<Self, TopicError> {
        let shards = Shards::open(ledger, options.repair).await.map_err(TopicError::Cursor)?;
        let cursors = shards.cursors();
        let mut snapshot: Vec<_> = cursors.iter().map(|cursor| cursor.mark_properties()).collect();
        damage::restore(ledger, &mut snapshot).await?;
        let table = SequenceTable::load(&snapshot);
        let recovered = Arc::new(Mutex::new((table, 0_u64)));
        let scan_state = Arc::clone(&recovered);
        let visit = move |entry: &Entry| {
            let (table, unreadable) = &mut *scan_state.lock();
            *unreadable += u64::from(!table.replay(entry));
            true
        };
        // This is the main cursor, unless another one was repaired.
        let oldest = cursors.iter().min_by_key(|cursor| cursor.first_unacked()).unwrap_or(&cursors[0]);
        scan(oldest, visit).await?;
        let (mut table, unreadable) = std::mem::take(&mut *recovered.lock());
        table.reset_to_stored();
        if table.len() > options.max_names {
            // No space is needed for a new name.
            table.evict(options.max_names + 1);
        }
        let dedup = Self { unreadable, ..Self::default() };
        dedup.switch.lock().wanted = Some(options);
        dedup.switch.lock().memory = memory;
        dedup.activate(options, shards, table, now);
        Ok(dedup)
    }

    fn activate(&self, options: Deduplication, shards: Shards, table: SequenceTable, now: Instant) {
        let charge = self.switch.lock().memory.as_ref().map(|memory| Charge::new(memory, Purpose::Names, 0));
        let shards = Arc::new(shards);
        let mut active = Active { options, shards, table, last_periodic_at: now, charge, has_warned: false };
        active.update_memory();

        self.snapshot_threshold.store(options.entries, Ordering::Relaxed);
        *self.active.lock() = Some(active);
        // Release: publishes the cleared sequence IDs; pairs with the Acquire in `Publisher::dedup`.
        self.is_enabled.store(true, Ordering::Release);
    }

    /// Returns the sequence IDs for `name`, adding a record if needed, or `None` if deduplication is disabled.
    ///
    /// Fails if the table is full, and all of its names have producers.
    pub(crate) fn sequences(&self, name: &str) -> Result<Option<Arc<Sequences>>, ProducerError> {
        let mut active = self.active.lock();
        let Some(active) = &mut *active else { return Ok(None) };
        let Active { table, options, shards, .. } = active;
        table.forget_removed(shards.persisted());
        if table.len() >= options.max_names && !table.contains(name) {
            table.evict(options.max_names);
            if table.len() >= options.max_names {
                return Err(ProducerError::TooMany);
            }
            // Snapshot with the next entry, so that the evicted names can be forgotten.
            self.snapshot_threshold.store(0, Ordering::Relaxed);
        }

        let sequences = table.touch_or_add(name);
        sequences.expect_resends();
        active.update_memory();
        Ok(Some(sequences))
    }

    /// Returns `true` if `name` is tracked.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.active.lock().as_ref().is_some_and(|active| active.table.contains(name))
    }

    /// Makes `name`, whose producer is gone, the last one to be forgotten.
    pub(crate) fn release(&self, name: &str) {
        if let Some(active) = &mut *self.active.lock()
            && let Some(sequences) = active.table.touch(name)
        {
            sequences.shrink();
        }
    }

    /// Returns the estimated memory of the tracked names, and drops the removed ones that are no longer needed.
    pub(crate) fn tracked_bytes(&self) -> u64 {
        let mut active = self.active.lock();
        let Some(active) = &mut *active else { return 0 };
        active.update_memory();
        active.table.tracked_bytes()
    }

    /// Evicts names that have no producer, until the tracked ones take about `max_bytes`.
    ///
    /// Returns `true` if a snapshot must be taken before the memory of removed names can be freed.
    pub(crate) fn shrink(&self, max_bytes: u64, topic: &str) -> bool {
        let mut active = self.active.lock();
        let Some(Active { table, has_warned, .. }) = &mut *active else { return false };

        let names = table.len();
        let bytes = table.tracked_bytes();
        if bytes > max_bytes {
            let max_names = max_bytes / bytes.div_ceil(names.max(1) as u64);
            // No space is needed for a new name.
            table.evict(usize::try_from(max_names).unwrap_or(names) + 1);
        }
        let must_warn = table.len() < names && !std::mem::replace(has_warned, true);
        let needs_snapshot = table.needs_snapshot();
        drop(active);

        if must_warn {
            tracing::warn!(
                topic,
                "producer names exceed their share of the memory budget, so deduplication forgets those that \
                 disconnected longest ago; a message that is resent under such a name is stored again"
            );
        }
        needs_snapshot
    }

    /// Returns `true` if removed names are waiting for a snapshot to be persisted.
    pub(crate) fn has_removed_names(&self) -> bool {
        self.active.lock().as_ref().is_some_and(|active| active.table.has_removed())
    }

    /// Counts a stored entry that its [`Sequences`] have recorded, and takes a snapshot if one is due.
    #[inline]
    pub(crate) fn on_stored(&self, position: Position) {
        let entries = self.entries_since_snapshot.load(Ordering::Relaxed) + 1;
        self.entries_since_snapshot.store(entries, Ordering::Relaxed);
        if entries >= self.snapshot_threshold.load(Ordering::Relaxed) {
            self.snapshot(position.next());
        }
    }

    /// Writes the stored sequence IDs to the cursors. All entries before `end` must have been recorded.
    ///
    /// No entry from `end` on may have been recorded. Otherwise, call [`begin_snapshot`](Self::begin_snapshot) first.
    pub(crate) fn snapshot(&self, end: Position) {
        self.write_snapshot(end, self.begin_snapshot());
    }

    /// Returns the number of a new snapshot, if the names that have been removed so far must wait for it.
    ///
    /// Its end must follow their entries, or recovery would replay the names.
    pub(crate) fn begin_snapshot(&self) -> Option<u64> {
        let mut active = self.active.lock();
        let Active { shards, table, .. } = active.as_mut()?;
        table.forget_removed(shards.persisted());
        table.begin_snapshot()
    }

    /// Writes the snapshot for which [`begin_snapshot`](Self::begin_snapshot) has returned `awaited`.
    ///
    /// All entries before `end` must have been recorded.
    pub(crate) fn write_snapshot(&self, end: Position, awaited: Option<u64>) {
        self.entries_since_snapshot.store(0, Ordering::Relaxed);
        let mut guard = self.active.lock();
        let Some(active) = &mut *guard else { return };
        let Active { options, shards, table, charge, .. } = active;
        let threshold = options.entries.max(MIN_ENTRIES_PER_NAME * table.len() as u64);
        self.snapshot_threshold.store(threshold, Ordering::Relaxed);

        let snapshot = Snapshot { end, awaited, shards: table.snapshot(options.max_names, charge.is_some()) };
        let shards = Arc::clone(shards);
        active.update_memory();
        drop(guard);
        Shards::write(&shards, snapshot);
    }

    /// Returns the number of snapshots that could not be written.
    pub(crate) fn failures(&self) -> u64 {
        self.active.lock().as_ref().map_or(0, |active| active.shards.failures.get())
    }

    /// Resets the pushed sequence IDs to the stored ones, so that failed messages can be published again.
    ///
    /// No message may be in flight.
    pub(crate) fn reset_to_stored(&self) {
        if let Some(active) = &*self.active.lock() {
            active.table.reset_to_stored();
        }
    }

    /// Removes the names that have had no producer for [`Deduplication::inactivity`].
    ///
    /// Returns `true`, and restarts the interval, if a snapshot is due or must record the removal.
    pub(crate) fn maintain(&self, now: Instant) -> bool {
        let mut active = self.active.lock();
        let Some(active) = &mut *active else { return false };
        active.update_memory();

        let Active { options, table, last_periodic_at, .. } = active;
        let names = table.len();
        table.remove_inactive(now, options.inactivity);
        let is_due = table.len() < names || now.since(*last_periodic_at) >= options.interval;
        if is_due {
            *last_periodic_at = now;
        }
        is_due
    }
}
