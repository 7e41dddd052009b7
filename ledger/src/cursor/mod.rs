//! Cursors: the read position and the acknowledgements of one reader of a managed ledger.
//!
//! Internally, an entry is identified by its *offset*, which counts entries across ledgers.

mod ack_state;
mod acks;
mod callbacks;
mod claim;
mod completion;
mod delete;
mod entry_set;
mod error;
mod find;
mod journal;
mod next;
mod pause;
mod read;
mod record;
mod replay;
mod scan;
mod snapshot;
mod wait;

use std::fmt;

use bytes::Bytes;
use folio_cache::{ActiveCursor, ReadEntry};
use folio_log::Answer;
use folio_log::storage::{Position, ask};
use folio_sync::atomic::{AtomicI64, Ordering};
use folio_sync::{Arc, Job, Mutex, OnceLock, arc_dyn};

use crate::entry::Entry;
use crate::managed::callbacks::CursorCallbacks;
use crate::managed::{CursorRegistry, LedgerCore, LedgerSpan, LedgerState, SharedCache, WriterRequest};
use crate::tail::{Tail, Wait};

pub(crate) use self::ack_state::{AckState, AckStateInner, PendingReset, PersistPhase, PersistState};
pub(crate) use self::acks::Acks;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use self::record::{CURSOR_PREFIX, count_acks, renumber_acks};
pub(crate) use self::record::{
    CursorHead, VERSION, check_properties, cursor_fence_key, cursor_key, cursor_key_prefix, is_consumer,
    is_internal_cursor, parse_cursor_key, restore_acks,
};
pub(crate) use self::snapshot::CursorSnapshot;
use self::wait::WaitSlot;

pub use self::ack_state::PersistStatus;
pub use self::error::CursorError;
pub use self::pause::WritePause;
pub use self::read::ReadBounds;
pub use self::record::{
    DEDUPLICATION_CURSOR, INTERNAL_CURSOR_PROPERTY, MAX_CURSOR_NAME_BYTES, MAX_PROPERTIES_BYTES,
};
pub use self::replay::Replayed;
pub use self::scan::{ScanError, ScanOptions, ScanOutcome};

/// Callback that wakes a waiting reader when entries become available or the tail is closed.
pub(crate) type Listener = dyn Fn() + Send + Sync;

/// The state of an open cursor, shared by its handle, its in-flight reads and the managed ledger.
pub(crate) struct CursorCore {
    pub(crate) tail: Tail,
    listener: Arc<Listener>,
    /// Set if the cursor does not retain its entries. Called when some have been trimmed.
    on_trimmed: OnceLock<Arc<Listener>>,
    /// The offset of the next entry to read. Reads and seeks write it under the `reader` lock.
    read_offset: AtomicI64,
    pub(crate) ack_state: Arc<AckState>,
    reader: Mutex<ReaderState>,
    /// The reads that wait at the tail. The lock is held only briefly.
    wait_slot: Mutex<WaitSlot>,
}

/// State that is carried from one read to the next.
struct ReaderState {
    /// The cursor's registration with the cache, which counts the cursors that have yet to read each entry.
    active: ActiveCursor,
    /// The managed ledger's cache, retained here so that a read takes no further lock.
    cache: Option<SharedCache>,
    /// An empty buffer that the next read reuses.
    spare_buffer: Vec<ReadEntry<Bytes>>,
    /// The most recently read ledger.
    span: Arc<LedgerSpan>,
    /// Incremented by every seek. A read from an earlier generation does not advance the read position.
    seek_generation: u32,
    /// Incremented whenever a read claims entries or returns them to the cursor. See [`claim`].
    claims: u32,
    /// Whether the entries that are read keep their permits.
    keeps_in_flight: bool,
    /// Set when the cursor is dropped or deleted. Later reads fail.
    is_closed: bool,
}

impl CursorCore {
    /// Returns the offset of the next entry to read, which is never before the first unacknowledged entry.
    #[inline]
    fn read_offset(&self) -> i64 {
        // Relaxed: the offset publishes no other data.
        self.read_offset.load(Ordering::Relaxed).max(self.ack_state.first_unacked())
    }

