//! Selects single messages, and describes them within fixed limits.

use std::borrow::Cow;

use folio_wire::{BatchMessage, Metadata};
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::Place;
use crate::refusal::Refusal;
use crate::schema::Decoder;

/// The length at which a key, a producer's name, or the name or value of a property is cut.
const MAX_FIELD_BYTES: usize = 256;
const MAX_PROPERTIES: usize = 20;
/// The length at which decoding stops, so that a filter sees no more of a decoded payload.
const MAX_DECODED_BYTES: usize = 1 << 20;

/// What a message must have. An empty field selects all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Filter {
    /// The whole key.
    pub(crate) key: String,
    /// `name`, or `name=value`.
    pub(crate) property: String,
    /// A part of the payload, ignoring case.
    pub(crate) text: String,
}

impl Filter {
    pub(crate) fn is_empty(&self) -> bool {
        self.key.is_empty() && self.property.is_empty() && self.text.is_empty()
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Payload {
    Null,
    /// A note says why it cannot be read.
    Unreadable,
    Text(String),
    /// JSON that the schema has produced.
    Decoded(String),
    Hex(String),
}

/// A message as it is shown.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) place: Place,
    pub(crate) is_batched: bool,
    pub(crate) publish_time_ms: u64,
    pub(crate) event_time_ms: Option<u64>,
    pub(crate) deliver_at_ms: Option<u64>,
    pub(crate) producer: String,
    pub(crate) key: Option<String>,
    pub(crate) properties: Vec<(String, String)>,
    pub(crate) bytes: usize,
    pub(crate) payload: Payload,
    /// Whether `payload` lacks its end.
    pub(crate) is_cut: bool,
    /// Short remarks, such as the compression or the state of a transaction.
    pub(crate) notes: Vec<String>,
    /// The names of subscriptions, each with whether it has acknowledged the message.
    pub(crate) subscriptions: Vec<(String, bool)>,
}

/// Returns the start of `text` that has at most `max_bytes` and ends with a whole character.
fn start(text: &str, max_bytes: usize) -> &str {
    &text[..(0..=max_bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0)]
}

pub(super) fn field(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_FIELD_BYTES + 4)]);
    if text.len() > MAX_FIELD_BYTES { format!("{}…", start(&text, MAX_FIELD_BYTES)) } else { text.into() }
}

/// One message of an entry.
pub(super) struct Candidate<'a> {
    pub(super) place: Place,
    pub(super) metadata: &'a Metadata<'a>,
    pub(super) body: BatchMessage<'a>,
    /// `false` if the payload is encrypted, damaged or a part of compressed data.
    pub(super) is_readable: bool,
    pub(super) is_batched: bool,
    pub(super) decoder: Option<&'a Decoder<'a>>,
}

pub(super) struct Selector {
    filter: Filter,
    text: Option<Regex>,
    max_text_bytes: usize,
}

impl Selector {
    pub(super) fn new(filter: Filter, max_text_bytes: usize) -> Result<Self, Refusal> {
        let pattern = Some(regex::escape(&filter.text)).filter(|pattern| !pattern.is_empty());
        let text = pattern.map(|pattern| RegexBuilder::new(&pattern).case_insensitive(true).build());
        Ok(Self { text: text.transpose().map_err(Refusal::permanent)?, filter, max_text_bytes })
    }

    fn has_fields(&self, body: &BatchMessage<'_>) -> bool {
        let (key, property) = (self.filter.key.as_bytes(), self.filter.property.as_bytes());
        let is_wanted = |(name, value): (&[u8], &[u8])| {
            property
                .strip_prefix(name)
                .is_some_and(|rest| rest.is_empty() || rest.strip_prefix(b"=") == Some(value))
        };
        (key.is_empty() || body.partition_key == Some(key))
            && (property.is_empty() || body.properties.iter().any(is_wanted))
    }

    /// Describes `candidate` if the filter selects it. Adds the length of what it has decoded to `work`.
    pub(super) fn select(&self, candidate: &Candidate<'_>, work: &mut u64) -> Option<Message> {
        let Candidate { place, metadata, body, is_readable, is_batched, decoder } = candidate;
        if !self.has_fields(body) {
            return None;
        }
        let (mut notes, mut json) = (Vec::new(), String::new());
        let max = if self.text.is_some() { MAX_DECODED_BYTES } else { self.max_text_bytes };
        let decoder = decoder.filter(|_| *is_readable && !body.null_value);
        let result = decoder.map(|decoder| decoder.write(body.payload, &mut json, max));
        *work += json.len() as u64;
        if let Some(Err(cause)) = &result {
            notes.push(format!("does not match its schema: {cause}"));
        }
        let is_decoded = result == Some(Ok(()));
        let content = if is_decoded { json.as_bytes() } else { body.payload };
        if self.text.as_ref().is_some_and(|text| !is_readable || !text.is_match(content)) {
            return None;
        }
        let (payload, is_cut) = match str::from_utf8(content) {
            _ if !is_readable => (Payload::Unreadable, false),
            _ if body.null_value => (Payload::Null, false),
            Ok(text)
                if is_decoded || !text.contains(|char: char| char.is_control() && !char.is_whitespace()) =>
            {
                let shown = start(text, self.max_text_bytes).to_owned();
                (
                    if is_decoded { Payload::Decoded(shown) } else { Payload::Text(shown) },
                    text.len() > self.max_text_bytes,
                )
            }
            _ => {
                let shown = content.iter().take(self.max_text_bytes / 3).map(|byte| format!("{byte:02x}"));
                (Payload::Hex(shown.collect::<Vec<_>>().join(" ")), content.len() > self.max_text_bytes / 3)
            }
        };
        let mut properties = body.properties.iter();
        let shown = properties
            .by_ref()
            .take(MAX_PROPERTIES)
            .map(|(name, value)| (field(name), field(value)))
            .collect();
        let remarks = [
            Some(properties.count())
                .filter(|count| *count > 0)
                .map(|count| format!("{count} more properties").into()),
            body.partition_key_is_base64.then_some(Cow::from("key in Base64")),
        ];
        notes.extend(remarks.into_iter().flatten().map(String::from));
        Some(Message {
            place: *place,
            is_batched: *is_batched,
            publish_time_ms: metadata.publish_time_ms,
            event_time_ms: body.event_time_ms.filter(|time| *time > 0),
            deliver_at_ms: metadata.deliver_at_ms.and_then(|time| time.try_into().ok()),
            producer: field(metadata.producer_name.as_bytes()),
            key: body.partition_key.map(field),
            properties: shown,
            bytes: body.payload.len(),
            payload,
            is_cut,
            notes,
            subscriptions: Vec::new(),
        })
    }
}
