//! Uses the key of a certificate of any X.509 version. rustls's own functions for this need version 3.
//!
//! Nothing here decides whether a certificate is trusted.

use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, DigitallySignedStruct, Error};

use super::provider;
use crate::security::pem;

fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    // Only webpki's parser of trust anchors reads version 1.
    let parsed = webpki::anchor_from_trusted_cert(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(webpki::spki_for_anchor(&parsed))
}

/// Loads a certificate chain to present. Fails unless the key is that of its first certificate.
pub(super) fn load_identity(chain_path: &Path, key_path: &Path) -> Result<Arc<SingleCertAndKey>, String> {
    let unusable = |cause: &str| {
        format!(
            "cannot use the key {} with the certificate {}: {cause}",
            key_path.display(),
            chain_path.display()
        )
    };

    let chain = pem::certificates(chain_path)?;
    let key = provider().key_provider.load_private_key(pem::private_key(key_path)?);
    let identity = CertifiedKey::new(chain, key.map_err(|error| unusable(&error.to_string()))?);

    let certified = identity.end_entity_cert().and_then(public_key);
    let certified =
        certified.map_err(|_| unusable("the certificate is not valid X.509 of version 1 or 3"))?;
    if identity.key.public_key() != Some(certified) {
        return Err(unusable("the first certificate in the file is for another key"));
    }
    Ok(Arc::new(identity.into()))
}

/// Verifies that the peer of a TLS 1.2 handshake has the private key of `certificate`.
pub(super) fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    if webpki::EndEntityCert::try_from(certificate).is_ok() {
        return crypto::verify_tls12_signature(message, certificate, signed, algorithms);
    }

    let key = public_key(certificate)?;
    let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    // In TLS 1.2 a scheme does not name the curve, so it stands for several algorithms.
    let is_valid = algorithms
        .mapping
        .iter()
        .filter(|(scheme, _)| *scheme == signed.scheme)
        .flat_map(|(_, candidates)| *candidates)
        .any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());

    if is_valid {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Verifies that the peer of a TLS 1.3 handshake has the private key of `certificate`.
pub(super) fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    crypto::verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signed, algorithms)
}
