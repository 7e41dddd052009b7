//! The queue of work for a managed ledger's writer.
//!
//! # Protocol
//! Batches and flush callbacks share one FIFO queue. Requests and the results of other store calls go into a
//! separate event queue. A thread that adds work records demand on the writer's [`Turn`]. The turn runs on
//! the ledger's worker or, if the worker rejects it, on the thread that saw the rejection.
//!
//! A batch has these transitions:
//!
//! - Unsent to in flight: the writer sends it when a ledger is open and the sent batches that remain in the
//!   queue do not fill the store's [append window](Capabilities::with_append_window). Until then, later
//!   batches may merge into it.
//! - Unsent to failed: the writer fails it when it is at the front and appends are being rejected, or
//!   when an earlier append has failed before its callers could know.
//! - In flight to completed: the store reports a result, on any thread and in any order.
//! - In flight or completed to unsent: after a failed write, the writer requeues it for the next ledger.
//! - Completed to confirmed: when it is at the front, the writer confirms it and notifies the sink.
//!
//! Each result carries the *generation* in which its batch was sent. Requeuing starts a new generation, so
//! stale results are ignored.

use std::collections::VecDeque;

use bytes::Bytes;
use folio_log::unstable::{ENTRY_OVERHEAD, Epoch};
use folio_sync::time::Instant;
use folio_sync::unwind::{contained, drop_all};
use folio_sync::{Arc, Mutex, SerialExecutor};
use folio_turn::{Demand, Ownership, Turn};

use super::tokens::Tokens;
use super::writer::LedgerWriter;
use crate::append::{AppendFailures, AppendSink};
use crate::error::AppendError;
use crate::storage::{Capabilities, StoreError};

/// Signals that work was queued or that a write completed.
const POLL_QUEUE: Demand = Demand::soft(0);

/// The maximum number of empty batches kept for reuse: enough for the default window and one being filled.
const MAX_SPARE_BATCHES: usize = 5;

/// The capacity that the queue keeps once a burst has drained.
const MAX_IDLE_ITEMS: usize = 64;

/// The maximum entries and bytes in a batch, including per-entry overhead. A batch of one entry may exceed
/// the byte limit.
const MAX_BATCH_SIZE: (usize, usize) = (4_096, 1 << 20);

type FlushCallback = Box<dyn FnOnce() + Send>;

/// A closure that the writer runs to handle a request, a timer or a store result.
pub(crate) type WriterEvent = Box<dyn FnOnce(&mut LedgerWriter, &Turn<LedgerWriter>) + Send>;

/// Payloads to store and their sink tokens, in matching order.
pub(crate) struct QueuedBatch<K = Box<dyn Tokens>> {
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) tokens: K,
    /// The total size, including [`ENTRY_OVERHEAD`] for each entry.
    bytes: usize,
    /// When the write that has completed was sent.
    pub(crate) sent_at: Instant,
    /// The epoch in which all its appends have started.
    pub(crate) started: Epoch,
    /// The failure of an earlier append, because of which the batch must not be sent.
    pub(crate) cause: Option<Arc<AppendError>>,
    /// Whether a write of the batch was abandoned, and so may have stored it.
    pub(crate) is_in_doubt: bool,
}

/// A batch that is being filled. Its tokens keep their type until it is queued.
pub(crate) type TypedBatch<T> = QueuedBatch<Vec<T>>;

/// The batch and entry size limits for a store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimits {
    max_batch_bytes: usize,
    pub(crate) max_entry_bytes: usize,
}

impl BatchLimits {
    pub(crate) fn for_storage(capabilities: &Capabilities) -> Self {
        let max_single_payload = capabilities.max_batch_bytes.saturating_sub(ENTRY_OVERHEAD);
        Self {
            max_batch_bytes: capabilities.max_batch_bytes.min(MAX_BATCH_SIZE.1),
            max_entry_bytes: capabilities.max_entry_bytes.min(max_single_payload),
        }
    }
}

impl<T> Default for TypedBatch<T> {
    fn default() -> Self {
        Self::empty(Vec::new())
    }
}

