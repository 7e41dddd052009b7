//! Tests ownership with paused time, on hosts that only record which topics they have open.

mod balance;
mod faults;
mod formats;
mod moves;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use folio_ledger::storage::MetadataStore;
use folio_ledger::{Answer, Done, LedgerError, ask};
use folio_sync::Mutex;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::{JoinOptions, Membership, Owner, Ownership, TopicHost};
use crate::error::Error;
use crate::log::LogOptions;
use crate::test_util::{Link, MemoryEngines};
use crate::threads::Threads;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Topics {
    open: BTreeSet<String>,
    /// While this is set, unloading does not finish, and its callbacks are stored here.
    hung: Option<Vec<Done<(), LedgerError>>>,
    lost_leases: usize,
    /// The load of each open topic.
    load: u64,
    suspends_shedding: bool,
}

#[derive(Clone, Default)]
struct Host(Arc<Mutex<Topics>>);

impl TopicHost for Host {
    type Error = LedgerError;

    fn loaded_topics(&self) -> Vec<String> {
        self.0.lock().open.iter().cloned().collect()
    }

    fn unload(&self, topic: &str) -> Answer<(), LedgerError> {
        ask(|done| {
            let mut topics = self.0.lock();
            topics.open.remove(topic);
            match &mut topics.hung {
                Some(hung) => hung.push(done),
                None => done.complete(Ok(())),
            }
        })
    }

    fn loads(&self) -> Vec<(String, u64)> {
        let topics = self.0.lock();
        topics.open.iter().map(|topic| (topic.clone(), topics.load)).collect()
    }

    fn may_shed(&self) -> bool {
        !self.0.lock().suspends_shedding
    }

    fn lease_lost(&self) {
        self.0.lock().lost_leases += 1;
    }
}

struct Node {
    link: Link,
    ownership: Ownership,
    metadata: Box<dyn MetadataStore>,
    host: Host,
    membership: Option<Membership>,
}

impl Node {
    fn new(engines: &MemoryEngines) -> Self {
        let link = engines.link();
        let cluster = link.connect_with(Threads::borrowed(Handle::current()), LogOptions::default());
        let metadata = Box::new(cluster.metadata());
        Self { link, ownership: cluster.ownership(), metadata, host: Host::default(), membership: None }
    }

    async fn try_join(&mut self, options: JoinOptions) -> Result<(), Error> {
        self.membership = Some(self.ownership.join(options, self.host.clone()).await?);
        Ok(())
    }

    async fn join(engines: &MemoryEngines, address: &str) -> Self {
        let mut node = Self::new(engines);
        node.try_join(JoinOptions::new(address)).await.unwrap();
        node
    }

    async fn leave(&mut self) -> Result<(), Error> {
        self.membership.take().unwrap().leave().await
    }

    /// Opens `topic` if the node may. Like a broker, it detects if it lost the topic during the check.
    async fn open(&self, topic: &str) -> bool {
        let may_open = self.ownership.acquire(topic).await && self.ownership.owns(topic);
        if may_open {
            self.host.0.lock().open.insert(topic.to_owned());
        }
        may_open
    }

    /// Opens those of `count` topics that the node may open, and returns them.
    async fn open_all(&self, count: usize) -> Vec<String> {
        for topic in topics(count) {
            self.open(&topic).await;
        }
        self.host.loaded_topics()
    }

    async fn lookup(&self, topic: &str) -> Owner {
        self.ownership.lookup(topic).await.unwrap()
    }
}

fn topics(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|index| format!("topic-{index}"))
}

fn other(address: &str) -> Owner {
    Owner::Other(address.to_owned())
}

#[tokio::test(start_paused = true)]
async fn a_lookup_claims_a_topic_for_a_broker_that_learns_of_it_later() {
    let engines = MemoryEngines::new();
    let (a, b, observer) =
        (Node::join(&engines, "a").await, Node::join(&engines, "b").await, Node::new(&engines));
    let mut counts = [0, 0];
    for topic in topics(50) {
        let is_on_a = observer.lookup(&topic).await == other("a");
        let (owner, address, bystander) = if is_on_a { (&a, "a", &b) } else { (&b, "b", &a) };
        assert_eq!(bystander.lookup(&topic).await, other(address));
        assert!(!bystander.open(&topic).await && !observer.open(&topic).await);
        assert!(owner.open(&topic).await);
        assert_eq!(owner.lookup(&topic).await, Owner::This);
        counts[usize::from(is_on_a)] += 1;
    }
    assert!(counts[0] > 10 && counts[1] > 10, "{counts:?}");
    assert_eq!(a.ownership.other_brokers().await.unwrap(), ["b"]);
}

#[tokio::test(start_paused = true)]
async fn each_stored_topic_is_assigned_to_one_broker_without_a_lookup() {
    let engines = MemoryEngines::new();
    let nodes = [Node::join(&engines, "a").await, Node::join(&engines, "b").await];
    sleep(SECOND).await;
    for topic in topics(50) {
        let assigned = nodes.each_ref().map(|node| node.ownership.is_assigned(&topic));
        assert_ne!(assigned[0], assigned[1]);
        assert_eq!([nodes[0].open(&topic).await, nodes[1].open(&topic).await], assigned);
    }
    assert_eq!(nodes.each_ref().map(|node| node.ownership.broker_count()), [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn conflicting_and_invalid_options_are_refused() {
    let engines = MemoryEngines::new();
    let (mut a, mut b) = (Node::join(&engines, "a").await, Node::new(&engines));
    for (options, cause) in [
        (JoinOptions::new("a"), "the same address"),
        (JoinOptions::new("b").cluster_name("eu"), r#"the cluster name is "eu""#),
        (JoinOptions::new("b").lease(Duration::ZERO), "whole number of seconds"),
        (JoinOptions::new("b").lease(SECOND * 3 / 2), "whole number of seconds"),
        (JoinOptions::new("b").lease(SECOND * 601), "from 1 to 600"),
    ] {
        let error = b.try_join(options).await.unwrap_err();
        assert!(matches!(&error, Error::Config(text) if text.contains(cause)), "{error}");
    }
    assert!(a.try_join(JoinOptions::new("c")).await.unwrap_err().to_string().contains("only once"));
    assert_eq!(a.open_all(20).await.len(), 20);
    b.try_join(JoinOptions::new("b")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_of_two_concurrent_joins_with_different_cluster_names_is_refused() {
    let engines = MemoryEngines::new();
    let (mut a, mut b) = (Node::new(&engines), Node::new(&engines));
    for node in [&a, &b] {
        node.link.set_faults(crate::test_util::Faults { latency: SECOND / 10, ..Default::default() });
    }
    let joined = tokio::join!(
        a.try_join(JoinOptions::new("a").cluster_name("eu")),
        b.try_join(JoinOptions::new("b").cluster_name("us"))
    );
    assert_ne!(joined.0.is_ok(), joined.1.is_ok(), "{joined:?}");
}
