//! The routes for the server and its settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use folio_broker::ledger::ask;
use folio_broker::ledger::storage::StoreError;
use folio_service::config::dynamic;
use folio_service::security::Principal;
use folio_service::transport::Client;
use serde_json::{Value, json};

use super::request::url_host;
use super::{Access, Admin, Failure, Placement, Routes};

/// How long the health check of a cluster's broker waits for etcd.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/admin/v2/brokers/health").on(Placement::ThisProcess).get(Access::Authenticated, health);
    routes
        .at("/admin/v2/brokers/ready")
        .on(Placement::ThisProcess)
        .get(Access::Authenticated, async || bare("ok"));
    routes
        .at("/admin/v2/brokers/version")
        .on(Placement::ThisProcess)
        .get(Access::Authenticated, async || bare(env!("CARGO_PKG_VERSION")));
    routes.at("/admin/v2/brokers/backlog-quota-check").get(Access::Superuser, check_quotas);
    routes.at("/admin/v2/brokers/resume-replication").post(Access::Superuser, resume_replication);
    routes.at("/admin/v2/brokers/internal-configuration").get(Access::Superuser, metadata_stores);
    routes.at("/admin/v2/brokers").get(Access::Superuser, list);
    routes.at("/admin/v2/brokers/{cluster}").get(Access::Superuser, list_cluster);
    routes.at("/admin/v2/brokers/leaderBroker").get(Access::Superuser, leader);
    routes.at("/admin/v2/brokers/configuration").get(Access::Superuser, async || Json(dynamic::names()));
    routes.at("/admin/v2/brokers/configuration/values").get(Access::Superuser, overrides);
    routes.at("/admin/v2/brokers/configuration/runtime").get(Access::Superuser, runtime);
    routes.at("/admin/v2/brokers/configuration/{name}").delete(Access::Superuser, delete);
    routes.at("/admin/v2/brokers/configuration/{name}/{value}").post(Access::Superuser, update);
}

async fn resume_replication(State(admin): State<Admin>) -> Result<StatusCode, Failure> {
    admin.service.replication.resume().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns `text` as Pulsar does: labelled as JSON, but without quotes.
fn bare(text: &'static str) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], text)
}

/// Checks that the metadata can be read and that the store accepts writes, without changing it.
///
/// A broker of a cluster must instead be a member, reach etcd, and not be stuck on a write.
async fn health(State(admin): State<Admin>) -> Result<impl IntoResponse, Failure> {
    let parts = admin.service.topics.broker.ledger_factory().parts();
    if let Some(cluster) = admin.service.member.cluster() {
        let cause = match tokio::time::timeout(HEALTH_TIMEOUT, ask(|done| parts.metadata.get("health", done)))
            .await
        {
            Ok(Ok(_)) if admin.service.member.has_lease() => match cluster.check_writes() {
                Ok(()) => return Ok(bare("ok")),
                Err(error) => format!("cannot store messages: {error}"),
            },
            Ok(Ok(_)) => "is not a member of its cluster".to_owned(),
            Ok(Err(error)) => format!("cannot reach etcd: {error}"),
            Err(_) => format!("has had no response from etcd in {} seconds", HEALTH_TIMEOUT.as_secs()),
        };
        return Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, format!("this broker {cause}")));
    }
    let read = ask(|done| parts.metadata.get("health", done)).await.map(drop);
    // No ledger has a negative ID, so the request only passes through the log's writer.
    let written = match ask(|done| parts.log.close(-1, 0, done)).await {
        Ok(_) | Err(StoreError::NoSuchLedger(_) | StoreError::Busy) => Ok(()),
        Err(error) => Err(error),
    };
    read.and(written).map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;

    if let Some(error) = admin.service.topics.write_refusal() {
        return Err(Failure::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("this server cannot store messages: {error}"),
        ));
    }
    Ok(bare("ok"))
}

