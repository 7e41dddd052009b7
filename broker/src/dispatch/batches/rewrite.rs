//! Encodes the copies of a batch that differ from the stored entry.

use bytes::Bytes;
use folio_wire::{Batch, BatchMessage, Entry, decompress};

use crate::snapshot::MAX_BATCH_BYTES;
use crate::util::mask;

/// The largest size to which a compressed batch is expanded. Most clients limit the size of a frame.
const MAX_EXPANDED_BYTES: u32 = 1 << 20;
/// The factor by which a copy may exceed a compressed batch. The memory budget counts only the stored size of a read.
const MAX_EXPANSION: usize = 16;
/// The codec's number in an entry's metadata.
const LZ4: i32 = 1;

/// Returns an empty message that is marked as removed.
fn placeholder() -> BatchMessage<'static> {
    let mut message = BatchMessage::new(&[]);
    message.compacted_out = true;
    message
}

/// Returns the `encoded` batch after `change` has edited its messages. It also receives the first sequence ID.
///
/// Returns `None` if the batch is encrypted or malformed, or expands to more than `max_bytes`.
fn rewrite(
    encoded: &[u8],
    max_bytes: u32,
    change: impl FnOnce(&mut Vec<BatchMessage<'_>>, u64),
) -> Option<Bytes> {
    let Entry { mut metadata, payload, .. } = Entry::parse_trusted(encoded).ok()?;
    let size = metadata.messages_in_batch.filter(|_| !metadata.is_encrypted())?;
    let plain = decompress(&metadata, payload, max_bytes).ok()?;
    let mut messages = Batch::new(size, &plain).collect::<Result<Vec<_>, _>>().ok()?;

    change(&mut messages, metadata.sequence_id);
    let mut copy = Vec::new();
    for message in &messages {
        message.encode_into(&mut copy).ok()?;
    }

    let is_too_large = copy.len() > MAX_EXPANDED_BYTES as usize || copy.len() > encoded.len() * MAX_EXPANSION;
    let stays_compressed = metadata.compression != 0 && is_too_large;
    metadata.messages_in_batch = Some(messages.len().try_into().ok()?);
    metadata.compression = 0;
    metadata.uncompressed_bytes = copy.len().try_into().ok()?;
    if stays_compressed {
        metadata.compression = LZ4;
        copy = lz4_flex::block::compress(&copy);
    }
    Entry::new(metadata, &copy).encode().ok().map(Bytes::from)
}

/// Returns a batch of only the `given` messages.
pub(super) fn dense(encoded: &[u8], given: &[u64]) -> Option<Bytes> {
    rewrite(encoded, MAX_EXPANDED_BYTES, |messages, first_sequence_id| {
        for (index, mut message) in (0..).zip(std::mem::take(messages)) {
            if mask::contains(given, index) {
                // Without its own sequence ID, a message's would follow from its index.
                message.sequence_id.get_or_insert(first_sequence_id.saturating_add(index.into()));
                messages.push(message);
            }
        }
    })
}

/// Returns the batch with a placeholder after its last message.
pub(in crate::dispatch) fn tagged(encoded: &[u8]) -> Option<Bytes> {
    rewrite(encoded, MAX_EXPANDED_BYTES, |messages, _| messages.push(placeholder()))
}

/// Returns the batch with a placeholder for each message that is not `given`.
pub(super) fn with_placeholders(encoded: &[u8], given: &[u64]) -> Option<Bytes> {
    rewrite(encoded, MAX_EXPANDED_BYTES, |messages, _| insert_placeholders(messages, given))
}

/// Like [`with_placeholders`], for any batch that compaction can change. The client must accept frames of any size.
pub(super) fn with_placeholders_at_any_size(encoded: &[u8], given: &[u64]) -> Option<Bytes> {
    rewrite(encoded, MAX_BATCH_BYTES, |messages, _| insert_placeholders(messages, given))
}

fn insert_placeholders(messages: &mut [BatchMessage<'_>], given: &[u64]) {
    for (index, message) in (0..).zip(messages) {
        if !mask::contains(given, index) {
            *message = placeholder();
        }
    }
}
