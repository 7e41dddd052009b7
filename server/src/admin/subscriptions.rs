//! The routes that list, create, delete and move subscriptions.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_broker::ledger::{CursorError, MAX_CURSOR_NAME_BYTES, ask};
use folio_broker::{Position, SubscribeError, Subscription, Topic};
use percent_encoding::percent_decode_str;

use super::topics::properties::Properties;
use super::topics::{Force, existing, require_persistent, require_single};
use super::{Access, Admin, Failure, Routes, TOPIC, TopicPath, parse_body};
use crate::connection::position::{MAX_BATCH_MESSAGES, batch_size, read_entry};
use crate::names::TopicName;
use crate::refusal::Refusal;
use crate::service::partitions::concurrently;

/// The segment of a path that names a subscription.
#[derive(serde::Deserialize)]
pub(super) struct SubscriptionPath {
    subscription: String,
}

impl SubscriptionPath {
    /// Returns the name. Pulsar's clients form-encode it, and then percent-encode the result.
    pub(super) fn name(&self) -> String {
        let spaced = self.subscription.replace('+', " ");
        percent_decode_str(&spaced).decode_utf8().map_or_else(|_| spaced.clone(), String::from)
    }
}

/// The segment of a path that holds a count, a position or a time.
#[derive(serde::Deserialize)]
pub(super) struct NumberPath {
    number: String,
}

impl NumberPath {
    pub(super) fn value(&self) -> Result<u64, Failure> {
        self.number.parse().map_err(|_| {
            let reason =
                format!("expected a whole number of at least 0 in the path, found {:?}", self.number);
            Failure::new(StatusCode::BAD_REQUEST, reason)
        })
    }
}

/// A message ID in a request's body.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct Target {
    ledger_id: i64,
    entry_id: i64,
    batch_index: Option<i32>,
    /// Whether a reset is to the message after this one.
    #[serde(default, alias = "isExcluded")]
    excluded: bool,
    /// The properties of a new subscription.
    properties: Option<Properties>,
}

impl Target {
    const EXPECTED: &str = "a message ID with `ledgerId` and `entryId`";

    fn position(&self) -> Position {
        let (ledger, entry) = (self.ledger_id, self.entry_id.max(-1));
        if ledger < 0 { Position::EARLIEST } else { Position { ledger, entry } }
    }
}

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Creation {
    replicated: bool,
}

pub(super) fn add_routes(routes: &mut Routes) {
    let one = format!("{TOPIC}/subscription/{{subscription}}");
    routes.at(&format!("{TOPIC}/subscriptions")).get(Access::Consume, list);
    routes.at(&one).put(Access::Consume, create).delete(Access::Consume, delete);
    routes.at(&format!("{one}/skip/{{number}}")).post(Access::Consume, skip);
    routes.at(&format!("{one}/skip_all")).post(Access::Consume, skip_all);
    routes.at(&format!("{one}/expireMessages")).post(Access::Consume, expire_by_id);
    routes.at(&format!("{one}/expireMessages/{{number}}")).post(Access::Consume, expire_by_age);
    routes
        .at(&format!("{TOPIC}/all_subscription/expireMessages/{{number}}"))
        .post(Access::Consume, expire_all);
    routes.at(&format!("{one}/resetcursor")).post(Access::Consume, reset_to_id);
    routes.at(&format!("{one}/resetcursor/{{number}}")).post(Access::Consume, reset_to_time);
}

impl From<SubscribeError> for Failure {
    fn from(error: SubscribeError) -> Self {
        Refusal::from(error).into()
    }
}

fn missing(name: &TopicName, subscription: &str) -> Failure {
    Failure::new(StatusCode::NOT_FOUND, format!("{name} has no subscription {subscription:?}"))
}

/// Returns the names of the durable and non-durable subscriptions of `topic`, which is a part of `name`.
fn names(admin: &Admin, name: &TopicName, topic: &Topic) -> Vec<String> {
    let mut names = admin.service.transient.names(topic);
    // The cursors of a non-persistent topic have internal names.
    if name.is_persistent {
        names.extend(topic.subscriptions().into_iter().map(|info| info.name));
    }
    names
}

