//! Counts the messages in a subscription's backlog. The statistics count only its entries.

use std::time::Duration;

use folio_broker::ledger::Entry;
use folio_broker::{Position, Subscription, Topic};
use folio_wire::protocol::command::ErrorCode;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{MAX_CHECKED_INDEXES, MAX_READ_ENTRIES, read_entries};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;

/// The number of entries that one request counts, which is Pulsar's default.
const MAX_ENTRIES: u64 = 10_000;
/// The time after which a request returns what it has counted.
const MAX_TIME: Duration = Duration::from_secs(5);

struct Analysis {
    subscription: Subscription,
    /// The start of the backlog. As in Pulsar, a scan from an earlier position counts all entries before it.
    first_unacked: Position,
    deadline: Instant,
    entries: u64,
    messages: u64,
    markers: u64,
    /// The first counted entry.
    first: Option<Position>,
    /// The last counted entry, or the entry at which a limit has stopped the scan.
    last: Option<Position>,
    is_aborted: bool,
}

impl Analysis {
    /// Counts `entries` until a limit is reached. `end` is the last entry of the whole scan.
    fn visit(&mut self, entries: &[Entry], end: Position) {
        for entry in entries {
            self.count(entry);

            if entry.position < end && (self.entries >= MAX_ENTRIES || Instant::now() >= self.deadline) {
                // Clients resume after this position, so it must advance over acknowledged entries too.
                self.last = Some(entry.position);
                self.is_aborted = true;
                return;
            }
        }
    }

    fn count(&mut self, entry: &Entry) {
        // An embedded broker can store entries that are not Pulsar's messages.
        let metadata = folio_wire::Entry::parse_trusted(&entry.payload).ok().map(|parsed| parsed.metadata);
        let size = metadata.and_then(|metadata| metadata.messages_in_batch).unwrap_or(1);

        let mut indexes = 0..size.clamp(1, MAX_CHECKED_INDEXES);
        if entry.position >= self.first_unacked
            && indexes.all(|index| self.subscription.is_acknowledged(entry.position, index))
        {
            return;
        }

        self.entries += 1;
        self.messages += u64::from(size);
        self.markers += u64::from(metadata.is_some_and(|metadata| metadata.marker_type.is_some()));
        self.first.get_or_insert(entry.position);
        self.last = Some(entry.position);
    }

    fn to_json(&self) -> Value {
        // Folio has no entry filters, so every entry is accepted.
        let mut result = json!({
            "entries": self.entries,
            "messages": self.messages,
            "markerMessages": self.markers,
            "filterAcceptedEntries": self.entries,
            "filterAcceptedMessages": self.messages,
            "filterRejectedEntries": 0,
            "filterRejectedMessages": 0,
            "filterRescheduledEntries": 0,
            "filterRescheduledMessages": 0,
            "aborted": self.is_aborted,
        });
        for (field, position) in [("firstMessageId", self.first), ("lastMessageId", self.last)] {
            if let Some(position) = position {
                result[field] = position.to_string().into();
            }
        }
        result
    }
}

async fn analyze(
    topic: &Topic,
    subscription: Subscription,
    start: Option<Position>,
) -> Result<Value, Refusal> {
    let first_unacked = subscription.first_unacked();
    let cursor = topic.ledger().cursor(start.unwrap_or(first_unacked), || ());
    let end = topic.ledger().last_confirmed();
    let mut analysis = Analysis {
        subscription,
        first_unacked,
        deadline: Instant::now() + MAX_TIME,
        entries: 0,
        messages: 0,
        markers: 0,
        first: None,
        last: None,
        is_aborted: false,
    };

    while !analysis.is_aborted && cursor.unread() > 0 && cursor.position() <= end {
        let entries = read_entries(&cursor, MAX_READ_ENTRIES, end).await?;
        if entries.is_empty() {
            break;
        }

        // Checking each message of large batches would delay the other connections of a network thread.
        let visited = tokio::task::spawn_blocking(move || {
            analysis.visit(&entries, end);
            analysis
        });
        analysis = visited.await.map_err(|error| Refusal::new(ErrorCode::Unknown, error))?;
    }
    Ok(analysis.to_json())
}

impl Service {
    /// Scans the backlog of `subscription`, from `start` if that is given. Returns the counts as Pulsar's JSON.
    pub async fn analyze_backlog(
        &self,
        name: &TopicName,
        topic: &Topic,
        subscription: Subscription,
        start: Option<Position>,
    ) -> Result<Value, Refusal> {
        self.scans.run(name, analyze(topic, subscription, start)).await
    }
}
