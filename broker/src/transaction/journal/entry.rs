//! The stored form of an entry of a journal, in journal format 1.
//!
//! | Field | Encoding |
//! |---|---|
//! | Version; 0 for a block of IDs, or 1 for a commit | One byte each |
//! | Time | Milliseconds since the Unix epoch, as a little-endian `u64` |
//! | For a block, its first ID and the ID after its last | A little-endian `u64` each |
//! | For a commit, its ID | A little-endian `u64` |
//! | Then each of its [parts](Part) | One byte for its kind, in the order of the variants, and then its texts |
//! | A text | A little-endian `u32` length, and that many bytes of UTF-8 |
//!
//! A transaction can have several commits, each with some of its parts.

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
        parts: Vec<Part>,
    },
}

/// What a commit says about one topic of its transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// The transaction acknowledges the messages of `hold`, which is in its text form.
    Held { topic: String, subscription: String, hold: String },
    /// The holds in this topic, if there are any, are left for its owner to append.
    Delegated(String),
    /// The owner of this topic has appended all its holds.
    Complete(String),
}

impl Part {
    fn encode(&self) -> Option<Vec<u8>> {
        let (kind, texts): (u8, &[&String]) = match self {
            Self::Held { topic, subscription, hold } => (0, &[topic, subscription, hold]),
            Self::Delegated(topic) => (1, &[topic]),
            Self::Complete(topic) => (2, &[topic]),
        };

        let mut out = vec![kind];
        for text in texts {
            out.put_u32_le(text.len().try_into().ok()?);
            out.put_slice(text.as_bytes());
        }
        Some(out)
    }

    #[cfg(not(any(loom, shuttle)))]
    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let kind = bytes.try_get_u8().ok()?;
        let mut next = || {
            let len = bytes.try_get_u32_le().ok()?.try_into().ok()?;
            String::from_utf8(bytes.split_off(..len)?.to_vec()).ok()
        };

        match kind {
            0 => Some(Self::Held { topic: next()?, subscription: next()?, hold: next()? }),
            1 => next().map(Self::Delegated),
            2 => next().map(Self::Complete),
            _ => None,
        }
    }
}

impl JournalEntry {
    /// Encodes the entry as one or more of at most `max_bytes`.
    ///
    /// A part that no entry can contain is left out, because the commit must not fail for its sake.
    pub(super) fn encode(&self, max_bytes: usize) -> Vec<Bytes> {
        let start = |kind, numbers: &[u64]| {
            let mut out = vec![VERSION, kind];
            out.put_u64_le(self.time_ms);
            out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
            out
        };

        match &self.event {
            Event::Reserved(ids) => vec![start(BLOCK, &[ids.start, ids.end]).into()],
            Event::Committed { id, parts } => {
                let header = start(COMMIT, &[*id]);
                let parts = parts.iter().filter_map(Part::encode);

                let mut entries = Vec::new();
                let mut entry = header.clone();
                for part in parts.filter(|part| header.len() + part.len() <= max_bytes) {
                    if entry.len() + part.len() > max_bytes {
                        entries.push(std::mem::replace(&mut entry, header.clone()).into());
                    }
                    entry.extend(part);
                }
                entries.push(entry.into());
                entries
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
                let mut parts = Vec::new();
                while !bytes.is_empty() {
                    parts.push(Part::decode(&mut bytes)?);
                }
                Event::Committed { id, parts }
            }
            _ => return None,
        };
        Some(Self { time_ms, event })
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    fn held(hold: &str) -> Part {
        Part::Held { topic: "tö".to_owned(), subscription: "s".to_owned(), hold: hold.to_owned() }
    }

    fn commit<const N: usize>(parts: [Part; N]) -> JournalEntry {
        JournalEntry { time_ms: 5, event: Event::Committed { id: 7, parts: parts.into() } }
    }

    #[test]
    fn format_1_is_read_and_written() {
        let block = JournalEntry { time_ms: 5, event: Event::Reserved(1_024..2_048) };
        let parts = [held(" 3: 4"), Part::Delegated("d".to_owned()), Part::Complete("c".to_owned())];
        let fixtures: [(_, &[u8]); 2] = [
            (block, b"\x01\0\x05\0\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x08\0\0\0\0\0\0"),
            (
                commit(parts),
                b"\x01\x01\x05\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\
                  \0\x03\0\0\0t\xc3\xb6\x01\0\0\0s\x05\0\0\0 3: 4\x01\x01\0\0\0d\x02\x01\0\0\0c",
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
    fn parts_are_divided_among_entries() {
        let entries = commit(["a", "b", &"x".repeat(100), "c"].map(held)).encode(60);
        let decoded: Vec<_> = entries.iter().filter_map(|entry| JournalEntry::decode(entry)).collect();
        assert_eq!(decoded, [commit(["a", "b"].map(held)), commit([held("c")])]);
    }
}
