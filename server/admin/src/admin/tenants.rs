//! The routes that list, create, read, update and delete tenants.

use std::collections::{BTreeMap, BTreeSet};

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_service::catalog::{Key, Kind, Record};
use folio_service::names::validate_namespace;
use folio_service::replication::ALLOWED_CLUSTERS;
use folio_service::security::{ADMIN_ROLES, validate_role};
use folio_service::util::unknown;

use super::namespaces::DeleteFlags;
use super::{Access, Admin, Failure, Routes, parse_body};

#[derive(serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct TenantInfo {
    admin_roles: Option<BTreeSet<String>>,
    allowed_clusters: Option<BTreeSet<String>>,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/admin/v2/tenants").get(Access::Superuser, list);
    routes
        .at("/admin/v2/tenants/{tenant}")
        .get(Access::Superuser, get)
        .put(Access::Superuser, create)
        .post(Access::Superuser, update)
        .delete(Access::Superuser, delete);
}

fn invalid(reason: impl std::fmt::Display) -> Failure {
    Failure::new(StatusCode::PRECONDITION_FAILED, reason)
}

fn validate_name(tenant: &str) -> Result<(), Failure> {
    validate_namespace(&format!("{tenant}/n"))
        .map_err(|_| invalid("the name of a tenant must be at most 448 letters, digits and `-_=:.`"))
}

/// Fails with status 404 unless `tenant` exists.
pub(super) async fn check_exists(admin: &Admin, tenant: &str) -> Result<(), Failure> {
    validate_name(tenant)?;
    if admin.service.tenant_exists(tenant).await? {
        return Ok(());
    }
    Err(Failure::new(StatusCode::NOT_FOUND, format!("the tenant {tenant} does not exist"))
        .with_phrase("Tenant does not exist"))
}

async fn list(State(admin): State<Admin>) -> Result<Json<BTreeSet<String>>, Failure> {
    Ok(Json(admin.service.tenants().await?))
}

async fn get(State(admin): State<Admin>, Path(tenant): Path<String>) -> Result<Json<TenantInfo>, Failure> {
    check_exists(&admin, &tenant).await?;
    let service = &admin.service;
    let record = service.catalog.record(&Key::tenant(&tenant)).unwrap_or_default();
    // A tenant without a record may use every cluster.
    let all_clusters = || {
        let remotes = service.catalog.names(Kind::Cluster, "");
        Some(remotes.into_iter().chain([service.settings.cluster.clone()]).collect())
    };
    Ok(Json(TenantInfo {
        admin_roles: Some(record.get(ADMIN_ROLES).unwrap_or_default()),
        allowed_clusters: record.get(ALLOWED_CLUSTERS).or_else(all_clusters),
    }))
}

async fn create(
    State(admin): State<Admin>,
    Path(tenant): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    validate_name(&tenant)?;
    let _changing = admin.service.catalog.lock_changes().await?;
    if admin.service.tenant_exists(&tenant).await? {
        return Err(Failure::new(StatusCode::CONFLICT, format!("the tenant {tenant} already exists"))
            .with_phrase("Tenant already exists"));
    }
    store(&admin, &tenant, &body).await
}

async fn update(
    State(admin): State<Admin>,
    Path(tenant): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let _changing = admin.service.catalog.lock_changes().await?;
    check_exists(&admin, &tenant).await?;
    store(&admin, &tenant, &body).await
}

/// Replaces the roles and the clusters of `tenant`.
async fn store(admin: &Admin, tenant: &str, body: &[u8]) -> Result<StatusCode, Failure> {
    let service = &admin.service;
    let body: &[u8] = if body.is_empty() { b"{}" } else { body };
    let expected = "an object with `adminRoles` and `allowedClusters`";
    let (fields, info): (BTreeMap<_, _>, TenantInfo) =
        (parse_body(body, expected)?, parse_body(body, expected)?);
    unknown::ignore("a tenant", &fields, &["adminRoles", "allowedClusters"]).map_err(|cause| {
        Failure::new(StatusCode::BAD_REQUEST, format!("the body must be {expected}: {cause}"))
    })?;
    let (roles, clusters) = (info.admin_roles.unwrap_or_default(), info.allowed_clusters.unwrap_or_default());
    roles.iter().try_for_each(|role| validate_role(role)).map_err(invalid)?;
    if clusters.is_empty() {
        return Err(invalid("`allowedClusters` must name at least one cluster"));
    }
    if let Some(cluster) = clusters.iter().find(|cluster| !service.replication.cluster_exists(cluster)) {
        return Err(
            invalid(format!("the cluster {cluster:?} does not exist")).with_phrase("Clusters do not exist")
        );
    }
    for (user, used) in service.replication.cluster_lists(Some(tenant)) {
        if let Some(cluster) = used.iter().find(|cluster| !clusters.contains(*cluster)) {
            return Err(invalid(format!(
                "{cluster} must stay allowed: it is a replication cluster of {user}"
            )));
        }
    }
    let change = |record: &mut Record| {
        record.set(ADMIN_ROLES, roles);
        record.set(ALLOWED_CLUSTERS, clusters);
    };
    service.catalog.update(&Key::tenant(tenant), change).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn delete(
    State(admin): State<Admin>,
    Path(tenant): Path<String>,
    Query(flags): Query<DeleteFlags>,
) -> Result<StatusCode, Failure> {
    let mut changing = admin.service.catalog.lock_changes().await?;
    check_exists(&admin, &tenant).await?;
    let mut deleted = BTreeSet::new();
    loop {
        // Namespaces can be created meanwhile. One that running clients bring back is not deleted again.
        let mut namespaces = admin.service.namespaces_of(&tenant).await?;
        namespaces.retain(|namespace| deleted.insert(namespace.clone()));
        let Some(first) = namespaces.first() else { break };
        if !flags.force {
            let reason =
                format!("the tenant still has the namespace {first}; delete it, or pass `force=true`");
            return Err(Failure::new(StatusCode::CONFLICT, reason)
                .with_phrase("The tenant still has active namespaces"));
        }
        for namespace in namespaces {
            admin.service.delete_namespace(&namespace, true, &mut changing).await?;
        }
    }
    admin.service.delete_tenant(&tenant).await?;
    Ok(StatusCode::NO_CONTENT)
}
