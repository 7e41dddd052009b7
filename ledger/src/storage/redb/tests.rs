//! Tests of the metadata store's formats and transactions, and of a full, failing or read-only disk.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::ops::Bound;

use folio_sync::atomic::{AtomicBool, AtomicU64};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use tempfile::TempDir;

use super::*;
use crate::storage::conformance::ask;
use crate::storage::layer::{Op, SimDirectory};
use crate::{LedgerFactory, repair, repair_with_values, wait};

/// A simulated disk with limited capacity. It can also report that it is full on sync.
#[derive(Clone, Debug)]
struct Disk {
    capacity: Arc<AtomicU64>,
    fails_sync: Arc<AtomicBool>,
}

#[derive(Debug)]
struct SmallFile {
    file: FileBackend,
    disk: Disk,
}

impl StorageBackend for SmallFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        if self.disk.fails_sync.load(Ordering::Relaxed) {
            return Err(io::Error::from(ErrorKind::StorageFull).into());
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset + data.len() as u64 > self.disk.capacity.load(Ordering::Relaxed) {
            return Err(io::Error::from(ErrorKind::StorageFull).into());
        }
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

fn open(path: &Path, disk: &Disk) -> RedbMetadata {
    let options = RedbOptions { cache_bytes: 0, ..RedbOptions::default() };
    let (path, disk) = (path.to_owned(), disk.clone());
    let file = move || -> io::Result<File> {
        OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)
    };
    let open = move || {
        open_database_with("small", 0, |builder| {
            let file = FileBackend::new(file().unwrap());
            builder.create_with_backend(SmallFile { file, disk: disk.clone() })
        })
    };
    RedbMetadata::start("small".into(), &SimDirectory::new(), &options, Box::new(open)).unwrap()
}

/// The directory entry of a new file is synced before any commit can complete.
fn open_at(path: &Path) -> Result<(GuardedDatabase, bool), OpenError> {
    open_database(&DatabaseFile::new(&RealDirectory::new(path.parent().unwrap()), path)?, 0)
}

#[test]
fn the_name_of_the_file_is_synced_before_it_is_used() {
    let (_temp_dir, path) = temp_path();
    let directory = SimDirectory::new();
    let (observed, file) = (directory.clone(), path.clone());
    let open = move || {
        assert_eq!(observed.count(Op::SyncDirectory), 0, "the file must be created before the sync");
        open_at(&file)
    };
    let start =
        || RedbMetadata::start("name".into(), &directory, &RedbOptions::default(), Box::new(open.clone()));
    drop(start().unwrap());
    assert_eq!(directory.count(Op::SyncDirectory), 1);
    let broken = SimDirectory::new();
    broken.fail(Op::SyncDirectory, 0, ErrorKind::Other);
    let open = Box::new(move || open_at(&path));
    let started = RedbMetadata::start("name".into(), &broken, &RedbOptions::default(), open);
    assert!(matches!(started, Err(OpenError::Io { .. })));
}

const BYTES: usize = 60_000;

fn put(store: &RedbMetadata, n: u64) -> Result<u64, StoreError> {
    let value = Some(vec![b'v'; BYTES].into());
    let change = Change { key: format!("{n:06}"), expected: Expected::Absent, value };
    ask(|done| store.commit(vec![change], done)).wait().map(|versions| versions[0].unwrap())
}

/// Reads and checks every value, and returns the number of values.
fn count(store: &RedbMetadata) -> u64 {
    let keys = ask(|done| store.list("", done)).wait().unwrap();
    for (key, version) in &keys {
        let stored = ask(|done| store.get(key, done)).wait().unwrap().unwrap();
        assert_eq!((stored.version, stored.value.len()), (*version, BYTES));
    }
    keys.len() as u64
}

/// Returns a temporary directory, which is deleted on drop, and an unused path in it.
fn temp_path() -> (TempDir, PathBuf) {
    let temp_dir = TempDir::new().unwrap();
    let path = temp_dir.path().join("test.redb");
    (temp_dir, path)
}

/// A wrapping store that forwards only the required methods.
struct Wrapper(Arc<RedbMetadata>);

impl MetadataStore for Wrapper {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        self.0.get(key, done);
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.0.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        self.0.commit(changes, done);
    }
}

fn open_shared(path: &Path) -> Arc<RedbMetadata> {
    Arc::new(RedbMetadata::open(path, &RedbOptions::default()).unwrap())
}

fn set(key: &str, expected: Expected) -> Change {
    Change { key: key.into(), expected, value: Some("value".into()) }
}

fn format_of(store: &RedbMetadata) -> u64 {
    let read = store.shared.get_or_reopen().unwrap().0.begin_read().unwrap();
    read.open_table(STORE_TABLE).unwrap().get(FORMAT_KEY).unwrap().unwrap().value()
}

