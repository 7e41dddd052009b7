//! Appends: ordering, batching, flushing, and rejection by the worker.

use std::time::Duration;

use bytes::Bytes;
use folio_executor::OrderedExecutor;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage, StoreError};
use folio_ledger::{
    AppendError, AppendSink, Callbacks, ConfigError, FactoryParts, Handover, LedgerFactory, LedgerOptions,
    ManagedCursor, ManagedLedger, Position, Wait, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Executor as _, Job, Mutex, RejectReason};

use crate::harness::{
    Behavior, CallCounter, Harness, ID, MockStore, RecordingSink, StoreCall, WorkerGuard, appended, at,
    batched, cache_manager, confirmed, entries, failed, inline, open, open_on, panic_quietly, payload, read,
    read_all, spin_until,
};

#[test]
fn appends_complete_in_position_order_without_gaps() {
    let harness = Harness::new();
    for batch in [0..1, 1..100, 100..3_000] {
        harness.submit(batch);
        harness.worker.run_all();
    }
    assert_eq!(harness.sink.take(), appended(0..3_000));
    assert_eq!((harness.confirmed(), harness.ledger.queued()), (3_000, 0));
    assert_eq!((harness.ledger.last_confirmed(), harness.ledger.name()), (at(2_999), "ledger"));
    assert_eq!(read_all(&harness.cursor(0).0), entries(0..3_000));
}

#[test]
fn thousand_appends_take_one_worker_job_and_one_storage_call() {
    let harness = Harness::new();
    let (submissions, handovers) = (harness.worker.submissions(), harness.worker.handovers());
    harness.submit(0..1_000);
    assert_eq!((harness.worker.submissions() - submissions, harness.ledger.queued()), (1, 1_000));
    harness.worker.run_all();
    assert_eq!((harness.worker.submissions() - submissions, harness.worker.handovers() - handovers), (1, 1));
    assert_eq!(harness.storage.take_calls(), [StoreCall::Append(at(0), 1_000)]);
}

#[test]
fn batch_ends_at_its_item_limit_and_the_rest_follows() {
    let harness = Harness::with(|options| options.handover = batched(4));
    let (submissions, handovers) = (harness.worker.submissions(), harness.worker.handovers());
    harness.submit(0..10);
    harness.worker.run_all();
    assert_eq!(
        (harness.worker.submissions() - submissions, harness.worker.handovers() - handovers),
        (3, 1),
        "continuations do not change threads"
    );
    assert_eq!(
        harness.storage.take_calls(),
        [StoreCall::Append(at(0), 4), StoreCall::Append(at(4), 4), StoreCall::Append(at(8), 2)]
    );
    assert_eq!(harness.sink.take(), appended(0..10));
}

#[test]
fn batch_limit_below_two_submits_each_append_separately() {
    for items in [0, 1] {
        let harness = Harness::with(|options| options.handover = batched(items));
        let (submissions, handovers) = (harness.worker.submissions(), harness.worker.handovers());
        for n in 0..100 {
            harness.submit(n..n + 1);
            assert_eq!(harness.worker.run_all(), 1);
        }
        assert_eq!(harness.worker.handovers() - handovers, 100);
        harness.submit(100..110);
        harness.worker.run_all();
        assert_eq!(
            (harness.worker.submissions() - submissions, harness.storage.take_calls().len()),
            (110, 110)
        );
        assert_eq!(harness.sink.take(), appended(0..110));
    }
}

/// Records the state of the ledger each time it is called.
#[derive(Clone, Default)]
struct Observer {
    seen: Arc<Mutex<Vec<String>>>,
    ledger: Arc<Mutex<Option<Arc<ManagedLedger<i64>>>>>,
    cursor: Arc<Mutex<Option<ManagedCursor>>>,
}

impl Observer {
    fn note(&self, what: impl Into<String>) {
        self.seen.lock().push(what.into());
    }

    /// Records how many entries are cached, confirmed and readable.
    fn observe(&self, caller: &str) {
        let ledger = self.ledger.lock().clone().unwrap();
        let cached = (0..3).filter(|n| ledger.cache().range_cache().contains((ID, *n))).count();
        let cursor = self.cursor.lock();
        let cursor = cursor.as_ref().unwrap();
        cursor.seek(at(0));
        let read = read(cursor, 10).unwrap().len();
        self.note(format!("{caller}: {cached} cached, {} confirmed, {read} read", confirmed(&ledger)));
    }
}

impl AppendSink<i64> for Observer {
    fn appended(&self, token: i64, result: Result<Position, AppendError>, _at: Instant) {
        assert_eq!(result, Ok(at(token)));
        self.observe("sink");
    }
}

