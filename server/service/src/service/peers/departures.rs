//! Notices that another broker has left the cluster. A frozen or unreachable one closes none of its sockets.

use std::sync::{Arc, Weak};
use std::time::Duration;

use folio_sync::Mutex;
use tokio::sync::OnceCell;
use tokio::time::sleep;

use super::Peers;
use crate::cluster::{Member, Urls};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A cell for each broker that a task waits for. It is set once that broker has left.
#[derive(Default)]
pub(super) struct Departures(Mutex<Vec<(Urls, Weak<OnceCell<()>>)>>);

impl Departures {
    fn cell_of(&self, broker: &Urls) -> Arc<OnceCell<()>> {
        let mut cells = self.0.lock();
        // A broker that has left can join again under the same URLs.
        cells.retain(|(_, cell)| cell.upgrade().is_some_and(|cell| !cell.initialized()));

        let known = cells.iter().find(|(urls, _)| urls == broker).and_then(|(_, cell)| cell.upgrade());
        known.unwrap_or_else(|| {
            let cell = Arc::default();
            cells.push((broker.clone(), Arc::downgrade(&cell)));
            cell
        })
    }
}

/// Waits until etcd no longer lists `broker`. Reads the list only when it may have changed.
async fn wait_until_unlisted(member: &Member, broker: &Urls) {
    let mut checked = None;
    loop {
        sleep(CHECK_INTERVAL).await;

        // The generation follows the cluster only while this broker is a member.
        let generation = Some(member.ownership_generation());
        if generation == checked && member.has_lease() {
            continue;
        }
        match member.other_brokers().await {
            Ok(brokers) if brokers.contains(broker) => checked = generation,
            Ok(_) => return,
            Err(_) => {}
        }
    }
}

impl Peers {
    /// Completes soon after `broker` has left the cluster. Of the tasks that wait for one broker, only one polls.
    pub async fn departure(&self, broker: &Urls) {
        let cell = self.departures.cell_of(broker);
        cell.get_or_init(|| Box::pin(wait_until_unlisted(&self.topics.member, broker))).await;
    }
}
