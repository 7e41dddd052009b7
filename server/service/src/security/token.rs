//! Verifies JSON Web Tokens, and loads keys and tokens in the forms that Pulsar's settings have.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use serde_json::{Map, Value};

use super::{Principal, Secret, SecuritySettings, validate_role};
use crate::util::text::{decode_lossy, decode_text};

/// The shortest key that RFC 7518 allows for HS256.
const MIN_SECRET_BYTES: usize = 32;

pub(super) const MALFORMED: &str = "the token is malformed";

/// The checks of a token's claims.
pub(super) struct Claims {
    /// The name of the claim that holds the role.
    pub(super) role: String,
    /// The name of a claim, and the audiences of which it must contain one.
    pub(super) audience: Option<(String, BTreeSet<String>)>,
    pub(super) leeway: Duration,
}

/// Verifies the tokens that are signed with the key in the settings.
pub(super) struct Verifier {
    key: DecodingKey,
    validation: Validation,
    claims: Claims,
}

impl Verifier {
    pub(super) fn new(settings: &SecuritySettings) -> Result<Self, String> {
        let (key, validation) = match (&settings.token_secret_key, &settings.token_public_key) {
            (Some(key), None) => secret_key(key).map_err(|cause| format!("`tokenSecretKey` {cause}"))?,
            (None, Some(key)) => public_key(key, &settings.token_public_algorithm)?,
            _ => return Err("authentication needs either `tokenSecretKey` or `tokenPublicKey`".to_owned()),
        };
        let audience = match (settings.audience_claim.clone(), settings.audience.clone()) {
            (Some(_), None) => return Err("`tokenAudienceClaim` needs `tokenAudience`".to_owned()),
            (claim, audience) => {
                audience.map(|name| (claim.unwrap_or_else(|| "aud".to_owned()), BTreeSet::from([name])))
            }
        };
        let claims = Claims { role: settings.role_claim.clone(), audience, leeway: settings.clock_skew };
        Ok(Self { key, validation, claims })
    }

    pub(super) fn verify(&self, token: &[u8]) -> Result<Principal, &'static str> {
        self.claims.verify(token, &self.key, self.validation.clone())
    }
}

impl Claims {
    /// Returns the identity in `token`, or the reason why it is invalid. `validation` has the algorithms.
    pub(super) fn verify(
        &self,
        token: &[u8],
        key: &DecodingKey,
        mut validation: Validation,
    ) -> Result<Principal, &'static str> {
        // Pulsar's tokens need not expire, and their audience can be in any claim.
        validation.required_spec_claims.clear();
        (validation.validate_aud, validation.validate_nbf) = (false, true);
        validation.leeway = self.leeway.as_secs();
        let decoded = jsonwebtoken::decode(token, key, &validation);
        let claims: Map<String, Value> = decoded.map_err(|error| describe(error.kind()))?.claims;
        let strings = |claim: &str| match claims.get(claim) {
            Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
            value => Vec::from_iter(value.and_then(Value::as_str)),
        };
        if let Some((claim, allowed)) = &self.audience
            && !strings(claim).into_iter().any(|name| allowed.contains(name))
        {
            return Err("the token is for another audience");
        }
        let role = strings(&self.role).first().copied().filter(|role| validate_role(role).is_ok());
        let role = role.ok_or("the token names no valid role")?;
        // The library accepts a token throughout the second in which it expires.
        let expires_at = claims.get("exp").and_then(Value::as_f64).and_then(|seconds| {
            let end = Duration::try_from_secs_f64(seconds.round() + 1.0).ok()?;
            UNIX_EPOCH.checked_add(end)?.checked_add(self.leeway)
        });
        Ok(Principal { expires_at, ..Principal::named(role) })
    }
}

/// Describes a failure without the library's text, which can quote the token.
fn describe(error: &ErrorKind) -> &'static str {
    match error {
        ErrorKind::ExpiredSignature => "the token has expired",
        ErrorKind::ImmatureSignature => "the token is not valid yet",
        ErrorKind::InvalidSignature => "the token is not signed with this server's key",
        ErrorKind::InvalidAlgorithm => "the token is signed with an algorithm that this server does not use",
        _ => MALFORMED,
    }
}

