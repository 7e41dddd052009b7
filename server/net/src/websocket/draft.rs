//! A message that is to be published, and the JSON fields that describe it.

use std::collections::BTreeMap;

use bytes::Bytes;
use folio_wire::protocol::FRAME_PADDING;
use folio_wire::protocol::command::KeyValue;
use folio_wire::{Entry, Metadata};
use prost::Message as _;

use super::encoding::{EncryptionKey, now_ms, parse_time};

/// The offsets of an entry's checksum, of its metadata's size, and of its metadata.
const CHECKSUM: usize = 2;
const SIZE: usize = 6;
const METADATA: usize = 10;
/// An estimate of the memory that a message or a property takes apart from its text.
const OVERHEAD: usize = 64;
/// The room for the metadata that a message gains when it is sent, or becomes a dead letter.
const ADDED_METADATA_BYTES: usize = 2 << 10;
/// How far a dead letter that cannot be split may exceed `maxMessageSize`. The rest of the padding is for commands.
pub(super) const DEAD_LETTER_PADDING: usize = FRAME_PADDING - (1 << 10);

/// The JSON form of a message, for the WebSocket producer and the REST producer.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Fields {
    pub payload: Option<String>,
    pub key: Option<String>,
    pub sequence_id: Option<u64>,
    pub(super) context: Option<String>,
    properties: Option<BTreeMap<String, String>>,
    replication_clusters: Option<Vec<String>>,
    disable_replication: Option<bool>,
    event_time: Option<String>,
    deliver_at: Option<i64>,
    deliver_after_ms: Option<i64>,
    pub(super) encryption_param: Option<String>,
    pub(super) compression_type: Option<String>,
    pub(super) uncompressed_message_size: Option<u32>,
}

/// The fields of an entry's metadata that [`Metadata`] only reads.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Extras {
    /// The properties whose name or value is not UTF-8.
    #[prost(message, repeated, tag = 4)]
    pub(super) binary_properties: Vec<KeyValue>,
    #[prost(message, repeated, tag = 13)]
    pub(super) encryption_keys: Vec<EncryptionKey>,
    #[prost(bytes, optional, tag = 15)]
    pub(super) encryption_parameter: Option<Vec<u8>>,
    #[prost(bytes, optional, tag = 16)]
    pub schema_version: Option<Vec<u8>>,
}

#[derive(Default)]
pub struct Draft {
    pub(crate) payload: Bytes,
    pub key: Option<String>,
    pub is_key_base64: bool,
    pub(super) is_null: bool,
    /// Assigned when the message is first sent, unless it is set.
    pub sequence_id: Option<u64>,
    pub extras: Extras,
    pub(super) ordering_key: Option<Vec<u8>>,
    pub(super) properties: BTreeMap<String, String>,
    pub(super) clusters: Vec<String>,
    pub(super) event_time_ms: Option<u64>,
    pub(super) deliver_at_ms: Option<i64>,
    /// The codec that the payload is already compressed with, and its size before that.
    pub(super) compression: Option<(i32, u32)>,
    /// Set if the payload is an encrypted batch.
    pub(super) batch_size: Option<u32>,
}

impl Fields {
    /// Returns the message with `payload`. The error says which field is invalid.
    pub fn into_draft(self, payload: Vec<u8>) -> Result<Draft, String> {
        // The WebSocket producer takes these fields if it has encryption keys. No consumer could read the payload.
        let is_compressed = self.uncompressed_message_size.is_some()
            && self.compression_type.is_some_and(|name| name != "NONE");
        if is_compressed || self.encryption_param.is_some_and(|text| !text.is_empty()) {
            return Err("a compressed or encrypted payload needs a WebSocket producer with `encryptionKeys`"
                .to_owned());
        }

        let invalid = "`eventTime` must be an RFC 3339 time, or milliseconds since the Unix epoch";
        let event_time = self.event_time.filter(|text| !text.is_empty());
        let delay = self.deliver_after_ms.filter(|ms| *ms > 0);
        let delayed = delay.map(|ms| now_ms().cast_signed().saturating_add(ms));
        let is_local = self.disable_replication == Some(true);
        Ok(Draft {
            payload: payload.into(),
            key: self.key,
            properties: self.properties.unwrap_or_default(),
            clusters: if is_local {
                vec!["__local__".to_owned()]
            } else {
                self.replication_clusters.unwrap_or_default()
            },
            event_time_ms: event_time.map(|text| parse_time(&text).ok_or(invalid)).transpose()?,
            deliver_at_ms: delayed.or(self.deliver_at.filter(|ms| *ms > 0)),
            ..Draft::default()
        })
    }
}

