//! Combines the broker's statistics with those of the clients. All output formats render these snapshots.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use folio_broker::ledger::{LedgerStatistics, Properties};
use folio_broker::{
    CompactionStatus, ConsumerStatistics, Position, RemoteStatus, StoredTopic, SubscriptionReplication,
    SubscriptionStatistics, Topic,
};
use folio_wire::protocol::command::{AccessMode, SubscriptionType};

use super::clients::Peer;
use super::closed::{ReportLimit, Totals, unconsumed_bytes};
use super::registry::TopicEntry;
use super::resources::ResourceUsage;
use super::stalls::{self, Keys, Stall};
use super::storage::StorageActivity;
use super::traffic::Traffic;
use super::{Stats, broker_id};
use crate::config::MetricsSettings;
use crate::memory::MemoryReport;
use crate::names::{COMPACTION_SUBSCRIPTION, TopicName};
use crate::topics::Topics;

/// The memory that a report needs for each closed topic that it lists.
const CLOSED_TOPIC_BYTES: u64 = 2 << 10;

/// Returns how many closed topics a report may list. It may use an eighth of the memory budget for them.
pub(super) fn closed_topics_limit(budget: Option<u64>) -> ReportLimit {
    let affordable = budget.map_or(u64::MAX, |bytes| bytes / 8 / CLOSED_TOPIC_BYTES);
    ReportLimit { all_up_to: affordable.min(250_000), otherwise: affordable.min(10_000) }
}

#[derive(Clone)]
pub struct ProducerSnapshot {
    pub(crate) name: String,
    pub(crate) id: u64,
    pub(crate) access: AccessMode,
    /// Set if the producer is the replicator of another cluster.
    pub(crate) source_cluster: Option<Arc<str>>,
    pub(crate) peer: Arc<Peer>,
    pub(crate) traffic: Traffic,
}

#[derive(Clone)]
pub struct ConsumerSnapshot {
    /// Unique within the topic, unlike the name and the ID that the client has chosen.
    pub(super) id: u64,
    pub name: String,
    pub peer: Arc<Peer>,
    pub traffic: Traffic,
    pub permits: i64,
    pub unacked: u64,
    pub is_active: bool,
    /// Whether the limit on its unacknowledged messages blocks the consumer.
    pub is_blocked: bool,
}

impl ConsumerSnapshot {
    pub(crate) fn new(id: u64, statistics: ConsumerStatistics, peer: &Arc<Peer>, traffic: Traffic) -> Self {
        let ConsumerStatistics { name, permits, unacked, is_active, is_blocked, .. } = statistics;
        Self { id, name, peer: Arc::clone(peer), traffic, permits, unacked, is_active, is_blocked }
    }
}

#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent statistic")]
pub struct SubscriptionSnapshot {
    /// `None` if no client has consumed from the subscription since the topic was opened.
    pub kind: Option<SubscriptionType>,
    pub is_durable: bool,
    pub(crate) is_replicated: bool,
    /// The number of unacknowledged entries.
    pub backlog: u64,
    pub backlog_bytes: u64,
    pub(crate) first_unacked: Option<Position>,
    /// `None` if the subscription is not open.
    pub(super) read_position: Option<Position>,
    /// Whether an error makes the cursor unusable.
    pub(super) has_failed: bool,
    /// Whether entries after the first unacknowledged one may have been acknowledged.
    pub(super) has_gaps: bool,
    /// The number of runs of such entries. Only in the statistics of a single topic, like the next field.
    pub(super) acked_ranges: Option<u64>,
    /// The publish time of the first unacknowledged entry.
    pub(super) earliest_publish_ms: Option<u64>,
    /// When entries last expired, and when the first unacknowledged position last advanced, or 0.
    pub(super) last_expired_ms: u64,
    pub(super) last_advanced_ms: u64,
    pub(crate) delayed: u64,
    pub(crate) unacked: u64,
    pub(crate) expired: u64,
    /// The number of entries discarded to meet the backlog quota.
    pub(crate) dropped: u64,
    pub traffic: Traffic,
    pub consumers: Vec<ConsumerSnapshot>,
    /// Only in the statistics of a single topic, because they can be large.
    pub(crate) properties: Option<Properties>,
    /// Whether the subscription's or the broker's limit on unacknowledged messages pauses delivery.
    pub(crate) is_blocked: bool,
    pub(crate) draining_hashes: u64,
    /// Why the subscription is not advancing.
    pub stalls: Vec<Stall>,
}

