//! Tests of a log whose files come from two stores, or from two copies of one, and leave no entry missing.

use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{Append, LogStorage, OpenError};

use crate::support::{create, inspect_log, last, open, small, try_open};

const LEDGER: i64 = 1;

fn new_store(store_id: u64) -> SimDirectory {
    let directory = SimDirectory::new();
    let store = open(&directory, small());
    ask(|done| store.pair(store_id, done)).wait().unwrap();
    create(&store, LEDGER);
    directory
}

/// Opens the store, appends entries of 1,000 times `byte`, and closes it. About 23 of them fill a segment.
fn extend(directory: &SimDirectory, ledger: i64, byte: u8, count: i64) {
    let store = open(directory, small());
    if ledger != LEDGER {
        create(&store, ledger);
    }

    let next = last(&store, ledger) + 1;
    for first in next..next + count {
        let append = Append { ledger, epoch: 1, first, entries: vec![vec![byte; 1_000].into()] };
        ask(|done| store.append(append, done)).wait().unwrap();
    }
}

fn copy_of(original: &SimDirectory) -> SimDirectory {
    let copy = SimDirectory::new();
    for name in original.list().unwrap() {
        copy.put(&name, original.bytes(&name));
    }
    copy
}

/// Returns two copies of a store, which have then received different entries of the same size.
fn diverged_copies() -> [SimDirectory; 2] {
    let original = new_store(1);
    b"ab".map(|byte| {
        let copy = copy_of(&original);
        extend(&copy, LEDGER, byte, 80);
        copy
    })
}

/// Adds the second segment of `from` and its index to `to`, under names that a copy would not overwrite.
fn add_leftover(from: &SimDirectory, to: &SimDirectory) {
    to.put("segment-00000099", from.bytes("segment-00000001"));
    to.put("index-00000099", from.bytes("index-00000001"));
}

#[track_caller]
fn assert_refused(directory: &SimDirectory) {
    let written = directory.bytes_written();
    let error = try_open(directory.clone(), small()).unwrap_err();

    assert!(matches!(error, OpenError::Damaged(_)), "{error}");
    assert!(error.to_string().contains("files of different stores or copies are mixed"), "{error}");
    assert_eq!(directory.bytes_written(), written);
    assert!(!inspect_log(directory.clone()).unwrap().is_sound());
}

#[test]
fn segment_of_another_store_is_refused() {
    let [data, other] = [1, 2].map(new_store);
    extend(&data, LEDGER, b'a', 80);
    extend(&other, LEDGER + 1, b'b', 80);

    add_leftover(&other, &data);
    assert_refused(&data);
}

#[test]
fn entries_that_two_copies_have_appended_are_refused() {
    let [data, other] = diverged_copies();

    add_leftover(&other, &data);
    assert_refused(&data);
}

#[test]
fn segment_that_replaced_one_of_a_diverged_copy_is_refused() {
    let [data, other] = diverged_copies();

    data.put("segment-00000001", other.bytes("segment-00000001"));
    assert_refused(&data);
}

#[test]
fn older_copy_of_a_segment_is_refused() {
    let data = new_store(1);
    extend(&data, LEDGER, b'a', 5);
    let older = data.bytes("segment-00000000");
    extend(&data, LEDGER + 1, b'b', 80);

    data.put("segment-00000000", older);
    assert_refused(&data);
}
