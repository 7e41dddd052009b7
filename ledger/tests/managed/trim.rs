//! Trimming: which ledgers go, and when.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{LedgerOptions, Position};
use folio_sync::time::Clock;

use crate::world::{Fault, NAME, Op, World, at, broken, layout, small};

/// Nothing is kept that no cursor needs.
fn unkept() -> LedgerOptions {
    LedgerOptions { retention_time: Some(Duration::ZERO), retention_bytes: Some(0), ..small() }
}

const HOUR: Duration = Duration::from_secs(60 * 60);

/// I49, bug 45: a strict prefix goes, up to the slowest cursor, and never the ledger that is open.
#[test]
fn ledgers_go_when_the_slowest_cursor_has_deleted_them() {
    let world = World::new();
    let ledger = world.open(unkept());
    let slow = ledger.cursor(Position::EARLIEST, || ());
    let fast = ledger.cursor(Position::EARLIEST, || ());
    world.append(&ledger, 0..14);
    fast.clear_backlog().unwrap();
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [0, 1, 2, 3], "the slow one needs them");
    slow.mark_delete(at(1, 3)).unwrap();
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [1, 2, 3]);
    // In any order: the mark comes with the last one that was left.
    assert_eq!(slow.delete([at(2, 0), at(2, 1), at(2, 2), at(2, 3)]), Ok(4));
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [1, 2, 3]);
    assert_eq!(slow.delete([at(1, 3)]), Ok(1));
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [3]);
    assert_eq!(slow.first_unacked(), at(3, 0));
    slow.clear_backlog().unwrap();
    ledger.trim();
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [3], "entries go there");
    assert_eq!(ledger.statistics().trimmed_ledgers, 3);
    assert_eq!((ledger.statistics().entries, ledger.statistics().ledgers), (2, 1));
}

/// I49, bug 49: the last closed ledger goes, though the cursor stands behind its last entry.
#[test]
fn the_last_closed_ledger_goes_too() {
    let world = World::new();
    let ledger = world.open(unkept());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.append(&ledger, 0..4);
    cursor.clear_backlog().unwrap();
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [1]);
    assert_eq!((cursor.position(), cursor.first_unacked()), (at(1, 0), at(1, 0)));
}

/// Nobody reads: what is behind goes as the next ledger comes.
#[test]
fn without_a_cursor_nothing_is_needed() {
    let world = World::new();
    let ledger = world.open(unkept());
    world.append(&ledger, 0..9);
    assert_eq!(world.stores.ledgers(NAME), [2]);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(world.read_all(&cursor), layout(&[(2, 1)], 8));
}

/// A cursor that goes lets go what only it needed.
#[test]
fn a_dropped_cursor_needs_nothing() {
    let world = World::new();
    let ledger = world.open(unkept());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.append(&ledger, 0..9);
    assert_eq!(world.stores.ledgers(NAME), [0, 1, 2]);
    drop(cursor);
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [2]);
}

/// 1.15: what is closed is kept for its time, and then goes though nothing else happens.
#[test]
fn ledgers_are_kept_for_their_time() {
    let world = World::new();
    world.clock.set_wall(std::time::UNIX_EPOCH + HOUR);
    let ledger = world.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: None, ..small() });
    world.append(&ledger, 0..4);
    world.wait(HOUR / 2);
    world.append(&ledger, 4..9);
    assert_eq!(world.stores.ledgers(NAME), [0, 1, 2]);
    world.wait(HOUR / 2);
    assert_eq!(world.stores.ledgers(NAME), [1, 2]);
    world.wait(HOUR / 2);
    assert_eq!(world.stores.ledgers(NAME), [2]);
    assert_eq!(world.timers.pending(), 1, "the age of the open one");
}

/// 1.15: at least so many bytes stay; with both limits what is beyond either goes.
#[test]
fn ledgers_are_kept_for_their_bytes() {
    // Four entries of four bytes each are a ledger.
    for (bytes, kept) in
        [(None, 0..6), (Some(0), 5..6), (Some(17), 4..6), (Some(48), 2..6), (Some(u64::MAX), 0..6)]
    {
        let world = World::new();
        let ledger = world.open(LedgerOptions { retention_time: None, retention_bytes: bytes, ..small() });
        world.append(&ledger, 0..21);
        assert!(world.stores.ledgers(NAME).into_iter().eq(kept.clone()), "{bytes:?}");
        let left: u64 = ledger.statistics().bytes;
        assert_eq!(left, (4 * u64::try_from(kept.count()).unwrap() - 3) * 4, "{bytes:?}");
    }
    let world = World::new();
    let ledger =
        world.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: Some(17), ..small() });
    world.append(&ledger, 0..21);
    assert_eq!(world.stores.ledgers(NAME), [4, 5]);
}

/// 1.15: what was written before a restart counts, too.
#[test]
fn retention_by_bytes_counts_what_was_written_before_a_restart() {
    let world = World::new();
    let options = || LedgerOptions { retention_time: None, retention_bytes: Some(17), ..small() };
    for n in 0..20 {
        let ledger = world.open(options());
        world.append(&ledger, n * 3..n * 3 + 3);
        assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));
    }
    let ledger = world.open(options());
    // Two with twelve bytes each, and the one that is open.
    assert_eq!((world.stores.ledgers(NAME).len(), ledger.statistics().bytes), (3, 24));
}

