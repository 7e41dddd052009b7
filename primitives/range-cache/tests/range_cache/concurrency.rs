//! Concurrent writers, readers, removals and eviction. Each test accounts for every value.

use std::ops::RangeBounds;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use crate::common::{
    FAR_FUTURE, Fixture, Value, at, options, rejection, repeat_until, run_threads, wait_until,
};
use folio_range_cache::{EvictError, Position, Reason};
use folio_test_support::Random;

/// Counts the running writers, so that other threads stop when all have finished or panicked.
struct Writers {
    left: AtomicU64,
}

impl Writers {
    fn new(count: u64) -> Self {
        Self { left: AtomicU64::new(count) }
    }

    fn are_running(&self) -> bool {
        // Relaxed: this only signals when to stop, and results are read after the threads are joined.
        self.left.load(Ordering::Relaxed) > 0
    }

    fn work<R>(&self, work: impl FnOnce() -> R) -> R {
        struct Done<'a>(&'a Writers);
        impl Drop for Done<'_> {
            fn drop(&mut self) {
                self.0.left.fetch_sub(1, Ordering::Relaxed);
            }
        }
        let _done = Done(self);
        work()
    }
}

/// Reads a range by cloning or visiting, and returns the number of entries. Asserts that they are in order,
/// within the range and at their own positions.
fn read_in_order(fixture: &Fixture, range: impl RangeBounds<Position> + Clone, owned: bool) -> u64 {
    let (mut last, mut count, bounds) = (None, 0, range.clone());
    let mut check = |position: Position, value: &Value| {
        assert_eq!(value.position, position, "value found at the wrong position");
        assert!(value.copies() > 0, "value was already dropped");
        assert!(last < Some(position) && bounds.contains(&position), "{position:?} after {last:?}");
        last = Some(position);
        count += 1;
    };
    if owned {
        fixture.cache.range(range).iter().for_each(|(position, value)| check(*position, value));
    } else {
        fixture.cache.for_each_in_range(range, check);
    }
    count
}

/// Evicts by weight, and returns the number of evicted entries. Returns 0 if another thread is evicting.
fn evict(fixture: &Fixture, weight: u64, now: u64) -> u64 {
    match fixture.queue.evict_weight(weight, at(now)) {
        Ok(evicted) => evicted.entries,
        Err(EvictError::Busy) => 0,
        Err(error) => panic!("{error}"),
    }
}

/// Asserts that only cached values are alive, with one copy each, and that clearing the cache leaves nothing.
fn assert_no_leaks(fixture: Fixture) {
    let cached = fixture.cache.len();
    assert_eq!(fixture.tracker.with_copies(1), cached, "each cached value has one copy");
    assert_eq!(fixture.tracker.copies(), cached, "nothing else is alive");
    assert_eq!(fixture.cache.weight(), fixture.queue.charged_weight());
    fixture.clear_and_check();
}

#[test]
fn concurrent_clears_terminate_and_remove_each_entry_once() {
    const PUTS: i64 = 200_000;
    let fixture = Fixture::with(options(0, false), 200_000);
    let (writers, accepted) = (Writers::new(1), AtomicU64::new(0));
    run_threads(9, |thread| {
        if thread == 0 {
            writers.work(|| {
                let mut inserter = fixture.cache.inserter();
                for entry in 0..PUTS {
                    let value = fixture.value((1, entry), 1);
                    // No other thread inserts here, so the insert cannot be rejected.
                    assert_eq!(
                        rejection(inserter.insert((1, entry), value, 0, at(1))),
                        None,
                        "entry {entry}"
                    );
                }
            });
        }
        while writers.are_running() {
            accepted.fetch_add(fixture.cache.clear().entries, Ordering::Relaxed);
        }
    });
    let left = fixture.cache.clear().entries;
    assert_eq!(accepted.load(Ordering::Relaxed) + left, PUTS.cast_unsigned());
    fixture.assert_empty();
}

#[test]
fn concurrent_inserts_reads_removals_and_eviction_lose_no_entry() {
    const INSERTS: i64 = 200_000;
    let fixture = Fixture::with(options(0, false), 200_000);
    let (writers, newest) = (Writers::new(1), AtomicI64::new(0));
    let (read, removed_count) = (AtomicU64::new(0), AtomicU64::new(0));
    run_threads(7, |thread| {
        let mut random = Random::new(thread as u64);
        // Relaxed: the position is only a hint.
        let mut random_start =
            |len: i64| random.below(newest.load(Ordering::Relaxed).max(1)).min(INSERTS - len);
        match thread {
            0 => writers.work(|| {
                let mut inserter = fixture.cache.inserter();
                for entry in 0..INSERTS {
                    let value = fixture.value((1, entry), 1);
                    let now = at(entry.cast_unsigned());
                    assert_eq!(rejection(inserter.insert((1, entry), value, 0, now)), None, "entry {entry}");
                    newest.store(entry, Ordering::Relaxed);

                    // Without this wait, a starved evictor leaves so many pages that they count against the budget.
                    if entry % 1_000 == 0 {
                        wait_until("eviction catches up", || fixture.cache.len() <= 10_000);
                    }
                }
            }),
            1 => {
                while writers.are_running() {
                    let first = random_start(200);
                    let removed = fixture.cache.remove_range((1, first)..(1, first + 200));
                    removed_count.fetch_add(removed.entries, Ordering::Relaxed);
                }
            }
            2 => {
                while writers.are_running() {
                    if fixture.cache.len() > 2_000 {
                        removed_count
                            .fetch_add(evict(&fixture, 500, INSERTS.cast_unsigned()), Ordering::Relaxed);
                    }
                    std::thread::yield_now();
                }
            }
            reader => {
                while writers.are_running() {
                    let first = random_start(150);
                    let found = read_in_order(&fixture, (1, first)..(1, first + 150), reader % 2 == 0);
                    read.fetch_add(found, Ordering::Relaxed);
                }
            }
        }
    });
    assert!(read.load(Ordering::Relaxed) > 0, "the readers found no entries");
    assert_eq!(removed_count.load(Ordering::Relaxed) + fixture.cache.len() as u64, INSERTS.cast_unsigned());
    assert_no_leaks(fixture);
}

