//! The committed log ID, which has no write of its own.

use folio_log::storage::layer::SimDirectory;
use folio_log::{Log, LogStore};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{RaftLogReader, Vote};

use crate::{RaftLog, append, entries, id, open_simulated, sized_entries};

#[tokio::test]
async fn last_id_is_stored_when_the_storage_is_dropped() {
    let disk = SimDirectory::new();
    drop(commit_three(open_simulated(&disk).await).await);

    let mut storage = RaftLog::open(open_simulated(&disk).await).unwrap();
    assert_eq!(storage.read_committed().await.unwrap(), Some(id(1, 2)));
}

#[tokio::test]
async fn last_id_is_stored_when_the_store_is_closed_first() {
    let disk = SimDirectory::new();
    let log = open_simulated(&disk).await;
    let mut closed = commit_three(log.clone()).await;
    log.store().close().await.unwrap();

    let mut storage = RaftLog::open(open_simulated(&disk).await).unwrap();
    assert_eq!(storage.read_committed().await.unwrap(), Some(id(1, 2)));
    assert!(closed.save_committed(Some(id(1, 3))).await.is_err());
}

#[tokio::test]
async fn last_id_is_read_by_the_next_storage_in_the_same_store() {
    let log = open_simulated(&SimDirectory::new()).await;
    drop(commit_three(log.clone()).await);

    assert_eq!(RaftLog::open(log).unwrap().read_committed().await.unwrap(), Some(id(1, 2)));
}

#[tokio::test]
async fn close_stores_the_ids_of_all_groups() {
    let disk = SimDirectory::new();
    let store = LogStore::builder().max_queued_bytes(1).open_in(disk.clone()).unwrap();
    let mut groups = Vec::new();
    for group in 0..20 {
        groups.push(commit_three(store.log(&group.to_string()).await.unwrap()).await);
    }
    store.close().await.unwrap();

    let store = LogStore::builder().open_in(disk).unwrap();
    for group in 0..20 {
        let mut storage = RaftLog::open(store.log(&group.to_string()).await.unwrap()).unwrap();
        assert_eq!(storage.read_committed().await.unwrap(), Some(id(1, 2)));
    }
}

#[tokio::test]
async fn ids_cost_no_syncs() {
    let log = open_simulated(&SimDirectory::new()).await;
    let _storage = commit_three(log.clone()).await;

    log.flush().await.unwrap();
    assert_eq!(log.stats().syncs, 3);
}

#[tokio::test]
async fn stop_does_not_undo_a_later_vote() {
    let disk = SimDirectory::new();
    let mut storage = commit_three(open_simulated(&disk).await).await;
    storage.save_vote(&Vote::new(2, 7)).await.unwrap();
    drop(storage);

    let mut storage = RaftLog::open(open_simulated(&disk).await).unwrap();
    assert_eq!(storage.get_log_reader().await.read_vote().await.unwrap(), Some(Vote::new(2, 7)));
    assert_eq!(storage.read_committed().await.unwrap(), Some(id(1, 2)));
}

#[tokio::test]
async fn id_of_an_entry_whose_append_has_failed_is_not_read() {
    let disk = SimDirectory::new();
    let log = open_simulated(&disk).await;
    let mut storage = commit_three(log.clone()).await;
    storage.purge(id(1, 1)).await.unwrap();

    // The followers have committed the entry.
    disk.set_room(Some(disk.used() + (1 << 20)));
    let failed = append(&mut storage, sized_entries(3..4, 4 << 20)).await;
    storage.save_committed(Some(id(1, 3))).await.unwrap();
    assert!(failed.await.unwrap().is_err());
    drop(storage);

    assert_eq!(RaftLog::open(log).unwrap().read_committed().await.unwrap(), Some(id(1, 1)));
}

/// Appends and commits the entries 0 to 2, one at a time.
async fn commit_three(log: Log) -> RaftLog {
    let mut storage = RaftLog::open(log).unwrap();
    for index in 0..3 {
        storage.blocking_append(entries(1, index..index + 1)).await.unwrap();
        storage.save_committed(Some(id(1, index))).await.unwrap();
    }
    storage
}