impl SubscriptionSnapshot {
    fn new(topic: &Topic, first_unacked: Position, statistics: &SubscriptionStatistics) -> Self {
        let &SubscriptionStatistics {
            backlog,
            delayed,
            unacked,
            expired,
            dropped,
            is_blocked,
            draining_hashes,
            read_position,
            last_expired_ms,
            last_advanced_ms,
            ..
        } = statistics;
        let unopened = Self::unopened(topic, first_unacked, backlog);
        Self {
            delayed,
            unacked,
            expired,
            dropped,
            is_blocked,
            draining_hashes,
            read_position: Some(read_position),
            last_expired_ms,
            last_advanced_ms,
            ..unopened
        }
    }

    pub(crate) fn unopened(topic: &Topic, first_unacked: Position, backlog: u64) -> Self {
        let backlog_bytes = topic.ledger().bytes_from(first_unacked);
        Self {
            is_durable: true,
            backlog,
            backlog_bytes,
            first_unacked: Some(first_unacked),
            has_gaps: topic.ledger().entries_between(first_unacked, Position::LATEST) > backlog,
            ..Self::default()
        }
    }

    /// Returns the position of the first unacknowledged entry, if there is one.
    pub(super) fn backlog_start(&self) -> Option<Position> {
        self.first_unacked.filter(|_| self.backlog > 0)
    }

    /// Returns `true` if several consumers receive messages at once.
    pub fn is_shared(&self) -> bool {
        matches!(self.kind, Some(SubscriptionType::Shared | SubscriptionType::KeyShared))
    }
}

#[derive(Clone)]
pub struct TopicSnapshot {
    pub name: TopicName,
    /// `None` if the topic is not open. It then has only sizes and backlogs.
    pub ledger: Option<LedgerStatistics>,
    /// In milliseconds since the Unix epoch, or `None` if the topic is from a release that did not record it.
    pub(crate) created_ms: Option<u64>,
    /// `None` if nothing was stored since the topic was opened, and its last entry has not been read.
    pub(crate) last_publish_ms: Option<u64>,
    /// `None` if the topic has not used the store in the last complete minute.
    pub(super) storage: Option<Box<StorageActivity>>,
    pub(crate) is_deduplicated: bool,
    pub storage_bytes: u64,
    /// The same, if the topic is persistent and has no durable subscription, remote or compaction. Otherwise 0.
    pub unconsumed_bytes: u64,
    /// The size of the largest backlog of a durable subscription or a remote.
    pub backlog_bytes: u64,
    /// The backlog quota in bytes.
    pub(crate) quota: Option<u64>,
    /// The age that the backlog quota allows, in seconds.
    pub(super) age_quota: Option<u64>,
    /// The age of the [oldest backlog](Self::oldest_backlog) in seconds, once it has been read.
    pub(super) backlog_age: Option<u64>,
    /// The totals count what was stored, and the rates what producers have sent.
    pub inbound: Traffic,
    pub outbound: Traffic,
    pub(crate) duplicates: u64,
    pub producers: Vec<ProducerSnapshot>,
    /// Boxed, because a map allocates space for eleven values with the first.
    pub subscriptions: BTreeMap<String, Box<SubscriptionSnapshot>>,
    pub remotes: Vec<RemoteStatus>,
    /// `None` if the topic has had no run since it was opened.
    pub(crate) compaction: Option<Box<CompactionStatus>>,
    /// The numbers of open, committed and aborted transactions that publish to the topic.
    pub(crate) transactions: [u64; 3],
    /// Why producers are held.
    pub publish_stalls: Vec<Stall>,
    /// Why replication is not advancing, by remote cluster.
    pub replication_stalls: BTreeMap<String, Vec<Stall>>,
}

