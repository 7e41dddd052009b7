//! Counts allocations to check that memory stays bounded under millions of inserts and removals with
//! concurrent readers.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "these tests are not model-checked, and a failed unwrap fails the test"
)]

#[cfg(not(any(loom, shuttle)))]
mod common;

#[cfg(any(loom, shuttle))]
fn main() {}

#[cfg(not(any(loom, shuttle)))]
fn main() {
    count::allocator_counts_allocations();
    count::inserts_allocate_only_pages();
    count::reading_and_removing_allocate_nothing();
    count::overlapping_readers_retain_at_most_one_page();
    count::memory_stays_bounded_under_churn();
    println!("stress: ok");
}

#[cfg(not(any(loom, shuttle)))]
mod count {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use folio_range_cache::{EvictionQueue, RangeCache, Weigh};
    use folio_sync::Arc;
    use folio_sync::test_util::alloc::{Counting, Counts};
    use folio_sync::time::Instant;
    use folio_test_support::Random;

    use super::common::{assert_cache_empty, assert_drains, at, options, rejection, run_threads, wait_until};

    #[global_allocator]
    static ALLOCATOR: Counting = Counting::system();

    /// The number of inserts in the long run of an optimized build.
    const INSERTS: i64 = 10_000_000;

    /// The number of inserts in an unoptimized build, which is about five times slower. This includes the
    /// `AddressSanitizer` build.
    const DEBUG_INSERTS: i64 = INSERTS / 5;

    /// The number of inserts under `ThreadSanitizer`, which is about 100 times slower but needs only one
    /// occurrence to detect a race.
    const TSAN_INSERTS: i64 = INSERTS / 50;

    /// Detects an unoptimized build by its directory, because the `ci` profile also enables debug assertions.
    fn inserts() -> i64 {
        let built = std::env::current_exe().unwrap();
        let debug = built.components().any(|folder| folder.as_os_str() == "debug");
        match (cfg!(tsan), debug) {
            (true, _) => TSAN_INSERTS,
            (false, true) => DEBUG_INSERTS,
            (false, false) => INSERTS,
        }
    }

    /// The bytes that may stay allocated besides the index and the queue's keys, such as per-thread state.
    const SLACK: i64 = 64 << 10;

    /// The max bytes per queue key: one slot in the inbox and one in the queue, doubled for spare capacity.
    const KEY_BYTES: i64 = 2 * (56 + 48);

    /// A payload that does not allocate, and optionally counts its live instances.
    struct Item {
        entry: i64,
        alive: Option<Arc<AtomicU64>>,
    }

    impl Item {
        fn new(entry: i64) -> Self {
            Self { entry, alive: None }
        }
    }

    impl Clone for Item {
        fn clone(&self) -> Self {
            Self::new(self.entry)
        }
    }

    impl Weigh for Item {
        fn weight(&self) -> u64 {
            1
        }
    }

