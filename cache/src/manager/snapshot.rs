//! Statistics of a cache manager.

use folio_range_cache::{Evicted, EvictionQueue};

use super::evictor::Evictor;
use crate::permits::{PermitSnapshot, ReadPermits};

/// Memory usage and eviction statistics for all caches of a [`CacheManager`](crate::CacheManager).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheSnapshot {
    /// The current weight budget, which is 0 after the manager is closed.
    pub budget: u64,
    /// The weight charged to the budget: cached entries, `retired_weight`, and the caches' own memory beyond
    /// its first 4 MiB.
    pub charged_weight: u64,
    /// The weight of removed entries that are not yet dropped because a reader holds their page.
    pub retired_weight: u64,
    /// The number of pages in all caches.
    pub pages: u64,
    /// The number of page keys in the eviction queue.
    pub keys: usize,
    /// The total number of inserts rejected because they would have exceeded 1.25 times the budget.
    pub refused_inserts: u64,
    /// The total number of eviction passes.
    pub passes: u64,
    /// The total number of eviction jobs that the executor rejected.
    pub refused_passes: u64,
    /// The total count and weight of entries evicted because they were older than the TTL.
    pub expired: Evicted,
    /// The total count and weight of entries evicted to stay within the budget.
    pub pressed: Evicted,
    /// The total weight that passes requeued instead of evicting, because of expected reads or a recent
    /// lookup.
    pub retained_weight: u64,
    /// Statistics of the read permits.
    pub reads: PermitSnapshot,
}

impl CacheSnapshot {
    pub(super) fn of<V>(queue: &EvictionQueue<V>, evictor: &Evictor, permits: &ReadPermits) -> Self {
        Self {
            budget: queue.budget(),
            charged_weight: queue.charged_weight(),
            retired_weight: queue.retired_weight(),
            pages: queue.pages(),
            keys: queue.keys(),
            refused_inserts: queue.refused(),
            passes: evictor.passes(),
            refused_passes: evictor.refused(),
            expired: evictor.expired(),
            pressed: evictor.pressed(),
            retained_weight: queue.retained_weight(),
            reads: permits.snapshot(),
        }
    }
}
