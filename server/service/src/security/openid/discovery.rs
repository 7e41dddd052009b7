//! Fetches the keys of an issuer, as OIDC Discovery describes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use crate::security::http::{Cause, Connection, read_body};
use crate::security::settings::OpenIdSettings;
use crate::security::tls::ClientTls;

const MAX_DOCUMENT_BYTES: usize = 1 << 20;

/// A key that an issuer signs tokens with.
pub(super) struct Key {
    pub(super) id: Option<String>,
    pub(super) decoding: DecodingKey,
    /// Set if the key is for one algorithm only.
    pub(super) algorithm: Option<Algorithm>,
}

impl Key {
    /// Returns `None` for a key that is not a public key for signatures of a supported kind.
    fn parse(value: &Value) -> Option<Arc<Self>> {
        let jwk = Jwk::deserialize(value).ok()?;
        let decoding = DecodingKey::from_jwk(&jwk).ok()?;
        let algorithm = value.get("alg").map(Algorithm::deserialize).transpose().ok()?;
        // Anyone could sign with a published secret.
        let is_usable = decoding.family() != AlgorithmFamily::Hmac
            && jwk.common.public_key_use.is_none_or(|purpose| purpose == PublicKeyUse::Signature);
        is_usable.then(|| Arc::new(Self { id: jwk.common.key_id, decoding, algorithm }))
    }
}

/// The scheme, host and port of a URL.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    has_tls: bool,
    host: String,
    port: u16,
}

impl Origin {
    fn of(url: &Uri) -> Option<Self> {
        let (has_tls, default_port) = match url.scheme_str()? {
            "https" => (true, 443),
            "http" => (false, 80),
            _ => return None,
        };
        let port = match url.authority()?.as_str().strip_prefix(url.host()?)? {
            "" => default_port,
            _ => url.port_u16()?,
        };
        let host = url.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
        (!host.is_empty()).then_some(Self { has_tls, host, port })
    }
}

pub(super) struct Discovery {
    /// Those of the configured issuers. No other is contacted.
    origins: BTreeSet<Origin>,
    /// `None` if no issuer has TLS.
    tls: Option<ClientTls>,
    connect_timeout: Duration,
    read_timeout: Duration,
}

impl Discovery {
    pub(super) fn new(settings: &OpenIdSettings) -> Result<Self, String> {
        let origins = settings.issuers.iter().map(|issuer| {
            let origin = Origin::of(&issuer.parse().ok().filter(|_| !issuer.contains('#'))?)?;
            (origin.has_tls || !settings.requires_https).then_some(origin)
        });
        let origins: BTreeSet<_> = origins.collect::<Option<_>>().ok_or(
            "`openIDAllowedTokenIssuers` must be https:// URLs, or http:// ones if \
             `openIDRequireIssuersUseHttps` is false",
        )?;
        let needs_tls = settings.trust.is_some() || origins.iter().any(|origin| origin.has_tls);
        let tls = needs_tls.then(|| ClientTls::new(settings.trust.as_deref(), None)).transpose()?;
        Ok(Self {
            origins,
            tls,
            connect_timeout: settings.connect_timeout,
            read_timeout: settings.read_timeout,
        })
    }

    /// Returns the usable keys that `issuer` publishes.
    pub(super) async fn keys(&self, issuer: &str) -> Result<Vec<Arc<Key>>, String> {
        #[derive(Deserialize)]
        struct Metadata {
            issuer: String,
            jwks_uri: String,
        }
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<Value>,
        }
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let metadata: Metadata = self.get(&url).await?;
        if metadata.issuer != issuer {
            return Err(format!("{url} names another issuer, {:.200}", metadata.issuer));
        }
        if issuer.starts_with("https:") && !metadata.jwks_uri.starts_with("https:") {
            return Err(format!("{url} has a `jwks_uri` without TLS"));
        }
        let set: KeySet = self.get(&metadata.jwks_uri).await?;
        Ok(set.keys.iter().filter_map(Key::parse).collect())
    }

    async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, String> {
        let document =
            async { Ok::<_, Cause>(serde_json::from_slice(&self.download(&url.parse()?).await?)?) };
        document.await.map_err(|cause| format!("{url:.200}: {:.200}", cause.to_string()))
    }

    /// Returns the body at `url`. Follows no redirect, and uses no proxy.
    async fn download(&self, url: &Uri) -> Result<Bytes, Cause> {
        let origin = Origin::of(url).filter(|origin| self.origins.contains(origin));
        let origin = origin.ok_or("no URL in `openIDAllowedTokenIssuers` has this scheme, host and port")?;
        let tls = if origin.has_tls { self.tls.as_ref() } else { None };
        let mut connection = Connection::open(url, tls, Some(self.connect_timeout)).await?;

        let request = Request::builder()
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, concat!("Folio/", env!("CARGO_PKG_VERSION")));
        let exchange = async {
            let response = connection.send(request, Bytes::new()).await?;
            if response.status() != StatusCode::OK {
                return Err(format!("the status is {}", response.status()).into());
            }
            read_body(response.into_body(), MAX_DOCUMENT_BYTES).await
        };
        timeout(self.read_timeout, exchange).await?
    }
}
