//! The memory of pages and index nodes, which a budget covers beyond its first 4 MiB.

use folio_range_cache::{EvictionOptions, EvictionQueue, Instant, RangeCache, Reason};

use crate::common::rejection;

const BUDGET: u64 = 8 << 20;
const FREE_BYTES: u64 = 4 << 20;

/// Allows for the page of an inserter, and for the pools' unused nodes.
const TOLERANCE: u64 = 1 << 20;

type Cache = RangeCache<Vec<u8>>;

/// Returns a lower bound on the memory of the entries, the pages and the index.
fn memory(cache: &Cache) -> u64 {
    let slots = cache.pages() * 64 * (size_of::<Vec<u8>>() as u64 + 24);
    cache.weight() + slots + cache.index_bytes() as u64
}

fn queue() -> EvictionQueue<Vec<u8>> {
    EvictionQueue::new(EvictionOptions { budget: BUDGET, ..EvictionOptions::default() })
}

#[test]
fn queue_refuses_ledgers_of_one_entry_at_its_hard_limit() {
    for bytes in [0, 50] {
        let queue = queue();
        let cache = RangeCache::new(&queue);
        let mut tail = cache.inserter();
        let refusal = (0..10_000).find_map(|ledger| rejection(tail.put((ledger, 0), vec![0; bytes])));

        assert_eq!((refusal, queue.refused()), (Some(Reason::OverBudget), 1));
        let limit = BUDGET + BUDGET / 4 + FREE_BYTES;
        assert!(memory(&cache).abs_diff(limit) <= TOLERANCE, "{} bytes", memory(&cache));

        drop(tail);
        cache.clear();
        assert_eq!(queue.charged_weight(), 0);
    }
}

#[test]
fn evicting_the_excess_weight_of_a_queue_frees_that_much_memory_and_no_more() {
    let queue = EvictionQueue::with_pressure(
        EvictionOptions { budget: BUDGET, ..EvictionOptions::default() },
        |queue| {
            if let excess @ 1.. = queue.charged_weight().saturating_sub(BUDGET) {
                queue.evict_weight(excess, Instant::ORIGIN).unwrap();
            }
        },
    );
    let cache = RangeCache::new(&queue);
    let mut tail = cache.inserter();
    for ledger in 0..10_000 {
        let before = cache.pages();
        assert!(tail.insert_batch([((ledger, 0), vec![0; 50], 0)], Instant::ORIGIN).is_empty());
        assert!(cache.pages() + 5 > before, "one page has evicted many");
    }

    assert!(memory(&cache).abs_diff(BUDGET + FREE_BYTES) <= TOLERANCE, "{} bytes", memory(&cache));
    assert_eq!(cache.last(), Some((9_999, 0)));
}

#[test]
fn own_budget_covers_entries_pages_and_index_together() {
    // The entries of a ledger, and the bytes of each.
    for (entries, bytes) in [(1, 4_000), (10, 400), (1 << 20, 48)] {
        let cache = RangeCache::with_budget(2 * BUDGET);
        let mut tail = cache.inserter();
        for number in 0..i64::try_from(3 * BUDGET / bytes).unwrap() {
            let value = vec![0; usize::try_from(bytes).unwrap()];
            tail.put((number / entries, number % entries), value).unwrap();
        }

        let memory = memory(&cache);
        assert!(
            memory.abs_diff(2 * BUDGET + FREE_BYTES) <= TOLERANCE,
            "{memory} bytes for {entries} entries"
        );
        assert!(
            cache.weight().abs_diff(cache.len() as u64 * bytes) <= 64 << 10,
            "`weight` includes overhead"
        );
    }
}

#[test]
fn pages_of_idle_writers_and_readers_evict_nothing() {
    let cache = RangeCache::with_budget(1 << 20);
    let mut writers: Vec<_> = (1..2_000).map(|log| cache.writer(log)).collect();
    for writer in &mut writers {
        writer.append(0, [Vec::new()]).unwrap();
    }
    let readers: Vec<_> = (2_000..4_000).map(|log| cache.reader(log, 0).unwrap()).collect();

    cache.writer(0).append(0, vec![vec![0; 100]; 1_000]).unwrap();
    assert_eq!(cache.len(), 2_999);

    // Dropped handles no longer excuse a page.
    drop((writers, readers));
    (4_000..8_000).for_each(|log| cache.put((log, 0), Vec::new()).unwrap());
    assert!(memory(&cache) - cache.index_bytes() as u64 <= FREE_BYTES, "{cache:?}");
}

#[test]
fn overflow_pages_are_charged_until_their_page_is_freed() {
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue);
    (0..2_000).for_each(|page| cache.put((0, page * 64), Vec::new()).unwrap());
    let before = queue.charged_weight();

    let position = (0, -1);
    cache.put(position, Vec::new()).unwrap();
    let without_overflow = queue.charged_weight();
    cache.for_each_in_range(position..=position, |_, _| {
        assert!(cache.remove(position));
        assert!(cache.inserter().insert_batch([(position, Vec::new(), 0)], Instant::ORIGIN).is_empty());
    });
    assert!(queue.charged_weight() > without_overflow);

    assert!(cache.remove(position));
    assert_eq!(queue.charged_weight(), before);
}

#[test]
fn caches_that_fill_in_turn_do_not_each_retain_their_peak() {
    let queue = queue();
    let caches: Vec<_> = (0..50).map(|_| RangeCache::new(&queue)).collect();
    for cache in &caches {
        for ledger in 0..500 {
            if let excess @ 1.. = queue.charged_weight().saturating_sub(BUDGET) {
                queue.evict_weight(excess, Instant::ORIGIN).unwrap();
            }
            cache.put((ledger, 0), vec![0; 50]).unwrap();
        }
    }

    // An unused cache reports the nodes of all.
    let index_bytes = RangeCache::new(&queue).index_bytes() as u64;
    assert!(((BUDGET + FREE_BYTES) / 6..(BUDGET + FREE_BYTES) / 3).contains(&index_bytes), "{index_bytes}");
}

/// The head of a dead ledger stays linked for as long as it has live heads below it.
#[test]
fn nodes_that_eviction_cannot_free_are_not_charged() {
    let queue = EvictionQueue::<Vec<u8>>::default();
    let cache = RangeCache::new(&queue);
    let idle_inserter = |log: i64| {
        let mut inserter = cache.inserter();
        inserter.put((log, 0), Vec::new()).unwrap();
        assert!(cache.remove((log, 0)));
        inserter
    };

    let old: Vec<_> = (0..30_000).map(idle_inserter).collect();
    let _new: Vec<_> = (30_000..60_000).map(idle_inserter).collect();
    drop(old);
    assert_eq!(queue.charged_weight(), 0);
}
