//! Opening the wrong directory, a damaged store, or the store of an earlier release.

use std::fs;

use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{Append, FileOptions, FileStorage, LogStorage, OpenError, StoreError};
use folio_log::{LedgerFactory, Log, LogError, LogStore, ask, wait};

use crate::support::{contents, fill, open, payload, payloads, small};

fn open_file_store(directory: &SimDirectory) -> FileStorage<SimDirectory> {
    let options = FileOptions { segment_bytes: 128 << 10, ..FileOptions::default() };
    FileStorage::open(directory.clone(), options).unwrap().0
}

#[test]
fn file_store_of_another_program_is_refused() {
    let directory = SimDirectory::new();
    wait(ask(|done| open_file_store(&directory).create("log", 2, 1, done))).unwrap();
    assert!(matches!(small().open_in(directory), Err(LogError::NotALogStore { .. })));
}

#[test]
fn unusable_directories_and_options_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let message = |opened: Result<LogStore, LogError>| opened.unwrap_err().to_string();
    assert!(message(LogStore::open("")).contains("must not be empty"));
    assert!(message(LogStore::builder().segment_bytes(5).open(directory.path())).contains("segment_bytes"));

    fs::write(directory.path().join("notes.txt"), "mine").unwrap();
    assert!(message(LogStore::open(directory.path())).contains("notes.txt"));

    let directory = SimDirectory::new();
    let _log = open(small(), &directory);
    assert!(matches!(small().open_in(directory), Err(LogError::Open(OpenError::Locked { .. }))));
}

#[test]
fn newer_format_and_missing_chunk_are_refused() {
    let directory = SimDirectory::new();
    fill(&open(small(), &directory), 1, 0..30);

    let store = open_file_store(&directory);
    let second_chunk = wait(ask(|done| store.list("log", done))).unwrap()[1].ledger;
    wait(ask(|done| store.delete(second_chunk, 1, done))).unwrap();
    wait(ask(|done| store.create("newer", 100, 1, done))).unwrap();
    let append = Append { ledger: 100, epoch: 1, first: 0, entries: vec![vec![2; 9].into()] };
    wait(ask(|done| store.append(append, done))).unwrap();
    drop(store);

    let store = small().open_in(directory).unwrap();
    let message = |name| wait(store.log(name)).unwrap_err().to_string();
    assert!(message("log").contains("entries are missing"));
    assert!(message("newer").contains("format"));
    fill(&wait(store.log("intact")).unwrap(), 1, 0..1);

    wait(store.delete("log")).unwrap();
    assert_eq!(wait(store.names()).unwrap(), ["intact", "newer"]);
    fill(&wait(store.log("log")).unwrap(), 2, 0..1);
}

#[test]
fn damaged_entry_is_reported_and_never_returned() {
    for (index, is_in_newest_segment) in [(3, false), (298, true)] {
        let directory = SimDirectory::new();
        fill(&open(small(), &directory), 1, 0..300);

        let entry = payload(1, index);
        for file in directory.list().unwrap() {
            let mut bytes = directory.bytes(&file);
            if let Some(offset) = bytes.windows(entry.len()).position(|window| window == entry.as_bytes()) {
                bytes[offset] ^= 1;
                directory.put(&file, bytes);
            }
        }

        let store = small().open_in(directory);
        assert_eq!(store.is_err(), is_in_newest_segment);
        let read = store.and_then(|store| wait(wait(store.log("log")).unwrap().read(..)));
        assert!(matches!(read, Err(LogError::Store(StoreError::Damaged(_)))), "{read:?}");
    }
}

/// The only file of a store in format 1, as [`write_fixture`] left it.
const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/log/format-1.segment");

#[test]
fn store_in_format_1_opens_whole() {
    let directory = SimDirectory::new();
    directory.put("segment-00000000", fs::read(FIXTURE).unwrap());
    let store = LogStore::builder().open_in(directory).unwrap();
    assert_eq!(wait(store.names()).unwrap(), ["empty", "log"]);
    assert_eq!(wait(store.log("empty")).unwrap().indexes(), 500..500);

    let log = wait(store.log("log")).unwrap();
    assert_eq!((log.indexes(), log.value()), (9..28, "vote 2".into()));
    fill(&log, 3, 28..29);
    assert_eq!(contents(&log), [payloads(1, 9..25), payloads(2, 25..28), payloads(3, 28..29)].concat());
}

#[test]
#[ignore = "writes a fixture; never run it again for a released format"]
fn write_fixture() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    wait(wait(store.log("empty")).unwrap().truncate_front(500)).unwrap();

    let log = wait(store.log("log")).unwrap();
    wait(log.set_value("vote 1")).unwrap();
    fill(&log, 1, 0..30);
    wait(log.truncate_back(25)).unwrap();
    wait(log.set_value("vote 2")).unwrap();
    fill(&log, 2, 25..28);
    wait(log.truncate_front(9)).unwrap();

    // The store is still open, so the file has no shutdown marker.
    fs::File::create_new(FIXTURE).unwrap();
    fs::write(FIXTURE, directory.bytes("segment-00000000")).unwrap();
}
