//! Terminating, closing, deleting and fencing a managed ledger.

use folio_ledger::storage::{Change, Expected, MetadataStore, StoreError};
use folio_ledger::{
    AppendError, CursorError, CursorOptions, LedgerError, LedgerOpenError, LedgerOptions, LedgerState,
    Position, ReadError, Wait,
};
use folio_sync::RejectReason;

use crate::harness::{
    Fault, Harness, KEY, NAME, Op, at, call_sync, injected_error, layout, payload, retain_all, watch,
};

#[test]
fn terminate_finishes_in_flight_appends_and_fails_queued_ones() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    for _ in 0..4 {
        harness.stores.inject(Op::Append, Fault::Stall);
    }
    harness.append(&ledger, 0..6);
    let terminated = harness.ask(ledger.terminate());
    assert!(terminated.is_pending());
    assert_eq!(harness.stores.release_all(), 4);
    harness.worker.run_all();
    assert_eq!(terminated.result(), Ok(at(0, 3)));
    let outcomes = harness.sink.take();
    assert!(outcomes[..4].iter().all(|(_, result)| result.is_ok()));
    assert_eq!(outcomes[4..], [(4, Err(AppendError::Terminated)), (5, Err(AppendError::Terminated))]);
    harness.append(&ledger, 6..7);
    assert_eq!(harness.sink.take(), [(6, Err(AppendError::Terminated))]);
    assert_eq!(harness.ask(ledger.terminate()).result(), Ok(at(0, 3)), "the last position is unchanged");
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4)], 0));
}

/// The store accepted the second batch, but it follows a failed one and cannot be resent.
#[test]
fn terminate_fails_in_flight_appends_that_follow_a_failed_one() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.stores.inject(Op::Append, Fault::ApplyThenHoldError(injected_error()));
    harness.stores.inject(Op::Append, Fault::HoldResponse);
    harness.append(&ledger, 0..2);
    let terminated = harness.ask(ledger.terminate());
    assert_eq!(harness.stores.release_all(), 2);
    harness.worker.run_all();
    assert_eq!(harness.sink.take(), [0, 1].map(|n| (n, Err(AppendError::Terminated))));
    assert_eq!((terminated.result(), harness.read_ledger(&ledger)), (Ok(at(0, -1)), vec![]));
}

#[test]
fn concurrent_terminates_return_the_same_position() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..2);
    harness.stores.inject(Op::Close, Fault::HoldResponse);
    let first = harness.ask(ledger.terminate());
    let second = harness.ask(ledger.terminate());
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
    assert_eq!((first.result(), second.result()), (Ok(at(0, 1)), Ok(at(0, 1))));
}

#[test]
fn termination_notifies_readers_and_survives_a_reopen() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..5);
    let cursor = ledger.cursor(Position::LATEST, || ());
    assert_eq!(cursor.wait(), Wait::Waiting);
    assert_eq!(harness.ask(ledger.terminate()).result(), Ok(at(1, 0)));
    assert_eq!(cursor.wait(), Wait::Closed);
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open_small();
    assert_eq!(ledger.state(), LedgerState::Terminated);
    assert_eq!(next.read_ledger(&ledger), layout(&[(0, 4), (1, 1)], 0));
    assert_eq!(next.ask(ledger.terminate()).result(), Ok(at(1, 0)));
    next.append(&ledger, 5..6);
    assert_eq!(next.sink.take(), [(5, Err(AppendError::Terminated))]);
    assert_eq!(next.stores.ledgers(NAME), [0, 1]);
}

#[test]
fn empty_ledger_can_be_terminated() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    assert_eq!(harness.ask(ledger.terminate()).result(), Ok(at(0, -1)));
    let next = Harness::with_stores(harness.stores.clone());
    let ledger = next.open_small();
    assert_eq!((ledger.state(), next.read_ledger(&ledger)), (LedgerState::Terminated, vec![]));
}

#[test]
fn terminate_aborts_a_rollover_at_any_step_and_deletes_its_ledger() {
    for op in [Op::Close, Op::Create, Op::Commit] {
        for fault in [Fault::HoldResponse, Fault::Stall] {
            let harness = Harness::new();
            let ledger = harness.open_small();
            harness.stores.inject(op, fault);
            harness.append(&ledger, 0..6);
            let terminated = harness.ask(ledger.terminate());
            assert_eq!(harness.sink.take()[4..], [4, 5].map(|n| (n, Err(AppendError::Terminated))), "{op:?}");
            harness.stores.release_all();
            harness.worker.run_all();
            assert_eq!(terminated.result(), Ok(at(0, 3)), "{op:?}");
            assert_eq!(ledger.state(), LedgerState::Terminated, "{op:?}");
            assert_eq!(harness.stores.ledgers(NAME), [0], "{op:?}");
            assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 4)], 0), "{op:?}");
        }
    }
}

