//! Rollover to a new ledger: by size, by age and after a failed write.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{AppendError, LedgerError, LedgerOptions, LedgerState, Position};

use crate::harness::{
    Fault, Harness, KEY, NAME, Op, at, injected_error, layout, payload, retain_all, small_ledgers,
};

#[test]
fn full_ledger_rolls_over_and_entries_stay_in_order() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..10);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 4), (2, 2)], 0));
    let expected: Vec<_> = layout(&[(0, 4), (1, 4), (2, 2)], 0).into_iter().map(|(at, _)| at).collect();
    assert_eq!(harness.sink.positions(), expected);
    let statistics = ledger.statistics();
    assert_eq!((statistics.created_ledgers, statistics.ledgers, statistics.entries), (3, 3, 10));
    assert_eq!((statistics.bytes, statistics.state), (40, LedgerState::Opened));
}

#[test]
fn batch_is_split_at_max_entries_per_ledger() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    (0..11).for_each(|n| ledger.append(payload(n), n));
    harness.worker.run_all();
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 4), (2, 3)], 0));
    assert_eq!(harness.sink.take().len(), 11);
}

#[test]
fn ledger_rolls_over_after_the_entry_that_reaches_max_bytes() {
    let harness = Harness::new();
    let options = LedgerOptions { max_bytes_per_ledger: 10, max_entries_per_ledger: 100, ..small_ledgers() };
    let ledger = harness.open(options);
    (0..7).for_each(|n| ledger.append(payload(n), n));
    harness.worker.run_all();
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 3), (1, 3), (2, 1)], 0));
}

#[test]
fn full_ledger_keeps_growing_until_min_roll_age() {
    let harness = Harness::new();
    let minute = Duration::from_secs(60);
    let ledger = harness.open(LedgerOptions { min_roll_age: minute, ..small_ledgers() });
    harness.append(&ledger, 0..6);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 6)], 0));
    harness.advance(minute * 2);
    harness.append(&ledger, 6..8);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 6), (1, 2)], 0));
}

/// Up to 5% of jitter is added to the age.
#[test]
fn non_empty_ledger_rolls_over_at_max_roll_age() {
    let harness = Harness::new();
    let hour = Duration::from_hours(1);
    let ledger =
        harness.open(LedgerOptions { max_roll_age: hour, min_roll_age: Duration::ZERO, ..retain_all() });
    harness.advance(hour * 2);
    assert_eq!(harness.stores.ledgers(NAME), [0], "an empty ledger does not roll over");
    assert_eq!(harness.timers.pending(), 0, "an idle ledger does not wake up");
    harness.append(&ledger, 0..1);
    harness.advance(hour * 21 / 20 + Duration::from_secs(1));
    harness.append(&ledger, 1..2);
    harness.advance(hour * 99 / 100);
    harness.append(&ledger, 2..3);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 1), (1, 2)], 0));
}

#[test]
fn failed_write_is_resent_in_order_to_a_new_ledger() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..2);
    harness.stores.inject(Op::Append, Fault::Fail(injected_error()));
    harness.append(&ledger, 2..5);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 2), (1, 3)], 0));
    assert_eq!(harness.sink.positions().len(), 5);
    assert_eq!(ledger.statistics().failed_batches, 1);
}

#[test]
fn write_that_was_stored_but_reported_as_failed_is_not_duplicated() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.stores.inject(Op::Append, Fault::Pass);
    harness.stores.inject(Op::Append, Fault::ApplyThenFail(StoreError::Dropped));
    harness.append(&ledger, 0..4);
    let all = layout(&[(0, 1), (1, 3)], 0);
    assert_eq!(harness.read_ledger(&ledger), all);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(retain_all());
    assert_eq!(next.read_ledger(&ledger), all);
}

#[test]
fn several_failed_writes_cause_one_rollover() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    for _ in 0..3 {
        harness.stores.inject(Op::Append, Fault::Stall);
    }
    harness.append(&ledger, 0..3);
    harness.stores.inject(Op::Append, Fault::Pass);
    assert_eq!(harness.stores.held_count(), 3);
    // Losing the ledger makes all three stalled writes fail.
    harness.stores.inject(Op::Append, Fault::Pass);
    harness.worker.run_all();
    harness.stores.lose_ledger(0);
    assert_eq!(harness.stores.release_all(), 3);
    harness.worker.run_all();
    assert_eq!(harness.sink.positions(), [at(1, 0), at(1, 1), at(1, 2)]);
    assert_eq!(ledger.statistics().created_ledgers, 2);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(1, 3)], 0));
}

