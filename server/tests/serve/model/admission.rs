//! Sets the policies of admission to values that the other operations never reach, and then reaches them.

use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, SubscriptionType};
use serde_json::{Value, json};

use super::link::Link;
use super::state::{namespace_of, topic_of};
use super::world::World;
use crate::client;

/// The route of a policy for namespaces and for topics, and its value for a number from 0 to 2.
type Policy = (Option<&'static str>, Option<&'static str>, fn(u64) -> Value);

const fn both(name: &'static str, value: fn(u64) -> Value) -> Policy {
    (Some(name), Some(name), value)
}

const PRODUCERS: Policy = (Some("maxProducersPerTopic"), Some("maxProducers"), |number| json!(6 + number));
const CONSUMERS: Policy = both("maxConsumersPerSubscription", |number| json!(20 + number));
const SIZE: Policy = (None, Some("maxMessageSize"), |number| json!(200_000 + number));

const POLICIES: [Policy; 11] = [
    PRODUCERS,
    CONSUMERS,
    SIZE,
    (Some("maxConsumersPerTopic"), Some("maxConsumers"), |number| json!(100 + number)),
    (Some("maxTopicsPerNamespace"), None, |number| json!(10 + number)),
    (Some("encryptionRequired"), None, |_| json!(false)),
    (
        Some("autoTopicCreation"),
        None,
        |_| json!({ "allowAutoTopicCreation": true, "topicType": "non-partitioned" }),
    ),
    both("autoSubscriptionCreation", |_| json!({ "allowAutoSubscriptionCreation": true })),
    both("maxSubscriptionsPerTopic", |number| json!(100 + number)),
    both("subscriptionTypesEnabled", |_| json!(["Exclusive", "Shared", "Failover", "Key_Shared"])),
    both(
        "subscribeRate",
        |number| json!({ "subscribeThrottlingRatePerConsumer": 999, "ratePeriodInSecond": 1 + number }),
    ),
];

fn path(scope: &str, route: &str) -> String {
    let kind = if scope.matches('/').count() == 1 { "namespaces" } else { "persistent" };
    format!("{kind}/{scope}/{route}")
}

/// Sets some policies of a topic or of its namespace.
pub(super) fn change(world: &mut World) -> Option<()> {
    let topic = world.random.pick(world.model.topics.keys())?.clone();
    let is_of_topic = world.random.one_in(2);
    let scope = if is_of_topic { &topic } else { namespace_of(&topic) };
    for (of_namespace, of_topic, value) in POLICIES {
        if let Some(route) =
            (if is_of_topic { of_topic } else { of_namespace }).filter(|_| world.random.one_in(2))
        {
            let value = value(world.step % 3);
            world.change("POST", &path(scope, route), &value.to_string());
            world.model.admission.insert((scope.to_owned(), route), value);
        }
    }
    Some(())
}

fn limit(world: &World, log: &str, (of_namespace, of_topic, _): Policy) -> Option<u64> {
    let get = |scope: &str, route: Option<_>| world.model.admission.get(&(scope.to_owned(), route?));
    get(topic_of(log), of_topic).or_else(|| get(namespace_of(log), of_namespace))?.as_u64()
}

/// Checks that exactly `count` requests succeed. Those of earlier clients may still be closing.
fn fill(link: &mut Link, count: u64, code: ErrorCode, request: impl Fn(u64) -> Command) {
    for id in 1..=count {
        wait_until("a client within the limit is admitted", || link.try_request(&request(id)).is_ok());
    }
    assert_eq!(link.try_request(&request(count + 1)).map_err(|error| error.error()), Err(code));
}

/// Reaches the limits of a log, which shows that no client that has gone still counts.
pub(super) fn reach_limits(world: &mut World) -> Option<()> {
    let log = world.pick_log(|_, _| true)?;
    let (consumers, producers) = (limit(world, &log, CONSUMERS), limit(world, &log, PRODUCERS));
    consumers.or(producers)?;
    world.note(format_args!("reach the limits of {log}"));
    let mut link = Link::connect(world.owner(&log));
    if let Some(max) = consumers {
        fill(&mut link, max, ErrorCode::ConsumerBusy, |id| {
            let Command::Subscribe(mut request) = client::subscribe(&log, "limit", id) else {
                unreachable!()
            };
            request.set_subscription_type(SubscriptionType::Shared);
            request.durable = Some(false);
            Command::Subscribe(request)
        });
        for consumer_id in 1..=max {
            link.request(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id })));
        }
    }
    if let Some(max) = producers.filter(|_| !world.model.logs[&log].is_terminated) {
        world.await_disconnects(&log);
        let free = max - u64::from(world.producers.contains_key(&log));
        fill(&mut link, free, ErrorCode::ProducerBusy, |id| client::producer(&log, id));
        if let Some(bytes) = limit(world, &log, SIZE) {
            link.client.write(&client::send(0, &vec![0; bytes.try_into().unwrap()]));
            assert!(matches!(link.response(), Command::SendError(_)), "{log} accepted a large message");
        }
        for producer_id in 1..=free {
            link.request(&Command::CloseProducer(message!(command::CloseProducer { producer_id })));
        }
    }
    Some(())
}

pub(super) fn check(world: &World) {
    for ((scope, route), value) in &world.model.admission {
        assert_eq!(world.get(&path(scope, route)), *value, "{route} of {scope}");
    }
    // A topic that is created again has none of its predecessor's policies.
    for topic in world.model.topics.keys() {
        let expected = limit(world, topic, PRODUCERS).unwrap_or(0);
        assert_eq!(world.get(&path(topic, "maxProducers?applied=true")), expected, "{topic}");
    }
}
