//! A linearizable multi-producer queue that also elects its single consumer.
//!
//! A general-purpose queue, such as crossbeam's `SegQueue`, needs a separate flag to schedule the consumer, and a fence
//! after each push. Here, the compare-and-set that claims a slot also elects the consumer.
//!
//! # Guarantees
//! * **Progress.** A push is lock-free: a compare-and-set loop on one word, then a walk over at most the
//!   blocks filled in the meantime. The consumer never waits for a producer.
//! * **Order.** Items are consumed in claim order. If one push returns before another starts, its item is
//!   consumed first.
//! * **Memory.** Nothing is allocated until the first push, then one block per `N` items. A block is freed
//!   once its items are consumed and no producer can access it. An idle queue retains at most the current
//!   block and its two neighbours. Until the next push, it also retains one block for each producer that
//!   stalled while moving the tail.
//!
//! # Protocol
//! A *ticket* is an item's sequence number. The [state word](word) holds the next ticket, the number of
//! pending items and the flags. The *turn* is the exclusive right to consume, and is *available* while
//! `QUEUED` is set. To *schedule* is to arrange for some thread to call [`Queue::begin`].
//!
//! 1. **Claim.** A producer reserves one or more consecutive tickets and raises the pending count with one
//!    compare-and-set. If nothing was pending, this also sets `QUEUED`. The producer's item is then the head,
//!    and the producer must schedule ([`Pushed::MustSchedule`]).
//! 2. **Publish.** The producer finds its ticket's block, writes the slot and swaps the slot's state to
//!    `FULL`. The first item of a claim is published last, so the consumer cannot reach the others before
//!    they are written.
//! 3. **Begin.** The thread that clears `QUEUED` holds the turn. The same operation returns the pending
//!    count, and the thread may *take* up to that many items.
//! 4. **End.** The consumer subtracts the items it took from the pending count. If none remain, the queue is
//!    idle until the next claim. Otherwise the consumer *offers* the turn by setting `QUEUED`, and must
//!    schedule ([`Ended::Again`]).
//! 5. **Await.** If the consumer stopped at a claimed but unwritten slot, it does not offer the turn. It
//!    changes the slot from `EMPTY` to `AWAITED` and returns ([`Ended::Awaited`]). The producer's swap sees
//!    `AWAITED` and receives the turn. Its item is the head, and it must offer the turn and schedule.
//!
//! While items are pending, the turn is therefore in exactly one place: the `QUEUED` flag, a thread, or an
//! awaited slot.
//!
//! A slot can hold a [lane] instead of an item. The lane counts as one pending item, and yields many.
//!
//! # Block reclamation
//! Each block holds `N` consecutive tickets, and `tail` never points past the block of the newest claim. A
//! producer walks from `tail` to its own block: forwards, linking missing blocks, or backwards if other
//! producers have moved the tail past it since its claim.
//!
//! A producer that moves `tail` to the next block then reads the next ticket with a read-modify-write of the
//! state word, and *releases* the old block with that ticket. A producer with that ticket or a later one
//! claimed it after the move, so it sees the new tail. A producer with an earlier ticket has finished walking
//! by the time its item is taken. The consumer can therefore free a block once the head has left the block
//! and reached its release ticket. This is the reclamation scheme of tokio's mpsc list, without block reuse.
//!
//! # Orderings
//! The state word is only modified by read-modify-writes, which continue earlier release sequences. A claim
//! or offer between an end and a begin therefore does not break their synchronization.
//!
//! On the state word:
//! * Claim (compare-and-set, Acquire) pairs with block release (`fetch_or(0)`, Release), so that a later
//!   claim sees the moved tail.
//! * End (`fetch_sub`, Release) pairs with begin (`fetch_and`, Acquire) and [`Queue::word`] (load, Acquire).
//!   It publishes the consumer's position and the effects of handling the items.
//! * Offer (`fetch_or`, Release) pairs with begin, so that the consumer's last access to the head slot
//!   happens before the block is freed.
//! * Setting flags (`fetch_or`, `AcqRel`) pairs with end and [`Queue::word`]. The setter sees the effects of
//!   finished items, and a thread that sees the flag sees the setter's earlier writes.
//! * Clearing `FLUSH` (`fetch_and`) is Relaxed, because the flag changes only under the flush list's lock.
//!
//! On a slot's state:
//! * Publish (swap, `AcqRel`) pairs with take (load, Acquire). It publishes the value, and orders the
//!   producer's walk before the take.
//! * The other items of a claim use Relaxed stores, because the first item is published after them.
//! * Await (compare-and-set, Release, or Relaxed on failure) pairs with publish. It orders this access to the
//!   slot before the block is freed. It also orders the consumer's end before the producer's offer, which is
//!   the only reason that publish needs Acquire. Only load buffering could reorder those two, so no loom
//!   model covers it.
//!
//! On blocks:
//! * `first` and `next` are set by compare-and-set (Release, or Acquire on failure) and loaded with Acquire,
//!   which publishes the new block.
//! * `tail` is moved by compare-and-set (Release) and loaded with Acquire, which publishes the new block to
//!   producers that start from the tail.
//! * `released` is Relaxed. The releasing producer's own item has an earlier ticket and is published after
//!   the store.
//!
//! # Limits
//! At most 2^28 - 1 items can be pending. A producer that stalls between claiming and publishing delays all
//! later items and keeps their blocks allocated.

