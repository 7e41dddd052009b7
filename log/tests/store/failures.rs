//! Tests of failed writes, syncs and reads and of a full disk: which errors are permanent, and which can be
//! retried.

use crate::support::{
    append, assert_entries, batch, create, delete, last, open, read, small, stepped, try_open,
};
use bytes::Bytes;
use folio_log::storage::conformance::{Answer, ask};
use folio_log::storage::layer::{Op, SimDirectory};
use folio_log::storage::{Append, Done, LogStorage, Seed, StoreError};
use std::io::ErrorKind;
use std::sync::mpsc;
use std::thread;

/// Reads and deletions still work, and appends resume once space is freed.
#[test]
fn full_disk_rejects_appends_until_space_is_freed() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    directory.set_room(Some(directory.used() + 2 * 32 * 1024));
    let (mut next, mut ledger) = (0, 1);
    create(&store, ledger);
    let full = loop {
        match ask(|done| store.append(batch(ledger, 1, next, 5), done)).wait() {
            Ok(_) => next += 5,
            Err(error) => break error,
        }
    };
    assert_eq!(full, StoreError::Full);
    assert!(next > 200, "{next}");
    assert_entries(&store, 1, next);
    for _ in 0..5 {
        let again = ask(|done| store.append(batch(1, 1, next, 5), done)).wait();
        assert_eq!(again, Err(StoreError::Full));
    }
    delete(&store, 1);
    for _ in 0..5 {
        ledger += 1;
        create(&store, ledger);
        (0..8).for_each(|n| append(&store, ledger, n * 5, 5));
        assert_entries(&store, ledger, 40);
        delete(&store, ledger);
    }
    create(&store, 1);
    next = 0;
    while ask(|done| store.append(batch(1, 1, next, 5), done)).wait().is_ok() {
        next += 5;
    }
    directory.set_room(None);
    append(&store, 1, next, 5);
    drop(store);
    let store = open(&directory, small());
    assert_entries(&store, 1, next + 5);
}

#[test]
fn failed_preallocation_is_retried_when_the_segment_is_needed() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 1);
    let before = directory.count(Op::Preallocate);
    directory.set_room(Some(directory.used()));
    // Far enough for the next segment to be requested, but not needed.
    (0..55).for_each(|n| append(&store, 1, n, 1));
    while directory.count(Op::Preallocate) == before {
        thread::yield_now();
    }
    directory.set_room(None);
    (55..650).for_each(|n| append(&store, 1, n, 1));
    assert!(directory.count(Op::Preallocate) > before + 1);
    assert_entries(&store, 1, 650);
}

/// The rejected entries must not appear even after a crash.
#[test]
fn write_rejected_by_a_full_disk_leaves_no_entries() {
    for seed in 0..50 {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        let mut append_now = |appends: &[Append]| {
            let ask = |append: &Append| ask(|done| store.append(append.clone(), done));
            let pending: Vec<_> = appends.iter().map(ask).collect();
            stepper.step();
            pending.into_iter().map(Answer::wait).collect::<Result<Vec<_>, _>>()
        };
        let created = ask(|done| store.create("g", 1, 1, done));
        append_now(&[batch(1, 1, 7, 1)]).unwrap_err();
        created.wait().unwrap();
        append_now(&[batch(1, 1, 0, 3)]).unwrap();
        directory.fail(Op::Write, 0, ErrorKind::StorageFull);
        // Half of the write succeeds, which includes all of the first append.
        assert_eq!(append_now(&[batch(1, 1, 3, 1), batch(1, 1, 4, 9)]), Err(StoreError::Full));
        if seed % 2 == 0 {
            append_now(&[batch(1, 1, 3, 1)]).unwrap();
        }
        directory.crash(&mut Seed::new(seed));
        drop(store);
        let store = try_open(directory, small()).unwrap().0;
        assert_entries(&store, 1, if seed % 2 == 0 { 4 } else { 3 });
    }
}

