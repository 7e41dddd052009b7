//! Finds the keys and the tombstones in an entry.

use folio_wire::{Batch, BatchMessage, Entry, Metadata, decompress};

use crate::snapshot::MAX_BATCH_BYTES;
use crate::util::ENCRYPTION_TAG_BYTES;

/// The properties of a message that decide whether compaction retains it.
#[derive(Clone, Copy)]
pub(super) struct Message<'a> {
    pub(super) key: Option<&'a [u8]>,
    pub(super) is_tombstone: bool,
}

impl<'a> Message<'a> {
    pub(super) fn in_batch(message: &BatchMessage<'a>) -> Self {
        Self { key: message.partition_key, is_tombstone: message.null_value || message.payload.is_empty() }
    }

    fn single(Entry { metadata, payload, .. }: &Entry<'a>) -> Self {
        // Producers state the size of a compressed payload, but may omit any other.
        let empty_bytes = if metadata.is_encrypted() { ENCRYPTION_TAG_BYTES } else { 0 };
        let looks_empty = if metadata.compression == 0 {
            payload.len() == empty_bytes
        } else {
            metadata.uncompressed_bytes == 0
        };

        // With a cipher that has no tag, a value can have the size of an empty AES-GCM payload.
        let has_encrypted_value = metadata.is_encrypted() && metadata.uncompressed_bytes > 0;
        let is_empty = looks_empty && !has_encrypted_value;

        Self { key: metadata.partition_key, is_tombstone: metadata.null_value || is_empty }
    }
}

/// The messages of one entry.
pub(super) enum Decoded<'a> {
    /// An internal entry, which consumers never receive.
    Marker,
    Single(Message<'a>),
    Chunk(Message<'a>, &'a Metadata<'a>),
    Batch(&'a [BatchMessage<'a>], &'a Metadata<'a>),
    /// An encrypted batch, or an entry that cannot be decoded.
    Opaque,
}

/// Calls `visit` with the messages of the encoded `entry`.
///
/// The messages cannot be returned, because they may borrow from a temporary decompression buffer.
pub(super) fn decode<R>(entry: &[u8], visit: impl FnOnce(Decoded<'_>) -> R) -> R {
    let Ok(entry) = Entry::parse_trusted(entry) else { return visit(Decoded::Opaque) };
    let metadata = &entry.metadata;

    if metadata.marker_type.is_some() {
        return visit(Decoded::Marker);
    }
    if metadata.chunks.is_some_and(|chunks| chunks > 1) {
        return visit(Decoded::Chunk(Message { key: metadata.partition_key, is_tombstone: false }, metadata));
    }
    let Some(size) = metadata.messages_in_batch else {
        return visit(Decoded::Single(Message::single(&entry)));
    };

    if metadata.is_encrypted() {
        return visit(Decoded::Opaque);
    }
    let Ok(payload) = decompress(metadata, entry.payload, MAX_BATCH_BYTES) else {
        return visit(Decoded::Opaque);
    };
    match Batch::new(size, &payload).collect::<Result<Vec<_>, _>>() {
        Ok(messages) => visit(Decoded::Batch(&messages, metadata)),
        Err(_) => visit(Decoded::Opaque),
    }
}
