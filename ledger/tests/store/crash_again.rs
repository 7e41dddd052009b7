//! The store in files over several losses of power, each while something is being written.

use std::collections::BTreeMap;

use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::SimDirectory;
use folio_ledger::storage::{Append, Done, FileOptions, FileStorage, LogStorage, Seed};
use folio_test_support::count;

/// One entry; all are the same, and their records take as much as a creation and a recovery together: so what was written once fits behind what is written later.
fn one(ledger: i64, epoch: u64, first: i64) -> Append {
    Append { ledger, epoch, first, entries: vec![vec![b'x'; 504].into()] }
}

/// Owners of so many ledgers follow each other; each recovers those of the one before, and loses power while it writes to its own.
fn owners(number: u64, ledgers: i64) {
    let options = FileOptions { segment_bytes: 64 * 1024, ..FileOptions::default() };
    let (mut seed, directory) = (Seed::new(number), SimDirectory::new());
    // What each recovered ledger's last entry was told to be.
    let mut told = BTreeMap::<i64, i64>::new();
    for owner in 1..12_i64 {
        let epoch = owner.cast_unsigned();
        if seed.happens(300) {
            // One who shuts it as it was.
            let (store, stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
            drop(store);
            stepper.finish();
        }
        let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone())
            .unwrap_or_else(|error| panic!("seed {number}, owner {owner}: {error}"));
        for (&ledger, &last) in &told {
            let now = ask(|done| store.last_confirmed(ledger, done)).wait();
            assert_eq!(now, Ok(last), "seed {number}, owner {owner}: ledger {ledger} was closed");
        }
        if owner > 1 {
            for ledger in (owner - 1) * ledgers..owner * ledgers {
                let recovered = ask(|done| store.recover(ledger, epoch, done));
                stepper.step();
                told.insert(ledger, recovered.wait().unwrap());
            }
        }
        let mine = owner * ledgers..(owner + 1) * ledgers;
        for ledger in mine.clone() {
            let made = ask(|done| store.create(&"g".repeat(452), ledger, epoch, done));
            stepper.step();
            made.wait().unwrap();
        }
        let mut next = 0;
        for _ in 0..seed.below(8) {
            for ledger in mine.clone() {
                store.append(one(ledger, epoch, next), Done::new(|done| assert!(done.is_ok())));
                stepper.step();
            }
            next += 1;
        }
        // Several at once, of which nobody hears.
        directory.power_off_after(1);
        let more = 1 + i64::try_from(seed.below(8)).unwrap();
        for ledger in mine {
            for first in next..next + more {
                store.append(one(ledger, epoch, first), Done::new(|done| assert!(done.is_err())));
            }
        }
        stepper.step();
        directory.crash(&mut seed);
    }
}

/// What was never answered and lay behind the end of the log after one crash is not there after a later one.
#[test]
fn what_one_crash_left_behind_the_end_does_not_come_back_in_another() {
    let seeds = if cfg!(any(tsan, asan)) { 20 } else { count("FOLIO_SEEDS", 25, 250) };
    for number in 0..seeds {
        owners(number, 1);
        owners(number, 2);
    }
}
