//! Tests of opening a `FileStorage`: locking, foreign directories and invalid options.

use crate::support::{append, assert_entries, batch, create, last, open, read_only, small};
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::{Directory, Op, RealDirectory, SimDirectory};
use folio_log::storage::{Durability, FileOptions, FileStorage, LogStorage, OpenError, StoreError};
use folio_test_support::TempDir;

#[test]
fn directory_allows_one_writer_or_many_readers() {
    let temp = TempDir::new("lock");
    let directory = RealDirectory::new(temp.path());
    let rejected = |options| FileStorage::open(directory.clone(), options).unwrap_err();
    assert!(matches!(rejected(read_only()), OpenError::NotFound { .. }));
    let store = open(&directory, small());
    create(&store, 1);
    append(&store, 1, 0, 3);
    assert!(matches!(rejected(small()), OpenError::Locked { .. }));
    assert!(matches!(rejected(read_only()), OpenError::Locked { .. }));
    drop(store);
    let files = directory.list().unwrap();
    let readers = [(); 2].map(|()| open(&directory, read_only()));
    assert!(matches!(rejected(small()), OpenError::Locked { .. }));
    for reader in &readers {
        assert_entries(reader, 1, 3);
        let pending = [
            ask(|done| reader.create("g", 2, 1, done)).wait(),
            ask(|done| reader.append(batch(1, 1, 3, 1), done)).wait().map(|_| ()),
            ask(|done| reader.delete(1, 1, done)).wait(),
            ask(|done| reader.recover(1, 2, done)).wait().map(|_| ()),
        ];
        assert!(pending.into_iter().all(|answer| answer == Err(StoreError::ReadOnly)));
    }
    assert_eq!(directory.list().unwrap(), files, "a read-only store changed the directory");
}

/// The lock file is empty, so a backup may omit it.
#[test]
fn copy_without_the_lock_file_opens() {
    let (directory, copy) = (SimDirectory::new(), SimDirectory::new());
    let store = open(&directory, small());
    create(&store, 1);
    append(&store, 1, 0, 3);
    drop(store);
    for name in directory.list().unwrap().into_iter().filter(|name| name.starts_with("segment-")) {
        copy.put(&name, directory.bytes(&name));
    }
    let files = copy.list().unwrap();
    assert_entries(&open(&copy, read_only()), 1, 3);
    assert_eq!(copy.list().unwrap(), files);
    assert_entries(&open(&copy, small()), 1, 3);
}

#[test]
fn foreign_directory_is_rejected_and_left_unchanged() {
    let directory = SimDirectory::new();
    directory.put("letters", vec![1]);
    let rejected = |options| FileStorage::open(directory.clone(), options).unwrap_err();
    assert!(matches!(rejected(small()), OpenError::NotAStore { file, .. } if file == "letters"));
    assert!(matches!(rejected(read_only()), OpenError::NotFound { .. }));
    assert_eq!(directory.bytes("letters"), [1]);
}

#[test]
fn invalid_options_are_rejected() {
    let rejected = |options| {
        let error = FileStorage::open(SimDirectory::new(), options).unwrap_err();
        assert!(matches!(error, OpenError::Options(_)), "{error}");
    };
    rejected(FileOptions { durability: Durability::Replicated, ..small() });
    rejected(FileOptions { segment_bytes: 4096, ..small() });
    rejected(FileOptions { segment_bytes: 40_001, ..small() });
    rejected(FileOptions { max_queued: 0, ..small() });
    rejected(FileOptions { max_open_files: 3, ..small() });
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

#[test]
fn reads_of_a_reopening_do_not_depend_on_how_many_ledgers_took_turns() {
    const ENTRIES: i64 = 100_000;

    let options = FileOptions { segment_bytes: 4 << 20, ..FileOptions::default() };
    let reopening_reads = |ledgers: i64| {
        let directory = SimDirectory::new();
        let (store, mut stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
        for ledger in 0..ledgers {
            drop(ask(|done| store.create("g", ledger, 1, done)));
        }
        for turn in 0..ENTRIES {
            drop(ask(|done| store.append(batch(turn % ledgers, 1, turn / ledgers, 1), done)));
            if turn % 1_000 == 999 {
                stepper.step();
            }
        }
        directory.kill();
        drop((store, stepper));

        let before = directory.count(Op::Read);
        let (store, _stepper, _) = FileStorage::open_stepped(directory.clone(), options.clone()).unwrap();
        let reads = directory.count(Op::Read) - before;
        assert_eq!(last(&store, ledgers - 1), ENTRIES / ledgers - 1);
        reads
    };

    let alone = reopening_reads(1);
    let in_turns = reopening_reads(1_000);
    assert!(in_turns <= 2 * alone && in_turns < 100, "{in_turns} reads, against {alone} for one ledger");
}
