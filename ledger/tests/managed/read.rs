//! Reads across ledgers, completion policies, read timeouts, scans and append futures.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc as StdArc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{
    AppendError, CacheOptions, Entry, LedgerOptions, ManagedCursor, ManagedLedger, Policy, Position,
    Promises, ReadError, ScanError, ScanOptions, ScanOutcome, Wait,
};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Mutex, RejectReason, arc_dyn};

use crate::harness::{
    Fault, Harness, NAME, Op, Reply, at, injected_error, layout, number, payload, retain_all, small_ledgers,
    watch,
};

fn inline() -> LedgerOptions {
    LedgerOptions { completion: Policy::Inline, ..small_ledgers() }
}

/// Starts a read without running the worker.
fn read(cursor: &ManagedCursor, max_entries: usize) -> Reply<Result<Vec<Entry>, ReadError>> {
    read_then(cursor, max_entries, || ())
}

fn read_then(
    cursor: &ManagedCursor,
    max_entries: usize,
    then: impl FnOnce() + Send + 'static,
) -> Reply<Result<Vec<Entry>, ReadError>> {
    let (tx, rx) = std::sync::mpsc::channel();
    cursor.read(max_entries, Vec::new(), move |read| {
        tx.send(read).unwrap();
        then();
    });
    Reply::new(rx)
}

fn numbers(read: &[Entry]) -> Vec<i64> {
    read.iter().map(number).collect()
}

#[test]
fn read_spans_ledgers_in_order_with_or_without_a_cache() {
    for harness in [Harness::new(), Harness::uncached()] {
        let ledger = harness.open(inline());
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        harness.append(&ledger, 0..14);
        let all = harness.read(&cursor, 13).unwrap();
        assert_eq!(numbers(&all), (0..13).collect::<Vec<_>>());
        let expected: Vec<_> =
            layout(&[(0, 4), (1, 4), (2, 4), (3, 1)], 0).into_iter().map(|(at, _)| at).collect();
        assert_eq!(all.iter().map(|entry| entry.position).collect::<Vec<_>>(), expected);
        assert_eq!(cursor.position(), at(3, 1));
        assert_eq!(numbers(&harness.read(&cursor, 13).unwrap()), [13]);
        assert_eq!(cursor.wait(), Wait::Waiting);
    }
}

#[test]
fn cached_read_continues_on_the_worker_at_a_ledger_boundary() {
    let harness = Harness::new();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..6);
    let inside = read(&cursor, 4);
    assert_eq!(numbers(&inside.result().unwrap()), [0, 1, 2, 3], "completes inline");
    cursor.seek(Position::EARLIEST);
    let across = read(&cursor, 6);
    assert!(across.is_pending());
    harness.worker.run_all();
    assert_eq!(across.result().unwrap().len(), 6);
    assert_eq!(harness.stores.take_calls_of(Op::Read), []);
}

/// The read is cut short by a store failure, and then by a closed worker.
#[test]
fn read_that_fails_midway_returns_the_entries_read_so_far() {
    let harness = Harness::uncached();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..6);
    harness.stores.inject(Op::Read, Fault::Pass);
    harness.stores.inject(Op::Read, Fault::Fail(injected_error()));
    assert_eq!(numbers(&harness.read(&cursor, 6).unwrap()), [0, 1, 2, 3]);
    harness.stores.inject(Op::Read, Fault::Fail(injected_error()));
    assert_eq!(harness.read(&cursor, 6), Err(ReadError::Storage(injected_error())));
    assert_eq!(cursor.position(), at(1, 0), "a failed read does not move the cursor");
    cursor.seek(Position::EARLIEST);
    harness.worker.close();
    assert_eq!(numbers(&read(&cursor, 6).result().unwrap()), [0, 1, 2, 3]);
}

/// Waiting would deadlock, because the read itself holds the permits that it needs for the next ledger.
#[test]
fn read_across_ledgers_returns_early_instead_of_waiting_for_permits() {
    let harness = Harness::uncached();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..8);
    // This read establishes the average entry size.
    assert_eq!(numbers(&harness.read(&cursor, 1).unwrap()), [0]);
    let mut options = harness.cache.options();
    options.reads.budget = 5 * ledger.cache().estimate();
    harness.cache.set_options(options).unwrap();
    cursor.seek(Position::EARLIEST);
    assert_eq!(
        numbers(&harness.read(&cursor, 8).unwrap()),
        [0, 1, 2, 3],
        "the read stops at the ledger boundary"
    );
    assert_eq!(numbers(&harness.read(&cursor, 8).unwrap()), [4, 5, 6, 7]);
    assert_eq!(harness.cache.snapshot().reads.in_use, 0);
}

