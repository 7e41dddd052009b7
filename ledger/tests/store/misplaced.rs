//! Tests of a data directory that is moved or removed, loses files, or has other files copied over it.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use folio_ledger::storage::layer::{Directory, RealDirectory, SimDirectory};
use folio_ledger::storage::{FileOptions, FileStorage, METADATA_FILE, OpenError};
use folio_ledger::{
    LedgerFactory, LedgerOpenError, LedgerOptions, Mismatch, StartError, inspect, repair, wait,
};
use folio_test_support::TempDir;

use crate::support::small;

fn try_open(path: &Path, files: FileOptions) -> Result<LedgerFactory, StartError> {
    let options = LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
    LedgerFactory::builder().threads(1).options(options).files(files).open(path)
}

fn open(path: &Path) -> LedgerFactory {
    try_open(path, small()).unwrap()
}

/// Appends `count` entries of 1,000 times `byte`.
fn append(factory: &LedgerFactory, byte: u8, count: usize) {
    let ledger = wait(factory.ledger("orders")).unwrap();
    for _ in 0..count {
        wait(ledger.append_future(vec![byte; 1_000].into())).unwrap();
    }
    wait(ledger.close()).unwrap();
}

/// Opens the store, appends to it, and closes it.
fn extend(path: &Path, byte: u8, count: usize) {
    let factory = open(path);
    append(&factory, byte, count);
    wait(factory.close()).unwrap();
}

/// Returns the first byte of each entry.
fn try_read(path: &Path) -> Result<Vec<u8>, Box<dyn Error>> {
    let factory = try_open(path, small())?;
    let read = || {
        let ledger = wait(factory.ledger("orders"))?;
        let cursor = wait(ledger.durable_cursor("reader"))?;

        let mut bytes = Vec::new();
        while cursor.backlog() > bytes.len().try_into()? {
            bytes.extend(wait(cursor.next_entries(100))?.iter().map(|entry| entry.payload[0]));
        }
        Ok(bytes)
    };

    let bytes = read();
    wait(factory.close())?;
    bytes
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Bytes> {
    let paths = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.file_name().unwrap().into(), fs::read(&path).unwrap().into())).collect()
}

/// Acts like `cp from/* to/`.
fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for (name, bytes) in files(from).into_iter().filter(|(name, _)| name != Path::new(".inventory")) {
        fs::write(to.join(name), bytes).unwrap();
    }
}

#[cfg(unix)]
#[test]
fn moved_store_is_written_and_backed_up_where_it_is_now() {
    let temp = TempDir::new("moved");
    let [data, old, other, backup] = ["data", "old", "other", "backup"].map(|name| temp.path().join(name));
    extend(&other, b'o', 1);
    let untouched = files(&other);

    let factory = open(&data);
    append(&factory, b'd', 10);
    fs::rename(&data, &old).unwrap();
    fs::rename(&other, &data).unwrap();
    append(&factory, b'd', 90);
    factory.backup(&backup).unwrap();
    wait(factory.close()).unwrap();

    assert!(files(&data) == untouched, "the directory that took the store's place has changed");
    assert_eq!(try_read(&old).unwrap(), [b'd'; 100]);
    assert_eq!(try_read(&backup.join("data")).unwrap(), [b'd'; 100]);
}

#[cfg(unix)]
#[test]
fn open_store_without_its_lock_file_refuses_every_other_user() {
    use folio_ledger::release_rescued;
    use folio_ledger::unstable::StoredBackup;

    let temp = TempDir::new("unlocked");
    let [data, backup, target] = ["data", "backup", "target"].map(|name| temp.path().join(name));
    let factory = open(&data);
    append(&factory, b'd', 1);
    factory.backup(&backup).unwrap();
    fs::remove_file(data.join("LOCK")).unwrap();

    let errors = [
        try_open(&data, small()).unwrap_err().to_string(),
        try_open(&data, crate::support::read_only()).unwrap_err().to_string(),
        inspect(&data).unwrap_err().to_string(),
        repair(&data, &target, drop).unwrap_err().to_string(),
        release_rescued(&data, |_| true).unwrap_err().to_string(),
        StoredBackup::open(&data).unwrap_err().to_string(),
    ];
    for error in errors {
        assert!(error.starts_with(&format!("{} is open elsewhere", data.display())), "{error}");
    }

    let error = StoredBackup::open(&backup).unwrap().restore(&data, &mut drop).unwrap_err().to_string();
    assert!(error.contains("it is not empty"), "{error}");
    let error = factory.backup(data.join("backup")).unwrap_err().to_string();
    assert!(error.contains("it is within the data directory"), "{error}");

    assert!(!target.exists() && !data.join("LOCK").exists() && !data.join("backup").exists());
    append(&factory, b'd', 1);
    wait(factory.close()).unwrap();
    assert_eq!(try_read(&data).unwrap(), [b'd'; 2]);
}

