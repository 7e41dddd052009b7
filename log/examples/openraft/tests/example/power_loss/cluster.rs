//! Three nodes on simulated disks.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folio_log::storage::Seed;
use folio_log::storage::layer::SimDirectory;
use folio_log::{Log, LogError, LogStore};
use folio_openraft_example::{Client, Network, Node, NodeId};
use openraft::{Config, SnapshotPolicy};
use tokio::task::spawn_blocking;

use super::events::{Event, Events};
use super::{holds_within, wait_until};
use crate::disk::Disk;

pub const MEMBERS: [NodeId; 3] = [1, 2, 3];

pub struct Cluster {
    pub network: Network,
    pub events: Events,
    seed: Seed,
    directories: BTreeMap<NodeId, SimDirectory>,
    running: BTreeMap<NodeId, Machine>,
    /// The number of entries that `catch_up` has committed.
    barriers: Cell<u64>,
}

struct Machine {
    node: Node,
    disk: Disk,
}

impl Cluster {
    pub async fn start(seed: u64, events: Events) -> Self {
        let mut cluster = Self {
            network: Network::default(),
            events,
            seed: Seed::new(seed),
            directories: MEMBERS.map(|id| (id, SimDirectory::new())).into(),
            running: BTreeMap::new(),
            barriers: Cell::new(0),
        };

        for id in MEMBERS {
            cluster.boot(id).await;
        }
        cluster.running[&1].node.raft.initialize(BTreeSet::from(MEMBERS)).await.unwrap();
        cluster
    }

    pub async fn stop(self) {
        for node in self.nodes() {
            node.stop().await.unwrap();
        }
    }

    /// Returns the running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.running.values().map(|machine| &machine.node)
    }

    pub async fn leader(&self) -> Node {
        let mut leader = None;
        wait_until("a leader", async || {
            leader = self.network.leader();
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }

    pub fn choose(&mut self, ids: &[NodeId]) -> NodeId {
        ids[usize::try_from(self.seed.below(ids.len() as u64)).unwrap()]
    }

    /// Recovers a node's store, and starts the node.
    pub async fn boot(&mut self, id: NodeId) {
        // With different speeds, the followers sometimes commit an entry before the leader has synced it.
        let disk = Disk::new(&self.directories[&id], Duration::from_micros(500 + self.seed.below(4000)));

        // Small limits make the store roll its segments, read from its files, and delay appends.
        let builder =
            LogStore::builder().segment_bytes(128 << 10).cache_bytes(2 << 10).max_queued_bytes(16 << 10);
        let directory = disk.clone();
        let store = spawn_blocking(|| builder.open_in(directory)).await.unwrap().unwrap();
        let recovery = store.recovery();
        assert!(recovery.damages.is_empty(), "a power loss has damaged node {id}: {recovery:?}");
        if recovery.cut.is_some() {
            self.events.record(Event::TornWrite);
        }

        let log = store.log("raft").await.unwrap();
        if log.indexes().start > 0 {
            self.events.record(Event::RestartAfterPurge);
        }
        watch_for_conflict(&log, self.events.clone());

        let node = Node::start(id, config(), store, &self.network).await.unwrap();
        self.running.insert(id, Machine { node, disk });
    }

    /// Cuts the power of the nodes together after a few more disk operations, and discards unsynced data.
    ///
    /// Records `event` if the power loss has interrupted a write.
    pub async fn cut_power(&mut self, ids: &[NodeId], event: Event) {
        for id in ids {
            self.running[id].node.metrics().running_state.expect("a node has failed before its power loss");
            self.directories[id].power_off_after(self.seed.below(20));
        }
        if holds_within(200, async || ids.iter().any(|id| self.running[id].disk.has_failed_write())).await {
            self.events.record(event);
        }

        // No node may finish its writes while it stops.
        for id in ids {
            self.directories[id].power_off_after(0);
        }
        for id in ids {
            let Machine { node, .. } = self.running.remove(id).unwrap();
            node.stop().await.expect_err("a store without power cannot close cleanly");
            self.directories[id].crash(&mut self.seed);
        }
    }

    /// Commits a new entry, and waits until each running node has applied it.
    pub async fn catch_up(&self) {
        self.barriers.set(self.barriers.get() + 1);
        let key = format!("barrier {}", self.barriers.get());
        Client::new(&self.network).put(&key, "").await.unwrap();

        for node in self.nodes() {
            wait_until("a node to catch up", async || node.state_machine.get(&key).await.is_some()).await;
        }
    }
}

/// Returns all members but `id`.
pub fn others(id: NodeId) -> Vec<NodeId> {
    MEMBERS.into_iter().filter(|&other| other != id).collect()
}

fn config() -> Config {
    Config {
        heartbeat_interval: 30,
        election_timeout_min: 100,
        election_timeout_max: 200,
        install_snapshot_timeout: 5000,
        backoff: Some("10ms 10ms 10ms".to_owned()),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(80),
        max_in_snapshot_log_to_keep: 30,
        max_payload_entries: 32,
        max_append_entries: Some(32),
        ..Config::default()
    }
}

/// Records a conflict if the log's current last entry is truncated before another is appended.
fn watch_for_conflict(log: &Log, events: Events) {
    let mut follower = log.follow(log.indexes().end);
    tokio::spawn(async move {
        if let Err(LogError::Rewound { .. }) = follower.next_entries(1).await {
            events.record(Event::ConflictingSuffix);
        }
    });
}
