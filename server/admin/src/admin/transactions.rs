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
struct CoordinatorQuery {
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

/// Converts an error, with the HTTP statuses for an unknown transaction and for an ended transaction.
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

/// Returns the coordinator. Fails if `id` names another coordinator, or if transactions are disabled.
fn coordinator(admin: &Admin, id: Option<i64>) -> Result<TransactionCoordinator, Failure> {
    if let Some(id) = id.filter(|id| *id != 0) {
        let reason = format!("there is no coordinator {id}; the only one is 0");
        return Err(Failure::new(StatusCode::NOT_FOUND, reason));
    }

    let coordinator = admin.service.coordinator();
    coordinator.map_err(|refusal| Failure::new(StatusCode::SERVICE_UNAVAILABLE, refusal.message))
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

    // Every broker can end every transaction, so each broker names itself.
    let urls = lookup::own_urls(&admin, &client, &headers);
    Ok(Json(json!([{ "id": 0, "brokerServiceUrl": urls.binary.or(urls.binary_tls) }])))
}

async fn coordinator_stats(
    State(admin): State<Admin>,
    Query(CoordinatorQuery { coordinator_id }): Query<CoordinatorQuery>,
) -> Result<Json<Value>, Failure> {
    let open = coordinator(&admin, coordinator_id)?.list_open().await.map_err(failure)?;
    let stats = json!({ "state": "Ready", "ongoingTxnSize": open.len() });
    Ok(Json(if coordinator_id.is_some() { stats } else { json!({ "0": stats }) }))
}

/// Formats a transaction ID as Pulsar does, with the coordinator first.
fn format_id(id: u64) -> String {
    format!("(0,{id})")
}

/// Asks the owners of `topics` for their transactions. A topic that is not stored has none.
async fn participation(admin: &Admin, topics: &[TopicName]) -> Result<Vec<Participation>, Failure> {
    let found: Vec<Option<_>> = admin.service.on_owners(topics, Step::Participation).await?;
    Ok(found.into_iter().map(Option::unwrap_or_default).collect())
}

fn writer_stats(start: Option<&String>) -> Value {
    match start {
        Some(start) => json!({ "startPosition": start, "aborted": false }),
        None => json!({ "aborted": false }),
    }
}

fn holder_stats(cumulative: Option<&String>) -> Value {
    match cumulative {
        Some(position) => json!({ "cumulativeAckPosition": position }),
        None => json!({}),
    }
}

/// Returns the metadata of a transaction, with what it has published and acknowledged on each topic.
async fn describe(admin: &Admin, info: &TransactionInfo) -> Result<Value, Failure> {
    let topics: Vec<_> = info.topics.iter().filter_map(|stored| TopicName::from_stored(stored)).collect();
    let mut produced = Map::new();
    let mut acked = Map::new();

    for (name, found) in topics.iter().zip(participation(admin, &topics).await?) {
        if let Some(start) = found.writers.get(&info.id) {
            produced.insert(name.to_string(), writer_stats(Some(start)));
        }

        let mut subscriptions = Map::new();
        for (subscription, holders) in &found.holders {
            if let Some(cumulative) = holders.get(&info.id) {
                subscriptions.insert(subscription.clone(), holder_stats(cumulative.as_ref()));
            }
        }
        if !subscriptions.is_empty() {
            acked.insert(name.to_string(), subscriptions.into());
        }
    }

    let status = match info.state {
        TransactionState::Open => "OPEN",
        TransactionState::Committed => "COMMITTED",
        _ => "ABORTED",
    };
    let mut described = json!({
        "txnId": format_id(info.id),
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

/// Returns the transactions that have been open for at least `age_ms` milliseconds.
async fn slow(
    State(admin): State<Admin>,
    Path(age_ms): Path<u64>,
    Query(CoordinatorQuery { coordinator_id }): Query<CoordinatorQuery>,
) -> Result<Json<Map<String, Value>>, Failure> {
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let open = coordinator(&admin, coordinator_id)?.list_open().await.map_err(failure)?;

    let mut slow = Map::new();
    for info in open {
        if u128::from(info.begun_at_ms) + u128::from(age_ms) <= now_ms {
            slow.insert(format_id(info.id), describe(&admin, &info).await?);
        }
    }
    Ok(Json(slow))
}

async fn abort(State(admin): State<Admin>, Path(path): Path<IdPath>) -> Result<StatusCode, Failure> {
    // This route works even if transactions are disabled, because open transactions withhold messages.
    admin.service.topics.broker.coordinator().abort(path.id()?).await.map_err(failure)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the transactions of a topic without partitions, or of a partition.
async fn topic_participation(admin: &Admin, path: &TopicPath) -> Result<Participation, Failure> {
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
    let found = topic_participation(&admin, &path).await?;

    // The position is empty if the topic is not stored.
    let max_read_position =
        if found.max_read_position.is_empty() { "-1:-1" } else { &found.max_read_position };
    Ok(Json(json!({
        "state": "Ready",
        "maxReadPosition": max_read_position,
        "ongoingTxnSize": found.writers.len(),
        "totalAbortedTransactions": found.retained_aborted,
    })))
}

async fn in_buffer(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(id): Path<IdPath>,
) -> Result<Json<Value>, Failure> {
    let found = topic_participation(&admin, &path).await?;
    let id = id.id()?;
    let stored = path.name()?.stored();

    // The topic's owner reports only open transactions, so an abort is read from the record.
    let is_aborted = match coordinator(&admin, None)?.get(id).await {
        Ok(info) => info.state == TransactionState::Aborted && info.topics.contains(&stored),
        Err(error) if error.kind() == folio_broker::ErrorKind::TransactionNotFound => false,
        Err(error) => return Err(failure(error)),
    };
    if is_aborted {
        return Ok(Json(json!({ "aborted": true })));
    }

    Ok(Json(writer_stats(found.writers.get(&id))))
}

/// Returns the transactions that hold messages of a subscription, each with its cumulative position.
async fn holders(
    admin: &Admin,
    path: &TopicPath,
    subscription: &SubscriptionPath,
) -> Result<BTreeMap<u64, Option<String>>, Failure> {
    let topic = path.name()?;
    let name = subscription.name();

    topic_participation(admin, path).await?.holders.remove(&name).ok_or_else(|| missing(&topic, &name))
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
