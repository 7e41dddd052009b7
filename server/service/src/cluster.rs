//! Decides which broker of a cluster serves a topic. A server outside a cluster serves all of them.

mod connect;
mod urls;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use folio_broker::BrokerBuilder;
use folio_cluster::{Cluster, JoinOptions, Membership, Ownership, TopicHost};
use futures_util::future::BoxFuture;
use tokio::sync::Notify;

use crate::catalog::Catalog;
use crate::config::Settings;
use crate::error::Error;
use crate::names::TopicName;
use crate::refusal::Refusal;

pub use self::connect::{connect, import_target};
pub use self::urls::Urls;

/// The broker that serves a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    This,
    Other(Urls),
}

/// A server's place among the brokers that serve topics.
pub enum Member {
    Single,
    Clustered(Box<Clustered>),
}

pub struct Clustered {
    cluster: Cluster,
    ownership: Ownership,
    urls: Urls,
    /// A random number that keeps the names that this process generates apart from those of other brokers.
    instance: u64,
    lease_lost: Notify,
}

impl Member {
    /// Fails if the settings give a cluster's broker no address that others can use. Its ports must be bound.
    pub(crate) fn new(cluster: Option<Cluster>, settings: &Settings) -> Result<Self, String> {
        let Some(cluster) = cluster else { return Ok(Self::Single) };
        Ok(Self::Clustered(Box::new(Clustered {
            ownership: cluster.ownership(),
            cluster,
            urls: Urls::advertised(settings)?,
            instance: RandomState::new().hash_one(std::process::id()),
            lease_lost: Notify::new(),
        })))
    }

    fn clustered(&self) -> Option<&Clustered> {
        match self {
            Self::Single => None,
            Self::Clustered(clustered) => Some(clustered),
        }
    }

    fn ownership(&self) -> Option<&Ownership> {
        Some(&self.clustered()?.ownership)
    }

    pub fn is_single(&self) -> bool {
        matches!(self, Self::Single)
    }

    /// Returns the cluster whose stores the broker uses.
    pub fn cluster(&self) -> Option<&Cluster> {
        Some(&self.clustered()?.cluster)
    }

    /// Makes `builder` start a broker that opens only the topics that this server owns.
    ///
    /// Each open first refreshes `catalog`, because an outdated policy could delete the topic's messages.
    pub(crate) fn restrict(&self, catalog: &Arc<Catalog>, builder: BrokerBuilder) -> BrokerBuilder {
        let Some(ownership) = self.ownership().cloned() else { return builder };
        let catalog = Arc::clone(catalog);
        let assigned = ownership.clone();
        let changing = ownership.clone();
        let builder = builder
            .assigned_topics(move |stored| assigned.is_assigned(stored), move || changing.generation());

        builder.ownership_check(move |stored| {
            let (is_owned, catalog) = (ownership.acquire(stored), Arc::clone(&catalog));
            async move { is_owned.await && catalog.refresh().await.is_ok() }
        })
    }

    /// Joins the cluster, if there is one. Blocks until topics can be assigned to `host`.
    pub(crate) fn join(
        &self,
        settings: &Settings,
        host: impl TopicHost,
    ) -> Result<Option<Membership>, Error> {
        let Some(Clustered { ownership, urls, .. }) = self.clustered() else { return Ok(None) };
        let options = JoinOptions::new(urls.encode())
            .cluster_name(&settings.cluster)
            .lease(settings.storage.lease)
            .shed_load(settings.storage.balances_load);
        match folio_broker::wait(ownership.join(options, host)) {
            Err(folio_cluster::Error::Config(cause)) => Err(Error::Config(format!(
                "{cause}; the brokers of a cluster need the same `clusterName`, and each its own \
                 `advertisedAddress` or ports"
            ))),
            joined => Ok(Some(joined?)),
        }
    }

    /// Returns the owner of a topic or partition, after assigning one if necessary. Waits during a move.
    pub fn owner<'a>(&'a self, name: &'a TopicName) -> BoxFuture<'a, Result<Owner, Refusal>> {
        Box::pin(async move {
            let Some(ownership) = self.ownership() else { return Ok(Owner::This) };
            let found = ownership.lookup(&name.stored()).await;
            match found.map_err(|error| Refusal::temporary(format!("cannot look up {name}: {error}")))? {
                folio_cluster::Owner::Other(address) => Urls::decode(&address).map(Owner::Other),
                _ => Ok(Owner::This),
            }
        })
    }

