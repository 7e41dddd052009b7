//! The server's URL and the credentials, from the options, the environment and `client.conf`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_service::config::read_properties;
use folio_service::policy::command::Opt;
use folio_service::policy::command::kinds::{self, FILE, FLAG, Kind, TEXT};
use folio_service::security::tls::ClientTls;
use folio_service::security::{Login, Plugin, Secret, SecuritySettings};
use folio_service::util::text::decode_text;

use super::call::Arguments;
use super::http::parse_url;

const FILE_VARIABLE: &str = "PULSAR_CLIENT_CONF";
const TOKEN_VARIABLE: &str = "FOLIO_TOKEN";
const DEFAULT_URL: &str = "http://127.0.0.1:8080";
/// The size of the largest handshake that the server accepts.
const MAX_TOKEN_BYTES: usize = 64 << 10;

const TIMEOUT: Kind = Kind::new("SECONDS", |text| match text.trim().parse::<u32>() {
    Ok(seconds @ 1..) => Ok(seconds.into()),
    _ => Err(format!("expected a whole number from 1 to {}", u32::MAX)),
});

pub(super) const OPTIONS: &[Opt] = &[
    Opt::new(
        "--admin-url",
        Kind { name: "URL", ..TEXT },
        "The server's admin port; by default http://127.0.0.1:8080",
    ),
    Opt::new("--token-file", FILE, "Authenticate with the token in this file"),
    Opt::new("--auth-plugin", TEXT, "The class of Pulsar's token, basic or TLS plugin"),
    Opt::new("--auth-params", TEXT, "The plugin's parameters, such as token:TOKEN or file:///PATH"),
    Opt::new(
        "--tls-trust-cert-path --trust-file",
        FILE,
        "Trust the certificates in this PEM file instead of the system's",
    ),
    Opt::new("--tls-allow-insecure", FLAG, "Accept any certificate"),
    Opt::new(
        "--tls-enable-hostname-verification",
        FLAG,
        "Has no effect: a certificate's host name is checked with it",
    ),
    Opt::new("--request-timeout", TIMEOUT, "How long to wait for each response").or("300"),
];

/// Returns the token in `bytes`, without surrounding white space or a byte order mark.
fn parse_token(source: &str, bytes: &[u8]) -> Result<String, String> {
    let text = decode_text(bytes).map_err(|error| format!("{source} {error}"))?;
    let token = text.trim();
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"'".contains(&byte);
    if token.is_empty() || bytes.len() > MAX_TOKEN_BYTES || !token.bytes().all(is_allowed) {
        return Err(format!(
            "{source} must contain one token of at most 64 KiB, in ASCII and without quotes"
        ));
    }
    Ok(token.to_owned())
}

/// Returns the token in the file of `--token-file`, or else in the variable `FOLIO_TOKEN`, if any.
///
/// # Errors
///
/// Fails if the file cannot be read, or the token is malformed.
pub fn read_token(file: Option<&Path>) -> Result<Option<String>, String> {
    let Some(path) = file else {
        let token = std::env::var_os(TOKEN_VARIABLE).filter(|token| !token.is_empty());
        return token.map(|token| parse_token(TOKEN_VARIABLE, token.as_encoded_bytes())).transpose();
    };
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_TOKEN_BYTES as u64 + 1).read_to_end(&mut bytes));
    // The argument is not shown, because it may be the token itself.
    read.map_err(|error| format!("--token-file must name a readable file: {error}"))?;
    parse_token("--token-file", &bytes).map(Some)
}

/// Splits `http://a:8080,b:8080/prefix` into the URL of each server, without a slash at the end.
fn parse_urls(text: &str) -> Result<Vec<String>, String> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
    let (hosts, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let parse = |host: &str| {
        let url =
            format!("{}://{}{}", scheme.to_ascii_lowercase(), host.trim(), prefix.trim_end_matches('/'));
        let rule =
            if url.contains(['?', '#']) { Some("must not have a query") } else { parse_url(&url).err() };
        rule.map_or(Ok(url), |rule| Err(format!("--admin-url, or `webServiceUrl` in client.conf, {rule}")))
    };
    hosts.split(',').map(parse).collect()
}

/// The options, and the file whose keys they override.
struct Sources<'a> {
    options: &'a Arguments,
    file: BTreeMap<String, String>,
    /// Whether the token in the environment is meant for this server.
    uses_token_variable: bool,
}