#[test]
fn late_success_of_a_timed_out_write_is_ignored() {
    let harness = Harness::new();
    let timeout = Duration::from_secs(5);
    let ledger = harness.open(LedgerOptions { append_timeout: Some(timeout), ..retain_all() });
    harness.stores.inject(Op::Append, Fault::HoldResponse);
    harness.append(&ledger, 0..1);
    harness.advance(timeout / 2);
    assert!(harness.sink.take().is_empty());
    harness.advance(timeout);
    assert_eq!(harness.sink.positions(), [at(1, 0)], "resent to the next ledger");
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
    assert!(harness.sink.take().is_empty(), "the append completes only once");
    assert_eq!(harness.read_ledger(&ledger), layout(&[(1, 1)], 0));
}

/// The error is `Failed` rather than `Full`, because a caller that sees `Full` would keep appending.
#[test]
fn failed_rollover_fails_appends_until_they_are_resumed() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..1);
    harness.stores.inject(Op::Append, Fault::Fail(injected_error()));
    harness.stores.inject(Op::Create, Fault::Fail(StoreError::Full));
    harness.append(&ledger, 1..2);
    let failed = StoreError::Failed(format!("could not create a ledger: {}", StoreError::Full));
    let failed = Err(AppendError::Storage(failed));
    assert_eq!(ledger.state(), LedgerState::WriteFailed);
    assert_eq!(harness.sink.take(), [(0, Ok(at(0, 0))), (1, failed.clone())]);
    harness.append(&ledger, 2..3);
    assert_eq!(harness.sink.take(), [(2, failed)], "no append overtakes the failed one");
    assert_eq!(harness.resume_appends(&ledger), LedgerState::ClosedLedger);
    harness.append(&ledger, 3..4);
    assert_eq!(harness.sink.positions(), [at(2, 0)]);
    assert_eq!(harness.read_ledger(&ledger), [(at(0, 0), 0), (at(2, 0), 3)]);
}

#[test]
fn failed_rollover_without_queued_appends_is_retried_by_the_next_append() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Create, Fault::Fail(injected_error()));
    harness.append(&ledger, 0..4);
    assert_eq!(ledger.state(), LedgerState::ClosedLedger);
    harness.append(&ledger, 4..5);
    assert_eq!(ledger.state(), LedgerState::Opened);
    assert_eq!(harness.sink.positions().len(), 5);
}

#[test]
fn append_fails_after_writes_fail_in_three_ledgers() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    for _ in 0..3 {
        harness.stores.inject(Op::Append, Fault::Fail(injected_error()));
    }
    harness.append(&ledger, 0..1);
    assert_eq!(harness.sink.take(), [(0, Err(AppendError::Storage(injected_error())))]);
    assert_eq!((ledger.state(), ledger.statistics().failed_batches), (LedgerState::WriteFailed, 3));
    harness.resume_appends(&ledger);
    harness.append(&ledger, 1..2);
    assert_eq!(harness.sink.positions().len(), 1);
}

#[test]
fn ledger_created_after_the_timeout_is_deleted() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Create, Fault::HoldResponse);
    harness.append(&ledger, 0..6);
    assert_eq!(ledger.state(), LedgerState::CreatingLedger);
    assert_eq!(harness.stores.take_calls_of(Op::Create), [1]);
    harness.advance(LedgerOptions::default().metadata_timeout * 2);
    assert_eq!(ledger.state(), LedgerState::WriteFailed);
    assert_eq!(harness.sink.take().iter().filter(|(_, result)| result.is_err()).count(), 2);
    harness.resume_appends(&ledger);
    harness.append(&ledger, 6..7);
    assert_eq!(harness.stores.release_all_of(Op::Create), 1);
    harness.worker.run_all();
    assert_eq!(harness.stores.ledgers(NAME), [0, 2]);
    assert_eq!(harness.read_ledger(&ledger), [layout(&[(0, 4)], 0), vec![(at(2, 0), 6)]].concat());
}

