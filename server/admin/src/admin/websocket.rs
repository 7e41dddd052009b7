//! The routes that upgrade a connection to a WebSocket session.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{self, FromRequestParts, Path};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use folio_net::websocket::{Caller, ConsumerOptions, OpenSession, ProducerOptions, Query};
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::transport::Stream;
use folio_wire::protocol::command::ErrorCode;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::{Access, Admin, Failure, Placement, Routes, TopicPath, guard};

/// The maximum number of topics of one consumer, apart from their partitions.
const MAX_TOPICS: usize = 1_000;
/// The maximum number of unknown parameters that are reported, and the maximum length of a reported name.
const MAX_IGNORED_NAMES: usize = 16;
const MAX_IGNORED_NAME_BYTES: usize = 48;

pub(super) fn add_routes(routes: &mut Routes) {
    let path = |kind: &str, rest: &str| format!("/ws/v2/{kind}/{{domain}}/{{tenant}}/{{namespace}}/{rest}");
    routes.at(&path("producer", "{*topic}")).on(Placement::AnyBroker).get(Access::Produce, producer);
    routes.at(&path("reader", "{*topic}")).on(Placement::AnyBroker).get(Access::Consume, reader);

    // The session's connection checks the subscription, and the topics in a query.
    routes.at(&path("consumer", "{topic}/{name}")).on(Placement::AnyBroker).get(Access::Consume, consumer);
    routes
        .at("/ws/v3/consumer/{name}")
        .on(Placement::AnyBroker)
        .get(Access::Authenticated, multi_topic_consumer);
}

pub(super) fn is_endpoint(request: &Parts) -> bool {
    request.method == Method::GET && request.uri.path().starts_with("/ws/")
}

/// Treats the query's `token` as a bearer token, because a web page cannot set the headers of a WebSocket.
pub(super) fn move_token_to_header(request: &mut Parts) {
    let query = parse_query(request);
    let Some(token) = query.non_empty("token") else { return };

    let value = HeaderValue::try_from(format!("Bearer {}", token.strip_prefix("Bearer ").unwrap_or(token)));
    // An invalid token must not leave the client with the anonymous role.
    let value = value.unwrap_or(HeaderValue::from_static("Bearer invalid"));
    request.headers.insert(header::AUTHORIZATION, value);
}

fn parse_query(request: &Parts) -> Query {
    Query::new(extract::Query::try_from_uri(&request.uri).map_or_default(|query| query.0))
}

/// The client of a request that has passed the guard.
pub(super) struct Identified(pub(super) Arc<Caller>);

impl FromRequestParts<Admin> for Identified {
    type Rejection = Failure;

    #[expect(clippy::unused_async_trait_impl, reason = "the trait requires a future")]
    async fn from_request_parts(request: &mut Parts, admin: &Admin) -> Result<Self, Failure> {
        let unknown = || Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "the request has no client");
        Ok(Self(Arc::new(Caller {
            gateway: Arc::clone(&admin.gateway),
            client: request.extensions.get().cloned().ok_or_else(unknown)?,
            principal: request.extensions.get().cloned().ok_or_else(unknown)?,
            credentials: guard::credentials(&admin.service, request)?,
        })))
    }
}

/// A valid request for a WebSocket.
struct Handshake {
    caller: Arc<Caller>,
    query: Query,
    accept_key: String,
    upgrade: OnUpgrade,
}

impl FromRequestParts<Admin> for Handshake {
    type Rejection = Response;

    async fn from_request_parts(request: &mut Parts, admin: &Admin) -> Result<Self, Response> {
        let Identified(caller) =
            Identified::from_request_parts(request, admin).await.map_err(IntoResponse::into_response)?;

        let header_lists = |name, word: &str| {
            let values = request.headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
            values.flat_map(|text| text.split(',')).any(|item| item.trim().eq_ignore_ascii_case(word))
        };
        let is_upgrade = header_lists(header::CONNECTION, "upgrade")
            && header_lists(header::UPGRADE, "websocket")
            && header_lists(header::SEC_WEBSOCKET_VERSION, "13");

        if is_upgrade
            && let Some(key) = request.headers.get(header::SEC_WEBSOCKET_KEY)
            && let Some(upgrade) = request.extensions.remove()
        {
            let accept_key = derive_accept_key(key.as_bytes());
            return Ok(Self { caller, query: parse_query(request), accept_key, upgrade });
        }

        let headers = [(header::UPGRADE, "websocket"), (header::SEC_WEBSOCKET_VERSION, "13")];
        let reason = "this route needs a WebSocket handshake of version 13";
        Err((headers, Failure::new(StatusCode::UPGRADE_REQUIRED, reason)).into_response())
    }
}

