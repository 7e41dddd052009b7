//! Writes, syncs and reads that fail, and a disk that has no room: what is final, and what may be asked again.

use crate::support::{append, batch, create, delete, holds, last, open, read, small, stepped};
use bytes::Bytes;
use folio_ledger::storage::conformance::{Answer, ask};
use folio_ledger::storage::layer::{Op, SimDirectory};
use folio_ledger::storage::{Append, Done, FileStorage, LogStorage, Seed, StoreError};
use std::io::ErrorKind;
use std::sync::mpsc;
use std::thread;

/// A disk without room refuses, reads on, lets delete, and resumes.
#[test]
fn a_full_disk_refuses_appends_reads_on_and_resumes() {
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
    holds(&store, 1, next);
    for _ in 0..5 {
        let again = ask(|done| store.append(batch(1, 1, next, 5), done)).wait();
        assert_eq!(again, Err(StoreError::Full));
    }
    delete(&store, 1);
    for _ in 0..5 {
        ledger += 1;
        create(&store, ledger);
        (0..8).for_each(|n| append(&store, ledger, n * 5, 5));
        holds(&store, ledger, 40);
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
    holds(&store, 1, next + 5);
}

/// A segment that found no room when it was made ahead is made when it is needed.
#[test]
fn a_segment_that_could_not_be_made_ahead_is_made_when_there_is_room() {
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
    holds(&store, 1, 650);
}

/// A write that finds no room leaves nothing of what is refused, not even after a crash.
#[test]
fn a_write_without_room_leaves_nothing_behind() {
    for seed in 0..50 {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        let mut ask_now = |appends: &[Append]| {
            let ask = |append: &Append| ask(|done| store.append(append.clone(), done));
            let asked: Vec<_> = appends.iter().map(ask).collect();
            stepper.step();
            asked.into_iter().map(Answer::wait).collect::<Result<Vec<_>, _>>()
        };
        let made = ask(|done| store.create("g", 1, 1, done));
        ask_now(&[batch(1, 1, 7, 1)]).unwrap_err();
        made.wait().unwrap();
        ask_now(&[batch(1, 1, 0, 3)]).unwrap();
        directory.fail(Op::Write, 0, ErrorKind::StorageFull);
        // Half of it is written: the first of the two as a whole.
        assert_eq!(ask_now(&[batch(1, 1, 3, 1), batch(1, 1, 4, 9)]), Err(StoreError::Full));
        if seed % 2 == 0 {
            ask_now(&[batch(1, 1, 3, 1)]).unwrap();
        }
        directory.crash(&mut Seed::new(seed));
        drop(store);
        let store = FileStorage::open(directory, small()).unwrap().0;
        holds(&store, 1, if seed % 2 == 0 { 4 } else { 3 });
    }
}

/// A sync that failed is not tried again: what was on its way is never answered well.
#[test]
fn a_failed_sync_is_final() {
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
    holds(&store, 1, 3);
    drop(store);
    directory.crash(&mut Seed::new(3));
    let (store, _) = FileStorage::open(directory, small()).unwrap();
    assert!(last(&store, 1) >= 2);
}

#[test]
fn a_failed_write_is_final_too() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 1);
    directory.fail(Op::Write, 0, ErrorKind::Other);
    let failed = ask(|done| store.append(batch(1, 1, 0, 1), done)).wait().unwrap_err();
    assert!(matches!(failed, StoreError::Failed(_)), "{failed}");
    assert_eq!(ask(|done| store.append(batch(1, 1, 0, 1), done)).wait(), Err(failed));
}

#[test]
fn a_read_that_fails_may_be_asked_again() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 1);
    append(&store, 1, 0, 3);
    directory.fail(Op::Read, 0, ErrorKind::Other);
    assert!(matches!(read(&store, 1, 0), Err(StoreError::ReadFailed(_))));
    holds(&store, 1, 3);
}

/// Asks for something that a step answers.
fn asked<T: Send + 'static>(ask: impl FnOnce(Done<T>)) -> mpsc::Receiver<Result<T, StoreError>> {
    let (tell, told) = mpsc::channel();
    ask(Done::new(move |answer| tell.send(answer).unwrap_or_default()));
    told
}

/// A write that finds no room refuses all that was staged with it; what is asked behind it, and was checked against that, is refused as well.
#[test]
fn what_was_checked_against_what_is_refused_is_refused() {
    let long = "n".repeat(500);
    let mut refused = 0;
    for others in 0..12 {
        for pad in (0..600).step_by(24) {
            let directory = SimDirectory::new();
            let (store, mut stepper) = stepped(&directory);
            let mut step = |told: Vec<mpsc::Receiver<Result<(), StoreError>>>| {
                stepper.step();
                told.into_iter().map(|told| told.recv().unwrap()).collect::<Vec<_>>()
            };
            let made = step(vec![asked(|done| store.create("g", 5, 1, done))]);
            assert_eq!(made, [Ok(())]);
            let made = step(vec![asked(|done| store.create("h", 6, 1, done))]);
            assert_eq!(made, [Ok(())]);
            let entry = |first, bytes| Append {
                ledger: 6,
                epoch: 1,
                first,
                entries: vec![Bytes::from(vec![1; bytes])],
            };
            for first in 0..5 {
                let kept = asked(|done| store.append(entry(first, 3500), done));
                step(Vec::new());
                assert!(kept.recv().unwrap().is_ok());
            }
            directory.fail(Op::Write, 0, ErrorKind::StorageFull);
            let deleted = asked(|done| store.delete(5, 1, done));
            let appended = asked(|done| store.append(entry(5, pad), done));
            let between: Vec<_> = (0..others)
                .map(|n| asked(|done| store.create(&format!("{n}{long}"), 100 + n, 1, done)))
                .collect();
            let again = asked(|done| store.create(&long, 5, 1, done));
            let closed = asked(|done| store.close(6, 1, done));
            step(between);
            let (deleted, again) = (deleted.recv().unwrap(), again.recv().unwrap());
            assert!(deleted.is_ok() || again.is_err(), "{others}, {pad}: a ledger is made that is there");
            let last = ask(|done| store.last_confirmed(6, done)).wait();
            if let Ok(closed) = closed.recv().unwrap() {
                assert_eq!(Ok(closed), last, "{others}, {pad}");
            }
            refused += u32::from(appended.recv().unwrap().is_err());
            stepper.finish();
        }
    }
    assert!(refused > 100, "{refused} were refused");
}
