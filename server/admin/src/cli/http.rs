//! Sends requests to the admin port, and follows redirects to other brokers.

use std::cell::RefCell;
use std::error::Error;
use std::io;

use bytes::Bytes;
use folio_service::security::http::{Cause, ConnectError, Connection, is_https, read_body};
use hyper::{HeaderMap, Request, StatusCode, Uri, header};
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use super::call::Failure;
use super::profile::Profile;

const MAX_REDIRECTS: usize = 20;
const MAX_IDLE_CONNECTIONS: usize = 128;
const MAX_RESPONSE_BYTES: usize = 1 << 30;
/// The most characters to show of an error that is not JSON, such as a proxy's page.
const MAX_REASON_CHARS: usize = 500;

pub(super) struct Response {
    status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Response {
    /// Parses the body. An empty one is `null`.
    pub(super) fn json(&self) -> Result<Value, Failure> {
        if self.body.is_empty() {
            return Ok(Value::Null);
        }
        Ok(serde_json::from_slice(&self.body)
            .map_err(|error| format!("the response is not JSON: {error}"))?)
    }

    fn reason(&self) -> String {
        match self.json().ok().as_ref().and_then(|body| body["reason"].as_str()) {
            Some(reason) => reason.to_owned(),
            None if self.body.is_empty() => self.status.to_string(),
            None => String::from_utf8_lossy(&self.body).chars().take(MAX_REASON_CHARS).collect(),
        }
    }
}

/// Parses an absolute HTTP URL. The error does not quote it, because it may contain a password.
pub(super) fn parse_url(text: &str) -> Result<Uri, &'static str> {
    let url = text.parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
    // `Uri` takes an invalid port for none, and accepts a user name.
    let is_plain = |url: &Uri| {
        let (authority, host) =
            (url.authority().map_or("", |all| all.as_str()), url.host().unwrap_or_default());
        !host.is_empty() && (authority == host || url.port().is_some() && !authority.contains('@'))
    };
    url.filter(is_plain).ok_or("must be http://HOST:PORT or https://HOST:PORT")
}

/// Returns the URL to which a response to `from` redirects.
fn redirect(from: &Uri, response: &Response) -> Result<Uri, String> {
    let location = response.headers.get(header::LOCATION).and_then(|value| value.to_str().ok());
    let location = match (location.unwrap_or_default(), from.scheme(), from.authority()) {
        (path, Some(scheme), Some(authority)) if path.starts_with('/') => {
            format!("{scheme}://{authority}{path}")
        }
        (url, ..) => url.to_owned(),
    };
    let to = parse_url(&location).map_err(|rule| format!("the location of a redirect {rule}"))?;
    if is_https(from) && !is_https(&to) {
        return Err(format!("refused a redirect from HTTPS to {to}"));
    }
    Ok(to)
}

pub(super) struct Client {
    profile: Profile,
    runtime: Runtime,
    /// The connections that have no request in flight, oldest first, or `None` if none is reused.
    idle: Option<RefCell<Vec<Connection>>>,
}

