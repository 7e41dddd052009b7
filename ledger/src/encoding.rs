//! Numbers and texts in what the metadata store keeps.
//!
//! Numbers are as in LEB128, seven bits a byte, the least first; a text is the number of its bytes, and these. What is read is taken off the front; none is what is cut off or
//! cannot be.

use std::collections::BTreeMap;

/// Names and their values.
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

/// A number that is not negative.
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
