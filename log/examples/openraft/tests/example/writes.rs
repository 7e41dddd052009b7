//! Large and repeated writes, and a clean stop.

use std::collections::BTreeSet;

use folio_log::storage::layer::SimDirectory;
use folio_log::{LogStore, LogStoreBuilder};
use folio_openraft_example::{Client, Network, Node, Put};
use openraft::Config;

#[tokio::test]
async fn write_of_9_mib_and_its_retry_are_stored() {
    let cluster = Cluster::start(LogStore::builder).await;
    let value = "x".repeat(9 << 20);
    for _ in 0..2 {
        cluster.client.put("large", &value).await.unwrap();
    }

    // `assert_eq` would print the value.
    let is_stored = cluster.client.get("large").await.unwrap() == Some(value);
    assert!(is_stored);
    cluster.stop().await;
}

#[tokio::test]
async fn command_above_the_limit_is_refused_and_stops_no_node() {
    // An entry can have 128 KiB.
    let cluster = Cluster::start(|| LogStore::builder().segment_bytes(32 << 10)).await;

    // The entry would exceed the limit, although the command does not.
    let error = cluster.client.put("key", &"x".repeat((128 << 10) - 50)).await.unwrap_err();
    assert!(error.to_string().ends_with("but the limit is 130990"), "{error}");
    assert_eq!(cluster.client.get("key").await.unwrap(), None);

    cluster.client.put("key", &"x".repeat((128 << 10) - 120)).await.unwrap();
    cluster.stop().await;
}

#[tokio::test]
async fn late_retry_does_not_overwrite_a_later_write() {
    let cluster = Cluster::start(LogStore::builder).await;
    cluster.client.put("other", "").await.unwrap();
    let leader = cluster.network.leader().unwrap();
    let first = Put { key: "key".to_owned(), value: "first".to_owned(), start_index: 0 };

    leader.raft.client_write(first.clone()).await.unwrap();
    assert_eq!(cluster.client.get("key").await.unwrap().unwrap(), "first");
    cluster.client.put("key", "second").await.unwrap();

    leader.raft.client_write(first).await.unwrap();
    assert_eq!(cluster.client.get("key").await.unwrap().unwrap(), "second");
    cluster.stop().await;
}

#[tokio::test]
async fn node_has_its_last_write_right_after_a_clean_restart() {
    let cluster = Cluster::start(LogStore::builder).await;
    for value in ["first", "second", "third"] {
        cluster.client.put("key", value).await.unwrap();
    }
    let id = cluster.network.leader().unwrap().id;
    let disk = cluster.disks[usize::try_from(id).unwrap()].clone();
    cluster.stop().await;

    // Alone, the node can apply only what it knows to be committed.
    let store = LogStore::builder().open_in(disk).unwrap();
    let node = Node::start(id, config(), store, &Network::default()).await.unwrap();
    assert_eq!(node.state_machine.get("key").await.unwrap(), "third");
    node.stop().await.unwrap();
}

struct Cluster {
    network: Network,
    client: Client,
    /// By node ID.
    disks: [SimDirectory; 3],
    nodes: Vec<Node>,
}

impl Cluster {
    async fn start(builder: fn() -> LogStoreBuilder) -> Self {
        let network = Network::default();
        let disks = [(); 3].map(|()| SimDirectory::new());

        let mut nodes = Vec::new();
        for (id, disk) in (0..).zip(&disks) {
            let store = builder().open_in(disk.clone()).unwrap();
            nodes.push(Node::start(id, config(), store, &network).await.unwrap());
        }
        nodes[0].raft.initialize(BTreeSet::from([0, 1, 2])).await.unwrap();
        Self { client: Client::new(&network), network, disks, nodes }
    }

    /// Checks that no node has failed, and stops all.
    async fn stop(self) {
        for node in self.nodes {
            node.metrics().running_state.unwrap();
            node.stop().await.unwrap();
        }
    }
}

/// Returns settings with which a slow machine causes no election.
fn config() -> Config {
    Config { election_timeout_min: 60_000, election_timeout_max: 61_000, ..Config::default() }
}
