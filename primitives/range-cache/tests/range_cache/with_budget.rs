//! Caches that evict by themselves.

use std::collections::VecDeque;

use folio_range_cache::{Position, RangeCache, Reason};
use folio_sync::test_util::pause::{Stop, When};
use folio_test_support::Random;

use crate::common::{Value, ValueTracker, assert_cache_empty, at, rejection, run_threads};

fn bytes(len: u64) -> Vec<u8> {
    vec![0; usize::try_from(len).unwrap()]
}

fn positions<V>(cache: &RangeCache<V>) -> Vec<Position> {
    let mut found = Vec::new();
    cache.for_each_in_range(.., |position, _| found.push(position));
    found
}

#[test]
fn appended_log_retains_its_newest_entries_and_fills_the_budget() {
    for (seed, (budget, max_weight)) in
        [(1, 1), (100, 100), (1_000, 30), (10_000, 10_000), (50_000, 100), (2 << 20, 5_000)]
            .into_iter()
            .enumerate()
    {
        let (cache, tracker, mut random) =
            (RangeCache::with_budget(budget), ValueTracker::new(3_000), Random::new(seed as u64));
        let (mut tail, mut log, mut total) = (cache.inserter(), VecDeque::new(), 0);
        for number in 0..3_000 {
            let (position, weight) = ((number / 1_100, number % 1_100 - 70), 1 + random.below(max_weight));
            tail.put(position, tracker.value(position, weight)).unwrap();
            log.push_back((position, weight));
            total += weight;
            while log[0].0 != cache.first().unwrap() {
                assert!(total + budget / 16 > budget, "evicted at a weight of {total} of {budget}");
                total -= log.pop_front().unwrap().1;
            }
            assert_eq!((cache.last(), cache.len()), (Some(position), log.len()));
            assert!(total <= budget && (cache.weight() <= budget || log.len() == 1), "{cache:?}");
        }
        assert_eq!(tracker.copies(), log.len(), "evicted values must be dropped");
        drop((tail, cache));
        tracker.assert_all_dropped();
    }
}

#[test]
fn nothing_is_evicted_until_an_entry_does_not_fit() {
    let cache = RangeCache::with_budget(10_000);
    let mut tail = cache.inserter();
    (0..100).for_each(|entry| tail.put((0, entry), bytes(100)).unwrap());
    assert_eq!((cache.len(), cache.weight()), (100, 10_000));
    assert_eq!(rejection(tail.put((0, 7), bytes(5_000))), Some(Reason::Occupied));
    assert_eq!((cache.len(), cache.weight()), (100, 10_000), "a rejected insert must not evict");
    tail.put((0, 100), bytes(100)).unwrap();
    assert_eq!(cache.first(), Some((0, 1)), "a small cache evicts only what the entry needs");
}

#[test]
fn entry_larger_than_the_budget_is_rejected_and_evicts_nothing() {
    let cache = RangeCache::with_budget(100);
    cache.put((0, 0), bytes(10)).unwrap();
    let error = cache.put((0, 1), bytes(101)).unwrap_err();
    assert_eq!((error.reason, error.value.len(), cache.len()), (Reason::TooLarge, 101, 1));
    assert!(error.to_string().contains("even if the cache is empty"), "{error}");
    cache.put((0, 1), bytes(100)).unwrap();
    assert_eq!(positions(&cache), [(0, 1)]);
}

#[test]
fn zero_budget_rejects_every_entry() {
    let cache = RangeCache::with_budget(0);
    assert_eq!([0, 1].map(|len| rejection(cache.put((0, 0), bytes(len)))), [Some(Reason::TooLarge); 2]);
    assert_cache_empty(&cache);
}

#[test]
fn removal_leaves_the_other_slots_of_its_page_occupied() {
    // In descending order, all but the first entry claim their slots.
    let cache = RangeCache::with_budget(1_000);
    for entry in [2, 1, 0] {
        cache.put((0, entry), bytes(1)).unwrap();
    }

    assert!(cache.remove((0, 0)));
    assert_eq!(rejection(cache.put((0, 1), bytes(1))), Some(Reason::Occupied));
}

