//! Sizes after a crash, and freeing the space of consumed entries.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::StoreError;
use folio_ledger::{LedgerOptions, LedgerState};

use crate::world::{CURSOR, Fault, NAME, Op, World, ask, cursor, kept, layout};

#[test]
fn size_retention_counts_ledgers_that_were_open_at_a_crash() {
    let options = LedgerOptions { retention_bytes: Some(40), ..kept() };
    let mut worlds = vec![World::new()];
    for round in 0..10 {
        let world = World::over(worlds[0].stores.clone());
        let ledger = world.open(options.clone());
        assert_eq!(ledger.statistics().bytes, round.min(2) * 32);
        world.append(&ledger, 0..8);
        world.dies(ledger);
        worlds.push(world);
    }
    assert_eq!(worlds[0].stores.ledgers(NAME).len(), 2);
}

#[test]
fn opening_succeeds_without_room_for_a_new_ledger() {
    for (error, entries) in [(StoreError::Full, 3), (StoreError::Full, 0), (StoreError::TooManyLedgers, 3)] {
        let world = World::new();
        world.append(&world.open(kept()), 0..entries);
        let mut epochs = Vec::new();
        for is_last in [false, true] {
            world.worker.run_all();
            world.stores.plan(Op::Create, Fault::Fails(error.clone()));
            let ledger = world.open(kept());
            assert_eq!(ledger.state(), LedgerState::ClosedLedger);
            assert_eq!(world.all(&ledger), layout(&[(0, entries)], 0));
            epochs.push(ledger.epoch());
            if is_last {
                world.append(&ledger, entries..entries + 1);
                assert_eq!(world.all(&ledger), layout(&[(0, entries), (3, 1)], 0));
            }
        }
        assert!(epochs[0] < epochs[1]);
    }
}

#[test]
fn full_store_rolls_other_managed_ledgers_once_they_are_consumed() {
    let world = World::new();
    let ledger = world.open(LedgerOptions::default());
    let other = ask(|done| world.factory.open("other", world.heard.clone(), done));
    world.append(&ledger, 0..5);
    world.stores.plan(Op::Append, Fault::Fails(StoreError::Full));
    world.append(&other.once().unwrap(), 0..1);
    assert_eq!(world.stores.ledgers(NAME), [0], "without a cursor nothing counts as consumed");
    let cursor = cursor(&world, &ledger);
    for (count, expected) in [(4, 0), (1, 2)] {
        cursor.skip(count).unwrap();
        world.worker.run_all();
        assert_eq!(world.stores.ledgers(NAME), [expected]);
    }
}

#[test]
fn large_consumed_ledger_is_freed_at_min_roll_age() {
    for (options, expected) in [(LedgerOptions::default(), 1), (kept(), 0)] {
        let world = World::new();
        let ledger = world.open(options.clone());
        let (cursor, entry) = (cursor(&world, &ledger), Bytes::from(vec![0; 1 << 20]));
        ledger.append_all((0..16).map(|token| (entry.clone(), token)));
        world.worker.run_all();
        assert_eq!(cursor.skip(16), Ok(16));
        world.wait(options.min_roll_age.saturating_sub(Duration::from_secs(1)));
        assert_eq!(world.stores.ledgers(NAME), [0]);
        world.wait(Duration::from_secs(1));
        assert_eq!(world.stores.ledgers(NAME), [expected]);
    }
}

#[test]
fn deleting_the_last_cursor_frees_a_full_store() {
    let world = World::new();
    let ledger = world.open(LedgerOptions::default());
    drop(cursor(&world, &ledger));
    world.append(&ledger, 0..5);
    world.stores.plan(Op::Append, Fault::Fails(StoreError::Full));
    world.append(&ledger, 5..6);
    let deleted = ask(|done| ledger.delete_cursor(CURSOR, done));
    world.worker.run_all();
    assert_eq!((deleted.once(), world.stores.ledgers(NAME)), (Ok(()), vec![1]));
}

#[test]
fn size_retention_applies_before_min_roll_age() {
    let world = World::new();
    let ledger = world.open(LedgerOptions { retention_bytes: Some(10 << 20), ..kept() });
    let entry = Bytes::from(vec![0; 1 << 20]);
    for token in 0..200 {
        ledger.append(entry.clone(), token);
        world.worker.run_all();
    }
    assert_eq!(ledger.statistics().bytes, (16 + 8) << 20);
}
