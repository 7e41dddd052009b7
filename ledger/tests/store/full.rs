//! The store in files on a disk that is full: what it still does, and that it goes on when there is room.

use std::io::ErrorKind;

use crate::support::{append, batch, create, delete, holds, last, open, small, stepped};
use bytes::Bytes;
use folio_ledger::storage::conformance::{Answer, ask};
use folio_ledger::storage::layer::{Op, SimDirectory};
use folio_ledger::storage::{Append, FileStorage, LogStorage, Seed, StoreError};

/// Appends until there is no room, in the end entries as small as may be; how many there are.
fn fill(store: &FileStorage<SimDirectory>, ledger: i64, mut next: i64) -> i64 {
    for bytes in [200, 0] {
        let one = |first| Append { ledger, epoch: 1, first, entries: vec![Bytes::from(vec![7; bytes])] };
        while ask(|done| store.append(one(next), done)).wait().is_ok() {
            next += 1;
        }
    }
    next
}

/// Whatever else is asked of a full store, and however often, there is room to delete each ledger.
#[test]
fn a_full_store_can_delete_whatever_was_asked_before() {
    for kind in 0..4 {
        let directory = SimDirectory::new();
        let mut store = open(&directory, small());
        create(&store, 1);
        let others = 10..60;
        others.clone().for_each(|ledger| create(&store, ledger));
        (0..60).for_each(|n| append(&store, 1, n * 5, 5));
        directory.set_room(Some(directory.used() + 4096));
        fill(&store, 1, 300);
        let mut epoch = 1;
        // More than a segment has room for.
        for _ in 0..700 {
            let refused = match kind {
                0 => {
                    let made = ask(|done| store.create("g", 2, 1, done)).wait();
                    made.and_then(|()| ask(|done| store.delete(2, 1, done)).wait()).err()
                }
                1 => ask(|done| store.recover(1, epoch + 1, done)).wait().map(|_| epoch += 1).err(),
                2 => ask(|done| store.close(others.start, 1, done)).wait().err(),
                _ => {
                    drop(store);
                    store = open(&directory, small());
                    None
                }
            };
            assert!(matches!(refused, None | Some(StoreError::Full)), "{kind}: {refused:?}");
        }
        for ledger in others.chain([1]) {
            let deleted = ask(|done| store.delete(ledger, epoch, done)).wait();
            assert_eq!(deleted, Ok(()), "{kind}: ledger {ledger}");
        }
        // And so it is free again.
        create(&store, 3);
        append(&store, 3, 0, 20);
    }
}

/// Asks for one append and does it.
macro_rules! step {
    ($store:expr, $stepper:expr, $append:expr) => {{
        let asked = ask(|done| $store.append($append, done));
        $stepper.step();
        Answer::wait(asked)
    }};
}

/// There may be no room for what is written over, either: where a file system copies what it writes.
#[test]
fn a_segment_that_finds_no_room_as_it_begins_begins_later() {
    // How many entries there are before a second segment begins.
    let twin = SimDirectory::new();
    let (store, mut stepper) = stepped(&twin);
    let made = ask(|done| store.create("g", 1, 1, done));
    stepper.step();
    made.wait().unwrap();
    let mut count = 0;
    while twin.bytes("index-00000000").is_empty() {
        step!(store, stepper, batch(1, 1, count, 1)).unwrap();
        count += 1;
    }
    let mut refusals = 0;
    for (seed, write) in (0..40).flat_map(|seed| (0..5).map(move |write| (seed, write))) {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        let made = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        made.wait().unwrap();
        let mut next = 0;
        while next < count - 1 {
            step!(store, stepper, batch(1, 1, next, 1)).unwrap();
            next += 1;
        }
        directory.fail(Op::Write, write, ErrorKind::StorageFull);
        for _ in 0..2 {
            match step!(store, stepper, batch(1, 1, next, 1)) {
                Ok(_) => next += 1,
                Err(error) => {
                    assert_eq!(error, StoreError::Full, "write {write}");
                    refusals += 1;
                }
            }
            if seed % 2 == 0 {
                break;
            }
        }
        directory.crash(&mut Seed::new(seed));
        drop((store, stepper));
        let (store, _) = FileStorage::open(directory, small()).unwrap();
        holds(&store, 1, next);
        append(&store, 1, next, 20);
    }
    assert!(refusals >= 100, "{refusals}");
}

/// What cannot be taken back now may be there after a crash: so nobody is told that it is not. It is taken back before anything else is written.
#[test]
fn a_write_that_cannot_be_taken_back_yet_is_taken_back_later() {
    for seed in 0..60 {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        let made = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        made.wait().unwrap();
        step!(store, stepper, batch(1, 1, 0, 3)).unwrap();
        (0..3).for_each(|write| directory.fail(Op::Write, write, ErrorKind::StorageFull));
        // Half of it is written: the first of the two as a whole.
        let asked = [batch(1, 1, 3, 1), batch(1, 1, 4, 9)].map(|one| ask(|done| store.append(one, done)));
        stepper.step();
        for answer in asked {
            assert_eq!(answer.wait(), Err(StoreError::Dropped));
        }
        if seed % 3 > 0 {
            assert_eq!(step!(store, stepper, batch(1, 1, 3, 1)), Err(StoreError::Full));
        }
        if seed % 3 > 1 {
            // Nothing of it shows behind what is written in its place.
            step!(store, stepper, Append { entries: vec![Bytes::new()], ..batch(1, 1, 3, 0) }).unwrap();
        }
        directory.crash(&mut Seed::new(seed));
        drop((store, stepper));
        let (store, _) = FileStorage::open(directory, small()).unwrap();
        let there = last(&store, 1) + 1;
        if seed % 3 > 1 {
            assert_eq!(there, 4);
        } else {
            assert!((3..5).contains(&there), "{there}");
            holds(&store, 1, there);
        }
        delete(&store, 1);
    }
}