#[derive(Clone, Copy, Debug)]
enum Source {
    Unrelated,
    Older,
    Diverged,
    OlderBackup,
}

/// Creates a store in `data` and a source in `other`, and returns the directory to copy.
fn create_stores(
    source: Source,
    data: &Path,
    other: &Path,
    data_entries: usize,
    other_entries: usize,
) -> PathBuf {
    let mut copied = other.to_owned();
    match source {
        Source::Unrelated => extend(other, b'o', other_entries),
        Source::Older => {
            extend(data, b'o', other_entries);
            copy_files(data, other);
        }
        Source::Diverged => {
            extend(data, b'o', 1);
            copy_files(data, other);
            extend(other, b'o', other_entries - 1);
        }
        Source::OlderBackup => {
            let factory = open(data);
            append(&factory, b'o', other_entries);
            factory.backup(other).unwrap();
            wait(factory.close()).unwrap();
            copied.push("data");
        }
    }

    extend(data, b'd', data_entries);
    copied
}

#[test]
fn files_copied_over_a_store_give_the_copied_state_or_an_error() {
    for source in [Source::Unrelated, Source::Older, Source::Diverged, Source::OlderBackup] {
        let read_after_copy = |data_entries, other_entries| {
            let temp = TempDir::new("mixed");
            let [data, other] = ["data", "other"].map(|name| temp.path().join(name));
            copy_files(&create_stores(source, &data, &other, data_entries, other_entries), &data);
            try_read(&data)
        };

        // The copy replaces every file of a store with one segment, but not of one with several.
        assert_eq!(read_after_copy(2, 3).unwrap(), [b'o'; 3], "{source:?}");
        assert!(read_after_copy(100, 25).is_err(), "{source:?}");
    }
}

/// Removes all files but the lock file.
fn remove_store_files(data: &Path) {
    for name in RealDirectory::new(data).list().unwrap().iter().filter(|name| *name != "LOCK") {
        fs::remove_file(data.join(name)).unwrap();
    }
}

#[test]
fn store_whose_files_were_removed_does_not_start_empty() {
    let temp = TempDir::new("emptied");
    extend(temp.path(), b'd', 1);
    remove_store_files(temp.path());

    let error = try_open(temp.path(), small()).unwrap_err();
    assert!(matches!(error, StartError::Store(OpenError::FilesMissing { .. })), "{error}");
    assert_eq!(files(temp.path()).len(), 1);
}

#[cfg(unix)]
#[test]
fn close_fails_if_the_files_were_removed() {
    for remove in [|data: &Path| fs::remove_dir_all(data).unwrap(), remove_store_files] {
        let temp = TempDir::new("removed");
        let factory = open(temp.path());
        append(&factory, b'd', 1);
        remove(temp.path());

        for _ in 0..2 {
            let error = wait(factory.close()).unwrap_err();
            assert!(error.to_string().contains("removed while it was open"), "{error}");
        }
    }
}

#[cfg(unix)]
#[test]
fn appends_and_acknowledgements_fail_once_the_directory_is_removed() {
    let temp = TempDir::new("removed");
    let factory = open(temp.path());
    let ledger = wait(factory.ledger("orders")).unwrap();
    let cursor = wait(ledger.durable_cursor("reader")).unwrap();
    let position = wait(ledger.append_future("first".into())).unwrap();
    fs::remove_dir_all(temp.path()).unwrap();

    // The stores check their files at most ten times a second.
    std::thread::sleep(std::time::Duration::from_millis(100));
    cursor.delete([position]).unwrap();
    let errors = [
        wait(cursor.flush()).unwrap_err().to_string(),
        wait(ledger.append_future("second".into())).unwrap_err().to_string(),
    ];
    for error in errors {
        assert!(error.contains("removed while it was open"), "{error}");
    }
}

#[cfg(unix)]
#[test]
fn close_unlocks_although_a_child_process_has_the_files() {
    let temp = TempDir::new("forked");
    let factory = open(temp.path());
    append(&factory, b'd', 1);

    crate::children::with_forked_child(|| {
        wait(factory.close()).unwrap();
        assert_eq!(try_read(temp.path()).unwrap(), [b'd']);
    });
}

#[cfg(target_os = "linux")]
#[test]
fn directory_that_cannot_be_made_durable_is_refused_each_time() {
    crate::children::with_unreadable_directory(|parent| {
        for _ in 0..2 {
            let message = try_open(&parent.join("data"), small()).unwrap_err().to_string();
            assert!(
                message.contains(&format!("could not sync the directory {}:", parent.display())),
                "{message}"
            );
        }
    });
}