/// A failed sync is not retried, and every later change fails with the same error.
#[test]
fn failed_sync_is_permanent() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 1);
    append(&store, 1, 0, 3);
    directory.fail(Op::Sync, 0, ErrorKind::Other);
    let failed = ask(|done| store.append(batch(1, 1, 3, 1), done)).wait().unwrap_err();
    assert!(matches!(failed, StoreError::Failed(_)), "{failed}");
    let syncs = directory.count(Op::Sync);
    for _ in 0..3 {
        assert_eq!(ask(|done| store.append(batch(1, 1, 3, 1), done)).wait(), Err(failed.clone()));
        assert_eq!(ask(|done| store.create("g", 2, 1, done)).wait(), Err(failed.clone()));
        assert_eq!(ask(|done| store.recover(1, 2, done)).wait(), Err(failed.clone()));
    }
    assert_eq!(directory.count(Op::Sync), syncs, "no retry");
    assert_entries(&store, 1, 3);
    drop(store);
    directory.crash(&mut Seed::new(3));
    let (store, _) = try_open(directory, small()).unwrap();
    assert!(last(&store, 1) >= 2);
}

#[test]
fn failed_write_is_permanent() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 1);
    directory.fail(Op::Write, 0, ErrorKind::Other);
    let failed = ask(|done| store.append(batch(1, 1, 0, 1), done)).wait().unwrap_err();
    assert!(matches!(failed, StoreError::Failed(_)), "{failed}");
    assert_eq!(ask(|done| store.append(batch(1, 1, 0, 1), done)).wait(), Err(failed));
}

#[test]
fn failed_read_can_be_retried() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 1);
    append(&store, 1, 0, 3);
    directory.fail(Op::Read, 0, ErrorKind::Other);
    assert!(matches!(read(&store, 1, 0), Err(StoreError::ReadFailed(_))));
    assert_entries(&store, 1, 3);
}

/// Starts a call and returns a receiver for its result, which arrives on the next step.
fn submit<T: Send + 'static>(ask: impl FnOnce(Done<T>)) -> mpsc::Receiver<Result<T, StoreError>> {
    let (sender, receiver) = mpsc::channel();
    ask(Done::new(move |answer| sender.send(answer).unwrap_or_default()));
    receiver
}

/// A full disk rejects every request staged in the failed write. Later requests that were validated against
/// those staged changes must be rejected too.
#[test]
fn requests_that_depend_on_a_rejected_write_are_rejected() {
    let long = "n".repeat(500);
    let mut rejected = 0;
    for others in 0..12 {
        for pad in (0..600).step_by(24) {
            let directory = SimDirectory::new();
            let (store, mut stepper) = stepped(&directory);
            let mut step = |receiver: Vec<mpsc::Receiver<Result<(), StoreError>>>| {
                stepper.step();
                receiver.into_iter().map(|receiver| receiver.recv().unwrap()).collect::<Vec<_>>()
            };
            let created = step(vec![submit(|done| store.create("g", 5, 1, done))]);
            assert_eq!(created, [Ok(())]);
            let created = step(vec![submit(|done| store.create("h", 6, 1, done))]);
            assert_eq!(created, [Ok(())]);
            let entry = |first, bytes| Append {
                ledger: 6,
                epoch: 1,
                first,
                entries: vec![Bytes::from(vec![1; bytes])],
            };
            for first in 0..5 {
                let accepted = submit(|done| store.append(entry(first, 3500), done));
                step(Vec::new());
                assert!(accepted.recv().unwrap().is_ok());
            }
            directory.fail(Op::Write, 0, ErrorKind::StorageFull);
            let deleted = submit(|done| store.delete(5, 1, done));
            let appended = submit(|done| store.append(entry(5, pad), done));
            let between: Vec<_> = (0..others)
                .map(|n| submit(|done| store.create(&format!("{n}{long}"), 100 + n, 1, done)))
                .collect();
            let again = submit(|done| store.create(&long, 5, 1, done));
            let closed = submit(|done| store.close(6, 1, done));
            step(between);
            let (deleted, again) = (deleted.recv().unwrap(), again.recv().unwrap());
            assert!(
                deleted.is_ok() || again.is_err(),
                "{others}, {pad}: an existing ledger was created again"
            );
            let last = ask(|done| store.last_confirmed(6, done)).wait();
            if let Ok(closed) = closed.recv().unwrap() {
                assert_eq!(Ok(closed), last, "{others}, {pad}");
            }
            rejected += u32::from(appended.recv().unwrap().is_err());
            stepper.finish();
        }
    }
    assert!(rejected > 100, "{rejected} were refused");
}
