//! An archived log beside the metadata of its managed ledgers.

use std::path::Path;

use folio_ledger::storage::layer::RealDirectory;
use folio_ledger::storage::{FileStorage, METADATA_FILE};
use folio_ledger::{LedgerFactory, LedgerOpenError, Mismatch, repair, wait};

use super::{files, with_segments};

fn open(path: &Path) -> LedgerFactory {
    LedgerFactory::builder().files(with_segments(32)).open(path).unwrap()
}

/// Writes one entry to each managed ledger, each time in a new factory, which reserves 1,000 ledger IDs.
fn write(path: &Path, names: &[&str]) {
    for name in names {
        let factory = open(path);
        let ledger = wait(factory.ledger(name)).unwrap();
        wait(ledger.append_future("entry".into())).unwrap();
        wait(factory.close()).unwrap();
    }
}

fn archive_all(path: &Path) {
    FileStorage::open_stepped(RealDirectory::new(path), with_segments(32)).unwrap().1.archive_all().unwrap();
}

#[test]
fn older_metadata_is_detected_although_the_ledger_that_it_lacks_is_evicted() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    write(path, &["a", "b", "c", "d", "e", "f"]);
    let older = std::fs::read(path.join(METADATA_FILE)).unwrap();
    write(path, &["unknown"]);

    archive_all(path);
    std::fs::write(path.join(METADATA_FILE), older).unwrap();
    let error = wait(open(path).ledger("a")).unwrap_err();
    assert!(matches!(error, LedgerOpenError::Mismatch(Mismatch::OlderMetadata { .. })), "{error}");
}

#[test]
fn repair_without_the_tables_takes_deletions_from_the_metadata() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    write(path, &["deleted", "a", "b", "c", "d", "e"]);
    archive_all(path);

    let factory = open(path);
    let deleted = wait(factory.ledger("deleted")).unwrap();
    wait(deleted.delete()).unwrap();
    wait(factory.close()).unwrap();

    // This reuses the segment that has the record of the deletion.
    archive_all(path);
    archive_all(path);
    for name in files(&RealDirectory::new(path), "table-") {
        std::fs::remove_file(path.join(name)).unwrap();
    }

    let copy = tempfile::tempdir().unwrap();
    assert_eq!(repair(path, copy.path(), drop).unwrap().entries, 5);
    assert_eq!(wait(open(copy.path()).names("")).unwrap(), ["a", "b", "c", "d", "e"]);
}