    /// Returns the offset of the first unacknowledged entry at or after the read position.
    #[inline]
    fn next_unacked(&self) -> i64 {
        let next = self.read_offset();
        if self.ack_state.acked_end() <= next { next } else { self.ack_state.lock().acks.next_unacked(next) }
    }

    /// Returns the number of confirmed entries at or after the read position.
    pub(crate) fn unread(&self) -> u64 {
        u64::try_from(self.tail.confirmed() - self.read_offset()).unwrap_or(0)
    }

    /// Drops the cursor's reference to the cache, so that its next read asks the managed ledger again.
    pub(crate) fn forget_cache(&self) {
        // Dropped outside the lock, because that can drop payloads.
        let _cache = self.reader.lock().cache.take();
    }

    /// Checks for entries to read, and sets the waiter flag if there are none and the tail is open.
    fn wait(&self) -> Wait {
        loop {
            let wait = self.tail.wait(self.next_unacked());
            // A concurrent seek either sees the waiter flag, or moved the read position before the flag was
            // set, in which case `has_more` sees the new position.
            if wait != Wait::Waiting || !self.has_more() || !self.tail.take_waiter() {
                return wait;
            }
        }
    }

    /// Returns `true` if a confirmed, unacknowledged entry is available to read.
    fn has_more(&self) -> bool {
        self.next_unacked() < self.tail.confirmed()
    }

    /// Moves the read position, and notifies a waiting reader if that makes entries available.
    pub(crate) fn seek_to(core: &Arc<Self>, ledger: &LedgerCore, next: i64, position: Position) {
        let mut reader = core.reader.lock();
        reader.seek_generation = reader.seek_generation.wrapping_add(1);
        core.set_read_position(&mut reader, next, position);
        drop(reader);

        if core.tail.has_waiter() {
            let cursor = Arc::clone(core);
            let notify = move || {
                if cursor.has_more() && cursor.tail.take_waiter() {
                    Self::notify_reader(&cursor);
                }
            };
            // If the worker rejects the job, no notification can be delivered.
            let _submitted = ledger.worker.submit(Job::new(notify));
        }
    }

    /// Returns `true` if the cursor's unacknowledged entries must not be trimmed.
    pub(crate) fn retains_entries(&self) -> bool {
        self.on_trimmed.get().is_none()
    }

    /// Acknowledges the entries before `end` if the cursor does not retain them, and reports that.
    pub(crate) fn skip_trimmed(&self, end: i64) {
        if let Some(on_trimmed) = self.on_trimmed.get()
            && let Ok((1.., _)) = self.ack_state.update(|inner| Ok(inner.acks.ack_before(end)))
        {
            on_trimmed();
        }
    }

    /// Closes the cursor for reading. Returns `true` if the caller must notify a waiting reader.
    pub(crate) fn close(&self) -> bool {
        self.reader.lock().is_closed = true;
        self.tail.close()
    }
}

