//! Handling of storage responses to appends: late, out of order, full and failed.

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Capabilities, Done, Durability, FenceScope, LogStorage, MemoryStorage, StoreError,
};
use folio_ledger::{AppendError, LedgerOptions, LedgerState, ManagedLedger, Position, Wait};
use folio_sync::test_util::{ManualClock, ManualExecutor};
use folio_sync::{Arc, Mutex, RejectReason};
use folio_test_support::forward_log_storage;

use crate::harness::{
    Behavior, CallCounter, Harness, ID, ReadReply, RecordingSink, StoreCall, WorkerGuard, appended, at,
    batched, cache_manager, confirmed, entries, failed, injected_error, inline, open, payload, read,
    read_all,
};

/// Returns a position in the second ledger.
fn in_next_ledger(entry: i64) -> Position {
    Position { ledger: ID + 1, entry }
}

#[test]
fn failed_batch_is_resent_in_order_to_the_next_ledger() {
    let harness = Harness::with(|options| options.handover = batched(3));
    let retaining = harness.cursor(0).0;
    harness.fill(0..2);
    let (cursor, calls) = harness.cursor(2);
    assert_eq!(cursor.wait(), Wait::Waiting);
    harness.storage.fail_next(1);
    harness.submit(2..6);
    harness.worker.run_all();
    harness.submit(6..8);
    harness.worker.run_all();
    assert_eq!(harness.sink.take(), (2..8).map(|n| (n, Ok(in_next_ledger(n - 2)))).collect::<Vec<_>>());
    assert_eq!(
        harness.storage.take_calls(),
        [
            StoreCall::Append(at(2), 3),
            StoreCall::Close(ID),
            StoreCall::Create(ID + 1),
            StoreCall::Append(in_next_ledger(0), 3),
            StoreCall::Append(in_next_ledger(3), 1),
            StoreCall::Append(in_next_ledger(4), 2),
        ]
    );
    assert_eq!((harness.confirmed(), calls.count(), harness.ledger.state()), (8, 1, LedgerState::Opened));
    assert!(
        !harness.ledger.cache().range_cache().contains((ID, 2)),
        "nothing is cached at the failed position"
    );
    let reply = ReadReply::start(&retaining, 10);
    harness.worker.run_all();
    let read: Vec<_> = reply.result().unwrap().into_iter().map(|entry| entry.payload).collect();
    assert_eq!(read, (0..8).map(payload).collect::<Vec<_>>(), "each once, in order");
}

/// Otherwise a later entry could overtake one that failed.
#[test]
fn failures_in_three_ledgers_fail_appends_until_they_are_resumed() {
    let harness = Harness::with(|options| options.handover = batched(3));
    let retaining = harness.cursor(0).0;
    harness.fill(0..2);
    let (cursor, calls) = harness.cursor(2);
    assert_eq!(cursor.wait(), Wait::Waiting);
    harness.storage.set_behavior(Behavior::Fails);
    harness.submit(2..6);
    harness.worker.run_all();
    harness.storage.set_behavior(Behavior::Normal);
    harness.submit(6..8);
    harness.worker.run_all();
    assert_eq!(harness.sink.take(), failed(2..8, &AppendError::Storage(injected_error())));
    let appends: Vec<_> = harness
        .storage
        .take_calls()
        .into_iter()
        .filter(|call| matches!(call, StoreCall::Append(..)))
        .collect();
    let in_ledger = |ledger, entry| StoreCall::Append(Position { ledger, entry }, 3);
    assert_eq!(
        appends,
        [in_ledger(ID, 2), in_ledger(ID + 1, 0), in_ledger(ID + 2, 0)],
        "no retry after the third ledger"
    );
    assert_eq!((harness.confirmed(), calls.count()), (2, 0));
    assert_eq!(harness.ledger.state(), LedgerState::WriteFailed);
    assert_eq!(read_all(&retaining), entries(0..2), "confirmed entries are still readable");
    let (tx, rx) = std::sync::mpsc::channel();
    harness.ledger.resume_appends().on_complete(move |state| tx.send(state).unwrap());
    harness.worker.run_all();
    assert_eq!(rx.try_recv(), Ok(Ok(LedgerState::ClosedLedger)));
    harness.submit(8..9);
    harness.worker.run_all();
    let outcomes = harness.sink.take();
    assert!(matches!(outcomes[..], [(8, Ok(Position { ledger: 1.., entry: 0 }))]), "{outcomes:?}");
    assert_eq!((harness.confirmed(), calls.count()), (3, 1));
}