impl TopicSnapshot {
    /// Returns the snapshot of a topic without messages, subscriptions or clients.
    pub(crate) fn empty(name: TopicName) -> Self {
        Self {
            name,
            ledger: None,
            created_ms: None,
            last_publish_ms: None,
            storage: None,
            is_deduplicated: false,
            storage_bytes: 0,
            unconsumed_bytes: 0,
            backlog_bytes: 0,
            quota: None,
            age_quota: None,
            backlog_age: None,
            inbound: Traffic::default(),
            outbound: Traffic::default(),
            duplicates: 0,
            producers: Vec::new(),
            subscriptions: BTreeMap::new(),
            remotes: Vec::new(),
            compaction: None,
            transactions: [0; 3],
            publish_stalls: Vec::new(),
            replication_stalls: BTreeMap::new(),
        }
    }

    pub(super) fn stored(name: TopicName, stored: StoredTopic) -> Self {
        let unconsumed_bytes = unconsumed_bytes(&stored);
        let subscriptions = stored.subscriptions.into_iter().map(|(cursor, backlog_bytes)| {
            let backlog = cursor.backlog;
            let stalls = stalls::of_unused(&cursor);
            let empty = SubscriptionSnapshot {
                first_unacked: Some(cursor.mark_deleted),
                is_replicated: SubscriptionReplication::is_enabled_in(&cursor.properties),
                ..SubscriptionSnapshot::default()
            };
            (
                cursor.name,
                Box::new(SubscriptionSnapshot { is_durable: true, backlog, backlog_bytes, stalls, ..empty }),
            )
        });
        let subscriptions = subscriptions.collect();
        let remotes = stored.remotes;
        let replication_stalls = stalls::of_remotes(&remotes, false);
        Self {
            storage_bytes: stored.bytes,
            unconsumed_bytes,
            subscriptions,
            remotes,
            replication_stalls,
            ..Self::empty(name)
        }
        .with_backlog_bytes()
    }

    pub(crate) fn open(stats: &Stats, name: TopicName, topic: &Topic) -> Self {
        Self::read(stats, name, topic, false, &Keys::new())
    }

    /// Reads the statistics of an open topic. The reasons for stalls name the `keys` that they concern.
    pub(super) fn read(
        stats: &Stats,
        name: TopicName,
        topic: &Topic,
        with_properties: bool,
        keys: &Keys,
    ) -> Self {
        let statistics = topic.statistics();
        let ledger = topic.ledger().statistics();
        let transactions = topic.transactions();
        let remotes = topic.remotes();
        let compaction = topic.compaction_status();
        let is_compacted = compaction.is_enabled;
        let mut snapshot = Self {
            ledger: Some(ledger),
            created_ms: topic.ledger().created_at_ms(),
            last_publish_ms: topic.ledger().append_statistics().map(|appends| appends.last_append_ms),
            is_deduplicated: topic.options().deduplication.is_some(),
            storage_bytes: ledger.bytes,
            quota: topic.backlog_quota().map(|quota| quota.bytes),
            age_quota: topic.backlog_age_quota().map(|quota| quota.age().as_secs()),
            duplicates: statistics.duplicates,
            publish_stalls: stalls::of_producers(topic),
            replication_stalls: stalls::of_remotes(&remotes, true),
            remotes,
            transactions: [transactions.open.len() as u64, transactions.committed, transactions.aborted],
            compaction: Some(compaction)
                .filter(|status| status.succeeded_at_ms.or(status.failed_at_ms).is_some())
                .map(Box::new),
            ..Self::empty(name)
        };
        // The subscriptions that have delivered nothing since they were opened or created.
        let mut unused = HashSet::new();
        // The cursors of a non-persistent topic have generated names, and end with their consumers.
        if snapshot.name.is_persistent {
            let cursors = topic.ledger().cursors();
            for info in topic.subscriptions() {
                let Ok(index) = cursors.binary_search_by(|cursor| cursor.name.cmp(&info.name)) else {
                    continue;
                };
                let first_unacked = cursors[index].mark_deleted;
                let subscription = match &info.statistics {
                    Some(statistics) => SubscriptionSnapshot::new(topic, first_unacked, statistics),
                    None => SubscriptionSnapshot::unopened(topic, first_unacked, info.backlog),
                };
                let is_unused =
                    info.statistics.as_ref().is_none_or(|statistics| statistics.consumers.is_empty());
                let stalls = if is_unused { stalls::of_unused(&cursors[index]) } else { Vec::new() };
                if info.statistics.is_none_or(|statistics| statistics.delivered == 0) {
                    unused.insert(info.name.clone());
                }
                let properties = with_properties.then_some(info.properties);
                let has_failed = cursors[index].error.is_some();
                let subscription = SubscriptionSnapshot {
                    is_replicated: info.is_replicated,
                    has_failed,
                    properties,
                    stalls,
                    ..subscription
                };
                snapshot.subscriptions.insert(info.name, Box::new(subscription));
            }

            if snapshot.subscriptions.is_empty() && snapshot.remotes.is_empty() && !is_compacted {
                snapshot.unconsumed_bytes = ledger.bytes;
            }
        }
        if let Some(entry) = stats.get(topic.name()) {
            snapshot.add_clients(topic, &mut entry.lock(), &unused, with_properties, keys);
        }
        for (name, subscription) in snapshot.subscriptions.iter_mut().filter(|(_, each)| each.is_replicated) {
            if let Some(report) = stats.positions.get(topic, name) {
                subscription.stalls.extend(stalls::of_position(&report));
            }
        }
        (snapshot.inbound.messages, snapshot.inbound.bytes) = (statistics.messages, statistics.bytes);
        snapshot.with_backlog_bytes()
    }

