//! Opening the wrong directory, an unfinished store, or the store of an earlier release.

use std::fs;

use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::storage::{FileOptions, FileStorage, LogStorage, OpenError, Seed, ask};
use folio_log::{LogError, LogStore, WriteBatch, wait};

use crate::support::{contents, edit, fill, flip, locate, open, payload, payloads, small};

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
        bytes[8] = 4;
        let checksum = crc32fast::hash(&bytes[..64]);
        bytes[64..68].copy_from_slice(&checksum.to_le_bytes());
    });

    let opened = small().open_in(directory);
    assert!(matches!(opened, Err(LogError::Open(OpenError::Format { found: 4, supported: 3, .. }))));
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

#[test]
fn logs_that_took_turns_are_verified_with_large_reads() {
    let directory = SimDirectory::new();
    let store = LogStore::builder().open_in(directory.clone()).unwrap();
    let logs: Vec<_> = (0..200).map(|n| wait(store.log(&n.to_string())).unwrap()).collect();
    for turn in 0..300 {
        let mut batch = WriteBatch::new();
        for (term, log) in (0..).zip(&logs) {
            batch.append_all(log, [payload(term, turn)]);
        }
        batch.blocking_commit().unwrap();
    }
    drop((logs, store));
    flip(&directory, &payload(107, 100));

    let reads = directory.count(Op::Read);
    let store = LogStore::builder().open_in(directory.clone()).unwrap();
    assert!(directory.count(Op::Read) - reads < 400, "{}", directory.count(Op::Read) - reads);

    let [damage] = &store.recovery().damages[..] else { panic!("{:?}", store.recovery()) };
    assert_eq!((damage.log(), damage.index()), (Some("107"), Some(100)));
}

/// Returns the path of a store in `format`, as [`write_fixture`] left it.
fn fixture_path(format: u32) -> String {
    format!("{}/tests/log/format-{format}", env!("CARGO_MANIFEST_DIR"))
}

fn fixture(format: u32) -> SimDirectory {
    let directory = SimDirectory::new();
    for file in fs::read_dir(fixture_path(format)).unwrap().map(Result::unwrap) {
        directory.put(file.file_name().to_str().unwrap(), fs::read(file.path()).unwrap());
    }
    directory
}

#[test]
fn stores_in_formats_2_and_3_open_whole() {
    for format in [2, 3] {
        check_fixture(fixture(format));
    }
}

#[test]
fn store_in_format_2_opens_whole_wherever_its_first_commit_is_interrupted() {
    for number in 0.. {
        let directory = fixture(2);
        directory.power_off_after(number / 4);
        let voted = small()
            .open_in(directory.clone())
            .and_then(|store| wait(wait(store.log("empty"))?.set_value("vote 3")));
        directory.crash(&mut Seed::new(number));

        let store = check_fixture(directory);
        if voted.is_ok() {
            assert_eq!(wait(store.log("empty")).unwrap().value(), "vote 3");
            break;
        }
    }
}

#[test]
fn torn_write_in_formats_2_and_3_is_a_cut() {
    for format in [2, 3] {
        let directory = fixture(format);
        let (file, offset) = locate(&directory, "vote 2");
        let end = (offset + "vote 2".len()).next_multiple_of(8);

        // A record starts with the salt from its segment's header.
        edit(&directory, &file, |bytes| bytes.copy_within(16..24, end));
        assert_eq!(check_fixture(directory).recovery().cut.as_ref().unwrap().offset, end as u64);
    }
}

fn check_fixture(directory: SimDirectory) -> LogStore {
    let store = LogStore::builder().open_in(directory).unwrap();
    assert_eq!(wait(store.names()).unwrap(), ["empty", "log"]);
    assert_eq!(wait(store.log("empty")).unwrap().indexes(), 500..500);

    let log = wait(store.log("log")).unwrap();
    assert_eq!((log.indexes(), log.value()), (9..198, "vote 2".into()));
    fill(&log, 3, 198..199);
    assert_eq!(contents(&log), [payloads(1, 9..195), payloads(2, 195..198), payloads(3, 198..199)].concat());
    store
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
    let path = fixture_path(3);
    fs::create_dir(&path).unwrap();
    for file in directory.list().unwrap() {
        let bytes = directory.bytes(&file);
        if bytes.iter().any(|&byte| byte != 0) {
            fs::write(format!("{path}/{file}"), bytes).unwrap();
        }
    }
}