#[test]
fn new_ledger_is_not_used_until_the_list_is_committed() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Commit, Fault::Stall);
    harness.append(&ledger, 0..6);
    assert_eq!(ledger.statistics().ledgers, 1);
    assert_eq!(harness.stores.take_calls_of(Op::Append), [0; 4]);
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
    assert_eq!(ledger.statistics().ledgers, 2);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 2)], 0));
}

#[test]
fn new_ledger_is_deleted_if_the_list_commit_is_rejected() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Full));
    harness.append(&ledger, 0..4);
    assert_eq!((ledger.state(), harness.stores.ledgers(NAME)), (LedgerState::ClosedLedger, vec![0]));
    harness.append(&ledger, 4..5);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (2, 1)], 0));
}

#[test]
fn list_commit_that_was_applied_but_reported_as_failed_is_detected() {
    for lost in
        [StoreError::Dropped, injected_error(), StoreError::Conflict { key: KEY.to_owned(), found: None }]
    {
        let harness = Harness::new();
        let ledger = harness.open_small();
        harness.stores.inject(Op::Commit, Fault::ApplyThenFail(lost));
        harness.append(&ledger, 0..6);
        assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 2)], 0));
        assert_eq!(ledger.state(), LedgerState::Opened);
        harness.append(&ledger, 6..12);
        assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 4), (2, 4)], 0));
    }
}

/// The commit is applied after the timeout, and the next rollover copes with that.
#[test]
fn stalled_metadata_store_fails_the_rollover() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Commit, Fault::Stall);
    harness.stores.inject(Op::Get, Fault::Stall);
    harness.append(&ledger, 0..5);
    let timeout = LedgerOptions::default().metadata_timeout;
    harness.advance(timeout);
    harness.advance(timeout);
    assert_eq!(ledger.state(), LedgerState::WriteFailed);
    assert_eq!(harness.stores.release_all(), 2);
    harness.worker.run_all();
    harness.resume_appends(&ledger);
    harness.append(&ledger, 5..7);
    assert_eq!(harness.read_ledger(&ledger)[4..].iter().map(|(_, n)| *n).collect::<Vec<_>>(), [5, 6]);
    let next = Harness::with_stores(harness.stores.clone());
    let next_ledger = next.open_small();
    assert_eq!(
        next.read_ledger(&next_ledger).iter().map(|(_, n)| *n).collect::<Vec<_>>(),
        [0, 1, 2, 3, 5, 6]
    );
}

/// The timed-out commit may still apply, so the ledger that it names must exist until then.
#[test]
fn ledger_of_a_timed_out_commit_is_deleted_only_after_a_later_commit() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Commit, Fault::Stall);
    harness.append(&ledger, 0..4);
    harness.advance(LedgerOptions::default().metadata_timeout);
    assert_eq!(ledger.state(), LedgerState::ClosedLedger, "the stored list was unchanged at the timeout");
    assert_eq!(harness.stores.release_all(), 1);
    assert_eq!(harness.stores.ledgers(NAME), [0, 1], "the late commit lists the new ledger");
    harness.append(&ledger, 4..5);
    assert_eq!(harness.stores.ledgers(NAME), [0, 2]);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (2, 1)], 0));
}

#[test]
fn replaced_owner_stays_fenced_after_resume_appends() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..3);
    let other = Harness::with_stores(harness.stores.clone());
    let taken = other.open_small();
    harness.append(&ledger, 3..5);
    assert_eq!(ledger.state(), LedgerState::Fenced);
    let outcomes = harness.sink.take();
    assert_eq!(outcomes[3..], [(3, Err(AppendError::Fenced)), (4, Err(AppendError::Fenced))]);
    harness.resume_appends(&ledger);
    harness.append(&ledger, 5..6);
    assert_eq!(harness.sink.take(), [(5, Err(AppendError::Fenced))]);
    other.append(&taken, 10..11);
    assert_eq!(other.read_ledger(&taken).len(), 4);
}

