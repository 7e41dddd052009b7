//! Turns entries into single messages, and those into JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use folio_broker::Position;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::protocol::command::KeyValue;
use folio_wire::{Batch, BatchMessage, Entry, Metadata, Properties, decompress, message};
use prost::Message as _;
use serde_json::{Value, json};

use super::Consumer;
use super::acks::Receipt;
use super::sources::Received;
use crate::connection::position::MAX_BATCH_MESSAGES;
use crate::websocket::Draft;
use crate::websocket::encoding::{CODECS, EncryptionKey, MessageId, format_time};
use crate::websocket::options::{OnEncrypted, Pacing};

/// A message of an entry.
pub(super) struct Single {
    pub(super) id: MessageId,
    pub(super) draft: Draft,
    pub(super) chunks: Vec<Position>,
    publish_time_ms: u64,
    redelivery_count: u32,
}

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Json<'a> {
    message_id: String,
    payload: String,
    properties: Cow<'a, BTreeMap<String, String>>,
    publish_time: String,
    redelivery_count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption_context: Option<Value>,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Single {
    pub(super) fn to_json(&self) -> Json<'_> {
        let draft = &self.draft;
        let mut properties = Cow::Borrowed(&draft.properties);
        for property in &draft.extras.binary_properties {
            properties.to_mut().insert(text(&property.key), text(&property.value));
        }

        Json {
            message_id: self.id.text(),
            payload: STANDARD.encode(&draft.payload),
            properties,
            publish_time: format_time(self.publish_time_ms),
            redelivery_count: self.redelivery_count,
            event_time: draft.event_time_ms.filter(|ms| *ms > 0).map(format_time),
            key: draft.key.as_deref(),
            encryption_context: draft.compression.map(|compression| encryption_context(draft, compression)),
        }
    }
}

/// Returns what a client needs to decrypt, decompress and split a payload.
fn encryption_context(draft: &Draft, (codec, bytes): (i32, u32)) -> Value {
    let keys = draft.extras.encryption_keys.iter().map(|key| {
        let metadata: BTreeMap<_, _> =
            key.metadata.iter().map(|it| (text(&it.key), text(&it.value))).collect();
        (&key.name, json!({ "keyValue": STANDARD.encode(&key.value), "metadata": metadata }))
    });
    json!({
        "keys": keys.collect::<BTreeMap<_, _>>(),
        "param": draft.extras.encryption_parameter.as_ref().map(|bytes| STANDARD.encode(bytes)),
        "compressionType": CODECS.iter().find(|(_, number)| *number == codec).map(|(name, _)| name),
        "uncompressedMessageSize": bytes,
        "batchSize": draft.batch_size,
        "encrypted": true,
    })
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
    bytes: usize,
    chunks: Vec<Position>,
    /// The number of messages, if the entry is a batch that can be split.
    batch_size: Option<u32>,
    index: u32,
    /// The first index that a reader has asked for.
    first_index: u32,
}

impl Unpacker {
    pub(super) fn source(&self) -> usize {
        self.received.source
    }

    pub(super) fn entry(&self) -> (usize, Position) {
        (self.received.source, self.received.position())
    }