/// A read position in a managed ledger, together with the set of acknowledged entries.
///
/// [`ManagedLedger::cursor`](crate::ManagedLedger::cursor) creates a non-durable cursor, which lasts as long
/// as this handle. [`open_cursor`](crate::ManagedLedger::open_cursor) opens a named, durable cursor, whose
/// acknowledgements are persisted and survive a restart.
///
/// Any number of tasks may read from one cursor, and each entry goes to one of them.
/// [`next_entries`](Self::next_entries) advances the read position when it returns. The reads with a callback
/// advance it before the callback runs. Readers that share a cursor acknowledge with [`delete`](Self::delete),
/// because [`mark_delete`](Self::mark_delete) also acknowledges the entries of the others.
///
/// # Acknowledgements
/// As in Pulsar's managed ledger, to *delete* an entry means to acknowledge it for this cursor. Other cursors
/// can still read it. Unlike in Pulsar, cursor positions are exclusive:
/// [`first_unacked`](Self::first_unacked) is one entry after Pulsar's mark-delete position.
///
/// Any thread may acknowledge entries, and the in-memory state changes immediately.
/// [`persist_status`](Self::persist_status) and [`flush`](Self::flush) report when the change is durable.
/// After a crash, entries whose acknowledgements were not persisted are redelivered. No unacknowledged entry
/// is skipped.
///
/// # Memory
/// Acknowledgements after the first unacknowledged entry take two bytes each, or one bit per entry in the
/// range that they span, whichever is less. A growing set can take up to twice that.
///
/// # Following the tail
/// Call [`next_entries`](Self::next_entries) in a loop, as in the example. Without futures, use
/// [`read_or_wait`](Self::read_or_wait), or call [`wait`](Self::wait) in a loop: [`read`](Self::read) on
/// [`Wait::More`], pause until the listener is called on [`Wait::Waiting`], and stop on [`Wait::Closed`].
///
/// ```
/// use bytes::Bytes;
/// use folio_ledger::{LedgerFactory, ManagedCursor, Position, ReadError, wait};
///
/// async fn follow(cursor: ManagedCursor) -> Result<Vec<Bytes>, ReadError> {
///     let mut all = Vec::new();
///     loop {
///         match cursor.next_entries(100).await {
///             Ok(entries) => all.extend(entries.into_iter().map(|entry| entry.payload)),
///             Err(ReadError::NoMoreEntries) => return Ok(all),
///             Err(error) => return Err(error),
///         }
///         // Acknowledge the entries so that they can be trimmed.
///         cursor.mark_delete(cursor.position()).expect("the entries are confirmed");
///     }
/// }
///
/// let factory = LedgerFactory::in_memory()?;
/// let ledger = wait(factory.ledger("orders"))?;
/// let cursor = ledger.cursor(Position::EARLIEST, || ());
/// let reader = std::thread::spawn(move || wait(follow(cursor)));
/// for n in 0..100 {
///     wait(ledger.append_future(n.to_string().into()))?;
/// }
/// ledger.finish();
/// let all = reader.join().expect("the reader does not panic")?;
/// assert!(all.into_iter().eq((0..100).map(|n| Bytes::from(n.to_string()))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct ManagedCursor {
    ledger: Arc<LedgerCore>,
    core: Arc<CursorCore>,
    pub(crate) is_new: bool,
}

impl ManagedCursor {
    /// Creates and registers a cursor that starts reading at the first unacknowledged entry of `ack_state`.
    ///
    /// The caller holds the registry lock. `confirmed` is the current number of confirmed entries.
    pub(crate) fn attach(
        ledger: &Arc<LedgerCore>,
        cursors: &mut CursorRegistry,
        ack_state: Arc<AckState>,
        confirmed: i64,
        listener: Arc<Listener>,
    ) -> Self {
        let first = ack_state.first_unacked();
        let span = ledger.span_at(first);
        let position = span.position(first);
        let active = ledger.active_cursors.add((position.ledger, position.entry));

        let core = Arc::new(CursorCore {
            tail: Tail::new(confirmed),
            listener,
            on_trimmed: OnceLock::new(),
            read_offset: AtomicI64::new(first),
            ack_state,
            reader: Mutex::new(ReaderState {
                active,
                cache: None,
                spare_buffer: Vec::new(),
                span,
                seek_generation: 0,
                claims: 0,
                keeps_in_flight: false,
                is_closed: false,
            }),
            wait_slot: Mutex::new(WaitSlot::default()),
        });

        cursors.add(&core);
        Self { ledger: Arc::clone(ledger), core, is_new: true }
    }

    /// Creates a non-durable cursor that starts at the first retained entry at or after `first`.
    pub(crate) fn non_durable(ledger: &Arc<LedgerCore>, first: Position, listener: Arc<Listener>) -> Self {
        let mut cursors = ledger.cursors.lock();

        // The writer advances `confirmed` before it locks `cursors`, so either this thread sees the new
        // offset or the writer sees the new cursor.
        let spans = ledger.spans.lock();
        let confirmed = ledger.confirmed();
        let first = spans.offset_at_or_after(first).min(confirmed).max(cursors.trim_offset);
        let span = Arc::clone(spans.span_at(first));
        drop(spans);

        let ack_state = Arc::new(AckState::new(Acks::new(first), span, None));
        Self::attach(ledger, &mut cursors, ack_state, confirmed, listener)
    }

