//! Connects replicators to clusters, including brokers in this process.

use std::sync::Weak;

use folio_ledger::{Answer, Done, ask};

use super::{Broker, Inner};
use crate::error::{RemoteError, TopicError};
use crate::replicate::{RemoteConnector, RemoteListener, RemoteProducer, ReplicationStream};
use crate::topic::{StreamRequest, Topic};
use crate::util::StdArc;

impl Broker {
    /// Sets the connector through which this broker's topics replicate to `cluster`.
    ///
    /// [Remotes](Topic::add_remote) are persisted, but connectors are not: register them at each start. If
    /// the cluster already has a connector, its remotes reconnect through the new one.
    pub fn register_cluster(&self, cluster: &str, connector: impl RemoteConnector) {
        self.0.context.clusters.register(cluster, connector);
        let topics = self.0.registry.lock().open();
        for topic in topics {
            topic.0.reconnect_cluster(cluster);
        }
    }

    /// Returns a connector that stores replicated entries in this broker's topics, opening them as needed.
    ///
    /// It does not keep the broker alive, so brokers can register each other. Entries are deduplicated and
    /// copied on the executor that runs their topic's dispatchers.
    pub fn connector(&self) -> impl RemoteConnector + Clone + use<> {
        LocalConnector(StdArc::downgrade(&self.0))
    }
}

#[derive(Clone)]
struct LocalConnector(Weak<Inner>);

impl RemoteConnector for LocalConnector {
    fn connect(
        &self,
        stream: &ReplicationStream,
        listener: Box<dyn RemoteListener>,
    ) -> Answer<Box<dyn RemoteProducer>, RemoteError> {
        ask(|done| {
            let Some(broker) = self.0.upgrade().map(Broker) else {
                return done.complete(Err(RemoteError::retryable("the broker was dropped")));
            };
            let epoch = broker.next_client_id();
            let (owner, request) =
                (broker.clone(), StreamRequest { stream: stream.clone(), epoch, listener });
            let on_opened = Done::new(move |topic: Result<Topic, TopicError>| match topic {
                Ok(topic) => {
                    topic.accept_stream(request, done);
                    if topic.0.needs_maintenance() {
                        owner.schedule_maintenance();
                    }
                }
                Err(error) => done.complete(Err(RemoteError::retryable(error))),
            });
            broker.get_topic(&stream.topic, broker.creates_topics(), on_opened);
        })
    }
}
