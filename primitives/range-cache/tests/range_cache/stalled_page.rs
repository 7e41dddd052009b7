//! Stalls a thread just before or after each step of the page protocol, and checks that others make progress.

use std::thread;

use crate::common::{Fixture, Value, at, rejection, removed};
use crate::stall_support::{
    POSITION, assert_others_make_progress, fixture, run_stalled, run_stalled_after, try_insert,
};
use folio_range_cache::{Inserter, Reason};
use folio_sync::test_util::pause::{Stop, When};

/// Creates a fixture with an entry at `POSITION`.
fn with_entry() -> Fixture {
    let fixture = fixture();
    fixture.put(POSITION, 1);
    fixture
}

fn insert(fixture: &Fixture) {
    drop(fixture.cache.insert(POSITION, fixture.value(POSITION, 1), 0, at(1)));
}

fn remove(fixture: &Fixture) {
    fixture.cache.remove_range(POSITION..=POSITION);
}

fn read(fixture: &Fixture) {
    drop(fixture.cache.get(POSITION));
}

/// Removes the entry from inside a visitor, while its page is pinned.
fn remove_while_pinned(fixture: &Fixture) {
    fixture.cache.for_each_in_range(POSITION..=POSITION, |_, _| remove(fixture));
}

/// Asserts that the slot is claimed but has no visible entry.
#[track_caller]
fn assert_busy(fixture: &Fixture) {
    assert_eq!(try_insert(fixture), Some(Reason::Busy));
    assert!(!fixture.cache.contains(POSITION) && fixture.cache.get(POSITION).is_none());
    assert_eq!(removed(fixture.cache.remove_range(POSITION..=POSITION)), (0, 0));
}

/// Asserts that the slot is empty and accepts an insert.
#[track_caller]
fn assert_free(fixture: &Fixture) {
    assert!(!fixture.cache.contains(POSITION));
    assert_eq!(try_insert(fixture), None);
}

/// Asserts that the slot has a visible entry.
#[track_caller]
fn assert_present(fixture: &Fixture) {
    assert_eq!(try_insert(fixture), Some(Reason::Occupied));
    assert!(fixture.cache.contains(POSITION));
}

/// Creates a fixture whose page takes no append at `POSITION`, because `holder` has inserted after it.
fn after_an_append() -> (Fixture, Inserter<Value>) {
    let fixture = fixture();
    let mut holder = fixture.cache.inserter();
    let later = (POSITION.0, POSITION.1 + 20);
    holder.put(later, fixture.value(later, 0)).unwrap();
    assert!(fixture.cache.remove(later));
    (fixture, holder)
}

