//! What a failed append does to later ones by default, and who reports its error.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{
    AppendError, AppendFuture, Handover, LedgerError, LedgerOptions, ManagedLedger, Position, Promises, wait,
};
use folio_sync::RejectReason;

use crate::harness::{Fault, Harness, NAME, Op, at, payload, retain_all, watch};

const FULL: AppendError = AppendError::Storage(StoreError::Full);

fn open(harness: &Harness, options: LedgerOptions) -> ManagedLedger {
    let opened = watch(harness.factory.open_with(NAME, options, Promises));
    harness.worker.run_all();
    opened.result().unwrap()
}

fn append_too_large(ledger: &ManagedLedger) -> AppendFuture {
    ledger.append_future(vec![0; ledger.max_entry_bytes() + 1].into())
}

fn too_large(ledger: &ManagedLedger) -> AppendError {
    AppendError::TooLarge { bytes: ledger.max_entry_bytes() + 1, most: ledger.max_entry_bytes() }
}

fn after(cause: AppendError) -> Result<Position, AppendError> {
    Err(AppendError::EarlierAppendFailed(Box::new(cause)))
}

/// Runs the worker, and returns the result of `future`.
fn finish<F: Future>(harness: &Harness, future: F) -> F::Output {
    harness.worker.run_all();
    wait(future)
}

#[test]
fn oversized_entry_fails_the_appends_that_start_before_its_error_is_taken() {
    for handover in [Handover::default(), Handover::Single] {
        let harness = Harness::new();
        let ledger = open(&harness, LedgerOptions { handover, ..retain_all() });
        let earlier = ledger.append_future(payload(0));
        let refused = append_too_large(&ledger);
        let commit = ledger.append_future(payload(1));

        assert_eq!(wait(refused), Err(too_large(&ledger)));
        let later = ledger.append_future(payload(2));
        harness.worker.run_all();
        assert_eq!(
            [earlier, commit, later].map(wait),
            [Ok(at(0, 0)), after(too_large(&ledger)), Ok(at(0, 1))]
        );
        assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    }
}

#[test]
fn full_queue_fails_the_appends_that_start_before_its_error_is_taken() {
    let harness = Harness::new();
    let ledger = open(&harness, LedgerOptions { max_queued: 1, ..retain_all() });
    let [accepted, refused] = [0, 1].map(|n| ledger.append_future(payload(n)));
    assert_eq!(finish(&harness, accepted), Ok(at(0, 0)));

    let full = AppendError::Rejected(RejectReason::Full);
    assert_eq!(finish(&harness, ledger.append_future(payload(2))), after(full.clone()));
    assert_eq!(finish(&harness, ledger.append_future(payload(3))), Ok(at(0, 1)));
    assert_eq!(wait(refused), Err(full));
}

#[test]
fn full_disk_fails_the_appends_at_every_stage_but_not_a_retry() {
    let harness = Harness::new();
    let ledger = open(
        &harness,
        LedgerOptions { max_entries_per_ledger: 1, min_roll_age: Duration::ZERO, ..retain_all() },
    );
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    let [refused, queued] = [0, 1].map(|n| ledger.append_future(payload(n)));
    harness.worker.run_all();
    let unaware = ledger.append_future(payload(2));

    assert_eq!(wait(refused), Err(FULL));
    assert_eq!(finish(&harness, ledger.append_future(payload(3))), Ok(at(0, 0)));
    assert_eq!([queued, unaware].map(wait), [after(FULL), after(FULL)]);
}

#[test]
fn append_that_has_not_reached_the_writer_fails_with_an_earlier_one() {
    let harness = Harness::new();
    let handover = Handover::Batched { items: 2, bytes: 0 };
    let ledger = open(&harness, LedgerOptions { handover, ..retain_all() });
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    let [refused, _, waiting] = [0, 1, 2].map(|n| ledger.append_future(payload(n)));

    // The retry is queued while the third append still waits for the worker.
    assert!(harness.worker.run_next());
    assert_eq!(wait(refused), Err(FULL));
    assert_eq!(finish(&harness, ledger.append_future(payload(3))), Ok(at(0, 0)));
    assert_eq!(wait(waiting), after(FULL));
}

