//! The limit, the eviction order and the settings that the caches of one budget share.
//!
//! A budget belongs to an [`EvictionQueue`](crate::EvictionQueue), or to one cache that *trims itself*.

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use folio_sync::time::Instant;
use folio_sync::{Counter, step};

use crate::error::Reason;
use crate::generations::Generations;
use crate::options::EvictionOptions;
use crate::overhead::{FREE_BYTES, Overhead};
use crate::ranking::Ranking;

/// The time of a queue before its first pass. An entry with this time counts as inserted at that pass.
pub(crate) const BEFORE_FIRST_PASS: Instant = Instant::from_nanos(u64::MAX - 1);

/// The highest budget that a cache that trims itself uses. Its charged weight can be negative, so that must fit in an
/// `i64`, together with the inserts in progress.
const MAX_PRIVATE_LIMIT: u64 = 1 << 61;

/// The highest weight that an insert may charge without checking the sum. All threads together cannot overflow that.
const MAX_UNCHECKED_WEIGHT: u64 = 1 << 32;

/// What the [overhead](crate::overhead) leaves of the budget of a cache that trims itself.
pub(crate) struct Space {
    /// The weight that the cache may have. It leaves out the excess of pages, for which a trim evicts first.
    pub(crate) max_weight: u64,
    /// Whether the pages alone exceed the budget.
    pub(crate) has_too_many_pages: bool,
}

/// See the [module documentation](self).
///
/// Only `charged` publishes other memory, so all other accesses are `Relaxed`.
pub(crate) struct Budget {
    /// The weight of the cached entries. For a queue, it includes the removed entries that are still in their pages.
    ///
    /// A queue charges an entry before it becomes visible, so this value never undercounts. A cache that trims itself
    /// charges it afterwards, so the value is negative if enough entries are removed in between.
    charged: CachePadded<AtomicU64>,
    pub(crate) totals: CachePadded<Totals>,
    pub(crate) ranking: Ranking,
    pub(crate) overhead: Overhead,
    /// Only a cache that trims itself has them.
    pub(crate) generations: Option<Generations>,
    /// The budget. This and the fields below are read often and rarely written.
    limit: AtomicU64,
    /// The time of the latest pass, in nanoseconds.
    latest_pass: AtomicU64,
    max_requeues: AtomicU32,
    extend_recently_accessed: AtomicBool,
    /// Whether weights are in bytes. Never cleared.
    counts_bytes: AtomicBool,
    /// Whether all inserts are rejected. Never cleared.
    closed: AtomicBool,
}

/// The statistics of all caches of a budget.
#[derive(Default)]
pub(crate) struct Totals {
    /// The number of linked pages.
    pub(crate) pages: Counter,
    /// The number of inserts rejected at the hard limit.
    pub(crate) refused: Counter,
    /// The weight of removed entries that have not been moved out of their pages yet.
    pub(crate) retired: Counter,
    /// The cumulative weight of requeued entries.
    pub(crate) retained: Counter,
}

impl Budget {
    /// Creates the budget of a queue for caches of `V`.
    pub(crate) fn shared<V>(options: &EvictionOptions) -> Self {
        Self {
            charged: CachePadded::default(),
            totals: CachePadded::default(),
            ranking: Ranking::new(),
            overhead: Overhead::new::<V>(),
            generations: None,
            limit: AtomicU64::new(options.budget),
            latest_pass: AtomicU64::new(BEFORE_FIRST_PASS.as_nanos()),
            max_requeues: AtomicU32::new(options.max_requeues),
            extend_recently_accessed: AtomicBool::new(options.extend_recently_accessed),
            counts_bytes: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        }
    }

