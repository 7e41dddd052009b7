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
use folio_log::unstable::{put_varint, read_varint};

use super::MessageId;
use crate::util::mask;

/// The format version, which is the first byte of each block.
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
    /// A single message, or a chunk of a complete message.
    Value,
    /// Like `Value`, but the message is hidden.
    Hidden,
    /// A batch of `size` messages, with masks of their indexes. A message in neither mask has been removed.
    Batch { size: u32, values: Vec<u64>, hidden: Vec<u64> },
    /// An encrypted or undecodable entry, whose keys are unknown.
    Opaque,
    /// A chunk of a message whose last chunk is after the horizon.
    Unfinished,
    /// The next bytes of the previous record's entry. A [reader](super::SnapshotReader) joins them.
    Fragment,
}

/// An entry of the log that a snapshot retains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) position: Position,
    /// When the entry was first compacted, in milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    pub(crate) contents: Contents,
    pub(crate) entry: Bytes,
}

/// A record as one block stores it, possibly with only a part of its entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoredRecord {
    pub(super) record: Record,
    /// How many bytes of the entry follow in fragments.
    pub(super) missing_bytes: u64,
}

/// The last messages that consumers receive from one or more records.
#[derive(Clone, Copy, Default)]
pub(crate) struct LastMessages {
    /// The last message that is not hidden.
    pub(crate) value: Option<MessageId>,
    /// The last message, whether or not it is hidden.
    pub(crate) any: Option<MessageId>,
}

fn take_mask(input: &mut &[u8]) -> Option<Vec<u64>> {
    (0..read_varint(input)?).map(|_| read_varint(input)).collect()
}

impl Record {
    /// Appends the record to `block`, with as much of its entry as keeps the block within `max_bytes`.
    ///
    /// Returns the rest of the entry, if any, as a fragment for the next block.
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

        // At least one byte is written, even beyond `max_bytes`, so that each fragment makes progress.
        let capacity = max_bytes.saturating_sub(block.len() + LENGTHS_BYTES).max(1);
        let length = capacity.min(self.entry.len());
        put_varint(block, (self.entry.len() - length) as u64);
        put_varint(block, length as u64);
        block.extend_from_slice(&self.entry[..length]);

        if length == self.entry.len() {
            return None;
        }
        Some(Self { contents: Contents::Fragment, entry: self.entry.slice(length..), ..*self })
    }

    /// Returns the records of `block`, or `None` if it is malformed. The summary's block has no records.
    pub(super) fn decode_all(block: &Bytes) -> Option<Vec<StoredRecord>> {
        let mut input = block.strip_prefix(&[FORMAT])?;
        let mut records = Vec::new();

        while input.first().is_some_and(|kind| *kind != SUMMARY) {
            records.push(Self::decode_next(block, &mut input)?);
        }
        Some(records)
    }

    /// Returns the entries that end in `block`. `started` carries an entry with missing bytes to the next block.
    #[cfg(not(any(loom, shuttle)))]
    pub(crate) fn whole_entries(block: &Bytes, started: &mut Vec<u8>) -> Vec<Bytes> {
        let mut entries = Vec::new();
        for StoredRecord { record, missing_bytes } in Self::decode_all(block).unwrap_or_default() {
            if record.contents != Contents::Fragment {
                started.clear();
            }

            started.extend_from_slice(&record.entry);
            if missing_bytes == 0 {
                entries.push(std::mem::take(started).into());
            }
        }
        entries
    }

    /// Takes one record from `input`, which is the unread part of `block`.
    fn decode_next(block: &Bytes, input: &mut &[u8]) -> Option<StoredRecord> {
        let kind = read_varint(input)?;
        let ledger_id = read_varint(input)?.cast_signed();
        let entry_id = read_varint(input)?.cast_signed();
        let position = Position { ledger: ledger_id, entry: entry_id };
        let since_ms = read_varint(input)?;

        let contents = match kind {
            0 => Contents::Value,
            1 => Contents::Hidden,
            2 => Contents::Batch {
                size: read_varint(input)?.try_into().ok()?,
                values: take_mask(input)?,
                hidden: take_mask(input)?,
            },
            3 => Contents::Opaque,
            4 => Contents::Unfinished,
            5 => Contents::Fragment,
            _ => return None,
        };

        let missing_bytes = read_varint(input)?;
        let length = usize::try_from(read_varint(input)?).ok()?;
        let entry = block.slice_ref(input.split_off(..length)?);

        Some(StoredRecord { record: Self { position, since_ms, contents, entry }, missing_bytes })
    }

    /// Returns the last complete messages of this record.
    pub(crate) fn last_messages(&self) -> LastMessages {
        let whole = Some((self.position, None));

        match &self.contents {
            Contents::Value => LastMessages { value: whole, any: whole },
            Contents::Hidden | Contents::Fragment => LastMessages { value: None, any: whole },
            Contents::Batch { values, hidden, .. } => {
                let last = |indexes| mask::last(indexes).map(|index| (self.position, Some(index)));
                let value = last(values);
                LastMessages { value, any: value.max(last(hidden)) }
            }
            Contents::Opaque => {
                // The size of a batch is in its metadata, which is not encrypted.
                let entry = folio_wire::Entry::parse_trusted(&self.entry).ok();
                let size = entry.and_then(|entry| entry.metadata.messages_in_batch);
                let last = Some((self.position, size.map(|size| size - 1)));
                LastMessages { value: last, any: last }
            }
            Contents::Unfinished => LastMessages::default(),
        }
    }

    /// Returns a mask of the batch indexes that a consumer receives, or `None` if it skips the entry.
    ///
    /// The mask is empty if the consumer receives the whole entry.
    pub(crate) fn visible(&self, skips_hidden: bool) -> Option<Vec<u64>> {
        match &self.contents {
            Contents::Hidden if skips_hidden => None,
            Contents::Batch { size, values, hidden } => {
                let visible = mask::union(values, if skips_hidden { &[] } else { hidden });
                match mask::count(&visible) {
                    0 => None,
                    count if count == *size => Some(Vec::new()),
                    _ => Some(visible),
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

        let stored = StoredRecord { record: batch(), missing_bytes: 0 };
        assert_eq!(Record::decode_all(&block.into()), Some(vec![stored]));
    }

    #[test]
    fn an_entry_is_whole_in_the_block_of_its_last_fragment() {
        let mut started = Vec::new();
        let mut entries = Vec::new();

        let mut rest = Some(batch());
        while let Some(record) = rest {
            let mut block = vec![FORMAT];
            rest = record.encode(&mut block, 0);
            entries.push(Record::whole_entries(&block.into(), &mut started));
        }
        assert_eq!(entries, [vec![], vec![], vec![Bytes::from("abc")]]);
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
