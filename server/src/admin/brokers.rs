//! The routes for the server and its settings.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use folio_broker::ledger::ask;
use folio_broker::ledger::storage::StoreError;
use serde_json::{Value, json};

use super::request::url_host;
use super::{Access, Admin, Failure, Routes};
use crate::config::dynamic;
use crate::connection::Client;

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/status.html").get(Access::Public, status);
    routes.at("/admin/v2/brokers/health").get(Access::Authenticated, health);
    routes.at("/admin/v2/brokers/ready").get(Access::Authenticated, async || bare("ok"));
    routes
        .at("/admin/v2/brokers/version")
        .get(Access::Authenticated, async || bare(env!("CARGO_PKG_VERSION")));
    routes.at("/admin/v2/brokers").get(Access::Superuser, list);
    routes.at("/admin/v2/brokers/{cluster}").get(Access::Superuser, list_cluster);
    routes.at("/admin/v2/brokers/leaderBroker").get(Access::Superuser, leader);
    routes.at("/admin/v2/brokers/configuration").get(Access::Superuser, async || Json(dynamic::names()));
    routes.at("/admin/v2/brokers/configuration/values").get(Access::Superuser, overrides);
    routes.at("/admin/v2/brokers/configuration/runtime").get(Access::Superuser, runtime);
    routes.at("/admin/v2/brokers/configuration/{name}").delete(Access::Superuser, delete);
    routes.at("/admin/v2/brokers/configuration/{name}/{value}").post(Access::Superuser, update);
}

/// Returns `text` as Pulsar does: labelled as JSON, but without quotes.
fn bare(text: &'static str) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], text)
}

/// Tells a load balancer whether to use this server.
async fn status(State(admin): State<Admin>) -> Result<&'static str, Failure> {
    if admin.service.settings.status_file.as_ref().is_some_and(|path| !path.is_file()) {
        return Err(Failure::new(StatusCode::NOT_FOUND, "the file at `statusFilePath` does not exist"));
    }
    Ok("OK")
}

/// Checks that the metadata can be read and that the log has not failed, without changing either.
async fn health(State(admin): State<Admin>) -> Result<impl IntoResponse, Failure> {
    let parts = admin.service.broker.ledger_factory().parts();
    let read = ask(|done| parts.metadata.get("health", done)).await.map(drop);
    // No ledger has a negative ID, so the request only passes through the log's writer.
    let written = match ask(|done| parts.log.close(-1, 0, done)).await {
        Ok(_) | Err(StoreError::NoSuchLedger(_) | StoreError::Busy) => Ok(()),
        Err(error) => Err(error),
    };
    read.and(written).map_err(|error| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, error))?;
    Ok(bare("ok"))
}

/// Returns the server's host and HTTP port, which Pulsar uses as the ID of a broker.
fn broker_id(admin: &Admin, client: &Client) -> String {
    let address = client.server_address;
    match &admin.service.settings.advertised_host {
        Some(host) => format!("{}:{}", url_host(host), address.port()),
        None => address.to_string(),
    }
}

async fn list(State(admin): State<Admin>, Extension(client): Extension<Arc<Client>>) -> Json<[String; 1]> {
    Json([broker_id(&admin, &client)])
}

async fn list_cluster(
    State(admin): State<Admin>,
    client: Extension<Arc<Client>>,
    Path(cluster): Path<String>,
) -> Result<Json<[String; 1]>, Failure> {
    let local = &admin.service.settings.cluster;
    if cluster != *local {
        let reason = format!("this server lists only the brokers of its own cluster, {local}");
        return Err(Failure::new(StatusCode::NOT_FOUND, reason));
    }
    Ok(list(State(admin), client).await)
}

async fn leader(State(admin): State<Admin>, Extension(client): Extension<Arc<Client>>) -> Json<Value> {
    let (id, scheme) = (broker_id(&admin, &client), if client.has_tls { "https" } else { "http" });
    Json(json!({ "serviceUrl": format!("{scheme}://{id}"), "brokerId": id }))
}

async fn overrides(State(admin): State<Admin>) -> impl IntoResponse {
    Json(dynamic::overrides(&admin.service))
}

async fn runtime(State(admin): State<Admin>) -> impl IntoResponse {
    Json(dynamic::runtime(&admin.service))
}

async fn update(
    State(admin): State<Admin>,
    Path((name, value)): Path<(String, String)>,
) -> Result<(), Failure> {
    let _changing = admin.changing.lock().await;
    Ok(dynamic::change(&admin.service, &name, Some(&value)).await?)
}

async fn delete(State(admin): State<Admin>, Path(name): Path<String>) -> Result<(), Failure> {
    let _changing = admin.changing.lock().await;
    Ok(dynamic::change(&admin.service, &name, None).await?)
}
