//! Unresponsive stores, extreme option values and many concurrent requests: every operation completes.

use std::sync::mpsc;
use std::time::Duration;

use folio_ledger::storage::{MemoryStorage, RedbMetadata, RedbOptions, StoreError};
use folio_ledger::{
    AppendError, Handover, LedgerError, LedgerOpenError, LedgerOptions, LedgerState, Promises,
};

use crate::harness::{
    Fault, Harness, KEY, NAME, Op, at, cursor, injected_error, retain_all, small_ledgers, watch,
};
use crate::process::Process;
use folio_test_support::TempDir;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn terminate_close_and_shutdown_complete_despite_a_stalled_store() {
    for op in [Op::Append, Op::Close, Op::Commit] {
        let harness = Harness::new();
        let ledger = harness.open(LedgerOptions { append_timeout: Some(MINUTE), ..retain_all() });
        harness.stores.inject(op, Fault::Stall);
        harness.append(&ledger, 0..1);
        let terminated = harness.ask(ledger.terminate());
        let closed = harness.ask(ledger.close());
        let shut = watch(harness.factory.close());
        for _ in 0..10 {
            harness.advance(MINUTE);
        }
        assert!(!terminated.is_pending() && !closed.is_pending() && !shut.is_pending(), "{op:?}");
        let outcomes = harness.sink.take();
        let expected = if op == Op::Append { Err(AppendError::Terminated) } else { Ok(at(0, 0)) };
        assert_eq!(outcomes, [(0, expected)], "{op:?}");
        assert_eq!(harness.timers.pending(), 0, "{op:?}");
    }
}

/// The close waits for a stalled append that has no timeout of its own, or for a deletion that keeps failing.
/// Both then fail with `Closed`.
#[test]
fn close_waits_for_pending_operations_only_until_metadata_timeout() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..1);
    harness.stores.inject(Op::Append, Fault::Stall);
    harness.append(&ledger, 1..3);
    let shut = watch(harness.factory.close());
    harness.worker.run_all();
    harness.advance(MINUTE / 2);
    assert!(shut.is_pending());
    harness.advance(MINUTE / 2);
    assert_eq!(shut.result(), Ok(()));
    let closed = Err(AppendError::Closed);
    assert_eq!(harness.sink.take(), [(0, Ok(at(0, 0))), (1, closed.clone()), (2, closed)]);
    assert_eq!(harness.timers.pending(), 0);

    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    (0..20).for_each(|_| harness.stores.inject(Op::Delete, Fault::Fail(injected_error())));
    let deleted = harness.ask(ledger.delete());
    let shut = watch(harness.factory.close());
    harness.worker.run_all();
    harness.advance(MINUTE);
    assert_eq!((deleted.result(), shut.result()), (Err(LedgerError::Closed), Ok(())));
    assert_eq!(harness.timers.pending(), 0);
}

/// Acknowledgements from before the close are still persisted.
#[test]
fn close_is_not_starved_by_a_cursor_that_keeps_acknowledging() {
    for (interval, flushes, max_entries) in [(0, false, 1_000), (1, true, 1_000), (1, false, 1)] {
        let harness = Harness::new();
        let options = LedgerOptions {
            cursor_interval: Duration::from_secs(interval),
            retention_time: Some(Duration::ZERO),
            max_entries_per_ledger: max_entries,
            ..small_ledgers()
        };
        let ledger = harness.open(options.clone());
        let billing = cursor(&harness, &ledger);
        harness.append(&ledger, 0..50);
        (0..100).for_each(|_| harness.stores.inject(Op::Commit, Fault::HoldResponse));
        assert_eq!(billing.skip(5), Ok(5));
        let closed = harness.ask(ledger.close());
        let mut rounds = 0;
        while harness.factory.open_ledgers() > 0 {
            rounds += 1;
            assert!(rounds < 10, "the close hangs: {interval}, {flushes}, {max_entries}");
            let _fails_once_closed = billing.skip(1);
            if flushes {
                billing.flush().on_complete(drop);
            }
            harness.worker.run_all();
            harness.stores.release_all();
            harness.worker.run_all();
        }
        assert_eq!(closed.result(), Ok(()));
        drop(billing);
        harness.stores.clear_faults();
        let ledger = harness.open(options);
        let left = cursor(&harness, &ledger).backlog();
        assert!((40..=45).contains(&left), "{left} are left");
    }
}

#[test]
fn delete_completes_when_the_store_stalls_at_any_step() {
    for (op, before) in [(Op::Commit, 0), (Op::Delete, 0), (Op::Commit, 1)] {
        let harness = Harness::new();
        let ledger = harness.open(retain_all());
        harness.append(&ledger, 0..1);
        (0..before).for_each(|_| harness.stores.inject(op, Fault::Pass));
        harness.stores.inject(op, Fault::Stall);
        let deleted = harness.ask(ledger.delete());
        let closed = harness.ask(ledger.close());
        for _ in 0..30 {
            harness.advance(MINUTE);
        }
        assert!(deleted.result().is_err() || op == Op::Commit, "{op:?}");
        assert!(!closed.is_pending(), "{op:?}");
    }
}

