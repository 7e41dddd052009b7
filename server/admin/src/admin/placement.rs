//! Redirects or forwards a request about a topic to the broker that owns the topic.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::http::request::Parts;
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use folio_service::cluster::{Owner, Urls};
use folio_service::names::TopicName;
use folio_service::service::Service;
use folio_service::transport::Client;
use folio_wire::protocol::command::ErrorCode;
use percent_encoding::percent_decode_str;
use tokio::time::{Instant, sleep};

use super::Failure;
use super::forward::{Forwarded, Forwarder};

/// How long forwarding is repeated while the topic moves or its owner is unreachable.
const RETRY_TIME: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Which broker of a cluster serves a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    /// The broker that receives the request, without refreshing its catalogue. Works while etcd is down.
    ThisProcess,
    /// The broker that receives the request. The handler reaches topics only through their owners.
    AnyBroker,
    /// The owner of the topic in the path. Any broker serves a topic that is partitioned or does not exist.
    Owner,
    /// Like `Owner`, for a handler that creates a missing topic.
    Creator,
}

impl Placement {
    /// Returns the placement of a route that does not state one. That of a topic's route is `Owner`.
    pub(super) fn default_for(route: &str) -> Self {
        match route.split('/').collect::<Vec<_>>()[..] {
            ["", "admin", "v2", "{domain}" | "persistent" | "non-persistent", _, _, _, ..] => Self::Owner,
            _ => Self::AnyBroker,
        }
    }
}

/// Returns the topic in the path of a topic's route, or `None` if its handler will reject the name.
pub(super) fn topic_in(path: &str) -> Option<TopicName> {
    let (["", "admin", "v2", domain, tenant, namespace, topic, ..]
    | ["", "console", domain, tenant, namespace, topic, ..]) = path.split('/').collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let name = format!("{domain}://{tenant}/{namespace}/{topic}");
    TopicName::parse(&percent_decode_str(&name).decode_utf8().ok()?).ok()
}

/// Returns the URL of the request `uri` on the broker `owner`. The error says why there is none.
pub(super) fn location(owner: &Urls, has_tls: bool, host: Option<&str>, uri: &Uri) -> Result<String, String> {
    // A client that follows a redirect from HTTPS to HTTP would send its token unencrypted.
    let base = owner.http.as_ref().filter(|_| !has_tls).or(owner.https.as_ref());
    let base = base.ok_or("has no HTTPS port")?;
    if base.split_once("://").map(|(_, authority)| authority) == host {
        return Err(format!("is another broker that has advertised this request's address, {base}"));
    }
    Ok(match uri.query().filter(|query| !query.is_empty()) {
        Some(query) => format!("{base}{}?{query}", uri.path()),
        None => format!("{base}{}", uri.path()),
    })
}

/// How a request reaches the broker that serves it.
pub(super) enum Destination {
    Here,
    Redirect(Response),
    /// The caller must [`forward`] it to the owner of this topic.
    Forward(TopicName),
}

/// Decides whether this broker serves `request`.
pub(super) async fn destination(
    service: &Arc<Service>,
    placement: Placement,
    request: &Parts,
) -> Result<Destination, Failure> {
    if service.member.is_single() || !matches!(placement, Placement::Owner | Placement::Creator) {
        return Ok(Destination::Here);
    }
    let Some(name) = topic_in(request.uri.path()) else { return Ok(Destination::Here) };
    if service.member.owns(&name) || service.topics.partitions(&name) > 0 {
        return Ok(Destination::Here);
    }
    // Asking for the owner of a missing topic would assign one.
    if placement == Placement::Owner && service.existing_partitions(&name).await?.is_none() {
        return Ok(Destination::Here);
    }

    let is_forwarded = request.extensions.get::<Forwarded>().is_some();
    if service.settings.storage.relays && !is_forwarded {
        // The lookup of another broker's topic can wait for that broker's lease, so it is part of forwarding.
        let is_own =
            service.member.expects_to_own(&name) && service.member.owner(&name).await? == Owner::This;
        return Ok(if is_own { Destination::Here } else { Destination::Forward(name) });
    }
    let Owner::Other(owner) = service.member.owner(&name).await? else { return Ok(Destination::Here) };
    if is_forwarded {
        // The first broker asks for the owner again, so a request cannot travel in a circle.
        return Err(Failure::new(StatusCode::MISDIRECTED_REQUEST, format!("another broker owns {name}")));
    }

    let client = request.extensions.get::<Arc<Client>>();
    let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let location = location(&owner, client.is_none_or(|client| client.has_tls), host, &request.uri).map_err(
        |cause| Failure::new(StatusCode::SERVICE_UNAVAILABLE, format!("the owner of {name} {cause}")),
    )?;
    let reason = Json(serde_json::json!({ "reason": format!("another broker owns {name}; see {location}") }));
    Ok(Destination::Redirect(
        (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, location)], reason).into_response(),
    ))
}

/// Returns the response of the owner of `name`, or `None` if that turns out to be this broker.
pub(super) async fn forward(
    service: &Arc<Service>,
    name: &TopicName,
    request: &Parts,
    body: &Bytes,
) -> Result<Option<Response>, Failure> {
    let counted = Arc::new(service.peers.admit_forwarded_request()?);
    let deadline = Instant::now() + RETRY_TIME;
    loop {
        let Owner::Other(owner) = service.member.owner(name).await? else { return Ok(None) };
        let (cause, can_retry) = match Forwarder::open(service, &owner, request, Arc::clone(&counted)).await {
            Err(refusal) => (refusal.message, refusal.code == ErrorCode::ServiceNotReady),
            Ok(forwarder) => match forwarder.send(body.clone()).await {
                Ok(response) if response.status() != StatusCode::MISDIRECTED_REQUEST => {
                    return Ok(Some(response));
                }
                Ok(_) => ("the topic has moved".to_owned(), true),
                // A change such as skipping messages must not be applied twice.
                Err(error) => {
                    (format!("{error}; it may have performed the request"), request.method.is_safe())
                }
            },
        };

        if !can_retry || Instant::now() >= deadline {
            let broker = owner.id().unwrap_or_default();
            let reason = format!("cannot forward the request to {broker}, which owns {name}: {cause}");
            return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason));
        }
        sleep(RETRY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_keeps_the_path_and_query_and_never_drops_tls_or_returns_to_its_origin() {
        let (http, https) = (Some("http://b:80".to_owned()), Some("https://b:443".to_owned()));
        let both = Urls { http, https, ..Urls::default() };
        let (plain, tls) = (Urls { https: None, ..both.clone() }, Urls { http: None, ..both.clone() });
        for (owner, has_tls, host, uri, expected) in [
            (&both, false, "a:80", "/t/a%20b?force=true", Some("http://b:80/t/a%20b?force=true")),
            (&both, true, "a:443", "/t?", Some("https://b:443/t")),
            (&tls, false, "a:80", "/t", Some("https://b:443/t")),
            (&plain, true, "a:443", "/t", None),
            (&both, false, "b:80", "/t", None),
        ] {
            assert_eq!(location(owner, has_tls, Some(host), &uri.parse().unwrap()).ok().as_deref(), expected);
        }
    }

    #[test]
    fn the_topic_is_decoded_like_the_handlers_do() {
        let name = topic_in("/admin/v2/non-persistent/t/n/a%2Fb%20%2525/stats").unwrap();
        assert_eq!(name.to_string(), "non-persistent://t/n/a/b %25");
        assert_eq!(topic_in("/admin/v2/other/t/n/a/stats"), None);
    }
}