impl<K> QueuedBatch<K> {
    fn empty(tokens: K) -> Self {
        Self {
            payloads: Vec::new(),
            tokens,
            bytes: 0,
            sent_at: Instant::ORIGIN,
            started: Epoch::default(),
            cause: None,
            is_in_doubt: false,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.payloads.len()
    }

    /// Returns the total payload size, without per-entry overhead.
    pub(crate) fn payload_bytes(&self) -> u64 {
        (self.bytes - self.len() * ENTRY_OVERHEAD) as u64
    }

    /// Returns `true` if the batch can take another entry of `payload_len` bytes.
    pub(crate) fn can_fit_entry(&self, payload_len: usize, limits: BatchLimits) -> bool {
        self.can_fit(1, payload_len + ENTRY_OVERHEAD, limits)
    }

    fn can_fit(&self, entries: usize, bytes: usize, limits: BatchLimits) -> bool {
        self.len() == 0
            || (self.len() + entries <= MAX_BATCH_SIZE.0
                && self.bytes.saturating_add(bytes) <= limits.max_batch_bytes)
    }
}

impl<T> TypedBatch<T> {
    pub(crate) fn push(&mut self, payload: Bytes, token: T) {
        // Cannot overflow: the batch is empty or within its limit, and a payload has at most `isize::MAX` bytes.
        self.bytes += payload.len() + ENTRY_OVERHEAD;
        self.payloads.push(payload);
        self.tokens.push(token);
    }

    /// Drops the payloads and returns the tokens.
    pub(crate) fn into_tokens(self) -> Vec<T> {
        let Self { payloads, tokens, .. } = self;
        drop_all(payloads);
        tokens
    }
}

impl QueuedBatch {
    /// Exchanges the entries and the allocations of the two batches.
    fn swap<T: 'static>(&mut self, other: &mut TypedBatch<T>) {
        self.started = other.started;
        std::mem::swap(&mut self.bytes, &mut other.bytes);
        std::mem::swap(&mut self.payloads, &mut other.payloads);
        std::mem::swap(self.tokens.as_vec(), &mut other.tokens);
    }

    /// Moves all entries of `other` into this batch. `other` keeps its allocations.
    fn append<T: 'static>(&mut self, other: &mut TypedBatch<T>) {
        self.bytes = self.bytes.saturating_add(std::mem::take(&mut other.bytes));
        self.payloads.append(&mut other.payloads);
        self.tokens.as_vec().append(&mut other.tokens);
    }

    /// Splits off and returns the entries that exceed `capacity`, or returns `None` if all fit.
    ///
    /// The entry that reaches the byte limit stays in this batch.
    fn split_off(&mut self, capacity: LedgerCapacity) -> Option<Self> {
        let max_entries = usize::try_from(capacity.entries).unwrap_or(usize::MAX).max(1);
        if self.len() <= max_entries && self.payload_bytes() <= capacity.bytes {
            return None;
        }

        let mut bytes = 0;
        let reaches_limit = |payload: &Bytes| {
            bytes += payload.len() as u64;
            bytes >= capacity.bytes
        };
        let split_at = self
            .payloads
            .iter()
            .position(reaches_limit)
            .map_or(usize::MAX, |index| index + 1)
            .min(max_entries);
        if split_at >= self.len() {
            return None;
        }

        let payloads = self.payloads.split_off(split_at);
        let rest_bytes = payloads.iter().map(|payload| payload.len() + ENTRY_OVERHEAD).sum();
        self.bytes -= rest_bytes;
        Some(Self {
            payloads,
            tokens: self.tokens.split_off(split_at),
            bytes: rest_bytes,
            sent_at: Instant::ORIGIN,
            started: self.started,
            cause: None,
            is_in_doubt: self.is_in_doubt,
        })
    }
}

/// Returns a clone of `payloads`, cloning four at a time before moving them into the vector.
///
/// A clone is written field by field but moved as a whole, so moving it immediately causes a store-forwarding
/// stall.
fn clone_all(payloads: &[Bytes]) -> Vec<Bytes> {
    let mut clones = Vec::with_capacity(payloads.len());
    let (chunks, rest) = payloads.as_chunks::<4>();
    for [one, two, three, four] in chunks {
        let one = one.clone();
        let two = two.clone();
        let three = three.clone();
        let four = four.clone();
        clones.push(one);
        clones.push(two);
        clones.push(three);
        clones.push(four);
    }
    clones.extend_from_slice(rest);
    clones
}

/// The remaining capacity of the current ledger.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LedgerCapacity {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug)]
pub(crate) enum BatchState {
    Unsent,
    InFlight(Instant),
    Completed(Result<(), Box<StoreError>>),
}

