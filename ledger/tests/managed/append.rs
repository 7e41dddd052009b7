//! Submitting appends: batching, limits, timeouts and rejection.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::StoreError;
use folio_ledger::{
    AppendError, AppendSink, Handover, LedgerOptions, LedgerState, ManagedLedger, Position, Wait,
};
use folio_sync::test_util::ManualExecutor;
use folio_sync::time::Instant;
use folio_sync::{Arc, RejectReason};

use crate::harness::{Fault, Harness, KEY, NAME, Op, at, layout, payload, retain_all, small_ledgers, watch};

/// Submits ten appends at once and returns the number of jobs that the worker runs.
fn count_jobs(harness: &Harness, ledger: &ManagedLedger<i64>) -> usize {
    (0..10).for_each(|n| ledger.append(payload(n), n));
    let mut jobs = 0;
    while harness.worker.run_next() {
        jobs += 1;
    }
    assert_eq!(harness.sink.take().len(), 10);
    jobs
}

fn jobs(handover: Handover) -> usize {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { handover, ..retain_all() });
    count_jobs(&harness, &ledger)
}

/// An item limit of 0 or 1 disables batching. A byte limit of 0 means no limit.
#[test]
fn appends_are_batched_within_the_handover_limits() {
    let batched = |items, bytes| Handover::Batched { items, bytes };
    assert_eq!(jobs(Handover::default()), 1);
    for alone in [Handover::Single, batched(0, 0), batched(1, 0)] {
        assert_eq!(jobs(alone), 10, "{alone:?}");
    }
    assert_eq!(jobs(batched(4, 0)), 3);
    // Each entry has 4 bytes, and a batch ends once it reaches the byte limit.
    assert_eq!(jobs(batched(1_000, 8)), 5);
    assert_eq!(jobs(batched(1_000, 1)), 10);
    assert_eq!(jobs(batched(1_000, 0)), 1);
}

#[test]
fn handover_is_fixed_when_the_ledger_is_opened() {
    let harness = Harness::new();
    let open = |name, items| {
        let handover = Handover::Batched { items, bytes: 0 };
        harness.factory.set_defaults(LedgerOptions { handover, ..retain_all() }).unwrap();
        let opened = watch(harness.factory.open(name, harness.sink.clone()));
        harness.worker.run_all();
        opened.result().unwrap()
    };
    let (first, second) = (open("first", 1_000), open("second", 4));
    assert_eq!((count_jobs(&harness, &first), count_jobs(&harness, &second)), (1, 3));
}

/// Returns a payload that holds a reference to `alive` until it is dropped.
fn tracked_payload(alive: &Arc<()>) -> Bytes {
    struct Owner {
        bytes: [u8; 4],
        _alive: Arc<()>,
    }
    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Owner { bytes: *b"held", _alive: Arc::clone(alive) })
}

#[test]
fn rejected_append_completes_once_and_drops_its_payload() {
    let alive = Arc::new(());
    for case in 0..6 {
        let harness = Harness::new();
        let options = LedgerOptions { max_queued: 1, ..retain_all() };
        let mut ledger = harness.open(options);
        ledger.share_payloads();
        let expected = match case {
            0 => {
                harness.worker.close();
                AppendError::Closed
            }
            1 => {
                ledger.append(payload(7), 7);
                AppendError::Rejected(RejectReason::Full)
            }
            2 => {
                ledger.finish();
                AppendError::Closed
            }
            3 => {
                assert!(harness.ask(ledger.terminate()).result().is_ok());
                AppendError::Terminated
            }
            4 => {
                harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
                AppendError::Storage(StoreError::Full)
            }
            _ => {
                let other = Harness::with_stores(harness.stores.clone());
                drop(other.open(retain_all()));
                AppendError::Fenced
            }
        };
        ledger.append(tracked_payload(&alive), 0);
        harness.worker.run_all();
        let outcomes: Vec<_> = harness.sink.take().into_iter().filter(|(token, _)| *token == 0).collect();
        assert_eq!(outcomes, [(0, Err(expected))], "case {case}");
        assert_eq!(Arc::strong_count(&alive), 1, "case {case}");
    }
}

