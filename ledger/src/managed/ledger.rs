//! The handle of a managed ledger.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use folio_cache::EntryCache;
use folio_log::storage::Position;
use folio_log::storage::callback::Done;
use folio_sync::atomic::Ordering;
use folio_sync::{Arc, arc_dyn};
use folio_turn::Turn;

use super::append_statistics::AppendStatistics;
use super::core::{LedgerCore, WriterRequest};
use super::counters::LedgerStatistics;
use super::factory::{CloseFn, Registration};
use super::finish_open::OpenedLedger;
use super::span::LedgerSpan;
use super::state::LedgerState;
use super::submit::AppendSubmitter;
use super::writer::LedgerWriter;
use crate::append::{AppendRejecter, AppendRequest, AppendSink};
use crate::cursor::{Listener, ManagedCursor};
use crate::encoding::Properties;
use crate::error::{AppendError, LedgerError};
use crate::future::{AppendFuture, Promise};
use crate::payload::compact_payload;
use crate::storage::Durability;

/// An unbounded log, stored as a sequence of ledgers and read through cursors.
///
/// Any thread can append. Appends are handed in batches to one serial worker, which writes them to the store.
/// Once a batch is stored, the worker caches its entries, confirms them, notifies the sink and wakes the
/// waiting cursors, in that order.
///
/// When the current ledger reaches its size or age limit, it is closed and a new one is created. A failed
/// write also causes a rollover, and the unconfirmed entries are resent to the new ledger. The oldest ledgers
/// are trimmed once no cursor needs them.
///
/// Open a managed ledger with a [`LedgerFactory`](super::LedgerFactory). The handle is cheap to clone. Dropping the
/// last clone closes the managed ledger, and a later open of its name waits for the close.
///
/// `T` is the token that accompanies each [`append`](Self::append) to a sink. Leave it out to append with futures.
///
/// # Guarantees
/// - Entries are confirmed in order. If one [`append`](Self::append) returns before another begins, its entry
///   comes first.
/// - The sink receives exactly one result for each append.
/// - A confirmed entry is readable at its reported position until it is trimmed. This also holds for the next
///   owner, subject to the store's [durability](Self::durability).
/// - Unless a [retention](crate#retention) is set, an entry is trimmed only after a durable cursor has
///   acknowledged it, and no other cursor needs it.
/// - An entry whose append failed is not stored, unless the [outcome is unknown](AppendError::is_outcome_unknown).
///
/// # Failed appends
/// When an append fails, so do the later appends that start before its caller has the error, with
/// [`EarlierAppendFailed`](AppendError::EarlierAppendFailed). No entry is thus stored after a gap unnoticed.
///
/// With the [`Promises`](crate::Promises) sink, an append that has failed or was refused blocks later ones until its
/// own future has returned the error, whichever threads and tasks share the managed ledger.
///
/// - With several appends in flight, await them all after an error, and only then append again.
/// - If the future was dropped, as by a timeout, the failure stays. Appends, flushes and the close fail until you call
///   [`resume_appends`](Self::resume_appends).
/// - Sleep or yield before a retry. A refusal is ready at once, so a task that only retries can keep its executor from
///   running the tasks whose errors block the appends.
/// - Callers that share the handle and do other work before they await an append keep refusing each other. After an
///   error, they must pause together.
/// - A future returns its error to whatever polls it, such as `buffered` or a spawned task. Await appends that depend
///   on each other yourself, in order.
///
/// With any other sink, appends proceed once the sink is called with the error. To decide that yourself, set
/// [`stop_after_failure`](crate::LedgerOptions::stop_after_failure). Acknowledgements and deletions always proceed.
///
/// # Progress
/// Handing an append to the worker is lock-free, except while appends are refused after a failure. Reads of cached
/// entries complete on the calling thread if the [`completion`](crate::LedgerOptions::completion) policy allows it.
/// The cache lookup is lock-free, and recording the read position briefly takes one lock that the managed ledger's
/// cursors share.
pub struct ManagedLedger<T: Send + 'static = Promise> {
    pub(super) shared: Arc<Shared<T>>,
    /// Whether payloads in shared buffers are appended without a copy.
    shares_payloads: bool,
}

/// What the clones of a handle share. Dropping it closes the managed ledger.
pub(super) struct Shared<T: Send + 'static> {
    pub(super) submitter: Arc<AppendSubmitter<T>>,
    core: Arc<LedgerCore>,
    pub(super) registration: Arc<Registration>,
    /// A trait object, so that a crate that only closes or drops the handle does not compile the executor again.
    pub(super) closer: Arc<CloseFn>,
}