#[test]
fn batch_is_stored_cached_confirmed_and_completed_before_cursors_wake() {
    let observer = Observer::default();
    let (worker, storage) = (ManualExecutor::new(), MockStore::default());
    let (cache, _worker_guard) = (cache_manager(&ManualClock::new(), 1 << 20), WorkerGuard(worker.clone()));
    let ledger = open(inline(worker.clone()), storage.clone(), &cache, &worker, observer.clone());
    let ledger = Arc::new(ledger);
    *observer.ledger.lock() = Some(Arc::clone(&ledger));
    *observer.cursor.lock() = Some(ledger.cursor(Position::EARLIEST, || ()));
    let stored = observer.clone();
    storage.on_append(move || stored.observe("storage"));
    let listener = observer.clone();
    let waiting = ledger.cursor(Position::EARLIEST, move || listener.observe("listener"));
    assert_eq!(waiting.wait(), Wait::Waiting);
    (0..3).for_each(|n| ledger.append(payload(n), n));
    worker.run_all();
    let after = "3 cached, 3 confirmed, 3 read";
    assert_eq!(
        *observer.seen.lock(),
        [
            "storage: 0 cached, 0 confirmed, 0 read",
            &format!("sink: {after}"),
            &format!("sink: {after}"),
            &format!("sink: {after}"),
            &format!("listener: {after}"),
        ]
    );
    // Break the reference cycle between the ledger and its sink.
    observer.cursor.lock().take();
    observer.ledger.lock().take();
}

fn single(options: &mut LedgerOptions) {
    options.handover = Handover::Single;
}

#[test]
fn single_handover_runs_each_append_as_its_own_job() {
    let harness = Harness::with(single);
    let (cursor, calls) = harness.cursor(0);
    assert_eq!(cursor.wait(), Wait::Waiting);
    harness.submit(0..3);
    assert_eq!((harness.worker.queued(), harness.ledger.queued()), (1, 3));
    let flushed = CallCounter::default();
    let counter = flushed.clone();
    harness.ledger.flush().on_complete(move |_| counter.increment());
    harness.worker.run_next();
    assert_eq!((harness.sink.take(), harness.ledger.queued()), (appended(0..1), 2));
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), flushed.count()), (appended(1..3), 1));
    harness.worker.refuse_next(1);
    harness.submit(3..4);
    assert_eq!(harness.sink.take(), failed(3..4, &AppendError::Rejected(RejectReason::Refused)));
    harness.ledger.append(payload(3), 3);
    harness.ledger.finish();
    harness.ledger.append(payload(4), 4);
    harness.worker.run_all();
    let expected = [failed(4..5, &AppendError::Closed), appended(3..4)].concat();
    assert_eq!((harness.sink.take(), harness.ledger.queued(), calls.count()), (expected, 0, 1));
    assert_eq!((read_all(&cursor), cursor.wait()), (entries(0..4), Wait::Closed));
}

#[test]
fn single_handover_rejects_appends_beyond_max_queued() {
    let harness = Harness::with(|options| (options.handover, options.max_queued) = (Handover::Single, 2));
    harness.submit(0..3);
    assert_eq!(harness.sink.take(), failed(2..3, &AppendError::Rejected(RejectReason::Full)));
    harness.worker.run_all();
    assert_eq!((harness.sink.take(), harness.ledger.queued()), (appended(0..2), 0));
}

#[test]
fn storage_panic_fails_the_append_as_dropped() {
    let harness = Harness::new();
    let _retaining = harness.cursor(0);
    harness.fill(0..2);
    harness.storage.set_behavior(Behavior::Panics);
    harness.submit(2..4);
    harness.worker.run_all();
    harness.storage.set_behavior(Behavior::Normal);
    harness.submit(4..5);
    harness.worker.run_all();
    let outcomes = harness.sink.take();
    assert_eq!(outcomes.iter().map(|(token, _)| *token).collect::<Vec<_>>(), [2, 3, 4]);
    for (_, result) in outcomes {
        assert_eq!(result, Err(AppendError::Storage(StoreError::Dropped)));
    }
    assert_eq!(harness.confirmed(), 2);
}

#[test]
fn append_rejected_by_the_worker_fails_once_and_later_ones_succeed() {
    let harness = Harness::new();
    harness.worker.refuse_next(1);
    harness.submit(0..1);
    assert_eq!(harness.sink.take(), failed(0..1, &AppendError::Rejected(RejectReason::Refused)));
    harness.ledger.append(payload(0), 0);
    harness.worker.run_all();
    assert_eq!(harness.sink.take(), appended(0..1));
}

#[test]
fn remaining_appends_fail_if_the_worker_rejects_the_next_batch() {
    let harness = Harness::with(|options| options.handover = batched(2));
    harness.submit(0..5);
    harness.worker.refuse_next(1);
    harness.worker.run_all();
    let mut expected = appended(0..2);
    expected.extend(failed(2..5, &AppendError::Rejected(RejectReason::Refused)));
    assert_eq!(harness.sink.take(), expected);
    assert_eq!(harness.ledger.queued(), 0);
}

