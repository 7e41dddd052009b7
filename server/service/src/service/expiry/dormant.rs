//! Sets the watches of a single server's closed topics aside, so that they cost a sweep nothing.
//!
//! Such a watch is *dormant*. It wakes when a deletion may be due, when its topic is opened, and when the
//! topic's own policies change. A *scan* reads the watched topics of a namespace whose policies have changed. The first
//! scan, and one a day for the changes that nothing reports, reads all. So does a scan when a watch that was
//! [forgotten](super::memory) would have been due. A watch that wakes late only delays a deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use folio_broker::{Error, StoredTopic, TopicChanges, wait};
use serde_json::Value;
use tokio::time::Instant;

use super::memory::{estimated_bytes, excess};
use super::watch::{Observed, Watch};
use super::{Listing, Watches};
use crate::catalog::{Key, Kind};
use crate::names::TopicName;
use crate::policy::table::RETENTION;
use crate::policy::table::expiry::{INACTIVE_TOPICS, SUBSCRIPTION_EXPIRY};
use crate::refusal::Refusal;
use crate::service::Service;
use crate::util::run_blocking;

const SCAN_INTERVAL: Duration = Duration::from_hours(24);
/// The number of topics that a scan reads at once.
const PAGE_NAMES: usize = if cfg!(test) { 3 } else { 1_024 };

/// The stored policies that decide when something is due, by record.
type Policies = BTreeMap<Key, [Option<Value>; 3]>;

pub(super) struct Dormant {
    changes: TopicChanges,
    scanned_at: Instant,
    policies: Policies,
    /// The namespaces whose policies have changed since the last scan.
    stale_namespaces: BTreeSet<String>,
    /// Each watch, and the time at which it wakes.
    watches: BTreeMap<TopicName, (Watch, Instant)>,
    deadlines: BTreeSet<(Instant, TopicName)>,
    /// The memory of `watches` and `deadlines`.
    bytes: usize,
    max_bytes: usize,
    /// The first time at which a watch that was forgotten since the last full scan would be due.
    forgotten_due: Option<Instant>,
    /// The topics that the next sweep must observe, even if it has lost their watches to an error.
    awake: BTreeSet<TopicName>,
    /// The partitioned topics that have a stored partition.
    with_partitions: BTreeSet<TopicName>,
}

impl Dormant {
    pub(super) fn new(service: &Service, max_bytes: usize) -> Self {
        Self {
            changes: service.topics.broker.track_topics(),
            scanned_at: Instant::now(),
            policies: Policies::new(),
            stale_namespaces: BTreeSet::new(),
            watches: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            bytes: 0,
            max_bytes,
            forgotten_due: None,
            awake: BTreeSet::new(),
            with_partitions: BTreeSet::new(),
        }
    }

    /// Takes over the watch of a closed topic. Drops it if only a change can make anything due.
    pub(super) fn insert(&mut self, service: &Service, name: TopicName, mut watch: Watch) {
        self.awake.remove(&name);

        let expiry = watch.suspend(service.checked_subscription_limit(&name).is_some());
        let Some(deadline) = service.due_time(&name, &watch).into_iter().chain(expiry).min() else { return };
        self.bytes += estimated_bytes(&name, &watch);
        self.deadlines.insert((deadline, name.clone()));
        self.watches.insert(name, (watch, deadline));

        if self.bytes > self.max_bytes {
            // Freeing a quarter at once keeps the sorting rare.
            let watches = self.watches.iter().map(|(name, (watch, _))| (name, watch));
            let excess = excess(service, watches, self.max_bytes / 4 * 3);
            for name in &excess.names {
                self.remove(name);
            }
            self.forgotten_due = self.forgotten_due.into_iter().chain(excess.first_due).min();
        }
    }

