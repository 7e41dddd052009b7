//! Runs three nodes in a temporary directory, and shows that writes survive a failover and a restart.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use folio_log::LogStore;
use folio_openraft_example::{BoxError, Client, Network, Node, NodeId};
use openraft::{Config, SnapshotPolicy};
use tokio::task::spawn_blocking;

const MEMBERS: [NodeId; 3] = [1, 2, 3];

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), BoxError> {
    let directory = tempfile::tempdir()?;
    let network = Network::default();
    let client = Client::new(&network);

    let nodes = start_all(directory.path(), &network).await?;
    nodes[0].raft.initialize(BTreeSet::from(MEMBERS)).await?;
    write(&client, 0..100).await?;

    let leader = network.leader().ok_or("the cluster has no leader")?;
    leader.stop().await?;
    println!("stopped the leader, node {}", leader.id);
    write(&client, 100..200).await?;
    stop_all(&nodes).await?;

    let nodes = start_all(directory.path(), &network).await?;
    for number in 0..200 {
        assert_eq!(client.get(&format!("key {number}")).await?, Some(format!("value {number}")));
    }
    println!("read all 200 values back");
    stop_all(&nodes).await
}

async fn start_all(directory: &Path, network: &Network) -> Result<Vec<Node>, BoxError> {
    // Snapshots are frequent, so that this short run purges the logs.
    let config = Config {
        snapshot_policy: SnapshotPolicy::LogsSinceLast(60),
        max_in_snapshot_log_to_keep: 10,
        election_timeout_min: 500,
        election_timeout_max: 1000,
        ..Config::default()
    };

    let mut nodes = Vec::new();
    for id in MEMBERS {
        let path = directory.join(format!("node-{id}"));
        let store = spawn_blocking(|| LogStore::open(path)).await??;
        if let Some(cut) = &store.recovery().cut {
            eprintln!("node {id} has discarded an incomplete write: {cut:?}");
        }

        println!("starting node {id} with the entries {:?}", store.log("raft").await?.indexes());
        nodes.push(Node::start(id, config.clone(), store, network).await?);
    }
    Ok(nodes)
}

async fn stop_all(nodes: &[Node]) -> Result<(), BoxError> {
    for node in nodes {
        node.stop().await?;
    }
    println!("stopped all nodes");
    Ok(())
}

async fn write(client: &Client, numbers: Range<u32>) -> Result<(), BoxError> {
    for number in numbers.clone() {
        client.put(&format!("key {number}"), &format!("value {number}")).await?;
    }
    println!("wrote the keys {numbers:?}");
    Ok(())
}
