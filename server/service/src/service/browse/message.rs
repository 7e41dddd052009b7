//! Selects single messages, and describes them within fixed limits.

use folio_wire::{BatchMessage, Metadata};
use serde::{Deserialize, Serialize};

use super::filter::Matcher;
use super::{Place, Search};
use crate::refusal::Refusal;
use crate::schema::Decoder;

/// The length at which a list cuts a key, a producer's name, or the name or value of a property.
const MAX_FIELD_BYTES: usize = 256;
/// The limits of a message in a list.
const LISTED: FieldLimits = FieldLimits { properties: 20, spare_bytes: 0 };
/// The limits of a message that is shown alone.
const ALONE: FieldLimits = FieldLimits { properties: 10_000, spare_bytes: 5 << 20 };
/// The length at which decoding stops, so that a filter sees no more of a decoded payload.
const MAX_DECODED_BYTES: usize = 1 << 20;
/// The length of a byte in hexadecimal, with its separator.
const HEX_CHARS_PER_BYTE: usize = 3;
/// Starts the colour codes of terminals.
const ESCAPE: char = '\u{1b}';

#[derive(Clone, Copy)]
struct FieldLimits {
    properties: usize,
    /// How many bytes the fields may have together, beyond [`MAX_FIELD_BYTES`] each.
    spare_bytes: usize,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Payload {
    Null,
    /// One of the message's notes says why the payload cannot be read.
    Unreadable,
    Text(String),
    /// JSON that the schema has produced.
    Decoded(String),
    Hex(String),
}

/// A message as the console shows it.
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
    /// Whether a field was truncated, or a property was left out.
    #[serde(default)]
    pub has_cut_fields: bool,
    pub bytes: usize,
    pub payload: Payload,
    /// Whether `payload` was truncated.
    pub is_cut: bool,
    /// Short remarks, such as the compression or the state of a transaction.
    pub notes: Vec<String>,
    /// The names of subscriptions, each with whether it has acknowledged the message.
    pub subscriptions: Vec<(String, bool)>,
}

/// Returns the longest prefix of `text` that has at most `max_bytes`.
fn truncate(text: &str, max_bytes: usize) -> &str {
    let end = (0..=max_bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

/// Returns up to `max_bytes` of `bytes` as text, with `\xNN` for each byte that is not UTF-8.
///
/// Also returns whether the text was cut.
fn display_start(bytes: &[u8], max_bytes: usize) -> (String, bool) {
    // The extra bytes complete a character that crosses the limit, which would otherwise appear invalid.
    let prefix = &bytes[..bytes.len().min(max_bytes + 4)];

    let mut text = String::new();
    for chunk in prefix.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }

    if text.len() > max_bytes { (format!("{}…", truncate(&text, max_bytes)), true) } else { (text, false) }
}

/// Returns a field as a list shows it.
pub(super) fn display_field(bytes: &[u8]) -> String {
    display_start(bytes, MAX_FIELD_BYTES).0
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

/// Returns `payload` as text, unless it is not UTF-8 or has control characters other than whitespace and [`ESCAPE`].
fn as_text(payload: &[u8], is_chunk: bool) -> Option<&str> {
    let payload = if is_chunk { trim_split_characters(payload) } else { payload };
    let text = str::from_utf8(payload).ok()?;

    let is_binary = |char: char| char.is_control() && !char.is_whitespace() && char != ESCAPE;
    if text.contains(is_binary) { None } else { Some(text) }
}

/// Removes the partial UTF-8 character that a chunk may have at each end.
fn trim_split_characters(chunk: &[u8]) -> &[u8] {
    let continuation_bytes = chunk.iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80).count();
    let chunk = &chunk[continuation_bytes..];

    match str::from_utf8(chunk) {
        // An error without a length means that the input ends within a character.
        Err(error) if error.error_len().is_none() => &chunk[..error.valid_up_to()],
        _ => chunk,
    }
}

impl Candidate<'_> {
    /// Returns the message without its payload. `notes` are its first notes.
    fn describe(&self, mut notes: Vec<String>, mut limits: FieldLimits) -> Message {
        let Self { metadata, body, .. } = self;

        let omitted_properties = body.properties.iter().skip(limits.properties).count();
        if omitted_properties > 0 {
            notes.push(format!("{omitted_properties} more properties"));
        }
        if body.partition_key_is_base64 {
            notes.push("key in Base64".to_owned());
        }

        let mut has_cut_fields = omitted_properties > 0;
        let mut display_field = |bytes: &[u8]| {
            let (text, is_cut) = display_start(bytes, MAX_FIELD_BYTES + limits.spare_bytes);
            limits.spare_bytes =
                limits.spare_bytes.saturating_sub(text.len().saturating_sub(MAX_FIELD_BYTES));
            has_cut_fields |= is_cut;
            text
        };

        let properties = body.properties.iter().take(limits.properties);
        Message {
            place: self.place,
            is_batched: self.is_batched,
            publish_time_ms: metadata.publish_time_ms,
            event_time_ms: body.event_time_ms.filter(|time| *time > 0),
            deliver_at_ms: metadata.deliver_at_ms.and_then(|time| time.try_into().ok()),
            producer: display_field(metadata.producer_name.as_bytes()),
            key: body.partition_key.map(&mut display_field),
            ordering_key: body.ordering_key.map(&mut display_field),
            properties: properties.map(|(name, value)| (display_field(name), display_field(value))).collect(),
            has_cut_fields,
            bytes: body.payload.len(),
            payload: Payload::Unreadable,
            is_cut: false,
            notes,
            subscriptions: Vec::new(),
        }
    }
}

