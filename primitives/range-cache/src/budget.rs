//! The weight budget, counters and settings shared by all caches of an eviction queue.
//!
//! Inserters charge weight in advance, so that they rarely write to the shared total. Once there are so many
//! that each gets little of this *credit*, threads charge in advance too, and inserters take their credit from
//! the thread's. It returns to the budget when the last inserter is dropped, or the budget changes.

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use folio_sync::shard::Credit;
use folio_sync::{OnceLock, step};

use crate::error::Reason;
use crate::eviction::EvictionOptions;
use crate::overhead::{FREE_BYTES, Overhead};

#[cfg(all(test, loom))]
mod models;

/// The maximum credit of an inserter, that is, the weight that it may charge in advance.
const MOST_CREDIT: u64 = 64 << 10;

/// One inserter's credit is at most the budget divided by this value.
const CREDIT_SHARE: u64 = 4096;

/// The live inserters take equal shares of the budget divided by this value as credit.
const ALL_CREDIT_SHARE: u64 = 16;

/// What the [overhead](crate::overhead) leaves of the budget of a self-trimming cache.
pub(crate) struct Space {
    /// The weight that the cache may have. It leaves out the excess of pages, for which a trim evicts first.
    pub(crate) max_weight: u64,
    /// Whether the overhead alone exceeds both its allowance and the budget.
    pub(crate) has_too_many_pages: bool,
}

/// Returns the weight above which an eviction queue with `budget` rejects inserts.
fn hard_limit(budget: u64) -> u64 {
    budget.saturating_add(budget / 4)
}

/// Counters and settings shared by all caches of an eviction queue.
///
/// None of them publishes other memory, so all accesses are `Relaxed`, except that `limit` publishes
/// `closed`, and `inserters` publishes `thread_credit`.
pub(crate) struct Budget {
    /// The weight of cached entries, retired entries and unused credit.
    ///
    /// An entry is charged before it becomes visible and discharged after it is moved out of its page, so
    /// this value never undercounts. A self-trimming cache does not use it, because it shares no budget.
    charged: CachePadded<AtomicU64>,
    /// The number of linked pages. A self-trimming cache does not use it.
    pages: CachePadded<AtomicU64>,
    /// The number of live inserters.
    inserters: CachePadded<AtomicU64>,
    /// The next unique ID for a page (its birth number) or a cache.
    births: CachePadded<AtomicU64>,
    /// The number of inserts rejected at the hard limit.
    refused: CachePadded<AtomicU64>,
    /// The weight of removed entries that have not been moved out of their pages yet.
    retired: CachePadded<AtomicU64>,
    /// The cumulative weight of requeued entries.
    retained: CachePadded<AtomicU64>,
    pub(crate) overhead: Overhead,
    /// Created once inserters get less than the [full credit](Self::full_credit).
    thread_credit: OnceLock<Credit>,
    /// The budget. This and the settings below are read often and rarely written.
    limit: AtomicU64,
    max_requeues: AtomicU32,
    extend_recently_accessed: AtomicBool,
    /// Whether all inserts are rejected. Never cleared.
    closed: AtomicBool,
}

impl Budget {
    /// Creates a budget for caches of `V`.
    pub(crate) fn new<V>(options: &EvictionOptions) -> Self {
        Self {
            charged: CachePadded::new(AtomicU64::new(0)),
            pages: CachePadded::new(AtomicU64::new(0)),
            inserters: CachePadded::new(AtomicU64::new(0)),
            births: CachePadded::new(AtomicU64::new(0)),
            refused: CachePadded::new(AtomicU64::new(0)),
            retired: CachePadded::new(AtomicU64::new(0)),
            retained: CachePadded::new(AtomicU64::new(0)),
            overhead: Overhead::new::<V>(),
            thread_credit: OnceLock::new(),
            limit: AtomicU64::new(options.budget),
            max_requeues: AtomicU32::new(options.max_requeues),
            extend_recently_accessed: AtomicBool::new(options.extend_recently_accessed),
            closed: AtomicBool::new(false),
        }
    }

    /// Returns the maximum weight that one inserter may charge in advance.
    pub(crate) fn credit(&self) -> u64 {
        // Relaxed: see `Budget`.
        let budget = self.limit.load(Ordering::Relaxed);
        let inserters = self.inserters.load(Ordering::Relaxed).max(1);
        Self::full_credit(budget).min(budget / ALL_CREDIT_SHARE / inserters)
    }

    /// Returns the credit of an inserter while there are few, which is also what a thread charges at a time.
    fn full_credit(budget: u64) -> u64 {
        MOST_CREDIT.min(budget / CREDIT_SHARE)
    }

    /// Returns the weight that a self-trimming cache evicts at a time.
    #[inline]
    pub(crate) fn trim_batch(&self) -> u64 {
        MOST_CREDIT.min(self.limit() / ALL_CREDIT_SHARE)
    }

    /// Returns the maximum credit of an inserter of a self-trimming cache.
    #[inline]
    pub(crate) fn max_trimming_credit(&self) -> u64 {
        MOST_CREDIT.min(self.limit() / ALL_CREDIT_SHARE / self.inserters().max(1))
    }

    /// Returns the [overhead](crate::overhead) that counts against the budget.
    #[inline]
    pub(crate) fn charged_overhead(&self) -> u64 {
        self.overhead.charged(|| self.inserters())
    }

    /// Returns what the overhead leaves of the budget of a self-trimming cache.
    #[inline]
    pub(crate) fn space(&self) -> Space {
        let limit = self.limit();
        let overhead = self.charged_overhead();
        let max_overhead = limit.saturating_sub(FREE_BYTES);
        Space { max_weight: limit - overhead.min(max_overhead), has_too_many_pages: overhead > max_overhead }
    }

