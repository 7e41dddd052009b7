//! Authenticates clients, and decides what they may do.

pub mod http;
mod login;
mod openid;
mod passwords;
mod pem;
mod permissions;
mod providers;
mod proxies;
mod settings;
pub mod tls;
mod token;
pub(crate) mod warnings;

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use folio_wire::protocol::command::ErrorCode;
use futures_util::future::BoxFuture;

use self::providers::Providers;
use self::tls::ServerTls;
use self::warnings::WarningLimit;
use crate::refusal::Refusal;

pub(crate) use self::login::check as check_login;
pub use self::login::{Login, Plugin, check_peer_certificate};
pub use self::permissions::{
    ADMIN_ROLES, Access, Action, Grant, PERMISSIONS, Permissions, Resource, SUBSCRIPTION_ROLES,
    SubscriptionRoles, may_revoke, validate_actions, validate_role,
};

pub use self::providers::Proof;
pub(crate) use self::providers::Provider;
pub use self::settings::{Secret, SecuritySettings};

const NO_SUPERUSERS: &str = "authentication turns authorization on, which needs `superUserRoles`; list the roles \
                             that grant the permissions there, or set `authorizationEnabled=false` to let every \
                             role do everything";

/// The identity of a client. The default is that of every client when authentication is disabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Principal {
    pub role: Option<Arc<str>>,
    /// Whether the client sent no credentials, and was given the anonymous role.
    pub is_anonymous: bool,
    expires_at: Option<SystemTime>,
    /// The proxy that has forwarded the role. A request needs the permission of both.
    proxy: Option<Arc<Self>>,
}

impl Principal {
    fn named(role: &str) -> Self {
        Self { role: Some(role.into()), ..Self::default() }
    }

    /// Returns `true` if the client has proved its role.
    pub fn is_verified(&self) -> bool {
        self.role.is_some() && !self.is_anonymous
    }

    /// Returns the time until the token of the client or of its proxy expires, or `None` if neither does.
    pub fn time_left(&self) -> Option<Duration> {
        let first_expiry = self.parties().filter_map(|party| party.expires_at).min()?;
        Some(first_expiry.duration_since(SystemTime::now()).unwrap_or_default())
    }

    pub fn is_expired(&self) -> bool {
        self.time_left() == Some(Duration::ZERO)
    }

    pub fn proxy(&self) -> Option<&Self> {
        self.proxy.as_deref()
    }

    /// Returns the client, and its proxy if it has one.
    fn parties(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(self.proxy())
    }

    /// Returns the roles that must each have the permission for a request.
    fn roles(&self) -> impl Iterator<Item = &str> {
        self.parties().map(|party| party.role.as_deref().unwrap_or_default())
    }

    /// Returns this identity with the expiry of a new token. A proxy's limits continue to apply.
    pub fn refresh(&self, token: Self) -> Result<Self, Refusal> {
        if token.role != self.role {
            return Err(failed("the new token is for another role"));
        }
        Ok(Self { proxy: self.proxy.clone(), ..token })
    }
}

/// Returns the refusal of invalid credentials. `cause` must not contain them.
pub fn failed(cause: impl Display) -> Refusal {
    Refusal::new(ErrorCode::Authentication, format!("authentication failed: {cause}"))
}

/// The verification of a client's credentials.
#[must_use]
pub enum Attempt {
    Done(Result<Principal, Refusal>),
    /// It waits for a password hash or an issuer's keys. The future needs a tokio runtime, and is cancel safe.
    Pending(BoxFuture<'static, Result<Principal, Refusal>>),
}

impl Attempt {
    pub fn finish(self) -> BoxFuture<'static, Result<Principal, Refusal>> {
        Box::pin(async move {
            match self {
                Self::Done(result) => result,
                Self::Pending(result) => result.await,
            }
        })
    }
}

pub struct Security {
    settings: SecuritySettings,
    /// `None` if authentication is disabled.
    providers: Option<Providers>,
    pub tls: Option<Arc<ServerTls>>,
    scrape_warnings: WarningLimit,
    /// Returns `true` for the roles that `superUserRoles` lists now.
    lists_superuser: Box<dyn Fn(&str) -> bool + Send + Sync>,
}

