//! Turns delivered entries into output: joins chunks, decompresses, and splits batches.

// Shared with the library, without becoming part of its API.
#[path = "../../../compression.rs"]
mod compression;

use std::borrow::Cow;

use folio_client::{Delivery, MessageId};
use folio_wire::{Batch, BatchMessage, Entry, Metadata};

use self::compression::{corrupt, decompress};
use super::chunks::Chunks;
use super::format::{self, Message};

/// The maximum size of a payload after joining its chunks, and after decompression.
pub(super) const MAX_PAYLOAD_BYTES: u32 = 1 << 30;

/// What to acknowledge once an [`Output`] has been written.
#[derive(Debug, Default)]
pub(super) struct Acknowledgement {
    pub(super) entries: Vec<MessageId>,
    /// A batch that was printed in part, with its size and its ack set.
    pub(super) partial: Option<(MessageId, u32, Vec<u64>)>,
}

/// Formatted messages that have yet to be written.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) bytes: Vec<u8>,
    /// The number of messages that may still be added.
    pub(super) room: u64,
    pub(super) acknowledgement: Acknowledgement,
}

/// Decodes the entries of one partition.
pub(super) struct Decoder {
    pub(super) topic: String,
    is_json: bool,
    chunks: Chunks,
}

impl Decoder {
    pub(super) fn new(topic: String, is_json: bool) -> Self {
        Self { topic, is_json, chunks: Chunks::default() }
    }

    /// Adds the messages of `delivery` to `output`, which must have room for one. Adds nothing on an error.
    pub(super) fn decode(&mut self, delivery: &Delivery, output: &mut Output) -> Result<(), String> {
        let decoded = self.try_decode(delivery, output);
        decoded.map_err(|why| {
            format!("message {} of {} {why}; it was not acknowledged", delivery.id, self.topic)
        })
    }

    fn try_decode(&mut self, delivery: &Delivery, output: &mut Output) -> Result<(), String> {
        let Entry { metadata, payload, .. } = Entry::parse(&delivery.entry).map_err(corrupt)?;
        if metadata.is_encrypted() {
            return Err("is encrypted, and this command cannot decrypt".to_owned());
        }
        if metadata.marker_type.is_some() {
            // Markers are addressed to brokers.
            output.acknowledgement.entries.push(delivery.id);
            return Ok(());
        }
        let (payload, earlier_chunks) = if metadata.chunks.is_some_and(|chunks| chunks > 1) {
            let Some(joined) = self.chunks.add(delivery.id, &metadata, payload)? else { return Ok(()) };
            (Cow::Owned(joined.payload), joined.ids)
        } else {
            (Cow::Borrowed(payload), Vec::new())
        };
        let payload = decompress(&metadata, &payload, MAX_PAYLOAD_BYTES)?;
        let message = |batch_index, body| Message {
            topic: &self.topic,
            delivery,
            metadata: &metadata,
            batch_index,
            body,
        };
        let Some(size) = metadata.messages_in_batch else {
            self.append(&message(None, unbatched(&metadata, &payload)), output);
            output.acknowledgement.entries.extend(earlier_chunks.into_iter().chain([delivery.id]));
            return Ok(());
        };
        let batch = Batch::new(size, &payload);
        batch.clone().try_for_each(|body| body.map(drop)).map_err(corrupt)?;
        let mut unprinted = vec![0_u64; size.div_ceil(64) as usize];
        let bodies = (0..).zip(batch.flatten());
        for (index, body) in
            bodies.filter(|(index, body)| !body.compacted_out && !delivery.is_acknowledged(*index))
        {
            if output.room > 0 {
                self.append(&message(Some(index), body), output);
            } else {
                unprinted[index as usize / 64] |= 1 << (index % 64);
            }
        }
        if unprinted.iter().all(|word| *word == 0) {
            output.acknowledgement.entries.extend(earlier_chunks.into_iter().chain([delivery.id]));
        } else {
            output.acknowledgement.partial = Some((delivery.id, size, unprinted));
        }
        Ok(())
    }

    fn append(&self, message: &Message<'_>, output: &mut Output) {
        if self.is_json {
            format::write_json(message, &mut output.bytes);
        } else {
            output.bytes.extend_from_slice(message.body.payload);
        }
        output.bytes.push(b'\n');
        output.room -= 1;
    }
}

/// Returns the only message of an entry without batch framing.
fn unbatched<'a>(metadata: &Metadata<'a>, payload: &'a [u8]) -> BatchMessage<'a> {
    let mut body = BatchMessage::new(payload);
    body.properties = metadata.properties;
    (body.partition_key, body.partition_key_is_base64) =
        (metadata.partition_key, metadata.partition_key_is_base64);
    (body.event_time_ms, body.null_value) = (metadata.event_time_ms, metadata.null_value);
    body
}