impl Sources<'_> {
    fn key(&self, key: &str) -> Option<&str> {
        self.file.get(key).map(|value| value.trim()).filter(|value| !value.is_empty())
    }

    fn get(&self, option: &str, key: &str) -> Option<&str> {
        self.options.text(option).or(self.key(key))
    }

    fn flag(&self, key: &str) -> Result<bool, String> {
        self.key(key)
            .map_or(Ok(false), kinds::flag)
            .map_err(|cause| format!("`{key}` in client.conf: {cause}"))
    }

    fn login(&self) -> Result<Login, String> {
        let token_file = self.options.text("token-file").map(Path::new);
        let has_plugin = self.options.text("auth-plugin").or(self.options.text("auth-params")).is_some();
        if has_plugin && token_file.is_some() {
            return Err("--token-file cannot be used with --auth-plugin or --auth-params".to_owned());
        }
        let may_have_token = token_file.is_some() || self.uses_token_variable;
        if !has_plugin
            && may_have_token
            && let Some(token) = read_token(token_file)?
        {
            return Login::parse(Plugin::Token, &Secret(format!("token:{token}")));
        }
        let name = self.get("auth-plugin", "authPlugin").filter(|name| !name.is_empty());
        if name.is_some_and(|name| name.ends_with(".AuthenticationDisabled")) {
            return Ok(Login::default());
        }
        let plugin = name.map_or(Some(Plugin::Token), Plugin::find).ok_or_else(|| {
            let known: Vec<_> = Plugin::NAMES[..3].iter().map(|(name, _)| *name).collect();
            format!("--auth-plugin, or `authPlugin` in client.conf, must be one of {}", known.join(", "))
        })?;
        match self.get("auth-params", "authParams").filter(|parameters| !parameters.is_empty()) {
            None if name.is_none() => Ok(Login::default()),
            parameters => Login::parse(plugin, &Secret(parameters.unwrap_or_default().to_owned()))
                .map_err(|cause| format!("--auth-params, or `authParams` in client.conf: {cause}")),
        }
    }
}

pub(super) struct Profile {
    /// The servers to try, in order.
    pub(super) urls: Vec<String>,
    pub(super) timeout: Duration,
    login: Login,
    /// Has the files of the trusted certificates and of the client's certificate.
    files: SecuritySettings,
    allows_insecure: bool,
}

impl Profile {
    pub(super) fn load(options: &Arguments) -> Result<Self, String> {
        let file = match std::env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty()) {
            Some(path) => {
                read_properties(Path::new(&path)).map_err(|cause| format!("{FILE_VARIABLE}: {cause}"))?
            }
            None => BTreeMap::new(),
        };
        Self::from_sources(&Sources { options, file, uses_token_variable: true })
    }

    /// Like [`load`](Self::load), but ignores the environment, which does not say which server it is meant for.
    pub(super) fn load_explicit(options: &Arguments, file: Option<&Path>) -> Result<Self, String> {
        let file = file.map(read_properties).transpose().map_err(|cause| format!("client.conf: {cause}"))?;
        Self::from_sources(&Sources { options, file: file.unwrap_or_default(), uses_token_variable: false })
    }

    fn from_sources(sources: &Sources<'_>) -> Result<Self, String> {
        let options = sources.options;
        if sources.flag("useKeyStoreTls")? {
            return Err("`useKeyStoreTls` in client.conf is not supported; use PEM files".to_owned());
        }
        let files = SecuritySettings {
            peer_trust: sources.get("tls-trust-cert-path", "tlsTrustCertsFilePath").map(PathBuf::from),
            peer_certificate: sources.key("tlsCertificateFilePath").map(PathBuf::from),
            peer_key: sources.key("tlsKeyFilePath").map(PathBuf::from),
            ..SecuritySettings::default()
        };
        let url = sources.get("admin-url", "webServiceUrl").or(sources.key("serviceUrl"));
        let allows_insecure = options.get("tls-allow-insecure").as_bool();
        Ok(Self {
            urls: parse_urls(url.unwrap_or(DEFAULT_URL))?,
            timeout: Duration::from_secs(options.get("request-timeout").as_u64().unwrap_or_default()),
            login: sources.login()?,
            files,
            allows_insecure: allows_insecure
                .map_or_else(|| sources.flag("tlsAllowInsecureConnection"), Ok)?,
        })
    }

    /// Returns the value of the `Authorization` header.
    pub(super) fn authorization(&self) -> Option<String> {
        match self.login.proof.as_ref()? {
            ("token", token) => Some(format!("Bearer {}", String::from_utf8_lossy(token))),
            ("basic", pair) => Some(format!("Basic {}", STANDARD.encode(pair))),
            _ => None,
        }
    }

    /// Returns the method and the data with which to authenticate in the binary protocol.
    pub(super) fn proof(&self) -> Option<(&'static str, Vec<u8>)> {
        self.login.proof.clone()
    }

    /// Returns the name of the authentication method, if there are credentials.
    pub(super) fn auth_method(&self) -> Option<&'static str> {
        self.login.proof.as_ref().map(|(method, _)| *method)
    }

    pub(super) fn tls(&self) -> Result<ClientTls, String> {
        let tls = self.login.tls(&self.files, None)?;
        Ok(if self.allows_insecure { tls.unverified() } else { tls })
    }
}
