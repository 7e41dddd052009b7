//! Trimming and retention.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{LedgerOptions, Position};
use folio_sync::time::Clock;

use crate::harness::{Fault, Harness, NAME, Op, at, injected_error, layout, small_ledgers};

/// Returns options that trim a ledger as soon as no cursor needs it.
fn no_retention() -> LedgerOptions {
    LedgerOptions { retention_time: Some(Duration::ZERO), retention_bytes: Some(0), ..small_ledgers() }
}

const HOUR: Duration = Duration::from_hours(1);

#[test]
fn closed_ledgers_are_trimmed_up_to_the_slowest_cursor() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    let slow = ledger.cursor(Position::EARLIEST, || ());
    let fast = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..14);
    fast.clear_backlog().unwrap();
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [0, 1, 2, 3], "the slow cursor needs them");
    slow.mark_delete(at(1, 3)).unwrap();
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [1, 2, 3]);
    // Acknowledge out of order: the mark-delete position moves only when the gap is closed.
    assert_eq!(slow.delete([at(2, 0), at(2, 1), at(2, 2), at(2, 3)]), Ok(4));
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [1, 2, 3]);
    assert_eq!(slow.delete([at(1, 3)]), Ok(1));
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [3]);
    assert_eq!(slow.first_unacked(), at(3, 0));
    slow.clear_backlog().unwrap();
    ledger.trim();
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [3], "the open ledger is never trimmed");
    assert_eq!(ledger.statistics().trimmed_ledgers, 3);
    assert_eq!((ledger.statistics().entries, ledger.statistics().ledgers), (2, 1));
}

#[test]
fn last_closed_ledger_is_trimmed_once_consumed() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..4);
    cursor.clear_backlog().unwrap();
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [1]);
    assert_eq!((cursor.position(), cursor.first_unacked()), (at(1, 0), at(1, 0)));
}

#[test]
fn without_cursors_ledgers_are_trimmed_at_rollover() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    harness.append(&ledger, 0..9);
    assert_eq!(harness.stores.ledgers(NAME), [2]);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(harness.read_all(&cursor), layout(&[(2, 1)], 8));
}

#[test]
fn dropping_a_cursor_trims_the_ledgers_that_only_it_needed() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..9);
    assert_eq!(harness.stores.ledgers(NAME), [0, 1, 2]);
    drop(cursor);
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [2]);
}

#[test]
fn time_retention_trims_an_idle_ledger_on_schedule() {
    let harness = Harness::new();
    harness.clock.set_wall(std::time::UNIX_EPOCH + HOUR);
    let ledger =
        harness.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: None, ..small_ledgers() });
    harness.append(&ledger, 0..4);
    harness.advance(HOUR / 2);
    harness.append(&ledger, 4..9);
    assert_eq!(harness.stores.ledgers(NAME), [0, 1, 2]);
    harness.advance(HOUR / 2);
    assert_eq!(harness.stores.ledgers(NAME), [1, 2]);
    harness.advance(HOUR / 2);
    assert_eq!(harness.stores.ledgers(NAME), [2]);
    assert_eq!(harness.timers.pending(), 1, "only the rollover timer is left");
}

/// With both limits set, a ledger is trimmed when it exceeds either.
#[test]
fn size_retention_trims_only_beyond_retention_bytes() {
    // Each ledger has four entries of 4 bytes.
    for (bytes, retained) in
        [(None, 0..6), (Some(0), 5..6), (Some(17), 4..6), (Some(48), 2..6), (Some(u64::MAX), 0..6)]
    {
        let harness = Harness::new();
        let ledger =
            harness.open(LedgerOptions { retention_time: None, retention_bytes: bytes, ..small_ledgers() });
        harness.append(&ledger, 0..21);
        assert!(harness.stores.ledgers(NAME).into_iter().eq(retained.clone()), "{bytes:?}");
        let left: u64 = ledger.statistics().bytes;
        assert_eq!(left, (4 * u64::try_from(retained.count()).unwrap() - 3) * 4, "{bytes:?}");
    }
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions {
        retention_time: Some(HOUR),
        retention_bytes: Some(17),
        ..small_ledgers()
    });
    harness.append(&ledger, 0..21);
    assert_eq!(harness.stores.ledgers(NAME), [4, 5]);
}

