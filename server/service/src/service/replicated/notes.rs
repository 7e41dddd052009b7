//! The progress of a replicated subscription, which is stored with its cursor.

use std::collections::{BTreeMap, BTreeSet};

use folio_broker::{Position, Subscription, SubscriptionReplication, Topic};
use folio_wire::{Entry, Metadata};
use serde::{Deserialize, Serialize};

use super::controller::Context;
use super::refusal;
use crate::refusal::Refusal;
use crate::replication::markers::{
    Place, PulsarConnections, Scan, Span, has_advanced, log_end, pair, pulsar_position, stamp,
};

/// The number of streams whose copies are tracked, which keeps the notes within the cursor's properties.
const MAX_STREAMS: usize = 16;
/// The number of connections from one Pulsar cluster whose acknowledged copies are claimed.
const MAX_RUNS: usize = 8;

/// The acknowledged copies of one connection from Pulsar.
#[derive(Serialize, Deserialize)]
pub(super) struct Run {
    /// The position of the stream after which the connection has begun.
    #[serde(with = "pair")]
    connection: Position,
    /// Their positions in Pulsar.
    pub(super) span: Span,
}

/// The acknowledged copies of one stream.
#[derive(Serialize, Deserialize)]
pub(super) struct Copies {
    stream: u64,
    /// Their positions in the stream.
    pub(super) span: Span,
    /// Their positions in Pulsar. This is meaningless if the stream is from Folio.
    pub(super) in_pulsar: Option<Span>,
    /// The parts of `in_pulsar` of which this topic has received every message.
    #[serde(default)]
    pub(super) runs: Vec<Run>,
}

/// The positions of a subscription in both clusters, according to an update to Pulsar.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Progress {
    #[serde(with = "pair")]
    pub(super) first_unacked: Position,
    #[serde(with = "pair")]
    pub(super) place: Position,
}

impl Progress {
    /// Returns `true` if this adds nothing to `confirmed`. `last_in_pulsar` is the place of the latest snapshot.
    pub(super) fn repeats(self, confirmed: Self, last_in_pulsar: Position) -> bool {
        let is_replaying = self.first_unacked < confirmed.first_unacked;
        let is_rebuilt = last_in_pulsar < confirmed.place;
        self.place <= confirmed.place && !is_replaying && !is_rebuilt
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Notes {
    /// The acknowledged entries of this topic that `copies` describes.
    pub(super) acked: Span,
    /// Whether `acked` has had any entry. Its ends also differ across an empty ledger.
    pub(super) has_acks: bool,
    copies: Vec<Copies>,
    /// The position to which other clusters have moved the subscription, or [`Position::EARLIEST`].
    #[serde(with = "pair")]
    pub(super) followed_to: Position,
    /// The cluster whose update has created the subscription, and the `start` of that update.
    pub(super) creator: Option<Place>,
    /// The last update that each Pulsar cluster is known to have stored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) confirmed: BTreeMap<String, Progress>,
    /// The Pulsar clusters in which the subscription has passed its [`audit`](super::audit).
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) audited: BTreeSet<String>,
}

impl Notes {
    /// Returns the stored notes. Missing or damaged ones are rebuilt from the retained entries.
    pub(super) fn load(context: &Context, state: &SubscriptionReplication) -> Self {
        // A span across lost entries would include them.
        let start = state.start.max(context.service.losses.intact_from(context.topic()));
        let mut notes = serde_json::from_str(&state.notes).unwrap_or(Self {
            acked: Span::empty_at(start),
            has_acks: false,
            copies: Vec::new(),
            followed_to: Position::EARLIEST,
            creator: None,
            confirmed: BTreeMap::new(),
            audited: BTreeSet::new(),
        });

        if notes.acked.start != start {
            notes.acked = Span::empty_at(start);
            notes.has_acks = false;
            notes.copies.clear();
        }
        notes
    }

    /// Returns the place of the last update that the Pulsar `cluster` is known to have stored.
    pub(super) fn confirmed_place(state: &SubscriptionReplication, cluster: &str) -> Option<Position> {
        let notes: Self = serde_json::from_str(&state.notes).ok()?;
        Some(notes.confirmed.get(cluster)?.place)
    }

    pub(super) fn store(&self, subscription: &Subscription) -> Result<(), Refusal> {
        subscription.set_replication_notes(serde_json::json!(self).to_string()).map_err(refusal)
    }

    /// Returns `true` if a subscription at `first_unacked` has not advanced since another cluster moved it.
    pub(super) fn is_following(&self, topic: &Topic, first_unacked: Position) -> bool {
        self.followed_to != Position::EARLIEST
            && !has_advanced(topic, self.followed_to.max(self.acked.start), first_unacked)
    }

