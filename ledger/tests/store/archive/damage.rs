//! Damaged and missing files of the archive, and their repair.

use std::collections::BTreeMap;

use bytes::Bytes;
use folio_ledger::storage::layer::{Directory, RealDirectory, SimDirectory};
use folio_ledger::storage::{Append, FileStorage, OpenError, StoreError, inspect_log};

use super::{Store, files, messages, with_segments};
use crate::support::{open, read};

const ENTRIES: i64 = 40;

/// Returns a closed store with the ledgers 1 to 59, of which the first are evicted. Ledger 0 is deleted.
fn archived_store() -> SimDirectory {
    let mut store = Store::new(with_segments(128));
    for first in [0, 20, 40] {
        store.interleave(first..first + 20, ENTRIES);
        store.settle();
        if first == 0 {
            store.call(|log, done| log.delete(0, 1, done)).unwrap();
        }
    }

    store.stepper.finish();
    store.directory.kill();
    store.directory
}

fn copy_of(directory: &SimDirectory) -> SimDirectory {
    let copy = SimDirectory::new();
    for name in files(directory, "") {
        copy.put(&name, directory.bytes(&name));
    }
    copy
}

fn flip(directory: &SimDirectory, name: &str, offset: impl FnOnce(&[u8]) -> usize) {
    let mut bytes = directory.bytes(name);
    let offset = offset(&bytes);
    bytes[offset] ^= 1;
    directory.put(name, bytes);
}

fn offset_of(label: &'static str) -> impl FnOnce(&[u8]) -> usize {
    move |bytes| bytes.windows(label.len()).position(|window| window == label.as_bytes()).unwrap()
}

/// Repairs a store that has no metadata. Returns the entries of each group in the copy.
fn repair(directory: &SimDirectory) -> BTreeMap<String, Vec<Bytes>> {
    let source = tempfile::tempdir().unwrap();
    for name in files(directory, "") {
        std::fs::write(source.path().join(&name), directory.bytes(&name)).unwrap();
    }
    let copy = tempfile::tempdir().unwrap();
    folio_ledger::repair(source.path(), copy.path(), drop).unwrap();

    let copy = RealDirectory::new(copy.path());
    let ledgers = inspect_log(copy.clone()).unwrap().ledgers;
    let log = open(&copy, with_segments(128));
    ledgers.into_iter().map(|ledger| (ledger.group, read(&log, ledger.info.ledger, 0).unwrap())).collect()
}

fn all_entries() -> BTreeMap<String, Vec<Bytes>> {
    (1..60).map(|ledger| (format!("topic-{ledger}"), messages(ledger, 0..ENTRIES).entries)).collect()
}

#[test]
fn missing_file_fails_the_open_and_nothing_is_removed() {
    let intact = archived_store();
    let mut cases = vec![files(&intact, "segment-")];
    for prefix in ["manifest-", "table-", "sorted-"] {
        cases.push(vec![files(&intact, prefix).remove(0)]);
    }

    for missing in cases {
        let directory = copy_of(&intact);
        missing.iter().try_for_each(|name| directory.remove(name)).unwrap();
        let before = files(&directory, "");

        let opened = FileStorage::open(directory.clone(), with_segments(128));
        assert!(matches!(opened, Err(OpenError::Damaged(_))), "{missing:?}: {opened:?}");
        assert!(!inspect_log(directory.clone()).unwrap().is_sound());
        assert_eq!(files(&directory, ""), before);
    }
}

#[test]
fn flipped_bit_is_reported_and_never_hides_a_ledger() {
    let intact = archived_store();
    for name in ["manifest-", "table-", "sorted-"].into_iter().flat_map(|prefix| files(&intact, prefix)) {
        for eighth in [2, 5, 8] {
            let directory = copy_of(&intact);
            flip(&directory, &name, |bytes| bytes.len() * eighth / 8 - 9);
            assert!(!inspect_log(directory.clone()).unwrap().is_sound(), "{name}");

            let log = match FileStorage::open_stepped(directory, with_segments(128)) {
                Err(OpenError::Damaged(_)) => continue,
                opened => opened.unwrap().0,
            };
            for ledger in 1..60 {
                match read(&log, ledger, 0) {
                    Ok(entries) => assert!(messages(ledger, 0..ENTRIES).entries.starts_with(&entries)),
                    Err(error) => assert!(matches!(error, StoreError::Damaged(_)), "{name}: {error}"),
                }
            }
        }
    }
}

