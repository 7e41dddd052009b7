//! Checks the origin, the credentials, the permissions and the size of a request before its handler runs.

use std::net::Ipv4Addr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_net::websocket::Credentials;
use folio_service::names::{COMPACTION_SUBSCRIPTION, TopicName, validate_namespace};
use folio_service::refusal::Refusal;
use folio_service::security::tls::CommonName;
use folio_service::security::{Access, Principal, Proof, Resource, failed};
use folio_service::service::Service;
use folio_service::transport::Client;
use folio_wire::protocol::command::ErrorCode;
use hyper::body::Body as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::console::Visitor;
use super::forward::Forwarded;
use super::placement::Destination;
use super::slots::{MAX_REQUESTS, Slot};
use super::subscriptions::SubscriptionPath;
use super::{Admin, Failure, Placement, TopicPath, forward, origin, placement, produce, unread, websocket};

pub(super) const MAX_HEAD_BYTES: usize = 64 << 10;
const MAX_BODY_BYTES: usize = 64 << 10;
pub(super) const MAX_SCHEMA_BODY_BYTES: usize = 2 << 20;
/// How long a client may take to send a request's head, and again its body.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request waits for others to complete.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);

/// Removes trailing and doubled slashes, which admin clients send, and decodes `+` in the routes of topics.
///
/// Java's clients encode the names of topics and subscriptions like form values, so `+` is a space.
pub(super) fn normalize_path(uri: &mut Uri) {
    if !uri.path().contains("//") && !uri.path().ends_with('/') && !uri.path().contains('+') {
        return;
    }
    let segments: Vec<_> = uri.path().split('/').filter(|segment| !segment.is_empty()).collect();
    let path = match segments[..] {
        ["lookup" | "topics" | "ws", ..]
        | ["admin", "v2", "persistent" | "non-persistent" | "schemas", ..] => {
            segments.join("/").replace('+', "%20")
        }
        _ => segments.join("/"),
    };
    if let Ok(normalized) = format!("/{path}?{}", uri.query().unwrap_or_default()).parse() {
        *uri = normalized;
    }
}

/// What a request applies to.
struct Target {
    /// A namespace, a tenant or empty.
    scope: String,
    topic: Option<TopicName>,
    subscriptions: Subscriptions,
}

/// The subscriptions that a request uses.
enum Subscriptions {
    None,
    Named(String),
    All,
}

/// Returns `true` if the subscription `name` can stand for state that all clients of a topic depend on.
///
/// The broker hides its own cursors, such as a replicator's, but lists a damaged one so that it can be deleted.
pub(super) fn is_shared_state(name: &str) -> bool {
    const CURSOR_KINDS: [&str; 5] = ["remote", "sources", "sequences", "compaction", "transactions"];

    let cursor = name.strip_prefix("folio.").and_then(|rest| rest.split_once('.'));
    name == COMPACTION_SUBSCRIPTION || cursor.is_some_and(|(kind, _)| CURSOR_KINDS.contains(&kind))
}

/// Returns the credentials in the `Authorization` header, if the server needs any.
pub(super) fn credentials(service: &Service, request: &Parts) -> Result<Option<Credentials>, Refusal> {
    let security = &service.security;
    let value = request.headers.get(header::AUTHORIZATION).filter(|_| security.is_authenticating());
    let Some(value) = value else { return Ok(None) };
    let (scheme, credentials) = value.to_str().ok().and_then(|text| text.split_once(' ')).unwrap_or_default();
    if scheme.eq_ignore_ascii_case("Bearer") {
        Ok(Some(Credentials::Token(credentials.into())))
    } else if scheme.eq_ignore_ascii_case("Basic")
        && (security.accepts("basic") || origin::is_console(request))
    {
        let pair = STANDARD.decode(credentials.trim()).unwrap_or_default();
        let password = pair.rsplit(|byte| *byte == b':').next().unwrap_or_default();
        let is_token = !security.accepts("basic")
            || origin::is_console(request) && jsonwebtoken::decode_header(password).is_ok();
        Ok(Some(if is_token { Credentials::Token(password.into()) } else { Credentials::Password(pair) }))
    } else if security.accepts("token") && !security.accepts("basic") {
        Err(failed("expected the header `Authorization: Bearer TOKEN`"))
    } else {
        Err(security.unsupported_method())
    }
}

/// Verifies the `Authorization` header, or else the connection's certificate.
async fn authenticate(service: &Service, request: &Parts) -> Result<Principal, Refusal> {
    let security = &service.security;
    let attempt = match credentials(service, request)? {
        Some(Credentials::Token(token)) => security.authenticate(Proof::Token(&token)),
        Some(Credentials::Password(pair)) => {
            let client = request.extensions.get::<Arc<Client>>();
            let address = client.map_or(Ipv4Addr::UNSPECIFIED.into(), |client| client.address.ip());
            security.authenticate(Proof::Password(&pair, address))
        }
        None => match request.extensions.get().filter(|_| security.accepts("tls")) {
            Some(CommonName(name)) => security.authenticate(Proof::Certificate(name.as_deref())),
            None => return security.anonymous(),
        },
    };
    attempt.finish().await
}

