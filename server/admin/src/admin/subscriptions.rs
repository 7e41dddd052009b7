//! The routes that list, create, delete and move subscriptions, and those of their properties.

mod backlog;
mod entries;
mod failback;
mod replicated;

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use folio_broker::ledger::MAX_CURSOR_NAME_BYTES;
use folio_broker::unstable::SkipLimits;
use folio_broker::{Position, SubscribeError, Subscription, Topic, stored_position};
use folio_net::connection::position::{MAX_BATCH_MESSAGES, batch_size, read_entry};
use folio_service::names::TopicName;
use folio_service::refusal::Refusal;
use folio_service::service::steps::{Destination, Selection, Step, persist};
use folio_service::service::subscriptions::check_properties;
use percent_encoding::percent_decode_str;

use super::topics::properties::{self, Properties};
use super::topics::{Force, conflict_at_limit, existing, require_persistent, require_single};
use super::{Access, Admin, Failure, Placement, Routes, TOPIC, TopicPath, parse_body};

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
    /// Returns the number as a time since the Unix epoch, or 0 if it is negative.
    ///
    /// `pulsar-admin` subtracts an age from the current time, which can give a time before 1970.
    pub(super) fn time_ms(&self) -> Result<u64, Failure> {
        if self.number.parse::<i64>().is_ok_and(i64::is_negative) { Ok(0) } else { self.value() }
    }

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
    fn parse(body: &[u8]) -> Result<Self, Failure> {
        let id = match body.trim_ascii() {
            br#""earliest""# => -1,
            br#""latest""# => i64::MAX,
            _ => {
                return parse_body(
                    body,
                    r#""earliest", "latest" or a message ID with `ledgerId` and `entryId`"#,
                );
            }
        };
        Ok(Self { ledger_id: id, entry_id: id, batch_index: None, excluded: false, properties: None })
    }

    fn parse_optional(body: &[u8]) -> Result<Option<Self>, Failure> {
        match body.trim_ascii() {
            b"" | b"null" => Ok(None),
            body => Self::parse(body).map(Some),
        }
    }

    fn position(&self) -> Position {
        let ledger = self.ledger_id;
        let entry = self.entry_id.max(-1);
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
    routes.at(&one).delete(Access::Consume, delete).on(Placement::Creator).put(Access::Consume, create);
    routes
        .at(&format!("{one}/properties"))
        .get(Access::Consume, get_properties)
        .put(Access::Consume, set_properties);
    routes.at(&format!("{one}/skip/{{number}}")).post(Access::Consume, skip);
    routes.at(&format!("{one}/skip_all")).post(Access::Consume, skip_all);
    routes.at(&format!("{one}/expireMessages")).post(Access::Consume, expire_by_id);
    routes.at(&format!("{one}/expireMessages/{{number}}")).post(Access::Consume, expire_by_age);
    routes
        .at(&format!("{TOPIC}/all_subscription/expireMessages/{{number}}"))
        .post(Access::Consume, expire_all);
    routes.at(&format!("{one}/resetcursor")).post(Access::Consume, reset_to_id);
    routes.at(&format!("{one}/resetcursor/{{number}}")).post(Access::Consume, reset_to_time);
    backlog::add_routes(routes);
    entries::add_routes(routes);
    failback::add_routes(routes);
    replicated::add_routes(routes);
}

impl From<SubscribeError> for Failure {
    fn from(error: SubscribeError) -> Self {
        Refusal::from(error).into()
    }
}

pub(super) fn missing(name: &TopicName, subscription: &str) -> Failure {
    Failure::new(StatusCode::NOT_FOUND, format!("{name} has no subscription {subscription:?}"))
        .with_phrase(format_args!("Subscription {} not found for topic {name}", subscription.escape_debug()))
}

/// Moves a subscription on each partition of a persistent topic that has it. Fails if none has.
pub(super) async fn move_all(
    admin: &Admin,
    name: &TopicName,
    subscription: String,
    destination: Destination,
) -> Result<StatusCode, Failure> {
    require_persistent(admin, name).await?;
    let step =
        Step::Move(Selection { name: Some(subscription.clone()), is_only_durable: false }, destination);
    let found = admin.service.on_owners(&admin.service.topics.parts(name), step).await?;
    if found.contains(&true) { Ok(StatusCode::NO_CONTENT) } else { Err(missing(name, &subscription)) }
}

