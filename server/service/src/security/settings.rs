//! The settings of TLS, authentication and authorization.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::{Plugin, Provider};

/// A setting that `Debug` does not show.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<secret>")
    }
}

/// Each field is the Pulsar setting that its doc names.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the settings are independent")]
pub struct SecuritySettings {
    /// `tlsCertificateFilePath`
    pub tls_certificate: Option<PathBuf>,
    /// `tlsKeyFilePath`
    pub tls_key: Option<PathBuf>,
    /// `tlsCertRefreshCheckDurationSec`. Must be greater than 0.
    pub tls_refresh: Duration,
    /// `tlsProtocols` includes `TLSv1.2`. `TLSv1.3` is always enabled.
    pub allows_tls12: bool,
    /// `tlsTrustCertsFilePath`: the certificates that those of clients must be signed by.
    pub tls_trust: Option<PathBuf>,
    /// `tlsRequireTrustedClientCertOnConnect`
    pub requires_client_certificate: bool,
    /// `authenticationEnabled`
    pub is_authenticating: bool,
    /// `authenticationProviders`. If it is empty, only [`Provider::Token`] is enabled.
    pub providers: BTreeSet<Provider>,
    /// `basicAuthConf`
    pub passwords: Option<Secret>,
    pub openid: OpenIdSettings,
    /// `tokenSecretKey`
    pub token_secret_key: Option<Secret>,
    /// `tokenPublicKey`
    pub token_public_key: Option<Secret>,
    /// `tokenPublicAlg`
    pub token_public_algorithm: String,
    /// `tokenAuthClaim`
    pub role_claim: String,
    /// `tokenAudienceClaim`
    pub audience_claim: Option<String>,
    /// `tokenAudience`
    pub audience: Option<String>,
    /// `tokenAllowedClockSkewSeconds`. At most a day.
    pub clock_skew: Duration,
    /// `anonymousUserRole`
    pub anonymous_role: Option<String>,
    /// `authenticateMetricsEndpoint`
    pub is_protecting_metrics: bool,
    /// `authorizationEnabled`, if it is set. [`is_authorizing`](Self::is_authorizing) applies the default.
    pub authorization: Option<bool>,
    /// `superUserRoles`
    pub superusers: BTreeSet<String>,
    /// `proxyRoles`
    pub proxy_roles: BTreeSet<String>,
    /// `authenticateOriginalAuthData`
    pub verifies_forwarded_credentials: bool,
    /// `allowAclChangesOnNonExistentTopics`
    pub allows_missing_topics: bool,
    /// `brokerClientAuthenticationPlugin`
    pub peer_plugin: Plugin,
    /// `brokerClientAuthenticationParameters`: the [credentials](super::Login) for other clusters.
    pub peer_parameters: Option<Secret>,
    /// `brokerClientCertificateFilePath`
    pub peer_certificate: Option<PathBuf>,
    /// `brokerClientKeyFilePath`
    pub peer_key: Option<PathBuf>,
    /// `brokerClientTrustCertsFilePath`: the certificates that other clusters' must be signed by.
    pub peer_trust: Option<PathBuf>,
    /// `brokerClientTlsEnabled`
    pub requires_peer_tls: bool,
}

impl SecuritySettings {
    /// Returns `true` if permissions are enforced. By default, they are whenever clients must authenticate.
    pub fn is_authorizing(&self) -> bool {
        self.authorization.unwrap_or(self.is_authenticating)
    }

    pub(super) fn has_provider(&self, provider: Provider) -> bool {
        self.providers.contains(&provider) || self.providers.is_empty() && provider == Provider::Token
    }
}

impl Default for SecuritySettings {
    fn default() -> Self {
        Self {
            tls_certificate: None,
            tls_key: None,
            tls_refresh: Duration::from_secs(300),
            allows_tls12: true,
            tls_trust: None,
            requires_client_certificate: false,
            is_authenticating: false,
            providers: BTreeSet::new(),
            passwords: None,
            openid: OpenIdSettings::default(),
            token_secret_key: None,
            token_public_key: None,
            token_public_algorithm: "RS256".to_owned(),
            role_claim: "sub".to_owned(),
            audience_claim: None,
            audience: None,
            clock_skew: Duration::ZERO,
            anonymous_role: None,
            is_protecting_metrics: true,
            authorization: None,
            superusers: BTreeSet::new(),
            proxy_roles: BTreeSet::new(),
            verifies_forwarded_credentials: true,
            allows_missing_topics: false,
            peer_plugin: Plugin::default(),
            peer_parameters: None,
            peer_certificate: None,
            peer_key: None,
            peer_trust: None,
            requires_peer_tls: false,
        }
    }
}

/// The settings of [`Provider::OpenId`].
#[derive(Clone, Debug)]
pub struct OpenIdSettings {
    /// `openIDAllowedTokenIssuers`
    pub(crate) issuers: BTreeSet<String>,
    /// `openIDAllowedAudiences`
    pub(crate) audiences: BTreeSet<String>,
    /// `openIDRoleClaim`
    pub(crate) role_claim: String,
    /// `openIDAcceptedTimeLeewaySeconds`. At most a day.
    pub(crate) leeway: Duration,
    /// `openIDTokenIssuerTrustCertsFilePath`
    pub(crate) trust: Option<PathBuf>,
    /// `openIDRequireIssuersUseHttps`
    pub(crate) requires_https: bool,
    /// `openIDCacheRefreshAfterWriteSeconds`
    pub(crate) refresh_after: Duration,
    /// `openIDCacheExpirationSeconds`
    pub(crate) expiration: Duration,
    /// `openIDKeyIdCacheMissRefreshSeconds`
    pub(crate) refresh_on_miss: Duration,
    /// `openIDHttpConnectionTimeoutMillis`
    pub(crate) connect_timeout: Duration,
    /// `openIDHttpReadTimeoutMillis`: the time for a whole response.
    pub(crate) read_timeout: Duration,
}

impl Default for OpenIdSettings {
    fn default() -> Self {
        Self {
            issuers: BTreeSet::new(),
            audiences: BTreeSet::new(),
            role_claim: "sub".to_owned(),
            leeway: Duration::ZERO,
            trust: None,
            requires_https: true,
            refresh_after: Duration::from_hours(18),
            expiration: Duration::from_hours(24),
            refresh_on_miss: Duration::from_secs(300),
            connect_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(10),
        }
    }
}
