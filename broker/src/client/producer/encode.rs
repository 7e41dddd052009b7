//! Encodes a queued message as an entry, once its producer name and sequence ID are known.

use bytes::Bytes;
use folio_wire::{Entry, Metadata};

use super::settings::{Outgoing, SendError};
use crate::error::PublishError;
use crate::options::PayloadFormat;
use crate::util::key::encode_if_binary;

/// A message that has not been encoded yet.
#[derive(Debug)]
pub(in crate::client) struct Draft {
    pub(in crate::client) message: Outgoing,
    pub(in crate::client) extras: Option<Box<Extras>>,
    /// Whether a topic with raw payloads rejects the message instead of dropping its metadata.
    pub(in crate::client) is_strict: bool,
}

/// The metadata that [`Outgoing`] has no fields for.
#[derive(Debug, Default)]
pub(in crate::client) struct Extras {
    pub(in crate::client) properties: Vec<(String, String)>,
    pub(in crate::client) event_time_ms: Option<u64>,
    pub(in crate::client) replicate_to: Vec<String>,
    pub(in crate::client) transaction: Option<u64>,
    /// The entry that the message is a copy of. It says how the payload is compressed, encrypted or chunked.
    pub(in crate::client) original: Option<Bytes>,
}

impl Draft {
    /// Returns the approximate memory that the message occupies.
    pub(super) fn bytes(&self) -> usize {
        let properties = self.extras.iter().flat_map(|extras| &extras.properties);
        let key_bytes = self.message.key.as_ref().map_or(0, Bytes::len);
        properties.map(|(name, value)| name.len() + value.len()).sum::<usize>()
            + key_bytes
            + self.message.payload.len()
    }

    pub(super) fn encode(
        self,
        format: PayloadFormat,
        (producer_name, sequence_id, publish_time_ms): (&str, u64, u64),
    ) -> Result<Bytes, SendError> {
        let Outgoing { payload, key, deliver_at_ms, .. } = &self.message;
        if format == PayloadFormat::Raw {
            let has_metadata = key.is_some() || deliver_at_ms.is_some() || self.extras.is_some();
            return if self.is_strict && has_metadata {
                Err(SendError::RawTopic)
            } else {
                Ok(self.message.payload)
            };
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
            (metadata.txn_least_bits, metadata.txn_most_bits) =
                (extras.transaction, extras.transaction.map(|_| 0));
        }
        // The field is a protobuf string, which other clients decode as UTF-8.
        let encoded_key = key.as_deref().and_then(encode_if_binary);
        metadata.partition_key = encoded_key.as_ref().map(String::as_bytes).or(key.as_deref());
        metadata.partition_key_is_base64 = encoded_key.is_some();
        metadata.deliver_at_ms = deliver_at_ms.map(|millis| i64::try_from(millis).unwrap_or(i64::MAX));
        Entry::new(metadata, payload).encode().map(Bytes::from).map_err(|_| {
            SendError::Refused(PublishError::TooLarge { bytes: self.bytes(), most: u32::MAX as usize })
        })
    }
}
