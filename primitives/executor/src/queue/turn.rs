//! The consumer's side of the [queue](super): taking items and freeing their blocks.

use std::ops::Range;
use std::ptr;

use folio_sync::atomic::Ordering;
use folio_sync::{step, thread};

use super::Queue;
use super::block::{Block, Header, Slot};
use super::state::Ended;
use super::word::{Ticket, Word};
use crate::pacing;

/// The limits of one turn. The first item is taken whatever it weighs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) max_items: u32,
    pub(crate) max_weight: u64,
}

impl Limits {
    pub(crate) const NONE: Self = Self { max_items: u32::MAX, max_weight: u64::MAX };
}

/// The consumer's place in the list of blocks. Both pointers are null until it has found the first block.
pub(super) struct Blocks<T> {
    /// The block of the next item, or of the one before it.
    current: *mut Header<T>,
    /// The oldest block that has not been freed: `current` or an earlier one.
    oldest: *mut Header<T>,
}

impl<T> Blocks<T> {
    pub(super) const NONE: Self = Self { current: ptr::null_mut(), oldest: ptr::null_mut() };
}

impl<T, const N: usize> Queue<T, N> {
    /// Sets `RUNNING` and begins a turn, unless the queue is idle or another thread is consuming.
    ///
    /// The caller must [end](Turn::end) the turn.
    #[inline]
    pub(crate) fn try_begin(&self, limits: Limits) -> Option<Turn<'_, T, N>> {
        let word = self.state.begin()?;
        // SAFETY: this thread has set `RUNNING`.
        Some(unsafe { self.begin(word, limits) })
    }

    /// Begins a turn for the items that are outstanding in `word`.
    ///
    /// # Safety
    /// The caller must be the only consumer until the turn is dropped, and must have loaded `word` since the last turn.
    #[inline]
    pub(crate) unsafe fn begin(&self, word: Word, limits: Limits) -> Turn<'_, T, N> {
        // Relaxed: the previous turn happened before this one.
        let head = self.taken.load(Ordering::Relaxed);
        let count = word.ticket().since(Ticket::after(head)).min(limits.max_items);

        // SAFETY: only the consumer accesses the cell.
        let current = self.blocks.with(|blocks| unsafe { (*blocks).current });
        // SAFETY: only the consumer frees blocks, and only after it has left them.
        let block = unsafe { Block::at(current) };

        let end = head + u64::from(count);
        Turn { queue: self, word, block, start: head, head, end, weight: 0, max_weight: limits.max_weight }
    }
}

impl<T, const N: usize> Drop for Queue<T, N> {
    fn drop(&mut self) {
        // SAFETY: `&mut self` gives exclusive access.
        let mut turn = unsafe { self.begin(self.state.load(), Limits::NONE) };
        let items: Vec<_> = std::iter::from_fn(|| turn.next()).collect();
        drop(turn);

        // SAFETY: as above.
        let mut next = self.blocks.with(|blocks| unsafe { (*blocks).oldest });
        // SAFETY: the blocks from `oldest` on are allocated, and no other thread can reach them.
        while let Some(block) = unsafe { Block::<T, N>::at(next) } {
            // Relaxed: all other accesses happened before.
            next = block.link().load(Ordering::Relaxed);
            // SAFETY: as above.
            unsafe { block.free() };
        }

        // Last, so that a panicking destructor cannot leak blocks.
        drop(items);
    }
}

/// The exclusive right to take items. Dropping it counts them as taken.
pub(crate) struct Turn<'q, T, const N: usize> {
    queue: &'q Queue<T, N>,
    /// The state word when the turn began.
    pub(crate) word: Word,
    /// A copy of [`Blocks::current`], because the queue's cache line is the producers'.
    block: Option<Block<'q, T, N>>,
    /// The positions of the turn's first item, of its next one, and after the last one that it may take.
    start: u64,
    head: u64,
    end: u64,
    /// The total weight of the items taken.
    weight: u64,
    max_weight: u64,
}

impl<'q, T, const N: usize> Turn<'q, T, N> {
    /// Returns the positions of the items taken.
    #[inline]
    pub(crate) fn positions(&self) -> Range<u64> {
        self.start..self.head
    }

    /// Returns the number of items taken.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "fewer than 2^28 items are outstanding")]
    pub(crate) fn len(&self) -> u32 {
        (self.head - self.start) as u32
    }

    #[inline]
    pub(crate) fn weight(&self) -> u64 {
        self.weight
    }

    /// Returns the most items that the turn can still take.
    ///
    /// If [`next`](Self::next) has returned `None` and this is not 0, the next slot is not published yet.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "fewer than 2^28 items are outstanding")]
    pub(crate) fn remaining(&self) -> usize {
        (self.end - self.head) as usize
    }

    /// Returns `true` if an item that was outstanding when the turn began has not been taken.
    #[inline]
    pub(crate) fn has_left_tickets(&self) -> bool {
        self.word.ticket() != self.next_ticket()
    }

    #[inline]
    pub(crate) fn next_ticket(&self) -> Ticket {
        Ticket::after(self.head)
    }

