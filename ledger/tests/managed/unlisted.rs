//! A ledger with entries is deleted only if its record says that it is garbage.

use folio_ledger::storage::{Append, LogStorage, StoreError};
use folio_ledger::{LedgerOpenError, LedgerOptions, Mismatch};

use crate::harness::{
    Fault, Harness, KEY, NAME, Op, call_sync, injected_error, layout, payload, retain_all, small_ledgers,
    watch,
};

fn create_in_log(harness: &Harness, ledger: i64, entries: i64) {
    call_sync(|done| harness.stores.create(NAME, ledger, 1, done)).unwrap();
    let append = Append { ledger, epoch: 1, first: 0, entries: (0..entries).map(payload).collect() };
    call_sync(|done| harness.stores.append(append, done)).unwrap();
}

#[test]
fn stalled_opening_leaves_a_recreated_ledger_alone() {
    for entries_before_resume in [0, 1] {
        // Factory `c` reserves the lowest ledger IDs.
        let c = Harness::new();
        let _other = watch(c.factory.open("other", c.sink.clone()));
        c.worker.run_all();
        let (a, b) = (Harness::with_stores(c.stores.clone()), Harness::with_stores(c.stores.clone()));
        a.stores.inject(Op::List, Fault::Stall);
        let stalled = a.try_open(retain_all());
        let deleted = b.open(retain_all());
        assert_eq!(b.ask(deleted.delete()).result(), Ok(()));
        let ledger = c.open(retain_all());
        assert!(ledger.epoch() < 1_000);
        c.append(&ledger, 0..entries_before_resume);

        assert_eq!(a.stores.release_all(), 1);
        a.worker.run_all();
        assert_eq!(stalled.result().map(drop), Err(LedgerOpenError::Contended));
        assert_eq!(a.stores.take_calls_of(Op::Delete), []);
        c.append(&ledger, entries_before_resume..2);
        assert_eq!(b.read_ledger(&b.open(retain_all())), layout(&[(1, 2)], 0));
    }
}

/// These stores do not support pairing, so only the check of each opening applies.
#[test]
fn unknown_ledger_with_entries_fails_the_opening_and_is_kept() {
    let harness = Harness::new();
    create_in_log(&harness, 7, 3);
    for _ in 0..2 {
        let mismatch = Mismatch::OlderMetadata { name: NAME.to_owned(), ledger: 7 };
        assert_eq!(harness.try_open(LedgerOptions::default()).result().map(drop), Err(mismatch.into()));
        assert_eq!(harness.stores.ledgers(NAME), [7]);
    }
}

#[test]
fn unlisted_ledger_of_an_earlier_release_stays_until_the_managed_ledger_is_deleted() {
    let harness = Harness::new();
    create_in_log(&harness, 3, 2);
    create_in_log(&harness, 7, 3);
    // A record of version 1 that lists only ledger 7, as open.
    harness.stores.put_metadata(KEY, &[1, 1, 1, 0, 0, 0, 0, 1, 7, 0, 0, 0]);
    drop(harness.open(retain_all()));
    harness.worker.run_all();
    let ledger = harness.open(retain_all());
    assert_eq!(harness.read_ledger(&ledger), layout(&[(7, 3)], 0));
    assert_eq!((ledger.statistics().unlisted_ledgers, harness.stores.ledgers(NAME)[0]), (1, 3));
    assert_eq!(harness.ask(ledger.delete()).result(), Ok(()));
    assert_eq!(harness.stores.ledgers(NAME), []);
}

#[test]
fn trimmed_ledger_whose_deletion_failed_is_deleted_later() {
    for deletes_all in [false, true] {
        let harness = Harness::new();
        let ledger = harness.open(LedgerOptions { retention_bytes: Some(0), ..small_ledgers() });
        harness.stores.inject(Op::Delete, Fault::Fail(StoreError::Shut));
        harness.append(&ledger, 0..9);
        assert_eq!(harness.stores.ledgers(NAME), [0, 2]);
        if deletes_all {
            assert_eq!(harness.ask(ledger.delete()).result(), Ok(()));
        }
        harness.crash(ledger);
        let next = Harness::with_stores(harness.stores.clone());
        let _ledger = next.open_small();
        assert!(!next.stores.ledgers(NAME).contains(&0));
    }
}

#[test]
fn ledger_with_only_unacknowledged_entries_is_recorded_as_garbage() {
    let harness = Harness::new();
    let ledger = harness.open_small();
    harness.stores.inject(Op::Append, Fault::ApplyThenFail(injected_error()));
    harness.stores.inject(Op::Delete, Fault::Fail(StoreError::Shut));
    harness.append(&ledger, 0..1);
    assert_eq!(harness.stores.ledgers(NAME), [0, 1]);
    harness.crash(ledger);
    let next = Harness::with_stores(harness.stores.clone());
    assert_eq!(next.read_ledger(&next.open_small()), layout(&[(1, 1)], 0));
    assert_eq!(next.stores.ledgers(NAME), [1, 1_000]);
}

#[test]
fn ledger_that_was_missing_from_the_log_is_not_deleted_when_it_returns() {
    let harness = Harness::new();
    harness.crash(harness.open(retain_all()));
    harness.stores.lose_ledger(0);
    let [second, third] = [(); 2].map(|()| Harness::with_stores(harness.stores.clone()));
    second.crash(second.open(retain_all()));
    harness.stores.lose_ledger(1_000);
    create_in_log(&harness, 0, 3);
    assert!(matches!(third.try_open(retain_all()).result(), Err(LedgerOpenError::Mismatch(_))));
    assert_eq!(harness.stores.ledgers(NAME), [0]);
}
