//! The consumer's side of the [queue](super): beginning a turn, taking items, and ending it.

use std::mem::{self, ManuallyDrop};
use std::ptr;

use folio_sync::atomic::Ordering;
use folio_sync::{Arc, step};

use super::block::{AWAITED, Block, EMPTY, FULL, LANE, Slot, WEIGHT_SHIFT};
use super::lane::{Credit, Lane, Taken};
use super::word::{CLOSED, FLUSH, QUEUED, SHUT, Word, reached};
use super::{Pushed, Queue};

/// How a turn ended.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// Nothing is pending; the next push must schedule.
    Idle,
    /// The head slot is not yet written. Its producer will schedule a consumer.
    Awaited,
    /// Items remain and `QUEUED` is set. The caller must schedule a consumer.
    Again,
}

/// The next item of a turn.
pub(crate) enum Next<T> {
    /// An item and its weight.
    Item(T, u64),
    /// The next slot is claimed but not yet written.
    Unwritten,
    /// All items that were pending when the turn began have been taken.
    End,
}

/// The consumer's position. A turn works on a copy and writes it back when it ends.
pub(super) struct Place<T, const N: usize> {
    /// The ticket of the next item.
    pub(super) head: u32,
    /// See [`Turn::consumer_state`].
    state: u32,
    /// The block of the item before `head`, or of `head` itself; null before the first turn.
    pub(super) block: *mut Block<T, N>,
    /// The oldest block that has not been freed: `block` or an earlier one.
    pub(super) oldest: *mut Block<T, N>,
}

impl<T, const N: usize> Clone for Place<T, N> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T, const N: usize> Copy for Place<T, N> {}

impl<T, const N: usize> Place<T, N> {
    /// Returns the position before the first turn.
    pub(super) fn new() -> Self {
        Self { head: 0, state: 0, block: ptr::null_mut(), oldest: ptr::null_mut() }
    }

    /// Frees the blocks that the consumer has moved past and no producer can reach.
    fn free_spent(&mut self) {
        while self.oldest != self.block {
            // SAFETY: `oldest` and all later blocks are live.
            let oldest = unsafe { &*self.oldest };
            let Some(released) = oldest.released_at() else { break };
            if !reached(self.head, released) {
                break;
            }
            // Acquire: stronger than needed, because the consumer synchronized with this link when it followed it.
            let next = oldest.next.load(Ordering::Acquire);
            // SAFETY: the head has left this block and reached its release ticket. See "Block reclamation" in
            // the queue's documentation.
            unsafe { Block::free(self.oldest) };
            self.oldest = next;
        }
    }
}

impl<T, const N: usize> Queue<T, N> {
    /// Takes the turn, or returns `None` if it is not available.
    ///
    /// The caller is the only consumer until it calls [`Turn::end`].
    pub(crate) fn begin(&self) -> Option<Turn<'_, T, N>> {
        // Acquire: makes the consumer's position visible. Pairs with the Release in `Turn::end`.
        let before = step!("queue.begin", self.decode(self.state.word.fetch_and(!QUEUED, Ordering::Acquire)));
        if !before.has(QUEUED) {
            return None;
        }
        debug_assert!(before.pending() > 0, "`QUEUED` was set with no pending items: {before:?}");
        let mut place = self.consumer.with(|place| {
            // SAFETY: this thread holds the turn, which gives exclusive access to the consumer's position.
            unsafe { *place }
        });
        if place.block.is_null() {
            place.block = self.first();
            place.oldest = place.block;
        }
        let until = place.head.wrapping_add(before.pending());
        Some(Turn {
            queue: self,
            place,
            begun: place.head,
            until,
            shut: before.has(SHUT),
            reclaimed: Credit::NONE,
            lane_items: 0,
            lanes_yield: true,
        })
    }

    /// Gives the lane at the head another slot at the back, and returns `true`, unless that would escape a flush.
    fn requeue(&self, lane: &Arc<Lane<T>>) -> bool {
        let Ok(pushed) = self.push_lane(lane, CLOSED | FLUSH) else { return false };
        debug_assert_eq!(pushed, Pushed::Joined, "the caller holds the turn");

        self.subtract_lane_items(1);
        true
    }
}

