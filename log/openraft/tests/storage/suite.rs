//! Runs openraft's storage suite.

use folio_log::LogStore;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use crate::state_machine::StateMachine;
use crate::{RaftLog, Types};

struct Builder;

impl StoreBuilder<Types, RaftLog, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, RaftLog, StateMachine), StorageError<Types>> {
        let directory = tempfile::tempdir().unwrap();
        let store = LogStore::open(directory.path()).unwrap();
        let storage = RaftLog::open(store.log("raft").await.unwrap()).unwrap();
        Ok((directory, storage, StateMachine::default()))
    }
}

#[tokio::test]
async fn openraft_storage_suite_passes() {
    Suite::test_all(Builder).await.unwrap();
}
