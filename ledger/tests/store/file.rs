//! The store in files: what it keeps, how it gathers what is asked, and where it looks for entries.

use crate::support::{append, batch, create, holds, last, open, read, small, stepped};
use bytes::Bytes;
use folio_ledger::storage::conformance::{self, ask};
use folio_ledger::storage::layer::{Directory, Op, RealDirectory, SimDirectory};
use folio_ledger::storage::{Append, Done, Durability, FileOptions, FileStorage, LogStorage, StoreError};
use folio_sync::Arc;
use folio_test_support::TempDir;
use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// 1.15: files do what a store of ledgers does.
#[test]
fn files_conform() {
    let kept = RefCell::new(Vec::new());
    conformance::log_store(&|| {
        let temp = TempDir::new("conform");
        let options = FileOptions { segment_bytes: 256 * 1024, ..FileOptions::default() };
        let store = open(&RealDirectory::new(temp.path()), options);
        kept.borrow_mut().push(temp);
        store
    });
}

#[test]
fn files_in_small_segments_that_are_only_written_conform() {
    conformance::log_store(&|| {
        open(&SimDirectory::new(), FileOptions { durability: Durability::Written, ..small() })
    });
}

/// 1.15: so do files that answer before they write.
#[test]
fn files_whose_appends_are_answered_in_memory_conform() {
    let memory = || FileOptions { durability: Durability::Memory, ..small() };
    conformance::log_store(&|| open(&SimDirectory::new(), memory()));
    conformance::log_store(&|| open(&SimDirectory::new(), FileOptions { max_write_entries: 3, ..memory() }));
}

#[test]
fn a_store_that_lingers_conforms() {
    conformance::log_store(&|| {
        open(&SimDirectory::new(), FileOptions { linger: Duration::from_micros(50), ..small() })
    });
}

/// Whoever waits for company has it once a limit is reached, or nobody else may come.
#[test]
fn a_store_lingers_no_longer_than_its_other_limits_let_it() {
    let long = FileOptions { linger: Duration::from_secs(100_000), ..small() };
    for options in [
        FileOptions { max_write_entries: 4, ..long.clone() },
        FileOptions { max_write_bytes: 400, ..long.clone() },
        FileOptions { max_queued: 3, ..long.clone() },
    ] {
        let store = open(&SimDirectory::new(), options);
        let made = ask(|done| store.create("g", 1, 1, done));
        let asked = [0, 2].map(|first| ask(|done| store.append(batch(1, 1, first, 2), done)));
        made.wait().unwrap();
        for answer in asked {
            answer.wait().unwrap();
        }
        // Nor does it keep whoever drops it.
        let left = ask(|done| store.close(1, 1, done));
        drop(store);
        assert!(matches!(left.wait(), Ok(3) | Err(StoreError::Busy)));
    }
}

#[test]
fn what_was_kept_is_there_when_the_store_is_opened_again() {
    let temp = TempDir::new("again");
    let directory = RealDirectory::new(temp.path());
    let mut next = 0;
    for round in 0..6 {
        let store = open(&directory, small());
        if round == 0 {
            (1..4).for_each(|ledger| create(&store, ledger));
        }
        for _ in 0..20 {
            (1..4).for_each(|ledger| append(&store, ledger, next, 7));
            next += 7;
        }
        (1..4).for_each(|ledger| holds(&store, ledger, next));
    }
    let store = open(&directory, small());
    assert_eq!(ask(|done| store.close(1, 1, done)).wait(), Ok(next - 1));
    assert_eq!(ask(|done| store.recover(2, 5, done)).wait(), Ok(next - 1));
    delete_as(&store, 3, 5);
    drop(store);
    let store = open(&directory, small());
    let closed = StoreError::LedgerClosed { last: next - 1 };
    let fenced = StoreError::Fenced { epoch: 5 };
    assert_eq!(ask(|done| store.append(batch(1, 5, next, 1), done)).wait(), Err(closed));
    assert_eq!(ask(|done| store.append(batch(2, 1, next, 1), done)).wait(), Err(fenced));
    assert_eq!(read(&store, 3, 0), Err(StoreError::NoSuchLedger(3)));
    (1..3).for_each(|ledger| holds(&store, ledger, next));
}

fn delete_as<D: Directory>(store: &FileStorage<D>, ledger: i64, epoch: u64) {
    ask(|done| store.delete(ledger, epoch, done)).wait().unwrap();
}

#[test]
fn one_sync_serves_all_that_waits() {
    let directory = SimDirectory::new();
    let (store, mut stepper) = stepped(&directory);
    let made: Vec<_> = (0..20).map(|ledger| ask(|done| store.create("g", ledger, 1, done))).collect();
    let asked: Vec<_> =
        (0..20).map(|ledger| ask(|done| store.append(batch(ledger, 1, 0, 3), done))).collect();
    let (syncs, writes) = (directory.count(Op::Sync), directory.count(Op::Write));
    stepper.step();
    assert_eq!(directory.count(Op::Sync) - syncs, 1);
    assert_eq!(directory.count(Op::Write) - writes, 1);
    for made in made {
        made.wait().unwrap();
    }
    for answer in asked {
        assert_eq!(answer.wait().unwrap().durability, Durability::Synced);
    }
}

