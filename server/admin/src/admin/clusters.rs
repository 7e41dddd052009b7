//! The routes for clusters, and the replication of namespaces.

mod compare;
mod peers;
mod topics;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use folio_service::catalog::{Key, Kind};
use folio_service::cluster::Urls;
use folio_service::replication::{self, CLUSTER_DATA, Cluster};
use folio_service::service::Service;
use folio_service::transport::Client;

use super::namespaces::existing;
use super::request::url_host;
use super::{Access, Admin, Failure, NAMESPACE, NamespacePath, Routes, parse_body};

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/admin/v2/clusters").get(Access::Authenticated, list);
    routes
        .at("/admin/v2/clusters/{cluster}")
        .get(Access::Superuser, get)
        .put(Access::Superuser, create)
        .post(Access::Superuser, update)
        .delete(Access::Superuser, delete);
    // Setting the clusters makes the server publish to them with its own token.
    routes
        .at(&format!("{NAMESPACE}/replication"))
        .get(Access::NamespaceAdmin, get_replication)
        .post(Access::TenantAdmin, set_replication);
    peers::add_routes(routes);
    topics::add_routes(routes);
}

fn precondition(reason: impl std::fmt::Display) -> Failure {
    Failure::new(StatusCode::PRECONDITION_FAILED, reason)
}

/// Returns the record whose field of the local cluster's name has the data that was set for it.
///
/// A cluster's record with that name would mean that the server replicates to itself, and stop it from starting.
fn local_record() -> Key {
    Key::new(Kind::Server, "cluster")
}

/// Returns the record of `name`, which must not be the local cluster.
fn stored(service: &Service, name: &str) -> Result<Cluster, Failure> {
    if name == service.settings.cluster {
        return Err(precondition("the local cluster cannot be deleted"));
    }
    Cluster::stored(&service.catalog, name).ok_or_else(|| missing(name))
}

fn missing(name: &str) -> Failure {
    Failure::new(StatusCode::NOT_FOUND, format!("the cluster {name:?} does not exist"))
        .with_phrase("Cluster does not exist")
}

/// Fails with status 404 unless the cluster `name` exists.
pub(super) fn check_exists(service: &Service, name: &str) -> Result<(), Failure> {
    if service.replication.cluster_exists(name) { Ok(()) } else { Err(missing(name)) }
}

/// Returns the data that was set for the cluster `name`, which may be the local one.
fn data(service: &Service, name: &str) -> Result<Cluster, Failure> {
    if name == service.settings.cluster {
        return Ok(service.catalog.get(&local_record(), name).unwrap_or_default());
    }
    stored(service, name)
}

/// Returns a namespace or topic that replicates to the cluster `name`.
fn user_of(service: &Service, name: &str) -> Option<String> {
    let mut lists = service.replication.cluster_lists(None).into_iter();
    lists.find(|(_, clusters)| clusters.iter().any(|used| used == name)).map(|(user, _)| user)
}

fn parse_cluster(service: &Service, body: &[u8]) -> Result<Cluster, Failure> {
    let invalid = |reason| Failure::new(StatusCode::BAD_REQUEST, reason);
    let cluster = Cluster::from_fields(parse_body(body, "the cluster's data")?).map_err(invalid)?;
    if cluster.has_credentials_in_files() && service.security.is_open() {
        // Anyone could make the server send one of its files to an address of their choice.
        let reason = "`authenticationParameters` may name a file only if this server has authorization \
                      enabled; pass the token, or set `brokerClientAuthenticationParameters`";
        return Err(invalid(reason.to_owned()));
    }
    if let Some(Err(cause)) = cluster.login() {
        return Err(invalid(format!("invalid `authenticationParameters`: {cause}")));
    }
    Ok(cluster)
}

async fn store(service: &Service, name: &str, cluster: Option<Cluster>) -> Result<(), Failure> {
    if name == service.settings.cluster {
        return Ok(service.change(&local_record(), name, cluster).await?);
    }
    Ok(service.change(&Cluster::key(name), CLUSTER_DATA, cluster).await?)
}

async fn list(State(Admin { service, .. }): State<Admin>) -> Json<BTreeSet<String>> {
    let others = service.catalog.names(Kind::Cluster, "").into_iter();
    Json(others.chain([service.settings.cluster.clone()]).collect())
}

