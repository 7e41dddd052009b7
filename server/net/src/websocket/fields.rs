//! The JSON form of a message that a client publishes.

use std::collections::BTreeMap;

use super::Draft;
use super::encoding::{now_ms, parse_time};

/// The cluster name with which Pulsar's clients exclude a message from replication.
const LOCAL_CLUSTER_ONLY: &str = "__local__";

/// The fields that the WebSocket producer and the REST producer accept.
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

impl Fields {
    /// Returns a message with these fields and `payload`. The error says which field is invalid.
    pub fn into_draft(self, payload: Vec<u8>) -> Result<Draft, String> {
        // A WebSocket producer with encryption keys has already taken these fields. Ignoring them for any other
        // producer would store a payload that no consumer can read.
        let is_compressed = self.uncompressed_message_size.is_some()
            && self.compression_type.is_some_and(|name| name != "NONE");
        let is_encrypted = self.encryption_param.is_some_and(|text| !text.is_empty());
        if is_compressed || is_encrypted {
            let reason = "a compressed or encrypted payload needs a WebSocket producer with `encryptionKeys`";
            return Err(reason.to_owned());
        }

        let invalid_time = "`eventTime` must be an RFC 3339 time, or milliseconds since the Unix epoch";
        let event_time_ms = match self.event_time.as_deref() {
            None | Some("") => None,
            Some(text) => Some(parse_time(text).ok_or(invalid_time)?),
        };
        let deliver_at_ms = match self.deliver_after_ms {
            Some(delay_ms @ 1..) => Some(now_ms().cast_signed().saturating_add(delay_ms)),
            _ => self.deliver_at.filter(|ms| *ms > 0),
        };

        let replicate_to = if self.disable_replication == Some(true) {
            vec![LOCAL_CLUSTER_ONLY.to_owned()]
        } else {
            self.replication_clusters.unwrap_or_default()
        };

        Ok(Draft {
            payload: payload.into(),
            key: self.key,
            properties: self.properties.unwrap_or_default(),
            replicate_to,
            event_time_ms,
            deliver_at_ms,
            ..Draft::default()
        })
    }
}
