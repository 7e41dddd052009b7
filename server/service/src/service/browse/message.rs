//! Selects single messages, and describes them within fixed limits.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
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
const ESCAPE: char = '\u{1b}';

/// What a message must have. An empty field selects all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Filter {
    /// The whole key or ordering key.
    pub key: String,
    /// `name`, or `name=value`.
    pub property: String,
    /// A part of the payload, ignoring case.
    pub text: String,
}

impl Filter {
    pub(crate) fn is_empty(&self) -> bool {
        self.key.is_empty() && self.property.is_empty() && self.text.is_empty()
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Payload {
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
pub struct Message {
    pub place: Place,
    pub is_batched: bool,
    pub publish_time_ms: u64,
    pub event_time_ms: Option<u64>,
    pub deliver_at_ms: Option<u64>,
    pub producer: String,
    pub key: Option<String>,
    pub ordering_key: Option<String>,
    pub properties: Vec<(String, String)>,
    pub bytes: usize,
    pub payload: Payload,
    /// Whether `payload` lacks its end.
    pub is_cut: bool,
    /// Short remarks, such as the compression or the state of a transaction.
    pub notes: Vec<String>,
    /// The names of subscriptions, each with whether it has acknowledged the message.
    pub subscriptions: Vec<(String, bool)>,
}

/// Returns the start of `text` that has at most `max_bytes` and ends with a whole character.
fn start(text: &str, max_bytes: usize) -> &str {
    &text[..(0..=max_bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0)]
}

/// Returns the start of `bytes` as text, with `\xNN` for each byte that is not UTF-8.
pub(super) fn field(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes[..bytes.len().min(MAX_FIELD_BYTES + 4)].utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if text.len() > MAX_FIELD_BYTES { format!("{}…", start(&text, MAX_FIELD_BYTES)) } else { text }
}

pub(super) fn is_chunk(metadata: &Metadata<'_>) -> bool {
    metadata.chunks.is_some_and(|chunks| chunks > 1)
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

/// Returns a pattern for `text` that also matches it in JSON with another layout.
fn pattern(text: &str) -> String {
    let (mut pattern, mut previous, mut has_gap) = (String::new(), None, false);
    let is_mark = |char: char| "{}[],:".contains(char);
    for char in text.trim().chars() {
        if char.is_whitespace() {
            has_gap = true;
            continue;
        }
        let is_after_gap = std::mem::take(&mut has_gap);
        match previous.replace(char) {
            Some(previous) if is_mark(previous) || is_mark(char) => pattern.push_str(r"\s*"),
            _ if is_after_gap => pattern.push_str(r"\s+"),
            _ => {}
        }
        pattern.push_str(&regex::escape(&char.to_string()));
    }
    pattern
}

/// Returns the character whose JSON escape starts `text`, and the length of that escape.
fn escaped_char(text: &[u8]) -> Option<(char, usize)> {
    let unit = |start: usize| {
        let digits = text.get(start..start + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };

    let char = match text.strip_prefix(b"\\")?.first()? {
        b'u' => {
            let char = char::decode_utf16([0, 6].into_iter().map_while(unit)).next()?.ok()?;
            return Some((char, 6 * char.len_utf16()));
        }
        byte @ (b'"' | b'\\' | b'/') => char::from(*byte),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => return None,
    };
    Some((char, 2))
}

/// Returns `true` if `pattern` matches `content` as it is, or with its JSON escapes replaced.
fn is_found(pattern: &Regex, content: &[u8]) -> bool {
    pattern.is_match(content) || content.contains(&b'\\') && pattern.is_match(&unescape(content))
}

/// Replaces the JSON escapes in `content`, which need not be JSON.
fn unescape(content: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(content.len());
    let mut rest = content;
    while let Some(start) = rest.iter().position(|byte| *byte == b'\\') {
        let (char, length) = escaped_char(&rest[start..]).unwrap_or(('\\', 1));
        plain.extend_from_slice(&rest[..start]);
        plain.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes());
        rest = &rest[start + length..];
    }
    plain.extend_from_slice(rest);
    plain
}

/// Returns `true` if `value` is what the user has typed, with or without the spaces around that.
fn is_typed(value: &[u8], typed: &str) -> bool {
    let is_shown_form = || typed.contains("\\x") && field(value) == typed.trim();
    value == typed.as_bytes() || value == typed.trim().as_bytes() || is_shown_form()
}

/// Returns `payload` if it is text, which may have terminal colours. A chunk may split a character at each end.
fn as_text(payload: &[u8], is_chunk: bool) -> Option<&str> {
    let start = payload.iter().take(3).take_while(|byte| is_chunk && **byte & 0xc0 == 0x80).count();
    let text = match str::from_utf8(&payload[start..]) {
        Err(error) if is_chunk && error.error_len().is_none() => {
            str::from_utf8(&payload[start..][..error.valid_up_to()])
        }
        result => result,
    };
    text.ok().filter(|text| {
        !text.contains(|char: char| char.is_control() && !char.is_whitespace() && char != ESCAPE)
    })
}

pub(super) struct Selector {
    filter: Filter,
    text: Option<Regex>,
    max_text_bytes: usize,
}

impl Selector {
    pub(super) fn new(filter: Filter, max_text_bytes: usize) -> Result<Self, Refusal> {
        // The console shows some escapes and replaces others, so text that is copied from it can have both forms.
        let unescaped = String::from_utf8_lossy(&unescape(filter.text.as_bytes())).into_owned();
        let mut forms = vec![pattern(&filter.text), pattern(&unescaped)];
        forms.retain(|form| !form.is_empty());
        forms.dedup();

        let pattern = Some(forms.join("|")).filter(|pattern| !pattern.is_empty());
        let text = pattern.map(|pattern| RegexBuilder::new(&pattern).case_insensitive(true).build());
        Ok(Self { text: text.transpose().map_err(Refusal::permanent)?, filter, max_text_bytes })
    }

    fn has_fields(&self, body: &BatchMessage<'_>) -> bool {
        let Filter { key, property, .. } = &self.filter;
        let is_wanted = |(name, value): (&[u8], &[u8])| {
            let is_pair = |(at, _)| is_typed(name, &property[..at]) && is_typed(value, &property[at + 1..]);
            is_typed(name, property) || property.match_indices('=').any(is_pair)
        };
        let has_key = || {
            let encoded = body.partition_key.filter(|_| body.partition_key_is_base64);
            let decoded = encoded.and_then(|encoded| STANDARD.decode(encoded).ok());
            [body.partition_key, decoded.as_deref(), body.ordering_key]
                .into_iter()
                .flatten()
                .any(|own| is_typed(own, key))
        };
        (key.is_empty() || has_key()) && (property.is_empty() || body.properties.iter().any(is_wanted))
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
        if self.text.as_ref().is_some_and(|text| !is_readable || !is_found(text, content)) {
            return None;
        }
        let text = if is_decoded { Some(json.as_str()) } else { as_text(content, is_chunk(metadata)) };
        let (payload, is_cut) = match text {
            _ if !is_readable => (Payload::Unreadable, false),
            _ if body.null_value => (Payload::Null, false),
            Some(text) => {
                let shown = start(text, self.max_text_bytes).replace(ESCAPE, "␛");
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
            text.is_some_and(|text| text.contains(ESCAPE)).then_some(Cow::from("␛ stands for ESC")),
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
            ordering_key: body.ordering_key.map(field),
            properties: shown,
            bytes: body.payload.len(),
            payload,
            is_cut,
            notes,
            subscriptions: Vec::new(),
        })
    }
}
