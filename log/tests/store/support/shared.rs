//! Helpers that open and read a `FileStorage`. The ledger's tests share this file through a symbolic link.

use bytes::Bytes;
use folio_log::storage::conformance::ask;
use folio_log::storage::layer::Directory;
use folio_log::storage::{
    Append, FileOptions, FileStorage, LogStorage, OpenError, OpenReport, ReadLimits, StoreError,
};

pub(crate) const ALL: ReadLimits = ReadLimits { entries: usize::MAX, bytes: usize::MAX };

pub(crate) fn small() -> FileOptions {
    FileOptions { segment_bytes: 32 * 1024, ..FileOptions::default() }
}

pub(crate) fn read_only() -> FileOptions {
    FileOptions { read_only: true, ..small() }
}

pub(crate) fn payload(ledger: i64, entry: i64) -> Bytes {
    let size = usize::try_from((ledger * 13 + entry * 29) % 200).unwrap();
    let mut payload = format!("{ledger}:{entry} ").into_bytes();
    payload.resize(payload.len() + size, b'-');
    payload.into()
}

pub(crate) fn batch(ledger: i64, epoch: u64, first: i64, count: i64) -> Append {
    let entries = (first..first + count).map(|entry| payload(ledger, entry)).collect();
    Append { ledger, epoch, first, entries }
}

pub(crate) fn read<D: Directory>(
    store: &FileStorage<D>,
    ledger: i64,
    first: i64,
) -> Result<Vec<Bytes>, StoreError> {
    ask(|done| store.read(ledger, first, ALL, done)).wait()
}

/// Opens a store whose writes do not depend on how long the test pauses between its requests.
pub(crate) fn try_open<D: Directory>(
    directory: D,
    options: FileOptions,
) -> Result<(FileStorage<D>, OpenReport), OpenError> {
    FileStorage::open_without_idle_markers(directory, options)
}

pub(crate) fn open<D: Directory + Clone>(directory: &D, options: FileOptions) -> FileStorage<D> {
    let (store, report) = try_open(directory.clone(), options).unwrap();
    assert_eq!((&report.cut, &report.damages[..]), (&None, &[][..]), "expected a clean shutdown");
    store
}

/// Returns the names of the files that start with `prefix`.
pub(crate) fn files(directory: &impl Directory, prefix: &str) -> Vec<String> {
    let mut names = directory.list().unwrap();
    names.retain(|name| name.starts_with(prefix));
    names.sort();
    names
}
