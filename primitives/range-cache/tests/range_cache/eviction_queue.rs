//! Which entries the eviction queue evicts or requeues, and in what order.

use crate::common::{FAR_FUTURE, Fixture, assert_drains, at, evicted, options, rejection, removed};
use folio_range_cache::{EvictError, EvictionQueue, Position, RangeCache, Reason};

/// Creates a fixture with this requeue limit and without `extend_recently_accessed`.
fn with_max_requeues(max_requeues: u32) -> Fixture {
    Fixture::with(options(max_requeues, false), 10_000)
}

/// Returns the cached entry IDs of ledger 1.
fn cached_ids(fixture: &Fixture) -> Vec<i64> {
    fixture.positions((1, i64::MIN)..(2, i64::MIN)).into_iter().map(|(_, entry)| entry).collect()
}

#[test]
fn queue_holds_one_key_per_live_page() {
    let fixture = Fixture::new();
    assert_eq!(fixture.queue.keys(), 0);
    fixture.put((1, 0), 1);
    fixture.put((1, 1), 1);
    assert_eq!(fixture.queue.keys(), 1);
    fixture.put((1, 64), 1);
    assert_eq!((fixture.queue.keys(), fixture.queue.pages()), (2, 2));
    assert_eq!(fixture.evict_before(u64::MAX, 2), (3, 3));
    assert_eq!(fixture.queue.keys(), 0);
    fixture.assert_empty();
}

#[test]
fn eviction_by_time_requeues_expected_entries_up_to_the_limit() {
    for limit in [0, 1, 2, 5] {
        let fixture = with_max_requeues(limit);
        fixture.put_at((1, 0), 10, 1, 1);
        for requeued in 0..u64::from(limit) {
            let time = 10 * (requeued + 1);
            assert_eq!(fixture.evict_before(time, time), (0, 0), "requeued {requeued} times of {limit}");
            assert_eq!(fixture.evict_before(time, time), (0, 0), "requeueing resets the timestamp");
        }
        assert_eq!(fixture.evict_before(1_000, 1_000), (1, 10));
        fixture.assert_empty();
    }
}

#[test]
fn eviction_by_time_does_not_requeue_fully_read_entries() {
    let fixture = with_max_requeues(5);
    fixture.put_at((1, 0), 10, 2, 1);
    fixture.put_at((1, 1), 10, 1, 1);
    fixture.cache.mark_range_read((1, 0)..(1, 2));
    assert_eq!(fixture.evict_before(2, 2), (1, 10));
    assert_eq!(cached_ids(&fixture), [0]);
    assert!(fixture.cache.mark_read((1, 0)));
    assert_eq!(fixture.evict_before(3, 3), (1, 10));
    fixture.assert_empty();
}

#[test]
fn each_access_extends_the_life_of_an_entry_once() {
    let fixture = Fixture::with(options(5, true), 100);
    (0..4).for_each(|entry| fixture.put((1, entry), 10));
    drop(fixture.cache.get((1, 0)));
    drop(fixture.cache.range((1, 1)..(1, 2)));
    fixture.cache.for_each_in_range((1, 2)..(1, 3), |_, _| ());
    assert!(fixture.cache.contains((1, 3)), "`contains` is not an access");
    assert_eq!(fixture.evict_before(2, 2), (1, 10));
    assert_eq!(cached_ids(&fixture), [0, 1, 2], "this range read is an access");
    assert_eq!(fixture.evict_before(3, 3), (0, 0));
    drop(fixture.cache.get((1, 1)));
    assert_eq!(fixture.evict_before(4, 4), (2, 20));
    assert_eq!(fixture.evict_before(5, 5), (1, 10));
    fixture.assert_empty();
}

#[test]
fn access_does_not_extend_life_if_the_option_is_off() {
    let fixture = with_max_requeues(5);
    fixture.put((1, 0), 10);
    drop(fixture.cache.get((1, 0)));
    assert_eq!(fixture.evict_before(2, 2), (1, 10));
    fixture.assert_empty();
}

/// Caches three entries: an accessed one of weight 40, an expected one of weight 50 and a plain one of weight
/// 30. If `apart` is set, each has its own page.
fn mixed_entries(apart: bool) -> Fixture {
    let fixture = Fixture::with(options(5, true), 100);
    let step = if apart { 100 } else { 1 };
    fixture.put_at((1, 0), 40, 0, 1);
    fixture.put_at((1, step), 50, 1, 2);
    fixture.put_at((1, 2 * step), 30, 0, 3);
    drop(fixture.cache.get((1, 0)));
    fixture
}

