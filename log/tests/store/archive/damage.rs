//! Damaged and missing files of the archive.

use folio_log::storage::layer::{Directory, SimDirectory};
use folio_log::storage::{FileStorage, OpenError, StoreError};

use super::fixture::{ENTRIES, archived_store, flip, offset_of};
use super::{Store, files, messages, with_segments};
use crate::support::{inspect_log, read};

fn copy_of(directory: &SimDirectory) -> SimDirectory {
    let copy = SimDirectory::new();
    for name in files(directory, "") {
        copy.put(&name, directory.bytes(&name));
    }
    copy
}

#[test]
fn missing_file_fails_the_open_and_nothing_is_removed() {
    let intact = archived_store();
    let mut cases = vec![files(&intact, "segment-")];
    for prefix in ["manifest-", "table-", "sorted-"] {
        cases.push(vec![files(&intact, prefix).remove(0)]);
    }

    for missing in cases {
        let directory = copy_of(&intact);
        missing.iter().try_for_each(|name| directory.remove(name)).unwrap();
        let before = files(&directory, "");

        let opened = FileStorage::open(directory.clone(), with_segments(128));
        assert!(matches!(opened, Err(OpenError::Damaged(_))), "{missing:?}: {opened:?}");
        assert!(!inspect_log(directory.clone()).unwrap().is_sound());
        assert_eq!(files(&directory, ""), before);
    }
}

#[test]
fn flipped_bit_is_reported_and_never_hides_a_ledger() {
    let intact = archived_store();
    for name in ["manifest-", "table-", "sorted-"].into_iter().flat_map(|prefix| files(&intact, prefix)) {
        for eighth in [2, 5, 8] {
            let directory = copy_of(&intact);
            flip(&directory, &name, |bytes| bytes.len() * eighth / 8 - 9);
            assert!(!inspect_log(directory.clone()).unwrap().is_sound(), "{name}");

            let log = match FileStorage::open_stepped(directory, with_segments(128)) {
                Err(OpenError::Damaged(_)) => continue,
                opened => opened.unwrap().0,
            };
            for ledger in 1..60 {
                match read(&log, ledger, 0) {
                    Ok(entries) => assert!(messages(ledger, 0..ENTRIES).entries.starts_with(&entries)),
                    Err(error) => assert!(matches!(error, StoreError::Damaged(_)), "{name}: {error}"),
                }
            }
        }
    }
}

#[test]
fn segment_with_a_damaged_record_is_archived_in_place() {
    let mut store = Store::new(with_segments(128));
    store.interleave(0..20, 50);
    flip(&store.directory, "segment-00000000", offset_of("<7:3>"));
    store.restart();
    store.settle();
    assert!(!files(&store.directory, "sorted-").is_empty(), "the following segment must be sorted");

    store.restart();
    assert!(matches!(read(&store.log, 7, 3), Err(StoreError::Damaged(_))));
    assert_eq!(read(&store.log, 7, 4), Ok(messages(7, 4..50).entries));
    store.assert_messages(8, 50);
}

#[test]
fn large_segment_is_sorted_run_by_run_unless_a_record_is_damaged() {
    const LEDGERS: i64 = 100;
    const LENGTH: i64 = 230;

    for is_damaged in [false, true] {
        let mut store = Store::new(with_segments(5 << 10));
        store.interleave(0..LEDGERS, LENGTH);
        if is_damaged {
            flip(&store.directory, "segment-00000000", offset_of("<7:3>"));
        }
        store.restart();
        store.settle();

        let sorted = files(&store.directory, "sorted-");
        let sorted_bytes: usize = sorted.iter().map(|name| store.directory.bytes(name).len()).sum();
        assert_eq!(sorted_bytes > 3 << 20, !is_damaged, "{sorted_bytes} bytes are sorted");

        store.restart();
        assert_eq!(matches!(read(&store.log, 7, 3), Err(StoreError::Damaged(_))), is_damaged);
        assert_eq!(read(&store.log, 7, 4), Ok(messages(7, 4..LENGTH).entries));
        for ledger in (0..LEDGERS).filter(|&ledger| ledger != 7) {
            store.assert_messages(ledger, LENGTH);
        }
    }
}

#[test]
fn truncated_sorted_segment_is_damage() {
    let directory = archived_store();
    let name = &files(&directory, "sorted-")[0];
    directory.put(name, directory.bytes(name)[..10_000].to_vec());

    let store = Store::open(directory, with_segments(128));
    assert!(matches!(read(&store.log, 7, 0), Err(StoreError::Damaged(_))));
}