#[test]
fn oversized_entry_fails_immediately_and_later_appends_succeed() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    let max_bytes = (5 << 20) + (64 << 10);
    ledger.append(vec![0; max_bytes + 1].into(), 0);
    let expected = AppendError::TooLarge { bytes: max_bytes + 1, most: max_bytes };
    assert_eq!(harness.sink.take(), [(0, Err(expected))]);
    ledger.append(vec![0; max_bytes].into(), 1);
    harness.append(&ledger, 2..3);
    assert_eq!(harness.sink.positions(), [at(0, 0), at(0, 1)]);
}

#[test]
fn append_all_keeps_order_and_rejects_the_entries_from_an_oversized_one_on() {
    for handover in [Handover::default(), Handover::Single] {
        let harness = Harness::new();
        let ledger = harness.open(LedgerOptions { handover, ..retain_all() });
        let too_large = ledger.max_entry_bytes();
        let entry = |n| (if n == 150 { vec![0; too_large + 1].into() } else { payload(n) }, n);
        ledger.append_all((0..300).map(entry));
        ledger.append_all([]);
        let refused = AppendError::TooLarge { bytes: too_large + 1, most: too_large };
        let later = AppendError::EarlierAppendFailed(Box::new(refused.clone()));
        let failed = (150..300).map(|n| (n, Err(if n == 150 { refused.clone() } else { later.clone() })));
        assert_eq!(harness.sink.take(), failed.collect::<Vec<_>>(), "{handover:?}");
        harness.worker.run_all();
        let appended = (0..150).map(|n| (n, Ok(at(0, n))));
        assert_eq!(harness.sink.take(), appended.collect::<Vec<_>>(), "{handover:?}");
    }
}

#[test]
fn append_all_rejects_the_entries_that_overflow_the_queue() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { max_queued: 100, ..retain_all() });
    ledger.append_all((0..150).map(|n| (payload(n), n)));
    let full = || Err(AppendError::Rejected(RejectReason::Full));
    assert_eq!(harness.sink.take(), (100..150).map(|n| (n, full())).collect::<Vec<_>>());
    harness.worker.run_all();
    assert_eq!(harness.sink.positions(), (0..100).map(|entry| at(0, entry)).collect::<Vec<_>>());
}

#[test]
fn append_all_keeps_the_entries_yielded_before_an_iterator_panic() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    let entries = (0..10).map(|n| if n == 3 { panic!("no more") } else { (payload(n), n) });
    let appended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| ledger.append_all(entries)));
    assert!(appended.is_err());
    harness.worker.run_all();
    assert_eq!(harness.sink.positions(), [at(0, 0), at(0, 1), at(0, 2)]);
}

/// Store responses are handled on the worker, not on the thread that delivers them.
#[test]
fn rollover_advances_only_on_the_worker() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Close, Fault::HoldResponse);
    harness.append(&ledger, 0..4);
    drop(harness.stores.take_calls());
    harness.stores.release_all();
    assert_eq!(harness.stores.take_calls(), []);
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    harness.worker.run_all();
    assert_eq!(harness.stores.take_calls().len(), 2, "one create and one commit");
    harness.stores.release_all();
    assert_eq!(ledger.state(), LedgerState::CreatingLedger);
    harness.worker.run_all();
    assert_eq!(ledger.state(), LedgerState::Opened);
}

#[test]
fn append_timeout_does_not_run_while_waiting_for_a_rollover() {
    let harness = Harness::new();
    let timeout = Duration::from_secs(1);
    let ledger = harness.open(LedgerOptions { append_timeout: Some(timeout), ..small_ledgers() });
    harness.stores.inject(Op::Create, Fault::HoldResponse);
    harness.append(&ledger, 0..6);
    for _ in 0..5 {
        harness.advance(timeout);
    }
    assert_eq!((harness.sink.take().len(), ledger.state()), (4, LedgerState::CreatingLedger));
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(harness.sink.positions(), [at(1, 0), at(1, 1)]);
    // The timeout applies again to the next append that is sent.
    harness.stores.inject(Op::Append, Fault::Stall);
    harness.append(&ledger, 6..7);
    harness.advance(timeout);
    assert_eq!(harness.sink.positions(), [at(2, 0)]);
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4), (1, 2), (2, 1)], 0));
}

