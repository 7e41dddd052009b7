//! What the owner, the cursors and the handles of a managed ledger share.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use folio_cache::{ActiveCursors, CacheManager, EntryCache, EntryCacheOptions, PermitsFor};
use folio_completer::{Completion, InlineCompleter, refusable};
use folio_sync::atomic::{AtomicI64, AtomicU8, Ordering};
use folio_sync::time::Clock;
use folio_sync::timers::Timers;
use folio_sync::unwind::{contained, for_each_contained};
use folio_sync::{Arc, Mutex, OnceLock, SerialExecutor, step};

use super::counters::Counters;
use super::span::{LedgerSpan, LedgerSpans};
use super::state::LedgerState;
use super::writer::DeletionTracker;
use crate::cursor::{AckState, CursorCore};
use crate::encoding::Properties;
use crate::error::ReadError;
use crate::position::Position;
use crate::storage::{LogStorage, MetadataStore};
use crate::storage_reader::StorageReader;

/// What anybody may ask of the owner.
pub(crate) enum WriterRequest {
    /// To look whether something can be trimmed.
    Trim,
    /// To roll the current ledger once it is consumed, because the store is full.
    Reclaim,
    /// To write what a durable cursor has changed.
    PersistCursor(Arc<AckState>),
}

pub(crate) type RequestHandler = dyn Fn(WriterRequest) + Send + Sync;

pub(crate) struct LedgerCore {
    pub(crate) name: Box<str>,
    pub(crate) epoch: u64,
    pub(crate) log: Arc<dyn LogStorage>,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    /// It lives as long as the ledger does.
    pub(crate) cache_manager: CacheManager<Bytes>,
    /// None before something is to be cached, or read.
    pub(crate) entry_cache: OnceLock<EntryCache<Bytes>>,
    /// Where the cursors are.
    pub(crate) active_cursors: ActiveCursors,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) timers: Arc<dyn Timers>,
    pub(crate) worker: Arc<dyn SerialExecutor>,
    pub(crate) completer: InlineCompleter,
    pub(crate) read_timeout: Option<Duration>,
    /// How long a durable cursor rests between two writes.
    pub(crate) cursor_interval: Duration,
    /// How many entries are confirmed: the offset of the first that is not. The owner's to write.
    pub(crate) confirmed: AtomicI64,
    /// The offset at which a cursor that comes to it lets a ledger go. The owner's to write.
    pub(crate) trim_at: AtomicI64,
    /// The owner's to write.
    pub(crate) state: AtomicU8,
    pub(crate) counters: Counters,
    /// The owner's to write. Locked for a look only, and after `cursors` where both are.
    pub(crate) spans: Mutex<LedgerSpans>,
    pub(crate) properties: Mutex<Arc<Properties>>,
    /// Locked for a look only.
    pub(crate) cursors: Mutex<CursorRegistry>,
    /// Gone when nothing is asked any more: it keeps the owner, which keeps this.
    pub(crate) request_handler: Mutex<Option<Arc<RequestHandler>>>,
    /// Deletions that the store has failed.
    pub(crate) deletions: DeletionTracker,
}

/// Who reads a ledger, and what is there to read.
#[derive(Default)]
pub(crate) struct CursorRegistry {
    /// Those that somebody reads by: they are told of confirmed entries.
    pub(crate) open: Vec<Arc<CursorCore>>,
    /// Those that have a name, by it, whether somebody reads by them or not.
    pub(crate) durable: BTreeMap<String, Arc<AckState>>,
    /// What comes before this entry may be gone. The owner's to write.
    pub(crate) trim_offset: i64,
    /// Nothing comes any more.
    is_tail_closed: bool,
}

impl CursorRegistry {
    /// Of a ledger that is opened, with these that have names.
    pub(crate) fn new(durable: BTreeMap<String, Arc<AckState>>) -> Self {
        Self { durable, ..Self::default() }
    }

    /// Takes a new one in.
    pub(crate) fn add(&mut self, cursor: &Arc<CursorCore>) {
        if self.is_tail_closed {
            let _nobody_waits_yet = cursor.tail.close();
        }
        self.open.push(Arc::clone(cursor));
    }

    /// Who reads by these marks, if somebody does.
    pub(crate) fn reader_of(&self, marks: &Arc<AckState>) -> Option<Arc<CursorCore>> {
        // The last one: another may be leaving.
        self.open.iter().rfind(|cursor| Arc::ptr_eq(&cursor.ack_state, marks)).cloned()
    }

    /// The offset of the first entry that one of them has not deleted.
    fn min_first_unacked(&self) -> Option<i64> {
        let open = self.open.iter().map(|cursor| cursor.ack_state.first_unacked());
        open.chain(self.durable.values().map(|marks| marks.first_unacked())).min()
    }

    /// The offset of the first entry that one of them needs.
    pub(crate) fn min_first_needed(&self) -> Option<i64> {
        let open = self.open.iter().map(|cursor| cursor.ack_state.first_needed());
        open.chain(self.durable.values().map(|marks| marks.first_needed())).min()
    }
}

