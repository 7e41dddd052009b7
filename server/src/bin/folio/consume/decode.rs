//! Prepares delivered entries for printing: joins chunks, decompresses, and validates batches.

use std::borrow::Cow;

use folio_client::{Delivery, MessageId};
use folio_wire::{Batch, Entry, decompress};

use super::chunks::Chunks;
use super::format::{Decoded, messages};

/// The maximum size of a payload after joining its chunks, and after decompression.
pub(super) const MAX_PAYLOAD_BYTES: u32 = 1 << 30;

/// What to acknowledge once an [`Output`] has been written.
#[derive(Debug, Default)]
pub(super) struct Acknowledgement {
    pub(super) entries: Vec<MessageId>,
    /// A batch that was printed in part, with its size and its ack set.
    pub(super) partial: Option<(MessageId, u32, Vec<u64>)>,
}

/// Entries that have yet to be written.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) entries: Vec<Decoded>,
    /// The total size of their payloads.
    pub(super) bytes: usize,
    /// The number of messages that may still be added.
    pub(super) room: u64,
    pub(super) acknowledgement: Acknowledgement,
}

/// Decodes the entries of one partition.
pub(super) struct Decoder {
    pub(super) topic: String,
    chunks: Chunks,
}

impl Decoder {
    pub(super) fn new(topic: String) -> Self {
        Self { topic, chunks: Chunks::default() }
    }

    /// Adds the messages of `delivery` to `output`, which must have room for one. Adds nothing on an error.
    pub(super) fn decode(&mut self, delivery: &Delivery, output: &mut Output) -> Result<(), String> {
        let decoded = self.try_decode(delivery, output);
        decoded.map_err(|why| {
            format!("message {} of {} {why}; it was not acknowledged", delivery.id, self.topic)
        })
    }

    fn try_decode(&mut self, delivery: &Delivery, output: &mut Output) -> Result<(), String> {
        let Entry { metadata, payload, .. } =
            Entry::parse(&delivery.entry).map_err(|error| format!("is corrupt: {error}"))?;
        if metadata.is_encrypted() {
            return Err("is encrypted, and this command cannot decrypt".to_owned());
        }
        if metadata.marker_type.is_some() {
            // Markers are addressed to brokers.
            output.acknowledgement.entries.push(delivery.id);
            return Ok(());
        }
        let (payload, earlier_chunks) = if metadata.is_chunk() {
            let Some(joined) = self.chunks.add(delivery.id, &metadata, payload)? else { return Ok(()) };
            (Cow::Owned(joined.buffer.into_payload()), joined.ids)
        } else {
            (Cow::Borrowed(payload), Vec::new())
        };
        let plain =
            match decompress(&metadata, &payload, MAX_PAYLOAD_BYTES).map_err(|error| error.to_string())? {
                Cow::Owned(plain) => Some(plain),
                Cow::Borrowed(_) => None,
            };
        let payload = plain.map_or(payload, Cow::Owned);
        if let Some(size) = metadata.messages_in_batch {
            Batch::new(size, &payload)
                .try_for_each(|body| body.map(drop))
                .map_err(|error| format!("is corrupt: {error}"))?;
        }
        let size = metadata.messages_in_batch.unwrap_or(0);
        let (mut count, mut unprinted) = (0, vec![0_u64; size.div_ceil(64) as usize]);
        for (index, _) in messages(delivery, &metadata, &payload) {
            if let (Some(index), 0) = (index, output.room) {
                unprinted[index as usize / 64] |= 1 << (index % 64);
            } else {
                (count, output.room) = (count + 1, output.room - 1);
            }
        }
        if unprinted.iter().all(|word| *word == 0) {
            output.acknowledgement.entries.extend(earlier_chunks.into_iter().chain([delivery.id]));
        } else {
            output.acknowledgement.partial = Some((delivery.id, size, unprinted));
        }
        output.bytes += payload.len();
        let payload = if let Cow::Owned(payload) = payload { Some(payload) } else { None };
        output.entries.push(Decoded { delivery: delivery.clone(), payload, count });
        Ok(())
    }
}
