//! Runs openraft's storage suite.

use folio_log::LogStore;
use folio_openraft::StateMachine;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::{RaftLog, Types};

struct Builder;

impl StoreBuilder<Types, RaftLog, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, RaftLog, StateMachine), StorageError<Types>> {
        let directory = tempfile::tempdir().unwrap();
        let store = LogStore::open(directory.path()).unwrap();
        let storage = RaftLog::open(store.log("raft").await.unwrap()).unwrap();
        let state_machine = StateMachine::open(store.log("snapshot").await.unwrap()).await.unwrap();
        Ok((directory, storage, state_machine))
    }
}

#[tokio::test]
async fn openraft_storage_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}
