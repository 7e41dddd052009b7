//! Assigns topics to the brokers of a cluster.
//!
//! Each broker holds an etcd lease. Topics hash into 4,096 bundles, and a bundle is owned by the broker whose
//! lease its key is attached to. The first [`lookup`] of a free bundle claims it for the broker that
//! rendezvous hashing prefers, which learns of that when it is asked to open a topic. When a broker joins,
//! the others [hand over](handover) the bundles that now prefer it. Bundles can also be [transferred](transfer),
//! on request or [by load](shed), and a broker that cannot [reach] the bucket gives up all of its own.
//!
//! Ownership only keeps brokers from competing. If two of them do open a topic, the stores fence the first.

mod bundle;
mod handover;
mod host;
mod lookup;
mod membership;
mod reach;
mod record;
mod shed;
mod state;
#[cfg(test)]
mod tests;
mod transfer;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;

use self::bundle::Bundle;
use self::record::Member;
use self::state::State;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::kv::{Kv, LeaseId};
use crate::log::Log;
use crate::threads::Threads;

pub use self::host::TopicHost;
pub use self::membership::{JoinOptions, Membership};

/// The broker that owns a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Owner {
    /// The broker that asked.
    This,
    /// The broker that joined with this [address](JoinOptions::new).
    Other(String),
}

/// The part of an [`Ownership`] that its tasks may keep.
struct Shared {
    kv: Arc<dyn Kv>,
    log: Arc<Log>,
    state: Mutex<State>,
    started_at: Instant,
    /// The remaining time of each lease, by the period since `started_at` in which it was read.
    remaining: Cache<(LeaseId, u128), Duration>,
}

/// One broker's view of the topics' owners. Clones share it, and any executor can await its futures.
///
/// Pass [`acquire`](Self::acquire) to the broker as its ownership check, and then [`join`](Self::join).
///
/// ```
/// use folio_broker::{Answer, Broker, Error, wait};
/// use folio_cluster::{JoinOptions, Owner, TopicHost};
///
/// struct Host(Broker);
///
/// impl TopicHost for Host {
///     type Error = Error;
///
///     fn loaded_topics(&self) -> Vec<String> {
///         self.0.loaded_topics()
///     }
///
///     fn unload(&self, topic: &str) -> Answer<(), Error> {
///         self.0.unload_topic(topic)
///     }
/// }
///
/// # let cluster = folio_cluster::test_util::MemoryEngines::new().link().connect()?;
/// let ownership = cluster.ownership();
/// let check = ownership.clone();
/// let broker = Broker::builder()
///     .ownership_check(move |topic| check.acquire(topic))
///     .with_stores(cluster.log(), cluster.metadata())?;
/// let membership = wait(ownership.join(JoinOptions::new("10.0.0.1:7000"), Host(broker.clone())))?;
///
/// match wait(ownership.lookup("orders"))? {
///     Owner::Other(address) => println!("send the request to {address}"),
///     _ => drop(wait(broker.create_topic("orders"))?),
/// }
///
/// wait(membership.leave())?;
/// wait(broker.close())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Ownership {
    shared: Arc<Shared>,
    threads: Arc<Threads>,
}

impl Cluster {
    /// Returns a new view of the topics' owners, for one broker. It owns nothing until it has joined.
    pub fn ownership(&self) -> Ownership {
        let shared = Arc::new(Shared {
            kv: Arc::clone(&self.kv),
            log: Arc::clone(&self.log),
            state: Mutex::new(State::new(Arc::clone(&self.usage.takeovers))),
            started_at: Instant::now(),
            remaining: Cache::new(1_024),
        });
        Ownership { shared, threads: Arc::clone(&self.threads) }
    }
}

impl Ownership {
    /// Returns the owner of `topic`, after assigning one if necessary.
    ///
    /// Waits while the topic is moving, and while its owner has stopped renewing a lease that has not
    /// expired yet. It can be called without joining.
    ///
    /// # Errors
    /// Fails if etcd is unavailable, or if the topic still has no owner after 8 seconds.
    pub async fn lookup(&self, topic: &str) -> Result<Owner, Error> {
        let (shared, bundle) = (Arc::clone(&self.shared), Bundle::of(topic));
        if self.owns(topic) {
            return Ok(Owner::This);
        }
        self.threads.run(async move { shared.lookup(bundle).await }).await
    }

    /// Returns `true` if this broker may open `topic`, after claiming it if it is free and assigned here.
    ///
    /// Returns `false` at once if the topic is moving. Also returns `false` if etcd is unavailable and the
    /// topic is not known to be owned.
    pub fn acquire(&self, topic: &str) -> impl Future<Output = bool> + Send + use<> {
        let (shared, bundle) = (Arc::clone(&self.shared), Bundle::of(topic));
        let asked =
            (!self.owns(topic)).then(|| self.threads.run(async move { shared.acquire(bundle).await }));
        async {
            let Some(asked) = asked else { return true };
            asked.await.inspect_err(|error| tracing::debug!(%error, "cannot read a topic's owner"))
                == Ok(true)
        }
    }

    /// Returns `true` if this broker is known to own `topic`. Does not ask etcd.
    pub fn owns(&self, topic: &str) -> bool {
        self.shared.state.lock().owns(Bundle::of(topic))
    }

    /// Returns `true` if this broker owns `topic`, or should own it among the brokers that it last saw.
    ///
    /// Use this to divide background work on stored topics. Does not ask etcd.
    pub fn is_assigned(&self, topic: &str) -> bool {
        let (state, bundle) = (self.shared.state.lock(), Bundle::of(topic));
        state.owns(bundle) || state.is_preferred(bundle)
    }

    /// Returns a number that grows soon after a broker has joined, left or finished handing over topics.
    pub fn generation(&self) -> u64 {
        self.shared.state.lock().generation
    }

    /// Returns `true` if this broker has joined, and its lease cannot have expired.
    pub fn is_member(&self) -> bool {
        self.shared.state.lock().lease().is_some()
    }

    /// Returns the number of live brokers that this one last saw, including itself. Does not ask etcd.
    pub fn broker_count(&self) -> usize {
        self.shared.state.lock().view.members.len()
    }

    /// Returns the addresses of the other live brokers.
    ///
    /// # Errors
    /// Fails if etcd is unavailable.
    pub async fn other_brokers(&self) -> Result<Vec<String>, Error> {
        let kv = Arc::clone(&self.shared.kv);
        let members = self.threads.run(async move { Member::read_all(&*kv).await }).await?;
        let own = self.shared.state.lock().address.clone();
        let addresses = members.into_iter().map(|member| member.record.address);
        Ok(addresses.filter(|address| Some(address) != own.as_ref()).collect())
    }
}

impl fmt::Debug for Ownership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ownership").field("is_member", &self.is_member()).finish_non_exhaustive()
    }
}