impl Security {
    /// Checks `settings` and loads the keys.
    pub fn new(settings: &SecuritySettings, has_tls_port: bool) -> Result<Self, String> {
        if settings.is_authorizing() && !settings.is_authenticating {
            return Err("`authorizationEnabled` needs `authenticationEnabled`".to_owned());
        }
        if settings.is_authenticating && !settings.is_authorizing() && !settings.superusers.is_empty() {
            return Err(
                "`superUserRoles` needs `authorizationEnabled`, or every role is a superuser".to_owned()
            );
        }
        let has_key = settings.token_secret_key.is_some() || settings.token_public_key.is_some();
        if !settings.is_authenticating && (has_key || !settings.superusers.is_empty()) {
            tracing::warn!("token keys and roles have no effect, because `authenticationEnabled` is false");
        }
        if !has_tls_port && (settings.tls_certificate.is_some() || settings.tls_key.is_some()) {
            return Err("a certificate needs `brokerServicePortTls` or `webServicePortTls`".to_owned());
        }
        if settings.requires_client_certificate && settings.tls_trust.is_none() {
            return Err("`tlsRequireTrustedClientCertOnConnect` needs `tlsTrustCertsFilePath`".to_owned());
        }
        if !has_tls_port && settings.tls_trust.is_some() {
            return Err(
                "`tlsTrustCertsFilePath` needs `brokerServicePortTls` or `webServicePortTls`".to_owned()
            );
        }
        if settings.anonymous_role.as_ref().is_some_and(|role| settings.proxy_roles.contains(role)) {
            return Err("`proxyRoles` must not include `anonymousUserRole`, or anyone could claim any role"
                .to_owned());
        }
        login::check(settings)?;
        let providers = Providers::new(settings)?;
        if settings.is_authorizing() && settings.superusers.is_empty() {
            return Err(NO_SUPERUSERS.to_owned());
        }
        let tls = has_tls_port.then(|| ServerTls::new(settings).map(Arc::new)).transpose()?;
        let superusers = settings.superusers.clone();
        let lists_superuser = Box::new(move |role: &str| superusers.contains(role));
        Ok(Self {
            settings: settings.clone(),
            providers,
            tls,
            scrape_warnings: WarningLimit::new(),
            lists_superuser,
        })
    }

    /// Replaces the configured superusers with a list that can change. `lists_superuser` may read the catalogue.
    pub(crate) fn set_superusers(&mut self, lists_superuser: impl Fn(&str) -> bool + Send + Sync + 'static) {
        self.lists_superuser = Box::new(lists_superuser);
    }

    /// Warns of a refused request for `/metrics`. Scrapers that were set up for Pulsar send no credentials.
    pub fn warn_of_refused_scrape(&self, refusal: &Refusal) {
        if self.is_authenticating()
            && self.settings.is_protecting_metrics
            && self.scrape_warnings.try_acquire()
        {
            tracing::warn!(
                error = refusal.message,
                "refused a request for /metrics; give the scraper a superuser's credentials, or set \
                 `authenticateMetricsEndpoint=false`"
            );
        }
    }

    pub fn is_authenticating(&self) -> bool {
        self.providers.is_some()
    }

    fn methods(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.providers.iter().flat_map(Providers::methods)
    }

    /// Returns `true` if a provider takes the credentials of `method`: `token`, `basic` or `tls`.
    pub fn accepts(&self, method: &str) -> bool {
        self.methods().any(|(name, _)| name == method)
    }

    /// Returns the refusal of a method that no provider takes.
    pub fn unsupported_method(&self) -> Refusal {
        let names: Vec<_> = self.methods().map(|(name, _)| name).collect();
        failed(format_args!("the only supported method is `{}`", names.join("` or `")))
    }

    /// Returns `true` if a client without credentials may do everything.
    pub fn is_open(&self) -> bool {
        self.anonymous().is_ok_and(|anonymous| self.is_superuser(&anonymous))
    }

    /// Returns the identity of a client without credentials.
    pub fn anonymous(&self) -> Result<Principal, Refusal> {
        match &self.settings.anonymous_role {
            _ if !self.is_authenticating() => Ok(Principal::default()),
            Some(role) => Ok(Principal { is_anonymous: true, ..Principal::named(role) }),
            None => {
                let kinds: Vec<_> = self.methods().map(|(_, kind)| kind).collect();
                Err(failed(format_args!("{} is required", kinds.join(" or "))))
            }
        }
    }

    /// Starts to verify `proof`, without blocking. If it is invalid, the anonymous role does not apply.
    pub fn authenticate(&self, proof: Proof<'_>) -> Attempt {
        let Some(providers) = &self.providers else { return Attempt::Done(Ok(Principal::default())) };
        providers.verify(proof).unwrap_or_else(|| Attempt::Done(Err(self.unsupported_method())))
    }

    pub fn is_superuser(&self, principal: &Principal) -> bool {
        principal.roles().all(|role| self.is_superuser_role(role))
    }

    fn is_superuser_role(&self, role: &str) -> bool {
        !self.settings.is_authorizing() || !role.is_empty() && (self.lists_superuser)(role)
    }
}