    /// Takes the next item, if it is within the turn's limits and has been published.
    #[inline]
    pub(crate) fn next(&mut self) -> Option<T> {
        let (slot, weight) = self.published_head()?;
        match self.weight.checked_add(weight) {
            Some(total) if total <= self.max_weight || self.head == self.start => self.weight = total,
            _ => {
                self.end = self.head;
                return None;
            }
        }

        self.head += 1;
        // SAFETY: the slot is published, and advancing the head prevents a second take.
        Some(unsafe { slot.take() })
    }

    /// Takes items into the spare capacity of `buffer`. Returns `true` if that has run out before the turn.
    #[inline]
    pub(crate) fn fill_spare_capacity(&mut self, buffer: &mut Vec<T>) -> bool {
        let mut length = buffer.len();
        for place in buffer.spare_capacity_mut() {
            let Some(item) = self.next() else { break };
            place.write(item);
            length += 1;
        }

        // SAFETY: the loop has initialized the elements that this adds.
        unsafe { buffer.set_len(length) };
        length == buffer.capacity() && self.published_head().is_some()
    }

    /// Like [`next`](Self::next), but yields the thread for as long as the next slot is claimed and not published.
    pub(crate) fn next_or_yield(&mut self) -> Option<T> {
        while self.remaining() > 0 && !self.spin_for_head() {
            thread::yield_now();
        }
        self.next()
    }

    /// Returns `true` if the next slot is published, after spinning briefly for it. It must be claimed.
    #[inline]
    pub(crate) fn spin_for_head(&mut self) -> bool {
        pacing::spin_until(|| self.published_head().is_some())
    }

    #[inline]
    fn published_head(&mut self) -> Option<(&'q Slot<T>, u64)> {
        if self.head == self.end {
            return None;
        }

        let ticket = Ticket::after(self.head);
        let block = match self.block {
            Some(block) if block.holds(ticket) => block,
            _ => {
                // SAFETY: this is the consumer, and its head has left its block.
                self.block = Some(unsafe { advance(self.queue, self.block, ticket) }?);
                self.block?
            }
        };

        // SAFETY: the block stays allocated until the consumer has left it.
        let slot = unsafe { block.slot(ticket).as_ref() };
        Some((slot, slot.weight()?))
    }

    /// Counts the items as taken, and ends a turn that [`try_begin`](Queue::try_begin) or an election has begun.
    pub(crate) fn end(self) -> Ended {
        let state = &self.queue.state;
        let head = self.next_ticket();

        drop(self);
        state.end(head)
    }
}

impl<T, const N: usize> Drop for Turn<'_, T, N> {
    #[inline]
    fn drop(&mut self) {
        if self.head == self.start {
            return;
        }

        // SAFETY: this is the consumer, and it has taken the items before its head.
        unsafe { free_unreachable(self.queue, self.next_ticket()) };
        // Release: pairs with `Queue::outstanding`.
        step!("queue.taken", self.queue.taken.store(self.head, Ordering::Release));
    }
}

/// Moves the consumer from `current` to the next block. Returns `None` if no producer has linked that yet.
///
/// # Safety
/// The caller must be the consumer, and must have taken exactly the items before `head`, which follows `current`.
#[cold]
unsafe fn advance<'q, T, const N: usize>(
    queue: &'q Queue<T, N>,
    current: Option<Block<'q, T, N>>,
    head: Ticket,
) -> Option<Block<'q, T, N>> {
    // Acquire: makes the block's fields visible. Pairs with the Release that links it.
    let linked = current.map_or(&queue.tail, Block::link).load(Ordering::Acquire);
    // SAFETY: the consumer has not left this block, nor any block from that of `head` on.
    let mut next = unsafe { Block::<T, N>::at(linked) }?;

    // The first block is found from the tail.
    while !next.holds(head) {
        // SAFETY: as above.
        next = unsafe { Block::at(next.before()) }.expect("the head has a block");
    }

    queue.blocks.with_mut(|blocks| {
        // SAFETY: only the consumer accesses the cell.
        let blocks = unsafe { &mut *blocks };
        blocks.current = next.as_ptr();
        if current.is_none() {
            blocks.oldest = next.as_ptr();
        }
    });

    // SAFETY: guaranteed by the caller.
    unsafe { free_unreachable(queue, head) };
    Some(next)
}

/// Frees the blocks that the consumer has left and no producer can reach.
///
/// # Safety
/// The caller must be the consumer, and must have taken the items before `head`.
#[inline]
unsafe fn free_unreachable<T, const N: usize>(queue: &Queue<T, N>, head: Ticket) {
    queue.blocks.with_mut(|blocks| {
        // SAFETY: only the consumer accesses the cell.
        let blocks = unsafe { &mut *blocks };
        while blocks.oldest != blocks.current {
            // SAFETY: `oldest` and all later blocks are allocated.
            let oldest = unsafe { Block::<T, N>::at(blocks.oldest) };
            let Some(oldest) = oldest.filter(|oldest| oldest.is_unreachable(head)) else { break };

            // Relaxed: the consumer has followed this link before.
            blocks.oldest = oldest.link().load(Ordering::Relaxed);
            // SAFETY: see "Block reclamation" in the queue's documentation.
            unsafe { oldest.free() };
        }
    });
}
