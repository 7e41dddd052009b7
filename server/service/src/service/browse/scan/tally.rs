//! Counts the messages in a range of entries, and estimates those that it has no time to read.

use std::ops::{AddAssign, Range};
use std::time::Duration;

use folio_broker::ledger::Entry;
use folio_broker::{Position, Subscription, Topic, TransactionState};
use folio_wire::protocol::command::ErrorCode;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{MAX_CHECKED_INDEXES, MAX_READ_ENTRIES, read_entries};
use crate::refusal::Refusal;
use crate::service::browse::Place;
use crate::util::number;

/// The time for each section of a range. A count with less time has fewer sections, because each needs a read.
const SECTION_TIME: Duration = Duration::from_millis(60);
const MIN_SECTION_BYTES: u64 = 4 << 20;

/// A number of entries, with the messages that they hold. It is displayed as a number of messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub entries: u64,
    /// The messages of all entries except the unread ones.
    pub messages: u64,
    /// The entries of the partitions and sections from which none was read.
    unread_entries: u64,
    is_estimate: bool,
}

fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    scaled.try_into().unwrap_or(u64::MAX)
}

impl Tally {
    pub fn exact(entries: u64, messages: u64) -> Self {
        Self { entries, messages, ..Self::default() }
    }

    pub(super) fn unread(entries: u64) -> Self {
        Self { entries, unread_entries: entries, ..Self::default() }
    }

    /// Returns `true` if there is certainly no message.
    pub fn is_empty(self) -> bool {
        self.messages == 0 && self.unread_entries == 0 && !self.is_estimate
    }

    /// Returns `true` if the number of messages is not known to equal that of the entries.
    pub fn differs_from_entries(self) -> bool {
        self.messages != self.entries || self.is_estimate
    }

    /// Returns the tally of `entries` entries that are like these.
    #[must_use]
    pub fn scaled_to(self, entries: u64) -> Self {
        let read_entries = self.entries - self.unread_entries;
        if entries == self.entries && self.unread_entries == 0 {
            self
        } else if entries == 0 || read_entries == 0 {
            Self::unread(entries)
        } else {
            let messages = scale(self.messages, entries, read_entries);
            Self { entries, messages, unread_entries: 0, is_estimate: true }
        }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.entries += other.entries;
        self.messages = self.messages.saturating_add(other.messages);
        self.unread_entries += other.unread_entries;
        self.is_estimate |= other.is_estimate;
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let noun = |count| if count == 1 { "message" } else { "messages" };

        match self.scaled_to(self.entries) {
            tally if tally.is_empty() => formatter.write_str("no messages"),
            Self { unread_entries: 1.., .. } => formatter.write_str("an unknown number of messages"),
            Self { messages, is_estimate, .. } => {
                let qualifier = if is_estimate { "about " } else { "" };
                write!(formatter, "{qualifier}{} {}", number(messages), noun(messages))
            }
        }
    }
}

/// Which messages of a range are counted.
#[derive(Clone)]
pub(super) enum Wanted {
    All,
    Unacknowledged(Subscription),
    Acknowledged(Subscription),
}

/// A count in progress.
pub(super) struct Counter {
    topic: Topic,
    range: Range<Place>,
    wanted: Wanted,
    /// The number of wanted entries. An entry is acknowledged once all its messages are.
    expected_entries: u64,
    /// Whether some batches are partly acknowledged.
    has_ack_sets: bool,
    seen: Tally,
}

impl Counter {
    pub(super) fn new(topic: &Topic, range: Range<Place>, wanted: Wanted) -> Self {
        let first = range.start.position();
        let end = end_of_entries(range.end);
        let stored = topic.ledger().entries_between(first, end);
        let unacked = |subscription: &Subscription| {
            subscription.backlog_before(end).saturating_sub(subscription.backlog_before(first))
        };

        let (expected_entries, has_ack_sets) = match &wanted {
            Wanted::All => (stored, false),
            Wanted::Unacknowledged(subscription) => (unacked(subscription), subscription.ack_set_bytes() > 0),
            Wanted::Acknowledged(subscription) => {
                (stored.saturating_sub(unacked(subscription)), subscription.ack_set_bytes() > 0)
            }
        };
        Self { topic: topic.clone(), range, wanted, expected_entries, has_ack_sets, seen: Tally::default() }
    }

    /// Returns what is known without reading.
    pub(super) fn unread(&self) -> Tally {
        Tally::unread(self.expected_entries)
    }

    /// Returns `true` if the rest of the range has no wanted message.
    pub(super) fn is_complete(&self) -> bool {
        // An entry that is not acknowledged can still have messages that are.
        let may_have_more = self.has_ack_sets && matches!(self.wanted, Wanted::Acknowledged(_));
        self.seen.entries >= self.expected_entries && !may_have_more
    }

    /// Counts for about `time`, which is spread over the range because its batches may differ in size.
    pub(super) async fn count(self, time: Duration) -> Result<Tally, Refusal> {
        let began = Instant::now();
        let ends =
            self.section_ends((time.as_millis() / SECTION_TIME.as_millis()).try_into().unwrap_or(u64::MAX));
        let share = time / u32::try_from(ends.len()).unwrap_or(u32::MAX);

        let mut sum = Tally::default();
        let mut start = self.range.start;
        for (number, end) in (1..).zip(ends) {
            let section = Self::new(&self.topic, start..end, self.wanted.clone());
            sum += section.count_until(began + share * number).await?;
            start = end;
        }
        Ok(sum)
    }

