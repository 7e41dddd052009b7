//! What the statistics show about a producer or consumer, apart from its traffic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use folio_wire::protocol::command::{self, KeyValue, SubscriptionType};

use crate::transport::Client;

const MAX_METADATA_PAIRS: usize = 32;
/// The maximum total length of the keys and values that are retained.
const MAX_METADATA_BYTES: usize = 1_024;
/// The version prefixes of the Go client, which polls for the topics of a pattern.
///
/// It cannot notice that a topic was deleted and created again between two polls.
const POLLING_CLIENTS: [&str; 2] = ["Pulsar-Go", "Pulsar Go"];

/// The application behind a producer or consumer.
pub struct Peer {
    pub client: Arc<Client>,
    connected_at: SystemTime,
    pub(super) metadata: BTreeMap<String, String>,
}

impl Peer {
    /// Retains the pairs of `metadata` that fit within the limits.
    pub(super) fn new(client: &Arc<Client>, metadata: &[KeyValue]) -> Arc<Self> {
        let mut remaining = MAX_METADATA_BYTES;
        let fitting = metadata.iter().filter_map(|pair| {
            remaining = remaining.checked_sub(pair.key.len() + pair.value.len())?;
            Some((String::from_utf8_lossy(&pair.key).into(), String::from_utf8_lossy(&pair.value).into()))
        });
        let metadata = fitting.take(MAX_METADATA_PAIRS).collect();
        Arc::new(Self { client: Arc::clone(client), connected_at: SystemTime::now(), metadata })
    }

    /// Returns the client's address as Pulsar formats it, such as `/127.0.0.1:40000`.
    pub fn address(&self) -> String {
        format!("/{}", self.client.address)
    }

    /// Returns the time of connection in RFC 3339 format.
    pub fn connected_since(&self) -> String {
        humantime::format_rfc3339_millis(self.connected_at.max(SystemTime::UNIX_EPOCH)).to_string()
    }
}

/// The part of a `SUBSCRIBE` request that the statistics show.
pub struct ConsumerDetails {
    pub(super) peer: Arc<Peer>,
    pub(super) kind: SubscriptionType,
    pub(super) is_durable: bool,
    /// Whether the consumer subscribes again when a watcher reports that its topic has been created again.
    pub(super) follows_pattern: bool,
}

impl ConsumerDetails {
    pub fn new(client: &Arc<Client>, request: &command::Subscribe, is_durable: bool) -> Self {
        let is_polling = POLLING_CLIENTS.iter().any(|name| client.version.starts_with(name));
        Self {
            peer: Peer::new(client, &request.metadata),
            kind: request.subscription_type(),
            is_durable,
            // Only pattern consumers ask not to create the topic.
            follows_pattern: is_durable && !request.force_topic_creation() && !is_polling,
        }
    }
}

/// Returns Pulsar's name for a subscription type.
pub fn type_name(kind: SubscriptionType) -> &'static str {
    match kind {
        SubscriptionType::Shared => "Shared",
        SubscriptionType::Failover => "Failover",
        SubscriptionType::KeyShared => "Key_Shared",
        _ => "Exclusive",
    }
}