#[test]
fn read_interrupted_by_a_close_returns_the_first_ledgers_entries() {
    let harness = Harness::new();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..6);
    // The worker runs the close before it continues the read.
    drop(ledger);
    let across = read(&cursor, 6);
    harness.worker.run_all();
    assert_eq!(numbers(&across.result().unwrap()), [0, 1, 2, 3]);
    assert_eq!(harness.read(&cursor, 6), Err(ReadError::Closed));
    assert_eq!(cursor.position(), at(1, 0));
}

#[test]
fn completion_policy_defaults_to_affine_and_is_fixed_at_open() {
    assert_eq!(LedgerOptions::default().completion, Policy::Affine);
    for policy in [Policy::Affine, Policy::Inline] {
        let harness = Harness::new();
        let ledger = harness.open(LedgerOptions { completion: policy, ..retain_all() });
        harness.factory.set_defaults(LedgerOptions { completion: Policy::Inline, ..retain_all() }).unwrap();
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        harness.append(&ledger, 0..2);
        let one = read(&cursor, 1);
        assert_eq!(one.is_pending(), policy == Policy::Affine);
        harness.worker.run_all();
    }
}

#[test]
fn rejected_read_completion_leaves_the_cursor_in_place() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..4);
    harness.worker.close();
    assert_eq!(read(&cursor, 2).result(), Err(ReadError::Rejected(RejectReason::Closed)));
    assert_eq!(cursor.position(), at(0, 0));
}

#[test]
fn rejected_read_of_several_ledgers_leaves_the_cursor_in_place_and_notifies_a_waiter() {
    let harness = Harness::new();
    let ledger = harness.open(small_ledgers());
    let calls = Arc::new(Mutex::new(0));
    let counter = Arc::clone(&calls);
    let cursor = ledger.cursor(Position::EARLIEST, move || *counter.lock() += 1);
    harness.append(&ledger, 0..6);

    let rejected = read(&cursor, 9);
    harness.worker.take_next().expect("the read continues on the worker").run();
    assert_eq!(cursor.wait(), Wait::Waiting);
    drop(harness.worker.take_next());

    assert_eq!(rejected.result(), Err(ReadError::Rejected(RejectReason::Closed)));
    assert_eq!((cursor.position(), *calls.lock()), (at(0, 0), 1));
}

#[test]
fn rejected_read_returns_its_entries_if_a_later_read_has_moved_the_cursor() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..4);

    let first = read(&cursor, 2);
    let second = read(&cursor, 2);
    drop(harness.worker.take_next());
    harness.worker.run_all();

    assert_eq!(numbers(&first.result().unwrap()), [0, 1]);
    assert_eq!(numbers(&second.result().unwrap()), [2, 3]);
    assert_eq!(cursor.position(), at(0, 4));
}

#[test]
fn overlapping_reads_return_different_entries() {
    for read_timeout in [None, Some(Duration::from_secs(9))] {
        for seeks in [false, true] {
            let harness = Harness::uncached();
            let ledger = harness.open(LedgerOptions { read_timeout, ..retain_all() });
            let cursor = ledger.cursor(Position::EARLIEST, || ());
            harness.append(&ledger, 0..8);

            harness.stores.inject(Op::Read, Fault::HoldResponse);
            let reads = [read(&cursor, 2), read(&cursor, 2), read(&cursor, 2)];
            if seeks {
                cursor.seek(at(0, 7));
            }
            harness.stores.release_all();
            harness.worker.run_all();

            let mut all: Vec<_> = reads.iter().flat_map(|read| numbers(&read.result().unwrap())).collect();
            all.sort_unstable();
            let (end, position) = if seeks { (2, 7) } else { (6, 6) };
            assert_eq!((all, cursor.position()), ((0..end).collect(), at(0, position)));
        }
    }
}

#[test]
fn entries_of_reads_scans_and_replays_can_be_collected_beyond_the_read_budget() {
    let harness = Harness::uncached();
    let mut options = CacheOptions::default();
    options.budget = 0;
    options.reads.budget = 1;
    harness.cache.set_options(options).unwrap();
    let ledger = harness.open(small_ledgers());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..3);

    let all = Arc::new(Mutex::new(Vec::new()));
    for _ in 0..3 {
        all.lock().extend(harness.read(&cursor, 1).unwrap());
    }

    let scanned = Arc::clone(&all);
    let visit = move |entry: &Entry| {
        scanned.lock().push(entry.clone());
        true
    };
    cursor.scan(ScanOptions::default(), visit).on_complete(drop);
    harness.worker.run_all();

    let replayed = Arc::clone(&all);
    cursor.replay([at(0, 0), at(0, 1), at(0, 2)]).on_complete(move |result| {
        replayed.lock().extend(result.unwrap().entries);
    });
    harness.worker.run_all();

    assert_eq!(numbers(&all.lock()), [0, 1, 2].repeat(3));
    assert_eq!(harness.cache.permits().in_use(), 0);
}