#[test]
fn total_weight_cannot_overflow() {
    const MAX_WEIGHT: u64 = 1 << 61;
    let cache = RangeCache::with_budget(u64::MAX).with_weigher(|weight: &u64| *weight);
    assert_eq!(rejection(cache.put((0, 0), MAX_WEIGHT + 1)), Some(Reason::TooLarge));

    let error = cache.writer(0).append(0, [MAX_WEIGHT; 9]).unwrap_err();
    assert_eq!((error.reason, error.values.len(), cache.weight()), (Reason::OverBudget, 7, MAX_WEIGHT));

    cache.put((0, 9), 1).unwrap();
    assert_eq!((cache.len(), cache.weight(), cache.budget()), (1, 1, u64::MAX));
}

#[test]
fn batch_larger_than_the_budget_retains_its_end() {
    let cache = RangeCache::with_budget(1_000);
    let batch = (0..200).map(|entry| ((0, entry), bytes(if entry == 150 { 1_001 } else { 100 }), 1));
    let rejected = cache.inserter().insert_batch(batch, at(1));
    assert_eq!(
        rejected.iter().map(|error| (error.position, error.reason)).collect::<Vec<_>>(),
        [((0, 150), Reason::TooLarge)]
    );
    assert_eq!(positions(&cache), (190..200).map(|entry| (0, entry)).collect::<Vec<_>>());
}

#[test]
fn pages_are_evicted_in_insertion_order_and_an_insert_spares_its_own_entry() {
    let cache = RangeCache::with_budget(30);
    for position in [(9, 5), (1, 1_000), (1, 0), (9, 4)] {
        cache.put(position, bytes(10)).unwrap();
    }
    assert_eq!(positions(&cache), [(1, 0), (1, 1_000), (9, 4)]);
    cache.put((0, 0), bytes(20)).unwrap();
    assert_eq!(positions(&cache), [(0, 0), (1, 0)]);
}

#[test]
fn insert_spares_its_own_entry_in_the_oldest_page() {
    let cache = RangeCache::with_budget(100);
    cache.put((0, 5), bytes(10)).unwrap();
    cache.put((1, 0), bytes(10)).unwrap();
    cache.put((0, 4), bytes(90)).unwrap();
    assert_eq!(positions(&cache), [(0, 4), (1, 0)]);
}

#[test]
fn page_of_a_slow_writer_does_not_stay_first_in_eviction_order() {
    let cache = RangeCache::with_budget(1_000);
    let mut slow = cache.inserter();
    slow.put((1, 0), bytes(10)).unwrap();
    (0..101).for_each(|entry| cache.put((2, entry), bytes(10)).unwrap());
    assert!(!cache.contains((1, 0)));
    slow.put((1, 1), bytes(10)).unwrap();
    (101..120).for_each(|entry| cache.put((2, entry), bytes(10)).unwrap());
    assert!(cache.contains((1, 1)), "older entries of the other ledger must be evicted first");
}

#[test]
fn sparse_and_weightless_entries_are_limited_by_page_memory() {
    let cache = RangeCache::with_budget(1 << 20);
    let mut tail = cache.inserter();
    (0..3_000).for_each(|page| tail.put((0, page * 64), bytes(0)).unwrap());
    let slots = cache.pages() * 64 * (size_of::<Vec<u8>>() as u64 + 24);
    assert!((3 << 20..=4 << 20).contains(&slots), "{slots} bytes of slots");
    assert_eq!(cache.first(), Some((0, (3_000 - cache.pages().cast_signed()) * 64)));
}

