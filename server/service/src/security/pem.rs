//! Reads certificates and private keys from PEM files.

use std::path::Path;

use folio_trust::decode_pem;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn read_text(path: &Path) -> Result<String, String> {
    decode_pem(&read(path)?).map_err(|problem| format!("cannot use {}: {problem}", path.display()))
}

/// Describes a failure without the parser's text, which can quote a line of a key.
fn missing(what: &str, path: &Path) -> String {
    format!("{} does not contain {what} in PEM format", path.display())
}

pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = CertificateDer::pem_slice_iter(read_text(path)?.as_bytes()).collect::<Result<Vec<_>, _>>();
    found.ok().filter(|all| !all.is_empty()).ok_or_else(|| missing("a certificate", path))
}

pub(super) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(read_text(path)?.as_bytes())
        .map_err(|_| missing("an unencrypted private key", path))
}