#[test]
fn format_is_raised_only_by_a_successful_commit_that_asks_for_it() {
    let (_temp_dir, path) = temp_path();
    for (changes, succeeds, format) in [
        (vec![set("other", Expected::Any)], true, 2),
        (vec![set("setting", Expected::Version(7)), Change::raise_format()], false, 2),
        (vec![set("setting", Expected::Absent), Change::raise_format()], true, 3),
        (vec![set("other", Expected::Any)], true, 3),
    ] {
        let store = Wrapper(open_shared(&path));
        assert_eq!(ask(|done| store.commit(changes, done)).wait().is_ok(), succeeds);
        assert_eq!(format_of(&store.0), format);

        drop(store);
        assert_eq!(format_of(&open_shared(&path)), format);
    }

    let report = RedbMetadata::check(&path).unwrap();
    assert_eq!((report.values, report.damages), (2, vec![]));
}

#[test]
fn repair_raises_the_format_of_a_copy_with_application_values() {
    let temp_dir = TempDir::new().unwrap();
    let path = |name: &str| temp_dir.path().join(name);
    let format = |name: &str| format_of(&open_shared(&path(name).join(METADATA_FILE)));
    let factory = LedgerFactory::builder().open(path("source")).unwrap();
    drop(wait(factory.ledger("orders")).unwrap());
    wait(factory.close()).unwrap();

    repair(path("source"), path("plain"), drop).unwrap();
    assert_eq!(format("plain"), 2);

    repair_with_values(path("source"), path("added"), drop, |_, values| {
        values.insert("setting".to_owned(), Some("value".into()));
    })
    .unwrap();
    assert_eq!(format("added"), 3);

    repair(path("added"), path("copied"), drop).unwrap();
    assert_eq!(format("copied"), 3);
}

/// Returns the number of transactions that `commit` takes to add `key` to the file at `path`, which is 1 or 2.
#[cfg(unix)]
fn count_transactions(
    path: &Path,
    key: &str,
    commit: impl FnOnce(Vec<Change>, Done<Vec<Option<u64>>>),
) -> u8 {
    // Each transaction flips the bit of redb's header that selects the current commit.
    let current_slot = || std::fs::read(path).unwrap()[9] & 1;

    let before = current_slot();
    ask(|done| commit(vec![set(key, Expected::Absent)], done)).wait().unwrap();
    if current_slot() == before { 2 } else { 1 }
}

#[test]
#[cfg(unix)]
fn only_an_expendable_key_skips_the_second_transaction() {
    let (temp_dir, path) = temp_path();
    let store = open_shared(&path);
    assert_eq!(count_transactions(&path, "a", |changes, done| store.commit(changes, done)), 2);
    assert_eq!(count_transactions(&path, "b", |changes, done| store.commit_expendable(changes, done)), 1);

    let wrapper = Wrapper(store);
    assert_eq!(count_transactions(&path, "c", |changes, done| wrapper.commit_expendable(changes, done)), 2);

    // A factory wraps its store too, and forwards the method.
    let directory = temp_dir.path().join("store");
    let factory = LedgerFactory::builder().open(&directory).unwrap();
    let commit = |changes, done| factory.parts().metadata.commit_expendable(changes, done);
    assert_eq!(count_transactions(&directory.join(METADATA_FILE), "d", commit), 1);
    wait(factory.close()).unwrap();
}

#[test]
fn a_full_disk_refuses_commits_until_there_is_room() {
    let (_temp_dir, path) = temp_path();
    let disk =
        Disk { capacity: Arc::new(AtomicU64::new(2 << 20)), fails_sync: Arc::new(AtomicBool::new(false)) };
    let store = Arc::new(open(&path, &disk));
    let is_done = Arc::new(AtomicBool::new(false));
    let reader = {
        let (store, is_done) = (Arc::clone(&store), Arc::clone(&is_done));
        thread::spawn(move || {
            while !is_done.load(Ordering::Relaxed) {
                count(&store);
            }
        })
    };
    let (mut next, mut last) = (0, 0);
    // Each round fills the disk and then sets this capacity. The first round adds no space.
    for capacity in [2 << 20, 8 << 20, u64::MAX] {
        let before = next;
        let rejection = loop {
            match put(&store, next) {
                Ok(version) => {
                    assert!(version > last);
                    (next, last) = (next + 1, version);
                }
                Err(error) => break error,
            }
        };
        assert_eq!(rejection, StoreError::Full);
        assert!(next > before || capacity == 8 << 20, "commits should resume once there is space");
        assert_eq!(count(&store), next, "exactly the successful commits should be readable");
        disk.capacity.store(capacity, Ordering::Relaxed);
    }
    assert!(put(&store, next).unwrap() > last);
    is_done.store(true, Ordering::Relaxed);
    reader.join().expect("reads should succeed on a full disk");
    drop(store);
    assert_eq!(RedbMetadata::check(&path).unwrap().values, next + 1);
}

