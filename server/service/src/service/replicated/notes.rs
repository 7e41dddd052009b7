//! The progress of a replicated subscription, which is stored with its cursor.

use folio_broker::{Position, Subscription, SubscriptionReplication, Topic};
use folio_wire::{Entry, Metadata};
use serde::{Deserialize, Serialize};

use super::refusal;
use super::scan::{Scan, has_advanced, log_end};
use crate::refusal::Refusal;
use crate::replication::markers::{Place, Span, pair, pulsar_position, stamp};

/// The number of streams whose copies are tracked, which keeps the notes within the cursor's properties.
const MAX_STREAMS: usize = 16;

/// The acknowledged copies of one stream.
#[derive(Serialize, Deserialize)]
pub(super) struct Copies {
    stream: u64,
    /// Their positions in the stream.
    pub(super) span: Span,
    /// Their positions in Pulsar. This is meaningless if the stream is from Folio.
    pub(super) in_pulsar: Option<Span>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Notes {
    /// The ID of the topic's managed ledger, which changes when a repair loses entries.
    pub(super) ledger: u64,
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
}

impl Notes {
    /// Returns the stored notes. Missing or damaged ones are rebuilt from the retained entries.
    pub(super) fn load(topic: &Topic, state: &SubscriptionReplication) -> Self {
        let mut notes = serde_json::from_str(&state.notes).unwrap_or(Self {
            acked: Span::empty_at(state.start),
            ledger: topic.ledger().id(),
            has_acks: false,
            copies: Vec::new(),
            followed_to: Position::EARLIEST,
            creator: None,
        });

        if notes.acked.start != state.start {
            notes.acked = Span::empty_at(state.start);
            notes.has_acks = false;
            notes.copies.clear();
        }
        notes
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
            let scan = Scan::new(topic, self.acked.end, end);
            while let Some(entries) = scan.next().await? {
                for entry in entries.iter().filter_map(|entry| Entry::parse_trusted(&entry.payload).ok()) {
                    self.record(&entry.metadata, &streams);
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

    fn record(&mut self, metadata: &Metadata<'_>, streams: &[(u64, Position)]) {
        let Some((stream, position)) = stamp(metadata) else { return };
        if streams.iter().all(|(tracked, _)| *tracked != stream) {
            return;
        }

        let copies = self.copies_or_insert(stream, position);
        copies.span.end = position.next();
        if let Some(position) = pulsar_position(metadata) {
            copies.in_pulsar.get_or_insert(Span::empty_at(position)).end = position.next();
        }
    }

    fn copies_or_insert(&mut self, stream: u64, start: Position) -> &mut Copies {
        let index = self.copies.iter().position(|copies| copies.stream == stream).unwrap_or_else(|| {
            self.copies.push(Copies { stream, span: Span::empty_at(start), in_pulsar: None });
            self.copies.len() - 1
        });
        &mut self.copies[index]
    }
}
