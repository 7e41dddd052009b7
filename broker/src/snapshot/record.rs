//! The records of a snapshot, and the blocks that store them.
//!
//! Each entry of a snapshot's managed ledger is a *block*: the format version, and then records, or the byte
//! [`SUMMARY`] and the text of a [`Summary`](super::Summary). A record is a sequence of varints, and then bytes:
//!
//! | Field | |
//! |---|---|
//! | Kind | 0 to 5, in the order of [`Contents`] |
//! | Ledger ID, entry ID | The position in the topic's log |
//! | Time | Of its first compaction, in milliseconds since the Unix epoch |
//! | Batch size, two masks | Only for a batch. A mask is a number of words, and those words. |
//! | Missing bytes | How many bytes of the entry follow in fragments |
//! | Length, bytes | The entry, or as much of it as the store accepts in one block |

use bytes::Bytes;
use folio_ledger::Position;

use super::MessageId;
use crate::util::mask;

pub(crate) const FORMAT: u8 = 1;
/// The kind of a snapshot's last block.
pub(crate) const SUMMARY: u8 = 6;
/// An upper bound on the size of the last two varints of a record.
const LENGTHS_BYTES: usize = 20;

/// What remains of an entry.
///
/// A *hidden* message is a tombstone, or a message that is retained only because it was the last of its run. A
/// consumer that starts with an empty table needs neither.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    /// A single message, or a chunk of a complete one.
    Value,
    Hidden,
    /// A batch of `size` messages. The indexes that neither mask has were removed.
    Batch {
        size: u32,
        values: Vec<u64>,
        hidden: Vec<u64>,
    },
    /// An encrypted or undecodable entry, whose keys are unknown.
    Opaque,
    /// A chunk of a message whose last chunk is after the horizon.
    Unfinished,
    /// The next bytes of the previous record's entry. A [reader](super::SnapshotReader) joins them.
    Fragment,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) position: Position,
    /// When the entry was first compacted.
    pub(crate) since_ms: u64,
    pub(crate) contents: Contents,
    pub(crate) entry: Bytes,
}

/// The last messages that consumers receive from one or more records.
#[derive(Clone, Copy, Default)]
pub(crate) struct LastMessages {
    /// The last message that is not hidden.
    pub(crate) value: Option<MessageId>,
    /// The last message, whether or not it is hidden.
    pub(crate) any: Option<MessageId>,
}

