//! The limits on unacknowledged messages, delayed delivery, and relative dispatch rates.

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::SubscriptionType;
use folio_wire::{Entry, Metadata};
use serde_json::{Value, json};

use super::{NAMESPACE, TOPIC, assert_refused, daily, get, remove, set};
use crate::client::{Client, ID, change, send_entry, server, subscribe};
use crate::cluster::Brokers;

/// Runs `test` with the route of each owner of policies, and a topic that its policies apply to.
fn for_each_owner(test: impl Fn(&Server, &str, &str)) {
    for (owner, topic) in [(NAMESPACE, "orders"), (TOPIC, "orders"), (TOPIC, "orders-partition-1")] {
        // A subscription's limit is checked before each read.
        let server = Server::builder().set("dispatcherMaxReadBatchSize", "1").unwrap().in_memory().unwrap();
        if topic != "orders" {
            change(&server, "PUT", &format!("{TOPIC}/partitions"), "2");
        }
        test(&server, owner, topic);
    }
}

fn shared_consumer(server: &Server, topic: &str) -> Client {
    let (mut client, mut request) = (Client::connect(server.address()), subscribe(topic, "s", ID));
    if let Command::Subscribe(request) = &mut request {
        request.subscription_type = SubscriptionType::Shared.into();
    }
    client.succeed(&request);
    client.flow(1_000);
    client
}

#[track_caller]
fn assert_receives(consumer: &mut Client, sequence_ids: std::ops::Range<u64>) {
    for sequence_id in sequence_ids {
        assert_eq!(consumer.message().1, sequence_id);
    }
    consumer.assert_open();
}

fn send_for_tomorrow(producer: &mut Client, sequence_id: u64) -> Command {
    let mut metadata = Metadata::new("producer", sequence_id, 1);
    metadata.deliver_at_ms =
        (std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() + 86_400_000).try_into().ok();
    producer.write(&send_entry(sequence_id, &Entry::new(metadata, b"delayed").encode().unwrap()));
    producer.response()
}

fn delays(is_active: bool, tick_ms: i64, max_ms: i64) -> Value {
    json!({ "active": is_active, "tickTime": tick_ms, "maxDeliveryDelayInMillis": max_ms })
}

fn relative(mut rate: Value) -> Value {
    rate["relativeToPublishRate"] = json!(true);
    rate
}

#[test]
fn raising_or_removing_an_unacked_limit_resumes_delivery() {
    for unit in ["Consumer", "Subscription"] {
        for_each_owner(|server, owner, topic| {
            let policy = &format!("maxUnackedMessages{}{unit}", if owner == TOPIC { "On" } else { "Per" });
            let (mut consumer, mut producer) =
                (shared_consumer(server, topic), Client::producer(server, topic));
            set(server, owner, policy, &json!(3));
            for sequence_id in 0..9 {
                producer.publish(sequence_id, b"message");
            }
            assert_receives(&mut consumer, 0..3);
            set(server, owner, policy, &json!(4));
            assert_receives(&mut consumer, 3..4);
            remove(server, owner, policy);
            assert_receives(&mut consumer, 4..9);
        });
    }
}

#[test]
fn delays_are_limited_and_can_be_switched_off() {
    for_each_owner(|server, owner, topic| {
        let (mut consumer, mut producer) = (shared_consumer(server, topic), Client::producer(server, topic));
        assert!(matches!(send_for_tomorrow(&mut producer, 0), Command::SendReceipt(_)));
        set(server, owner, "delayedDelivery", &delays(true, 1_000, 60_000));
        let refused = send_for_tomorrow(&mut producer, 1);
        assert!(
            matches!(&refused, Command::SendError(error) if error.message.contains("60s")),
            "{refused:?}"
        );
        producer.publish(2, b"message");
        assert_receives(&mut consumer, 2..3);
        set(server, owner, "delayedDelivery", &delays(false, 1_000, 60_000));
        assert_receives(&mut consumer, 0..1);
        assert!(matches!(send_for_tomorrow(&mut producer, 3), Command::SendReceipt(_)));
        assert_receives(&mut consumer, 3..4);
    });
}

#[test]
fn a_non_persistent_topic_can_disable_delays() {
    let server = server();
    let topic = "non-persistent://public/default/orders";
    let mut consumer = shared_consumer(&server, topic);

    set(&server, &format!("non-{TOPIC}"), "delayedDelivery", &delays(false, 0, 0));
    assert!(matches!(send_for_tomorrow(&mut Client::producer(&server, topic), 0), Command::SendReceipt(_)));
    assert_receives(&mut consumer, 0..1);
}

