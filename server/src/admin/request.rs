//! Parses the paths and bodies of requests.

use axum::http::StatusCode;
use serde::de::DeserializeOwned;

use super::Failure;
use crate::names::{TopicName, validate_namespace};

/// The route of a topic, whose parameters are a [`TopicPath`].
pub(super) const TOPIC: &str = "/admin/v2/{domain}/{tenant}/{namespace}/{topic}";
/// The route of a namespace, whose parameters are a [`NamespacePath`].
pub(super) const NAMESPACE: &str = "/admin/v2/namespaces/{tenant}/{namespace}";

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

/// Parses a JSON body, which should be `expected`.
pub(super) fn parse_body<T: DeserializeOwned>(body: &[u8], expected: &str) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        Failure::new(StatusCode::BAD_REQUEST, format!("the body must be {expected}: {error}"))
    })
}

/// Returns `host` in the form that it has in a URL, where an IPv6 address is in brackets.
pub(super) fn url_host(host: &str) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host.to_owned() }
}
