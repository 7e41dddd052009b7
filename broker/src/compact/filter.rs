//! Reduces entries to the messages that a new snapshot retains.

use bytes::Bytes;
use folio_ledger::Position;
use folio_wire::{BatchMessage, Entry, Metadata};

use super::decode::{Decoded, Message, decode};
use super::range::Range;
use crate::options::CompactionOptions;
use crate::snapshot::{Contents, Record};
use crate::util::mask;
use crate::util::time::millis;

/// How long the chunks of an incomplete message are retained, in milliseconds.
const UNFINISHED_RETENTION_MS: u64 = 24 * 60 * 60 * 1_000;

/// What becomes of one message in the new snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The message is retained for all compacted consumers.
    Value,
    /// The message is retained, but consumers that start with an empty table skip it.
    Hidden,
    Removed,
}

/// What remains of an entry that the new snapshot retains.
struct Remainder {
    contents: Contents,
    /// A smaller encoding of the entry, without the payloads of its removed messages.
    shrunk_entry: Option<Bytes>,
}

/// Filters the records of the previous snapshot, and then the entries of a [`Range`], in order.
pub(super) struct Filter<'a> {
    range: &'a Range,
    options: &'a CompactionOptions,
    now_ms: u64,
    /// The first entry that a subscription has not acknowledged. No tombstone from there on expires.
    first_unacked: Position,
    /// The number that the range has given to the next message.
    ///
    /// The range starts with the unfinished chunks of the previous snapshot, and continues with the log.
    pub(super) next_number: u32,
    /// Whether an opaque entry has been retained. A later tombstone may delete one of its keys.
    follows_opaque: bool,
}

impl<'a> Filter<'a> {
    pub(super) fn new(
        range: &'a Range,
        options: &'a CompactionOptions,
        now_ms: u64,
        first_unacked: Position,
    ) -> Self {
        Self { range, options, now_ms, first_unacked, next_number: 0, follows_opaque: false }
    }

    /// Returns what remains of a record of the previous snapshot.
    pub(super) fn old_record(&mut self, record: Record) -> Option<Record> {
        let age_ms = self.now_ms.saturating_sub(record.since_ms);
        if record.contents == Contents::Unfinished {
            // However old the chunk is, the rest of its message may have been in the log since the last run.
            let is_abandoned = |record: &Record| {
                record.contents == Contents::Unfinished && age_ms >= UNFINISHED_RETENTION_MS
            };
            return self.next_in_range(record).filter(|record| !is_abandoned(record));
        }

        let range = self.range;
        let is_expired =
            age_ms >= millis(self.options.tombstone_retention) && record.position < self.first_unacked;
        let retained = record.visible(false).unwrap_or_default();

        self.reduce(record, |index, message, verdict| {
            // An empty mask stands for the whole entry.
            let was_retained = retained.is_empty() || mask::contains(&retained, index);

            // A consumer may be waiting for the topic's last message, so hidden messages stay until the
            // range has a later message.
            let is_obsolete =
                verdict == Verdict::Hidden && range.has_message() && (is_expired || message.key.is_none());

            was_retained && !is_obsolete && !message.key.is_some_and(|key| range.keys.contains(key))
        })
    }

    /// Returns what remains of the next entry of the log.
    pub(super) fn new_entry(&mut self, position: Position, entry: Bytes) -> Option<Record> {
        self.next_in_range(Record { position, since_ms: self.now_ms, contents: Contents::Value, entry })
    }

    /// Advances past the next entry of the range, which must be `record`, and returns its live messages.
    fn next_in_range(&mut self, record: Record) -> Option<Record> {
        let range = self.range;
        let first = self.next_number;
        self.next_number = range.next_entry(first);

        if !(first..self.next_number).any(|number| range.is_live(number)) {
            return None;
        }
        if range.is_unfinished(first) {
            return Some(Record { contents: Contents::Unfinished, ..record });
        }
        self.reduce(record, |index, _, _| range.is_live(first + index))
    }

