//! The admin API, with the paths, bodies and status codes of Pulsar's REST API.

mod backup;
mod brokers;
mod bundles;
mod clusters;
mod console;
mod failure;
mod forward;
mod guard;
mod listener;
mod lobby;
mod messages;
mod monitoring;
mod namespaces;
mod origin;
mod partitions;
mod peers;
mod permissions;
mod placement;
mod policies;
mod probes;
mod produce;
mod repeats;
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

use std::sync::Arc;

use folio_net::accept::{Entrance, Ports};
use folio_net::websocket::Gateway;
use folio_service::security::Access;
use folio_service::service::Service;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use self::failure::Failure;
use self::guard::MAX_SCHEMA_BODY_BYTES;
use self::listener::Site;
use self::placement::Placement;
use self::repeats::Repeats;
use self::request::{NAMESPACE, NamespacePath, TOPIC, TopicPath, parse_body};
use self::routes::Routes;
use self::slots::MAX_REQUESTS;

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
    repeats: Arc<Repeats>,
}

impl Admin {
    fn new(service: Arc<Service>, entrance: Entrance) -> Self {
        let bytes = service
            .limits
            .max_buffered_bytes
            .max(produce::max_body_bytes(&service))
            .max(MAX_SCHEMA_BODY_BYTES);
        Self {
            requests: Arc::new(Semaphore::new(service.settings.descriptors.max_cluster_requests())),
            turns: Arc::new(Semaphore::new(MAX_REQUESTS)),
            published_bytes: Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS))),
            encoders: Arc::new(Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from))),
            gateway: Arc::new(Gateway::new(Arc::clone(&service), entrance)),
            repeats: Arc::default(),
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
    probes::add_routes(&mut routes);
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

/// Serves the admin API on `ports`, and only the probes on `probe_ports`, until the runtime stops.
pub fn serve(
    ports: Ports,
    probe_ports: Ports,
    service: Arc<Service>,
    entrance: Entrance,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut table = routes();
        if !service.member.is_single() {
            peers::add_routes(&mut table);
        }

        let admin = Admin::new(Arc::clone(&service), entrance);
        let probes = Site { ports: probe_ports, router: probes::router(admin.clone()) };
        listener::serve([Site { ports, router: table.into_router(admin) }, probes], service).await;
    })
}