#[test]
fn reader_delays_only_the_drop_of_its_own_page() {
    let (cache, tracker) = (RangeCache::with_budget(100), ValueTracker::new(1_000));
    let put = |entry| cache.put((0, entry), tracker.value((0, entry), 1)).unwrap();
    put(0);
    cache.for_each_in_range((0, 0)..(0, 1), |_, _| {
        (1..1_000).for_each(put);
        assert_eq!((cache.len(), cache.retired_weight(), tracker.copies()), (100, 64, 164));
    });
    assert_eq!((cache.retired_weight(), tracker.copies()), (0, 100));
}

#[test]
fn stalled_inserter_does_not_stop_eviction() {
    for step in [
        "index.link_page",
        "page.claim_append",
        "page.publish_append",
        "trim.begin",
        "sweep.evict",
        "page.remove",
        "ranking.unlink",
    ] {
        for when in [When::Before, When::After] {
            let (cache, stop) = (RangeCache::with_budget(100), Stop::new(step, when));
            cache.put((0, 0), bytes(100)).unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| stop.run(|| cache.put((1, 0), bytes(1)).unwrap()));
                let _stopped = stop.stopped();
                for entry in 0..500 {
                    cache.put((2, entry), bytes(1)).unwrap();
                    assert!(cache.len() <= 101 && cache.contains((2, entry)), "{when:?} {step}");
                }
            });
            assert!(cache.weight() <= 100, "{when:?} {step}");
            cache.clear();
            assert_cache_empty(&cache);
        }
    }
}

#[test]
fn concurrent_inserters_are_never_rejected_and_stay_near_the_budget() {
    const BUDGET: u64 = 20_000;
    let (cache, tracker) = (RangeCache::<Value>::with_budget(BUDGET), ValueTracker::new(20_000));
    tracker.enable_yields();
    run_threads(4, |thread| {
        let (ledger, mut random) = (i64::try_from(thread).unwrap(), Random::new(thread as u64));
        let mut tail = cache.inserter();
        for entry in 0..2_000 {
            tail.put((ledger, entry), tracker.value((ledger, entry), 1 + random.below(100))).unwrap();
            assert!(cache.weight() <= BUDGET + 4 * BUDGET / 16, "{cache:?}");
            if entry % 50 == 0 {
                cache.contiguous((ledger ^ 1, entry - 20), 20);
            }
        }
    });
    assert!((BUDGET / 2..=BUDGET).contains(&cache.weight()), "{cache:?}");
    assert_eq!(tracker.copies(), cache.len());
    cache.clear();
    assert_cache_empty(&cache);
    tracker.assert_all_dropped();
}

#[test]
fn truncated_log_is_evicted_from_its_start_although_a_later_page_stayed_open() {
    for resumes in [false, true] {
        let cache = RangeCache::with_budget(20_000);
        let (mut old, mut new) = (cache.inserter(), cache.inserter());
        (0..140).for_each(|entry| old.put((0, entry), bytes(100)).unwrap());
        cache.for_each_in_range((0, 130)..=(0, 130), |_, _| {
            cache.truncate((0, 60));
            (60..128).for_each(|entry| new.put((0, entry), bytes(100)).unwrap());
        });
        let tail = if resumes { &mut old } else { &mut new };
        (128..300).for_each(|entry| tail.put((0, entry), bytes(100)).unwrap());
        assert_eq!(cache.contiguous(cache.first().unwrap(), usize::MAX).len(), cache.len());
    }
}

#[test]
fn overflow_pages_count_towards_the_page_limit() {
    let pages = |refills: bool| {
        let cache = RangeCache::with_budget(1 << 20);
        for position in (0..1_500).map(|page| (0, page * 64)) {
            cache.put(position, bytes(1)).unwrap();
            cache.for_each_in_range(position..=position, |_, _| {
                assert!(!refills || cache.remove(position) && cache.put(position, bytes(1)).is_ok());
            });
        }
        cache.pages()
    };

    // An overflow page needs no key and no nodes.
    assert!((50..=51).contains(&(100 * pages(true) / pages(false))));
}