/// Returns a persistent topic without partitions, or a partition, and one of its subscriptions.
pub(super) async fn find_single(
    admin: &Admin,
    name: &TopicName,
    subscription: &str,
) -> Result<(Topic, Subscription), Failure> {
    require_single(admin, name).await?;
    let topic = admin.service.topics.stored(name).await?.ok_or_else(|| missing(name, subscription))?;
    let found =
        admin.service.subscription(&topic, subscription).await?.ok_or_else(|| missing(name, subscription))?;
    Ok((topic, found))
}

async fn list(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
) -> Result<Json<BTreeSet<String>>, Failure> {
    let name = path.name()?;
    existing(&admin, &name).await?;
    let states = admin.service.inspect(&admin.service.topics.parts(&name)).await?.into_iter();
    Ok(Json(states.flat_map(|(_, state)| state.listed().into_keys().chain(state.transient)).collect()))
}

/// Checks the name of a subscription that is about to be created.
pub(super) fn check_name(subscription: &str) -> Result<(), Failure> {
    if subscription.len() > MAX_CURSOR_NAME_BYTES {
        let reason = format!("the subscription name must be 1 to {MAX_CURSOR_NAME_BYTES} bytes long");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }
    Ok(())
}

async fn create(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Query(creation): Query<Creation>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    let subscription = subscription.name();
    let target = Target::parse_optional(&body)?;

    if !name.is_persistent {
        let reason = "only a consumer can create a subscription of a non-persistent topic";
        return Err(Failure::new(StatusCode::BAD_REQUEST, reason));
    }
    check_name(&subscription)?;
    if creation.replicated {
        admin.service.check_replicated_subscriptions()?;
    }
    let start = target.as_ref().map_or(Position::LATEST, Target::position);
    let properties = target.and_then(|target| target.properties).unwrap_or_default();
    check_properties(&properties)?;
    let may_create = admin.service.prepare_first_use(&name).await.map_err(conflict_at_limit)?;
    let step = Step::Subscribe {
        subscription: subscription.clone(),
        start: (start.ledger, start.entry),
        requested_topic: if may_create { name.to_string() } else { String::new() },
    }
    .with_properties(properties);
    if !admin.service.for_each_part(&name, step).await.map_err(conflict_at_limit)?.contains(&true) {
        let reason = format!("{name} already has the subscription {subscription:?}");
        return Err(
            Failure::new(StatusCode::CONFLICT, reason).with_phrase("Subscription already exists for topic")
        );
    }
    if creation.replicated {
        let step = Step::SetReplicated { subscription, is_enabled: true, releases_hold: false };
        admin.service.for_each_part::<bool>(&name, step).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn delete(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Query(Force { force }): Query<Force>,
) -> Result<StatusCode, Failure> {
    let service = &admin.service;
    let name = path.name()?;
    let subscription = subscription.name();
    existing(&admin, &name).await?;

    let mut is_found = false;
    let mut is_in_use = false;
    for (_, state) in service.inspect(&service.topics.parts(&name)).await? {
        if state.transient.contains(&subscription) {
            is_found = true;
            is_in_use = true;
        } else if let Some(has_consumers) = state.listed().get(&subscription) {
            is_found = true;
            is_in_use |= has_consumers;
        }
    }
    if !is_found {
        return Err(missing(&name, &subscription));
    }
    // All partitions are checked first, so that a refused request changes none.
    if is_in_use && !force {
        let reason =
            format!("the subscription {subscription:?} has consumers; close them, or pass `force=true`");
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason)
            .with_phrase("Subscription has active connected consumers"));
    }
    service.for_each_part::<()>(&name, Step::Unsubscribe { subscription, force: true }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Responds with the properties of a subscription. Those of later partitions override those of earlier ones.
async fn get_properties(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
) -> Result<Json<Properties>, Failure> {
    let service = &admin.service;
    let name = path.name()?;
    let subscription = subscription.name();
    existing(&admin, &name).await?;

    let step = Step::GetProperties(subscription.clone());
    let each: Vec<Option<Properties>> = service.on_owners(&service.topics.parts(&name), step).await?;
    let merged = each.into_iter().flatten().reduce(|merged, later| merged.into_iter().chain(later).collect());
    merged.map(Json).ok_or_else(|| missing(&name, &subscription))
}

async fn set_properties(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    let subscription = subscription.name();
    let properties = properties::parse(&body)?;
    check_properties(&properties)?;
    existing(&admin, &name).await?;

    let step = Step::SetProperties { subscription: subscription.clone(), properties };
    let found = admin.service.for_each_part(&name, step).await?;
    if found.contains(&true) { Ok(StatusCode::NO_CONTENT) } else { Err(missing(&name, &subscription)) }
}

async fn skip(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Path(count): Path<NumberPath>,
) -> Result<StatusCode, Failure> {
    let (_, subscription) = find_single(&admin, &path.name()?, &subscription.name()).await?;
    let oldest = subscription.find_oldest(SkipLimits::of(count.value()?)).await?;
    if oldest.is_cut_short {
        let reason = format!(
            "a skip cannot end within a batch of more than {MAX_BATCH_MESSAGES} messages; skip at most {} \
             messages, or that whole batch too",
            oldest.count
        );
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, reason));
    }

    subscription.skip_oldest(&oldest)?;
    persist(&subscription, Ok(oldest.count)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn skip_all(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
) -> Result<StatusCode, Failure> {
    move_all(&admin, &path.name()?, subscription.name(), Destination::End).await
}

async fn expire_by_id(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    let last = stored_position(Target::parse(&body)?.position());
    let (topic, subscription) = find_single(&admin, &name, &subscription.name()).await?;
    if last > topic.ledger().last_confirmed() {
        return Err(Failure::new(
            StatusCode::CONFLICT,
            format!("{last} is after the last message of {name}"),
        ));
    }
    persist(&subscription, subscription.expire_before(topic.ledger().valid_from(last.next()))).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the destination that expires the messages older than `seconds`.
fn expiry(seconds: u64) -> Destination {
    // Like a TTL of 0, this expires nothing.
    if seconds == 0 {
        return Destination::Unchanged;
    }
    let cutoff = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_secs(seconds));
    Destination::ExpireBefore(u64::try_from(cutoff.as_millis()).unwrap_or(u64::MAX))
}

async fn expire_by_age(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Path(seconds): Path<NumberPath>,
) -> Result<StatusCode, Failure> {
    move_all(&admin, &path.name()?, subscription.name(), expiry(seconds.value()?)).await
}

async fn expire_all(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(seconds): Path<NumberPath>,
) -> Result<StatusCode, Failure> {
    let name = path.name()?;
    require_persistent(&admin, &name).await?;
    let step = Step::Move(Selection { name: None, is_only_durable: false }, expiry(seconds.value()?));
    admin.service.on_owners::<bool>(&admin.service.topics.parts(&name), step).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn reset_to_id(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let target = Target::parse(&body)?;
    let batch_index = target.batch_index.and_then(|index| u32::try_from(index).ok());
    let message = MessageTarget { position: target.position(), batch_index, is_excluded: target.excluded };
    reset_to_message(&admin, &path.name()?, &subscription.name(), message).await
}

/// The message to which a subscription is reset.
pub(super) struct MessageTarget {
    pub(super) position: Position,
    pub(super) batch_index: Option<u32>,
    /// Whether the reset is to the message after it.
    pub(super) is_excluded: bool,
}

pub(super) async fn reset_to_message(
    admin: &Admin,
    name: &TopicName,
    subscription_name: &str,
    MessageTarget { position, batch_index, is_excluded }: MessageTarget,
) -> Result<StatusCode, Failure> {
    let (topic, subscription) = find_single(admin, name, subscription_name).await?;
    admin.service.stats.activity.record(topic.name(), Some(subscription_name));

    // `first` is the first message of the entry to deliver again. An entry that is not a batch has one message.
    let mut first = u32::from(is_excluded);
    let mut size = 1;
    if let Some(index) = batch_index
        && let Some(messages) = read_entry(&topic, position).await?.as_ref().and_then(batch_size)
        && messages <= MAX_BATCH_MESSAGES
    {
        first = first.saturating_add(index);
        size = messages;
    }

    let reset = match first {
        // The index in a part says nothing about the messages of other keys.
        _ if first == 0 || position != stored_position(position) => subscription.seek(position),
        _ if first >= size => subscription.seek(position.next()),
        _ => subscription.reset_to_index(position, first, size),
    };
    reset.await?;
    persist(&subscription, Ok(0)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn reset_to_time(
    State(admin): State<Admin>,
    Path(path): Path<TopicPath>,
    Path(subscription): Path<SubscriptionPath>,
    Path(time_ms): Path<NumberPath>,
) -> Result<StatusCode, Failure> {
    move_all(&admin, &path.name()?, subscription.name(), Destination::Time(time_ms.time_ms()?)).await
}
