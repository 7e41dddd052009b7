//! `folio token`: creates secret keys and JSON Web Tokens.

use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use crate::output::{Failure, print};
use crate::shell::unix_time;

/// The length of a new secret key, and the shortest that the server accepts.
const SECRET_BYTES: usize = 32;
const MAX_KEY_BYTES: usize = 64 << 10;
const MAX_ROLE_BYTES: usize = 256;
const MAX_LIFETIME: Duration = Duration::from_hours(100 * 366 * 24);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Token {
    /// Write a random key for signing tokens to a new file that only you can read.
    CreateSecretKey {
        /// The file to create. It must not exist.
        file: PathBuf,
    },
    /// Print a token for a role.
    Create {
        #[command(flatten)]
        key: KeyFile,
        /// The role that the token proves.
        #[arg(long, value_name = "ROLE", value_parser = parse_role)]
        subject: String,
        /// How long the token is valid, such as 90s, 15m, 12h, 30d or 1y. By default it never expires.
        #[arg(long, value_name = "TIME", value_parser = parse_lifetime)]
        expires_in: Option<Duration>,
        /// The token's audience, for a server that sets `tokenAudience`.
        #[arg(long, value_name = "NAME")]
        audience: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct KeyFile {
    /// Sign with the key that the server has as `tokenSecretKey`.
    #[arg(long, value_name = "FILE")]
    secret_key: Option<PathBuf>,
    /// Sign with the RSA, P-256 or P-384 private key, in PEM or DER, of the server's `tokenPublicKey`.
    #[arg(long, value_name = "FILE")]
    private_key: Option<PathBuf>,
}

fn parse_role(text: &str) -> Result<String, String> {
    if (1..=MAX_ROLE_BYTES).contains(&text.len()) && !text.chars().any(char::is_control) {
        return Ok(text.to_owned());
    }
    Err(format!("must be 1 to {MAX_ROLE_BYTES} bytes long, without control characters"))
}

fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |time: &Duration| (Duration::from_secs(1)..=MAX_LIFETIME).contains(time);
    let time = humantime::parse_duration(text).ok().filter(is_valid);
    time.ok_or("must be from 1 second to 100 years, with a unit, such as 90s, 15m, 12h, 30d or 1y")
}

fn create_secret_key(path: &Path) -> Result<(), Failure> {
    let mut key = [0; SECRET_BYTES];
    aws_lc_rs::rand::fill(&mut key).map_err(|_| Failure::begin("cannot generate random bytes"))?;
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let name = path.display();
    let mut file = options.write(true).create_new(true).open(path).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            Failure::begin(format_args!("{name} already exists; choose another file"))
        }
        _ => Failure::begin(format_args!("cannot create {name}: {error}")),
    })?;
    file.write_all(&key).and_then(|()| folio_ledger::unstable::sync_all(&file)).map_err(|error| {
        let _removed = fs::remove_file(path);
        Failure::begin(format_args!("cannot write {name}: {error}"))
    })
}

/// Reads a key from a path, or from a `file:` URL as Pulsar's tools take it.
fn read_key(path: &Path) -> Result<Vec<u8>, String> {
    let text = path.to_str().unwrap_or_default();
    let path = text.strip_prefix("file://").or(text.strip_prefix("file:")).map_or(path, Path::new);
    let mut key = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_KEY_BYTES as u64 + 1).read_to_end(&mut key));
    // The argument is not shown, because it may be the key itself.
    match read.map_err(|error| format!("must name a readable file: {error}"))? {
        ..=MAX_KEY_BYTES => Ok(key),
        _ => Err(format!("must name a file of at most {MAX_KEY_BYTES} bytes")),
    }
}

fn secret_key(path: &Path) -> Result<(Algorithm, EncodingKey), String> {
    let key = read_key(path)?;
    if key.len() < SECRET_BYTES {
        return Err(format!("has {} bytes, but must have at least {SECRET_BYTES}", key.len()));
    }
    if decode_private_key(&key).is_some() {
        return Err("names a private key; use --private-key".to_owned());
    }
    Ok((Algorithm::HS256, EncodingKey::from_secret(&key).map_err(|_| "is not a valid key")?))
}

fn decode_private_key(bytes: &[u8]) -> Option<(Algorithm, EncodingKey)> {
    let text = folio::cli::decode_lossy(bytes);
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes())
        .ok()
        .or_else(|| PrivateKeyDer::try_from(bytes).ok())?;
    let der = key.secret_der();
    for (algorithm, curve) in [
        (Algorithm::ES256, &ECDSA_P256_SHA256_FIXED_SIGNING),
        (Algorithm::ES384, &ECDSA_P384_SHA384_FIXED_SIGNING),
    ] {
        if let Ok(pair) = EcdsaKeyPair::from_private_key_der(curve, der) {
            return Some((algorithm, EncodingKey::from_ec_der(pair.to_pkcs8v1().ok()?.as_ref())));
        }
    }
    // jsonwebtoken accepts PKCS #8 only as PEM.
    let label = if matches!(key, PrivateKeyDer::Pkcs1(_)) { "RSA PRIVATE KEY" } else { "PRIVATE KEY" };
    let pem = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----", STANDARD.encode(der));
    Some((Algorithm::RS256, EncodingKey::from_rsa_pem(pem.as_bytes()).ok()?))
}

fn private_key(path: &Path) -> Result<(Algorithm, EncodingKey), String> {
    let expected =
        "must name an unencrypted RSA, P-256 or P-384 private key, in DER or in PEM saved as UTF-8";
    decode_private_key(&read_key(path)?).ok_or_else(|| expected.to_owned())
}

impl KeyFile {
    fn load(&self) -> Result<(Algorithm, EncodingKey), String> {
        match (&self.secret_key, &self.private_key) {
            (Some(path), _) => secret_key(path).map_err(|cause| format!("--secret-key {cause}")),
            (_, Some(path)) => private_key(path).map_err(|cause| format!("--private-key {cause}")),
            (None, None) => Err("pass --secret-key or --private-key".to_owned()),
        }
    }
}

impl Token {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            Self::CreateSecretKey { file } => create_secret_key(&file),
            Self::Create { key, subject, expires_in, audience } => {
                let (algorithm, key) = key.load().map_err(Failure::Begin)?;
                let mut claims = serde_json::json!({ "sub": subject });
                if let Some(lifetime) = expires_in {
                    claims["exp"] = (unix_time() + lifetime).as_secs().into();
                }
                if let Some(audience) = audience {
                    claims["aud"] = audience.into();
                }
                let token = jsonwebtoken::encode(&Header::new(algorithm), &claims, &key);
                print(&token.map_err(|error| {
                    Failure::begin(format_args!(
                        "cannot sign with this key ({error}); an RSA key needs 2048 to 8192 bits"
                    ))
                })?)
            }
        }
    }
}
