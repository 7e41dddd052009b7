//! Keeps the remotes of each topic equal to its replication clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use folio_broker::ledger::{HELD_PROPERTY, Properties, StoredLedger};
use folio_broker::{InitialPosition, RemoteOptions, RemoteState, Topic};
use futures_util::{StreamExt, stream};
use tokio::sync::{Mutex, MutexGuard};

use super::{Replication, pulsar};
use crate::catalog::{Key, Kind};
use crate::names::{Prefix, TopicName};
use crate::policy::table::delivery::REPLICATOR_RATE;
use crate::policy::topic_key;
use crate::refusal::Refusal;

/// The ledger property that lists the remotes that the server has added, separated by commas. Other remotes
/// belong to a program that embeds the server.
pub const MANAGED: &str = "folio.geo";
/// Replaces [`MANAGED`] for a topic with its own list of clusters. Earlier releases do not know such lists, and
/// would discard the backlog of a managed remote that the namespace does not have.
pub const MANAGED_FOR_TOPIC: &str = "folio.geo.topic";

/// The entries and bytes that one topic may have in flight to one cluster.
const MAX_PENDING: (usize, u64) = (10_000, 4 << 20);
/// The topics whose remotes are updated at a time, so that their writes share syncs.
const CONCURRENT_UPDATES: usize = 32;

/// A fixed number of locks, which topics share by the hashes of their names.
pub(super) struct TopicLocks {
    hasher: RandomState,
    locks: Vec<Mutex<()>>,
}

impl TopicLocks {
    pub(super) fn new() -> Self {
        Self { hasher: RandomState::new(), locks: (0..=u8::MAX).map(|_| Mutex::new(())).collect() }
    }

    async fn lock(&self, topic: &Topic) -> MutexGuard<'_, ()> {
        let [index, ..] = self.hasher.hash_one(topic.name()).to_le_bytes();
        self.locks[usize::from(index)].lock().await
    }

    /// Waits until each lock that is held now has been released.
    async fn wait_for_holders(&self) {
        for lock in &self.locks {
            drop(lock.lock().await);
        }
    }
}

fn listed(properties: &Properties, property: &str) -> BTreeSet<String> {
    let names = properties.get(property).into_iter().flat_map(|names| names.split_terminator(','));
    names.map(str::to_owned).collect()
}

/// Returns the remotes that the server has added.
pub(super) fn managed(properties: &Properties) -> BTreeSet<String> {
    &listed(properties, MANAGED) | &listed(properties, MANAGED_FOR_TOPIC)
}

async fn set_listed(topic: &Topic, property: &str, names: BTreeSet<String>) -> Result<(), Refusal> {
    if listed(&topic.ledger().properties(), property) == names {
        return Ok(());
    }
    let value = Vec::from_iter(names).join(",");
    topic.ledger().set_property(property, &value).await.map_err(Refusal::temporary)
}

/// The changes that a topic's remotes need.
#[derive(Default)]
struct Plan {
    /// The remotes that the server manages afterwards.
    wanted: BTreeSet<String>,
    add: Vec<RemoteOptions>,
    remove: Vec<String>,
    has_own_list: bool,
}

impl Plan {
    /// Returns the property that must list the wanted remotes, and the one that must be empty.
    fn properties(&self) -> (&'static str, &'static str) {
        if self.has_own_list { (MANAGED_FOR_TOPIC, MANAGED) } else { (MANAGED, MANAGED_FOR_TOPIC) }
    }
}

impl Replication {
    fn plan(&self, name: &TopicName, topic: &Topic, managed: &BTreeSet<String>) -> Plan {
        let own = self.own_clusters(name);
        let mut plan = Plan { has_own_list: own.is_some(), ..Plan::default() };
        let destinations = self.remote_clusters(own.unwrap_or_else(|| self.clusters_of(&name.namespace)));
        if destinations.is_empty() && managed.is_empty() {
            return plan;
        }
        let rate = self.topics.policies.get(&REPLICATOR_RATE, name).unwrap_or_default();
        let setting = self.setting.lock().clone().filter(|(key, _)| {
            *key == topic_key(name) || !plan.has_own_list && *key == Key::namespace(&name.namespace)
        });
        let mut current: BTreeMap<_, _> =
            topic.remotes().into_iter().map(|remote| (remote.name.clone(), remote)).collect();
        for cluster in destinations {
            let existing = current.remove(&cluster);
            if existing.is_some() && !managed.contains(&cluster) {
                continue;
            }
            let mut options = RemoteOptions::geo(&self.settings.cluster, &cluster);
            (options.max_pending, options.max_pending_bytes) = MAX_PENDING;
            (options.rate.messages, options.rate.bytes) = (rate.messages, rate.bytes);
            options.is_rate_relative = rate.is_relative;
            options.step_budget = self.settings.replication_steps;
            // Once the clusters are set, a topic without the remote is newer than the change, or was not reached
            // by it. Starting at the earliest entry then misses nothing.
            let is_new_cluster = setting.as_ref().is_some_and(|(_, before)| !before.contains(&cluster));
            // A repair may have lost the remote of a topic that it holds, along with its backlog.
            let awaits_release = topic.ledger().properties().contains_key(HELD_PROPERTY);
            let start = if is_new_cluster && !awaits_release {
                InitialPosition::Latest
            } else {
                InitialPosition::Earliest
            };
            options.start = existing.as_ref().map_or(start, |existing| existing.options.start);
            // A damaged setting pauses a remote until it is added again.
            if existing
                .is_none_or(|existing| existing.options != options || existing.state == RemoteState::Paused)
            {
                plan.add.push(options);
            }
            plan.wanted.insert(cluster);
        }
        plan.remove = current.into_keys().filter(|name| managed.contains(name)).collect();
        plan
    }

