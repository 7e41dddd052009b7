//! The options for connecting to a server that needs a token or TLS.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use folio_client::{Client, Error, ErrorCode};

use crate::output::Failure;

const TOKEN_VARIABLE: &str = "FOLIO_TOKEN";
/// The size of the largest handshake that the server accepts.
const MAX_TOKEN_BYTES: usize = 64 << 10;

#[derive(Debug, clap::Args)]
#[expect(clippy::doc_markdown, reason = "the comments are help texts")]
pub(crate) struct Credentials {
    /// Authenticate with the token in this file. Defaults to the token in the variable FOLIO_TOKEN, if any.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// For a pulsar+ssl:// URL, trust the certificates in this PEM file instead of the system's.
    #[arg(long, value_name = "FILE")]
    trust_file: Option<PathBuf>,
}

/// Returns the token in `bytes`, without surrounding white space or a byte order mark.
fn parse_token(source: &str, bytes: &[u8]) -> Result<String, Failure> {
    let token = str::from_utf8(bytes).unwrap_or_default().trim_start_matches('\u{feff}').trim();
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"'".contains(&byte);
    if token.is_empty() || bytes.len() > MAX_TOKEN_BYTES || !token.bytes().all(is_allowed) {
        let expected = "one token of at most 64 KiB, in ASCII and without quotes";
        return Err(Failure::begin(format_args!("{source} must contain {expected}")));
    }
    Ok(token.to_owned())
}

fn read_token(path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_TOKEN_BYTES as u64 + 1).read_to_end(&mut bytes));
    // The argument is not shown, because it may be the token itself.
    read.map_err(|error| Failure::begin(format_args!("--token-file must name a readable file: {error}")))?;
    parse_token("--token-file", &bytes)
}

impl Credentials {
    pub(crate) fn is_given(&self) -> bool {
        self.token_file.is_some() || self.trust_file.is_some()
    }

    /// Returns a client for `url` that uses these credentials.
    pub(crate) fn client(&self, url: &str) -> Result<Client, Failure> {
        let mut client = Client::new(url).map_err(Failure::begin)?;
        if let Some(path) = &self.trust_file {
            if !url.starts_with("pulsar+ssl://") {
                return Err(Failure::begin("--trust-file needs a --url that starts with pulsar+ssl://"));
            }
            client = client.trust_file(path).map_err(Failure::begin)?;
        }
        Ok(match (&self.token_file, std::env::var_os(TOKEN_VARIABLE).filter(|token| !token.is_empty())) {
            (Some(path), _) => client.token(read_token(path)?),
            (None, Some(token)) => client.token(parse_token(TOKEN_VARIABLE, token.as_encoded_bytes())?),
            (None, None) => client,
        })
    }
}

/// Describes the failure of a first request, with the option that may resolve it.
pub(crate) fn explain(error: &Error) -> Failure {
    let remedy = match error {
        Error::Server { code: ErrorCode::Authentication, .. } => {
            "; pass a valid token with --token-file or FOLIO_TOKEN"
        }
        Error::Connect { .. } if !error.is_retryable() => "; check --url and --trust-file",
        _ => "",
    };
    Failure::begin(format_args!("{error}{remedy}"))
}
