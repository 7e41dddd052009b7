//! Tests that bound the cost of operations on a cache of many logs, measured in accesses to index nodes.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use folio_sync::test_util::pause::{Stop, When};

use super::NODE_ACCESSES;
use crate::{EvictionQueue, Instant, LogReader, LogWriter, RangeCache};

fn node_accesses<R>(operation: impl FnOnce() -> R) -> u64 {
    let before = NODE_ACCESSES.get();
    operation();
    NODE_ACCESSES.get() - before
}

/// Returns a cache in which each of `logs` ledgers has the entries 0 and 1.
fn cache_of(logs: i64) -> RangeCache<String> {
    let cache = RangeCache::with_budget(1 << 30);
    for position in (0..logs).flat_map(|log| [(log, 0), (log, 1)]) {
        cache.put(position, String::new()).unwrap();
    }
    cache
}

#[test]
fn operations_on_one_log_do_not_scan_the_others() {
    let cache = cache_of(1_000);
    let costs = [
        node_accesses(|| assert_eq!(cache.range((500, 0)..(501, 0)).len(), 2)),
        node_accesses(|| assert_eq!(cache.truncate((500, 1)).entries, 1)),
        node_accesses(|| assert_eq!(cache.remove_ledger(500).entries, 1)),
    ];
    assert!(costs.iter().all(|cost| *cost < 100), "{costs:?}");
}

#[test]
fn operations_on_the_whole_cache_are_linear_in_the_logs() {
    const LOGS: i64 = 1_000;
    let cache = cache_of(LOGS);

    // Each inserter keeps its page linked after the cache is cleared.
    let mut tails: Vec<_> = (0..LOGS).map(|_| cache.inserter()).collect();
    for (log, tail) in (0..).zip(&mut tails) {
        tail.put((log, 2), String::new()).unwrap();
    }

    let costs = [
        node_accesses(|| assert_eq!(cache.len(), 3_000)),
        node_accesses(|| assert_eq!(cache.clear().entries, 3_000)),
        node_accesses(|| assert!(cache.is_empty())),
        node_accesses(|| assert_eq!(cache.last(), None)),
    ];
    assert!(costs.iter().all(|cost| *cost < 10 * LOGS.cast_unsigned()), "{costs:?}");
}

#[test]
fn eviction_visits_a_page_of_a_slow_log_once_for_several_entries() {
    const LOGS: i64 = 200;
    let cache = RangeCache::with_budget(16 * LOGS.cast_unsigned()).with_weigher(|(): &()| 1);
    let mut tails: Vec<_> = (0..LOGS).map(|_| cache.inserter()).collect();
    let mut append = |entries: std::ops::Range<i64>| {
        for entry in entries {
            (0..).zip(&mut tails).for_each(|(log, tail)| tail.put((log, entry), ()).unwrap());
        }
    };

    append(0..20);
    let cost = node_accesses(|| append(20..60));
    assert!(cost < 30 * LOGS.cast_unsigned(), "{cost} accesses for {} inserts", 40 * LOGS);
}

#[test]
fn eviction_for_pages_does_not_pass_idle_readers_each_time() {
    const PAGES: u64 = 3_000;
    let cache = RangeCache::with_budget(1 << 20).with_weigher(|_: &[u8; 128]| 1).in_bytes();
    let _idle: Vec<_> = (1..1_000).map(|log| cache.reader(log, 0).unwrap()).collect();

    let mut log = cache.writer(0);
    let cost = node_accesses(|| (0..PAGES).for_each(|page| log.append(page * 64, [[0; 128]]).unwrap()));
    assert!(cache.len() < 1_500 && cost < 100 * PAGES, "{cost} accesses for {} entries", cache.len());
}

type CountEntries = fn(&()) -> u64;
type Counting = RangeCache<(), CountEntries>;

/// Returns a writer for each of `logs` logs with one entry, and a reader for as many other logs without any.
fn idle_handles(cache: &Counting, logs: u64) -> Vec<(LogWriter<(), CountEntries>, LogReader<()>)> {
    let open = |log| {
        let mut writer = cache.writer(log);
        writer.append(0, [()]).unwrap();
        (writer, cache.reader(logs + log, 0).unwrap())
    };
    (1..=logs).map(open).collect()
}

#[test]
fn trim_does_not_visit_the_empty_pages_of_idle_handles() {
    let [alone, crowded] = [0, 1_000].map(|logs| {
        let cache: Counting = RangeCache::with_budget(1_000).with_weigher(|()| 1);
        let _idle = idle_handles(&cache, logs);

        let mut log = cache.writer(0);
        log.append(0, [(); 5_000]).unwrap();
        node_accesses(|| log.append(5_000, [(); 20_000]).unwrap())
    });
    assert!(crowded < 2 * alone, "{crowded} accesses, and {alone} without the handles");
}

#[test]
fn pass_does_not_visit_the_empty_pages_of_idle_handles() {
    let queue = EvictionQueue::default();
    let cache: Counting = RangeCache::new(&queue).with_weigher(|()| 1);
    let mut idle = idle_handles(&cache, 1_000);
    let evict = || queue.evict_weight(u64::MAX, Instant::ORIGIN).unwrap().entries;
    assert_eq!(evict(), 1_000);

    idle[500].0.append(1, [()]).unwrap();
    let cost = node_accesses(|| assert_eq!(evict(), 1));
    assert!(cost < 50, "{cost} accesses");
}

/// Returns the cost of `search`, which is paused at its first page while `meanwhile` runs.
#[expect(clippy::disallowed_methods, reason = "the test pauses a real thread")]
fn interrupted_cost(search: impl FnOnce() + Send, meanwhile: impl FnOnce()) -> u64 {
    let stop = Stop::new("index.count_in", When::Before);
    std::thread::scope(|scope| {
        let searcher = scope.spawn(|| stop.run(|| node_accesses(search)));
        let stopped = stop.stopped();
        meanwhile();
        drop(stopped);
        searcher.join().unwrap()
    })
}

#[test]
fn search_of_an_empty_cache_is_not_repeated_for_readers_or_refusals() {
    let cache = RangeCache::<String>::with_budget(1);
    let mut readers: Vec<_> = (0..100).map(|log| cache.reader(log, 0).unwrap()).collect();
    let search = || assert!(cache.is_empty());
    let one_scan = node_accesses(search);

    let seek = || readers[7].seek(1).unwrap();
    let refuse = || assert!(cache.put((7, 1), "too large".to_owned()).is_err());
    assert_eq!([interrupted_cost(search, seek), interrupted_cost(search, refuse)], [one_scan; 2]);
}

#[test]
fn search_of_an_empty_cache_is_not_repeated_for_a_writer_whose_appends_are_refused() {
    let cache = RangeCache::<String>::with_budget(1);
    let _readers: Vec<_> = (0..100).map(|log| cache.reader(log, 0).unwrap()).collect();
    let search = || assert!(cache.is_empty());
    let one_scan = node_accesses(search);

    let mut log = cache.writer(7);
    let refuse = || assert!(log.append(0, ["too large".to_owned()]).is_err());
    assert_eq!(interrupted_cost(search, refuse), one_scan);
}

#[test]
fn search_of_an_empty_log_is_not_repeated_for_an_insert_into_another() {
    let cache = cache_of(1);
    let _reader = cache.reader(1, 0).unwrap();
    let search = || assert_eq!(cache.cached_range(1), None);
    let one_scan = node_accesses(search);

    let insert = || cache.put((0, 64), String::new()).unwrap();
    assert_eq!(interrupted_cost(search, insert), one_scan);
}