#[test]
fn size_retention_counts_entries_from_before_a_restart() {
    let harness = Harness::new();
    let options = || LedgerOptions { retention_time: None, retention_bytes: Some(17), ..small_ledgers() };
    for n in 0..20 {
        let ledger = harness.open(options());
        harness.append(&ledger, n * 3..n * 3 + 3);
        assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    }
    let ledger = harness.open(options());
    // Two closed ledgers of 12 bytes each, and the open one.
    assert_eq!((harness.stores.ledgers(NAME).len(), ledger.statistics().bytes), (3, 24));
}

/// A ledger that was closed while the clock was ahead counts as no newer than the next ledger.
#[test]
fn close_time_in_the_future_does_not_block_time_retention() {
    let harness = Harness::new();
    let now = std::time::UNIX_EPOCH + HOUR * 24 * 365 * 50;
    harness.clock.set_wall(now + HOUR * 24 * 365);
    let ledger =
        harness.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: None, ..small_ledgers() });
    harness.append(&ledger, 0..8);
    harness.clock.set_wall(now);
    harness.append(&ledger, 8..13);
    harness.advance(HOUR / 2);
    assert_eq!(harness.stores.ledgers(NAME), [0, 1, 2, 3]);
    harness.advance(HOUR / 2);
    assert_eq!(harness.stores.ledgers(NAME), [3]);
}

#[test]
fn trim_stops_at_the_first_retained_ledger() {
    let harness = Harness::new();
    let at_hour = |hour| harness.clock.set_wall(std::time::UNIX_EPOCH + HOUR * hour);
    at_hour(10);
    let ledger =
        harness.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: None, ..small_ledgers() });
    harness.append(&ledger, 0..4);
    // Set the clock back, so that the second ledger appears older than the first.
    at_hour(5);
    harness.append(&ledger, 4..9);
    at_hour(10);
    ledger.trim();
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [0, 1, 2], "the expired second ledger waits for the first");
    at_hour(11);
    ledger.trim();
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [2]);
}

/// The next trim succeeds. If the outcome of the commit is unknown, a new cursor starts after the ledgers
/// that it would remove.
#[test]
fn trim_deletes_nothing_if_its_commit_fails() {
    for (fault, left) in [(Fault::Fail(StoreError::Full), 9), (Fault::Fail(injected_error()), 5)] {
        let harness = Harness::new();
        let ledger = harness.open(no_retention());
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        harness.append(&ledger, 0..9);
        harness.stores.inject(Op::Commit, fault);
        cursor.mark_delete(at(1, 0)).unwrap();
        harness.worker.run_all();
        assert_eq!((harness.stores.ledgers(NAME), ledger.statistics().ledgers), (vec![0, 1, 2], 3));
        assert_eq!(ledger.statistics().failed_trims, 1);
        let other = ledger.cursor(Position::EARLIEST, || ());
        assert_eq!(harness.read_all(&other).len(), left);
        assert_eq!(harness.read_all(&cursor).len(), 5, "no entry is lost");
        drop(other);
        ledger.trim();
        harness.worker.run_all();
        assert_eq!(harness.stores.ledgers(NAME), [1, 2]);
    }
}

