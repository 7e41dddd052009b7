//! The budget that writers charge in advance, and its return while they are idle.

use folio_range_cache::{EvictionOptions, EvictionQueue, Inserter, Instant, RangeCache, Reason};
use folio_sync::test_util::pause::{Stop, When};

use crate::common::{assert_cache_empty, evicted, rejection};

const BUDGET: u64 = 1 << 20;

/// The number of entries that fit in the budget.
const CAPACITY: usize = 10_485;

fn entry() -> Vec<u8> {
    vec![0; 100]
}

/// Creates `count` inserters one after another, each of which appends `entries` to a log of its own.
fn idle_inserters(cache: &RangeCache<Vec<u8>>, count: i64, entries: i64) -> Vec<Inserter<Vec<u8>>> {
    let write_log = |log| {
        let mut inserter = cache.inserter();
        (0..entries).for_each(|id| inserter.put((log, id), entry()).unwrap());
        inserter
    };
    (1..=count).map(write_log).collect()
}

fn credit(cache: &RangeCache<Vec<u8>>) -> u64 {
    cache.weight() - 100 * cache.len() as u64
}

#[test]
fn idle_inserters_with_one_entry_each_leave_the_whole_budget_to_entries() {
    let cache = RangeCache::with_budget(BUDGET);
    let _idle = idle_inserters(&cache, 1_000, 1);

    let mut tail = cache.inserter();
    (0..).take(CAPACITY - 1_000).for_each(|id| tail.put((0, id), entry()).unwrap());
    assert_eq!(cache.len(), CAPACITY);
}

#[test]
fn eviction_takes_back_the_credit_of_inserters_that_were_busy() {
    let cache = RangeCache::with_budget(BUDGET);
    // Only a cache that is already full leaves the credit to its sweeps.
    (0..12_000).for_each(|id| cache.put((-1, id), entry()).unwrap());
    cache.remove_range((-1, 10_000)..);
    let mut idle = idle_inserters(&cache, 40, 200);
    assert!(credit(&cache) > 0);

    (0..12_000).for_each(|id| cache.put((0, id), entry()).unwrap());
    assert_eq!(credit(&cache), 0);
    (12_000..).take(CAPACITY - cache.len()).for_each(|id| cache.put((0, id), entry()).unwrap());
    assert_eq!(cache.len(), CAPACITY);

    idle[0].put((1, 200), entry()).unwrap();
    drop(idle);
    assert_eq!(credit(&cache), 0);
}

#[test]
fn idle_inserters_of_a_queue_hold_at_most_a_sixteenth_of_what_they_inserted() {
    let queue = EvictionQueue::new(EvictionOptions { budget: 64 * BUDGET, ..EvictionOptions::default() });
    let cache = RangeCache::new(&queue);
    let _idle = idle_inserters(&cache, 1_000, 1);
    assert_eq!(credit(&cache), 0);

    let mut batched = cache.inserter();
    let batch = (0..16).map(|id| ((0, id), entry(), 0));
    assert!(batched.insert_batch(batch, Instant::ORIGIN).is_empty());
    assert_eq!(credit(&cache), 100);
}

#[test]
fn inserter_returns_the_credit_of_each_page_in_either_direction() {
    for step in [1, -1, 3] {
        let cache = RangeCache::with_budget(BUDGET);
        let mut inserter = cache.inserter();
        (0..300).for_each(|id| inserter.put((0, id * step), entry()).unwrap());
        assert_eq!(rejection(inserter.put((0, 299 * step), entry())), Some(Reason::Occupied));

        inserter.leave();
        assert_eq!((cache.len(), credit(&cache)), (300, 0));
        cache.clear();
        assert_cache_empty(&cache);
    }
}

#[test]
fn credit_of_put_is_not_reported_and_evicts_nothing() {
    let cache = RangeCache::with_budget(30_000);
    for (inserted, id) in (1..).zip(0..300) {
        cache.put((id % 7, id / 7), entry()).unwrap();
        assert_eq!(cache.weight(), 100 * inserted);
    }
    cache.clear();
    assert_cache_empty(&cache);
}

