//! Finds the entries that Pulsar's replicator has copied to a topic, and their positions in Pulsar.

use std::ops::Range;
use std::time::Duration;

use folio_broker::ledger::Entry;
use folio_broker::{Position, Subscription, Topic, TransactionState};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{MAX_READ_ENTRIES, read_entries};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::replication::markers::{is_stamped, pulsar_position};
use crate::service::Service;

/// The number of entries, and the time, after which a request starts no further read.
const MAX_ENTRIES: usize = 50_000;
const MAX_TIME: Duration = Duration::from_millis(500);

/// Consecutive entries of one ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Span {
    pub ledger: i64,
    /// The ID of the first entry.
    pub entry: i64,
    pub count: u32,
}

impl Span {
    pub fn of(position: Position) -> Self {
        Self { ledger: position.ledger, entry: position.entry, count: 1 }
    }

    /// Joins the consecutive ones among `positions`.
    pub fn join(positions: impl IntoIterator<Item = Position>) -> Vec<Self> {
        let mut spans: Vec<Self> = Vec::new();
        for position in positions {
            Self::append(&mut spans, position);
        }
        spans
    }

    fn append(spans: &mut Vec<Self>, position: Position) {
        match spans.last_mut() {
            Some(last) if last.range().end == position => last.count += 1,
            _ => spans.push(Self::of(position)),
        }
    }

    pub fn range(self) -> Range<Position> {
        self.position(0)..self.position(self.count)
    }

    pub fn positions(self) -> impl Iterator<Item = Position> {
        (0..self.count).map(move |index| self.position(index))
    }

    fn position(self, index: u32) -> Position {
        Position { ledger: self.ledger, entry: self.entry.saturating_add(index.into()) }
    }
}

/// Copies that are consecutive on both sides. The spans have the same length.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Run {
    pub local: Span,
    pub source: Span,
}

/// The result of one request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Copies {
    pub runs: Vec<Run>,
    /// The entries that consumers receive, but that are not copies from the cluster.
    pub others: Vec<Span>,
    /// The number of copies that do not state their position, because their replicator is too old.
    pub without_position: u64,
    /// The position at which the next request starts.
    pub next: String,
    /// Whether the request has reached what was the last entry when it began.
    pub complete: bool,
}

impl Copies {
    fn add(&mut self, topic: &Topic, entry: &Entry, cluster: &str) {
        let Ok(folio_wire::Entry { metadata, .. }) = folio_wire::Entry::parse_trusted(&entry.payload) else {
            return Span::append(&mut self.others, entry.position);
        };
        if metadata.marker_type.is_some() {
            return;
        }

        // An application that republishes a copy passes on its properties, but not `replicated_from`.
        if metadata.replicated_from != Some(cluster) || !is_stamped(&metadata) {
            if topic.transaction_state(entry) != TransactionState::Aborted {
                Span::append(&mut self.others, entry.position);
            }
            return;
        }

        // The replicator appends its own position after any such inherited one.
        let source = pulsar_position(&metadata);
        let Some(source) = source.filter(|source| (0..i64::MAX).contains(&source.entry)) else {
            self.without_position += 1;
            return;
        };

        match self.runs.last_mut() {
            Some(run) if run.local.range().end == entry.position && run.source.range().end == source => {
                run.local.count += 1;
                run.source.count += 1;
            }
            _ => self.runs.push(Run { local: Span::of(entry.position), source: Span::of(source) }),
        }
    }
}

async fn find(
    topic: &Topic,
    cluster: &str,
    start: Position,
    subscriptions: &[Subscription],
) -> Result<Copies, Refusal> {
    let ledger = topic.ledger();
    let last = ledger.last_confirmed();
    let deadline = Instant::now() + MAX_TIME;
    let first_unacked = subscriptions.iter().map(Subscription::first_unacked).min();
    let is_needed = |position| {
        subscriptions.is_empty() || subscriptions.iter().any(|each| !each.is_entry_acknowledged(position))
    };

    let mut copies = Copies::default();
    let mut next = ledger.valid_from(first_unacked.unwrap_or(start).max(start));
    let mut visited = 0;
    while next <= last && visited < MAX_ENTRIES && Instant::now() < deadline {
        let mut last_visited = next;
        if is_needed(next) {
            let entries = read_entries(&ledger.cursor(next, || ()), MAX_READ_ENTRIES, last).await?;
            let Some(last_read) = entries.last() else { break };
            last_visited = last_read.position;
            visited += entries.len();
            for entry in entries.iter().filter(|entry| is_needed(entry.position)) {
                copies.add(topic, entry, cluster);
            }
        }

        next = ledger.valid_from(last_visited.next());
        // Neither a cached nor a skipped entry makes this task wait.
        tokio::task::yield_now().await;
    }

    Ok(Copies { next: next.to_string(), complete: next > last, ..copies })
}

impl Service {
    /// Returns the next copies from `cluster` at or after `start`.
    ///
    /// With `only_backlog`, this skips the entries that all durable subscriptions have acknowledged.
    pub async fn find_copies(
        &self,
        name: &TopicName,
        topic: &Topic,
        cluster: &str,
        start: Position,
        only_backlog: bool,
    ) -> Result<Copies, Refusal> {
        let mut subscriptions = Vec::new();
        if only_backlog {
            for listed in topic.subscriptions() {
                subscriptions.extend(self.subscription(topic, &listed.name).await?);
            }
        }

        self.scans.run(name, find(topic, cluster, start, &subscriptions)).await
    }
}
