//! Decodes the text files and request bodies that users' tools write.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// Bytes that are not text in a supported encoding. The message follows the name of their source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("must be encoded as UTF-8, or as UTF-16 with a byte order mark")]
pub struct EncodingError;

/// Decodes UTF-8, or the encoding that a byte order mark names, and removes that mark.
///
/// # Errors
///
/// Fails if a sequence is invalid, or if the text has a NUL, as UTF-32 and UTF-16 without a mark do.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, EncodingError> {
    let (text, _encoding, is_malformed) = UTF_8.decode(bytes);
    if is_malformed || text.contains('\0') { Err(EncodingError) } else { Ok(text) }
}

/// Decodes a file whose comments can have any encoding. Invalid sequences become U+FFFD.
///
/// Removes every byte order mark, because a concatenated file can have one for each part.
pub fn decode_lossy(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.replace('\u{feff}', "")
}
