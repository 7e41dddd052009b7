//! Decodes PEM files, and splits a trust file into its certificates.
//!
//! The PEM parser of rustls skips whatever it does not recognize, such as a block of another type or one whose first
//! line is damaged. This module finds the blocks, so that only comments are skipped, and leaves the decoding to it.

use std::path::Path;

use encoding_rs::UTF_8;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

/// The length of a full line of base64 in PEM.
const BASE64_LINE_BYTES: usize = 64;

/// The text from a `BEGIN` line to its `END` line.
struct Block<'a> {
    /// The number of the first line.
    line: usize,
    label: &'a str,
    base64: String,
}

/// Decodes a PEM file in UTF-8, or in UTF-16 with a byte order mark. In UTF-8, comments may have invalid sequences.
///
/// # Errors
/// Returns the cause, without the file's name, if a parser would skip blocks because of their encoding.
pub fn decode_pem(contents: &[u8]) -> Result<String, String> {
    let (text, encoding, _is_malformed) = UTF_8.decode(contents);
    // A concatenated file can have a mark for each part, and parsers skip a block that starts with one.
    let text = text.replace('\u{feff}', "");

    if let Some((before, _)) = text.split_once('\0') {
        let line = 1 + before.matches('\n').count();
        return Err(format!(
            "line {line} is binary; save the file as UTF-8, or convert DER to PEM, as with \
             `openssl x509 -inform der -in FILE`"
        ));
    }
    // A part in UTF-8 that follows one in UTF-16 is decoded as other characters.
    if encoding != UTF_8 && !text.is_ascii() {
        return Err(
            "it starts in UTF-16, and has more than ASCII; save each of its parts as UTF-8".to_owned()
        );
    }
    Ok(text)
}

/// Returns each certificate in the `contents` of `file`, with the number of its first line.
///
/// An error quotes no contents, which may be those of a key.
pub(crate) fn certificates(
    contents: &[u8],
    file: &Path,
) -> Result<Vec<(usize, CertificateDer<'static>)>, String> {
    let text = decode_pem(contents)?.replace("\r\n", "\n");

    let mut certificates = Vec::new();
    for Block { line, label, base64 } in blocks(&text)? {
        match label {
            "CERTIFICATE" => {
                let pem = format!("-----BEGIN {label}-----\n{base64}\n-----END {label}-----\n");
                let der = CertificateDer::from_pem_slice(pem.as_bytes())
                    .map_err(|_| format!("the certificate at line {line} is not valid base64"))?;
                certificates.push((line, der));
            }
            // These say nothing about trust. One file often serves as a peer's identity and as its trust file.
            _ if label.ends_with("PRIVATE KEY") || label.ends_with(" PARAMETERS") => {
                tracing::warn!(file = %file.display(), line, "this trust file has a key, which it does not need");
            }
            _ => return Err(format!("the block at line {line} {}", describe_unsupported(label))),
        }
    }
    Ok(certificates)
}

fn describe_unsupported(label: &str) -> &'static str {
    match label {
        "X509 CRL" => {
            "is a revocation list, which Folio does not check; remove it, and replace the issuer or pin the \
             certificates that are still valid"
        }
        "TRUSTED CERTIFICATE" => {
            "is a TRUSTED CERTIFICATE, whose trust settings Folio does not apply; remove it, or convert it with \
             `openssl x509 -in FILE` to trust it without them"
        }
        "PKCS7" => "is a PKCS #7 bundle; convert it with `openssl pkcs7 -print_certs -in FILE`",
        _ => "is not labelled CERTIFICATE; remove it",
    }
}

fn blocks(text: &str) -> Result<Vec<Block<'_>>, String> {
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(text.split(['\n', '\r']).map(str::trim));

    while let Some((number, line)) = lines.next() {
        let Some(label) = boundary(line, "-----BEGIN ") else {
            check_comment(line).map_err(|problem| format!("line {number} {problem}"))?;
            continue;
        };

        let mut base64 = String::new();
        loop {
            match lines.next() {
                Some((_, line)) if boundary(line, "-----END ") == Some(label) => break,
                Some((_, line)) if !line.contains("-----") => base64.push_str(line),
                _ => return Err(format!("the block at line {number} does not end with its own END line")),
            }
        }
        blocks.push(Block { line: number, label, base64 });
    }
    Ok(blocks)
}

/// Returns the label of `line`, if it is a boundary that starts with `prefix`.
fn boundary<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.strip_prefix(prefix)?.strip_suffix("-----").filter(|label| !label.contains("--"))
}

/// Fails if a line outside the blocks looks like a part of a certificate that has not been commented out.
fn check_comment(line: &str) -> Result<(), &'static str> {
    // In base64, every DER sequence of more than 127 bytes starts with these letters.
    let is_base64 = line.starts_with("MI") && line.len() >= BASE64_LINE_BYTES && !line.contains(' ');
    let has_boundary = line.contains("--BEGIN ") || line.contains("--END ");

    if is_base64 || (has_boundary && !line.starts_with('#')) {
        Err("belongs to a block that does not start with its own BEGIN line")
    } else {
        Ok(())
    }
}
