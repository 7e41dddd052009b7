//! The consumer's side of the [queue](super): taking items and freeing their blocks.

use std::ops::Range;
use std::ptr;

use folio_sync::atomic::Ordering;
use folio_sync::step;

use super::Queue;
use super::block::{Block, Header, MAX_WEIGHT, Slot};
use super::state::Ended;
use super::word::{RUNNING, Ticket, Word};
use crate::pacing;

/// The limits of one turn. The first item is taken whatever it weighs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) max_items: u32,
    /// No more than that of [`NONE`](Self::NONE), so that adding a weight to it cannot overflow.
    pub(crate) max_weight: u64,
}

impl Limits {
    pub(crate) const NONE: Self = Self { max_items: u32::MAX, max_weight: u64::MAX - MAX_WEIGHT };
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
    /// As for [`begin_one`](Self::begin_one). The caller must have loaded `word` since the last turn.
    #[inline]
    pub(crate) unsafe fn begin(&self, word: Word, limits: Limits) -> Turn<'_, T, N> {
        // SAFETY: guaranteed by the caller.
        let mut turn = unsafe { self.begin_one() };
        let count = word.ticket().since(turn.next_ticket());

        turn.word = word;
        turn.end = turn.head + u64::from(count.min(limits.max_items));
        turn.max_weight = limits.max_weight;
        turn
    }

    /// Begins a turn for the next item, which need not have been claimed. A block is never reused, so its slot tells.
    ///
    /// # Safety
    /// The caller must be the only consumer during the turn, and must [commit](Turn::commit) any item that it takes.
    #[inline]
    pub(crate) unsafe fn begin_one(&self) -> Turn<'_, T, N> {
        // Relaxed: the previous turn happened before this one.
        let head = self.taken.load(Ordering::Relaxed);

        // SAFETY: only the consumer accesses the cell.
        let current = self.blocks.with(|blocks| unsafe { (*blocks).current });
        // SAFETY: only the consumer frees blocks, and only after it has left them.
        let block = unsafe { Block::at(current) };

        Turn {
            queue: self,
            word: Word::EMPTY,
            block,
            start: head,
            head,
            end: head + 1,
            weight: 0,
            max_weight: u64::MAX,
        }
    }

    /// Sets `IDLE` after a turn that has been committed, unless tickets are outstanding. The caller must be the
    /// consumer.
    pub(crate) fn end_turn(&self) -> Ended {
        // Relaxed: this thread has ended the last turn.
        self.state.end(Ticket::after(self.taken.load(Ordering::Relaxed)))
    }
}

impl<T, const N: usize> Drop for Queue<T, N> {
    fn drop(&mut self) {
        // A turn that has not ended may have taken any item. The last turn of a finished queue has left none.
        let word = self.state.load();
        // SAFETY: `&mut self` gives exclusive access, and no turn follows.
        let mut turn = (!word.has(RUNNING)).then(|| unsafe { self.begin(word, Limits::NONE) });
        let items: Vec<_> = std::iter::from_fn(|| turn.as_mut()?.next()).collect();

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

/// The exclusive right to take items. It has no destructor, which would keep its fields out of registers.
#[must_use = "a turn must be committed or ended"]
pub(crate) struct Turn<'q, T, const N: usize> {
    queue: &'q Queue<T, N>,
    /// The state word when the turn began. It has no meaning after [`begin_one`](Queue::begin_one).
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
        if self.weight + weight > self.max_weight {
            std::hint::cold_path();
            if self.head != self.start {
                self.end = self.head;
                return None;
            }
        }

        self.weight += weight;
        self.head += 1;
        // SAFETY: the slot is published, and advancing the head prevents a second take.
        Some(unsafe { slot.take() })
    }

    /// Appends to `buffer` all items that [`next`](Self::next) would return.
    #[inline(always)]
    pub(crate) fn take_into(&mut self, buffer: &mut Vec<T>) {
        while let Some(item) = self.next() {
            buffer.push(item);
            let Some(block) = self.block.filter(|_| self.head != self.end) else { break };

            // The rest of a block needs fewer checks, and is copied in one piece.
            let slots = block.slots_after(Ticket::after(self.head - 1), self.remaining());
            let fits = |slot: &&Slot<T>| {
                let weight = slot.weight().filter(|weight| self.weight + weight <= self.max_weight);
                weight.inspect(|weight| self.weight += weight).is_some()
            };
            let count = slots.iter().take_while(fits).count();

            self.head += count as u64;
            // SAFETY: the slots are published, and advancing the head prevents a second take.
            buffer.extend(slots[..count].iter().map(|slot| unsafe { slot.take() }));
        }
    }

    /// Like [`next`](Self::next), but waits for as long as the next slot is claimed and not published.
    pub(crate) fn wait_for_next(&mut self) -> Option<T> {
        while self.remaining() > 0 && !self.spin_for_head() {
            pacing::wait_for_producer();
        }
        self.next()
    }

    /// Returns `true` if the next slot is published, after spinning briefly for it. It must be claimed.
    #[inline]
    pub(crate) fn spin_for_head(&mut self) -> bool {
        pacing::spin_until(|| self.has_next())
    }

    /// Returns `true` if the next item is within the turn's count and has been published.
    #[inline]
    pub(crate) fn has_next(&mut self) -> bool {
        self.published_head().is_some()
    }

    #[inline]
    fn published_head(&mut self) -> Option<(&'q Slot<T>, u64)> {
        if self.head == self.end {
            return None;
        }

        // Only a block's first slot needs a look at its header.
        let ticket = self.next_ticket();
        let is_first = self.head.is_multiple_of(Block::<T, N>::SLOTS.into());
        if is_first && !self.block.is_some_and(|block| block.holds(ticket)) {
            // SAFETY: this is the consumer, and its head has left its block.
            self.block = Some(unsafe { advance(self.queue, self.block, ticket) }?);
        }

        // SAFETY: the block stays allocated until the consumer has left it.
        let slot = unsafe { self.block?.slot(ticket).as_ref() };
        Some((slot, slot.weight()?))
    }

    /// Counts the items as taken.
    #[inline]
    pub(crate) fn commit(self) {
        // SAFETY: only the consumer accesses the cell.
        let Blocks { current, oldest } = self.queue.blocks.with(|blocks| unsafe { blocks.read() });
        if oldest != current {
            // SAFETY: this is the consumer, and it has taken the items before its head.
            unsafe { free_unreachable(self.queue, self.next_ticket()) };
        }
        // Release: pairs with `Queue::outstanding`.
        step!("queue.taken", self.queue.taken.store(self.head, Ordering::Release));
    }

    /// Counts the items as taken, and ends a turn that [`try_begin`](Queue::try_begin) has begun.
    pub(crate) fn end(self) -> Ended {
        let queue = self.queue;
        self.commit();
        queue.end_turn()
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
#[cold]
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
