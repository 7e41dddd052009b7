//! Extracts the routing hash, message count and delivery time from an entry.

use std::io::Write as _;

use folio_sync::unwind;
use folio_wire::{BatchMessage, Entry, Metadata};

use super::NO_HASH;
use crate::options::{KeyOf, KeyShared, PayloadFormat};
use crate::util::hash::murmur3_32;
use crate::util::key::decode_base64;

/// The metadata that determines where and when an entry is delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoutingMetadata {
    /// The hash of the key or chunk UUID, or [`NO_HASH`] if any consumer may receive the entry.
    pub(crate) hash: u16,
    /// Number of messages in the entry.
    pub(crate) messages: u32,
    /// The requested delivery time, in milliseconds since the Unix epoch.
    pub(crate) deliver_at_ms: Option<u64>,
    /// Whether the entry is a control message for brokers.
    pub(crate) is_marker: bool,
}

/// What a parser hashes, and how. Parsers with the same value return the same metadata for an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hashing {
    ChunksOnly,
    KeysForRing,
    KeysForRanges,
}

/// Parses payloads into [`RoutingMetadata`].
#[derive(Debug)]
pub(crate) struct RoutingParser {
    format: PayloadFormat,
    /// Extracts the key from a raw payload. `None` unless the subscription is `Key_Shared`.
    key_of: Option<KeyOf>,
    /// Whether keys are hashed for the ring, rather than for sticky or split ranges.
    is_ring: bool,
    /// Reused buffer for keys that must be decoded or generated.
    key_buffer: Vec<u8>,
}

impl RoutingParser {
    pub(crate) fn new(format: PayloadFormat, policy: Option<KeyShared>, splits_ranges: bool) -> Self {
        let (key_of, is_ring) = (
            policy.map(|policy| policy.key_of),
            policy.is_some_and(|policy| !policy.is_sticky && !splits_ranges),
        );
        Self { format, key_of, is_ring, key_buffer: Vec::new() }
    }

    /// Returns `None` for raw payloads, whose keys depend on the subscription's own function.
    pub(crate) fn hashing(&self) -> Option<Hashing> {
        match (self.format, self.key_of) {
            (PayloadFormat::Raw, _) => None,
            (PayloadFormat::Entries, None) => Some(Hashing::ChunksOnly),
            (PayloadFormat::Entries, Some(_)) if self.is_ring => Some(Hashing::KeysForRing),
            (PayloadFormat::Entries, Some(_)) => Some(Hashing::KeysForRanges),
        }
    }

    #[inline]
    fn hash(&self, key: &[u8]) -> u16 {
        if self.is_ring { ring_hash(key) } else { range_hash(key) }
    }

    /// Returns the routing metadata of `payload`.
    ///
    /// If the payload is malformed or `key_of` panics, the entry counts as one message with an empty key.
    #[expect(clippy::inline_always, reason = "avoids passing each entry through memory")]
    #[inline(always)]
    pub(crate) fn parse(&mut self, payload: &[u8]) -> RoutingMetadata {
        let single = RoutingMetadata { messages: 1, ..RoutingMetadata::default() };
        match (self.format, self.key_of) {
            (PayloadFormat::Raw, None) => single,
            (PayloadFormat::Raw, Some(key_of)) => {
                let key = unwind::catch(|| key_of(payload)).unwrap_or_else(|payload| {
                    unwind::discard(payload);
                    &[]
                });
                RoutingMetadata { hash: self.hash(key), ..single }
            }
            (PayloadFormat::Entries, key_of) => {
                let Ok(Entry { metadata, .. }) = Entry::parse_trusted(payload) else {
                    return RoutingMetadata { hash: key_of.map_or(NO_HASH, |_| self.hash(&[])), ..single };
                };
                let hash = match (key_of, metadata.chunk_uuid) {
                    (Some(_), _) => self.key_hash(&metadata),
                    // All chunks of a message go to the consumer that received the first one.
                    (None, Some(uuid)) => self.hash(uuid.as_bytes()),
                    (None, None) => NO_HASH,
                };
                let deliver_at_ms = metadata.deliver_at_ms.and_then(|millis| u64::try_from(millis).ok());
                let is_marker = metadata.marker_type.is_some();
                RoutingMetadata { hash, messages: metadata.messages(), deliver_at_ms, is_marker }
            }
        }
    }

    /// Returns the hash of a batched message's own key, if it has one.
    pub(crate) fn message_hash(&mut self, message: &BatchMessage<'_>) -> Option<u16> {
        message.ordering_key.or(message.partition_key)?;

        let mut metadata = Metadata::new("", 0, 0);
        metadata.ordering_key = message.ordering_key;
        metadata.partition_key = message.partition_key;
        metadata.partition_key_is_base64 = message.partition_key_is_base64;
        Some(self.key_hash(&metadata))
    }

    #[expect(clippy::inline_always, reason = "lets the parser omit the fields that are not used")]
    #[inline(always)]
    fn key_hash(&mut self, metadata: &Metadata<'_>) -> u16 {
        match (metadata.ordering_key, metadata.partition_key) {
            (None, Some(key)) if metadata.partition_key_is_base64 => {
                // A key that is not valid base64 is hashed undecoded.
                if decode_base64(key, &mut self.key_buffer) {
                    self.hash(&self.key_buffer)
                } else {
                    self.hash(key)
                }
            }
            (Some(key), _) | (None, Some(key)) => self.hash(key),
            (None, None) => {
                let Metadata { producer_name, sequence_id, .. } = *metadata;
                self.key_buffer.clear();
                // Writing to a `Vec` cannot fail.
                let _ = write!(self.key_buffer, "{producer_name}-{sequence_id}");
                self.hash(&self.key_buffer)
            }
        }
    }
}

/// Returns the low 16 bits of the key's `MurmurHash3`, with [`NO_HASH`] replaced by 1.
#[inline]
fn range_hash(key: &[u8]) -> u16 {
    let [.., low, lower] = murmur3_32(key).to_be_bytes();
    u16::from_be_bytes([low, lower]).max(1)
}

/// Returns the hash of a key or a point on the ring, with [`NO_HASH`] replaced by 1.
///
/// Like Pulsar's, it is the `MurmurHash3` without its sign bit, modulo 65,535.
#[inline]
pub(super) fn ring_hash(key: &[u8]) -> u16 {
    let [.., high, low] = ((murmur3_32(key) & 0x7fff_ffff) % 65_535).to_be_bytes();
    u16::from_be_bytes([high, low]).max(1)
}
