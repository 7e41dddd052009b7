//! The settings of an eviction queue.

/// Settings for an [`EvictionQueue`](crate::EvictionQueue).
///
/// All of them can be changed at run time through the queue's setters.
///
/// Fields may be added, so start from the default and override the ones you need.
///
/// # Examples
/// ```
/// use bytes::Bytes;
/// use folio_range_cache::{EvictionOptions, EvictionQueue};
///
/// let mut options = EvictionOptions::default();
/// options.budget = 256 << 20; // bytes
/// options.max_requeues = 2;
/// let queue: EvictionQueue<Bytes> = EvictionQueue::new(options);
/// queue.set_budget(512 << 20); // Raise the budget at run time.
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionOptions {
    /// How many times an entry with outstanding expected reads is requeued before it is evicted.
    ///
    /// The limit per entry is capped at 65,535, and requeues for a recent access count towards it. Defaults
    /// to 5.
    pub max_requeues: u32,
    /// Whether to requeue an entry that was accessed since its insertion or last requeue. Defaults to
    /// `false`.
    pub extend_recently_accessed: bool,
    /// The target for the total weight of all caches, in the unit of [`Weigh`](crate::Weigh).
    ///
    /// The queue does not evict by itself: the caller must run passes to stay within the budget. Inserts are
    /// rejected only if they would exceed 1.25 times the budget. Defaults to `u64::MAX` (no limit).
    ///
    /// If the weights are [in bytes](crate::Weigh::counts_bytes), the caches' own memory counts too, beyond the
    /// [allowance](crate#the-budget).
    ///
    /// For a single cache that evicts by itself, use
    /// [`RangeCache::with_budget`](crate::RangeCache::with_budget).
    pub budget: u64,
}

impl Default for EvictionOptions {
    fn default() -> Self {
        Self { max_requeues: 5, extend_recently_accessed: false, budget: u64::MAX }
    }
}
