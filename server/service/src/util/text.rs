//! Decodes the text files and request bodies that users' tools write.

use std::borrow::Cow;

/// Decodes UTF-8 or UTF-16, and removes a byte order mark. Returns `None` if `bytes` are neither.
///
/// Windows PowerShell writes UTF-16. Without a mark, that is recognized only if its first character is ASCII.
pub fn decode_text(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let unit = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, _, ..] => u16::from_be_bytes,
        _ => return Some(str::from_utf8(bytes).ok()?.trim_start_matches('\u{feff}').into()),
    };

    let (pairs, []) = bytes.as_chunks() else { return None };
    let text = String::from_utf16(&pairs.iter().copied().map(unit).collect::<Vec<_>>()).ok()?;

    // Zeros remain if the text is UTF-32.
    (!text.contains('\0')).then(|| text.trim_start_matches('\u{feff}').to_owned().into())
}
