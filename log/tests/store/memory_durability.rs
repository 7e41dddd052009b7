//! Tests of `Durability::Memory`, where a `FileStorage` acknowledges appends before it writes them.

use std::io::ErrorKind;
use std::sync::mpsc;

use crate::support::{append, assert_entries, batch, create, last, open, payload, read, small, try_open};
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Op, SimDirectory};
use folio_log::storage::{
    Appended, Done, Durability, FileOptions, FileStorage, LogStorage, Seed, Stepper, StoreError,
};
use folio_sync::Arc;

fn memory() -> FileOptions {
    FileOptions { durability: Durability::Memory, ..small() }
}

type Stepped = (Arc<FileStorage<SimDirectory>>, Stepper<SimDirectory>);

/// Opens a stepped store in which ledger 1 has three written entries.
fn stepped(directory: &SimDirectory) -> Stepped {
    let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), memory()).unwrap();
    let created = ask(|done| store.create("g", 1, 1, done));
    let appended = ask(|done| store.append(batch(1, 1, 0, 3), done));
    stepper.step();
    created.wait().unwrap();
    assert_eq!(appended.wait().unwrap().durability, Durability::Memory);
    (Arc::new(store), stepper)
}

/// The entries are written right after the callbacks, in the same step.
#[test]
fn acknowledged_entries_are_readable_before_they_are_written() {
    let directory = SimDirectory::new();
    let (store, mut stepper) = stepped(&directory);
    let (sender, receiver) = mpsc::channel();
    let (writes, syncs) = (directory.count(Op::Write), directory.count(Op::Sync));
    for (first, count) in [(3, 2), (5, 4)] {
        let (callback_store, disk, sender) = (Arc::clone(&store), directory.clone(), sender.clone());
        let done = Done::new(move |answer: Result<_, StoreError>| {
            answer.unwrap();
            assert!(last(&callback_store, 1) >= first + count - 1);
            let expected: Vec<_> = (0..first + count).map(|entry| payload(1, entry)).collect();
            assert_eq!(
                read(&callback_store, 1, 0).unwrap()[..expected.len()],
                expected,
                "a read spans written and unwritten entries"
            );
            assert_eq!(read(&callback_store, 1, first).unwrap()[0], payload(1, first));
            sender.send(disk.count(Op::Write)).unwrap();
        });
        store.append(batch(1, 1, first, count), done);
    }
    stepper.step();
    drop(sender);
    assert_eq!(receiver.iter().collect::<Vec<_>>(), [writes; 2]);
    assert_eq!((directory.count(Op::Write), directory.count(Op::Sync)), (writes + 1, syncs));
    assert_entries(&store, 1, 9);
    directory.kill();
    drop((store, stepper));
    let (store, _) = try_open(directory, memory()).unwrap();
    assert_entries(&store, 1, 9);
}

/// This includes a full disk. The unwritten entries stay readable until the store is shut down.
#[test]
fn write_failure_after_acknowledgement_is_permanent() {
    for kind in [ErrorKind::Other, ErrorKind::StorageFull] {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        directory.fail(Op::Write, 0, kind);
        let appended = ask(|done| store.append(batch(1, 1, 3, 4), done));
        stepper.step();
        assert_eq!(appended.wait().unwrap().last, 6);
        assert_entries(&store, 1, 7);
        let next = ask(|done| store.append(batch(1, 1, 7, 1), done));
        let created = ask(|done| store.create("g", 2, 1, done));
        stepper.step();
        let failed = next.wait().unwrap_err();
        assert!(matches!(failed, StoreError::Failed(_)), "{failed}");
        assert_eq!(created.wait(), Err(failed));
        assert_entries(&store, 1, 7);
        drop(store);
        stepper.finish();
        directory.kill();
        let (store, _) = try_open(directory, memory()).unwrap();
        let stored = last(&store, 1) + 1;
        assert!((3..7).contains(&stored), "{stored}: at most part of the failed write survives");
        assert_entries(&store, 1, stored);
    }
}

#[test]
fn full_disk_rejects_appends_before_acknowledging_them_then_resumes() {
    let directory = SimDirectory::new();
    let store = open(&directory, memory());
    create(&store, 1);
    directory.set_room(Some(directory.used() + 32 * 1024 + 5000));
    let mut next = 0;
    let full = loop {
        match ask(|done| store.append(batch(1, 1, next, 5), done)).wait() {
            Ok(_) => next += 5,
            Err(error) => break error,
        }
    };
    assert_eq!(full, StoreError::Full);
    assert_entries(&store, 1, next);
    directory.set_room(None);
    append(&store, 1, next, 5);
    drop(store);
    assert_entries(&open(&directory, memory()), 1, next + 5);
}

/// A close completes only once it and all earlier appends are synced. The appends do not wait for that.
#[test]
fn close_syncs_earlier_appends() {
    for seed in 0..20 {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        let (sender, receiver) = mpsc::channel();
        let (disk, syncs) = (directory.clone(), directory.count(Op::Sync));
        let done = Done::new(move |answer: Result<Appended, StoreError>| {
            sender.send((answer.unwrap().last, disk.count(Op::Sync))).unwrap();
        });
        store.append(batch(1, 1, 3, 4), done);
        let closed = ask(|done| store.close(1, 1, done));
        stepper.step();
        assert_eq!(receiver.recv().unwrap(), (6, syncs));
        assert_eq!(closed.wait(), Ok(6));
        assert!(directory.count(Op::Sync) > syncs);
        directory.crash(&mut Seed::new(seed));
        drop((store, stepper));
        let (store, _) = try_open(directory, memory()).unwrap();
        assert_entries(&store, 1, 7);
    }
}

/// An append is not acknowledged while it depends on a change that can still be rejected.
#[test]
fn append_is_rejected_if_its_ledger_creation_fails() {
    let directory = SimDirectory::new();
    let (store, mut stepper) = stepped(&directory);
    directory.fail(Op::Write, 0, ErrorKind::StorageFull);
    let created = ask(|done| store.create("g", 2, 1, done));
    let to_new_ledger = ask(|done| store.append(batch(2, 1, 0, 1), done));
    let to_existing_ledger = ask(|done| store.append(batch(1, 1, 3, 1), done));
    stepper.step();
    assert_eq!(created.wait(), Err(StoreError::Full));
    assert_eq!(to_new_ledger.wait(), Err(StoreError::NoSuchLedger(2)));
    assert_eq!(to_existing_ledger.wait().unwrap().last, 3);
    assert_entries(&store, 1, 4);
}

#[test]
fn drop_writes_and_syncs_remaining_entries() {
    let directory = SimDirectory::new();
    let store = open(&directory, memory());
    (1..4).for_each(|ledger| create(&store, ledger));
    let pending: Vec<_> = (0..50)
        .flat_map(|n| (1..4).map(move |ledger| batch(ledger, 1, n * 4, 4)))
        .map(|batch| ask(|done| store.append(batch, done)))
        .collect();
    drop(store);
    for answer in pending {
        answer.wait().unwrap();
    }
    directory.crash(&mut Seed::new(1));
    let store = open(&directory, memory());
    (1..4).for_each(|ledger| assert_entries(&store, ledger, 200));
}
