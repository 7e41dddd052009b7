//! Opening a store in files: one at a time, in a folder of its own, with options that make sense.

use crate::support::{append, batch, create, holds, open, read_only, small};
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Directory, RealDirectory, SimDirectory};
use folio_ledger::storage::{
    Durability, FileOptions, FileStorage, LogStorage, METADATA_FILE, OpenError, RedbMetadata, RedbOptions,
    StoreError,
};
use folio_test_support::TempDir;

#[test]
fn a_directory_has_one_store_at_a_time_and_readers_only_without_one() {
    let temp = TempDir::new("lock");
    let directory = RealDirectory::new(temp.path());
    let refused = |options| FileStorage::open(directory.clone(), options).unwrap_err();
    assert!(matches!(refused(read_only()), OpenError::NotFound { .. }));
    let store = open(&directory, small());
    create(&store, 1);
    append(&store, 1, 0, 3);
    assert!(matches!(refused(small()), OpenError::Locked { .. }));
    assert!(matches!(refused(read_only()), OpenError::Locked { .. }));
    drop(store);
    let files = directory.list().unwrap();
    let readers = [(); 2].map(|()| open(&directory, read_only()));
    assert!(matches!(refused(small()), OpenError::Locked { .. }));
    for reader in &readers {
        holds(reader, 1, 3);
        let asked = [
            ask(|done| reader.create("g", 2, 1, done)).wait(),
            ask(|done| reader.append(batch(1, 1, 3, 1), done)).wait().map(|_| ()),
            ask(|done| reader.delete(1, 1, done)).wait(),
            ask(|done| reader.recover(1, 2, done)).wait().map(|_| ()),
        ];
        assert!(asked.into_iter().all(|answer| answer == Err(StoreError::ReadOnly)));
    }
    assert_eq!(directory.list().unwrap(), files, "it changed nothing");
}

/// Who copies a store may leave out its lock, which is empty.
#[test]
fn a_copy_without_the_lock_is_read() {
    let (directory, copy) = (SimDirectory::new(), SimDirectory::new());
    let store = open(&directory, small());
    create(&store, 1);
    append(&store, 1, 0, 3);
    drop(store);
    for name in directory.list().unwrap().into_iter().filter(|name| name.starts_with("segment-")) {
        copy.put(&name, directory.bytes(&name));
    }
    let files = copy.list().unwrap();
    holds(&open(&copy, read_only()), 1, 3);
    assert_eq!(copy.list().unwrap(), files);
    holds(&open(&copy, small()), 1, 3);
}

/// Each refusal says what it is about, so that who reads it knows what to do.
#[test]
fn refusals_name_the_folder() {
    let temp = TempDir::new("refused");
    let path = temp.path().display().to_string();
    let refused = |name: &str, options| {
        let error = FileStorage::open(RealDirectory::new(temp.path().join(name)), options).unwrap_err();
        let text = error.to_string();
        assert!(text.contains(&format!("{path}/{name}")), "{text}");
        text
    };
    assert!(refused("none", small()).contains("check that the directory exists"));
    refused("none", read_only());
    std::fs::create_dir(temp.path().join("other")).unwrap();
    refused("other", read_only());
    // Metadata that were there first, by a name of their own.
    let metadata = temp.path().join("other").join("values.redb");
    let held = RedbMetadata::open(&metadata, &RedbOptions::default()).unwrap();
    let text = refused("other", small());
    assert!(text.contains("values.redb") && text.contains(METADATA_FILE), "{text}");
    let text = RedbMetadata::open(&metadata, &RedbOptions::default()).unwrap_err().to_string();
    assert!(text.starts_with(&format!("{} is open elsewhere", metadata.display())), "{text}");
    drop(held);
    std::fs::rename(&metadata, metadata.with_file_name(METADATA_FILE)).unwrap();
    let held = open(&RealDirectory::new(temp.path().join("other")), small());
    assert!(refused("other", small()).contains("is open elsewhere"));
    drop(held);
}

#[test]
fn what_is_not_a_store_is_left_alone() {
    let directory = SimDirectory::new();
    directory.put("letters", vec![1]);
    let refused = |options| FileStorage::open(directory.clone(), options).unwrap_err();
    assert!(matches!(refused(small()), OpenError::NotAStore { file, .. } if file == "letters"));
    assert!(matches!(refused(read_only()), OpenError::NotFound { .. }));
    assert_eq!(directory.bytes("letters"), [1]);
}

#[test]
fn options_that_make_no_sense_are_refused() {
    let refused = |options| {
        let error = FileStorage::open(SimDirectory::new(), options).unwrap_err();
        assert!(matches!(error, OpenError::Options(_)), "{error}");
    };
    refused(FileOptions { durability: Durability::Replicated, ..small() });
    refused(FileOptions { segment_bytes: 4096, ..small() });
    refused(FileOptions { segment_bytes: 40_001, ..small() });
    refused(FileOptions { max_queued: 0, ..small() });
    refused(FileOptions { max_open_files: 3, ..small() });
}

#[test]
fn folder_with_only_system_or_hidden_files_counts_as_empty() {
    let temp = TempDir::new("almost-empty");
    std::fs::create_dir(temp.path().join("lost+found")).unwrap();
    std::fs::write(temp.path().join(".gitkeep"), "").unwrap();
    let (_, report) = FileStorage::open(RealDirectory::new(temp.path()), small()).unwrap();
    assert_eq!(report.ledgers, 0);
    assert!(temp.path().join(".gitkeep").exists());
}
