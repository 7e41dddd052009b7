//! Records which of a topic's own messages another cluster has.

use std::collections::BTreeMap;

use folio_broker::{Position, Topic};
use folio_wire::{Entry, Metadata};
use serde::{Deserialize, Serialize};

use super::Scan;

/// The number of gaps above which the oldest two are joined.
const MAX_GAPS: usize = 32;
/// The number of unsent entries above which a connection records a gap without reading them.
const MAX_SCANNED_ENTRIES: u64 = 10_000;

/// Serializes a position as `[ledger, entry]`.
pub(crate) mod pair {
    use folio_broker::Position;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(position: &Position, serializer: S) -> Result<S::Ok, S::Error> {
        (position.ledger, position.entry).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Position, D::Error> {
        Deserialize::deserialize(deserializer).map(|(ledger, entry)| Position { ledger, entry })
    }
}

/// The positions from `start` (inclusive) to `end` (exclusive).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    #[serde(with = "pair")]
    pub(crate) start: Position,
    #[serde(with = "pair")]
    pub(crate) end: Position,
}

impl Span {
    pub(crate) fn empty_at(position: Position) -> Self {
        Self { start: position, end: position }
    }

    pub(crate) fn contains(self, position: Position) -> bool {
        (self.start..self.end).contains(&position)
    }
}

/// The positions of a source whose messages both ends of a stream have, once they are sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    pub(crate) stream: u64,
    /// The destination may lack earlier messages.
    #[serde(with = "pair")]
    pub(crate) start: Position,
    /// The later positions that one end lacks, for example because it was restored. Sorted and disjoint.
    gaps: Vec<Span>,
}

fn property(cluster: &str) -> String {
    format!("folio.coverage.{cluster}")
}

impl Coverage {
    /// Returns the coverage of the stream to `cluster`, unless it has yet to connect.
    ///
    /// Until then, the property describes the previous stream, whose positions may name other entries now.
    pub(crate) fn stored(topic: &Topic, cluster: &str) -> Option<Self> {
        Self::read(topic, cluster).filter(|stored| Some(stored.stream) == topic.remote_stream_id(cluster))
    }

    fn read(topic: &Topic, cluster: &str) -> Option<Self> {
        serde_json::from_str(topic.ledger().properties().get(&property(cluster))?).ok()
    }

    pub(crate) fn has_gap_at(&self, position: Position) -> bool {
        self.gaps.iter().any(|gap| gap.contains(position))
    }

    pub(crate) fn contains(&self, position: Position) -> bool {
        position >= self.start && !self.has_gap_at(position)
    }

    /// Persists what a new connection reveals. It must not have sent anything yet.
    ///
    /// `last` is the last position that the destination has, or `None` if it does not report one.
    pub(super) async fn update(
        topic: &Topic,
        cluster: &str,
        stream: u64,
        last: Option<Position>,
    ) -> Result<Self, String> {
        let ledger = topic.ledger();
        let next = *remote_cursors(topic).get(cluster).ok_or("the remote has been removed")?;
        let stored = Self::read(topic, cluster).filter(|stored| stored.stream == stream);
        let mut coverage = stored.clone().unwrap_or(Self { stream, start: next, gaps: Vec::new() });

        if let Some(last) = last {
            // The destination lacks these entries, and they will not be sent.
            if may_have_omitted(topic, cluster, last, next).await {
                coverage.add_gap(Span { start: last.next().max(coverage.start), end: next });
            }

            // The destination has these entries, and this topic has lost them, possibly with the record of a gap.
            // The log shows that only until it is trimmed.
            let at_open = topic.last_entry_at_open(cluster).unwrap_or(Position::LATEST);
            let missing = Span { start: ledger.before(last.next()).min(at_open).next(), end: last.next() };
            if missing.start < missing.end {
                coverage.add_gap(missing);
                coverage.start = coverage.start.max(missing.end);
            }
        }

        if stored.as_ref() != Some(&coverage) {
            let value = serde_json::json!(coverage).to_string();
            let written = ledger.set_property(&property(cluster), &value).await;
            written.map_err(|error| format!("cannot record the start of the stream: {error}"))?;
        }
        Ok(coverage)
    }

    fn add_gap(&mut self, gap: Span) {
        if gap.start >= gap.end {
            return;
        }

        self.gaps.push(gap);
        self.gaps.sort_by_key(|gap| gap.start);
        self.gaps.dedup_by(|later, earlier| {
            let overlaps = later.start <= earlier.end;
            if overlaps {
                earlier.end = earlier.end.max(later.end);
            }
            overlaps
        });

        if self.gaps.len() > MAX_GAPS {
            let oldest = self.gaps.remove(0);
            self.gaps[0].start = oldest.start;
        }
    }
}

/// Returns `false` if no entry after `last` and before `next` was meant for `cluster`.
async fn may_have_omitted(topic: &Topic, cluster: &str, last: Position, next: Position) -> bool {
    let ledger = topic.ledger();
    if !ledger.contains(last) || ledger.entries_between(last.next(), next) > MAX_SCANNED_ENTRIES {
        return true;
    }

    let scan = Scan::new(topic, last.next(), next);
    loop {
        let Ok(entries) = scan.next().await else { return true };
        // Entries may have been trimmed during the scan.
        let Some(entries) = entries else { return !ledger.contains(last) };

        let mut parsed = entries.iter().filter_map(|entry| Entry::parse_trusted(&entry.payload).ok());
        if parsed.any(|entry| entry.metadata.replicated_from.is_none() && may_go_to(&entry.metadata, cluster))
        {
            return true;
        }
    }
}

/// Returns `false` if the message's producer has withheld it from `cluster`.
pub(crate) fn may_go_to(metadata: &Metadata<'_>, cluster: &str) -> bool {
    metadata.replicate_to().next().is_none() || metadata.replicate_to().any(|allowed| allowed == cluster)
}

/// Returns, for each cluster that `topic` is geo-replicated to, the first entry that it has not acknowledged.
pub(crate) fn remote_cursors(topic: &Topic) -> BTreeMap<String, Position> {
    let remotes = topic.remotes().into_iter().filter(|remote| remote.options.shadow_topic.is_none());
    remotes.map(|remote| (remote.name, remote.first_unacked)).collect()
}
