//! What stands in line for the owner of a managed ledger.
//!
//! # Protocol
//! Batches, and calls that come after what was before them, stand in a line; answers and requests in a box beside it. Whoever puts something in records that with
//! the *turn* and leaves the work to its owner: the ledger's worker, or whoever finds that the worker takes nothing any more.
//!
//! | a batch is | next | by whom |
//! |---|---|---|
//! | gathering | sent | the owner, when the ledger is open, and fewer than [`MOST_SENT`] are sent and not settled; until then the next batch joins it |
//! | gathering | failed | the owner, when it stands first and the ledger takes no appends |
//! | sent | answered | the store, on any thread, in any order |
//! | sent, answered | gathering | the owner, when a write to this ledger failed: it is sent again, to the next ledger |
//! | answered | confirmed and told | the owner, when it stands first |
//!
//! An answer carries the *generation* in which its batch was sent. Each time that batches are sent again that is another one, so that an answer which is late is
//! nobody's.

use std::collections::VecDeque;

use bytes::Bytes;
use folio_sync::time::Instant;
use folio_sync::unwind::{contained, drop_all};
use folio_sync::{Arc, Mutex, SerialExecutor};
use folio_turn::{Demand, Ownership, Turn};

use super::writer::LedgerWriter;
use crate::storage::{Capabilities, ENTRY_OVERHEAD, StoreError};

/// Something was put into the line, or was answered.
const POLL_QUEUE: Demand = Demand::soft(0);

/// How many batches the store is given before the first of them is settled: enough that it always has one to work on.
const MAX_IN_FLIGHT_BATCHES: usize = 4;

/// How many entries a batch has at most, and how many bytes, as the store counts them, unless its first entry alone has more.
const MAX_BATCH_SIZE: (usize, usize) = (4_096, 1 << 20);

type FlushCallback = Box<dyn FnOnce() + Send>;

/// What came of something that was asked, or what is asked: done by the owner.
pub(crate) type WriterEvent<T> = Box<dyn FnOnce(&mut LedgerWriter<T>, &Turn<LedgerWriter<T>>) + Send>;

/// Entries for storage, and whom to tell of them, in the same order.
pub(crate) struct Batch<T> {
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) tokens: Vec<T>,
    /// As the store counts them.
    bytes: usize,
}

/// How much a batch may have for this store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimits {
    max_batch_bytes: usize,
    pub(crate) max_entry_bytes: usize,
}

impl BatchLimits {
    pub(crate) fn for_storage(store: &Capabilities) -> Self {
        let alone = store.max_batch_bytes.saturating_sub(ENTRY_OVERHEAD);
        Self {
            max_batch_bytes: store.max_batch_bytes.min(MAX_BATCH_SIZE.1),
            max_entry_bytes: store.max_entry_bytes.min(alone),
        }
    }
}

impl<T> Default for Batch<T> {
    fn default() -> Self {
        Self { payloads: Vec::new(), tokens: Vec::new(), bytes: 0 }
    }
}

impl<T> Batch<T> {
    pub(crate) fn len(&self) -> usize {
        self.tokens.len()
    }

    /// How many bytes of payload it has.
    pub(crate) fn payload_bytes(&self) -> u64 {
        (self.bytes - self.len() * ENTRY_OVERHEAD) as u64
    }

    /// Whether one more fits in, of so many bytes.
    pub(crate) fn can_fit_entry(&self, payload: usize, room: BatchLimits) -> bool {
        self.can_fit(1, payload.saturating_add(ENTRY_OVERHEAD), room)
    }

    fn can_fit(&self, entries: usize, bytes: usize, room: BatchLimits) -> bool {
        self.len() == 0
            || (self.len() + entries <= MAX_BATCH_SIZE.0
                && self.bytes.saturating_add(bytes) <= room.max_batch_bytes)
    }

    pub(crate) fn push(&mut self, payload: Bytes, token: T) {
        self.bytes = self.bytes.saturating_add(payload.len()).saturating_add(ENTRY_OVERHEAD);
        self.payloads.push(payload);
        self.tokens.push(token);
    }

