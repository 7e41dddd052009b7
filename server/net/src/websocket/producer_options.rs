//! The options of a producer, and the query parameters that set them.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_wire::message;
use folio_wire::protocol::command;

use super::Query;
use super::encoding::{CODECS, EncryptionKey, decode_base64};

const DEFAULT_SEND_TIMEOUT_MS: u32 = 30_000;

const INVALID_KEYS: &str = "Folio does not encrypt messages, so `encryptionKeys` must be the Base64 of \
                            {\"NAME\": {\"keyValue\": ...}}";

const ROUTINGS: [(&str, Routing); 3] = [
    ("SinglePartition", Routing::Single),
    ("RoundRobinPartition", Routing::RoundRobin),
    ("CustomPartition", Routing::Single),
];
const KEY_HASHES: [(&str, KeyHash); 2] =
    [("JavaStringHash", KeyHash::JavaString), ("Murmur3_32Hash", KeyHash::Murmur3)];

/// How messages without a key are spread over partitions.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Routing {
    /// All messages go to one random partition.
    Single,
    RoundRobin,
}

/// The hash function that maps a key to a partition.
#[derive(Clone, Copy)]
pub(super) enum KeyHash {
    /// Java's `String.hashCode`.
    JavaString,
    Murmur3,
}

pub struct ProducerOptions {
    pub name: Option<String>,
    /// Whether to wait while another producer has the name.
    pub waits_for_name: bool,
    /// Whether a missing topic is created, if the policies allow that.
    pub may_create: bool,
    /// The subscription whose dead letters the producer publishes, if it does.
    ///
    /// Joining and decompression can make those exceed `maxMessageSize`. They are then split into chunks, or use the
    /// frame's padding.
    pub(super) dead_letters_of: Option<String>,
    pub routing: Routing,
    pub schema: Option<command::Schema>,
    pub(super) initial_sequence_id: Option<i64>,
    pub(super) key_hash: KeyHash,
    pub(super) send_timeout: Option<Duration>,
    /// The keys with which the client has encrypted its messages.
    pub(super) encryption_keys: Vec<EncryptionKey>,
}

impl ProducerOptions {
    pub fn new(routing: Routing) -> Self {
        Self {
            name: None,
            waits_for_name: false,
            may_create: true,
            dead_letters_of: None,
            routing,
            schema: None,
            initial_sequence_id: None,
            key_hash: KeyHash::JavaString,
            send_timeout: Some(Duration::from_millis(DEFAULT_SEND_TIMEOUT_MS.into())),
            encryption_keys: Vec::new(),
        }
    }

    pub fn parse(query: &Query) -> Result<Self, String> {
        // These parameters are only validated. They choose how Pulsar packs entries, which consumers do not see.
        query.flag("batchingEnabled")?;
        query.choice("compressionType", &CODECS)?;
        for name in ["batchingMaxMessages", "batchingMaxPublishDelay", "maxPendingMessages"] {
            query.number::<u32>(name)?;
        }

        Ok(Self {
            name: query.non_empty("producerName").map(str::to_owned),
            initial_sequence_id: query.number("initialSequenceId")?,
            key_hash: query.choice("hashingScheme", &KEY_HASHES)?,
            send_timeout: query.timeout("sendTimeoutMillis", DEFAULT_SEND_TIMEOUT_MS)?,
            encryption_keys: match query.text("encryptionKeys") {
                Some(text) => parse_encryption_keys(text).ok_or(INVALID_KEYS)?,
                None => Vec::new(),
            },
            ..Self::new(query.choice("messageRoutingMode", &ROUTINGS)?)
        })
    }
}

/// Parses the Base64 of a JSON object of keys. Returns `None` if it is invalid or has no key.
fn parse_encryption_keys(text: &str) -> Option<Vec<EncryptionKey>> {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct JsonKey {
        key_value: String,
        metadata: Option<BTreeMap<String, String>>,
    }

    // A query's `+` is decoded as a space.
    let json = decode_base64(&text.trim().replace(' ', "+")).ok()?;
    let by_name: BTreeMap<String, JsonKey> = serde_json::from_slice(&json).ok()?;
    if by_name.is_empty() {
        return None;
    }

    let mut keys = Vec::new();
    for (name, JsonKey { key_value, metadata }) in by_name {
        let pairs = metadata.unwrap_or_default().into_iter();
        let metadata =
            pairs.map(|(key, value)| message!(command::KeyValue { key: key.into(), value: value.into() }));
        keys.push(EncryptionKey {
            name,
            value: decode_base64(&key_value).ok()?,
            metadata: metadata.collect(),
        });
    }
    Some(keys)
}