    /// Creates the budget of a cache of `V` that trims itself.
    pub(crate) fn private<V>(budget: u64) -> Self {
        let options = EvictionOptions { budget, max_requeues: 0, extend_recently_accessed: false };
        Self { generations: Some(Generations::default()), ..Self::shared::<V>(&options) }
    }

    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.generations.is_none()
    }

    /// Returns the time of a new entry, for which the caller may have given the time `now`.
    #[inline]
    pub(crate) fn time(&self, now: Option<Instant>) -> Instant {
        match (&self.generations, now) {
            (Some(generations), _) => Instant::from_nanos(generations.current()),
            (None, Some(now)) => now,
            // Relaxed: see `Budget`.
            (None, None) => Instant::from_nanos(self.latest_pass.load(Ordering::Relaxed)),
        }
    }

    pub(crate) fn set_latest_pass(&self, now: Instant) {
        // Relaxed: see `Budget`.
        self.latest_pass.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// Adds `weight` to the charged weight, unless the budget refuses it.
    ///
    /// A queue refuses what would exceed its *hard limit* of 1.25 times the budget. A cache that trims itself makes
    /// space afterwards, so it refuses only what could never fit.
    #[inline]
    pub(crate) fn charge(&self, weight: u64) -> Result<(), Reason> {
        let max = if self.is_shared() {
            self.max_charge()?
        } else if self.admits(weight) {
            2 * MAX_PRIVATE_LIMIT
        } else {
            return Err(Reason::TooLarge);
        };

        let add = |charged: u64| {
            let sum = self.weight_of(charged).checked_add(weight).filter(|sum| *sum <= max);
            sum.map(|_| charged.wrapping_add(weight))
        };
        // Relaxed: a thread that must see the charge is ordered by `synchronize`.
        let charged =
            step!("inserter.charge", self.charged.try_update(Ordering::Relaxed, Ordering::Relaxed, add));
        charged.map(drop).map_err(|_| Reason::OverBudget)
    }

    /// Returns what the overhead leaves of a queue's hard limit.
    fn max_charge(&self) -> Result<u64, Reason> {
        if self.is_closed() {
            return Err(Reason::Closed);
        }

        // A budget of 0 refuses even entries without weight.
        let limit = self.limit();
        let max = limit.saturating_add(limit / 4).checked_sub(self.charged_overhead());
        max.filter(|_| limit != 0).ok_or(Reason::OverBudget)
    }

    /// Returns `true` if an entry of `weight` fits in a cache that trims itself and is empty.
    #[inline]
    pub(crate) fn admits(&self, weight: u64) -> bool {
        weight.max(1) <= self.private_limit()
    }

    /// Returns `true` if a cache that trims itself may publish entries of `weight` before it charges them.
    #[inline]
    pub(crate) fn admits_uncharged(&self, weight: u64) -> bool {
        weight.max(1) <= self.limit().min(MAX_UNCHECKED_WEIGHT)
    }

    #[inline]
    pub(crate) fn discharge(&self, weight: u64) {
        if weight != 0 {
            // Relaxed: nothing is published to the threads that see a lower weight.
            self.charged.fetch_sub(weight, Ordering::Relaxed);
        }
    }

    /// Charges the `weight` that the caller has published, and orders it with the other threads that insert into a
    /// cache that trims itself, or resize it.
    ///
    /// Returns the charged weight.
    #[inline]
    pub(crate) fn synchronize(&self, weight: u64) -> u64 {
        // AcqRel: the later of two threads sees the earlier one's pages, entries and limit.
        let before = step!("trim.begin", self.charged.fetch_add(weight, Ordering::AcqRel));
        at_least_zero(before.wrapping_add(weight))
    }

    #[inline]
    pub(crate) fn charged(&self) -> u64 {
        // Relaxed: see `synchronize`.
        self.weight_of(self.charged.load(Ordering::Relaxed))
    }

    /// Returns the weight for which a value of `charged` stands.
    #[inline]
    fn weight_of(&self, charged: u64) -> u64 {
        if self.is_shared() { charged } else { at_least_zero(charged) }
    }

    /// Returns the [overhead](crate::overhead) that counts against the budget, in the budget's unit.
    #[inline]
    pub(crate) fn charged_overhead(&self) -> u64 {
        let bytes = self.overhead.excess_bytes(&self.ranking);
        if bytes == 0 || self.counts_bytes() {
            return bytes;
        }

        // In any other unit, pages weigh at least 1 each. Entries without weight could otherwise fill the memory.
        self.totals.pages.get().saturating_sub(self.overhead.held_pages()).saturating_sub(self.charged())
    }

    /// Returns what the overhead leaves of the budget of a cache that trims itself.
    #[inline]
    pub(crate) fn space(&self) -> Space {
        let limit = self.private_limit();
        let overhead = self.charged_overhead();
        if overhead == 0 {
            return Space { max_weight: limit, has_too_many_pages: false };
        }
        if !self.counts_bytes() {
            let has_too_many_pages = overhead > limit.saturating_sub(self.charged());
            return Space { max_weight: limit, has_too_many_pages };
        }

        let max_overhead = limit.saturating_sub(FREE_BYTES);
        Space { max_weight: limit - overhead.min(max_overhead), has_too_many_pages: overhead > max_overhead }
    }

    #[inline]
    fn counts_bytes(&self) -> bool {
        // Relaxed: see `Budget`.
        self.counts_bytes.load(Ordering::Relaxed)
    }

    /// Makes bytes the unit of the budget.
    #[inline]
    pub(crate) fn count_bytes(&self) {
        if !self.counts_bytes() {
            // Relaxed: see `Budget`.
            self.counts_bytes.store(true, Ordering::Relaxed);
        }
    }

    #[inline]
    pub(crate) fn limit(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.limit.load(Ordering::Relaxed)
    }

    /// Returns the limit of a cache that trims itself.
    #[inline]
    pub(crate) fn private_limit(&self) -> u64 {
        self.limit().min(MAX_PRIVATE_LIMIT)
    }

    pub(crate) fn set_limit(&self, budget: u64) {
        // Relaxed: see `Budget`.
        self.limit.store(budget, Ordering::Relaxed);
    }

    /// Returns the limit as users see it, which is 0 once the budget is closed.
    pub(crate) fn reported_limit(&self) -> u64 {
        if self.is_closed() { 0 } else { self.limit() }
    }

    pub(crate) fn close(&self) {
        // Relaxed: see `Budget`.
        self.closed.store(true, Ordering::Relaxed);
    }

    #[inline]
    fn is_closed(&self) -> bool {
        // Relaxed: see `Budget`.
        self.closed.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn max_requeues(&self) -> u32 {
        // Relaxed: see `Budget`.
        self.max_requeues.load(Ordering::Relaxed)
    }

    pub(crate) fn set_max_requeues(&self, max: u32) {
        // Relaxed: see `Budget`.
        self.max_requeues.store(max, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn extends_accessed(&self) -> bool {
        // Relaxed: see `Budget`.
        self.extend_recently_accessed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_extend_accessed(&self, extend: bool) {
        // Relaxed: see `Budget`.
        self.extend_recently_accessed.store(extend, Ordering::Relaxed);
    }
}

/// Returns `word` as a signed number, or 0 if that is negative.
#[inline]
fn at_least_zero(word: u64) -> u64 {
    word.cast_signed().max(0).cast_unsigned()
}
