//! The policies that control how messages reach consumers and other clusters.
//!
//! Their settings are declared in `config/table.rs`.

use std::time::Duration;

use folio_broker::{DelayedDelivery, DispatchRate};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::policy::forms::{self, Form, Parsed, malformed, typed};
use crate::policy::row::POST;
use crate::policy::{Policy, Route, Shape, commands};

policies! {
    MAX_UNACKED_PER_CONSUMER: u32 = Policy::new("maxUnackedMessagesPerConsumer", forms::LIMIT)
        .command(commands::MAX_UNACKED_PER_CONSUMER)
        .namespace(POST, &["max_unacked_messages_per_consumer"])
        .topic(Route { name: Some("maxUnackedMessagesOnConsumer"), ..POST })
        .enforced_by_broker(|policies| &mut policies.max_unacked_per_consumer);

    MAX_UNACKED_PER_SUBSCRIPTION: u32 = Policy::new("maxUnackedMessagesPerSubscription", forms::LIMIT)
        .command(commands::MAX_UNACKED_PER_SUBSCRIPTION)
        .namespace(POST, &["max_unacked_messages_per_subscription"])
        .topic(Route { name: Some("maxUnackedMessagesOnSubscription"), ..POST })
        .enforced_by_broker(|policies| &mut policies.max_unacked_per_subscription);

    DELAYED_DELIVERY: DelayedDelivery = Policy::new("delayedDelivery", DELAYS)
        .command(commands::DELAYED_DELIVERY)
        .namespace(POST, &["delayed_delivery_policies"])
        .topic(POST)
        .enforced_by_broker(|policies| &mut policies.delayed_delivery);

    /// The limit on each topic or partition to each other cluster. Its period is a second.
    REPLICATOR_RATE: DispatchRate = Policy::new("replicatorDispatchRate", forms::REPLICATOR_RATE)
        .command(commands::REPLICATOR_RATE)
        .namespace(Route { accepts_null: false, ..POST }, &["replicatorDispatchRate"])
        .shape(Shape::ByCluster)
        .topic(POST)
        .affects_remotes()
        .inheritance(|levels| Some(levels.topic.or(levels.namespace).or(levels.server).unwrap_or_default()));
}

const DELAYS: Form<DelayedDelivery> =
    Form::new(parse_delays, delays_json).object(&["active", "tickTime", "maxDeliveryDelayInMillis"]);

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", expecting = "an object")]
struct DelaysJson {
    active: bool,
    tick_time: i64,
    max_delivery_delay_in_millis: i64,
}

fn parse_delays(value: &Value) -> Parsed<DelayedDelivery> {
    let DelaysJson { active, tick_time, max_delivery_delay_in_millis: max_delay } = typed(value)?;
    let Some(tick) = u64::try_from(tick_time).ok().filter(|_| tick_time <= i32::MAX.into()) else {
        return Err(malformed(format!("`tickTime` must be from 0 to {} milliseconds", i32::MAX)));
    };
    let mut delayed = DelayedDelivery::default();
    (delayed.is_enabled, delayed.tick) = (active, Duration::from_millis(tick));
    delayed.max_delay = (max_delay > 0).then(|| Duration::from_millis(max_delay.unsigned_abs()));
    Ok(Some(delayed))
}

fn delays_json(delayed: &DelayedDelivery) -> Value {
    let millis = |time: Duration| i64::try_from(time.as_millis()).unwrap_or(i64::MAX);
    json!({
        "active": delayed.is_enabled,
        "tickTime": millis(delayed.tick),
        "maxDeliveryDelayInMillis": delayed.max_delay.map_or(0, millis),
    })
}
