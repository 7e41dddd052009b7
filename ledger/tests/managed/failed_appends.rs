//! What a failed append does to later ones by default, and who reports its error.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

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

fn poll_now(append: &mut AppendFuture) -> Poll<Result<Position, AppendError>> {
    Pin::new(append).poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn oversized_entry_fails_the_appends_that_start_before_its_error_is_taken() {
    for handover in [Handover::default(), Handover::Single] {
        let harness = Harness::new();
        let ledger = open(&harness, LedgerOptions { handover, ..retain_all() });
        let earlier = ledger.append_future(payload(0));
        let refused = append_too_large(&ledger);
        let commit = ledger.append_future(payload(1));

        assert_eq!([refused, commit].map(wait), [Err(too_large(&ledger)), after(too_large(&ledger))]);
        let later = ledger.append_future(payload(2));
        harness.worker.run_all();
        assert_eq!([earlier, later].map(wait), [Ok(at(0, 0)), Ok(at(0, 1))]);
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
    assert_eq!(wait(refused), Err(full));
    assert_eq!(finish(&harness, ledger.append_future(payload(3))), Ok(at(0, 1)));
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
    assert_eq!([queued, unaware].map(wait), [after(FULL), after(FULL)]);
    assert_eq!(finish(&harness, ledger.append_future(payload(3))), Ok(at(0, 0)));
}

#[test]
fn commit_record_is_not_stored_without_its_row_although_another_task_has_an_error() {
    let harness = Harness::new();
    let ledger = open(&harness, retain_all());
    let other = append_too_large(&ledger);
    let row = ledger.append_future(payload(0));

    wait(other).unwrap_err();
    finish(&harness, ledger.flush()).unwrap_err();
    harness.ask(ledger.resume_appends()).result().unwrap();

    assert_eq!(finish(&harness, ledger.append_future(payload(1))), after(too_large(&ledger)));
    wait(row).unwrap_err();
    assert_eq!(finish(&harness, ledger.append_future(payload(2))), Ok(at(0, 0)));
}

#[test]
fn commit_record_fails_with_a_row_whose_failure_has_not_reached_it() {
    let harness = Harness::new();
    let handover = Handover::Batched { items: 2, bytes: 0 };
    let ledger = open(&harness, LedgerOptions { handover, ..retain_all() });
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    let others = [0, 1].map(|n| ledger.append_future(payload(n)));
    let mut row = ledger.append_future(payload(2));

    // No error is outstanding when the commit record starts, because the row still waits for the worker.
    assert!(harness.worker.run_next());
    assert_eq!(others.map(wait), [Err(FULL), Err(FULL)]);
    assert!(poll_now(&mut row).is_pending());
    let commit = ledger.append_future(payload(3));

    harness.worker.run_all();
    assert_eq!([row, commit].map(wait), [after(FULL), after(FULL)]);
    assert_eq!(finish(&harness, ledger.append_future(payload(4))), Ok(at(0, 0)));
}

#[test]
fn flush_fails_for_the_caller_that_lost_an_entry_although_another_has_flushed() {
    let harness = Harness::new();
    let ledger = open(&harness, retain_all());
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    drop(ledger.append_future(payload(0)));
    harness.worker.run_all();

    let other = thread::scope(|scope| scope.spawn(|| wait(ledger.flush())).join().unwrap());
    assert_eq!((other, wait(ledger.flush())), (Err(FULL), Err(FULL)));
    assert_eq!(finish(&harness, ledger.append_future(payload(1))), after(FULL));

    harness.ask(ledger.resume_appends()).result().unwrap();
    assert_eq!(finish(&harness, ledger.flush()), Ok(()));
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
}

#[test]
fn flush_reports_no_append_that_starts_after_it() {
    let harness = Harness::new();
    let ledger = open(&harness, retain_all());
    drop(ledger.append_future(payload(0)));
    let before = ledger.flush();
    drop(append_too_large(&ledger));

    assert_eq!(finish(&harness, before), Ok(()));
    assert_eq!(finish(&harness, ledger.flush()), Err(too_large(&ledger)));
}

#[test]
fn sliding_window_recovers_from_a_full_disk() {
    for handover in [Handover::default(), Handover::Single] {
        let harness = Harness::new();
        let ledger = open(&harness, LedgerOptions { handover, ..retain_all() });
        let mut window = VecDeque::new();
        let mut next = 0;
        let mut failures = 0;

        while next < 100 || !window.is_empty() {
            if next < 100 && window.len() < 8 {
                if next == 40 && failures == 0 {
                    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
                }
                window.push_back((next, ledger.append_future(payload(next))));
                next += 1;
                continue;
            }

            let (number, append) = window.pop_front().unwrap();
            if let Ok(position) = finish(&harness, append) {
                assert_eq!(position, at(0, number));
            } else {
                assert!(window.drain(..).all(|(_, later)| wait(later).is_err()));
                next = number;
                failures += 1;
            }
        }
        assert_eq!((failures, ledger.last_confirmed()), (1, at(0, 99)));
    }
}

#[test]
fn caller_whose_append_has_timed_out_recovers_from_a_full_disk() {
    for stop_after_failure in [false, true] {
        let harness = Harness::new();
        let ledger = open(&harness, LedgerOptions { stop_after_failure, ..retain_all() });
        harness.stores.inject(Op::Append, Fault::HoldError(StoreError::Full));
        let mut append = ledger.append_future(payload(0));
        harness.worker.run_all();
        assert!(poll_now(&mut append).is_pending());
        drop(append);

        let flushed = ledger.flush();
        let resumed = watch(ledger.resume_appends());
        harness.worker.run_all();
        assert!(resumed.is_pending());

        harness.stores.release_all();
        assert_eq!(finish(&harness, flushed), Err(FULL));
        resumed.result().unwrap();
        assert_eq!(finish(&harness, ledger.append_future(payload(1))), Ok(at(0, 0)));
        assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    }
}

#[test]
fn callers_that_pause_before_a_retry_all_recover_from_a_full_disk() {
    for handover in [Handover::default(), Handover::Batched { items: 7, bytes: 0 }, Handover::Single] {
        let harness = Harness::new();
        let ledger = open(&harness, LedgerOptions { handover, ..retain_all() });
        harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));

        // In each round, the worker runs one job, and each caller runs until it waits or has an error.
        let mut callers: Vec<Option<AppendFuture>> = (0..100).map(|_| None).collect();
        for _ in 0..10_000 {
            callers.retain_mut(|caller| {
                let append = caller.get_or_insert_with(|| ledger.append_future(payload(0)));
                let Poll::Ready(result) = poll_now(append) else { return true };
                *caller = None;
                result.is_err()
            });
            harness.worker.run_next();
        }
        assert_eq!((callers.len(), ledger.last_confirmed()), (0, at(0, 99)), "{handover:?}");
    }
}