#[test]
fn appends_fail_until_resumed_if_a_new_ledger_cannot_be_created() {
    let harness = Harness::new();
    let _retaining = harness.cursor(0);
    harness.fill(0..2);
    harness.storage.fail_next(1);
    for behavior in [Behavior::Fails, Behavior::Panics] {
        harness.storage.set_create_behavior(behavior);
        harness.submit(2..4);
        harness.worker.run_all();
        let error = if behavior == Behavior::Fails { injected_error() } else { StoreError::Dropped };
        assert_eq!(harness.sink.take(), failed(2..4, &AppendError::Storage(error)), "{behavior:?}");
        assert_eq!((harness.ledger.state(), harness.confirmed()), (LedgerState::WriteFailed, 2));
        harness.ledger.resume_appends().on_complete(drop);
        harness.worker.run_all();
    }
    harness.storage.set_create_behavior(Behavior::Normal);
    harness.submit(2..4);
    harness.worker.run_all();
    let outcomes = harness.sink.take();
    assert!(
        matches!(outcomes[..], [(2, Ok(Position { ledger: 1.., entry: 0 })), (3, Ok(_))]),
        "{outcomes:?}"
    );
    assert_eq!(harness.confirmed(), 4);
}

#[test]
fn out_of_order_responses_complete_appends_in_order_on_the_worker() {
    let harness = Harness::new();
    let (cursor, calls) = harness.cursor(0);
    assert_eq!(cursor.wait(), Wait::Waiting);
    harness.storage.hold_appends();
    for range in [0..2, 2..3, 3..6] {
        harness.submit(range);
        harness.worker.run_all();
    }
    let requests = [StoreCall::Append(at(0), 2), StoreCall::Append(at(2), 1), StoreCall::Append(at(3), 3)];
    assert_eq!(harness.storage.take_calls(), requests, "batches are pipelined");
    let mut responses = harness.storage.take_held();
    responses.pop().unwrap().complete(Ok(()));
    harness.worker.run_all();
    assert_eq!((harness.sink.len(), harness.confirmed(), calls.count()), (0, 0, 0));
    assert_eq!(harness.ledger.queued(), 6, "all are in flight");
    assert_eq!(read(&cursor, 10), Ok(Vec::new()), "nothing is read before it is confirmed");
    responses.remove(0).complete(Ok(()));
    assert_eq!((harness.sink.len(), harness.worker.queued()), (0, 1), "appends complete on the worker");
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), harness.confirmed(), calls.count()), (appended(0..2), 2, 1));
    responses.remove(0).complete(Ok(()));
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), harness.confirmed()), (appended(2..6), 6));
    assert_eq!(harness.ledger.queued(), 0);
    assert_eq!(read_all(&cursor), entries(0..6));
    assert_eq!(harness.storage.take_reads(), [], "all of it is cached");
}