/// The next open cleans up the ledger that was created too late.
#[test]
fn open_times_out_on_a_stalled_store() {
    let harness = Harness::new();
    harness.stores.inject(Op::Create, Fault::Stall);
    let opened = harness.try_open(retain_all());
    let shut = watch(harness.factory.close());
    for _ in 0..4 {
        harness.advance(MINUTE);
    }
    assert!(matches!(opened.result(), Err(LedgerOpenError::Storage(StoreError::Failed(_)))));
    assert_eq!(shut.result(), Ok(()));
    harness.stores.release_all();
    harness.worker.run_all();
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open(retain_all());
    next.append(&ledger, 0..1);
    assert_eq!((next.sink.positions().len(), next.stores.ledgers(NAME).len()), (1, 1));
}

#[test]
fn stalled_append_times_out_even_if_an_earlier_one_succeeded() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { append_timeout: Some(MINUTE), ..retain_all() });
    harness.stores.inject(Op::Append, Fault::HoldResponse);
    harness.append(&ledger, 0..1);
    harness.stores.inject(Op::Append, Fault::Stall);
    harness.append(&ledger, 1..2);
    // The first append succeeds, but the timer fires before the worker sees the response.
    harness.stores.release_first();
    harness.timers.advance(MINUTE);
    harness.worker.run_all();
    harness.advance(MINUTE);
    // The first append was not yet confirmed, so it is resent with the second.
    assert_eq!(harness.sink.positions(), [at(1, 0), at(1, 1)]);
}

#[test]
fn delete_during_a_rollover_leaves_nothing() {
    for op in [Op::Close, Op::Create, Op::Commit] {
        for fault in [Fault::HoldResponse, Fault::Stall] {
            let harness = Harness::new();
            let ledger = harness.open_small();
            harness.stores.inject(op, fault);
            harness.append(&ledger, 0..6);
            let deleted = harness.ask(ledger.delete());
            let failed: Vec<_> = harness.sink.take().into_iter().skip(4).map(|(_, result)| result).collect();
            assert_eq!(failed, [Err(AppendError::Fenced), Err(AppendError::Fenced)], "{op:?}");
            harness.stores.release_all();
            harness.worker.run_all();
            assert_eq!(deleted.result(), Ok(()), "{op:?}");
            assert_eq!(
                (harness.stores.ledgers(NAME), harness.stores.get_metadata(KEY)),
                (vec![], None),
                "{op:?}"
            );
        }
    }
}

#[test]
fn delete_succeeds_if_its_last_commit_is_applied_but_reported_as_failed() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..2);
    harness.stores.inject(Op::Commit, Fault::Pass);
    harness.stores.inject(Op::Commit, Fault::ApplyThenFail(injected_error()));
    assert_eq!(harness.ask(ledger.delete()).result(), Ok(()));
    assert_eq!(harness.ask(ledger.delete()).result(), Ok(()));
    assert_eq!((harness.factory.open_ledgers(), harness.stores.get_metadata(KEY)), (0, None));
}

#[test]
fn maximum_durations_do_not_overflow() {
    let harness = Harness::new();
    let forever = Duration::MAX;
    let mut cache = harness.cache.options();
    cache.ttl = forever;
    harness.cache.set_options(cache).unwrap();
    let ledger = harness.open(LedgerOptions {
        max_roll_age: forever,
        retention_time: Some(forever),
        retention_bytes: None,
        metadata_timeout: forever,
        append_timeout: Some(forever),
        read_timeout: Some(forever),
        ..small_ledgers()
    });
    harness.append(&ledger, 0..10);
    assert_eq!((ledger.state(), harness.sink.positions().len()), (LedgerState::Opened, 10));
    assert_eq!(harness.read_ledger(&ledger).len(), 10);
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
}

/// redb groups the concurrent requests into shared commits.
#[test]
fn hundred_concurrent_opens_get_distinct_ledger_ids() {
    let temp = TempDir::new("managed-many");
    let metadata = RedbMetadata::open(temp.path().join("metadata.redb"), &RedbOptions::default()).unwrap();
    let process = Process::new(MemoryStorage::new(), metadata, LedgerOptions::default());
    let (tx, rx) = mpsc::channel();
    for n in 0..100 {
        let tx = tx.clone();
        process
            .factory
            .open(&format!("ledger {n}"), Promises)
            .on_complete(move |opened| tx.send(opened).unwrap());
    }
    let ledgers: Vec<_> = (0..100).map(|_| rx.recv().unwrap().unwrap()).collect();
    let mut numbers: Vec<_> = ledgers.iter().map(|ledger| ledger.last_confirmed().ledger).collect();
    numbers.sort_unstable();
    numbers.dedup();
    assert_eq!(numbers.len(), 100);
    drop(ledgers);
    process.shut();
}