/// Logs and lists the parameters that the endpoint does not know, if there are any.
///
/// They are not refused, because Pulsar accepts them, and proxies add their own.
fn ignored_parameters(query: &Query) -> Option<String> {
    // Anything but a short word may be a secret that lacks its name.
    let is_word = |name: &&str| {
        (1..=MAX_IGNORED_NAME_BYTES).contains(&name.len())
            && name.chars().all(|char| char.is_ascii_alphabetic() || "_-".contains(char))
    };
    let names: Vec<_> =
        query.unread().filter(|name| *name != "token").filter(is_word).take(MAX_IGNORED_NAMES).collect();
    if names.is_empty() {
        return None;
    }

    let names = names.join(", ");
    tracing::warn!(names, "ignoring unknown parameters of a WebSocket session");
    Some(names)
}

impl Handshake {
    /// Returns the response that upgrades the connection, and runs `session` on it afterwards.
    fn accept(self, session: OpenSession) -> Response {
        let Self { accept_key, upgrade, query, .. } = self;
        let ignored = ignored_parameters(&query).map(|names| [("folio-ignored-parameters", names)]);

        // The upgrade completes only after the response has been sent, so the handler cannot wait for it.
        tokio::spawn(async move {
            // The block frees the HTTP connection's buffer before the session runs.
            let serving = {
                let Ok(upgraded) = upgrade.await else { return };
                let Ok(parts) = upgraded.downcast::<TokioIo<Stream>>() else { return };
                session.serve(parts.io.into_inner(), &parts.read_buf)
            };
            serving.await;
        });

        let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, "websocket")];
        (StatusCode::SWITCHING_PROTOCOLS, headers, ignored, [(header::SEC_WEBSOCKET_ACCEPT, accept_key)])
            .into_response()
    }

    /// Opens a consumer or reader, and accepts the handshake if that succeeds.
    async fn accept_consumer(self, options: ConsumerOptions) -> Result<Response, Failure> {
        let session = OpenSession::consumer(Arc::clone(&self.caller), options).await.map_err(refused)?;
        Ok(self.accept(session))
    }
}

pub(super) fn invalid(reason: impl std::fmt::Display) -> Failure {
    Failure::new(StatusCode::BAD_REQUEST, reason)
}

/// Converts the refusal of a producer or consumer, with the statuses of Pulsar's WebSocket service.
pub(super) fn refused(refusal: Refusal) -> Failure {
    let status = match refusal.code {
        ErrorCode::ProducerBusy | ErrorCode::ConsumerBusy | ErrorCode::ProducerFenced => StatusCode::CONFLICT,
        ErrorCode::ProducerRejectedByQuota | ErrorCode::TopicTerminated => StatusCode::SERVICE_UNAVAILABLE,
        _ => return refusal.into(),
    };
    Failure::new(status, refusal.message)
}

#[derive(serde::Deserialize)]
struct Subscription {
    name: String,
}

async fn producer(handshake: Handshake, Path(path): Path<TopicPath>) -> Result<Response, Failure> {
    let options = ProducerOptions::parse(&handshake.query).map_err(invalid)?;
    let session =
        OpenSession::producer(Arc::clone(&handshake.caller), path.name()?, options).await.map_err(refused)?;
    Ok(handshake.accept(session))
}

async fn consumer(
    handshake: Handshake,
    Path(path): Path<TopicPath>,
    Path(Subscription { name }): Path<Subscription>,
) -> Result<Response, Failure> {
    let options =
        ConsumerOptions::of_consumer(&handshake.query, vec![path.name()?], name).map_err(invalid)?;
    handshake.accept_consumer(options).await
}

async fn multi_topic_consumer(
    handshake: Handshake,
    Path(Subscription { name }): Path<Subscription>,
) -> Result<Response, Failure> {
    let listed = handshake.query.text("topics");
    if listed.is_some() == handshake.query.text("topicsPattern").is_some() {
        return Err(invalid("the query must have either `topics` or `topicsPattern`"));
    }

    // The order is preserved, because the first topic names the default dead-letter topic.
    let mut topics = Vec::new();
    let mut seen = BTreeSet::new();
    for listed_name in listed.into_iter().flat_map(|text| text.split(',')) {
        let topic = TopicName::parse(listed_name.trim()).map_err(|refusal| invalid(refusal.message))?;
        if seen.insert(topic.clone()) {
            topics.push(topic);
        }
    }
    if topics.len() > MAX_TOPICS {
        return Err(invalid(format!("`topics` must list at most {MAX_TOPICS} topics")));
    }

    let options = ConsumerOptions::of_consumer(&handshake.query, topics, name).map_err(invalid)?;
    handshake.accept_consumer(options).await
}

async fn reader(
    extract::State(Admin { service, .. }): extract::State<Admin>,
    handshake: Handshake,
    Path(path): Path<TopicPath>,
) -> Result<Response, Failure> {
    let name = format!("reader-{}", service.member.producer_name(service.unique_id()));
    let options = ConsumerOptions::of_reader(&handshake.query, path.name()?, name).map_err(invalid)?;
    handshake.accept_consumer(options).await
}
