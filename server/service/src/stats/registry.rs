//! The connected producers and consumers of each topic, and their counters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use folio_broker::{Broker, ConsumerHandle, Position, Topic};
use folio_sync::Mutex;
use folio_wire::protocol::command::{self, AccessMode, SubscriptionType};
use tokio::sync::{Notify, mpsc};

use super::activity::Activity;
use super::clients::{ConsumerDetails, Peer};
use super::now_ms;
use super::oversized::Oversized;
use super::snapshot::{ConsumerSnapshot, ProducerSnapshot};
use super::storage::{StorageCounts, StorageTally};
use super::traffic::{Meter, Tally, float};
use crate::limits::Total;
use crate::transport::Client;

/// The number of new topics whose counters can wait for the periodic pruning.
const MIN_GROWTH: usize = 1_000;

type SharedEntry = Arc<Mutex<TopicEntry>>;

#[derive(Default)]
pub struct Stats {
    /// The topics that have or recently had clients, by stored name. Never locked together with an entry.
    topics: Mutex<BTreeMap<String, SharedEntry>>,
    pruned: Mutex<Pruned>,
    /// The entries that were asked for during the running [`prune`](Self::prune), whose visit can miss their topics.
    spared: Mutex<Option<Vec<SharedEntry>>>,
    /// Notified by insertions while [`has_grown`](Self::has_grown) is `true`.
    pub(super) grown: Notify,
    /// The open connections of the binary protocol.
    pub connections: Total,
    pub activity: Activity,
    pub history: super::history::History,
    pub(crate) positions: super::positions::PositionReports,
    pub(super) closed: super::closed::ClosedTopics,
    pub(super) ages: super::ages::BacklogAges,
    pub(super) resources: super::resources::Resources,
}

/// The results of [`Stats::prune`].
#[derive(Clone, Copy, Default)]
struct Pruned {
    /// The number of topics that the last call has left.
    left: usize,
    /// The number of open topics that it has visited.
    visited: usize,
    /// The messages that the removed topics have received and delivered in the current rate period.
    messages: (u64, u64),
}

/// The values of its maps are boxed, because a map allocates space for eleven with the first.
#[derive(Default)]
pub(super) struct TopicEntry {
    last_id: u64,
    pub(super) producers: BTreeMap<u64, Box<ProducerEntry>>,
    pub(super) inbound: Tally,
    /// The ledger epoch of the topic instance that the following fields belong to.
    epoch: u64,
    pub(super) outbound: Tally,
    pub(super) subscriptions: BTreeMap<String, Box<SubscriptionEntry>>,
    /// The publish time of the entry that was the last when the topic was opened, once it has been read.
    pub(super) earlier_publish_ms: Option<u64>,
    /// The publish times of the entries that the last request for statistics needed.
    pub(super) publish_times: BTreeMap<Position, u64>,
    /// `None` until the topic has used the store.
    pub(super) storage: Option<Box<StorageTally>>,
}

pub(super) struct ProducerEntry {
    name: String,
    /// The ID that the client has chosen.
    id: u64,
    access: AccessMode,
    source_cluster: Option<Arc<str>>,
    peer: Arc<Peer>,
    meter: Arc<Meter>,
    tally: Tally,
}

#[derive(Default)]
pub(super) struct SubscriptionEntry {
    /// The type that the latest consumer asked for.
    pub(super) kind: Option<SubscriptionType>,
    pub(super) is_durable: bool,
    has_replication_request: bool,
    /// The entry above `maxMessageSize` that a consumer last left unacknowledged.
    pub(super) oversized: Option<Box<Oversized>>,
    pub(super) consumers: BTreeMap<u64, Box<ConsumerEntry>>,
    pub(super) tally: Tally,
}

pub(super) struct ConsumerEntry {
    pub(super) handle: Arc<ConsumerHandle>,
    /// The entry above `maxMessageSize` that is withheld from this consumer.
    pub(super) withheld: Option<Box<Oversized>>,
    follows_pattern: bool,
    peer: Arc<Peer>,
    meter: Arc<Meter>,
    tally: Tally,
}