#[test]
fn consumers_keep_up_with_a_relative_rate() {
    for policy in ["dispatchRate", "subscriptionDispatchRate"] {
        for_each_owner(|server, owner, topic| {
            let (mut consumer, mut producer) =
                (shared_consumer(server, topic), Client::producer(server, topic));
            set(server, owner, policy, &relative(daily(2)));
            assert_eq!(get(server, &format!("{owner}/{policy}")), relative(daily(2)));
            for sequence_id in 0..10 {
                producer.publish(sequence_id, b"message");
                assert_receives(&mut consumer, sequence_id..sequence_id + 1);
            }
        });
    }
}

#[test]
fn the_settings_are_the_servers_level() {
    let settings = [
        ("maxUnackedMessagesPerConsumer", "7"),
        ("maxUnackedMessagesPerSubscription", "0"),
        ("delayedDeliveryEnabled", "false"),
        ("delayedDeliveryTickTimeMillis", "8"),
        ("delayedDeliveryMaxDelayInMillis", "9"),
        ("dispatchThrottlingRatePerTopicInMsg", "1000"),
        ("dispatchThrottlingRateRelativeToPublishRate", "true"),
        ("dispatchThrottlingRatePerSubscriptionInMsg", "1000"),
        ("dispatchThrottlingRatePerReplicatorInMsg", "1000"),
    ];
    let builder =
        settings.iter().fold(Server::builder(), |builder, (key, value)| builder.set(key, value).unwrap());
    let (server, mut rate) = (builder.in_memory().unwrap(), relative(daily(1_000)));
    for topic in ["orders", "non-persistent://public/default/orders"] {
        let mut consumer = shared_consumer(&server, topic);
        assert!(matches!(
            send_for_tomorrow(&mut Client::producer(&server, topic), 0),
            Command::SendReceipt(_)
        ));
        assert_receives(&mut consumer, 0..1);
    }
    rate["ratePeriodInSecond"] = json!(1);
    for (policy, expected) in [
        ("maxUnackedMessagesOnConsumer", json!(7)),
        ("maxUnackedMessagesOnSubscription", json!(0)),
        ("delayedDelivery", delays(false, 8, 9)),
        ("dispatchRate", rate.clone()),
        ("subscriptionDispatchRate", rate.clone()),
        ("replicatorDispatchRate", rate),
    ] {
        assert_eq!(get(&server, &format!("{TOPIC}/{policy}")), Value::Null);
        assert_eq!(get(&server, &format!("{TOPIC}/{policy}?applied=true")), expected, "{policy}");
    }
}

#[test]
fn invalid_values_are_refused() {
    let server = server();
    for (policy, body, status, text) in [
        ("maxUnackedMessagesPerConsumer", "-1", 412, "0 or more"),
        ("delayedDelivery", r#"{"active":true,"tickTime":-1}"#, 400, "`tickTime` must be from 0"),
        ("delayedDelivery", r#"{"activ":true}"#, 400, "active"),
        ("delayedDelivery", "true", 400, "an object"),
    ] {
        assert_refused(&server, ("POST", &format!("{NAMESPACE}/{policy}"), body), status, text);
    }
}

#[test]
fn a_change_on_another_broker_wakes_the_owner() {
    let brokers = Brokers::start(2);
    let (topic, owner, other) = (brokers.topic_on(0, "orders"), brokers.server(0), brokers.server(1));
    let path = format!("persistent/public/default/{}", topic.rsplit('/').next().unwrap());
    let mut producer = Client::producer(owner, &topic);
    set(other, &path, "maxUnackedMessagesOnConsumer", &json!(1));
    let mut consumer = shared_consumer(owner, &topic);
    producer.publish(0, b"message");
    assert!(matches!(send_for_tomorrow(&mut producer, 1), Command::SendReceipt(_)));
    assert_receives(&mut consumer, 0..1);
    set(other, NAMESPACE, "delayedDelivery", &delays(false, 1_000, 0));
    remove(other, &path, "maxUnackedMessagesOnConsumer");
    assert_receives(&mut consumer, 1..2);
    wait_until("the owner has the change", || {
        get(owner, &format!("{path}/maxUnackedMessagesOnConsumer?applied=true")) == 50_000
    });
}
