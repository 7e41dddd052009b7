//! Makes a server join its cluster, and closes its stores after it has left.

use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use folio_broker::TopicError;
use folio_broker::ledger::{Done, detach};
use folio_cluster::{Membership, TopicHost};
use folio_sync::Mutex;

use super::Topics;
use crate::error::Error;
use crate::names::TopicName;

/// How long the broker gets to close after its topics have been handed over, and after that has failed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// The server's two brokers, as the cluster sees them.
struct Host {
    topics: Weak<Topics>,
    loads: Box<Loads>,
    /// The topic that reports the whole load while shedding is disabled.
    carrier: Mutex<Option<String>>,
}

/// Returns the load of each busy topic.
type Loads = dyn Fn() -> Vec<(String, u64)> + Send + Sync;

/// Returns the sum of `loads` as that of one topic, the `carrier`, which stays the same while this broker owns it.
///
/// The cluster never moves a broker's whole load, so this stops shedding. Reporting no load would stop it too, but
/// the other brokers would then take this one for idle.
fn indivisible_load(
    loads: &[(String, u64)],
    carrier: &mut Option<String>,
    is_owned: impl Fn(&str) -> bool,
) -> Option<(String, u64)> {
    if !carrier.as_deref().is_some_and(&is_owned) {
        *carrier = loads.iter().map(|(topic, _)| topic).find(|topic| is_owned(topic)).cloned();
    }
    Some((carrier.clone()?, loads.iter().map(|(_, load)| load).sum()))
}

impl TopicHost for Host {
    type Error = TopicError;

    fn loaded_topics(&self) -> Vec<String> {
        let Some(topics) = self.topics.upgrade() else { return Vec::new() };
        topics.brokers().flat_map(|broker| broker.loaded_topics()).collect()
    }

    fn unload(&self, topic: &str, done: Done<(), TopicError>) {
        let Some(topics) = self.topics.upgrade() else { return done.complete(Ok(())) };
        let is_persistent = TopicName::from_stored(topic).is_none_or(|name| name.is_persistent);
        let non_persistent = topics.non_persistent_broker().filter(|_| !is_persistent);
        non_persistent.as_ref().unwrap_or(&topics.broker).unload(topic, done);
    }

    fn loads(&self) -> Vec<(String, u64)> {
        let loads = (self.loads)();
        let Some(topics) = self.topics.upgrade() else { return loads };
        if topics.live.current().storage.sheds_load {
            return loads;
        }

        let is_owned =
            |stored: &str| TopicName::from_stored(stored).is_some_and(|name| topics.member.owns(&name));
        Vec::from_iter(indivisible_load(&loads, &mut self.carrier.lock(), is_owned))
    }

    fn lease_lost(&self) {
        if let Some(topics) = self.topics.upgrade() {
            topics.member.notify_lease_lost();
        }
    }
}

impl Topics {
    /// Joins the server's cluster, if it has one. Blocks until topics can be assigned to it.
    pub fn join(self: &Arc<Self>, loads: Box<Loads>) -> Result<Option<Membership>, Error> {
        self.member
            .join(&self.settings, Host { topics: Arc::downgrade(self), loads, carrier: Mutex::default() })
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

#[cfg(test)]
mod tests {
    use super::indivisible_load;

    #[test]
    fn one_topic_carries_the_whole_load_until_it_moves() {
        let load = |topic: &str, load| (topic.to_owned(), load);
        let mut carrier = None;

        assert_eq!(
            indivisible_load(&[load("a", 1), load("b", 2)], &mut carrier, |_| true),
            Some(load("a", 3))
        );
        assert_eq!(indivisible_load(&[load("b", 2)], &mut carrier, |_| true), Some(load("a", 2)));
        assert_eq!(indivisible_load(&[load("b", 2)], &mut carrier, |topic| topic == "b"), Some(load("b", 2)));
    }
}
