//! State shared by a managed ledger's writer, cursors and handles.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use folio_cache::{ActiveCursors, CacheManager, EntryCache, EntryCacheOptions, PermitsFor};
use folio_completer::{Completion, InlineCompleter, refusable};
use folio_log::storage::Position;
use folio_sync::atomic::{AtomicI64, AtomicU8, Ordering};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::unwind::{contained, for_each_contained};
use folio_sync::{Arc, Mutex, SerialExecutor, step};

use super::append_statistics::AppendStatistics;
use super::budget::WriteBudget;
use super::cache_slot::{CacheSlot, SharedCache};
use super::counters::Counters;
use super::span::{LedgerSpan, LedgerSpans};
use super::state::LedgerState;
use super::writer::DeletionTracker;
use crate::cursor::{AckState, CursorCore, INTERNAL_CURSOR_PROPERTY, is_consumer};
use crate::encoding::Properties;
use crate::error::ReadError;
use crate::storage::{LogStorage, MetadataStore};
use crate::storage_reader::StorageReader;

/// A request that any thread can send to the writer.
pub(crate) enum WriterRequest {
    /// Checks whether any ledgers can be trimmed.
    Trim,
    /// Rolls the current ledger once it is consumed.
    Reclaim,
    /// Like `Reclaim`, and also ends the grace period after the open.
    StoreFull,
    /// Persists a durable cursor's changes.
    PersistCursor(Arc<AckState>),
    /// Starts the write pause with this ID.
    Pause(Arc<()>),
    /// Ends the write pause with this ID, unless it has expired.
    EndPause(Arc<()>),
}

pub(crate) type RequestHandler = dyn Fn(WriterRequest) + Send + Sync;

pub(crate) struct LedgerCore {
    pub(crate) name: Box<str>,
    pub(crate) id: u64,
    pub(crate) epoch: u64,
    /// In milliseconds since the Unix epoch, or 0 if unknown.
    pub(crate) created_at: u64,
    pub(crate) log: Arc<dyn LogStorage>,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    /// The shared cache manager, kept alive for the lifetime of the managed ledger.
    pub(crate) cache_manager: CacheManager<Bytes>,
    /// Filled when an entry is cached or read.
    pub(crate) cache_slot: CacheSlot,
    /// The cursors' read positions, as tracked by the cache.
    pub(crate) active_cursors: ActiveCursors,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) timers: Arc<dyn Timers>,
    pub(crate) worker: Arc<dyn SerialExecutor>,
    pub(crate) completer: InlineCompleter,
    pub(crate) read_timeout: Option<Duration>,
    /// Whether there is a throttle interval between two writes of a durable cursor.
    pub(crate) throttles_cursors: bool,
    pub(crate) cursor_budget: Option<Arc<WriteBudget>>,
    /// The offset of the first unconfirmed entry. Only the writer updates it.
    pub(crate) confirmed: AtomicI64,
    /// The offset that cursors must acknowledge up to before the next ledger can be trimmed. Only the writer
    /// updates it.
    pub(crate) trim_at: AtomicI64,
    /// The current [`LedgerState`]. Only the writer updates it.
    pub(crate) state: AtomicU8,
    pub(crate) counters: Counters,
    /// Allocated by the first append. The lock is held briefly.
    pub(crate) appends: Mutex<Option<Box<AppendStatistics>>>,
    /// Only the writer updates the spans. The lock is held briefly. Lock order: `cursors`, then `spans`.
    pub(crate) spans: Mutex<LedgerSpans>,
    /// `None` while there have been none, to keep idle managed ledgers small.
    pub(crate) properties: Mutex<Option<Arc<Properties>>>,
    /// The lock is held briefly.
    pub(crate) cursors: Mutex<CursorRegistry>,
    /// Forwards requests to the writer. Cleared when the writer stops accepting them, which breaks the
    /// reference cycle between the writer and this struct.
    pub(crate) request_handler: Mutex<Option<Arc<RequestHandler>>>,
    /// Tracks ledger deletions and retries those that failed.
    pub(crate) deletions: DeletionTracker,
}

/// A managed ledger's cursors, and the lowest offset at which a new one may start.
#[derive(Default)]
pub(crate) struct CursorRegistry {
    /// The open cursors, which are notified of confirmed entries.
    pub(crate) open: Vec<Arc<CursorCore>>,
    /// All durable cursors by name, whether open or not.
    pub(crate) durable: BTreeMap<String, Arc<AckState>>,
    /// Entries before this offset may have been trimmed. Only the writer updates it.
    pub(crate) trim_offset: i64,
    /// Whether the log has ended, so that no more entries will be confirmed.
    is_tail_closed: bool,
}

impl CursorRegistry {
    /// Creates a registry with the durable cursors that were loaded on open.
    pub(crate) fn new(durable: BTreeMap<String, Arc<AckState>>) -> Self {
        Self { durable, ..Self::default() }
    }

