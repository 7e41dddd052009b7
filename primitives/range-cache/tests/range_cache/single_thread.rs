//! Single-threaded behaviour of a cache: lookups, ranges, removals, pages and weights.

use std::ops::Bound::{Excluded, Included, Unbounded};

use crate::common::{
    FAR_FUTURE, Fixture, assert_cache_empty, assert_drains, at, evicted, options, rejection, removed,
};
use folio_range_cache::{EvictionQueue, Position, RangeCache, Reason, Weigh};
use folio_sync::Arc;

/// Returns the positions of these entries of a ledger.
fn entries(ledger: i64, entries: impl IntoIterator<Item = i64>) -> Vec<Position> {
    entries.into_iter().map(|entry| (ledger, entry)).collect()
}

#[test]
fn cache_and_readers_share_a_value_until_it_is_removed() {
    let fixture = Fixture::new();
    fixture.put((1, 0), 3);
    fixture.put((1, 1), 4);
    assert_eq!((fixture.cache.len(), fixture.cache.weight(), fixture.cache.pages()), (2, 7, 1));
    let first = fixture.cache.get((1, 0)).unwrap();
    assert_eq!((first.position, first.copies()), ((1, 0), 2));
    let again = fixture.cache.get((1, 0)).unwrap();
    assert_eq!((again.id, first.copies()), (first.id, 3));
    assert_eq!(removed(fixture.cache.remove_range((1, 0)..(1, 1))), (1, 3), "the end is exclusive");
    assert_eq!(first.copies(), 2, "only the readers' copies remain");
    assert!(fixture.cache.get((1, 0)).is_none() && !fixture.cache.contains((1, 0)));
    assert_eq!(removed(fixture.cache.remove_range((1, 0)..(1, 1))), (0, 0), "already removed");
    assert_eq!(removed(fixture.cache.remove_range((1, 0)..=(1, 1))), (1, 4), "the end is inclusive");
    assert_eq!(removed(fixture.cache.remove_range((1, 0)..=(1, 1))), (0, 0), "already removed");
    drop((first, again));
    fixture.assert_empty();
}

#[test]
fn duplicate_insert_is_rejected_and_keeps_the_cached_value() {
    let fixture = Fixture::new();
    fixture.put((1, 7), 5);
    let (cached, duplicate) = (fixture.cache.get((1, 7)).unwrap(), fixture.value((1, 7), 100));
    let rejected = fixture.cache.insert((1, 7), duplicate, 0, at(2)).unwrap_err();
    assert_eq!((rejected.reason, rejected.position), (Reason::Occupied, (1, 7)));
    assert_eq!((rejected.value.weight(), rejected.value.copies()), (100, 1));
    let same = fixture.cache.insert((1, 7), cached.clone(), 0, at(2)).unwrap_err();
    assert_eq!((same.reason, same.value.id, cached.copies()), (Reason::Occupied, cached.id, 3));
    drop(same);
    assert_eq!(
        (fixture.cache.get((1, 7)).unwrap().id, fixture.cache.len(), fixture.cache.weight()),
        (cached.id, 1, 5)
    );
    drop((rejected, cached));
    fixture.clear_and_check();
}

#[test]
fn rejected_insert_is_an_error_that_returns_the_value() {
    let queue = EvictionQueue::<String>::default();
    let cache = RangeCache::new(&queue);
    cache.insert((3, 4), "first".to_owned(), 0, at(1)).unwrap();
    let rejected = cache.insert((3, 4), "second".to_owned(), 0, at(1)).unwrap_err();
    assert_eq!(rejected.value, "second");
    let error: &dyn std::error::Error = &rejected;
    assert!(!error.to_string().is_empty());
    assert_eq!((cache.len(), cache.weight()), (1, 5));
}