    pub(super) fn redelivery_count(&self) -> u32 {
        self.received.command.redelivery_count()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_finished(&self) -> bool {
        self.index >= self.batch_size.unwrap_or(1)
    }

    /// Records that the source has reconnected since the entry arrived.
    pub(super) fn mark_stale(&mut self) {
        self.received.permits = 0;
    }

    /// Returns the entry's position, if a reader may acknowledge up to there.
    pub(super) fn reader_position(&self) -> Option<Position> {
        (self.received.permits > 0).then(|| self.received.position())
    }

    pub(super) fn failure(&self, topic: &TopicName, cause: &str) -> Refusal {
        undeliverable(self.received.position(), topic, cause)
    }

    /// Advances by one message, and returns it unless it is acknowledged or comes before a reader's start.
    pub(super) fn next_message(&mut self) -> Result<Option<Single>, String> {
        let corrupt = |error| format!("is corrupt: {error}");
        let metadata = Entry::parse_trusted(&self.received.entry).map_err(corrupt)?.metadata;
        let (Position { ledger, entry }, index) = (self.received.position(), self.index);
        let mut id = MessageId { ledger, entry, ..MessageId::default() };
        self.index += 1;
        let draft = if let Some(size) = self.batch_size {
            let message = Batch::new(size - index, &self.rest).next().transpose().map_err(corrupt)?;
            let message = message.ok_or("is corrupt: its batch ends early")?;
            let end = message.payload.as_ptr_range().end.addr() - self.rest.as_ptr().addr();
            let ack_set = &self.received.command.ack_set;
            let word = ack_set.get(index as usize / 64).copied().unwrap_or(0);
            let is_acked = !ack_set.is_empty() && word >> (index % 64) & 1 == 0;
            let is_wanted = !is_acked && !message.compacted_out && index >= self.first_index;
            let draft =
                is_wanted.then(|| from_batch(&message, &metadata, self.rest.slice_ref(message.payload)));
            self.rest = self.rest.slice(end..);
            (id.batch_index, id.batch_size) = (Some(index.cast_signed()), size.cast_signed());
            draft
        } else {
            (self.first_index == 0).then(|| from_entry(&metadata, std::mem::take(&mut self.rest)))
        };
        let (chunks, redelivery_count) =
            (std::mem::take(&mut self.chunks), self.received.command.redelivery_count());
        Ok(draft.map(|draft| Single {
            id,
            draft,
            chunks,
            publish_time_ms: metadata.publish_time_ms,
            redelivery_count,
        }))
    }
}

/// Returns an empty message with `key` and `properties`. A key that is not UTF-8 is encoded like any binary key.
fn empty_draft(key: Option<&[u8]>, is_base64: bool, properties: Properties<'_>) -> Draft {
    let is_binary = key.is_some_and(|key| str::from_utf8(key).is_err());
    let key = key.map(|key| if is_binary { STANDARD.encode(key) } else { text(key) });
    let mut draft = Draft { key, is_key_base64: is_base64 || is_binary, ..Draft::default() };

    for (name, value) in properties.iter() {
        if let (Ok(name), Ok(value)) = (str::from_utf8(name), str::from_utf8(value)) {
            draft.properties.insert(name.to_owned(), value.to_owned());
        } else {
            draft
                .extras
                .binary_properties
                .push(message!(KeyValue { key: name.to_vec(), value: value.to_vec() }));
        }
    }
    draft
}

fn from_batch(message: &BatchMessage<'_>, entry: &Metadata<'_>, payload: Bytes) -> Draft {
    Draft {
        payload,
        is_null: message.null_value,
        ordering_key: message.ordering_key.map(Vec::from),
        event_time_ms: message.event_time_ms.or(entry.event_time_ms),
        ..empty_draft(message.partition_key, message.partition_key_is_base64, message.properties)
    }
}

fn from_entry(metadata: &Metadata<'_>, payload: Bytes) -> Draft {
    let mut draft = Draft {
        payload,
        is_null: metadata.null_value,
        ordering_key: metadata.ordering_key.map(Vec::from),
        event_time_ms: metadata.event_time_ms,
        ..empty_draft(metadata.partition_key, metadata.partition_key_is_base64, metadata.properties)
    };
    if metadata.is_encrypted() {
        let keys = metadata.encryption_keys().filter_map(|bytes| EncryptionKey::decode(bytes).ok());
        draft.extras.encryption_keys = keys.collect();
        draft.extras.encryption_parameter = metadata.encryption_parameter().map(Vec::from);
        draft.compression = Some((metadata.compression, metadata.uncompressed_bytes));
        draft.batch_size = metadata.messages_in_batch;
    }
    draft
}

impl Consumer {
    /// Returns the messages of an entry that has left the inbox, or `None` if it completes none.
    pub(super) fn unpack(&mut self, received: Received) -> Result<Option<Unpacker>, Refusal> {
        self.release(&received);
        let (source, position) = (received.source, received.position());
        self.sources[source].chunks.read_to = Some(position);
        self.try_unpack(received).map_err(|cause| undeliverable(position, self.client.topic(source), &cause))
    }

    fn try_unpack(&mut self, received: Received) -> Result<Option<Unpacker>, String> {
        let (source, position) = (received.source, received.position());
        let Entry { metadata, payload, .. } =
            Entry::parse(&received.entry).map_err(|error| format!("is corrupt: {error}"))?;
        let max_bytes = self.client.caller.service().limits.max_buffered_bytes;
        let (mut rest, mut chunks) = (received.entry.slice_ref(payload), Vec::new());
        if metadata.chunks.is_some_and(|count| count > 1) {
            let others = self.sources.iter().enumerate().filter(|(index, _)| *index != source);
            let available = max_bytes.saturating_sub(others.map(|(_, other)| other.chunks.bytes()).sum());
            let joined = self.sources[source].chunks.add(position, &metadata, payload, available)?;
            let Some(joined) = joined else { return Ok(None) };
            (rest, chunks) = (joined.payload.into(), joined.entries);
        }
        let action = metadata.is_encrypted().then_some(self.options.on_encrypted);
        if action == Some(OnEncrypted::Fail) {
            return Err("is encrypted; set `cryptoFailureAction` to CONSUME or DISCARD".to_owned());
        }
        // Markers are addressed to brokers.
        if action == Some(OnEncrypted::Discard) || metadata.marker_type.is_some() {
            let id = MessageId { ledger: position.ledger, entry: position.entry, ..MessageId::default() };
            if self.options.pacing != Pacing::Replies || received.permits > 0 {
                self.acknowledge(&Receipt { source, id, chunks });
            }
            return Ok(None);
        }
        let batch_size = metadata.messages_in_batch.filter(|_| action.is_none());
        if batch_size.is_some_and(|size| size > MAX_BATCH_MESSAGES) {
            return Err(format!("is a batch of more than {MAX_BATCH_MESSAGES} messages"));
        }
        if action.is_none()
            && let Cow::Owned(plain) = decompress(&metadata, &rest, max_bytes.try_into().unwrap_or(u32::MAX))
                .map_err(|error| error.to_string())?
        {
            rest = plain.into();
        }
        let start =
            self.options.start.take().filter(|id| (id.ledger, id.entry) == (position.ledger, position.entry));
        let first_index =
            start.and_then(|id| id.index()).filter(|_| action.is_none()).map_or(0, |index| index + 1);
        Ok(Some(Unpacker { received, bytes: rest.len(), rest, chunks, batch_size, index: 0, first_index }))
    }
}
