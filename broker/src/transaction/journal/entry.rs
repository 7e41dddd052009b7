//! The stored form of an entry of a journal, in journal format 1.
//!
//! | Field | Encoding |
//! |---|---|
//! | Version; 0 for a block of IDs, or 1 for a commit | One byte each |
//! | Time | Milliseconds since the Unix epoch, as a little-endian `u64` |
//! | For a block, its first ID and the ID after its last | A little-endian `u64` each |
//! | For a commit, its ID | A little-endian `u64` |
//! | Then for each hold, its topic, subscription and text | A little-endian `u32` length, and that many bytes of UTF-8 |
//!
//! A transaction can have several commits, each with some of its holds.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};

const VERSION: u8 = 1;
const BLOCK: u8 = 0;
const COMMIT: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JournalEntry {
    pub(crate) time_ms: u64,
    pub(crate) event: Event,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// These IDs are reserved by a broker that keeps a journal.
    Reserved(Range<u64>),
    Committed {
        id: u64,
        holds: Vec<HeldMessages>,
    },
}

/// The messages of one subscription that a transaction acknowledges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HeldMessages {
    pub(crate) topic: String,
    pub(crate) subscription: String,
    /// The text form of the hold.
    pub(crate) text: String,
}

impl HeldMessages {
    fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        for text in [&self.topic, &self.subscription, &self.text] {
            out.put_u32_le(text.len().try_into().ok()?);
            out.put_slice(text.as_bytes());
        }
        Some(out)
    }

    #[cfg(not(any(loom, shuttle)))]
    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut next = || {
            let len = bytes.try_get_u32_le().ok()?.try_into().ok()?;
            String::from_utf8(bytes.split_off(..len)?.to_vec()).ok()
        };
        Some(Self { topic: next()?, subscription: next()?, text: next()? })
    }
}

impl JournalEntry {
    /// Encodes the entry as one or more of at most `max_bytes`.
    ///
    /// A hold that no entry can contain is left out, because the commit must not fail for its sake.
    pub(super) fn encode(&self, max_bytes: usize) -> Vec<Bytes> {
        let start = |kind, numbers: &[u64]| {
            let mut out = vec![VERSION, kind];
            out.put_u64_le(self.time_ms);
            out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
            out
        };

        match &self.event {
            Event::Reserved(ids) => vec![start(BLOCK, &[ids.start, ids.end]).into()],
            Event::Committed { id, holds } => {
                let header = start(COMMIT, &[*id]);
                let holds = holds.iter().filter_map(HeldMessages::encode);

                let mut parts = Vec::new();
                let mut part = header.clone();
                for hold in holds.filter(|hold| header.len() + hold.len() <= max_bytes) {
                    if part.len() + hold.len() > max_bytes {
                        parts.push(std::mem::replace(&mut part, header.clone()).into());
                    }
                    part.extend(hold);
                }
                parts.push(part.into());
                parts
            }
        }
    }

    /// Returns `None` if `bytes` are malformed or have another version.
    #[cfg(not(any(loom, shuttle)))]
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[VERSION, kind], mut bytes) = bytes.split_first_chunk()? else { return None };
        let time_ms = bytes.try_get_u64_le().ok()?;
        let id = bytes.try_get_u64_le().ok()?;

        let event = match kind {
            BLOCK => Event::Reserved(id..bytes.try_get_u64_le().ok()?),
            COMMIT => {
                let mut holds = Vec::new();
                while !bytes.is_empty() {
                    holds.push(HeldMessages::decode(&mut bytes)?);
                }
                Event::Committed { id, holds }
            }
            _ => return None,
        };
        Some(Self { time_ms, event })
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    fn commit(texts: &[&str]) -> JournalEntry {
        let hold = |text: &&str| HeldMessages {
            topic: "tö".to_owned(),
            subscription: "s".to_owned(),
            text: (*text).to_owned(),
        };
        JournalEntry {
            time_ms: 5,
            event: Event::Committed { id: 7, holds: texts.iter().map(hold).collect() },
        }
    }

    #[test]
    fn format_1_is_read_and_written() {
        let block = JournalEntry { time_ms: 5, event: Event::Reserved(1_024..2_048) };
        let fixtures: [(_, &[u8]); 2] = [
            (block, b"\x01\0\x05\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x08\0\0\0\0\0\0"),
            (
                commit(&[" 3: 4"]),
                b"\x01\x01\x05\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x03\0\0\0t\xc3\xb6\x01\0\0\0s\x05\0\0\0 3: 4",
            ),
        ];

        for (entry, bytes) in fixtures {
            assert_eq!(entry.encode(usize::MAX), [bytes]);
            assert_eq!(JournalEntry::decode(bytes), Some(entry));
            assert_eq!(JournalEntry::decode(&bytes[..bytes.len() - 1]), None);
            assert_eq!(JournalEntry::decode(&[&[VERSION + 1], &bytes[1..]].concat()), None);
        }
    }

    #[test]
    fn holds_are_divided_among_entries() {
        let parts = commit(&["a", "b", &"x".repeat(100), "c"]).encode(60);
        let decoded: Vec<_> = parts.iter().filter_map(|part| JournalEntry::decode(part)).collect();
        assert_eq!(decoded, [commit(&["a", "b"]), commit(&["c"])]);
    }
}