impl<T: Send + 'static> ManagedLedger<T> {
    pub(super) fn new(opened: OpenedLedger, sink: Arc<dyn AppendSink<T>>) -> Self {
        let OpenedLedger { core, writer, registration, stop, handover, max_queued } = opened;
        let rejecter =
            AppendRejecter { sink, clock: Arc::clone(&core.clock), stop, failures: writer.failures() };
        let worker = Arc::clone(&core.worker);
        let submitter = Arc::new(AppendSubmitter::new(handover, max_queued, worker, writer, rejecter));
        let registration = Arc::new(registration);

        let close_handle = CloseHandle {
            submitter: Arc::clone(&submitter),
            core: Arc::clone(&core),
            registration: Arc::clone(&registration),
        };
        let closer = arc_dyn!(move |done| close_handle.close(done) => CloseFn);

        let shared = Arc::new(Shared { submitter, core, registration, closer });
        let ledger = Self { shared, shares_payloads: false };
        ledger.post(LedgerWriter::start);
        ledger.shared.registration.mark_open(&ledger.shared.closer, &ledger.shared.core);
        ledger
    }

    /// Schedules `event` to run on the writer.
    pub(super) fn post(&self, event: impl FnOnce(&mut LedgerWriter, &Turn<LedgerWriter>) + Send + 'static) {
        self.shared.submitter.writer.post(&*self.shared.core.worker, event);
    }

    pub(super) fn core(&self) -> &Arc<LedgerCore> {
        &self.shared.core
    }

    /// Stops copying payloads whose buffers are shared, static or [owned](Bytes::from_owner) by other code.
    ///
    /// Memory budgets count only the length of such a payload. Call this if every shared buffer is filled by
    /// payloads that are appended together, or by one payload. It applies to this handle and its later clones.
    pub fn share_payloads(&mut self) {
        self.shares_payloads = true;
    }

    /// Returns `payload` in a form that keeps little more than its length alive.
    #[inline]
    fn compact(&self, payload: Bytes) -> Bytes {
        if self.shares_payloads && !payload.is_unique() { payload } else { compact_payload(payload) }
    }

    /// Appends an entry. The sink receives the result together with `token`.
    ///
    /// So that memory budgets hold, the payload is copied if its buffer is more than an eighth larger, or is
    /// [shared](Self::share_payloads).
    #[inline]
    pub fn append(&self, payload: Bytes, token: T) {
        match self.check_size(&payload).and_then(|()| self.shared.submitter.admit()) {
            Ok(started) => {
                self.shared.submitter.submit(AppendRequest {
                    payload: self.compact(payload),
                    token,
                    started,
                });
            }
            Err(error) => {
                self.shared.submitter.refuse(payload, token, &error);
            }
        }
    }

    #[inline]
    fn check_size(&self, payload: &Bytes) -> Result<(), AppendError> {
        let max_bytes = self.max_entry_bytes();
        if payload.len() > max_bytes {
            return Err(AppendError::TooLarge { bytes: payload.len(), most: max_bytes });
        }
        Ok(())
    }

    /// Appends `entries` in order, each with its token.
    ///
    /// This is cheaper than repeated calls to [`append`](Self::append), because the entries are collected
    /// first and then queued together. If the iterator panics, the entries that it has yielded are still
    /// appended. If an entry fails, so do those after it.
    #[inline]
    pub fn append_all(&self, entries: impl IntoIterator<Item = (Bytes, T)>) {
        let entries = entries.into_iter();
        let (lower, upper) = entries.size_hint();
        let capacity = upper.unwrap_or(lower).min(MAX_PREALLOCATED_ENTRIES);
        let mut batch =
            SubmitOnDrop { submitter: &self.shared.submitter, entries: Vec::with_capacity(capacity) };

        let mut admitted = self.shared.submitter.admit();
        for (payload, token) in entries {
            let error = match (self.check_size(&payload), &admitted) {
                (Ok(()), Ok(started)) => {
                    let payload = self.compact(payload);
                    batch.entries.push(AppendRequest { payload, token, started: *started });
                    continue;
                }
                (Ok(()), Err(error)) => error.clone(),
                (Err(error), _) => error,
            };

            // Submit the earlier entries before rejecting this one, as separate appends would.
            self.shared.submitter.submit_all(&mut batch.entries);
            self.shared.submitter.refuse(payload, token, &error);
            admitted = Err(error.for_later_append());
        }
    }

    /// Appends an entry and returns a future that resolves to the result.
    ///
    /// The future works with any executor. It requires the [`Promises`](crate::Promises) sink, or a custom
    /// sink whose token can be created from a [`Promise`], and is not available with
    /// [`Callbacks`](crate::Callbacks).
    ///
    /// # Cancel safety
    /// The append proceeds even if the future is dropped or never polled. With the `Promises` sink,
    /// its failure then [stays](Self#failed-appends) until you call [`resume_appends`](Self::resume_appends).
    pub fn append_future(&self, payload: Bytes) -> AppendFuture
    where
        T: From<Promise>,
    {
        let (promise, future) = Promise::new();
        self.append(payload, promise.into());
        future
    }

    /// Returns a non-durable cursor that starts at the first retained entry at or after `first`.
    ///
    /// Use [`Position::EARLIEST`] to read all retained entries. Use [`Position::LATEST`], or any position
    /// after the last entry, to read only entries that are appended later. Entries from the start position
    /// onwards are retained until the cursor acknowledges them or is dropped.
    ///
    /// `listener` is called when entries arrive while the cursor is [waiting](ManagedCursor::wait). It runs
    /// on the managed ledger's worker, so it should only schedule work and return.
    pub fn cursor(&self, first: Position, listener: impl Fn() + Send + Sync + 'static) -> ManagedCursor {
        ManagedCursor::non_durable(&self.shared.core, first, arc_dyn!(listener => Listener))
    }

    /// Stops accepting appends. Appends that were already accepted are still written.
    ///
    /// Cursors can read the remaining entries and are then notified that the log has ended. The managed
    /// ledger stays open until you [`close`](Self::close) it, which reports the errors of dropped append futures.
    pub fn finish(&self) {
        let core = Arc::clone(&self.shared.core);
        self.shared.submitter.close(move || core.close_tails());
    }

    /// Returns the most recently persisted properties.
    pub fn properties(&self) -> Arc<Properties> {
        self.shared.core.properties.lock().clone().unwrap_or_default()
    }

    /// Requests a trim of the ledgers that no cursor needs and that are not retained.
    ///
    /// Trimming also runs automatically whenever a ledger becomes eligible.
    pub fn trim(&self) {
        self.shared.core.send_request(WriterRequest::Trim);
    }

    /// Replaces [`retention_time`](crate::LedgerOptions::retention_time) and
    /// [`retention_bytes`](crate::LedgerOptions::retention_bytes) until the managed ledger is closed.
    pub fn set_retention(&self, time: Option<Duration>, bytes: Option<u64>) {
        self.post(move |writer, turn| writer.set_retention(turn, time, bytes));
    }

    /// Rolls the current ledger over once its present entries are consumed, so that they can be trimmed.
    ///
    /// Does nothing if retention is unlimited. Entries count as consumed only if a cursor has existed, or,
    /// without a retention, if a durable cursor exists.
    pub fn reclaim(&self) {
        self.shared.core.send_request(WriterRequest::Reclaim);
    }

    /// Returns the managed ledger's ID, which is unique on these stores.
    ///
    /// The ID survives restarts. It changes when positions change their meaning: when the name is deleted
    /// and created again, and when a [`repair`](crate::repair()) loses or adds entries, or rebuilds the ledger list.
    pub fn id(&self) -> u64 {
        self.shared.core.id
    }

    /// Returns `true` if the managed ledger still has the ledger that it was created with, so that no entry
    /// has been trimmed.
    pub fn has_first_ledger(&self) -> bool {
        // The ID is the first epoch, which is derived from the ID of the first ledger.
        self.shared.core.spans.lock().first().ledger.cast_unsigned() + 1 == self.shared.core.id
    }

    /// Returns the creation time in milliseconds since the Unix epoch, if it was
    /// [recorded](crate::LedgerFactory::open_dated).
    pub fn created_at_ms(&self) -> Option<u64> {
        Some(self.shared.core.created_at).filter(|time| *time > 0)
    }

    /// Returns this owner's epoch, which is unique across all opens of all managed ledgers on these stores.
    pub fn epoch(&self) -> u64 {
        self.shared.core.epoch
    }

    /// Returns the managed ledger's name.
    pub fn name(&self) -> &str {
        &self.shared.core.name
    }

    /// Returns the current state.
    pub fn state(&self) -> LedgerState {
        self.shared.core.state()
    }

    /// Returns the current statistics without taking a lock.
    pub fn statistics(&self) -> LedgerStatistics {
        self.shared.core.counters.read(self.shared.core.state())
    }

    /// Returns the number of entries read from the log store, rather than from the cache, since the open.
    pub fn entries_read_from_store(&self) -> u64 {
        self.shared.core.cache_slot.storage_entries()
    }

    /// Returns the number of entries read from the cache since the open.
    pub fn entries_read_from_cache(&self) -> u64 {
        self.shared.core.cache_slot.entries_hit()
    }

    /// Returns the sizes and latencies of the appends since the managed ledger was opened, if it had any.
    pub fn append_statistics(&self) -> Option<AppendStatistics> {
        self.shared.core.appends.lock().as_deref().copied()
    }

    /// Returns the store's durability guarantee for confirmed entries.
    pub fn durability(&self) -> Durability {
        self.shared.core.log.capabilities().durability
    }

    /// Returns the maximum payload size of an entry, in bytes.
    pub fn max_entry_bytes(&self) -> usize {
        self.shared.submitter.writer.limits.max_entry_bytes
    }

    /// Returns the position of the last confirmed entry, or entry -1 of the first ledger if there is none.
    pub fn last_confirmed(&self) -> Position {
        self.shared.core.last_confirmed()
    }

    /// Returns the number of stored entries from `first` (inclusive) to `end` (exclusive).
    pub fn entries_between(&self, first: Position, end: Position) -> u64 {
        let (first, _) = self.locate(first);
        let (end, _) = self.locate(end);
        u64::try_from(end - first).unwrap_or(0)
    }

    /// Returns the estimated payload size, in bytes, of the entries at or after `position`.
    ///
    /// The result is exact for the first entry of a ledger. Otherwise it is within about 3%, or the size of
    /// one write, for an entry that was appended since the managed ledger was opened. For an older entry, the
    /// rest of its ledger is estimated from that ledger's average entry size.
    pub fn bytes_from(&self, position: Position) -> u64 {
        let spans = self.shared.core.spans.lock();
        let confirmed = self.shared.core.confirmed();
        let first = spans.offset_at_or_after(position);

        let total = self.shared.core.counters.appended_bytes.get();
        let sizes = spans.sizes.as_ref().filter(|_| first < confirmed && first > spans.span_at(first).base);
        if let Some(bytes) = sizes.and_then(|sizes| sizes.bytes_from(first, confirmed, total)) {
            return bytes;
        }

        spans.estimate_bytes(first, confirmed)
    }

    /// Returns the ID, the number of confirmed entries and the payload size of each ledger, oldest first.
    pub fn ledger_sizes(&self) -> Vec<(i64, u64, u64)> {
        let spans = self.shared.core.spans.lock();
        let confirmed = self.shared.core.confirmed();
        let entries = |span: &LedgerSpan| u64::try_from(span.end().min(confirmed) - span.base).unwrap_or(0);
        spans.iter().map(|span| (span.ledger, entries(span), span.bytes())).collect()
    }

    /// Returns the position of the first confirmed entry at or after `position`, or the position just after
    /// the last entry if there is none.
    pub fn valid_from(&self, position: Position) -> Position {
        let (offset, span) = self.locate(position);
        span.position(offset)
    }

    /// Returns the position of the last entry before `position`, or entry -1 of the first ledger if there is
    /// none.
    pub fn before(&self, position: Position) -> Position {
        let (offset, _) = self.locate(position);
        let spans = self.shared.core.spans.lock();
        let first = spans.first();
        if offset <= first.base {
            return Position { ledger: first.ledger, entry: -1 };
        }
        spans.span_at(offset - 1).position(offset - 1)
    }

    /// Returns `true` if there is a confirmed, untrimmed entry at `position`.
    pub fn contains(&self, position: Position) -> bool {
        let spans = self.shared.core.spans.lock();
        spans.exact_offset(position).is_some_and(|offset| offset < self.shared.core.confirmed())
    }

    /// Returns the offset and span of the first entry at or after `position`, capped at the confirmed offset.
    fn locate(&self, position: Position) -> (i64, Arc<LedgerSpan>) {
        let spans = self.shared.core.spans.lock();
        // Read `confirmed` under the lock, so that it covers every span before the last.
        let offset = spans.offset_at_or_after(position).min(self.shared.core.confirmed());
        (offset, Arc::clone(spans.span_at(offset)))
    }

    /// Returns the number of confirmed entries that the slowest open cursor has not read, or 0 if no cursor
    /// is open.
    ///
    /// This scans all open cursors under a briefly held lock.
    pub fn unread(&self) -> u64 {
        self.shared.core.unread()
    }

    /// Returns an extra appender, with which a loom model can submit batches outside the worker.
    #[cfg(all(test, loom))]
    pub(crate) fn appender(&self) -> super::Appender<T> {
        super::Appender::new(self.shared.submitter.writer.clone(), self.shared.submitter.rejecter.clone())
    }

    /// Returns the number of pending appends, whether queued or in flight to the store.
    pub fn queued(&self) -> usize {
        self.shared.submitter.queued()
    }

    /// Returns the entry cache in front of the store.
    ///
    /// After this call, [`release_idle_cache`](Self::release_idle_cache) no longer frees it.
    pub fn cache(&self) -> &EntryCache<Bytes> {
        self.shared.core.pinned_entry_cache()
    }

    /// Frees the entry cache if no entry was appended or read since the previous call, and no cursor needs one in it.
    ///
    /// An empty cache takes several kilobytes, and can retain up to 64 KiB of the cache's budget. Call this
    /// periodically if many managed ledgers stay open. The next append or read creates a new cache, whose
    /// statistics start at 0.
    pub fn release_idle_cache(&self) {
        let counters = &self.shared.core.counters;
        let activity = counters.appended_entries.get().wrapping_add(counters.read_entries.get());
        if self.shared.core.cache_slot.is_idle(activity) {
            self.post(|writer, _| writer.release_cache());
        }
    }

    /// Returns the sink that receives append results.
    pub fn sink(&self) -> &Arc<dyn AppendSink<T>> {
        &self.shared.submitter.rejecter.sink
    }
}