impl Client {
    pub(super) fn new(profile: Profile) -> Result<Self, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        Ok(Self { profile, runtime: runtime.map_err(|error| format!("cannot start: {error}"))?, idle: None })
    }

    /// Reuses connections. A server can close an idle one at any time, so the caller must repeat failed requests.
    pub(super) fn reusing_connections(self) -> Self {
        Self { idle: Some(RefCell::default()), ..self }
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.profile.urls.iter().any(|url| url.starts_with("https:"))
    }

    pub(super) fn profile(&self) -> &Profile {
        &self.profile
    }

    /// Returns the host of the first server, as it is written in a URL.
    pub(super) fn host(&self) -> String {
        let url = self.profile.urls.first().and_then(|url| parse_url(url).ok());
        url.as_ref().and_then(Uri::host).unwrap_or_default().to_owned()
    }

    /// Sends GET without credentials to `url`, which need not be on one of the servers. Returns any response.
    pub(super) async fn probe(&self, url: &Uri) -> io::Result<Response> {
        let tls = is_https(url).then(|| self.profile.tls()).transpose().map_err(io::Error::other)?;
        let opened = Connection::open(url, tls.as_ref(), None).await;
        let mut connection =
            opened.map_err(|(ConnectError::Socket(cause) | ConnectError::Tls(cause))| cause)?;

        let response = connection.send(Request::builder(), Bytes::new()).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        let body = read_body(body, MAX_RESPONSE_BYTES).await.map_err(io::Error::other)?;
        Ok(Response { status: head.status, headers: head.headers, body })
    }

    /// Returns the response if it is a success.
    pub(super) fn send(
        &self,
        method: &str,
        path: &str,
        media: &str,
        body: String,
    ) -> Result<Response, Failure> {
        self.block_on(self.request(method, path, media, body))
    }

    /// Like [`send`](Self::send), for callers that have several requests in flight.
    pub(super) async fn request(
        &self,
        method: &str,
        path: &str,
        media: &str,
        body: String,
    ) -> Result<Response, Failure> {
        let body = Bytes::from(body);
        let limit = self.profile.timeout;

        let follow = async {
            let mut connection = self.connect_to_any(path).await?;
            let mut url = connection.url().clone();
            for redirects in 1..=MAX_REDIRECTS {
                let exchange = self.exchange(&mut connection, method, media, body.clone());
                let response = exchange.await.map_err(|cause| describe("no response from", &url, &*cause))?;
                self.release(connection);
                if !matches!(response.status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT)
                {
                    return Ok(response);
                }

                url = redirect(&url, &response)?;
                if redirects == MAX_REDIRECTS {
                    break;
                }
                connection = self.connect(&url).await?;
            }
            Err(format!("the request was redirected {MAX_REDIRECTS} times, last to {url}"))
        };

        let response = timeout(limit, follow).await;
        let response = response
            .map_err(|_| format!("no response within {} s; see --request-timeout", limit.as_secs()))??;
        if response.status.is_success() {
            Ok(response)
        } else {
            Err(Failure::Refused(response.status, response.reason()))
        }
    }

    /// Connects to the first server that accepts, for a request to `path`.
    async fn connect_to_any(&self, path: &str) -> Result<Connection, String> {
        let mut causes = Vec::new();
        for base in &self.profile.urls {
            let url = format!("{base}{path}")
                .parse::<Uri>()
                .map_err(|error| format!("invalid request: {error}"))?;
            match self.connect(&url).await {
                Ok(connection) => return Ok(connection),
                Err(cause) => causes.push(cause),
            }
        }
        Err(causes.join("; "))
    }

    fn take_idle(&self, url: &Uri) -> Option<Connection> {
        let mut idle = self.idle.as_ref()?.borrow_mut();
        idle.retain(|connection| !connection.is_closed());
        let index = idle.iter_mut().rposition(|connection| connection.try_set_url(url))?;
        Some(idle.remove(index))
    }

    fn release(&self, connection: Connection) {
        let Some(mut idle) = self.idle.as_ref().map(RefCell::borrow_mut) else { return };
        if idle.len() == MAX_IDLE_CONNECTIONS {
            idle.remove(0);
        }
        idle.push(connection);
    }

    async fn connect(&self, url: &Uri) -> Result<Connection, String> {
        if let Some(connection) = self.take_idle(url) {
            return Ok(connection);
        }

        let tls = if is_https(url) { Some(self.profile.tls()?) } else { None };
        Connection::open(url, tls.as_ref(), None).await.map_err(|error| match error {
            ConnectError::Socket(cause) => describe("cannot connect to", url, &cause),
            ConnectError::Tls(cause) => describe("TLS failed with", url, &cause),
        })
    }

    async fn exchange(
        &self,
        connection: &mut Connection,
        method: &str,
        media: &str,
        body: Bytes,
    ) -> Result<Response, Cause> {
        let mut request = Request::builder()
            .method(method)
            .header(header::USER_AGENT, concat!("folio/", env!("CARGO_PKG_VERSION")));
        if matches!(method, "PUT" | "POST") {
            request = request.header(header::CONTENT_TYPE, media).header(header::CONTENT_LENGTH, body.len());
        }
        if let Some(value) = self.profile.authorization() {
            request = request.header(header::AUTHORIZATION, value);
        }
        // Pulsar requires this header if it has `strictAuthMethod`.
        if let Some(method) = self.profile.auth_method() {
            request = request.header("x-pulsar-auth-method-name", method);
        }

        let (head, body) = connection.send(request, body).await?.into_parts();
        let body = read_body(body, MAX_RESPONSE_BYTES).await?;
        Ok(Response { status: head.status, headers: head.headers, body })
    }
}

fn describe(what: &str, url: &Uri, cause: &dyn Error) -> String {
    let server = url.authority().map_or("", |authority| authority.as_str());
    match cause.source() {
        Some(source) => format!("{what} {server}: {cause}: {source}"),
        None => format!("{what} {server}: {cause}"),
    }
}
