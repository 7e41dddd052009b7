//! Batches that `Log` does not accept as they are.

use std::io::ErrorKind;

use folio_log::LogStore;
use folio_log::storage::layer::SimDirectory;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use openraft::{RaftLogReader, Vote};

use crate::{RaftLog, entries, open, open_simulated, read_all, sized_entries};

const MIN_SEGMENT_BYTES: u32 = 32 << 10;

#[tokio::test]
async fn large_batch_is_appended_whole_and_read_in_limited_batches() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = open(directory.path());

    // These need several batches.
    let batch = sized_entries(0..17, 1 << 20);
    storage.blocking_append(batch.clone()).await.unwrap();

    // `assert_eq` would print the payloads.
    let is_whole = read_all(&mut storage).await == batch;
    assert!(is_whole);
    assert_eq!(storage.get_log_reader().await.limited_get_log_entries(0, 17).await.unwrap().len(), 3);
}

#[tokio::test]
async fn entry_above_the_size_of_a_batch_is_appended_and_replicated_alone() {
    let mut storage = RaftLog::open(open_simulated(&SimDirectory::new()).await).unwrap();
    let batch = [entries(1, 0..2), sized_entries(2..4, 9 << 20), entries(1, 4..6)].concat();
    storage.blocking_append(batch.clone()).await.unwrap();

    let mut reader = storage.get_log_reader().await;
    for range in [0..2, 2..3, 3..4, 4..6] {
        let read = reader.limited_get_log_entries(range.start as u64, 6).await.unwrap();
        let is_expected = read == batch[range.clone()];
        assert!(is_expected, "{} entries instead of {range:?}", read.len());
    }
}

#[tokio::test]
async fn batch_that_would_leave_a_hole_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = open(directory.path());
    storage.blocking_append(entries(1, 0..3)).await.unwrap();

    assert!(storage.blocking_append(entries(1, 4..6)).await.is_err());
    assert_eq!(read_all(&mut storage).await, entries(1, 0..3));
}

#[tokio::test]
async fn appends_are_split_to_fit_any_segment_size() {
    for segment_bytes in [MIN_SEGMENT_BYTES, 36 << 10, 256 << 10] {
        // The longest name takes the most room in a batch.
        let mut storage = open_with_segments(segment_bytes, &"n".repeat(512)).await;
        let largest_command = segment_bytes as usize * 4 - 80;
        let batch = [entries(1, 5..3000), sized_entries(3000..3005, largest_command)].concat();

        storage.blocking_append(batch.clone()).await.unwrap();
        let is_whole = read_all(&mut storage).await == batch;
        assert!(is_whole, "with segments of {segment_bytes} bytes");
    }
}

#[tokio::test]
async fn oversized_entry_is_named_and_fails_later_writes() {
    let mut storage = open_with_segments(MIN_SEGMENT_BYTES, "group-7").await;
    storage.blocking_append(entries(1, 0..3)).await.unwrap();

    // The first two entries would be batches of their own.
    let batch = [sized_entries(3..5, 100 << 10), sized_entries(5..6, 128 << 10)].concat();
    let bytes = folio_openraft::encoded_len(&batch[2]).unwrap();
    let error = storage.append(batch, IOFlushed::noop()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    assert_eq!(
        error.to_string(),
        format!(
            "cannot append entry 5 to the log \"group-7\": it has {bytes} bytes, but the limit is 131072; \
             split the command, or raise the store's `segment_bytes`"
        )
    );

    assert!(storage.blocking_append(entries(1, 3..4)).await.is_err());
    assert!(storage.save_vote(&Vote::new(2, 0)).await.is_err());
    assert_eq!(read_all(&mut storage).await, entries(1, 0..3));
}

async fn open_with_segments(segment_bytes: u32, name: &str) -> RaftLog {
    let store = LogStore::builder().segment_bytes(segment_bytes).open_in(SimDirectory::new()).unwrap();
    RaftLog::open(store.log(name).await.unwrap()).unwrap()
}