#[test]
fn appends_beyond_max_queued_or_worker_capacity_fail_as_full() {
    let harness = Harness::with(|options| options.max_queued = 3);
    harness.submit(0..5);
    assert_eq!(harness.sink.take(), failed(3..5, &AppendError::Rejected(RejectReason::Full)));
    harness.worker.run_all();
    assert_eq!(harness.sink.take(), appended(0..3));

    let harness = Harness::with_worker(ManualExecutor::bounded(1), |_| ());
    harness.worker.submit(Job::new(|| ())).unwrap();
    harness.submit(0..1);
    assert_eq!(harness.sink.take(), failed(0..1, &AppendError::Rejected(RejectReason::Full)));
}

#[test]
fn closed_worker_finishes_queued_appends_and_rejects_new_ones() {
    let harness = Harness::new();
    harness.submit(0..2);
    harness.worker.close();
    harness.worker.run_all();
    harness.submit(2..4);
    let mut expected = appended(0..2);
    expected.extend(failed(2..4, &AppendError::Closed));
    assert_eq!(harness.sink.take(), expected);
}

/// Dropping the ledger alone does not fail them.
#[test]
fn queued_appends_fail_once_if_the_worker_drops_their_job() {
    for runs in [true, false] {
        let harness = Harness::new();
        harness.submit(0..3);
        let Harness { ledger, sink, worker, .. } = harness;
        drop(ledger);
        assert_eq!(sink.len(), 0);
        while let Some(job) = if runs { None } else { worker.take_next() } {
            drop(job);
        }
        worker.run_all();
        let refused = AppendError::Rejected(RejectReason::Refused);
        assert_eq!(sink.take(), if runs { appended(0..3) } else { failed(0..3, &refused) });
    }

    let harness = Harness::new();
    harness.submit(0..3);
    drop(harness.worker.take_next());
    assert_eq!(harness.sink.take(), failed(0..3, &AppendError::Rejected(RejectReason::Refused)));
}

#[test]
fn invalid_options_are_rejected() {
    let open = |change: fn(&mut LedgerOptions)| {
        let mut options = LedgerOptions::default();
        change(&mut options);
        let (worker, clock) = (ManualExecutor::new(), ManualClock::new());
        let (cache, timers) = (cache_manager(&clock, 1 << 20), ManualTimers::new(&clock));
        let (log, metadata) = (MemoryStorage::new(), MemoryMetadata::new());
        let parts = FactoryParts::new(log, metadata, &cache, timers, Workers::one(worker));
        let refused = LedgerFactory::new(options.clone(), parts.clone()).err();
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).unwrap();
        assert_eq!(factory.set_defaults(options).err(), refused);
        refused
    };
    assert_eq!(open(|options| options.max_queued = 0), Some(ConfigError::MaxQueued(0)));
    assert_eq!(open(|options| options.max_queued = 268_435_456), Some(ConfigError::MaxQueued(268_435_456)));
    assert_eq!(open(|options| options.max_queued = 268_435_455), None);
    assert_eq!(open(|options| options.max_entries_per_ledger = 0), Some(ConfigError::NoRoom));
    assert_eq!(open(|options| options.max_bytes_per_ledger = 0), Some(ConfigError::NoRoom));
    let (min, max) = (Duration::from_secs(2), Duration::from_secs(1));
    assert_eq!(
        open(|options| {
            (options.min_roll_age, options.max_roll_age) = (Duration::from_secs(2), Duration::from_secs(1));
        }),
        Some(ConfigError::RollAges { min, max })
    );
    let no_time: [fn(&mut LedgerOptions); 3] = [
        |options| options.metadata_timeout = Duration::ZERO,
        |options| options.append_timeout = Some(Duration::ZERO),
        |options| options.read_timeout = Some(Duration::ZERO),
    ];
    for change in no_time {
        assert_eq!(open(change), Some(ConfigError::NoTime));
    }
    for error in [
        ConfigError::MaxQueued(0),
        ConfigError::NoRoom,
        ConfigError::RollAges { min, max },
        ConfigError::NoTime,
    ] {
        assert!(!error.to_string().is_empty());
    }
}

