//! The connection settings of etcd and the bucket, as the user has given them.

use std::fmt;
use std::path::{Path, PathBuf};

use folio_trust::{Trusted, decode_pem};

use crate::error::Error;

#[derive(Clone, Debug)]
pub(crate) struct EtcdOptions {
    pub(crate) endpoints: Vec<Url>,
    pub(crate) prefix: String,
    /// The user's name and password.
    pub(crate) credentials: Option<(String, Secret)>,
    /// The file whose first line replaces that password at each login.
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) trusted_certificates: Option<PathBuf>,
    /// The files of the certificate chain and the private key.
    pub(crate) client_certificate: Option<(PathBuf, PathBuf)>,
}

impl EtcdOptions {
    pub(crate) fn new(endpoints: Vec<String>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Url).collect(),
            prefix: "/folio/".to_owned(),
            credentials: None,
            password_file: None,
            trusted_certificates: None,
            client_certificate: None,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct S3Options {
    /// The bucket and prefix, as `s3://bucket/prefix`.
    pub(crate) storage: Url,
    pub(crate) endpoint: Option<Url>,
    pub(crate) region: Option<String>,
    /// The access key's ID and secret.
    pub(crate) credentials: Option<(String, Secret)>,
    pub(crate) trusted_certificates: Option<PathBuf>,
    pub(crate) system_certificates: bool,
    pub(crate) instance_credentials: bool,
}

impl S3Options {
    pub(crate) fn new(storage: &str) -> Self {
        Self {
            storage: Url(storage.to_owned()),
            endpoint: None,
            region: None,
            credentials: None,
            trusted_certificates: None,
            system_certificates: true,
            instance_credentials: false,
        }
    }
}

/// A string that `Debug` does not print.
#[derive(Clone)]
pub(crate) struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// A URL that has not been validated. `Debug` masks any user name, password and query in it.
#[derive(Clone)]
pub(crate) struct Url(pub(crate) String);

impl Url {
    /// Parses an `http://` or `https://` URL. `what` names the setting in an error.
    pub(crate) fn parse_http(&self, what: &str) -> Result<url::Url, Error> {
        let invalid = |problem: &str| Error::Config(format!("the {what} {self:?} {problem}"));
        let scheme = self.0.trim().split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        if !matches!(scheme.as_deref(), Some("http" | "https")) {
            return Err(invalid("must start with http:// or https://"));
        }
        if self.0.contains(['@', '?', '#']) {
            return Err(invalid("must not have a user name, password, query or fragment"));
        }
        let url = url::Url::parse(&self.0).map_err(|error| invalid(&format!("is invalid: {error}")))?;
        // The HTTP clients accept fewer characters than the URL standard does.
        http::Uri::try_from(url.as_str()).map_err(|error| invalid(&format!("is invalid: {error}")))?;
        Ok(url)
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, rest) = self.0.split_at(self.0.find("://").map_or(0, |index| index + 3));
        // A password may contain any character, so everything before the last `@` is masked.
        let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("***@", rest));
        let (rest, query) = rest.split_once('?').map_or((rest, ""), |(rest, _)| (rest, "?***"));
        format!("{scheme}{user}{rest}{query}").fmt(f)
    }
}

/// Returns the first line of a password file, or `None` if that is empty or the file cannot be read.
///
/// Fails if the file is neither UTF-8 nor has a byte order mark, because the password would be wrong.
pub(crate) fn read_password(path: &Path) -> Result<Option<String>, String> {
    let Ok(bytes) = std::fs::read(path) else { return Ok(None) };
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    let Some(password) = text.lines().next().filter(|line| !line.is_empty()) else { return Ok(None) };

    // UTF-16 without a mark can be valid UTF-8, in which the high byte of each letter is a control character.
    if password.contains(|char: char| char.is_control() || char == char::REPLACEMENT_CHARACTER) {
        return Err(format!(
            "the password in {} must be encoded as UTF-8, or as UTF-16 with a byte order mark, and have no control \
             characters",
            path.display()
        ));
    }
    Ok(Some(password.to_owned()))
}

fn unusable(path: &Path, problem: &str) -> Error {
    Error::Config(format!("cannot use {}: {problem}", path.display()))
}

fn read_file(path: &Path) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| Error::Config(format!("cannot read {}: {error}", path.display())))
}

/// Reads a PEM file that must have a section whose label ends with `label`, such as `CERTIFICATE`.
pub(crate) fn read_pem(path: &Path, label: &str) -> Result<String, Error> {
    let pem = decode_pem(&read_file(path)?).map_err(|problem| unusable(path, &problem))?;
    if !pem.contains(&format!("{label}-----")) {
        return Err(Error::Config(format!(
            "{} has no {} in PEM format",
            path.display(),
            label.to_lowercase()
        )));
    }
    Ok(pem)
}

/// The contents of a PEM file of trusted certificates. Reading logs nothing, so the file can be polled for changes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct TrustFile {
    path: PathBuf,
    contents: Vec<u8>,
}

impl TrustFile {
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        Ok(Self { path: path.to_owned(), contents: read_file(path)? })
    }

    pub(crate) fn parse(&self) -> Result<Trusted, Error> {
        Trusted::parse(&self.contents, &self.path).map_err(|problem| unusable(&self.path, &problem))
    }
}

/// Omits the contents, which may include a key.
impl fmt::Debug for TrustFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}
