//! Reads Pulsar's topics, subscriptions and cursors.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use folio_broker::Position;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName};
use futures_util::{StreamExt, TryStreamExt, stream};
use percent_encoding::percent_decode_str;
use rangemap::RangeSet;
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::Migration;
use super::api::{Api, Error, Result, topic_path};
use super::compacted::GUARD;
use super::parallel::CONCURRENCY;

/// The system topic in which Pulsar stores the topic policies of a namespace.
pub(super) const CHANGE_EVENTS: &str = "__change_events";
/// The number of a topic's partitions that are read at a time.
const CONCURRENT_PARTS: usize = 8;

/// A set of positions.
pub(in crate::cli) type Positions = RangeSet<Position>;

/// Returns the positions of `entries` that `removed` lacks.
pub(in crate::cli) fn without(entries: &Positions, removed: &Positions) -> Positions {
    entries.iter().flat_map(|range| removed.gaps(range)).collect()
}

/// Counts `entries`. Each of its ranges must lie within one ledger.
pub(in crate::cli) fn count(entries: &Positions) -> u64 {
    entries.iter().map(|range| range.end.entry.abs_diff(range.start.entry)).sum()
}

/// Iterates over `entries`. Each of its ranges must lie within one ledger.
pub(in crate::cli) fn positions(entries: &Positions) -> impl DoubleEndedIterator<Item = Position> {
    entries
        .iter()
        .flat_map(|range| (range.start.entry..range.end.entry).map(|entry| Position { entry, ..range.start }))
}

/// Returns the partitioned topic of a partition, or else `part` itself.
pub(in crate::cli) fn whole_topic(part: &TopicName) -> TopicName {
    part.parent().map_or_else(|| part.clone(), |(parent, _)| parent)
}

/// Parses the name of a topic on Pulsar, even if Folio would refuse its last part.
pub(super) fn parse_name(text: &str) -> std::result::Result<TopicName, String> {
    let non_persistent = text.strip_prefix("non-persistent://");
    let path = non_persistent.or(text.strip_prefix("persistent://")).unwrap_or(text);
    let (slash, _) = path.match_indices('/').nth(1).ok_or("expected TENANT/NAMESPACE/TOPIC")?;
    Ok(TopicName {
        is_persistent: non_persistent.is_none(),
        namespace: path[..slash].to_owned(),
        local: path[slash + 1..].to_owned(),
    })
}

#[derive(Clone)]
pub(super) struct Topic {
    pub(super) name: TopicName,
    /// 0 if the topic is not partitioned.
    pub(super) partitions: u32,
    /// Empty if the topic is not partitioned.
    pub(super) properties: Map<String, Value>,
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

/// The state of a topic or partition on Pulsar.
pub(super) struct Observed {
    pub(super) name: TopicName,
    pub(super) stats: Stats,
    /// `None` if it was deleted, or is a partition that was never used.
    pub(super) ledger: Option<Ledger>,
}

impl Observed {
    pub(super) fn is_compacted(&self) -> bool {
        // A first compaction can finish at any time, so its subscription counts too.
        self.stats.subscriptions.contains_key(COMPACTION_SUBSCRIPTION)
            || self.ledger.as_ref().is_some_and(|ledger| ledger.compacted_id().is_some())
    }
}

impl fmt::Display for Observed {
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
        self.subscriptions.iter().filter(|(name, each)| {
            each.is_durable && ![COMPACTION_SUBSCRIPTION, GUARD].contains(&name.as_str())
        })
    }