#[test]
fn range_returns_entries_in_order_and_skips_gaps() {
    let fixture = Fixture::new();
    let inserted = [65, 3, 0, 64, 200, 9, 1, 63];
    fixture.put_all(1, inserted);
    assert_eq!(fixture.positions((1, 0)..=(1, 300)), entries(1, [0, 1, 3, 9, 63, 64, 65, 200]));
    assert_eq!(fixture.positions((1, 1)..=(1, 64)), entries(1, [1, 3, 9, 63, 64]));
    assert_eq!(fixture.positions((1, 4)..(1, 9)), []);
    assert_eq!(fixture.positions((1, 201)..), []);
    assert_eq!(fixture.positions((0, 0)..(1, 0)), []);
    let mut visited = Vec::new();
    fixture.cache.for_each_in_range((1, 3)..(1, 200), |position, value| {
        assert_eq!((value.position, value.copies()), (position, 1), "a visit must not clone");
        visited.push(position);
    });
    assert_eq!(visited, entries(1, [3, 9, 63, 64, 65]));
    let owned = fixture.cache.range((1, 0)..=(1, 3));
    assert!(owned.iter().all(|(_, value)| value.copies() == 2));
    drop(owned);
    fixture.clear_and_check();
}

#[test]
fn ranges_span_pages_and_ledgers() {
    let fixture = Fixture::new();
    for ledger in [7, -2, 5] {
        fixture.put_all(ledger, 60..130);
    }
    let all: Vec<Position> = [-2, 5, 7].into_iter().flat_map(|ledger| entries(ledger, 60..130)).collect();
    assert_eq!(fixture.positions(..), all);
    assert_eq!(fixture.positions((-2, 60)..=(7, 129)), all);
    assert_eq!(fixture.positions((5, 63)..(5, 64)), entries(5, [63]));
    assert_eq!(fixture.positions((5, 63)..=(5, 64)), entries(5, [63, 64]));
    assert_eq!(fixture.positions((Excluded((5, 63)), Excluded((5, 128)))), entries(5, 64..128));
    assert_eq!(fixture.positions((Excluded((5, 129)), Included((7, 60)))), entries(7, [60]));
    assert_eq!(fixture.positions((Unbounded, Excluded((5, 60)))), entries(-2, 60..130));
    assert_eq!(fixture.positions((5, i64::MAX)..(7, 0)), [], "an end before the first entry of a ledger");
    assert_eq!(fixture.positions((6, 0)..=(6, i64::MAX)), [], "a missing ledger");
    assert_eq!(fixture.positions((4, 0)..(7, 61)), [entries(5, 60..130), entries(7, [60])].concat());
    assert_eq!(
        removed(fixture.cache.remove_range((5, 128)..(7, 64))),
        (6, 6),
        "two of ledger 5, four of ledger 7"
    );
    assert_eq!(removed(fixture.cache.remove_ledger(5)), (68, 68));
    assert_eq!(removed(fixture.cache.remove_ledger(6)), (0, 0));
    assert_eq!(fixture.positions(..), [entries(-2, 60..130), entries(7, 64..130)].concat());
    assert_eq!(removed(fixture.cache.clear()), (136, 136));
    assert_eq!(removed(fixture.cache.clear()), (0, 0));
    fixture.assert_empty();
}

#[test]
fn empty_or_inverted_range_reads_and_removes_nothing() {
    let fixture = Fixture::new();
    fixture.put_all(1, 0..130);
    let ranges = [
        (Included((1, 9)), Excluded((1, 9))),
        (Excluded((1, 9)), Included((1, 9))),
        (Excluded((1, 9)), Excluded((1, 9))),
        (Excluded((1, 9)), Excluded((1, 10))),
        (Included((1, 100)), Included((1, 9))),
        (Included((1, 10)), Included((1, 9))),
        (Included((2, 0)), Included((1, 200))),
        (Excluded((i64::MAX, i64::MAX)), Unbounded),
        (Unbounded, Excluded((i64::MIN, i64::MIN))),
    ];
    for range in ranges {
        assert_eq!(fixture.positions(range), [], "{range:?}");
        fixture.cache.for_each_in_range(range, |_, _| panic!("nothing is in {range:?}"));
        assert_eq!(removed(fixture.cache.remove_range(range)), (0, 0), "{range:?}");
        assert_eq!(fixture.cache.mark_range_read(range), 0, "{range:?}");
    }
    assert_eq!(fixture.cache.len(), 130);
    fixture.clear_and_check();
}

