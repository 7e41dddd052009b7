//! An operator's slips with the directory of an open store.
// Windows refuses to move a directory that has open files.
#![cfg(unix)]

use std::fs;
use std::path::Path;
use std::time::Duration;

use folio_log::storage::layer::{Directory, Hold, RealDirectory};
use folio_log::storage::{OpenError, StoreError};
use folio_log::{Log, LogError, LogStore, wait};

use crate::children::with_forked_child;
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

/// Acts like `rm data/wal-*`.
fn remove_store_files(data: &Path) {
    for file in fs::read_dir(data).unwrap().map(Result::unwrap).filter(|file| file.file_name() != "LOCK") {
        fs::remove_file(file.path()).unwrap();
    }
}

#[track_caller]
fn assert_removed<T: std::fmt::Debug>(result: Result<T, LogError>) {
    match result {
        Err(LogError::Store(StoreError::Failed(cause))) if cause.contains("removed while it was open") => {}
        other => panic!("expected a failure for removed files, but got {other:?}"),
    }
}

#[test]
fn store_whose_files_were_removed_does_not_start_again_without_its_vote() {
    let directory = tempfile::tempdir().unwrap();
    wait(Log::open(&directory).unwrap().set_value("vote")).unwrap();
    remove_store_files(directory.path());

    for _ in 0..2 {
        let error = LogStore::open(&directory).unwrap_err();
        assert!(matches!(error, LogError::Open(OpenError::FilesMissing { .. })), "{error}");
        assert!(error.to_string().starts_with(directory.path().to_str().unwrap()), "{error}");
    }

    fs::remove_file(directory.path().join("LOCK")).unwrap();
    assert!(LogStore::open(&directory).unwrap().recovery().is_new);
}

#[test]
fn close_fails_if_the_files_were_removed_or_replaced() {
    let removals: [fn(&Path); 3] = [
        |data| fs::remove_dir_all(data).unwrap(),
        remove_store_files,
        |data| {
            fs::copy(data.join("wal-head"), data.join("copy")).unwrap();
            fs::rename(data.join("copy"), data.join("wal-head")).unwrap();
        },
    ];
    for remove in removals {
        let directory = tempfile::tempdir().unwrap();
        let log = Log::open(&directory).unwrap();
        fill(&log, 1, 0..3);

        remove(directory.path());
        assert_removed(wait(log.store().close()));
    }
}

#[test]
fn changes_fail_once_the_directory_is_removed() {
    let directory = tempfile::tempdir().unwrap();
    let log = Log::open(&directory).unwrap();
    fill(&log, 1, 0..3);
    fs::remove_dir_all(&directory).unwrap();

    // The store checks its files at most ten times a second.
    std::thread::sleep(Duration::from_millis(100));
    assert_removed(log.blocking_append("entry"));
    assert_removed(wait(log.set_value("vote")));
    assert_removed(wait(log.store().close()));
}

#[test]
fn close_unlocks_although_a_child_process_has_the_files() {
    let directory = tempfile::tempdir().unwrap();
    for read_only in [false, true] {
        let store = LogStore::builder().read_only(read_only).open(&directory).unwrap();
        with_forked_child(|| {
            wait(store.close()).unwrap();
            LogStore::open(&directory).unwrap();
        });
    }
}

#[cfg(target_os = "linux")]
#[test]
fn directory_that_cannot_be_made_durable_is_refused_each_time() {
    crate::children::with_unreadable_directory(|parent| {
        let data = parent.join("node/data");
        for _ in 0..2 {
            let message = LogStore::open(&data).unwrap_err().to_string();
            assert!(
                message.contains(&format!("could not sync the directory {}:", parent.display())),
                "{message}"
            );
            assert!(!parent.join("node").exists());
        }

        fs::create_dir(parent.join("data")).unwrap();
        assert!(LogStore::open(parent.join("data")).unwrap().recovery().is_new);
    });
}
