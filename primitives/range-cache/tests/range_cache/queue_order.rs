//! The keys of an eviction queue, the order of partly evicted pages, and the times of entries that have none.

use folio_range_cache::{EvictionQueue, RangeCache, Reason};
use folio_sync::{Arc, Mutex, unwind};

use crate::common::{Fixture, at, options};

#[test]
fn keys_go_with_their_pages_without_a_pass() {
    let fixture = Fixture::with(options(0, false), 8_192);
    fixture.put_at((1, 0), 1, 0, 1_000_000);
    for round in 0..10 {
        fixture.put_all(2, round * 640..(round + 1) * 640);
        assert_eq!((fixture.queue.keys(), fixture.queue.pages()), (11, 11));

        fixture.cache.remove_ledger(2);
        assert_eq!((fixture.queue.keys(), fixture.queue.pages()), (1, 1));
    }
    fixture.clear_and_check();
}

#[test]
fn new_page_at_the_position_of_a_freed_one_starts_at_the_back() {
    let fixture = Fixture::with(options(0, false), 8_192);
    fixture.put_at((1, 0), 1, 0, 10);
    fixture.put_at((2, 0), 1, 0, 20);
    assert_eq!(fixture.cache.remove_ledger(1).entries, 1);
    fixture.put_at((1, 0), 1, 0, 30);

    assert_eq!(fixture.evict_weight(1, 40), (1, 1));
    assert_eq!(fixture.positions(..), [(1, 0)]);
    fixture.clear_and_check();
}

#[test]
fn page_that_a_reader_has_opened_is_queued_by_its_first_insert() {
    let fixture = Fixture::with(options(0, false), 8_192);
    let reader = fixture.cache.reader(1, 300).unwrap();
    fixture.put_all(1, 0..400);

    fixture.evict_weight(1, 40);
    assert_eq!(fixture.positions(..), (1..400).map(|entry| (1, entry)).collect::<Vec<_>>());
    drop(reader);
    fixture.clear_and_check();
}

#[test]
fn slow_log_whose_entries_are_removed_does_not_keep_others_from_expiring() {
    const TTL: u64 = 10;
    let queue = EvictionQueue::default();
    let cache = RangeCache::new(&queue).with_weigher(|(): &()| 1);
    cache.put((1, 0), ()).unwrap();
    cache.writer(2).append(0, [(); 1_000]).unwrap();

    // The entries count as inserted at the first pass, although that cannot evict anything.
    for now in 1..=TTL + 2 {
        assert_eq!(cache.cached_range(2), Some(0..1_000), "before the pass at {now}");
        queue.evict_before(at(now.saturating_sub(TTL)), at(now)).unwrap();
        if now == TTL - 1 {
            cache.put((1, 1), ()).unwrap();
            assert!(cache.remove((1, 0)));
        }
    }
    assert_eq!((cache.cached_range(1), cache.cached_range(2)), (Some(1..2), None));
}

#[test]
fn small_passes_do_not_use_up_the_rounds_of_an_expected_entry() {
    let fixture = Fixture::with(options(1, false), 8_192);
    fixture.put_at((1, 0), 1, 1, 1);
    fixture.put_all(1, 1..5);
    fixture.put_all(2, 0..5);

    // The first pass requeues the expected entry, and with it the rest of its page.
    (0..6).for_each(|_| assert_eq!(fixture.evict_weight(1, 2), (1, 1)));
    assert_eq!(fixture.positions(..), [(1, 0), (1, 2), (1, 3), (1, 4)]);
    fixture.clear_and_check();
}

#[test]
fn entries_without_a_time_are_as_old_as_the_latest_pass() {
    let fixture = Fixture::with(options(0, false), 8_192);
    let insert = |ledger: i64| {
        fixture.cache.put((ledger, 0), fixture.value((ledger, 0), 1)).unwrap();
        fixture.cache.inserter().put((ledger, 1), fixture.value((ledger, 1), 1)).unwrap();
        let run = [2, 3].map(|entry| fixture.value((ledger, entry), 1));
        fixture.cache.writer(ledger.cast_unsigned()).append(2, run).unwrap();
    };

    // Before the first pass, they take the time of that pass.
    insert(1);
    assert_eq!(fixture.evict_before(900, 1_000), (0, 0));
    assert_eq!(fixture.evict_before(1_000, 1_100), (0, 0));

    insert(2);
    assert_eq!(fixture.evict_before(1_100, 1_200), (4, 4));
    assert_eq!(fixture.evict_before(1_101, 1_201), (4, 4));
    fixture.assert_empty();
}

#[test]
fn pressure_callback_sees_each_page_of_a_batch_and_each_refusal() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let weights = Arc::clone(&seen);
    let mut options = options(0, false);
    options.budget = 4;
    let queue =
        EvictionQueue::with_pressure(options, move |queue| weights.lock().push(queue.charged_weight()));

    let cache = RangeCache::new(&queue);
    cache.writer(0).append(62, vec![vec![0_u8]; 5]).unwrap();
    assert_eq!(cache.put((0, 0), vec![0]).unwrap_err().reason, Reason::OverBudget);
    assert_eq!(*seen.lock(), [2, 5, 5]);
}

#[test]
fn batch_is_charged_page_by_page_and_the_excess_is_rejected() {
    let mut options = options(0, false);
    options.budget = 100;
    let fixture = Fixture::with(options, 8_192);
    let mut inserter = fixture.cache.inserter();
    let batch = (62..67).map(|entry| ((1, entry), fixture.value((1, entry), 30), 0));
    let refused = inserter.insert_batch(batch, at(1));
    let refused: Vec<_> = refused.into_iter().map(|refused| (refused.position, refused.reason)).collect();
    assert_eq!(refused, [((1, 66), Reason::OverBudget)]);
    assert_eq!((fixture.queue.charged_weight(), fixture.cache.weight(), fixture.cache.len()), (120, 120, 4));
    drop(inserter);
    fixture.clear_and_check();
}

#[test]
fn pressure_callback_that_panics_in_the_middle_of_a_batch_leaves_no_charge() {
    let mut options = options(0, false);
    options.budget = 4;
    let queue = EvictionQueue::with_pressure(options, |queue| assert!(queue.charged_weight() < 3));

    let cache = RangeCache::new(&queue);
    assert!(unwind::catch(|| cache.writer(0).append(0, vec![vec![0_u8]; 10])).is_err());
    assert_eq!((cache.len(), cache.weight(), queue.charged_weight()), (0, 0, 0));
}

#[test]
fn empty_page_does_not_end_a_pass() {
    let fixture = Fixture::with(options(0, false), 8_192);
    assert_eq!(fixture.evict_before(0, 10), (0, 0));

    // The page stays first in the order, because the inserter holds it.
    let mut inserter = fixture.cache.inserter();
    inserter.put((1, 0), fixture.value((1, 0), 1)).unwrap();
    fixture.cache.remove((1, 0));
    fixture.put((2, 0), 1);
    assert_eq!(fixture.evict_before(2, 10), (1, 1));

    drop(inserter);
    fixture.assert_empty();
}
