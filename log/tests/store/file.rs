//! Tests of `FileStorage`: conformance, persistence, group commit and read efficiency.

use crate::support::{append, assert_entries, batch, create, last, open, read, small, stepped};
use bytes::Bytes;
use folio_log::storage::conformance::{self, ask};
use folio_log::storage::layer::{Directory, Op, RealDirectory, SimDirectory};
use folio_log::storage::{Append, Done, Durability, FileOptions, FileStorage, LogStorage, StoreError};
use folio_sync::Arc;
use folio_test_support::TempDir;
use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

#[test]
fn file_store_conforms() {
    let temp_dirs = RefCell::new(Vec::new());
    conformance::log_store(&|| {
        let temp = TempDir::new("conform");
        let options = FileOptions { segment_bytes: 256 * 1024, ..FileOptions::default() };
        let store = open(&RealDirectory::new(temp.path()), options);
        temp_dirs.borrow_mut().push(temp);
        store
    });
}

#[test]
fn file_store_conforms_with_written_durability_and_small_segments() {
    conformance::log_store(&|| {
        open(&SimDirectory::new(), FileOptions { durability: Durability::Written, ..small() })
    });
}

#[test]
fn file_store_conforms_with_memory_durability() {
    let memory = || FileOptions { durability: Durability::Memory, ..small() };
    conformance::log_store(&|| open(&SimDirectory::new(), memory()));
    conformance::log_store(&|| open(&SimDirectory::new(), FileOptions { max_write_entries: 3, ..memory() }));
}

#[test]
fn file_store_conforms_with_linger() {
    conformance::log_store(&|| {
        open(&SimDirectory::new(), FileOptions { linger: Duration::from_micros(50), ..small() })
    });
}

#[test]
fn linger_ends_when_a_write_or_queue_limit_is_reached() {
    let long = FileOptions { linger: Duration::from_secs(100_000), ..small() };
    for options in [
        FileOptions { max_write_entries: 4, ..long.clone() },
        FileOptions { max_write_bytes: 400, ..long.clone() },
        FileOptions { max_queued: 3, ..long.clone() },
    ] {
        let store = open(&SimDirectory::new(), options);
        let created = ask(|done| store.create("g", 1, 1, done));
        let pending = [0, 2].map(|first| ask(|done| store.append(batch(1, 1, first, 2), done)));
        created.wait().unwrap();
        for answer in pending {
            answer.wait().unwrap();
        }
        // Dropping the store does not wait for the linger either.
        let unfinished = ask(|done| store.close(1, 1, done));
        drop(store);
        assert!(matches!(unfinished.wait(), Ok(3) | Err(StoreError::Busy)));
    }
}

#[test]
fn entries_and_ledger_states_survive_reopening() {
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
        (1..4).for_each(|ledger| assert_entries(&store, ledger, next));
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
    (1..3).for_each(|ledger| assert_entries(&store, ledger, next));
}

fn delete_as<D: Directory>(store: &FileStorage<D>, ledger: i64, epoch: u64) {
    ask(|done| store.delete(ledger, epoch, done)).wait().unwrap();
}

#[test]
fn queued_requests_share_one_write_and_sync() {
    let directory = SimDirectory::new();
    let (store, mut stepper) = stepped(&directory);
    let created: Vec<_> = (0..20).map(|ledger| ask(|done| store.create("g", ledger, 1, done))).collect();
    let pending: Vec<_> =
        (0..20).map(|ledger| ask(|done| store.append(batch(ledger, 1, 0, 3), done))).collect();
    let (syncs, writes) = (directory.count(Op::Sync), directory.count(Op::Write));
    stepper.step();
    assert_eq!(directory.count(Op::Sync) - syncs, 1);
    assert_eq!(directory.count(Op::Write) - writes, 1);
    for created in created {
        created.wait().unwrap();
    }
    for answer in pending {
        assert_eq!(answer.wait().unwrap().durability, Durability::Synced);
    }
}

