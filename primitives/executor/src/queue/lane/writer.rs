//! The producer's side of a [lane](super).

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicU16, AtomicU64, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::{Arc, RejectReason, Rejected, step};

use super::list::{Cursor, Slot};
use super::word::{CREDIT, Credit, IDLE, Word};
use super::{Lane, Reader, State};
use crate::queue::word::{CLOSED, MOST};
use crate::queue::{Pushed, Queue};

/// The most credit for each item of a burst, because the last burst may be no guide to this one.
const MAX_CREDIT_PER_ITEM: u32 = 8;
/// A block has room for this many bursts, because the system allocator is slow to free it on another thread.
const BURSTS_PER_BLOCK: usize = 4;
/// A block is much too large if it is more than this many times as large as a new one would be.
const MAX_OVERSIZE: usize = 4;
/// The number of consecutive bursts after which the lane leaves a block that is much too large.
const BURSTS_TO_SHRINK: u8 = 4;
/// The limit on the items of a block, which an idle lane retains.
const MAX_BLOCK_BYTES: usize = 16 << 10;
/// Models use blocks of two items, so that a few pushes both fill a block and move to the next.
const MAX_BLOCK_ITEMS: usize = if cfg!(loom) { 2 } else { usize::MAX };

/// The right to push to a lane.
pub(crate) struct Writer<T> {
    lane: Arc<Lane<T>>,
    cursor: Cursor<T>,
    /// The last word that this writer has stored.
    word: Word,
    /// The number of published items when the lane was last found idle. The items since then are one *burst*.
    burst_start: u32,
    /// The number of items in the burst before.
    last_burst: u32,
    /// The number of consecutive bursts for which the block was much too large.
    short_bursts: u8,
    /// Set from storing a grant until trying to take it back.
    has_grant: bool,
}

impl<T> Writer<T> {
    /// Creates an idle lane that yields after `share` items.
    pub(crate) fn new(share: u32) -> Self {
        let [cursor, read_cursor] = Cursor::pair();
        let reader =
            UnsafeCell::new(Reader { cursor: read_cursor, visited: 0, left: 0, reclaimed: Credit::NONE });
        let state = CachePadded::new(State { word: AtomicU64::new(IDLE), grant: AtomicU16::new(0) });
        let lane = Arc::new(Lane { state, reader, share });
        Self {
            lane,
            cursor,
            word: Word(IDLE),
            burst_start: 0,
            last_burst: 0,
            short_bursts: 0,
            has_grant: false,
        }
    }

    fn burst(&self) -> u32 {
        self.word.published_since(self.burst_start)
    }

    /// Estimates how many items will follow the next one before the consumer empties the lane.
    pub(crate) fn expected_items(&self) -> u32 {
        // Relaxed: a stale flag only changes the estimate.
        if Word(self.lane.state.word.load(Ordering::Relaxed)).is_idle() {
            return 0;
        }

        // A burst is expected to be as long as the last one, and after that to double.
        let burst = self.burst();
        let missing = if burst < self.last_burst { self.last_burst - burst } else { burst };
        missing.saturating_sub(1).min(burst.saturating_mul(MAX_CREDIT_PER_ITEM)).min(Credit::MAX.tasks)
    }

    /// Returns `true` if the writer has credit and a slot for one more item.
    #[inline]
    pub(crate) fn is_ready(&self) -> bool {
        self.word.credit().tasks > 0 && !self.cursor.is_at_end_of_block()
    }

    /// Appends an item for which the credit pays one task and `charge`, or returns it if the credit does not suffice.
    #[inline]
    pub(crate) fn push_on_credit(&mut self, item: T, weight: u64, charge: u64) -> Result<(), T> {
        let credit = self.word.credit();
        if credit.tasks == 0 || credit.weight < charge {
            return Err(item);
        }

        let next = self.word.spending(charge);
        if self.publish(item, weight, next).is_idle() {
            // SAFETY: the lane was idle, and has not been queued.
            return Err(unsafe { self.retract() });
        }
        self.commit(next);
        Ok(())
    }

    /// Removes the lane's credit, and returns it unless the consumer has reclaimed it.
    pub(crate) fn withdraw_credit<const N: usize>(&mut self, queue: &Queue<T, N>) -> Credit {
        let only_grant = Credit { grant: self.take_grant(), ..Credit::NONE };
        if self.word.credit() == Credit::NONE {
            return only_grant;
        }

        self.word.0 &= !CREDIT;
        // Relaxed: the word alone decides who releases the credit.
        let found = step!("lane.withdraw", Word(self.lane.state.word.fetch_and(!CREDIT, Ordering::Relaxed)));
        if found.is_idle() {
            return only_grant;
        }

        queue.subtract_lane_items(found.credit().tasks);
        Credit { grant: only_grant.grant, ..found.credit() }
    }

