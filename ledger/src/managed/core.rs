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

use super::counts::Counts;
use super::owner::Retries;
use super::record::Properties;
use super::segment::{Segment, Segments};
use super::state::LedgerState;
use crate::cursor::{CursorCore, Marks};
use crate::error::ReadError;
use crate::position::Position;
use crate::reads::Reads;
use crate::storage::{LogStorage, MetadataStore};

/// What anybody may ask of the owner.
pub(crate) enum Ask {
    /// To look whether something can be trimmed.
    Trim,
    /// To roll the current ledger once it is consumed, because the store is full.
    Reclaim,
    /// To write what a durable cursor has changed.
    Save(Arc<Marks>),
}

pub(crate) type Asks = dyn Fn(Ask) + Send + Sync;

pub(crate) struct Core {
    pub(crate) name: Box<str>,
    pub(crate) epoch: u64,
    pub(crate) log: Arc<dyn LogStorage>,
    pub(crate) metadata: Arc<dyn MetadataStore>,
    /// It lives as long as the ledger does.
    pub(crate) cache: CacheManager<Bytes>,
    /// None before something is to be cached, or read.
    pub(crate) entries: OnceLock<EntryCache<Bytes>>,
    /// Where the cursors are.
    pub(crate) active: ActiveCursors,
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
    pub(crate) counts: Counts,
    /// The owner's to write. Locked for a look only, and after `cursors` where both are.
    pub(crate) segments: Mutex<Segments>,
    pub(crate) properties: Mutex<Arc<Properties>>,
    /// Locked for a look only.
    pub(crate) cursors: Mutex<Cursors>,
    /// Gone when nothing is asked any more: it keeps the owner, which keeps this.
    pub(crate) asks: Mutex<Option<Arc<Asks>>>,
    /// Deletions that the store has failed.
    pub(crate) retries: Retries,
}

/// Who reads a ledger, and what is there to read.
#[derive(Default)]
pub(crate) struct Cursors {
    /// Those that somebody reads by: they are told of confirmed entries.
    pub(crate) open: Vec<Arc<CursorCore>>,
    /// Those that have a name, by it, whether somebody reads by them or not.
    pub(crate) durable: BTreeMap<String, Arc<Marks>>,
    /// What comes before this entry may be gone. The owner's to write.
    pub(crate) trimmed: i64,
    /// Nothing comes any more.
    ended: bool,
}

impl Cursors {
    /// Of a ledger that is opened, with these that have names.
    pub(crate) fn of(durable: BTreeMap<String, Arc<Marks>>) -> Self {
        Self { durable, ..Self::default() }
    }

    /// Takes a new one in.
    pub(crate) fn add(&mut self, cursor: &Arc<CursorCore>) {
        if self.ended {
            let _nobody_waits_yet = cursor.tail.close();
        }
        self.open.push(Arc::clone(cursor));
    }

    /// Who reads by these marks, if somebody does.
    pub(crate) fn reader_of(&self, marks: &Arc<Marks>) -> Option<Arc<CursorCore>> {
        // The last one: another may be leaving.
        self.open.iter().rfind(|cursor| Arc::ptr_eq(&cursor.marks, marks)).cloned()
    }

    /// The offset of the first entry that one of them has not deleted.
    fn first_left(&self) -> Option<i64> {
        let open = self.open.iter().map(|cursor| cursor.marks.first_left());
        open.chain(self.durable.values().map(|marks| marks.first_left())).min()
    }

    /// The offset of the first entry that one of them needs.
    pub(crate) fn slowest(&self) -> Option<i64> {
        let open = self.open.iter().map(|cursor| cursor.marks.needed());
        open.chain(self.durable.values().map(|marks| marks.needed())).min()
    }
}

impl Core {
    pub(crate) fn state(&self) -> LedgerState {
        // Relaxed: it decides nothing but whether to try; what is tried is decided by the owner, or by the store.
        LedgerState::from_number(self.state.load(Ordering::Relaxed))
    }