    /// Registers a newly opened cursor.
    pub(crate) fn add(&mut self, cursor: &Arc<CursorCore>) {
        if self.is_tail_closed {
            let _had_waiter = cursor.tail.close();
        }
        self.open.push(Arc::clone(cursor));
    }

    /// Returns the open cursor that uses `ack_state`, if any.
    pub(crate) fn find_open(&self, ack_state: &Arc<AckState>) -> Option<Arc<CursorCore>> {
        // Take the newest match, because an older cursor may still be closing.
        self.open.iter().rfind(|cursor| Arc::ptr_eq(&cursor.ack_state, ack_state)).cloned()
    }

    /// Returns the lowest unacknowledged offset of any cursor, or `None` if there are no cursors.
    pub(crate) fn min_first_unacked(&self) -> Option<i64> {
        let open = self.open.iter().map(|cursor| cursor.ack_state.first_unacked());
        open.chain(self.durable.values().map(|ack_state| ack_state.first_unacked())).min()
    }

    /// Returns `true` if a durable cursor exists whose acknowledgements show that entries have been consumed.
    ///
    /// Of the internal cursors, only those of the `consuming_kinds` count.
    pub(crate) fn has_durable_consumer(&self, consuming_kinds: &[&str]) -> bool {
        self.durable.values().any(|ack_state| {
            let inner = ack_state.lock();
            let Some(persist) = &inner.persist else { return false };

            // The creation of a cursor without a revision can still fail, and a damaged cursor may be internal.
            let is_stored = persist.revision > 0 && persist.close_reason.is_none();
            let kind = inner.properties.get(INTERNAL_CURSOR_PROPERTY);
            let has_consuming_kind = kind.is_some_and(|kind| consuming_kinds.contains(&kind.as_str()));
            is_stored && (has_consuming_kind || is_consumer(&persist.name, &inner.properties))
        })
    }

    /// Returns the open cursors that do not retain their entries.
    pub(crate) fn non_retaining(&self) -> impl Iterator<Item = &Arc<CursorCore>> {
        self.open.iter().filter(|cursor| !cursor.retains_entries())
    }

    /// Returns the lowest offset that any cursor retains, for now or for after a crash, or `None` if there are
    /// no such cursors.
    pub(crate) fn min_first_needed(&self) -> Option<i64> {
        let retaining = self.open.iter().filter(|cursor| cursor.retains_entries());
        let open = retaining.map(|cursor| cursor.ack_state.first_needed());
        open.chain(self.durable.values().map(|ack_state| ack_state.first_needed())).min()
    }
}

impl LedgerCore {
    pub(crate) fn state(&self) -> LedgerState {
        // Relaxed: the state only decides whether to attempt an operation. The writer or the store decides
        // the outcome.
        LedgerState::from_u8(self.state.load(Ordering::Relaxed))
    }

    /// Returns an error if the managed ledger is closed or fenced.
    #[inline]
    pub(crate) fn check_readable(&self) -> Result<(), ReadError> {
        // Relaxed: as in `state`.
        if self.state.load(Ordering::Relaxed) <= LedgerState::LAST_READABLE {
            return Ok(());
        }
        Err(if self.state() == LedgerState::Closed { ReadError::Closed } else { ReadError::Fenced })
    }

    /// Returns the entry cache, creating it if necessary.
    pub(crate) fn entry_cache(&self) -> SharedCache {
        self.cache_slot.get_or_create(|| self.new_entry_cache())
    }

    /// Returns the entry cache, which is never released afterwards.
    pub(crate) fn pinned_entry_cache(&self) -> &EntryCache<Bytes> {
        self.cache_slot.pin(|| self.new_entry_cache())
    }

    fn new_entry_cache(&self) -> EntryCache<Bytes> {
        let mut options = EntryCacheOptions::default();
        // Cache hits need no permits, because the size of each read already bounds them.
        options.permits = PermitsFor::StorageReads;

        let storage = StorageReader(Arc::clone(&self.log));
        EntryCache::new(&self.cache_manager, storage, self.active_cursors.clone(), options)
    }

    /// Frees the entry cache unless a cursor needs its entries.
    ///
    /// Only the writer calls this, after it has dropped its inserter.
    pub(crate) fn release_empty_cache(&self) {
        self.evict_acked();
        let Some(_released) = self.cache_slot.take_if_empty() else { return };

        // A cursor that is opened after this copy can only get the next cache.
        let cursors = self.cursors.lock().open.clone();
        for cursor in &cursors {
            cursor.forget_cache();
        }
    }

    /// Returns the offset of the first unconfirmed entry.
    pub(crate) fn confirmed(&self) -> i64 {
        // Acquire: makes the confirmed entries visible. Pairs with the Release in `confirm`.
        self.confirmed.load(Ordering::Acquire)
    }

