//! The routes for a cluster's peers, which are only stored and returned.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::{data, precondition, store};
use crate::admin::{Access, Admin, Failure, Routes, parse_body};

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at("/admin/v2/clusters/{cluster}/peers").get(Access::Superuser, get).post(Access::Superuser, set);
}

async fn get(State(admin): State<Admin>, Path(name): Path<String>) -> Result<Response, Failure> {
    Ok(match data(&admin.service, &name)?.peer_cluster_names {
        Some(peers) => Json(peers).into_response(),
        None => StatusCode::OK.into_response(),
    })
}

async fn set(
    State(admin): State<Admin>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let service = &admin.service;
    let peers: Option<Vec<String>> =
        if body.is_empty() { None } else { parse_body(&body, "an array of cluster names")? };

    let changing = service.catalog.lock_changes().await?;
    let mut cluster = data(service, &name)?;
    // As in Pulsar, only this route checks the names. Two new clusters can therefore name each other.
    for peer in peers.iter().flatten() {
        if *peer == name {
            return Err(precondition(format!("the cluster {name:?} cannot be its own peer")));
        }
        if !service.replication.cluster_exists(peer) {
            return Err(precondition(format!("the peer cluster {peer:?} does not exist")));
        }
    }

    cluster.set_peers(peers);
    changing.finish(store(service, &name, Some(cluster))).await?;
    Ok(StatusCode::NO_CONTENT)
}
