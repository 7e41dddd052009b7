//! Reads the backlogs of a topic, and summarizes what Pulsar must have for their consumers.

use std::collections::BTreeMap;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use folio_broker::{Position, Subscription, Topic, TransactionState};
use folio_wire::{Entry, Metadata};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::JsonPosition;
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::replication::markers::{Coverage, Scan, is_stamped, may_go_to, pulsar_position, remote_cursors};
use crate::service::Service;
use crate::service::browse::Span;

/// The pairs of an entry and a subscription, and the time, after which a request starts no further read.
const MAX_VISITS: usize = 200_000;
const MAX_TIME: Duration = Duration::from_millis(500);

/// The fields by which a message is recognized in another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MessageIdentity {
    pub producer: String,
    pub sequence_id: u64,
    pub publish_time_ms: u64,
    /// The index of a chunk, or 0. The chunks of a message share the other fields.
    pub chunk: u32,
}

impl MessageIdentity {
    fn of(metadata: &Metadata<'_>) -> Self {
        Self {
            producer: metadata.producer_name.to_owned(),
            sequence_id: metadata.sequence_id,
            publish_time_ms: metadata.publish_time_ms,
            chunk: metadata.chunk_id.unwrap_or(0),
        }
    }

    /// Returns a hash of the fields. It omits a producer's name that would not survive an HTTP header.
    pub fn fingerprint(&self) -> u64 {
        let mut hash = Context::new(&SHA256);
        hash.update(&self.sequence_id.to_le_bytes());
        hash.update(&self.publish_time_ms.to_le_bytes());
        hash.update(&self.chunk.to_le_bytes());
        if self.producer.bytes().all(|byte| byte.is_ascii_graphic()) {
            hash.update(self.producer.as_bytes());
        }
        u64::from_le_bytes(*hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }
}

/// The entries of a backlog, by how they come to be in Pulsar.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Needs {
    /// The positions in Pulsar of the entries that were copied from there.
    pub originals: Vec<Span>,
    /// The number of local entries that the replicator has sent or will send.
    pub sent: u64,
    pub first_sent: Option<MessageIdentity>,
    /// A position in Pulsar that precedes the copy of `first_sent`, because its entry was here before.
    pub sent_after: Option<JsonPosition>,
    /// The lowest publish time of the sent entries. The clocks of producers differ, so it need not be the first's.
    pub min_publish_time_ms: Option<u64>,
    /// The number of local entries that predate the replication.
    pub early: u64,
    /// The number of entries that Folio does not pass on: restricted ones, and copies from third clusters.
    pub withheld: u64,
}

impl Needs {
    pub fn entries(&self) -> u64 {
        let originals: u64 = self.originals.iter().map(|span| u64::from(span.count)).sum();
        originals + self.sent + self.early + self.withheld
    }

    /// Adds the needs of the next page.
    pub fn append(&mut self, later: Self) {
        self.originals.extend(later.originals);
        self.sent += later.sent;
        if self.first_sent.is_none() {
            self.first_sent = later.first_sent;
            self.sent_after = later.sent_after.or(self.sent_after);
        }
        self.min_publish_time_ms =
            self.min_publish_time_ms.into_iter().chain(later.min_publish_time_ms).min();
        self.early += later.early;
        self.withheld += later.withheld;
    }

    fn add(&mut self, kind: Kind, metadata: &Metadata<'_>, is_needed: bool) {
        if let Kind::Original(position) = kind
            && self.first_sent.is_none()
        {
            self.sent_after = Some(JsonPosition(position));
        }
        if !is_needed {
            return;
        }

        match kind {
            Kind::Original(position) => match self.originals.last_mut() {
                Some(last) if last.range().end == position => last.count += 1,
                _ => self.originals.push(Span::of(position)),
            },
            Kind::Sent => {
                let time = metadata.publish_time_ms;
                self.sent += 1;
                self.min_publish_time_ms = Some(self.min_publish_time_ms.map_or(time, |min| min.min(time)));
                self.first_sent.get_or_insert_with(|| MessageIdentity::of(metadata));
            }
            Kind::Early => self.early += 1,
            Kind::Withheld => self.withheld += 1,
        }
    }
}

