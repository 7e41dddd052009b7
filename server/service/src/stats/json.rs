//! Renders statistics as the JSON of Pulsar's admin API. Fields that Folio does not measure are omitted.

use std::collections::BTreeMap;
use std::io::{self, Write};

use folio_broker::ledger::LedgerState;
use folio_broker::{CompactionStatus, RemoteState, Topic, unstable};
use serde_json::{Map, Value, json};

use super::ages::age_seconds;
use super::clients::{Peer, type_name};
use super::compaction::{compacted_ledger, last_run};
use super::now_ms;
use super::snapshot::{
    ConsumerSnapshot, ProducerSnapshot, ServerSnapshot, SubscriptionSnapshot, TopicSnapshot,
};
use super::traffic::{Traffic, float};

/// The name of a namespace's only bundle.
const BUNDLE: &str = "0x00000000_0xffffffff";

/// The query parameters of the routes for statistics.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "each is an independent parameter")]
pub struct JsonOptions {
    exclude_publishers: bool,
    exclude_consumers: bool,
    pub(super) get_earliest_time_in_backlog: bool,
    pub per_partition: Option<bool>,
    /// Whether stall reasons quote the keys of messages. The client's permissions decide this, not its query.
    pub shows_keys: bool,
}

impl JsonOptions {
    pub(crate) const WITHOUT_CLIENTS: Self = Self {
        exclude_publishers: true,
        exclude_consumers: true,
        get_earliest_time_in_backlog: false,
        per_partition: None,
        shows_keys: false,
    };
}

/// Returns the union of JSON objects, without their `null` fields.
fn union<const N: usize>(objects: [Value; N]) -> Value {
    let fields =
        objects.into_iter().flat_map(|object| if let Value::Object(map) = object { map } else { Map::new() });
    Value::Object(fields.filter(|(_, value)| !value.is_null()).collect())
}

