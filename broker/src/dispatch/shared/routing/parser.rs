//! What a message says about who is to get it, and when.

use std::io::Write as _;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use folio_sync::unwind;
use folio_wire::{Entry, Metadata};

use super::NO_HASH;
use crate::options::{KeyOf, PayloadFormat};
use crate::util::hash::murmur3_32;

/// What a message says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoutingMetadata {
    /// The hash of what decides who gets it; 0 if nothing does.
    pub(crate) hash: u16,
    /// How many messages it has.
    pub(crate) messages: u32,
    /// Before when it is not to be delivered, in milliseconds since 1970.
    pub(crate) deliver_at_ms: Option<u64>,
}

/// Looks at messages.
#[derive(Debug)]
pub(crate) struct RoutingParser {
    format: PayloadFormat,
    /// Where the key is in raw payloads; none if keys do not matter.
    key_of: Option<KeyOf>,
    /// Room for a key that is not there as such.
    key_buffer: Vec<u8>,
}

impl RoutingParser {
    pub(crate) fn new(contents: PayloadFormat, key_of: Option<KeyOf>) -> Self {
        Self { format: contents, key_of, key_buffer: Vec::new() }
    }

    /// What a message says. One that cannot be read, or whose key cannot be found, since that panics, counts as having an empty key.
    pub(crate) fn parse(&mut self, payload: &[u8]) -> RoutingMetadata {
        let alone = RoutingMetadata { messages: 1, ..RoutingMetadata::default() };
        match (self.format, self.key_of) {
            (PayloadFormat::Raw, None) => alone,
            (PayloadFormat::Raw, Some(key_of)) => {
                let key = unwind::catch(|| key_of(payload)).unwrap_or_else(|payload| {
                    unwind::discard(payload);
                    &[]
                });
                RoutingMetadata { hash: hash_of(key), ..alone }
            }
            (PayloadFormat::Entries, key_of) => {
                let Ok(Entry { metadata, .. }) = Entry::parse_trusted(payload) else {
                    return RoutingMetadata { hash: key_of.map_or(NO_HASH, |_| hash_of(&[])), ..alone };
                };
                let hash = match (key_of, metadata.chunk_uuid) {
                    (Some(_), _) => self.key_hash(&metadata),
                    // All parts of a message go where the first one went.
                    (None, Some(uuid)) => hash_of(uuid.as_bytes()),
                    (None, None) => NO_HASH,
                };
                let deliver_at_ms = metadata.deliver_at_ms.and_then(|at| u64::try_from(at).ok());
                RoutingMetadata { hash, messages: metadata.messages(), deliver_at_ms }
            }
        }
    }

    fn key_hash(&mut self, metadata: &Metadata<'_>) -> u16 {
        match (metadata.ordering_key, metadata.partition_key) {
            (None, Some(key)) if metadata.partition_key_is_base64 => {
                // What is no base64 is a key as it is.
                if decode_base64(key, &mut self.key_buffer) {
                    hash_of(&self.key_buffer)
                } else {
                    hash_of(key)
                }
            }
            (Some(key), _) | (None, Some(key)) => hash_of(key),
            (None, None) => {
                self.key_buffer.clear();
                // A vector takes all that is written.
                let _ = write!(self.key_buffer, "{}-{}", metadata.producer_name, metadata.sequence_id);
                hash_of(&self.key_buffer)
            }
        }
    }
}

/// The hash of a key: never 0, which stands for none.
fn hash_of(key: &[u8]) -> u16 {
    let [.., low, lower] = murmur3_32(key).to_be_bytes();
    u16::from_be_bytes([low, lower]).max(1)
}

/// Ignores non-zero trailing bits, as the Java decoder that Pulsar uses does.
const BASE64: GeneralPurpose = GeneralPurpose::new(&STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

/// Decodes base64, with or without padding; false if it is none.
fn decode_base64(text: &[u8], into: &mut Vec<u8>) -> bool {
    into.clear();
    let end = text.iter().rposition(|byte| *byte != b'=').map_or(0, |last| last + 1);
    BASE64.decode_vec(&text[..end], into).is_ok()
}
