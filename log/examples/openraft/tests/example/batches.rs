//! Batches that `Log` does not accept as they are.

use folio_openraft::Put;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{EntryPayload, RaftLogReader};

use crate::{entries, open, read_all};

#[tokio::test]
async fn large_batch_is_appended_whole_and_read_in_limited_batches() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = open(directory.path());

    // Together, these exceed the limit on one append.
    let mut batch = entries(1, 0..17);
    for entry in &mut batch {
        entry.payload = EntryPayload::Normal(Put { key: String::new(), value: "x".repeat(1 << 20) });
    }
    storage.blocking_append(batch.clone()).await.unwrap();

    // `assert_eq` would print the payloads.
    let is_whole = read_all(&mut storage).await == batch;
    assert!(is_whole);
    assert_eq!(storage.get_log_reader().await.limited_get_log_entries(0, 17).await.unwrap().len(), 3);
}

#[tokio::test]
async fn batch_that_would_leave_a_hole_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut storage = open(directory.path());
    storage.blocking_append(entries(1, 0..3)).await.unwrap();

    assert!(storage.blocking_append(entries(1, 4..6)).await.is_err());
    assert_eq!(read_all(&mut storage).await, entries(1, 0..3));
}
