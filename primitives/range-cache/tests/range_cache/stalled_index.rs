//! Stalls a thread just before or after each step of the index and eviction protocols, and checks that others
//! make progress.

use crate::common::{Fixture, at, evicted};
use crate::stall_support::{POSITION, fixture, run_stalled, try_insert};
use folio_range_cache::{EvictError, Reason};
use folio_sync::test_util::pause::{Stop, When};

/// Inserts and removes an entry, which links and unlinks its page and the nodes above it.
fn insert_and_remove(fixture: &Fixture) {
    drop(fixture.cache.insert(POSITION, fixture.value(POSITION, 1), 0, at(1)));
    fixture.cache.remove_range(POSITION..=POSITION);
}

/// Creates a fixture whose node pool is not empty.
fn with_pooled_nodes() -> Fixture {
    let fixture = fixture();
    fixture.put((77, 0), 1);
    fixture.cache.remove_ledger(77);
    fixture
}

/// Stalls `operation` before and then after `step`, and checks that inserts, range reads and removals still
/// work.
fn stall_before_and_after(step: &'static str, fixture: impl Fn() -> Fixture, operation: fn(&Fixture)) {
    for when in [When::Before, When::After] {
        run_stalled(step, when, fixture(), operation, |fixture| {
            assert!(matches!(try_insert(fixture), None | Some(Reason::Busy | Reason::Occupied)));
            fixture.put_all(3, 0..130);
            assert_eq!(fixture.positions((3, 0)..(4, 0)).len(), 130);
            assert_eq!(fixture.cache.remove_ledger(3).entries, 130);
        });
    }
}

/// Pooled to linked. A node that is taken but not yet linked is private to its thread.
#[test]
fn inserter_stalled_at_taking_a_pooled_node() {
    stall_before_and_after("index.take_node", with_pooled_nodes, insert_and_remove);
}

/// Pooled to linked. Other threads either link their own node first, or use this one.
#[test]
fn inserter_stalled_at_linking_a_node() {
    stall_before_and_after("index.link_node", with_pooled_nodes, insert_and_remove);
}

/// A reservation keeps a node linked even if it has no children.
#[test]
fn inserter_stalled_at_entering_a_node() {
    let with_a_neighbour = || {
        let fixture = fixture();
        fixture.put((1, 100), 1);
        fixture
    };
    stall_before_and_after("index.enter", with_a_neighbour, insert_and_remove);
}

/// Linked to sealed. Other threads can seal the childless node, or link new children in it.
#[test]
fn remover_stalled_at_leaving_a_node() {
    stall_before_and_after("index.leave", with_pooled_nodes, insert_and_remove);
}

#[test]
fn remover_stalled_at_sealing_a_node() {
    stall_before_and_after("index.seal", with_pooled_nodes, insert_and_remove);
}

/// Sealed to pooled. Any thread that finds a sealed node unlinks it.
#[test]
fn remover_stalled_at_unlinking_a_node() {
    stall_before_and_after("index.unlink_node", with_pooled_nodes, insert_and_remove);
}

#[test]
fn remover_stalled_at_returning_a_node_to_the_pool() {
    stall_before_and_after("index.put_node", with_pooled_nodes, insert_and_remove);
}

/// Only one of the threads that create a page at a position links it.
#[test]
fn inserter_stalled_at_linking_a_page() {
    stall_before_and_after("index.link_page", fixture, insert_and_remove);
}

/// Any thread that finds a sealed page unlinks it.
#[test]
fn remover_stalled_at_unlinking_a_page() {
    stall_before_and_after("index.unlink_page", fixture, insert_and_remove);
}

/// A counted reader only keeps one page allocated. It does not retain the page's values.
#[test]
fn reader_stalled_at_updating_the_reader_count() {
    let with_entry = || {
        let fixture = fixture();
        fixture.put(POSITION, 1);
        fixture
    };
    let read = |fixture: &Fixture| drop(fixture.cache.get(POSITION));
    for step in ["index.count_in", "index.count_out"] {
        stall_before_and_after(step, with_entry, read);
        for when in [When::Before, When::After] {
            run_stalled(step, when, with_entry(), read, |fixture| {
                assert_eq!(fixture.cache.clear().entries, 1);
                assert_eq!((fixture.cache.pages(), fixture.cache.retired_weight()), (0, 0));
                assert_eq!(
                    fixture.tracker.copies(),
                    usize::from(step == "index.count_out"),
                    "only the reader's clone may remain"
                );
            });
        }
    }
}

