//! Managed ledgers on a log that has a wide append window and fences single ledgers.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{MetadataLimits, StoreError};
use folio_ledger::{AppendError, LedgerOptions, LedgerState};

use super::world::{Fault, NAME, Op, Stores, World, kept, small};

const WINDOW: usize = 64 << 10;

fn remote() -> World {
    World::over(Stores::remote(WINDOW, MetadataLimits::MIN))
}

fn plan(world: &World, op: Op, fault: &Fault, times: usize) {
    (0..times).for_each(|_| world.stores.plan(op, fault.clone()));
}

fn acknowledged(world: &World) -> Vec<i64> {
    world.heard.take().into_iter().map(|(token, result)| result.map(|_| token).unwrap()).collect()
}

#[test]
fn small_appends_are_sent_at_once_until_the_window_is_full() {
    let world = remote();
    let ledger = world.open(kept());
    plan(&world, Op::Append, &Fault::Stuck, 1_000);
    // Each entry counts as 128 bytes.
    for token in 0..600 {
        ledger.append(Bytes::from_static(&[0; 64]), token);
        world.worker.run_all();
        assert_eq!(world.stores.held(), (usize::try_from(token).unwrap() + 1).min(WINDOW / 128));
    }
    // The rest has merged into one batch, which is sent as soon as there is space.
    world.stores.let_go_first();
    world.worker.run_all();
    assert_eq!(world.stores.let_go(), WINDOW / 128);
    world.worker.run_all();
    assert_eq!(acknowledged(&world), (0..600).collect::<Vec<_>>());
}

#[test]
fn busy_store_delays_appends_and_is_retried_ten_times_a_second() {
    let world = remote();
    let ledger = world.open(kept());
    // The store rejects the second batch while it holds the first, so the third is out of order.
    world.stores.plan(Op::Append, Fault::Held);
    world.stores.plan(Op::Append, Fault::Fails(StoreError::Busy));
    world.append(&ledger, 0..3);
    world.stores.let_go();
    plan(&world, Op::Append, &Fault::Fails(StoreError::Busy), 50);
    world.append(&ledger, 3..5);
    assert_eq!((acknowledged(&world), world.stores.asked_of(Op::Append).len()), (vec![0], 3));
    for _ in 0..50 {
        world.wait(Duration::from_millis(100));
        assert_eq!((world.heard.take().len(), world.stores.asked_of(Op::Append).len()), (0, 1));
    }
    world.wait(Duration::from_millis(100));
    assert_eq!(acknowledged(&world), [1, 2, 3, 4]);
    assert_eq!((world.all(&ledger).len(), world.stores.ledgers(NAME).len()), (5, 1));
}

#[test]
fn with_an_append_timeout_busy_fails_the_batch_and_those_after_it() {
    let world = remote();
    let ledger = world.open(LedgerOptions { append_timeout: Some(Duration::from_secs(9)), ..kept() });
    world.stores.plan(Op::Append, Fault::HeldAndFails(StoreError::Busy));
    world.append(&ledger, 0..2);
    world.stores.let_go();
    world.worker.run_all();
    let busy = Err(AppendError::Storage(StoreError::Busy));
    assert_eq!(world.heard.take(), [(0, busy.clone()), (1, busy)]);
}

#[test]
fn rollover_is_retried_with_backoff_while_appends_wait() {
    for (op, fault) in [
        (Op::Create, Fault::Fails(StoreError::Dropped)),
        (Op::Create, Fault::Loses(StoreError::Dropped)),
        (Op::Commit, Fault::Fails(StoreError::Dropped)),
    ] {
        let world = remote();
        let ledger = world.open(small());
        plan(&world, op, &fault, 1_000);
        world.append(&ledger, 0..6);
        (0..600).for_each(|_| world.wait(Duration::from_millis(100)));
        assert_eq!(acknowledged(&world), [0, 1, 2, 3]);
        // After 0.1, 0.2, 0.4, 0.8 and 1.6 seconds, and then every 3.2.
        assert_eq!(world.stores.asked_of(Op::Create).len(), 1 + 5 + 17);
        world.stores.forget_plan();
        world.wait(Duration::from_millis(3_200));
        assert_eq!(acknowledged(&world), [4, 5]);
        assert_eq!((world.all(&ledger).len(), world.stores.ledgers(NAME).len()), (6, 2));
    }
}

#[test]
fn fenced_owner_deletes_the_ledger_that_it_could_not_list() {
    let stale = remote();
    let ledger = stale.open(small());
    stale.stores.plan(Op::Create, Fault::Stuck);
    stale.append(&ledger, 0..5);
    let world = World::over(stale.stores.clone());
    let reopened = world.open(small());
    let listed = world.stores.ledgers(NAME);

    stale.stores.let_go();
    assert_eq!(world.stores.ledgers(NAME).len(), listed.len() + 1, "the log does not fence the creation");
    stale.worker.run_all();
    assert_eq!(ledger.state(), LedgerState::Fenced);
    assert_eq!((world.stores.ledgers(NAME), world.all(&reopened).len()), (listed, 4));
}

#[test]
fn fenced_owner_keeps_a_ledger_that_the_new_owner_still_lists() {
    let stale = remote();
    let ledger = stale.open(small());
    stale.stores.plan(Op::Commit, Fault::HeldLoses(StoreError::Dropped));
    stale.append(&ledger, 0..4);
    let world = World::over(stale.stores.clone());
    world.stores.plan(Op::Recover, Fault::Stuck);
    let opening = world.try_open(small());
    let listed = world.stores.ledgers(NAME);

    stale.stores.let_go_first();
    stale.worker.run_all();
    assert_eq!((ledger.state(), world.stores.ledgers(NAME)), (LedgerState::Fenced, listed));
    world.stores.let_go();
    world.worker.run_all();
    assert_eq!(world.all(&opening.once().unwrap()).len(), 4);
}

#[test]
fn overtaken_open_deletes_the_ledger_that_it_created() {
    let stale = remote();
    stale.stores.plan(Op::Create, Fault::Stuck);
    let opening = stale.try_open(kept());
    let world = World::over(stale.stores.clone());
    let _ledger = world.open(kept());
    let listed = world.stores.ledgers(NAME);
    stale.stores.let_go();
    stale.worker.run_all();
    assert!(opening.once().is_err());
    assert_eq!(world.stores.ledgers(NAME), listed);
}
