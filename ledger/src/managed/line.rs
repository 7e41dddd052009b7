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

use super::owner::Owner;
use crate::storage::{Capabilities, ENTRY_OVERHEAD, StoreError};

/// Something was put into the line, or was answered.
const LOOK: Demand = Demand::soft(0);

/// How many batches the store is given before the first of them is settled: enough that it always has one to work on.
const MOST_SENT: usize = 4;

/// How many entries a batch has at most, and how many bytes, as the store counts them, unless its first entry alone has more.
const MOST: (usize, usize) = (4_096, 1 << 20);

type Call = Box<dyn FnOnce() + Send>;

/// What came of something that was asked, or what is asked: done by the owner.
pub(crate) type Event<T> = Box<dyn FnOnce(&mut Owner<T>, &Turn<Owner<T>>) + Send>;

/// Entries for storage, and whom to tell of them, in the same order.
pub(crate) struct Batch<T> {
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) tokens: Vec<T>,
    /// As the store counts them.
    bytes: usize,
}

/// How much a batch may have for this store.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    batch_bytes: usize,
    pub(crate) entry_bytes: usize,
}

impl Room {
    pub(crate) fn of(store: &Capabilities) -> Self {
        let alone = store.max_batch_bytes.saturating_sub(ENTRY_OVERHEAD);
        Self { batch_bytes: store.max_batch_bytes.min(MOST.1), entry_bytes: store.max_entry_bytes.min(alone) }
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
    pub(crate) fn has_room_for(&self, payload: usize, room: Room) -> bool {
        self.has_room(1, payload.saturating_add(ENTRY_OVERHEAD), room)
    }

    fn has_room(&self, entries: usize, bytes: usize, room: Room) -> bool {
        self.len() == 0
            || (self.len() + entries <= MOST.0 && self.bytes.saturating_add(bytes) <= room.batch_bytes)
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
    fn split_off(&mut self, fits: Fits) -> Option<Self> {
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
pub(crate) struct Fits {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug)]
pub(crate) enum State {
    Gathering,
    Sent(Instant),
    Answered(Result<(), Box<StoreError>>),
}

pub(crate) enum Item<T> {
    Batch(Batch<T>, State),
    Call(Call),
}

/// What stands in line.
pub(crate) struct Line<T: Send + 'static> {
    items: VecDeque<Item<T>>,
    /// The number of the item that stands first.
    first: u64,
    /// Batches that were sent and are not settled.
    pub(crate) sent: usize,
    pub(crate) gathering: usize,
    /// Entries of batches that are not settled.
    entries: usize,
    /// See the protocol.
    generation: u64,
    /// Empty batches, for their room: as many as are gathered and sent at a time.
    spare: Vec<Batch<T>>,
    pub(crate) events: VecDeque<Event<T>>,
}

/// A batch to send.
pub(crate) struct Sending {
    pub(crate) number: u64,
    pub(crate) generation: u64,
    pub(crate) payloads: Vec<Bytes>,
    pub(crate) bytes: u64,
}

impl<T: Send + 'static> Line<T> {
    /// Empty.
    pub(crate) fn new() -> Self {
        Self {
            items: VecDeque::new(),
            first: 0,
            sent: 0,
            gathering: 0,
            entries: 0,
            generation: 0,
            spare: Vec::new(),
            // An idle managed ledger only ever gets its first event.
            events: VecDeque::with_capacity(1),
        }
    }

    /// Puts a batch in; one that is still gathering takes it up.
    fn gather(&mut self, batch: &mut Batch<T>, room: Room) {
        self.gathering += batch.len();
        self.entries += batch.len();
        match self.items.back_mut() {
            Some(Item::Batch(last, State::Gathering)) if last.has_room(batch.len(), batch.bytes, room) => {
                last.append(batch);
            }
            _ => {
                let spare = self.spare.pop().unwrap_or_default();
                if self.items.capacity() == 0 {
                    // Most ledgers have no more at a time, and are idle.
                    self.items.reserve_exact(1);
                }
                self.items.push_back(Item::Batch(std::mem::replace(batch, spare), State::Gathering));
            }
        }
    }

    /// Notes that a batch of so many entries, which is empty now, is settled, and keeps its room.
    pub(crate) fn settled(&mut self, entries: usize, mut empty: Batch<T>) {
        self.entries -= entries;
        empty.bytes = 0;
        if self.spare.len() <= MOST_SENT {
            // As above.
            self.spare.reserve_exact(1);
            self.spare.push(empty);
        }
    }

    /// Notes the answer to a batch, unless it has been sent again since.
    pub(crate) fn answered(&mut self, number: u64, generation: u64, answer: Result<(), StoreError>) {
        let at = number.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        if generation == self.generation
            && let Some(Item::Batch(_, state @ State::Sent(_))) = at.and_then(|at| self.items.get_mut(at))
        {
            *state = State::Answered(answer.map_err(Box::new));
        }
    }

    /// The batch to send next, as much of it as fits; its payloads stay, to be cached.
    pub(crate) fn next_to_send(&mut self, fits: Fits, now: Instant) -> Option<Sending> {
        if self.sent >= MOST_SENT || self.gathering == 0 {
            return None;
        }
        let at = self.items.iter().position(|item| matches!(item, Item::Batch(_, State::Gathering)))?;
        let Some(Item::Batch(batch, state)) = self.items.get_mut(at) else { return None };
        *state = State::Sent(now);
        let rest = batch.split_off(fits);
        self.sent += 1;
        self.gathering -= batch.len();
        let sending = Sending {
            number: self.first + at as u64,
            generation: self.generation,
            payloads: clone_all(&batch.payloads),
            bytes: batch.payload_bytes(),
        };
        if let Some(rest) = rest {
            // Nothing behind it has been sent: no number changes that somebody has.
            self.items.insert(at + 1, Item::Batch(rest, State::Gathering));
        }
        Some(sending)
    }

    /// Puts back what was taken: it is to be sent again.
    pub(crate) fn put_back(&mut self, batch: Batch<T>) {
        self.first -= 1;
        self.sent += 1;
        self.items.push_front(Item::Batch(batch, State::Sent(Instant::ORIGIN)));
    }

    /// Has what was sent and is not settled sent again; answers that come to it are nobody's.
    pub(crate) fn send_again(&mut self) {
        self.generation += 1;
        self.sent = 0;
        for item in &mut self.items {
            if let Item::Batch(batch, state @ (State::Sent(_) | State::Answered(_))) = item {
                *state = State::Gathering;
                self.gathering += batch.len();
            }
        }
    }

    /// When the first batch was sent of those that wait for their answers.
    pub(crate) fn waits_since(&self) -> Option<Instant> {
        self.items.iter().find_map(|item| match item {
            Item::Batch(_, State::Sent(at)) => Some(*at),
            _ => None,
        })
    }

    /// What stands first, if it is to be taken; one that gathers if `fails`.
    pub(crate) fn take(&mut self, fails: bool) -> Option<Item<T>> {
        match self.items.front()? {
            Item::Batch(batch, State::Gathering) if fails => self.gathering -= batch.len(),
            Item::Batch(_, State::Sent(_) | State::Gathering) => return None,
            // Until now it counts: what is answered out of order would pile up behind one that is not.
            Item::Batch(_, State::Answered(_)) => self.sent -= 1,
            Item::Call(_) => {}
        }
        self.first += 1;
        self.items.pop_front()
    }
}

/// The line, for whoever puts something in. Its lock is held for a look only.
pub(crate) struct Desk<T: Send + 'static> {
    line: Arc<Mutex<Line<T>>>,
    turn: Turn<Owner<T>>,
    /// How many entries may gather.
    most_gathering: usize,
    pub(crate) room: Room,
}

