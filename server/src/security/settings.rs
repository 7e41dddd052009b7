//! The settings of TLS, authentication and authorization.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// A setting that `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// Each field is the Pulsar setting that its doc names.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub(crate) struct SecuritySettings {
    /// `tlsCertificateFilePath`
    pub(crate) tls_certificate: Option<PathBuf>,
    /// `tlsKeyFilePath`
    pub(crate) tls_key: Option<PathBuf>,
    /// `tlsCertRefreshCheckDurationSec`. Must be greater than 0.
    pub(crate) tls_refresh: Duration,
    /// `tlsProtocols` includes `TLSv1.2`. `TLSv1.3` is always enabled.
    pub(crate) allows_tls12: bool,
    /// `authenticationEnabled`
    pub(crate) is_authenticating: bool,
    /// `tokenSecretKey`
    pub(crate) token_secret_key: Option<Secret>,
    /// `tokenPublicKey`
    pub(crate) token_public_key: Option<Secret>,
    /// `tokenPublicAlg`
    pub(crate) token_public_algorithm: String,
    /// `tokenAuthClaim`
    pub(crate) role_claim: String,
    /// `tokenAudienceClaim`
    pub(crate) audience_claim: Option<String>,
    /// `tokenAudience`
    pub(crate) audience: Option<String>,
    /// `tokenAllowedClockSkewSeconds`. At most a day.
    pub(crate) clock_skew: Duration,
    /// `anonymousUserRole`
    pub(crate) anonymous_role: Option<String>,
    /// `authenticateMetricsEndpoint`
    pub(crate) is_protecting_metrics: bool,
    /// `authorizationEnabled`
    pub(crate) is_authorizing: bool,
    /// `superUserRoles`
    pub(crate) superusers: BTreeSet<String>,
    /// `brokerClientAuthenticationParameters`: the [token](super::read_token) to present to other clusters.
    pub(crate) peer_token: Option<Secret>,
    /// `brokerClientTrustCertsFilePath`: the certificates that other clusters' must be signed by.
    pub(crate) peer_trust: Option<PathBuf>,
}

impl Default for SecuritySettings {
    fn default() -> Self {
        Self {
            tls_certificate: None,
            tls_key: None,
            tls_refresh: Duration::from_secs(300),
            allows_tls12: true,
            is_authenticating: false,
            token_secret_key: None,
            token_public_key: None,
            token_public_algorithm: "RS256".to_owned(),
            role_claim: "sub".to_owned(),
            audience_claim: None,
            audience: None,
            clock_skew: Duration::ZERO,
            anonymous_role: None,
            is_protecting_metrics: true,
            is_authorizing: false,
            superusers: BTreeSet::new(),
            peer_token: None,
            peer_trust: None,
        }
    }
}
