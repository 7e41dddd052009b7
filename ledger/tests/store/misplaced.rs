//! Tests of a data directory that is moved, loses its lock file, or has other files copied over it.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use folio_ledger::storage::FileOptions;
use folio_ledger::{LedgerFactory, LedgerOptions, StartError, ask, wait};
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
    wait(ask(|done| ledger.close(done))).unwrap();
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
    use folio_ledger::unstable::StoredBackup;
    use folio_ledger::{inspect, release_rescued, repair};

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