/// The first commit times out but may still apply. The clock is then set back, so the second trim covers
/// fewer ledgers.
#[test]
fn smaller_trim_does_not_expose_ledgers_of_an_unresolved_one() {
    let harness = Harness::new();
    let ledger =
        harness.open(LedgerOptions { retention_time: Some(HOUR), retention_bytes: None, ..small_ledgers() });
    harness.append(&ledger, 0..5);
    harness.clock.advance(HOUR / 2);
    harness.append(&ledger, 5..9);
    let wall = harness.clock.wall();
    harness.clock.set_wall(wall + HOUR * 2);
    harness.stores.inject(Op::Commit, Fault::Stall);
    harness.stores.inject(Op::Commit, Fault::Stall);
    ledger.trim();
    harness.worker.run_all();
    harness.advance(LedgerOptions::default().metadata_timeout);
    harness.clock.set_wall(wall + HOUR * 3 / 4);
    ledger.trim();
    harness.worker.run_all();
    assert_eq!(harness.stores.held_count(), 2);
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(cursor.position(), at(2, 0));
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(harness.read_all(&cursor), layout(&[(2, 1)], 8));
}

#[test]
fn cursor_opened_during_a_trim_starts_after_the_trimmed_ledgers() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    let first = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..9);
    harness.stores.inject(Op::Commit, Fault::Stall);
    first.mark_delete(at(1, 0)).unwrap();
    harness.worker.run_all();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    assert_eq!(cursor.position(), at(1, 0));
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(harness.read_all(&cursor), layout(&[(1, 4), (2, 1)], 4));
}

#[test]
fn failed_ledger_deletion_is_retried() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    for _ in 0..3 {
        harness.stores.inject(Op::Delete, Fault::Fail(injected_error()));
    }
    harness.append(&ledger, 0..5);
    assert_eq!(harness.stores.ledgers(NAME), [0, 1]);
    assert_eq!((ledger.statistics().ledgers, ledger.statistics().failed_deletions), (1, 1));
    harness.advance(Duration::from_secs(10));
    assert_eq!((harness.stores.ledgers(NAME), ledger.statistics().failed_deletions), (vec![1], 3));
}

/// The next open deletes the ledger instead.
#[test]
fn close_cancels_deletion_retries_and_releases_the_stores() {
    let harness = Harness::new();
    let before = harness.stores.ref_count();
    let ledger = harness.open(no_retention());
    (0..8).for_each(|_| harness.stores.inject(Op::Delete, Fault::Fail(injected_error())));
    harness.append(&ledger, 0..5);
    harness.advance(Duration::from_secs(2));
    drop(ledger);
    harness.worker.run_all();
    assert_eq!((harness.stores.ref_count(), harness.timers.pending()), (before, 0));
    assert_eq!(harness.stores.ledgers(NAME), [0, 1]);
    harness.stores.clear_faults();
    let _ledger = harness.open(no_retention());
    assert!(!harness.stores.ledgers(NAME).contains(&0));
}

#[test]
fn open_deletes_a_trimmed_ledger_left_by_a_crash() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    harness.stores.inject(Op::Delete, Fault::Fail(injected_error()));
    harness.append(&ledger, 0..5);
    harness.crash(ledger);
    assert_eq!(harness.stores.ledgers(NAME), [0, 1]);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(small_ledgers());
    assert_eq!(next.read_ledger(&ledger), layout(&[(1, 1)], 4));
    assert_eq!(next.stores.ledgers(NAME).len(), 2);
    assert!(!next.stores.ledgers(NAME).contains(&0));
}

#[test]
fn empty_trim_writes_nothing_and_does_not_block_later_trims() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    for _ in 0..3 {
        ledger.trim();
        harness.worker.run_all();
    }
    assert_eq!(harness.stores.take_calls_of(Op::Commit), []);
    harness.append(&ledger, 0..5);
    assert_eq!(harness.stores.ledgers(NAME), [1]);
}

