//! The HTTP/1.1 client of `folio admin`, of calls between brokers, and of OIDC discovery.
//!
//! Requests carry credentials or fetch signing keys, so a connection reaches only the server that its caller names.
//! It uses no proxy, follows no redirect, repeats no request, and sends each path unchanged.
//!
//! It uses hyper directly, because the callers limit and report connecting, the TLS handshake and the response
//! separately. reqwest has one timeout and one kind of error for the first two, and includes both in the third.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::{Authority, PathAndQuery};
use http::{Response, Uri, header, request};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::tls::ClientTls;
use crate::transport::Stream;

/// The reason why a request has failed.
pub type Cause = Box<dyn Error + Send + Sync>;

/// The step at which opening a connection has failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Socket(io::Error),
    #[error(transparent)]
    Tls(io::Error),
}

/// A connection for requests to one URL. Dropping it closes the socket.
pub struct Connection {
    url: Uri,
    sender: SendRequest<Full<Bytes>>,
    is_used: bool,
    /// The task that drives the socket. A `JoinSet` aborts it when dropped.
    _driver: JoinSet<()>,
}

impl Connection {
    /// Connects to the server of `url`. `tls` must be set if, and only if, the scheme is `https`.
    ///
    /// `connect_timeout` does not include the TLS handshake, which has a limit of its own.
    pub fn open<'a>(
        url: &'a Uri,
        tls: Option<&'a ClientTls>,
        connect_timeout: Option<Duration>,
    ) -> BoxFuture<'a, Result<Self, ConnectError>> {
        debug_assert_eq!(tls.is_some(), is_https(url));

        Box::pin(async move {
            let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
            let port = url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 });
            let socket = open_socket(host, port, connect_timeout).await.map_err(ConnectError::Socket)?;
            let stream: Stream = match tls {
                Some(tls) => tls.connect(host, socket).await.map_err(ConnectError::Tls)?,
                None => Box::new(socket),
            };

            let (sender, connection) = http1::handshake(TokioIo::new(stream))
                .await
                .map_err(|error| ConnectError::Socket(io::Error::other(error)))?;
            let mut driver = JoinSet::new();
            // An error of the connection also fails its requests.
            driver.spawn(async { drop(connection.await) });
            Ok(Self { url: url.clone(), sender, is_used: false, _driver: driver })
        })
    }

    pub fn url(&self) -> &Uri {
        &self.url
    }

    /// Directs later requests to `url`. Returns `false`, and changes nothing, if it names another server.
    pub fn try_set_url(&mut self, url: &Uri) -> bool {
        let is_same_server = url.scheme() == self.url.scheme() && url.authority() == self.url.authority();
        if is_same_server {
            self.url = url.clone();
        }
        is_same_server
    }

    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends `request` to the connection's URL, and returns the response once its head has arrived.
    ///
    /// Pass the body to [`read_body`] before sending another request or dropping the connection.
    pub fn send(
        &mut self,
        request: request::Builder,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Response<Incoming>, Cause>> {
        Box::pin(async move {
            let request = request
                .uri(self.url.path_and_query().map_or("/", PathAndQuery::as_str))
                .header(header::HOST, self.url.authority().map_or("", Authority::as_str))
                .body(Full::new(body))?;

            // hyper accepts the first request at once. Waiting would hide the error of a connection that fails
            // early, as when the server rejects the client's certificate.
            if self.is_used {
                self.sender.ready().await?;
            }
            self.is_used = true;
            Ok(self.sender.send_request(request).await?)
        })
    }
}

pub fn is_https(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

/// Reads the body of a response. Fails if it exceeds `max_bytes`.
pub async fn read_body(body: Incoming, max_bytes: usize) -> Result<Bytes, Cause> {
    Ok(Limited::new(body, max_bytes).collect().await?.to_bytes())
}

async fn open_socket(host: &str, port: u16, limit: Option<Duration>) -> io::Result<TcpStream> {
    let connecting = TcpStream::connect((host, port));
    let socket = match limit {
        Some(limit) => timeout(limit, connecting).await.map_err(io::Error::other)??,
        None => connecting.await?,
    };

    socket.set_nodelay(true)?;
    Ok(socket)
}
