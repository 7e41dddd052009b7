//! Records where Pulsar's log ended when a topic began to exchange messages with it.
//!
//! The topic may lack the earlier entries: they can predate the replication, or have been exchanged with a deleted
//! topic of the same name, or with a store that a copy has since replaced. Markers do not reveal such entries.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{Position, Topic};
use folio_ledger::storage::backup::LOCK_FILE;
use percent_encoding::percent_decode_str;
use rangemap::RangeSet;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::admin;
use crate::names::TopicName;
use crate::replication::link::Link;
use crate::replication::markers::pair;
use crate::replication::sender::Route;

/// How long a topic's first stream waits for the admin API, which the replication of messages does not need.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for those of other topics.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_REQUESTS: usize = 32;

/// Limits the concurrent requests for `internalStats`, because all topics of a namespace can connect at once.
#[derive(Clone)]
pub(in crate::replication) struct StatsRequests(Arc<Semaphore>);

impl StatsRequests {
    pub(in crate::replication) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_REQUESTS)))
    }
}

/// Distinguishes a data directory from its copies, by the creation time of one of its files.
///
/// It is unknown in a cluster, and on a file system that does not record that time.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct StoreIdentity(Option<Duration>);

impl StoreIdentity {
    /// Returns the identity of the lock file, which baselines and approvals store.
    pub(crate) fn read(directory: Option<&Path>) -> Self {
        directory.map_or_default(|directory| Self::of_file(&directory.join(LOCK_FILE)))
    }

    pub(crate) fn of_file(path: &Path) -> Self {
        let created = path.metadata().and_then(|metadata| metadata.created()).ok();
        Self(created.and_then(|created| created.duration_since(UNIX_EPOCH).ok()))
    }

    pub(crate) fn is_known(self) -> bool {
        self.0.is_some()
    }