    /// Divides the range into at most `max` sections, but at least one. They are of about equal size in bytes.
    fn section_ends(&self, max: u64) -> Vec<Place> {
        let ledger = self.topic.ledger();
        let first = self.range.start.position();
        let end = self.range.end.position();
        let bytes_from_first = ledger.bytes_from(first);
        let bytes_before = |position| bytes_from_first.saturating_sub(ledger.bytes_from(position));

        let bytes = bytes_before(end);
        let sections = max.min(bytes / MIN_SECTION_BYTES);
        // This cursor has acknowledged nothing, so a skip would end that many entries after `first`.
        let cursor = ledger.cursor(first, || ());

        let mut ends = Vec::new();
        let mut low = 0;
        for section in 1..sections {
            // A binary search for the number of entries that have the bytes of the sections so far.
            let mut high = ledger.entries_between(first, end);
            while low < high {
                let middle = low.midpoint(high);
                if bytes_before(cursor.skip_end(middle)) < bytes / sections * section {
                    low = middle + 1;
                } else {
                    high = middle;
                }
            }
            ends.push(Place::before(cursor.skip_end(low)).clamp(self.range.start, self.range.end));
        }

        ends.push(self.range.end);
        ends.dedup();
        ends
    }

    /// Reads the range at least once, and then until `deadline`.
    async fn count_until(mut self, deadline: Instant) -> Result<Tally, Refusal> {
        let cursor = self.topic.ledger().cursor(self.range.start.position(), || ());
        let last = self.topic.ledger().before(end_of_entries(self.range.end));

        while !self.is_complete() && cursor.unread() > 0 && cursor.position() <= last {
            let entries = read_entries(&cursor, MAX_READ_ENTRIES, last).await?;
            let Some(reached) = entries.last().map(|entry| entry.position) else { break };

            // Checking each message of large batches would delay the other connections of a network thread.
            let visited = tokio::task::spawn_blocking(move || {
                for entry in &entries {
                    self.visit(entry);
                }
                self
            });
            self = visited.await.map_err(|error| Refusal::new(ErrorCode::Unknown, error))?;

            if Instant::now() >= deadline && reached < last && !self.is_complete() {
                let seen = Tally { is_estimate: true, ..self.seen };
                return Ok(seen.scaled_to(self.expected_entries.max(seen.entries)));
            }
        }
        Ok(self.seen)
    }

    fn visit(&mut self, entry: &Entry) {
        let position = entry.position;
        let indexes = self.indexes(entry);
        let all = u64::from(indexes.end.saturating_sub(indexes.start));

        let (subscription, wants_acked) = match &self.wanted {
            Wanted::All => return self.seen += Tally { entries: 1, messages: all, ..Tally::default() },
            Wanted::Unacknowledged(subscription) => (subscription, false),
            Wanted::Acknowledged(subscription) => (subscription, true),
        };

        let is_acked = subscription.is_entry_acknowledged(position);
        let acked = if is_acked {
            all
        } else if self.has_ack_sets {
            let checked = indexes.take(MAX_CHECKED_INDEXES as usize);
            checked.filter(|index| subscription.is_acknowledged(position, *index)).count() as u64
        } else {
            0
        };

        self.seen.entries += u64::from(is_acked == wants_acked);
        self.seen.messages += if wants_acked { acked } else { all - acked };
    }

    /// Returns the batch indexes of the messages of `entry` that are in the range, and that a consumer would receive.
    fn indexes(&self, entry: &Entry) -> Range<u32> {
        // An embedded broker can store entries that are not Pulsar's messages.
        let metadata = folio_wire::Entry::parse_trusted(&entry.payload).ok().map(|parsed| parsed.metadata);

        // A chunked message counts with its first chunk, without which it cannot be received.
        let is_message = metadata.is_none_or(|metadata| {
            metadata.marker_type.is_none() && (!metadata.is_chunk() || metadata.chunk_id == Some(0))
        });
        if !is_message || self.topic.transaction_state(entry) == TransactionState::Aborted {
            return 0..0;
        }

        // A seek ignores the batch index of an entry that is not a batch.
        let size = metadata.and_then(|metadata| metadata.messages_in_batch);
        let index_at = |place: Place| {
            (place.position() == entry.position).then(|| place.batch_index.min(size.unwrap_or(0)))
        };
        index_at(self.range.start).unwrap_or(0)..index_at(self.range.end).unwrap_or(size.unwrap_or(1))
    }
}

/// Returns the position after the last entry that has messages before `place`.
fn end_of_entries(place: Place) -> Position {
    if place.batch_index == 0 { place.position() } else { place.position().next() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exact(entries: u64, messages: u64) -> Tally {
        Tally { entries, messages, ..Tally::default() }
    }

    #[test]
    fn only_a_complete_count_is_stated_as_exact() {
        let mut partly_read = exact(10, 9_000);
        partly_read += Tally::unread(30);

        for (tally, text) in [
            (exact(0, 0), "no messages"),
            (exact(2, 1), "1 message"),
            (exact(10, 9_633).scaled_to(10), "9,633 messages"),
            (exact(10, 9_000).scaled_to(11), "about 9,900 messages"),
            (exact(10, 9_000).scaled_to(0), "no messages"),
            (exact(0, 0).scaled_to(1), "an unknown number of messages"),
            (partly_read, "about 36,000 messages"),
            (Tally::unread(30), "an unknown number of messages"),
        ] {
            assert_eq!(tally.to_string(), text);
        }
    }
}