/// A reader does not hold the nodes that it traverses, so they can be reused during the stall.
#[test]
fn reader_stalled_at_reading_a_node() {
    let read = |fixture: &Fixture| drop(fixture.cache.get(POSITION));
    let with_entry = || {
        let fixture = fixture();
        fixture.put(POSITION, 1);
        fixture
    };
    for when in [When::Before, When::After] {
        run_stalled("index.read_node", when, with_entry(), read, |fixture| {
            assert_eq!(fixture.cache.clear().entries, 1);
            assert_eq!(fixture.cache.pages(), 0);
            // Reuses the node for another ledger.
            fixture.put_all(-8, 0..10);
        });
    }
}

#[test]
fn remover_stalled_at_releasing_a_page() {
    stall_before_and_after("index.release", fixture, insert_and_remove);
}

#[test]
fn page_is_evictable_while_its_creator_is_stalled_at_linking_or_ranking_it() {
    for step in ["index.link_page", "ranking.move"] {
        for when in [When::Before, When::After] {
            let fixture = fixture();
            let stop = Stop::new(step, when);
            std::thread::scope(|scope| {
                scope.spawn(|| stop.run(|| insert_and_remove(&fixture)));
                let _stalled = stop.stopped();
                fixture.put((1, 7), 1);
                let pass = fixture.queue.evict_before(at(2), at(2));
                assert_eq!(evicted(pass.unwrap()), (1, 1), "{when:?} {step}");
            });
            assert_eq!((fixture.queue.keys(), fixture.queue.pages()), (0, 0));
        }
    }
}

#[test]
fn insert_while_a_pass_withdraws_the_key_of_its_page_stays_evictable() {
    for when in [When::Before, When::After] {
        let fixture = fixture();
        let _reader = fixture.cache.reader(1, 0).unwrap();
        fixture.put((1, 0), 1);

        let stop = Stop::new("ranking.withdraw", when);
        std::thread::scope(|scope| {
            scope.spawn(|| stop.run(|| assert_eq!(fixture.evict_weight(1, 2), (1, 1))));
            let _stalled = stop.stopped();
            fixture.put((1, 1), 1);
        });
        assert_eq!((fixture.queue.keys(), fixture.evict_weight(1, 3)), (1, (1, 1)), "{when:?}");
    }
}

/// Inserts, reads and removals continue, and other evictions fail immediately with `Busy`.
#[test]
fn stalled_evictor_blocks_only_other_evictions() {
    for (step, when) in
        [("sweep.judge", When::Before), ("sweep.judge", When::After), ("sweep.evict", When::Before)]
    {
        let fixture = fixture();
        fixture.put_all(4, 0..10);
        let pass = |fixture: &Fixture| {
            let evicted = fixture.queue.evict_before(at(2), at(3)).unwrap();
            assert_eq!(evicted.entries, 0, "its victims were removed during the stall");
        };
        run_stalled(step, when, fixture, pass, |fixture| {
            let pass = fixture.queue.evict_weight(1, at(2));
            assert_eq!(pass, Err(EvictError::Busy));
            assert_eq!(fixture.queue.evict_before(at(1), at(2)), Err(EvictError::Busy));
            assert_eq!(fixture.cache.remove_ledger(4).entries, 10);
        });
    }
}

#[test]
fn stalled_evictor_may_evict_an_entry_that_replaced_its_victim() {
    let fixture = fixture();
    fixture.put(POSITION, 1);
    // Keeps the page linked.
    fixture.put_at((1, 9), 1, 0, 100);
    let pass = |fixture: &Fixture| assert_eq!(fixture.evict_before(2, 3), (1, 1));
    run_stalled("page.remove", When::Before, fixture, pass, |fixture| {
        assert_eq!(fixture.cache.remove_range(POSITION..=POSITION).entries, 1);
        fixture.put_at(POSITION, 1, 0, 100);
    });
}
