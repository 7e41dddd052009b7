//! Writes messages as lines of raw bytes or of JSON, without buffering them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Write};

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use folio_client::Delivery;
use folio_wire::{Batch, BatchMessage, Entry, Metadata};
use serde::{Serialize, Serializer};

/// An entry that has been validated, and is ready to be printed.
#[derive(Debug)]
pub(super) struct Decoded {
    pub(super) delivery: Delivery,
    /// The payload if it differs from that of the entry, because it was compressed or chunked.
    pub(super) payload: Option<Vec<u8>>,
    /// How many of its [`messages`] to print.
    pub(super) count: usize,
}

impl Decoded {
    /// Writes a line for each message.
    pub(super) fn write(&self, topic: &str, is_json: bool, out: &mut impl Write) -> io::Result<()> {
        let delivery = &self.delivery;
        let Entry { metadata, payload, .. } =
            Entry::parse_trusted(&delivery.entry).map_err(io::Error::other)?;
        let payload = self.payload.as_deref().unwrap_or(payload);
        for (batch_index, body) in messages(delivery, &metadata, payload).take(self.count) {
            if is_json {
                write_json(&Message { topic, delivery, metadata: &metadata, batch_index, body }, out)?;
            } else {
                out.write_all(body.payload)?;
            }
            out.write_all(b"\n")?;
        }
        Ok(())
    }
}

/// Returns the unacknowledged messages of an entry, each with its batch index. `payload` must be valid.
pub(super) fn messages<'a>(
    delivery: &'a Delivery,
    metadata: &Metadata<'a>,
    payload: &'a [u8],
) -> impl Iterator<Item = (Option<u32>, BatchMessage<'a>)> + use<'a> {
    let single =
        metadata.messages_in_batch.is_none().then(|| (None, BatchMessage::unbatched(metadata, payload)));
    let batch = metadata.messages_in_batch.map(|size| Batch::new(size, payload));
    let batched = (0..).zip(batch.into_iter().flatten().flatten());
    let unacked = batched.filter(|(index, body)| !body.compacted_out && !delivery.is_acknowledged(*index));
    single.into_iter().chain(unacked.map(|(index, body)| (Some(index), body)))
}

/// One message, with the entry that it came in.
struct Message<'a> {
    topic: &'a str,
    delivery: &'a Delivery,
    metadata: &'a Metadata<'a>,
    batch_index: Option<u32>,
    body: BatchMessage<'a>,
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
    /// The properties that are not UTF-8, and so are inexact in `properties`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    properties_base64: BTreeMap<String, String>,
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
    #[serde(rename = "payload_base64", serialize_with = "serialize_base64")]
    Base64(&'a [u8]),
}

fn serialize_base64<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&Base64Display::new(bytes, &STANDARD))
}

/// Writes `message` as a JSON object without line breaks.
fn write_json(message: &Message<'_>, out: &mut impl Write) -> io::Result<()> {
    let Message { topic, delivery, metadata, batch_index, body } = *message;
    let key = body.partition_key.map(|key| match str::from_utf8(key) {
        Ok(text) if body.partition_key_is_base64 => Key::Base64(text.into()),
        Ok(text) => Key::Text(text),
        Err(_) => Key::Base64(STANDARD.encode(key).into()),
    });
    let payload = match str::from_utf8(body.payload) {
        Ok(text) => Payload::Text((!body.null_value).then_some(text)),
        Err(_) => Payload::Base64(body.payload),
    };
    let text = String::from_utf8_lossy;
    let binary = body
        .properties
        .iter()
        .filter(|(name, value)| str::from_utf8(name).and(str::from_utf8(value)).is_err());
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
        properties_base64: binary
            .map(|(name, value)| (STANDARD.encode(name), STANDARD.encode(value)))
            .collect(),
        payload,
    };
    Ok(serde_json::to_writer(out, &record)?)
}