mod block;
pub(crate) mod lane;
#[cfg(all(test, loom))]
mod models;
#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
mod turn;
pub(crate) mod word;

use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};
use std::vec::Drain;

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicPtr, AtomicU32, AtomicU64, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::{Arc, RejectReason, Rejected, step};

use crate::stopwatch;
use block::{AWAITED, Block, FULL, LANE, Slot, WEIGHT_SHIFT};
use lane::Lane;
use turn::Place;
pub(crate) use turn::{Ended, Next, Turn};
use word::{CLOSED, FLUSH, Layout, MOST, QUEUED, SHUT, TICKET, Word, reached};

/// The largest weight that a slot can store. Larger weights are capped to it.
pub(crate) const HEAVIEST: u64 = u64::MAX >> WEIGHT_SHIFT;

/// What the caller must do after a successful push.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The push set `QUEUED`, and the caller must schedule a consumer.
    ///
    /// Contains the item's ticket. The item is the head unless another thread has since taken the turn.
    MustSchedule(u32),
    /// Another thread is responsible for scheduling a consumer.
    Joined,
}

/// The start of a claim.
#[derive(Clone, Copy)]
struct Claim {
    ticket: u32,
    /// Set if nothing was pending, so that the claim has set `QUEUED`.
    was_idle: bool,
}

/// A slot that is claimed but not yet written.
#[must_use = "a slot that is not filled blocks all later items"]
pub(crate) struct Reserved<'q, T, const N: usize> {
    queue: &'q Queue<T, N>,
    /// Not a reference, because the block may be freed before `fill` returns.
    slot: NonNull<Slot<T>>,
    claim: Claim,
}

impl<T, const N: usize> Reserved<'_, T, N> {
    /// Writes and publishes the slot.
    #[inline]
    pub(crate) fn fill(self, item: T, weight: u64) -> Pushed {
        // SAFETY: the slot's block is not freed until the slot has been published.
        let slot = unsafe { self.slot.as_ref() };
        // SAFETY: `self` is the only claim to the slot, which is published below.
        unsafe { slot.write(item) };
        self.queue.publish(self.claim, &slot.state, full(weight))
    }
}

struct State {
    word: AtomicU64,
    layout: Layout,
}

struct Tail<T, const N: usize> {
    /// The block where producers start their walk, never past the newest claim. Null means `first`.
    block: AtomicPtr<Block<T, N>>,
    /// The first block, set once. Read by the first turn, and by producers while `block` is null.
    first: AtomicPtr<Block<T, N>>,
    /// See [`Queue::lane_items`]. As an `i32`, it is negative if an item is taken before its producer has counted it.
    ///
    /// All accesses are Relaxed, because it publishes no other data.
    lane_items: AtomicU32,
}