#[test]
fn eviction_by_weight_continues_until_the_target_is_reached() {
    for apart in [false, true] {
        let fixture = mixed_entries(apart);
        assert_eq!(fixture.evict_weight(120, 10), (3, 120));
        fixture.assert_empty();
    }
}

#[test]
fn eviction_by_weight_prefers_unaccessed_and_unexpected_entries() {
    for apart in [false, true] {
        let fixture = mixed_entries(apart);
        assert_eq!(fixture.evict_weight(20, 10), (1, 30));
        assert_eq!(fixture.cache.weight(), 90);
        fixture.clear_and_check();
    }
}

#[test]
fn eviction_by_weight_evicts_expected_entries_last() {
    for apart in [false, true] {
        let fixture = mixed_entries(apart);
        assert_eq!(fixture.evict_weight(35, 10), (2, 70));
        assert_eq!((fixture.cache.weight(), fixture.cache.expected_weight()), (50, 50));
        assert_eq!(fixture.evict_weight(1, 11), (1, 50), "memory pressure wins");
        fixture.assert_empty();
    }
}

#[test]
fn expected_weight_sums_entries_with_outstanding_reads() {
    let fixture = with_max_requeues(5);
    fixture.put_at((1, 0), 1, 1, 1);
    fixture.put_at((1, 1), 20, 0, 1);
    fixture.put_at((1, 100), 300, 2, 1);
    fixture.put_at((9, 0), 4_000, 1, 1);
    assert_eq!(fixture.cache.expected_weight(), 4_301);
    assert!(fixture.cache.mark_read((9, 0)) && fixture.cache.mark_read((1, 100)));
    assert_eq!(fixture.cache.expected_weight(), 301);
    assert!(fixture.cache.mark_read((1, 100)) && fixture.cache.mark_read((1, 100)));
    assert_eq!(fixture.cache.expected_weight(), 1);
    fixture.clear_and_check();
}

#[test]
fn eviction_by_weight_can_evict_all_expected_entries_in_one_pass() {
    let fixture = with_max_requeues(5);
    (0..200).for_each(|entry| fixture.put_at((1, entry), 10, 7, 1));
    assert_eq!(fixture.evict_weight(5, 2), (1, 10));
    assert_eq!(fixture.evict_weight(u64::MAX, 3), (199, 1_990));
    fixture.assert_empty();
}

#[test]
fn evicting_zero_weight_is_an_error() {
    let fixture = with_max_requeues(0);
    fixture.put((1, 0), 10);
    assert!(matches!(fixture.queue.evict_weight(0, at(2)), Err(EvictError::ZeroWeight)));
    assert_eq!(fixture.cache.len(), 1);
    fixture.clear_and_check();
}

#[test]
fn eviction_by_time_stops_at_the_first_unexpired_page() {
    let fixture = with_max_requeues(0);
    fixture.put_at((1, 0), 1, 0, 10);
    fixture.put_at((1, 100), 1, 0, 5);
    assert_eq!(fixture.evict_before(8, 8), (0, 0));
    assert_eq!(fixture.evict_before(11, 11), (2, 2));
    fixture.assert_empty();
}

#[test]
fn eviction_follows_page_creation_order_then_slot_order() {
    let order: [Position; 6] = [(5, 70), (1, 0), (9, 300), (1, 64), (-3, 5), (5, 0)];
    let fixture = with_max_requeues(0);
    for (time, (ledger, entry)) in (1..).zip(order) {
        // Insert in reverse, to show that slot order decides and not insertion order.
        for entry in (entry..entry + 3).rev() {
            fixture.put_at((ledger, entry), 1, 0, time);
        }
    }
    let mut remaining = fixture.positions(..);
    for (ledger, entry) in
        order.into_iter().flat_map(|(ledger, entry)| (0..3).map(move |i| (ledger, entry + i)))
    {
        assert_eq!(fixture.evict_weight(1, 100), (1, 1));
        remaining.retain(|&position| position != (ledger, entry));
        assert_eq!(fixture.positions(..), remaining);
    }
    fixture.assert_empty();
}