/// Returns the client's identity. That is the default one on a public route.
async fn identify(service: &Service, access: Access, request: &Parts) -> Result<Principal, Refusal> {
    // `Host` names the broker that has forwarded the request, and that one has checked it.
    let is_forwarded = request.extensions.get::<Forwarded>().is_some();
    let is_suspect = !is_forwarded
        && !websocket::is_endpoint(request)
        && origin::may_be_rebound(service, &request.headers);
    if service.security.is_public(access) && !is_suspect {
        return Ok(Principal::default());
    }
    let sender = authenticate(service, request).await?;
    let forwarded = request.headers.get_all("x-original-principal").iter().map(HeaderValue::as_bytes);
    let principal = service.security.identify_request(sender, &forwarded.collect::<Vec<_>>())?;
    // A page has no credentials. Programs such as Node's `fetch` send the headers of a browser.
    if is_suspect && !principal.is_verified() {
        let reason =
            "a browser must address this server by `localhost`, an IP address or `advertisedAddress`";
        return Err(Refusal::new(ErrorCode::Authorization, reason));
    }
    Ok(principal)
}

/// Returns `true` for the two requests with which a client of any role finds the transaction coordinator.
fn finds_coordinator(service: &Service, target: &Target, request: &Parts) -> bool {
    let Some(name) = target.topic.as_ref().filter(|name| service.is_coordinator(&name.to_string())) else {
        return false;
    };
    let path = name.to_string().replace("://", "/");
    let route = if name.parent().is_some() {
        format!("/lookup/v2/topic/{path}")
    } else {
        format!("/admin/v2/{path}/partitions")
    };
    request.method == Method::GET && request.uri.path() == route
}

/// Returns `true` if `request` asks to grow a partitioned topic.
fn adds_partitions(request: &Parts) -> bool {
    let segments: Vec<_> = request.uri.path().split('/').collect();
    request.method == Method::POST && matches!(segments[..], ["", "admin", "v2", _, _, _, _, "partitions"])
}

async fn authorize(
    service: &Service,
    (access, placement): (Access, Placement),
    target: &Target,
    request: &Parts,
) -> Result<Principal, Refusal> {
    let (security, catalog) = (&service.security, &service.catalog);
    let principal = identify(service, access, request).await?;
    if let Some(visitor) = request.extensions.get::<Visitor>() {
        visitor.set(&principal);
    }
    if security.is_public(access) || finds_coordinator(service, target, request) {
        return Ok(principal);
    }
    if placement != Placement::ThisProcess {
        // The request must see the permissions and topics that were changed through other brokers.
        catalog.refresh().await?;
    }
    let resource = match &target.topic {
        Some(name) => Resource::of_topic(name, service.topics.is_partition(name)),
        None => Resource::Scope(target.scope.clone()),
    };
    let authorized = security.authorize(catalog, &principal, access, &resource).and_then(|_| {
        security.authorize_subscriptions(catalog, &principal, &target.scope, |reserved| {
            match &target.subscriptions {
                Subscriptions::None => false,
                Subscriptions::Named(name) => name == reserved,
                Subscriptions::All => true,
            }
        })
    });
    match authorized {
        Ok(()) => Ok(principal),
        Err(refusal) => Err(ask_for_credentials(&principal, refusal)),
    }
}

/// Gives a denial the status 401 if credentials may help. Pulsar also has this status for the client of a proxy.
pub(super) fn ask_for_credentials(principal: &Principal, refusal: Refusal) -> Refusal {
    if principal.is_anonymous || principal.proxy().is_some() {
        return Refusal::new(ErrorCode::Authentication, refusal.message);
    }
    refusal
}

fn deny(service: &Service, refusal: Refusal, request: &Parts) -> Response {
    let path = super::brokers::loggable_path(request.uri.path());
    tracing::info!(method = %request.method, path, error = refusal.message, "request denied");
    let mut response = Failure::from(refusal).into_response();
    if response.status() == StatusCode::UNAUTHORIZED {
        let wants_password = origin::is_console(request) || service.security.accepts("basic");
        let challenge = if wants_password { "Basic realm=\"Folio\"" } else { "Bearer" };
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
    }
    response
}

/// Returns the response to a request beyond the limit of a broker in a cluster. It closes the connection.
fn overloaded(service: &Service) -> Response {
    let max = service.settings.descriptors.max_cluster_requests();
    let reason = format!("this broker has {max} admin requests in progress; retry later");
    ([(header::CONNECTION, "close")], Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason)).into_response()
}

