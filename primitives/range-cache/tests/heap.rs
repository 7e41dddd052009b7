//! Checks that the heap stays within a budget in bytes and its allowance, for several mixes of logs.
//!
//! The allocator counts all threads, so this binary has one test.
#![cfg(not(any(loom, shuttle)))]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use folio_range_cache::{EvictionOptions, EvictionQueue, Instant, RangeCache};
use folio_sync::test_util::alloc::{Counting, Counts};

#[global_allocator]
static ALLOCATOR: Counting = Counting::system();

const MIB: u64 = 1 << 20;

/// The 4 MiB that every budget allows, and 1 MiB for the handles and the unused nodes.
const ALLOWANCE: u64 = 5 * MIB;

type Cache = RangeCache<Vec<u8>>;

/// Returns a cache whose queue is brought back to `budget` after each insert.
fn queued(budget: u64) -> Cache {
    let options = EvictionOptions { budget, ..EvictionOptions::default() };
    RangeCache::new(&EvictionQueue::with_pressure(options, move |queue| {
        if let excess @ 1.. = queue.charged_weight().saturating_sub(budget) {
            queue.evict_weight(excess, Instant::ORIGIN).unwrap();
        }
    }))
}

/// Asserts that the heap is within the limit throughout `steps` calls of `step`, and that the load fills it.
fn check(name: &str, budget: u64, steps: i64, step: impl Fn(&Cache, i64)) {
    for create in [Cache::with_budget, queued] {
        let before = Counts::now().live_bytes();
        let cache = create(budget);

        let mut peak = 0;
        for number in 0..steps {
            step(&cache, number);
            if number % 100 == 0 {
                peak = peak.max((Counts::now().live_bytes() - before).unsigned_abs());
            }
        }
        assert!((budget..=budget + ALLOWANCE).contains(&peak), "{name}: {peak} bytes for {budget}");
    }
}

#[test]
fn heap_stays_within_the_budget_and_its_allowance() {
    check("unused capacity", MIB, 20_000, |cache, entry| {
        let mut message = Vec::with_capacity(8 << 10);
        message.resize(100, 0);
        cache.put((0, entry), message).unwrap();
    });

    // The other logs create a page for each entry, so each key of the stuck log is alone in a page of keys.
    check("a stuck log beside two that are consumed", 8 * MIB, 3_000, |cache, page| {
        cache.put((0, page * 64), vec![0; 10]).unwrap();
        for entry in page * 32..(page + 1) * 32 {
            for log in [1, 2] {
                cache.put((log, entry), vec![0; 10]).unwrap();
                cache.remove((log, entry));
            }
        }
    });

    check("logs of one entry", 8 * MIB, 10_000, |cache, log| cache.put((log, 0), vec![0; 10]).unwrap());
    check("tiny entries", 8 * MIB, 400_000, |cache, entry| cache.put((0, entry), vec![0; 1]).unwrap());
}