#[test]
fn negative_and_extreme_positions_are_supported() {
    let fixture = Fixture::new();
    let extremes = [i64::MIN, -65, -64, -1, 0, i64::MAX];
    let all: Vec<Position> = extremes.into_iter().flat_map(|ledger| entries(ledger, extremes)).collect();
    for &position in &all {
        fixture.put(position, 1);
    }
    assert_eq!(fixture.positions(..), all);
    assert_eq!(fixture.positions(all[0]..=*all.last().unwrap()), all);
    assert_eq!(
        fixture.positions((-1, 0)..(0, 0)),
        [entries(-1, [0, i64::MAX]), entries(0, [i64::MIN, -65, -64, -1])].concat()
    );
    assert_eq!(removed(fixture.cache.remove_range((0, -1)..(0, 0))), (1, 1), "entry -1 only");
    assert_eq!(removed(fixture.cache.remove_range((0, i64::MIN)..(0, -1))), (3, 3));
    assert_eq!(removed(fixture.cache.remove_range((Excluded((i64::MAX, 0)), Unbounded))), (1, 1), "the last");
    assert_eq!(removed(fixture.cache.remove_range((Unbounded, Included(all[0])))), (1, 1), "the first");
    assert_eq!(removed(fixture.cache.remove_ledger(i64::MIN)), (5, 5));
    assert_eq!(removed(fixture.cache.remove_ledger(i64::MAX)), (5, 5));
    fixture.clear_and_check();
}

#[test]
fn lookup_compares_positions_by_value() {
    let fixture = Fixture::new();
    let key: Box<Position> = Box::new((1, 1_000_000));
    fixture.put(*key, 1);
    let other: Box<Position> = Box::new((1, 1_000_000));
    assert_eq!(fixture.cache.get(*other).unwrap().position, *key);
    assert!(!fixture.cache.contains((1, 1_000_000 + 64)) && !fixture.cache.contains((1_000_000, 1)));
    fixture.clear_and_check();
}

#[test]
fn page_is_freed_with_its_last_entry_and_can_be_recreated() {
    let fixture = Fixture::new();
    fixture.put_all(1, 0..192);
    assert_eq!((fixture.cache.pages(), fixture.queue.pages(), fixture.queue.keys()), (3, 3, 3));
    assert_eq!(fixture.evict_weight(64, 2), (64, 64));
    assert_eq!((fixture.cache.pages(), fixture.cache.len()), (2, 128));
    assert_eq!(fixture.positions(..), entries(1, 64..192));
    assert_eq!(fixture.evict_weight(128, 2), (128, 128));
    assert_eq!((fixture.cache.pages(), fixture.queue.keys()), (0, 0));
    for round in 0..3 {
        fixture.put_all(1, 10..74);
        assert_eq!((fixture.cache.pages(), fixture.cache.len()), (2, 64), "round {round}");
        assert_eq!(removed(fixture.cache.remove_range((1, 10)..(1, 64))), (54, 54));
        assert_eq!(fixture.cache.pages(), 1);
        assert_eq!(removed(fixture.cache.remove_ledger(1)), (10, 10));
        assert_eq!(fixture.cache.pages(), 0);
    }
    fixture.assert_empty();
}

#[test]
fn inserter_keeps_working_after_its_page_is_emptied() {
    let fixture = Fixture::new();
    let mut inserter = fixture.cache.inserter();
    let mut put = |entry| {
        assert_eq!(rejection(inserter.insert((1, entry), fixture.value((1, entry), 1), 0, at(1))), None);
    };
    (100..110).for_each(&mut put);
    assert_eq!(removed(fixture.cache.clear()), (10, 10));
    assert_eq!(fixture.cache.len(), 0);
    [105, 30, 100, 300].into_iter().for_each(&mut put);
    assert_eq!(fixture.positions(..), entries(1, [30, 100, 105, 300]));
    assert_eq!(removed(fixture.cache.remove_range((1, 64)..(1, 128))), (2, 2));
    (100..110).for_each(&mut put);
    assert_eq!(fixture.cache.len(), 12);
    fixture.cache.clear();
    inserter.leave();
    assert_eq!(fixture.cache.pages(), 0, "the inserter released its page");
    assert_eq!(
        rejection(inserter.insert((1, 105), fixture.value((1, 105), 1), 0, at(1))),
        None,
        "the inserter is still usable"
    );
    drop(inserter);
    assert_eq!(fixture.positions(..), entries(1, [105]));
    fixture.clear_and_check();
}

