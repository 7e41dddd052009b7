//! Eviction passes, removals and batches that are interrupted by another operation or a panic.

use folio_range_cache::{EvictionOptions, EvictionQueue, RangeCache, Weigh};
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::time::Instant;
use folio_sync::unwind;

const NOW: Instant = Instant::ORIGIN;

/// A value with an explicit weight. If it has a cache, its destructor inserts another value of that weight.
struct Weighted(u64, Option<(RangeCache<Weighted>, i64)>);

impl Weigh for Weighted {
    fn weight(&self) -> u64 {
        self.0
    }
}

impl Drop for Weighted {
    fn drop(&mut self) {
        if let Some((cache, entry)) = self.1.take() {
            cache.insert((1, entry), Weighted(self.0, None), 0, NOW).unwrap();
        }
    }
}

/// The evictor must continue in the same page, even in its last round.
#[test]
fn pass_reaches_its_target_after_its_victims_are_removed_concurrently() {
    let mut options = EvictionOptions::default();
    options.max_requeues = 0;
    let queue = EvictionQueue::new(options);
    let cache = RangeCache::new(&queue);
    (0..64).for_each(|entry| cache.insert((1, entry), Weighted(1, None), 0, NOW).unwrap());
    let stop = Stop::new("sweep.judge", When::After);
    let evicted = std::thread::scope(|scope| {
        let pass = scope.spawn(|| stop.run(|| queue.evict_weight(3, NOW)));
        let stopped = stop.stopped();
        assert_eq!(cache.remove_range(..(1, 3)).entries, 3);
        drop(stopped);
        pass.join().unwrap().unwrap()
    });
    assert_eq!((evicted.entries, evicted.weight, cache.len()), (3, 3, 58));
    assert!(cache.contains((1, 6)) && !cache.contains((1, 5)), "entries are evicted in slot order");
    assert_eq!(queue.evict_weight(u64::MAX, NOW).unwrap().entries, 58);
    assert_eq!((queue.keys(), queue.pages(), queue.charged_weight()), (0, 0, 0));
}

#[test]
fn removed_weight_saturates_instead_of_overflowing() {
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue);
    let reinserting = Weighted(u64::MAX, Some((cache.clone(), 64)));
    cache.insert((1, 0), reinserting, 0, NOW).unwrap();
    let removed = cache.clear();
    assert_eq!((removed.entries, removed.weight), (2, u64::MAX));
    assert_eq!((cache.weight(), queue.charged_weight()), (0, 0));
}

#[test]
fn panicking_batch_iterator_leaves_no_weight() {
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue);
    let mut inserter = cache.inserter();
    let batch = (0..10).map(|entry| {
        assert!(entry < 9, "the last one");
        ((1, entry), Weighted(100 << 20, None), 0)
    });
    let panicked = unwind::catch(|| inserter.insert_batch(batch, NOW)).unwrap_err();
    assert_eq!(unwind::message(&*panicked), "the last one");
    assert!(cache.is_empty());
    assert_eq!((cache.weight(), queue.charged_weight()), (0, 0));
}