#[test]
fn thread_with_a_failure_in_progress_is_stopped_although_another_has_its_error() {
    let harness = Harness::new();
    let handover = Handover::Batched { items: 2, bytes: 0 };
    let ledger = open(&harness, LedgerOptions { handover, ..retain_all() });
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    let start_elsewhere = || [0, 1].map(|n| ledger.append_future(payload(n)));
    let [refused, _] = std::thread::scope(|scope| scope.spawn(start_elsewhere).join().unwrap());
    let waiting = ledger.append_future(payload(2));

    assert!(harness.worker.run_next());
    assert_eq!(std::thread::spawn(|| wait(refused)).join().unwrap(), Err(FULL));
    let commit = ledger.append_future(payload(3));

    harness.worker.run_all();
    assert_eq!([waiting, commit].map(wait), [after(FULL), after(FULL)]);
    assert_eq!(finish(&harness, ledger.append_future(payload(4))), Ok(at(0, 0)));
}

#[test]
fn other_threads_proceed_once_an_error_is_taken() {
    let harness = Harness::new();
    let ledger = open(&harness, retain_all());
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    assert_eq!(finish(&harness, ledger.append_future(payload(0))), Err(FULL));

    let later = std::thread::scope(|scope| scope.spawn(|| ledger.append_future(payload(1))).join().unwrap());
    assert_eq!(finish(&harness, later), Ok(at(0, 0)));
}

#[test]
fn flush_returns_the_error_of_dropped_futures_once() {
    let harness = Harness::new();
    let ledger = open(&harness, retain_all());
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    drop(ledger.append_future(payload(0)));
    drop(ledger.flush());

    assert_eq!(finish(&harness, ledger.flush()), Err(FULL));
    assert_eq!(finish(&harness, ledger.flush()), Ok(()));
    assert_eq!(finish(&harness, ledger.append_future(payload(1))), Ok(at(0, 0)));
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
}

#[test]
fn close_returns_the_error_of_a_dropped_future() {
    for stop_after_failure in [false, true] {
        let harness = Harness::new();
        let ledger = open(&harness, LedgerOptions { stop_after_failure, ..retain_all() });
        drop(append_too_large(&ledger));
        ledger.finish();

        let closed = harness.ask(ledger.close());
        assert_eq!(closed.result(), Err(LedgerError::Append(too_large(&ledger))));
    }
}

#[test]
fn shutdown_returns_the_error_of_a_dropped_handle_unless_it_was_deleted() {
    for is_deleted in [false, true] {
        let harness = Harness::new();
        let ledger = open(&harness, retain_all());
        let error = LedgerError::Append(too_large(&ledger));
        drop(append_too_large(&ledger));
        if is_deleted {
            harness.ask(ledger.delete()).result().unwrap();
        }
        drop(ledger);
        harness.worker.run_all();

        let expected = if is_deleted { Ok(()) } else { Err(error) };
        assert_eq!(harness.ask(harness.factory.close()).result(), expected);
    }
}

#[test]
fn close_does_not_answer_for_appends_that_start_after_it() {
    let harness = Harness::new();
    let ledger = open(&harness, retain_all());
    let closed = watch(ledger.close());
    let late = ledger.append_future(payload(0));

    harness.worker.run_all();
    assert_eq!((closed.result(), wait(late)), (Ok(()), Err(AppendError::Closed)));
}

#[test]
fn entry_of_an_abandoned_write_is_not_reported_as_refused() {
    let harness = Harness::new();
    let timeout = Duration::from_secs(1);
    let options = LedgerOptions { append_timeout: Some(timeout), stop_after_failure: true, ..retain_all() };
    let ledger = open(&harness, options);
    harness.stores.inject(Op::Append, Fault::HoldResponse);
    let written = ledger.append_future(payload(0));
    harness.worker.run_all();

    assert!(!wait(append_too_large(&ledger)).unwrap_err().is_outcome_unknown());
    harness.advance(timeout);
    let error = wait(written).unwrap_err();
    assert!(error.is_outcome_unknown() && error.to_string().contains("may or may not"), "{error}");
}