/// Waits until fewer than [`MAX_REQUESTS`] are in progress.
async fn take_turn(turns: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, Failure> {
    let turn = tokio::time::timeout(TURN_TIMEOUT, Arc::clone(turns).acquire_owned()).await;
    turn.ok().and_then(Result::ok).ok_or_else(|| {
        let reason = format!("this server has {MAX_REQUESTS} admin requests in progress; retry later");
        Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    })
}

/// Guards a route that needs `access`, and passes on the requests that another broker must serve.
pub(super) async fn guard(
    State((admin, access, placement)): State<(Admin, Access, Placement)>,
    parameters: RawPathParams,
    topic: Result<Path<TopicPath>, PathRejection>,
    subscription: Result<Path<SubscriptionPath>, PathRejection>,
    request: Request,
    next: Next,
) -> Result<Response, Failure> {
    let parts = parameters.iter().filter(|(name, _)| ["tenant", "namespace"].contains(name));
    let parts: Vec<_> = parts.map(|(_, value)| value).collect();
    // An encoded slash would make the tenant that is checked differ from the one that the handler sees.
    if parts.iter().any(|part| part.contains('/')) {
        return Err(Failure::new(
            StatusCode::PRECONDITION_FAILED,
            "a tenant or namespace must not contain `/`",
        ));
    }
    // The names are parsed like the handlers do. With an invalid one, only the namespace's permissions count.
    let topic = topic.ok().and_then(|path| path.name().ok());
    let subscriptions = match subscription {
        Ok(path) => Subscriptions::Named(path.name()),
        Err(_) if request.uri().path().split('/').nth(7) == Some("all_subscription") => Subscriptions::All,
        Err(_) => Subscriptions::None,
    };
    let access = match &subscriptions {
        Subscriptions::Named(name) if request.method() == Method::DELETE && is_shared_state(name) => {
            access.max(Access::NamespaceAdmin)
        }
        _ => access,
    };
    run(&admin, (access, placement), &Target { scope: parts.join("/"), topic, subscriptions }, request, next)
        .await
}

/// Guards the response to an unknown route or method.
pub(super) async fn guard_unknown(
    State(admin): State<Admin>,
    request: Request,
    next: Next,
) -> Result<Response, Failure> {
    let target = Target { scope: String::new(), topic: None, subscriptions: Subscriptions::None };
    run(&admin, (Access::Authenticated, Placement::ThisProcess), &target, request, next).await
}

/// Fails if the request needs a namespace that does not exist.
async fn check_namespace(
    service: &Arc<Service>,
    access: Access,
    target: &Target,
    request: &Parts,
) -> Result<(), Failure> {
    // Only a tenant's administrator creates a namespace, so that route is exempt.
    match &target.topic {
        Some(_) if finds_coordinator(service, target, request) => {}
        // As in Pulsar, this route has one status for all that is not a partitioned topic.
        Some(_) if adds_partitions(request) => {}
        Some(name) => service.check_namespace_of(name).await?,
        None if access != Access::TenantAdmin && validate_namespace(&target.scope).is_ok() => {
            service.check_namespace(&target.scope).await?;
        }
        None => {}
    }
    Ok(())
}

/// Reads a whole body of at most `max` bytes.
async fn read_at_most(body: Body, max: usize) -> Result<Bytes, Failure> {
    let body = tokio::time::timeout(READ_TIMEOUT, axum::body::to_bytes(body, max)).await;
    let body =
        body.map_err(|_| Failure::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time"))?;
    body.map_err(|_| {
        let reason = format!("the body must be complete and at most {max} bytes long");
        Failure::new(StatusCode::PAYLOAD_TOO_LARGE, reason)
    })
}

/// Reads the body of an authorized request. For a publish or a large schema, also returns its share of the budget.
async fn read_body(
    admin: &Admin,
    head: &Parts,
    body: Body,
    is_publish: bool,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), Failure> {
    let is_schema = head.uri.path().starts_with("/admin/v2/schemas/");
    let max = if is_publish {
        produce::max_body_bytes(&admin.service)
    } else if is_schema {
        MAX_SCHEMA_BODY_BYTES
    } else {
        MAX_BODY_BYTES
    };

    let may_be_large = body.size_hint().upper().is_none_or(|bytes| bytes > MAX_BODY_BYTES as u64);
    let mut reserved = None;
    if is_publish || (is_schema && may_be_large) {
        reserved = Some(produce::reserve(&admin.published_bytes, &body, max).await?);
    }

    let body = read_at_most(body, max).await?;
    // A body of unknown size has reserved the maximum.
    if let Some(permit) = &mut reserved {
        drop(permit.split(permit.num_permits().saturating_sub(body.len())));
    }
    Ok((body, reserved))
}

/// The limits on requests in progress that apply to a request.
#[derive(Clone, Copy)]
struct Admission {
    /// Whether it counts towards [`MAX_REQUESTS`].
    needs_turn: bool,
    /// Whether it counts towards the limit of a broker in a cluster.
    is_limited: bool,
}

/// Counts a request as in progress until it is dropped.
struct Permits {
    _cluster: Option<OwnedSemaphorePermit>,
    _turn: Option<OwnedSemaphorePermit>,
}

impl Admission {
    /// Waits for a turn if the request needs one. Returns `None` if a broker in a cluster is at its limit.
    async fn admit(self, admin: &Admin) -> Result<Option<Permits>, Failure> {
        let turn = if self.needs_turn { Some(take_turn(&admin.turns).await?) } else { None };
        let cluster = self.is_limited.then(|| Arc::clone(&admin.requests).try_acquire_owned()).transpose();
        Ok(cluster.ok().map(|cluster| Permits { _cluster: cluster, _turn: turn }))
    }
}

/// Runs the handler in its own task, so that a client that disconnects does not interrupt a change.
///
/// The task drops `permits` when it ends.
async fn run_handler(
    service: Arc<Service>,
    request: Request,
    next: Next,
    may_propagate: bool,
    permits: impl Send + 'static,
) -> Result<Response, Failure> {
    let is_read = request.method().is_safe();
    let changes = service.catalog.changes();

    let response = tokio::spawn(async move {
        let _permits = permits;
        let response = next.run(request).await;
        if is_read {
            let max_bytes = service.settings.max_slow_bytes();
            return unread::count(response, &service.buffers.unread_responses, max_bytes).await;
        }

        // The handler has released the cluster's lock, so a slow broker does not delay other changes.
        if may_propagate && changes.has_changed().unwrap_or(false) {
            service.propagate_changes().await;
        }
        Ok(response)
    });

    let mut response =
        response.await.map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))??;
    // Otherwise a browser could run a peeked message as a script or a page.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}

/// Authorizes a request, reads its body and admits it. Then runs its handler, or passes it to another broker.
async fn run(
    admin: &Admin,
    (access, placement): (Access, Placement),
    target: &Target,
    request: Request,
    next: Next,
) -> Result<Response, Failure> {
    let service = &admin.service;
    let (mut head, body) = request.into_parts();
    forward::restore(service, &mut head).await?;
    if websocket::is_endpoint(&head) {
        websocket::move_token_to_header(&mut head);
        origin::check_websocket(service, &head.headers)?;
    } else {
        origin::check(&head)?;
    }

    let authorized = authorize(service, (access, placement), target, &head).await;
    if let (Access::Metrics, Err(refusal)) = (access, &authorized) {
        service.security.warn_of_refused_scrape(refusal);
    }
    let authorized = authorized.map_err(|refusal| deny(service, refusal, &head));
    if (!service.security.is_authenticating() || authorized.as_ref().is_ok_and(Principal::is_verified))
        && let Some(slot) = head.extensions.get().and_then(Weak::<Slot>::upgrade)
    {
        slot.mark_authenticated();
    }
    match authorized {
        Ok(principal) => head.extensions.insert(principal),
        Err(denied) => {
            // Closing with unread input can discard the response.
            drop(read_at_most(body, MAX_BODY_BYTES).await);
            return Ok(denied);
        }
    };

    let is_publish = access == Access::Produce && head.uri.path().starts_with("/topics/");
    let (body, reserved) = read_body(admin, &head, body, is_publish).await?;
    admin.repeats.check(&head.headers)?;

    let admission = Admission {
        // A handshake can wait for long, and counts as a connection instead.
        needs_turn: !is_publish && !websocket::is_endpoint(&head) && placement != Placement::ThisProcess,
        is_limited: !service.member.is_single() && placement != Placement::ThisProcess,
    };
    let Some(mut permits) = admission.admit(admin).await? else { return Ok(overloaded(service)) };

    check_namespace(service, access, target, &head).await?;
    match placement::destination(service, placement, &head).await? {
        Destination::Here => {}
        Destination::Redirect(response) => return Ok(response),
        Destination::Forward(name) => {
            // Forwarding has its own limit. Otherwise a dead owner would block this broker's API, and two brokers
            // could each hold the permits that the other's requests need.
            drop(permits);
            if let Some(response) = Box::pin(placement::forward(service, &name, &head, &body)).await? {
                return Ok(response);
            }
            let Some(renewed) = admission.admit(admin).await? else { return Ok(overloaded(service)) };
            permits = renewed;
        }
    }

    // Calls between brokers are not limited, so one propagation cannot cause another.
    let may_propagate = admission.is_limited && !is_publish;
    let request = Request::from_parts(head, body.into());
    run_handler(Arc::clone(service), request, next, may_propagate, (permits, reserved)).await
}