/// 1.15: a ledger that was closed when the clock was ahead is as old as the next one.
#[test]
fn a_clock_that_was_ahead_once_does_not_keep_ledgers_for_ever() {
    let world = World::new();
    let now = std::time::UNIX_EPOCH + HOUR * 24 * 365 * 50;
    world.clock.set_wall(now + HOUR * 24 * 365);
    let ledger = world.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: None, ..small() });
    world.append(&ledger, 0..8);
    world.clock.set_wall(now);
    world.append(&ledger, 8..13);
    world.wait(HOUR / 2);
    assert_eq!(world.stores.ledgers(NAME), [0, 1, 2, 3]);
    world.wait(HOUR / 2);
    assert_eq!(world.stores.ledgers(NAME), [3]);
}

/// I49, bug 48: the first ledger that is kept ends a trim, though a later one might go.
#[test]
fn there_are_no_holes() {
    let world = World::new();
    let at_hour = |hour| world.clock.set_wall(std::time::UNIX_EPOCH + HOUR * hour);
    at_hour(10);
    let ledger = world.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: None, ..small() });
    world.append(&ledger, 0..4);
    // The time of day goes back: what is closed now seems to be older than what was closed before.
    at_hour(5);
    world.append(&ledger, 4..9);
    at_hour(10);
    ledger.trim();
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [0, 1, 2], "the second would have its time");
    at_hour(11);
    ledger.trim();
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [2]);
}

/// I50: who could not write the list deletes nothing, and has in memory what is kept; the next time it goes. I51: a cursor begins behind what a list leaves out
/// that may still be written.
#[test]
fn a_list_that_is_not_written_trims_nothing() {
    for (fault, left) in [(Fault::Fails(StoreError::Full), 9), (Fault::Fails(broken()), 5)] {
        let world = World::new();
        let ledger = world.open(unkept());
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        world.append(&ledger, 0..9);
        world.stores.plan(Op::Commit, fault);
        cursor.mark_delete(at(1, 0)).unwrap();
        world.worker.run_all();
        assert_eq!((world.stores.ledgers(NAME), ledger.statistics().ledgers), (vec![0, 1, 2], 3));
        assert_eq!(ledger.statistics().failed_trims, 1);
        let other = ledger.cursor(Position::EARLIEST, || ());
        assert_eq!(world.read_all(&other).len(), left);
        assert_eq!(world.read_all(&cursor).len(), 5, "nothing is gone");
        drop(other);
        ledger.trim();
        world.worker.run_all();
        assert_eq!(world.stores.ledgers(NAME), [1, 2]);
    }
}

/// I51: what a list leaves out that may still be written stays left out, though less is to go by a clock that was set back.
#[test]
fn a_trim_of_less_does_not_open_what_an_earlier_one_may_have_closed() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: None, ..small() });
    world.append(&ledger, 0..5);
    world.clock.advance(HOUR / 2);
    world.append(&ledger, 5..9);
    let wall = world.clock.wall();
    world.clock.set_wall(wall + HOUR * 2);
    world.stores.plan(Op::Commit, Fault::Stuck);
    world.stores.plan(Op::Commit, Fault::Stuck);
    ledger.trim();
    world.worker.run_all();
    world.wait(LedgerOptions::default().metadata_timeout);
    world.clock.set_wall(wall + HOUR * 3 / 4);
    ledger.trim();
    world.worker.run_all();
    assert_eq!(world.stores.held(), 2);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(cursor.position(), at(2, 0));
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(world.read_all(&cursor), layout(&[(2, 1)], 8));
}

/// I51, bug 47: a cursor that is opened while the list is being written begins behind what goes.
#[test]
fn a_cursor_that_opens_while_ledgers_go_begins_behind_them() {
    let world = World::new();
    let ledger = world.open(unkept());
    let first = ledger.cursor(Position::EARLIEST, || ());
    world.append(&ledger, 0..9);
    world.stores.plan(Op::Commit, Fault::Stuck);
    first.mark_delete(at(1, 0)).unwrap();
    world.worker.run_all();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(cursor.position(), at(1, 0));
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(world.read_all(&cursor), layout(&[(1, 4), (2, 1)], 4));
}

/// trap b: a deletion that the store fails is tried again until it is done.
#[test]
fn a_deletion_that_fails_is_tried_again() {
    let world = World::new();
    let ledger = world.open(unkept());
    for _ in 0..3 {
        world.stores.plan(Op::Delete, Fault::Fails(broken()));
    }
    world.append(&ledger, 0..5);
    assert_eq!(world.stores.ledgers(NAME), [0, 1]);
    assert_eq!((ledger.statistics().ledgers, ledger.statistics().failed_deletions), (1, 1));
    world.wait(Duration::from_secs(10));
    assert_eq!((world.stores.ledgers(NAME), ledger.statistics().failed_deletions), (vec![1], 3));
}

