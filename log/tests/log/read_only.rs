//! Opening a store without changing or creating it.

use folio_log::storage::layer::{Directory, Op, SimDirectory};
use folio_log::storage::{OpenError, Seed, StoreError};
use folio_log::{Log, LogError, LogStore, WriteBatch, wait};

use crate::support::{contents, copy_of, damage_of, fill, flip, open, payload, payloads, small};

/// Returns the counts of the operations that need a writable disk.
pub(crate) fn changes(directory: &SimDirectory) -> [u64; 5] {
    [Op::Write, Op::Sync, Op::SyncDirectory, Op::Preallocate, Op::Remove].map(|op| directory.count(op))
}

fn is_missing(opened: &Result<LogStore, LogError>) -> bool {
    matches!(opened, Err(LogError::Open(OpenError::NotFound { .. })))
}

#[test]
fn reader_of_an_interrupted_store_changes_nothing() {
    let original = SimDirectory::new();
    let log = open(small(), &original);
    fill(&log, 1, 0..1_500);
    wait(log.truncate_front(1_400)).unwrap();
    fill(&log.without_sync(), 1, 1_500..1_510);

    let directory = copy_of(&original);
    flip(&directory, &payload(1, 1_509));
    directory.remove("LOCK").unwrap();
    let files = directory.list().unwrap();
    let before = changes(&directory);

    let log = open(small().read_only(true), &directory);
    assert!(log.store().recovery().cut.is_some());
    assert_eq!(contents(&log), payloads(1, 1_400..1_509));
    for result in [
        log.blocking_append("entry").map(drop),
        wait(log.truncate_front(0)),
        wait(wait(WriteBatch::new().delete(&log).commit_when_ready())),
        wait(log.store().salvage()).map(drop),
    ] {
        assert!(matches!(result, Err(LogError::Store(StoreError::ReadOnly))), "{result:?}");
    }
    wait(log.flush()).unwrap();

    // A writer would have compacted the store by then.
    std::thread::sleep(std::time::Duration::from_millis(1_200));
    wait(log.store().close()).unwrap();
    assert_eq!((changes(&directory), directory.list().unwrap()), (before, files));
}

#[test]
fn reader_finds_damage() {
    let directory = SimDirectory::new();
    fill(&open(small(), &directory), 1, 0..10);
    flip(&directory, &payload(1, 4));

    let store = small().read_only(true).open_in(directory).unwrap();
    assert_eq!(damage_of(wait(store.log("log"))).index(), Some(4));
}

#[test]
fn readers_share_a_store_with_each_other_but_not_with_a_writer() {
    let directory = tempfile::tempdir().unwrap();
    let open_reader = || LogStore::builder().read_only(true).open(&directory);
    let is_locked = |opened| matches!(opened, Err(LogError::Open(OpenError::Locked { .. })));

    let writer = Log::open(&directory).unwrap();
    assert!(is_locked(open_reader()));
    drop(writer);

    let readers = [open_reader().unwrap(), open_reader().unwrap()];
    assert!(is_locked(LogStore::open(&directory)));
    drop(readers);

    // A copy can lack the lock file.
    if cfg!(unix) {
        std::fs::remove_file(directory.path().join("LOCK")).unwrap();
        let _reader = open_reader().unwrap();
        assert!(is_locked(LogStore::open(&directory)));
    }
    LogStore::open(&directory).unwrap();
}

#[test]
fn missing_store_is_not_created_on_request() {
    for options in [LogStore::builder().create_if_missing(false), LogStore::builder().read_only(true)] {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("data");
        let message = options.clone().open(&path).unwrap_err().to_string();
        assert_eq!(message, format!("there is no store in {}", path.display()));
        assert!(is_missing(&options.clone().open(&root)));
        assert_eq!(std::fs::read_dir(&root).unwrap().count(), 0);

        assert!(LogStore::open(&path).unwrap().recovery().is_new);
        assert!(!options.open(&path).unwrap().recovery().is_new);
    }
}

#[test]
fn store_is_missing_and_then_new_until_its_creation_has_finished() {
    let mut missing = 0;
    for number in 0.. {
        let directory = SimDirectory::new();
        directory.power_off_after(number);
        if small().open_in(directory.clone()).is_ok() {
            break;
        }
        directory.crash(&mut Seed::new(number));

        let exists = !is_missing(&small().create_if_missing(false).open_in(directory.clone()));
        assert_eq!(small().open_in(directory).unwrap().recovery().is_new, !exists, "{number}");
        missing += u32::from(!exists);
    }
    assert!(missing > 10, "{missing}");
}
