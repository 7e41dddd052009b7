//! The routes that inspect and abort transactions. There is one coordinator, with the ID 0.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::{Extension, Json};
use folio_broker::{TransactionCoordinator, TransactionInfo, TransactionState};
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::service::steps::Step;
use folio_service::service::transactions::{Participation, transaction_id};
use folio_service::transport::Client;
use folio_wire::protocol::command::ErrorCode;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::subscriptions::{SubscriptionPath, missing};
use super::topics::{existing, lookup};
use super::{Access, Admin, Failure, Routes, TopicPath};

const ROOT: &str = "/admin/v3/transactions";
const TOPIC: &str = "{tenant}/{namespace}/{topic}";
const ID: &str = "{most}/{least}";

#[derive(Deserialize)]
struct IdPath {
    most: u64,
    least: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Selection {
    coordinator_id: Option<i64>,
}

pub(super) fn add_routes(routes: &mut Routes) {
    let superuser = Access::Superuser;
    routes.at(&format!("{ROOT}/coordinators")).get(superuser, coordinators);
    routes.at(&format!("{ROOT}/coordinatorStats")).get(superuser, coordinator_stats);
    routes.at(&format!("{ROOT}/transactionMetadata/{ID}")).get(superuser, metadata);
    routes.at(&format!("{ROOT}/slowTransactions/{{number}}")).get(superuser, slow);
    routes.at(&format!("{ROOT}/abortTransaction/{ID}")).post(superuser, abort);
    routes.at(&format!("{ROOT}/transactionBufferStats/{TOPIC}")).get(Access::Consume, buffer_stats);
    routes.at(&format!("{ROOT}/transactionInBufferStats/{TOPIC}/{ID}")).get(Access::Consume, in_buffer);
    routes.at(&format!("{ROOT}/pendingAckStats/{TOPIC}/{{subscription}}")).get(Access::Consume, pending_acks);
    routes
        .at(&format!("{ROOT}/transactionInPendingAckStats/{TOPIC}/{{subscription}}/{ID}"))
        .get(Access::Consume, in_pending_acks);
}

fn failure(refusal: impl Into<Refusal>) -> Failure {
    match refusal.into() {
        Refusal { code: ErrorCode::TransactionNotFound, message, .. } => {
            Failure::new(StatusCode::NOT_FOUND, message)
        }
        Refusal { code: ErrorCode::InvalidTransactionStatus, message, .. } => {
            Failure::new(StatusCode::CONFLICT, message)
        }
        refusal => refusal.into(),
    }
}

fn coordinator(admin: &Admin, id: Option<i64>) -> Result<TransactionCoordinator, Failure> {
    if let Some(id) = id.filter(|id| *id != 0) {
        return Err(Failure::new(
            StatusCode::NOT_FOUND,
            format!("there is no coordinator {id}; the only one is 0"),
        ));
    }
    admin
        .service
        .coordinator()
        .map_err(|refusal| Failure::new(StatusCode::SERVICE_UNAVAILABLE, refusal.message))
}

impl IdPath {
    fn id(&self) -> Result<u64, Failure> {
        transaction_id(self.most, self.least).map_err(failure)
    }
}

async fn coordinators(
    State(admin): State<Admin>,
    Extension(client): Extension<Arc<Client>>,
    headers: HeaderMap,
) -> Result<Json<Value>, Failure> {
    coordinator(&admin, None)?;
    let urls = lookup::own_urls(&admin, &client, &headers);
    Ok(Json(json!([{ "id": 0, "brokerServiceUrl": urls.binary.or(urls.binary_tls) }])))
}

async fn coordinator_stats(
    State(admin): State<Admin>,
    Query(Selection { coordinator_id }): Query<Selection>,
) -> Result<Json<Value>, Failure> {
    let open = coordinator(&admin, coordinator_id)?.list_open().await.map_err(failure)?;
    let stats = json!({ "state": "Ready", "ongoingTxnSize": open.len() });
    Ok(Json(if coordinator_id.is_some() { stats } else { json!({ "0": stats }) }))
}

fn text_id(id: u64) -> String {
    format!("(0,{id})")
}

async fn participation(admin: &Admin, topics: &[TopicName]) -> Result<Vec<Participation>, Failure> {
    let found: Vec<Option<_>> = admin.service.on_owners(topics, Step::Participation).await?;
    Ok(found.into_iter().map(Option::unwrap_or_default).collect())
}

fn writer_stats(start: Option<&String>) -> Value {
    start.map_or_else(
        || json!({ "aborted": false }),
        |start| json!({ "startPosition": start, "aborted": false }),
    )
}

fn holder_stats(cumulative: Option<&String>) -> Value {
    cumulative.map_or_else(|| json!({}), |position| json!({ "cumulativeAckPosition": position }))
}

async fn describe(admin: &Admin, info: &TransactionInfo) -> Result<Value, Failure> {
    let topics: Vec<_> = info.topics.iter().filter_map(|stored| TopicName::from_stored(stored)).collect();
    let (mut produced, mut acked) = (Map::new(), Map::new());
    for (name, found) in topics.iter().zip(participation(admin, &topics).await?) {
        produced
            .extend(found.writers.get(&info.id).map(|start| (name.to_string(), writer_stats(Some(start)))));
        let held = found.holders.iter().filter_map(|(subscription, holders)| {
            Some((subscription.clone(), holder_stats(holders.get(&info.id)?.as_ref())))
        });
        let held: Map<_, _> = held.collect();
        acked.extend((!held.is_empty()).then(|| (name.to_string(), held.into())));
    }
    let status = match info.state {
        TransactionState::Open => "OPEN",
        TransactionState::Committed => "COMMITTED",
        _ => "ABORTED",
    };
    let mut described = json!({
        "txnId": text_id(info.id),
        "status": status,
        "openTimestamp": info.begun_at_ms,
        // Despite its name, Pulsar reports the duration.
        "timeoutAt": u64::try_from(info.timeout.as_millis()).unwrap_or(u64::MAX),
        "producedPartitions": produced,
        "ackedPartitions": acked,
    });
    if !info.owner.is_empty() {
        described["owner"] = info.owner.clone().into();
    }
    Ok(described)
}

async fn metadata(State(admin): State<Admin>, Path(path): Path<IdPath>) -> Result<Json<Value>, Failure> {
    let info = coordinator(&admin, None)?.get(path.id()?).await.map_err(failure)?;
    Ok(Json(describe(&admin, &info).await?))
}

/// Returns the transactions that have been open for longer than the given milliseconds.
async fn slow(
    State(admin): State<Admin>,
    Path(age_ms): Path<u64>,
    Query(Selection { coordinator_id }): Query<Selection>,
) -> Result<Json<Map<String, Value>>, Failure> {
    let (now_ms, mut slow) = (UNIX_EPOCH.elapsed().unwrap_or_default().as_millis(), Map::new());
    for info in coordinator(&admin, coordinator_id)?.list_open().await.map_err(failure)? {
        if u128::from(info.begun_at_ms) + u128::from(age_ms) <= now_ms {
            slow.insert(text_id(info.id), describe(&admin, &info).await?);
        }
    }
    Ok(Json(slow))
}

async fn abort(State(admin): State<Admin>, Path(path): Path<IdPath>) -> Result<StatusCode, Failure> {
    // Transactions that were begun before they were disabled still withhold messages.
    admin.service.topics.broker.coordinator().abort(path.id()?).await.map_err(failure)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the transactions of a topic without partitions, or of a partition.
async fn of_topic(admin: &Admin, path: &TopicPath) -> Result<Participation, Failure> {
    let name = path.name()?;
    coordinator(admin, None)?;
    if existing(admin, &name).await? > 0 {
        let reason = format!("{name} is partitioned; name a partition, such as {}", name.partition(0));
        return Err(Failure::new(StatusCode::NOT_FOUND, reason));
    }
    Ok(participation(admin, &[name]).await?.pop().unwrap_or_default())
}

async fn buffer_stats(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Json<Value>, Failure> {
    let found = of_topic(&admin, &path).await?;
    Ok(Json(json!({
        "state": "Ready",
        "maxReadPosition": Some(&*found.max_read_position).filter(|text| !text.is_empty()).unwrap_or("-1:-1"),
        "ongoingTxnSize": found.writers.len(),
        "totalAbortedTransactions": found.retained_aborted,
    })))
}

async fn in_buffer(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(id): Path<IdPath>,
) -> Result<Json<Value>, Failure> {
    let (found, id, stored) = (of_topic(&admin, &path).await?, id.id()?, path.name()?.stored());
    let info = coordinator(&admin, None)?.get(id).await;
    if info.is_ok_and(|info| info.state == TransactionState::Aborted && info.topics.contains(&stored)) {
        return Ok(Json(json!({ "aborted": true })));
    }
    Ok(Json(writer_stats(found.writers.get(&id))))
}

async fn holders(
    admin: &Admin,
    path: &TopicPath,
    subscription: &SubscriptionPath,
) -> Result<BTreeMap<u64, Option<String>>, Failure> {
    let (topic, name) = (path.name()?, subscription.name());
    of_topic(admin, path).await?.holders.remove(&name).ok_or_else(|| missing(&topic, &name))
}

async fn pending_acks(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
) -> Result<Json<Value>, Failure> {
    let holders = holders(&admin, &path, &subscription).await?;
    Ok(Json(json!({ "state": "Ready", "ongoingTxnSize": holders.len() })))
}

async fn in_pending_acks(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Path(id): Path<IdPath>,
) -> Result<Json<Value>, Failure> {
    let holders = holders(&admin, &path, &subscription).await?;
    Ok(Json(holder_stats(holders.get(&id.id()?).and_then(Option::as_ref))))
}
