//! Compares messages with what a user has typed, or has copied from the console.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_wire::BatchMessage;
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::message::display_field;
use crate::refusal::Refusal;

/// The length of `\uXXXX`, which encodes one UTF-16 code unit.
const UNIT_ESCAPE_BYTES: usize = 6;

/// The conditions that a message must meet. An empty field matches every message.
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
    pub fn is_empty(&self) -> bool {
        self.key.is_empty() && self.property.is_empty() && self.text.is_empty()
    }
}

/// A [`Filter`] whose text has been compiled.
pub(super) struct Matcher {
    filter: Filter,
    text: Option<Regex>,
}

impl Matcher {
    pub(super) fn new(filter: Filter) -> Result<Self, Refusal> {
        // The console shows some escapes and replaces others, so text that is copied from it can have both forms.
        let unescaped = String::from_utf8_lossy(&unescape(filter.text.as_bytes())).into_owned();
        let mut forms = vec![text_pattern(&filter.text), text_pattern(&unescaped)];
        forms.retain(|form| !form.is_empty());
        forms.dedup();
        if forms.is_empty() {
            return Ok(Self { filter, text: None });
        }

        let regex = RegexBuilder::new(&forms.join("|")).case_insensitive(true).build();
        Ok(Self { filter, text: Some(regex.map_err(Refusal::permanent)?) })
    }

    pub(super) fn searches_payloads(&self) -> bool {
        self.text.is_some()
    }

    /// Returns `true` if `content` has the filter's text, either as it is or with its JSON escapes replaced.
    pub(super) fn matches_payload(&self, content: &[u8]) -> bool {
        let Some(regex) = &self.text else { return true };
        regex.is_match(content) || (content.contains(&b'\\') && regex.is_match(&unescape(content)))
    }

    pub(super) fn matches_key(&self, body: &BatchMessage<'_>) -> bool {
        let typed = &self.filter.key;
        if typed.is_empty() {
            return true;
        }

        let decoded_key = match body.partition_key {
            Some(key) if body.partition_key_is_base64 => STANDARD.decode(key).ok(),
            _ => None,
        };
        let keys = [body.partition_key, decoded_key.as_deref(), body.ordering_key];
        keys.into_iter().flatten().any(|key| equals_typed(key, typed))
    }

    pub(super) fn matches_property(&self, body: &BatchMessage<'_>) -> bool {
        let typed = &self.filter.property;
        if typed.is_empty() {
            return true;
        }

        body.properties.iter().any(|(name, value)| {
            // Names and values may contain `=` themselves, so each `=` is tried as the separator.
            let matches_pair =
                |(at, _)| equals_typed(name, &typed[..at]) && equals_typed(value, &typed[at + 1..]);
            equals_typed(name, typed) || typed.match_indices('=').any(matches_pair)
        })
    }
}

/// Returns `true` if `value` equals the typed text, with or without the spaces around that text.
fn equals_typed(value: &[u8], typed: &str) -> bool {
    if value == typed.as_bytes() || value == typed.trim().as_bytes() {
        return true;
    }

    // A value that is not UTF-8 can only be typed in the escaped form that the console shows.
    typed.contains("\\x") && display_field(value) == typed.trim()
}

/// Returns a regular expression for `text` that tolerates other whitespace, because the console indents JSON.
fn text_pattern(text: &str) -> String {
    let is_punctuation = |char: char| "{}[],:".contains(char);
    let mut pattern = String::new();
    let mut previous = None;
    let mut is_after_space = false;

    for char in text.trim().chars() {
        if char.is_whitespace() {
            is_after_space = true;
            continue;
        }

        if previous.is_some_and(|previous| is_punctuation(previous) || is_punctuation(char)) {
            pattern.push_str(r"\s*");
        } else if is_after_space {
            pattern.push_str(r"\s+");
        }
        pattern.push_str(&regex::escape(&char.to_string()));

        previous = Some(char);
        is_after_space = false;
    }
    pattern
}

/// Replaces the JSON escapes in `content`, which need not be JSON.
fn unescape(content: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(content.len());
    let mut rest = content;
    while let Some(start) = rest.iter().position(|byte| *byte == b'\\') {
        // A backslash that starts no valid escape stays as it is.
        let (char, length) = escaped_char(&rest[start..]).unwrap_or(('\\', 1));
        plain.extend_from_slice(&rest[..start]);
        plain.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes());
        rest = &rest[start + length..];
    }

    plain.extend_from_slice(rest);
    plain
}

/// Returns the character whose JSON escape starts `text`, and the length of that escape.
fn escaped_char(text: &[u8]) -> Option<(char, usize)> {
    let unit = |start: usize| {
        let digits = text.get(start..start + UNIT_ESCAPE_BYTES)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };

    let char = match text.strip_prefix(b"\\")?.first()? {
        b'u' => {
            // The second escape is used only if the first starts a surrogate pair.
            let char = char::decode_utf16([0, UNIT_ESCAPE_BYTES].into_iter().map_while(unit)).next()?.ok()?;
            return Some((char, UNIT_ESCAPE_BYTES * char.len_utf16()));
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
