//! Helpers of the tests of write-ahead logs.

use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Waker};

use folio_log::storage::layer::{Directory, Mode, SimDirectory, StoreFile};
use folio_log::storage::{Damage, StoreError};
use folio_log::{Log, LogError, LogStore, LogStoreBuilder, wait};

/// Returns options with segments of 32 to 128 KiB.
pub(crate) fn small() -> LogStoreBuilder {
    LogStore::builder().segment_bytes(128 << 10)
}

pub(crate) fn open(options: LogStoreBuilder, directory: &SimDirectory) -> Log {
    wait(options.open_in(directory.clone()).unwrap().log("log")).unwrap()
}

/// Returns the payload that the leader of `term` appends at `index`.
pub(crate) fn payload(term: u64, index: u64) -> String {
    format!("{term}:{index:<100}")
}

pub(crate) fn payloads(term: u64, indexes: Range<u64>) -> Vec<String> {
    indexes.map(|index| payload(term, index)).collect()
}

/// Appends one entry at a time, so that each has a record of its own.
pub(crate) fn fill(log: &Log, term: u64, indexes: Range<u64>) {
    for index in indexes {
        assert_eq!(wait(log.append(payload(term, index))).unwrap(), index);
    }
}

/// Reads the whole log, and checks the indexes.
pub(crate) fn contents(log: &Log) -> Vec<String> {
    let entries = wait(log.read(..)).unwrap();
    assert!(entries.iter().map(|entry| entry.index).eq(log.indexes()));
    entries.into_iter().map(|entry| String::from_utf8(entry.payload.into()).unwrap()).collect()
}

pub(crate) fn is_pending(future: Pin<&mut impl Future>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_pending()
}

/// Returns a durable copy of the files as a process sees them now.
pub(crate) fn copy_of(directory: &SimDirectory) -> SimDirectory {
    let copy = SimDirectory::new();
    for file in directory.list().unwrap() {
        copy.put(&file, directory.bytes(&file));
    }
    copy
}

/// Returns the first file that contains `text`, and the offset of the text in it.
pub(crate) fn locate(directory: &SimDirectory, text: &str) -> (String, usize) {
    let find = |file: String| {
        let offset =
            directory.bytes(&file).windows(text.len()).position(|window| window == text.as_bytes())?;
        Some((file, offset))
    };
    directory.list().unwrap().into_iter().find_map(find).unwrap()
}

pub(crate) fn edit(directory: &SimDirectory, file: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = directory.bytes(file);
    change(&mut bytes);
    directory.put(file, bytes);
}

/// Flips a bit in the stored copy of `text`.
pub(crate) fn flip(directory: &SimDirectory, text: &str) {
    let (file, offset) = locate(directory, text);
    edit(directory, &file, |bytes| bytes[offset] ^= 1);
}

/// Like [`flip`], but an open store sees the damage too.
pub(crate) fn flip_in_place(directory: &SimDirectory, text: &str) {
    let (name, offset) = locate(directory, text);
    let file = directory.open(&name, Mode::Write).unwrap();
    file.write_at(offset as u64, &[text.as_bytes()[0] ^ 1]).and_then(|()| file.sync()).unwrap();
}

#[track_caller]
pub(crate) fn damage_of<T: std::fmt::Debug>(result: Result<T, LogError>) -> Damage {
    match result {
        Err(LogError::Store(StoreError::Damaged(damage))) => damage,
        other => panic!("expected damage, but got {other:?}"),
    }
}
