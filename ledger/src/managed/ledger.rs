//! The handle of a managed ledger.

use std::fmt;

use bytes::Bytes;
use folio_cache::EntryCache;
use folio_sync::{Arc, arc_dyn};
use folio_turn::Turn;

use super::core::{LedgerCore, WriterRequest};
use super::counters::LedgerStatistics;
use super::factory::{CloseFn, Registration};
use super::span::LedgerSpan;
use super::state::LedgerState;
use super::submit::AppendSubmitter;
use super::writer::LedgerWriter;
use crate::append::{AppendRequest, AppendSink};
use crate::cursor::{AckState, Acks, Listener, ManagedCursor};
use crate::done::Done;
use crate::encoding::Properties;
use crate::error::LedgerError;
use crate::future::{AppendFuture, Promise};
use crate::position::Position;
use crate::storage::Durability;

/// An endless log, confirmed in order, that cursors read: ledgers of a store, one after another.
///
/// Appends of any threads go to one serial worker, many with one submission. There a batch goes to the store; then its entries are put into the cache,
/// confirmed, and told to those who appended them and to the cursors that wait, in this order. A ledger that is full, or old, is closed, and
/// the next one made; one that fails is left for the next, and what it had not confirmed is sent again. Ledgers that no cursor needs go from the front.
///
/// It is opened by a [`LedgerFactory`](super::LedgerFactory), and closed when it is dropped; its name can be opened again when it is closed.
///
/// # Guarantees
/// If one [`append`](Self::append) returned before another began, its entry comes first. Each append is told what became of it exactly once. An
/// entry that was told to be appended can be read, in its place, also by whoever opens the ledger next, as far as the store's
/// [durability](Self::durability) goes, and as long as it is to be kept: one that no cursor needs goes with its ledger, at the latest as the managed ledger is opened again, unless
/// [`retention_time`](crate::LedgerOptions::retention_time) and [`retention_bytes`](crate::LedgerOptions::retention_bytes) keep it; by default they keep nothing. One that was told to have failed, for what other reason than that the store has no room, may still be found there by whoever opens it after a crash, or after a close that failed.
///
/// # Progress
/// Appending is lock-free up to the worker. Reads of cached entries complete on the thread that asks, if the options say so; looking into the cache is lock-free, and
/// noting the place takes one short lock that the ledger's cursors share.
pub struct ManagedLedger<T: Send + 'static> {
    submitter: Arc<AppendSubmitter<T>>,
    core: Arc<LedgerCore>,
    registration: Arc<Registration>,
}