impl LedgerCore {
    pub(crate) fn state(&self) -> LedgerState {
        // Relaxed: it decides nothing but whether to try; what is tried is decided by the owner, or by the store.
        LedgerState::from_u8(self.state.load(Ordering::Relaxed))
    }

    /// Whether it can be read, and if not, why.
    #[inline]
    pub(crate) fn check_readable(&self) -> Result<(), ReadError> {
        // Relaxed: as in `state`.
        if self.state.load(Ordering::Relaxed) <= LedgerState::LAST_READABLE {
            return Ok(());
        }
        Err(if self.state() == LedgerState::Closed { ReadError::Closed } else { ReadError::Fenced })
    }

    /// The cache of its entries.
    #[inline]
    pub(crate) fn entry_cache(&self) -> &EntryCache<Bytes> {
        self.entry_cache.get_or_init(|| {
            let mut options = EntryCacheOptions::default();
            // What readers have of the cache is bounded by what they ask for.
            options.permits = PermitsFor::StorageReads;
            EntryCache::new(
                &self.cache_manager,
                StorageReader(Arc::clone(&self.log)),
                self.active_cursors.clone(),
                options,
            )
        })
    }

    /// How many entries are confirmed.
    pub(crate) fn confirmed(&self) -> i64 {
        // Acquire: the entries can be read; pairs with the Release of the owner.
        self.confirmed.load(Ordering::Acquire)
    }

    /// Raises the count of confirmed entries, the cursors' too; those that wait come into `waiting`.
    pub(crate) fn confirm(&self, confirmed: i64, waiting: &mut Vec<Arc<CursorCore>>) {
        // Release: the entries are in storage and in the cache; pairs with the Acquire of whoever reads up to here.
        step!("ledger.confirm", self.confirmed.store(confirmed, Ordering::Release));
        let cursors = self.cursors.lock();
        waiting.extend(cursors.open.iter().filter(|cursor| cursor.tail.confirm(confirmed)).map(Arc::clone));
    }

    /// The position of the last confirmed entry; before the first entry of the first ledger if there is none.
    pub(crate) fn last_confirmed(&self) -> Position {
        let segments = self.spans.lock();
        let (last, first) = (self.confirmed() - 1, segments.first());
        if last < first.base {
            Position { ledger: first.ledger, entry: -1 }
        } else {
            segments.span_at(last).position(last)
        }
    }

    /// The ledger that an offset is in.
    pub(crate) fn span_at(&self, offset: i64) -> Arc<LedgerSpan> {
        Arc::clone(self.spans.lock().span_at(offset))
    }

    /// The position of an entry, or of the first one that there is or will be if it has gone.
    pub(crate) fn position_of(&self, offset: i64) -> Position {
        let segment = self.span_at(offset);
        segment.position(offset.max(segment.base))
    }

    /// How far the slowest cursor is behind.
    pub(crate) fn unread(&self) -> u64 {
        self.cursors.lock().open.iter().map(|cursor| cursor.unread()).max().unwrap_or(0)
    }

    /// Lets the cursors know that nothing comes any more, and tells those that wait.
    pub(crate) fn close_tails(&self) {
        let mut cursors = self.cursors.lock();
        cursors.is_tail_closed = true;
        let waiting: Vec<_> =
            cursors.open.iter().filter(|cursor| cursor.tail.close()).map(Arc::clone).collect();
        // A listener may open and close cursors: it is not called under the lock.
        drop(cursors);
        for_each_contained(waiting, |cursor| CursorCore::notify_reader(&cursor));
    }

    /// Drops from the cache what no cursor needs any more.
    pub(crate) fn evict_acked(&self) {
        let Some(entries) = self.entry_cache.get() else { return };
        let slowest = self.cursors.lock().min_first_unacked();
        let Some(slowest) = slowest else { return };
        // A cursor may begin beyond it.
        let end = slowest.min(self.confirmed());
        let segments = self.spans.lock();
        let (first, before) = (segments.first().ledger, segments.span_at(end).position(end));
        drop(segments);
        let _removed = entries.range_cache().remove_range((first, 0)..(before.ledger, before.entry));
    }

    /// Asks the owner, unless nothing is asked of it any more.
    pub(crate) fn send_request(&self, ask: WriterRequest) {
        let asks = self.request_handler.lock().clone();
        if let Some(asks) = asks {
            contained(|| asks(ask));
        }
    }

    /// The offset behind an entry, or of the first entry behind it that there is or will be.
    pub(crate) fn offset_after(&self, position: Position) -> i64 {
        let segments = self.spans.lock();
        segments
            .exact_offset(position)
            .map_or_else(|| segments.offset_at_or_after(position), |offset| offset + 1)
    }

    /// Forgets a cursor: it is told nothing, and nothing is kept for it.
    pub(crate) fn unregister_cursor(&self, cursor: &Arc<CursorCore>) {
        self.cursors.lock().open.retain(|other| !Arc::ptr_eq(other, cursor));
        // Relaxed: a number that is looked at again by the owner.
        if cursor.ack_state.first_unacked() < self.trim_at.load(Ordering::Relaxed) {
            self.send_request(WriterRequest::Trim);
        }
    }

    /// Hands the result of a read to who asked for it.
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
