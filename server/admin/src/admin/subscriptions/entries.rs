//! The routes with which `folio migrate` finds Pulsar's copies, and acknowledges them one by one.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_broker::ledger::{CursorError, PersistStatus};
use folio_broker::{Position, SubscribeError};
use folio_service::service::browse::{Copies, Span};
use serde_json::{Value, json};

use super::{SubscriptionPath, find_single};
use crate::admin::topics::require_single;
use crate::admin::{Access, Admin, Failure, Routes, TOPIC, TopicPath, parse_body};

/// The number of entries that one request can name, which exceeds that of a page of copies.
const MAX_ENTRIES: u64 = 100_000;

pub(super) fn add_routes(routes: &mut Routes) {
    let subscription = format!("{TOPIC}/subscription/{{subscription}}");
    routes.at(&format!("{TOPIC}/copies")).get(Access::NamespaceAdmin, copies);
    routes.at(&format!("{subscription}/unacknowledged")).post(Access::NamespaceAdmin, unacknowledged);
    routes.at(&format!("{subscription}/acknowledge")).post(Access::NamespaceAdmin, acknowledge);
}

#[derive(serde::Deserialize)]
struct CopiesQuery {
    cluster: String,
    start: Option<String>,
    #[serde(default)]
    backlog: bool,
}

async fn copies(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(query): Query<CopiesQuery>,
) -> Result<Json<Copies>, Failure> {
    let name = path.name()?;
    let start = query.start.map_or(Ok(Position::EARLIEST), |text| text.parse());
    let start = start.map_err(|_| Failure::new(StatusCode::BAD_REQUEST, "`start` must be LEDGER:ENTRY"))?;
    require_single(&admin, &name).await?;

    // A partition is not stored until it is used.
    let Some(topic) = admin.service.topics.stored(&name).await? else {
        return Ok(Json(Copies { next: start.to_string(), complete: true, ..Copies::default() }));
    };
    Ok(Json(admin.service.find_copies(&name, &topic, &query.cluster, start, query.backlog).await?))
}

fn parse_positions(body: &[u8]) -> Result<Vec<Position>, Failure> {
    let spans: Vec<Span> = parse_body(body, "a list of objects with `ledger`, `entry` and `count`")?;
    if spans.iter().map(|span| u64::from(span.count)).sum::<u64>() > MAX_ENTRIES {
        let reason = format!("a request must name at most {MAX_ENTRIES} entries");
        return Err(Failure::new(StatusCode::BAD_REQUEST, reason));
    }
    Ok(spans.into_iter().flat_map(Span::positions).collect())
}

/// Responds with those of the entries in the body that are in the subscription's backlog.
async fn unacknowledged(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<Json<Vec<Span>>, Failure> {
    let mut positions = parse_positions(&body)?;
    let (topic, subscription) = find_single(&admin, &path.name()?, &subscription.name()).await?;

    positions.retain(|&position| {
        topic.ledger().contains(position) && !subscription.is_entry_acknowledged(position)
    });
    Ok(Json(Span::join(positions)))
}

/// Acknowledges the entries in the body, and responds with the number that the stored cursor has no space for.
async fn acknowledge(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<Json<Value>, Failure> {
    let positions = parse_positions(&body)?;
    let (_, subscription) = find_single(&admin, &path.name()?, &subscription.name()).await?;

    subscription.skip_entries(&positions).map_err(|error| match error {
        CursorError::NoSuchEntry(_) => Failure::new(StatusCode::CONFLICT, error),
        error => SubscribeError::Cursor(error).into(),
    })?;
    let unpersisted = match subscription.flush().await.map_err(SubscribeError::Cursor)? {
        PersistStatus::Partly { left_out } => left_out,
        PersistStatus::InMemory | PersistStatus::Persisted => 0,
    };
    Ok(Json(json!({ "unpersisted": unpersisted })))
}