fn secret_key(setting: &Secret) -> Result<(DecodingKey, Validation), String> {
    let bytes = read_key(setting)?;
    if bytes.len() < MIN_SECRET_BYTES {
        return Err(format!("has {} bytes, but must have at least {MIN_SECRET_BYTES}", bytes.len()));
    }
    let key = DecodingKey::from_secret(&bytes).map_err(|_| "is not a valid key")?;
    Ok((key, Validation::new_for_family(AlgorithmFamily::Hmac)))
}

fn public_key(setting: &Secret, algorithm: &str) -> Result<(DecodingKey, Validation), String> {
    let bytes = read_key(setting).map_err(|cause| format!("`tokenPublicKey` {cause}"))?;
    let mut pem = decode_lossy(&bytes);
    // Pulsar's tools write DER.
    if !pem.trim_start().starts_with("-----") {
        pem = format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----", STANDARD.encode(bytes));
    }
    let (key, validation) = match algorithm.parse() {
        Ok(Algorithm::RS256 | Algorithm::RS384 | Algorithm::RS512) => {
            // Pulsar's tools choose the hash by the size of the key.
            (DecodingKey::from_rsa_pem(pem.as_bytes()), Validation::new_for_family(AlgorithmFamily::Rsa))
        }
        Ok(curve @ (Algorithm::ES256 | Algorithm::ES384)) => {
            (DecodingKey::from_ec_pem(pem.as_bytes()), Validation::new(curve))
        }
        _ => {
            return Err(format!(
                "`tokenPublicAlg` must be RS256, RS384, RS512, ES256 or ES384: {algorithm:?}"
            ));
        }
    };
    let key = key.ok().filter(|_| !pem.contains("PRIVATE KEY"));
    let invalid =
        || format!("`tokenPublicKey` is not a public key for {algorithm}, in DER or in PEM saved as UTF-8");
    Ok((key.ok_or_else(invalid)?, validation))
}

/// Reads `file:PATH`, `file://PATH` or a plain path.
fn read_file(location: &str) -> Result<Vec<u8>, String> {
    let path = location.strip_prefix("file://").or(location.strip_prefix("file:")).unwrap_or(location);
    std::fs::read(path).map_err(|error| format!("cannot be read from {path}: {error}"))
}

/// Returns `true` if `text` is more likely a mistyped path than a key in base64.
///
/// A path can be valid base64, and would be a guessable key. Two in five characters of a random key are capitals.
fn is_like_a_path(text: &str) -> bool {
    let capitals = text.bytes().filter(u8::is_ascii_uppercase).count();
    text.contains('/') && !text.ends_with('=') && capitals * 5 < text.len()
}

/// Reads a key that is given as a `data:` URL, a `file:` URL, a path or base64.
pub(super) fn read_key(Secret(text): &Secret) -> Result<Vec<u8>, String> {
    if text.starts_with("file:") || Path::new(text).exists() {
        return read_file(text);
    }

    let encoded = match text.strip_prefix("data:") {
        Some(url) => url.split_once("base64,").map(|(_, data)| data),
        None if is_like_a_path(text) => None,
        None => Some(text.as_str()),
    };
    let decoded = encoded.and_then(|encoded| STANDARD.decode(encoded).ok());
    decoded.ok_or_else(|| "must be an existing file, `file:///PATH` or `data:;base64,KEY`".to_owned())
}

/// Returns the token in the parameters of Pulsar's `AuthenticationToken`.
///
/// They are `token:TOKEN`, `file:///PATH`, `{"token": "TOKEN"}` or the token itself. A file is read on each
/// call, so that it can be replaced.
pub(super) fn read_token(Secret(text): &Secret) -> Result<Secret, String> {
    let token = if text.starts_with("file:") {
        let bytes = read_file(text).map_err(|cause| format!("the token {cause}"))?;
        decode_text(&bytes).map_err(|error| format!("the token's file {error}"))?.into_owned()
    } else if let Ok(Value::Object(fields)) = serde_json::from_str(text) {
        fields.get("token").and_then(Value::as_str).unwrap_or_default().to_owned()
    } else {
        text.strip_prefix("token:").unwrap_or(text).to_owned()
    };
    let token = token.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("the token is empty, or contains spaces or characters other than ASCII".to_owned());
    }
    Ok(Secret(token.to_owned()))
}