/// A multi-producer queue with `N` slots per block. See the [module documentation](self).
pub(crate) struct Queue<T, const N: usize> {
    state: CachePadded<State>,
    tail: CachePadded<Tail<T, N>>,
    consumer: CachePadded<UnsafeCell<Place<T, N>>>,
}

// SAFETY: values move between threads but are never shared, so `T: Send` is sufficient. Only the holder of
// the turn accesses `consumer`, and the turn passes between threads by a Release/Acquire pair on the state
// word or an awaited slot.
unsafe impl<T: Send, const N: usize> Sync for Queue<T, N> {}

// SAFETY: the values are `Send`, and the queue owns the blocks that its pointers refer to.
unsafe impl<T: Send, const N: usize> Send for Queue<T, N> {}

impl<T, const N: usize> Queue<T, N> {
    /// Creates an empty queue without allocating.
    pub(crate) fn new() -> Self {
        Self::with_layout(Layout::UNBOUNDED)
    }

    pub(crate) fn with_layout(layout: Layout) -> Self {
        Self {
            state: CachePadded::new(State { word: AtomicU64::new(0), layout }),
            tail: CachePadded::new(Tail {
                block: AtomicPtr::new(ptr::null_mut()),
                first: AtomicPtr::new(ptr::null_mut()),
                lane_items: AtomicU32::new(0),
            }),
            consumer: CachePadded::new(UnsafeCell::new(Place::new())),
        }
    }

    /// Returns the state word, for read-modify-writes of the bits that a [bounded layout](Layout::bounded) lends.
    #[inline]
    pub(crate) fn lent_word(&self) -> &AtomicU64 {
        &self.state.word
    }

    #[inline]
    fn decode(&self, bits: u64) -> Word {
        self.state.layout.decode(bits)
    }

    /// Returns a snapshot of the state word.
    pub(crate) fn word(&self) -> Word {
        // Acquire: a thread that sees an item as finished also sees its handler's effects. Pairs with the
        // Release in `Turn::end`.
        self.decode(self.state.word.load(Ordering::Acquire))
    }

    /// Sets `flags` and returns the previous state word.
    pub(crate) fn set(&self, flags: u64) -> Word {
        // AcqRel: a thread that sees the flag sees this thread's earlier writes, and this thread sees the
        // effects of finished items.
        self.decode(self.state.word.fetch_or(flags, Ordering::AcqRel))
    }

    /// Clears `FLUSH`. The caller must hold the flush list's lock.
    pub(crate) fn clear_flush(&self) {
        // Relaxed: that lock orders all changes to the flag.
        self.state.word.fetch_and(!FLUSH, Ordering::Relaxed);
    }

    /// Appends an item, or returns it in the error if the queue is closed or `most` items are pending.
    pub(crate) fn push(&self, item: T, weight: u64, most: u32) -> Result<Pushed, Rejected<T>> {
        self.push_unless(CLOSED, item, weight, most)
    }

    /// Appends the continuation of a pending item. Succeeds on a closed queue, but not after `SHUT` is set.
    pub(crate) fn push_continuation(&self, item: T) -> Result<Pushed, Rejected<T>> {
        self.push_unless(SHUT, item, 0, MOST)
    }