pub(crate) enum QueueItem {
    Batch(QueuedBatch, BatchState),
    Flush(FlushCallback),
}

/// The writer's pending batches, flushes and events.
pub(crate) struct WriteQueue {
    items: VecDeque<QueueItem>,
    /// The sequence number of the front item.
    front_sequence: u64,
    /// The number of sent batches still in the queue, including completed ones.
    pub(crate) in_flight_batches: usize,
    pub(crate) unsent_entries: usize,
    /// The number of entries whose results have not been reported to the sink.
    pending_entries: usize,
    /// Incremented whenever batches are requeued, to identify stale results.
    generation: u64,
    /// Empty batches whose allocations are reused.
    spare_batches: Vec<QueuedBatch>,
    pub(crate) events: VecDeque<WriterEvent>,
    pub(crate) failures: AppendFailures,
    /// Whether every batch has a cause, so that failing them one by one takes linear time.
    are_all_failing: bool,
}

/// A batch to send.
pub(crate) struct OutgoingBatch {
    pub(crate) sequence: u64,
    pub(crate) generation: u64,
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) bytes: u64,
}

impl WriteQueue {
    /// Creates an empty queue.
    pub(crate) fn new() -> Self {
        Self {
            items: VecDeque::new(),
            front_sequence: 0,
            in_flight_batches: 0,
            unsent_entries: 0,
            pending_entries: 0,
            generation: 0,
            spare_batches: Vec::new(),
            // An idle managed ledger only ever gets its first event.
            events: VecDeque::with_capacity(1),
            failures: Arc::default(),
            are_all_failing: false,
        }
    }

    /// Makes all appends fail that have started, whether or not they are in this queue yet.
    pub(crate) fn fail_started(&mut self, error: &AppendError) {
        self.failures.fail_started(error);
        if std::mem::replace(&mut self.are_all_failing, true) {
            return;
        }

        let cause = Arc::new(error.clone());
        for item in &mut self.items {
            if let QueueItem::Batch(batch, _) = item {
                batch.cause.get_or_insert_with(|| Arc::clone(&cause));
            }
        }
    }

