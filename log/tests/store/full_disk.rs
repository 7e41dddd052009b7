//! Tests of a `FileStorage` on a full disk.

use std::io::ErrorKind;

use crate::support::{append, assert_entries, batch, create, delete, last, open, small, stepped, try_open};
use bytes::Bytes;
use folio_log::storage::conformance::{Answer, ask};
use folio_log::storage::layer::{Op, SimDirectory};
use folio_log::storage::{Append, FileStorage, LogStorage, Seed, StoreError};

/// Appends until even an empty entry is rejected. Returns the next entry ID.
fn fill(store: &FileStorage<SimDirectory>, ledger: i64, mut next: i64) -> i64 {
    for bytes in [200, 0] {
        let one = |first| Append { ledger, epoch: 1, first, entries: vec![Bytes::from(vec![7; bytes])] };
        while ask(|done| store.append(one(next), done)).wait().is_ok() {
            next += 1;
        }
    }
    next
}

/// No number of creations, recoveries, closes or reopens may use up the space reserved for deletions.
#[test]
fn full_store_can_always_delete_its_ledgers() {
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
        // More records than fit in a segment.
        for _ in 0..700 {
            let rejected = match kind {
                0 => {
                    let created = ask(|done| store.create("g", 2, 1, done)).wait();
                    created.and_then(|()| ask(|done| store.delete(2, 1, done)).wait()).err()
                }
                1 => ask(|done| store.recover(1, epoch + 1, done)).wait().map(|_| epoch += 1).err(),
                2 => ask(|done| store.close(others.start, 1, done)).wait().err(),
                _ => {
                    drop(store);
                    store = open(&directory, small());
                    None
                }
            };
            assert!(matches!(rejected, None | Some(StoreError::Full)), "{kind}: {rejected:?}");
        }
        for ledger in others.chain([1]) {
            let deleted = ask(|done| store.delete(ledger, epoch, done)).wait();
            assert_eq!(deleted, Ok(()), "{kind}: ledger {ledger}");
        }
        // The deletions freed the space.
        create(&store, 3);
        append(&store, 3, 0, 20);
    }
}

/// Submits one append, steps the writer and returns the result.
macro_rules! step {
    ($store:expr, $stepper:expr, $append:expr) => {{
        let pending = ask(|done| $store.append($append, done));
        $stepper.step();
        Answer::wait(pending)
    }};
}

/// On a copy-on-write file system, even overwriting preallocated space can fail.
#[test]
fn segment_roll_is_retried_after_a_full_disk() {
    // Count the entries that it takes to start a second segment.
    let twin = SimDirectory::new();
    let (store, mut stepper) = stepped(&twin);
    let created = ask(|done| store.create("g", 1, 1, done));
    stepper.step();
    created.wait().unwrap();
    let mut count = 0;
    while twin.bytes("index-00000000").is_empty() {
        step!(store, stepper, batch(1, 1, count, 1)).unwrap();
        count += 1;
    }
    let mut rejections = 0;
    for (seed, write) in (0..40).flat_map(|seed| (0..5).map(move |write| (seed, write))) {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        let created = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        created.wait().unwrap();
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
                    rejections += 1;
                }
            }
            if seed % 2 == 0 {
                break;
            }
        }
        directory.crash(&mut Seed::new(seed));
        drop((store, stepper));
        let (store, _) = try_open(directory, small()).unwrap();
        assert_entries(&store, 1, next);
        append(&store, 1, next, 20);
    }
    assert!(rejections >= 100, "{rejections}");
}

/// Until a partial write is rolled back, its entries may survive a crash, so they fail with `Dropped`
/// (outcome unknown) instead of `Full`. The rollback is retried before any other write.
#[test]
fn failed_rollback_is_retried_before_the_next_write() {
    for seed in 0..60 {
        let directory = SimDirectory::new();
        let (store, mut stepper) = stepped(&directory);
        let created = ask(|done| store.create("g", 1, 1, done));
        stepper.step();
        created.wait().unwrap();
        step!(store, stepper, batch(1, 1, 0, 3)).unwrap();
        (0..3).for_each(|write| directory.fail(Op::Write, write, ErrorKind::StorageFull));
        // Half of the write succeeds, which includes all of the first append.
        let pending = [batch(1, 1, 3, 1), batch(1, 1, 4, 9)].map(|one| ask(|done| store.append(one, done)));
        stepper.step();
        for answer in pending {
            assert_eq!(answer.wait(), Err(StoreError::Dropped));
        }
        if seed % 3 > 0 {
            assert_eq!(step!(store, stepper, batch(1, 1, 3, 1)), Err(StoreError::Full));
        }
        if seed % 3 > 1 {
            // Nothing of the failed write may appear after the shorter record that replaces it.
            step!(store, stepper, Append { entries: vec![Bytes::new()], ..batch(1, 1, 3, 0) }).unwrap();
        }
        directory.crash(&mut Seed::new(seed));
        drop((store, stepper));
        let (store, _) = try_open(directory, small()).unwrap();
        let stored = last(&store, 1) + 1;
        if seed % 3 > 1 {
            assert_eq!(stored, 4);
        } else {
            assert!((3..5).contains(&stored), "{stored}");
            assert_entries(&store, 1, stored);
        }
        delete(&store, 1);
    }
}
