//! Managed ledgers on a log that has a wide append window and fences single ledgers.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{MetadataLimits, StoreError};
use folio_ledger::{AppendError, LedgerOptions, LedgerState};

use super::harness::{Fault, Harness, NAME, Op, cursor, remote_stores, retain_all, small_ledgers};

const WINDOW: usize = 64 << 10;

fn remote() -> Harness {
    Harness::with_stores(remote_stores(WINDOW, MetadataLimits::MIN))
}

fn inject_many(harness: &Harness, op: Op, fault: &Fault, times: usize) {
    (0..times).for_each(|_| harness.stores.inject(op, fault.clone()));
}

fn acknowledged(harness: &Harness) -> Vec<i64> {
    harness.sink.take().into_iter().map(|(token, result)| result.map(|_| token).unwrap()).collect()
}

#[test]
fn small_appends_are_sent_at_once_until_the_window_is_full() {
    let harness = remote();
    let ledger = harness.open(retain_all());
    inject_many(&harness, Op::Append, &Fault::Stall, 1_000);
    // Each entry counts as 128 bytes.
    for token in 0..600 {
        ledger.append(Bytes::from_static(&[0; 64]), token);
        harness.worker.run_all();
        assert_eq!(harness.stores.held_count(), (usize::try_from(token).unwrap() + 1).min(WINDOW / 128));
    }
    // The rest has merged into one batch, which is sent as soon as there is space.
    harness.stores.release_first();
    harness.worker.run_all();
    assert_eq!(harness.stores.release_all(), WINDOW / 128);
    harness.worker.run_all();
    assert_eq!(acknowledged(&harness), (0..600).collect::<Vec<_>>());
}

#[test]
fn busy_store_delays_appends_and_is_retried_ten_times_a_second() {
    let harness = remote();
    let ledger = harness.open(retain_all());
    // The store rejects the second batch while it holds the first, so the third is out of order.
    harness.stores.inject(Op::Append, Fault::HoldResponse);
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Busy));
    harness.append(&ledger, 0..3);
    harness.stores.release_all();
    inject_many(&harness, Op::Append, &Fault::Fail(StoreError::Busy), 50);
    harness.append(&ledger, 3..5);
    assert_eq!((acknowledged(&harness), harness.stores.take_calls_of(Op::Append).len()), (vec![0], 3));
    for _ in 0..50 {
        harness.advance(Duration::from_millis(100));
        assert_eq!((harness.sink.take().len(), harness.stores.take_calls_of(Op::Append).len()), (0, 1));
    }
    harness.advance(Duration::from_millis(100));
    assert_eq!(acknowledged(&harness), [1, 2, 3, 4]);
    assert_eq!((harness.read_ledger(&ledger).len(), harness.stores.ledgers(NAME).len()), (5, 1));
}

#[test]
fn with_an_append_timeout_busy_fails_the_batch_and_those_after_it() {
    let harness = remote();
    let ledger = harness.open(LedgerOptions { append_timeout: Some(Duration::from_secs(9)), ..retain_all() });
    harness.stores.inject(Op::Append, Fault::HoldError(StoreError::Busy));
    harness.append(&ledger, 0..2);
    harness.stores.release_all();
    harness.worker.run_all();
    let busy = Err(AppendError::Storage(StoreError::Busy));
    assert_eq!(harness.sink.take(), [(0, busy.clone()), (1, busy)]);
}

#[test]
fn rollover_is_retried_with_backoff_while_appends_wait() {
    for (op, fault) in [
        (Op::Create, Fault::Fail(StoreError::Dropped)),
        (Op::Create, Fault::ApplyThenFail(StoreError::Dropped)),
        (Op::Commit, Fault::Fail(StoreError::Dropped)),
    ] {
        let harness = remote();
        let ledger = harness.open(small_ledgers());
        inject_many(&harness, op, &fault, 1_000);
        harness.append(&ledger, 0..6);
        (0..600).for_each(|_| harness.advance(Duration::from_millis(100)));
        assert_eq!(acknowledged(&harness), [0, 1, 2, 3]);
        // After 0.1, 0.2, 0.4, 0.8 and 1.6 seconds, and then every 3.2.
        assert_eq!(harness.stores.take_calls_of(Op::Create).len(), 1 + 5 + 17);
        harness.stores.clear_faults();
        harness.advance(Duration::from_millis(3_200));
        assert_eq!(acknowledged(&harness), [4, 5]);
        assert_eq!((harness.read_ledger(&ledger).len(), harness.stores.ledgers(NAME).len()), (6, 2));
    }
}

#[test]
fn fenced_owner_deletes_the_ledger_that_it_could_not_list() {
    let stale = remote();
    let ledger = stale.open(small_ledgers());
    stale.stores.inject(Op::Create, Fault::Stall);
    stale.append(&ledger, 0..5);
    let harness = Harness::with_stores(stale.stores.clone());
    let reopened = harness.open(small_ledgers());
    let listed = harness.stores.ledgers(NAME);

    stale.stores.release_all();
    assert_eq!(harness.stores.ledgers(NAME).len(), listed.len() + 1, "the log does not fence the creation");
    stale.worker.run_all();
    assert_eq!(ledger.state(), LedgerState::Fenced);
    assert_eq!((harness.stores.ledgers(NAME), harness.read_ledger(&reopened).len()), (listed, 4));
}

#[test]
fn fenced_owner_keeps_a_ledger_that_the_new_owner_still_lists() {
    let stale = remote();
    let ledger = stale.open(small_ledgers());
    stale.stores.inject(Op::Commit, Fault::ApplyThenHoldError(StoreError::Dropped));
    stale.append(&ledger, 0..4);
    let harness = Harness::with_stores(stale.stores.clone());
    harness.stores.inject(Op::Recover, Fault::Stall);
    let opening = harness.try_open(small_ledgers());
    let listed = harness.stores.ledgers(NAME);

    stale.stores.release_first();
    stale.worker.run_all();
    assert_eq!((ledger.state(), harness.stores.ledgers(NAME)), (LedgerState::Fenced, listed));
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(harness.read_ledger(&opening.result().unwrap()).len(), 4);
}

#[test]
fn overtaken_open_deletes_the_ledger_that_it_created() {
    let stale = remote();
    stale.stores.inject(Op::Create, Fault::Stall);
    let opening = stale.try_open(retain_all());
    let harness = Harness::with_stores(stale.stores.clone());
    let _ledger = harness.open(retain_all());
    let listed = harness.stores.ledgers(NAME);
    stale.stores.release_all();
    stale.worker.run_all();
    assert!(opening.result().is_err());
    assert_eq!(harness.stores.ledgers(NAME), listed);
}

#[test]
fn pause_ends_when_its_timer_is_dropped_but_not_with_an_earlier_pause() {
    let harness = remote();
    let ledger = harness.open(retain_all());
    let cursor = cursor(&harness, &ledger);
    drop(cursor.pause_writes());
    let _pause = cursor.pause_writes();
    harness.worker.run_all();
    harness.append(&ledger, 0..2);
    assert_eq!(acknowledged(&harness), []);

    drop(harness.timers.close());
    harness.worker.run_all();
    assert_eq!(acknowledged(&harness), [0, 1]);
}