/// Records the name of the thread on which each append completes.
struct ThreadRecorder(Arc<folio_sync::Mutex<Vec<Option<String>>>>);

impl AppendSink<i64> for ThreadRecorder {
    fn appended(&self, _: i64, _: Result<Position, AppendError>, _: Instant) {
        self.0.lock().push(std::thread::current().name().map(str::to_owned));
    }
}

#[test]
fn appends_complete_on_the_worker_while_another_thread_flushes() {
    let harness = Harness::new();
    let threads = Arc::new(folio_sync::Mutex::new(Vec::new()));
    let sink = ThreadRecorder(Arc::clone(&threads));
    let opened = watch(harness.factory.open_with(NAME, retain_all(), sink));
    harness.worker.run_all();
    let ledger = Arc::new(opened.result().unwrap());
    let run = |worker: &ManualExecutor| {
        let worker = worker.clone();
        let thread = std::thread::Builder::new().name("worker".to_owned());
        thread.spawn(move || worker.run_all()).unwrap().join().unwrap();
    };
    ledger.append(payload(0), 0);
    run(&harness.worker);
    // With nothing in flight, the flush callback runs inline. It appends another entry.
    let (worker, appends) = (harness.worker.clone(), Arc::clone(&ledger));
    ledger.flush().on_complete(move |_| {
        appends.append(payload(1), 1);
        run(&worker);
    });
    // With an append in flight, the store responds and then this thread flushes.
    harness.stores.inject(Op::Append, Fault::HoldResponse);
    ledger.append(payload(2), 2);
    run(&harness.worker);
    harness.stores.release_all();
    ledger.flush().on_complete(drop);
    run(&harness.worker);
    assert_eq!(*threads.lock(), ["worker"; 3].map(|name| Some(name.to_owned())));
}

#[test]
fn reader_is_woken_once_and_can_read_the_whole_batch() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    let calls = Arc::new(folio_sync::Mutex::new(0));
    let counts = Arc::clone(&calls);
    let cursor = ledger.cursor(Position::EARLIEST, move || *counts.lock() += 1);
    assert_eq!(cursor.wait(), Wait::Waiting);
    (0..50).for_each(|n| ledger.append(payload(n), n));
    harness.worker.run_all();
    assert_eq!(*calls.lock(), 1);
    assert_eq!(harness.read(&cursor, 100).unwrap().len(), 50);
    assert_eq!(cursor.wait(), Wait::Waiting);
    drop(cursor);
    harness.append(&ledger, 50..51);
    assert_eq!((*calls.lock(), Arc::strong_count(&calls)), (1, 1), "a dropped cursor is not notified");
}

#[test]
fn late_responses_for_several_old_ledgers_are_ignored() {
    let harness = Harness::new();
    let timeout = Duration::from_secs(1);
    let ledger = harness.open(LedgerOptions { append_timeout: Some(timeout), ..retain_all() });
    for n in 0..6 {
        harness.stores.inject(Op::Append, Fault::HoldResponse);
        harness.append(&ledger, n..n + 1);
        harness.advance(timeout);
    }
    assert_eq!(harness.stores.release_all(), 6);
    harness.worker.run_all();
    let expected: Vec<_> = (0..6).map(|n| (at(n + 1, 0), n)).collect();
    assert_eq!(harness.sink.positions(), expected.iter().map(|(at, _)| *at).collect::<Vec<_>>());
    assert_eq!(harness.read_ledger(&ledger), expected);
}

