//! The admin routes, with the paths, bodies and status codes of Pulsar's REST API.

mod deduplication;
mod partitions;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use folio_wire::protocol::command::ErrorCode;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use serde::de::DeserializeOwned;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Semaphore};

use crate::accept;
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::Service;

/// The number of open HTTP connections at which new ones wait.
const MAX_CONNECTIONS: usize = 128;
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// How long a client may take to send a request's head, and again its body.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the routes.
#[derive(Clone)]
struct Admin {
    service: Arc<Service>,
    /// Held while the catalogue is being changed.
    changing: Arc<Mutex<()>>,
}

/// A failed request. Its body is `{"reason": ...}`.
struct Failure(StatusCode, String);

impl Failure {
    fn new(status: StatusCode, reason: impl Display) -> Self {
        Self(status, reason.to_string())
    }

    fn not_found(name: &TopicName) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{name} does not exist"))
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let status = match refusal.code {
            ErrorCode::InvalidTopicName => StatusCode::PRECONDITION_FAILED,
            ErrorCode::TopicNotFound => StatusCode::NOT_FOUND,
            ErrorCode::ServiceNotReady => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self(status, refusal.message)
    }
}

impl From<folio_broker::Error> for Failure {
    fn from(error: folio_broker::Error) -> Self {
        Refusal::from(error).into()
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, Json(serde_json::json!({ "reason": self.1 }))).into_response()
    }
}

/// The segments of a path that name a topic.
#[derive(serde::Deserialize)]
struct TopicPath {
    domain: String,
    tenant: String,
    namespace: String,
    topic: String,
}

impl TopicPath {
    fn name(&self) -> Result<TopicName, Failure> {
        let Self { domain, tenant, namespace, topic } = self;
        if !["persistent", "non-persistent"].contains(&domain.as_str())
            || [tenant, namespace].iter().any(|part| part.contains('/'))
        {
            return Err(unknown_route());
        }
        Ok(TopicName::parse(&format!("{domain}://{tenant}/{namespace}/{topic}"))?)
    }
}

fn unknown_route() -> Failure {
    Failure::new(StatusCode::NOT_FOUND, "Folio does not have this admin route")
}

/// Parses a JSON body, which should be `expected`.
fn parse_body<T: DeserializeOwned>(body: &[u8], expected: &str) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        Failure::new(StatusCode::BAD_REQUEST, format!("the body must be {expected}: {error}"))
    })
}

/// Refuses requests that a web page could have made, and runs the others to completion.
async fn guard(request: Request, next: Next) -> Result<Response, Failure> {
    // Browsers send this header with every request that can change something.
    if request.headers().contains_key(header::ORIGIN) {
        return Err(Failure::new(StatusCode::FORBIDDEN, "requests from web pages are not allowed"));
    }
    let (head, body) = request.into_parts();
    let body = tokio::time::timeout(READ_TIMEOUT, axum::body::to_bytes(body, MAX_REQUEST_BYTES)).await;
    let body =
        body.map_err(|_| Failure::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time"))?;
    let too_large = format!("the body must be complete and at most {MAX_REQUEST_BYTES} bytes long");
    let body = body.map_err(|_| Failure::new(StatusCode::PAYLOAD_TOO_LARGE, too_large))?;
    // In its own task, so that a client that disconnects does not interrupt a change.
    let response = tokio::spawn(next.run(Request::from_parts(head, body.into()))).await;
    response.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))
}

fn router(admin: Admin) -> Router {
    const TOPIC: &str = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}";
    let partitions =
        get(partitions::get).put(partitions::create).post(partitions::grow).delete(partitions::delete);
    let of_topic =
        get(deduplication::of_topic).post(deduplication::set_on_topic).delete(deduplication::unset_on_topic);
    let of_namespace = get(deduplication::of_namespace)
        .post(deduplication::set_on_namespace)
        .delete(deduplication::unset_on_namespace);
    Router::new()
        .route("/admin/v2/brokers/health", get(async || "ok"))
        .route(&format!("{TOPIC}/partitions"), partitions)
        .route(&format!("{TOPIC}/deduplicationEnabled"), of_topic)
        .route("/admin/v2/namespaces/{tenant}/{namespace}/deduplication", of_namespace)
        .fallback(async || unknown_route())
        .layer(middleware::from_fn(guard))
        .with_state(admin)
}

/// Serves the admin routes on `listener` until the runtime stops.
pub(crate) async fn serve(listener: TcpListener, service: Arc<Service>) {
    let router = router(Admin { service, changing: Arc::default() });
    let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut http = hyper::server::conn::http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT).max_buf_size(MAX_REQUEST_BYTES);
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let stream = TokioIo::new(accept::next(&listener).await);
        let connection = http.serve_connection(stream, TowerToHyperService::new(router.clone()));
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "HTTP connection closed");
            }
            drop(slot);
        });
    }
}