#[test]
fn partly_expired_page_loses_expired_entries_and_moves_to_the_back() {
    let fixture = with_max_requeues(0);
    (0..256_i64).for_each(|entry| fixture.put_at((1, entry), 1, 0, entry.cast_unsigned()));
    assert_eq!(fixture.evict_before(64, 1_000), (64, 64));
    assert_eq!(fixture.evict_before(64, 1_000), (0, 0));
    assert_eq!(fixture.evict_before(100, 1_000), (36, 36));
    assert_eq!(cached_ids(&fixture), (100..256).collect::<Vec<_>>());
    assert_eq!(fixture.evict_before(130, 1_000), (2, 2), "100 to 127 are queued after 192 to 255");
    assert_eq!(fixture.evict_before(193, 1_000), (1 + 28 + 62, 91));
    assert_eq!((cached_ids(&fixture), fixture.cache.pages()), ((193..256).collect(), 1));
    assert_eq!(fixture.evict_before(u64::MAX, 1_000), (63, 63));
    fixture.assert_empty();
}

#[test]
fn shared_queue_evicts_the_oldest_entry_of_any_cache() {
    let fixture = with_max_requeues(0);
    let other = RangeCache::new(&fixture.queue);
    for entry in 0..6_i64 {
        let (position, now) = ((1, 100 * entry), at(entry.cast_unsigned()));
        let cache = if entry % 2 == 0 { &fixture.cache } else { &other };
        assert_eq!(rejection(cache.insert(position, fixture.value(position, 10), 0, now)), None);
    }
    assert_eq!((fixture.queue.pages(), fixture.queue.keys(), fixture.queue.charged_weight()), (6, 6, 60));
    for index in 0..3 {
        assert_eq!(fixture.evict_weight(10, 100), (1, 10));
        let cache = if index % 2 == 0 { &fixture.cache } else { &other };
        assert!(!cache.contains((1, 100 * index)), "entry {index} was the oldest");
    }
    assert_eq!((fixture.cache.len(), other.len(), fixture.queue.charged_weight()), (1, 2, 30));
    drop(other);
    assert_eq!(
        (fixture.queue.pages(), fixture.queue.charged_weight()),
        (1, 10),
        "its entries were dropped with it"
    );
    assert_eq!(fixture.evict_before(10, 10), (1, 10));
    fixture.assert_empty();
}

#[test]
fn emptied_page_of_an_inserter_is_queued_again_by_its_next_insert() {
    let fixture = with_max_requeues(5);
    let mut inserter = fixture.cache.inserter();
    let mut put = |entry, time| {
        let value = fixture.value((1, entry), 1);
        assert_eq!(rejection(inserter.insert((1, entry), value, 0, at(time))), None);
    };
    put(0, 1);
    for round in 2..10 {
        assert_eq!(fixture.evict_before(round, round), (1, 1));
        assert_eq!((fixture.cache.pages(), fixture.queue.keys()), (1, 0), "round {round}");
        assert_eq!(fixture.evict_before(u64::MAX, round), (0, 0));
        assert_eq!((fixture.cache.pages(), fixture.queue.keys()), (1, 0), "round {round}");
        put(round.cast_signed(), round);
    }
    assert_eq!(fixture.evict_weight(100, 20), (1, 1), "eviction by weight finds it too");
    drop(inserter);
    assert_eq!(fixture.cache.pages(), 0);
    assert_drains(&fixture.queue);
    fixture.assert_empty();
}

#[test]
fn settings_can_change_while_the_queue_is_in_use() {
    let fixture = with_max_requeues(5);
    fixture.put_at((1, 0), 1, 1, 1);
    fixture.put_at((1, 1), 1, 0, 1);
    fixture.queue.set_extend_recently_accessed(true);
    drop(fixture.cache.get((1, 1)));
    assert_eq!(fixture.evict_before(2, 2), (0, 0), "one is expected, the other was accessed");
    drop(fixture.cache.get((1, 1)));
    fixture.queue.set_extend_recently_accessed(false);
    assert_eq!(fixture.evict_before(3, 3), (1, 1));
    assert_eq!(cached_ids(&fixture), [0]);
    fixture.queue.set_max_requeues(2);
    assert_eq!(fixture.evict_before(4, 4), (1, 1), "it was already requeued twice");
    fixture.assert_empty();
}