    /// Removes the messages that `retains` rejects. Returns `None` if no message remains.
    ///
    /// `retains` receives each message with its batch index, and the verdict that applies if it is retained.
    fn reduce(
        &mut self,
        record: Record,
        retains: impl Fn(u32, Message<'_>, Verdict) -> bool,
    ) -> Option<Record> {
        let judge = |index, message: Message<'_>| {
            let is_hidden = match message.key {
                // Every consumer receives an opaque entry, and so needs the tombstones that follow it.
                Some(_) => message.is_tombstone && !self.follows_opaque,
                None => !self.options.retains_keyless,
            };
            let verdict = if is_hidden { Verdict::Hidden } else { Verdict::Value };
            if retains(index, message, verdict) { verdict } else { Verdict::Removed }
        };

        let unchanged = |contents| Some(Remainder { contents, shrunk_entry: None });
        let Remainder { contents, shrunk_entry } = decode(&record.entry, |decoded| match decoded {
            Decoded::Marker => None,
            Decoded::Opaque => unchanged(Contents::Opaque),
            Decoded::Single(message) | Decoded::Chunk(message, _) => match judge(0, message) {
                Verdict::Value => unchanged(Contents::Value),
                Verdict::Hidden => unchanged(Contents::Hidden),
                Verdict::Removed => None,
            },
            Decoded::Batch(messages, metadata) => reduce_batch(metadata, messages, &record.entry, judge),
        })?;

        self.follows_opaque |= contents == Contents::Opaque;
        Some(Record { contents, entry: shrunk_entry.unwrap_or(record.entry), ..record })
    }
}

/// Applies the verdict of `judge` to each message of a batch. Returns `None` if all are removed.
fn reduce_batch(
    metadata: &Metadata<'_>,
    messages: &[BatchMessage<'_>],
    entry: &[u8],
    judge: impl Fn(u32, Message<'_>) -> Verdict,
) -> Option<Remainder> {
    let mut values = Vec::new();
    let mut hidden = Vec::new();
    for (index, message) in (0..).zip(messages) {
        match judge(index, Message::in_batch(message)) {
            Verdict::Value => mask::insert(&mut values, index),
            Verdict::Hidden => mask::insert(&mut hidden, index),
            Verdict::Removed => {}
        }
    }

    let retained = mask::union(&values, &hidden);
    if retained.is_empty() {
        return None;
    }

    Some(Remainder {
        contents: Contents::Batch { size: metadata.messages(), values, hidden },
        shrunk_entry: shrink_batch(metadata, messages, &retained, entry),
    })
}

/// Encodes a batch with an empty placeholder for each message that is not `retained`, so no index changes.
///
/// The result is not compressed, so it can be larger than the `original` entry. Returns `None` unless both the entry
/// and its payload shrink, because clients limit each of them.
fn shrink_batch(
    metadata: &Metadata<'_>,
    messages: &[BatchMessage<'_>],
    retained: &[u64],
    original: &[u8],
) -> Option<Bytes> {
    let slots = || (0..).zip(messages).map(|(index, message)| (mask::contains(retained, index), message));
    if slots().all(|(is_retained, message)| is_retained || message.compacted_out) {
        return None;
    }

    let mut removed = BatchMessage::new(&[]);
    removed.compacted_out = true;
    let mut placeholder = Vec::new();
    removed.encode_into(&mut placeholder).ok()?;

    let original_payload = Entry::parse_trusted(original).ok()?.payload;
    let mut payload = Vec::new();
    for (is_retained, message) in slots() {
        if is_retained {
            message.encode_into(&mut payload).ok()?;
        } else {
            payload.extend_from_slice(&placeholder);
        }
        if payload.len() >= original_payload.len() {
            return None;
        }
    }

    let mut metadata = *metadata;
    metadata.compression = 0;
    metadata.uncompressed_bytes = payload.len().try_into().ok()?;

    let entry = Entry::new(metadata, &payload).encode().ok()?;
    if entry.len() < original.len() { Some(Bytes::from(entry)) } else { None }
}