#[test]
fn terminate_reports_a_failed_commit_and_can_be_retried() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..2);
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Full));
    let failed = harness.ask(ledger.terminate()).result();
    assert_eq!(failed, Err(LedgerError::Storage(StoreError::Full)));
    assert_eq!(harness.ask(ledger.terminate()).result(), Ok(at(0, 1)));
}

/// This holds even if the store fails the close. Earlier appends are persisted.
#[test]
fn closed_ledger_rejects_appends_and_reads() {
    for fault in [Fault::Pass, Fault::Fail(injected_error())] {
        let harness = Harness::new();
        let ledger = harness.open(retain_all());
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        ledger.append(payload(0), 0);
        let works = matches!(fault, Fault::Pass);
        harness.stores.inject(Op::Close, fault);
        let closed = harness.ask(ledger.close()).result();
        assert_eq!(closed, if works { Ok(()) } else { Err(LedgerError::Storage(injected_error())) });
        assert_eq!(harness.sink.positions(), [at(0, 0)]);
        harness.append(&ledger, 1..2);
        assert_eq!(harness.sink.take(), [(1, Err(AppendError::Closed))]);
        assert_eq!(harness.read(&cursor, 10), Err(ReadError::Closed));
        assert_eq!(harness.ask(ledger.close()).result(), Ok(()), "close is idempotent");
        assert_eq!(harness.ask(ledger.terminate()).result(), Err(LedgerError::Closed));
        assert_eq!(harness.ask(ledger.delete()).result(), Err(LedgerError::Closed));
        let again = harness.open(retain_all());
        assert_eq!(harness.read_ledger(&again), layout(&[(0, 1)], 0));
    }
}

#[test]
fn failed_append_that_was_stored_is_absent_after_a_clean_close() {
    for before in [0, 1] {
        let harness = Harness::new();
        let ledger = harness.open(retain_all());
        harness.append(&ledger, 0..before);
        harness.stores.inject(Op::Append, Fault::ApplyThenFail(injected_error()));
        harness.stores.inject(Op::Create, Fault::Fail(injected_error()));
        harness.append(&ledger, before..before + 1);
        assert!(harness.sink.take().last().unwrap().1.is_err());
        assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
        let ledger = harness.open(retain_all());
        assert_eq!(harness.read_ledger(&ledger), layout(&[(0, before)], 0));
        harness.append(&ledger, 7..8);
        assert_eq!(harness.read_ledger(&ledger).last().unwrap().1, 7);
    }
}

/// The termination is not persisted, so the reopened ledger ends at the last acknowledged entry, although the
/// store holds the failed one too.
#[test]
fn append_failed_by_an_unpersisted_terminate_is_absent_after_reopen() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..1);
    harness.stores.inject(Op::Append, Fault::ApplyThenHoldError(injected_error()));
    harness.append(&ledger, 1..2);
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Full));
    let terminated = harness.ask(ledger.terminate());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(harness.sink.take()[1], (1, Err(AppendError::Terminated)));
    assert_eq!(terminated.result(), Err(LedgerError::Storage(StoreError::Full)));
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    let ledger = harness.open(retain_all());
    assert_eq!(harness.read_ledger(&ledger), layout(&[(0, 1)], 0));
}

#[test]
fn close_overtaken_by_a_new_owner_fails_as_fenced_and_writes_nothing() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.append(&ledger, 0..2);
    harness.stores.inject(Op::Close, Fault::HoldResponse);
    let closed = harness.ask(ledger.close());
    let next = Harness::with_stores(harness.stores.clone());
    let taken = next.open(retain_all());
    let written = next.stores.get_metadata(KEY);
    assert_eq!(harness.stores.release_all(), 1);
    harness.worker.run_all();
    assert_eq!((closed.result(), next.stores.get_metadata(KEY)), (Err(LedgerError::Fenced), written));
    assert_eq!(next.read_ledger(&taken), layout(&[(0, 2)], 0));
    assert_eq!(harness.factory.open_ledgers(), 0);
}

#[test]
fn operations_started_during_a_close_are_rejected() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    harness.stores.inject(Op::Append, Fault::HoldResponse);
    harness.append(&ledger, 0..1);
    let before = harness.ask(ledger.set_properties([].into()));
    let closed = harness.ask(ledger.close());
    let is_refused = [
        harness.ask(ledger.set_properties([].into())).result(),
        harness.ask(ledger.terminate()).result().map(drop),
        harness.ask(ledger.delete()).result(),
    ];
    assert_eq!(is_refused, [const { Err(LedgerError::Closed) }; 3]);
    let opened = watch(ledger.open_cursor("x", CursorOptions::default(), || ()));
    let deleted = watch(ledger.delete_cursor("x"));
    harness.worker.run_all();
    let refused = || Some(CursorError::Ledger(LedgerError::Closed));
    assert_eq!((opened.result().err(), deleted.result().err()), (refused(), refused()));
    assert!(closed.is_pending());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!(
        (before.result(), closed.result(), harness.sink.positions()),
        (Ok(()), Ok(()), vec![at(0, 0)])
    );
}

