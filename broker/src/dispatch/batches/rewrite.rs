//! Encodes the copies of a batch that differ from the stored entry.

use bytes::Bytes;
use folio_wire::{Batch, BatchMessage, Entry, decompress};

use crate::util::mask;

/// The largest uncompressed size of a compressed batch that is rewritten. The copy is not compressed, and must not
/// exceed the client's frame limit.
const MAX_EXPANDED_BYTES: u32 = 1 << 20;

/// Returns an empty message that is marked as removed.
fn placeholder() -> BatchMessage<'static> {
    let mut message = BatchMessage::new(&[]);
    message.compacted_out = true;
    message
}

/// Returns the `encoded` batch after `change` has edited its messages. It also receives the first sequence ID.
///
/// Returns `None` if the batch is encrypted or malformed, or exceeds the size limit.
fn rewrite(encoded: &[u8], change: impl FnOnce(&mut Vec<BatchMessage<'_>>, u64)) -> Option<Bytes> {
    let Entry { mut metadata, payload, .. } = Entry::parse_trusted(encoded).ok()?;
    let size = metadata.messages_in_batch.filter(|_| !metadata.is_encrypted())?;
    let plain = decompress(&metadata, payload, MAX_EXPANDED_BYTES).ok()?;
    let mut messages = Batch::new(size, &plain).collect::<Result<Vec<_>, _>>().ok()?;

    change(&mut messages, metadata.sequence_id);
    let mut copy = Vec::new();
    for message in &messages {
        message.encode_into(&mut copy).ok()?;
    }

    metadata.messages_in_batch = Some(messages.len().try_into().ok()?);
    metadata.compression = 0;
    metadata.uncompressed_bytes = copy.len().try_into().ok()?;
    Entry::new(metadata, &copy).encode().ok().map(Bytes::from)
}

/// Returns a batch of only the `given` messages.
pub(super) fn dense(encoded: &[u8], given: &[u64]) -> Option<Bytes> {
    rewrite(encoded, |messages, first_sequence_id| {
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
    rewrite(encoded, |messages, _| messages.push(placeholder()))
}

/// Returns the batch with a placeholder for each message that is not `given`.
pub(super) fn with_placeholders(encoded: &[u8], given: &[u64]) -> Option<Bytes> {
    rewrite(encoded, |messages, _| {
        for (index, message) in (0..).zip(messages) {
            if !mask::contains(given, index) {
                *message = placeholder();
            }
        }
    })
}
