//! The routes that create, read, grow and delete partitioned topics.

use std::collections::BTreeSet;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_broker::ledger::ask;
use folio_broker::{SubscriptionOptions, SubscriptionType, Topic};
use serde_json::{Value, json};

use super::{Access, Admin, Failure, Routes, TOPIC, TopicPath, parse_body};
use crate::catalog::{Key, PARTITIONS};
use crate::names::{PARTITION_INFIX, TopicName};
use crate::refusal::Refusal;

const MAX_PARTITIONS: u32 = 10_000;

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Flags {
    check_allow_auto_creation: bool,
    force: bool,
}

pub(super) fn add_routes(routes: &mut Routes) {
    routes
        .at(&format!("{TOPIC}/partitions"))
        .get(Access::Lookup, get)
        .put(Access::NamespaceAdmin, create)
        .post(Access::NamespaceAdmin, grow)
        .delete(Access::NamespaceAdmin, delete);
}

/// Checks that `name` can have `count` partitions.
fn validate(name: &TopicName, count: i64) -> Result<u32, Failure> {
    let Some(count) = u32::try_from(count).ok().filter(|count| (1..=MAX_PARTITIONS).contains(count)) else {
        let reason = format!("the number of partitions must be between 1 and {MAX_PARTITIONS}");
        return Err(Failure::new(StatusCode::NOT_ACCEPTABLE, reason));
    };
    TopicName::parse(&name.partition(count - 1).to_string())?;
    Ok(count)
}

fn not_partitioned(name: &TopicName) -> Failure {
    Failure::new(StatusCode::CONFLICT, format!("{name} is not a partitioned topic"))
}

/// Opens the partitions of `name` that are stored. A partition is stored when it is first used.
async fn stored_partitions(admin: &Admin, name: &TopicName, count: u32) -> Result<Vec<Topic>, Failure> {
    let mut topics = Vec::new();
    for index in 0..count {
        topics.extend(admin.service.stored(&name.partition(index)).await?);
    }
    Ok(topics)
}

async fn store(admin: &Admin, name: &TopicName, partitions: u32) -> Result<StatusCode, Failure> {
    admin.service.catalog.set(&admin.service.broker, &Key::topic(name), PARTITIONS, partitions).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn get(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(flags): Query<Flags>,
) -> Result<Json<Value>, Failure> {
    let name = path.name()?;
    let partitions = admin.service.existing_partitions(&name).await?;
    let partitions = partitions.or(flags.check_allow_auto_creation.then_some(0));
    Ok(Json(json!({ "partitions": partitions.ok_or_else(|| Failure::not_found(&name))?, "deleted": false })))
}

async fn create(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    if name.local.contains(PARTITION_INFIX) {
        let reason = format!("the name of a partitioned topic must not contain `{PARTITION_INFIX}`");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    let partitions = validate(&name, parse_body(&body, "a number")?)?;
    let _changing = admin.changing.lock().await;
    let _blocked = admin.service.block(&name);
    if admin.service.existing_partitions(&name).await?.is_some() {
        return Err(Failure::new(StatusCode::CONFLICT, format!("{name} already exists")));
    }
    store(&admin, &name, partitions).await
}

async fn grow(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let (name, count) = (path.name()?, parse_body::<i64>(&body, "a number")?);
    let _changing = admin.changing.lock().await;
    let current = admin.service.catalog.partitions(&name);
    if current == 0 {
        return Err(not_partitioned(&name));
    }
    if count < current.into() {
        let reason = format!("{name} has {current} partitions, and their number cannot decrease");
        return Err(Failure::new(StatusCode::UNPROCESSABLE_ENTITY, reason));
    }
    let partitions = validate(&name, count)?;
    if name.is_persistent {
        // The subscriptions must exist before a producer can find the new partitions.
        let existing = stored_partitions(&admin, &name, current).await?;
        let subscriptions: BTreeSet<_> =
            existing.iter().flat_map(Topic::subscriptions).map(|info| info.name).collect();
        let options = SubscriptionOptions::new(SubscriptionType::Shared);
        for index in (current..partitions).filter(|_| !subscriptions.is_empty()) {
            let topic = admin.service.broker.create_topic(&name.partition(index).stored()).await?;
            for subscription in &subscriptions {
                ask(|done| topic.subscribe(subscription, options, done)).await.map_err(Refusal::from)?;
            }
        }
    }
    store(&admin, &name, partitions).await
}

async fn delete(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(flags): Query<Flags>,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    let _changing = admin.changing.lock().await;
    let _blocked = admin.service.block(&name);
    let partitions = match admin.service.existing_partitions(&name).await? {
        None => return Err(Failure::not_found(&name)),
        Some(0) => return Err(not_partitioned(&name)),
        Some(count) => stored_partitions(&admin, &name, count).await?,
    };
    // Check all partitions first, so that a refused request deletes none.
    if !flags.force && partitions.iter().any(Topic::is_in_use) {
        let reason = format!("{name} has producers or consumers; close them, or pass `force=true`");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    let broker = admin.service.broker_of(&name)?;
    for partition in partitions {
        broker.force_delete_topic(partition.name()).await?;
    }
    crate::schema::delete_all(&admin.service, &name).await?;
    admin.service.catalog.remove(&admin.service.broker, &Key::topic(&name)).await?;
    Ok(StatusCode::NO_CONTENT)
}