#[test]
fn threads_that_retry_without_a_pause_all_recover_from_a_full_disk() {
    let harness = Harness::new();
    let ledger = open(&harness, retain_all());
    for _ in 0..20 {
        harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    }

    let deadline = Instant::now() + Duration::from_secs(60);
    let append_until_stored = || {
        while wait(ledger.append_future(payload(0))).is_err() {
            assert!(Instant::now() < deadline, "the threads keep refusing each other");
        }
    };
    thread::scope(|scope| {
        let callers: Vec<_> = (0..64).map(|_| scope.spawn(append_until_stored)).collect();
        while !callers.iter().all(ScopedJoinHandle::is_finished) {
            harness.worker.run_all();
            thread::yield_now();
        }
    });
    assert_eq!(ledger.last_confirmed(), at(0, 63));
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
    let late = [ledger.append_future(payload(0)), append_too_large(&ledger)];

    harness.worker.run_all();
    assert_eq!(closed.result(), Ok(()));
    assert_eq!(late.map(wait), [Err(AppendError::Closed), Err(AppendError::Closed)]);
}

#[test]
fn resume_of_a_stopped_ledger_stores_no_append_after_one_that_has_failed() {
    let harness = Harness::new();
    let handover = Handover::Batched { items: 2, bytes: 0 };
    let ledger = open(&harness, LedgerOptions { handover, stop_after_failure: true, ..retain_all() });
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    assert_eq!(finish(&harness, ledger.append_future(payload(0))), Err(FULL));

    // The row shares a job of the worker with the append before the resume, and the commit does not.
    let earlier = ledger.append_future(payload(1));
    let resumed = ledger.resume_appends();
    let row = ledger.append_future(payload(2));
    let commit = ledger.append_future(payload(3));
    finish(&harness, resumed).unwrap();

    assert_eq!(wait(earlier), Err(AppendError::Stopped));
    assert_eq!(wait(row), Err(AppendError::Stopped));
    assert_eq!(wait(commit), after(AppendError::Stopped));

    finish(&harness, ledger.resume_appends()).unwrap();
    assert!(finish(&harness, ledger.append_future(payload(4))).is_ok());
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