/// A flush and the end of the log are reported only after all of them.
#[test]
fn appends_beyond_the_in_flight_limit_merge_into_one_batch() {
    let harness = Harness::with(|options| options.handover = batched(2));
    let cursor = harness.cursor(0).0;
    harness.storage.hold_appends();
    harness.submit(0..20);
    let flushed = CallCounter::default();
    let counter = flushed.clone();
    harness.ledger.flush().on_complete(move |_| counter.increment());
    harness.ledger.finish();
    harness.worker.run_all();
    let four = [0, 2, 4, 6].map(|first| StoreCall::Append(at(first), 2));
    assert_eq!(harness.storage.take_calls(), four, "at most four batches are in flight");
    let complete_all = || harness.storage.take_held().into_iter().for_each(|done| done.complete(Ok(())));
    complete_all();
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), flushed.count()), (appended(0..8), 0));
    assert_eq!(
        (read_all(&cursor), cursor.wait()),
        (entries(0..8), Wait::Waiting),
        "the log has not ended yet"
    );
    assert_eq!(harness.storage.take_calls(), [StoreCall::Append(at(8), 12)], "the rest is one batch");
    complete_all();
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), flushed.count()), (appended(8..20), 1));
    assert_eq!((read_all(&cursor), cursor.wait()), (entries(8..20), Wait::Closed));
}

/// Their own responses, whether successful or dropped, make no difference.
#[test]
fn batches_after_a_failed_one_are_resent_after_it() {
    let harness = Harness::with(|options| options.handover = batched(2));
    let _retaining = harness.cursor(0);
    harness.storage.hold_appends();
    harness.submit(0..12);
    harness.worker.run_all();
    let mut responses = harness.storage.take_held().into_iter();
    responses.next().unwrap().complete(Ok(()));
    responses.next().unwrap().complete(Err(injected_error()));
    responses.next().unwrap().complete(Ok(()));
    // The fourth is dropped unanswered.
    drop((responses, harness.storage.take_calls()));
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), harness.confirmed()), (appended(0..2), 2));
    let again = [(0, 2), (2, 2), (4, 2), (6, 4)]
        .map(|(first, count)| StoreCall::Append(in_next_ledger(first), count));
    let requests = harness.storage.take_calls();
    assert_eq!(requests, [vec![StoreCall::Close(ID), StoreCall::Create(ID + 1)], again.to_vec()].concat());
    harness.storage.take_held().into_iter().for_each(|done| done.complete(Ok(())));
    harness.worker.run_all();
    assert_eq!(harness.sink.take(), (2..12).map(|n| (n, Ok(in_next_ledger(n - 2)))).collect::<Vec<_>>());
    assert_eq!(harness.confirmed(), 12);
}

#[test]
fn late_responses_from_before_a_rollover_are_ignored() {
    let harness = Harness::with(|options| options.handover = batched(2));
    harness.storage.hold_appends();
    harness.submit(0..6);
    harness.worker.run_all();
    let mut late = harness.storage.take_held();
    late.remove(0).complete(Err(injected_error()));
    harness.worker.run_all();
    let again = harness.storage.take_held();
    assert_eq!((again.len(), harness.ledger.queued()), (3, 6));
    late.remove(0).complete(Ok(()));
    late.remove(0).complete(Err(injected_error()));
    harness.worker.run_all();
    assert_eq!((harness.sink.len(), harness.confirmed(), harness.ledger.queued()), (0, 0, 6));
    for done in again {
        done.complete(Ok(()));
    }
    harness.worker.run_all();
    assert_eq!(harness.sink.take(), (0..6).map(|n| (n, Ok(in_next_ledger(n)))).collect::<Vec<_>>());
    assert_eq!(harness.storage.take_held().len(), 0, "each batch is resent only once");
}

/// A store that discards entries and leaves each append for the test to complete.
#[derive(Clone, Default)]
struct ManualStore {
    ledgers: Arc<MemoryStorage>,
    held: Arc<Mutex<Vec<PendingAppend>>>,
}

/// An append and its completion handle.
type PendingAppend = (StoreCall, Done<Appended>);

impl LogStorage for ManualStore {
    forward_log_storage!(self.ledgers => create, read, last_confirmed, close, recover, delete, list);

    fn capabilities(&self) -> Capabilities {
        Capabilities::new(Durability::Memory, FenceScope::Group, 1_000, 1_000)
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        let first = Position { ledger: append.ledger, entry: append.first };
        self.held.lock().push((StoreCall::Append(first, append.entries.len()), done));
    }
}