/// Converts a number for Pulsar's clients, which read signed integers. A producer can set any publish time.
fn signed(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

fn rates_in(traffic: Traffic) -> Value {
    let average = if traffic.message_rate > 0.0 { traffic.byte_rate / traffic.message_rate } else { 0.0 };
    json!({ "msgRateIn": traffic.message_rate, "msgThroughputIn": traffic.byte_rate, "averageMsgSize": average })
}

fn traffic_out(traffic: Traffic) -> Value {
    json!({
        "msgRateOut": traffic.message_rate,
        "msgThroughputOut": traffic.byte_rate,
        "msgOutCounter": traffic.messages,
        "bytesOutCounter": traffic.bytes,
    })
}

/// Returns the fields that a subscription and its consumers have in common.
fn consumption(traffic: Traffic) -> Value {
    let own = json!({
        "msgRateRedeliver": traffic.redelivery_rate,
        "lastConsumedFlowTimestamp": traffic.last_flow_ms,
        "lastConsumedTimestamp": traffic.last_delivery_ms,
        "lastAckedTimestamp": traffic.last_ack_ms,
    });
    union([own, traffic_out(traffic)])
}

fn peer(peer: &Peer) -> Value {
    json!({
        "address": peer.address(),
        "connectedSince": peer.connected_since(),
        "clientVersion": peer.client.version,
        "appId": peer.client.role.as_deref(),
        "metadata": peer.metadata,
    })
}

fn producer(producer: &ProducerSnapshot) -> Value {
    let own = json!({
        "producerName": producer.name,
        "producerId": producer.id.cast_signed(),
        "accessMode": format!("{:?}", producer.access),
    });
    union([own, rates_in(producer.traffic), peer(&producer.peer)])
}

/// Returns the publish time of a backlog's first entry, -1 if there is none, or 0 if it is unknown or not requested.
fn earliest_publish_time(subscription: &SubscriptionSnapshot, options: JsonOptions) -> i64 {
    match (options.get_earliest_time_in_backlog, subscription.backlog) {
        (false, _) => 0,
        (true, 0) => -1,
        (true, _) => subscription.earliest_publish_ms.map_or(0, signed),
    }
}

fn subscription(subscription: &SubscriptionSnapshot, options: JsonOptions) -> Value {
    let is_shared = subscription.is_shared();
    let consumer = |consumer: &ConsumerSnapshot| {
        let own = json!({
            "consumerName": consumer.name,
            "availablePermits": consumer.permits.min(i32::MAX.into()),
            "unackedMessages": consumer.unacked,
            "blockedConsumerOnUnackedMsgs": consumer.is_blocked,
        });
        union([own, consumption(consumer.traffic), peer(&consumer.peer)])
    };
    let active = subscription.consumers.iter().find(|consumer| consumer.is_active && !is_shared);
    let consumers = subscription.consumers.iter().filter(|_| !options.exclude_consumers);
    let age = subscription.earliest_publish_ms.map(|time| age_seconds(time, now_ms()));
    let own = json!({
        "type": subscription.kind.map_or("None", type_name),
        "isDurable": subscription.is_durable,
        "durable": subscription.is_durable,
        "isReplicated": subscription.is_replicated,
        "replicated": subscription.is_replicated,
        "msgBacklog": subscription.backlog,
        "msgBacklogNoDelayed": subscription.backlog.saturating_sub(subscription.delayed),
        "backlogSize": subscription.backlog_bytes,
        "msgDelayed": subscription.delayed,
        "unackedMessages": subscription.unacked,
        "blockedSubscriptionOnUnackedMsgs": subscription.is_blocked,
        "drainingHashesCount": subscription.draining_hashes,
        "stallReasons": subscription.stalls,
        "totalMsgExpired": subscription.expired,
        "lastExpireTimestamp": subscription.last_expired_ms,
        "lastMarkDeleteAdvancedTimestamp": subscription.last_advanced_ms,
        "earliestMsgPublishTimeInBacklog": earliest_publish_time(subscription, options),
        "oldestBacklogMessageAgeSeconds": age.map_or(-1, signed),
        "nonContiguousDeletedMessagesRanges": subscription.acked_ranges,
        "subscriptionProperties": subscription.properties,
        "activeConsumerName": active.map(|consumer| &consumer.name),
        "consumers": consumers.map(consumer).collect::<Value>(),
    });
    union([own, consumption(subscription.traffic)])
}

/// Returns the statistics of a topic or partition.
pub(super) fn topic_stats(topic: &TopicSnapshot, options: JsonOptions) -> Value {
    let replication = topic.remotes.iter().map(|remote| {
        let fields = json!({
            "connected": remote.state == RemoteState::Connected,
            "replicationBacklog": remote.backlog,
            "msgRateOut": float(remote.entries_per_second),
            "msgThroughputOut": float(remote.bytes_per_second),
            "msgOutCount": remote.replicated,
            "bytesOutCount": remote.replicated_bytes,
            "lastError": remote.last_error.as_ref().map(ToString::to_string),
            "stallReasons": topic.replication_stalls.get(&remote.name).map_or(&[][..], Vec::as_slice),
        });
        (remote.name.clone(), union([fields]))
    });
    let subscriptions =
        topic.subscriptions.iter().map(|(name, each)| (name.clone(), subscription(each, options)));
    let producers = topic.producers.iter().filter(|_| !options.exclude_publishers);
    let own = json!({
        "msgInCounter": topic.inbound.messages,
        "bytesInCounter": topic.inbound.bytes,
        "publishers": producers.map(producer).collect::<Value>(),
        "publishStallReasons": topic.publish_stalls,
        "subscriptions": subscriptions.collect::<Map<_, _>>(),
        "replication": replication.collect::<Map<_, _>>(),
    });

    let oldest = topic.oldest_backlog().map(|(name, _)| name);
    let earliest = oldest.map_or(0, |name| earliest_publish_time(&topic.subscriptions[name], options));
    let ranges: Option<u64> =
        topic.subscriptions.values().map(|subscription| subscription.acked_ranges).sum();
    let storage = json!({
        "storageSize": topic.storage_bytes,
        "unconsumedSize": topic.unconsumed_bytes,
        "backlogSize": topic.backlog_bytes,
        "backlogQuotaLimitSize": topic.quota.map_or(-1, signed),
        "backlogQuotaLimitTime": topic.age_quota.map_or(-1, signed),
        "oldestBacklogMessageAgeSeconds": topic.backlog_age.map_or(-1, signed),
        "oldestBacklogMessageSubscriptionName": oldest,
        "earliestMsgPublishTimeInBacklogs": earliest,
        "nonContiguousDeletedMessagesRanges": ranges,
        "topicCreationTimeStamp": topic.created_ms.unwrap_or(0),
        "lastPublishTimeStamp": topic.last_publish_ms.map_or(0, signed),
        "deduplicationStatus": if topic.is_deduplicated { "Enabled" } else { "Disabled" },
        "ongoingTxnCount": topic.transactions[0],
        "committedTxnCount": topic.transactions[1],
        "abortedTxnCount": topic.transactions[2],
        "compaction": last_run(topic.compaction.as_deref().unwrap_or(&CompactionStatus::default())),
    });
    let storage = if topic.name.is_persistent { storage } else { Value::Null };
    union([own, storage, rates_in(topic.inbound), traffic_out(topic.outbound)])
}

/// Writes the statistics of the open topics by namespace, bundle, domain and name, one topic at a time.
pub fn write_open_topics(server: &ServerSnapshot, out: &mut impl Write) -> io::Result<()> {
    struct Rendered<'a>(&'a TopicSnapshot);

    impl serde::Serialize for Rendered<'_> {
        fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let Self(topic) = self;
            // Pulsar has other names for these here than in a topic's own statistics.
            let counts = json!({
                "producerCount": topic.producers.len(),
                "msgInCount": topic.inbound.messages,
                "bytesInCount": topic.inbound.bytes,
                "msgOutCount": topic.outbound.messages,
                "bytesOutCount": topic.outbound.bytes,
            });
            let mut fields = union([topic_stats(topic, JsonOptions::default()), counts]);
            if let Some(fields) = fields.as_object_mut().filter(|_| topic.last_publish_ms.is_none()) {
                // Only reading the last entry would tell.
                fields.remove("lastPublishTimeStamp");
            }
            fields.serialize(serializer)
        }
    }

    let mut namespaces = BTreeMap::<_, BTreeMap<_, BTreeMap<_, BTreeMap<_, _>>>>::new();
    for topic in server.topics.iter().filter(|topic| topic.ledger.is_some()) {
        let domain = if topic.name.is_persistent { "persistent" } else { "non-persistent" };
        let bundle = namespaces.entry(&topic.name.namespace).or_default().entry(BUNDLE).or_default();
        bundle.entry(domain).or_default().insert(topic.name.to_string(), Rendered(topic));
    }
    Ok(serde_json::to_writer(out, &namespaces)?)
}