/// The result of one request.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NeedsPage {
    pub subscriptions: BTreeMap<String, Needs>,
    /// All retained entries, if the topic is compacted or has no subscription, and so exists for its readers.
    pub retained: Option<Needs>,
    /// The [fingerprints](MessageIdentity::fingerprint) of the entries that the replicator sends, in order.
    pub fingerprints: Vec<u64>,
    /// Where the next request starts, or `None` at the end of the log.
    pub next: Option<JsonPosition>,
}

/// The field of [`Needs`] that an entry belongs to.
#[derive(Clone, Copy)]
enum Kind {
    Original(Position),
    Sent,
    Early,
    Withheld,
}

impl Kind {
    fn of(metadata: &Metadata<'_>, cluster: &str, is_covered: bool) -> Self {
        match metadata.replicated_from {
            Some(origin) if origin == cluster && is_stamped(metadata) => pulsar_position(metadata)
                .filter(|position| (0..i64::MAX).contains(&position.entry))
                .map_or(Self::Withheld, Self::Original),
            Some(_) => Self::Withheld,
            None if !may_go_to(metadata, cluster) => Self::Withheld,
            None if is_covered => Self::Sent,
            None => Self::Early,
        }
    }
}

async fn read_page(
    topic: &Topic,
    cluster: &str,
    mut start: Position,
    subscriptions: Vec<(String, Subscription)>,
) -> Result<NeedsPage, Refusal> {
    // A stream that has yet to connect will begin at its cursor, which must be read before it can move.
    let first_unsent = remote_cursors(topic).remove(cluster).unwrap_or(Position::LATEST);
    let first_covered = match Coverage::stored(topic, cluster) {
        Some(coverage) if first_unsent != Position::LATEST => coverage.start,
        _ => first_unsent,
    };

    let mut page = NeedsPage::default();
    let is_compacted = topic.compaction_status().is_enabled;
    match subscriptions.iter().map(|(_, subscription)| subscription.first_unacked()).min() {
        Some(slowest) if !is_compacted => start = start.max(slowest),
        _ => page.retained = Some(Needs::default()),
    }

    let mut backlogs: Vec<_> = subscriptions.iter().map(|_| Needs::default()).collect();
    let scan = Scan::new(topic, start, Position::LATEST);
    let deadline = Instant::now() + MAX_TIME;
    let mut visits = 0;
    while let Some(entries) = scan.next().await? {
        for entry in &entries {
            let Ok(Entry { metadata, .. }) = Entry::parse_trusted(&entry.payload) else { continue };
            if metadata.marker_type.is_some() || topic.transaction_state(entry) == TransactionState::Aborted {
                continue;
            }

            let kind = Kind::of(&metadata, cluster, entry.position >= first_covered);
            if matches!(kind, Kind::Sent) {
                page.fingerprints.push(MessageIdentity::of(&metadata).fingerprint());
            }
            if let Some(retained) = &mut page.retained {
                retained.add(kind, &metadata, true);
            }
            for ((_, subscription), needs) in subscriptions.iter().zip(&mut backlogs) {
                needs.add(kind, &metadata, !subscription.is_entry_acknowledged(entry.position));
            }
        }

        visits += entries.len() * (subscriptions.len() + 1);
        if visits >= MAX_VISITS || Instant::now() >= deadline {
            page.next = entries.last().map(|last| JsonPosition(last.position.next()));
            break;
        }
    }

    page.subscriptions = subscriptions.into_iter().map(|(name, _)| name).zip(backlogs).collect();
    Ok(page)
}

impl Service {
    /// Returns what the consumers of `name` would need in the Pulsar `cluster`, for the next entries from `start` on.
    pub async fn failback_needs(
        &self,
        name: &TopicName,
        cluster: &str,
        start: Position,
    ) -> Result<NeedsPage, Refusal> {
        let Some(topic) = self.topics.stored(name).await? else { return Ok(NeedsPage::default()) };
        let subscriptions = self.application_subscriptions(&topic).await?;
        self.scans.run(name, read_page(&topic, cluster, start, subscriptions)).await
    }
}