/// Like [`run_stalled`] for an insert, both where it appends and where it cannot.
fn run_stalled_insert([append, other]: [&'static str; 2], when: When, while_stalled: impl Fn(&Fixture)) {
    // The insert first appends the key of its page.
    run_stalled_after(Some("ranking.move"), append, when, fixture(), insert, &while_stalled);

    let (fixture, holder) = after_an_append();
    let insert = |fixture: &Fixture| {
        insert(fixture);
        drop(holder);
    };
    run_stalled(other, when, fixture, insert, while_stalled);
}

/// Free to claimed. Other inserts succeed before the claim, and are `Busy` after it.
#[test]
fn inserter_stalled_at_claim() {
    const STEPS: [&str; 2] = ["page.claim_append", "page.claim"];
    run_stalled_insert(STEPS, When::Before, assert_free);
    run_stalled_insert(STEPS, When::After, assert_busy);
    // Another inserter can win the slot during the stall.
    run_stalled_insert(STEPS, When::Before, |fixture| fixture.put(POSITION, 1));
}

/// Claimed to present. Once published, the entry can be read and removed although its inserter is stalled.
#[test]
fn inserter_stalled_at_publish() {
    const STEPS: [&str; 2] = ["page.publish_append", "page.publish"];
    run_stalled_insert(STEPS, When::Before, assert_busy);
    run_stalled_insert(STEPS, When::After, |fixture| {
        assert_present(fixture);
        assert_eq!(removed(fixture.cache.clear()), (1, 1));
        assert_free(fixture);
    });
}

/// Present to won. Before the step, another remover can win. After it, the entry is gone but its slot is
/// busy.
#[test]
fn remover_stalled_at_remove() {
    run_stalled("page.remove", When::Before, with_entry(), remove, |fixture| {
        assert_present(fixture);
        assert_eq!(removed(fixture.cache.remove_ledger(1)), (1, 1));
        assert_free(fixture);
    });
    run_stalled("page.remove", When::After, with_entry(), remove, assert_busy);
}

/// The slot stays busy while the remover checks for readers.
#[test]
fn remover_stalled_at_pin_check() {
    run_stalled("page.look", When::Before, with_entry(), remove, assert_busy);
    run_stalled("page.look", When::After, with_entry(), remove, assert_busy);
    // A reader that arrives after the check does not see the value that is being moved out.
    run_stalled("page.look", When::After, with_entry(), remove, |fixture| {
        fixture.put((1, 9), 1);
        assert_eq!(fixture.positions((1, 0)..(1, 10)), [(1, 9)]);
    });
}

/// Won to free. The slot is usable as soon as its `claimed` bit is cleared.
#[test]
fn remover_stalled_at_free() {
    run_stalled("page.free", When::Before, with_entry(), remove, assert_busy);
    run_stalled("page.free", When::After, with_entry(), remove, assert_free);
}

/// An unreleased reservation keeps the page linked, but blocks nothing.
#[test]
fn remover_stalled_at_reservation_release() {
    let assert_page_stays_linked = |fixture: &Fixture| {
        assert_free(fixture);
        fixture.cache.clear();
        assert_eq!((fixture.cache.len(), fixture.cache.pages()), (0, 1));
    };
    run_stalled("page.give_back", When::Before, with_entry(), remove, assert_page_stays_linked);
    // After the release, another thread may seal the page.
    run_stalled("page.give_back", When::After, with_entry(), remove, assert_free);
}

/// Other threads can reserve, seal and unlink the page without waiting for the stalled remover.
#[test]
fn remover_stalled_at_seal() {
    run_stalled("page.seal", When::Before, with_entry(), remove, |fixture| {
        assert_free(fixture);
        fixture.put(POSITION, 1);
        assert_eq!(removed(fixture.cache.clear()), (1, 1));
        assert_eq!(fixture.cache.pages(), 0, "another thread has sealed and unlinked it");
    });
    run_stalled("page.seal", When::After, with_entry(), remove, |fixture| {
        assert_free(fixture);
        assert_eq!(fixture.cache.pages(), 0, "another thread unlinked the sealed page");
    });
}

/// Won to retired. A value in a pinned page stays charged, but its position can be refilled.
#[test]
fn remover_stalled_at_retire() {
    for when in [When::Before, When::After] {
        run_stalled("page.retire", when, with_entry(), remove_while_pinned, |fixture| {
            assert_free(fixture);
            let retired = fixture.cache.retired_weight();
            assert!((1..=64).contains(&retired), "{retired} is more than a page");
        });
    }
}

/// Retired to won. Other threads can reclaim a retired value only until the stalled thread has taken it.
#[test]
fn last_reader_stalled_at_taking_retired_slots() {
    run_stalled("page.take", When::Before, with_entry(), remove_while_pinned, |fixture| {
        assert_free(fixture);
        assert_eq!(fixture.cache.retired_weight(), 0, "another thread reclaimed it");
    });
    run_stalled("page.take", When::After, with_entry(), remove_while_pinned, |fixture| {
        assert_free(fixture);
        assert_eq!(fixture.cache.retired_weight(), 1);
    });
}

#[test]
fn last_reader_leaves_reclamation_to_a_new_reader() {
    let (fixture, stop) = (with_entry(), Stop::new("page.take", When::After));
    fixture.put((1, 9), 1);
    thread::scope(|scope| {
        let last = scope.spawn(|| stop.run(|| remove_while_pinned(&fixture)));
        let stopped = stop.stopped();
        let mut stopped = Some((stopped, last));
        fixture.cache.for_each_in_range((1, 9)..=(1, 9), |_, _| {
            let (stopped, last) = stopped.take().unwrap();
            drop(stopped);
            last.join().unwrap();
            assert_free(&fixture);
            assert_eq!(fixture.cache.retired_weight(), 1, "the slot was retired again");
        });
    });
    assert_free(&fixture);
    fixture.clear_and_check();
}

/// Won back to retired. Other threads can reclaim the value only after its `retired` bit is restored.
#[test]
fn last_reader_stalled_at_restoring_retired_slots() {
    for when in [When::Before, When::After] {
        let (fixture, take) = (with_entry(), Stop::new("page.take", When::After));
        let put_back = take.then("page.put_back", when);
        fixture.put((1, 9), 1);
        thread::scope(|scope| {
            let last = scope.spawn(|| take.run(|| remove_while_pinned(&fixture)));
            take.wait_until_stopped();
            let mut stopped = None;
            fixture.cache.for_each_in_range((1, 9)..=(1, 9), |_, _| {
                take.release();
                stopped = Some(put_back.stopped());
                assert_free(&fixture);
                assert_eq!(fixture.cache.retired_weight(), 1);
            });
            assert_others_make_progress(&fixture);
            match when {
                When::Before => {
                    assert_free(&fixture);
                    assert_eq!(fixture.cache.retired_weight(), 1, "the stalled thread still owns it");
                }
                When::After => {
                    assert_free(&fixture);
                    assert_eq!(
                        fixture.cache.retired_weight(),
                        0,
                        "the second reader reclaimed it as it left"
                    );
                }
            }
            assert!(!last.is_finished(), "the thread must be stalled {when:?} page.put_back");
            drop(stopped);
            last.join().unwrap();
        });
        assert_free(&fixture);
        fixture.clear_and_check();
    }
}

/// A reader retains nothing before it pins the page, and at most that page's values afterwards.
#[test]
fn reader_stalled_at_pin() {
    run_stalled("page.enter", When::Before, with_entry(), read, |fixture| {
        remove(fixture);
        assert_free(fixture);
    });
    run_stalled("page.enter", When::After, with_entry(), read, assert_removal_retires);
}

/// Removes the entry from a pinned page, and asserts that its value is retired and still charged.
#[track_caller]
fn assert_removal_retires(fixture: &Fixture) {
    assert_eq!(removed(fixture.cache.remove_range(POSITION..=POSITION)), (1, 1));
    assert_free(fixture);
    let retired = fixture.cache.retired_weight();
    assert!((1..=64).contains(&retired), "{retired} is more than a page");
    assert_eq!(fixture.queue.charged_weight(), retired + fixture.cache.weight());
}

/// The page is pinned both before and after the reader loads the `present` bits.
#[test]
fn reader_stalled_at_load() {
    run_stalled("page.read", When::Before, with_entry(), read, assert_removal_retires);
    run_stalled("page.read", When::After, with_entry(), read, assert_removal_retires);
}

/// Removed values are retired until the reader has decremented `pins`.
#[test]
fn reader_stalled_at_unpin() {
    run_stalled("page.leave", When::Before, with_entry(), read, assert_removal_retires);
    run_stalled("page.leave", When::After, with_entry(), read, |fixture| {
        remove(fixture);
        assert_free(fixture);
    });
}

/// A reservation keeps an empty page linked.
#[test]
fn inserter_stalled_at_reserve() {
    run_stalled("page.reserve", When::Before, with_entry(), insert, |fixture| {
        fixture.cache.clear();
        assert_eq!(fixture.cache.pages(), 0);
        assert_free(fixture);
    });
    run_stalled("page.reserve", When::After, with_entry(), insert, |fixture| {
        fixture.cache.clear();
        assert_eq!((fixture.cache.len(), fixture.cache.pages()), (0, 1));
        assert_free(fixture);
    });
}

/// The weight counts towards the budget before the entry is visible.
#[test]
fn inserter_stalled_at_charge() {
    run_stalled("inserter.charge", When::Before, fixture(), insert, assert_free);
    run_stalled("inserter.charge", When::After, fixture(), insert, |fixture| {
        assert!(fixture.queue.charged_weight() >= 1);
        assert_free(fixture);
    });
}

/// The duplicate insert pins the page while it updates the expected reads, so a removal retires the entry.
#[test]
fn duplicate_insert_stalled_at_replacing_the_count() {
    for (when, count) in [(When::Before, 0), (When::After, 7)] {
        let add = |fixture: &Fixture| {
            let rejected = fixture.cache.insert(POSITION, fixture.value(POSITION, 1), 7, at(1));
            assert_eq!(rejection(rejected), Some(Reason::Occupied));
        };
        run_stalled("inserter.adopt", when, with_entry(), add, |fixture| {
            assert_eq!(fixture.cache.expected_reads(POSITION), Some(count));
            assert_removal_retires(fixture);
        });
    }
}