impl ProducerEntry {
    pub(super) fn snapshot(&self) -> ProducerSnapshot {
        let (name, peer) = (self.name.clone(), Arc::clone(&self.peer));
        ProducerSnapshot {
            name,
            id: self.id,
            access: self.access,
            source_cluster: self.source_cluster.clone(),
            peer,
            traffic: self.tally.traffic,
        }
    }
}

impl ConsumerEntry {
    /// Brings the consumer's totals up to date, and adds the increase to each of `sums`.
    fn collect(&mut self, sums: [&mut Tally; 2]) {
        // First, so that a delivery is not dated after its acknowledgement.
        self.meter.collected_ms.set(now_ms());
        let statistics = self.handle.statistics();
        self.meter.redelivered.set(statistics.redelivered);
        self.meter.last_ack_ms.set(statistics.last_acked_ms);
        self.tally.collect(&self.meter, sums);
    }

    pub(super) fn snapshot(&self, id: u64) -> ConsumerSnapshot {
        ConsumerSnapshot::new(id, self.handle.statistics(), &self.peer, self.tally.traffic)
    }
}

impl TopicEntry {
    /// Brings all totals up to date with the clients' meters.
    pub(super) fn collect(&mut self) {
        for producer in self.producers.values_mut() {
            producer.tally.collect(&producer.meter, [&mut self.inbound]);
        }
        for subscription in self.subscriptions.values_mut() {
            for consumer in subscription.consumers.values_mut() {
                consumer.collect([&mut subscription.tally, &mut self.outbound]);
            }
        }
    }

    /// Discards the consumers and the delivery and storage counters of an earlier instance of `topic`.
    ///
    /// No consumer is closed by this, because each one's connection also holds its handle.
    pub(super) fn follow(&mut self, topic: &Topic) {
        if self.epoch < topic.ledger().epoch() {
            (self.epoch, self.outbound) = (topic.ledger().epoch(), Tally::default());
            self.subscriptions.clear();
            (self.storage, self.earlier_publish_ms) = (None, None);
        }
    }

