//! Starting and stopping a node.

use std::sync::Arc;

use folio_log::LogStore;
use folio_openraft::RaftLog;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, Raft, RaftMetrics, ReadPolicy};

use crate::network::Endpoint;
use crate::{BoxError, Network, NodeId, StateMachine, Types};

/// The most bytes that an entry adds to its command; see [`folio_openraft::encoded_len`].
const ENTRY_OVERHEAD: usize = 82;

/// A running member of the cluster. Clones refer to the same node.
#[derive(Clone)]
pub struct Node {
    /// The node's ID.
    pub id: NodeId,
    /// The node's Raft instance.
    pub raft: Raft<Types, StateMachine>,
    /// The node's copy of the data.
    pub state_machine: StateMachine,
    store: LogStore,
    network: Network,
}

impl Node {
    /// Starts a node from the logs `raft` and `snapshot` in `store`, and connects it to `network`.
    ///
    /// # Errors
    /// Fails if a log is damaged or unreadable, or if `config` is invalid.
    pub async fn start(
        id: NodeId,
        config: Config,
        store: LogStore,
        network: &Network,
    ) -> Result<Self, BoxError> {
        let storage = RaftLog::open(store.log("raft").await?)?;
        let state_machine = StateMachine::open(store.log("snapshot").await?).await?;
        let endpoint = Endpoint { network: network.clone(), id };
        let raft = Raft::new(id, Arc::new(config), endpoint, storage, state_machine.clone()).await?;

        let node = Self { id, raft, state_machine, store, network: network.clone() };
        network.connect(node.clone());
        Ok(node)
    }

    /// Stops the node, and releases its directory.
    ///
    /// # Errors
    /// Returns the error of a store that has failed. The directory is released all the same.
    pub async fn stop(&self) -> Result<(), BoxError> {
        self.network.disconnect(self.id);
        self.raft.shutdown().await?;

        // Dropping the store would not release it, because other tasks can still hold its logs.
        Ok(self.store.close().await?)
    }

    /// Returns the node's current Raft metrics.
    #[must_use]
    pub fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Reads the value of `key` linearizably. Fails unless this node is the leader.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<String>, BoxError> {
        self.commit_index().await?;
        Ok(self.state_machine.get(key).await)
    }

    /// Returns an index that covers all confirmed writes, once it is applied. Fails unless this node is the leader.
    pub(crate) async fn commit_index(&self) -> Result<u64, BoxError> {
        // The stored committed log ID can lag, so a crash can revert the state machine to an older state.
        self.raft.wait_for_recovery(None).await?;
        Ok(self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await?.index())
    }

    /// Returns the size of the largest encoded command that this node can store.
    pub(crate) fn max_command_bytes(&self) -> usize {
        self.store.max_entry_bytes() - ENTRY_OVERHEAD
    }
}
