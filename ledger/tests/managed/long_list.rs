//! Managed ledgers whose list of ledgers does not fit in one metadata value.

use std::time::Duration;

use folio_ledger::storage::{MetadataStore, Seed, StoreError};
use folio_ledger::{LedgerOpenError, LedgerOptions, ManagedLedger};
use folio_test_support::{count, quick_or_long};

use crate::world::{Fault, KEY, NAME, Op, World, broken, cursor, now, small};

fn one_entry_each() -> LedgerOptions {
    LedgerOptions { max_entries_per_ledger: 1, ..small() }
}

fn trimmed() -> LedgerOptions {
    LedgerOptions { retention_bytes: Some(0), ..one_entry_each() }
}

fn pages(world: &World) -> Vec<(String, u64)> {
    now(|done| MetadataStore::list(&world.stores, "ledger-pages/", done)).unwrap()
}

fn numbers(world: &World, ledger: &ManagedLedger<i64>) -> Vec<i64> {
    world.all(ledger).into_iter().map(|(_, number)| number).collect()
}

/// Returns a world whose managed ledger has `ledgers` entries, each in its own ledger, and whose owner crashed.
fn crashed_with(ledgers: i64) -> World {
    let world = World::uncached();
    let ledger = world.open(one_entry_each());
    world.append(&ledger, 0..ledgers);
    world.dies(ledger);
    world
}

#[test]
fn long_list_is_reopened_extended_and_trimmed() {
    let ledgers = quick_or_long(20_000, 100_000);
    let crashed = crashed_with(ledgers);
    // Without a cache, because a stepped world never evicts.
    let world = World::with(crashed.stores.clone(), 0);
    let ledger = world.open(one_entry_each());
    world.append(&ledger, ledgers..ledgers + 10);
    assert_eq!(world.heard.positions().len(), 10);
    assert!(numbers(&world, &ledger).into_iter().eq(0..ledgers + 10));
    assert!(world.stores.kept(KEY).unwrap().value.len() < 1_024, "a roll writes little");
    assert_eq!(world.ask(|done| ledger.close(done)).once(), Ok(()));

    let ledger = world.open(trimmed());
    world.append(&ledger, 0..1);
    assert_eq!((world.stores.ledgers(NAME).len(), pages(&world).len(), ledger.statistics().bytes), (1, 0, 0));
}

#[test]
fn deletion_removes_all_ledgers_and_pages_even_if_it_is_interrupted() {
    for is_interrupted in [false, true] {
        let crashed = crashed_with(2_500);
        let world = World::over(crashed.stores.clone());
        let ledger = world.open(one_entry_each());
        if is_interrupted {
            world.stores.plan(Op::Delete, Fault::Fails(StoreError::Shut));
        }
        assert_eq!(world.ask(|done| ledger.delete(done)).once().is_err(), is_interrupted);
        let next = World::over(world.stores.clone());
        assert_eq!(numbers(&next, &next.small()), []);
        assert_eq!((next.stores.ledgers(NAME).len(), pages(&next).len()), (1, 0));
    }
}

#[test]
fn trimming_waits_for_slow_deletions_and_then_resumes() {
    let crashed = crashed_with(500);
    let world = World::over(crashed.stores.clone());
    (0..500).for_each(|_| world.stores.plan(Op::Delete, Fault::Stuck));
    let ledger = world.open(trimmed());
    assert!(ledger.statistics().ledgers > 300);
    while world.stores.let_go() > 0 {
        world.worker.run_all();
    }
    assert_eq!(world.stores.ledgers(NAME).len(), 1);
}

#[test]
fn invalid_page_fails_the_opening_and_deletes_nothing() {
    let crashed = crashed_with(200);
    let world = World::over(crashed.stores.clone());
    world.stores.keep(&pages(&world)[1].0, b"\x05");
    assert_eq!(world.try_open(trimmed()).once().map(drop), Err(LedgerOpenError::Damaged));
    assert_eq!(world.stores.ledgers(NAME).len(), 201);
}

#[test]
fn commits_of_unknown_outcome_never_lose_a_page() {
    for run in 0..count("FOLIO_SEEDS", 20, 100) {
        let (world, mut seed) = (World::uncached(), Seed::new(run));
        let ledger = world.open(trimmed());
        let cursor = cursor(&world, &ledger);
        let (mut next, mut acknowledged) = (0, 0);
        for _ in 0..8 {
            let end = next + seed.below(150).cast_signed();
            world.append(&ledger, std::mem::replace(&mut next, end)..end);
            for _ in 0..3 {
                let faults = [Fault::Works, Fault::Loses(broken()), Fault::Fails(broken())];
                world.stores.plan(Op::Commit, faults[usize::try_from(seed.below(3)).unwrap()].clone());
                world.stores.plan(Op::Get, Fault::Fails(broken()));
            }
            world.wait(Duration::from_secs(1));
            acknowledged += cursor.skip(seed.below(120)).unwrap().cast_signed();
            world.worker.run_all();
            world.stores.forget_plan();
            assert_eq!(world.ask(|done| ledger.set_properties([].into(), done)).once(), Ok(()));
        }
        let reopened = World::over(world.stores.clone());
        let found = numbers(&reopened, &reopened.small());
        assert!(found.ends_with(&(acknowledged..next).collect::<Vec<_>>()), "seed {run}");
    }
}
