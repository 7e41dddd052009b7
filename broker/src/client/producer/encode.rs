//! Encodes a queued message as an entry, once its producer name and sequence ID are known.

use bytes::Bytes;
use folio_ledger::unstable::compact_payload;
use folio_wire::{Entry, Metadata};

use super::key::Key;
use super::settings::{Outgoing, SendError};
use crate::error::PublishError;
use crate::options::PayloadFormat;
use crate::util::key::encode_if_binary;

/// A message that has not been encoded yet.
///
/// A draft is moved several times before the driver encodes it, so rare metadata is boxed in [`Extras`].
#[derive(Debug, Default)]
pub(in crate::client) struct Draft {
    payload: Bytes,
    pub(super) key: Key,
    pub(super) sequence_id: Option<u64>,
    pub(in crate::client) extras: Option<Box<Extras>>,
    /// Whether a topic with raw payloads rejects the message instead of dropping its metadata.
    is_strict: bool,
}

/// The less common metadata.
#[derive(Debug, Default)]
pub(in crate::client) struct Extras {
    pub(in crate::client) properties: Vec<(String, String)>,
    pub(in crate::client) deliver_at_ms: Option<u64>,
    pub(in crate::client) event_time_ms: Option<u64>,
    pub(in crate::client) replicate_to: Vec<String>,
    pub(in crate::client) transaction: Option<u64>,
    /// The entry that the message is a copy of. It says how the payload is compressed, encrypted or chunked.
    pub(in crate::client) original: Option<Bytes>,
}

impl From<Outgoing> for Draft {
    #[inline]
    fn from(Outgoing { payload, number, key, deliver_at_ms }: Outgoing) -> Self {
        let extras = deliver_at_ms.map(|_| Box::new(Extras { deliver_at_ms, ..Extras::default() }));
        let key = key.map_or(Key::None, Key::Shared);
        Self { payload, key, sequence_id: number, extras, is_strict: false }
    }
}

impl Draft {
    /// Returns a draft that a topic with raw payloads rejects if metadata is added.
    #[inline]
    pub(super) fn strict(payload: Bytes) -> Self {
        Self { payload, key: Key::None, sequence_id: None, extras: None, is_strict: true }
    }

    /// Returns the message from which this draft was made.
    pub(super) fn into_outgoing(self) -> Outgoing {
        let deliver_at_ms = self.extras.and_then(|extras| extras.deliver_at_ms);
        Outgoing {
            payload: self.payload,
            number: self.sequence_id,
            key: self.key.into_bytes(),
            deliver_at_ms,
        }
    }

    /// Frees the spare capacity of a payload that is the only owner of its buffer.
    #[inline]
    pub(super) fn shrink(&mut self) {
        if self.payload.is_unique() {
            self.payload = compact_payload(std::mem::take(&mut self.payload));
        }
    }

    /// Returns the approximate memory that the message occupies.
    pub(super) fn bytes(&self) -> usize {
        let properties = self.extras.iter().flat_map(|extras| &extras.properties);
        let key_bytes = self.key.get().map_or(0, <[u8]>::len);
        properties.map(|(name, value)| name.len() + value.len()).sum::<usize>()
            + key_bytes
            + self.payload.len()
    }

    pub(super) fn encode(
        self,
        format: PayloadFormat,
        (producer_name, sequence_id, publish_time_ms): (&str, u64, u64),
    ) -> Result<Bytes, SendError> {
        let key = self.key.get();
        if format == PayloadFormat::Raw {
            let has_metadata = key.is_some() || self.extras.is_some();
            if self.is_strict && has_metadata {
                return Err(SendError::RawTopic);
            }
            return Ok(compact_payload(self.payload));
        }
        let (properties, clusters): (Vec<_>, Vec<_>);
        let mut metadata = Metadata::new(producer_name, sequence_id, publish_time_ms);
        if let Some(extras) = &self.extras {
            if let Some(Ok(original)) = extras.original.as_deref().map(Entry::parse_trusted) {
                metadata = original.metadata;
                (metadata.producer_name, metadata.publish_time_ms) = (producer_name, publish_time_ms);
                (metadata.sequence_id, metadata.highest_sequence_id) = (sequence_id, None);
                metadata.replicated_from = None;
            }
            properties = extras.properties.iter().map(|(name, value)| (&**name, &**value)).collect();
            clusters = extras.replicate_to.iter().map(String::as_str).collect();
            (metadata.properties, metadata.event_time_ms) = (properties[..].into(), extras.event_time_ms);
            metadata.set_replicate_to(&clusters);
            metadata.deliver_at_ms =
                extras.deliver_at_ms.map(|millis| i64::try_from(millis).unwrap_or(i64::MAX));
            (metadata.txn_least_bits, metadata.txn_most_bits) =
                (extras.transaction, extras.transaction.map(|_| 0));
        }
        // The field is a protobuf string, which other clients decode as UTF-8.
        let encoded_key = key.and_then(encode_if_binary);
        metadata.partition_key = encoded_key.as_ref().map(String::as_bytes).or(key);
        metadata.partition_key_is_base64 = encoded_key.is_some();
        Entry::new(metadata, &self.payload).encode().map(Bytes::from).map_err(|_| {
            SendError::Refused(PublishError::TooLarge { bytes: self.bytes(), most: u32::MAX as usize })
        })
    }
}
