//! Makes a server join its cluster, and closes its stores after it has left.

use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use folio_broker::ledger::{Answer, ask, detach};
use folio_cluster::{Membership, TopicHost};

use super::Topics;
use crate::error::Error;
use crate::names::TopicName;

/// How long the broker gets to close after its topics have been handed over, and after that has failed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// The server's two brokers, as the cluster sees them.
struct Host(Weak<Topics>, Box<Loads>);

/// Returns the load of each busy topic.
type Loads = dyn Fn() -> Vec<(String, u64)> + Send + Sync;

impl TopicHost for Host {
    type Error = folio_broker::Error;

    fn loaded_topics(&self) -> Vec<String> {
        let Some(topics) = self.0.upgrade() else { return Vec::new() };
        topics.brokers().flat_map(|broker| broker.loaded_topics()).collect()
    }

    fn unload(&self, topic: &str) -> Answer<(), Self::Error> {
        let Some(topics) = self.0.upgrade() else { return ask(|done| done.complete(Ok(()))) };
        let is_persistent = TopicName::from_stored(topic).is_none_or(|name| name.is_persistent);
        let non_persistent = topics.non_persistent_broker().filter(|_| !is_persistent);
        non_persistent.as_ref().unwrap_or(&topics.broker).unload_topic(topic)
    }

    fn loads(&self) -> Vec<(String, u64)> {
        self.1()
    }

    fn may_shed(&self) -> bool {
        self.0.upgrade().is_some_and(|topics| topics.live.current().storage.sheds_load)
    }

    fn lease_lost(&self) {
        if let Some(topics) = self.0.upgrade() {
            topics.member.notify_lease_lost();
        }
    }
}

impl Topics {
    /// Joins the server's cluster, if it has one. Blocks until topics can be assigned to it.
    pub fn join(self: &Arc<Self>, loads: Box<Loads>) -> Result<Option<Membership>, Error> {
        self.member.join(&self.settings, Host(Arc::downgrade(self), loads))
    }

    /// Closes the stores of a server that has no more connections. `left` is the result of leaving its cluster.
    ///
    /// In a cluster, this blocks for a bounded time, because the stores wait for as long as an engine is down.
    pub fn stop(self: &Arc<Self>, left: Result<(), folio_cluster::Error>) -> Result<(), Error> {
        let Some(cluster) = self.member.cluster() else { return Ok(folio_broker::wait(self.close())?) };
        let ((sender, closed), closing) = (mpsc::channel(), Arc::clone(self));
        detach(async move { drop(sender.send(closing.close().await)) });
        let limit = if left.is_ok() { CLOSE_TIMEOUT } else { CLOSE_TIMEOUT_AFTER_FAILURE };
        let closed = closed.recv_timeout(limit).map_err(|_| {
            folio_cluster::Error::Storage(format!("the broker's stores were not closed within {limit:?}"))
        });
        let disconnected = folio_broker::wait(cluster.close());
        left?;
        closed??;
        Ok(disconnected?)
    }

    /// Persists all acknowledgements, and closes the stores.
    pub async fn close(&self) -> Result<(), folio_broker::Error> {
        if let Some(broker) = self.non_persistent_broker() {
            let _nothing_to_persist = broker.close().await;
        }
        self.broker.close().await
    }
}