impl<T: Send + 'static> ManagedLedger<T> {
    pub(super) fn new(adds: AppendSubmitter<T>, core: Arc<LedgerCore>, registered: Registration) -> Self {
        let ledger = Self { submitter: Arc::new(adds), core, registration: Arc::new(registered) };
        ledger.post(LedgerWriter::start);
        let closes = ledger.close_handle();
        ledger.registration.mark_open(&arc_dyn!(move |done| closes.close(done) => CloseFn), &ledger.core);
        ledger
    }

    /// Has the owner do something.
    pub(super) fn post(
        &self,
        event: impl FnOnce(&mut LedgerWriter<T>, &Turn<LedgerWriter<T>>) + Send + 'static,
    ) {
        self.submitter.writer.post(&*self.core.worker, event);
    }

    pub(super) fn core(&self) -> &Arc<LedgerCore> {
        &self.core
    }

    /// Appends an entry; the sink is told what became of it, with this token.
    #[inline]
    pub fn append(&self, payload: Bytes, token: T) {
        let (add, most) = (AppendRequest { payload, token }, self.submitter.writer.limits.max_entry_bytes);
        if add.payload.len() > most {
            return self.submitter.rejecter.reject_too_large(add, most);
        }
        self.submitter.submit(add);
    }

    /// Appends entries in this order, each with its token: cheaper than one by one.
    ///
    /// Many of them are queued with one step. The iterator runs first: if it panics, those that it has given are appended.
    #[inline]
    pub fn append_all(&self, entries: impl IntoIterator<Item = (Bytes, T)>) {
        let (entries, most) = (entries.into_iter(), self.submitter.writer.limits.max_entry_bytes);
        let (least, at_most) = entries.size_hint();
        let room = at_most.unwrap_or(least).min(MAX_PREALLOCATED_ENTRIES);
        let mut together = SubmitOnDrop { submitter: &self.submitter, entries: Vec::with_capacity(room) };
        for (payload, token) in entries {
            let add = AppendRequest { payload, token };
            if add.payload.len() > most {
                // What comes before it is not behind one that is refused.
                self.submitter.submit_all(&mut together.entries);
                self.submitter.rejecter.reject_too_large(add, most);
            } else {
                together.entries.push(add);
            }
        }
    }

    /// Appends an entry, whether the future is polled or dropped; it gives what became of it, to any executor.
    ///
    /// With the sink [`Promises`](crate::Promises), or a sink of one's own whose token is made from a [`Promise`]; not with
    /// [`Callbacks`](crate::Callbacks).
    pub fn append_future(&self, payload: Bytes) -> AppendFuture
    where
        T: From<Promise>,
    {
        let (promise, future) = Promise::new();
        self.append(payload, promise.into());
        future
    }

    /// Calls `done` when everything that was appended before is confirmed, or failed, and its sinks were told.
    ///
    /// Here and now if that is so already, otherwise on the ledger's worker or whoever shuts it. It must not block; its panic ends there.
    pub fn flush(&self, done: impl FnOnce() + Send + 'static) {
        self.submitter.flush(done);
    }

    /// Opens a cursor that reads from this position on; `more` is called when entries come that it [waits](ManagedCursor::wait) for.
    ///
    /// It begins with the first entry from there on that is still there, [`Position::EARLIEST`] for the first of all; [`Position::LATEST`], or any other
    /// that is beyond the last one, for what is appended from now on.
    ///
    /// `more` runs on the ledger's worker: it schedules something and returns. Entries from there on are kept until the cursor has deleted them,
    /// or is dropped.
    pub fn cursor(&self, first: Position, more: impl Fn() + Send + Sync + 'static) -> ManagedCursor {
        let more = arc_dyn!(more => Listener);
        let mut cursors = self.core.cursors.lock();
        // The worker raises this and then looks at the cursors: it comes before, or meets this one.
        let segments = self.core.spans.lock();
        let confirmed = self.core.confirmed();
        let first = segments.offset_at_or_after(first).min(confirmed).max(cursors.trim_offset);
        let segment = Arc::clone(segments.span_at(first));
        drop(segments);
        let marks = Arc::new(AckState::new(Acks::new(first), segment, None));
        ManagedCursor::attach(&self.core, &mut cursors, marks, confirmed, more)
    }

    /// Takes no more appends; those that were taken are appended. Cursors read to the end, and are told that there is one.
    ///
    /// It stays open: [`close`](Self::close) it, too.
    pub fn finish(&self) {
        let core = Arc::clone(&self.core);
        self.submitter.close(move || core.close_tails());
    }

    /// Closes it, after what was appended before and what else it was asked for; `done` hears when that is so. It cannot be read any more.
    ///
    /// What is asked for later is refused. What the stores have not done within the options' [`metadata_timeout`](super::LedgerOptions::metadata_timeout) is told to have
    /// failed, and waited for no longer. It is closed whatever the store says of that: `done` hears an error then, and the last ledger is recovered when it is opened
    /// again. Dropping it closes it, too.
    pub fn close(&self, done: Done<(), LedgerError>) {
        self.close_handle().close(done);
    }

    fn close_handle(&self) -> CloseHandle<T> {
        let Self { submitter: adds, core, registration: registered } = self;
        CloseHandle {
            submitter: Arc::clone(adds),
            core: Arc::clone(core),
            registration: Arc::clone(registered),
        }
    }

    /// Ends it for good; `done` hears the position of the last entry. It can be read.
    ///
    /// What has been given to the store is settled first, what waits is failed: [`flush`](Self::flush) first to have all of it. Cursors read to the end, and are told
    /// that there is one. Done again it tells the same end.
    pub fn terminate(&self, done: Done<Position, LedgerError>) {
        self.post(|owner, _| owner.terminate(done));
    }

    /// Deletes it with all its ledgers; `done` hears when they are gone. What waits is failed, and nothing can be read any more. The name
    /// is free then.
    pub fn delete(&self, done: Done<(), LedgerError>) {
        let registered = Arc::clone(&self.registration);
        let done = Done::new(move |deleted: Result<(), _>| {
            if deleted.is_ok() {
                registered.release();
            }
            done.complete(deleted);
        });
        self.post(|owner, turn| owner.delete(turn, done));
    }

    /// Changes the properties for these, all of them; `done` hears when that is written.
    pub fn set_properties(&self, properties: Properties, done: Done<(), LedgerError>) {
        self.post(|owner, turn| owner.set_properties(turn, properties, done));
    }

    /// The properties as they were written last.
    pub fn properties(&self) -> Arc<Properties> {
        Arc::clone(&self.core.properties.lock())
    }

    /// Lets go what no cursor needs and is not to be kept, as it is done whenever something becomes so.
    pub fn trim(&self) {
        self.core.send_request(WriterRequest::Trim);
    }

    /// Makes the entries that [`repair`](crate::repair()) rescued subject to normal trimming.
    ///
    /// Until then nothing is trimmed from this managed ledger. The entries are also released when a durable
    /// cursor has consumed them. Succeeds if there are none.
    pub fn release_rescued(&self, done: Done<(), LedgerError>) {
        self.post(|owner, turn| owner.release_rescued(turn, done));
    }

    /// Returns this owner's epoch. No other opening of any managed ledger on these stores has the same one.
    pub fn epoch(&self) -> u64 {
        self.core.epoch
    }

    /// Says that all is done that was to be after a failure, so that appends may be tried again; `done` hears the state.
    ///
    /// When no ledger could be made, all appends fail from then on until this: whoever must keep an order sees to it first that
    /// nothing comes behind those that failed.
    pub fn resume_appends(&self, done: Done<LedgerState, LedgerError>) {
        self.post(|owner, _| done.complete(Ok(owner.resume_appends())));
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.core.name
    }

    /// Its state at this moment.
    pub fn state(&self) -> LedgerState {
        self.core.state()
    }

    /// What it has done and has, read without a lock.
    pub fn statistics(&self) -> LedgerStatistics {
        self.core.counters.read(self.core.state())
    }

    /// What an entry survives that was told to be appended.
    pub fn durability(&self) -> Durability {
        self.core.log.capabilities().durability
    }

    /// How many bytes an entry may have.
    pub fn max_entry_bytes(&self) -> usize {
        self.submitter.writer.limits.max_entry_bytes
    }

    /// The position of the last confirmed entry; -1 in the first ledger if there is none.
    pub fn last_confirmed(&self) -> Position {
        self.core.last_confirmed()
    }

    /// How many entries are there from one position up to, and without, another.
    pub fn entries_between(&self, first: Position, end: Position) -> u64 {
        let (first, _) = self.locate(first);
        let (end, _) = self.locate(end);
        u64::try_from(end - first).unwrap_or(0)
    }

    /// How many bytes of payload there are from this position on: those of its own ledger by the average of that.
    pub fn bytes_from(&self, position: Position) -> u64 {
        let segments = self.core.spans.lock();
        let confirmed = self.core.confirmed();
        let first = segments.offset_at_or_after(position);
        let bytes = segments.iter().rev().take_while(|segment| segment.end() > first).map(|segment| {
            let end = segment.end().min(confirmed);
            let [all, left] =
                [segment.base, first.max(segment.base)].map(|from| u64::try_from(end - from).unwrap_or(0));
            let left = u128::from(segment.bytes()) * u128::from(left);
            left.checked_div(all.into()).and_then(|left| u64::try_from(left).ok()).unwrap_or(0)
        });
        bytes.sum()
    }

    /// The position of an entry, or of the next one that there is or will be.
    pub fn valid_from(&self, position: Position) -> Position {
        let (offset, segment) = self.locate(position);
        segment.position(offset)
    }

    /// The position of the entry before this one; -1 in the first ledger if there is none.
    pub fn before(&self, position: Position) -> Position {
        let (offset, _) = self.locate(position);
        let segments = self.core.spans.lock();
        let first = segments.first();
        if offset <= first.base {
            return Position { ledger: first.ledger, entry: -1 };
        }
        segments.span_at(offset - 1).position(offset - 1)
    }

    /// Whether there is an entry at this position.
    pub fn contains(&self, position: Position) -> bool {
        let segments = self.core.spans.lock();
        segments.exact_offset(position).is_some_and(|offset| offset < self.core.confirmed())
    }

    /// The offset of an entry, or of the next one that there is or will be, and the ledger that it is in.
    fn locate(&self, position: Position) -> (i64, Arc<LedgerSpan>) {
        let segments = self.core.spans.lock();
        // Under the lock: the ledgers that there are, are confirmed up to the last.
        let offset = segments.offset_at_or_after(position).min(self.core.confirmed());
        (offset, Arc::clone(segments.span_at(offset)))
    }

    /// How many confirmed entries the slowest cursor has not read yet; 0 without cursors. It looks at each cursor, under a short lock.
    pub fn unread(&self) -> u64 {
        self.core.unread()
    }

    /// A worker beside the ledger's own.
    #[cfg(all(test, loom))]
    pub(crate) fn appender(&self) -> super::Appender<T> {
        super::Appender::new(self.submitter.writer.clone(), self.submitter.rejecter.clone())
    }

    /// How many appends are on their way: queued for the worker, or given to the store and not settled.
    pub fn queued(&self) -> usize {
        self.submitter.queued()
    }

    /// The cache in front of the store.
    pub fn cache(&self) -> &EntryCache<Bytes> {
        self.core.entry_cache()
    }

    /// Who hears what becomes of appends.
    pub fn sink(&self) -> &Arc<dyn AppendSink<T>> {
        &self.submitter.rejecter.sink
    }
}

