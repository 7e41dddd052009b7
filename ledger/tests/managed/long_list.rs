//! Managed ledgers whose list of ledgers does not fit in one metadata value.

use std::time::Duration;

use folio_ledger::storage::{MetadataStore, Seed, StoreError};
use folio_ledger::{LedgerOpenError, LedgerOptions, ManagedLedger};
use folio_test_support::{count, quick_or_long};

use crate::harness::{Fault, Harness, KEY, NAME, Op, call_sync, cursor, injected_error, small_ledgers};

fn one_entry_each() -> LedgerOptions {
    LedgerOptions { max_entries_per_ledger: 1, ..small_ledgers() }
}

fn trimmed() -> LedgerOptions {
    LedgerOptions { retention_bytes: Some(0), ..one_entry_each() }
}

fn pages(harness: &Harness) -> Vec<(String, u64)> {
    call_sync(|done| MetadataStore::list(&harness.stores, "ledger-pages/", done)).unwrap()
}

fn numbers(harness: &Harness, ledger: &ManagedLedger<i64>) -> Vec<i64> {
    harness.read_ledger(ledger).into_iter().map(|(_, number)| number).collect()
}

/// Returns a harness whose managed ledger has `ledgers` entries, each in its own ledger, and whose owner
/// crashed.
fn crashed_with(ledgers: i64) -> Harness {
    let harness = Harness::uncached();
    let ledger = harness.open(one_entry_each());
    harness.append(&ledger, 0..ledgers);
    harness.crash(ledger);
    harness
}

#[test]
fn long_list_is_reopened_extended_and_trimmed() {
    let ledgers = quick_or_long(2_000, 100_000);
    let crashed = crashed_with(ledgers);
    // No cache, because the harness never runs eviction.
    let harness = Harness::with_cache_budget(crashed.stores.clone(), 0);
    let ledger = harness.open(one_entry_each());
    harness.append(&ledger, ledgers..ledgers + 10);
    assert_eq!(harness.sink.positions().len(), 10);
    assert!(numbers(&harness, &ledger).into_iter().eq(0..ledgers + 10));
    assert!(harness.stores.get_metadata(KEY).unwrap().value.len() < 1_024, "a rollover writes little");
    assert_eq!(harness.ask(ledger.close()).result(), Ok(()));

    let ledger = harness.open(trimmed());
    harness.append(&ledger, 0..1);
    assert_eq!(
        (harness.stores.ledgers(NAME).len(), pages(&harness).len(), ledger.statistics().bytes),
        (1, 0, 0)
    );
}

#[test]
fn deletion_removes_all_ledgers_and_pages_even_if_it_is_interrupted() {
    for is_interrupted in [false, true] {
        let crashed = crashed_with(2_500);
        let harness = Harness::with_stores(crashed.stores.clone());
        let ledger = harness.open(one_entry_each());
        if is_interrupted {
            harness.stores.inject(Op::Delete, Fault::Fail(StoreError::Shut));
        }
        assert_eq!(harness.ask(ledger.delete()).result().is_err(), is_interrupted);
        let next = Harness::with_stores(harness.stores.clone());
        assert_eq!(numbers(&next, &next.open_small()), []);
        assert_eq!((next.stores.ledgers(NAME).len(), pages(&next).len()), (1, 0));
    }
}

#[test]
fn trimming_waits_for_slow_deletions_and_then_resumes() {
    let crashed = crashed_with(500);
    let harness = Harness::with_stores(crashed.stores.clone());
    (0..500).for_each(|_| harness.stores.inject(Op::Delete, Fault::Stall));
    let ledger = harness.open(trimmed());
    assert!(ledger.statistics().ledgers > 300);
    while harness.stores.release_all() > 0 {
        harness.worker.run_all();
    }
    assert_eq!(harness.stores.ledgers(NAME).len(), 1);
}

#[test]
fn invalid_page_fails_the_opening_and_deletes_nothing() {
    let crashed = crashed_with(200);
    let harness = Harness::with_stores(crashed.stores.clone());
    harness.stores.put_metadata(&pages(&harness)[1].0, b"\x05");
    assert_eq!(harness.try_open(trimmed()).result().map(drop), Err(LedgerOpenError::Damaged));
    assert_eq!(harness.stores.ledgers(NAME).len(), 201);
}

#[test]
fn commits_of_unknown_outcome_never_lose_a_page() {
    for run in 0..count("FOLIO_SEEDS", 5, 100) {
        let (harness, mut seed) = (Harness::uncached(), Seed::new(run));
        let ledger = harness.open(trimmed());
        let cursor = cursor(&harness, &ledger);
        let (mut next, mut acknowledged) = (0, 0);
        for _ in 0..8 {
            let end = next + seed.below(150).cast_signed();
            harness.append(&ledger, std::mem::replace(&mut next, end)..end);
            for _ in 0..3 {
                let faults =
                    [Fault::Pass, Fault::ApplyThenFail(injected_error()), Fault::Fail(injected_error())];
                harness.stores.inject(Op::Commit, faults[usize::try_from(seed.below(3)).unwrap()].clone());
                harness.stores.inject(Op::Get, Fault::Fail(injected_error()));
            }
            harness.advance(Duration::from_secs(1));
            acknowledged += cursor.skip(seed.below(120)).unwrap().cast_signed();
            harness.worker.run_all();
            harness.stores.clear_faults();
            assert_eq!(harness.ask(ledger.set_properties([].into())).result(), Ok(()));
        }
        let reopened = Harness::with_stores(harness.stores.clone());
        let found = numbers(&reopened, &reopened.open_small());
        assert!(found.ends_with(&(acknowledged..next).collect::<Vec<_>>()), "seed {run}");
    }
}
