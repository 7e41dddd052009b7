//! The base64 form in which Pulsar's clients store a partition key that is not text.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::{self, GeneralPurpose, NO_PAD};

/// Ignores non-zero trailing bits, as the Java decoder that Pulsar uses does.
const DECODER: GeneralPurpose = GeneralPurpose::new(&STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

/// Returns `key` as padded base64, or `None` if it is valid UTF-8 and can be stored as it is.
pub(crate) fn encode_if_binary(key: &[u8]) -> Option<String> {
    (!key.is_ascii() && std::str::from_utf8(key).is_err()).then(|| general_purpose::STANDARD.encode(key))
}

/// Decodes padded or unpadded base64 into `output`. Returns `false` if `text` is invalid.
pub(crate) fn decode_base64(text: &[u8], output: &mut Vec<u8>) -> bool {
    output.clear();
    let end = text.iter().rposition(|byte| *byte != b'=').map_or(0, |last| last + 1);
    DECODER.decode_vec(&text[..end], output).is_ok()
}