/// Appends that wait for a rollover are written before the close, or fail if the rollover times out.
#[test]
fn close_waits_for_earlier_appends() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Create, Fault::HoldResponse);
    harness.append(&ledger, 0..6);
    let closed = harness.ask(ledger.close());
    assert!(closed.is_pending());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!((closed.result(), harness.sink.positions().len()), (Ok(()), 6));

    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Create, Fault::Stall);
    harness.append(&ledger, 0..6);
    let closed = harness.ask(ledger.close());
    harness.advance(LedgerOptions::default().metadata_timeout * 2);
    assert_eq!(closed.result(), Ok(()));
    let failed = harness.sink.take().into_iter().filter(|(_, result)| result.is_err()).count();
    assert_eq!(failed, 2);
}

#[test]
fn dropped_ledger_writes_queued_appends_and_then_closes() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    ledger.append(payload(0), 0);
    drop(ledger);
    assert_eq!(harness.factory.open_ledgers(), 1, "the close is still in progress");
    harness.worker.run_all();
    assert_eq!(harness.sink.take(), [(0, Ok(at(0, 0)))]);
    assert_eq!(harness.factory.open_ledgers(), 0);
    assert_eq!(harness.timers.pending(), 0, "no timer is left");
}

#[test]
fn dropped_ledger_finishes_pending_terminate_delete_and_property_change() {
    for op in [Op::Close, Op::Commit] {
        let harness = Harness::new();
        let ledger = harness.open_small();
        harness.append(&ledger, 0..2);
        harness.stores.inject(op, Fault::HoldResponse);
        let terminated = harness.ask(ledger.terminate());
        let changed = harness.ask(ledger.set_properties([("a".into(), "b".into())].into()));
        drop(ledger);
        harness.worker.run_all();
        harness.stores.release_all();
        harness.worker.run_all();
        assert_eq!((terminated.result(), changed.result()), (Ok(at(0, 1)), Ok(())), "{op:?}");
        assert_eq!(harness.factory.open_ledgers(), 0);
        let ledger = harness.open_small();
        assert_eq!((ledger.state(), ledger.properties().len()), (LedgerState::Terminated, 1), "{op:?}");
    }
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Delete, Fault::Fail(injected_error()));
    let deleted = harness.ask(ledger.delete());
    drop(ledger);
    harness.advance(std::time::Duration::from_secs(2));
    assert_eq!((deleted.result(), harness.stores.ledgers(NAME)), (Ok(()), vec![]));
    assert_eq!(harness.timers.pending(), 0);
}

/// The record is marked as deleted first, then the ledgers are deleted, and the record itself last.
#[test]
fn delete_removes_all_ledgers_and_the_record() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..10);
    drop(harness.stores.take_calls());
    assert_eq!(harness.ask(ledger.delete()).result(), Ok(()));
    let steps: Vec<_> = harness.stores.take_calls().into_iter().map(|(op, _)| op).collect();
    assert_eq!(steps, [Op::Commit, Op::Delete, Op::Delete, Op::Delete, Op::Commit]);
    assert_eq!((harness.stores.ledgers(NAME), harness.stores.get_metadata(KEY)), (vec![], None));
    assert_eq!(ledger.state(), LedgerState::FencedForDeletion);
    harness.append(&ledger, 10..11);
    assert_eq!(harness.sink.take().pop(), Some((10, Err(AppendError::Fenced))));
    assert_eq!(harness.read(&cursor, 1), Err(ReadError::Fenced));
    let again = harness.open_small();
    assert_eq!(harness.read_ledger(&again), []);
}

#[test]
fn stale_owner_cannot_delete_a_recreated_ledger() {
    let old = Harness::new();
    let old_ledger = old.open_small();
    let new = Harness::with_stores(old.stores.clone());
    call_sync(|done| {
        let change = Change { key: KEY.to_owned(), expected: Expected::Any, value: None };
        old.stores.commit(vec![change], done);
    })
    .unwrap();
    let new_ledger = new.open_small();
    new.append(&new_ledger, 0..6);
    let written = new.stores.get_metadata(KEY);
    assert_eq!(old.ask(old_ledger.delete()).result(), Err(LedgerError::Fenced));
    assert_eq!(new.stores.get_metadata(KEY), written);
    assert_eq!(new.read_ledger(&new_ledger).len(), 6);
}

