//! The eviction order of a cache that evicts by itself and holds many logs.

use folio_range_cache::RangeCache;
use folio_sync::Arc;
use folio_test_support::Random;

const LOGS: i64 = 200;

/// The number of entries per log that fit in the budget, which is a quarter of a page.
const ENTRIES_PER_LOG: i64 = 16;

const ENTRY_BYTES: usize = 1024;

fn cache() -> RangeCache<Arc<Vec<u8>>> {
    RangeCache::with_budget((LOGS * ENTRIES_PER_LOG).cast_unsigned() * ENTRY_BYTES as u64)
}

/// Appends to all logs in turn through `put`, and asserts that each retains its newest entries without gaps.
fn assert_tails_stay_cached(cache: &RangeCache<Arc<Vec<u8>>>, mut put: impl FnMut((i64, i64), Arc<Vec<u8>>)) {
    let payload = Arc::new(vec![0; ENTRY_BYTES]);
    for entry in 0..80 {
        for log in 0..LOGS {
            put((log, entry), Arc::clone(&payload));
            let behind = (entry - 5).max(0);
            assert!(cache.contains((log, behind)), "log {log} lost entry {behind} at entry {entry}");
        }

        for log in (entry % 10..LOGS).step_by(10) {
            let cached = cache.range((log, 0)..=(log, entry));
            let ((_, first), _) = cached[0];
            assert_eq!(cached.len() as u64, (first.abs_diff(entry) + 1), "log {log} has a gap");
        }
    }
}

#[test]
fn one_page_too_many_evicts_only_the_oldest_page() {
    let payload = Arc::new(vec![0_u8; 128]);

    // A cache with one entry in each log shows how many pages fit.
    let probe = RangeCache::with_budget(4 << 20);
    let evicts = |log: &i64| probe.put((*log, 0), Arc::clone(&payload)).is_ok() && !probe.contains((0, 0));
    let logs = (0..5_000).find(evicts).unwrap();

    // Three quarters of the budget are two generations, and every page has entries of both.
    let cache = RangeCache::with_budget(4 << 20);
    let entries_per_log = (3 << 20) / 128 / logs;
    for entry in 0..entries_per_log {
        (0..logs).for_each(|log| cache.put((log, entry), Arc::clone(&payload)).unwrap());
    }

    cache.put((logs, 0), payload).unwrap();
    assert_eq!(i64::try_from(cache.len()).unwrap(), (logs - 1) * entries_per_log + 1);
    assert_eq!(cache.first(), Some((1, 0)));
}

#[test]
fn inserters_of_many_logs_retain_the_newest_entries_of_each() {
    let cache = cache();
    let mut tails: Vec<_> = (0..LOGS).map(|_| cache.inserter()).collect();
    assert_tails_stay_cached(&cache, |position, value| {
        tails[usize::try_from(position.0).unwrap()].put(position, value).unwrap();
    });
}

#[test]
fn plain_puts_to_many_logs_retain_the_newest_entries_of_each() {
    let cache = cache();
    assert_tails_stay_cached(&cache, |position, value| cache.put(position, value).unwrap());
}

#[test]
fn short_lived_inserters_of_many_logs_retain_the_newest_entries_of_each() {
    let cache = cache();
    let payload = Arc::new(vec![0; ENTRY_BYTES]);
    for start in (0..40).step_by(4) {
        for log in 0..LOGS {
            // Only the first insert trims, and it adds almost no weight.
            let mut inserter = cache.inserter();
            inserter.put((log, start), Arc::new(vec![0; 1])).unwrap();
            (start + 1..start + 4)
                .for_each(|entry| inserter.put((log, entry), Arc::clone(&payload)).unwrap());
            assert!(cache.contains((log, (start - 1).max(0))), "log {log} lost its tail at entry {start}");
        }
    }
}

#[test]
fn logs_have_no_gaps_through_truncations_and_resizes() {
    for seed in 0..4 {
        let mut random = Random::new(seed);
        let cache = RangeCache::with_budget(1_000).with_weigher(|weight: &u64| *weight);
        let mut tails: Vec<_> = (0..3).map(|_| (cache.inserter(), 60)).collect();

        for _ in 0..1_000 {
            let log = random.below(3_i64);
            let (inserter, next) = &mut tails[usize::try_from(log).unwrap()];
            let max_weight = if random.below(20) == 0 { 400 } else { 10 };
            let weight = 1 + random.below(max_weight);
            match random.below(20) {
                0 => _ = cache.set_budget(400 + random.below(1_000)).unwrap(),
                1 => {
                    *next -= random.below(8_i64);
                    cache.truncate((log, *next));
                }
                choice => {
                    let position = (log, *next);
                    if choice < 10 { cache.put(position, weight) } else { inserter.put(position, weight) }
                        .unwrap();
                    *next += 1;
                }
            }

            let cached = cache.range((log, i64::MIN)..(log, *next));
            let first = cached.first().map_or(*next, |((_, entry), _)| *entry);
            assert_eq!(first.abs_diff(*next), cached.len() as u64, "seed {seed}: {cached:?}");
        }
    }
}

#[test]
fn entries_stay_until_three_eighths_of_the_budget_have_followed_them() {
    const BUDGET: usize = 1 << 20;
    const BYTES: usize = 256;
    let payload = Arc::new(vec![0; BYTES]);

    for (logs, run) in [(2, 1), (7, 1), (16, 1), (100, 1), (100, 4), (16, 32)] {
        let cache = RangeCache::with_budget(BUDGET as u64);
        let mut writers: Vec<_> = (0..logs).map(|log| cache.writer(log)).collect();
        let mut appended = Vec::new();

        for first in (0..).step_by(run).take(4 * BUDGET / BYTES / run / writers.len()) {
            for (log, writer) in (0..).zip(&mut writers) {
                writer.append(first, vec![Arc::clone(&payload); run]).unwrap();
                appended.extend((first.cast_signed()..).take(run).map(|index| (log, index)));

                let oldest = appended[appended.len().saturating_sub(BUDGET / 8 * 3 / BYTES)];
                assert!(cache.contains(oldest), "{logs} logs with runs of {run} have lost {oldest:?}");
            }
        }
    }
}
