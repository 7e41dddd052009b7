//! Opening stores in write-ahead log format 1.

use std::ops::Range;

use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{Append, FileOptions, FileStorage, LogStorage, Seed, ask};
use folio_log::{LogStore, wait};

use crate::support::{contents, damage_of, fill, flip, payload, payloads, small};

/// The only file of a store that the first release with format 1 had open.
const FIXTURE: &[u8] = include_bytes!("format-1.segment");
const FIXTURE_FILE: &str = "segment-00000000";

fn fixture() -> SimDirectory {
    let directory = SimDirectory::new();
    directory.put(FIXTURE_FILE, FIXTURE.into());
    directory
}

fn check_fixture(store: &LogStore) {
    assert_eq!(wait(store.log("empty")).unwrap().indexes(), 500..500);

    let log = wait(store.log("log")).unwrap();
    assert_eq!((log.indexes(), log.value()), (9..28, "vote 2".into()));
    fill(&log, 3, 28..29);
    assert_eq!(contents(&log), [payloads(1, 9..25), payloads(2, 25..28), payloads(3, 28..29)].concat());
}

/// Adds a chunk of the log `name` to a store in format 1. Its ledger ID is also the term of its entries.
fn add_chunk(directory: &SimDirectory, name: &str, ledger: i64, indexes: Range<u64>) {
    let options = FileOptions { segment_bytes: 32 << 10, ..FileOptions::default() };
    let (store, _) = FileStorage::open(directory.clone(), options).unwrap();
    wait(ask(|done| store.create(name, ledger, 1, done))).unwrap();

    let header = [&[1][..], &indexes.start.to_be_bytes()].concat();
    let entries = payloads(ledger.cast_unsigned(), indexes).into_iter().map(String::into_bytes);
    for (first, entry) in (0..).zip([header].into_iter().chain(entries)) {
        wait(ask(|done| store.append(Append { ledger, epoch: 1, first, entries: vec![entry.into()] }, done)))
            .unwrap();
    }
}

#[test]
fn store_in_format_1_opens_whole_wherever_its_migration_is_interrupted() {
    for number in 0.. {
        let directory = fixture();
        directory.power_off_after(number / 3);
        let has_finished = small().open_in(directory.clone()).is_ok();
        if number % 3 == 0 {
            directory.kill();
        } else {
            directory.crash(&mut Seed::new(number));
        }

        let store = small().open_in(directory.clone()).unwrap();
        assert_eq!(wait(store.names()).unwrap(), ["empty", "log"]);
        check_fixture(&store);
        assert!(directory.bytes(FIXTURE_FILE).is_empty());
        if has_finished {
            break;
        }
    }
}

#[test]
fn store_that_is_moved_into_a_killed_migration_is_not_removed() {
    let other = SimDirectory::new();
    let store = small().open_in(other.clone()).unwrap();
    fill(&wait(store.log("other")).unwrap(), 1, 0..3);
    wait(store.close()).unwrap();
    let files: Vec<_> = other.list().unwrap().into_iter().filter(|file| file.starts_with("wal-")).collect();

    let mut refusals = 0;
    for number in 0.. {
        let directory = fixture();
        directory.power_off_after(number);
        let _interrupted = small().open_in(directory.clone());
        directory.kill();
        if directory.list().unwrap().iter().any(|file| file == "wal-migrated") {
            break;
        }

        for file in &files {
            directory.put(file, other.bytes(file));
        }
        assert!(small().open_in(directory.clone()).is_err(), "{number}");
        assert!(files.iter().all(|file| directory.bytes(file) == other.bytes(file)), "{number}");
        refusals += 1;
    }
    assert!(refusals > 10);
}