    /// Returns a new non-durable [cursor](crate::ManagedLedger::cursor) of the same managed ledger.
    #[doc(hidden)]
    #[must_use]
    pub fn sibling(&self, first: Position) -> Self {
        let listener = || ();
        Self::non_durable(&self.ledger, first, arc_dyn!(listener => Listener))
    }

    /// Stops this non-durable cursor from retaining its unacknowledged entries.
    ///
    /// They are then trimmed as if the cursor did not exist, except that a ledger is retained for the first 2
    /// seconds after it is closed, so that a reader at the tail loses nothing. Trimmed entries count as
    /// acknowledged, and reading continues at the oldest retained one.
    ///
    /// `on_trimmed` is called on the managed ledger's worker each time the cursor loses entries, and must not
    /// block. This method does nothing if the cursor is durable, or if it was called before.
    pub fn allow_trimming(&self, on_trimmed: impl Fn() + Send + Sync + 'static) {
        if self.core.ack_state.lock().persist.is_none() {
            self.core.on_trimmed.get_or_init(|| arc_dyn!(on_trimmed => Listener));
            self.ledger.send_request(WriterRequest::Trim);
        }
    }

    /// Makes the entries that this cursor reads from storage count as in flight until they are dropped.
    ///
    /// By default, they count only until the read completes. Use this to bound the memory of entries that wait
    /// in your own queues, across cursors. All managed ledgers of a [`CacheManager`](crate::CacheManager) share one
    /// limit, 64 MiB by default. At the limit, their storage reads wait, for up to 60 seconds by default, and then
    /// fail with [`Busy`](crate::ReadError::Busy). A reader must therefore drop or [detach](Entry::detach) its
    /// entries without waiting for a later read.
    pub fn keep_entries_in_flight(&self) {
        self.core.reader.lock().keeps_in_flight = true;
    }

    /// Passes each unacknowledged entry to `visitor`, in order, until it returns `false`.
    ///
    /// The scan starts at [`ScanOptions::first`] and runs until it catches up with the last confirmed entry
    /// or reaches a limit in `options`.
    ///
    /// Scanning does not move the read position or mark entries as read, so a cursor that is used only for
    /// scans retains its entries until it is dropped.
    ///
    /// `visitor` runs on the thread chosen by the [completion policy](crate::LedgerOptions::completion)
    /// and must not block. A scan of cached entries continues inline, up to the nesting limit for
    /// completions.
    pub fn scan(
        &self,
        options: ScanOptions,
        visitor: impl FnMut(&Entry) -> bool + Send + 'static,
    ) -> Answer<ScanOutcome, ScanError> {
        ask(|done| self.scan_then(options, visitor, |outcome| done.complete(outcome)))
    }

    /// Checks whether there are entries to read, without blocking.
    ///
    /// If this returns [`Wait::Waiting`], the listener is called once, when an entry becomes available or no
    /// more can arrive. Do not combine this with reads that wait, which are resumed instead of the listener.
    pub fn wait(&self) -> Wait {
        self.core.wait()
    }

    /// Returns the current state of the managed ledger, for example to find the cause of [`Wait::Closed`].
    pub fn ledger_state(&self) -> LedgerState {
        self.ledger.state()
    }

    /// Returns the position after the last confirmed entry of the managed ledger.
    pub fn log_end(&self) -> Position {
        self.ledger.position_of(self.core.tail.confirmed())
    }

    /// Returns the end of the leading ledgers that were closed at or before `cutoff_ms`.
    ///
    /// All earlier entries were stored by then, whatever times they state themselves. Returns [`Position::EARLIEST`]
    /// if there is no such ledger. A close time after `now_ms` is ignored, because the clock was ahead when it was
    /// recorded. Both times are in milliseconds since the Unix epoch.
    pub fn end_of_ledgers_closed_by(&self, cutoff_ms: u64, now_ms: u64) -> Position {
        let spans = self.ledger.spans.lock();
        let plausible = spans.iter().filter(|span| span.closed_at() <= now_ms);
        let old = plausible
            .take_while(|span| (1..=cutoff_ms).contains(&span.closed_at()) && span.end() != i64::MAX);
        old.last().map_or(Position::EARLIEST, |span| span.position(span.end()))
    }

