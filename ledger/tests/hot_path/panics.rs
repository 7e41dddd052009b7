//! Panics in sinks, listeners, callbacks and destructors do not affect other completions.

use bytes::Bytes;
use folio_ledger::storage::{Append, Appended, Done, Durability, LogStorage, MemoryStorage};
use folio_ledger::{AppendError, AppendSink, Callbacks, ManagedLedger, Position, Wait};
use folio_sync::test_util::{ManualClock, ManualExecutor};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};
use folio_test_support::forward_log_storage;

use crate::harness::{
    Bomb, Harness, WorkerGuard, cache_manager, confirmed, entries, injected_error, inline, open,
    panic_quietly, read_all,
};

type Callback = Box<dyn FnOnce(Result<Position, AppendError>, Instant) + Send>;

/// Opens a managed ledger whose tokens are callbacks.
fn ledger(
    worker: &ManualExecutor,
    storage: impl LogStorage,
    budget: u64,
) -> (WorkerGuard, ManagedLedger<Callback>) {
    let cache = cache_manager(&ManualClock::new(), budget);
    (WorkerGuard(worker.clone()), open(inline(worker.clone()), storage, &cache, worker, Callbacks))
}

#[test]
fn panicking_callback_does_not_affect_the_rest_of_its_batch() {
    let worker = ManualExecutor::new();
    let (_worker_guard, ledger) = ledger(&worker, MemoryStorage::new(), 1 << 20);
    let outcomes = Arc::new(Mutex::new(Vec::new()));
    for n in 0..6 {
        let log = Arc::clone(&outcomes);
        ledger.append(
            Bytes::new(),
            Box::new(move |result, _| {
                log.lock().push((n, result.unwrap().entry));
                if n % 2 == 0 {
                    panic_quietly();
                }
            }),
        );
    }
    worker.run_all();
    assert_eq!(*outcomes.lock(), (0..6).map(|n| (n, n)).collect::<Vec<_>>());
    assert_eq!(confirmed(&ledger), 6);
    worker.close();
    let log = Arc::clone(&outcomes);
    ledger.append(
        Bytes::new(),
        Box::new(move |result, _| {
            assert_eq!(result, Err(AppendError::Closed));
            log.lock().push((6, -1));
            panic_quietly();
        }),
    );
    assert_eq!(outcomes.lock().len(), 7, "the rejected append's callback ran");
}

/// A sink that panics in every call. From a batch, it first consumes `takes` entries.
struct PanickingSink {
    takes: usize,
    outcomes: Arc<Mutex<Vec<i64>>>,
}

impl AppendSink<i64> for PanickingSink {
    fn appended(&self, token: i64, _: Result<Position, AppendError>, _: Instant) {
        self.outcomes.lock().push(token);
        panic_quietly();
    }

    fn all_appended(&self, entries: &mut folio_ledger::Appended<'_, i64>, _: Instant) {
        self.outcomes.lock().extend(entries.take(self.takes).map(|(token, _)| token));
        panic_quietly();
    }
}

#[test]
fn sink_that_always_panics_still_receives_each_result_once() {
    for takes in [0, 1, 2, 10] {
        let worker = ManualExecutor::new();
        let outcomes = Arc::default();
        let sink = PanickingSink { takes, outcomes: Arc::clone(&outcomes) };
        let cache = cache_manager(&ManualClock::new(), 0);
        let _worker_guard = WorkerGuard(worker.clone());
        let ledger = open(inline(worker.clone()), MemoryStorage::new(), &cache, &worker, sink);
        (0..5).for_each(|n| ledger.append(Bytes::new(), n));
        worker.run_all();
        assert_eq!(*outcomes.lock(), [0, 1, 2, 3, 4], "it takes {takes}");
    }
}

#[test]
fn listener_panic_on_call_or_drop_does_not_affect_other_cursors() {
    let harness = Harness::new();
    let mut cursors = Vec::new();
    let (bomb, dropped) = (Bomb, harness.cursor(0));
    let own = Arc::new(Mutex::new(None));
    let drops = Arc::clone(&own);
    let cursor = harness.ledger.cursor(Position::EARLIEST, move || {
        let _captured = &bomb;
        // This leaves the worker with the last handle to the listener.
        drop(drops.lock().take());
    });
    assert_eq!(cursor.wait(), Wait::Waiting);
    *own.lock() = Some(cursor);
    let panics = harness.ledger.cursor(Position::EARLIEST, || panic_quietly());
    assert_eq!(panics.wait(), Wait::Waiting);
    cursors.push(panics);
    assert_eq!(dropped.0.wait(), Wait::Waiting);
    let (last, calls) = harness.cursor(0);
    assert_eq!(last.wait(), Wait::Waiting);
    harness.fill(0..3);
    assert_eq!((calls.count(), dropped.1.count()), (1, 1));
    assert_eq!(read_all(&last), entries(0..3));
    assert_eq!(last.wait(), Wait::Waiting);
    assert_eq!(read_all(&cursors[0]), entries(0..3));
    assert_eq!(cursors[0].wait(), Wait::Waiting);
    harness.ledger.finish();
    assert_eq!((calls.count(), last.wait()), (2, Wait::Closed));
}

/// A store that discards entries. Its appends either all succeed or all fail.
struct DiscardingStore {
    succeeds: bool,
    ledgers: MemoryStorage,
}

impl LogStorage for DiscardingStore {
    forward_log_storage!(self.ledgers => capabilities, create, read, last_confirmed, close, recover, delete, list);

    fn append(&self, append: Append, done: Done<Appended>) {
        let last = append.first + i64::try_from(append.entries.len()).unwrap() - 1;
        done.complete(if self.succeeds {
            Ok(Appended { last, durability: Durability::Memory })
        } else {
            Err(injected_error())
        });
    }
}

/// A payload owner that panics when dropped.
struct Owner {
    bytes: [u8; 5],
    _bomb: Bomb,
}

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[test]
fn payload_drop_panics_do_not_mix_up_append_results() {
    for (succeeds, cached) in [(true, false), (false, true)] {
        let worker = ManualExecutor::new();
        let store = DiscardingStore { succeeds, ledgers: MemoryStorage::new() };
        let (_worker_guard, mut ledger) = ledger(&worker, store, if cached { 1 << 20 } else { 0 });
        ledger.share_payloads();
        let outcomes = Arc::new(Mutex::new(Vec::new()));
        for n in 0..4_i64 {
            // Two panicking payloads in the same batch.
            let payload =
                if n < 2 { Bytes::from_owner(Owner { bytes: *b"bytes", _bomb: Bomb }) } else { Bytes::new() };
            let log = Arc::clone(&outcomes);
            ledger.append(
                payload,
                Box::new(move |result, _| log.lock().push((n, result.ok().map(|position| position.entry)))),
            );
            if n % 2 == 1 {
                worker.run_all();
            }
        }
        assert_eq!(*outcomes.lock(), (0..4).map(|n| (n, succeeds.then_some(n))).collect::<Vec<_>>());
    }
}