#[test]
fn what_is_only_written_costs_no_sync() {
    let directory = SimDirectory::new();
    let options = FileOptions { durability: Durability::Written, ..small() };
    let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options).unwrap();
    let made = ask(|done| store.create("g", 1, 1, done));
    stepper.step();
    made.wait().unwrap();
    let syncs = directory.count(Op::Sync);
    let asked = ask(|done| store.append(batch(1, 1, 0, 3), done));
    stepper.step();
    assert_eq!(asked.wait().unwrap().durability, Durability::Written);
    assert_eq!(directory.count(Op::Sync), syncs);
}

#[test]
fn writes_keep_to_their_limits() {
    let directory = SimDirectory::new();
    for (max_write_entries, max_write_bytes, writes) in [(6, usize::MAX, 5), (usize::MAX, 64, 10), (1, 1, 10)]
    {
        let options = FileOptions { max_write_entries, max_write_bytes, ..small() };
        let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options).unwrap();
        let made = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        made.wait().unwrap();
        let asked: Vec<_> = (0..10).map(|n| ask(|done| store.append(batch(1, 1, n * 3, 3), done))).collect();
        let before = directory.count(Op::Write);
        stepper.step();
        assert_eq!(directory.count(Op::Write) - before, writes);
        for answer in asked {
            answer.wait().unwrap();
        }
        let deleted = ask(|done| store.delete(1, 1, done));
        stepper.step();
        deleted.wait().unwrap();
        stepper.finish();
    }
}

#[test]
fn more_than_may_wait_is_refused_at_once_and_nothing_is_lost() {
    let directory = SimDirectory::new();
    let options = FileOptions { max_queued: 4, max_queued_bytes: 1000, ..small() };
    let (store, mut stepper, _) = FileStorage::open_stepped(directory, options).unwrap();
    let made = ask(|done| store.create("g", 1, 1, done));
    stepper.step();
    made.wait().unwrap();
    let one = |first, bytes: usize| Append { entries: vec![vec![0; bytes].into()], ..batch(1, 1, first, 0) };
    stepper.step();
    let heavy = ask(|done| store.append(one(0, 900), done));
    assert_eq!(ask(|done| store.append(one(1, 100), done)).wait(), Err(StoreError::Busy));
    let light: Vec<_> = (1..4).map(|n| ask(|done| store.close(n, 1, done))).collect();
    assert_eq!(ask(|done| store.delete(1, 1, done)).wait(), Err(StoreError::Busy));
    stepper.step();
    heavy.wait().unwrap();
    drop(light);
    assert_eq!(last(&store, 1), 0);
    stepper.step();
    drop(store);
    stepper.finish();
}

#[test]
fn who_asks_after_the_end_is_told_so() {
    let directory = SimDirectory::new();
    let (store, stepper) = stepped(&directory);
    let store = Arc::new(store);
    let asked = ask(|done| store.create("g", 1, 1, done));
    stepper.finish();
    asked.wait().unwrap();
    let left = ask(|done| store.create("g", 2, 1, done));
    drop(store);
    assert_eq!(left.wait(), Err(StoreError::Dropped), "nobody steps it");
}

#[test]
fn an_answer_may_be_the_last_to_hold_the_store() {
    let temp = TempDir::new("last");
    let store = Arc::new(open(&RealDirectory::new(temp.path()), small()));
    let (mine, gone) = (Arc::new(AtomicBool::new(false)), Arc::clone(&store));
    let theirs = Arc::clone(&mine);
    let told = ask(|told| {
        let done = Done::new(move |made: Result<(), _>| {
            // Acquire: the other holder is gone; pairs with the Release of the test.
            while !theirs.load(Ordering::Acquire) {
                thread::yield_now();
            }
            drop(gone);
            told.complete(made);
        });
        store.create("g", 1, 1, done);
    });
    drop(store);
    // Release: pairs with the Acquire of the answer.
    mine.store(true, Ordering::Release);
    told.wait().unwrap();
}

#[test]
fn entries_far_apart_are_found_without_reading_what_is_between() {
    let directory = SimDirectory::new();
    let store = open(&directory, FileOptions { segment_bytes: 1 << 20, ..FileOptions::default() });
    let (ledgers, entries) = (100, 15);
    (0..ledgers).for_each(|ledger| create(&store, ledger));
    let text = |ledger: i64, entry: i64| Bytes::from(format!("{ledger}:{entry} ").repeat(150));
    for entry in 0..entries {
        let asked = (0..ledgers).map(|ledger| {
            let append = Append { entries: vec![text(ledger, entry)], ..batch(ledger, 1, entry, 0) };
            ask(|done| store.append(append, done))
        });
        for answer in asked.collect::<Vec<_>>() {
            answer.wait().unwrap();
        }
    }
    let (before, mut count) = (directory.bytes_read(), 0);
    for ledger in 0..ledgers {
        for first in [0, 1, 7] {
            let expected: Vec<_> = (first..entries).map(|entry| text(ledger, entry)).collect();
            assert_eq!(read(&store, ledger, first).unwrap(), expected);
            count += expected.len() as u64;
        }
    }
    let bytes = directory.bytes_read() - before;
    assert!(bytes <= count * 10_000, "{bytes} bytes for {count} entries");
}