impl ManualStore {
    /// Completes the `N` oldest appends with `responses`, and returns those calls.
    fn respond<const N: usize>(&self, responses: [Result<(), StoreError>; N]) -> Vec<StoreCall> {
        let requests: Vec<_> = self.held.lock().drain(..N).collect();
        let appended = Appended { last: 0, durability: Durability::Memory };
        let pairs = requests.into_iter().zip(responses);
        pairs.map(|((call, done), response)| (done.complete(response.map(|()| appended)), call).1).collect()
    }

    /// Returns the number of appends that await a response.
    fn pending(&self) -> usize {
        self.held.lock().len()
    }
}

/// Opens a managed ledger on a [`ManualStore`].
fn open_manual() -> (WorkerGuard, ManualStore, ManualExecutor, RecordingSink, ManagedLedger<i64>) {
    let (storage, worker, sink) = (ManualStore::default(), ManualExecutor::new(), RecordingSink::default());
    let options = LedgerOptions { handover: batched(2), ..inline(worker.clone()) };
    let cache = cache_manager(&ManualClock::new(), 0);
    let ledger = open(options, storage.clone(), &cache, &worker, sink.clone());
    (WorkerGuard(worker.clone()), storage, worker, sink, ledger)
}

#[test]
fn full_store_fails_in_flight_appends_and_later_ones_leave_no_gap() {
    let (_worker_guard, storage, worker, sink, ledger) = open_manual();
    (0..8).for_each(|n| ledger.append(payload(n), n));
    worker.run_all();
    let out_of_order = || Err(StoreError::OutOfOrder { expected: 2 });
    assert_eq!(
        storage.respond([Ok(()), Err(StoreError::Full)]),
        [0, 2].map(|first| StoreCall::Append(at(first), 2))
    );
    worker.run_all();
    (8..10).for_each(|n| ledger.append(payload(n), n));
    worker.run_all();
    assert_eq!(storage.pending(), 2, "nothing is sent after the rejected batch");
    assert_eq!(
        storage.respond([out_of_order(), out_of_order()]),
        [4, 6].map(|first| StoreCall::Append(at(first), 2))
    );
    worker.run_all();
    let full = AppendError::Storage(StoreError::Full);
    assert_eq!(sink.take(), [appended(0..2), failed(2..8, &full)].concat());
    assert_eq!(
        storage.respond([Ok(())]),
        [StoreCall::Append(at(2), 2)],
        "the buffered appends are sent next"
    );
    worker.run_all();
    assert_eq!(sink.take(), [(8, Ok(at(2))), (9, Ok(at(3)))]);
    ledger.append(payload(10), 10);
    worker.run_all();
    assert_eq!(storage.respond([Err(StoreError::Full)]), [StoreCall::Append(at(4), 1)]);
    worker.run_all();
    assert_eq!(sink.take(), failed(10..11, &full));
    ledger.append(payload(11), 11);
    worker.run_all();
    assert_eq!(storage.respond([Ok(())]), [StoreCall::Append(at(4), 1)], "the position is reused again");
    worker.run_all();
    assert_eq!((sink.take(), confirmed(&ledger)), (vec![(11, Ok(at(4)))], 5));
}

/// After a rejected batch, the next must be out of order. Any other response is a storage failure.
#[test]
fn unexpected_response_after_a_rejected_batch_causes_a_rollover() {
    for response in [Ok(()), Err(injected_error())] {
        let (_worker_guard, storage, worker, sink, ledger) = open_manual();
        (0..4).for_each(|n| ledger.append(payload(n), n));
        worker.run_all();
        storage.respond([Err(StoreError::Full), response]);
        worker.run_all();
        let [full, unknown] = [StoreError::Full, StoreError::Dropped].map(AppendError::Storage);
        assert_eq!(sink.take(), [failed(0..2, &full), failed(2..4, &unknown)].concat());
        assert_eq!((confirmed(&ledger), ledger.statistics().failed_batches), (0, 1));

        ledger.append(payload(4), 4);
        worker.run_all();
        assert_eq!(storage.respond([Ok(())]), [StoreCall::Append(in_next_ledger(0), 1)]);
        worker.run_all();
        assert_eq!(sink.take(), [(4, Ok(in_next_ledger(0)))]);
        assert_eq!((confirmed(&ledger), storage.pending()), (1, 0));
    }
}

