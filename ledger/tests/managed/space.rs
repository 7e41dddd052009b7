//! Sizes after a crash, and freeing the space of consumed entries.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::StoreError;
use folio_ledger::{LedgerOptions, LedgerState};

use crate::harness::{CURSOR, Fault, Harness, NAME, Op, cursor, layout, retain_all, watch};

fn retain_nothing() -> LedgerOptions {
    LedgerOptions { retention_bytes: Some(0), ..LedgerOptions::default() }
}

#[test]
fn size_retention_counts_ledgers_that_were_open_at_a_crash() {
    let options = LedgerOptions { retention_bytes: Some(40), ..retain_all() };
    let mut harnesses = vec![Harness::new()];
    for round in 0..10 {
        let harness = Harness::with_stores(harnesses[0].stores.clone());
        let ledger = harness.open(options.clone());
        assert_eq!(ledger.statistics().bytes, round.min(2) * 32);
        harness.append(&ledger, 0..8);
        harness.crash(ledger);
        harnesses.push(harness);
    }
    assert_eq!(harnesses[0].stores.ledgers(NAME).len(), 2);
}

#[test]
fn opening_succeeds_without_room_for_a_new_ledger() {
    for (error, entries) in [(StoreError::Full, 3), (StoreError::Full, 0), (StoreError::TooManyLedgers, 3)] {
        let harness = Harness::new();
        harness.append(&harness.open(retain_all()), 0..entries);
        let mut epochs = Vec::new();
        for is_last in [false, true] {
            harness.worker.run_all();
            harness.stores.inject(Op::Create, Fault::Fail(error.clone()));
            let ledger = harness.open(retain_all());
            assert_eq!(ledger.state(), LedgerState::ClosedLedger);
            assert_eq!(harness.read_ledger(&ledger), layout(&[(0, entries)], 0));
            epochs.push(ledger.epoch());
            if is_last {
                harness.append(&ledger, entries..entries + 1);
                assert_eq!(harness.read_ledger(&ledger), layout(&[(0, entries), (3, 1)], 0));
            }
        }
        assert!(epochs[0] < epochs[1]);
    }
}

#[test]
fn full_store_rolls_other_managed_ledgers_once_they_are_consumed() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions::default());
    let other = watch(harness.factory.open("other", harness.sink.clone()));
    harness.append(&ledger, 0..5);
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    harness.append(&other.result().unwrap(), 0..1);
    assert_eq!(harness.stores.ledgers(NAME), [0], "without a cursor nothing counts as consumed");
    let cursor = cursor(&harness, &ledger);
    for (count, expected) in [(4, 0), (1, 2)] {
        cursor.skip(count).unwrap();
        harness.worker.run_all();
        assert_eq!(harness.stores.ledgers(NAME), [expected]);
    }
}

#[test]
fn large_consumed_ledger_is_freed_at_min_roll_age() {
    for (options, expected) in [(retain_nothing(), 1), (retain_all(), 0)] {
        let harness = Harness::new();
        let ledger = harness.open(options.clone());
        let (cursor, entry) = (cursor(&harness, &ledger), Bytes::from(vec![0; 1 << 20]));
        ledger.append_all((0..16).map(|token| (entry.clone(), token)));
        harness.worker.run_all();
        assert_eq!(cursor.skip(16), Ok(16));
        harness.advance(options.min_roll_age.saturating_sub(Duration::from_secs(1)));
        assert_eq!(harness.stores.ledgers(NAME), [0]);
        harness.advance(Duration::from_secs(1));
        assert_eq!(harness.stores.ledgers(NAME), [expected]);
    }
}

#[test]
fn deleting_the_last_cursor_frees_a_full_store_that_retains_nothing() {
    let harness = Harness::new();
    let ledger = harness.open(retain_nothing());
    drop(cursor(&harness, &ledger));
    harness.append(&ledger, 0..5);
    harness.stores.inject(Op::Append, Fault::Fail(StoreError::Full));
    harness.append(&ledger, 5..6);
    let deleted = watch(ledger.delete_cursor(CURSOR));
    harness.worker.run_all();
    assert_eq!((deleted.result(), harness.stores.ledgers(NAME)), (Ok(()), vec![1]));
}

#[test]
fn size_retention_applies_before_min_roll_age() {
    let harness = Harness::new();
    let ledger = harness.open(LedgerOptions { retention_bytes: Some(10 << 20), ..retain_all() });
    let entry = Bytes::from(vec![0; 1 << 20]);
    for token in 0..200 {
        ledger.append(entry.clone(), token);
        harness.worker.run_all();
    }
    assert_eq!(ledger.statistics().bytes, (16 + 8) << 20);
}
