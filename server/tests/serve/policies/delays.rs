//! A delayed message arrives neither early, nor never because of a TTL.

use std::time::UNIX_EPOCH;

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::SubscriptionType::{self, Exclusive, KeyShared, Shared};
use folio_wire::{Entry, Metadata};
use serde_json::json;

use super::{NAMESPACE, TOPIC, get, remove, set};
use crate::client::{Client, ID, change, send_entry, server, subscribe};
use crate::replication::{receive, replicate, start};
use crate::websocket::Session;

const HOUR_MS: u64 = 3_600_000;

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap()
}

fn consumer(server: &Server, name: &str, kind: SubscriptionType) -> Client {
    let Command::Subscribe(mut request) = subscribe("orders", name, ID) else { unreachable!() };
    request.subscription_type = kind.into();
    request.key_shared = (kind == KeyShared).then(Default::default);

    let mut client = Client::connect(server.address());
    client.succeed(&Command::Subscribe(request));
    client.flow(10);
    client
}

fn publish(server: &Server, payload: &str, published_ms: u64, due_ms: u64) {
    let mut metadata = Metadata::new("producer", 0, published_ms);
    metadata.deliver_at_ms = Some(due_ms.cast_signed());

    let mut producer = Client::producer(server, "orders");
    producer.write(&send_entry(0, &Entry::new(metadata, payload.as_bytes()).encode().unwrap()));
    producer.receipt(0);
}

/// Publishes two messages that are older than an hour. Only "b" has been due for less than that.
fn publish_old(server: &Server) {
    publish(server, "a", now_ms() - 3 * HOUR_MS, now_ms() - 2 * HOUR_MS);
    publish(server, "b", now_ms() - 3 * HOUR_MS, now_ms() + 100);
}

/// Sets a TTL, and waits until it has reduced the backlog of the subscription "s" to one message.
fn expire_all_but_one(server: &Server, seconds: u64) {
    set(server, NAMESPACE, "messageTTL", &json!(seconds));
    let backlog = || get(server, &format!("{TOPIC}/stats"))["subscriptions"]["s"]["msgBacklog"].as_u64();
    wait_until("a message expires", || backlog() < Some(2));
    assert_eq!(backlog(), Some(1));
}

#[test]
fn a_delay_of_less_than_a_tick_is_not_delivered_early() {
    for kind in [Shared, KeyShared] {
        let server = server();
        let mut consumer = consumer(&server, "s", kind);

        let due_ms = now_ms() + 900;
        publish(&server, "a", now_ms(), due_ms);
        assert_eq!(consumer.message().2, b"a");
        assert!(now_ms() >= due_ms, "{kind:?}");
    }
}

#[test]
fn a_delay_of_less_than_a_tick_is_not_delivered_early_to_a_session() {
    let server = server();
    let open = |path: String| Session::open(server.http_address(), &path);
    let mut consumer = open(format!("v2/consumer/{TOPIC}/s?subscriptionType=Shared"));
    let mut producer = open(format!("v2/producer/{TOPIC}"));

    let due_ms = now_ms() + 900;
    producer.send(&json!({ "payload": "YQ==", "deliverAfterMs": 900 }));
    assert_eq!(consumer.take(), "a");
    assert!(now_ms() >= due_ms);
}

#[test]
fn the_ttl_runs_from_the_delivery_time_for_each_subscription_type() {
    for kind in [Shared, KeyShared, Exclusive] {
        let server = server();
        set(&server, NAMESPACE, "messageTTL", &json!(3_600));
        let mut consumer = consumer(&server, "s", kind);

        publish_old(&server);
        publish(&server, "c", now_ms(), now_ms() + 200);
        assert_eq!(consumer.message().2, b"b", "{kind:?}");
    }
}

#[test]
fn a_delayed_message_outlives_the_ttl_without_a_consumer_and_in_a_closed_topic() {
    let server = server();
    change(&server, "PUT", TOPIC, "");
    change(&server, "PUT", &format!("{TOPIC}/subscription/s"), "");
    publish_old(&server);
    expire_all_but_one(&server, 3_600);

    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    assert_eq!(consumer(&server, "s", Shared).message().2, b"b");
}

#[test]
fn a_delayed_message_from_a_clock_that_is_ahead_does_not_expire_with_its_ledger() {
    let server = server();
    drop(consumer(&server, "s", Shared));
    publish(&server, "a", now_ms() - HOUR_MS, 0);
    publish(&server, "b", now_ms() + HOUR_MS, now_ms() + 2 * HOUR_MS);
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");

    // Opening the topic closes its old ledger at the latest.
    drop(Client::producer(&server, "orders"));
    let closed_ms = now_ms();
    wait_until("the ledger is older than the TTL", || now_ms() > closed_ms + 1_100);
    expire_all_but_one(&server, 1);

    remove(&server, NAMESPACE, "messageTTL");
    assert_eq!(consumer(&server, "s", Exclusive).message().2, b"b");
}

#[test]
fn a_delayed_message_that_is_older_than_the_ttl_is_replicated() {
    let us = start("us");
    let eu = start("eu");
    set(&us, NAMESPACE, "messageTTL", &json!(3_600));
    replicate(&us, "us", &[("eu", eu.address())]);

    publish_old(&us);
    publish(&us, "c", now_ms(), 0);
    assert_eq!(receive(&eu, "orders", 1), "b");
}