/// For how many entries there is room before it is known how many there are.
const MAX_PREALLOCATED_ENTRIES: usize = 1_024;

/// Entries that are gathered to be appended together, when this is dropped.
struct SubmitOnDrop<'a, T: Send + 'static> {
    submitter: &'a AppendSubmitter<T>,
    entries: Vec<AppendRequest<T>>,
}

impl<T: Send + 'static> Drop for SubmitOnDrop<'_, T> {
    fn drop(&mut self) {
        self.submitter.submit_all(&mut self.entries);
    }
}

/// What it takes to close one.
struct CloseHandle<T: Send + 'static> {
    submitter: Arc<AppendSubmitter<T>>,
    core: Arc<LedgerCore>,
    registration: Arc<Registration>,
}

impl<T: Send + 'static> CloseHandle<T> {
    fn close(&self, done: Done<(), LedgerError>) {
        let (desk, core) = (self.submitter.writer.clone(), Arc::clone(&self.core));
        let registered = Arc::clone(&self.registration);
        let done = Done::new(move |closed| {
            // It may be opened again by who hears of it.
            registered.release_with_result(&closed);
            done.complete(closed);
        });
        // It comes before what is in the line, which may be what holds it up.
        desk.post(&*core.worker, LedgerWriter::begin_close);
        self.submitter.close(move || {
            desk.post(&*core.worker, |owner, _| owner.close(done));
        });
    }
}

impl<T: Send + 'static> Drop for ManagedLedger<T> {
    fn drop(&mut self) {
        self.close(Done::new(|_| ()));
    }
}

impl<T: Send + 'static> fmt::Debug for ManagedLedger<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagedLedger")
            .field("name", &self.core.name)
            .field("state", &self.state())
            .field("last_confirmed", &self.last_confirmed())
            .field("queued", &self.queued())
            .finish_non_exhaustive()
    }
}
