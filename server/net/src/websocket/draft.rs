//! A message that is to be published, and its encoding as one entry or as chunks.

use std::collections::BTreeMap;

use bytes::Bytes;
use folio_service::limits::ENTRY_PADDING;
use folio_wire::protocol::command::KeyValue;
use folio_wire::{Entry, Metadata};
use prost::Message as _;

use super::encoding::{EncryptionKey, now_ms};

/// The offsets of an entry's checksum, of its metadata's size, and of its metadata.
const CHECKSUM_OFFSET: usize = 2;
const SIZE_OFFSET: usize = 6;
const METADATA_OFFSET: usize = 10;
/// An estimate of the memory that a message or a property takes apart from its text.
const OVERHEAD_BYTES: usize = 64;
/// The allowance for the metadata that a message gains when it is sent, or becomes a dead letter.
const ADDED_METADATA_BYTES: usize = 2 << 10;
/// How far a dead letter that cannot be split may exceed `maxMessageSize`, without the header of its entry.
pub(super) const DEAD_LETTER_PADDING: usize = ENTRY_PADDING - METADATA_OFFSET;

/// How a client has compressed a payload before encrypting it.
#[derive(Clone, Copy)]
pub(super) struct Compression {
    /// The codec's number in an entry's metadata. 0 means no compression.
    pub(super) codec: i32,
    pub(super) uncompressed_bytes: u32,
}

/// The fields of an entry's metadata that [`Metadata`] cannot write.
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

/// A message that has not been encoded yet.
#[derive(Default)]
pub struct Draft {
    pub payload: Bytes,
    pub key: Option<String>,
    pub is_key_base64: bool,
    pub(super) is_null: bool,
    /// Assigned when the message is first sent, unless it is set.
    pub sequence_id: Option<u64>,
    pub extras: Extras,
    pub(super) ordering_key: Option<Vec<u8>>,
    pub(super) properties: BTreeMap<String, String>,
    pub(super) replicate_to: Vec<String>,
    pub(super) event_time_ms: Option<u64>,
    pub(super) deliver_at_ms: Option<i64>,
    /// Set if the payload is passed on as its producer has compressed and encrypted it.
    pub(super) compression: Option<Compression>,
    /// Set if the payload is an encrypted batch.
    pub(super) batch_size: Option<u32>,
}

impl Draft {
    /// Returns an estimate of the memory that the message takes.
    pub(super) fn memory_bytes(&self) -> usize {
        let mut bytes = OVERHEAD_BYTES + self.payload.len() + self.extras.encoded_len();
        bytes += self.ordering_key.as_ref().map_or(0, Vec::len);

        for (name, value) in &self.properties {
            bytes += OVERHEAD_BYTES + name.len() + value.len();
        }
        for text in self.replicate_to.iter().chain(&self.key) {
            bytes += OVERHEAD_BYTES + text.len();
        }
        bytes
    }

    /// Returns how much payload fits in a chunk of `max_bytes`, or `None` if the message cannot be split.
    pub(super) fn chunk_bytes(&self, max_bytes: usize) -> Option<usize> {
        let metadata_bytes = self.memory_bytes() - self.payload.len() + ADDED_METADATA_BYTES;
        let available = max_bytes.checked_sub(metadata_bytes)?;

        // Clients do not join the chunks of a batch, and each chunk repeats the metadata.
        let can_split = self.batch_size.is_none() && available >= metadata_bytes;
        can_split.then_some(available)
    }

    /// Returns `true` if a dead-letter producer can send the message, whole or in chunks.
    pub(super) fn fits_dead_letter(&self, max_bytes: usize) -> bool {
        // The message has yet to gain the properties of a dead letter, which must not prevent splitting it.
        let can_split = self.chunk_bytes(max_bytes.saturating_sub(2 * ADDED_METADATA_BYTES)).is_some();

        // Only metadata may use the padding, because clients discard a larger payload.
        let fits_whole = self.payload.len() <= max_bytes
            && self.memory_bytes() + ADDED_METADATA_BYTES <= max_bytes + DEAD_LETTER_PADDING;
        can_split || fits_whole
    }

    /// Encodes the message as one entry, or as several if its payload exceeds `chunk_bytes`.
    ///
    /// Fails if the metadata and payload of an entry exceed `max_bytes`.
    pub(super) fn encode(
        &self,
        producer: &str,
        sequence_id: u64,
        chunk_bytes: Option<usize>,
        max_bytes: usize,
    ) -> Result<Vec<Vec<u8>>, String> {
        let properties: Vec<_> = self.properties.iter().map(|(name, value)| (&**name, &**value)).collect();
        let clusters: Vec<_> = self.replicate_to.iter().map(String::as_str).collect();

        let mut metadata = Metadata::new(producer, sequence_id, now_ms());
        metadata.properties = properties[..].into();
        metadata.set_replicate_to(&clusters);
        metadata.partition_key = self.key.as_deref().map(str::as_bytes);
        metadata.partition_key_is_base64 = self.is_key_base64;
        metadata.ordering_key = self.ordering_key.as_deref();
        metadata.event_time_ms = self.event_time_ms;
        metadata.deliver_at_ms = self.deliver_at_ms;
        metadata.messages_in_batch = self.batch_size;
        metadata.null_value = self.is_null;
        if let Some(compression) = self.compression {
            metadata.compression = compression.codec;
            metadata.uncompressed_bytes = compression.uncompressed_bytes;
        } else {
            metadata.uncompressed_bytes = self.payload.len().try_into().unwrap_or(0);
        }

        let Some(chunk_bytes) = chunk_bytes.filter(|bytes| self.payload.len() > *bytes) else {
            return Ok(vec![self.encode_entry(&metadata, &self.payload, max_bytes)?]);
        };

        let uuid = format!("{producer}-{sequence_id}");
        let chunks = self.payload.chunks(chunk_bytes);
        metadata.chunk_uuid = Some(&uuid);
        metadata.chunks = chunks.len().try_into().ok();
        metadata.chunked_bytes = self.payload.len().try_into().ok();

        let mut entries = Vec::new();
        for (index, chunk) in (0..).zip(chunks) {
            metadata.chunk_id = Some(index);
            entries.push(self.encode_entry(&metadata, chunk, max_bytes)?);
        }
        Ok(entries)
    }

    fn encode_entry(
        &self,
        metadata: &Metadata<'_>,
        payload: &[u8],
        max_bytes: usize,
    ) -> Result<Vec<u8>, String> {
        // Concatenated protobuf messages decode as one, so the extras can follow the other metadata. The size
        // and the checksum in the header must then be written again.
        let mut entry = Entry::new(*metadata, &[]).encode().map_err(|error| error.to_string())?;
        entry.extend(self.extras.encode_to_vec());

        let metadata_bytes = entry.len() - METADATA_OFFSET;
        let bytes = metadata_bytes + payload.len();
        let too_large = || {
            format!("the message has {bytes} bytes with its metadata, but `maxMessageSize` is {max_bytes}")
        };
        if bytes > max_bytes {
            return Err(too_large());
        }

        let size = u32::try_from(metadata_bytes).map_err(|_| too_large())?;
        entry[SIZE_OFFSET..METADATA_OFFSET].copy_from_slice(&size.to_be_bytes());
        entry.extend_from_slice(payload);

        let checksum = crc32c::crc32c(&entry[SIZE_OFFSET..]);
        entry[CHECKSUM_OFFSET..SIZE_OFFSET].copy_from_slice(&checksum.to_be_bytes());
        Ok(entry)
    }
}