    impl Drop for Item {
        fn drop(&mut self) {
            if let Some(alive) = &self.alive {
                alive.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    fn cache() -> (EvictionQueue<Item>, RangeCache<Item>) {
        let queue = EvictionQueue::new(options(0, false));
        let cache = RangeCache::new(&queue);
        (queue, cache)
    }

    /// Appends entries to ledger 2. After every 100, trims it to `kept` entries and runs an eviction pass.
    fn tail_and_trim(
        queue: &EvictionQueue<Item>,
        cache: &RangeCache<Item>,
        inserts: std::ops::Range<i64>,
        kept: i64,
    ) {
        let mut inserter = cache.inserter();
        for entry in inserts {
            assert_eq!(rejection(inserter.insert((2, entry), Item::new(entry), 0, at(1))), None);
            if entry % 100 == 99 {
                cache.remove_range((2, 0)..(2, entry + 1 - kept));
                queue.evict_before(Instant::ORIGIN, at(1)).unwrap();
            }
        }
    }

    pub(super) fn allocator_counts_allocations() {
        let before = Counts::now();
        drop(std::hint::black_box(Box::new(7_u64)));
        assert_eq!((Counts::now() - before).allocations, 1, "the allocator must count this allocation");
    }

    pub(super) fn inserts_allocate_only_pages() {
        const EACH: i64 = 100_000;
        for kept in [1, 10, 63, 1_000, 20_000] {
            let (queue, cache) = cache();
            tail_and_trim(&queue, &cache, 0..EACH, kept);
            let before = Counts::now();
            tail_and_trim(&queue, &cache, EACH..2 * EACH, kept);
            let during = Counts::now() - before;
            // At most 0.05 allocations per insert.
            assert!(during.allocations * 20 <= EACH.cast_unsigned(), "with {kept} kept: {during:?}");
            assert!(during.live_bytes() <= SLACK, "{during:?}");
        }
        // The same limit applies to batches.
        let (queue, cache) = cache();
        let mut inserter = cache.inserter();
        let before = Counts::now();
        for first in (0..EACH).step_by(50) {
            let batch = (first..first + 50).map(|entry| ((2, entry), Item::new(entry), 0));
            assert!(inserter.insert_batch(batch, at(1)).is_empty());
            cache.remove_range((2, 0)..(2, first));
        }
        let during = Counts::now() - before;
        assert!(during.allocations * 20 <= EACH.cast_unsigned(), "{during:?}");
        drop(queue);
    }

    pub(super) fn reading_and_removing_allocate_nothing() {
        let (queue, cache) = cache();
        tail_and_trim(&queue, &cache, 0..1_000, 1_000);
        let before = Counts::now();
        let mut sum = 0;
        for _ in 0..10 {
            cache.for_each_in_range((2, 0)..(2, 1_000), |_, item| sum += item.entry);
            (0..1_000).for_each(|entry| sum += cache.get((2, entry)).unwrap().entry);
            assert!(cache.mark_read((2, 7)) && cache.contains((2, 7)));
            assert_eq!((cache.len(), cache.expected_reads((2, 7)).is_some()), (1_000, true));
        }
        assert_eq!(sum, 2 * 10 * 999 * 500);
        assert_eq!(cache.remove_range((2, 900)..(2, 1_000)).entries, 100);
        let during = Counts::now() - before;
        assert_eq!(during.allocations, 0, "{during:?}");
        assert_eq!(queue.evict_weight(300, at(2)).unwrap().entries, 300);
        let during = Counts::now() - before;
        assert!(during.allocations <= 4, "only storage for the keys of 16 pages: {during:?}");
        assert_eq!(cache.clear().entries, 600);
        assert_eq!((Counts::now() - before).allocations, during.allocations);
        assert!((Counts::now() - before).frees >= 15, "the pages are freed");
    }

    /// Two readers keep the page pinned continuously: each leaves only after the other has entered.
    pub(super) fn overlapping_readers_retain_at_most_one_page() {
        const ROUNDS: u64 = 100_000;
        let (queue, cache) = cache();
        let item = |alive: &Arc<AtomicU64>| {
            alive.fetch_add(1, Ordering::Relaxed);
            Item { entry: 0, alive: Some(Arc::clone(alive)) }
        };
        let (alive, entered, stop) = (Arc::new(AtomicU64::new(0)), AtomicU64::new(0), AtomicBool::new(false));
        cache.insert((1, 63), item(&alive), 0, at(1)).unwrap();
        let [accepted, peak] = [const { AtomicU64::new(0) }; 2];
        run_threads(3, |thread| {
            if thread > 0 {
                while !stop.load(Ordering::Acquire) {
                    cache.for_each_in_range((1, 63)..=(1, 63), |_, _| {
                        let mine = entered.fetch_add(1, Ordering::AcqRel) + 1;
                        wait_until("the other reader has entered", || {
                            entered.load(Ordering::Acquire) > mine || stop.load(Ordering::Acquire)
                        });
                    });
                }
                return;
            }
            let mut inserter = cache.inserter();
            wait_until("the readers alternate", || entered.load(Ordering::Acquire) > 2);
            let mut random = Random::new(1);
            for _ in 0..ROUNDS {
                let entry = random.below(63);
                if inserter.insert((1, entry), item(&alive), 0, at(1)).is_ok() {
                    accepted.fetch_add(1, Ordering::Relaxed);
                }
                cache.remove_range((1, entry)..=(1, entry));
                let now = alive.load(Ordering::Relaxed).max(cache.retired_weight());
                assert!(peak.fetch_max(now, Ordering::Relaxed).max(now) <= 64, "{now} values are alive");
            }
            stop.store(true, Ordering::Release);
        });
        assert_eq!(
            (accepted.into_inner(), peak.into_inner()),
            (ROUNDS, 64),
            "every insert must succeed, and only the first value of each slot is retained"
        );
        assert_eq!((cache.retired_weight(), cache.len()), (0, 1));
        cache.clear();
        assert_eq!(alive.load(Ordering::Relaxed), 0);
        assert_cache_empty(&cache);
        assert_drains(&queue);
    }

    /// Runs a tail writer, a catch-up writer and two range readers concurrently.
    pub(super) fn memory_stays_bounded_under_churn() {
        let start = Counts::now();
        let (queue, cache) = cache();
        // The peak number of keys in the queue.
        let peak_keys = AtomicU64::new(0);
        let run = |inserts: std::ops::Range<i64>| {
            let busy = AtomicBool::new(true);
            let (tail, read) = (AtomicU64::new(0), AtomicU64::new(0));
            run_threads(4, |thread| match thread {
                0 => {
                    for first in inserts.clone().step_by(1_000) {
                        tail_and_trim(&queue, &cache, first..first + 1_000, 500);
                        tail.store(first.cast_unsigned(), Ordering::Relaxed);
                    }
                    wait_until("the readers have found entries", || read.load(Ordering::Relaxed) > 0);
                    busy.store(false, Ordering::Relaxed);
                }
                1 => {
                    let mut random = Random::new(thread as u64);
                    while busy.load(Ordering::Relaxed) {
                        let first = random.below(50_000_i64);
                        let batch = (first..first + 100).map(|entry| ((1, entry), Item::new(entry), 0));
                        assert!(cache.inserter().insert_batch(batch, at(1)).len() <= 100);
                        cache.remove_range((1, first)..(1, first + 100));
                        peak_keys.fetch_max(queue.keys() as u64, Ordering::Relaxed);
                    }
                }
                _ => {
                    let mut random = Random::new(thread as u64);
                    while busy.load(Ordering::Relaxed) {
                        let end = (tail.load(Ordering::Relaxed) + 1_000).cast_signed();
                        let mut seen = 0;
                        let visit = |position: (i64, i64), item: &Item| {
                            assert_eq!(position.1, item.entry);
                            seen += 1;
                        };
                        if random.below(2) == 0 {
                            cache.for_each_in_range((2, end - 1_500)..(2, end), visit);
                        } else {
                            let first = random.below(50_000_i64);
                            cache.for_each_in_range((1, first)..(1, first + 150), visit);
                        }
                        read.fetch_add(seen, Ordering::Relaxed);
                    }
                }
            });
            cache.clear();
            assert_cache_empty(&cache);
            assert_drains(&queue);
        };
        run(0..100_000);
        let kept = || {
            let keys = peak_keys.load(Ordering::Relaxed).cast_signed();
            i64::try_from(cache.index_bytes()).unwrap() + keys * KEY_BYTES + SLACK
        };
        let warm = Counts::now() - start;
        assert!(warm.live_bytes() <= kept(), "{warm:?} of {}", kept());
        run(0..inserts());
        let end = Counts::now() - start;
        assert!(end.live_bytes() <= kept(), "{end:?} of {}", kept());
        assert!(cache.index_bytes() <= 64 << 10, "{} of nodes", cache.index_bytes());
        drop((queue, cache));
        let left = (Counts::now() - start).live_bytes();
        // Under ThreadSanitizer, `Arc` leaks its counters.
        assert!(left == 0 || cfg!(tsan) && left < SLACK, "{left} bytes are left");
        println!("{} inserts and removals at the tail: memory stayed bounded", inserts());
    }
}