#[test]
fn owner_whose_empty_ledger_was_deleted_is_fenced_by_the_list() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..4);
    let other = Harness::with_stores(harness.stores.clone());
    let taken = other.open_small();
    // The new owner deleted the empty ledger. The write fails, and the rollover finds a newer epoch.
    harness.append(&ledger, 4..5);
    assert_eq!(ledger.state(), LedgerState::Fenced);
    assert_eq!(harness.sink.take()[4], (4, Err(AppendError::Fenced)));
    assert_eq!(other.read_ledger(&taken), layout(&[(0, 4)], 0));
}

#[test]
fn later_appends_take_the_space_of_a_rejected_batch() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    (0..4).for_each(|n| ledger.append(payload(n), n));
    harness.worker.run_all();
    let full = Err(AppendError::Storage(StoreError::Full));
    assert_eq!(harness.sink.take(), [0, 1, 2, 3].map(|n| (n, full.clone())));

    harness.append(&ledger, 4..7);
    assert_eq!(harness.sink.positions(), [at(0, 0), at(0, 1), at(0, 2)]);
}

#[test]
fn full_store_rejects_an_append_without_a_rollover() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..1);
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    harness.append(&ledger, 1..3);
    let outcomes = harness.sink.take();
    assert_eq!(outcomes[1], (1, Err(AppendError::Storage(StoreError::Full))));
    assert_eq!(outcomes[2], (2, Ok(at(0, 1))));
    assert_eq!(ledger.statistics().created_ledgers, 1);
}

#[test]
fn largest_properties_do_not_limit_the_number_of_ledgers() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    let properties_of_size = |bytes: usize| [("name".to_owned(), "x".repeat(bytes))].into();
    let hour = Duration::from_hours(1);
    assert_eq!(harness.ask(ledger.set_properties(properties_of_size(63 * 1024 - 40))).result(), Ok(()));
    // Roll over by entry count, then by age.
    harness.append(&ledger, 0..100);
    for n in 100..120 {
        harness.append(&ledger, n..n + 1);
        harness.advance(hour * 5);
    }
    assert_eq!(ledger.state(), LedgerState::Opened);
    assert_eq!(ledger.statistics().ledgers, 46);
    let numbers: Vec<_> = harness.read_ledger(&ledger).into_iter().map(|(_, n)| n).collect();
    assert!(numbers.into_iter().eq(0..120));
    let too_large = harness.ask(ledger.set_properties(properties_of_size(63 * 1024))).result();
    assert!(matches!(too_large, Err(LedgerError::Storage(StoreError::TooLarge { .. }))), "{too_large:?}");
    assert_eq!(harness.ask(ledger.set_properties(properties_of_size(0))).result(), Ok(()));
    let before = ledger.statistics().ledgers;
    harness.append(&ledger, 120..130);
    assert!(ledger.statistics().ledgers > before);
    assert_eq!(ledger.entries_between(Position::EARLIEST, Position::LATEST), 130);
}

#[test]
fn age_timer_during_a_rollover_does_not_start_another() {
    let harness = Harness::new();
    let hour = Duration::from_hours(1);
    let ledger =
        harness.open(LedgerOptions { max_roll_age: hour, metadata_timeout: hour * 10, ..small_ledgers() });
    for op in [Op::Close, Op::Create, Op::Commit] {
        harness.stores.inject(op, Fault::HoldResponse);
        harness.append(&ledger, 0..4);
        harness.advance(hour * 2);
        harness.stores.release_all();
        harness.worker.run_all();
    }
    assert_eq!((ledger.state(), ledger.statistics().created_ledgers), (LedgerState::Opened, 4));
    assert_eq!(harness.stores.take_calls_of(Op::Create), [1, 2, 3]);
}

#[test]
fn ledger_is_deleted_if_its_creation_applied_but_failed_after_the_timeout() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Create, Fault::ApplyThenHoldError(StoreError::Dropped));
    harness.append(&ledger, 0..6);
    harness.advance(LedgerOptions::default().metadata_timeout * 2);
    harness.stores.release_all();
    harness.worker.run_all();
    harness.resume_appends(&ledger);
    harness.append(&ledger, 6..7);
    assert_eq!(harness.stores.ledgers(NAME), [0, 2]);
}
