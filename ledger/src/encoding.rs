//! The encoding of integers and strings in metadata values.
//!
//! Integers are unsigned LEB128 varints. A string is its length in bytes, followed by its UTF-8 bytes. The
//! `read_*` functions advance the input slice, and return `None` if the input is truncated or invalid.

use std::collections::BTreeMap;

/// Application-defined key-value pairs that are stored with a managed ledger or a cursor.
pub type Properties = BTreeMap<String, String>;

pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(u8::try_from(number & 0x7f).unwrap_or(0) | 0x80);
        number >>= 7;
    }
    out.push(u8::try_from(number).unwrap_or(0));
}

pub(crate) fn read_varint(from: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for at in 0..10 {
        let (&byte, rest) = from.split_first()?;
        *from = rest;
        let bits = u64::from(byte & 0x7f);
        if at == 9 && bits > 1 {
            return None;
        }
        number |= bits << (7 * at);
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Reads a varint as a non-negative `i64`. Returns `None` if it is malformed or out of range.
pub(crate) fn read_varint_i64(from: &mut &[u8]) -> Option<i64> {
    read_varint(from)?.try_into().ok()
}

pub(crate) fn read_bool(from: &mut &[u8]) -> Option<bool> {
    let (&byte, rest) = from.split_first()?;
    *from = rest;
    match byte {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

pub(crate) fn read_string(from: &mut &[u8]) -> Option<String> {
    let length = usize::try_from(read_varint(from)?).ok()?;
    let (text, rest) = from.split_at_checked(length)?;
    *from = rest;
    String::from_utf8(text.to_vec()).ok()
}

pub(crate) fn put_string(out: &mut Vec<u8>, text: &str) {
    put_varint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

pub(crate) fn put_properties(out: &mut Vec<u8>, properties: &Properties) {
    put_varint(out, properties.len() as u64);
    for text in properties.iter().flat_map(|(name, value)| [name, value]) {
        put_string(out, text);
    }
}

pub(crate) fn read_properties(from: &mut &[u8]) -> Option<Properties> {
    let mut properties = BTreeMap::new();
    for _ in 0..read_varint(from)? {
        let (name, value) = (read_string(from)?, read_string(from)?);
        properties.insert(name, value);
    }
    Some(properties)
}
