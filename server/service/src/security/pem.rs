//! Reads certificates and private keys from PEM files.

use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::util::text::decode_text;

/// Converts UTF-16 to UTF-8, and removes the byte order marks that start lines.
///
/// Concatenated files can have a mark for each part. Other encodings pass through, because comments can have any.
pub(super) fn normalize(bytes: &[u8]) -> Vec<u8> {
    let decoded = decode_text(bytes);
    let text = decoded.as_deref().map_or(bytes, str::as_bytes);

    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines.flat_map(|line| line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line)).copied().collect()
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let text = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    Ok(normalize(&text))
}

/// Describes a failure without the parser's text, which can quote a line of a key.
fn missing(what: &str, path: &Path) -> String {
    format!("{} does not contain {what} in PEM format", path.display())
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<Vec<_>, _>>();
    found.ok().filter(|all| !all.is_empty()).ok_or_else(|| missing("a certificate", path))
}

pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(&read(path)?).map_err(|_| missing("an unencrypted private key", path))
}