/// Checks the backlog quotas of this broker's open topics.
///
/// A GET may do this, because the periodic check would have the same effect.
async fn check_quotas(State(admin): State<Admin>) -> Result<StatusCode, Failure> {
    admin.service.topics.broker.check_backlogs().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Responds with the address of a cluster's etcd. A single server has no external store.
async fn metadata_stores(State(Admin { service, .. }): State<Admin>) -> Json<BTreeMap<&'static str, String>> {
    // The last two are the former names of the first two, and consoles still read them.
    const FIELDS: [&str; 4] = [
        "metadataStoreUrl",
        "configurationMetadataStoreUrl",
        "zookeeperServers",
        "configurationStoreServers",
    ];

    let settings = service.live.runtime();
    Json(match settings.get("etcdEndpoints").filter(|endpoints| !endpoints.is_empty()) {
        Some(endpoints) => FIELDS.map(|field| (field, format!("etcd:{endpoints}"))).into(),
        None => BTreeMap::new(),
    })
}

/// Returns the admin URL of each live broker by its ID.
pub(super) async fn brokers(admin: &Admin, client: &Client) -> Result<BTreeMap<String, String>, Failure> {
    let (service, address) = (&admin.service, client.server_address);
    let Some(own) = service.member.own_urls() else {
        let id = match &service.settings.advertised_host {
            Some(host) => format!("{}:{}", url_host(host), address.port()),
            None => address.to_string(),
        };
        let url = format!("{}://{id}", if client.has_tls { "https" } else { "http" });
        return Ok([(id, url)].into());
    };
    let live =
        service.member.other_brokers().await?.into_iter().chain(service.member.has_lease().then_some(own));
    let identified = live.filter_map(|urls| {
        let id = urls.id()?.to_owned();
        Some((id, urls.https.clone().filter(|_| client.has_tls).or(urls.http).or(urls.https)?))
    });
    Ok(identified.collect())
}

async fn list(
    State(admin): State<Admin>,
    Extension(client): Extension<Arc<Client>>,
) -> Result<Json<Vec<String>>, Failure> {
    Ok(Json(brokers(&admin, &client).await?.into_keys().collect()))
}

async fn list_cluster(
    State(admin): State<Admin>,
    client: Extension<Arc<Client>>,
    Path(cluster): Path<String>,
) -> Result<Json<Vec<String>>, Failure> {
    let local = &admin.service.settings.cluster;
    if cluster != *local {
        let reason = format!("this server lists only the brokers of its own cluster, {local}");
        return Err(Failure::new(StatusCode::NOT_FOUND, reason));
    }
    list(State(admin), client).await
}

/// Returns the broker with the lowest ID, so that all brokers name the same one. A cluster has no leader.
async fn leader(
    State(admin): State<Admin>,
    Extension(client): Extension<Arc<Client>>,
) -> Result<Json<Value>, Failure> {
    let none = || Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the cluster has no live broker");
    let (id, url) = brokers(&admin, &client).await?.pop_first().ok_or_else(none)?;
    Ok(Json(json!({ "serviceUrl": url, "brokerId": id })))
}

async fn overrides(State(admin): State<Admin>) -> impl IntoResponse {
    Json(admin.service.live.overrides())
}

async fn runtime(State(admin): State<Admin>) -> impl IntoResponse {
    Json(admin.service.live.runtime())
}

async fn update(
    State(admin): State<Admin>,
    Extension(caller): Extension<Principal>,
    Path((name, value)): Path<(String, String)>,
) -> Result<(), Failure> {
    Ok(admin.service.change_setting(&caller, &name, Some(&value)).await?)
}

async fn delete(
    State(admin): State<Admin>,
    Extension(caller): Extension<Principal>,
    Path(name): Path<String>,
) -> Result<(), Failure> {
    Ok(admin.service.change_setting(&caller, &name, None).await?)
}

/// Returns a request's path for the log, without the name and value of a setting, which may be a secret.
pub(super) fn loggable_path(path: &str) -> &str {
    const CONFIGURATION: &str = "/admin/v2/brokers/configuration";
    if path.starts_with(CONFIGURATION) { CONFIGURATION } else { path }
}