/// The catch-up writers insert runs of 1 to 100 entries into another ledger.
#[test]
fn tail_writer_is_unaffected_by_two_catch_up_writers() {
    const TAIL: i64 = 100_000;
    const KEPT: i64 = 1_000;
    const IDS: i64 = 5_000;
    /// The max number of runs per catch-up writer.
    const RUNS: usize = 20_000;
    let fixture = Fixture::with(options(0, false), 100_000 + 2 * RUNS * 100);
    let writers = Writers::new(1);
    let [accepted, rejected, removed_count] = [const { AtomicU64::new(0) }; 3];
    run_threads(3, |thread| {
        if thread == 0 {
            return writers.work(|| {
                let mut inserter = fixture.cache.inserter();
                for entry in 0..TAIL {
                    let value = fixture.value((2, entry), 1);
                    assert_eq!(
                        rejection(inserter.insert((2, entry), value, 0, at(1))),
                        None,
                        "entry {entry}"
                    );
                    if entry % 100 == 99 {
                        let removed = fixture.cache.remove_range((2, 0)..(2, entry + 1 - KEPT));
                        assert!(
                            removed.entries == if entry < KEPT { 0 } else { 100 },
                            "{removed:?} at {entry}"
                        );
                        fixture.queue.evict_before(at(0), at(1)).unwrap();
                    }
                }
            });
        }
        let mut random = Random::new(thread as u64);
        for _ in (0..RUNS).take_while(|_| writers.are_running()) {
            let first = random.below(IDS);
            let run = first..(first + 1 + random.below(100)).min(IDS);
            let mut inserter = fixture.cache.inserter();
            let values = run.clone().map(|entry| ((1, entry), fixture.value((1, entry), 1), 0));
            let refused = if random.below(2) == 0 {
                inserter.insert_batch(values, at(1))
            } else {
                values
                    .filter_map(|(position, value, _)| inserter.insert(position, value, 0, at(1)).err())
                    .collect()
            };
            drop(inserter);
            for refusal in &refused {
                assert_eq!(refusal.position, refusal.value.position);
                assert!(matches!(refusal.reason, Reason::Occupied | Reason::Busy), "{:?}", refusal.reason);
            }
            rejected.fetch_add(refused.len() as u64, Ordering::Relaxed);
            accepted.fetch_add(run.clone().count() as u64 - refused.len() as u64, Ordering::Relaxed);
            let range = (1, run.start)..(1, run.end);
            if random.below(4) == 0 {
                read_in_order(&fixture, range, true);
            } else {
                removed_count.fetch_add(fixture.cache.remove_range(range).entries, Ordering::Relaxed);
            }
        }
    });
    assert_eq!(fixture.positions((2, 0)..).len(), usize::try_from(KEPT).unwrap());
    let [accepted, rejected, removed_count] = [accepted, rejected, removed_count].map(AtomicU64::into_inner);
    assert!(accepted > 0 && rejected > 0, "{accepted} accepted, {rejected} rejected");
    assert_eq!(removed_count + (fixture.cache.len() as u64 - KEPT.cast_unsigned()), accepted);
    assert_no_leaks(fixture);
}