    fn add_clients(
        &mut self,
        topic: &Topic,
        entry: &mut TopicEntry,
        unused: &HashSet<String>,
        with_properties: bool,
        keys: &Keys,
    ) {
        entry.follow(topic);
        entry.collect();
        (self.inbound, self.outbound) = (entry.inbound.traffic, entry.outbound.traffic);
        self.last_publish_ms = self.last_publish_ms.or(entry.earlier_publish_ms);
        self.storage = entry.storage.as_ref().and_then(|storage| storage.last_period.clone());
        self.producers = entry.producers.values().map(|producer| producer.snapshot()).collect();
        for (name, listed) in &entry.subscriptions {
            if let Some(consumer) = listed.consumers.values().next_back().filter(|_| !listed.is_durable) {
                let transient = consumer.handle.subscription();
                let snapshot =
                    SubscriptionSnapshot::new(topic, transient.first_unacked(), &transient.statistics());
                let snapshot = SubscriptionSnapshot {
                    is_durable: false,
                    properties: with_properties.then(|| transient.properties()),
                    ..snapshot
                };
                self.subscriptions.insert(name.clone(), Box::new(snapshot));
            }
            let Some(subscription) = self.subscriptions.get_mut(name) else { continue };
            subscription.kind = listed.kind;
            subscription.consumers =
                listed.consumers.iter().map(|(id, consumer)| consumer.snapshot(*id)).collect();
            if let Some(consumer) = listed.consumers.values().next_back() {
                let backlog = subscription.backlog;
                let is_shared = subscription.is_shared();
                subscription.stalls =
                    stalls::of_subscription(consumer.handle.subscription(), backlog, is_shared, keys);
            }
            // First, because it is the cause of a missing consumer.
            if let Some(stall) = listed.oversized_stall(subscription.first_unacked) {
                subscription.stalls.insert(0, stall);
            }
            // Otherwise any counts are those of a deleted subscription with the same name.
            if !listed.consumers.is_empty() || !unused.contains(name) {
                subscription.traffic = listed.tally.traffic;
            }
            // Permits can be granted, and entries acknowledged, without any delivery.
            subscription.traffic.last_flow_ms = listed.tally.traffic.last_flow_ms;
            subscription.traffic.last_ack_ms = listed.tally.traffic.last_ack_ms;
        }
    }

    fn with_backlog_bytes(self) -> Self {
        let durable = self.subscriptions.values().filter(|subscription| subscription.is_durable);
        let remotes = self.remotes.iter().map(|remote| remote.backlog_bytes);
        let largest = durable.map(|subscription| subscription.backlog_bytes).chain(remotes).max();
        Self { backlog_bytes: largest.unwrap_or(0), ..self }
    }

