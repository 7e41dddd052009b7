//! Turns entries into single messages: joins chunks, decompresses payloads and splits batches.

use std::borrow::Cow;

use bytes::Bytes;
use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::{Batch, BatchMessage, Entry, EntryError, Metadata, decompress};

use super::Consumer;
use super::ids::{EntryKey, Receipt};
use super::inbox::Received;
use super::message::{Message, to_draft};
use crate::connection::position::MAX_BATCH_MESSAGES;
use crate::websocket::consumer_options::OnEncrypted;
use crate::websocket::encoding::MessageId;

fn corrupt(error: EntryError) -> String {
    format!("is corrupt: {error}")
}

/// Returns the refusal of an entry that cannot be delivered. The cause is first, because a close frame is short.
fn undeliverable(position: Position, topic: &TopicName, cause: &str) -> Refusal {
    Refusal::permanent(format!("message {}:{} {cause}, in {topic}", position.ledger, position.entry))
}

/// The messages of an entry that have yet to be delivered.
pub(super) struct Unpacker {
    received: Received,
    /// The rest of the payload, after joining and decompression.
    rest: Bytes,
    /// The size of the whole payload, which `rest` retains.
    payload_bytes: usize,
    earlier_chunks: Vec<Position>,
    /// The number of messages, if the entry is a batch that can be split.
    batch_size: Option<u32>,
    next_index: u32,
    /// The first index that a reader has asked for.
    first_index: u32,
}

impl Unpacker {
    pub(super) fn key(&self) -> EntryKey {
        self.received.key()
    }

    /// Returns the position of the entry, or of the first chunk that was joined with it.
    pub(super) fn first_position(&self) -> Position {
        self.earlier_chunks.iter().copied().fold(self.received.position(), Position::min)
    }

    pub(super) fn redelivery_count(&self) -> u32 {
        self.received.command.redelivery_count()
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.payload_bytes
    }

    pub(super) fn is_finished(&self) -> bool {
        self.next_index >= self.batch_size.unwrap_or(1)
    }

    /// Records that the source has reconnected since the entry arrived.
    pub(super) fn mark_stale(&mut self) {
        self.received.mark_stale();
    }

    /// Returns the entry's position, if a reader may acknowledge up to there.
    pub(super) fn reader_position(&self) -> Option<Position> {
        if self.received.is_stale() { None } else { Some(self.received.position()) }
    }

    pub(super) fn failure(&self, topic: &TopicName, cause: &str) -> Refusal {
        undeliverable(self.received.position(), topic, cause)
    }

    /// Advances by one message, and returns it unless it is acknowledged or comes before a reader's start.
    pub(super) fn next_message(&mut self) -> Result<Option<Message>, String> {
        // `Consumer::unpack` has verified the checksum.
        let metadata = Entry::parse_trusted(&self.received.entry).map_err(corrupt)?.metadata;
        let mut id = MessageId::of_entry(self.received.position());
        let index = self.next_index;
        self.next_index += 1;

        let mut is_wanted = index >= self.first_index;
        let payload = std::mem::take(&mut self.rest);
        let body = if let Some(size) = self.batch_size {
            let body = Batch::new(size - index, &payload).next().ok_or("is corrupt: its batch ends early")?;
            let body = body.map_err(corrupt)?;

            // A `Batch` borrows its input, so it cannot be stored between calls. The next message starts where
            // this message's payload ends.
            let end = body.payload.as_ptr_range().end.addr() - payload.as_ptr().addr();
            self.rest = payload.slice(end..);

            id.batch_index = Some(index.cast_signed());
            id.batch_size = size.cast_signed();
            if body.compacted_out || self.received.is_acknowledged(index) {
                is_wanted = false;
            }
            body
        } else {
            BatchMessage::unbatched(&metadata, &payload)
        };

        let earlier_chunks = std::mem::take(&mut self.earlier_chunks);
        if !is_wanted {
            return Ok(None);
        }

        Ok(Some(Message {
            id,
            draft: to_draft(&body, &metadata, payload.slice_ref(body.payload)),
            earlier_chunks,
            publish_time_ms: metadata.publish_time_ms,
            redelivery_count: self.redelivery_count(),
        }))
    }
}

impl Consumer {
    /// Returns the messages of an entry that has left the inbox, or `None` if it completes none.
    pub(super) fn unpack(&mut self, received: Received) -> Result<Option<Unpacker>, Refusal> {
        let EntryKey { source, position } = received.key();
        self.sources[source].chunks.last_unpacked = Some(position);

        self.try_unpack(received).map_err(|cause| undeliverable(position, self.client.topic(source), &cause))
    }

    /// Does the work of [`unpack`](Self::unpack). The error is a phrase to follow the name of the message.
    fn try_unpack(&mut self, received: Received) -> Result<Option<Unpacker>, String> {
        let EntryKey { source, position } = received.key();
        let Entry { metadata, payload, .. } = Entry::parse(&received.entry).map_err(corrupt)?;
        let max_bytes = self.client.caller.service().settings.max_unpacked_bytes;

        let mut payload = received.entry.slice_ref(payload);
        let mut earlier_chunks = Vec::new();
        if metadata.is_chunk() {
            // All sources of the session share the limit.
            let others = self.sources.iter().enumerate().filter(|(index, _)| *index != source);
            let available_bytes =
                max_bytes.saturating_sub(others.map(|(_, other)| other.chunks.bytes()).sum());

            let joined = self.sources[source].chunks.add(position, &metadata, &payload, available_bytes)?;
            let Some(joined) = joined else { return Ok(None) };
            payload = joined.buffer.into_payload().into();
            earlier_chunks = joined.positions;
        }

        if self.should_skip(&metadata)? {
            // A reader's subscription may have been moved back since a stale entry arrived.
            if !(self.options.is_reader() && received.is_stale()) {
                self.acknowledge(&Receipt { source, id: MessageId::of_entry(position), earlier_chunks });
            }
            return Ok(None);
        }

        // A reader's start applies only to its first entry, so that a later reset delivers the whole batch.
        let start_after = self.options.start_after.take().filter(|id| id.position() == position);
        let mut batch_size = None;
        let mut first_index = 0;

        // An encrypted payload can be neither decompressed nor split, so it is delivered as one message.
        if !metadata.is_encrypted() {
            batch_size = metadata.messages_in_batch;
            if batch_size.is_some_and(|size| size > MAX_BATCH_MESSAGES) {
                return Err(format!("is a batch of more than {MAX_BATCH_MESSAGES} messages"));
            }

            let decompressed = decompress(&metadata, &payload, max_bytes.try_into().unwrap_or(u32::MAX));
            if let Cow::Owned(plain) = decompressed.map_err(|error| error.to_string())? {
                payload = plain.into();
            }

            if let Some(index) = start_after.and_then(|id| id.index_in_batch()) {
                first_index = index + 1;
            }
        }

        Ok(Some(Unpacker {
            received,
            payload_bytes: payload.len(),
            rest: payload,
            earlier_chunks,
            batch_size,
            next_index: 0,
            first_index,
        }))
    }

    /// Returns `true` if an entry is to be acknowledged without being delivered.
    fn should_skip(&self, metadata: &Metadata<'_>) -> Result<bool, &'static str> {
        if metadata.is_encrypted() {
            match self.options.on_encrypted {
                OnEncrypted::Fail => {
                    return Err("is encrypted; set `cryptoFailureAction` to CONSUME or DISCARD");
                }
                OnEncrypted::Discard => return Ok(true),
                OnEncrypted::Consume => {}
            }
        }

        // Markers are addressed to brokers.
        Ok(metadata.marker_type.is_some())
    }
}