#[test]
fn property_change_queued_during_a_rollover_is_written() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { max_roll_age: Duration::MAX, ..small_ledgers() });
    harness.stores.inject(Op::Commit, Fault::Stall);
    harness.append(&ledger, 0..5);
    let set = harness.ask(ledger.set_properties([("a".to_owned(), "b".to_owned())].into()));
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(set.result(), Ok(()));
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
}

#[test]
fn appends_succeed_with_extreme_option_values() {
    let forever = Some(Duration::MAX);
    for handover in [Handover::Single, Handover::Batched { items: usize::MAX, bytes: u64::MAX }] {
        let harness = Harness::new();
        let ledger = harness.open(LedgerOptions {
            handover,
            append_timeout: forever,
            read_timeout: forever,
            metadata_timeout: Duration::from_secs(60),
            retention_time: forever,
            retention_bytes: None,
            max_bytes_per_ledger: u64::MAX,
            min_roll_age: Duration::ZERO,
            max_entries_per_ledger: 1,
            ..LedgerOptions::default()
        });
        harness.append(&ledger, 0..10);
        assert_eq!(harness.sink.positions().len(), 10);
        assert_eq!(harness.read_ledger(&ledger).len(), 10);
    }
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { max_queued: 1, max_entries_per_ledger: 1, ..small_ledgers() });
    harness.append(&ledger, 0..10);
    assert_eq!(harness.sink.positions().len(), 10);
}

#[test]
fn many_rejected_property_changes_do_not_overflow_the_stack() {
    let run = || {
        let harness = Harness::new();
        let ledger = harness.open_small();
        harness.stores.inject(Op::Commit, Fault::Stall);
        let first = harness.ask(ledger.set_properties([].into()));
        let large = "x".repeat(64 * 1024);
        let all: Vec<_> = (0..1_000)
            .map(|_| harness.ask(ledger.set_properties([(String::new(), large.clone())].into())))
            .collect();
        harness.stores.release_all();
        harness.worker.run_all();
        assert_eq!(first.result(), Ok(()));
        for one in all {
            assert!(matches!(one.result(), Err(LedgerError::Storage(StoreError::TooLarge { .. }))));
        }
    };
    std::thread::Builder::new().stack_size(512 * 1024).spawn(run).unwrap().join().unwrap();
}

#[test]
fn stalled_id_reservation_is_retried_once_for_all_waiting_opens() {
    let harness = Harness::new();
    harness.stores.inject(Op::Get, Fault::Pass);
    harness.stores.inject(Op::Get, Fault::Stall);
    let opened = harness.try_open(small_ledgers());
    let others: Vec<_> = (0..10)
        .map(|n| watch(harness.factory.open_with(&format!("{n}"), small_ledgers(), harness.sink.clone())))
        .collect();
    harness.advance(MINUTE / 2);
    assert!(opened.is_pending());
    drop(harness.stores.take_calls());
    harness.advance(MINUTE / 2);
    let reads = harness.stores.take_calls_of(Op::Get).len();
    assert_eq!(reads, 1, "one retry serves all opens");
    assert!(others.iter().all(|other| other.result().is_ok()));
    let ledger = opened.result().unwrap();
    harness.append(&ledger, 0..6);
    assert_eq!(harness.sink.positions().len(), 6);
    // The stalled reservation completes late. Positions must still increase.
    assert_eq!(harness.stores.release_all(), 1);
    harness.append(&ledger, 6..14);
    let positions = harness.sink.positions();
    assert!(positions.len() == 8 && positions.is_sorted());
}

#[test]
fn exhausted_epoch_or_ledger_id_fails_only_the_affected_open() {
    let harness = Harness::new();
    // A record whose epoch is `u64::MAX`.
    harness.stores.put_metadata(KEY, b"\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x07\x01\x00\x00\x00\x00");
    assert!(matches!(
        harness.try_open(small_ledgers()).result(),
        Err(LedgerOpenError::Storage(StoreError::Invalid(_)))
    ));
    let other = watch(harness.factory.open_with("other", small_ledgers(), harness.sink.clone()));
    harness.worker.run_all();
    let other = other.result().unwrap();
    harness.append(&other, 0..6);
    assert_eq!(harness.sink.positions().len(), 6);
    // The stored ID counter is out of range.
    for next in [&[0xff; 8][..], b"\xff\xff\xff\xff\xff\xff\xff\x7f"] {
        let harness = Harness::new();
        harness.stores.put_metadata("next-ledger", next);
        assert!(matches!(
            harness.try_open(small_ledgers()).result(),
            Err(LedgerOpenError::Storage(StoreError::Invalid(_)))
        ));
    }
}
