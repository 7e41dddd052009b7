//! A full disk is no dead end.

use folio_log::storage::layer::SimDirectory;
use folio_log::{Log, LogStore};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{RaftLogReader, Vote};

use crate::{RaftLog, id, read_all, sized_entries};

const ENTRY_BYTES: usize = 2000;

#[tokio::test]
async fn purge_frees_a_full_disk() {
    for mut node in Node::original_and_restored().await {
        let end = node.fill().await;

        // The value grows, because it had neither of the two IDs.
        node.storage.save_committed(Some(id(1, end - 1))).await.unwrap();
        node.storage.purge(id(1, end - 3)).await.unwrap();

        let mut node = node.restart().await;
        assert_eq!(node.storage.get_log_state().await.unwrap().last_purged_log_id, Some(id(1, end - 3)));
        node.storage.blocking_append(sized_entries(end..end + 5, ENTRY_BYTES)).await.unwrap();
        assert_eq!(read_all(&mut node.storage).await, sized_entries(end - 2..end + 5, ENTRY_BYTES));
    }
}

#[tokio::test]
async fn truncation_frees_a_full_disk() {
    for mut node in Node::original_and_restored().await {
        node.fill().await;
        node.storage.truncate_after(Some(id(1, 1))).await.unwrap();

        let mut node = node.restart().await;
        node.storage.blocking_append(sized_entries(2..7, ENTRY_BYTES)).await.unwrap();
        assert_eq!(read_all(&mut node.storage).await, sized_entries(0..7, ENTRY_BYTES));
    }
}

#[tokio::test]
async fn node_restarts_and_purges_on_a_full_disk() {
    for mut node in Node::original_and_restored().await {
        let end = node.fill().await;
        node.storage.save_committed(Some(id(1, end - 1))).await.unwrap();

        let mut node = node.restart().await;
        assert_eq!(node.storage.read_committed().await.unwrap(), Some(id(1, end - 1)));
        node.storage.purge(id(1, end - 1)).await.unwrap();
        node.storage.blocking_append(sized_entries(end..end + 5, ENTRY_BYTES)).await.unwrap();
    }
}

#[tokio::test]
async fn full_disk_is_backed_up() {
    for mut node in Node::original_and_restored().await {
        let end = node.fill().await;

        let mut copy = node.restore_backup().await;
        assert_eq!(read_all(&mut copy.storage).await, sized_entries(0..end, ENTRY_BYTES));
        assert_eq!(copy.storage.get_log_reader().await.read_vote().await.unwrap(), Some(Vote::new(1, 0)));
    }
}

struct Node {
    disk: SimDirectory,
    log: Log,
    storage: RaftLog,
}

impl Node {
    async fn open(disk: SimDirectory) -> Self {
        let store = LogStore::builder().segment_bytes(64 << 10).open_in(disk.clone()).unwrap();
        let log = store.log("raft").await.unwrap();
        Self { disk, storage: RaftLog::open(log.clone()).unwrap(), log }
    }

    /// Returns a node with a vote and some entries, and a node that runs on its backup.
    async fn original_and_restored() -> [Self; 2] {
        let mut original = Self::open(SimDirectory::new()).await;
        original.storage.save_vote(&Vote::new(1, 0)).await.unwrap();
        original.storage.blocking_append(sized_entries(0..100, ENTRY_BYTES)).await.unwrap();

        let restored = original.restore_backup().await;
        [original, restored]
    }

    async fn restore_backup(&self) -> Self {
        let disk = SimDirectory::new();
        self.log.store().backup_in(disk.clone()).await.unwrap();
        Self::open(disk).await
    }

    async fn restart(self) -> Self {
        self.log.store().close().await.unwrap();
        Self::open(self.disk).await
    }

    /// Leaves the disk no free space, appends until that fails, and returns the index of the failed entry.
    async fn fill(&mut self) -> u64 {
        self.disk.set_room(Some(self.disk.used()));

        let mut index = self.log.indexes().end;
        loop {
            if let Err(error) =
                self.storage.blocking_append(sized_entries(index..index + 1, ENTRY_BYTES)).await
            {
                assert!(error.to_string().contains("out of space"), "{error}");
                return index;
            }
            index += 1;
        }
    }
}