    /// Removes the grant of the lane's latest credit, and returns it unless the consumer has taken it.
    pub(crate) fn take_grant(&mut self) -> u16 {
        if std::mem::take(&mut self.has_grant) { self.lane.take_grant() } else { 0 }
    }

    /// Appends an item that has its own capacity, and gives `credit` to a lane that has none.
    ///
    /// Returns the item in the error if the queue refuses it. The credit then stays with the caller, who must
    /// also [take the grant](Self::take_grant) back.
    ///
    /// # Safety
    /// Every call on this writer must pass the same queue.
    pub(crate) unsafe fn push<const N: usize>(
        &mut self,
        queue: &Queue<T, N>,
        item: T,
        weight: u64,
        credit: Credit,
    ) -> Result<Pushed, Rejected<T>> {
        debug_assert_eq!(self.word.credit(), Credit::NONE, "the old credit would leak");
        if credit.grant > 0 {
            self.has_grant = true;
            // Relaxed: published with the item.
            let old_grant = self.lane.state.grant.swap(credit.grant, Ordering::Relaxed);
            debug_assert_eq!(old_grant, 0, "the old grant would leak");
        }

        if queue.lane_items() >= MOST {
            return Err(Rejected::new(item, RejectReason::Full));
        }

        let next = self.word.renewing(credit);
        let before = self.publish(item, weight, next);
        if !before.is_idle() {
            queue.add_lane_items(credit.tasks + 1);
            self.commit(next);
            return Ok(Pushed::Joined);
        }

        match queue.push_lane(&self.lane, CLOSED) {
            Ok(pushed) => {
                queue.add_lane_items(credit.tasks);
                self.last_burst = self.burst();
                self.burst_start = before.published();
                self.commit(next);
                self.shrink_if_oversized();
                Ok(pushed)
            }
            Err(reason) => {
                // SAFETY: the lane was idle, and the queue has refused it.
                Err(Rejected::new(unsafe { self.retract() }, reason))
            }
        }
    }

    /// Writes an item, stores the word `next` that counts it, and returns the previous word.
    #[inline]
    fn publish(&mut self, item: T, weight: u64, next: Word) -> Word {
        if self.cursor.is_at_end_of_block() {
            self.start_block();
        }
        // SAFETY: this is the writer's cursor, and its block has a free slot.
        unsafe { self.cursor.write(item, weight) };

        // Release: publishes the item. Pairs with the Acquire in `Lane::requeue_or_seal`.
        step!("lane.publish", Word(self.lane.state.word.swap(next.0, Ordering::Release)))
    }

    /// Returns the size of a block for the items that are likely to follow.
    fn wanted_block_items(&self) -> usize {
        let expected = self.burst().max(self.last_burst) + 1;
        let wanted = (expected as usize).next_power_of_two().saturating_mul(BURSTS_PER_BLOCK);
        wanted.min(MAX_BLOCK_BYTES / size_of::<Slot<T>>()).clamp(1, MAX_BLOCK_ITEMS)
    }

    /// Appends a block, and leaves any remaining slots of the current one unused.
    #[cold]
    fn start_block(&mut self) {
        let items = self.wanted_block_items();
        // SAFETY: this is the writer's cursor.
        unsafe { self.cursor.start_block(items) };
    }

    /// Counts a burst that has just begun, and leaves the block if it has been much too large for several.
    fn shrink_if_oversized(&mut self) {
        let is_oversized = self.cursor.block_items() > self.wanted_block_items() * MAX_OVERSIZE;
        self.short_bursts = if is_oversized { self.short_bursts + 1 } else { 0 };

        if self.short_bursts == BURSTS_TO_SHRINK {
            self.short_bursts = 0;
            self.start_block();
        }
    }

    /// Leaves the item that was published with the word `next` to the consumer.
    #[inline]
    fn commit(&mut self, next: Word) {
        self.word = next;
        self.cursor.advance();
    }

    /// Takes back the item that has just been published.
    ///
    /// # Safety
    /// The publication must have found the lane idle, and the lane must not have been queued since.
    #[cold]
    unsafe fn retract(&mut self) -> T {
        self.word = self.word.idle();
        // Relaxed: this writer publishes again before the consumer next reads the word.
        step!("lane.retract", self.lane.state.word.store(self.word.0, Ordering::Relaxed));
        // SAFETY: no visit has counted the item.
        unsafe { self.cursor.read() }.0
    }
}
