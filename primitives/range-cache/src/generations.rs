//! The generations into which a cache that trims itself divides its entries, and the progress of their eviction.

use crossbeam_utils::CachePadded;
use folio_sync::Counter;
use folio_sync::atomic::{AtomicU64, Ordering};

#[cfg(all(test, loom))]
mod models;

/// The number of generations that fill the budget.
///
/// More generations would evict closer to the order of insertion, but visit each page of a slow log more
/// often.
const GENERATIONS_PER_BUDGET: u64 = 2;

/// Generations that are at least this much older than the current one are evicted as one.
///
/// They survive only if removals keep the cache below its budget, and a sweep for each could take long.
const MAX_AGE: u64 = 2 * GENERATIONS_PER_BUDGET;

/// The number of low bits of `Generations::rank` that hold the low bits of a generation.
const TAG_BITS: u32 = 8;
const TAG: u64 = (1 << TAG_BITS) - 1;

/// The point from which eviction continues.
#[derive(Clone, Copy)]
pub(crate) struct Hand {
    /// The entries of this generation and all earlier ones are due.
    pub(crate) generation: u64,
    /// The pages with a lower rank have been swept.
    pub(crate) rank: u64,
}

#[derive(Default)]
pub(crate) struct Generations {
    /// The generation of new entries. Every insert reads it, so it shares no cache line with what a trim writes.
    current: CachePadded<AtomicU64>,
    /// The cache's weight at the start of the current generation, minus the weight removed since. It wraps.
    ///
    /// The cache's weight exceeds this by what the generation has added, so inserts need no second counter.
    base: CachePadded<AtomicU64>,
    /// The part of the budget that the latest trim found to be taken by [overhead](crate::overhead).
    pub(crate) overhead: Counter,
    /// The generation of the [`Hand`]. It never decreases.
    due: AtomicU64,
    /// The rank of the [`Hand`], tagged with its generation. A tag that does not match means rank 0, so
    /// racing trimmers can move the hand back, but not past a page that is still to be swept.
    rank: AtomicU64,
}

impl Generations {
    #[inline]
    pub(crate) fn current(&self) -> u64 {
        // Relaxed: a stale generation only changes the order of eviction.
        self.current.load(Ordering::Relaxed)
    }

    /// Starts a new generation.
    pub(crate) fn advance(&self) {
        // Relaxed: as in `current`.
        self.current.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts `weight` as removed, after it has been subtracted from the cache's weight.
    #[inline]
    pub(crate) fn removed(&self, weight: u64) {
        // Relaxed: as in `current`.
        self.base.fetch_sub(weight, Ordering::Relaxed);
    }

    /// Returns `true` if the current generation seems to be full, in a cache of `weight`.
    #[inline]
    pub(crate) fn is_full(&self, weight: u64, budget: u64) -> bool {
        // Relaxed: as in `current`.
        is_full(self.base.load(Ordering::Relaxed), weight, budget)
    }

    /// Starts a new generation if the current one is full. `weight` loads the cache's weight.
    pub(crate) fn advance_if_full(&self, weight: impl FnOnce() -> u64, budget: u64) {
        // Relaxed: as in `current`. With the weight loaded second, a racing removal cannot look like an insert.
        let base = self.base.load(Ordering::Relaxed);
        let weight = weight();

        // Relaxed: only decides which thread advances. After a failure, the next insert tries again.
        if is_full(base, weight, budget)
            && self.base.compare_exchange(base, weight, Ordering::Relaxed, Ordering::Relaxed).is_ok()
        {
            self.advance();
        }
    }

    /// Returns the hand, given the `current` generation.
    pub(crate) fn hand(&self, current: u64) -> Hand {
        // Relaxed (both): a stale hand only repeats a part of a sweep.
        let due = self.due.load(Ordering::Relaxed);
        let tagged = self.rank.load(Ordering::Relaxed);

        // After skipping generations, the tag could match by wrapping around.
        let generation = due.max(current.saturating_sub(MAX_AGE));
        let rank = if generation == due && tagged & TAG == generation & TAG { tagged >> TAG_BITS } else { 0 };
        Hand { generation, rank }
    }

    pub(crate) fn set_hand(&self, hand: Hand) {
        // Relaxed (both): as in `hand`.
        self.due.fetch_max(hand.generation, Ordering::Relaxed);
        self.rank.store(hand.rank << TAG_BITS | hand.generation & TAG, Ordering::Relaxed);
    }
}

/// Returns `true` if a generation that began at the weight `base` is full at `weight`.
#[inline]
fn is_full(base: u64, weight: u64, budget: u64) -> bool {
    // The difference can be negative during a removal, or after an insert has been rejected.
    weight.wrapping_sub(base).cast_signed() > (budget / GENERATIONS_PER_BUDGET).cast_signed()
}