    /// Appends one item per weight in consecutive slots, as far as capacity allows.
    ///
    /// The other items remain in `items`. `weights` must be non-empty and no longer than `items`. Returns an
    /// error if the queue is closed or `most` items are already pending.
    pub(crate) fn push_all(
        &self,
        items: &mut Drain<'_, T>,
        weights: &[u64],
        most: u32,
    ) -> Result<Pushed, RejectReason> {
        let wanted = u32::try_from(weights.len()).unwrap_or(MOST);
        let (claimed, count) = self.claim(CLOSED, wanted, most)?;
        let mut block = self.claimed_block(claimed.ticket);
        let head_slot = block.claimed_slot(claimed.ticket);
        let mut items = items.take(count as usize).zip(weights);
        let Some((head, weight)) = items.next() else { return Ok(Pushed::Joined) };
        // SAFETY: this thread claimed the slot and publishes it below.
        unsafe { head_slot.write(head) };
        for (ticket, (item, weight)) in (1..).map(|more| claimed.ticket.wrapping_add(more)).zip(items) {
            if !block.holds(ticket) {
                block = self.claimed_block(ticket);
            }
            let slot = block.claimed_slot(ticket);
            // SAFETY: `take(count)` keeps the ticket within this thread's unpublished claim.
            unsafe { slot.write(item) };
            // Relaxed: the consumer cannot reach this slot until the first item is published below, which
            // also publishes this store.
            slot.state.store(full(*weight), Ordering::Relaxed);
        }
        Ok(self.publish(claimed, &head_slot.state, full(*weight)))
    }

    /// Appends a lane, unless a flag in `barred` is set or the queue is at its hard limit.
    fn push_lane(&self, lane: &Arc<Lane<T>>, barred: u64) -> Result<Pushed, RejectReason> {
        let lane = Arc::clone(lane);
        let (claimed, _) = self.claim(barred, 1, MOST)?;
        let slot = self.claimed_block(claimed.ticket).claimed_slot(claimed.ticket);

        // SAFETY: this thread claimed the slot and publishes it below.
        unsafe { slot.write_lane(lane) };
        Ok(self.publish(claimed, &slot.state, LANE))
    }

    /// Returns the number of items that lanes hold or have credit for, beyond one for each of their slots.
    pub(crate) fn lane_items(&self) -> u32 {
        self.tail.lane_items.load(Ordering::Relaxed).cast_signed().max(0).cast_unsigned()
    }

    fn add_lane_items(&self, items: u32) {
        if items != 0 {
            self.tail.lane_items.fetch_add(items, Ordering::Relaxed);
        }
    }

    fn subtract_lane_items(&self, items: u32) {
        self.add_lane_items(items.wrapping_neg());
    }

    #[inline]
    fn push_unless(&self, barred: u64, item: T, weight: u64, most: u32) -> Result<Pushed, Rejected<T>> {
        match self.reserve_unless(barred, most) {
            Ok(reserved) => Ok(reserved.fill(item, weight)),
            Err(reason) => Err(Rejected::new(item, reason)),
        }
    }

