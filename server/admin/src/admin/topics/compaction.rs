//! The routes that start the compaction of a topic and report its state.

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use folio_service::service::steps::Step;
use serde_json::Value;

use super::require_persistent;
use crate::admin::{Access, Admin, Failure, Routes, TOPIC, TopicPath};

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{TOPIC}/compaction"))
        .get(Access::NamespaceAdmin, status)
        .put(Access::NamespaceAdmin, start);
}

/// Starts a run on each partition. Fails if a partition is already running, but still starts the others.
async fn start(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<StatusCode, Failure> {
    let service = &admin.service;
    let name = path.name()?;
    require_persistent(&admin, &name).await?;

    let started: Vec<bool> = service.on_owners(&service.topics.parts(&name), Step::Compact).await?;
    if started.contains(&false) {
        return Err(Failure::new(StatusCode::CONFLICT, format!("a compaction of {name} is already running"))
            .with_phrase("Compaction already in progress"));
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn status(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<Json<Value>, Failure> {
    let name = path.name()?;
    require_persistent(&admin, &name).await?;
    if admin.service.topics.partitions(&name) > 0 {
        let reason = format!("{name} is partitioned; name a partition, such as {}", name.partition(0));
        return Err(Failure::new(StatusCode::NOT_FOUND, reason));
    }

    let mut statuses: Vec<Value> = admin.service.on_owners(&[name], Step::CompactionStatus).await?;
    Ok(Json(statuses.pop().unwrap_or_default()))
}
