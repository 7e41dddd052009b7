//! Notifies pattern subscriptions when persistent topics are created or deleted.
//!
//! The broker that changes a topic queues its name for itself and for the other brokers. A broker with
//! watchers in that namespace then reads the state of that one topic, so notices may arrive late, twice or out
//! of order. It also lists the watched namespaces periodically, because a notice can be lost and some clients
//! do not poll while they have a watcher.

mod announced;
mod pattern;
mod tasks;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use folio_broker::MemoryReservation;
use folio_sync::Mutex;
use futures_util::future::BoxFuture;
use tokio::sync::Notify;

use self::announced::Announced;
pub(crate) use self::pattern::Pattern;
use super::Service;
use crate::limits::{Share, Total};
use crate::names::{Prefix, TopicName};
use crate::refusal::Refusal;

/// The maximum number of watchers on a broker.
const MAX_WATCHERS: usize = 10_000;
/// The number of recently changed topics that are remembered for watchers that have yet to connect.
const MAX_RECENT: usize = 256;
/// The number of matching topics that a client may have missed before its watcher connected.
const MAX_MISSED: usize = 16;

/// Topics, each with its number of partitions or 0.
type Listing = BTreeMap<TopicName, u32>;

/// What a watcher reports. The names are those of topics without partitions, and of partitions.
pub enum Report {
    /// All matching topics. This is the first report.
    Initial { topics: Vec<String>, hash: String },
    /// Changes of the namespace, of which at least one [matches](Watcher::matches). All watchers share them.
    Changed(Arc<[Change]>),
}

/// A subscription to the changes of a namespace, which ends when it is dropped.
pub struct Watcher {
    pattern: Pattern,
    namespace: Arc<Namespace>,
    report: Box<dyn Fn(Report) + Send + Sync>,
    /// The number of listings of the namespace that had started when this watcher was created.
    earlier_listings: u64,
    _counted: Share,
    _memory: MemoryReservation,
}

impl Watcher {
    pub fn matches(&self, change: &Change) -> bool {
        self.pattern.matches(&change.topic)
    }
}

/// A namespace that has watchers.
#[derive(Default)]
struct Namespace {
    name: String,
    /// The number of listings that have started.
    listings: AtomicU64,
    /// Held from reading the topics until their changes are reported, which keeps the reports in order.
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
struct State {
    topics: Listing,
    /// The number of the last listing that has succeeded, counted from 1.
    listing: u64,
    watchers: Vec<Weak<Watcher>>,
}

/// The names of changed topics, each with whether the topic was deleted at some point.
#[derive(Default)]
struct Queue {
    names: Mutex<BTreeMap<TopicName, bool>>,
    pushed: Notify,
}

impl Queue {
    fn push(&self, name: &TopicName, was_deleted: bool) {
        *self.names.lock().entry(name.clone()).or_default() |= was_deleted;
        self.pushed.notify_one();
    }

