//! Decides which peers a file of trusted certificates accepts.
//!
//! An *issuer* may sign the certificates of others. Any other certificate in the file is *pinned*: it stands only for a
//! peer that presents exactly its bytes. webpki and `pkix-path` let any trust anchor sign, whatever its constraints
//! say, so a pinned certificate must never become an anchor.
//!
//! No part of a file is ignored: a file that states something which Folio cannot apply is refused as a whole.
//!
//! This crate is internal to Folio, and has no stable API.
#![forbid(unsafe_code)]

mod ber;
mod fields;
mod issuers;
mod pem;
mod servers;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName, RootCertStore};

use self::fields::Fields;
use self::issuers::Issuer;

pub use self::fields::Purpose;
pub use self::pem::decode_pem;
pub use self::servers::ServerVerifier;

/// The most that the announced names may take. Java refuses a handshake message of more than 32 KiB.
const MAX_ANNOUNCED_BYTES: usize = 30 << 10;

#[derive(Debug)]
struct Certificate {
    der: CertificateDer<'static>,
    fields: Fields,
    /// `None` if the certificate is pinned.
    issuer: Option<Issuer>,
}

impl Certificate {
    /// Parses a certificate, or says what is wrong with it.
    fn parse(der: CertificateDer<'static>) -> Result<Self, &'static str> {
        let fields = Fields::parse(&der).map_err(|_| "is not valid X.509")?;
        Ok(Self { issuer: fields.as_issuer()?, der, fields })
    }
}

/// The certificates of a trust file.
#[derive(Debug, Default)]
pub struct Trusted(Vec<Certificate>);

impl Trusted {
    /// Parses the `contents` of the PEM file `file`, in an encoding that [`decode_pem`] accepts.
    ///
    /// # Errors
    /// Returns the cause, without the file's name, if the file has no certificate or a part that cannot be applied.
    pub fn parse(contents: &[u8], file: &Path) -> Result<Self, String> {
        let mut certificates = Vec::new();
        for (line, der) in pem::certificates(contents, file)? {
            let parsed = Certificate::parse(der);
            certificates.push(parsed.map_err(|problem| format!("the certificate at line {line} {problem}"))?);
        }

        if certificates.is_empty() {
            return Err("it does not contain a certificate in PEM format".to_owned());
        }
        Ok(Self(certificates))
    }

    fn issuers(&self) -> impl Iterator<Item = &Issuer> {
        self.0.iter().filter_map(|certificate| certificate.issuer.as_ref())
    }

    fn find(&self, presented: &CertificateDer<'_>) -> Option<&Certificate> {
        self.0.iter().find(|certificate| certificate.der == *presented)
    }

    /// Returns `true` if the holder of `presented` may sign other certificates.
    #[must_use]
    pub fn is_issuer(&self, presented: &CertificateDer<'_>) -> bool {
        self.find(presented).is_some_and(|certificate| certificate.issuer.is_some())
    }

    /// Returns the anchors of the issuers.
    #[must_use]
    pub fn roots(&self) -> RootCertStore {
        self.issuers().map(|issuer| issuer.anchor.clone()).collect()
    }

    /// Returns the certificates for a library that would make each an anchor for servers, with webpki's parser.
    ///
    /// Returns `None` if one of them is pinned, has a limit that applies `now`, or is refused by that parser. The file
    /// then needs a [`ServerVerifier`].
    #[must_use]
    pub fn as_root_certificates(&self, now: UnixTime) -> Option<Vec<CertificateDer<'static>>> {
        let as_root = |Certificate { der, issuer, .. }: &Certificate| {
            issuer.as_ref()?.check(usize::MAX, Purpose::Server, now).ok()?;
            RootCertStore::empty().add(der.clone()).ok()?;
            Some(der.clone())
        };
        self.0.iter().map(as_root).collect()
    }

    /// Returns the names that a server announces. Many clients send only a certificate whose issuer is among them.
    ///
    /// Returns none if they do not all fit a handshake. A client may then send any certificate.
    #[must_use]
    pub fn accepted_issuers(&self) -> Vec<DistinguishedName> {
        let mut distinct = BTreeSet::new();
        for Certificate { fields, issuer, .. } in &self.0 {
            distinct.insert(if issuer.is_some() { &fields.subject } else { &fields.issuer });
        }

        let names: Vec<_> = distinct.into_iter().map(|name| DistinguishedName::in_sequence(name)).collect();
        // Each name follows its length.
        let bytes: usize = names.iter().map(|name| size_of::<u16>() + name.as_ref().len()).sum();
        if bytes <= MAX_ANNOUNCED_BYTES { names } else { Vec::new() }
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
