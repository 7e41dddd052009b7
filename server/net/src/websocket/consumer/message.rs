//! A single message that was unpacked from an entry, and the JSON that the client receives for it.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use folio_broker::Position;
use folio_wire::protocol::command::KeyValue;
use folio_wire::{BatchMessage, Metadata, message};
use prost::Message as _;
use serde_json::{Value, json};

use crate::websocket::draft::{Compression, Draft};
use crate::websocket::encoding::{CODECS, EncryptionKey, MessageId, format_time};

pub(super) struct Message {
    pub(super) id: MessageId,
    /// The contents, in the form that a dead letter needs.
    pub(super) draft: Draft,
    pub(super) earlier_chunks: Vec<Position>,
    pub(super) publish_time_ms: u64,
    pub(super) redelivery_count: u32,
}

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Json<'a> {
    message_id: String,
    #[serde(serialize_with = "serialize_base64")]
    payload: &'a [u8],
    properties: Cow<'a, BTreeMap<String, String>>,
    publish_time: String,
    redelivery_count: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    event_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption_context: Option<Value>,
}

/// Encodes `bytes` straight into the output, which saves a copy of a large payload.
fn serialize_base64<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&Base64Display::new(bytes, &STANDARD))
}

impl Message {
    pub(super) fn to_json(&self) -> Json<'_> {
        let draft = &self.draft;
        let mut properties = Cow::Borrowed(&draft.properties);
        for property in &draft.extras.binary_properties {
            properties.to_mut().insert(lossy_text(&property.key), lossy_text(&property.value));
        }

        Json {
            message_id: self.id.to_base64(),
            payload: &draft.payload,
            properties,
            publish_time: format_time(self.publish_time_ms),
            redelivery_count: self.redelivery_count,
            event_time: draft.event_time_ms.filter(|ms| *ms > 0).map(format_time),
            key: draft.key.as_deref(),
            encryption_context: draft.compression.map(|compression| encryption_context(draft, compression)),
        }
    }
}

/// Returns the contents of `body`, which is a message of the entry with `metadata`. `payload` is its payload.
pub(super) fn to_draft(body: &BatchMessage<'_>, metadata: &Metadata<'_>, payload: Bytes) -> Draft {
    let mut draft = Draft {
        payload,
        is_null: body.null_value,
        is_key_base64: body.partition_key_is_base64,
        ordering_key: body.ordering_key.map(Vec::from),
        event_time_ms: body.event_time_ms.or(metadata.event_time_ms),
        ..Draft::default()
    };

    if let Some(key) = body.partition_key {
        if let Ok(key) = str::from_utf8(key) {
            draft.key = Some(key.to_owned());
        } else {
            // A key that is not UTF-8 is encoded like any binary key.
            draft.key = Some(STANDARD.encode(key));
            draft.is_key_base64 = true;
        }
    }

    for (name, value) in body.properties.iter() {
        if let Ok(name) = str::from_utf8(name)
            && let Ok(value) = str::from_utf8(value)
        {
            draft.properties.insert(name.to_owned(), value.to_owned());
        } else {
            // A dead letter preserves these bytes, although JSON cannot.
            let property = message!(KeyValue { key: name.to_vec(), value: value.to_vec() });
            draft.extras.binary_properties.push(property);
        }
    }

    // An encrypted payload is passed on unchanged, so its receiver needs the fields that describe it.
    if metadata.is_encrypted() {
        let keys = metadata.encryption_keys().filter_map(|bytes| EncryptionKey::decode(bytes).ok());
        draft.extras.encryption_keys = keys.collect();
        draft.extras.encryption_parameter = metadata.encryption_parameter().map(Vec::from);
        draft.compression = Some(Compression {
            codec: metadata.compression,
            uncompressed_bytes: metadata.uncompressed_bytes,
        });
        draft.batch_size = metadata.messages_in_batch;
    }
    draft
}

/// Returns what a client needs to decrypt, decompress and split a payload.
fn encryption_context(draft: &Draft, compression: Compression) -> Value {
    let keys = draft.extras.encryption_keys.iter().map(|key| {
        let metadata: BTreeMap<_, _> =
            key.metadata.iter().map(|pair| (lossy_text(&pair.key), lossy_text(&pair.value))).collect();
        (&key.name, json!({ "keyValue": STANDARD.encode(&key.value), "metadata": metadata }))
    });

    json!({
        "keys": keys.collect::<BTreeMap<_, _>>(),
        "param": draft.extras.encryption_parameter.as_ref().map(|bytes| STANDARD.encode(bytes)),
        "compressionType": CODECS.iter().find(|(_, number)| *number == compression.codec).map(|(name, _)| name),
        "uncompressedMessageSize": compression.uncompressed_bytes,
        "batchSize": draft.batch_size,
        "encrypted": true,
    })
}

fn lossy_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
