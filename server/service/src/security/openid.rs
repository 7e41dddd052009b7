//! Verifies the tokens of OIDC issuers, with the keys that they publish.
//!
//! A token only selects one of the configured issuers; no URL in it is ever fetched. Each issuer has at most
//! one fetch in flight, so tokens with unknown keys cannot flood it.

mod discovery;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use folio_sync::Mutex;
use jsonwebtoken::Validation;
use serde::Deserialize;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use self::discovery::{Discovery, Key};
use super::settings::OpenIdSettings;
use super::token::{Claims, MALFORMED};
use super::{Attempt, Principal, failed};
use crate::refusal::Refusal;

/// The shortest time between the end of a fetch and the start of the next.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Cache {
    keys: Vec<Arc<Key>>,
    /// When `keys` arrived.
    fetched_at: Option<Instant>,
    /// When the last fetch ended, if it failed.
    failed_at: Option<Instant>,
}

fn is_within(time: Option<Instant>, age: Duration) -> bool {
    time.is_some_and(|time| time.elapsed() < age.max(MIN_FETCH_INTERVAL))
}

impl Cache {
    /// Returns `true` if the keys are older than `max_age`, and a fetch may start.
    fn is_due(&self, max_age: Duration) -> bool {
        !is_within(self.fetched_at, max_age) && !is_within(self.failed_at, MIN_FETCH_INTERVAL)
    }
}

struct Issuer {
    url: String,
    settings: Arc<OpenIdSettings>,
    discovery: Arc<Discovery>,
    cache: Mutex<Cache>,
    /// Held during a fetch.
    fetching: Arc<tokio::sync::Mutex<()>>,
}

impl Issuer {
    /// Returns the key `id`, unless the keys have expired. Without an ID, returns the only key.
    fn key(&self, id: Option<&str>) -> Option<Arc<Key>> {
        let cache = self.cache.lock();
        let key = match (id, &cache.keys[..]) {
            (None, [only]) => Some(only),
            (_, keys) => keys.iter().find(|key| id.is_some() && key.id.as_deref() == id),
        };
        key.filter(|_| is_within(cache.fetched_at, self.settings.expiration)).cloned()
    }

    /// Replaces the keys, unless they are newer than `max_age` or a fetch has just failed.
    async fn fetch(self: Arc<Self>, max_age: Duration, _fetching: OwnedMutexGuard<()>) {
        if !self.cache.lock().is_due(max_age) {
            return;
        }
        match self.discovery.keys(&self.url).await {
            Ok(keys) => {
                *self.cache.lock() = Cache { keys, fetched_at: Some(Instant::now()), failed_at: None }
            }
            Err(error) => {
                tracing::warn!(issuer = self.url, error, "cannot fetch the keys of a token issuer");
                self.cache.lock().failed_at = Some(Instant::now());
            }
        }
    }

    /// Starts to replace old keys in the background.
    fn refresh_if_due(self: &Arc<Self>) {
        let max_age = self.settings.refresh_after;
        if self.cache.lock().is_due(max_age)
            && let Ok(fetching) = Arc::clone(&self.fetching).try_lock_owned()
        {
            tokio::spawn(Arc::clone(self).fetch(max_age, fetching));
        }
    }

    /// Returns a key that is not in the cache, after the fetch in flight or a new one.
    async fn missing_key(self: &Arc<Self>, id: Option<&str>) -> Result<Arc<Key>, Refusal> {
        let OpenIdSettings { refresh_on_miss, refresh_after, expiration, .. } = *self.settings;
        let max_age = refresh_on_miss.min(refresh_after).min(expiration);
        let fetching = Arc::clone(&self.fetching).lock_owned().await;
        // In its own task, so that a client that disconnects does not cancel it for the others.
        let _ended = tokio::spawn(Arc::clone(self).fetch(max_age, fetching)).await;
        self.key(id).ok_or_else(|| match self.cache.lock().failed_at {
            // The token may be valid, and clients give up after an authentication error.
            Some(_) => {
                Refusal::temporary("cannot fetch the keys of the token's issuer; see the server's log")
            }
            None => failed("the token is signed with a key that its issuer does not publish"),
        })
    }
}

pub(super) struct OpenId {
    issuers: BTreeMap<String, Arc<Issuer>>,
    claims: Arc<Claims>,
}

fn verify_with(key: &Key, claims: &Claims, token: &[u8]) -> Result<Principal, Refusal> {
    let mut validation = Validation::new_for_family(key.decoding.family());
    validation.algorithms.retain(|algorithm| key.algorithm.is_none_or(|only| only == *algorithm));
    let principal = claims.verify(token, &key.decoding, validation).map_err(failed)?;
    principal.expires_at.map(|_| principal).ok_or_else(|| failed("the token has no valid `exp` claim"))
}

impl OpenId {
    /// Checks `settings`. Contacts no issuer, so that the server can start while one is down.
    pub(super) fn new(settings: &OpenIdSettings) -> Result<Self, String> {
        if settings.issuers.is_empty() || settings.audiences.is_empty() {
            return Err(
                "OpenID Connect needs `openIDAllowedTokenIssuers` and `openIDAllowedAudiences`".into()
            );
        }
        let (discovery, shared) = (Arc::new(Discovery::new(settings)?), Arc::new(settings.clone()));
        let issuer = |url: &String| {
            let (settings, discovery) = (Arc::clone(&shared), Arc::clone(&discovery));
            let (cache, fetching) = Default::default();
            (url.clone(), Arc::new(Issuer { url: url.clone(), settings, discovery, cache, fetching }))
        };
        let claims = Claims {
            role: settings.role_claim.clone(),
            audience: Some(("aud".to_owned(), settings.audiences.clone())),
            leeway: settings.leeway,
        };
        Ok(Self { issuers: settings.issuers.iter().map(issuer).collect(), claims: Arc::new(claims) })
    }

    /// Verifies `token`, or returns `None` if it does not name a configured issuer.
    pub(super) fn verify(&self, token: &[u8]) -> Option<Attempt> {
        #[derive(Deserialize)]
        struct Unverified {
            iss: String,
        }
        let Unverified { iss } = jsonwebtoken::dangerous::insecure_decode_claims(token).ok()?;
        let issuer = self.issuers.get(&iss)?;
        let Ok(header) = jsonwebtoken::decode_header(token) else {
            return Some(Attempt::Done(Err(failed(MALFORMED))));
        };
        if let Some(key) = issuer.key(header.kid.as_deref()) {
            issuer.refresh_if_due();
            return Some(Attempt::Done(verify_with(&key, &self.claims, token)));
        }
        let (issuer, claims, token) = (Arc::clone(issuer), Arc::clone(&self.claims), token.to_vec());
        Some(Attempt::Pending(Box::pin(async move {
            verify_with(&*issuer.missing_key(header.kid.as_deref()).await?, &claims, &token)
        })))
    }
}