    /// Queues the entries of `batch`, merging them into the last item if that is an unsent batch with enough
    /// space.
    fn enqueue<T: Send + 'static>(
        &mut self,
        batch: &mut TypedBatch<T>,
        sink: &Arc<dyn AppendSink<T>>,
        limits: BatchLimits,
    ) {
        self.unsent_entries += batch.len();
        self.pending_entries += batch.len();

        let cause = self.failures.cause_since(batch.started).map(Arc::new);
        match self.items.back_mut() {
            Some(QueueItem::Batch(last, BatchState::Unsent))
                if cause.is_none()
                    && last.cause.is_none()
                    && last.started == batch.started
                    && last.can_fit(batch.len(), batch.bytes, limits) =>
            {
                last.append(batch);
            }
            _ => {
                let spare = self.spare_batches.pop();
                let mut queued = spare.unwrap_or_else(|| QueuedBatch::empty(<dyn Tokens>::empty(sink)));
                queued.swap(batch);
                self.are_all_failing &= cause.is_some();
                queued.cause = cause;

                if self.items.capacity() == 0 {
                    // Most managed ledgers are nearly idle and queue at most one item at a time.
                    self.items.reserve_exact(1);
                }
                self.items.push_back(QueueItem::Batch(queued, BatchState::Unsent));
            }
        }
    }

    /// Removes a finished batch's `entries` from the pending count, and recycles the emptied batch.
    pub(crate) fn release_batch(&mut self, entries: usize, mut empty: QueuedBatch) {
        self.pending_entries -= entries;
        empty.bytes = 0;
        empty.cause = None;
        empty.is_in_doubt = false;

        if self.spare_batches.capacity() == 0 {
            // The first batch of a nearly idle managed ledger shows how much capacity it needs.
            empty.payloads.shrink_to(entries);
            empty.tokens.shrink_to(entries);
        }

        if self.spare_batches.len() < MAX_SPARE_BATCHES {
            // Avoid spare capacity, as in `enqueue`.
            self.spare_batches.reserve_exact(1);
            self.spare_batches.push(empty);
        } else if self.items.is_empty() {
            // A wide window can make the queue long, and an idle managed ledger must not keep that memory.
            self.items.shrink_to(MAX_IDLE_ITEMS);
        }
    }

    /// Records the store's result for a batch, unless the batch was requeued after it was sent.
    pub(crate) fn record_result(
        &mut self,
        sequence: u64,
        generation: u64,
        sent_at: Instant,
        result: Result<(), StoreError>,
    ) {
        let index = sequence.checked_sub(self.front_sequence).and_then(|index| usize::try_from(index).ok());
        if generation == self.generation
            && let Some(QueueItem::Batch(batch, state @ BatchState::InFlight(_))) =
                index.and_then(|index| self.items.get_mut(index))
        {
            batch.sent_at = sent_at;
            *state = BatchState::Completed(result.map_err(Box::new));
        }
    }

    /// Marks the first unsent batch as in flight and returns it, splitting it to fit `capacity`.
    ///
    /// The queue keeps the payloads for caching or resending. Returns `None` if no batch can be sent.
    pub(crate) fn begin_send(&mut self, capacity: LedgerCapacity, now: Instant) -> Option<OutgoingBatch> {
        if self.unsent_entries == 0 {
            return None;
        }

        // All sent batches precede the first unsent one, so the search can skip that many items.
        let mut index = self.in_flight_batches;
        while !matches!(self.items.get(index)?, QueueItem::Batch(_, BatchState::Unsent)) {
            index += 1;
        }

        let Some(QueueItem::Batch(batch, state)) = self.items.get_mut(index) else { return None };
        if batch.cause.is_some() {
            return None;
        }

        *state = BatchState::InFlight(now);
        let rest = batch.split_off(capacity);
        self.in_flight_batches += 1;
        self.unsent_entries -= batch.len();

        let outgoing = OutgoingBatch {
            sequence: self.front_sequence + index as u64,
            generation: self.generation,
            payloads: clone_all(&batch.payloads),
            bytes: batch.payload_bytes(),
        };

        if let Some(rest) = rest {
            // No later batch has been sent, so this does not shift a sequence number that is in use.
            self.items.insert(index + 1, QueueItem::Batch(rest, BatchState::Unsent));
        }
        Some(outgoing)
    }

    /// Puts a popped batch back at the front as in flight, so that `requeue_in_flight` includes it.
    pub(crate) fn push_front(&mut self, batch: QueuedBatch) {
        self.front_sequence -= 1;
        self.in_flight_batches += 1;
        self.items.push_front(QueueItem::Batch(batch, BatchState::InFlight(Instant::ORIGIN)));
    }

    /// Marks all sent batches in the queue as unsent. Results of their earlier writes are ignored.
    pub(crate) fn requeue_in_flight(&mut self) {
        self.generation += 1;
        self.in_flight_batches = 0;
        for item in &mut self.items {
            if let QueueItem::Batch(batch, state @ (BatchState::InFlight(_) | BatchState::Completed(_))) =
                item
            {
                *state = BatchState::Unsent;
                batch.is_in_doubt = true;
                self.unsent_entries += batch.len();
            }
        }
    }

    /// Returns the send time of the oldest batch that has no result yet, if any.
    pub(crate) fn oldest_sent_at(&self) -> Option<Instant> {
        self.items.iter().find_map(|item| match item {
            QueueItem::Batch(_, BatchState::InFlight(sent_at)) => Some(*sent_at),
            _ => None,
        })
    }

    /// Removes and returns the front item if it is a completed batch or a flush.
    ///
    /// An unsent batch is also returned if `fail_unsent` is set, or if an earlier failure keeps it from being sent.
    pub(crate) fn pop_ready(&mut self, fail_unsent: bool) -> Option<QueueItem> {
        match self.items.front()? {
            QueueItem::Batch(batch, BatchState::Unsent) if fail_unsent || batch.cause.is_some() => {
                self.unsent_entries -= batch.len();
            }
            QueueItem::Batch(_, BatchState::InFlight(_) | BatchState::Unsent) => return None,
            // A batch counts as in flight until it is popped. Otherwise batches that complete out of order
            // could accumulate without limit.
            QueueItem::Batch(_, BatchState::Completed(_)) => self.in_flight_batches -= 1,
            QueueItem::Flush(_) => {}
        }

        self.front_sequence += 1;
        self.items.pop_front()
    }
}

