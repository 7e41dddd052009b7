//! The fields of an entry that is one chunk of a larger message.

use folio_wire::{Entry, Metadata};

/// The offset of the checksum in an encoded entry.
const CHECKSUM_OFFSET: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(super) struct Chunk {
    /// The sequence ID that all chunks of the message have.
    pub(super) sequence: u64,
    pub(super) id: u32,
    /// The number of chunks of the message.
    pub(super) count: u32,
    /// The entry's checksum, which covers the publish time. A client resends a chunk unchanged.
    pub(super) checksum: u32,
}

impl Chunk {
    /// Returns the chunk that the encoded `entry` is, or `None` for any other entry.
    pub(super) fn parse(entry: &[u8]) -> Option<Self> {
        Self::of(&Entry::parse_trusted(entry).ok()?.metadata, entry)
    }

    /// Like [`parse`](Self::parse), for an entry whose `metadata` is parsed already.
    pub(super) fn of(metadata: &Metadata<'_>, entry: &[u8]) -> Option<Self> {
        let count = metadata.chunks.filter(|count| *count > 1 && metadata.marker_type.is_none())?;
        let checksum = u32::from_be_bytes(*entry.get(CHECKSUM_OFFSET..)?.first_chunk()?);
        Some(Self { sequence: metadata.sequence_id, id: metadata.chunk_id.unwrap_or(0), count, checksum })
    }

    pub(super) fn is_last(self) -> bool {
        self.id >= self.count - 1
    }
}