#[test]
fn racing_removals_of_every_kind_remove_each_entry_once() {
    const ROUNDS: i64 = 200;
    let fixture = Fixture::with(options(1, true), 2 * 200 * 100);
    let writers = Writers::new(2);
    let [accepted, removed_count] = [const { AtomicU64::new(0) }; 2];
    run_threads(7, |thread| {
        let mut random = Random::new(thread as u64);
        if thread < 2 {
            return writers.work(|| {
                for round in 0..ROUNDS {
                    let mut inserter = fixture.cache.inserter();
                    let ledger = 1 + random.below(3);
                    let first = random.below(500_i64);
                    let batch = (first..first + 100).map(|entry| {
                        let expected = u32::from(random.below(4) == 0);
                        ((ledger, entry), fixture.value((ledger, entry), 3), expected)
                    });
                    let refused = inserter.insert_batch(batch, at(round.cast_unsigned()));
                    accepted.fetch_add(100 - refused.len() as u64, Ordering::Relaxed);
                    drop(fixture.cache.get((ledger, first)));
                }
                wait_until("an entry is removed", || removed_count.load(Ordering::Relaxed) > 0);
            });
        }
        while writers.are_running() {
            let ledger = 1 + random.below(3);
            let first = random.below(600);
            let entries = match thread {
                2 => fixture.cache.remove_range((ledger, first)..(ledger, first + 100)).entries,
                3 => fixture.cache.remove_ledger(ledger).entries,
                4 => fixture.cache.clear().entries,
                5 => evict(&fixture, 100, 500),
                _ => fixture
                    .queue
                    .evict_before(at(random.below(200)), at(100))
                    .map_or(0, |evicted| evicted.entries),
            };
            removed_count.fetch_add(entries, Ordering::Relaxed);
            for _ in 0..random.below(8) {
                std::thread::yield_now();
            }
        }
    });
    let [accepted, removed_count] = [accepted, removed_count].map(AtomicU64::into_inner);
    assert!(accepted > 0 && removed_count > 0, "{accepted} accepted, {removed_count} removed");
    assert_eq!(
        removed_count + fixture.cache.len() as u64,
        accepted,
        "each inserted entry is either cached or removed once"
    );
    assert_no_leaks(fixture);
}

#[test]
fn writers_racing_for_the_same_positions_lose_no_entry() {
    const ROUNDS: i64 = 300;
    let fixture = Fixture::with(options(0, false), 3 * 300 * 80);
    let [accepted, removed_count] = [const { AtomicU64::new(0) }; 2];
    run_threads(3, |thread| {
        let mut random = Random::new(thread as u64);
        for _ in 0..ROUNDS {
            let first = random.below(64_i64);
            let batch = (first..first + 80).map(|entry| ((1, entry), fixture.value((1, entry), 2), 0));
            let refused = fixture.cache.inserter().insert_batch(batch, at(1)).len();
            accepted.fetch_add(80 - refused as u64, Ordering::Relaxed);
            let range = (1, first)..(1, first + random.below(90));
            removed_count.fetch_add(fixture.cache.remove_range(range).entries, Ordering::Relaxed);
        }
    });
    let [accepted, removed_count] = [accepted, removed_count].map(AtomicU64::into_inner);
    assert_eq!(removed_count + fixture.cache.len() as u64, accepted);
    assert_no_leaks(fixture);
}

#[test]
fn lookup_racing_slot_reuse_returns_the_right_value_or_misses() {
    const ROUNDS: i64 = 10_000;
    let [hits, misses] = [const { AtomicU64::new(0) }; 2];
    let run = || {
        let fixture = Fixture::with(options(0, false), 10_000);
        fixture.tracker.enable_yields();
        let writers = Writers::new(1);
        run_threads(3, |thread| {
            if thread == 0 {
                return writers.work(|| {
                    let mut inserter = fixture.cache.inserter();
                    for round in 0..ROUNDS {
                        // All three positions are in one page.
                        let position = (1, round % 3);
                        drop(inserter.insert(position, fixture.value(position, 1), 0, at(1)));
                        fixture.cache.remove_range((1, (round + 1) % 3)..=(1, (round + 1) % 3));
                    }
                });
            }
            let mut random = Random::new(thread as u64);
            while writers.are_running() {
                let position = (1, random.below(3));
                match fixture.cache.get(position) {
                    Some(value) => {
                        assert_eq!(value.position, position);
                        assert!(value.copies() > 0);
                        hits.fetch_add(1, Ordering::Relaxed);
                    }
                    None => _ = misses.fetch_add(1, Ordering::Relaxed),
                }
            }
        });
        assert_no_leaks(fixture);
    };
    let seen = |count: &AtomicU64| count.load(Ordering::Relaxed) > 100;
    repeat_until("both hits and misses", run, || seen(&hits) && seen(&misses));
}

#[test]
fn caches_can_be_created_and_dropped_during_eviction() {
    const ROUNDS: usize = 100;
    let fixture = Fixture::with(options(0, false), 2 * 100 * 300);
    let writers = Writers::new(2);
    run_threads(3, |thread| {
        if thread == 2 {
            while writers.are_running() {
                fixture.queue.evict_before(FAR_FUTURE, at(5)).unwrap();
                fixture.queue.evict_weight(100, at(5)).unwrap();
            }
            return;
        }
        writers.work(|| {
            for round in 0..ROUNDS {
                let cache = folio_range_cache::RangeCache::new(&fixture.queue);
                let mut inserter = cache.inserter();
                for entry in 0..300 {
                    let value = fixture.value((1, entry), 1);
                    assert_eq!(rejection(inserter.insert((1, entry), value, 0, at(1))), None);
                }
                // Alternate between dropping the inserter last and dropping the handle last.
                if round % 2 == 0 {
                    drop(cache);
                }
            }
        });
    });
    assert_no_leaks(fixture);
}