#[test]
fn append_with_written_durability_does_not_sync() {
    let directory = SimDirectory::new();
    let options = FileOptions { durability: Durability::Written, ..small() };
    let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options).unwrap();
    let created = ask(|done| store.create("g", 1, 1, done));
    stepper.step();
    created.wait().unwrap();
    let syncs = directory.count(Op::Sync);
    let pending = ask(|done| store.append(batch(1, 1, 0, 3), done));
    stepper.step();
    assert_eq!(pending.wait().unwrap().durability, Durability::Written);
    assert_eq!(directory.count(Op::Sync), syncs);
}

#[test]
fn writes_respect_the_entry_and_byte_limits() {
    let directory = SimDirectory::new();
    for (max_write_entries, max_write_bytes, writes) in [(6, usize::MAX, 5), (usize::MAX, 64, 10), (1, 1, 10)]
    {
        let options = FileOptions { max_write_entries, max_write_bytes, ..small() };
        let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options).unwrap();
        let created = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        created.wait().unwrap();
        let pending: Vec<_> =
            (0..10).map(|n| ask(|done| store.append(batch(1, 1, n * 3, 3), done))).collect();
        let before = directory.count(Op::Write);
        stepper.step();
        assert_eq!(directory.count(Op::Write) - before, writes);
        for answer in pending {
            answer.wait().unwrap();
        }
        let deleted = ask(|done| store.delete(1, 1, done));
        stepper.step();
        deleted.wait().unwrap();
        stepper.finish();
    }
}

#[test]
fn full_queue_rejects_with_busy_and_keeps_accepted_requests() {
    let directory = SimDirectory::new();
    let options = FileOptions { max_queued: 4, max_queued_bytes: 1000, ..small() };
    let (store, mut stepper, _) = FileStorage::open_stepped(directory, options).unwrap();
    let created = ask(|done| store.create("g", 1, 1, done));
    stepper.step();
    created.wait().unwrap();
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
fn request_after_the_writer_stops_fails_with_dropped() {
    let directory = SimDirectory::new();
    let (store, stepper) = stepped(&directory);
    let store = Arc::new(store);
    let pending = ask(|done| store.create("g", 1, 1, done));
    stepper.finish();
    pending.wait().unwrap();
    let unfinished = ask(|done| store.create("g", 2, 1, done));
    drop(store);
    assert_eq!(unfinished.wait(), Err(StoreError::Dropped), "the writer has stopped");
}

#[test]
fn callback_can_drop_the_last_store_reference() {
    let temp = TempDir::new("last");
    let store = Arc::new(open(&RealDirectory::new(temp.path()), small()));
    let (is_released, callback_store) = (Arc::new(AtomicBool::new(false)), Arc::clone(&store));
    let callback_is_released = Arc::clone(&is_released);
    let outer = ask(|outer| {
        let done = Done::new(move |created: Result<(), _>| {
            // Acquire: pairs with the Release below, after the test has dropped its reference.
            while !callback_is_released.load(Ordering::Acquire) {
                thread::yield_now();
            }
            drop(callback_store);
            outer.complete(created);
        });
        store.create("g", 1, 1, done);
    });
    drop(store);
    // Release: pairs with the Acquire in the callback.
    is_released.store(true, Ordering::Release);
    outer.wait().unwrap();
}

#[test]
fn scattered_entries_are_read_without_scanning_the_gaps() {
    let directory = SimDirectory::new();
    let store = open(&directory, FileOptions { segment_bytes: 1 << 20, ..FileOptions::default() });
    let (ledgers, entries) = (100, 15);
    (0..ledgers).for_each(|ledger| create(&store, ledger));
    let text = |ledger: i64, entry: i64| Bytes::from(format!("{ledger}:{entry} ").repeat(150));
    for entry in 0..entries {
        let pending = (0..ledgers).map(|ledger| {
            let append = Append { entries: vec![text(ledger, entry)], ..batch(ledger, 1, entry, 0) };
            ask(|done| store.append(append, done))
        });
        for answer in pending.collect::<Vec<_>>() {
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
