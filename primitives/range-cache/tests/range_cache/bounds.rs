//! Exact weights with many inserters, and the limit on requeues.

use folio_range_cache::{EvictionOptions, EvictionQueue, RangeCache, Reason, Weigh};
use folio_sync::time::Instant;

/// A value with an explicit weight.
#[derive(Clone, Debug)]
struct Weighted(u64);

impl Weigh for Weighted {
    fn weight(&self) -> u64 {
        self.0
    }
}

const NOW: Instant = Instant::ORIGIN;

#[test]
fn weight_of_rejected_entries_is_not_retained() {
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue);
    let mut inserter = cache.inserter();
    inserter.insert((1, 0), Weighted(10), 0, NOW).unwrap();
    for weight in [10 << 20, 1 << 40] {
        let refused = inserter.insert((1, 0), Weighted(weight), 0, NOW).unwrap_err();
        assert_eq!((refused.reason, refused.value.0), (Reason::Occupied, weight));
        assert_eq!(queue.charged_weight(), 10);
    }
    (1..64).for_each(|entry| cache.insert((1, entry), Weighted(0), 0, NOW).unwrap());
    let refused = inserter.insert_batch((0..64).map(|entry| ((1, entry), Weighted(10 << 20), 0)), NOW);
    assert_eq!(refused.len(), 64);
    assert_eq!((cache.weight(), queue.charged_weight()), (10, 10));
}

#[test]
fn idle_inserters_hold_no_part_of_the_budget() {
    let mut options = EvictionOptions::default();
    options.budget = 64 << 20;
    let queue = EvictionQueue::new(options);
    let caches: Vec<_> = (0..6_000).map(|_| RangeCache::new(&queue)).collect();
    let mut inserters: Vec<_> = caches.iter().map(RangeCache::inserter).collect();
    for entry in 0..3 {
        for inserter in &mut inserters {
            inserter.insert((1, entry), Weighted(10), 0, NOW).unwrap();
        }
    }
    assert_eq!((queue.charged_weight(), queue.refused()), (180_000, 0));
    assert_eq!(caches.iter().map(RangeCache::weight).sum::<u64>(), 180_000);
    drop((inserters, caches));
    assert_eq!(queue.charged_weight(), 0);
}

#[test]
fn thousands_of_inserters_fill_the_cache_exactly_to_its_hard_limit() {
    let queue = EvictionQueue::new(EvictionOptions { budget: 4 << 20, ..EvictionOptions::default() });
    let cache = RangeCache::new(&queue);
    let mut inserters: Vec<_> = (0..1_024).map(|_| cache.inserter()).collect();
    for (id, index) in (0..11_000).zip((0..inserters.len()).cycle()) {
        let _rejected = inserters[index].insert((1, id), Weighted(512), 0, NOW);
    }
    assert_eq!((cache.weight(), queue.charged_weight()), (5 << 20, 5 << 20));
}

#[test]
fn eviction_by_weight_terminates_with_the_largest_requeue_limit() {
    let mut options = EvictionOptions::default();
    options.max_requeues = u32::MAX;
    let queue = EvictionQueue::new(options);
    let cache = RangeCache::new(&queue);
    cache.insert((1, 0), Weighted(1), 1, NOW).unwrap();
    assert_eq!(queue.evict_weight(1, NOW).unwrap().entries, 1);
    assert!(cache.is_empty());
}
