//! An in-process network, in which a request is a call of the target's method.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::VoteOf;
use openraft::{EmptyNode, RaftNetworkFactory, RaftNetworkV2};

use crate::snapshots::Snapshot;
use crate::{Node, NodeId, Types};

/// The nodes that can reach each other. Clones refer to the same network.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<BTreeMap<NodeId, Node>>>);

/// Creates the connections of one node.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) network: Network,
    pub(crate) id: NodeId,
}

pub(crate) struct Connection {
    source: Endpoint,
    target: NodeId,
}

impl Network {
    /// Returns the connected leader with the highest term, if there is one.
    #[must_use]
    pub fn leader(&self) -> Option<Node> {
        let nodes = self.nodes();
        let leaders = nodes.values().filter(|node| node.raft.is_leader());
        leaders.max_by_key(|node| node.metrics().current_term).cloned()
    }

    /// Fails all new requests from and to a node, until the node is restarted.
    pub fn disconnect(&self, id: NodeId) {
        self.nodes().remove(&id);
    }

    pub(crate) fn connect(&self, node: Node) {
        self.nodes().insert(node.id, node);
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<NodeId, Node>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RaftNetworkFactory<Types> for Endpoint {
    type Network = Connection;

    async fn new_client(&mut self, target: NodeId, _address: &EmptyNode) -> Connection {
        Connection { source: self.clone(), target }
    }
}

impl Connection {
    /// Returns the target if both ends are connected.
    fn target(&self) -> Result<Node, Unreachable<Types>> {
        let nodes = self.source.network.nodes();
        match nodes.get(&self.target) {
            Some(target) if nodes.contains_key(&self.source.id) => Ok(target.clone()),
            _ => Err(Unreachable::from_string(format!("no connection to node {}", self.target))),
        }
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let response = self.target()?.raft.append_entries(request).await;
        response.map_err(|error| Unreachable::new(&error).into())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.target()?.raft.vote(request).await;
        response.map_err(|error| Unreachable::new(&error).into())
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let response = self.target()?.raft.install_full_snapshot(vote, snapshot).await;
        response.map_err(|error| Unreachable::new(&error).into())
    }
}
