//! Passes a client's credentials to the providers that `authenticationProviders` lists.

use std::net::IpAddr;
use std::sync::Arc;

use super::openid::OpenId;
use super::passwords::Passwords;
use super::token::Verifier;
use super::{Attempt, Principal, SecuritySettings, failed};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Provider {
    Token,
    OpenId,
    Basic,
    Tls,
}

impl Provider {
    pub(crate) const ALL: [Self; 4] = [Self::Token, Self::OpenId, Self::Basic, Self::Tls];

    /// Returns the name of Pulsar's class.
    pub(crate) const fn class(self) -> &'static str {
        match self {
            Self::Token => "org.apache.pulsar.broker.authentication.AuthenticationProviderToken",
            Self::OpenId => "org.apache.pulsar.broker.authentication.oidc.AuthenticationProviderOpenID",
            Self::Basic => "org.apache.pulsar.broker.authentication.AuthenticationProviderBasic",
            Self::Tls => "org.apache.pulsar.broker.authentication.AuthenticationProviderTls",
        }
    }

    /// Returns the name of the class without its package.
    pub(crate) fn name(self) -> &'static str {
        self.class().rsplit('.').next().unwrap_or_default()
    }
}

/// What a client presents to prove its role.
#[derive(Clone, Copy)]
pub enum Proof<'a> {
    Token(&'a [u8]),
    /// `USER:PASSWORD`, and the client's address.
    Password(&'a [u8], IpAddr),
    /// The common name in the certificate that the TLS handshake has verified, if there is one.
    Certificate(Option<&'a str>),
}

pub(super) struct Providers {
    token: Option<Verifier>,
    openid: Option<OpenId>,
    passwords: Option<Arc<Passwords>>,
    has_certificates: bool,
}

/// Fails if a provider is configured but would not be used, because the operator expects it to be.
fn check_unused(settings: &SecuritySettings) -> Result<(), String> {
    let has_key = settings.token_secret_key.is_some() || settings.token_public_key.is_some();
    for (provider, is_configured, setting) in [
        (Provider::Token, has_key, "a token key"),
        (Provider::OpenId, !settings.openid.issuers.is_empty(), "`openIDAllowedTokenIssuers`"),
        (Provider::Basic, settings.passwords.is_some(), "`basicAuthConf`"),
    ] {
        if is_configured && !settings.has_provider(provider) {
            return Err(format!("{setting} needs `{}` in `authenticationProviders`", provider.name()));
        }
    }
    match settings.providers.iter().find(|provider| **provider != Provider::Token) {
        Some(provider) if !settings.is_authenticating => {
            Err(format!("`{}` needs `authenticationEnabled`", provider.name()))
        }
        _ => Ok(()),
    }
}

impl Providers {
    /// Loads the providers, or returns `None` if authentication is disabled.
    pub(super) fn new(settings: &SecuritySettings) -> Result<Option<Self>, String> {
        check_unused(settings)?;
        if !settings.is_authenticating {
            return Ok(None);
        }
        let has_certificates = settings.has_provider(Provider::Tls);
        if has_certificates && settings.tls_trust.is_none() {
            return Err("`AuthenticationProviderTls` needs `tlsTrustCertsFilePath`".to_owned());
        }
        let passwords = settings.has_provider(Provider::Basic).then(|| {
            let users =
                settings.passwords.as_ref().ok_or("`AuthenticationProviderBasic` needs `basicAuthConf`")?;
            Passwords::new(users).map(Arc::new).map_err(|cause| format!("`basicAuthConf` {cause}"))
        });
        Ok(Some(Self {
            token: settings.has_provider(Provider::Token).then(|| Verifier::new(settings)).transpose()?,
            openid: settings
                .has_provider(Provider::OpenId)
                .then(|| OpenId::new(&settings.openid))
                .transpose()?,
            passwords: passwords.transpose()?,
            has_certificates,
        }))
    }

    /// Returns the name of each accepted method in Pulsar's protocol, and a description of its credentials.
    pub(super) fn methods(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let methods = [
            (self.token.is_some() || self.openid.is_some(), ("token", "a token")),
            (self.passwords.is_some(), ("basic", "a password")),
            (self.has_certificates, ("tls", "a client certificate")),
        ];
        methods.into_iter().filter_map(|(is_accepted, method)| is_accepted.then_some(method))
    }

    /// Starts to verify `proof`, or returns `None` if no provider takes its kind.
    pub(super) fn verify(&self, proof: Proof<'_>) -> Option<Attempt> {
        match proof {
            Proof::Token(token) => self.verify_token(token.trim_ascii()),
            Proof::Password(pair, address) => Some(self.passwords.as_ref()?.verify(pair, address)),
            Proof::Certificate(name) => self.has_certificates.then(|| {
                let missing = || failed("the connection has no client certificate with a valid common name");
                Attempt::Done(name.map(Principal::named).ok_or_else(missing))
            }),
        }
    }

    /// Tries the server's own key first, because that needs no fetch.
    fn verify_token(&self, token: &[u8]) -> Option<Attempt> {
        let cause = match self.token.as_ref().map(|verifier| verifier.verify(token)) {
            Some(Ok(principal)) => return Some(Attempt::Done(Ok(principal))),
            Some(Err(cause)) => cause,
            None => self.openid.as_ref().map(|_| "the token is not from an allowed issuer")?,
        };
        let of_issuer = self.openid.as_ref().and_then(|openid| openid.verify(token));
        Some(of_issuer.unwrap_or_else(|| Attempt::Done(Err(failed(cause)))))
    }
}