    /// Returns the durable subscription whose backlog starts first, and the position at which it does.
    pub(super) fn oldest_backlog(&self) -> Option<(&str, Position)> {
        self.subscriptions
            .iter()
            .filter(|(name, subscription)| subscription.is_durable && *name != COMPACTION_SUBSCRIPTION)
            .filter_map(|(name, subscription)| Some((name.as_str(), subscription.backlog_start()?)))
            .min_by_key(|(_, position)| *position)
    }

    /// Returns the sum of the subscriptions' backlogs, in entries.
    pub fn backlog(&self) -> u64 {
        self.subscriptions.values().map(|subscription| subscription.backlog).sum()
    }

    pub fn consumers(&self) -> usize {
        self.subscriptions.values().map(|subscription| subscription.consumers.len()).sum()
    }
}

/// What a broker knows about its cluster.
#[derive(Clone, Copy)]
pub struct Membership {
    pub is_member: bool,
    pub live_brokers: usize,
}

/// The topics that clients can name: the open ones, and the closed ones up to a limit.
///
/// In a cluster, only those that are open on this broker, until [`add_backlog_ages`](Self::add_backlog_ages).
#[derive(Default)]
pub struct ServerSnapshot {
    pub cluster: String,
    /// `None` if the server is on its own.
    pub membership: Option<Membership>,
    pub(crate) connections: usize,
    pub topics: Vec<TopicSnapshot>,
    /// The closed topics that `topics` omits, because the server has too many.
    pub omitted: Totals,
    /// Why topics are missing: an error for each unreadable topic, or one if none could be listed.
    pub errors: Vec<String>,
    /// Why the store is refusing writes, if it is.
    pub write_refusal: Option<String>,
    /// `None` if the server has no memory budget.
    pub memory: Option<MemoryReport>,
    pub(super) broker_id: Option<String>,
    pub(super) resources: ResourceUsage,
    pub(super) settings: MetricsSettings,
    /// `brokerCloseInactiveTopicsEnabled`
    pub(super) closes_inactive_topics: bool,
}

impl ServerSnapshot {
    /// Reads the statistics without opening any topic. Blocks while it reads the metadata store.
    ///
    /// In a cluster it reads only memory, so that it works during an outage and does not load etcd.
    pub fn take(stats: &Stats, source: &Topics, memory: Option<MemoryReport>) -> Self {
        // Any long wait for the closed topics must come first, or the open ones would be out of date by its end.
        if source.member.is_single() {
            stats.closed.totals(&source.broker);
        }

        let mut topics = Vec::new();
        let mut errors = Vec::new();
        let mut open = HashSet::new();
        let mut visit = |topic: &Topic| {
            open.insert(topic.name().to_owned());
            let name = TopicName::from_stored(topic.name());
            topics.extend(name.map(|name| TopicSnapshot::open(stats, name, topic)));
        };
        source.brokers().for_each(|broker| broker.visit_open_topics(&mut visit));

        let member = &source.member;
        let membership = (!member.is_single())
            .then(|| Membership { is_member: member.has_lease(), live_brokers: member.live_brokers() });

        let mut omitted = Totals::default();
        if membership.is_none() {
            let limit = closed_topics_limit(source.settings.memory_budget);
            let reported = stats.closed.report(&source.broker, &open, limit, |name, stored| match stored {
                Ok(stored) => topics.push(TopicSnapshot::stored(name, stored)),
                Err(error) => errors.push(format!("cannot read {name}: {error}")),
            });
            match reported {
                Ok(totals) => omitted = totals,
                Err(error) => errors.push(format!("cannot list the stored topics: {error}")),
            }
        }

        let cluster = source.settings.cluster.clone();
        let connections = stats.connections.get();
        Self {
            cluster,
            membership,
            connections,
            topics,
            omitted,
            errors,
            write_refusal: source.describe_write_refusal(),
            memory,
            broker_id: broker_id(source),
            resources: stats.resources.usage(&source.broker),
            settings: source.live.current().metrics,
            closes_inactive_topics: source.live.current().expiry.closes_topics,
        }
    }
}
