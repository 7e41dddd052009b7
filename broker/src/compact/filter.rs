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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Value,
    Hidden,
    Removed,
}

/// Returns `true` if `record` is a chunk of the previous snapshot whose message may still be completed.
pub(super) fn awaits_chunks(record: &Record, now_ms: u64) -> bool {
    record.contents == Contents::Unfinished
        && now_ms.saturating_sub(record.since_ms) < UNFINISHED_RETENTION_MS
}

/// Filters the records of the previous snapshot, and then the entries of a [`Range`], in order.
pub(super) struct Filter<'a> {
    range: &'a Range,
    options: &'a CompactionOptions,
    now_ms: u64,
    /// The number of the next message of the range. The first ones are the previous snapshot's unfinished chunks.
    pub(super) next: u32,
    /// Whether an opaque entry has been retained. A later tombstone may delete one of its keys.
    follows_opaque: bool,
}

impl<'a> Filter<'a> {
    pub(super) fn new(range: &'a Range, options: &'a CompactionOptions, now_ms: u64) -> Self {
        Self { range, options, now_ms, next: 0, follows_opaque: false }
    }

    /// Returns what remains of a record of the previous snapshot.
    pub(super) fn old_record(&mut self, record: Record) -> Option<Record> {
        if record.contents == Contents::Unfinished {
            return awaits_chunks(&record, self.now_ms).then(|| self.entry_since(record))?;
        }
        let (range, retention_ms) = (self.range, millis(self.options.tombstone_retention));
        let is_expired = self.now_ms.saturating_sub(record.since_ms) >= retention_ms;
        let retained = record.visible(false).unwrap_or_default();
        self.reduce(record, |index, message, verdict| {
            let was_retained = retained.is_empty() || mask::contains(&retained, index);
            // The last message stays until there is a later one.
            let is_obsolete =
                verdict == Verdict::Hidden && range.has_message() && (is_expired || message.key.is_none());
            was_retained && !is_obsolete && !message.key.is_some_and(|key| range.keys.contains(key))
        })
    }

    /// Returns what remains of the next entry of the range.
    pub(super) fn new_entry(&mut self, position: Position, entry: Bytes) -> Option<Record> {
        self.entry_since(Record { position, since_ms: self.now_ms, contents: Contents::Value, entry })
    }

    fn entry_since(&mut self, record: Record) -> Option<Record> {
        let (range, first) = (self.range, self.next);
        self.next = range.next_entry(first);
        if !(first..self.next).any(|number| range.is_live(number)) {
            return None;
        }
        if range.is_unfinished(first) {
            return Some(Record { contents: Contents::Unfinished, ..record });
        }
        self.reduce(record, |index, _, _| range.is_live(first + index))
    }

    /// Removes the messages that `retains` rejects. It receives the batch index, and what the message would be.
    fn reduce(
        &mut self,
        record: Record,
        retains: impl Fn(u32, Message<'_>, Verdict) -> bool,
    ) -> Option<Record> {
        let judge = |index, message: Message<'_>| {
            let is_hidden = match message.key {
                Some(_) => message.is_tombstone && !self.follows_opaque,
                None => !self.options.retains_keyless,
            };
            let verdict = if is_hidden { Verdict::Hidden } else { Verdict::Value };
            if retains(index, message, verdict) { verdict } else { Verdict::Removed }
        };
        let (contents, smaller) = decode(&record.entry, |decoded| match decoded {
            Decoded::Marker => None,
            Decoded::Opaque => Some((Contents::Opaque, None)),
            Decoded::Single(message) | Decoded::Chunk(message, _) => match judge(0, message) {
                Verdict::Value => Some((Contents::Value, None)),
                Verdict::Hidden => Some((Contents::Hidden, None)),
                Verdict::Removed => None,
            },
            Decoded::Batch(messages, metadata) => {
                let (size, mut values, mut hidden) = (metadata.messages(), Vec::new(), Vec::new());
                for (index, message) in (0..).zip(messages) {
                    match judge(index, Message::in_batch(message)) {
                        Verdict::Value => mask::insert(&mut values, index),
                        Verdict::Hidden => mask::insert(&mut hidden, index),
                        Verdict::Removed => {}
                    }
                }
                let retained = Some(mask::union(&values, &hidden)).filter(|retained| !retained.is_empty())?;
                let emptied = without_removed(metadata, messages, &retained, record.entry.len());
                Some((Contents::Batch { size, values, hidden }, emptied))
            }
        })?;
        self.follows_opaque |= contents == Contents::Opaque;
        Some(Record { contents, entry: smaller.unwrap_or(record.entry), ..record })
    }
}

/// Returns the uncompressed batch in which the messages that are not `retained` are empty, if it has fewer than
/// `max_bytes`. Each message keeps its index.
fn without_removed(
    metadata: &Metadata<'_>,
    messages: &[BatchMessage<'_>],
    retained: &[u64],
    max_bytes: usize,
) -> Option<Bytes> {
    let slots = || (0..).zip(messages).map(|(index, message)| (mask::contains(retained, index), message));
    if slots().all(|(is_retained, message)| is_retained || message.compacted_out) {
        return None;
    }
    let (mut removed, mut placeholder, mut payload) = (BatchMessage::new(&[]), Vec::new(), Vec::new());
    removed.compacted_out = true;
    removed.encode_into(&mut placeholder).ok()?;
    for (is_retained, message) in slots() {
        if is_retained {
            message.encode_into(&mut payload).ok()?;
        } else {
            payload.extend_from_slice(&placeholder);
        }
        if payload.len() >= max_bytes {
            return None;
        }
    }
    let mut metadata = *metadata;
    (metadata.compression, metadata.uncompressed_bytes) = (0, payload.len().try_into().ok()?);
    Entry::new(metadata, &payload).encode().ok().filter(|entry| entry.len() < max_bytes).map(Bytes::from)
}
