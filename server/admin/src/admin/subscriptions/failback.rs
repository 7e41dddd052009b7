//! The routes of `folio failback`. Each takes a topic without partitions, or one partition.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_broker::Position;
use folio_service::service::failback::{JsonPosition, NeedsPage, TopicStatus};

use super::{SubscriptionPath, find_single};
use crate::admin::topics::require_single;
use crate::admin::{Access, Admin, Failure, Routes, TOPIC, TopicPath, parse_body};

pub(super) fn add_routes(routes: &mut Routes) {
    routes.at(&format!("{TOPIC}/failbackStatus")).get(Access::NamespaceAdmin, status);
    routes.at(&format!("{TOPIC}/failbackNeeds")).get(Access::NamespaceAdmin, needs);
    routes
        .at(&format!("{TOPIC}/subscription/{{subscription}}/failback"))
        .post(Access::NamespaceAdmin, prepare);
}

#[derive(serde::Deserialize)]
struct Selection {
    cluster: String,
    start: Option<String>,
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Preparation {
    release: Option<JsonPosition>,
}

async fn status(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(query): Query<Selection>,
) -> Result<Json<TopicStatus>, Failure> {
    let name = path.name()?;
    require_single(&admin, &name).await?;
    Ok(Json(admin.service.failback_status(&name, &query.cluster).await?))
}

async fn needs(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(query): Query<Selection>,
) -> Result<Json<NeedsPage>, Failure> {
    let name = path.name()?;
    let start = query.start.map_or(Ok(Position::EARLIEST), |text| text.parse());
    let start = start.map_err(|_| Failure::new(StatusCode::BAD_REQUEST, "`start` must be LEDGER:ENTRY"))?;

    require_single(&admin, &name).await?;
    Ok(Json(admin.service.failback_needs(&name, &query.cluster, start).await?))
}

async fn prepare(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let Preparation { release } = parse_body(&body, "an object whose `release` is null or [LEDGER, ENTRY]")?;
    let name = subscription.name();
    let (topic, subscription) = find_single(&admin, &path.name()?, &name).await?;

    admin.service.prepare_failback(&topic, &name, &subscription, release.map(|end| end.0)).await?;
    Ok(StatusCode::NO_CONTENT)
}
