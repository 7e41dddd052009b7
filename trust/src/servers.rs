//! Verifies the certificate of a server against a trust file.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, RootCertStore, SignatureScheme};

use crate::{Purpose, Trusted};

/// As a field, these would make the public types that hold a verifier lose `UnwindSafe`.
pub(crate) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| crypto::aws_lc_rs::default_provider().signature_verification_algorithms);

/// Accepts a server whose certificate is pinned, or has a chain to an issuer.
///
/// In both cases the certificate must be current and name the server, which must have its key.
#[derive(Debug)]
pub struct ServerVerifier {
    trusted: Trusted,
    roots: RootCertStore,
}

impl ServerVerifier {
    /// Creates a verifier that trusts only the certificates of a file.
    #[must_use]
    pub fn new(trusted: Trusted) -> Self {
        Self { roots: trusted.roots(), trusted }
    }

    /// Also trusts each of `certificates` as an issuer, whatever its constraints are. This is for the system's store.
    pub fn add_roots(&mut self, certificates: impl IntoIterator<Item = CertificateDer<'static>>) {
        self.roots.add_parsable_certificates(certificates);
    }

    /// Adds the likely cause to an error of the chain of the server `name`.
    fn explain(&self, error: Error, name: &ServerName<'_>) -> Error {
        if error != CertificateError::UnknownIssuer.into() || !self.roots.is_empty() {
            return error;
        }

        let host = name.to_str();
        let message = format!(
            "{error}; the trust file has no issuer (CA:TRUE), and does not pin this certificate of {host}"
        );
        Error::Other(OtherError(Arc::new(io::Error::other(message))))
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;

        // An issuer is not pinned. webpki refuses it as a server's own certificate.
        match self.trusted.verify_listed(end_entity, Purpose::Server, now) {
            Some(verdict) if !self.trusted.is_issuer(end_entity) => verdict?,
            _ => {
                let roots = &self.roots;
                verify_server_cert_signed_by_trust_anchor(
                    &certificate,
                    roots,
                    intermediates,
                    now,
                    ALGORITHMS.all,
                )
                .map_err(|error| self.explain(error, name))?;
                self.trusted.check_chain(roots, end_entity, intermediates, Purpose::Server, now)?;
            }
        }

        verify_server_name(&certificate, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
