//! Repairs of an archive with damaged or missing files.

use std::collections::BTreeMap;

use bytes::Bytes;
use folio_ledger::storage::layer::{Directory, RealDirectory, SimDirectory};
use folio_ledger::storage::{Append, inspect_log};

use super::fixture::{ENTRIES, archived_store, flip, offset_of};
use super::{Store, files, messages, with_segments};
use crate::support::{open, read};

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
