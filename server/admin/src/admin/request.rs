//! Parses the paths, queries and bodies of requests.

use std::borrow::Cow;

use axum::body::{Bytes, to_bytes};
use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use folio_service::names::{TopicName, validate_namespace};
use folio_service::util::text::{EncodingError, decode_text};
use folio_service::util::{duplicates, lenient};
use serde::de::DeserializeOwned;

use super::Failure;

/// The route of a topic, whose parameters are a [`TopicPath`].
pub(super) const TOPIC: &str = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}";
/// The route of a namespace, whose parameters are a [`NamespacePath`].
pub(super) const NAMESPACE: &str = "/admin/v2/namespaces/{tenant}/{namespace}";

/// The boolean query parameters of all routes. Other parameters may be text, which must keep its case.
const FLAGS: &[&str] = &[
    "applied",
    "checkAllowAutoCreation",
    "compareTopicPartitions",
    "excludeConsumers",
    "excludePublishers",
    "force",
    "isGlobal",
    "migrated",
    "perPartition",
    "replicated",
];

/// The segments of a path that name a namespace.
#[derive(serde::Deserialize)]
pub(super) struct NamespacePath {
    pub(super) tenant: String,
    namespace: String,
}

impl NamespacePath {
    /// Returns `tenant/namespace`.
    pub(super) fn name(&self) -> Result<String, Failure> {
        let name = format!("{}/{}", self.tenant, self.namespace);
        validate_namespace(&name)?;
        Ok(name)
    }
}

/// The segments of a path that name a topic.
#[derive(serde::Deserialize)]
pub(super) struct TopicPath {
    /// Absent from the routes of schemas.
    #[serde(default = "persistent")]
    domain: String,
    tenant: String,
    namespace: String,
    topic: String,
}

fn persistent() -> String {
    "persistent".to_owned()
}

impl TopicPath {
    pub(super) fn name(&self) -> Result<TopicName, Failure> {
        let Self { domain, tenant, namespace, topic } = self;
        if !["persistent", "non-persistent"].contains(&domain.as_str())
            || [tenant, namespace].iter().any(|part| part.contains('/'))
        {
            return Err(unknown_route());
        }
        Ok(TopicName::parse(&format!("{domain}://{tenant}/{namespace}/{topic}"))?)
    }
}

pub(super) fn unknown_route() -> Failure {
    Failure::new(StatusCode::NOT_FOUND, "Folio does not have this admin route")
}

/// Rewrites the query and the body of `request` into the forms that handlers parse.
///
/// It must run after the guard, which limits the size of the body.
pub(super) async fn normalize(request: Request) -> Result<Request, Failure> {
    let malformed = |problem: &str| Failure::new(StatusCode::BAD_REQUEST, format!("the body {problem}"));
    let (mut head, body) = request.into_parts();
    if let Some(uri) = with_lowercase_flags(&head.uri) {
        head.uri = uri;
    }
    let body = to_bytes(body, usize::MAX).await.map_err(|_| malformed("must be complete"))?;
    let body = to_utf8(&body).map_err(|error| malformed(&error.to_string()))?;
    Ok(Request::from_parts(head, if body.trim_ascii().is_empty() { Bytes::new() } else { body }.into()))
}

/// Returns `uri` with the values of its [`FLAGS`] in lower case. Python's libraries send `True`.
fn with_lowercase_flags(uri: &Uri) -> Option<Uri> {
    let parameters = uri.query()?.split('&').filter_map(|parameter| match parameter.split_once('=') {
        // An empty value selects the default.
        Some((name, value)) if FLAGS.contains(&name) => {
            (!value.is_empty()).then(|| format!("{name}={}", value.to_ascii_lowercase()))
        }
        _ => Some(parameter.to_owned()),
    });
    format!("{}?{}", uri.path(), parameters.collect::<Vec<_>>().join("&")).parse().ok()
}

/// Converts JSON to UTF-8 without a byte order mark.
fn to_utf8(body: &Bytes) -> Result<Bytes, EncodingError> {
    Ok(match decode_text(body)? {
        Cow::Borrowed(text) => body.slice_ref(text.as_bytes()),
        Cow::Owned(text) => text.into(),
    })
}

/// Parses a JSON body, which should be `expected`. Values are [converted](lenient) between types.
pub(super) fn parse_body<T: DeserializeOwned>(body: &[u8], expected: &str) -> Result<T, Failure> {
    duplicates::refuse(body).and_then(|()| lenient::from_slice(body)).map_err(|error| {
        Failure::new(StatusCode::BAD_REQUEST, format!("the body must be {expected}: {error}"))
    })
}

/// Returns `host` in the form that it has in a URL, where an IPv6 address is in brackets.
pub(super) fn url_host(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() }
}