#[test]
fn resize_evicts_nothing_for_credit_that_is_not_in_its_page_yet() {
    let cache = RangeCache::with_budget(BUDGET);
    cache.put((0, 0), entry()).unwrap();

    let stop = Stop::new("page.add_credit", When::Before);
    std::thread::scope(|scope| {
        scope.spawn(|| stop.run(|| cache.put((1, 0), entry()).unwrap()));
        let _stalled = stop.stopped();
        assert_eq!(evicted(cache.set_budget(200).unwrap()), (0, 0));
    });
    assert_eq!((cache.len(), cache.weight()), (2, 200));
}

#[test]
fn stalled_put_blocks_no_other_slot_of_its_page() {
    for step in ["page.claim_append", "page.publish_append", "page.add_credit", "credit.move"] {
        for when in [When::Before, When::After] {
            let cache = RangeCache::with_budget(BUDGET);
            let stop = Stop::new(step, when);
            std::thread::scope(|scope| {
                scope.spawn(|| stop.run(|| cache.put((0, 0), entry()).unwrap()));
                let _stalled = stop.stopped();
                (1..100).for_each(|id| cache.put((0, id), entry()).unwrap());
                assert_eq!(cache.truncate((0, 10)).entries, 90);
                (10..100).for_each(|id| cache.put((0, id), entry()).unwrap());
            });

            assert_eq!((cache.contiguous((0, 0), 200).len(), credit(&cache)), (100, 0), "{when:?} {step}");
            cache.clear();
            assert_cache_empty(&cache);
        }
    }
}

#[test]
fn leaving_earns_no_credit() {
    let cache = RangeCache::with_budget(BUDGET);
    let mut inserter = cache.inserter();
    for id in 0..150 {
        inserter.leave();
        inserter.put((0, id), entry()).unwrap();
    }
    assert_eq!(credit(&cache), 149 * 100 / 16);
}

#[test]
fn credit_covers_only_the_rest_of_the_page_and_ends_with_a_smaller_budget() {
    let cache = RangeCache::with_budget(BUDGET);
    let _idle = idle_inserters(&cache, 1, 64 * 100 + 4);
    assert_eq!(credit(&cache), 60 * 100);

    cache.set_budget(BUDGET - 1).unwrap();
    assert_eq!(credit(&cache), 0);
}

#[test]
fn credit_from_a_larger_budget_does_not_disturb_the_order_of_eviction() {
    let cache = RangeCache::with_budget(BUDGET);
    cache.put((99, 0), vec![0; 1_000]).unwrap();
    cache.set_budget(10_000).unwrap();

    let position = |number: i64| (number % 10, number / 10);
    for number in 0..1_000 {
        cache.put(position(number), entry()).unwrap();
        let recent = (number - 40).max(0);
        assert!(cache.get(position(recent)).is_some(), "insert {number} has evicted {recent}");
    }
}

#[test]
fn stalled_removal_leaves_no_credit_in_an_unlinked_page() {
    let cache = RangeCache::with_budget(BUDGET);
    cache.put((0, 0), entry()).unwrap();

    let stop = Stop::new("index.unlink_page", When::After);
    std::thread::scope(|scope| {
        scope.spawn(|| stop.run(|| cache.remove((0, 0))));
        let _stalled = stop.stopped();
        assert_eq!(cache.weight(), 0);
    });
}

#[test]
fn inserters_that_fill_the_budget_evict_nothing_for_their_credit() {
    let cache = RangeCache::with_budget(100_000);
    let mut inserters: Vec<_> = (0..10).map(|_| cache.inserter()).collect();

    // A cache that was full once must behave the same after it has been emptied.
    for _filling in 0..3 {
        for id in 0..100 {
            (0..).zip(&mut inserters).for_each(|(log, inserter)| inserter.put((log, id), entry()).unwrap());
            assert_eq!(cache.len(), 10 * (usize::try_from(id).unwrap() + 1));
        }

        for id in 100..200 {
            (0..).zip(&mut inserters).for_each(|(log, inserter)| inserter.put((log, id), entry()).unwrap());
        }
        assert!(credit(&cache) > 0, "a full cache grants credit again");
        cache.clear();
    }
}
