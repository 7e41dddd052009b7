//! A linearizable multi-producer queue that also bounds its items and elects its single consumer.
//!
//! A general-purpose queue, such as crossbeam's `SegQueue`, needs a separate flag to wake the consumer, a fence after
//! each push, and a counter for the bound. Here, one compare-and-set does all three jobs.
//!
//! # Guarantees
//! * **Progress.** A push is lock-free: a compare-and-set loop on one word, then a walk over at most the blocks that
//!   were filled in the meantime.
//! * **Order.** Items are consumed in claim order. If one push returns before another starts, its item is first.
//! * **Memory.** Nothing is allocated until the first push. A block is freed once its items are consumed and no
//!   producer can reach it. An idle queue retains one block, and until the next push one for each producer that
//!   stalled while it moved the tail.
//!
//! # Protocol
//! A *ticket* is an item's sequence number. It is *outstanding* from its claim until its item is taken. The
//! [state word](word) holds the next ticket, the capacity in use and the flags.
//!
//! 1. **Claim.** One compare-and-set takes tickets and capacity, and clears `IDLE`. If that flag was set, the producer
//!    is *elected* to wake the consumer.
//! 2. **Publish.** The producer finds its block, writes the item, and stores the slot's state. An elected producer
//!    takes the consumer's waiter before that store, and wakes it afterwards.
//! 3. **Take.** In a [`Turn`], the consumer takes published items. One update of the word releases their capacity. A
//!    receiver finds its next item from the slot alone, because blocks are never reused.
//! 4. **Sleep.** With no ticket outstanding, the consumer stores its waiter, if it has one, and sets `IDLE`.
//!
//! The waiter's cell belongs to the consumer while `IDLE` is clear, no ticket is outstanding and the queue is open. It
//! passes to the thread that clears `IDLE`: a producer, the thread that closes the queue, or the consumer itself.
//!
//! A receiver is the only consumer of its queue. Other consumers are jobs and threads, which compete for `RUNNING`.
//! The holder ends its turn by clearing that flag. It then either sets `IDLE`, or must arrange for another turn.
//!
//! # Block reclamation
//! `tail` never points past the block of the newest claim. A producer walks from `tail` to its own block: forwards,
//! linking missing blocks, or backwards if other producers have moved the tail since its claim.
//!
//! A producer that moves `tail` to the next block then reads the next ticket with a read-modify-write of the state
//! word, and *retires* the old block with that ticket. A producer with that ticket or a later one claimed it after the
//! move, so it sees the new tail. A producer with an earlier ticket has finished walking by the time its last item is
//! taken. The consumer can therefore free a block once it has taken all items before that ticket. This is the
//! reclamation scheme of tokio's mpsc list, without block reuse.
//!
//! # Orderings
//! Only read-modify-writes change the state word, so every change continues the earlier release sequences.
//!
//! | Release | Acquire | Publishes |
//! |---|---|---|
//! | publish a slot | read its weight | the item, and the end of its producer's walk and use of the waiter |
//! | set `IDLE` | claim, clear `IDLE` | the waiter |
//! | set `IDLE`, clear `RUNNING` | set `RUNNING` | the consumer's position, and the effects of its items |
//! | read the next ticket | claim | the moved tail |
//! | set a flag, release capacity | load the word | what preceded a close, and the released weight |
//! | link a block, move the tail | load that pointer | the block |
//! | store `taken` | load `taken` | the effects of the items, and a word that is no older |
//!
//! # Limits
//! At most 2^28 - 1 items can be queued. A producer that stalls between claiming and publishing delays all later items.
//! A plain store publishes that slot and wakes nobody, so the consumer spins briefly, and then sleeps between looks.

mod block;
#[cfg(all(test, loom))]
mod models;
mod state;
#[cfg(all(test, not(any(loom, shuttle))))]
mod tests;
mod turn;
pub(crate) mod word;

use std::ptr::{self, NonNull};
use std::task::Waker;