    fn remove(&mut self, name: &TopicName) -> Option<Watch> {
        let (name, (watch, deadline)) = self.watches.remove_entry(name)?;
        self.bytes -= estimated_bytes(&name, &watch);
        self.deadlines.remove(&(deadline, name));
        Some(watch)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &TopicName> {
        self.watches.keys()
    }

    pub(super) fn contains(&self, name: &TopicName) -> bool {
        self.watches.contains_key(name)
    }

    /// Makes the next listing include a topic, and moves its watch to `active` if that is dormant.
    pub(super) fn wake(&mut self, name: TopicName, active: &mut Watches) {
        if let Some(watch) = self.remove(&name) {
            active.insert(name.clone(), watch);
        }
        if name.is_persistent {
            self.awake.insert(name);
        }
    }

    /// Wakes the topics that are `open`, have changed or may be due, and reads the closed ones among them.
    pub(super) async fn list(
        &mut self,
        service: &Service,
        open: BTreeSet<TopicName>,
        active: &mut Watches,
    ) -> Result<Listing, Refusal> {
        for name in &open {
            self.wake(name.clone(), active);
        }

        let changed = self.changes.take();
        self.follow_policies(service, active);
        // This makes room for the watches that a scan adds.
        self.wake_due(active);

        let namespaces = std::mem::take(&mut self.stale_namespaces);
        let is_forgotten_due = self.forgotten_due.is_some_and(|time| time <= Instant::now());
        if changed.is_none() || is_forgotten_due || self.scanned_at.elapsed() >= SCAN_INTERVAL {
            self.scanned_at = Instant::now();
            self.forgotten_due = None;
            self.scan(service, |_| true).await?;
        } else if !namespaces.is_empty() {
            self.scan(service, |name| namespaces.contains(&name.namespace)).await?;
        }

        let mut changed = changed.unwrap_or_default();
        while !changed.is_empty() {
            let page = std::iter::from_fn(|| changed.pop_first()).take(PAGE_NAMES);
            let page = page.filter_map(|name| TopicName::from_stored(&name)).collect();
            self.follow_changes(service, page, active).await?;
        }
        self.wake_due(active);

        self.awake.retain(|name| service.is_watched(name));
        let closed = self.read(service, self.awake.difference(&open).cloned().collect()).await?;
        let watched = closed.into_iter().map(|(name, stored)| (name, Some(stored))).collect();
        Ok(Listing { watched, with_partitions: self.with_partitions.clone() })
    }

    fn wake_due(&mut self, active: &mut Watches) {
        let now = Instant::now();
        while let Some((_, name)) = self.deadlines.first().filter(|(deadline, _)| *deadline <= now) {
            self.wake(name.clone(), active);
        }
    }

    /// Wakes the `changed` topics that have a watch. Nothing of the others can be due yet, so theirs start dormant.
    async fn follow_changes(
        &mut self,
        service: &Service,
        changed: Vec<TopicName>,
        active: &mut Watches,
    ) -> Result<(), Refusal> {
        self.follow_partitions(service, &changed).await?;

        let mut new = Vec::new();
        for name in changed {
            if self.contains(&name) || self.awake.contains(&name) || active.contains_key(&name) {
                self.wake(name, active);
            } else if name.is_persistent && service.is_watched(&name) {
                new.push(name);
            }
        }

        for (name, stored) in self.read(service, new).await? {
            self.renew(service, name, Watch::default(), stored);
        }
        Ok(())
    }

    /// Updates a watch from the metadata of its closed topic, and takes it over.
    fn renew(&mut self, service: &Service, name: TopicName, mut watch: Watch, stored: StoredTopic) {
        watch.update(Observed::closed(stored));
        service.run_clocks(&name, &mut watch);
        self.insert(service, name, watch);
    }

    /// Wakes the topics whose own policies have changed, and marks the changed namespaces for a scan.
    pub(super) fn follow_policies(&mut self, service: &Service, active: &mut Watches) {
        let old = std::mem::take(&mut self.policies);
        let new = stored_policies(service);

        let mut changed_topics = BTreeSet::new();
        for key in old.keys().chain(new.keys()).filter(|key| old.get(key) != new.get(key)) {
            if key.kind() == Kind::Namespace {
                self.stale_namespaces.insert(key.name().to_owned());
            } else if let Ok(name) = TopicName::parse(key.name()) {
                for index in 0..service.topics.partitions(&name) {
                    self.wake(name.partition(index), active);
                }
                changed_topics.insert(name.clone());
                self.wake(name, active);
            }
        }

        // A topic that is only named like a partition has those policies too.
        if !changed_topics.is_empty() {
            let inherits =
                |name: &&TopicName| name.parent().is_some_and(|(parent, _)| changed_topics.contains(&parent));
            for name in self.watches.keys().filter(inherits).cloned().collect::<Vec<_>>() {
                self.wake(name, active);
            }
        }

        self.policies = new;
    }

    /// Updates `with_partitions` for the partitions among `changed`, which may have been created or deleted.
    async fn follow_partitions(&mut self, service: &Service, changed: &[TopicName]) -> Result<(), Refusal> {
        if !service.live.current().expiry.deletes_partitioned {
            return Ok(());
        }

        let by_parent: BTreeMap<_, _> =
            changed.iter().filter_map(|name| Some((name.parent()?.0, name))).collect();
        for (parent, partition) in by_parent {
            // The first check usually saves the second, which reads every partition.
            if service.is_stored(partition).await? || service.has_stored_partition(&parent).await? {
                self.with_partitions.insert(parent);
            } else {
                self.with_partitions.remove(&parent);
            }
        }
        Ok(())
    }

    /// Renews the dormant watches of the selected topics: each that is watched and not awake gets one.
    async fn scan(
        &mut self,
        service: &Service,
        is_selected: impl Fn(&TopicName) -> bool,
    ) -> Result<(), Refusal> {
        self.with_partitions.clear();
        self.deadlines.retain(|(_, name)| !is_selected(name));
        let (mut previous, others): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.watches).into_iter().partition(|(name, _)| is_selected(name));
        self.watches = others;
        self.bytes = self.watches.iter().map(|(name, (watch, _))| estimated_bytes(name, watch)).sum();

        let mut next = Some(String::new());
        while let Some(from) = next.take() {
            let mut page = service.topics.broker.ledger_factory().names_from(&from, PAGE_NAMES).await?;
            if page.len() == PAGE_NAMES {
                next = page.pop();
            }

            let mut names: Vec<_> = page.iter().filter_map(|name| TopicName::from_stored(name)).collect();
            if service.live.current().expiry.deletes_partitioned {
                self.with_partitions.extend(names.iter().filter_map(TopicName::parent).map(|(name, _)| name));
            }
            names.retain(|name| {
                name.is_persistent
                    && is_selected(name)
                    && service.is_watched(name)
                    && !self.awake.contains(name)
            });

            for (name, stored) in self.read(service, names).await? {
                let watch = previous.remove(&name).map_or_default(|(watch, _)| watch);
                self.renew(service, name, watch, stored);
            }
        }
        Ok(())
    }