#[test]
fn segment_with_a_damaged_record_is_archived_in_place() {
    let mut store = Store::new(with_segments(128));
    store.interleave(0..20, 50);
    flip(&store.directory, "segment-00000000", offset_of("<7:3>"));
    store.restart();
    store.settle();
    assert!(!files(&store.directory, "sorted-").is_empty(), "the following segment must be sorted");

    store.restart();
    assert!(matches!(read(&store.log, 7, 3), Err(StoreError::Damaged(_))));
    assert_eq!(read(&store.log, 7, 4), Ok(messages(7, 4..50).entries));
    store.assert_messages(8, 50);
}

#[test]
fn large_segment_is_sorted_run_by_run_unless_a_record_is_damaged() {
    const LEDGERS: i64 = 100;
    const LENGTH: i64 = 230;

    for is_damaged in [false, true] {
        let mut store = Store::new(with_segments(5 << 10));
        store.interleave(0..LEDGERS, LENGTH);
        if is_damaged {
            flip(&store.directory, "segment-00000000", offset_of("<7:3>"));
        }
        store.restart();
        store.settle();

        let sorted = files(&store.directory, "sorted-");
        let sorted_bytes: usize = sorted.iter().map(|name| store.directory.bytes(name).len()).sum();
        assert_eq!(sorted_bytes > 3 << 20, !is_damaged, "{sorted_bytes} bytes are sorted");

        store.restart();
        assert_eq!(matches!(read(&store.log, 7, 3), Err(StoreError::Damaged(_))), is_damaged);
        assert_eq!(read(&store.log, 7, 4), Ok(messages(7, 4..LENGTH).entries));
        for ledger in (0..LEDGERS).filter(|&ledger| ledger != 7) {
            store.assert_messages(ledger, LENGTH);
        }
    }
}

#[test]
fn repair_copies_evicted_ledgers_but_not_deleted_ones() {
    assert!(repair(&archived_store()) == all_entries());
}

#[test]
fn torn_tail_does_not_make_a_repair_revive_deleted_ledgers() {
    let mut store = Store::open(archived_store(), with_segments(128));
    store.stepper.archive_all().unwrap();
    store.stepper.archive_all().unwrap();
    store.call(|log, done| log.create("<torn>", 99, 1, done)).unwrap();

    let has_label = |name: &&String| store.directory.bytes(name).windows(6).any(|window| window == b"<torn>");
    flip(
        &store.directory,
        files(&store.directory, "segment-").iter().find(has_label).unwrap(),
        offset_of("<torn>"),
    );
    assert!(repair(&store.directory) == all_entries());
}

#[test]
fn repair_tells_a_ledger_from_a_deleted_namesake_without_the_rows_of_sorted_segments() {
    let mut store = Store::open(archived_store(), with_segments(128));
    store.stepper.archive_all().unwrap();
    store.call(|log, done| log.create("new", 0, 1, done)).unwrap();
    let entries = vec![Bytes::from("<new>".repeat(1_000)), "kept".into()];
    store.call(|log, done| log.append(Append { ledger: 0, epoch: 1, first: 0, entries }, done)).unwrap();
    store.stepper.archive_all().unwrap();

    // The deleted ledger's entry 0 is then the only one that is intact.
    for name in files(&store.directory, "s") {
        if store.directory.bytes(&name).windows(5).any(|window| window == b"<new>") {
            flip(&store.directory, &name, offset_of("<new>"));
        }
    }
    for name in files(&store.directory, "sorted-") {
        flip(&store.directory, &name, |bytes| bytes.len() - 9);
    }
    assert_eq!(repair(&store.directory)["new"], ["kept"]);
}

#[test]
fn truncated_sorted_segment_is_damage() {
    let directory = archived_store();
    let name = &files(&directory, "sorted-")[0];
    directory.put(name, directory.bytes(name)[..10_000].to_vec());

    let store = Store::open(directory, with_segments(128));
    assert!(matches!(read(&store.log, 7, 0), Err(StoreError::Damaged(_))));
}

#[test]
fn repair_needs_only_the_segments() {
    let directory = archived_store();
    for name in ["manifest-", "table-", "index-"].into_iter().flat_map(|prefix| files(&directory, prefix)) {
        directory.remove(&name).unwrap();
    }

    // Nothing records the deletion any more.
    let mut repaired = repair(&directory);
    repaired.remove("topic-0");
    assert!(repaired == all_entries());
}

#[test]
fn repair_loses_only_the_damaged_record_of_a_sorted_segment() {
    let directory = archived_store();
    flip(&directory, &files(&directory, "sorted-")[0], offset_of("<7:3>"));

    // A record has 20 entries of this size.
    let mut expected = all_entries();
    expected.get_mut("topic-7").unwrap().drain(..20);
    assert!(repair(&directory) == expected);
}
