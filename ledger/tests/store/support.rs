//! Helpers that open a `FileStorage` and call it synchronously.

use bytes::Bytes;
use folio_ledger::storage::conformance::ask;
use folio_ledger::storage::layer::{Directory, SimDirectory};
use folio_ledger::storage::{
    Append, FileOptions, FileStorage, LogStorage, OpenError, OpenReport, ReadLimits, Stepper, StoreError,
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

pub(crate) fn append<D: Directory>(store: &FileStorage<D>, ledger: i64, first: i64, count: i64) {
    ask(|done| store.append(batch(ledger, 1, first, count), done)).wait().unwrap();
}

pub(crate) fn create<D: Directory>(store: &FileStorage<D>, ledger: i64) {
    ask(|done| store.create("g", ledger, 1, done)).wait().unwrap();
}

pub(crate) fn delete<D: Directory>(store: &FileStorage<D>, ledger: i64) {
    ask(|done| store.delete(ledger, 1, done)).wait().unwrap();
}

pub(crate) fn last<D: Directory>(store: &FileStorage<D>, ledger: i64) -> i64 {
    ask(|done| store.last_confirmed(ledger, done)).wait().unwrap()
}

pub(crate) fn read<D: Directory>(
    store: &FileStorage<D>,
    ledger: i64,
    first: i64,
) -> Result<Vec<Bytes>, StoreError> {
    ask(|done| store.read(ledger, first, ALL, done)).wait()
}

#[track_caller]
pub(crate) fn assert_entries<D: Directory>(store: &FileStorage<D>, ledger: i64, count: i64) {
    assert_eq!(last(store, ledger), count - 1);
    let expected: Vec<_> = (0..count).map(|entry| payload(ledger, entry)).collect();
    if count > 0 {
        assert_eq!(read(store, ledger, 0).unwrap(), expected);
    }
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

pub(crate) fn stepped(directory: &SimDirectory) -> (FileStorage<SimDirectory>, Stepper<SimDirectory>) {
    let (store, stepper, _) = FileStorage::open_stepped(directory.clone(), small()).unwrap();
    (store, stepper)
}

/// Returns the number of segment files.
pub(crate) fn segments(directory: &impl Directory) -> usize {
    directory.list().unwrap().iter().filter(|name| name.starts_with("segment-")).count()
}