#[test]
fn flush_completes_once_after_all_earlier_appends() {
    let harness = Harness::new();
    let flush = || {
        let (flushed, sink) = (CallCounter::default(), harness.sink.clone());
        let (counter, counts) = (flushed.clone(), CallCounter::default());
        let seen = counts.clone();
        harness.ledger.flush().on_complete(move |_| {
            counter.increment();
            (0..sink.len()).for_each(|_| seen.increment());
        });
        (flushed, counts)
    };
    let (nothing, _) = flush();
    assert_eq!(nothing.count(), 1, "there is nothing to wait for");
    harness.submit(0..10);
    let (before, completed_before) = flush();
    harness.submit(10..20);
    assert_eq!(before.count(), 0);
    harness.worker.run_all();
    assert_eq!(before.count(), 1);
    assert!((10..=20).contains(&completed_before.count()), "{} had completed", completed_before.count());
    assert_eq!((harness.confirmed(), harness.sink.take()), (20, appended(0..20)));

    harness.storage.set_behavior(Behavior::Fails);
    harness.submit(20..22);
    let (failing, completed_before) = flush();
    harness.worker.run_all();
    assert_eq!((failing.count(), completed_before.count()), (1, 2), "failed appends count as complete");
    harness.ledger.flush().on_complete(|_| panic_quietly());
    harness.submit(22..23);
    harness.ledger.flush().on_complete(|_| panic_quietly());
    let (after, _) = flush();
    harness.worker.run_all();
    assert_eq!(after.count(), 1, "a panic in another flush callback is contained");

    harness.submit(23..25);
    let (unrun, _) = flush();
    drop(harness.worker.take_next());
    assert_eq!(unrun.count(), 1, "dropped appends count as complete");
}

#[test]
fn completion_times_do_not_depend_on_the_coarse_clock() {
    let (worker, clock) = (ManualExecutor::new(), ManualClock::new());
    clock.hold_coarse();
    let options = LedgerOptions { max_queued: 1, ..inline(worker.clone()) };
    let _worker_guard = WorkerGuard(worker.clone());
    let ledger = open(options, MemoryStorage::new(), &cache_manager(&clock, 0), &worker, Callbacks);
    clock.advance(Duration::from_secs(1));
    let times = Arc::new(Mutex::new(Vec::new()));
    for _ in 0..2 {
        let times = Arc::clone(&times);
        ledger.append(Bytes::new(), move |result, at| times.lock().push((result.is_ok(), at)));
    }
    let at_refusal = clock.now();
    clock.advance(Duration::from_secs(1));
    worker.run_all();
    assert_eq!(*times.lock(), [(false, at_refusal), (true, clock.now())]);
}

#[test]
fn callback_receives_the_position_and_completion_time() {
    let (worker, clock) = (ManualExecutor::new(), ManualClock::new());
    let _worker_guard = WorkerGuard(worker.clone());
    let ledger =
        open(LedgerOptions::default(), MemoryStorage::new(), &cache_manager(&clock, 0), &worker, Callbacks);
    clock.advance(Duration::from_nanos(5));
    let outcome = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&outcome);
    ledger.append(Bytes::new(), move |result, at| *slot.lock() = Some((result, at)));
    worker.run_all();
    assert_eq!(*outcome.lock(), Some((Ok(Position { ledger: 0, entry: 0 }), clock.now())));
}

#[test]
fn concurrent_appends_complete_once_and_keep_per_thread_order() {
    const THREADS: i64 = 4;
    const EACH: i64 = 5_000;
    let pool = OrderedExecutor::builder().threads(1).build().unwrap();
    let sink = RecordingSink::default();
    let worker = pool.workers()[0].clone();
    let options = LedgerOptions { handover: batched(64), ..inline(worker.clone()) };
    let cache = cache_manager(&ManualClock::new(), 1 << 30);
    let ledger = open_on(options, MemoryStorage::new(), &cache, worker, sink.clone());
    std::thread::scope(|scope| {
        let appenders: Vec<_> = (0..THREADS)
            .map(|thread| {
                let ledger = &ledger;
                scope.spawn(move || {
                    (0..EACH).for_each(|n| ledger.append(payload(thread * EACH + n), thread * EACH + n));
                })
            })
            .collect();
        for appender in appenders {
            appender.join().unwrap();
        }
    });
    spin_until("all appends complete", || sink.len() == usize::try_from(THREADS * EACH).unwrap());
    let outcomes = sink.take();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let all = read_all(&cursor);
    let mut last = [-1; 4];
    for (entry, ((token, result), read)) in (0..).zip(outcomes.iter().zip(&all)) {
        assert_eq!(*result, Ok(at(entry)), "appends complete in position order");
        assert_eq!((read.position, &read.payload), (at(entry), &payload(*token)));
        let (thread, n) = (usize::try_from(token / EACH).unwrap(), token % EACH);
        assert_eq!(n, last[thread] + 1, "a thread's entries were reordered");
        last[thread] = n;
    }
    assert_eq!(last, [EACH - 1; 4]);
    drop((cursor, ledger));
    assert!(pool.join().unwrap().is_empty());
}