fn put_varint(block: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        block.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    block.push(number.to_le_bytes()[0]);
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn take_mask(input: &mut &[u8]) -> Option<Vec<u64>> {
    (0..take_varint(input)?).map(|_| take_varint(input)).collect()
}

impl Record {
    /// Appends the record to `block`, which grows to at most `max_bytes` unless it has no room for one byte of the
    /// entry. Returns the fragment that must follow, if any.
    pub(crate) fn encode(&self, block: &mut Vec<u8>, max_bytes: usize) -> Option<Self> {
        let kind = match self.contents {
            Contents::Value => 0,
            Contents::Hidden => 1,
            Contents::Batch { .. } => 2,
            Contents::Opaque => 3,
            Contents::Unfinished => 4,
            Contents::Fragment => 5,
        };
        let Position { ledger, entry } = self.position;
        for number in [kind, ledger.cast_unsigned(), entry.cast_unsigned(), self.since_ms] {
            put_varint(block, number);
        }
        if let Contents::Batch { size, values, hidden } = &self.contents {
            put_varint(block, (*size).into());
            for words in [values, hidden] {
                put_varint(block, words.len() as u64);
                for word in words {
                    put_varint(block, *word);
                }
            }
        }
        let length = max_bytes.saturating_sub(block.len() + LENGTHS_BYTES).max(1).min(self.entry.len());
        put_varint(block, (self.entry.len() - length) as u64);
        put_varint(block, length as u64);
        block.extend_from_slice(&self.entry[..length]);
        let rest = || Self { contents: Contents::Fragment, entry: self.entry.slice(length..), ..*self };
        (length < self.entry.len()).then(rest)
    }

    /// Returns the records of `block`, each with its number of missing bytes, or `None` if it is malformed.
    pub(crate) fn decode_all(block: &Bytes) -> Option<Vec<(Self, u64)>> {
        let (mut input, mut records) = (block.strip_prefix(&[FORMAT])?, Vec::new());
        while input.first().is_some_and(|kind| *kind != SUMMARY) {
            let input = &mut input;
            let [kind, ledger, entry, since_ms] = [(); 4].map(|()| take_varint(input));
            let position = Position { ledger: ledger?.cast_signed(), entry: entry?.cast_signed() };
            let contents = match kind? {
                0 => Contents::Value,
                1 => Contents::Hidden,
                2 => Contents::Batch {
                    size: take_varint(input)?.try_into().ok()?,
                    values: take_mask(input)?,
                    hidden: take_mask(input)?,
                },
                3 => Contents::Opaque,
                4 => Contents::Unfinished,
                5 => Contents::Fragment,
                _ => return None,
            };
            let (missing, length) = (take_varint(input)?, usize::try_from(take_varint(input)?).ok()?);
            let entry = block.slice_ref(input.split_off(..length)?);
            records.push((Self { position, since_ms: since_ms?, contents, entry }, missing));
        }
        Some(records)
    }

    pub(crate) fn last_messages(&self) -> LastMessages {
        let whole = Some((self.position, None));
        let (value, hidden) = match &self.contents {
            Contents::Value => (whole, None),
            Contents::Hidden | Contents::Fragment => (None, whole),
            Contents::Batch { values, hidden, .. } => {
                let last = |indexes| mask::last(indexes).map(|index| (self.position, Some(index)));
                (last(values), last(hidden))
            }
            Contents::Opaque => {
                let entry = folio_wire::Entry::parse_trusted(&self.entry).ok();
                let size = entry.and_then(|entry| entry.metadata.messages_in_batch);
                (Some((self.position, size.map(|size| size - 1))), None)
            }
            Contents::Unfinished => (None, None),
        };
        LastMessages { value, any: value.max(hidden) }
    }

    /// Returns `None` if a consumer receives nothing of the entry, and otherwise the batch indexes that it receives.
    /// The mask is empty if it receives the whole entry.
    pub(crate) fn visible(&self, hides: bool) -> Option<Vec<u64>> {
        match &self.contents {
            Contents::Hidden if hides => None,
            Contents::Batch { size, values, hidden } => {
                let visible = mask::union(values, if hides { &[] } else { hidden });
                match mask::count(&visible) {
                    0 => None,
                    count => Some(if count == *size { Vec::new() } else { visible }),
                }
            }
            _ => Some(Vec::new()),
        }
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    fn batch() -> Record {
        let contents = Contents::Batch { size: 70, values: vec![1, 32], hidden: vec![2] };
        Record { position: Position { ledger: 300, entry: 2 }, since_ms: 5, contents, entry: "abc".into() }
    }

    #[test]
    fn stored_form_is_stable() {
        let mut block = vec![FORMAT];
        assert_eq!(batch().encode(&mut block, usize::MAX), None);
        assert_eq!(block, [1, 2, 0xac, 2, 2, 5, 70, 2, 1, 32, 1, 2, 0, 3, b'a', b'b', b'c']);
        assert_eq!(Record::decode_all(&block.into()), Some(vec![(batch(), 0)]));
    }

    #[test]
    fn truncated_and_newer_blocks_are_malformed() {
        let mut block = vec![FORMAT];
        batch().encode(&mut block, usize::MAX);
        for length in 2..block.len() {
            assert_eq!(Record::decode_all(&Bytes::copy_from_slice(&block[..length])), None, "{length}");
        }
        block[0] += 1;
        assert_eq!(Record::decode_all(&block.into()), None);
    }
}