/// The exclusive right to consume from a queue.
#[must_use = "a turn that is not ended leaves the queue without a consumer"]
pub(crate) struct Turn<'q, T, const N: usize> {
    queue: &'q Queue<T, N>,
    place: Place<T, N>,
    /// The ticket of the first item of the turn.
    begun: u32,
    /// The ticket after the last item that was pending when the turn began.
    until: u32,
    shut: bool,
    reclaimed: Credit,
    /// The part of [`Queue::lane_items`] that this turn has taken or reclaimed.
    lane_items: u32,
    lanes_yield: bool,
}

impl<T, const N: usize> Turn<'_, T, N> {
    /// Returns `true` if `SHUT` was set when the turn began.
    pub(crate) fn is_shut(&self) -> bool {
        self.shut
    }

    /// Returns `true` if an item that was pending when the turn began has not been taken.
    pub(crate) fn has_items_left(&self) -> bool {
        self.place.head != self.until
    }

    /// Returns a value, initially 0, that is passed from turn to turn in a cache line that producers do not use.
    pub(crate) fn consumer_state(&mut self) -> &mut u32 {
        &mut self.place.state
    }

    /// Makes the rest of the turn take all items of each lane that it visits.
    pub(crate) fn empty_lanes(&mut self) {
        self.lanes_yield = false;
    }

    /// Returns the credit that the turn has reclaimed from lanes since the last call. The caller must release it.
    pub(crate) fn take_reclaimed(&mut self) -> Credit {
        mem::take(&mut self.reclaimed)
    }

    /// Returns `true` if an item or a lane has been pushed since the turn began.
    pub(crate) fn has_arrivals(&self) -> bool {
        Word(self.queue.peek()).ticket() != self.until
    }

    /// Returns the head slot, advancing to the next block if needed. The head's ticket must be claimed.
    #[inline]
    fn head_slot(&mut self) -> &Slot<T> {
        // SAFETY: only the consumer frees blocks, and only after moving past them.
        let here = unsafe { &*self.place.block };
        if here.holds(self.place.head) {
            return here.slot(self.place.head);
        }
        self.place.block = here.next_or_link();
        self.place.free_spent();
        // SAFETY: as above.
        let here = unsafe { &*self.place.block };
        here.slot(self.place.head)
    }

    /// Takes the next item, if it was pending when the turn began and has been published.
    #[inline]
    pub(crate) fn next(&mut self) -> Next<T> {
        match self.next_with(Next::Item) {
            Some(item) => item,
            None if self.has_items_left() => Next::Unwritten,
            None => Next::End,
        }
    }

    /// Like [`next`](Self::next), but passes the item and its weight to `consume`, which saves copies of the item.
    #[inline(always)]
    #[allow(clippy::inline_always, reason = "this is most of the loop of a batch")]
    pub(crate) fn next_with<R>(&mut self, consume: impl FnOnce(T, u64) -> R) -> Option<R> {
        if self.place.head == self.until {
            return None;
        }

        let (slot, state) = self.load_head();
        if state & FULL != 0 {
            // SAFETY: this thread holds the turn and saw `FULL`. Advancing the head prevents a second take.
            let item = unsafe { slot.take() };
            self.place.head = self.place.head.wrapping_add(1);
            return Some(consume(item, state >> WEIGHT_SHIFT));
        }
        if state != LANE {
            return None;
        }

        // SAFETY: this thread holds the turn and saw `LANE`. The head advances when the lane is taken.
        let lane = unsafe { slot.lane() };
        // SAFETY: the lane is from the head slot.
        unsafe { self.visit(&lane) };

        // SAFETY: this thread holds the turn, and a visit begins with at least one item.
        let Taken { item, weight, visit_end } = unsafe { lane.take() };
        match visit_end {
            Some(reclaimed) => self.end_visit(ManuallyDrop::into_inner(lane), reclaimed),
            None => self.lane_items += 1,
        }
        Some(consume(item, weight))
    }

    /// Returns the weight of the item that [`next`](Self::next) will take, or `None` if there is none yet.
    pub(crate) fn next_weight(&mut self) -> Option<u64> {
        if self.place.head == self.until {
            return None;
        }

        let (slot, state) = self.load_head();
        if state != LANE {
            return (state & FULL != 0).then_some(state >> WEIGHT_SHIFT);
        }

        // SAFETY: this thread holds the turn and saw `LANE`.
        let lane = unsafe { slot.lane() };
        // SAFETY: the lane is from the head slot.
        unsafe { self.visit(&lane) };
        // SAFETY: this thread holds the turn, and the lane is visited.
        Some(unsafe { lane.next_weight() })
    }

    /// Returns the head slot and its state. The head's ticket must be claimed.
    #[inline]
    fn load_head(&mut self) -> (&Slot<T>, u64) {
        let slot = self.head_slot();
        // Acquire: makes the value visible, and ensures that its producer has finished accessing earlier
        // blocks. Pairs with `publish`.
        (slot, slot.state.load(Ordering::Acquire))
    }

    /// Begins a visit to `lane`, unless one has items left.
    ///
    /// # Safety
    /// `lane` must be in the head slot.
    #[inline]
    unsafe fn visit(&self, lane: &Arc<Lane<T>>) {
        // SAFETY: this thread holds the turn.
        if !unsafe { lane.is_visited() } {
            // SAFETY: the lane is in the head slot, and is not visited.
            unsafe { self.begin_visit(lane) };
        }
    }

    /// # Safety
    /// `lane` must be in the head slot, and must not be visited.
    #[cold]
    unsafe fn begin_visit(&self, lane: &Arc<Lane<T>>) {
        // SAFETY: this thread holds the turn, and the caller guarantees the rest.
        unsafe { lane.begin_visit(|| self.lanes_yield && self.queue.requeue(lane)) };
    }

    #[cold]
    fn end_visit(&mut self, lane: Arc<Lane<T>>, reclaimed: Credit) {
        self.reclaimed += reclaimed;
        self.lane_items += reclaimed.tasks;
        self.place.head = self.place.head.wrapping_add(1);

        // This runs no user code: a lane that still has items also has a later slot.
        drop(lane);
    }

    /// Takes the head item if its ticket is `ticket`. Otherwise returns [`Next::End`].
    pub(crate) fn next_if(&mut self, ticket: u32) -> Next<T> {
        if self.place.head == ticket { self.next() } else { Next::End }
    }

    /// Ends the turn, and returns the outcome and the state word just after subtracting the items taken.
    pub(crate) fn end(mut self) -> (Ended, Word) {
        let left = self.has_items_left().then(|| ptr::from_ref(self.head_slot()));
        let block = self.place.block;
        self.place.free_spent();
        let place = self.place;
        self.queue.consumer.with_mut(|left| {
            // SAFETY: this thread holds the turn at least until the `fetch_sub` below, so it has exclusive
            // access to the consumer's position.
            unsafe { *left = place }
        });
        self.queue.subtract_lane_items(self.lane_items);

        let taken = u64::from(place.head.wrapping_sub(self.begun));
        // Release: publishes the consumer's position and the effects of handling the items to the next turn,
        // and to any thread that sees the items as finished.
        let before =
            step!("queue.end", self.queue.decode(self.queue.state.word.fetch_sub(taken, Ordering::Release)));
        let now = Word(before.0 - taken);
        if now.pending() == 0 {
            return (Ended::Idle, now);
        }
        if let Some(slot) = left {
            // SAFETY: the head item has not been taken, and its block cannot be freed until it is.
            let slot = unsafe { &*slot };
            // SAFETY: as above. `touch` lets loom check that this access happens before the block is freed.
            unsafe { &*block }.touch();
            // Release: the `fetch_sub` and this access happen before the producer offers the turn. Pairs with
            // `publish`. Relaxed on failure: this thread still holds the turn.
            let awaited = step!(
                "queue.await",
                slot.state.compare_exchange(EMPTY, AWAITED, Ordering::Release, Ordering::Relaxed)
            );
            if awaited.is_ok() {
                return (Ended::Awaited, now);
            }
        }
        self.queue.offer_turn();
        (Ended::Again, now)
    }
}