#[test]
fn deeply_nested_reads_continue_on_the_overflow_executor() {
    let harness = Harness::new();
    let overflow = ManualExecutor::new();
    let options = LedgerOptions {
        overflow: Some(arc_dyn!(overflow.clone() => dyn folio_sync::Executor)),
        max_entries_per_ledger: 1_000,
        ..inline()
    };
    let ledger = harness.open(options);
    let cursor = Arc::new(ledger.cursor(Position::EARLIEST, || ()));
    harness.append(&ledger, 0..100);
    let seen = Arc::new(Mutex::new(Vec::new()));
    chain(&cursor, &seen);
    assert_eq!(seen.lock().len(), 10, "the depth limit is reached");
    assert_eq!(harness.worker.run_all(), 0);
    overflow.run_all();
    assert_eq!(*seen.lock(), (0..100).collect::<Vec<_>>());
}

/// Reads one entry at a time, starting each read from the previous callback.
fn chain(cursor: &Arc<ManagedCursor>, seen: &Arc<Mutex<Vec<i64>>>) {
    let (next, log) = (Arc::clone(cursor), Arc::clone(seen));
    cursor.read(1, Vec::new(), move |read| {
        let Some(entry) = read.unwrap().pop() else { return };
        log.lock().push(number(&entry));
        chain(&next, &log);
    });
}

#[test]
fn read_times_out_once_and_its_late_response_is_ignored() {
    let harness = Harness::uncached();
    let timeout = Duration::from_secs(3);
    let ledger = harness.open(LedgerOptions { read_timeout: Some(timeout), ..inline() });
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..3);
    harness.stores.inject(Op::Read, Fault::HoldResponse);
    let slow = read(&cursor, 2);
    harness.advance(timeout);
    assert_eq!(slow.result(), Err(ReadError::TimedOut));
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
    assert!(slow.is_pending());
    assert_eq!(cursor.position(), at(0, 0));
    assert_eq!(numbers(&harness.read(&cursor, 2).unwrap()), [0, 1]);
    harness.advance(timeout);
    let statistics = ledger.statistics();
    assert_eq!((statistics.read_entries, statistics.failed_reads), (2, 1));
    assert_eq!(harness.cache.permits().in_use(), 0, "all permits are released");
}

#[test]
fn detaching_entries_releases_their_read_permits() {
    let harness = Harness::uncached();
    let mut options = CacheOptions::default();
    (options.budget, options.reads.budget) = (0, 1);
    harness.cache.set_options(options).unwrap();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    cursor.keep_entries_in_flight();
    harness.append(&ledger, 0..3);
    let first = harness.read(&cursor, 1).unwrap();
    let next = read(&cursor, 1);
    harness.worker.run_all();
    assert!(next.is_pending());
    let detached: Vec<_> = first.into_iter().map(Entry::detach).collect();
    harness.worker.run_all();
    let next = next.result().unwrap();
    assert_eq!((numbers(&detached), numbers(&next)), (vec![0], vec![1]));
    drop(next);
    assert_eq!(harness.cache.permits().in_use(), 0);
}

#[test]
fn replay_of_several_ranges_does_not_wait_for_its_own_permits() {
    let harness = Harness::uncached();
    let mut options = CacheOptions::default();
    options.budget = 0;
    options.reads.budget = 1;
    harness.cache.set_options(options).unwrap();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    cursor.keep_entries_in_flight();
    harness.append(&ledger, 0..8);

    let replayed = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&replayed);
    cursor.replay([at(0, 0), at(0, 2), at(1, 1)]).on_complete(move |result| *slot.lock() = Some(result));
    harness.worker.run_all();

    let replayed = replayed.lock().take().expect("the replay is waiting").unwrap();
    assert_eq!(numbers(&replayed.entries), [0, 2, 5]);
}

#[test]
fn read_of_a_lost_ledger_fails() {
    let harness = Harness::uncached();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..6);
    harness.stores.lose_ledger(0);
    assert_eq!(harness.read(&cursor, 6), Err(ReadError::Storage(StoreError::NoSuchLedger(0))));
    cursor.seek(at(1, 0));
    assert_eq!(numbers(&harness.read(&cursor, 6).unwrap()), [4, 5]);
}