/// Returns the subscription on each partition of a persistent topic that has it. Fails if none has.
async fn find_all(admin: &Admin, name: &TopicName, subscription: &str) -> Result<Vec<Subscription>, Failure> {
    require_persistent(admin, name).await?;
    let mut found = Vec::new();
    for topic in admin.service.stored_parts(name).await? {
        found.extend(admin.service.subscription(&topic, subscription).await?);
    }
    if found.is_empty() { Err(missing(name, subscription)) } else { Ok(found) }
}

/// Returns a persistent topic without partitions, or a partition, and one of its subscriptions.
pub(super) async fn find_single(
    admin: &Admin,
    name: &TopicName,
    subscription: &str,
) -> Result<(Topic, Subscription), Failure> {
    require_single(admin, name).await?;
    let topic = admin.service.stored(name).await?.ok_or_else(|| missing(name, subscription))?;
    let found =
        admin.service.subscription(&topic, subscription).await?.ok_or_else(|| missing(name, subscription))?;
    Ok((topic, found))
}

/// Waits until the acknowledgements that a request has made are stored.
async fn persist(
    subscription: &Subscription,
    change: Result<u64, CursorError>,
) -> Result<StatusCode, Failure> {
    change.map_err(SubscribeError::Cursor)?;
    ask(|done| subscription.flush(done)).await.map_err(SubscribeError::Cursor)?;
    Ok(StatusCode::NO_CONTENT)
}

