//! The routes of the features that Folio does not have, other than the policies of namespaces and topics.
//!
//! Consoles fail if they cannot read these, so each feature reads as unused. Enabling one fails with status 501.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use folio_broker::Position;
use folio_service::transport::Client;
use folio_service::util::unknown;
use serde::Deserialize;
use serde_json::{Value, json};

use super::messages::id_json;
use super::topics::require_single;
use super::{Access, Admin, Failure, Placement, Routes, TOPIC, TopicPath, brokers, clusters, parse_body};

const CLUSTER: &str = "/admin/v2/clusters/{cluster}";

#[derive(Deserialize)]
struct ClusterPath {
    cluster: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Migration {
    migrated: bool,
}

/// Returns `true` if a request's body is empty, or is JSON that asks for nothing.
pub(super) fn is_unset(body: &[u8]) -> bool {
    body.is_empty() || serde_json::from_slice(body).is_ok_and(|value| unknown::is_unset(&value))
}

fn refused(feature: &str) -> Failure {
    Failure::new(
        StatusCode::NOT_IMPLEMENTED,
        format!("Folio does not have {feature}, so nothing was changed"),
    )
}

fn not_found(feature: &str) -> Failure {
    Failure::new(StatusCode::NOT_FOUND, format!("it does not exist, because Folio does not have {feature}"))
}

pub(super) fn add_routes(routes: &mut Routes) {
    add_cluster_routes(routes);

    routes.at("/admin/v2/resourcegroups").get(Access::Superuser, async || Json(json!([])));
    routes
        .at("/admin/v2/resourcegroups/{name}")
        .get(Access::Superuser, async || not_found("resource groups"))
        .put(Access::Superuser, async || refused("resource groups"))
        .delete(Access::Superuser, async || not_found("resource groups"));

    routes.at("/admin/v2/bookies/all").get(Access::Superuser, async || Json(json!({ "bookies": [] })));
    routes.at("/admin/v2/bookies/racks-info").get(Access::Superuser, async || Json(json!({})));

    routes
        .at(&format!("{TOPIC}/offload"))
        .on(Placement::AnyBroker)
        .get(Access::NamespaceAdmin, offload_status)
        .put(Access::NamespaceAdmin, async || refused("offloading"));
}

fn add_cluster_routes(routes: &mut Routes) {
    let domains = format!("{CLUSTER}/failureDomains");
    routes.at(&domains).get(Access::Superuser, async |admin, path| of_cluster(admin, path, Json(json!({}))));
    routes
        .at(&format!("{domains}/{{name}}"))
        .get(Access::Superuser, async || not_found("failure domains"))
        .post(Access::Superuser, async || refused("failure domains"))
        .delete(Access::Superuser, async || not_found("failure domains"));

    let isolation = format!("{CLUSTER}/namespaceIsolationPolicies");
    routes
        .at(&isolation)
        .get(Access::Superuser, async |admin, path| of_cluster(admin, path, Json(json!({}))));
    routes.at(&format!("{isolation}/brokers")).get(Access::Superuser, isolation_of_brokers);
    routes.at(&format!("{isolation}/brokers/{{broker}}")).get(Access::Superuser, isolation_of_broker);
    routes
        .at(&format!("{isolation}/{{name}}"))
        .get(Access::Superuser, async || not_found("namespace isolation policies"))
        .post(Access::Superuser, async || refused("namespace isolation policies"))
        .delete(Access::Superuser, async |admin, path| of_cluster(admin, path, StatusCode::NO_CONTENT));

    routes
        .at(&format!("{CLUSTER}/migrate"))
        .get(Access::Superuser, async |admin, path| {
            of_cluster(admin, path, Json(json!({ "migrated": false })))
        })
        .post(Access::Superuser, set_migration);
}

/// Returns `response` if the cluster exists.
fn of_cluster<T>(
    State(admin): State<Admin>,
    Path(path): Path<ClusterPath>,
    response: T,
) -> Result<T, Failure> {
    clusters::check_exists(&admin.service, &path.cluster).map(|()| response)
}

fn not_isolated(broker: &str) -> Value {
    json!({ "brokerName": broker, "primary": false, "namespaceRegex": [] })
}

async fn isolation_of_brokers(
    admin: State<Admin>,
    Extension(client): Extension<Arc<Client>>,
    path: Path<ClusterPath>,
) -> Result<Json<Value>, Failure> {
    let live = brokers::brokers(&admin, &client).await?;
    of_cluster(admin, path, Json(live.keys().map(|id| not_isolated(id)).collect()))
}

async fn isolation_of_broker(
    State(admin): State<Admin>,
    Path((cluster, broker)): Path<(String, String)>,
) -> Result<Json<Value>, Failure> {
    clusters::check_exists(&admin.service, &cluster)?;
    Ok(Json(not_isolated(&broker)))
}

async fn set_migration(
    admin: State<Admin>,
    path: Path<ClusterPath>,
    Query(migration): Query<Migration>,
    body: Bytes,
) -> Result<(), Failure> {
    let mut urls: Value = if body.is_empty() { Value::Null } else { parse_body(&body, "an object of URLs")? };
    // The Java client also sends whether the object has no URL.
    if let Some(fields) = urls.as_object_mut() {
        fields.remove("empty");
    }

    if migration.migrated || !unknown::is_unset(&urls) {
        return Err(refused("the migration of clients to another cluster"));
    }
    of_cluster(admin, path, ())
}

async fn offload_status(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Json<Value>, Failure> {
    require_single(&admin, &path.name()?).await?;
    let first = id_json(Position::EARLIEST, None, None);
    Ok(Json(json!({ "status": "NOT_RUN", "lastError": "", "firstUnoffloadedMessage": first })))
}
