//! The routes that read single entries and find their IDs.

mod budget;
mod response;

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use folio_broker::ledger::ManagedCursor;
use folio_broker::{Position, SubscribeError, Topic, stored_position};
use folio_net::connection::position::{batch_size, read_entry};
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use serde_json::{Value, json};

use self::budget::Budget;
use self::response::respond;
use super::guard::is_shared_state;
use super::subscriptions::{NumberPath, SubscriptionPath, check_name, missing};
use super::topics::require_single;
use super::{Access, Admin, Failure, Routes, TOPIC, TopicPath};

/// In Pulsar, a name that starts with this refers to a replicator, and never to a subscription.
const REPLICATOR_PREFIX: &str = "pulsar.repl";

#[derive(serde::Deserialize)]
struct EntryPath {
    ledger: i64,
    entry: i64,
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Peek {
    /// If this is `false`, a missing subscription is an error.
    create_if_missing: Option<bool>,
}

#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Examination {
    initial_position: Option<String>,
    message_position: i64,
}

pub(super) fn add_routes(routes: &mut Routes) {
    let budget = Arc::new(Budget::default());
    let [for_peeks, for_ids] = [Arc::clone(&budget), Arc::clone(&budget)];
    routes.at(&format!("{TOPIC}/subscription/{{subscription}}/position/{{number}}")).get(
        Access::Consume,
        move |admin, path, subscription, number, query| {
            peek(for_peeks, admin, path, subscription, number, query)
        },
    );
    routes
        .at(&format!("{TOPIC}/ledger/{{ledger}}/entry/{{entry}}"))
        .get(Access::Consume, move |admin, path, id| get_by_id(for_ids, admin, path, id));
    routes
        .at(&format!("{TOPIC}/examinemessage"))
        .get(Access::Consume, move |admin, path, query| examine(budget, admin, path, query));
    routes.at(&format!("{TOPIC}/messageid/{{number}}")).get(Access::Consume, id_at_time);
    routes.at(&format!("{TOPIC}/lastMessageId")).get(Access::Consume, last_id);
}

/// Returns the JSON form of a message ID.
pub(super) fn id_json(position: Position, partition: Option<u32>, batch_index: Option<u32>) -> Value {
    json!({
        "ledgerId": position.ledger,
        "entryId": position.entry,
        "partitionIndex": partition.map_or(-1, i64::from),
        "batchIndex": batch_index.map_or(-1, i64::from),
    })
}

fn partition(name: &TopicName) -> Option<u32> {
    name.parent().map(|(_, index)| index)
}

fn no_message(name: &TopicName) -> Failure {
    Failure::new(StatusCode::NOT_FOUND, format!("{name} does not have this message"))
        .with_phrase("Message not found")
}

/// Opens a persistent topic or partition. Returns `None` for a partition that has not been used yet.
async fn open(admin: &Admin, name: &TopicName) -> Result<Option<Topic>, Failure> {
    require_single(admin, name).await?;
    Ok(admin.service.topics.stored(name).await?)
}