#[test]
fn entries_and_batches_respect_the_stores_size_limits() {
    let (_worker_guard, storage, worker, sink, ledger) = open_manual();
    ledger.append(Bytes::from(vec![0; 937]), 0);
    assert_eq!(sink.take(), failed(0..1, &AppendError::TooLarge { bytes: 937, most: 936 }));
    ledger.append(Bytes::from(vec![0; 936]), 1);
    ledger.append(Bytes::from(vec![0; 436]), 2);
    ledger.append(Bytes::from(vec![0; 436]), 3);
    ledger.append(Bytes::new(), 4);
    worker.run_all();
    let requests = storage.respond([Ok(()), Ok(()), Ok(())]);
    assert_eq!(
        requests,
        [StoreCall::Append(at(0), 1), StoreCall::Append(at(1), 1), StoreCall::Append(at(2), 2)]
    );
    worker.run_all();
    assert_eq!(sink.take(), (1..5).map(|n| (n, Ok(at(n - 1)))).collect::<Vec<_>>());
    // Reused batches must not carry over the byte counts of the large ones.
    for first in (4..40).step_by(2) {
        (0..2).for_each(|n| ledger.append(Bytes::new(), n));
        worker.run_all();
        assert_eq!(storage.respond([Ok(())]), [StoreCall::Append(at(first), 2)]);
        worker.run_all();
    }
}

#[test]
fn responses_are_handled_inline_if_the_worker_rejects_or_drops_the_job() {
    let harness = Harness::new();
    harness.storage.hold_appends();
    harness.submit(0..3);
    harness.worker.run_all();
    harness.submit(3..5);
    harness.worker.run_all();
    let mut responses = harness.storage.take_held().into_iter();
    harness.worker.refuse_next(1);
    responses.next().unwrap().complete(Ok(()));
    assert_eq!(harness.sink.take(), appended(0..3));
    responses.next().unwrap().complete(Ok(()));
    drop(harness.worker.take_next().unwrap());
    assert_eq!(harness.sink.take(), appended(3..5), "a dropped job completes its appends too");
}

/// While the first response is missing, later batches count as in flight even if they succeeded.
#[test]
fn out_of_order_responses_do_not_free_in_flight_slots() {
    let harness = Harness::with(|options| (options.handover, options.max_queued) = (batched(2), 10));
    harness.storage.hold_appends();
    let mut first = Vec::new();
    for n in 0..50 {
        harness.submit(n..n + 1);
        harness.worker.run_all();
        let mut responses = harness.storage.take_held().into_iter();
        if first.is_empty() {
            first.extend(responses.next());
        }
        responses.for_each(|done| done.complete(Ok(())));
        harness.worker.run_all();
    }
    let full = AppendError::Rejected(RejectReason::Full);
    assert_eq!((harness.sink.take(), harness.ledger.queued()), (failed(14..50, &full), 14));
    for done in first {
        done.complete(Ok(()));
    }
    harness.worker.run_all();
    harness.storage.take_held().into_iter().for_each(|done| done.complete(Ok(())));
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), harness.confirmed()), (appended(0..14), 14));
}

#[test]
fn appends_buffered_for_the_store_are_limited_by_max_queued() {
    let harness = Harness::with(|options| (options.handover, options.max_queued) = (batched(2), 2));
    harness.storage.hold_appends();
    for n in 0..7 {
        harness.submit(n..n + 1);
        harness.worker.run_all();
    }
    assert_eq!(harness.sink.take(), failed(6..7, &AppendError::Rejected(RejectReason::Full)));
    harness.storage.take_held().into_iter().for_each(|done| done.complete(Ok(())));
    harness.worker.run_all();
    harness.storage.take_held().into_iter().for_each(|done| done.complete(Ok(())));
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), harness.confirmed()), (appended(0..6), 6));
}