#[test]
fn version_conflict_on_the_list_fences_the_owner_permanently() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..2);
    harness.stores.put_metadata(KEY, b"not ours");
    harness.append(&ledger, 2..6);
    assert_eq!(ledger.state(), LedgerState::Fenced);
    let outcomes = harness.sink.take();
    assert_eq!(outcomes[4..], [(4, Err(AppendError::Fenced)), (5, Err(AppendError::Fenced))]);
    assert_eq!(harness.resume_appends(&ledger), LedgerState::Fenced);
}

/// The rejected batch would have filled the ledger.
#[test]
fn append_queued_after_a_rejected_batch_fails_and_the_next_is_sent() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    (0..5).for_each(|n| ledger.append(payload(n), n));
    harness.worker.run_all();
    let later = AppendError::EarlierAppendFailed(Box::new(AppendError::Storage(StoreError::Full)));
    assert_eq!(harness.sink.take().last(), Some(&(4, Err(later))));

    harness.append(&ledger, 5..6);
    assert_eq!(harness.sink.positions(), [at(0, 0)]);
}

/// This holds whether the store or a full queue rejected the append.
#[test]
fn stop_after_failure_fails_appends_until_they_are_resumed() {
    for by_store in [true, false] {
        let harness = Harness::new();
        let ledger = harness.open(LedgerOptions { stop_after_failure: true, max_queued: 3, ..retain_all() });
        let refused = if by_store {
            harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
            ledger.append(payload(0), 0);
            harness.worker.run_all();
            AppendError::Storage(StoreError::Full)
        } else {
            (1..5).for_each(|n| ledger.append(payload(n), 10 + n));
            assert_eq!(harness.sink.take(), [(14, Err(AppendError::Rejected(RejectReason::Full)))]);
            harness.worker.run_all();
            AppendError::Stopped
        };
        assert!(harness.sink.take().iter().all(|(_, result)| *result == Err(refused.clone())), "{refused}");
        harness.append(&ledger, 5..7);
        let stopped = Err(AppendError::Stopped);
        assert_eq!(harness.sink.take(), [(5, stopped.clone()), (6, stopped)]);
        assert_eq!(harness.resume_appends(&ledger), LedgerState::Opened);
        harness.append(&ledger, 7..9);
        assert_eq!(harness.sink.take(), [(7, Ok(at(0, 0))), (8, Ok(at(0, 1)))]);
        assert_eq!(harness.read_ledger(&ledger), [(at(0, 0), 7), (at(0, 1), 8)]);
    }
}

/// Appends `count` entries of `bytes` one by one, and returns how many were hinted as uncached.
fn count_uncached(harness: &Harness, ledger: &ManagedLedger<i64>, count: i64, bytes: usize) -> usize {
    let payload = Bytes::from(vec![7; bytes]);
    for token in 0..count {
        ledger.append(payload.clone(), token);
        harness.worker.run_all();
    }
    harness.stores.take_calls_of(Op::Uncached).len()
}

#[test]
fn large_appends_are_hinted_as_uncached_while_all_cursors_follow_the_tail() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions::default());
    assert_eq!(count_uncached(&harness, &ledger, 1, 1 << 20), 0, "there is no cursor");

    let cursor = crate::harness::cursor(&harness, &ledger);
    cursor.mark_delete(ledger.last_confirmed().next()).unwrap();
    assert_eq!(count_uncached(&harness, &ledger, 20, 1 << 20), 16, "the cursor falls behind");

    cursor.mark_delete(ledger.last_confirmed().next()).unwrap();
    assert_eq!(count_uncached(&harness, &ledger, 1, 1 << 20), 1);
    assert_eq!(count_uncached(&harness, &ledger, 1, 1 << 10), 0, "the append is small");

    drop(cursor);
    assert_eq!(count_uncached(&harness, &ledger, 1, 1 << 20), 0, "the cursor is not open");
}

#[test]
fn no_append_is_hinted_as_uncached_without_an_entry_cache() {
    let harness = Harness::uncached();
    let ledger = harness.open(LedgerOptions::default());
    let _cursor = crate::harness::cursor(&harness, &ledger);
    assert_eq!(count_uncached(&harness, &ledger, 1, 1 << 20), 0);
}