/// Checks that a consumer could create the missing `subscription`, so that a peek may show what it would receive.
///
/// The refusal by a policy does not have the status 404, which Pulsar's admin clients take for an empty backlog. A JMS
/// queue browser would then skip the queue's messages without an error.
fn check_creatable(admin: &Admin, name: &TopicName, subscription: &str) -> Result<(), Failure> {
    if subscription.starts_with(REPLICATOR_PREFIX) || is_shared_state(subscription) {
        return Err(missing(name, subscription));
    }

    check_name(subscription)?;
    if !admin.service.creates_subscriptions(name) {
        let reason = format!(
            "Subscription {} does not exist for topic {name} and automatic subscription creation is disabled",
            subscription.escape_debug()
        );
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    Ok(())
}

/// Returns an entry of a backlog. A missing subscription is read as if it began at the earliest message.
///
/// Pulsar creates that subscription, which then retains every message. A JMS queue browser only needs the first ID.
async fn peek(
    budget: Arc<Budget>,
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Path(number): Path<NumberPath>,
    Query(query): Query<Peek>,
) -> Result<Response, Failure> {
    let name = path.name()?;
    let subscription = subscription.name();
    let Some(index) = number.value()?.checked_sub(1) else {
        return Err(Failure::new(StatusCode::BAD_REQUEST, "the position must be greater than 0"));
    };

    let topic = open(&admin, &name).await?;
    if let Some(topic) = &topic
        && let Some(found) = admin.service.subscription(topic, &subscription).await?
    {
        let read = || async { found.peek(index).await?.ok_or_else(|| no_message(&name)) };
        return respond(topic, budget.admit(&admin, read).await?).await;
    }

    if query.create_if_missing == Some(false) {
        return Err(missing(&name, &subscription));
    }
    check_creatable(&admin, &name, &subscription)?;

    let topic = topic.ok_or_else(|| no_message(&name))?;
    let cursor = topic.ledger().cursor(Position::EARLIEST, || ());
    if index >= cursor.backlog() {
        return Err(no_message(&name));
    }
    respond_with_nth(&budget, &admin, (&name, &topic), &cursor, index).await
}

/// Responds with the entry that is `distance` entries after the start of `cursor`, which keeps it from being trimmed.
async fn respond_with_nth(
    budget: &Budget,
    admin: &Admin,
    (name, topic): (&TopicName, &Topic),
    cursor: &ManagedCursor,
    distance: u64,
) -> Result<Response, Failure> {
    cursor.skip(distance).map_err(SubscribeError::Cursor)?;
    let position = topic.ledger().valid_from(cursor.first_unacked());

    let read = || async { read_entry(topic, position).await?.ok_or_else(|| no_message(name)) };
    respond(topic, budget.admit(admin, read).await?).await
}

async fn get_by_id(
    budget: Arc<Budget>,
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(EntryPath { ledger, entry }): Path<EntryPath>,
) -> Result<Response, Failure> {
    let name = path.name()?;
    let topic = open(&admin, &name).await?.ok_or_else(|| no_message(&name))?;
    let position = stored_position(Position { ledger, entry });
    let read = || async { read_entry(&topic, position).await?.ok_or_else(|| no_message(&name)) };
    respond(&topic, budget.admit(&admin, read).await?).await
}

/// Returns the nth retained entry from either end, or the entry at the other end if there are fewer.
async fn examine(
    budget: Arc<Budget>,
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Query(query): Query<Examination>,
) -> Result<Response, Failure> {
    let name = path.name()?;
    let from_earliest = match query.initial_position.map(|text| text.to_ascii_lowercase()).as_deref() {
        Some("earliest") => true,
        Some("latest") | None => false,
        Some(_) => {
            return Err(Failure::new(
                StatusCode::BAD_REQUEST,
                "`initialPosition` must be `earliest` or `latest`",
            ));
        }
    };
    let empty = || {
        Failure::new(StatusCode::PRECONDITION_FAILED, format!("{name} has no messages"))
            .with_phrase("Could not examine messages due to the total message is zero")
    };
    let topic = open(&admin, &name).await?.ok_or_else(empty)?;
    let cursor = topic.ledger().cursor(Position::EARLIEST, || ());
    let last = cursor.backlog().checked_sub(1).ok_or_else(empty)?;
    let distance = (query.message_position.max(1).unsigned_abs() - 1).min(last);
    let distance = if from_earliest { distance } else { last - distance };
    respond_with_nth(&budget, &admin, (&name, &topic), &cursor, distance).await
}

async fn id_at_time(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(time_ms): Path<NumberPath>,
) -> Result<Json<Value>, Failure> {
    let name = path.name()?;
    let time_ms = time_ms.time_ms()?;

    let position = match open(&admin, &name).await? {
        Some(topic) => topic.position_at_time(time_ms).await?,
        None => Position::EARLIEST,
    };
    Ok(Json(id_json(position, partition(&name), None)))
}

async fn last_id(State(admin): State<Admin>, Path(path): Path<TopicPath>) -> Result<Json<Value>, Failure> {
    let name = path.name()?;
    let id = |position, index| Json(id_json(position, partition(&name), index));
    let Some(topic) = open(&admin, &name).await? else { return Ok(id(Position::EARLIEST, None)) };

    match topic.last_committed().await.map_err(Refusal::from)? {
        Some(last) => Ok(id(last.position, batch_size(&last).map(|size| size.saturating_sub(1)))),
        None => Ok(id(topic.ledger().before(Position::EARLIEST), None)),
    }
}