#[test]
fn cut_of_the_old_store_is_reported_wherever_its_migration_is_interrupted() {
    let torn_fixture = || {
        let directory = fixture();
        let mut bytes = FIXTURE.to_vec();
        let last = bytes.iter().rposition(|&byte| byte != 0).unwrap();
        bytes[last] ^= 1;
        directory.put(FIXTURE_FILE, bytes);
        directory
    };
    let (_, expected) = FileStorage::open(torn_fixture(), FileOptions::default()).unwrap();
    assert_eq!(expected.cut.as_ref().unwrap().file, FIXTURE_FILE);

    for number in 0.. {
        let directory = torn_fixture();
        directory.power_off_after(number / 2);
        if let Ok(store) = small().open_in(directory.clone()) {
            assert_eq!(store.recovery().cut, expected.cut);
            break;
        }
        if number % 2 == 0 {
            directory.kill();
        } else {
            directory.crash(&mut Seed::new(number));
        }

        assert_eq!(small().open_in(directory.clone()).unwrap().recovery().cut, expected.cut, "{number}");
        assert_eq!(small().open_in(directory).unwrap().recovery().cut, None, "{number}");
    }
}

#[test]
fn migration_without_space_changes_nothing() {
    let directory = fixture();
    directory.set_room(Some(directory.used() + 20_000));
    let message = small().open_in(directory.clone()).unwrap_err().to_string();
    assert!(message.contains("needs free space"), "{message}");
    assert_eq!(directory.list().unwrap(), ["LOCK", FIXTURE_FILE]);
    assert!(directory.bytes(FIXTURE_FILE) == FIXTURE);

    directory.set_room(None);
    check_fixture(&LogStore::builder().open_in(directory).unwrap());
}

#[test]
fn old_files_that_are_copied_into_a_migrated_store_are_not_removed() {
    let directory = fixture();
    drop(small().open_in(directory.clone()).unwrap());
    directory.put(FIXTURE_FILE, FIXTURE.into());

    assert!(small().open_in(directory.clone()).unwrap_err().to_string().contains("two stores"));
    assert!(directory.bytes(FIXTURE_FILE) == FIXTURE);
}

#[test]
fn damage_stays_confined_to_its_entry_or_its_log() {
    let directory = fixture();
    add_chunk(&directory, "long", 100, 0..600);
    add_chunk(&directory, "gap", 102, 0..5);
    add_chunk(&directory, "gap", 104, 8..9);
    flip(&directory, &payload(100, 40));

    assert_eq!(small().open_in(directory.clone()).unwrap().recovery().damages.len(), 2);

    let store = small().verified_bytes(0).open_in(directory).unwrap();
    check_fixture(&store);
    assert_eq!(damage_of(wait(store.log("gap"))).log(), Some("gap"));

    let long = wait(store.log("long")).unwrap();
    assert_eq!(damage_of(wait(long.read(..))).index(), Some(40));
    assert!(wait(long.read(41..)).unwrap().into_iter().map(|entry| entry.payload).eq(payloads(100, 41..600)));

    let report = wait(store.salvage()).unwrap();
    assert!(report.logs.into_iter().map(|log| log.indexes).eq([0..5, 0..40]));
}

#[test]
fn damaged_store_retains_its_old_files_until_it_is_salvaged() {
    let directory = fixture();
    flip(&directory, &payload(1, 20));
    let damaged = directory.bytes(FIXTURE_FILE);

    let store = small().open_in(directory.clone()).unwrap();
    assert_eq!(damage_of(wait(store.log("log"))).log(), Some("log"));
    assert!(directory.bytes(FIXTURE_FILE) == damaged);
    assert!(wait(store.salvage()).unwrap().may_lack_logs);
    drop(store);

    let log = wait(small().open_in(directory.clone()).unwrap().log("log")).unwrap();
    assert_eq!((contents(&log), log.value()), (payloads(1, 9..20), "vote 2".into()));
    assert!(directory.bytes(FIXTURE_FILE).is_empty());
}

#[test]
fn store_in_format_1_exists_but_is_not_migrated_by_a_reader() {
    let directory = fixture();
    let message = small().read_only(true).open_in(directory.clone()).unwrap_err().to_string();
    assert!(message.contains("it has format 1"), "{message}");
    assert_eq!(directory.list().unwrap(), [FIXTURE_FILE]);

    let store = small().create_if_missing(false).open_in(directory).unwrap();
    assert!(!store.recovery().is_new);
    check_fixture(&store);
}
