//! A ledger with entries is deleted only if its record says that it is garbage.

use folio_ledger::storage::{Append, LogStorage, StoreError};
use folio_ledger::{LedgerOpenError, LedgerOptions, Mismatch};

use crate::world::{Fault, KEY, NAME, Op, World, ask, broken, kept, layout, now, payload, small};

fn plant(world: &World, ledger: i64, entries: i64) {
    now(|done| world.stores.create(NAME, ledger, 1, done)).unwrap();
    let append = Append { ledger, epoch: 1, first: 0, entries: (0..entries).map(payload).collect() };
    now(|done| world.stores.append(append, done)).unwrap();
}

#[test]
fn stalled_opening_leaves_a_recreated_ledger_alone() {
    for entries_before_resume in [0, 1] {
        // C reserves the smallest numbers.
        let c = World::new();
        let _other = ask(|done| c.factory.open("other", c.heard.clone(), done));
        c.worker.run_all();
        let (a, b) = (World::over(c.stores.clone()), World::over(c.stores.clone()));
        a.stores.plan(Op::List, Fault::Stuck);
        let stalled = a.try_open(kept());
        let deleted = b.open(kept());
        assert_eq!(b.ask(|done| deleted.delete(done)).once(), Ok(()));
        let ledger = c.open(kept());
        assert!(ledger.epoch() < 1_000);
        c.append(&ledger, 0..entries_before_resume);

        assert_eq!(a.stores.let_go(), 1);
        a.worker.run_all();
        assert_eq!(stalled.once().map(drop), Err(LedgerOpenError::Contended));
        assert_eq!(a.stores.asked_of(Op::Delete), []);
        c.append(&ledger, entries_before_resume..2);
        assert_eq!(b.all(&b.open(kept())), layout(&[(1, 2)], 0));
    }
}

/// These stores do not support pairing, so only the check of each opening applies.
#[test]
fn unknown_ledger_with_entries_fails_the_opening_and_is_kept() {
    let world = World::new();
    plant(&world, 7, 3);
    for _ in 0..2 {
        let mismatch = Mismatch::OlderMetadata { name: NAME.to_owned(), ledger: 7 };
        assert_eq!(world.try_open(LedgerOptions::default()).once().map(drop), Err(mismatch.into()));
        assert_eq!(world.stores.ledgers(NAME), [7]);
    }
}

#[test]
fn unlisted_ledger_of_an_earlier_release_stays_until_the_managed_ledger_is_deleted() {
    let world = World::new();
    plant(&world, 3, 2);
    plant(&world, 7, 3);
    // A record of version 1 that lists only ledger 7, as open.
    world.stores.keep(KEY, &[1, 1, 1, 0, 0, 0, 0, 1, 7, 0, 0, 0]);
    drop(world.open(kept()));
    world.worker.run_all();
    let ledger = world.open(kept());
    assert_eq!(world.all(&ledger), layout(&[(7, 3)], 0));
    assert_eq!((ledger.statistics().unlisted_ledgers, world.stores.ledgers(NAME)[0]), (1, 3));
    assert_eq!(world.ask(|done| ledger.delete(done)).once(), Ok(()));
    assert_eq!(world.stores.ledgers(NAME), []);
}

#[test]
fn trimmed_ledger_whose_deletion_failed_is_deleted_later() {
    for deletes_all in [false, true] {
        let world = World::new();
        let ledger = world.open(LedgerOptions { retention_bytes: Some(0), ..small() });
        world.stores.plan(Op::Delete, Fault::Fails(StoreError::Shut));
        world.append(&ledger, 0..9);
        assert_eq!(world.stores.ledgers(NAME), [0, 2]);
        if deletes_all {
            assert_eq!(world.ask(|done| ledger.delete(done)).once(), Ok(()));
        }
        world.dies(ledger);
        let next = World::over(world.stores.clone());
        let _ledger = next.small();
        assert!(!next.stores.ledgers(NAME).contains(&0));
    }
}

#[test]
fn ledger_with_only_unacknowledged_entries_is_recorded_as_garbage() {
    let world = World::new();
    let ledger = world.small();
    world.stores.plan(Op::Append, Fault::Loses(broken()));
    world.stores.plan(Op::Delete, Fault::Fails(StoreError::Shut));
    world.append(&ledger, 0..1);
    assert_eq!(world.stores.ledgers(NAME), [0, 1]);
    world.dies(ledger);
    let next = World::over(world.stores.clone());
    assert_eq!(next.all(&next.small()), layout(&[(1, 1)], 0));
    assert_eq!(next.stores.ledgers(NAME), [1, 1_000]);
}

#[test]
fn ledger_that_was_missing_from_the_log_is_not_deleted_when_it_returns() {
    let world = World::new();
    world.dies(world.open(kept()));
    world.stores.lose(0);
    let [second, third] = [(); 2].map(|()| World::over(world.stores.clone()));
    second.dies(second.open(kept()));
    world.stores.lose(1_000);
    plant(&world, 0, 3);
    assert!(matches!(third.try_open(kept()).once(), Err(LedgerOpenError::Mismatch(_))));
    assert_eq!(world.stores.ledgers(NAME), [0]);
}