    /// Whom to tell; the payloads are dropped.
    pub(crate) fn into_tokens(self) -> Vec<T> {
        let Self { payloads, tokens, .. } = self;
        drop_all(payloads);
        tokens
    }

    /// Takes another one up, whose room is left.
    fn append(&mut self, other: &mut Self) {
        self.bytes = self.bytes.saturating_add(std::mem::take(&mut other.bytes));
        self.payloads.append(&mut other.payloads);
        self.tokens.append(&mut other.tokens);
    }

    /// Takes off what does not fit into so many entries, and into so many bytes but for the last entry.
    fn split_off(&mut self, fits: LedgerCapacity) -> Option<Self> {
        let most = usize::try_from(fits.entries).unwrap_or(usize::MAX).max(1);
        if self.len() <= most && self.payload_bytes() <= fits.bytes {
            return None;
        }
        let mut bytes = 0;
        let reaches = |payload: &Bytes| {
            bytes += payload.len() as u64;
            bytes >= fits.bytes
        };
        let first = self.payloads.iter().position(reaches).map_or(usize::MAX, |at| at + 1).min(most);
        if first >= self.len() {
            return None;
        }
        let payloads = self.payloads.split_off(first);
        let rest = payloads.iter().map(|payload| payload.len() + ENTRY_OVERHEAD).sum();
        self.bytes -= rest;
        Some(Self { payloads, tokens: self.tokens.split_off(first), bytes: rest })
    }
}

/// Clones payloads, four of them before the first is moved to its place.
///
/// A clone is written in parts and moved as a whole, for which a processor waits if it is to do that at once.
fn clone_all(payloads: &[Bytes]) -> Vec<Bytes> {
    let mut all = Vec::with_capacity(payloads.len());
    let (fours, rest) = payloads.as_chunks::<4>();
    for [one, two, three, four] in fours {
        let (one, two, three, four) = (one.clone(), two.clone(), three.clone(), four.clone());
        all.push(one);
        all.push(two);
        all.push(three);
        all.push(four);
    }
    all.extend_from_slice(rest);
    all
}

/// How much goes into a ledger.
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

pub(crate) enum QueueItem<T> {
    Batch(Batch<T>, BatchState),
    Flush(FlushCallback),
}

/// What stands in line.
pub(crate) struct WriteQueue<T: Send + 'static> {
    items: VecDeque<QueueItem<T>>,
    /// The number of the item that stands first.
    front_sequence: u64,
    /// Batches that were sent and are not settled.
    pub(crate) in_flight_batches: usize,
    pub(crate) unsent_entries: usize,
    /// Entries of batches that are not settled.
    pending_entries: usize,
    /// See the protocol.
    generation: u64,
    /// Empty batches, for their room: as many as are gathered and sent at a time.
    spare_batches: Vec<Batch<T>>,
    pub(crate) events: VecDeque<WriterEvent<T>>,
}

/// A batch to send.
pub(crate) struct OutgoingBatch {
    pub(crate) sequence: u64,
    pub(crate) generation: u64,
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) bytes: u64,
}

