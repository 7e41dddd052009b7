//! Reads Pulsar's topics, subscriptions and cursors.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use folio_broker::Position;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use percent_encoding::percent_decode_str;
use rangemap::RangeSet;
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::Migration;
use super::api::{Error, Result, topic_path};

/// A set of positions.
pub(super) type Positions = RangeSet<Position>;

/// Returns the positions of `entries` that `removed` lacks.
pub(super) fn without(entries: &Positions, removed: &Positions) -> Positions {
    entries.iter().flat_map(|range| removed.gaps(range)).collect()
}

/// Counts `entries`. Each of its ranges must lie within one ledger.
pub(super) fn count(entries: &Positions) -> u64 {
    entries.iter().map(|range| range.end.entry.abs_diff(range.start.entry)).sum()
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Topic {
    pub(super) name: TopicName,
    /// 0 if the topic is not partitioned.
    pub(super) partitions: u32,
}

impl Topic {
    /// Returns the names under which its messages are stored.
    pub(super) fn parts(&self) -> Vec<TopicName> {
        match self.partitions {
            _ if !self.name.is_persistent => Vec::new(),
            0 => vec![self.name.clone()],
            count => (0..count).map(|index| self.name.partition(index)).collect(),
        }
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

/// The `stats` of a topic or partition.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Stats {
    publishers: Vec<IgnoredAny>,
    subscriptions: BTreeMap<String, Subscription>,
    #[serde(default)]
    pub(super) replication: Value,
    #[serde(default)]
    pub(super) ongoing_txn_count: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Subscription {
    consumers: Vec<IgnoredAny>,
    is_durable: bool,
    #[serde(default)]
    pub(super) is_replicated: bool,
    #[serde(rename = "subscriptionProperties")]
    pub(super) properties: Option<Map<String, Value>>,
}

impl Stats {
    /// Returns the durable subscriptions of applications.
    pub(super) fn durable(&self) -> impl Iterator<Item = (&String, &Subscription)> {
        self.subscriptions.iter().filter(|(name, each)| each.is_durable && *name != COMPACTION_SUBSCRIPTION)
    }

    pub(super) fn is_compacted(&self) -> bool {
        self.subscriptions.contains_key(COMPACTION_SUBSCRIPTION)
    }

    pub(super) fn has_clients(&self) -> bool {
        !self.publishers.is_empty()
            || self
                .subscriptions
                .iter()
                .any(|(name, each)| name != COMPACTION_SUBSCRIPTION && !each.consumers.is_empty())
    }
}

/// The `internalStats` of a topic or partition.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Ledger {
    #[serde(rename = "lastConfirmedEntry", deserialize_with = "position")]
    pub(super) last: Position,
    pub(super) total_size: i64,
    pub(super) state: String,
    #[serde(rename = "ledgers")]
    segments: Vec<Segment>,
    /// The positions that each cursor has acknowledged.
    #[serde(deserialize_with = "cursors")]
    pub(super) cursors: BTreeMap<String, Positions>,
    #[serde(rename = "compactedLedger")]
    pub(super) compacted: Option<Segment>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Segment {
    ledger_id: i64,
    pub(super) entries: i64,
}

impl Ledger {
    /// Returns the retained entries.
    pub(super) fn entries(&self) -> Positions {
        self.entries_through(self.last)
    }

    /// Returns the retained entries up to and including `last`, which is or was the last one.
    pub(super) fn entries_through(&self, last: Position) -> Positions {
        let ranges = self.segments.iter().filter(|segment| segment.ledger_id <= last.ledger).map(|segment| {
            let ledger = segment.ledger_id;
            // Pulsar counts a ledger's entries only once it is closed.
            let end = if ledger == last.ledger { last.next().entry } else { segment.entries };
            Position { ledger, entry: 0 }..Position { ledger, entry: end }
        });
        ranges.filter(|range| !range.is_empty()).collect()
    }

    /// Returns the entries up to and including `last` that `cursor` has not acknowledged, if it exists.
    pub(super) fn backlog(&self, cursor: &str, last: Position) -> Option<Positions> {
        Some(without(&self.entries_through(last), self.cursors.get(cursor)?))
    }
}

fn position<'de, D: Deserializer<'de>>(input: D) -> std::result::Result<Position, D::Error> {
    String::deserialize(input)?.parse().map_err(D::Error::custom)
}

fn cursors<'de, D: Deserializer<'de>>(
    input: D,
) -> std::result::Result<BTreeMap<String, Positions>, D::Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Cursor {
        #[serde(deserialize_with = "position")]
        mark_delete_position: Position,
        individually_deleted_messages: String,
    }

    let mut cursors = BTreeMap::new();
    for (name, cursor) in BTreeMap::<String, Cursor>::deserialize(input)? {
        let mut ranges = parse_ranges(&cursor.individually_deleted_messages).ok_or_else(|| {
            D::Error::custom(format!("the acknowledged ranges of {name} have an unknown form"))
        })?;
        ranges.push(Position::EARLIEST..cursor.mark_delete_position.next());

        // A cursor has the form-encoded name of its subscription.
        let name = percent_decode_str(&name.replace('+', " ")).decode_utf8_lossy().into_owned();
        cursors.insert(name, ranges.into_iter().filter(|range| !range.is_empty()).collect());
    }
    Ok(cursors)
}

/// Parses a list such as `[(8:3..8:5],(8:7..8:8]]`, whose ranges exclude their start and include their end.
fn parse_ranges(text: &str) -> Option<Vec<Range<Position>>> {
    let parse = |range: &str| {
        let (before, last) = range.trim().strip_prefix('(')?.strip_suffix(']')?.split_once("..")?;
        Some(before.parse::<Position>().ok()?.next()..last.parse::<Position>().ok()?.next())
    };
    text.strip_prefix('[')?.strip_suffix(']')?.split_terminator(',').map(parse).collect()
}

fn is_system_topic(name: &TopicName) -> bool {
    let local = name.parent().map_or_else(|| name.local.clone(), |(parent, _)| parent.local);
    local == "__change_events"
        || local.starts_with("__transaction_buffer_snapshot")
        || local.ends_with("__transaction_pending_ack")
}

impl Migration<'_> {
    /// Returns the topics of applications. A non-persistent topic is stored only if it is partitioned.
    pub(super) async fn list_topics(&self, namespace: &str) -> Result<Vec<Topic>> {
        // In this order, so that a new partitioned topic is listed if any of its partitions is.
        let stored = self.list_names(&format!("persistent/{namespace}")).await?;
        let mut partitioned = self.list_names(&format!("persistent/{namespace}/partitioned")).await?;
        partitioned.extend(self.list_names(&format!("non-persistent/{namespace}/partitioned")).await?);

        let mut counts = BTreeMap::new();
        for name in partitioned {
            let metadata: Value = self.pulsar.find(&format!("{}/partitions", topic_path(&name))).await?;
            if let Some(count) = metadata["partitions"].as_u64().and_then(|count| u32::try_from(count).ok()) {
                counts.insert(name, count);
            }
        }

        let is_partition = |name: &TopicName| {
            name.parent()
                .is_some_and(|(parent, index)| counts.get(&parent).is_some_and(|count| index < *count))
        };
        let plain =
            stored.into_iter().filter(|name| !is_partition(name)).map(|name| Topic { name, partitions: 0 });
        let mut topics: Vec<_> = plain.collect();
        topics.extend(counts.into_iter().map(|(name, partitions)| Topic { name, partitions }));
        Ok(topics)
    }

    async fn list_names(&self, path: &str) -> Result<BTreeSet<TopicName>> {
        let mut names = BTreeSet::new();
        for text in self.pulsar.get::<Vec<String>>(path).await? {
            let name = TopicName::parse(&text).map_err(|refusal| {
                Error::new(format!("Folio cannot have one of its topics: {}", refusal.message))
            })?;
            if !is_system_topic(&name) {
                names.insert(name);
            }
        }
        Ok(names)
    }

    /// Makes Pulsar load `part`. Returns `None` if it was deleted, or is a partition that was never used.
    pub(super) async fn ledger(&self, part: &TopicName) -> Result<Option<Ledger>> {
        self.pulsar.find(&format!("{}/internalStats", topic_path(part))).await
    }

    pub(super) async fn stats(&self, part: &TopicName) -> Result<Stats> {
        self.pulsar.find(&format!("{}/stats?subscriptionBacklogSize=false", topic_path(part))).await
    }

    pub(super) fn has_topic_policies(&self) -> bool {
        self.pulsar.is_enabled("topicLevelPoliciesEnabled") && self.pulsar.is_enabled("systemTopicEnabled")
    }

    /// Returns what GET on a topic's `route` returns for this cluster, or else for all clusters.
    pub(super) async fn topic_policy(&self, topic: &TopicName, route: &str) -> Result<Value> {
        if !self.has_topic_policies() {
            return Ok(Value::Null);
        }

        for query in ["", "?isGlobal=true"] {
            match self.pulsar.find(&format!("{}/{route}{query}", topic_path(topic))).await {
                // This version of Pulsar, or this kind of topic, does not have the policy.
                Err(error) if error.status == Some(405) => break,
                Ok(Value::Null) => {}
                Ok(Value::Object(fields)) if fields.is_empty() => {}
                Ok(Value::Array(items)) if items.is_empty() => {}
                result => return result,
            }
        }
        Ok(Value::Null)
    }
}
