//! Decides which peers a file of trusted certificates accepts.
//!
//! An *issuer* may sign the certificates of others. Any other certificate in the file is *pinned*: it stands only for a
//! peer that presents exactly its bytes. webpki and `pkix-path` let any trust anchor sign, whatever its constraints
//! say, so a pinned certificate must never become an anchor.
//!
//! This crate is internal to Folio, and has no stable API.
#![forbid(unsafe_code)]

mod ber;
mod fields;
mod servers;
#[cfg(test)]
mod tests;

use std::path::Path;

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, DistinguishedName, RootCertStore};

use self::fields::Fields;

pub use self::fields::Purpose;
pub use self::servers::ServerVerifier;

#[derive(Debug)]
struct Certificate {
    der: CertificateDer<'static>,
    fields: Fields,
    /// `None` if the certificate is pinned.
    anchor: Option<TrustAnchor<'static>>,
}

/// The certificates of a trust file.
#[derive(Debug, Default)]
pub struct Trusted(Vec<Certificate>);

impl Trusted {
    /// Parses the `certificates` of `file`, and logs a warning for each that cannot be read.
    #[must_use]
    pub fn new(certificates: Vec<CertificateDer<'static>>, file: &Path) -> Self {
        let file = file.display();
        let mut readable = Vec::new();

        for (number, der) in (1_u64..).zip(certificates) {
            let Ok(fields) = Fields::parse(&der) else {
                tracing::warn!(%file, "certificate {number} is not trusted, because it is not valid X.509");
                continue;
            };
            let anchor = fields.anchor().unwrap_or_else(|_| {
                tracing::warn!(
                    %file,
                    "certificate {number} is not trusted as an issuer, because its constraints cannot be read"
                );
                None
            });
            readable.push(Certificate { der, fields, anchor });
        }
        Self(readable)
    }

    /// Returns `true` if no certificate could be read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn find(&self, presented: &CertificateDer<'_>) -> Option<&Certificate> {
        self.0.iter().find(|certificate| certificate.der == *presented)
    }

    /// Returns `true` if the holder of `presented` may sign other certificates.
    #[must_use]
    pub fn is_issuer(&self, presented: &CertificateDer<'_>) -> bool {
        self.find(presented).is_some_and(|certificate| certificate.anchor.is_some())
    }

    /// Returns the anchors of the issuers.
    #[must_use]
    pub fn roots(&self) -> RootCertStore {
        self.0.iter().filter_map(|certificate| certificate.anchor.clone()).collect()
    }

    /// Returns the certificates for a library that would make each an anchor, with webpki's parser.
    ///
    /// Returns `None` if one of them is pinned, or that parser refuses it. The file then needs a [`ServerVerifier`].
    #[must_use]
    pub fn as_root_certificates(&self) -> Option<Vec<CertificateDer<'static>>> {
        let as_root = |Certificate { der, anchor, .. }: &Certificate| {
            let is_root = anchor.is_some() && RootCertStore::empty().add(der.clone()).is_ok();
            is_root.then(|| der.clone())
        };
        self.0.iter().map(as_root).collect()
    }

    /// Returns the names that a server announces. Many clients send only a certificate whose issuer is among them.
    #[must_use]
    pub fn accepted_issuers(&self) -> Vec<DistinguishedName> {
        let name = |Certificate { fields, anchor, .. }: &Certificate| {
            DistinguishedName::in_sequence(if anchor.is_some() { &fields.subject } else { &fields.issuer })
        };
        self.0.iter().map(name).collect()
    }

    /// Checks the dates, purposes and critical extensions of a peer's certificate that is itself in the file.
    ///
    /// Returns `None` for any other. A listed certificate needs no chain.
    /// The caller must still verify the signature of the handshake.
    #[must_use]
    pub fn verify_listed(
        &self,
        presented: &CertificateDer<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Option<Result<(), CertificateError>> {
        let fields = &self.find(presented)?.fields;
        let verdict = fields.check_validity(now).and_then(|()| fields.check_purpose(purpose));
        Some(verdict.and_then(|()| fields.check_critical_extensions()))
    }
}