    /// Returns `true` if an entry of `weight` fits in a self-trimming cache that is empty.
    #[inline]
    pub(crate) fn admits(&self, weight: u64) -> bool {
        weight.max(1) <= self.limit()
    }

    #[inline]
    pub(crate) fn inserters(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.inserters.load(Ordering::Relaxed)
    }

    pub(crate) fn inserter_came(&self) {
        // Relaxed: see `Budget`.
        self.inserters.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn inserter_went(&self) {
        // AcqRel: the last inserter sees the credit that the others have left with their threads.
        if self.inserters.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.discharge_thread_credit();
        }
    }

    /// Takes `need`, rounded up to an inserter's credit of at most `wanted`, from the thread's credit.
    ///
    /// Returns the amount taken.
    pub(crate) fn take_thread_credit(&self, need: u64, wanted: u64) -> Option<u64> {
        let thread_credit = self.thread_credit.get()?;
        let amount = self.credit().min(wanted).max(need);
        thread_credit.take(amount).then_some(amount)
    }

    /// Charges `chunk` as credit for the current thread, if it fits within the budget.
    fn charge_thread_credit(&self, chunk: u64) {
        let add = |charged: u64| charged.checked_add(chunk).filter(|sum| *sum <= self.limit());
        // Relaxed: see `Budget`.
        if self.charged.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok() {
            self.discharge(self.thread_credit.get_or_init(Credit::default).put(chunk, chunk));
        }
    }

    fn discharge_thread_credit(&self) {
        self.discharge(self.thread_credit.get().map_or(0, Credit::take_all));
    }

    /// Charges `need`, rounded up to an inserter's credit of at most `wanted` if that fits, and returns the amount.
    ///
    /// If the number of inserters limits their credit, also charges credit for the thread.
    ///
    /// Returns `None` and counts a rejection if `need` would exceed the hard limit of 1.25 times the budget.
    pub(crate) fn charge(&self, need: u64, wanted: u64) -> Option<u64> {
        // Relaxed: see `Budget`.
        let budget = self.limit.load(Ordering::Relaxed);
        let most = hard_limit(budget).saturating_sub(self.charged_overhead());
        let share = self.credit().max(need);
        let credit = share.min(wanted).max(need);
        let fits = |charged: u64, amount: u64| charged.checked_add(amount).filter(|sum| *sum <= most);
        let mut taken = 0;
        let charged = step!(
            "inserter.charge",
            self.charged.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |charged| {
                taken = credit;
                fits(charged, credit).or_else(|| {
                    taken = need;
                    fits(charged, need)
                })
            })
        );
        if charged.is_err() {
            self.count_refusal();
            return None;
        }
        if share < Self::full_credit(budget) {
            self.charge_thread_credit(Self::full_credit(budget));
        }
        Some(taken)
    }

    /// Returns `false`, and counts a rejection, if the overhead has taken the caches beyond the hard limit.
    pub(crate) fn admits_page(&self) -> bool {
        let is_admitted = self.charged().saturating_add(self.charged_overhead()) <= hard_limit(self.limit());
        if !is_admitted {
            self.count_refusal();
        }
        is_admitted
    }

    fn count_refusal(&self) {
        // Relaxed: see `Budget`.
        self.refused.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn discharge(&self, weight: u64) {
        if weight != 0 {
            // Relaxed: see `Budget`.
            self.charged.fetch_sub(weight, Ordering::Relaxed);
        }
    }

    pub(crate) fn charged(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.charged.load(Ordering::Relaxed)
    }

    pub(crate) fn page_linked(&self) {
        // Relaxed: see `Budget`.
        self.pages.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn page_unlinked(&self) {
        // Relaxed: see `Budget`.
        self.pages.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn pages(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.pages.load(Ordering::Relaxed)
    }

    /// Returns a new unique ID for a page or a cache.
    pub(crate) fn birth(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.births.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the number of IDs handed out so far.
    pub(crate) fn births(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.births.load(Ordering::Relaxed)
    }

    pub(crate) fn refused(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.refused.load(Ordering::Relaxed)
    }

    /// Returns the counter for the weight of removed entries that are still in their pages.
    pub(crate) fn retired_counter(&self) -> &AtomicU64 {
        &self.retired
    }

    pub(crate) fn retired(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.retired.load(Ordering::Relaxed)
    }

    /// Adds `weight` to the cumulative weight of requeued entries.
    pub(crate) fn retain(&self, weight: u64) {
        if weight != 0 {
            // Relaxed: see `Budget`.
            self.retained.fetch_add(weight, Ordering::Relaxed);
        }
    }

    pub(crate) fn retained(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.retained.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn limit(&self) -> u64 {
        // Relaxed: see `Budget`.
        self.limit.load(Ordering::Relaxed)
    }

    pub(crate) fn set_budget(&self, budget: u64) {
        // Release: publishes `closed` to the Acquire in `rejection`.
        self.limit.store(budget, Ordering::Release);
        self.discharge_thread_credit();
    }

    pub(crate) fn close(&self) {
        // Relaxed: see `Budget`.
        self.closed.store(true, Ordering::Relaxed);
        self.set_budget(0);
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        // Relaxed: see `Budget`.
        self.closed.load(Ordering::Relaxed)
    }

    /// Returns the reason why the calling thread could not charge an entry.
    #[cold]
    pub(crate) fn rejection(&self) -> Reason {
        // Acquire: pairs with the Release in `set_budget`, so a thread that was rejected by the budget of a
        // closed queue also sees `closed`.
        self.limit.load(Ordering::Acquire);
        if self.is_closed() { Reason::Closed } else { Reason::OverBudget }
    }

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
