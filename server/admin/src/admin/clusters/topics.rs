//! The routes for the replication clusters of a single topic.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use folio_service::names::TopicName;

use super::{check_allowed, compare, precondition};
use crate::admin::policies::{not_enforced, partition_refused};
use crate::admin::{Access, Admin, Failure, Placement, Routes, TOPIC, TopicPath, parse_body, topics};

pub(super) fn add_routes(routes: &mut Routes) {
    // Removing the list can also start replication, to the clusters of the namespace.
    routes
        .at(&format!("{TOPIC}/replication"))
        .on(Placement::AnyBroker)
        .get(Access::NamespaceAdmin, get)
        .post(Access::TenantAdmin, set)
        .delete(Access::TenantAdmin, delete);
}

#[derive(Clone, Copy, Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Flags {
    /// Whether to return the namespace's list if the topic has none.
    applied: bool,
    is_global: bool,
}

/// Returns the name of the topic if it exists and is not a partition.
async fn resolve(admin: &Admin, path: &TopicPath) -> Result<TopicName, Failure> {
    let name = path.name()?;
    if name.parent().is_some() {
        return Err(partition_refused("replication"));
    }
    topics::existing(admin, &name).await?;
    Ok(name)
}

async fn get(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(flags): Query<Flags>,
) -> Result<Response, Failure> {
    let name = resolve(&admin, &path).await?;
    let replication = &admin.service.replication;
    let clusters = match (flags.applied, flags.is_global) {
        (true, _) if !name.is_persistent => Some(vec![admin.service.settings.cluster.clone()]),
        (true, true) => Some(replication.clusters_of(&name.namespace)),
        (true, false) => Some(replication.applied_clusters(&name)),
        (false, true) => None,
        (false, false) => replication.own_clusters(&name),
    };
    Ok(clusters.map_or_else(|| StatusCode::OK.into_response(), |clusters| Json(clusters).into_response()))
}

async fn set(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(flags): Query<Flags>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    if flags.is_global {
        return Err(not_enforced("global topic policies"));
    }
    if !path.name()?.is_persistent {
        return Err(precondition("replication can be enabled only on persistent topics"));
    }

    let clusters = parse_body::<Option<BTreeSet<String>>>(&body, "an array of cluster names")?;
    let (clusters, service) = (Vec::from_iter(clusters.unwrap_or_default()), &admin.service);
    let name = resolve(&admin, &path).await?;
    let local = &service.settings.cluster;
    if !clusters.contains(local) {
        return Err(precondition(format!(
            "the replication clusters must include the local cluster, {local:?}"
        )));
    }
    let (tenant, _) = name.namespace.split_once('/').unwrap_or_default();
    check_allowed(service, tenant, &clusters)?;
    compare::topic(service, &name, &clusters).await?;

    // The topic or a cluster may have been deleted during the comparison.
    let changing = service.catalog.lock_changes().await?;
    resolve(&admin, &path).await?;
    check_allowed(service, tenant, &clusters)?;
    changing.finish(service.replication.set_topic_clusters(&name, Some(&clusters))).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn delete(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(flags): Query<Flags>,
) -> Result<StatusCode, Failure> {
    let changing = admin.service.catalog.lock_changes().await?;
    let (name, replication) = (path.name()?, &admin.service.replication);
    // An interrupted deletion can leave a list without its topic.
    if flags.is_global || name.parent().is_some() || replication.own_clusters(&name).is_none() {
        resolve(&admin, &path).await?;
    }
    if name.is_persistent && !flags.is_global {
        changing.finish(replication.set_topic_clusters(&name, None)).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