#[test]
fn concurrent_trim_rollover_and_property_change_are_all_persisted() {
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..7);
    harness.stores.inject(Op::Commit, Fault::Stall);
    let colour = [("colour".to_owned(), "red".to_owned())].into();
    let changed = harness.ask(ledger.set_properties(colour));
    cursor.mark_delete(at(1, 1)).unwrap();
    harness.append(&ledger, 7..9);
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
    assert_eq!(changed.result(), Ok(()));
    assert_eq!(harness.stores.ledgers(NAME), [1, 2]);
    assert_eq!(ledger.properties().len(), 1);
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(small_ledgers());
    assert_eq!(next.read_ledger(&ledger), layout(&[(1, 4), (2, 1)], 4));
    assert_eq!(ledger.properties().len(), 1);
}

#[test]
fn trim_runs_again_after_concurrent_acks_or_a_failed_commit() {
    for drops in [false, true] {
        let harness = Harness::new();
        let ledger = harness.open(no_retention());
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        harness.append(&ledger, 0..9);
        harness.stores.inject(Op::Commit, Fault::Stall);
        cursor.mark_delete(at(1, 0)).unwrap();
        harness.worker.run_all();
        cursor.mark_delete(if drops { at(1, 1) } else { at(2, 0) }).unwrap();
        let cursor = if drops {
            drop(cursor);
            None
        } else {
            Some(cursor)
        };
        harness.worker.run_all();
        harness.stores.release_all();
        harness.worker.run_all();
        assert_eq!(harness.stores.ledgers(NAME), [2], "dropped: {drops}");
        drop(cursor);
    }
    let harness = Harness::new();
    let ledger = harness.open(no_retention());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..9);
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Busy));
    cursor.mark_delete(at(2, 1)).unwrap();
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [0, 1, 2]);
    harness.advance(Duration::from_secs(60));
    assert_eq!(harness.stores.ledgers(NAME), [2]);
}

#[test]
fn time_retention_applies_to_a_terminated_ledger() {
    let harness = Harness::new();
    let hour = Duration::from_hours(1);
    let options = LedgerOptions { retention_time: Some(hour), retention_bytes: Some(0), ..small_ledgers() };
    let ledger = harness.open(LedgerOptions { retention_bytes: None, ..options });
    harness.append(&ledger, 0..10);
    assert!(harness.ask(ledger.terminate()).result().is_ok());
    harness.advance(hour * 2);
    harness.advance(hour * 2);
    assert_eq!(harness.stores.ledgers(NAME), [2]);
}

/// Returns a harness with a grace period of an hour, on stores where a crash has left three entries in ledger 0.
fn after_crash_with_grace() -> Harness {
    let crashed = Harness::new();
    let ledger = crashed.open(no_retention());
    crashed.append(&ledger, 0..3);
    crashed.crash(ledger);

    let harness = Harness::with_stores(crashed.stores.clone());
    harness.factory.set_reopen_grace(HOUR);
    harness
}

#[test]
fn the_last_ledger_is_trimmed_when_the_grace_period_after_an_open_ends() {
    let harness = after_crash_with_grace();
    let ledger = harness.open(no_retention());
    ledger.reclaim();

    for expected in [3, 0] {
        harness.advance(HOUR / 2);
        assert_eq!(ledger.statistics().entries, expected);
    }
}

#[test]
fn a_full_store_or_a_truncation_overrides_the_grace_period() {
    for is_full in [true, false] {
        let harness = after_crash_with_grace();
        let ledger = harness.open(no_retention());
        assert!(harness.stores.ledgers(NAME).contains(&0));

        if is_full {
            harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
            harness.append(&ledger, 3..4);
        } else {
            harness.ask(ledger.truncate()).result().unwrap();
        }
        assert!(!harness.stores.ledgers(NAME).contains(&0));
    }
}

#[test]
fn frequent_reopening_does_not_accumulate_ledgers() {
    let harness = Harness::new();
    harness.factory.set_reopen_grace(HOUR);

    for round in 0..10 {
        let ledger = harness.open(no_retention());
        assert_eq!(ledger.statistics().entries, round.min(2));
        harness.append(&ledger, 0..1);
        harness.advance(HOUR / 2);
        harness.ask(ledger.close()).result().unwrap();
    }
}