    /// Claims the next slot, which the caller must [`fill`](Reserved::fill) without running user code first.
    ///
    /// Returns an error if the queue is closed or at its hard limit.
    #[inline]
    pub(crate) fn reserve(&self) -> Result<Reserved<'_, T, N>, RejectReason> {
        self.reserve_unless(CLOSED, MOST)
    }

    #[inline]
    fn reserve_unless(&self, barred: u64, most: u32) -> Result<Reserved<'_, T, N>, RejectReason> {
        Ok(self.reserved(self.claim(barred, 1, most)?.0))
    }

    /// Claims the next slot, with the capacity that the [`Layout`] counts.
    ///
    /// Returns `None`, without effect, if the queue is closed or full, or if its layout has no such shortcut.
    #[inline]
    pub(crate) fn join(&self) -> Option<Reserved<'_, T, N>> {
        loop {
            let seen = self.peek();
            if self.try_claim(seen, self.state.layout.joined(seen)?) {
                let was_idle = self.state.layout.is_idle(seen);
                return Some(self.reserved(Claim { ticket: Word(seen).ticket(), was_idle }));
            }
        }
    }

    #[inline]
    fn reserved(&self, claim: Claim) -> Reserved<'_, T, N> {
        let slot = self.claimed_block(claim.ticket).claimed_slot(claim.ticket);
        Reserved { slot: NonNull::from(slot), claim, queue: self }
    }

    /// Claims up to `wanted` consecutive tickets, and returns the number claimed.
    ///
    /// Returns an error if a flag in `barred` is set or `most` items are already pending.
    #[inline]
    fn claim(&self, barred: u64, wanted: u32, most: u32) -> Result<(Claim, u32), RejectReason> {
        let most = most.min(self.state.layout.max_pending);
        loop {
            let bits = self.peek();
            let seen = self.decode(bits);
            if seen.has(barred) {
                return Err(RejectReason::Closed);
            }
            if seen.pending() >= most {
                return Err(RejectReason::Full);
            }

            let count = wanted.min(most - seen.pending());
            let schedule = if seen.pending() == 0 { QUEUED } else { 0 };
            if self.try_claim(bits, bits.wrapping_add((TICKET + 1) * u64::from(count)) | schedule) {
                return Ok((Claim { ticket: seen.ticket(), was_idle: seen.pending() == 0 }, count));
            }
        }
    }

    /// Returns a state word to base a claim on.
    #[inline]
    fn peek(&self) -> u64 {
        // Relaxed: the claim's compare-and-set validates this value.
        self.state.word.load(Ordering::Relaxed)
    }

    /// Replaces the state word `seen` with `claim`. Returns `false` if the caller must try again.
    #[inline]
    fn try_claim(&self, seen: u64, claim: u64) -> bool {
        let tried = step!(
            "queue.claim",
            // Acquire: a claim after a block's release must see the moved tail. Pairs with the `fetch_or(0)`
            // in `walk_from`.
            self.state.word.compare_exchange_weak(seen, claim, Ordering::Acquire, Ordering::Relaxed)
        );
        let Err(found) = tried else { return true };
        back_off(Word(seen), Word(found));
        false
    }

    /// Publishes the first item of a claim and returns whether the caller must schedule a consumer.
    ///
    /// All items of the claim must already be written.
    ///
    /// The consumer may free the block as soon as the swap completes. A reference argument must stay valid
    /// until the function returns, except for bytes in an `UnsafeCell`. This therefore takes only the slot's
    /// atomic `state`, not the slot, which can contain padding.
    #[inline]
    fn publish(&self, claimed: Claim, state: &AtomicU64, written: u64) -> Pushed {
        // AcqRel: Release publishes the value to `Turn::next`. If the slot is awaited, Acquire orders the
        // offer below after the end of the consumer's turn.
        let before = step!("queue.publish", state.swap(written, Ordering::AcqRel));
        if before == AWAITED {
            self.offer_turn();
            Pushed::MustSchedule(claimed.ticket)
        } else if claimed.was_idle {
            Pushed::MustSchedule(claimed.ticket)
        } else {
            Pushed::Joined
        }
    }

    /// Makes the turn available by setting `QUEUED`. The caller must hold the turn.
    #[inline(never)]
    fn offer_turn(&self) {
        // Release: the consumer's last access to the head slot happens before the next turn, which may free
        // its block.
        let before = step!("queue.again", self.decode(self.state.word.fetch_or(QUEUED, Ordering::Release)));
        debug_assert!(
            !before.has(QUEUED) && before.pending() > 0,
            "offered the turn without holding it: {before:?}"
        );
    }

    /// Returns the block for a claimed, unpublished ticket, linking blocks and moving the tail as needed.
    #[inline]
    fn claimed_block(&self, ticket: u32) -> &Block<T, N> {
        // Acquire: makes the block's fields visible. Pairs with the Release that moves the tail.
        let tail = self.tail.block.load(Ordering::Acquire);
        // SAFETY: the tail is the first block that `walk_from` visits, and is live for the reason given there.
        match unsafe { tail.as_ref() } {
            Some(block) if block.visit(ticket) => block,
            _ => self.walk_from(tail, ticket),
        }
    }

    /// Finds the block for `ticket`, starting at `tail`, which must have been loaded after the claim.
    #[cold]
    fn walk_from(&self, mut tail: *mut Block<T, N>, ticket: u32) -> &Block<T, N> {
        let mut block = if tail.is_null() { self.first() } else { tail };
        let mut at_tail = true;
        loop {
            // SAFETY: either the tail had not moved past this block when the ticket was claimed, or this is
            // the ticket's own block or a later one. The consumer frees no such block until it has taken this
            // ticket's item. That requires the claim's first item to be published, which happens after this
            // walk.
            let here = unsafe { &*block };
            if here.visit(ticket) {
                return here;
            }
            if !reached(ticket, here.start) {
                at_tail = false;
                block = here.before();
                continue;
            }
            let next = here.next_or_link();
            if at_tail {
                let moved = step!(
                    "queue.move",
                    // Release: publishes the next block to producers that start from the tail. Relaxed on
                    // failure: the value is unused.
                    self.tail.block.compare_exchange(tail, next, Ordering::Release, Ordering::Relaxed)
                );
                if moved.is_ok() {
                    // Release: later claims must see the moved tail. Pairs with the Acquire in `claim`.
                    let now =
                        step!("queue.release", self.decode(self.state.word.fetch_or(0, Ordering::Release)));
                    here.release(now.ticket());
                    tail = next;
                } else {
                    at_tail = false;
                }
            }
            block = next;
        }
    }

    /// Returns the first block, allocating it on first use.
    fn first(&self) -> *mut Block<T, N> {
        // Acquire: makes the block's fields visible. Pairs with the Release below.
        let first = self.tail.first.load(Ordering::Acquire);
        if !first.is_null() {
            return first;
        }
        let fresh = Block::allocate_first();
        // Release: publishes the new block. Acquire on failure: makes the other thread's block visible.
        match self.tail.first.compare_exchange(ptr::null_mut(), fresh, Ordering::Release, Ordering::Acquire) {
            Ok(_) => fresh,
            Err(other) => {
                // SAFETY: `fresh` was not published.
                unsafe { Block::free(fresh) };
                other
            }
        }
    }
}