/// The result of comparing a message with a filter.
pub(super) enum Verdict {
    Selected(Box<Message>),
    Rejected,
    /// The part that can be read does not match.
    Unsure,
}

pub(super) struct Selector {
    matcher: Matcher,
    field_limits: FieldLimits,
    max_text_bytes: usize,
}

impl Selector {
    pub(super) fn new(search: &Search) -> Result<Self, Refusal> {
        Ok(Self {
            matcher: Matcher::new(search.filter.clone())?,
            field_limits: if search.limit == 1 { ALONE } else { LISTED },
            max_text_bytes: search.max_text_bytes,
        })
    }

    /// Describes `candidate` if the filter selects it. Adds the length of the decoded payload to `scanned_bytes`.
    pub(super) fn select(&self, candidate: &Candidate<'_>, scanned_bytes: &mut u64) -> Verdict {
        // These checks come first, because they need no decoding.
        let body = &candidate.body;
        if !self.matcher.matches_key(body) || !self.matcher.matches_property(body) {
            // The keys and properties of a batch's messages are in its payload.
            let is_hidden = !candidate.is_readable && candidate.metadata.messages_in_batch.is_some();
            return if is_hidden { Verdict::Unsure } else { Verdict::Rejected };
        }
        if self.matcher.searches_payloads() && !candidate.is_readable {
            return Verdict::Unsure;
        }

        let mut notes = Vec::new();
        let mut decoded_json = None;
        if let Some(decoder) = candidate.decoder
            && candidate.is_readable
            && !body.null_value
        {
            // A search for text must also see the part of the payload that is not shown.
            let max_bytes =
                if self.matcher.searches_payloads() { MAX_DECODED_BYTES } else { self.max_text_bytes };
            let mut json = String::new();
            let result = decoder.write(body.payload, &mut json, max_bytes);
            *scanned_bytes += json.len() as u64;

            match result {
                Ok(()) => decoded_json = Some(json),
                Err(cause) => notes.push(format!("does not match its schema: {cause}")),
            }
        }

        let content = decoded_json.as_ref().map_or(body.payload, String::as_bytes);
        if !self.matcher.matches_payload(content) {
            // The text may cross the end of a chunk.
            let is_cut = decoded_json.as_ref().is_some_and(|json| json.len() >= MAX_DECODED_BYTES);
            return if is_cut || candidate.metadata.is_chunk() { Verdict::Unsure } else { Verdict::Rejected };
        }

        let mut message = candidate.describe(notes, self.field_limits);
        self.set_payload(&mut message, candidate, decoded_json.as_deref());
        Verdict::Selected(Box::new(message))
    }

    /// Gives `message` the start of the payload of `candidate`. `json` is that payload as its schema decodes it.
    fn set_payload(&self, message: &mut Message, candidate: &Candidate<'_>, json: Option<&str>) {
        let payload = candidate.body.payload;
        let text = json.or_else(|| as_text(payload, candidate.metadata.is_chunk()));
        if text.is_some_and(|text| text.contains(ESCAPE)) {
            message.notes.push("␛ stands for ESC".to_owned());
        }

        if !candidate.is_readable {
            message.payload = Payload::Unreadable;
        } else if candidate.body.null_value {
            message.payload = Payload::Null;
        } else if let Some(text) = text {
            let shown = truncate(text, self.max_text_bytes).replace(ESCAPE, "␛");
            message.payload = if json.is_some() { Payload::Decoded(shown) } else { Payload::Text(shown) };
            message.is_cut = text.len() > self.max_text_bytes;
        } else {
            let max_bytes = self.max_text_bytes / HEX_CHARS_PER_BYTE;
            let digits: Vec<_> = payload.iter().take(max_bytes).map(|byte| format!("{byte:02x}")).collect();
            message.payload = Payload::Hex(digits.join(" "));
            message.is_cut = payload.len() > max_bytes;
        }
    }
}