    /// Returns the last retained entry that is known to have been stored at or before `cutoff_ms`, as all earlier ones.
    ///
    /// Of the entries that were appended before the open, only the close times of their ledgers are known.
    #[doc(hidden)]
    pub fn last_stored_by(&self, cutoff_ms: u64) -> Option<Position> {
        let spans = self.ledger.spans.lock();
        let last = spans.stored_by(cutoff_ms, self.core.tail.confirmed()) - 1;
        (last >= spans.first().base).then(|| spans.span_at(last).position(last))
    }

    /// Returns a time at or after which the entry at `position` is known to have been stored, or 0.
    #[doc(hidden)]
    pub fn stored_since(&self, position: Position) -> u64 {
        self.ledger.spans.lock().stored_since(position).unwrap_or(0).max(self.ledger.created_at)
    }

    /// Returns `false` if this is a durable cursor that existed before it was opened.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns the position of the next entry to read, which is never before the first unacknowledged entry.
    pub fn position(&self) -> Position {
        self.ledger.position_of(self.core.read_offset())
    }

    /// Moves the read position to `position`, or to the first unacknowledged entry if that is later.
    ///
    /// Acknowledgements are unchanged. An in-flight read may still return entries from the old position, but
    /// does not advance the new one.
    pub fn seek(&self, position: Position) {
        let spans = self.ledger.spans.lock();
        let next = spans.offset_at_or_after(position).min(self.core.tail.confirmed());
        let position = spans.span_at(next).position(next);
        drop(spans);

        CursorCore::seek_to(&self.core, &self.ledger, next, position);
    }

    /// Moves the read position back to the first unacknowledged entry.
    pub fn rewind(&self) {
        self.seek(Position::EARLIEST);
    }

    /// Returns the number of confirmed entries not yet read, including individually acknowledged ones.
    pub fn unread(&self) -> u64 {
        self.core.unread()
    }

    /// Returns the number of unacknowledged entries before the read position. Briefly takes a lock.
    pub fn read_unacked(&self) -> u64 {
        let end = self.core.read_offset();
        let state = self.core.ack_state.lock();
        if state.acks.acked_end() <= end {
            return state.backlog(end);
        }

        let first = state.acks.first_unacked();
        let mask = state.acks.unacked_mask(first, usize::try_from(end - first).unwrap_or(0));
        mask.into_iter().map(u64::from).sum()
    }

    /// Returns the number of acknowledgements that did not fit into the last write of the cursor.
    ///
    /// Those entries are redelivered after a restart. See [`PersistStatus::Partly`].
    pub fn unpersisted_acks(&self) -> u64 {
        self.core.ack_state.unpersisted_acks()
    }

    /// Returns the total size in bytes of the [ack sets](Self::ack_set) of all partially acknowledged entries.
    pub fn ack_set_bytes(&self) -> usize {
        self.core.ack_state.lock().acks.ack_set_bytes()
    }

    /// Returns the exact number of confirmed entries that are unacknowledged. Briefly takes a lock.
    pub fn backlog(&self) -> u64 {
        self.core.ack_state.lock().backlog(self.core.tail.confirmed())
    }
}

impl Drop for ManagedCursor {
    fn drop(&mut self) {
        // Close first, so that an in-flight read that finds no entries cannot start waiting again.
        let _had_waiter = self.core.close();
        self.fail_waiting_read();
        self.release_durable();
        self.ledger.unregister_cursor(&self.core);
    }
}

impl fmt::Debug for ManagedCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagedCursor")
            .field("position", &self.position())
            .field("mark_deleted", &self.first_unacked())
            .field("backlog", &self.backlog())
            .finish_non_exhaustive()
    }
}
