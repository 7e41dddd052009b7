//! Applies the limits that an issuer's certificate states.
//!
//! webpki and `pkix-path` take only the name, the key and the name constraints of an anchor.

use std::cell::Cell;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, OtherError, RootCertStore};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use crate::servers::ALGORITHMS;
use crate::{Purpose, Trusted};

/// A trusted certificate that may sign others.
#[derive(Debug)]
pub(crate) struct Issuer {
    pub(crate) anchor: TrustAnchor<'static>,
    pub(crate) validity: RangeInclusive<UnixTime>,
    pub(crate) signs_clients: bool,
    pub(crate) signs_servers: bool,
    /// The most intermediate authorities that a chain to this issuer may have.
    pub(crate) path_length: usize,
}

impl Issuer {
    /// Checks a chain with this many `intermediates`, and says what is wrong with the issuer otherwise.
    pub(crate) fn check(
        &self,
        intermediates: usize,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), &'static str> {
        let has_purpose = match purpose {
            Purpose::Client => self.signs_clients,
            Purpose::Server => self.signs_servers,
        };

        if now < *self.validity.start() {
            Err("is not valid yet")
        } else if now > *self.validity.end() {
            Err("has expired")
        } else if !has_purpose {
            Err("has an extended key usage that excludes this connection")
        } else if intermediates > self.path_length {
            Err("has a path length that this chain exceeds")
        } else {
            Ok(())
        }
    }
}

impl Trusted {
    /// Checks that `anchor` may end a chain with this many `intermediates`. One that is not from the file always may.
    ///
    /// # Errors
    /// Fails if the dates, the extended key usage or the path length of its certificate forbid that.
    pub fn check_anchor(
        &self,
        anchor: &TrustAnchor<'_>,
        intermediates: usize,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let mut verdict = Ok(());

        // A renewed certificate has the same anchor as the one that it replaces.
        for issuer in self.issuers().filter(|issuer| issuer.anchor == *anchor) {
            verdict = issuer.check(intermediates, purpose, now);
            if verdict.is_ok() {
                break;
            }
        }

        verdict.map_err(|problem| {
            let message = format!("its issuer in the trust file {problem}");
            CertificateError::Other(OtherError(Arc::new(io::Error::other(message))))
        })
    }

    /// Applies [`check_anchor`](Self::check_anchor) to a peer whose chain to `roots` rustls has already verified.
    ///
    /// # Errors
    /// Fails if that refuses every chain.
    pub fn check_chain(
        &self,
        roots: &RootCertStore,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        if self.issuers().all(|issuer| issuer.check(intermediates.len(), purpose, now).is_ok()) {
            return Ok(());
        }

        // rustls does not say which chain it has found, so the search is repeated.
        let refusal = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            let length = path.intermediate_certificates().count();
            self.check_anchor(path.anchor(), length, purpose, now).map_err(|error| {
                refusal.set(Some(error));
                webpki::Error::UnknownIssuer
            })
        };
        let usage = match purpose {
            Purpose::Client => KeyUsage::client_auth(),
            Purpose::Server => KeyUsage::server_auth(),
        };

        let certificate = EndEntityCert::try_from(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        certificate
            .verify_for_usage(
                ALGORITHMS.all,
                &roots.roots,
                intermediates,
                now,
                usage,
                None,
                Some(&check_path),
            )
            .map(drop)
            .map_err(|_| refusal.take().unwrap_or(CertificateError::UnknownIssuer))
    }
}