/// A read would also reopen the file, so none comes between the commits.
#[test]
fn commits_resume_after_a_full_disk_without_a_read() {
    let (_temp_dir, path) = temp_path();
    let disk =
        Disk { capacity: Arc::new(AtomicU64::new(2 << 20)), fails_sync: Arc::new(AtomicBool::new(false)) };
    let store = open(&path, &disk);
    let (refused, error) = (0..100).find_map(|n| Some((n, put(&store, n).err()?))).unwrap();
    assert_eq!(error, StoreError::Full);

    disk.capacity.store(u64::MAX, Ordering::Relaxed);
    put(&store, refused).unwrap();
    assert_eq!(count(&store), refused + 1);
}

#[test]
fn failed_sync_permanently_fails_commits_but_not_reads() {
    let (_temp_dir, path) = temp_path();
    let disk =
        Disk { capacity: Arc::new(AtomicU64::new(u64::MAX)), fails_sync: Arc::new(AtomicBool::new(false)) };
    let store = open(&path, &disk);
    (0..10).for_each(|n| assert!(put(&store, n).is_ok()));
    disk.fails_sync.store(true, Ordering::Relaxed);
    let failed = put(&store, 10).unwrap_err();
    assert!(matches!(failed, StoreError::Failed(_)), "{failed}");
    disk.fails_sync.store(false, Ordering::Relaxed);
    assert_eq!(put(&store, 11), Err(failed));
    assert!((10..12).contains(&count(&store)));
}

/// Covers a file without write permission or on a read-only file system.
#[test]
fn read_only_file_can_be_inspected_only_without_a_writer() {
    let (_temp_dir, path) = temp_path();
    let open = || RedbMetadata::open(&path, &RedbOptions::default());
    let store = open().unwrap();
    let change = Change { key: "k".into(), expected: Expected::Absent, value: Some("v".into()) };
    ask(|done| store.commit(vec![change], done)).wait().unwrap();
    let open_overlay = || {
        open_database_with("file", 0, |builder| {
            builder.create_with_backend(OverlayBackend::new(
                File::open(&path).map_err(redb::StorageError::from)?,
                true,
            )?)
        })
    };
    assert!(matches!(open_overlay(), Err(OpenError::Locked { .. })));
    drop(store);
    let (mut database, _) = open_overlay().unwrap();
    let report = inspect(&mut database, "file", |_, _| ());
    assert_eq!((report.values, report.damages), (1, vec![]));
    open_overlay().unwrap();
    assert!(matches!(open(), Err(OpenError::Locked { .. })));
}

/// redb writes its magic number last and refuses to open a file without it.
#[test]
fn partly_initialized_file_is_recreated() {
    let (_temp_dir, path) = temp_path();
    let open_file =
        || OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path).unwrap();
    let disk =
        Disk { capacity: Arc::new(AtomicU64::new(u64::MAX)), fails_sync: Arc::new(AtomicBool::new(true)) };
    let file = SmallFile { file: FileBackend::new(open_file()), disk };
    Builder::new().create_with_backend(file).unwrap_err();
    assert!(open_file().metadata().unwrap().len() > 0);
    let report = RedbMetadata::check(&path).unwrap();
    assert_eq!(
        (report.values, report.damages),
        (0, vec![file_damage(&base_name(&path), EMPTY_FILE_MESSAGE)])
    );
    let store = RedbMetadata::open(&path, &RedbOptions::default()).unwrap();
    let change = Change { key: "k".into(), expected: Expected::Absent, value: Some("v".into()) };
    ask(|done| store.commit(vec![change], done)).wait().unwrap();
    drop(store);
    // A file that holds data but has no magic number is reported as damaged and left unchanged.
    folio_log::unstable::platform::write_all_at(&open_file(), &[0; 16], 0).unwrap();
    let damaged = std::fs::read(&path).unwrap();
    let rejection = RedbMetadata::open(&path, &RedbOptions::default()).unwrap_err();
    assert!(matches!(rejection, OpenError::Damaged(_)), "{rejection}");
    assert!(std::fs::read(&path).unwrap() == damaged);
}

#[cfg(unix)]
#[test]
fn reopening_after_a_failure_follows_a_moved_directory() {
    let temp = TempDir::new().unwrap();
    let [data, old] = ["data", "old"].map(|name| temp.path().join(name));
    std::fs::create_dir(&data).unwrap();
    let store = RedbMetadata::open(data.join(METADATA_FILE), &RedbOptions::default()).unwrap();

    std::fs::rename(&data, &old).unwrap();
    std::fs::create_dir(&data).unwrap();
    store.shared.close_failed(0);
    let change = Change { key: "key".into(), expected: Expected::Any, value: Some("value".into()) };
    ask(|done| store.commit(vec![change], done)).wait().unwrap();
    drop(store);

    assert_eq!(std::fs::read_dir(&data).unwrap().count(), 0);
    assert_eq!(RedbMetadata::check(old.join(METADATA_FILE)).unwrap().values, 1);
}