impl<T: Send + 'static> WriteQueue<T> {
    /// Empty.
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
        }
    }

    /// Puts a batch in; one that is still gathering takes it up.
    fn enqueue(&mut self, batch: &mut Batch<T>, room: BatchLimits) {
        self.unsent_entries += batch.len();
        self.pending_entries += batch.len();
        match self.items.back_mut() {
            Some(QueueItem::Batch(last, BatchState::Unsent))
                if last.can_fit(batch.len(), batch.bytes, room) =>
            {
                last.append(batch);
            }
            _ => {
                let spare = self.spare_batches.pop().unwrap_or_default();
                if self.items.capacity() == 0 {
                    // Most ledgers have no more at a time, and are idle.
                    self.items.reserve_exact(1);
                }
                self.items.push_back(QueueItem::Batch(std::mem::replace(batch, spare), BatchState::Unsent));
            }
        }
    }

    /// Notes that a batch of so many entries, which is empty now, is settled, and keeps its room.
    pub(crate) fn release_batch(&mut self, entries: usize, mut empty: Batch<T>) {
        self.pending_entries -= entries;
        empty.bytes = 0;
        if self.spare_batches.len() <= MAX_IN_FLIGHT_BATCHES {
            // As above.
            self.spare_batches.reserve_exact(1);
            self.spare_batches.push(empty);
        }
    }

    /// Notes the answer to a batch, unless it has been sent again since.
    pub(crate) fn record_result(&mut self, number: u64, generation: u64, answer: Result<(), StoreError>) {
        let at = number.checked_sub(self.front_sequence).and_then(|at| usize::try_from(at).ok());
        if generation == self.generation
            && let Some(QueueItem::Batch(_, state @ BatchState::InFlight(_))) =
                at.and_then(|at| self.items.get_mut(at))
        {
            *state = BatchState::Completed(answer.map_err(Box::new));
        }
    }

    /// The batch to send next, as much of it as fits; its payloads stay, to be cached.
    pub(crate) fn begin_send(&mut self, fits: LedgerCapacity, now: Instant) -> Option<OutgoingBatch> {
        if self.in_flight_batches >= MAX_IN_FLIGHT_BATCHES || self.unsent_entries == 0 {
            return None;
        }
        let at =
            self.items.iter().position(|item| matches!(item, QueueItem::Batch(_, BatchState::Unsent)))?;
        let Some(QueueItem::Batch(batch, state)) = self.items.get_mut(at) else { return None };
        *state = BatchState::InFlight(now);
        let rest = batch.split_off(fits);
        self.in_flight_batches += 1;
        self.unsent_entries -= batch.len();
        let sending = OutgoingBatch {
            sequence: self.front_sequence + at as u64,
            generation: self.generation,
            payloads: clone_all(&batch.payloads),
            bytes: batch.payload_bytes(),
        };
        if let Some(rest) = rest {
            // Nothing behind it has been sent: no number changes that somebody has.
            self.items.insert(at + 1, QueueItem::Batch(rest, BatchState::Unsent));
        }
        Some(sending)
    }

    /// Puts back what was taken: it is to be sent again.
    pub(crate) fn push_front(&mut self, batch: Batch<T>) {
        self.front_sequence -= 1;
        self.in_flight_batches += 1;
        self.items.push_front(QueueItem::Batch(batch, BatchState::InFlight(Instant::ORIGIN)));
    }

    /// Has what was sent and is not settled sent again; answers that come to it are nobody's.
    pub(crate) fn requeue_in_flight(&mut self) {
        self.generation += 1;
        self.in_flight_batches = 0;
        for item in &mut self.items {
            if let QueueItem::Batch(batch, state @ (BatchState::InFlight(_) | BatchState::Completed(_))) =
                item
            {
                *state = BatchState::Unsent;
                self.unsent_entries += batch.len();
            }
        }
    }

    /// When the first batch was sent of those that wait for their answers.
    pub(crate) fn oldest_sent_at(&self) -> Option<Instant> {
        self.items.iter().find_map(|item| match item {
            QueueItem::Batch(_, BatchState::InFlight(at)) => Some(*at),
            _ => None,
        })
    }

    /// What stands first, if it is to be taken; one that gathers if `fails`.
    pub(crate) fn pop_ready(&mut self, fails: bool) -> Option<QueueItem<T>> {
        match self.items.front()? {
            QueueItem::Batch(batch, BatchState::Unsent) if fails => self.unsent_entries -= batch.len(),
            QueueItem::Batch(_, BatchState::InFlight(_) | BatchState::Unsent) => return None,
            // Until now it counts: what is answered out of order would pile up behind one that is not.
            QueueItem::Batch(_, BatchState::Completed(_)) => self.in_flight_batches -= 1,
            QueueItem::Flush(_) => {}
        }
        self.front_sequence += 1;
        self.items.pop_front()
    }
}

/// The line, for whoever puts something in. Its lock is held for a look only.
pub(crate) struct WriterHandle<T: Send + 'static> {
    queue: Arc<Mutex<WriteQueue<T>>>,
    turn: Turn<LedgerWriter<T>>,
    /// How many entries may gather.
    max_unsent_entries: usize,
    pub(crate) limits: BatchLimits,
}