#[test]
fn empty_page_stays_linked_while_an_inserter_holds_it() {
    let fixture = Fixture::new();
    let mut inserter = fixture.cache.inserter();
    for round in 0..5 {
        for entry in 0..10 {
            let value = fixture.value((1, entry), 1);
            assert_eq!(rejection(inserter.insert((1, entry), value, 0, at(round))), None);
        }
        assert_eq!(removed(fixture.cache.remove_ledger(1)), (10, 10));
        assert_eq!((fixture.cache.pages(), fixture.queue.keys()), (1, 1), "round {round}");
    }
    drop(inserter);
    fixture.assert_empty();
}

#[test]
fn batch_inserts_free_positions_and_returns_the_rest_in_order() {
    let fixture = Fixture::new();
    fixture.put_all(1, [5, 70]);
    let mut inserter = fixture.cache.inserter();
    let batch = |entries: std::ops::Range<i64>| {
        let tracker = &fixture.tracker;
        entries.map(move |entry| ((1, entry), tracker.value((1, entry), 2), 0))
    };
    let rejected = inserter.insert_batch(batch(0..200), at(1));
    let reported: Vec<_> =
        rejected.iter().map(|error| (error.position, error.value.position, error.reason)).collect();
    assert_eq!(reported, [((1, 5), (1, 5), Reason::Occupied), ((1, 70), (1, 70), Reason::Occupied)]);
    drop(rejected);
    assert!(inserter.insert_batch(batch(0..0), at(1)).is_empty());
    // Unsorted positions in two ledgers, with one duplicate.
    let scattered = [(2, 9), (1, 300), (2, 9), (1, -1), (2, -1)];
    let rejected =
        inserter.insert_batch(scattered.map(|position| (position, fixture.value(position, 2), 0)), at(1));
    assert_eq!(rejected.len(), 1);
    assert_eq!((rejected[0].position, rejected[0].reason), ((2, 9), Reason::Occupied));
    drop((rejected, inserter));
    assert_eq!(fixture.cache.len(), 204);
    assert_eq!(fixture.cache.weight(), 2 + 2 * 202);
    assert_eq!(
        fixture.positions((1, 190)..),
        [entries(1, 190..200), entries(1, [300]), entries(2, [-1, 9])].concat()
    );
    fixture.clear_and_check();
}

#[test]
fn eviction_by_time_removes_older_entries_and_spares_clones() {
    for retained in [false, true] {
        let fixture = Fixture::new();
        (1..=4_u64).for_each(|time| fixture.put_at((1, time.cast_signed()), 1, 0, time));
        let copies = if retained { fixture.cache.range(..) } else { Vec::new() };
        assert_eq!(fixture.evict_before(4, 5), (3, 3));
        assert_eq!(fixture.positions(..), [(1, 4)]);
        assert_eq!((fixture.cache.len(), fixture.cache.weight()), (1, 1));
        if retained {
            assert_eq!(copies.iter().map(|(_, value)| value.copies()).collect::<Vec<_>>(), [1, 1, 1, 2]);
        }
        drop(copies);
        fixture.clear_and_check();
    }
}

#[test]
fn eviction_by_weight_removes_whole_entries_oldest_first() {
    let fixture = Fixture::with(options(0, false), 100);
    (0..10).for_each(|entry| fixture.put((1, entry), 10));
    assert_eq!(fixture.evict_weight(1, 2), (1, 10));
    assert_eq!(fixture.evict_weight(10, 2), (1, 10));
    assert_eq!(fixture.evict_weight(11, 2), (2, 20));
    assert_eq!(fixture.positions(..), entries(1, 4..10));
    assert_eq!(fixture.evict_weight(1_000, 2), (6, 60), "all remaining entries");
    assert_eq!(fixture.evict_weight(1, 2), (0, 0));
    fixture.assert_empty();
}

