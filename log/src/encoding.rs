//! The encoding of integers and strings in the archive, in metadata values and in the broker's snapshots.
//!
//! Integers are unsigned LEB128 varints. A string is its length in bytes, followed by its UTF-8 bytes. The
//! `read_*` functions advance the input slice, and return `None` if the input is truncated or invalid.

#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(u8::try_from(value & 0x7f).unwrap_or(0) | 0x80);
        value >>= 7;
    }
    out.push(u8::try_from(value).unwrap_or(0));
}

#[inline]
pub fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for index in 0..10 {
        let (&byte, rest) = input.split_first()?;
        *input = rest;
        let bits = u64::from(byte & 0x7f);
        if index == 9 && bits > 1 {
            return None;
        }
        value |= bits << (7 * index);
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads a varint as a non-negative `i64`. Returns `None` if it is malformed or out of range.
#[inline]
pub fn read_varint_i64(input: &mut &[u8]) -> Option<i64> {
    read_varint(input)?.try_into().ok()
}

#[inline]
pub fn read_bool(input: &mut &[u8]) -> Option<bool> {
    let (&byte, rest) = input.split_first()?;
    *input = rest;
    match byte {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

#[inline]
pub fn read_string(input: &mut &[u8]) -> Option<String> {
    let length = usize::try_from(read_varint(input)?).ok()?;
    let (text, rest) = input.split_at_checked(length)?;
    *input = rest;
    String::from_utf8(text.to_vec()).ok()
}

#[inline]
pub fn put_string(out: &mut Vec<u8>, text: &str) {
    put_varint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}