impl<T: Send + 'static> Clone for WriterHandle<T> {
    fn clone(&self) -> Self {
        let Self { queue: line, turn, max_unsent_entries: most_gathering, limits: room } = self;
        Self {
            queue: Arc::clone(line),
            turn: turn.clone(),
            max_unsent_entries: *most_gathering,
            limits: *room,
        }
    }
}

impl<T: Send + 'static> WriterHandle<T> {
    pub(crate) fn new(
        owner: LedgerWriter<T>,
        worker: impl SerialExecutor + 'static,
        most_gathering: usize,
    ) -> Self {
        /// How many steps the worker takes before it lets others in.
        const BUDGET: u32 = 64;
        let (line, room) =
            (Arc::clone(&owner.queue), BatchLimits::for_storage(&owner.core.log.capabilities()));
        Self {
            queue: line,
            turn: Turn::builder(owner).budget(BUDGET).yield_to_serial(worker),
            max_unsent_entries: most_gathering,
            limits: room,
        }
    }

    /// Puts a batch in; what is left in its place is empty, and has the room of one before.
    ///
    /// # Errors
    /// The batch, when too much has gathered already.
    pub(crate) fn submit_batch(&self, batch: &mut Batch<T>) -> Result<(), Batch<T>> {
        let mut line = self.queue.lock();
        if line.unsent_entries.saturating_add(batch.len()) > self.max_unsent_entries.max(batch.len()) {
            return Err(std::mem::take(batch));
        }
        line.enqueue(batch, self.limits);
        drop(line);
        self.run_inline();
        Ok(())
    }

    /// Calls this after all that is in the line: here if that is nothing, otherwise on the worker.
    ///
    /// Whoever calls this is on any thread, and is not to settle the appends of others.
    pub(crate) fn flush(&self, worker: &dyn SerialExecutor, call: impl FnOnce() + Send + 'static) {
        let mut line = self.queue.lock();
        if line.items.is_empty() && line.pending_entries == 0 {
            drop(line);
            return contained(call);
        }
        line.items.push_back(QueueItem::Flush(Box::new(call)));
        drop(line);
        wake_writer(&self.turn, worker);
    }

    /// How many entries were handed in and are not settled.
    pub(crate) fn pending_entries(&self) -> usize {
        self.queue.lock().pending_entries
    }

    /// Has the owner do something.
    pub(crate) fn post(
        &self,
        worker: &dyn SerialExecutor,
        event: impl FnOnce(&mut LedgerWriter<T>, &Turn<LedgerWriter<T>>) + Send + 'static,
    ) {
        post(&self.queue, &self.turn, worker, Box::new(event));
    }

    /// Has the line looked at: here, which is on the worker, unless somebody does.
    fn run_inline(&self) {
        if self.turn.record(POLL_QUEUE).must_run()
            && let Err(stranded) = self.turn.join()
        {
            run_stranded(stranded.ownership);
        }
    }
}

/// Has the owner do something, on the worker.
pub(crate) fn post<T: Send + 'static>(
    line: &Mutex<WriteQueue<T>>,
    turn: &Turn<LedgerWriter<T>>,
    worker: &dyn SerialExecutor,
    event: WriterEvent<T>,
) {
    line.lock().events.push_back(event);
    wake_writer(turn, worker);
}

/// Has the line looked at, on the worker.
pub(crate) fn wake_writer<T: Send + 'static>(turn: &Turn<LedgerWriter<T>>, worker: &dyn SerialExecutor) {
    if turn.record(POLL_QUEUE).must_run()
        && let Err(stranded) = turn.schedule(worker)
    {
        run_stranded(stranded.ownership);
    }
}

/// Takes the steps here, since the worker takes nothing.
pub(crate) fn run_stranded<T: Send + 'static>(mut ownership: Ownership<LedgerWriter<T>>) {
    while let Err(stranded) = ownership.run() {
        ownership = stranded.ownership;
    }
}