    async fn take(&self) -> BTreeMap<TopicName, bool> {
        self.pushed.notified().await;
        std::mem::take(&mut *self.names.lock())
    }
}

#[derive(Default)]
pub struct Watchers {
    namespaces: Mutex<BTreeMap<String, Weak<Namespace>>>,
    count: Total,
    to_apply: Queue,
    to_send: Queue,
    /// The newest is first.
    recent: Mutex<VecDeque<TopicName>>,
    pub announced: Announced,
}

impl Watchers {
    /// Creates a watcher. It reports nothing until it is [started](Service::start_watcher).
    pub fn add(
        &self,
        name: &str,
        pattern: &str,
        memory: MemoryReservation,
        report: impl Fn(Report) + Send + Sync + 'static,
    ) -> Result<Arc<Watcher>, Refusal> {
        let full =
            || Refusal::permanent(format!("the server has reached its limit of {MAX_WATCHERS} watchers"));
        let counted = self.count.try_add_one(MAX_WATCHERS).ok_or_else(full)?;
        let pattern = Pattern::parse(pattern)?;
        let mut namespaces = self.namespaces.lock();
        let namespace = namespaces.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let namespace = Arc::new(Namespace { name: name.to_owned(), ..Namespace::default() });
            namespaces.retain(|_, namespace| namespace.strong_count() > 0);
            namespaces.insert(name.to_owned(), Arc::downgrade(&namespace));
            namespace
        });
        let earlier_listings = namespace.listings.load(Ordering::SeqCst);
        Ok(Arc::new(Watcher {
            pattern,
            namespace,
            report: Box::new(report),
            earlier_listings,
            _counted: counted,
            _memory: memory,
        }))
    }

    fn namespace(&self, name: &str) -> Option<Arc<Namespace>> {
        self.namespaces.lock().get(name)?.upgrade()
    }

    /// Returns `true` if a watcher on this broker reports the changes of the topic `name`.
    pub(super) async fn covers(&self, name: &TopicName) -> bool {
        let Some(namespace) = self.namespace(&name.namespace) else { return false };
        let state = namespace.state.lock().await;
        state.watchers.iter().filter_map(Weak::upgrade).any(|watcher| watcher.pattern.matches(name))
    }

    /// Takes note that any broker has created, grown or deleted the topic `name`.
    pub(super) fn on_change(&self, name: &TopicName, was_deleted: bool) {
        let mut recent = self.recent.lock();
        recent.truncate(MAX_RECENT - 1);
        recent.push_front(name.clone());
        drop(recent);
        if self.namespace(&name.namespace).is_some() {
            self.to_apply.push(name, was_deleted);
        }
    }

    /// Returns the newest topics of `listing` without which it has the hash `known`, if there are such.
    ///
    /// A client lists and subscribes before it watches, so these were created in between.
    fn missed(&self, listing: &Listing, known: &str) -> Vec<TopicName> {
        let (mut older, mut missed) = (listing.clone(), Vec::new());
        let recent = self.recent.lock().clone();
        for name in recent.into_iter().filter(|name| listing.contains_key(name)).take(MAX_MISSED) {
            missed.extend(older.remove_entry(&name).map(|(name, _)| name));
            if hash(&names(&older)) == known {
                return missed;
            }
        }
        Vec::new()
    }
}

/// Returns the names of `count` partitions of `name`, or its own name if `count` is 0.
fn parts(name: &TopicName, count: u32) -> Vec<TopicName> {
    if count == 0 { vec![name.clone()] } else { (0..count).map(|index| name.partition(index)).collect() }
}

/// Returns the names of the topics and partitions of `listing`, in the order of Java's strings.
fn names(listing: &Listing) -> Vec<String> {
    let parts = listing.iter().flat_map(|(name, count)| parts(name, *count));
    let mut names: Vec<_> = parts.map(|name| name.to_string()).collect();
    names.sort_by(|left, right| left.encode_utf16().cmp(right.encode_utf16()));
    names
}

/// Returns the hash that Java clients compute from the same names.
fn hash(names: &[String]) -> String {
    format!("{:08x}", crc32c::crc32c(names.join(",").as_bytes()).swap_bytes())
}

/// The change of one topic.
pub struct Change {
    topic: TopicName,
    is_new: bool,
    pub created: Vec<String>,
    pub deleted: Vec<String>,
}

impl Service {
    /// Notifies the watchers on all brokers that this one has created or grown the topic `name`.
    pub fn topic_created(&self, name: &TopicName) {
        self.topic_changed(name, false);
    }

    /// Notifies the watchers on all brokers that this one has deleted the topic `name`.
    pub(super) fn topic_deleted(&self, name: &TopicName) {
        self.topic_changed(name, true);
    }

    fn topic_changed(&self, name: &TopicName, was_deleted: bool) {
        self.stats.activity.record(&name.stored(), None);
        // A partition is listed for as long as its topic exists, whether or not it is stored.
        if name.is_persistent && !self.topics.is_partition(name) {
            self.watchers.on_change(name, was_deleted);
            if !self.member.is_single() {
                self.watchers.to_send.push(name, was_deleted);
            }
        }
    }

