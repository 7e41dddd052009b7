//! Tests of a `FileStorage` across repeated power losses during writes.

use std::collections::BTreeMap;

use folio_log::storage::conformance::ask;
use folio_log::storage::layer::SimDirectory;
use folio_log::storage::{Append, Done, FileOptions, FileStorage, LogStorage, Seed};
use folio_test_support::count;

/// Returns an append of one entry. Its record is as long as a create and a recover record together, so a
/// stale record lines up exactly with the end of later writes.
fn single_entry(ledger: i64, epoch: u64, first: i64) -> Append {
    Append { ledger, epoch, first, entries: vec![vec![b'x'; 504].into()] }
}

/// Runs a series of owners with `ledgers` ledgers each. Every owner recovers its predecessor's ledgers, and
/// loses power while writing its own.
fn run_owners(seed_number: u64, ledgers: i64) {
    let options = FileOptions { segment_bytes: 64 * 1024, ..FileOptions::default() };
    let (mut seed, directory) = (Seed::new(seed_number), SimDirectory::new());
    // The last entry ID that the recovery of each ledger returned.
    let mut recovered_ends = BTreeMap::<i64, i64>::new();
    for owner in 1..12_i64 {
        let epoch = owner.cast_unsigned();
        if seed.happens(300) {
            // Sometimes open and shut down cleanly in between.
            let (store, stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
            drop(store);
            stepper.finish();
        }
        let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone())
            .unwrap_or_else(|error| panic!("seed {seed_number}, owner {owner}: {error}"));
        for (&ledger, &last) in &recovered_ends {
            let now = ask(|done| store.last_confirmed(ledger, done)).wait();
            assert_eq!(now, Ok(last), "seed {seed_number}, owner {owner}: ledger {ledger} was closed");
        }
        if owner > 1 {
            for ledger in (owner - 1) * ledgers..owner * ledgers {
                let recovered = ask(|done| store.recover(ledger, epoch, done));
                stepper.step();
                recovered_ends.insert(ledger, recovered.wait().unwrap());
            }
        }
        let mine = owner * ledgers..(owner + 1) * ledgers;
        for ledger in mine.clone() {
            let created = ask(|done| store.create(&"g".repeat(452), ledger, epoch, done));
            stepper.step();
            created.wait().unwrap();
        }
        let mut next = 0;
        for _ in 0..seed.below(8) {
            for ledger in mine.clone() {
                store.append(single_entry(ledger, epoch, next), Done::new(|done| assert!(done.is_ok())));
                stepper.step();
            }
            next += 1;
        }
        // Power fails during a write of several appends, so none is acknowledged.
        directory.power_off_after(1);
        let more = 1 + i64::try_from(seed.below(8)).unwrap();
        for ledger in mine {
            for first in next..next + more {
                store.append(single_entry(ledger, epoch, first), Done::new(|done| assert!(done.is_err())));
            }
        }
        stepper.step();
        directory.crash(&mut seed);
    }
}

/// An unacknowledged record that one crash left after the end of the log must not reappear after another.
#[test]
fn stale_records_do_not_reappear_after_a_later_crash() {
    let seeds = if cfg!(any(tsan, asan)) { 20 } else { count("FOLIO_SEEDS", 25, 250) };
    for seed_number in 0..seeds {
        run_owners(seed_number, 1);
        run_owners(seed_number, 2);
    }
}
