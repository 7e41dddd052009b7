//! Verifies the certificates of clients.
//!
//! A certificate that is itself in the trust file needs no chain. webpki verifies the chains of all others, except for
//! X.509 version 1, which OpenSSL creates by default and Pulsar accepts. `pkix-path` verifies those.
//!
//! `pkix-path` has had less review than webpki, so it gets no intermediate certificate and no extension that a client
//! has chosen, and it checks signatures with the algorithms of rustls's provider.

use std::path::Path;
use std::sync::Arc;

use folio_trust::{Purpose, Trusted};
use pkix_path::{SignatureVerifier, TrustAnchor, ValidationPolicy};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{self, CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_cert::der::{self, Any, AnyRef, Decode, Encode, Tag};
use x509_cert::spki::{AlgorithmIdentifierRef, SubjectPublicKeyInfoRef};
use x509_cert::{Certificate, Version};

use super::{keys, provider, read_trusted};

/// Bounds the parser's time, which is quadratic in the attributes of a name. RSA keys of 8,192 bits fit.
const MAX_VERSION_1_BYTES: usize = 4 << 10;

/// The issuers of a trust file, in the form of each library.
#[derive(Debug)]
struct Anchors {
    roots: Arc<RootCertStore>,
    webpki: Arc<dyn ClientCertVerifier>,
    pkix: Vec<TrustAnchor>,
    /// For each of `pkix`, its index in `roots`.
    pkix_indexes: Vec<usize>,
}

impl Anchors {
    /// Returns `None` if the file has no issuer.
    fn new(trusted: &Trusted) -> Option<Self> {
        let roots = Arc::new(trusted.roots());
        let converted =
            (0..).zip(&roots.roots).filter_map(|(index, root)| Some((index, to_pkix(root).ok()?)));
        let (pkix_indexes, pkix) = converted.unzip();

        let webpki =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider()).build().ok()?;
        Some(Self { roots, webpki, pkix, pkix_indexes })
    }
}

/// Converts an anchor without parsing its certificate, which `pkix-path` would do strictly.
fn to_pkix(anchor: &pki_types::TrustAnchor<'_>) -> der::Result<TrustAnchor> {
    let subject = AnyRef::new(Tag::Sequence, &anchor.subject)?.decode_as()?;
    let key = AnyRef::new(Tag::Sequence, &anchor.subject_public_key_info)?.decode_as()?;

    let mut converted = TrustAnchor::new(subject, key);
    if let Some(constraints) = &anchor.name_constraints {
        converted.name_constraints = Some(AnyRef::new(Tag::Sequence, constraints)?.decode_as()?);
    }
    Ok(converted)
}

#[derive(Debug)]
pub(super) struct ClientVerifier {
    trusted: Trusted,
    anchors: Option<Anchors>,
    accepted_issuers: Vec<DistinguishedName>,
    requires_certificate: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    pub(super) fn new(trust_file: &Path, requires_certificate: bool) -> Result<Self, String> {
        let trusted = read_trusted(trust_file)?;
        Ok(Self {
            anchors: Anchors::new(&trusted),
            accepted_issuers: trusted.accepted_issuers(),
            trusted,
            requires_certificate,
            algorithms: provider().signature_verification_algorithms,
        })
    }

    /// Returns `true` if the holder of `certificate` can sign the certificates of other clients.
    pub(super) fn is_issuer(&self, certificate: &CertificateDer<'_>) -> bool {
        self.trusted.is_issuer(certificate)
    }
}

fn is_unsupported_version(refusal: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(cause)) = refusal else { return false };
    matches!(cause.0.downcast_ref(), Some(webpki::Error::UnsupportedCertVersion))
}

fn parse_version_1(der: &[u8]) -> Option<Certificate> {
    if der.len() > MAX_VERSION_1_BYTES {
        return None;
    }
    let certificate = Certificate::from_der(der).ok()?;

    let fields = &certificate.tbs_certificate;
    let is_version_1 = fields.version == Version::V1 && fields.extensions.is_none();
    // The signature is checked over a new encoding, but the role and the key are read from the client's bytes.
    let is_canonical = certificate.to_der().ok()? == der;
    (is_version_1 && is_canonical).then_some(certificate)
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Some(verdict) = self.trusted.verify_listed(end_entity, Purpose::Client, now) {
            verdict?;
            return Ok(ClientCertVerified::assertion());
        }

        let anchors = self.anchors.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        let refusal = match anchors.webpki.verify_client_cert(end_entity, intermediates, now) {
            Err(refusal) if is_unsupported_version(&refusal) => refusal,
            Err(refusal) => return Err(refusal),
            Ok(verified) => {
                self.trusted.check_chain(&anchors.roots, end_entity, intermediates, Purpose::Client, now)?;
                return Ok(verified);
            }
        };
        let Some(certificate) = parse_version_1(end_entity) else { return Err(refusal) };

        let policy = ValidationPolicy::new(now.as_secs());
        let is_early =
            now.as_secs() < certificate.tbs_certificate.validity.not_before.to_unix_duration().as_secs();
        match pkix_path::validate_path(&[certificate], &anchors.pkix, &policy, self) {
            Ok(path) => {
                let anchor = &anchors.roots.roots[anchors.pkix_indexes[path.anchor_index]];
                self.trusted.check_anchor(anchor, 0, Purpose::Client, now)?;
                Ok(ClientCertVerified::assertion())
            }
            Err(pkix_path::Error::ValidityPeriod { .. }) if is_early => {
                Err(CertificateError::NotValidYet.into())
            }
            Err(pkix_path::Error::ValidityPeriod { .. }) => Err(CertificateError::Expired.into()),
            Err(_) => Err(refusal),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        keys::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        keys::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.requires_certificate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.accepted_issuers
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl SignatureVerifier for ClientVerifier {
    fn verify_signature(
        &self,
        algorithm: AlgorithmIdentifierRef<'_>,
        issuer_key: SubjectPublicKeyInfoRef<'_>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), signature::Error> {
        let signature_id = Any::encode_from(&algorithm).map_err(|_| signature::Error::new())?;
        let key_id = Any::encode_from(&issuer_key.algorithm).map_err(|_| signature::Error::new())?;
        let key = issuer_key.subject_public_key.raw_bytes();

        let is_valid = self.algorithms.all.iter().any(|candidate| {
            candidate.signature_alg_id().as_ref() == signature_id.value()
                && candidate.public_key_alg_id().as_ref() == key_id.value()
                && candidate.verify_signature(key, message, signature).is_ok()
        });
        if is_valid { Ok(()) } else { Err(signature::Error::new()) }
    }
}
