//! The JSON form of a message.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use folio_client::Delivery;
use folio_wire::{BatchMessage, Metadata};
use serde::Serialize;

/// One message, with the entry that it came in.
pub(super) struct Message<'a> {
    pub(super) topic: &'a str,
    pub(super) delivery: &'a Delivery,
    pub(super) metadata: &'a Metadata<'a>,
    pub(super) batch_index: Option<u32>,
    pub(super) body: BatchMessage<'a>,
}

#[derive(Serialize)]
struct Record<'a> {
    topic: &'a str,
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    batch_index: Option<u32>,
    producer: &'a str,
    publish_time_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_time_ms: Option<u64>,
    redelivery_count: u32,
    #[serde(flatten)]
    key: Option<Key<'a>>,
    properties: BTreeMap<Cow<'a, str>, Cow<'a, str>>,
    #[serde(flatten)]
    payload: Payload<'a>,
}

#[derive(Serialize)]
enum Key<'a> {
    #[serde(rename = "key")]
    Text(&'a str),
    #[serde(rename = "key_base64")]
    Base64(Cow<'a, str>),
}

#[derive(Serialize)]
enum Payload<'a> {
    #[serde(rename = "payload")]
    Text(Option<&'a str>),
    #[serde(rename = "payload_base64")]
    Base64(String),
}

/// Appends `message` to `out` as a JSON object on one line.
pub(super) fn write_json(message: &Message<'_>, out: &mut Vec<u8>) {
    let Message { topic, delivery, metadata, batch_index, body } = *message;
    let key = body.partition_key.map(|key| match str::from_utf8(key) {
        Ok(text) if body.partition_key_is_base64 => Key::Base64(text.into()),
        Ok(text) => Key::Text(text),
        Err(_) => Key::Base64(STANDARD.encode(key).into()),
    });
    let payload = match str::from_utf8(body.payload) {
        Ok(text) => Payload::Text(Some(text).filter(|_| !body.null_value)),
        Err(_) => Payload::Base64(STANDARD.encode(body.payload)),
    };
    let text = String::from_utf8_lossy;
    let record = Record {
        topic,
        id: delivery.id.to_string(),
        batch_index,
        producer: metadata.producer_name,
        publish_time_ms: metadata.publish_time_ms,
        event_time_ms: body.event_time_ms.filter(|time| *time > 0),
        redelivery_count: delivery.redelivery_count,
        key,
        properties: body.properties.iter().map(|(name, value)| (text(name), text(value))).collect(),
        payload,
    };
    serde_json::to_writer(out, &record).expect("all keys are strings, and writing to a vector cannot fail");
}
