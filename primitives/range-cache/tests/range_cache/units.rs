//! Budgets in other units than bytes, against which the cache's own memory does not count.

use folio_range_cache::{EvictionOptions, EvictionQueue, RangeCache, Reason, Weigh};

use crate::common::rejection;

const ENTRIES: u64 = 10_000;

fn queue<V>(budget: u64) -> EvictionQueue<V> {
    EvictionQueue::new(EvictionOptions { budget, ..EvictionOptions::default() })
}

/// A value whose own weight counts entries.
struct Counted;

impl Weigh for Counted {
    fn weight(&self) -> u64 {
        1
    }
}

#[test]
fn budget_in_entries_holds_that_many_in_any_number_of_logs() {
    for logs in [1, 2_000, 10_000] {
        let positions = || (0..ENTRIES.cast_signed()).map(|number| (number % logs, number / logs));

        for cache in [RangeCache::with_budget(ENTRIES), RangeCache::new(&queue(ENTRIES))] {
            let cache = cache.with_weigher(|_: &String| 1);
            positions().for_each(|position| cache.put(position, String::new()).unwrap());
            assert_eq!((cache.len() as u64, cache.weight()), (ENTRIES, ENTRIES), "{logs} logs");
        }

        let queue = queue(ENTRIES);
        let cache = RangeCache::new(&queue);
        positions().for_each(|position| cache.put(position, Counted).unwrap());
        assert_eq!(queue.charged_weight(), ENTRIES);
    }
}

#[test]
fn full_cache_in_entries_stays_within_one_eviction_of_its_budget() {
    let cache = RangeCache::with_budget(ENTRIES);
    for number in 0..50_000 {
        cache.put((number % 5_000, number / 5_000), Counted).unwrap();
        assert!(number < 10_000 || (ENTRIES - 128..=ENTRIES).contains(&cache.weight()), "{cache:?}");
    }
}

#[test]
fn closure_that_is_declared_to_count_bytes_pays_for_sparse_pages() {
    let entries = |cache: RangeCache<u8>| {
        let cache = cache.with_weigher(|_: &u8| 1);
        (0..5_000).for_each(|log| _ = cache.put((log, 0), 0));
        cache.len()
    };

    assert_eq!(entries(RangeCache::with_budget(ENTRIES)), 5_000);
    assert!(entries(RangeCache::with_budget(ENTRIES).in_bytes()) < 1_500);
    assert!(entries(RangeCache::new(&queue(ENTRIES).in_bytes())) < 1_500);
}

#[test]
fn entries_without_weight_do_not_fill_the_memory() {
    let cache = RangeCache::with_budget(3_000).with_weigher(|_: &u8| 0);
    (0..5_000).for_each(|log| cache.put((log, 0), 0).unwrap());
    assert_eq!((cache.len(), cache.last()), (3_000, Some((4_999, 0))));

    let cache = RangeCache::new(&queue(3_000)).with_weigher(|_: &u8| 0);
    let refusal = (0..5_000).find_map(|log| rejection(cache.put((log, 0), 0)));
    assert_eq!((refusal, cache.len()), (Some(Reason::OverBudget), 3_751));
}

#[test]
fn pages_of_dropped_writers_count_against_a_budget_in_bytes_at_once() {
    let cache = RangeCache::with_budget(1 << 20);
    let mut writers: Vec<_> = (0..5_000).map(|log| cache.writer(log)).collect();
    for writer in &mut writers {
        writer.append(0, [vec![0_u8; 10]]).unwrap();
    }
    assert_eq!(cache.pages(), 5_000);

    // A page and its nodes take over 4 KiB, and the budget with its allowance is 5 MiB.
    drop(writers);
    assert!((1..1_280).contains(&cache.pages()), "{} pages", cache.pages());
}
