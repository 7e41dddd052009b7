//! The routes for clusters, and the replication of namespaces.

mod compare;
mod topics;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use folio_service::catalog::{Key, Kind};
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
    let missing = || Failure::new(StatusCode::NOT_FOUND, format!("the cluster {name:?} does not exist"));
    Cluster::stored(&service.catalog, name).ok_or_else(missing)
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
    let settings = &service.settings;
    let shown = |cluster| Json(Cluster { has_declined_tls: false, ..cluster });
    if name != settings.cluster {
        return stored(&service, &name).map(shown);
    }
    if let Some(updated) = service.catalog.get(&local_record(), &name) {
        return Ok(shown(updated));
    }
    let url = |scheme: &str, listener: Option<SocketAddr>| {
        let port = listener?.port();
        Some(match &settings.advertised_host {
            Some(host) => format!("{scheme}://{}:{port}", url_host(host)),
            None => format!("{scheme}://{}", SocketAddr::new(client.server_address.ip(), port)),
        })
    };
    Ok(Json(Cluster {
        service_url: url("http", settings.http.plain),
        service_url_tls: url("https", settings.http.tls),
        broker_service_url: url("pulsar", settings.binary.plain),
        broker_service_url_tls: url("pulsar+ssl", settings.binary.tls),
        ..Cluster::default()
    }))
}

async fn create(State(admin): State<Admin>, Path(name): Path<String>, body: Bytes) -> Result<(), Failure> {
    replication::validate_cluster_name(&name).map_err(precondition)?;
    let cluster = parse_cluster(&admin.service, &body)?;
    let changing = admin.service.catalog.lock_changes().await?;
    if admin.service.replication.cluster_exists(&name) {
        return Err(Failure::new(StatusCode::CONFLICT, format!("the cluster {name:?} already exists")));
    }
    changing.finish(store(&admin.service, &name, Some(cluster))).await
}

async fn update(State(admin): State<Admin>, Path(name): Path<String>, body: Bytes) -> Result<(), Failure> {
    let cluster = parse_cluster(&admin.service, &body)?;
    let changing = admin.service.catalog.lock_changes().await?;
    if name == admin.service.settings.cluster {
        return Ok(changing.finish(admin.service.change(&local_record(), &name, cluster)).await?);
    }
    stored(&admin.service, &name)?;
    if let Err(cause) = cluster.addresses(&admin.service.settings.security)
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
        return Err(precondition(format!("{user} replicates to the cluster {name:?}")));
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