// The readers are nested calls, which would overflow ThreadSanitizer's shadow stack.
#[cfg(not(tsan))]
#[test]
fn page_supports_more_readers_than_its_word_can_count() {
    /// The page word has a 16-bit reader count. Beyond half of its range, readers take references instead.
    const READERS: usize = 33_000;
    struct One;
    impl Weigh for One {
        fn weight(&self) -> u64 {
            1
        }
    }
    fn nest(cache: &RangeCache<One>, left: usize) {
        if left > 0 {
            cache.for_each_in_range((1, 0)..(1, 1), |_, _| nest(cache, left - 1));
        } else {
            assert_eq!(removed(cache.clear()), (1, 1));
            assert_eq!((cache.pages(), cache.retired_weight()), (1, 1));
        }
    }
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue);
    cache.insert((1, 0), One, 0, at(1)).unwrap();
    std::thread::scope(|scope| {
        let deep = std::thread::Builder::new().stack_size(1 << 29);
        deep.spawn_scoped(scope, || nest(&cache, READERS)).unwrap().join().unwrap();
    });
    assert_cache_empty(&cache);
    assert_drains(&queue);
}

#[test]
fn dropping_the_last_handle_or_inserter_drops_the_entries() {
    let fixture = Fixture::new();
    fixture.put_all(1, 0..100);
    let Fixture { queue, cache, tracker } = fixture;
    let handle = cache.clone();
    let mut inserter = cache.inserter();
    drop(cache);
    assert_eq!(handle.len(), 100);
    drop(handle);
    assert_eq!(tracker.copies(), 100, "the inserter keeps the cache alive");
    assert_eq!(rejection(inserter.insert((1, 100), tracker.value((1, 100), 1), 0, at(1))), None);
    assert_eq!(queue.pages(), 2);
    drop(inserter);
    tracker.assert_all_dropped();
    assert_drains(&queue);
    assert_eq!(evicted(queue.evict_before(FAR_FUTURE, FAR_FUTURE).unwrap()), (0, 0));
}

#[test]
fn cache_works_after_its_queue_handle_is_dropped() {
    let Fixture { queue, cache, tracker } = Fixture::new();
    drop(queue);
    for round in 0..3 {
        assert_eq!(rejection(cache.insert((1, round), tracker.value((1, round), 9), 0, at(1))), None);
        assert_eq!((cache.weight(), removed(cache.clear())), (9, (1, 9)));
    }
    assert_cache_empty(&cache);
    drop(cache);
    tracker.assert_all_dropped();
}

#[cfg(feature = "bytes")]
#[test]
fn advancing_a_returned_buffer_does_not_affect_the_cached_one() {
    use bytes::{Buf, Bytes};
    let cache = RangeCache::new(&EvictionQueue::default());
    cache.insert((1, 0), Bytes::from(b"twelve bytes".to_vec()), 0, at(1)).unwrap();
    assert_eq!(cache.weight(), 12);
    let mut read = cache.get((1, 0)).unwrap();
    read.advance(7);
    assert_eq!(&read[..], b"bytes");
    assert_eq!(&cache.get((1, 0)).unwrap()[..], b"twelve bytes");
    cache.clear();
    assert_eq!(&read[..], b"bytes", "the clone outlives the cached entry");
    assert_cache_empty(&cache);
}

#[test]
fn built_in_weights_are_byte_lengths() {
    let shared: Arc<Vec<u8>> = Arc::new(vec![0; 7]);
    assert_eq!(shared.weight(), 7);
    #[cfg(feature = "bytes")]
    assert_eq!(Weigh::weight(&Box::new(bytes::Bytes::from_static(b"four"))), 4);
    assert_eq!([1_u8, 2, 3].as_slice().weight(), 3);
    assert_eq!((vec![0_u8; 9].weight(), "five5".weight(), String::new().weight()), (9, 5, 0));
}
