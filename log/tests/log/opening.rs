//! Opening the wrong directory, an unfinished store, or the store of an earlier release.

use std::fs;

use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{FileOptions, FileStorage, LogStorage, OpenError, Seed, ask};
use folio_log::{LogError, LogStore, WriteBatch, wait};

use crate::support::{contents, edit, fill, open, payloads, small};

#[test]
fn file_stores_and_stores_of_logs_refuse_each_other() {
    let options = FileOptions { segment_bytes: 128 << 10, ..FileOptions::default() };
    let ledgers = SimDirectory::new();
    let (store, _) = FileStorage::open(ledgers.clone(), options.clone()).unwrap();
    wait(ask(|done| store.create("log", 2, 1, done))).unwrap();
    drop(store);
    assert!(matches!(small().open_in(ledgers), Err(LogError::NotALogStore { .. })));

    // A release that knows only format 1 opens a store of logs in this way.
    let logs = SimDirectory::new();
    fill(&open(small(), &logs), 1, 0..3);
    assert!(matches!(FileStorage::open(logs, options), Err(OpenError::NotAStore { .. })));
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
fn newer_format_is_refused() {
    let directory = SimDirectory::new();
    fill(&open(small(), &directory), 1, 0..3);
    edit(&directory, "wal-head", |bytes| {
        bytes[8] = 3;
        let checksum = crc32fast::hash(&bytes[..64]);
        bytes[64..68].copy_from_slice(&checksum.to_le_bytes());
    });

    let opened = small().open_in(directory);
    assert!(matches!(opened, Err(LogError::Open(OpenError::Format { found: 3, supported: 2, .. }))));
}

#[test]
fn interrupted_creation_leaves_a_new_store() {
    for number in 0.. {
        let directory = SimDirectory::new();
        directory.power_off_after(number / 4);
        let has_finished = small().open_in(directory.clone()).is_ok();
        directory.crash(&mut Seed::new(number));

        fill(&open(small(), &directory), 1, 0..1);
        if has_finished {
            break;
        }
    }
}

/// A store in format 2, as [`write_fixture`] left it.
const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/log/format-2");

#[test]
fn store_in_format_2_opens_whole() {
    let directory = SimDirectory::new();
    for file in fs::read_dir(FIXTURE).unwrap().map(Result::unwrap) {
        directory.put(file.file_name().to_str().unwrap(), fs::read(file.path()).unwrap());
    }
    let store = LogStore::builder().open_in(directory).unwrap();
    assert_eq!(wait(store.names()).unwrap(), ["empty", "log"]);
    assert_eq!(wait(store.log("empty")).unwrap().indexes(), 500..500);

    let log = wait(store.log("log")).unwrap();
    assert_eq!((log.indexes(), log.value()), (9..198, "vote 2".into()));
    fill(&log, 3, 198..199);
    assert_eq!(contents(&log), [payloads(1, 9..195), payloads(2, 195..198), payloads(3, 198..199)].concat());
}

#[test]
#[ignore = "writes a fixture; never run it again for a released format"]
fn write_fixture() {
    let directory = SimDirectory::new();
    let store = small().open_in(directory.clone()).unwrap();
    let [log, empty, deleted] = ["log", "empty", "deleted"].map(|name| wait(store.log(name)).unwrap());
    wait(empty.truncate_front(500)).unwrap();
    wait(log.set_value("vote 1")).unwrap();
    fill(&deleted, 1, 0..1);
    fill(&log, 1, 0..200);

    let mut batch = WriteBatch::new();
    batch.truncate_back(&log, 195).append_all(&log, payloads(2, 195..198)).set_value(&log, "vote 2");
    batch.truncate_front(&log, 9).delete(&deleted).blocking_commit().unwrap();

    // The store is still open. Its free files are left out.
    fs::create_dir(FIXTURE).unwrap();
    for file in directory.list().unwrap() {
        let bytes = directory.bytes(&file);
        if bytes.iter().any(|&byte| byte != 0) {
            fs::write(format!("{FIXTURE}/{file}"), bytes).unwrap();
        }
    }
}