    /// Gives `topic` the remotes that its clusters ask for. Called each time a client opens a topic.
    pub(crate) async fn attach(&self, name: &TopicName, topic: &Topic) -> Result<(), Refusal> {
        if !name.is_persistent {
            return Ok(());
        }
        let managed = managed(&topic.ledger().properties());
        let plan = self.plan(name, topic, &managed);
        let is_tracked = || self.replicated.lock().contains(topic.name());
        if plan.add.is_empty() && plan.wanted == managed && (managed.is_empty() || is_tracked()) {
            return Ok(());
        }
        self.apply(name, topic).await
    }

    async fn apply(&self, name: &TopicName, topic: &Topic) -> Result<(), Refusal> {
        let _changing = self.changing.lock(topic).await;
        let managed = managed(&topic.ledger().properties());
        let plan = self.plan(name, topic, &managed);
        let ((property, other), Plan { wanted, add, remove, .. }) = (plan.properties(), plan);
        let failed = |error| Refusal::temporary(format!("cannot change the replication of {name}: {error}"));
        // A property lists a remote for as long as it may exist, so that a crash cannot orphan it.
        set_listed(topic, property, &managed | &wanted).await?;
        set_listed(topic, other, BTreeSet::new()).await?;
        for options in add {
            self.register(&options.cluster).await;
            // An unreadable remote would otherwise keep every client from opening the topic.
            let add =
                if managed.contains(&options.cluster) { Topic::repair_remote } else { Topic::add_remote };
            add(topic, options).await.map_err(failed)?;
        }
        for remote in remove {
            topic.remove_remote(&remote).await.map_err(failed)?;
        }
        for cluster in managed.difference(&wanted) {
            pulsar::release_chunks(topic, cluster).await.map_err(Refusal::temporary)?;
        }
        if wanted.is_empty() {
            self.replicated.lock().remove(topic.name());
        } else {
            self.replicated.lock().insert(topic.name().to_owned());
        }
        set_listed(topic, property, wanted).await
    }

    /// Opens the topic `stored` and updates its remotes, unless it is deleted or assigned to another broker.
    pub(super) async fn update_topic(&self, stored: &str) -> Result<(), Refusal> {
        let Some(name) = TopicName::from_stored(stored).filter(|name| name.is_persistent) else {
            return Ok(());
        };
        if self.topics.member.is_assigned(stored)
            && let Some(topic) = self.topics.stored(&name).await?
        {
            return self.apply(&name, &topic).await;
        }
        self.replicated.lock().remove(stored);
        Ok(())
    }

    /// Applies the replication settings of a namespace's or a topic's record on this broker.
    pub(crate) async fn update(&self, key: &Key) -> Result<(), Refusal> {
        if key.kind() != Kind::Topic {
            return self.update_namespace(key.name()).await;
        }
        let name = TopicName::parse(key.name())?;
        // A change in progress may have read the previous settings, and must be listed below.
        self.changing.wait_for_holders().await;
        let mut ledgers = self.topics.stored_ledgers(&Prefix::partitions(&name)).await?;
        if name.is_persistent {
            ledgers.extend(self.topics.broker.ledger_factory().find(&name.stored()).await?);
        }
        self.update_ledgers(ledgers, |part| topic_key(part) == *key).await
    }

    /// Applies the replication settings of `namespace` to its topics on this broker.
    pub(crate) async fn update_namespace(&self, namespace: &str) -> Result<(), Refusal> {
        // A change in progress may have read the previous settings, and must be listed below.
        self.changing.wait_for_holders().await;
        let ledgers = self.topics.stored_ledgers(&Prefix::of(namespace)).await?;
        self.update_ledgers(ledgers, |name| name.namespace == namespace).await
    }

    /// Updates the selected topics that have or need remotes. Returns the first error.
    async fn update_ledgers(
        &self,
        ledgers: Vec<StoredLedger>,
        is_selected: impl Fn(&TopicName) -> bool,
    ) -> Result<(), Refusal> {
        let mut selected = Vec::new();
        for stored in ledgers {
            let Some(name) = TopicName::from_stored(&stored.name).filter(&is_selected) else { continue };
            if self.has_destinations(&name) || !managed(&stored.properties).is_empty() {
                selected.push((name, stored.name));
            }
        }

        let updates = stream::iter(selected).map(|(name, stored)| self.update_ledger(name, stored));
        let mut updates = updates.buffer_unordered(CONCURRENT_UPDATES);
        let mut result = Ok(());
        while let Some(updated) = updates.next().await {
            result = result.and(updated);
        }
        result
    }

    /// Like [`update_topic`](Self::update_topic), but fails only if this broker owns the topic.
    async fn update_ledger(&self, name: TopicName, stored: String) -> Result<(), Refusal> {
        let updated = self.update_topic(&stored).await;
        if updated.is_err() {
            // The supervisor tries again if the topic is closed.
            self.replicated.lock().insert(stored);
        }
        if self.topics.member.owns(&name) { updated } else { Ok(()) }
    }
}
