//! Batches that `Log` does not accept as they are.

use openraft::storage::RaftLogStorageExt;
use openraft::{EntryPayload, RaftLogReader};

use crate::{entries, open};

#[tokio::test]
async fn large_batch_is_appended_whole_and_read_in_limited_batches() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = open(directory.path()).await;

    // Together, these exceed the limit on one append.
    let mut batch = entries(1, 0..17);
    for entry in &mut batch {
        entry.payload = EntryPayload::Normal("x".repeat(1 << 20));
    }
    storage.blocking_append(batch.clone()).await.unwrap();

    // `assert_eq` would print the payloads.
    let is_whole = storage.try_get_log_entries(..).await.unwrap() == batch;
    assert!(is_whole);
    assert_eq!(storage.limited_get_log_entries(0, 17).await.unwrap().len(), 3);
}

#[tokio::test]
async fn batch_that_would_leave_a_hole_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = open(directory.path()).await;
    storage.blocking_append(entries(1, 0..3)).await.unwrap();

    assert!(storage.blocking_append(entries(1, 4..6)).await.is_err());
    assert_eq!(storage.try_get_log_entries(..).await.unwrap(), entries(1, 0..3));
}