#[test]
fn plain_put_makes_space_for_several_entries_in_a_large_cache() {
    let cache = RangeCache::with_budget(32_000);
    (0..320).for_each(|entry| cache.put((0, entry), bytes(100)).unwrap());
    assert_eq!(rejection(cache.put((0, 7), bytes(100))), Some(Reason::Occupied));
    assert_eq!((cache.len(), cache.weight()), (320, 32_000));

    cache.put((0, 320), bytes(100)).unwrap();
    assert_eq!((cache.first(), cache.weight()), (Some((0, 20)), 30_100));

    cache.clear();
    assert_cache_empty(&cache);
}

#[test]
fn trim_returns_to_its_page_if_another_thread_removed_its_victims() {
    let cache = RangeCache::with_budget(100);
    cache.put((0, 0), bytes(10)).unwrap();
    cache.put((0, 1), bytes(10)).unwrap();
    cache.put((1, 0), bytes(80)).unwrap();

    // The second insert adds to the excess, and stalls before it trims.
    let choosing = Stop::new("sweep.evict", When::Before);
    let charged = Stop::new("trim.begin", When::After);
    std::thread::scope(|scope| {
        let trimmer = scope.spawn(|| choosing.run(|| cache.put((2, 0), bytes(10)).unwrap()));
        let chosen = choosing.stopped();
        assert!(cache.remove((0, 0)));
        scope.spawn(|| charged.run(|| cache.put((3, 0), bytes(10)).unwrap()));
        let _stalled = charged.stopped();

        drop(chosen);
        trimmer.join().unwrap();
        assert_eq!(positions(&cache), [(1, 0), (2, 0), (3, 0)]);
    });
}

#[test]
fn emptied_page_that_stayed_open_follows_a_newer_page_of_its_generation() {
    for resumes in [false, true] {
        let cache = RangeCache::with_budget(1_000);
        let mut tail = cache.inserter();
        tail.put((0, 64), bytes(10)).unwrap();
        cache.truncate((0, 63));

        cache.put((0, 63), bytes(10)).unwrap();
        if resumes { tail.put((0, 64), bytes(10)) } else { cache.put((0, 64), bytes(10)) }.unwrap();
        cache.set_budget(10).unwrap();
        assert_eq!(positions(&cache), [(0, 64)]);
    }
}

#[test]
fn log_has_no_gap_after_eviction_reaches_the_current_generation() {
    // The charge of a stalled insert leaves space for 3,000 bytes, which is much less than a generation.
    let cache = RangeCache::with_budget(1 << 20);
    let stop = Stop::new("page.claim_append", When::Before);
    std::thread::scope(|scope| {
        // A run with a value that is too large charges the others before it publishes them.
        scope.spawn(|| stop.run(|| cache.writer(9).append(0, [bytes(60_000), bytes(2 << 20)]).unwrap_err()));
        let _stalled = stop.stopped();
        cache.set_budget(cache.weight() + 3_000).unwrap();

        for position in [(0, 62), (1, 0), (1, 1)] {
            cache.put(position, bytes(1_000)).unwrap();
        }

        // The sweep spares this entry, and moves on to the other log.
        cache.put((0, 63), bytes(2_000)).unwrap();
        (64..66).for_each(|entry| cache.put((0, entry), bytes(1_000)).unwrap());
        assert_eq!(positions(&cache), [(0, 64), (0, 65)]);
    });
}

#[test]
fn refused_duplicate_does_not_hide_the_weight_of_cached_entries() {
    let cache = RangeCache::<Vec<u8>>::with_budget(1_000);
    cache.put((0, 0), vec![0; 100]).unwrap();

    let stop = Stop::new("trim.begin", When::Before);
    std::thread::scope(|scope| {
        let duplicate = scope.spawn(|| stop.run(|| cache.put((0, 0), vec![1; 500]).is_err()));
        let stopped = stop.stopped();
        assert_eq!(cache.weight(), 100);

        drop(stopped);
        assert!(duplicate.join().unwrap());
    });
    assert_eq!(cache.weight(), 100);
}
