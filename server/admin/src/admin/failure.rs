//! The response to a request that has failed.

use std::fmt::Display;

use axum::body::to_bytes;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use folio_broker::ErrorKind;
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_wire::protocol::command::ErrorCode;

/// A failed request. Its body is `{"reason": ...}`.
pub(super) struct Failure(StatusCode, String);

/// The extension by which the response of a [`Failure`] is recognized.
#[derive(Clone)]
pub(super) struct Reason(pub(super) String);

impl Failure {
    pub(super) fn new(status: StatusCode, reason: impl Display) -> Self {
        Self(status, reason.to_string())
    }

    /// Starts the reason with the `phrase` by which applications recognize this error from Pulsar.
    pub(super) fn with_phrase(self, phrase: impl Display) -> Self {
        Self(self.0, format!("{phrase}: {}", self.1))
    }

    pub(super) fn into_parts(self) -> (StatusCode, String) {
        (self.0, self.1)
    }

    pub(super) fn not_found(name: &TopicName) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{name} does not exist"))
            .with_phrase(format_args!("Topic {name} not found"))
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let status = match refusal.code {
            ErrorCode::InvalidTopicName | ErrorCode::NotAllowed | ErrorCode::ConsumerBusy => {
                StatusCode::PRECONDITION_FAILED
            }
            ErrorCode::Authentication => StatusCode::UNAUTHORIZED,
            ErrorCode::Authorization => {
                return Self(StatusCode::FORBIDDEN, refusal.message).with_phrase("Unauthorized");
            }
            ErrorCode::IncompatibleSchema => StatusCode::CONFLICT,
            ErrorCode::TopicNotFound | ErrorCode::SubscriptionNotFound => StatusCode::NOT_FOUND,
            ErrorCode::ServiceNotReady => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self(status, refusal.message)
    }
}

impl From<folio_broker::Error> for Failure {
    fn from(error: folio_broker::Error) -> Self {
        let status = match error.kind() {
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::InUse => StatusCode::PRECONDITION_FAILED,
            ErrorKind::Closed => StatusCode::SERVICE_UNAVAILABLE,
            _ if error.is_retryable() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let body = Json(serde_json::json!({ "reason": self.1 }));
        (self.0, Extension(Reason(self.1)), body).into_response()
    }
}

/// Converts the plain text with which an extractor rejects a path, a query or a body into a [`Failure`].
pub(super) async fn rejection_to_json(response: Response) -> Response {
    let (status, kind) = (response.status(), response.headers().get(header::CONTENT_TYPE));
    let is_text = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    if !is_text || !matches!(status, StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE) {
        return response;
    }
    let text = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
    Failure::new(status, String::from_utf8_lossy(&text)).into_response()
}
