//! Concurrent clients that record their confirmed writes.

use std::sync::{Arc, Mutex};

use folio_openraft_example::{Client, Network};
use tokio::sync::{RwLock, RwLockWriteGuard};
use tokio::task::JoinSet;

use super::cluster::Cluster;
use super::wait_until;

const CLIENTS: usize = 4;

pub struct Clients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    /// The keys and values.
    confirmed: Mutex<Vec<(String, String)>>,
    /// A client holds the read lock during each write.
    is_stopped: RwLock<bool>,
}

impl Clients {
    pub fn start(network: &Network) -> Self {
        let shared = Arc::default();
        let mut tasks = JoinSet::new();
        for id in 0..CLIENTS {
            tasks.spawn(write_until_stopped(id, Client::new(network), Arc::clone(&shared)));
        }
        Self { shared, tasks }
    }

    /// Waits for the writes in flight, and blocks new writes until the guard is dropped.
    pub async fn pause(&self) -> RwLockWriteGuard<'_, bool> {
        self.shared.is_stopped.write().await
    }

    /// Checks that the clients make progress, and that each running node has every confirmed write.
    pub async fn check(&self, cluster: &Cluster) {
        let target = self.shared.count() + 2 * CLIENTS;
        wait_until("confirmed writes", async || self.shared.count() >= target).await;

        // Under constant load, a node with a slow disk could need one snapshot after another.
        let _pause = self.pause().await;
        self.shared.check(cluster).await;
    }

    /// Stops the clients, checks their writes once more, and returns the number of writes.
    pub async fn stop(self, cluster: &Cluster) -> usize {
        *self.pause().await = true;
        self.tasks.join_all().await;

        self.shared.check(cluster).await;
        self.shared.count()
    }
}

impl Shared {
    fn count(&self) -> usize {
        self.confirmed.lock().unwrap().len()
    }

    async fn check(&self, cluster: &Cluster) {
        let confirmed = self.confirmed.lock().unwrap().clone();
        cluster.catch_up().await;

        for node in cluster.nodes() {
            for (key, value) in &confirmed {
                let found = node.state_machine.get(key).await;
                assert_eq!(
                    found.as_ref(),
                    Some(value),
                    "node {} has lost the confirmed write {key}",
                    node.id
                );
            }
        }
    }
}

async fn write_until_stopped(id: usize, client: Client, shared: Arc<Shared>) {
    for sequence in 0_usize.. {
        let is_stopped = shared.is_stopped.read().await;
        if *is_stopped {
            return;
        }

        // Each write has its own key, so that no later write can hide its loss.
        let key = format!("{id}/{sequence}");
        let value = key.repeat(1 + sequence % 8);
        client.put(&key, &value).await.unwrap();
        shared.confirmed.lock().unwrap().push((key, value));
    }
}