async fn get(
    State(Admin { service, .. }): State<Admin>,
    Extension(client): Extension<Arc<Client>>,
    Path(name): Path<String>,
) -> Result<Json<Cluster>, Failure> {
    let mut cluster = Cluster { has_declined_tls: false, ..data(&service, &name)? };

    // Setting only the peers does not replace the local cluster's URLs.
    let is_unset = Cluster { peer_cluster_names: None, ..cluster.clone() } == Cluster::default();
    if name == service.settings.cluster && is_unset {
        let urls = local_urls(&service, &client);
        cluster.service_url = urls.http;
        cluster.service_url_tls = urls.https;
        cluster.broker_service_url = urls.binary;
        cluster.broker_service_url_tls = urls.binary_tls;
    }
    Ok(Json(cluster))
}

/// Returns the URLs at which `client` reaches this server.
pub(super) fn local_urls(service: &Service, client: &Client) -> Urls {
    let settings = &service.settings;
    let url = |scheme: &str, listener: Option<SocketAddr>| {
        let port = listener?.port();
        Some(match &settings.advertised_host {
            Some(host) => format!("{scheme}://{}:{port}", url_host(host)),
            None => format!("{scheme}://{}", SocketAddr::new(client.server_address.ip(), port)),
        })
    };
    Urls {
        http: url("http", settings.http.plain),
        https: url("https", settings.http.tls),
        binary: url("pulsar", settings.binary.plain),
        binary_tls: url("pulsar+ssl", settings.binary.tls),
        ..Urls::default()
    }
}

async fn create(State(admin): State<Admin>, Path(name): Path<String>, body: Bytes) -> Result<(), Failure> {
    replication::validate_cluster_name(&name).map_err(precondition)?;
    let cluster = parse_cluster(&admin.service, &body)?;
    let changing = admin.service.catalog.lock_changes().await?;
    if admin.service.replication.cluster_exists(&name) {
        return Err(Failure::new(StatusCode::CONFLICT, format!("the cluster {name:?} already exists"))
            .with_phrase("Cluster already exists"));
    }
    changing.finish(store(&admin.service, &name, Some(cluster))).await
}

async fn update(State(admin): State<Admin>, Path(name): Path<String>, body: Bytes) -> Result<(), Failure> {
    let cluster = parse_cluster(&admin.service, &body)?;
    let changing = admin.service.catalog.lock_changes().await?;
    if name == admin.service.settings.cluster {
        return changing.finish(store(&admin.service, &name, Some(cluster))).await;
    }
    stored(&admin.service, &name)?;
    if let Err(cause) = cluster.addresses(&admin.service.live.current().security)
        && let Some(user) = user_of(&admin.service, &name)
    {
        return Err(precondition(format!("{user} replicates to the cluster {name:?}, and {cause}")));
    }
    changing.finish(store(&admin.service, &name, Some(cluster))).await
}

async fn delete(State(admin): State<Admin>, Path(name): Path<String>) -> Result<StatusCode, Failure> {
    let changing = admin.service.catalog.lock_changes().await?;
    stored(&admin.service, &name)?;
    if let Some(user) = user_of(&admin.service, &name) {
        return Err(precondition(format!("{user} replicates to the cluster {name:?}"))
            .with_phrase("Cluster not empty"));
    }
    changing.finish(store(&admin.service, &name, None)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn get_replication(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
) -> Result<Json<Vec<String>>, Failure> {
    Ok(Json(admin.service.replication.clusters_of(&existing(&admin, &path).await?)))
}

/// Checks that a namespace or topic of `tenant` may be replicated to `clusters`.
fn check_allowed(service: &Service, tenant: &str, clusters: &[String]) -> Result<(), Failure> {
    let validated = service.replication.validate_clusters(tenant, clusters);
    validated.map_err(|reason| Failure::new(StatusCode::FORBIDDEN, reason))
}

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ReplicationFlags {
    compare_topic_partitions: bool,
}

async fn set_replication(
    State(admin): State<Admin>,
    Path(path): Path<NamespacePath>,
    Query(flags): Query<ReplicationFlags>,
    body: Bytes,
) -> Result<(), Failure> {
    let clusters = Vec::from_iter(parse_body::<BTreeSet<String>>(&body, "an array of cluster names")?);
    if clusters.is_empty() || clusters.iter().any(|name| name == "global") {
        return Err(precondition("the list of clusters must not be empty, or contain `global`"));
    }

    if flags.compare_topic_partitions {
        let namespace = existing(&admin, &path).await?;
        // The server's credentials must not be used on a cluster that the tenant may not use.
        check_allowed(&admin.service, &path.tenant, &clusters)?;
        compare::namespace(&admin.service, &namespace, &clusters).await?;
    }

    let changing = admin.service.catalog.lock_changes().await?;
    let namespace = existing(&admin, &path).await?;
    check_allowed(&admin.service, &path.tenant, &clusters)?;
    changing.finish(admin.service.replication.set_clusters(&namespace, &clusters)).await?;
    Ok(())
}