    /// Advances the confirmed offset of the managed ledger and its open cursors.
    ///
    /// Adds the cursors that were waiting for entries to `waiting`, for the caller to notify.
    pub(crate) fn confirm(&self, confirmed: i64, waiting: &mut Vec<Arc<CursorCore>>) {
        // Release: publishes the entries written to storage and the cache. Pairs with the Acquire in
        // `confirmed`.
        step!("ledger.confirm", self.confirmed.store(confirmed, Ordering::Release));

        let cursors = self.cursors.lock();
        waiting.extend(cursors.open.iter().filter(|cursor| cursor.tail.confirm(confirmed)).map(Arc::clone));
    }

    /// Returns the position of the last confirmed entry, or entry -1 of the first ledger if there is none.
    pub(crate) fn last_confirmed(&self) -> Position {
        let spans = self.spans.lock();
        let last = self.confirmed() - 1;
        let first = spans.first();
        if last < first.base {
            Position { ledger: first.ledger, entry: -1 }
        } else {
            spans.span_at(last).position(last)
        }
    }

    /// Returns the span that contains `offset`, or the nearest span if `offset` is out of range.
    pub(crate) fn span_at(&self, offset: i64) -> Arc<LedgerSpan> {
        Arc::clone(self.spans.lock().span_at(offset))
    }

    /// Returns the position of `offset`, or the start of the first ledger if `offset` was trimmed.
    pub(crate) fn position_of(&self, offset: i64) -> Position {
        let span = self.span_at(offset);
        span.position(offset.max(span.base))
    }

    /// Returns the number of confirmed entries that the slowest open cursor has not read.
    pub(crate) fn unread(&self) -> u64 {
        self.cursors.lock().open.iter().map(|cursor| cursor.unread()).max().unwrap_or(0)
    }

    /// Marks the end of the log for all cursors, and notifies those that are waiting.
    pub(crate) fn close_tails(&self) {
        let mut cursors = self.cursors.lock();
        cursors.is_tail_closed = true;
        let waiting: Vec<_> =
            cursors.open.iter().filter(|cursor| cursor.tail.close()).map(Arc::clone).collect();

        // Release the lock first, because a listener may open or close cursors.
        drop(cursors);
        for_each_contained(waiting, |cursor| CursorCore::notify_reader(&cursor));
    }

    /// Evicts the cached entries before the slowest cursor's first unacknowledged entry.
    pub(crate) fn evict_acked(&self) {
        let Some(cache) = self.cache_slot.get() else { return };
        let slowest = self.cursors.lock().min_first_unacked();
        let Some(slowest) = slowest else { return };

        // A cursor may start after the confirmed offset.
        let end = slowest.min(self.confirmed());
        let spans = self.spans.lock();
        let first_ledger = spans.first().ledger;
        let end_position = spans.span_at(end).position(end);
        drop(spans);

        let _removed =
            cache.range_cache().remove_range((first_ledger, 0)..(end_position.ledger, end_position.entry));
    }

    /// Sends `request` to the writer. Does nothing if the writer no longer accepts requests.
    pub(crate) fn send_request(&self, request: WriterRequest) {
        // Cloned in a statement of its own, so that the handler runs without the lock.
        let handler = self.request_handler.lock().clone();
        if let Some(handler) = handler {
            contained(|| handler(request));
        }
    }

    /// Returns the offset of the first existing or future entry after `position`.
    pub(crate) fn offset_after(&self, position: Position) -> i64 {
        let spans = self.spans.lock();
        spans.exact_offset(position).map_or_else(|| spans.offset_at_or_after(position), |offset| offset + 1)
    }

    /// Removes `cursor` from the open cursors, and requests a trim if it may have been blocking one.
    pub(crate) fn unregister_cursor(&self, cursor: &Arc<CursorCore>) {
        self.cursors.lock().open.retain(|other| !Arc::ptr_eq(other, cursor));

        // Relaxed: only a hint. The writer checks again before it trims.
        if cursor.ack_state.first_unacked() < self.trim_at.load(Ordering::Relaxed) {
            self.send_request(WriterRequest::Trim);
        }
    }

    /// Passes a read's result to `done` according to the completion policy.
    ///
    /// If the executor rejects the completion, `done` receives [`ReadError::Rejected`] instead.
    pub(crate) fn complete_read<R: Send + 'static>(
        &self,
        result: Result<R, ReadError>,
        done: impl FnOnce(Result<R, ReadError>) + Send + 'static,
    ) {
        let completion = refusable(
            (result, done),
            |(result, done)| done(result),
            |(_, done), reason| done(Err(ReadError::Rejected(reason))),
        );

        if let Err(rejected) = self.completer.complete(completion) {
            contained(|| rejected.value.refused(rejected.reason));
        }
    }
}
