//! Calls Pulsar's admin API, because its binary protocol cannot set a number of partitions or describe a log.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::time::timeout;

use crate::names::TopicName;
use crate::replication::link::Link;
use crate::replication::peer::MAX_REDIRECTS;
use crate::security::http::{Cause, Connection, is_https, read_body};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// The length to which the reason of a failure is cut. It can include a stack trace.
const MAX_REASON_CHARS: usize = 300;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// Sends a request for `route` of `topic` to the cluster of `link`, with the same credentials.
pub(super) async fn change(
    link: &Link,
    method: Method,
    topic: &TopicName,
    route: &str,
    partitions: Option<u32>,
) -> Result<(), String> {
    let body = Bytes::from(partitions.map_or_default(|count| count.to_string()));
    successful(call(link, method, topic, route, body).await?).map(drop)
}

/// Returns the body of the response to a GET for `route` of `topic`.
pub(super) async fn get(link: &Link, topic: &TopicName, route: &str) -> Result<Bytes, String> {
    successful(call(link, Method::GET, topic, route, Bytes::new()).await?)
}

/// Returns the number of partitions of `topic`, or `None` if it does not exist.
pub(in crate::replication) async fn partitions(
    link: &Link,
    topic: &TopicName,
) -> Result<Option<u32>, String> {
    #[derive(serde::Deserialize)]
    struct Metadata {
        partitions: u32,
    }

    let response =
        call(link, Method::GET, topic, "/partitions?checkAllowAutoCreation=false", Bytes::new()).await?;
    if response.status() == StatusCode::NOT_FOUND {
        return Ok(None);
    }

    let metadata: Metadata = serde_json::from_slice(&successful(response)?)
        .map_err(|error| format!("the admin API returned no number of partitions: {error}"))?;
    Ok(Some(metadata.partitions))
}

fn successful(response: Response<Bytes>) -> Result<Bytes, String> {
    if response.status().is_success() { Ok(response.into_body()) } else { Err(describe(&response)) }
}

async fn call(
    link: &Link,
    method: Method,
    topic: &TopicName,
    route: &str,
    body: Bytes,
) -> Result<Response<Bytes>, String> {
    let local = utf8_percent_encode(&topic.local, RESERVED);
    let path = format!("admin/v2/persistent/{}/{local}{route}", topic.namespace);

    let mut errors = Vec::new();
    for base in link.cluster.admin_urls(link.address.has_tls)? {
        let url = format!("{}/{path}", base.trim_end_matches('/'));
        match timeout(REQUEST_TIMEOUT, follow_redirects(link, &method, &url, &body)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(cause)) => errors.push(format!("{base}: {cause}")),
            Err(_) => errors.push(format!("{base}: no response within {REQUEST_TIMEOUT:?}")),
        }
    }
    Err(errors.join("; "))
}

/// Repeats the request at the broker that owns the topic. As in a lookup, Pulsar may name any host.
async fn follow_redirects(
    link: &Link,
    method: &Method,
    url: &str,
    body: &Bytes,
) -> Result<Response<Bytes>, Cause> {
    let mut url: Uri = url.parse()?;
    for _ in 0..=MAX_REDIRECTS {
        let response = request(link, method, &url, body).await?;
        if response.status() != StatusCode::TEMPORARY_REDIRECT {
            return Ok(response);
        }

        let location = response.headers().get(header::LOCATION).ok_or("a redirect has no location")?;
        let next = Uri::try_from(location.as_bytes())?;
        if next.scheme() != url.scheme() {
            return Err("a redirect changes the scheme, which could expose the credentials".into());
        }
        url = next;
    }
    Err(format!("the request was redirected more than {MAX_REDIRECTS} times").into())
}

async fn request(link: &Link, method: &Method, url: &Uri, body: &Bytes) -> Result<Response<Bytes>, Cause> {
    let security = &link.settings.security;
    let login = link.cluster.current_login(security)?;
    let trust = link.cluster.broker_client_trust_certs_file_path.as_deref();
    let tls = is_https(url).then(|| login.tls(security, trust)).transpose()?;

    let request = Request::builder().method(method).header(header::CONTENT_TYPE, "application/json");
    let request = match &login.proof {
        Some(("token", token)) => request.header(header::AUTHORIZATION, [b"Bearer ", &token[..]].concat()),
        Some(("basic", pair)) => {
            request.header(header::AUTHORIZATION, format!("Basic {}", STANDARD.encode(pair)))
        }
        _ => request,
    };
    let request = match login.proof {
        Some((name, _)) => request.header("X-Pulsar-Auth-Method-Name", name),
        None => request,
    };

    let mut connection = Connection::open(url, tls.as_ref(), Some(CONNECT_TIMEOUT)).await?;
    let (head, body) = connection.send(request, body.clone()).await?.into_parts();
    Ok(Response::from_parts(head, read_body(body, MAX_RESPONSE_BYTES).await?))
}

fn describe(response: &Response<Bytes>) -> String {
    let status = format!("the admin API answered {}", response.status());
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    match body["reason"].as_str() {
        Some(reason) => format!("{status}: {reason:.MAX_REASON_CHARS$}"),
        None => status,
    }
}