    pub(super) fn copies_of(&self, stream: u64) -> Option<&Copies> {
        self.copies.iter().find(|copies| copies.stream == stream)
    }

    /// Makes the notes describe the entries before `first_unacked`.
    pub(super) async fn advance(&mut self, topic: &Topic, first_unacked: Position) -> Result<(), Refusal> {
        let end = first_unacked.max(self.acked.start);
        self.has_acks |= has_advanced(topic, self.acked.start, end);
        if !self.is_following(topic, end) {
            self.followed_to = Position::EARLIEST;
        }

        if end < self.acked.end {
            // After a seek backwards, each span ends again at the next copy that is acknowledged.
            self.acked.end = end;
            for copies in &mut self.copies {
                copies.span.end = Position::EARLIEST;
                copies.in_pulsar = copies.in_pulsar.map(|span| Span::empty_at(span.start));
                for run in &mut copies.runs {
                    run.span.end = run.span.start;
                }
            }
        }

        let Some(mut streams) = topic.source_positions() else { return Ok(()) };
        // After the positions were taken, so that their copies are all before the end of the log.
        let has_backlog = first_unacked < log_end(topic);
        streams.drain(..streams.len().saturating_sub(MAX_STREAMS));
        self.copies.retain(|copies| streams.iter().any(|(stream, _)| *stream == copies.stream));

        // A follower reports nothing, but must find where each span starts before that entry is trimmed.
        let is_known = |(stream, last): &(u64, Position)| {
            let copies = self.copies_of(*stream);
            copies.is_some_and(|copies| {
                copies.span.end > *last || self.followed_to != Position::EARLIEST && !has_backlog
            })
        };
        if self.acked.end < end && !streams.iter().all(is_known) {
            let tracked: BTreeMap<_, _> = streams
                .iter()
                .map(|&(stream, _)| (stream, PulsarConnections::stored(topic, stream)))
                .collect();
            let scan = Scan::new(topic, self.acked.end, end);
            while let Some(entries) = scan.next().await? {
                for entry in entries.iter().filter_map(|entry| Entry::parse_trusted(&entry.payload).ok()) {
                    self.record(&entry.metadata, &tracked);
                }
            }
        }
        self.acked.end = end;

        // This includes the copies that were trimmed before they could be read.
        if !has_backlog {
            for (stream, last) in streams {
                self.copies_or_insert(stream, last.next()).span.end = last.next();
            }
        }
        Ok(())
    }

    fn record(&mut self, metadata: &Metadata<'_>, tracked: &BTreeMap<u64, PulsarConnections>) {
        let Some((stream, position)) = stamp(metadata) else { return };
        let Some(connections) = tracked.get(&stream) else { return };

        let copies = self.copies_or_insert(stream, position);
        copies.span.end = position.next();
        let Some(in_pulsar) = pulsar_position(metadata) else { return };
        copies.in_pulsar.get_or_insert(Span::empty_at(in_pulsar)).end = in_pulsar.next();

        let Some(connection) = connections.start_of(position) else { return };
        if let Some(run) = copies.runs.iter_mut().find(|run| run.connection == connection) {
            run.span.end = in_pulsar.next();
        } else {
            if copies.runs.len() >= MAX_RUNS {
                copies.runs.remove(0);
            }
            copies.runs.push(Run { connection, span: Span { start: in_pulsar, end: in_pulsar.next() } });
        }
    }

    fn copies_or_insert(&mut self, stream: u64, start: Position) -> &mut Copies {
        let index = self.copies.iter().position(|copies| copies.stream == stream).unwrap_or_else(|| {
            self.copies.push(Copies {
                stream,
                span: Span::empty_at(start),
                in_pulsar: None,
                runs: Vec::new(),
            });
            self.copies.len() - 1
        });
        &mut self.copies[index]
    }
}

#[cfg(test)]
mod tests {
    use super::{Position, Progress};

    fn progress(local: i64, remote: i64) -> Progress {
        Progress {
            first_unacked: Position { ledger: 1, entry: local },
            place: Position { ledger: 7, entry: remote },
        }
    }

    #[test]
    fn a_confirmed_place_is_sent_again_only_after_a_local_seek_or_a_rebuild() {
        let confirmed = progress(5, 20);
        let last = Position { ledger: 7, entry: 30 };

        assert!(confirmed.repeats(confirmed, last));
        assert!(progress(6, 10).repeats(confirmed, last));
        assert!(!progress(6, 21).repeats(confirmed, last));
        assert!(!progress(2, 10).repeats(confirmed, last));
        assert!(!progress(6, 10).repeats(confirmed, Position { ledger: 7, entry: 10 }));
    }
}