#[test]
fn failed_delete_is_reported_once_and_finished_by_the_next_open() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..6);
    for _ in 0..20 {
        harness.stores.inject(Op::Delete, Fault::Fail(injected_error()));
    }
    let deleted = harness.ask(ledger.delete());
    assert!(deleted.is_pending());
    harness.advance(std::time::Duration::from_secs(4_000));
    assert_eq!(deleted.result(), Err(LedgerError::Storage(injected_error())));
    drop(ledger);
    harness.worker.run_all();
    harness.stores.clear_faults();
    let no_create = LedgerOptions { create: false, ..retain_all() };
    assert_eq!(
        harness.try_open(no_create).result().map(drop),
        Err(LedgerOpenError::NotFound),
        "it counts as deleted"
    );
    let again = harness.open_small();
    assert_eq!((harness.read_ledger(&again), harness.stores.ledgers(NAME).len()), (vec![], 1));
}

#[test]
fn concurrent_deletes_both_succeed() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Delete, Fault::HoldResponse);
    let first = harness.ask(ledger.delete());
    let second = harness.ask(ledger.delete());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!((first.result(), second.result()), (Ok(()), Ok(())));
}

#[test]
fn fenced_ledger_fails_everything_but_close() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    let cursor = ledger.cursor(Position::EARLIEST, || ());
    harness.append(&ledger, 0..4);
    let other = Harness::with_stores(harness.stores.clone());
    let _taken = other.open_small();
    harness.append(&ledger, 4..6);
    assert_eq!(harness.sink.take()[4..], [4, 5].map(|n| (n, Err(AppendError::Fenced))));
    assert_eq!(harness.read(&cursor, 10), Err(ReadError::Fenced));
    assert_eq!(harness.ask(ledger.delete()).result(), Err(LedgerError::Fenced));
    assert_eq!(harness.ask(ledger.set_properties([].into())).result(), Err(LedgerError::Fenced));
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
    assert_eq!(harness.factory.open_ledgers(), 0);
}

/// A failed change does not block the next one, and the last change survives a reopen.
#[test]
fn property_changes_are_written_in_order() {
    let harness = Harness::new();
    let ledger = harness.open(retain_all());
    let properties_with = |value: &str| [("colour".to_owned(), value.to_owned())].into();
    harness.stores.inject(Op::Commit, Fault::Fail(StoreError::Busy));
    harness.stores.inject(Op::Commit, Fault::HoldResponse);
    let refused = harness.ask(ledger.set_properties(properties_with("red")));
    assert_eq!(refused.result(), Err(LedgerError::Storage(StoreError::Busy)));
    let blue = harness.ask(ledger.set_properties(properties_with("blue")));
    let green = harness.ask(ledger.set_properties(properties_with("green")));
    assert!(blue.is_pending() && green.is_pending() && ledger.properties().is_empty());
    harness.stores.release_all();
    harness.worker.run_all();
    assert_eq!((blue.result(), green.result()), (Ok(()), Ok(())));
    assert_eq!(*ledger.properties(), properties_with("green"));
    let next = Harness::with_stores(harness.stores.clone());
    assert_eq!(*next.open(retain_all()).properties(), properties_with("green"));
}

#[test]
fn operations_complete_after_the_worker_is_closed() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..4);
    harness.worker.close();
    harness.append(&ledger, 4..5);
    let outcomes = harness.sink.take();
    assert_eq!(outcomes.last(), Some(&(4, Err(AppendError::Closed))), "or {:?}", RejectReason::Closed);
    assert_eq!(harness.ask(ledger.terminate()).result(), Ok(at(0, 3)));
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));
}

#[test]
fn delete_by_a_replaced_owner_fails_as_fenced() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..1);
    let other = Harness::with_stores(harness.stores.clone());
    let taken = other.open_small();
    let deleted = harness.ask(ledger.delete());
    assert_eq!(deleted.result(), Err(LedgerError::Fenced));
    assert_eq!(other.read_ledger(&taken), layout(&[(0, 1)], 0), "the new owner's entries are intact");
    let closed = harness.ask(ledger.close());
    assert_eq!(closed.result(), Ok(()));
    let shut = watch(harness.factory.close());
    harness.worker.run_all();
    assert_eq!(shut.result(), Ok(()));
}

#[test]
fn second_delete_and_close_complete_after_a_delete() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..1);
    assert_eq!(harness.ask(ledger.delete()).result(), Ok(()));
    let again = harness.ask(ledger.delete());
    let closed = harness.ask(ledger.close());
    assert!(!again.is_pending(), "the second deletion completes");
    assert_eq!(closed.result(), Ok(()));
}

#[test]
fn statistics_omit_the_empty_ledger_that_terminate_deletes() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.append(&ledger, 0..4);
    assert!(harness.ask(ledger.terminate()).result().is_ok());
    assert_eq!(harness.stores.ledgers(NAME), [0]);
    assert_eq!(ledger.statistics().ledgers, 1);
}