    /// Returns `true` if this broker is known to own a topic or partition. Does not ask etcd.
    pub fn owns(&self, name: &TopicName) -> bool {
        self.ownership().is_none_or(|ownership| ownership.owns(&name.stored()))
    }

    /// Returns `true` if this broker owns the topic that is stored as `stored`, or is about to.
    pub(crate) fn is_assigned(&self, stored: &str) -> bool {
        self.ownership().is_none_or(|ownership| ownership.is_assigned(stored))
    }

    /// Returns `true` if this broker owns a topic or partition, or is about to. Does not ask etcd.
    pub fn expects_to_own(&self, name: &TopicName) -> bool {
        self.is_assigned(&name.stored())
    }

    /// Fails with an error that makes clients look `name` up again, unless this broker may open it.
    pub(crate) async fn check_owner(&self, name: &TopicName) -> Result<(), Refusal> {
        match self.ownership() {
            Some(ownership) if !ownership.acquire(&name.stored()).await => {
                Err(Refusal::temporary(format!("this broker does not own {name}; look up its owner")))
            }
            _ => Ok(()),
        }
    }

    /// Moves the bundles of `topics` to the broker with the ID `destination`, or else to the least loaded others.
    pub fn transfer<'a>(
        &'a self,
        topics: &'a [TopicName],
        destination: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let Some(Clustered { ownership, urls, .. }) = self.clustered() else { return Ok(()) };
            let failed = |error| match error {
                folio_cluster::Error::Mismatch(_) => Refusal::permanent(error),
                _ => Refusal::temporary(format!("cannot move the topics: {error}")),
            };
            let mut addresses =
                ownership.other_brokers().await.map_err(failed)?.into_iter().chain([urls.encode()]);
            let address = destination.map(|id| {
                let found =
                    addresses.find(|address| Urls::decode(address).is_ok_and(|urls| urls.id() == Some(id)));
                found.ok_or_else(|| Refusal::temporary(format!("the broker {id:?} has left the cluster")))
            });
            let topics: Vec<_> = topics.iter().map(TopicName::stored).collect();
            ownership.transfer(&topics, address.transpose()?.as_deref()).await.map_err(failed)
        })
    }

    /// Returns a number that changes soon after topics may have been assigned to this broker.
    pub(crate) fn ownership_generation(&self) -> u64 {
        self.ownership().map_or(0, Ownership::generation)
    }

    /// Returns the other live brokers of the cluster.
    pub async fn other_brokers(&self) -> Result<Vec<Urls>, Refusal> {
        let Some(ownership) = self.ownership() else { return Ok(Vec::new()) };
        let addresses = ownership.other_brokers().await;
        let addresses =
            addresses.map_err(|error| Refusal::temporary(format!("cannot list the brokers: {error}")))?;
        addresses.iter().map(|address| Urls::decode(address)).collect()
    }

    /// Returns `false` if this is a broker of a cluster that has no valid lease.
    pub fn has_lease(&self) -> bool {
        self.ownership().is_none_or(Ownership::is_member)
    }

    /// Returns the number of live brokers that this one last saw, including itself.
    pub(crate) fn live_brokers(&self) -> usize {
        self.ownership().map_or(1, Ownership::broker_count)
    }

    /// Returns the URLs that this broker advertises, or `None` outside a cluster.
    pub fn own_urls(&self) -> Option<Urls> {
        Some(self.clustered()?.urls.clone())
    }

    /// Returns a producer name that neither another broker nor a later process generates.
    ///
    /// It has the form of a name that a topic generates, so that deduplication forgets it before any chosen name.
    pub fn producer_name(&self, unique_id: u64) -> String {
        match self.clustered() {
            Some(member) => format!("folio-{}-{unique_id}", member.instance),
            None => format!("folio-0-{unique_id}"),
        }
    }

    /// Wakes the task that waits in [`lease_lost`](Self::lease_lost).
    pub(crate) fn notify_lease_lost(&self) {
        if let Some(member) = self.clustered() {
            member.lease_lost.notify_one();
        }
    }

    /// Completes when the connections must be closed, because this broker has lost all its topics at once.
    ///
    /// Only one task may wait for this. Cancel safe.
    pub async fn lease_lost(&self) {
        match self.clustered() {
            Some(member) => member.lease_lost.notified().await,
            None => std::future::pending().await,
        }
    }
}