/// Returns the name of Pulsar's equivalent state.
fn state_name(state: LedgerState) -> String {
    match state {
        LedgerState::Opened => "LedgerOpened".to_owned(),
        state => format!("{state:?}"),
    }
}

/// Returns the state of the managed ledger of `topic`, whose statistics are `snapshot`.
pub(super) fn internal_stats(topic: &Topic, snapshot: &TopicSnapshot) -> Value {
    let (ledger, statistics) = (topic.ledger(), topic.ledger().statistics());
    let cursors = snapshot.subscriptions.iter().map(|(name, subscription)| {
        let mark_delete = subscription.first_unacked.map(|first| ledger.before(first).to_string());
        let read = subscription.read_position.or(subscription.first_unacked);
        let fields = union([json!({
            "markDeletePosition": mark_delete,
            "readPosition": read.map(|position| position.to_string()),
            "state": if subscription.has_failed { "Closed" } else { "Open" },
            "active": !subscription.consumers.is_empty(),
            "totalNonContiguousDeletedMessagesRange": subscription.acked_ranges,
        })]);
        (name.clone(), if snapshot.name.is_persistent { fields } else { json!({}) })
    });
    let common = json!({
        "entriesAddedCounter": statistics.appended_entries + unstable::discarded_entries(topic),
        "cursors": cursors.collect::<Map<_, _>>(),
    });
    if !snapshot.name.is_persistent {
        return common;
    }
    let ledgers = ledger.ledger_sizes();
    let (_, current_entries, current_bytes) = ledgers.last().copied().unwrap_or_default();
    let describe = |&(id, entries, bytes)| json!({ "ledgerId": id, "entries": entries, "size": bytes });
    let stored = json!({
        "numberOfEntries": statistics.entries,
        "totalSize": statistics.bytes,
        "currentLedgerEntries": current_entries,
        "currentLedgerSize": current_bytes,
        "lastConfirmedEntry": ledger.last_confirmed().to_string(),
        "state": state_name(statistics.state),
        "ledgers": ledgers.iter().map(describe).collect::<Value>(),
        "compactedLedger": compacted_ledger(&topic.compaction_status()),
    });
    union([common, stored])
}