/// A deletion that is to be tried again does not keep the stores when the ledger is closed; whoever opens it next does it.
#[test]
fn a_failed_deletion_keeps_nothing_after_the_close() {
    let world = World::new();
    let before = world.stores.references();
    let ledger = world.open(unkept());
    (0..8).for_each(|_| world.stores.plan(Op::Delete, Fault::Fails(broken())));
    world.append(&ledger, 0..5);
    world.wait(Duration::from_secs(2));
    drop(ledger);
    world.worker.run_all();
    assert_eq!((world.stores.references(), world.timers.pending()), (before, 0));
    assert_eq!(world.stores.ledgers(NAME), [0, 1]);
    world.stores.forget_plan();
    let _ledger = world.open(unkept());
    assert!(!world.stores.ledgers(NAME).contains(&0));
}

/// What could not be deleted before the process ended is deleted by who opens it next.
#[test]
fn what_was_left_over_goes_when_it_is_opened_again() {
    let world = World::new();
    let ledger = world.open(unkept());
    world.stores.plan(Op::Delete, Fault::Fails(broken()));
    world.append(&ledger, 0..5);
    world.dies(ledger);
    assert_eq!(world.stores.ledgers(NAME), [0, 1]);
    let next = World::over(world.stores.clone());
    let ledger = next.open(small());
    assert_eq!(next.all(&ledger), layout(&[(1, 1)], 4));
    assert_eq!(next.stores.ledgers(NAME).len(), 2);
    assert!(!next.stores.ledgers(NAME).contains(&0));
}

/// I52, trap a: asked for when there is nothing to do it does nothing, and keeps nothing from being done later.
#[test]
fn a_trim_without_anything_to_trim_is_nothing() {
    let world = World::new();
    let ledger = world.open(unkept());
    for _ in 0..3 {
        ledger.trim();
        world.worker.run_all();
    }
    assert_eq!(world.stores.asked_of(Op::Commit), []);
    world.append(&ledger, 0..5);
    assert_eq!(world.stores.ledgers(NAME), [1]);
}

/// I52: A trim, a roll and a change of properties at the same time are written one after the other, each with what the others did.
#[test]
fn changes_of_the_list_come_one_after_another() {
    let world = World::new();
    let ledger = world.open(unkept());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.append(&ledger, 0..7);
    world.stores.plan(Op::Commit, Fault::Stuck);
    let colour = [("colour".to_owned(), "red".to_owned())].into();
    let changed = world.ask(|done| ledger.set_properties(colour, done));
    cursor.mark_delete(at(1, 1)).unwrap();
    world.append(&ledger, 7..9);
    assert_eq!(world.stores.let_go(), 1);
    world.worker.run_all();
    assert_eq!(changed.once(), Ok(()));
    assert_eq!(world.stores.ledgers(NAME), [1, 2]);
    assert_eq!(ledger.properties().len(), 1);
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    let ledger = next.open(small());
    assert_eq!(next.all(&ledger), layout(&[(1, 4), (2, 1)], 4));
    assert_eq!(ledger.properties().len(), 1);
}

/// I49: what cursors let go while a list is being written goes after that, and what a failure has kept later.
#[test]
fn what_is_let_go_during_a_trim_goes_with_the_next() {
    for drops in [false, true] {
        let world = World::new();
        let ledger = world.open(unkept());
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        world.append(&ledger, 0..9);
        world.stores.plan(Op::Commit, Fault::Stuck);
        cursor.mark_delete(at(1, 0)).unwrap();
        world.worker.run_all();
        cursor.mark_delete(if drops { at(1, 1) } else { at(2, 0) }).unwrap();
        let cursor = if drops {
            drop(cursor);
            None
        } else {
            Some(cursor)
        };
        world.worker.run_all();
        world.stores.let_go();
        world.worker.run_all();
        assert_eq!(world.stores.ledgers(NAME), [2], "dropped: {drops}");
        drop(cursor);
    }
    let world = World::new();
    let ledger = world.open(unkept());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    world.append(&ledger, 0..9);
    world.stores.plan(Op::Commit, Fault::Fails(StoreError::Busy));
    cursor.mark_delete(at(2, 1)).unwrap();
    world.worker.run_all();
    assert_eq!(world.stores.ledgers(NAME), [0, 1, 2]);
    world.wait(Duration::from_secs(60));
    assert_eq!(world.stores.ledgers(NAME), [2]);
}

/// What is kept for a time goes after it, though the ledger has ended.
#[test]
fn a_terminated_ledger_is_trimmed_when_its_time_is_over() {
    let world = World::new();
    let hour = Duration::from_secs(60 * 60);
    let options = LedgerOptions { retention_time: Some(hour), retention_bytes: Some(0), ..small() };
    let ledger = world.open(LedgerOptions { retention_bytes: None, ..options });
    world.append(&ledger, 0..10);
    assert!(world.ask(|done| ledger.terminate(done)).once().is_ok());
    world.wait(hour * 2);
    world.wait(hour * 2);
    assert_eq!(world.stores.ledgers(NAME), [2]);
}