    /// Makes `watcher` report the matching topics, and then their changes. `known` is the client's hash.
    ///
    /// Fails if the caller has the only reference to `watcher`, which means that it has been closed.
    pub fn start_watcher<'a>(
        &'a self,
        watcher: &'a Arc<Watcher>,
        known: &'a str,
    ) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let mut state = watcher.namespace.state.lock().await;
            if Arc::strong_count(watcher) == 1 {
                return Err(Refusal::temporary("the watcher was closed"));
            }
            // The client drops the topics that are not reported, so the listing must be as new as its own.
            if state.listing <= watcher.earlier_listings {
                self.resync(&watcher.namespace, &mut state).await?;
            }
            let matching = state.topics.iter().filter(|(name, _)| watcher.pattern.matches(name));
            let matching: Listing = matching.map(|(name, count)| (name.clone(), *count)).collect();
            let topics = names(&matching);
            self.check_listing_size(&topics)?;
            let hash = hash(&topics);
            if !known.is_empty() && known != hash {
                self.announce(self.watchers.missed(&matching, known)).await;
            }
            (watcher.report)(Report::Initial { topics, hash });
            state.watchers.push(Arc::downgrade(watcher));
            Ok(())
        })
    }

    /// Lists `namespace`, and reports how it differs from `state`.
    async fn resync(&self, namespace: &Namespace, state: &mut State) -> Result<(), Refusal> {
        let number = namespace.listings.fetch_add(1, Ordering::SeqCst) + 1;
        self.catalog.refresh().await?;
        let stored = self.topics.persistent_topics(&Prefix::of(&namespace.name)).await?.into_iter();
        let plain = stored.filter(|name| !self.has_partitioned_parent(name)).map(|name| (name, 0));
        let partitioned = self.topics.partitioned_topics(&namespace.name).into_iter();
        let listing: Listing = plain.chain(partitioned.filter(|(name, _)| name.is_persistent)).collect();
        state.listing = number;
        state.watchers.retain(|watcher| watcher.strong_count() > 0);
        if state.watchers.is_empty() {
            state.topics = listing;
            return Ok(());
        }
        let gone =
            state.topics.keys().filter(|name| !listing.contains_key(name)).map(|name| (name.clone(), None));
        let mut counts: Vec<_> = gone.collect();
        counts.extend(listing.into_iter().map(|(name, count)| (name, Some(count))));
        let changes =
            counts.into_iter().filter_map(|(name, count)| self.update(&mut state.topics, name, count, false));
        let changes = changes.collect();
        self.report(state, changes).await;
        Ok(())
    }

    /// Reads the current state of the changed `names` of one namespace, and reports it.
    async fn apply(&self, namespace: &Namespace, names: &[(TopicName, bool)]) -> Result<(), Refusal> {
        let mut state = namespace.state.lock().await;
        self.catalog.refresh().await?;
        let mut counts = Vec::new();
        for (name, _) in names {
            counts.push(match self.topics.partitions(name) {
                0 if self.has_partitioned_parent(name) => None,
                0 => self.topics.broker.ledger_factory().find(&name.stored()).await?.map(|_| 0),
                count => Some(count),
            });
        }
        let changes = names.iter().zip(counts).filter_map(|((name, was_deleted), count)| {
            self.update(&mut state.topics, name.clone(), count, *was_deleted)
        });
        let changes = changes.collect();
        self.report(&state, changes).await;
        Ok(())
    }

    /// Sets the number of partitions of `topic` in `listing`, or removes it, and returns the change.
    fn update(
        &self,
        listing: &mut Listing,
        topic: TopicName,
        count: Option<u32>,
        was_deleted: bool,
    ) -> Option<Change> {
        let previous = match count {
            Some(count) => listing.insert(topic.clone(), count),
            None => listing.remove(&topic),
        };
        // A topic that has become a partition is still there.
        if (previous == count && !was_deleted) || self.topics.is_partition(&topic) {
            return None;
        }
        let names = |count: Option<u32>| {
            count.into_iter().flat_map(|count| parts(&topic, count)).map(|name| name.to_string())
        };
        // The consumers of a deleted topic do not reconnect, so a recreated one is reported as new.
        let kept = previous.filter(|kept| !was_deleted && *kept > 0 && Some(*kept) < count);
        let created = names(count).skip(kept.unwrap_or(0) as usize).collect();
        let deleted = names(previous.filter(|_| kept.is_none())).collect();
        Some(Change { is_new: count.is_some() && kept.is_none(), created, deleted, topic })
    }

    async fn report(&self, state: &State, changes: Arc<[Change]>) {
        let mut watchers: Vec<_> = state.watchers.iter().filter_map(Weak::upgrade).collect();
        watchers.retain(|watcher| changes.iter().any(|change| watcher.matches(change)));
        let is_announced =
            |change: &&Change| change.is_new && watchers.iter().any(|watcher| watcher.matches(change));
        let new_topics = changes.iter().filter(is_announced).map(|change| change.topic.clone()).collect();
        self.announce(new_topics).await;
        for watcher in watchers {
            (watcher.report)(Report::Changed(Arc::clone(&changes)));
        }
    }
}
