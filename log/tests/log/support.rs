//! Helpers of the tests of write-ahead logs.

use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Waker};

use folio_log::storage::layer::SimDirectory;
use folio_log::{Log, LogStore, LogStoreBuilder, wait};

/// Returns options with chunks of 1 KiB, and segments that grow from 32 to 128 KiB.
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

/// Appends one entry at a time, so that the entries fill several chunks.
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