    /// Reads closed topics. Forgets those that do not exist, and keeps the unreadable ones awake to try again.
    async fn read(
        &mut self,
        service: &Service,
        names: Vec<TopicName>,
    ) -> Result<Vec<(TopicName, StoredTopic)>, Refusal> {
        // A store on disk is read on the calling thread.
        let broker = service.topics.broker.clone();
        let results = run_blocking(move || -> Vec<(Result<_, Error>, _)> {
            names.into_iter().map(|name| (wait(broker.stored_topic(&name.stored())), name)).collect()
        });

        let mut found = Vec::new();
        for (result, name) in results.await.map_err(Refusal::temporary)? {
            match result {
                Ok(Some(stored)) => found.push((name, stored)),
                Ok(None) => drop(self.awake.remove(&name)),
                Err(_) => drop(self.awake.insert(name)),
            }
        }
        Ok(found)
    }
}

fn stored_policies(service: &Service) -> Policies {
    let fields = [INACTIVE_TOPICS.name(), SUBSCRIPTION_EXPIRY.name(), RETENTION.name()];

    let mut policies = Policies::new();
    for kind in [Kind::Namespace, Kind::Topic] {
        for name in service.catalog.names(kind, "") {
            let key = Key::new(kind, &name);
            let values = fields.map(|field| service.catalog.get(&key, field));
            if values.iter().any(Option::is_some) {
                policies.insert(key, values);
            }
        }
    }
    policies
}
