//! Joining the chunks of a large message.

use std::cmp::Ordering;

use crate::metadata::Metadata;

impl Metadata<'_> {
    /// Returns `true` if the entry is one of several chunks of a message.
    pub fn is_chunk(&self) -> bool {
        self.chunks.is_some_and(|count| count > 1)
    }
}

/// Joins the chunks of one message into its payload.
///
/// The chunks of different messages may be interleaved, so use one buffer for each [`Metadata::chunk_uuid`]. The
/// message is complete when its last chunk has been appended. Decompress the payload after joining it.
///
/// ```
/// use folio_wire::{ChunkBuffer, ChunkOutcome};
///
/// let max_bytes = 5;
/// let mut buffer = ChunkBuffer::default();
/// assert_eq!(buffer.add(0, b"hel", max_bytes), ChunkOutcome::Appended);
/// assert_eq!(buffer.add(0, b"he", max_bytes), ChunkOutcome::Appended); // The producer starts again.
/// assert_eq!(buffer.add(2, b"o", max_bytes), ChunkOutcome::AfterGap);
/// assert_eq!(buffer.add(1, b"ll", max_bytes), ChunkOutcome::Appended);
/// assert_eq!(buffer.add(1, b"ll", max_bytes), ChunkOutcome::Duplicate);
/// assert_eq!(buffer.add(2, b"o!", max_bytes), ChunkOutcome::TooLarge);
/// assert_eq!(buffer.add(2, b"o", max_bytes), ChunkOutcome::Appended);
/// assert_eq!(buffer.into_payload(), b"hello");
/// ```
#[derive(Clone, Debug, Default)]
pub struct ChunkBuffer {
    payload: Vec<u8>,
    next_index: u32,
}

/// What [`ChunkBuffer::add`] has done with a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
#[non_exhaustive]
pub enum ChunkOutcome {
    /// The chunk was appended to the payload.
    Appended,
    /// The chunk was ignored, because the payload already includes its index.
    Duplicate,
    /// The chunk was ignored, because an earlier chunk is missing.
    AfterGap,
    /// The chunk was ignored, because the payload would exceed the size limit.
    TooLarge,
}

impl ChunkBuffer {
    /// Appends `chunk` if `index` is the next index, and the payload stays within `max_bytes`.
    ///
    /// Index 0 discards the earlier chunks, because a producer that starts again may split the message differently.
    pub fn add(&mut self, index: u32, chunk: &[u8], max_bytes: usize) -> ChunkOutcome {
        if index == 0 {
            *self = Self::default();
        }

        match index.cmp(&self.next_index) {
            Ordering::Less => ChunkOutcome::Duplicate,
            Ordering::Greater => ChunkOutcome::AfterGap,
            Ordering::Equal if self.payload.len() + chunk.len() > max_bytes => ChunkOutcome::TooLarge,
            Ordering::Equal => {
                self.payload.extend_from_slice(chunk);
                self.next_index = index.saturating_add(1);
                ChunkOutcome::Appended
            }
        }
    }

    /// Returns the index of the first chunk that the payload lacks.
    pub fn next_index(&self) -> u32 {
        self.next_index
    }

    /// Returns the size of the payload so far.
    pub fn bytes(&self) -> usize {
        self.payload.len()
    }

    /// Returns the joined chunks.
    pub fn into_payload(self) -> Vec<u8> {
        self.payload
    }
}