    /// Returns the names of all subscriptions, including those of readers and of the compaction.
    pub(super) fn subscription_names(&self) -> impl Iterator<Item = &str> {
        self.subscriptions.keys().map(String::as_str)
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
#[derive(Clone, Deserialize)]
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
    compacted: Option<Segment>,
    /// The topic's properties, which older releases do not include.
    pub(super) properties: Option<Map<String, Value>>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Segment {
    ledger_id: i64,
    entries: i64,
}

impl Ledger {
    /// Returns the ID of the compacted ledger, which each compaction replaces.
    pub(super) fn compacted_id(&self) -> Option<i64> {
        self.compacted.as_ref().map(|segment| segment.ledger_id).filter(|id| *id >= 0)
    }

    pub(super) fn has_segment(&self, id: i64) -> bool {
        self.segments.iter().any(|segment| segment.ledger_id == id)
    }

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
    let local = whole_topic(name).local;
    local == CHANGE_EVENTS
        || local.starts_with("__transaction_buffer_snapshot")
        || local.ends_with("__transaction_pending_ack")
}

/// The topics of applications in a namespace. A non-persistent topic is stored only if it is partitioned.
pub(super) struct Names {
    /// The partitions, and the topics without partitions.
    pub(super) stored: BTreeSet<TopicName>,
    pub(super) partitioned: BTreeSet<TopicName>,
}

pub(super) async fn list_names(side: &Api<'_>, namespace: &str) -> Result<Names> {
    let list = async |path: String| {
        let mut names = BTreeSet::new();
        for text in side.get::<Vec<String>>(&path).await? {
            names.insert(parse_name(&text).map_err(|cause| Error::new(format!("{text}: {cause}")))?);
        }
        names.retain(|name| !is_system_topic(name));
        Ok::<_, Error>(names)
    };

    // In this order, so that a new partitioned topic is listed if any of its partitions is.
    let stored = list(format!("persistent/{namespace}")).await?;
    let mut partitioned = list(format!("persistent/{namespace}/partitioned")).await?;
    partitioned.extend(list(format!("non-persistent/{namespace}/partitioned")).await?);
    Ok(Names { stored, partitioned })
}

/// Returns the topics of applications. Does not ask for the metadata of `known` topics, unless they have grown.
pub(super) async fn list_topics(
    side: &Api<'_>,
    namespace: &str,
    known: &BTreeMap<TopicName, Topic>,
) -> Result<Vec<Topic>> {
    #[derive(Deserialize)]
    struct Metadata {
        partitions: u32,
        properties: Option<Map<String, Value>>,
    }

    let Names { stored, partitioned } = list_names(side, namespace).await?;
    let describe = async |name: TopicName| {
        let is_current =
            |topic: &&Topic| topic.partitions > 0 && !stored.contains(&name.partition(topic.partitions));
        if let Some(topic) = known.get(&name).filter(is_current) {
            return Ok::<_, Error>(Some(topic.clone()));
        }
        let metadata: Option<Metadata> = side.find(&format!("{}/partitions", topic_path(&name))).await?;
        Ok(metadata.map(|found| Topic {
            name,
            partitions: found.partitions,
            properties: found.properties.unwrap_or_default(),
        }))
    };
    let described: Vec<_> =
        stream::iter(partitioned).map(&describe).buffered(CONCURRENCY).try_collect().await?;
    let mut topics: Vec<_> = described.into_iter().flatten().collect();

    let partitions: BTreeSet<_> = topics.iter().flat_map(Topic::parts).collect();
    let plain = stored.difference(&partitions).cloned();
    topics.extend(plain.map(|name| Topic { name, partitions: 0, properties: Map::new() }));
    Ok(topics)
}

impl Migration<'_> {
    pub(super) async fn observe(&self, name: TopicName) -> Result<Observed> {
        // In this order, so that the ledger has the messages of a producer that the statistics no longer show.
        let stats = self.stats(&name).await?;
        let ledger = self.ledger(&name).await?;
        Ok(Observed { name, stats, ledger })
    }

    pub(super) async fn observe_all(&self, topic: &Topic) -> Result<Vec<Observed>> {
        stream::iter(topic.parts())
            .map(|part| self.observe(part))
            .buffered(CONCURRENT_PARTS)
            .try_collect()
            .await
    }

    pub(super) async fn existing_ledger(&self, part: &TopicName) -> Result<Ledger> {
        self.ledger(part).await?.ok_or_else(|| Error::new("it was deleted on Pulsar meanwhile"))
    }

    /// Makes Pulsar load `part`. Returns `None` if it was deleted, or is a partition that was never used.
    pub(super) async fn ledger(&self, part: &TopicName) -> Result<Option<Ledger>> {
        self.pulsar.find(&format!("{}/internalStats", topic_path(part))).await
    }

    pub(super) async fn stats(&self, part: &TopicName) -> Result<Stats> {
        self.pulsar.find(&format!("{}/stats?subscriptionBacklogSize=false", topic_path(part))).await
    }
}
