//! Opening the wrong directory, an unfinished store, or the store of an earlier release.

use std::fs;

use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::storage::{FileOptions, FileStorage, LogStorage, OpenError, Seed, StoreError, ask};
use folio_log::{LogError, LogStore, WriteBatch, wait};
use folio_test_support::quick_or_long;

use crate::read_only::changes;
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
        bytes[8] = 5;
        let checksum = crc32fast::hash(&bytes[..64]);
        bytes[64..68].copy_from_slice(&checksum.to_le_bytes());
    });

    let opened = small().open_in(directory);
    assert!(matches!(opened, Err(LogError::Open(OpenError::Format { found: 5, supported: 4, .. }))));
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
fn first_start_that_is_killed_twice_leaves_a_new_store() {
    for number in 0.. {
        let directory = SimDirectory::new();
        let mut has_finished = false;
        for operations in [number, number / 2] {
            directory.power_off_after(operations);
            has_finished |= small().open_in(directory.clone()).is_ok();
            directory.kill();
        }

        fill(&open(small(), &directory), 1, 0..1);
        if has_finished {
            break;
        }
    }
}

#[test]
fn store_of_an_earlier_release_is_missed_once_it_has_been_opened() {
    for format in OLD_FIXTURES.into_iter().chain(["4"]) {
        let directory = fixture(format);
        directory.put("LOCK", Vec::new());
        directory.set_room(Some(directory.used()));
        drop(open(small(), &directory));
        directory.crash(&mut Seed::new(0));

        for file in directory.list().unwrap().iter().filter(|file| *file != "LOCK") {
            directory.remove(file).unwrap();
        }
        assert!(matches!(small().open_in(directory), Err(LogError::Open(OpenError::FilesMissing { .. }))));
    }
}

#[test]
fn failed_sync_of_the_directory_is_named() {
    let directory = SimDirectory::new();
    directory.fail(Op::SyncDirectory, 0, std::io::ErrorKind::Other);

    let message = small().open_in(directory).unwrap_err().to_string();
    assert!(message.contains("could not sync the directory"), "{message}");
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

/// The stores of earlier formats. In the last, records of the newest segment have moved entries.
const OLD_FIXTURES: [&str; 3] = ["2", "3", "3-moved"];

/// Returns the path of a store in `format`, as [`write_fixture`] left it.
fn fixture_path(format: &str) -> String {
    format!("{}/tests/log/format-{format}", env!("CARGO_MANIFEST_DIR"))
}

fn fixture(format: &str) -> SimDirectory {
    let directory = SimDirectory::new();
    for file in fs::read_dir(fixture_path(format)).unwrap().map(Result::unwrap) {
        directory.put(file.file_name().to_str().unwrap(), fs::read(file.path()).unwrap());
    }
    directory
}

#[test]
fn stores_in_formats_2_to_4_open_whole() {
    for format in OLD_FIXTURES.into_iter().chain(["4"]) {
        check_fixture(fixture(format));
    }
}

#[test]
fn store_in_format_2_or_3_opens_whole_wherever_its_first_commit_is_interrupted() {
    for (format, is_disk_full) in
        OLD_FIXTURES.into_iter().flat_map(|format| [(format, false), (format, true)])
    {
        for number in 0.. {
            let directory = fixture(format);
            if is_disk_full {
                // The fixtures lack the two files that their releases reserve.
                directory.put("wal-00000091", vec![0; 12 << 10]);
                directory.put("wal-00000092", vec![0; 12 << 10]);
                directory.set_room(Some(directory.used()));
            }

            directory.power_off_after(number / quick_or_long(1, 4));
            let voted = small()
                .open_in(directory.clone())
                .and_then(|store| wait(wait(store.log("log"))?.set_value("vote 2")));
            directory.crash(&mut Seed::new(number));
            assert!(!matches!(voted, Err(LogError::Store(StoreError::Full))));

            directory.set_room(None);
            check_fixture(directory);
            if voted.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn reader_leaves_stores_in_earlier_formats_as_they_are() {
    for format in OLD_FIXTURES {
        let directory = fixture(format);
        let log = open(small().read_only(true), &directory);
        assert_eq!(contents(&log), [payloads(1, 9..195), payloads(2, 195..198)].concat());

        let backup = SimDirectory::new();
        wait(log.store().backup_in(backup.clone())).unwrap();
        check_fixture(backup);

        drop(log);
        assert_eq!(changes(&directory), [0; 5]);
    }
}

#[test]
fn stores_in_formats_2_and_3_are_compacted() {
    for format in ["2", "3"] {
        let directory = fixture(format);
        let log = open(small().cache_bytes(0), &directory);
        wait(log.truncate_front(100)).unwrap();

        directory.set_room(Some(directory.used() + 50_000));
        let filler = wait(log.store().log("filler")).unwrap();
        while filler.blocking_append([0; 1_000]).is_ok() {}

        assert!(directory.bytes("wal-00000003") != fixture(format).bytes("wal-00000003"));
        drop((log, filler));
        assert_eq!(
            contents(&open(small(), &directory)),
            [payloads(1, 100..195), payloads(2, 195..198)].concat()
        );
    }
}

#[test]
fn torn_write_in_formats_2_to_4_is_a_cut() {
    for format in ["2", "3", "4"] {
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
    let options = small().segment_bytes(32 << 10);
    let store = options.clone().open_in(directory.clone()).unwrap();
    let [log, empty, deleted] = ["log", "empty", "deleted"].map(|name| wait(store.log(name)).unwrap());
    wait(empty.truncate_front(500)).unwrap();
    wait(log.set_value("vote 1")).unwrap();

    // The close packs these entries into a segment of their own.
    for index in 0..100 {
        fill(&log, 1, index..index + 1);
        deleted.blocking_append([1; 3_000]).unwrap();
    }
    wait(deleted.truncate_front(100)).unwrap();
    wait(store.close()).unwrap();

    let store = options.open_in(directory.clone()).unwrap();
    let [log, deleted] = ["log", "deleted"].map(|name| wait(store.log(name)).unwrap());
    fill(&log, 1, 100..190);
    fill(&log.without_sync(), 1, 190..200);

    let mut batch = WriteBatch::new();
    batch.truncate_back(&log, 195).append_all(&log, payloads(2, 195..198)).set_value(&log, "vote 2");
    batch.truncate_front(&log, 9).delete(&deleted).without_sync().blocking_commit().unwrap();

    // The store is still open. Its free files are left out.
    let path = fixture_path("4");
    fs::create_dir(&path).unwrap();
    for file in directory.list().unwrap() {
        let bytes = directory.bytes(&file);
        if bytes.iter().any(|&byte| byte != 0) {
            fs::write(format!("{path}/{file}"), bytes).unwrap();
        }
    }
}