/// The maximum number of entries that `append_all` preallocates from an iterator's size hint.
const MAX_PREALLOCATED_ENTRIES: usize = 1_024;

/// Collects entries and submits them together when dropped, even during a panic.
struct SubmitOnDrop<'a, T: Send + 'static> {
    submitter: &'a AppendSubmitter<T>,
    entries: Vec<AppendRequest<T>>,
}

impl<T: Send + 'static> Drop for SubmitOnDrop<'_, T> {
    fn drop(&mut self) {
        self.submitter.submit_all(&mut self.entries);
    }
}

/// The references needed to close a managed ledger.
struct CloseHandle<T: Send + 'static> {
    submitter: Arc<AppendSubmitter<T>>,
    core: Arc<LedgerCore>,
    registration: Arc<Registration>,
}

impl<T: Send + 'static> CloseHandle<T> {
    fn close(&self, done: Done<(), LedgerError>) {
        self.registration.mark_closing();

        let writer_handle = self.submitter.writer.clone();
        let core = Arc::clone(&self.core);
        let registration = Arc::clone(&self.registration);
        let failures = Arc::clone(&self.submitter.rejecter.failures);
        // Relaxed: the drop sets the flag on this thread.
        let is_abandoned = self.submitter.is_abandoned.load(Ordering::Relaxed);
        let is_deleted = core.state() == LedgerState::FencedForDeletion;

        let done = Done::new(move |mut result: Result<(), _>| {
            if !is_deleted && let Err(error) = failures.check_all() {
                if is_abandoned {
                    registration.factory().report_at_shutdown(LedgerError::Append(error.clone()));
                }
                result = result.and(Err(LedgerError::Append(error)));
            }

            // Release the name first, so that the callback can reopen it.
            registration.release_with_result(&result);
            done.complete(result);
        });

        self.submitter.begin_close();

        // Start the close timeout ahead of the queued appends, which may be stalled.
        writer_handle.post(&*core.worker, LedgerWriter::begin_close);
        self.submitter.close(move || {
            writer_handle.post(&*core.worker, |writer, _| writer.close(done));
        });
    }
}

impl<T: Send + 'static> Drop for Shared<T> {
    fn drop(&mut self) {
        // Relaxed: the close reads the flag on this thread.
        self.submitter.is_abandoned.store(!self.submitter.is_closing(), Ordering::Relaxed);
        (self.closer)(Done::new(drop));
    }
}

impl<T: Send + 'static> Clone for ManagedLedger<T> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), shares_payloads: self.shares_payloads }
    }
}

impl<T: Send + 'static> fmt::Debug for ManagedLedger<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManagedLedger")
            .field("name", &self.name())
            .field("state", &self.state())
            .field("last_confirmed", &self.last_confirmed())
            .field("queued", &self.queued())
            .finish_non_exhaustive()
    }
}