impl Draft {
    /// Returns an estimate of the memory that the message takes.
    pub(super) fn weight(&self) -> usize {
        let properties = self.properties.iter().map(|(name, value)| name.len() + value.len());
        let texts = properties.chain(self.clusters.iter().chain(&self.key).map(String::len));
        OVERHEAD
            + self.payload.len()
            + self.ordering_key.as_ref().map_or(0, Vec::len)
            + self.extras.encoded_len()
            + texts.map(|bytes| bytes + OVERHEAD).sum::<usize>()
    }

    /// Returns the payload size of chunks that carry the message within `max_bytes`, unless it cannot be split.
    pub(super) fn chunk_bytes(&self, max_bytes: usize) -> Option<usize> {
        let metadata_bytes = self.weight() - self.payload.len() + ADDED_METADATA_BYTES;
        let available = max_bytes.checked_sub(metadata_bytes)?;

        // Clients do not join the chunks of a batch, and each chunk repeats the metadata.
        let can_split = self.batch_size.is_none() && available >= metadata_bytes;
        can_split.then_some(available)
    }

    /// Returns `true` if a dead-letter producer can send the message, whole or in chunks.
    pub(super) fn fits_dead_letter(&self, max_bytes: usize) -> bool {
        // The message has yet to gain the properties of a dead letter, which must not prevent splitting it.
        self.chunk_bytes(max_bytes.saturating_sub(2 * ADDED_METADATA_BYTES)).is_some()
            || self.weight() + ADDED_METADATA_BYTES <= max_bytes + DEAD_LETTER_PADDING
    }

    /// Encodes the entry, or the chunks if the payload exceeds `chunk_bytes`. Fails if one exceeds `max_bytes`.
    pub(super) fn encode(
        &self,
        producer: &str,
        sequence_id: u64,
        chunk_bytes: Option<usize>,
        max_bytes: usize,
    ) -> Result<Vec<Vec<u8>>, String> {
        let properties: Vec<_> = self.properties.iter().map(|(name, value)| (&**name, &**value)).collect();
        let clusters: Vec<_> = self.clusters.iter().map(String::as_str).collect();
        let mut metadata = Metadata::new(producer, sequence_id, now_ms());
        metadata.properties = properties[..].into();
        metadata.set_replicate_to(&clusters);
        metadata.partition_key = self.key.as_deref().map(str::as_bytes);
        metadata.partition_key_is_base64 = self.is_key_base64;
        metadata.ordering_key = self.ordering_key.as_deref();
        (metadata.event_time_ms, metadata.deliver_at_ms) = (self.event_time_ms, self.deliver_at_ms);
        (metadata.compression, metadata.uncompressed_bytes) =
            self.compression.unwrap_or((0, self.payload.len().try_into().unwrap_or(0)));
        metadata.messages_in_batch = self.batch_size;
        metadata.null_value = self.is_null;
        let Some(chunk_bytes) = chunk_bytes.filter(|bytes| self.payload.len() > *bytes) else {
            return Ok(vec![self.encode_entry(&metadata, &self.payload, max_bytes)?]);
        };

        let uuid = format!("{producer}-{sequence_id}");
        let chunks = self.payload.chunks(chunk_bytes);
        metadata.chunk_uuid = Some(&uuid);
        metadata.chunks = chunks.len().try_into().ok();
        metadata.chunked_bytes = self.payload.len().try_into().ok();
        let encode_chunk = |(index, chunk)| {
            metadata.chunk_id = Some(index);
            self.encode_entry(&metadata, chunk, max_bytes)
        };
        (0..).zip(chunks).map(encode_chunk).collect()
    }

    fn encode_entry(
        &self,
        metadata: &Metadata<'_>,
        payload: &[u8],
        max_bytes: usize,
    ) -> Result<Vec<u8>, String> {
        let mut entry = Entry::new(*metadata, &[]).encode().map_err(|error| error.to_string())?;
        entry.extend(self.extras.encode_to_vec());

        let bytes = entry.len() - METADATA + payload.len();
        let size = u32::try_from(entry.len() - METADATA).ok().filter(|_| bytes <= max_bytes);
        let size = size.ok_or_else(|| {
            format!("the message has {bytes} bytes with its metadata, but `maxMessageSize` is {max_bytes}")
        })?;
        entry[SIZE..METADATA].copy_from_slice(&size.to_be_bytes());
        entry.extend_from_slice(payload);

        let checksum = crc32c::crc32c(&entry[SIZE..]);
        entry[CHECKSUM..SIZE].copy_from_slice(&checksum.to_be_bytes());
        Ok(entry)
    }
}