/// A handle for submitting work to the writer. It holds the queue's lock only briefly.
#[derive(Clone)]
pub(crate) struct WriterHandle {
    queue: Arc<Mutex<WriteQueue>>,
    turn: Turn<LedgerWriter>,
    /// The maximum number of entries that may wait to be sent.
    max_unsent_entries: usize,
    pub(crate) limits: BatchLimits,
}

impl WriterHandle {
    pub(crate) fn new(
        writer: LedgerWriter,
        worker: impl SerialExecutor + 'static,
        max_unsent_entries: usize,
    ) -> Self {
        /// The number of steps that the writer runs before it yields the worker to other jobs.
        const BUDGET: u32 = 64;

        let queue = Arc::clone(&writer.queue);
        let limits = BatchLimits::for_storage(&writer.core.log.capabilities());
        Self {
            queue,
            turn: Turn::builder(writer).budget(BUDGET).yield_to_serial(worker),
            max_unsent_entries,
            limits,
        }
    }

    /// Queues the entries of `batch` and runs the writer. Leaves `batch` empty and ready for reuse.
    ///
    /// `sink` receives the results. It must be the same in every call, because batches are merged and reused.
    ///
    /// # Errors
    /// Returns the batch if too many entries are already waiting to be sent.
    pub(crate) fn submit_batch<T: Send + 'static>(
        &self,
        batch: &mut TypedBatch<T>,
        sink: &Arc<dyn AppendSink<T>>,
    ) -> Result<(), TypedBatch<T>> {
        let mut queue = self.queue.lock();
        // A batch that alone exceeds the limit is accepted if no entry is waiting.
        if queue.unsent_entries.saturating_add(batch.len()) > self.max_unsent_entries.max(batch.len()) {
            return Err(std::mem::take(batch));
        }

        queue.enqueue(batch, sink, self.limits);
        drop(queue);

        self.run_inline();
        Ok(())
    }

    pub(crate) fn failures(&self) -> AppendFailures {
        Arc::clone(&self.queue.lock().failures)
    }

    /// Runs `callback` after all queued items: immediately if there are none, otherwise on the worker.
    ///
    /// The caller may be on any thread and should not complete other callers' appends, so the writer is
    /// scheduled instead of run inline.
    pub(crate) fn flush(&self, worker: &dyn SerialExecutor, callback: impl FnOnce() + Send + 'static) {
        let mut queue = self.queue.lock();
        if queue.items.is_empty() && queue.pending_entries == 0 {
            drop(queue);
            return contained(callback);
        }

        queue.items.push_back(QueueItem::Flush(Box::new(callback)));
        drop(queue);
        wake_writer(&self.turn, worker);
    }

    /// Returns the number of submitted entries whose results have not been reported to the sink.
    pub(crate) fn pending_entries(&self) -> usize {
        self.queue.lock().pending_entries
    }

    /// Schedules `event` to run on the writer.
    pub(crate) fn post(
        &self,
        worker: &dyn SerialExecutor,
        event: impl FnOnce(&mut LedgerWriter, &Turn<LedgerWriter>) + Send + 'static,
    ) {
        post(&self.queue, &self.turn, worker, Box::new(event));
    }

    /// Runs the writer on this thread, unless it is already running. Must be called on the worker.
    fn run_inline(&self) {
        if self.turn.record(POLL_QUEUE).must_run()
            && let Err(stranded) = self.turn.join()
        {
            run_stranded(stranded.ownership);
        }
    }
}

/// Queues `event` and schedules the writer on `worker`.
pub(crate) fn post(
    queue: &Mutex<WriteQueue>,
    turn: &Turn<LedgerWriter>,
    worker: &dyn SerialExecutor,
    event: WriterEvent,
) {
    queue.lock().events.push_back(event);
    wake_writer(turn, worker);
}

/// Schedules the writer on `worker` to process the queue.
pub(crate) fn wake_writer(turn: &Turn<LedgerWriter>, worker: &dyn SerialExecutor) {
    if turn.record(POLL_QUEUE).must_run()
        && let Err(stranded) = turn.schedule(worker)
    {
        run_stranded(stranded.ownership);
    }
}

/// Runs the writer on this thread after the worker has rejected it.
pub(crate) fn run_stranded(mut ownership: Ownership<LedgerWriter>) {
    while let Err(stranded) = ownership.run() {
        ownership = stranded.ownership;
    }
}
