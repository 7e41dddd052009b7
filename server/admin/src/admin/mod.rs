//! The admin API, with the paths, bodies and status codes of Pulsar's REST API.

mod backup;
mod brokers;
mod bundles;
mod clusters;
mod console;
mod failure;
mod forward;
mod guard;
mod messages;
mod monitoring;
mod namespaces;
mod origin;
mod partitions;
mod peers;
mod permissions;
mod placement;
mod policies;
mod produce;
mod request;
mod routes;
mod schemas;
mod slots;
mod subscriptions;
mod tenants;
#[cfg(any(test, feature = "test-util"))]
pub mod test_util;
#[cfg(test)]
mod tests;
mod topics;
mod transactions;
mod unread;
mod unsupported;
mod websocket;

use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use folio_net::accept::{Entrance, Ports};
use folio_net::websocket::Gateway;
use folio_service::security::Access;
use folio_service::security::tls::{self, ServerTls};
use folio_service::service::Service;
use folio_service::transport::Client;
use futures_util::future::BoxFuture;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use self::failure::Failure;
use self::guard::{MAX_HEAD_BYTES, MAX_SCHEMA_BODY_BYTES, READ_TIMEOUT};
use self::placement::Placement;
use self::request::{NAMESPACE, NamespacePath, TOPIC, TopicPath, parse_body};
use self::routes::Routes;
use self::slots::{Eviction, MAX_CLUSTER_REQUESTS, MAX_REQUESTS, Slot, Slots};

/// How long a client may leave a response unread, before Linux closes its connection.
#[cfg(target_os = "linux")]
const WRITE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// The state of the routes. Each request also has an `Extension<Arc<Client>>` and an `Extension<Principal>`.
#[derive(Clone)]
struct Admin {
    service: Arc<Service>,
    /// One permit for each request in progress that can wait for other brokers. Used only in a cluster.
    requests: Arc<Semaphore>,
    /// One permit for each request in progress, except for those that have other limits or must never wait.
    turns: Arc<Semaphore>,
    /// One permit for each byte of the publishes and large schemas that are being received or handled.
    published_bytes: Arc<Semaphore>,
    /// One permit for each CPU. Without them, each publish that is being encoded would start a thread.
    encoders: Arc<Semaphore>,
    gateway: Arc<Gateway>,
}

impl Admin {
    fn new(service: Arc<Service>, entrance: Entrance) -> Self {
        let bytes = service
            .limits
            .max_buffered_bytes
            .max(produce::max_body_bytes(&service))
            .max(MAX_SCHEMA_BODY_BYTES);
        Self {
            requests: Arc::new(Semaphore::new(MAX_CLUSTER_REQUESTS)),
            turns: Arc::new(Semaphore::new(MAX_REQUESTS)),
            published_bytes: Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS))),
            encoders: Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))),
            gateway: Arc::new(Gateway::new(Arc::clone(&service), entrance)),
            service,
        }
    }
}

fn routes() -> Routes {
    let mut routes = Routes::default();
    backup::add_routes(&mut routes);
    brokers::add_routes(&mut routes);
    bundles::add_routes(&mut routes);
    clusters::add_routes(&mut routes);
    console::add_routes(&mut routes);
    messages::add_routes(&mut routes);
    monitoring::add_routes(&mut routes);
    namespaces::add_routes(&mut routes);
    partitions::add_routes(&mut routes);
    permissions::add_routes(&mut routes);
    policies::add_routes(&mut routes);
    produce::add_routes(&mut routes);
    schemas::add_routes(&mut routes);
    subscriptions::add_routes(&mut routes);
    tenants::add_routes(&mut routes);
    topics::add_routes(&mut routes);
    transactions::add_routes(&mut routes);
    unsupported::add_routes(&mut routes);
    websocket::add_routes(&mut routes);
    routes
}

/// Serves the admin API on `ports` until the runtime stops.
pub fn serve(ports: Ports, service: Arc<Service>, entrance: Entrance) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut table = routes();
        if !service.member.is_single() {
            peers::add_routes(&mut table);
        }
        let mut slots = Slots::new(Arc::clone(&service));
        let router = table.into_router(Admin::new(service, entrance));
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT).max_buf_size(MAX_HEAD_BYTES);
        // The buffer can grow past its limit in one read.
        http.max_header_size(MAX_HEAD_BYTES);
        loop {
            let (socket, tls) = ports.next().await;
            let (Ok(address), Ok(server_address)) = (socket.peer_addr(), socket.local_addr()) else {
                continue;
            };
            #[cfg(target_os = "linux")]
            let _limited = socket2::SockRef::from(&socket).set_tcp_user_timeout(Some(WRITE_TIMEOUT));
            let slot = slots.acquire(tls.is_some()).await;
            let client = Arc::new(Client::new(address, server_address, tls.is_some()));
            tokio::spawn(serve_connection(socket, tls, client, slot, http.clone(), router.clone()));
        }
    })
}

/// Serves the requests of one connection, until it is closed, upgraded or evicted.
async fn serve_connection(
    socket: TcpStream,
    tls: Option<Arc<ServerTls>>,
    client: Arc<Client>,
    slot: Arc<Slot>,
    http: http1::Builder,
    router: Router,
) {
    let accepted = tokio::select! {
        accepted = tls::accept(tls, socket) => accepted,
        _ = slot.evicted() => None,
    };
    let Some((stream, name)) = accepted else { return };

    let router = TowerToHyperService::new(router);
    let service = hyper::service::service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(Arc::clone(&client));
        request.extensions_mut().insert(Arc::downgrade(&slot));
        if let Some(name) = &name {
            request.extensions_mut().insert(name.clone());
        }
        guard::normalize_path(request.uri_mut());
        hyper::service::Service::call(&router, request)
    });

    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service).with_upgrades());
    let served = tokio::select! {
        // A request that has already arrived is answered.
        biased;
        served = &mut connection => served,
        eviction = slot.evicted() => {
            tracing::debug!(client = %client.address, ?eviction, "HTTP connection evicted");
            if eviction == Eviction::Stranger {
                return;
            }
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, "HTTP connection closed");
    }
}