async fn list(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Json<BTreeSet<String>>, Failure> {
    let name = path.name()?;
    existing(&admin, &name).await?;
    let topics = admin.service.stored_parts(&name).await?;
    Ok(Json(topics.iter().flat_map(|topic| names(&admin, &name, topic)).collect()))
}

async fn create(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Query(creation): Query<Creation>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let (name, subscription) = (path.name()?, subscription.name());
    let target: Option<Target> =
        if body.trim_ascii().is_empty() { None } else { parse_body(&body, Target::EXPECTED)? };
    if !name.is_persistent {
        let reason = "only a consumer can create a subscription of a non-persistent topic";
        return Err(Failure::new(StatusCode::BAD_REQUEST, reason));
    }
    if subscription.len() > MAX_CURSOR_NAME_BYTES {
        let reason = format!("the subscription name must be 1 to {MAX_CURSOR_NAME_BYTES} bytes long");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    let properties = target.as_ref().and_then(|target| target.properties.as_ref());
    if creation.replicated || properties.is_some_and(|properties| !properties.is_empty()) {
        let reason = "Folio does not have replicated subscriptions or subscription properties";
        return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, reason));
    }
    let start = target.map_or(Position::LATEST, |target| target.position());
    let (service, name, subscription) = (&admin.service, &name, &subscription);
    let created = service.for_each_part(name, |part| async move {
        // A partition is created only while its partitioned topic exists.
        let topic = service.open(&part, part == *name).await?;
        service.create_subscription(&topic, subscription, start).await
    });
    if !created.await?.contains(&true) {
        let reason = format!("{name} already has the subscription {subscription:?}");
        return Err(Failure::new(StatusCode::CONFLICT, reason));
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn delete(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Query(Force { force }): Query<Force>,
) -> Result<StatusCode, Failure> {
    let (service, name, subscription) = (&admin.service, path.name()?, subscription.name());
    existing(&admin, &name).await?;
    let durable = |topic: &Topic| {
        topic.subscriptions().into_iter().find(|info| name.is_persistent && info.name == subscription)
    };
    let (mut is_found, mut is_in_use) = (false, false);
    for topic in service.stored_parts(&name).await? {
        if service.transient.get(&topic, &subscription).is_some() {
            (is_found, is_in_use) = (true, true);
        } else if let Some(info) = durable(&topic) {
            is_found = true;
            is_in_use |= info.statistics.is_some_and(|statistics| !statistics.consumers.is_empty());
        }
    }
    if !is_found {
        return Err(missing(&name, &subscription));
    }
    // All partitions are checked first, so that a refused request changes none.
    if is_in_use && !force {
        let reason =
            format!("the subscription {subscription:?} has consumers; close them, or pass `force=true`");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    let subscription = &subscription;
    let deleted = service.for_each_part(&name, |part| async move {
        let Some(topic) = service.stored(&part).await? else { return Ok(()) };
        if let Some(transient) = service.transient.get(&topic, subscription) {
            transient.close();
        } else if durable(&topic).is_some() {
            ask(|done| topic.force_unsubscribe(subscription, done)).await?;
        }
        Ok(())
    });
    deleted.await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn skip(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Path(count): Path<NumberPath>,
) -> Result<StatusCode, Failure> {
    let (_, subscription) = find_single(&admin, &path.name()?, &subscription.name()).await?;
    persist(&subscription, subscription.skip(count.value()?)).await
}

async fn skip_all(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
) -> Result<StatusCode, Failure> {
    let skip = |found: Subscription| async move { persist(&found, found.skip(u64::MAX)).await };
    let found = find_all(&admin, &path.name()?, &subscription.name()).await?;
    concurrently(found.into_iter().map(skip).collect()).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn expire_by_id(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let (name, last) = (path.name()?, parse_body::<Target>(&body, Target::EXPECTED)?.position());
    let (topic, subscription) = find_single(&admin, &name, &subscription.name()).await?;
    if last > topic.ledger().last_confirmed() {
        return Err(Failure::new(
            StatusCode::CONFLICT,
            format!("{last} is after the last message of {name}"),
        ));
    }
    persist(&subscription, subscription.expire_before(topic.ledger().valid_from(last.next()))).await
}

async fn expire(subscriptions: Vec<Subscription>, seconds: u64) -> Result<StatusCode, Failure> {
    // Like a TTL of 0, this expires nothing.
    if seconds == 0 {
        return Ok(StatusCode::NO_CONTENT);
    }
    let cutoff = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_secs(seconds));
    let end_ms = u64::try_from(cutoff.as_millis()).unwrap_or(u64::MAX);
    let expire = |subscription: Subscription| async move {
        let expired = ask(|done| subscription.expire_before_time(end_ms, done)).await?;
        persist(&subscription, Ok(expired)).await
    };
    concurrently(subscriptions.into_iter().map(expire).collect()).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn expire_by_age(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Path(seconds): Path<NumberPath>,
) -> Result<StatusCode, Failure> {
    expire(find_all(&admin, &path.name()?, &subscription.name()).await?, seconds.value()?).await
}

async fn expire_all(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(seconds): Path<NumberPath>,
) -> Result<StatusCode, Failure> {
    let (name, mut subscriptions) = (path.name()?, Vec::new());
    require_persistent(&admin, &name).await?;
    for topic in admin.service.stored_parts(&name).await? {
        for subscription in names(&admin, &name, &topic) {
            subscriptions.extend(admin.service.subscription(&topic, &subscription).await?);
        }
    }
    expire(subscriptions, seconds.value()?).await
}

async fn reset_to_id(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let target: Target = parse_body(&body, Target::EXPECTED)?;
    let (topic, subscription) = find_single(&admin, &path.name()?, &subscription.name()).await?;
    let position = target.position();
    let (index, size) = match target.batch_index.and_then(|index| u32::try_from(index).ok()) {
        Some(index) => (index, read_entry(&topic, position).await?.as_ref().and_then(batch_size)),
        None => (0, None),
    };
    // The first message of the entry to deliver again, where an entry that is not a batch has one message.
    let (first, size) = match size.filter(|size| *size <= MAX_BATCH_MESSAGES) {
        Some(size) => (index + u32::from(target.excluded), size),
        None => (u32::from(target.excluded), 1),
    };
    ask(|done| match first {
        0 => subscription.seek(position, done),
        _ if first >= size => subscription.seek(position.next(), done),
        _ => {
            let mut ack_set = vec![0; size.div_ceil(u64::BITS) as usize];
            (first..size).for_each(|index| ack_set[(index / u64::BITS) as usize] |= 1 << (index % u64::BITS));
            subscription.seek_into_batch(position, ack_set, done);
        }
    })
    .await?;
    persist(&subscription, Ok(0)).await
}

async fn reset_to_time(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Path(time_ms): Path<NumberPath>,
) -> Result<StatusCode, Failure> {
    // `pulsar-admin` subtracts an age from the current time, which can give a time before 1970.
    let time_ms =
        if time_ms.number.parse::<i64>().is_ok_and(i64::is_negative) { 0 } else { time_ms.value()? };
    let seek = |found: Subscription| async move { ask(|done| found.seek_to_time(time_ms, done)).await };
    let found = find_all(&admin, &path.name()?, &subscription.name()).await?;
    concurrently(found.into_iter().map(seek).collect()).await?;
    Ok(StatusCode::NO_CONTENT)
}