    /// Makes the dispatchers update their counts of unacknowledged messages, and drops `guard` afterwards.
    fn refresh(&self, guard: &(impl Clone + Send + 'static)) {
        for consumer in self.subscriptions.values().filter_map(|entry| entry.consumers.values().next_back()) {
            let guard = guard.clone();
            consumer.handle.refresh_statistics().on_complete(move |_| drop(guard));
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn end_period(&mut self, elapsed: Duration) {
        self.refresh(&());
        self.collect();
        self.inbound.end_period(elapsed);
        self.outbound.end_period(elapsed);
        self.producers.values_mut().for_each(|producer| producer.tally.end_period(elapsed));
        for subscription in self.subscriptions.values_mut() {
            subscription.tally.end_period(elapsed);
            subscription.consumers.values_mut().for_each(|consumer| consumer.tally.end_period(elapsed));
        }
    }
}

impl Stats {
    pub(super) fn get(&self, topic: &str) -> Option<SharedEntry> {
        self.topics.lock().get(topic).cloned()
    }

    pub(super) fn get_or_insert(&self, topic: &str) -> SharedEntry {
        let entry = Arc::clone(self.topics.lock().entry(topic.to_owned()).or_default());
        if let Some(spared) = &mut *self.spared.lock() {
            spared.push(Arc::clone(&entry));
        }
        if self.has_grown() {
            self.grown.notify_one();
        }
        entry
    }

    /// Lists an open producer of `topic`, which is the stored name.
    pub fn add_producer(
        &self,
        topic: &str,
        name: &str,
        client: &Arc<Client>,
        request: &command::Producer,
    ) -> ProducerStats {
        self.activity.record(topic, None);
        let (topic, meter) = (self.get_or_insert(topic), Arc::<Meter>::default());
        let producer = ProducerEntry {
            name: name.to_owned(),
            id: request.producer_id,
            access: request.access_mode(),
            source_cluster: None,
            peer: Peer::new(client, &request.metadata),
            meter: Arc::clone(&meter),
            tally: Tally::default(),
        };
        let mut entry = topic.lock();
        let id = entry.next_id();
        entry.producers.insert(id, Box::new(producer));
        drop(entry);
        ProducerStats { topic, id, meter }
    }

    /// Lists a consumer that has just joined the subscription `name`.
    pub fn add_consumer(
        &self,
        topic: &Topic,
        name: &str,
        handle: &Arc<ConsumerHandle>,
        ConsumerDetails { peer, kind, is_durable, follows_pattern }: ConsumerDetails,
    ) -> ConsumerStats {
        self.activity.record(topic.name(), is_durable.then_some(name));
        let (shared, meter) = (self.get_or_insert(topic.name()), Arc::<Meter>::default());
        let mut entry = shared.lock();
        entry.follow(topic);
        let id = entry.next_id();
        let subscription = entry.subscriptions.entry(name.to_owned()).or_default();
        if subscription.consumers.is_empty() && handle.subscription().statistics().delivered == 0 {
            // Any counts are those of a deleted subscription with the same name.
            subscription.tally = Tally::default();
            subscription.oversized = None;
        }
        (subscription.kind, subscription.is_durable) = (Some(kind), is_durable);
        let consumer = ConsumerEntry {
            handle: Arc::clone(handle),
            withheld: None,
            follows_pattern,
            peer: Arc::clone(&peer),
            meter: Arc::clone(&meter),
            tally: Tally::default(),
        };
        subscription.consumers.insert(id, Box::new(consumer));
        drop(entry);
        ConsumerStats {
            topic: shared,
            subscription: name.to_owned(),
            id,
            handle: Arc::clone(handle),
            peer,
            meter,
            oversized: None,
            is_withholding: false,
        }
    }

    /// Returns the number of consumers of `topic` if all of them follow a pattern.
    pub(crate) fn only_pattern_consumers(&self, topic: &str) -> Option<usize> {
        let shared = Arc::clone(self.topics.lock().get(topic)?);
        let entry = shared.lock();
        let consumers =
            || entry.subscriptions.values().flat_map(|subscription| subscription.consumers.values());
        consumers().all(|consumer| consumer.follows_pattern).then(|| consumers().count())
    }

    /// Waits until the statistics of `topic` include the acknowledgements received so far.
    pub(crate) async fn refresh(&self, topic: &Topic) {
        let (sender, mut receiver) = mpsc::channel::<()>(1);
        if let Some(entry) = self.get(topic.name()) {
            entry.lock().refresh(&sender);
        }
        drop(sender);
        receiver.recv().await;
    }

    /// Computes all rates for a period that has lasted for `elapsed`.
    ///
    /// Returns the messages per second that all topics have received, and delivered.
    pub(super) fn update_rates(&self, elapsed: Duration) -> (f64, f64) {
        let (received, delivered) = std::mem::take(&mut self.pruned.lock().messages);
        let pruned_rates =
            (float(received) / elapsed.as_secs_f64(), float(delivered) / elapsed.as_secs_f64());

        let topics: Vec<_> = self.topics.lock().values().cloned().collect();
        topics.into_iter().fold(pruned_rates, |(inbound, outbound), topic| {
            let mut topic = topic.lock();
            topic.end_period(elapsed);
            (inbound + topic.inbound.traffic.message_rate, outbound + topic.outbound.traffic.message_rate)
        })
    }

    /// Returns the messages and the KiB that each busy topic has received and delivered per second, in one sum.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "rates are positive, and saturate"
    )]
    pub fn loads(&self) -> Vec<(String, u64)> {
        let topics = self.topics.lock().clone().into_iter().map(|(name, entry)| {
            let entry = entry.lock();
            let rates = [&entry.inbound, &entry.outbound]
                .map(|tally| tally.traffic.message_rate + tally.traffic.byte_rate / 1024.0);
            (name, (rates[0] + rates[1]).round() as u64)
        });
        topics.filter(|(_, load)| *load > 0).collect()
    }

    /// Computes the storage activity of the open topics of `broker`, for a period that has lasted for `elapsed`.
    pub(super) fn update_storage(&self, broker: &Broker, elapsed: Duration) {
        broker.visit_open_topics(|topic| {
            let totals = StorageCounts::of(topic);
            if totals == StorageCounts::default() {
                return;
            }
            let shared = self.get_or_insert(topic.name());
            let mut entry = shared.lock();
            entry.follow(topic);
            // The topic may have been reopened during the visit.
            if entry.epoch == topic.ledger().epoch() {
                entry.storage.get_or_insert_default().end_period(&totals, elapsed);
            }
        });
    }

    /// Returns `true` if so many topics have been added that the counters of the unloaded ones are worth freeing early.
    ///
    /// Pruning visits every entry and every open topic, so the threshold grows with their number.
    pub(super) fn has_grown(&self) -> bool {
        let Pruned { left, visited, .. } = *self.pruned.lock();
        self.topics.lock().len() > left + MIN_GROWTH.max(left.max(visited) / 4)
    }

    /// Removes the counters of deleted subscriptions, and of topics that none of `brokers` has open.
    ///
    /// Must not run concurrently with itself or with [`update_rates`](Self::update_rates).
    pub(super) fn prune(&self, brokers: impl IntoIterator<Item = Broker>) {
        *self.spared.lock() = Some(Vec::new());

        // Holding these marks them as used, like the entries that clients hold.
        let mut open = Vec::new();
        let mut visited = 0;
        for broker in brokers {
            broker.visit_open_topics(|topic| {
                visited += 1;
                let Some(shared) = self.get(topic.name()) else { return };
                let mut entry = shared.lock();
                entry.follow(topic);
                if entry.subscriptions.values().any(|subscription| subscription.consumers.is_empty()) {
                    let stored: BTreeSet<_> =
                        topic.ledger().cursors().into_iter().map(|cursor| cursor.name).collect();
                    entry
                        .subscriptions
                        .retain(|name, entry| !entry.consumers.is_empty() || stored.contains(name));
                }
                drop(entry);
                open.push(shared);
            });
        }

        let mut topics = self.topics.lock();
        let removed: Vec<_> = topics.extract_if(.., |_, entry| Arc::strong_count(entry) == 1).collect();
        let left = topics.len();
        drop((topics, open));
        *self.spared.lock() = None;

        let (mut received, mut delivered) = self.pruned.lock().messages;
        for (_, entry) in removed {
            let entry = entry.lock();
            received += entry.inbound.period_messages();
            delivered += entry.outbound.period_messages();
        }
        *self.pruned.lock() = Pruned { left, visited, messages: (received, delivered) };
    }
}

/// Lists a producer in the statistics until it is dropped.
pub struct ProducerStats {
    topic: SharedEntry,
    id: u64,
    meter: Arc<Meter>,
}

impl ProducerStats {
    /// Marks the producer as the replicator of `cluster`.
    pub fn set_source_cluster(&self, cluster: &str) {
        if let Some(producer) = self.topic.lock().producers.get_mut(&self.id) {
            producer.source_cluster = Some(cluster.into());
        }
    }