/// Returns the different sets of files that a first start can leave, the last of which is a whole store.
fn killed_first_starts() -> Vec<BTreeMap<PathBuf, Bytes>> {
    let mut starts = Vec::new();
    for operations in 0.. {
        let disk = SimDirectory::new();
        disk.power_off_after(operations);
        let has_finished = FileStorage::open_stepped(disk.clone(), small()).is_ok();

        let names = disk.list().unwrap();
        starts.push(names.iter().map(|name| (name.into(), disk.bytes(name).into())).collect());
        if has_finished {
            break;
        }
    }
    starts.dedup();

    let temp = TempDir::new("unused");
    wait(open(temp.path()).close()).unwrap();
    starts.push(files(temp.path()));
    starts
}

#[test]
fn copy_that_is_moved_into_a_killed_first_start_opens_whole_or_is_left_alone() {
    let temp = TempDir::new("source");
    let [closed, backup] = ["closed", "backup"].map(|name| temp.path().join(name));
    let factory = open(&closed);
    append(&factory, b'o', 30);
    factory.backup(&backup).unwrap();
    wait(factory.close()).unwrap();

    for source in [closed, backup.join("data")] {
        // The first segment of an older store can have any name, so that the new store's remains.
        for extension in ["00000000", "00000009"] {
            let rename = |name: &Path| name.to_str().unwrap().replace("00000000", extension);
            let mut moved = files(&source);
            moved.remove(Path::new(".inventory"));

            for start in killed_first_starts() {
                let data = TempDir::new("killed");
                for (name, bytes) in &start {
                    fs::write(data.path().join(rename(name)), bytes).unwrap();
                }
                copy_files(&source, data.path());

                if let Ok(read) = try_read(data.path()) {
                    assert_eq!(read, [b'o'; 30]);
                } else {
                    assert_ne!(extension, "00000000");
                    let left = files(data.path());
                    assert!(moved.iter().all(|(name, bytes)| left[name] == bytes), "{:?}", start.keys());
                }
            }
        }
    }
}

#[test]
fn unused_store_does_not_pass_for_the_backup_that_was_moved_into_it() {
    let temp = TempDir::new("nested");
    let [data, source, backup] = ["data", "source", "backup"].map(|name| temp.path().join(name));
    wait(open(&data).close()).unwrap();
    let factory = open(&source);
    append(&factory, b'o', 1);
    factory.backup(&backup).unwrap();

    for file in fs::read_dir(&backup).unwrap().map(Result::unwrap) {
        fs::rename(file.path(), data.join(file.file_name())).unwrap();
    }
    let error = try_open(&data, small()).unwrap_err();
    assert!(matches!(error, StartError::Store(OpenError::Backup { .. })), "{error}");
}

#[test]
fn metadata_of_an_earlier_run_is_refused_although_it_lists_every_entry() {
    let temp = TempDir::new("outdated");
    let [data, repaired] = ["data", "repaired"].map(|name| temp.path().join(name));
    extend(&data, b'd', 3);
    let older = fs::read(data.join(METADATA_FILE)).unwrap();

    // This only creates a cursor.
    try_read(&data).unwrap();
    fs::write(data.join(METADATA_FILE), older).unwrap();

    let mismatch = Mismatch::OlderMetadata { name: "orders".to_owned(), ledger: 1_000 };
    assert_eq!(inspect(&data).unwrap().mismatches, [mismatch.to_string()]);
    assert_eq!(try_read(&data).unwrap_err().downcast_ref(), Some(&LedgerOpenError::Mismatch(mismatch)));

    assert!(!repair(&data, &repaired, drop).unwrap().is_lossless());
    assert_eq!(try_read(&repaired).unwrap(), [b'd'; 3]);
}

// Windows cannot copy a file that is locked.
#[cfg(unix)]
#[test]
fn older_log_that_lacks_the_open_ledger_is_refused() {
    let temp = TempDir::new("older-log");
    let [data, older, repaired] = ["data", "older", "repaired"].map(|name| temp.path().join(name));
    extend(&data, b'o', 3);
    copy_files(&data, &older);

    // The metadata is copied as a crash would leave it.
    let factory = open(&data);
    let ledger = wait(factory.ledger("orders")).unwrap();
    wait(ledger.append_future("lost".into())).unwrap();
    fs::copy(data.join(METADATA_FILE), older.join(METADATA_FILE)).unwrap();

    for _ in 0..2 {
        let mismatch = Mismatch::MissingLedger { name: "orders".to_owned(), ledger: 1_000 };
        assert_eq!(try_read(&older).unwrap_err().downcast_ref(), Some(&LedgerOpenError::Mismatch(mismatch)));
    }

    assert!(!repair(&older, &repaired, drop).unwrap().is_lossless());
    assert_eq!(try_read(&repaired).unwrap(), [b'o'; 3]);
}
