//! Forwards a request to a topic's owner, for a client that could not follow a redirect.
//!
//! The owner checks the request again, with the client's own headers and [`Origin`]. The introduction takes the
//! place of the client's `Authorization`. A release that does not know it therefore refuses the request, instead of
//! giving the client the role in the forwarding broker's certificate.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Request, header};
use axum::response::Response;
use folio_service::cluster::Urls;
use folio_service::limits::Share;
use folio_service::refusal::Refusal;
use folio_service::security::http::read_body;
use folio_service::security::tls::CommonName;
use folio_service::service::Service;
use folio_service::service::peers::PEER_ROUTE;
use folio_service::service::peers::relay::{DIAL_TIMEOUT, Origin, Protocol};
use folio_service::transport::Client;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use super::guard::MAX_HEAD_BYTES;

const SCHEME: &str = "Folio-Relay ";
const CLIENT_AUTHORIZATION: &str = "x-folio-client-authorization";
const MAX_CHALLENGE_BYTES: usize = 1 << 10;
/// The headers that describe one connection.
const HOP_HEADERS: [&str; 6] = ["connection", "expect", "keep-alive", "te", "transfer-encoding", "upgrade"];

/// Marks a request that another broker has forwarded.
#[derive(Clone)]
pub(super) struct Forwarded;

/// Returns the part of a request that its introduction is valid for.
fn request_line(request: &Parts) -> Vec<u8> {
    let Parts { method, uri, .. } = request;
    format!("{method} {}?{}", uri.path(), uri.query().unwrap_or_default()).into_bytes()
}

fn remove_hop_headers(headers: &mut HeaderMap) {
    for name in HOP_HEADERS {
        headers.remove(name);
    }
}

/// Makes a request that another broker has forwarded look as its client has sent it.
pub(super) async fn restore(service: &Service, request: &mut Parts) -> Result<(), Refusal> {
    let authorization = request.headers.get(header::AUTHORIZATION).filter(|_| !service.member.is_single());
    let Some(introduction) = authorization.and_then(|value| value.as_bytes().strip_prefix(SCHEME.as_bytes()))
    else {
        return Ok(());
    };
    let origin = service.peers.verify_introduction(introduction, &request_line(request)).await?;

    match request.headers.remove(CLIENT_AUTHORIZATION) {
        Some(value) => request.headers.insert(header::AUTHORIZATION, value),
        None => request.headers.remove(header::AUTHORIZATION),
    };
    match origin.common_name() {
        Some(name) => request.extensions.insert(name),
        None => request.extensions.remove::<CommonName>(),
    };
    if let Some(client) = request.extensions.get_mut::<Arc<Client>>() {
        *client = Arc::new(Client::new(origin.address, client.server_address, origin.has_tls));
    }
    request.extensions.insert(Forwarded);
    Ok(())
}

/// A connection to another broker that is ready for one request.
pub(super) struct Forwarder<'a> {
    request: &'a Parts,
    sender: SendRequest<Body>,
    authorization: HeaderValue,
}

impl<'a> Forwarder<'a> {
    /// Connects to `owner`. This does not send `request`, so it can be repeated after a failure.
    pub(super) async fn open(
        service: &Arc<Service>,
        owner: &Urls,
        request: &'a Parts,
        counted: Arc<Share>,
    ) -> Result<Self, Refusal> {
        let client = request.extensions.get::<Arc<Client>>().expect("each request has its client");
        let origin = Origin::new(client, request.extensions.get());

        let connected = timeout(DIAL_TIMEOUT, connect(service, owner, &origin, counted)).await;
        let (sender, challenge) =
            connected.map_err(|_| Refusal::temporary("it did not respond in time"))??;

        let introduction = service.peers.introduce(&challenge, &origin, &request_line(request)).await?;
        let authorization = format!("{SCHEME}{introduction}").try_into().map_err(Refusal::permanent)?;
        Ok(Self { request, sender, authorization })
    }

    /// Sends the request. The body of the response is read from the owner as fast as the client takes it.
    pub(super) async fn send(mut self, body: Bytes) -> hyper::Result<Response> {
        let mut headers = self.request.headers.clone();
        remove_hop_headers(&mut headers);
        headers.remove(header::CONTENT_LENGTH);
        match headers.insert(header::AUTHORIZATION, self.authorization) {
            Some(value) => headers.insert(CLIENT_AUTHORIZATION, value),
            None => headers.remove(CLIENT_AUTHORIZATION),
        };

        let mut request = Request::new(Body::from(body));
        *request.method_mut() = self.request.method.clone();
        *request.uri_mut() = self.request.uri.clone();
        *request.headers_mut() = headers;

        let mut response = self.sender.send_request(request).await?;
        remove_hop_headers(response.headers_mut());
        Ok(response.map(Body::new))
    }
}

/// Connects to `owner`, and fetches its challenge. The connection holds `counted` until it ends.
async fn connect(
    service: &Arc<Service>,
    owner: &Urls,
    origin: &Origin,
    counted: Arc<Share>,
) -> Result<(SendRequest<Body>, Bytes), Refusal> {
    let endpoint = service.peers.endpoint(owner, Protocol::Http, origin)?;
    let stream = TokioIo::new(service.peers.dial(&endpoint).await?);

    // The Java client recognizes the properties of a peeked message only by the case of their header.
    let mut http = http1::Builder::new();
    http.preserve_header_case(true).max_buf_size(MAX_HEAD_BYTES);
    let (mut sender, connection) = http.handshake(stream).await.map_err(Refusal::temporary)?;

    // The connection ends when the sender and the response have been dropped. Its errors also fail the request.
    let service = Arc::clone(service);
    let broker = owner.clone();
    tokio::spawn(async move {
        let _counted = counted;
        tokio::select! {
            _ = connection => {}
            () = service.peers.departure(&broker) => {}
        }
    });

    let request = Request::get(PEER_ROUTE).header(header::HOST, endpoint.authority).body(Body::empty());
    let response =
        sender.send_request(request.map_err(Refusal::permanent)?).await.map_err(Refusal::temporary)?;
    let challenge = read_body(response.into_body(), MAX_CHALLENGE_BYTES).await.map_err(Refusal::temporary)?;
    sender.ready().await.map_err(Refusal::temporary)?;
    Ok((sender, challenge))
}