    /// Counts the messages of one publish call.
    #[inline]
    pub fn record(&self, messages: u64, bytes: u64) {
        self.meter.add(messages, bytes);
    }
}

impl Drop for ProducerStats {
    fn drop(&mut self) {
        let mut topic = self.topic.lock();
        if let Some(mut producer) = topic.producers.remove(&self.id) {
            producer.tally.collect(&self.meter, [&mut topic.inbound]);
        }
        if topic.producers.is_empty() {
            // An emptied map retains its root node.
            topic.producers.clear();
        }
    }
}

/// Lists a consumer in the statistics until it is dropped.
pub struct ConsumerStats {
    topic: SharedEntry,
    subscription: String,
    id: u64,
    /// Keeps the registry's reference from being the last one, whose drop would close the consumer.
    handle: Arc<ConsumerHandle>,
    peer: Arc<Peer>,
    meter: Arc<Meter>,
    /// The first entry above `maxMessageSize` that the consumer was sent, or the one that is withheld from it.
    oversized: Option<Box<Oversized>>,
    is_withholding: bool,
}

impl ConsumerStats {
    /// Counts the messages of one delivery.
    #[inline]
    pub fn record(&self, messages: u64, bytes: u64) {
        self.meter.add(messages, bytes);
    }

    /// Records that the consumer has asked in vain for a replicated subscription. Returns `true` if it is the first.
    pub fn note_replication_request(&self) -> bool {
        let mut topic = self.topic.lock();
        let subscription = topic.subscriptions.get_mut(&self.subscription);
        subscription.is_some_and(|entry| !std::mem::replace(&mut entry.has_replication_request, true))
    }