impl<T: Send + 'static> Clone for Desk<T> {
    fn clone(&self) -> Self {
        let Self { line, turn, most_gathering, room } = self;
        Self { line: Arc::clone(line), turn: turn.clone(), most_gathering: *most_gathering, room: *room }
    }
}

impl<T: Send + 'static> Desk<T> {
    pub(crate) fn new(owner: Owner<T>, worker: impl SerialExecutor + 'static, most_gathering: usize) -> Self {
        /// How many steps the worker takes before it lets others in.
        const BUDGET: u32 = 64;
        let (line, room) = (Arc::clone(&owner.line), Room::of(&owner.core.log.capabilities()));
        Self { line, turn: Turn::builder(owner).budget(BUDGET).yield_to_serial(worker), most_gathering, room }
    }

    /// Puts a batch in; what is left in its place is empty, and has the room of one before.
    ///
    /// # Errors
    /// The batch, when too much has gathered already.
    pub(crate) fn hand_in(&self, batch: &mut Batch<T>) -> Result<(), Batch<T>> {
        let mut line = self.line.lock();
        if line.gathering.saturating_add(batch.len()) > self.most_gathering.max(batch.len()) {
            return Err(std::mem::take(batch));
        }
        line.gather(batch, self.room);
        drop(line);
        self.look_here();
        Ok(())
    }

    /// Calls this after all that is in the line: here if that is nothing, otherwise on the worker.
    ///
    /// Whoever calls this is on any thread, and is not to settle the appends of others.
    pub(crate) fn call(&self, worker: &dyn SerialExecutor, call: impl FnOnce() + Send + 'static) {
        let mut line = self.line.lock();
        if line.items.is_empty() && line.entries == 0 {
            drop(line);
            return contained(call);
        }
        line.items.push_back(Item::Call(Box::new(call)));
        drop(line);
        look(&self.turn, worker);
    }

    /// How many entries were handed in and are not settled.
    pub(crate) fn len(&self) -> usize {
        self.line.lock().entries
    }

    /// Has the owner do something.
    pub(crate) fn post(
        &self,
        worker: &dyn SerialExecutor,
        event: impl FnOnce(&mut Owner<T>, &Turn<Owner<T>>) + Send + 'static,
    ) {
        post(&self.line, &self.turn, worker, Box::new(event));
    }

    /// Has the line looked at: here, which is on the worker, unless somebody does.
    fn look_here(&self) {
        if self.turn.record(LOOK).must_run()
            && let Err(stranded) = self.turn.join()
        {
            go_on(stranded.ownership);
        }
    }
}

/// Has the owner do something, on the worker.
pub(crate) fn post<T: Send + 'static>(
    line: &Mutex<Line<T>>,
    turn: &Turn<Owner<T>>,
    worker: &dyn SerialExecutor,
    event: Event<T>,
) {
    line.lock().events.push_back(event);
    look(turn, worker);
}

/// Has the line looked at, on the worker.
pub(crate) fn look<T: Send + 'static>(turn: &Turn<Owner<T>>, worker: &dyn SerialExecutor) {
    if turn.record(LOOK).must_run()
        && let Err(stranded) = turn.schedule(worker)
    {
        go_on(stranded.ownership);
    }
}

/// Takes the steps here, since the worker takes nothing.
pub(crate) fn go_on<T: Send + 'static>(mut ownership: Ownership<Owner<T>>) {
    while let Err(stranded) = ownership.run() {
        ownership = stranded.ownership;
    }
}