    /// Returns `true` if `original` is known, and is another store. A cluster is a copy of the store that it imported.
    pub(crate) fn is_copy_of(self, original: Self) -> bool {
        original.is_known() && self.0 != original.0
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Baseline {
    /// The position in Pulsar before which the topic may lack entries.
    ///
    /// It is [`Position::EARLIEST`] if there were none, and [`Position::LATEST`] while it is unknown.
    #[serde(with = "pair")]
    pub(crate) end: Position,
    store: StoreIdentity,
}

fn property(cluster: &str) -> String {
    format!("folio.baseline.{cluster}")
}

impl Baseline {
    pub(crate) fn stored(topic: &Topic, cluster: &str) -> Option<Self> {
        serde_json::from_str(topic.ledger().properties().get(&property(cluster))?).ok()
    }

    pub(crate) async fn persist(&self, topic: &Topic, cluster: &str) -> Result<(), String> {
        let value = serde_json::json!(self).to_string();
        let written = topic.ledger().set_property(&property(cluster), &value).await;
        written.map_err(|error| format!("cannot record the end of Pulsar's log: {error}"))
    }
}

/// The destination of a stream to Pulsar.
#[derive(Clone)]
pub(crate) struct PulsarTopic {
    link: Weak<Link>,
    name: TopicName,
    requests: StatsRequests,
}

impl PulsarTopic {
    /// Returns the destination of `route`, once `topic` has a baseline. The stream must not have sent anything yet.
    pub(in crate::replication) async fn open(
        route: &Route<'_>,
        link: &Arc<Link>,
        topic: &Topic,
        cluster: &str,
    ) -> Result<Self, String> {
        let remote = Self {
            link: Arc::downgrade(link),
            name: route.destination.clone(),
            requests: route.replication.stats_requests.clone(),
        };
        let store = route.replication.store;
        let has_baseline =
            Baseline::stored(topic, cluster).is_some_and(|stored| !store.is_copy_of(stored.store));
        if has_baseline || !route.replication.settings.replicates_subscriptions {
            return Ok(remote);
        }

        let end = match remote.log().await {
            Ok(log) => log.baseline(&route.header.source_cluster),
            Err(cause) => {
                tracing::warn!(topic = topic.name(), cluster, cause, "cannot read the end of Pulsar's log");
                Position::LATEST
            }
        };
        let baseline = Baseline { end, store };
        baseline.persist(topic, cluster).await?;
        Ok(remote)
    }

    /// Returns the entries before `end` that an update could make `subscription` pass.
    pub(crate) async fn backlog(
        &self,
        subscription: &str,
        end: Position,
    ) -> Result<RangeSet<Position>, String> {
        let log = self.log().await?;
        // An update creates a missing subscription at the earliest entry.
        Ok(log.retained(log.first_unacked(subscription).unwrap_or(Position::EARLIEST), end))
    }

    async fn log(&self) -> Result<PulsarLog, String> {
        let waiting = timeout(QUEUE_TIMEOUT, self.requests.0.acquire());
        let _permit = waiting.await.map_err(|_| "too many topics are waiting for the admin API")?;

        let link = self.link.upgrade().ok_or("the connection is closed")?;
        let request = timeout(TIMEOUT, admin::get(&link, &self.name, "/internalStats"));
        let body = request.await.map_err(|_| format!("no response within {TIMEOUT:?}"))??;
        serde_json::from_slice(&body).map_err(|error| error.to_string())
    }
}

/// The `internalStats` of a topic in Pulsar.
#[derive(Deserialize)]
pub struct PulsarLog {
    #[serde(default)]
    state: String,
    #[serde(rename = "lastConfirmedEntry", deserialize_with = "position")]
    last: Position,
    ledgers: Vec<Ledger>,
    /// Keyed by the form-encoded name.
    cursors: BTreeMap<String, Cursor>,
}

#[derive(Deserialize)]
struct Ledger {
    #[serde(rename = "ledgerId")]
    id: i64,
    entries: i64,
}

#[derive(Deserialize)]
struct Cursor {
    #[serde(rename = "markDeletePosition", deserialize_with = "position")]
    mark_deleted: Position,
    /// A list such as `[(8:3..8:5],(8:7..8:8]]`, whose ranges exclude their start and include their end.
    #[serde(rename = "individuallyDeletedMessages", default)]
    acked_ranges: String,
}

fn position<'de, D: Deserializer<'de>>(input: D) -> Result<Position, D::Error> {
    String::deserialize(input)?.parse().map_err(D::Error::custom)
}

impl PulsarLog {
    pub fn is_terminated(&self) -> bool {
        self.state == "Terminated"
    }

    /// Returns the ID of the newest ledger, which may be empty.
    pub fn newest_ledger(&self) -> i64 {
        self.ledgers.last().map_or(self.last.ledger, |ledger| ledger.id)
    }

    pub fn has_cursor(&self, name: &str) -> bool {
        self.cursor(name).is_some()
    }

    /// Returns all retained entries.
    pub fn entries(&self) -> RangeSet<Position> {
        self.retained(Position::EARLIEST, Position::LATEST)
    }

    /// Returns the entries that `subscription` has not acknowledged, or `None` if it does not exist.
    pub fn unacked(&self, subscription: &str) -> Result<Option<RangeSet<Position>>, String> {
        let Some(cursor) = self.cursor(subscription) else { return Ok(None) };
        let parse = |range: &str| {
            let (before, last) = range.trim_matches([' ', '(', ']']).split_once("..")?;
            Some(before.parse::<Position>().ok()?.next()..last.parse::<Position>().ok()?.next())
        };

        let mut backlog = self.retained(cursor.mark_deleted.next(), Position::LATEST);
        for text in cursor.acked_ranges.trim_matches(['[', ']']).split_terminator(',') {
            let range = parse(text)
                .ok_or_else(|| format!("Pulsar's acknowledged range {text} has an unknown form"))?;
            if !range.is_empty() {
                backlog.remove(range);
            }
        }
        Ok(Some(backlog))
    }

    /// Returns [`Baseline::end`] for a topic in `cluster`.
    fn baseline(&self, cluster: &str) -> Position {
        // A replicator that is created later omits the messages until then.
        let Some(first_unsent) = self.first_unacked(&format!("pulsar.repl.{cluster}")) else {
            return Position::LATEST;
        };

        // Pulsar does not read the log and its cursors atomically.
        let end = self.last.next();
        if first_unsent <= end && self.retained(Position::EARLIEST, end).is_empty() {
            return Position::EARLIEST;
        }
        end.max(first_unsent)
    }

    fn first_unacked(&self, name: &str) -> Option<Position> {
        Some(self.cursor(name)?.mark_deleted.next())
    }

    fn cursor(&self, name: &str) -> Option<&Cursor> {
        let is_named = |encoded: &str| percent_decode_str(&encoded.replace('+', " ")).eq(name.bytes());
        let (_, cursor) = self.cursors.iter().find(|(encoded, _)| is_named(encoded.as_str()))?;
        Some(cursor)
    }

    /// Returns the retained entries from `start` (inclusive) to `end` (exclusive).
    fn retained(&self, start: Position, end: Position) -> RangeSet<Position> {
        let ranges = self.ledgers.iter().map(|ledger| {
            // Pulsar counts a ledger's entries only once it is closed.
            let count = if ledger.id == self.last.ledger { self.last.next().entry } else { ledger.entries };
            let first = Position { ledger: ledger.id, entry: 0 };
            start.max(first)..end.min(Position { entry: count, ..first })
        });
        ranges.filter(|range| range.start < range.end).collect()
    }
}

#[cfg(test)]
mod tests;
