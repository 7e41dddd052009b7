//! Limits the total size of the large responses that clients have not read.

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use folio_service::limits::{Share, Total};
use hyper::body::Body as _;

use super::Failure;

/// Smaller responses are limited by the number of connections.
const MIN_COUNTED_BYTES: u64 = 64 << 10;

/// A body that counts as unread until the connection drops its last byte.
struct Counted {
    body: Bytes,
    _share: Share,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// Counts a large document until it is written, or fails if the other unread ones leave no room for it.
///
/// The request must have changed nothing. Messages and streamed reports have limits of their own.
pub(super) async fn count(response: Response, unread: &Total, max_bytes: usize) -> Result<Response, Failure> {
    let is_large = response.body().size_hint().exact().is_some_and(|bytes| bytes > MIN_COUNTED_BYTES);
    let content_type =
        response.headers().get(header::CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
    let is_document = content_type.starts_with(b"application/json") || content_type.starts_with(b"text/html");
    if !is_large || !is_document {
        return Ok(response);
    }

    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await;
    let body = body.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;

    // A response that exceeds the limit alone is still sent.
    let others = unread.get();
    if others > 0 && others + body.len() > max_bytes {
        let reason = format!("responses that clients have not read are using the limit of {max_bytes} bytes");
        return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason));
    }

    let counted = Counted { _share: unread.add(body.len()), body };
    Ok(Response::from_parts(head, Body::from(Bytes::from_owner(counted))))
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;

    const MAX_BYTES: usize = 250_000;

    fn response(content_type: &'static str, bytes: usize) -> Response {
        ([(header::CONTENT_TYPE, content_type)], vec![b' '; bytes]).into_response()
    }

    #[tokio::test]
    async fn large_documents_are_refused_while_others_are_unread() {
        let unread = Total::default();
        let json = |bytes| count(response("application/json", bytes), &unread, MAX_BYTES);

        let first = json(2 * MAX_BYTES).await.ok().unwrap();
        let refusal = json(100_000).await.err().unwrap();
        assert_eq!(refusal.into_response().status(), StatusCode::SERVICE_UNAVAILABLE);
        assert!(json(1_000).await.is_ok());
        assert!(count(response("application/octet-stream", 100_000), &unread, MAX_BYTES).await.is_ok());

        let body = axum::body::to_bytes(first.into_body(), usize::MAX).await.unwrap();
        assert_eq!(unread.get(), body.len(), "a connection holds the bytes until they are written");
        drop(body);
        assert_eq!(unread.get(), 0);
        assert!(json(100_000).await.is_ok());
    }
}
