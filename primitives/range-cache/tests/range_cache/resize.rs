//! Changing the budget of a cache that evicts by itself.

use folio_range_cache::{EvictError, EvictionQueue, Instant, RangeCache, Reason};
use folio_sync::test_util::pause::{Stop, When};

use crate::common::{assert_cache_empty, evicted, rejection, run_threads};

fn bytes(len: usize) -> Vec<u8> {
    vec![0; len]
}

#[test]
fn shrinking_evicts_the_oldest_entries_and_growing_makes_space() {
    let cache = RangeCache::with_budget(10_000);
    (0..100).for_each(|entry| cache.put((0, entry), bytes(100)).unwrap());

    assert_eq!(evicted(cache.set_budget(2_050).unwrap()), (80, 8_000));
    assert_eq!((cache.first(), cache.weight(), cache.budget()), (Some((0, 80)), 2_000, 2_050));

    assert_eq!(evicted(cache.set_budget(5_000).unwrap()), (0, 0));
    (100..131).for_each(|entry| cache.put((0, entry), bytes(100)).unwrap());
    assert_eq!((cache.first(), cache.len()), (Some((0, 81)), 50));
}

#[test]
fn inserter_obeys_a_smaller_budget_at_once() {
    let cache = RangeCache::with_budget(1 << 20);
    let mut tail = cache.inserter();
    tail.put((0, 0), bytes(10)).unwrap();

    cache.set_budget(100).unwrap();
    assert_eq!(rejection(tail.put((0, 1), bytes(101))), Some(Reason::TooLarge));
    tail.put((0, 1), bytes(100)).unwrap();
    assert_eq!((cache.first(), cache.weight()), (Some((0, 1)), 100));
}

#[test]
fn batch_that_spans_a_resize_ends_within_the_new_budget() {
    let cache = RangeCache::with_budget(1 << 20);
    let mut tail = cache.inserter();
    tail.put((0, 9), bytes(1)).unwrap();
    cache.remove((0, 9));

    let batch = [60, 60, 101].into_iter().zip(0..).map(|(len, entry)| {
        if entry == 2 {
            cache.set_budget(100).unwrap();
        }
        ((0, entry), bytes(len), 0)
    });

    let rejected = tail.insert_batch(batch, Instant::ORIGIN);
    assert_eq!(rejected.iter().map(|error| error.reason).collect::<Vec<_>>(), [Reason::TooLarge]);
    assert_eq!((cache.len(), cache.weight()), (1, 60));
}

#[test]
fn budget_of_zero_turns_the_cache_off_until_it_is_raised() {
    let cache = RangeCache::with_budget(100);
    let mut tail = cache.inserter();
    tail.put((0, 0), bytes(10)).unwrap();

    cache.set_budget(0).unwrap();
    assert_eq!(rejection(tail.put((0, 1), bytes(0))), Some(Reason::TooLarge));
    tail.leave();
    assert_cache_empty(&cache);

    cache.set_budget(100).unwrap();
    tail.put((0, 1), bytes(10)).unwrap();
    assert!(cache.contains((0, 1)));
}

#[test]
fn shrinking_also_lowers_the_limit_on_pages() {
    let cache = RangeCache::with_budget(1 << 30);
    (0..1_500).for_each(|page| cache.put((0, page * 64), bytes(0)).unwrap());

    let (entries, _) = evicted(cache.set_budget(1).unwrap());
    assert!(entries > 0 && cache.pages() == 1_500 - entries, "{entries} evicted from {cache:?}");
}

#[test]
fn cache_of_a_queue_cannot_set_the_shared_budget() {
    let queue = EvictionQueue::<String>::default();
    let error = RangeCache::new(&queue).set_budget(1).unwrap_err();
    assert_eq!((error, queue.budget()), (EvictError::SharedBudget, u64::MAX));
    assert!(error.to_string().contains("set it on the eviction queue"), "{error}");
}

#[test]
fn insert_that_was_admitted_under_a_larger_budget_does_not_spare_its_entry() {
    for step in ["page.claim_append", "page.publish_append", "trim.begin"] {
        let cache = RangeCache::with_budget(100);
        cache.put((0, 0), bytes(10)).unwrap();

        let stop = Stop::new(step, When::Before);
        std::thread::scope(|scope| {
            scope.spawn(|| stop.run(|| cache.put((0, 1), bytes(10)).unwrap()));
            let _stalled = stop.stopped();
            cache.set_budget(0).unwrap();
        });
        assert_cache_empty(&cache);
    }
}

#[test]
fn budget_holds_once_racing_inserts_and_resizes_have_returned() {
    for _ in 0..200 {
        let cache = RangeCache::with_budget(1_000);
        run_threads(4, |thread| {
            let mut log = cache.writer(thread as u64);
            for index in 0..50 {
                cache.set_budget(1_000).unwrap();
                let _refused = log.append(index, [bytes(10)]);
                cache.set_budget(0).unwrap();
                let _refused = log.append(index + 1_000, [bytes(10)]);
            }
        });
        assert_cache_empty(&cache);
    }
}
