//! Segments that are used again, and ledgers whose number is: nothing of before comes back.

use crate::support::{append, create, delete, holds, open, small};
use bytes::Bytes;
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Directory, SimDirectory};
use folio_ledger::storage::{Append, FileOptions, FileStorage, LogStorage, OpenError, StoreError};

/// Every segment is used again and again, and never shows what was deleted.
#[test]
fn a_segment_that_is_used_again_brings_nothing_back() {
    let directory = SimDirectory::new();
    let mut store = open(&directory, small());
    for ledger in 0..60 {
        create(&store, ledger);
        for n in 0..10 {
            append(&store, ledger, n * 10, 10);
        }
        holds(&store, ledger, 100);
        if ledger >= 2 {
            delete(&store, ledger - 2);
        }
        if ledger % 7 == 6 {
            drop(store);
            store = open(&directory, small());
            let list = ask(|done| store.list("g", done)).wait().unwrap();
            assert_eq!(list.iter().map(|info| info.ledger).collect::<Vec<_>>(), [ledger - 1, ledger]);
            holds(&store, ledger, 100);
        }
    }
    let segments = directory.list().unwrap().iter().filter(|name| name.starts_with("segment-")).count();
    assert!(segments <= 6, "{segments} segments for two ledgers");
}

/// What was made while segments had another size is made again before it is used again.
#[test]
fn a_segment_of_another_size_is_not_used_again_as_it_is() {
    let directory = SimDirectory::new();
    for (round, segment_bytes) in [32, 64, 32, 96, 64].into_iter().enumerate() {
        let options = FileOptions { segment_bytes: segment_bytes * 1024, ..small() };
        let store = open(&directory, options);
        let ledger = i64::try_from(round).unwrap();
        create(&store, ledger);
        if ledger > 0 {
            delete(&store, ledger - 1);
        }
        // Over several segments.
        (0..200).for_each(|n| append(&store, ledger, n * 5, 5));
        holds(&store, ledger, 1000);
        drop(store);
        let mut others = directory.list().unwrap();
        others.retain(|name| {
            name.starts_with("segment-") && directory.bytes(name).len() != segment_bytes as usize * 1024
        });
        assert!(others.len() <= 1, "only the segment that was active keeps its size: {others:?}");
    }
    holds(&open(&directory, small()), 4, 1000);
}

/// All records are of one size: where the log ends, one of an earlier use begins.
#[test]
fn what_an_earlier_use_left_behind_the_end_is_not_there() {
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

/// A ledger's number may be used again; the segment of the first one may still be there.
#[test]
fn a_ledger_made_again_has_nothing_of_the_one_before() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    create(&store, 9);
    append(&store, 9, 0, 1);
    for round in 1..30 {
        create(&store, 1);
        // Some segment ends between these.
        append(&store, 1, 0, round);
        append(&store, 1, round, round);
        append(&store, 9, round, 1);
        delete(&store, 1);
    }
    create(&store, 1);
    drop(store);
    let store = open(&directory, small());
    holds(&store, 1, 0);
    append(&store, 1, 0, 2);
    drop(store);
    let store = open(&directory, small());
    holds(&store, 1, 2);
    holds(&store, 9, 30);
}

#[test]
fn as_many_ledgers_as_fit_into_the_list_may_be() {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    let mut made = 0;
    let error = loop {
        match ask(|done| store.create("g", made, 1, done)).wait() {
            Ok(()) => made += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(error, StoreError::TooManyLedgers);
    assert!(made > 100, "{made}");
    for ledger in 0..made {
        append(&store, ledger, 0, 1);
    }
    delete(&store, 0);
    create(&store, 0);
    drop(store);
    let store = open(&directory, FileOptions { segment_bytes: 64 * 1024, ..small() });
    (made..2 * made).for_each(|ledger| create(&store, ledger));
    drop(store);
    let error = FileStorage::open(directory.clone(), small()).unwrap_err();
    assert!(matches!(error, OpenError::Options(_)), "{error}");
    let store = open(&directory, FileOptions { segment_bytes: 64 * 1024, ..small() });
    (1..made).for_each(|ledger| holds(&store, ledger, 1));
}

/// In a segment there is to be room for the deletions of all ledgers.
#[test]
fn a_store_of_more_ledgers_than_smaller_segments_may_have_is_not_opened_with_these() {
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
