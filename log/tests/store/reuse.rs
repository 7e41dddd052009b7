//! Tests that reusing segments and ledger IDs never brings back old data, and of the number of ledgers.

use crate::support::{append, assert_entries, create, delete, open, small};
use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{Append, FileOptions, FileStorage, LogStorage, OpenError};

#[test]
fn reused_segments_do_not_bring_back_deleted_ledgers() {
    let directory = SimDirectory::new();
    let mut store = open(&directory, small());
    for ledger in 0..60 {
        create(&store, ledger);
        for n in 0..10 {
            append(&store, ledger, n * 10, 10);
        }
        assert_entries(&store, ledger, 100);
        if ledger >= 2 {
            delete(&store, ledger - 2);
        }
        if ledger % 7 == 6 {
            drop(store);
            store = open(&directory, small());
            let list = ask(|done| store.list("g", done)).wait().unwrap();
            assert_eq!(list.iter().map(|info| info.ledger).collect::<Vec<_>>(), [ledger - 1, ledger]);
            assert_entries(&store, ledger, 100);
        }
    }
    let segments = directory.list().unwrap().iter().filter(|name| name.starts_with("segment-")).count();
    assert!(segments <= 6, "{segments} segments for two ledgers");
}

#[test]
fn segment_of_another_size_is_not_reused_unchanged() {
    let directory = SimDirectory::new();
    for (round, segment_bytes) in [32, 64, 32, 96, 64].into_iter().enumerate() {
        let options = FileOptions { segment_bytes: segment_bytes * 1024, ..small() };
        let store = open(&directory, options);
        let ledger = i64::try_from(round).unwrap();
        create(&store, ledger);
        if ledger > 0 {
            delete(&store, ledger - 1);
        }
        // Fill several segments.
        (0..200).for_each(|n| append(&store, ledger, n * 5, 5));
        assert_entries(&store, ledger, 1000);
        drop(store);
        let mut others = directory.list().unwrap();
        others.retain(|name| {
            name.starts_with("segment-") && directory.bytes(name).len() != segment_bytes as usize * 1024
        });
        assert!(others.len() <= 1, "only the segment that was active keeps its size: {others:?}");
    }
    assert_entries(&open(&directory, small()), 4, 1000);
}

/// All records have the same size, so a stale one starts exactly at the end of the log.
#[test]
fn stale_records_in_a_reused_segment_are_ignored() {
    let directory = SimDirectory::new();
    for ledger in 0..40 {
        let store = open(&directory, small());
        if ledger > 0 {
            let list = ask(|done| store.list("g", done)).wait().unwrap();
            assert_eq!(
                list.iter().map(|info| (info.ledger, info.last)).collect::<Vec<_>>(),
                [(ledger - 1, 49)]
            );
            delete(&store, ledger - 1);
        }
        create(&store, ledger);
        for first in 0..50 {
            let append = Append { ledger, epoch: 1, first, entries: vec![Bytes::new()] };
            ask(|done| store.append(append, done)).wait().unwrap();
        }
    }
}

/// A ledger ID can be reused while segments of the earlier ledger still exist.
#[test]
fn recreated_ledger_has_no_old_entries() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 9);
    append(&store, 9, 0, 1);
    for round in 1..30 {
        create(&store, 1);
        // In some round, a segment ends between these appends.
        append(&store, 1, 0, round);
        append(&store, 1, round, round);
        append(&store, 9, round, 1);
        delete(&store, 1);
    }
    create(&store, 1);
    drop(store);
    let store = open(&directory, small());
    assert_entries(&store, 1, 0);
    assert_eq!(ask(|done| store.payload_bytes(1, done)).wait(), Ok(Some(0)));
    append(&store, 1, 0, 2);
    drop(store);
    let store = open(&directory, small());
    assert_entries(&store, 1, 2);
    assert_entries(&store, 9, 30);
}

#[test]
fn store_holds_more_open_ledgers_than_a_snapshot() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    // A snapshot has space for 109.
    (0..500).for_each(|ledger| create(&store, ledger));
    (0..500).for_each(|ledger| append(&store, ledger, 0, 1));
    delete(&store, 0);
    create(&store, 0);
    drop(store);

    let store = open(&directory, small());
    assert_entries(&store, 0, 0);
    (1..500).for_each(|ledger| assert_entries(&store, ledger, 1));
}

/// A segment must have space for the deletion records of all ledgers.
#[test]
fn open_rejects_a_segment_size_too_small_for_the_existing_ledgers() {
    let directory = SimDirectory::new();
    let larger = FileOptions { segment_bytes: 64 * 1024, ..small() };
    let store = open(&directory, larger.clone());
    (0..150).for_each(|ledger| create(&store, ledger));
    drop(store);
    let error = FileStorage::open(directory.clone(), small()).unwrap_err();
    assert!(matches!(error, OpenError::Options(_)), "{error}");
    let store = open(&directory, larger);
    (0..50).for_each(|ledger| delete(&store, ledger));
    drop(store);
    let store = open(&directory, small());
    (50..150).for_each(|ledger| append(&store, ledger, 0, 20));
}