#[test]
fn unconfirmed_entries_are_not_read() {
    let harness = Harness::new();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..2);
    harness.stores.inject(Op::Append, Fault::HoldResponse);
    harness.append(&ledger, 2..3);
    assert_eq!(numbers(&harness.read(&cursor, 10).unwrap()), [0, 1]);
    assert_eq!(cursor.wait(), Wait::Waiting);
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(numbers(&harness.read(&cursor, 10).unwrap()), [2]);
}

#[test]
fn scan_skips_deleted_entries_and_leaves_the_cursor_and_statistics_alone() {
    let harness = Harness::new();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..10);
    cursor.delete([at(0, 0), at(0, 2), at(1, 3)]).unwrap();
    for batch in [1, 3, 100] {
        let (seen, outcome) = scan(&harness, &cursor, |options| options.batch = batch, |_| true);
        assert_eq!((seen, outcome), (vec![1, 3, 4, 5, 6, 8, 9], Ok(ScanOutcome::Completed)));
    }
    assert_eq!(cursor.position(), at(0, 1));
    assert_eq!(ledger.statistics().read_entries, 0);
}

#[test]
fn scan_respects_its_start_limits_and_visitor() {
    let harness = Harness::new();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..10);
    let stopped = scan(&harness, &cursor, |_| (), |n| n < 5);
    assert_eq!(stopped, (vec![0, 1, 2, 3, 4, 5], Ok(ScanOutcome::Stopped)));
    let some = scan(&harness, &cursor, |options| options.max_entries = 6, |_| true);
    assert_eq!(some, ((0..6).collect(), Ok(ScanOutcome::Aborted)));
    let later = scan(&harness, &cursor, |options| options.first = at(2, 0), |_| true);
    assert_eq!(later, (vec![8, 9], Ok(ScanOutcome::Completed)));
    let none = scan(&harness, &cursor, |options| options.time = Some(Duration::ZERO), |_| true);
    assert_eq!(none, (vec![], Ok(ScanOutcome::Aborted)));
    let empty = scan(&harness, &cursor, |options| options.first = Position::LATEST, |_| true);
    assert_eq!(empty, (vec![], Ok(ScanOutcome::Completed)));
}

#[test]
fn failed_scan_reports_the_last_position_visited() {
    let harness = Harness::uncached();
    let ledger = harness.open(inline());
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..6);
    harness.stores.inject(Op::Read, Fault::Pass);
    harness.stores.inject(Op::Read, Fault::Fail(injected_error()));
    let error = ScanError::new(Some(at(0, 3)), Some(ReadError::Storage(injected_error())));
    assert_eq!(scan(&harness, &cursor, |_| (), |_| true), (vec![0, 1, 2, 3], Err(error)));
    let (seen, outcome) = scan(
        &harness,
        &cursor,
        |_| (),
        |n| if n == 2 { std::panic::resume_unwind(Box::new("planted")) } else { true },
    );
    assert_eq!((seen, outcome), (vec![0, 1, 2], Err(ScanError::new(Some(at(0, 2)), None))));
    assert_eq!(harness.cache.permits().in_use(), 0);
}

// ThreadSanitizer reports races inside the overflow thread pool.
#[cfg(not(tsan))]
#[test]
fn long_scan_of_cached_entries_uses_bounded_stack() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { max_entries_per_ledger: 5_000, overflow: None, ..inline() });
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..1_000);
    let (tx, rx) = std::sync::mpsc::channel();
    let depths = Arc::new(Mutex::new(std::collections::BTreeSet::new()));
    let log = Arc::clone(&depths);
    let mut options = ScanOptions::default();
    options.batch = 1;
    let visit = move |_: &Entry| {
        let here = 0_u8;
        log.lock().insert((
            std::thread::current().name().map(str::to_owned),
            std::ptr::from_ref(&here).addr() >> 12,
        ));
        true
    };
    cursor.scan(options, visit).on_complete(move |outcome| tx.send(outcome).unwrap());
    assert_eq!(rx.recv_timeout(Duration::from_secs(60)).unwrap(), Ok(ScanOutcome::Completed));
    // In a debug build, each nested read uses several kilobytes of stack.
    assert!(depths.lock().len() < 200, "{} pages of stack", depths.lock().len());
}

fn scan(
    harness: &Harness,
    cursor: &ManagedCursor,
    set: impl FnOnce(&mut ScanOptions),
    should_continue: impl Fn(i64) -> bool + Send + 'static,
) -> (Vec<i64>, Result<ScanOutcome, ScanError>) {
    let mut options = ScanOptions::default();
    set(&mut options);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&seen);
    let (tx, rx) = std::sync::mpsc::channel();
    let visit = move |entry: &Entry| {
        log.lock().push(number(entry));
        should_continue(number(entry))
    };
    cursor.scan(options, visit).on_complete(move |outcome| tx.send(outcome).unwrap());
    harness.worker.run_all();
    let outcome = Reply::new(rx).result();
    let seen = std::mem::take(&mut *seen.lock());
    (seen, outcome)
}

struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: StdArc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn append_future_wakes_once_and_dropping_it_does_not_cancel() {
    let harness = Harness::new();
    let opened = watch(harness.factory.open_with("futures", small_ledgers(), Promises));
    harness.worker.run_all();
    let ledger = opened.result().unwrap();
    let woken = StdArc::new(WakeCounter(AtomicUsize::new(0)));
    let waker = Waker::from(StdArc::clone(&woken));
    let mut context = Context::from_waker(&waker);
    let mut first = pin!(ledger.append_future(payload(0)));
    drop(ledger.append_future(payload(1)));
    assert_eq!(first.as_mut().poll(&mut context), Poll::Pending);
    assert_eq!(first.as_mut().poll(&mut context), Poll::Pending);
    harness.worker.run_all();
    assert_eq!(woken.0.load(Ordering::Relaxed), 1);
    assert_eq!(first.as_mut().poll(&mut context), Poll::Ready(Ok(at(0, 0))));
    assert_eq!(ledger.last_confirmed(), at(0, 1));
    ledger.finish();
    let mut late = pin!(ledger.append_future(payload(2)));
    harness.worker.run_all();
    assert_eq!(late.as_mut().poll(&mut context), Poll::Ready(Err(AppendError::Closed)));
}

#[test]
fn scan_skips_entries_that_are_trimmed_while_it_runs() {
    for (harness, batch) in [(Harness::new(), 1), (Harness::uncached(), 3)] {
        let options =
            LedgerOptions { retention_time: Some(Duration::ZERO), retention_bytes: Some(0), ..inline() };
        let ledger = harness.open(options);
        let cursor = Arc::new(ledger.cursor(Position::EARLIEST, || ()));
        harness.append(&ledger, 0..9);
        let (deletes, worker) = (Arc::clone(&cursor), harness.worker.clone());
        let should_continue = move |n| {
            if n == 1 {
                deletes.mark_delete(at(1, 0)).unwrap();
                worker.run_all();
            }
            true
        };
        let (seen, outcome) = scan(&harness, &cursor, |options| options.batch = batch, should_continue);
        assert_eq!((seen, outcome), (vec![0, 1, 4, 5, 6, 7, 8], Ok(ScanOutcome::Completed)));
        assert!(!harness.stores.ledgers(NAME).contains(&0));
    }
}

/// Calls `release_idle_cache` twice, which is enough for a managed ledger that is not used meanwhile.
fn release_idle_cache(harness: &Harness, ledger: &ManagedLedger<i64>) {
    for _ in 0..2 {
        ledger.release_idle_cache();
        harness.worker.run_all();
    }
}

#[test]
fn an_idle_ledger_returns_its_page_and_caches_again() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { completion: Policy::Inline, ..retain_all() });
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    let cached = || [harness.cache.snapshot().pages, harness.cache.snapshot().charged_weight];

    for round in [0..3, 3..6] {
        harness.append(&ledger, round.clone());
        release_idle_cache(&harness, &ledger);
        assert_eq!(numbers(&harness.read(&cursor, 10).unwrap()), round.collect::<Vec<_>>());
        assert_eq!(ledger.entries_read_from_store(), 0, "unread entries stay cached");

        cursor.mark_delete(cursor.position()).unwrap();
        release_idle_cache(&harness, &ledger);
        assert_eq!(cached(), [0, 0]);
    }
}

#[test]
fn reads_from_the_store_are_counted_across_a_release_of_the_cache() {
    let harness = Harness::uncached();
    let ledger = harness.open(LedgerOptions { completion: Policy::Inline, ..retain_all() });
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..4);

    for round in [0..2, 2..4] {
        assert_eq!(numbers(&harness.read(&cursor, 2).unwrap()), round.clone().collect::<Vec<_>>());
        release_idle_cache(&harness, &ledger);
        assert_eq!(ledger.entries_read_from_store(), round.end.cast_unsigned());
    }
    assert_eq!(ledger.cache().snapshot().storage_entries, 0, "this is a new cache");

    cursor.seek(Position::EARLIEST);
    harness.read(&cursor, 1).unwrap();
    release_idle_cache(&harness, &ledger);
    assert_eq!(ledger.cache().snapshot().storage_entries, 1, "a cache that was lent out stays");
}
