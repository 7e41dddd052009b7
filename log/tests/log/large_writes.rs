//! Writes that are larger than a segment, and so get a file of their own.

use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{Seed, StoreError};
use folio_log::{LogError, LogStore, WriteBatch, wait};
use folio_test_support::wait_until;

use crate::support::{contents, damage_of, fill, flip, open, payload, payloads, small};

/// The limit on an entry with the options of [`small`].
const MAX_ENTRY_BYTES: usize = 512 << 10;

fn largest_entry() -> String {
    "e".repeat(MAX_ENTRY_BYTES - 3) + "end"
}

#[test]
fn default_limit_of_an_entry_is_256_mebibytes() {
    let log = open(LogStore::builder(), &SimDirectory::new());
    let refused = log.blocking_append(vec![0; (256 << 20) + 1]);
    assert!(matches!(refused, Err(LogError::TooLarge { max_bytes, .. }) if max_bytes == 256 << 20));

    let entry = vec![1; 9 << 20];
    log.blocking_append(&entry).unwrap();
    assert!(wait(log.read(..)).unwrap()[0].payload == entry);
}

#[test]
fn largest_entry_has_its_own_file_and_survives_a_crash_and_a_backup() {
    let directory = SimDirectory::new();
    let log = open(small().max_queued_bytes(64 << 10), &directory);
    fill(&log, 1, 0..3);

    let mut batch = WriteBatch::new();
    batch.set_value(&log, [7; 8 << 10]).truncate_front(&log, 1).append_all(&log, [largest_entry()]);
    batch.blocking_commit().unwrap();
    fill(&log, 1, 4..100);

    let expected = [payloads(1, 1..3), vec![largest_entry()], payloads(1, 4..100)].concat();
    assert!(contents(&log) == expected);
    let sizes = directory.list().unwrap().into_iter().map(|file| directory.bytes(&file).len());
    let oversized: Vec<_> = sizes.filter(|&size| size > 200 << 10).collect();
    assert_eq!(oversized, [MAX_ENTRY_BYTES + (12 << 10)]);

    let backup = SimDirectory::new();
    wait(log.store().backup_in(backup.clone())).unwrap();
    directory.crash(&mut Seed::new(0));
    for directory in [&directory, &backup] {
        assert!(contents(&open(small(), directory)) == expected);
    }

    flip(&backup, "eend");
    assert_eq!(damage_of(wait(small().open_in(backup).unwrap().log("log"))).index(), Some(3));
}

#[test]
fn interrupted_oversized_write_is_stored_whole_or_not_at_all() {
    for operations in 0.. {
        let directory = SimDirectory::new();
        let log = open(small(), &directory);
        fill(&log, 1, 0..1);

        directory.power_off_after(operations);
        let has_succeeded = log.blocking_append(largest_entry()).is_ok();
        directory.crash(&mut Seed::new(operations));

        let stored = contents(&open(small(), &directory));
        let is_whole = stored == [payload(1, 0), largest_entry()];
        assert!(is_whole || (!has_succeeded && stored == [payload(1, 0)]), "{operations} operations");
        if has_succeeded {
            break;
        }
    }
}

#[test]
fn oversized_write_needs_no_space_for_a_second_copy() {
    let directory = SimDirectory::new();
    directory.set_room(Some(900 << 10));
    let log = open(small(), &directory);
    log.blocking_append(largest_entry()).unwrap();
    fill(&log, 1, 1..200);

    let refused = log.blocking_append(largest_entry());
    assert!(matches!(refused, Err(LogError::Store(StoreError::Full))), "{refused:?}");
    wait(log.truncate_front(1)).unwrap();
    assert_eq!(log.blocking_append(largest_entry()).unwrap(), 200);
}

#[test]
fn space_of_an_oversized_write_returns_although_some_entries_remain() {
    let directory = SimDirectory::new();
    let log = open(small(), &directory);
    log.blocking_append_all(payloads(1, 0..3_000)).unwrap();
    wait(log.truncate_front(2_990)).unwrap();

    wait_until("the store is small", || directory.used() < 100_000);
    assert_eq!(contents(&log), payloads(1, 2_990..3_000));
}