#[test]
fn inserts_above_125_percent_of_the_budget_are_rejected() {
    let mut options = options(0, false);
    options.budget = 1_000_000;
    let fixture = Fixture::with(options, 100);
    let insert = |entry: i64| {
        let result = fixture.cache.insert((1, entry), fixture.value((1, entry), 125_000), 0, at(1));
        rejection(result)
    };
    (0..10).for_each(|entry| assert_eq!(insert(entry), None));
    assert_eq!((fixture.queue.charged_weight(), fixture.queue.refused()), (1_250_000, 0));
    assert_eq!(insert(10), Some(Reason::OverBudget));
    assert_eq!(insert(11), Some(Reason::OverBudget));
    assert_eq!(
        (fixture.cache.len(), fixture.queue.charged_weight(), fixture.queue.refused()),
        (10, 1_250_000, 2)
    );
    assert_eq!(insert(0), Some(Reason::OverBudget), "the budget is checked before the position");
    assert_eq!(fixture.evict_weight(125_000, 2), (1, 125_000));
    assert_eq!(insert(10), None);
    assert_eq!(insert(11), Some(Reason::OverBudget));
    fixture.queue.set_budget(u64::MAX);
    assert_eq!((insert(11), fixture.queue.refused()), (None, 4));
    fixture.queue.set_budget(1);
    assert_eq!(insert(12), Some(Reason::OverBudget));
    assert_eq!(fixture.evict_weight(u64::MAX, 2), (11, 11 * 125_000));
    fixture.assert_empty();
}

#[test]
fn removed_value_stays_charged_until_its_readers_leave() {
    let fixture = with_max_requeues(0);
    fixture.put((1, 0), 100);
    fixture.put((1, 1), 20);
    fixture.put((2, 0), 3);
    let mut visited = 0;
    fixture.cache.for_each_in_range((1, 0)..(1, 2), |position, value| {
        if position == (1, 0) {
            assert_eq!(removed(fixture.cache.clear()), (3, 123));
            assert_eq!(
                (fixture.cache.len(), fixture.cache.retired_weight()),
                (0, 120),
                "ledger 2 has no reader"
            );
            assert_eq!(fixture.queue.charged_weight(), 120);
        }
        assert_eq!((value.position, value.copies()), (position, 1));
        visited += 1;
    });
    assert_eq!(visited, 2);
    fixture.assert_empty();
}

#[test]
fn empty_queue_evicts_nothing() {
    let queue = EvictionQueue::<String>::default();
    assert_eq!(evicted(queue.evict_before(FAR_FUTURE, FAR_FUTURE).unwrap()), (0, 0));
    assert_eq!(evicted(queue.evict_weight(u64::MAX, FAR_FUTURE).unwrap()), (0, 0));
    assert_eq!((queue.keys(), queue.pages(), queue.charged_weight(), queue.refused()), (0, 0, 0, 0));
}

#[test]
fn eviction_by_weight_finds_entries_inserted_into_a_partly_walked_page() {
    for max_requeues in [0, 3] {
        let fixture = Fixture::with(options(max_requeues, false), 10);
        // Keeps the page in the queue while it is empty.
        let mut inserter = fixture.cache.inserter();
        let mut insert =
            |entry| assert!(inserter.insert((1, entry), fixture.value((1, entry), 1), 0, at(1)).is_ok());
        insert(0);
        insert(1);
        assert_eq!(fixture.evict_weight(1, 2), (1, 1));
        assert_eq!(fixture.evict_weight(1, 2), (1, 1));
        insert(5);
        assert_eq!(fixture.evict_weight(1, 2), (1, 1), "max_requeues {max_requeues}");
        drop(inserter);
        fixture.clear_and_check();
    }
}

#[test]
fn eviction_by_weight_returns_to_a_partly_walked_page_after_an_empty_one() {
    let fixture = Fixture::with(options(0, false), 10);
    let mut inserters = [fixture.cache.inserter(), fixture.cache.inserter()];
    let mut insert = |by: usize, entry| {
        assert!(inserters[by].insert((1, entry), fixture.value((1, entry), 1), 0, at(1)).is_ok());
    };
    insert(0, 0);
    insert(0, 1);
    insert(1, 64);
    assert_eq!(fixture.evict_weight(1, 2), (1, 1));
    assert_eq!(fixture.evict_weight(1, 2), (1, 1));
    insert(0, 5);
    assert_eq!(fixture.evict_weight(2, 2), (2, 2));
    drop(inserters);
    fixture.clear_and_check();
}
