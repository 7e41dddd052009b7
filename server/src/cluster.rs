//! Decides which broker of a cluster serves a topic. A server outside a cluster serves all of them.

mod lifecycle;
mod urls;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use folio_broker::BrokerBuilder;
use folio_cluster::{Cluster, Ownership};
use tokio::sync::Notify;

use crate::catalog::Catalog;
use crate::config::Settings;
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;

pub(crate) use self::lifecycle::{connect, join, stop};
pub(crate) use self::urls::Urls;

/// The broker that serves a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    This,
    Other(Urls),
}

/// The state that a server has as one of the brokers of a cluster.
pub(crate) struct Member {
    ownership: Ownership,
    urls: Urls,
    /// A random number that keeps the names that this process generates apart from those of other brokers.
    instance: u64,
    lease_lost: Notify,
}

impl Member {
    /// Fails if the settings give the server no address that others can use. Its ports must be bound.
    pub(crate) fn new(cluster: &Cluster, settings: &Settings) -> Result<Self, String> {
        Ok(Self {
            ownership: cluster.ownership(),
            urls: Urls::advertised(settings)?,
            instance: RandomState::new().hash_one(std::process::id()),
            lease_lost: Notify::new(),
        })
    }

    /// Makes `builder` start a broker that opens only the topics that `member` owns, if there is one.
    ///
    /// Each open first refreshes `catalog`, because an outdated policy could delete the topic's messages.
    pub(crate) fn restrict(
        member: Option<&Self>,
        catalog: &Arc<Catalog>,
        builder: BrokerBuilder,
    ) -> BrokerBuilder {
        let Some(ownership) = member.map(|member| member.ownership.clone()) else { return builder };
        let catalog = Arc::clone(catalog);
        builder.ownership_check(move |stored| {
            let (is_owned, catalog) = (ownership.acquire(stored), Arc::clone(&catalog));
            async move { is_owned.await && catalog.refresh().await.is_ok() }
        })
    }
}

impl Service {
    fn ownership(&self) -> Option<&Ownership> {
        self.member.as_ref().map(|member| &member.ownership)
    }

    /// Returns the owner of a topic or partition, after assigning one if necessary. Waits during a move.
    pub(crate) async fn owner(&self, name: &TopicName) -> Result<Owner, Refusal> {
        let Some(ownership) = self.ownership() else { return Ok(Owner::This) };
        let found = ownership.lookup(&name.stored()).await;
        match found.map_err(|error| Refusal::temporary(format!("cannot look up {name}: {error}")))? {
            folio_cluster::Owner::Other(address) => Urls::decode(&address).map(Owner::Other),
            _ => Ok(Owner::This),
        }
    }

    /// Returns `true` if this broker is known to own a topic or partition. Does not ask etcd.
    pub(crate) fn owns(&self, name: &TopicName) -> bool {
        self.ownership().is_none_or(|ownership| ownership.owns(&name.stored()))
    }

    /// Returns `true` if this broker owns the topic that is stored as `stored`, or is about to.
    pub(crate) fn is_assigned(&self, stored: &str) -> bool {
        self.ownership().is_none_or(|ownership| ownership.is_assigned(stored))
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

    /// Returns a number that changes soon after topics may have been assigned to this broker.
    pub(crate) fn ownership_generation(&self) -> u64 {
        self.ownership().map_or(0, Ownership::generation)
    }

    /// Returns the other live brokers of the cluster.
    pub(crate) async fn other_brokers(&self) -> Result<Vec<Urls>, Refusal> {
        let Some(ownership) = self.ownership() else { return Ok(Vec::new()) };
        let addresses = ownership.other_brokers().await;
        let addresses =
            addresses.map_err(|error| Refusal::temporary(format!("cannot list the brokers: {error}")))?;
        addresses.iter().map(|address| Urls::decode(address)).collect()
    }

    /// Returns `false` if this is a broker of a cluster that has no valid lease.
    pub(crate) fn is_member(&self) -> bool {
        self.ownership().is_none_or(Ownership::is_member)
    }

    /// Returns the number of live brokers that this one last saw, including itself.
    pub(crate) fn live_brokers(&self) -> usize {
        self.ownership().map_or(1, Ownership::broker_count)
    }

    /// Returns the URLs that this broker advertises, or `None` outside a cluster.
    pub(crate) fn own_urls(&self) -> Option<Urls> {
        self.member.as_ref().map(|member| member.urls.clone())
    }

    /// Returns a producer name that neither another broker nor a later process generates.
    pub(crate) fn unique_producer_name(&self) -> String {
        match &self.member {
            Some(member) => format!("folio-{}-{}", member.instance, self.unique_id()),
            None => format!("folio-{}", self.unique_id()),
        }
    }

    /// Completes when the connections must be closed, because this broker has lost all its topics at once.
    ///
    /// Only one task may wait for this. Cancel safe.
    pub(crate) async fn lease_lost(&self) {
        match &self.member {
            Some(member) => member.lease_lost.notified().await,
            None => std::future::pending().await,
        }
    }
}