use folio_sync::atomic::{AtomicPtr, AtomicU64, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::step;

pub(crate) use self::block::MAX_WEIGHT;
use self::block::{Block, Header, Slot};
pub(crate) use self::state::{Claim, Ended, State};
use self::turn::Blocks;
pub(crate) use self::turn::{Limits, Turn};
use self::word::{CLOSED, IDLE, Ticket, Word};

/// The duty to wake the consumer.
#[must_use = "the consumer sleeps until it is woken"]
pub(crate) struct Election {
    /// The ticket of the producer's first item, which is the first one in the queue.
    pub(crate) ticket: Ticket,
    /// The consumer's waiter, if it has [stored](Queue::sleep) one.
    pub(crate) waiter: Option<Waker>,
}

/// A multi-producer queue with up to `N` slots per block. See the [module documentation](self).
///
/// It fills one cache line. The consumer writes its fields once for each turn, when it also updates the state.
#[repr(C, align(64))]
pub(crate) struct Queue<T, const N: usize> {
    pub(crate) state: State,
    /// The block where producers start their walk, or null before the first push.
    tail: AtomicPtr<Header<T>>,
    /// The number of items that the consumer had taken when it last ended a turn.
    taken: AtomicU64,
    /// Accessed only in a turn.
    blocks: UnsafeCell<Blocks<T>>,
    waiter: UnsafeCell<Option<Waker>>,
}

// SAFETY: items move between threads but are never shared, so `T: Send` is sufficient. The protocol gives each cell to
// one thread at a time, and passes it on by a Release/Acquire pair.
unsafe impl<T: Send, const N: usize> Sync for Queue<T, N> {}

// SAFETY: the items are `Send`, and the queue owns the blocks that its pointers refer to.
unsafe impl<T: Send, const N: usize> Send for Queue<T, N> {}

impl<T, const N: usize> Queue<T, N> {
    /// Creates an empty queue without allocating. If it `is_idle`, the first claim elects its producer.
    pub(crate) fn new(is_idle: bool) -> Self {
        Self {
            state: State::new(if is_idle { IDLE } else { 0 }),
            tail: AtomicPtr::new(ptr::null_mut()),
            taken: AtomicU64::new(0),
            blocks: UnsafeCell::new(Blocks::NONE),
            waiter: UnsafeCell::new(None),
        }
    }

    /// Returns the state word, and the positions of the items that are claimed and not yet counted as taken.
    ///
    /// Positions count from the queue's first item, and do not wrap.
    #[inline]
    pub(crate) fn outstanding(&self) -> (Word, std::ops::Range<u64>) {
        // Acquire: the word that is loaded next has at least these tickets. Pairs with the end of a turn.
        let taken = self.taken.load(Ordering::Acquire);
        let word = self.state.load();
        (word, taken..taken + u64::from(word.ticket().since(Ticket::after(taken))))
    }

    /// Returns the duty to wake the consumer, if `claim` has cleared `IDLE`.
    ///
    /// # Safety
    /// `claim` must come from this queue's state.
    #[inline]
    pub(crate) unsafe fn election(&self, claim: &Claim) -> Option<Election> {
        claim.is_elected().then(|| {
            // SAFETY: this thread has cleared `IDLE`, and the consumer cannot sleep again before it has the first item.
            let waiter = unsafe { self.take_waiter() };
            Election { ticket: claim.first(), waiter }
        })
    }

    /// Writes and publishes the item of a claim of one ticket. It is fetched last, so that it moves straight to its
    /// slot.
    ///
    /// # Safety
    /// `claim` must come from this queue's state, and `item` must not run user code.
    #[inline]
    #[expect(clippy::needless_pass_by_value, reason = "a claim can be used only once")]
    pub(crate) unsafe fn publish(&self, claim: Claim, item: impl FnOnce() -> T, weight: u64) {
        debug_assert_eq!(claim.count, 1);
        // SAFETY: the ticket is claimed and unpublished.
        let slot = unsafe { self.claimed_slot(claim.first()) };
        // SAFETY: as above.
        unsafe { Slot::publish(slot, item(), weight) };
    }

    /// Writes and publishes an item with its weight for each ticket of `claim`.
    ///
    /// # Safety
    /// `claim` must come from this queue's state. `items` must have enough items, and must not run user code.
    #[expect(clippy::needless_pass_by_value, reason = "a claim can be used only once")]
    pub(crate) unsafe fn publish_all(&self, claim: Claim, items: impl Iterator<Item = (T, u64)>) {
        for (index, (item, weight)) in (0..claim.count).zip(items) {
            // SAFETY: the ticket is claimed and unpublished.
            let slot = unsafe { self.claimed_slot(claim.first().plus(index)) };
            // SAFETY: as above.
            unsafe { Slot::publish(slot, item, weight) };
        }
    }

    /// Returns the slot for `ticket`.
    ///
    /// # Safety
    /// The caller must have claimed the ticket, and must not use the slot after publishing it.
    #[inline]
    unsafe fn claimed_slot(&self, ticket: Ticket) -> NonNull<Slot<T>> {
        // Acquire: makes the block's fields visible. Pairs with the Release that sets or moves the tail.
        let tail = self.tail.load(Ordering::Acquire);
        // SAFETY: the tail had not left this block at the claim, so it is retired with a later ticket.
        let block = match unsafe { Block::at(tail) } {
            Some(block) if block.holds(ticket) => block,
            // SAFETY: guaranteed by the caller.
            tail => unsafe { self.walk_from(tail, ticket) },
        };
        block.slot(ticket)
    }

    /// Finds the block for `ticket`, and moves the tail towards it.
    ///
    /// # Safety
    /// As for [`claimed_slot`](Self::claimed_slot). `tail` must have been loaded after the claim.
    #[cold]
    unsafe fn walk_from<'q>(&'q self, tail: Option<Block<'q, T, N>>, ticket: Ticket) -> Block<'q, T, N> {
        // SAFETY: every block from the tail on, and from the ticket's own on, stays allocated until it is published.
        let mut block = tail.unwrap_or_else(|| unsafe { Block::get_or_link(&self.tail, None) });
        while ticket.is_before(block.start()) {
            // SAFETY: as above.
            block = unsafe { Block::at(block.before()) }.expect("the ticket has a block");
        }

        while !block.holds(ticket) {
            // SAFETY: as above.
            let next = unsafe { Block::get_or_link(block.link(), Some(block)) };
            let moved = step!(
                "queue.move",
                // Release: publishes the next block to producers that start from the tail.
                self.tail.compare_exchange(
                    block.as_ptr(),
                    next.as_ptr(),
                    Ordering::Release,
                    Ordering::Relaxed
                )
            );
            if moved.is_ok() {
                block.retire(self.state.next_ticket());
            }
            block = next;
        }
        block
    }

    /// Stores the consumer's waiter and sets `IDLE`. Returns `false` if a ticket is outstanding or the queue is closed.
    ///
    /// # Safety
    /// The caller must be the queue's only consumer, and must not be in a turn.
    #[inline]
    pub(crate) unsafe fn sleep(&self, waker: &Waker) -> bool {
        let (word, outstanding) = self.outstanding();
        if !outstanding.is_empty() || word.has(CLOSED) {
            return false;
        }

        let waiter = waker.clone();
        if word.has(IDLE) && !self.state.clear_idle() {
            return false;
        }

        // SAFETY: `IDLE` is clear, and the last producer that was elected has published its item.
        let _earlier = self.waiter.with_mut(|cell| unsafe { cell.replace(Some(waiter)) });
        let is_asleep = self.state.go_idle(word.ticket(), CLOSED).is_ok();
        if !is_asleep {
            // SAFETY: `IDLE` is still clear, so no other thread has been elected.
            drop(unsafe { self.take_waiter() });
        }
        is_asleep
    }

    /// Clears `IDLE`, and returns the consumer's waiter if that flag was set.
    ///
    /// # Safety
    /// The caller must be the queue's only consumer, or the queue must be closed.
    pub(crate) unsafe fn interrupt_sleep(&self) -> Option<Waker> {
        // SAFETY: this thread has cleared `IDLE`, and the consumer stores no waiter meanwhile.
        if self.state.clear_idle() { unsafe { self.take_waiter() } } else { None }
    }

    /// # Safety
    /// The waiter's cell must belong to the caller.
    #[inline]
    unsafe fn take_waiter(&self) -> Option<Waker> {
        // SAFETY: guaranteed by the caller.
        self.waiter.with_mut(|cell| unsafe { cell.replace(None) })
    }
}