    /// Whether it can be read, and if not, why.
    #[inline]
    pub(crate) fn readable(&self) -> Result<(), ReadError> {
        // Relaxed: as in `state`.
        if self.state.load(Ordering::Relaxed) <= LedgerState::LAST_READABLE {
            return Ok(());
        }
        Err(if self.state() == LedgerState::Closed { ReadError::Closed } else { ReadError::Fenced })
    }

    /// The cache of its entries.
    #[inline]
    pub(crate) fn entries(&self) -> &EntryCache<Bytes> {
        self.entries.get_or_init(|| {
            let mut options = EntryCacheOptions::default();
            // What readers have of the cache is bounded by what they ask for.
            options.permits = PermitsFor::StorageReads;
            EntryCache::new(&self.cache, Reads(Arc::clone(&self.log)), self.active.clone(), options)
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
        let segments = self.segments.lock();
        let (last, first) = (self.confirmed() - 1, segments.first());
        if last < first.base {
            Position { ledger: first.ledger, entry: -1 }
        } else {
            segments.of(last).position(last)
        }
    }

    /// The ledger that an offset is in.
    pub(crate) fn segment_of(&self, offset: i64) -> Arc<Segment> {
        Arc::clone(self.segments.lock().of(offset))
    }

    /// The position of an entry, or of the first one that there is or will be if it has gone.
    pub(crate) fn position_of(&self, offset: i64) -> Position {
        let segment = self.segment_of(offset);
        segment.position(offset.max(segment.base))
    }

    /// How far the slowest cursor is behind.
    pub(crate) fn unread(&self) -> u64 {
        self.cursors.lock().open.iter().map(|cursor| cursor.unread()).max().unwrap_or(0)
    }

    /// Lets the cursors know that nothing comes any more, and tells those that wait.
    pub(crate) fn end(&self) {
        let mut cursors = self.cursors.lock();
        cursors.ended = true;
        let waiting: Vec<_> =
            cursors.open.iter().filter(|cursor| cursor.tail.close()).map(Arc::clone).collect();
        // A listener may open and close cursors: it is not called under the lock.
        drop(cursors);
        for_each_contained(waiting, |cursor| CursorCore::tell(&cursor));
    }

    /// Drops from the cache what no cursor needs any more.
    pub(crate) fn uncache(&self) {
        let Some(entries) = self.entries.get() else { return };
        let slowest = self.cursors.lock().first_left();
        let Some(slowest) = slowest else { return };
        // A cursor may begin beyond it.
        let end = slowest.min(self.confirmed());
        let segments = self.segments.lock();
        let (first, before) = (segments.first().ledger, segments.of(end).position(end));
        drop(segments);
        let _removed = entries.range_cache().remove_range((first, 0)..(before.ledger, before.entry));
    }

    /// Asks the owner, unless nothing is asked of it any more.
    pub(crate) fn ask(&self, ask: Ask) {
        let asks = self.asks.lock().clone();
        if let Some(asks) = asks {
            contained(|| asks(ask));
        }
    }

    /// The offset behind an entry, or of the first entry behind it that there is or will be.
    pub(crate) fn behind(&self, position: Position) -> i64 {
        let segments = self.segments.lock();
        segments.find(position).map_or_else(|| segments.offset(position), |offset| offset + 1)
    }

    /// Forgets a cursor: it is told nothing, and nothing is kept for it.
    pub(crate) fn forget(&self, cursor: &Arc<CursorCore>) {
        self.cursors.lock().open.retain(|other| !Arc::ptr_eq(other, cursor));
        // Relaxed: a number that is looked at again by the owner.
        if cursor.marks.first_left() < self.trim_at.load(Ordering::Relaxed) {
            self.ask(Ask::Trim);
        }
    }

    /// Hands the result of a read to who asked for it.
    pub(crate) fn complete<R: Send + 'static>(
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
