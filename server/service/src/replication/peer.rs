//! The links to the brokers of another cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use folio_sync::Mutex;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use tokio::time::{Instant, timeout};

use super::Cluster;
use super::cluster::Address;
use super::link::{Link, frame};
use crate::config::Settings;
use crate::names::TopicName;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of redirects that a lookup or an admin request follows.
pub(super) const MAX_REDIRECTS: usize = 20;

/// A cluster, and the links to its brokers.
pub(super) struct Peer {
    pub(super) name: String,
    cluster: Cluster,
    /// The index of the configured address that last accepted a connection.
    last_reached: Mutex<usize>,
    brokers: Mutex<BTreeMap<Address, Arc<tokio::sync::Mutex<BrokerState>>>>,
    /// Held while a topic is created or grown through the admin API, so that its partitions share one request.
    pub(super) creating: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct BrokerState {
    link: Weak<Link>,
    /// When the last attempt to connect failed, and why.
    failure: Option<(Instant, String)>,
}

impl Peer {
    pub(super) fn new(name: &str, cluster: Cluster) -> Self {
        Self {
            name: name.to_owned(),
            cluster,
            last_reached: Mutex::default(),
            brokers: Mutex::default(),
            creating: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the link to one of the cluster's configured addresses.
    pub(super) async fn link(&self, settings: &Arc<Settings>) -> Result<Arc<Link>, String> {
        let addresses = self.cluster.addresses(&settings.security)?;
        // Starting at the first address would make each stream wait for a host that is down.
        let first = *self.last_reached.lock();

        let mut errors = Vec::new();
        for index in (first..addresses.len()).chain(0..first) {
            match self.link_to(settings, &addresses[index]).await {
                Ok(link) => {
                    *self.last_reached.lock() = index;
                    return Ok(link);
                }
                Err(error) => errors.push(error),
            }
        }
        Err(errors.join("; "))
    }

    /// Returns the link to the broker that owns `topic`. `entry` is the link to a configured address.
    pub(super) async fn link_to_owner(
        &self,
        settings: &Arc<Settings>,
        entry: &Arc<Link>,
        topic: &TopicName,
    ) -> Result<Arc<Link>, String> {
        let failed = |cause| format!("the lookup failed: {cause}");
        let mut link = Arc::clone(entry);
        let mut authoritative = None;

        for _ in 0..=MAX_REDIRECTS {
            let lookup = |request_id| {
                let topic = topic.to_string();
                frame(&Command::Lookup(message!(command::Lookup { topic, request_id, authoritative })))
            };
            let response = match link.request(lookup).await? {
                Command::LookupResponse(response) => response,
                Command::Error(error) => return Err(failed(error.message)),
                other => return Err(failed(format!("it was answered with command type {}", other.kind()))),
            };

            link = self.link_to(settings, &link.address.follow(&response).map_err(failed)?).await?;
            if response.outcome() == command::LookupOutcome::Connect {
                return Ok(link);
            }
            authoritative = response.authoritative;
        }
        Err(failed(format!("it was redirected more than {MAX_REDIRECTS} times")))
    }

    /// Returns the open link to `address`, or connects. Concurrent callers share one attempt.
    async fn link_to(&self, settings: &Arc<Settings>, address: &Address) -> Result<Arc<Link>, String> {
        let (asked_at, state) = (Instant::now(), self.state_of(address));
        let mut state = state.lock().await;
        if let Some(link) = state.link.upgrade().filter(|link| link.is_open()) {
            return Ok(link);
        }
        if let Some((_, error)) = state.failure.as_ref().filter(|(failed_at, _)| *failed_at > asked_at) {
            return Err(error.clone());
        }
        let connected = timeout(CONNECT_TIMEOUT, Link::connect(settings, &self.cluster, address)).await;
        let connected = connected.unwrap_or_else(|_| Err(format!("no response within {CONNECT_TIMEOUT:?}")));
        let connected = connected.map_err(|cause| format!("cannot connect: {cause}"));
        match &connected {
            Ok(link) => state.link = Arc::downgrade(link),
            Err(error) => state.failure = Some((Instant::now(), error.clone())),
        }
        connected
    }

    /// Returns the state of the broker at `address`, and forgets the brokers that are no longer used.
    fn state_of(&self, address: &Address) -> Arc<tokio::sync::Mutex<BrokerState>> {
        let mut brokers = self.brokers.lock();
        brokers
            .retain(|_, state| Arc::get_mut(state).is_none_or(|idle| idle.get_mut().link.strong_count() > 0));
        Arc::clone(brokers.entry(address.clone()).or_default())
    }
}
