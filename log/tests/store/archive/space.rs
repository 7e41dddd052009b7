//! Freeing archived entries, also on a full disk.

use std::ops::Range;
use std::time::Duration;

use folio_log::storage::layer::Op;
use folio_log::storage::{LogStorage, StoreError};

use super::{Store, files, messages, with_segments};
use crate::support::read;

const SEGMENT_BYTES: u64 = 128 << 10;

/// Writes sets of 20 interleaved ledgers until the disk stays full. Returns the number of complete ledgers.
fn fill(store: &mut Store, entries: i64) -> i64 {
    let write_set = |store: &mut Store, first: i64| {
        for ledger in first..first + 20 {
            store.call(|log, done| log.create("g", ledger, 1, done))?;
        }
        for entry in 0..entries {
            for ledger in first..first + 20 {
                store.call(|log, done| log.append(messages(ledger, entry..entry + 1), done))?;
            }
        }
        (first..first + 20)
            .try_for_each(|ledger| store.call(|log, done| log.close(ledger, 1, done)).map(drop))
    };

    let mut ledgers = 0;
    loop {
        store.pass(Duration::from_secs(10));
        match write_set(store, ledgers) {
            Ok(()) => ledgers += 20,
            Err(StoreError::Full) => return ledgers,
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
#[ignore = "slow"]
fn deletions_free_a_full_disk_although_every_segment_stays_partly_live() {
    // With one entry in each ledger, the records of the deletions alone fill several segments.
    for (entries, must_restart) in [(1, false), (1, true), (30, false), (30, true)] {
        let mut store = Store::new(with_segments(128));
        store.directory.set_room(Some(14 * SEGMENT_BYTES));
        let ledgers = fill(&mut store, entries);
        assert!(!files(&store.directory, "sorted-").is_empty());
        assert_eq!(store.log.write_refusal(), Some(StoreError::Full));

        // Another process takes the last bytes.
        store.directory.set_room(Some(store.directory.used()));
        if must_restart {
            store.restart();
        }

        // Consumers must be able to open their topics first. With default segments, these would be 25,000.
        for ledger in 0..50 {
            assert_eq!(store.call(|log, done| log.recover(ledger, 1, done)), Ok(entries - 1), "{ledger}");
        }
        for ledger in (0..ledgers).filter(|ledger| ledger % 3 != 0) {
            assert_eq!(store.call(|log, done| log.delete(ledger, 1, done)), Ok(()), "{ledger} of {ledgers}");
            if ledger % 50 == 0 {
                store.pass(Duration::from_secs(1));
            }
        }
        store.settle();

        assert_eq!(store.log.write_refusal(), None);
        store.interleave(100_000..100_010, 60);
        (0..ledgers).step_by(3).for_each(|ledger| store.assert_messages(ledger, entries));
    }
}

/// Appends `batch` messages to each of `ledgers` in turn, until the disk is full.
///
/// Returns the number of entries that all of them have gained.
fn append_until_full(store: &mut Store, ledgers: Range<i64>, batch: i64) -> i64 {
    let mut entries = 0;
    loop {
        for ledger in ledgers.clone() {
            match store.call(|log, done| log.append(messages(ledger, entries..entries + batch), done)) {
                Ok(_) => {}
                Err(StoreError::Full) => return entries,
                Err(error) => panic!("{error}"),
            }
        }
        entries += batch;
        store.pass(Duration::from_secs(1));
    }
}

#[test]
fn deleting_a_fifth_of_the_ledgers_frees_a_full_disk() {
    // Only small appends are sorted into an archive.
    for (batch, has_archive) in [(1, true), (5, false)] {
        let mut store = Store::new(with_segments(128));
        store.directory.set_room(Some(19 * SEGMENT_BYTES));
        store.interleave(0..21, 0);
        let entries = append_until_full(&mut store, 0..20, batch);
        store.settle();
        assert_eq!(store.log.write_refusal(), Some(StoreError::Full));
        assert_eq!(!files(&store.directory, "sorted-").is_empty(), has_archive);

        store.call_each(0..4, |log, ledger, done| log.delete(ledger, 1, done));
        store.settle();
        assert_eq!(store.log.write_refusal(), None, "batches of {batch}");

        let gained = append_until_full(&mut store, 20..21, 5);
        assert!(gained >= 2 * entries, "{gained} entries fit in the place of {}", 4 * entries);
        for ledger in 4..20 {
            assert!(read(&store.log, ledger, 0).unwrap().starts_with(&messages(ledger, 0..entries).entries));
        }

        store.settle();
        let written = store.directory.bytes_written();
        store.settle();
        assert_eq!(store.directory.bytes_written(), written, "a full store keeps moving its entries");
    }
}

#[test]
fn reserve_outlasts_a_program_that_keeps_filling_the_disk() {
    let mut store = Store::new(with_segments(128));
    store.directory.set_room(Some(14 * SEGMENT_BYTES));
    let ledgers = fill(&mut store, 30);

    // None of these deletions frees a segment, but each needs a job.
    let first_deleted = [0, 20, 40, 60];
    for ledger in first_deleted {
        store.directory.set_room(Some(store.directory.used()));
        store.call(|log, done| log.delete(ledger, 1, done)).unwrap();
        store.settle();
    }
    store.directory.set_room(Some(store.directory.used()));
    store.restart();

    for ledger in (0..ledgers).filter(|ledger| !first_deleted.contains(ledger)) {
        store.call(|log, done| log.delete(ledger, 1, done)).unwrap();
    }
    store.settle();

    store.interleave(100_000..100_010, 60);
    assert_eq!(files(&store.directory, "sorted-"), [""; 0]);
    assert_eq!(files(&store.directory, "ballast"), [""; 0]);
}

#[test]
fn ballast_and_new_space_together_complete_the_reserve() {
    let mut store = Store::new(with_segments(128));
    fill_until_ballast(&mut store);
    let segments = files(&store.directory, "segment-").len();

    store.directory.set_room(Some(store.directory.used() + SEGMENT_BYTES / 2));
    store.settle();
    assert_eq!(files(&store.directory, "ballast"), [""; 0]);
    assert!(files(&store.directory, "segment-").len() > segments);
}

/// Fills the disk, and lets a job turn a reserved segment into ballast.
fn fill_until_ballast(store: &mut Store) {
    store.directory.set_room(Some(14 * SEGMENT_BYTES));
    fill(store, 30);

    store.directory.set_room(Some(store.directory.used()));
    store.call(|log, done| log.delete(0, 1, done)).unwrap();
    store.settle();
    assert_eq!(files(&store.directory, "ballast"), ["ballast"]);
}

#[test]
fn ballast_is_not_searched_for_space_while_the_disk_stays_full() {
    let mut store = Store::new(with_segments(128));
    fill_until_ballast(&mut store);

    // Each of the 12 retries tries a few segments and the smallest step of the ballast. A search takes 10 steps.
    let before = store.directory.count(Op::Preallocate);
    store.pass(Duration::from_secs(60));
    let attempts = store.directory.count(Op::Preallocate) - before;
    assert!(attempts <= 6 * 12, "{attempts} attempts");
}

#[test]
#[ignore = "slow"]
fn archiving_continues_if_a_merge_of_all_tables_does_not_fit() {
    let mut store = Store::new(with_segments(64));
    let name = |ledger: i64| format!("{ledger:08}").repeat(30);

    for first in (0..6_000).step_by(30) {
        store.directory.set_room(Some(store.directory.used() + (400 << 10)));
        store.call_each(first..first + 30, |log, ledger, done| log.create(&name(ledger), ledger, 1, done));
        store.call_each(first..first + 30, |log, ledger, done| log.close(ledger, 1, done));
        store.settle();
    }

    let tables = files(&store.directory, "table-").len();
    assert!(tables < 40, "{tables} tables");
}

#[test]
fn deleting_every_ledger_empties_the_archive() {
    let mut store = Store::new(with_segments(128));
    store.interleave(0..40, 100);
    store.settle();
    assert!(store.directory.used() > 9 * SEGMENT_BYTES);

    store.call_each(0..40, |log, ledger, done| log.delete(ledger, 1, done));
    store.restart();
    store.settle();
    assert_eq!(files(&store.directory, "sorted-"), [""; 0]);
    assert!(store.directory.used() < 5 * SEGMENT_BYTES);
}

#[test]
fn refusal_is_reported_until_there_is_space_even_without_further_writes() {
    let mut store = Store::new(with_segments(128));
    store.directory.set_room(Some(SEGMENT_BYTES));
    assert_eq!(store.log.write_refusal(), None);

    fill(&mut store, 30);
    store.settle();
    assert_eq!(store.log.write_refusal(), Some(StoreError::Full));

    store.directory.set_room(None);
    store.pass(Duration::from_secs(3));
    assert_eq!(store.log.write_refusal(), None);
}