    /// Records that the consumer was sent an entry above `maxMessageSize`.
    ///
    /// Returns `false` if the subscription is already known to be stalled at that entry.
    pub fn note_oversized(&mut self, position: Position, bytes: usize) -> bool {
        self.oversized = Some(Box::new(Oversized { position, bytes }));

        let topic = self.topic.lock();
        topic.subscriptions.get(&self.subscription).is_none_or(|entry| entry.oversized != self.oversized)
    }

    /// Like [`note_oversized`](Self::note_oversized), for an entry that is withheld from the consumer.
    pub fn note_withheld(&mut self, position: Position, bytes: usize) -> bool {
        let is_new = self.note_oversized(position, bytes);
        self.is_withholding = true;

        let mut topic = self.topic.lock();
        let subscription = topic.subscriptions.get_mut(&self.subscription);
        if let Some(consumer) = subscription.and_then(|entry| entry.consumers.get_mut(&self.id)) {
            consumer.withheld.clone_from(&self.oversized);
        }
        is_new
    }

    /// Returns `true` if an entry above `maxMessageSize` is withheld from the consumer.
    #[inline]
    pub fn is_withholding(&self) -> bool {
        self.is_withholding
    }

    /// Returns `true` if an entry is withheld from the consumer, and has been acknowledged, skipped or expired since.
    pub fn is_withheld_entry_gone(&self) -> bool {
        self.is_withholding
            && self.oversized.as_ref().is_some_and(|entry| entry.is_acknowledged(&self.handle))
    }

    /// Records that the consumer has granted permits.
    pub fn record_flow(&self) {
        self.meter.last_flow_ms.set(now_ms());
    }

    /// Returns the consumer's state and rates. Its totals may be one period old.
    pub fn snapshot(&self) -> ConsumerSnapshot {
        let topic = self.topic.lock();
        let own = topic.subscriptions.get(&self.subscription).and_then(|entry| entry.consumers.get(&self.id));
        let traffic = own.map_or_default(|own| own.tally.traffic);
        ConsumerSnapshot::new(self.id, self.handle.statistics(), &self.peer, traffic)
    }
}

impl Drop for ConsumerStats {
    fn drop(&mut self) {
        let topic = &mut *self.topic.lock();
        let Some(subscription) = topic.subscriptions.get_mut(&self.subscription) else { return };
        let Some(mut consumer) = subscription.consumers.remove(&self.id) else { return };
        consumer.collect([&mut subscription.tally, &mut topic.outbound]);
        if subscription.consumers.is_empty() {
            // Dates the cursor's last advance, because the periodic refresh needs a consumer.
            self.handle.refresh_statistics().on_complete(drop);
        }

        let mut oversized = self.oversized.take().into_iter().chain(subscription.oversized.take());
        subscription.oversized = oversized.find(|entry| !entry.is_acknowledged(&self.handle));

        if subscription.consumers.is_empty() && !subscription.is_durable {
            topic.subscriptions.remove(&self.subscription);
        }
    }
}

#[cfg(test)]
mod tests;