impl<T, const N: usize> Drop for Queue<T, N> {
    fn drop(&mut self) {
        let (mut block, head) = self.consumer.with_mut(|consumer| {
            // SAFETY: `&mut self` gives exclusive access.
            let consumer = unsafe { &mut *consumer };
            (consumer.oldest, consumer.head)
        });
        if block.is_null() {
            // Relaxed, here and below: `&mut self` means that all other accesses happened before.
            block = self.tail.first.load(Ordering::Relaxed);
        }
        let mut rest = Vec::new();
        let mut lanes = Vec::new();
        while !block.is_null() {
            // SAFETY: the blocks from `oldest` onwards are live and linked, each is freed once, and no other
            // thread can reach them.
            let here = unsafe { &*block };
            for offset in 0..Block::<T, N>::SLOTS {
                let ticket = here.start.wrapping_add(offset);
                let slot = here.slot(ticket);
                if !reached(ticket, head) {
                    continue;
                }

                let state = slot.state.load(Ordering::Relaxed);
                if state & FULL != 0 {
                    // SAFETY: the slot is `FULL` and not before the head, so it still holds its value.
                    rest.push(unsafe { slot.take() });
                } else if state == LANE {
                    // SAFETY: likewise, the slot still holds its lane.
                    lanes.push(ManuallyDrop::into_inner(unsafe { slot.lane() }));
                }
            }
            let next = here.next.load(Ordering::Relaxed);
            // SAFETY: see above; its values have been moved out.
            unsafe { Block::free(block) };
            block = next;
        }
        // Drop the items last, so that a panicking destructor cannot leak blocks.
        drop((rest, lanes));
    }
}

/// Backs off if a claim has lost to another. The comparison is here to keep it out of the inlined path.
#[cold]
fn back_off(expected: Word, found: Word) {
    if found.ticket() != expected.ticket() {
        stopwatch::back_off();
    }
}

/// Returns the state of a published slot with the given weight.
#[inline]
fn full(weight: u64) -> u64 {
    FULL | weight.min(HEAVIEST) << WEIGHT_SHIFT
}
