//! An operator's slips with the directory of an open store.
// Windows refuses to move a directory that has open files.
#![cfg(unix)]

use std::fs;

use folio_log::storage::OpenError;
use folio_log::storage::layer::{Directory, Hold, RealDirectory};
use folio_log::{Log, LogError, LogStore, wait};

use crate::support::{contents, fill, payloads, small};

#[test]
fn store_stays_in_the_directory_that_it_opened() {
    let root = tempfile::tempdir().unwrap();
    let [data, old, backup] = ["data", "old", "backup"].map(|name| root.path().join(name));
    let open = |path| wait(small().cache_bytes(0).open(path).unwrap().log("log")).unwrap();
    fill(&open(&backup), 1, 0..300);

    let log = open(&data);
    fill(&log, 2, 0..300);
    fs::rename(&data, &old).unwrap();
    fs::rename(&backup, &data).unwrap();

    // This creates, reuses and removes files.
    for start in (300..5_300).step_by(100) {
        log.blocking_append_all(payloads(2, start..start + 100)).unwrap();
    }
    wait(log.truncate_front(4_000)).unwrap();
    assert_eq!(contents(&log), payloads(2, 4_000..5_300));
    drop(log);

    assert_eq!(contents(&open(&old)), payloads(2, 4_000..5_300));
    assert_eq!(contents(&open(&data)), payloads(1, 0..300));
}

#[test]
fn handle_follows_its_path_again_once_the_store_is_closed() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    fs::create_dir(&data).unwrap();
    let directory = RealDirectory::new(&data);
    let open = || wait(small().open_in(directory.clone()).unwrap().log("log")).unwrap();
    fill(&open(), 1, 0..3);

    fs::rename(&data, root.path().join("old")).unwrap();
    fs::create_dir(&data).unwrap();
    assert_eq!(open().indexes(), 0..0);
}

#[test]
fn store_stays_locked_without_its_lock_file() {
    let directory = tempfile::tempdir().unwrap();
    let log = Log::open(&directory).unwrap();
    fs::remove_file(directory.path().join("LOCK")).unwrap();

    assert!(matches!(LogStore::open(&directory), Err(LogError::Open(OpenError::Locked { .. }))));
    let reader = RealDirectory::new(directory.path()).lock("LOCK", Hold::Shared);
    assert_eq!(reader.unwrap_err().kind(), std::io::ErrorKind::WouldBlock);

    drop(log);
    Log::open(&directory).unwrap();
}

#[test]
fn lock_file_excludes_earlier_releases_in_both_directions() {
    let directory = tempfile::tempdir().unwrap();
    let log = Log::open(&directory).unwrap();
    let lock_file = fs::File::open(directory.path().join("LOCK")).unwrap();
    assert!(lock_file.try_lock().is_err());

    drop(log);
    lock_file.lock().unwrap();
    assert!(matches!(LogStore::open(&directory), Err(LogError::Open(OpenError::Locked { .. }))));
}
