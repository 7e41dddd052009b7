//! The effect of each policy on connected clients, wherever it is set.

use folio::Server;
use folio_test_support::{TempDir, wait_until};
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::{Entry, Metadata, message};
use serde_json::json;

use super::{NAMESPACE, TOPIC, daily, publish_rate, quota, remove, retention, set};
use crate::client::{Client, ID, change, producer, send, send_entry, server};

/// Runs `test` with the route of each owner of policies, and a topic that its policies apply to.
pub(super) fn for_each_owner(test: impl Fn(&Server, &str, &str)) {
    for (owner, topic) in [(NAMESPACE, "orders"), (TOPIC, "orders"), (TOPIC, "orders-partition-1")] {
        let server =
            Server::builder().set("retentionCheckIntervalInSeconds", "0").unwrap().in_memory().unwrap();
        if topic != "orders" {
            change(&server, "PUT", &format!("{TOPIC}/partitions"), "2");
        }
        test(&server, owner, topic);
    }
}

/// Receives exactly the messages with these sequence IDs.
#[track_caller]
pub(super) fn assert_receives(consumer: &mut Client, sequence_ids: std::ops::Range<u64>) {
    for sequence_id in sequence_ids {
        assert_eq!(consumer.message().1, sequence_id);
    }
    consumer.assert_open();
}

fn publish(server: &Server, topic: &str, count: u64) {
    let mut producer = Client::producer(server, topic);
    for sequence_id in 0..count {
        producer.publish(sequence_id, b"message");
    }
}

#[test]
fn the_ttl_expires_old_messages() {
    for_each_owner(|server, owner, topic| {
        let (mut consumer, mut producer) =
            (Client::consumer(server, topic, "s"), Client::producer(server, topic));
        // The helper's messages were published in 1970.
        producer.publish(0, b"old");
        let now_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap();
        producer.write(&send_entry(
            1,
            &Entry::new(Metadata::new("producer", 1, now_ms), b"new").encode().unwrap(),
        ));
        producer.receipt(1);
        set(server, owner, "messageTTL", &json!(3_600));
        consumer.flow(10);
        assert_receives(&mut consumer, 1..2);
        remove(server, owner, "messageTTL");
        producer.publish(2, b"old");
        assert_receives(&mut consumer, 2..3);
    });
}

#[test]
fn the_backlog_quota_refuses_producers_until_it_is_removed() {
    for_each_owner(|server, owner, topic| {
        let (_consumer, mut client) = (Client::consumer(server, topic, "s"), Client::producer(server, topic));
        client.publish(0, &[7; 1_000]);
        set(server, owner, "backlogQuota", &quota(100, "producer_exception"));
        assert!(matches!(client.response(), Command::CloseProducer(_)));
        let response = client.request(&producer(topic, ID));
        assert!(
            matches!(&response, Command::Error(error) if error.error() == ErrorCode::ProducerRejectedByQuota)
        );
        remove(server, owner, "backlogQuota");
        Client::producer(server, topic).publish(1, b"message");
    });
}

#[test]
fn retention_decides_whether_unneeded_messages_are_deleted() {
    for_each_owner(|server, owner, topic| {
        let oldest = || {
            let mut consumer = Client::consumer(server, topic, "s");
            consumer.flow(1);
            let sequence_id = consumer.message().1;
            consumer.succeed(&Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: ID })));
            sequence_id
        };
        publish(server, topic, 1);
        // Messages are deleted one closed ledger at a time.
        change(server, "PUT", &format!("{NAMESPACE}/unload"), "");
        Client::producer(server, topic).publish(1, b"message");
        assert_eq!(oldest(), 0);
        set(server, owner, "retention", &retention(0, 0));
        wait_until("the first ledger is deleted", || oldest() == 1);
    });
}

fn check_publish_rate(server: &Server, owner: &str, topic: &str) {
    let (mut consumer, mut producer) =
        (Client::consumer(server, topic, "s"), Client::producer(server, topic));
    consumer.flow(10);
    set(server, owner, "publishRate", &publish_rate(-1, 1));
    producer.publish(0, &[7; 10_000]);
    producer.write(&send(1, b"paused"));
    // Without the limit, the message would arrive while these are published.
    publish(server, "other/namespace/topic", 20);
    assert_receives(&mut consumer, 0..1);
    remove(server, owner, "publishRate");
    producer.receipt(1);
    assert_receives(&mut consumer, 1..2);
}

#[test]
fn the_publish_rate_pauses_producers_until_it_is_removed() {
    for_each_owner(check_publish_rate);
    for owner in [NAMESPACE, "non-persistent/public/default/orders"] {
        check_publish_rate(&server(), owner, "non-persistent://public/default/orders");
    }
}

#[test]
fn the_publish_rate_also_counts_messages_that_nobody_receives() {
    let server = server();
    let topic = "non-persistent://public/default/orders";
    let mut producer = Client::producer(&server, topic);
    set(&server, NAMESPACE, "publishRate", &publish_rate(-1, 1));
    producer.publish(0, &[7; 10_000]);
    producer.write(&send(1, b"paused"));
    // Without the limit, the message would be discarded while these are published.
    publish(&server, "other/namespace/topic", 20);

    let mut consumer = Client::consumer(&server, topic, "s");
    consumer.flow(10);
    remove(&server, NAMESPACE, "publishRate");
    assert_receives(&mut consumer, 1..2);
}

#[test]
fn dispatch_rates_limit_all_subscriptions_together_or_each() {
    for (policy, of_second) in [("dispatchRate", 0), ("subscriptionDispatchRate", 4)] {
        for_each_owner(|server, owner, topic| {
            let mut consumers = ["a", "b"].map(|name| Client::consumer(server, topic, name));
            publish(server, topic, 10);
            set(server, owner, policy, &daily(4));
            for (consumer, count) in consumers.iter_mut().zip([4, of_second]) {
                consumer.flow(100);
                assert_receives(consumer, 0..count);
            }
            remove(server, owner, policy);
            for (consumer, count) in consumers.iter_mut().zip([4, of_second]) {
                assert_receives(consumer, count..10);
            }
        });
    }
}

#[test]
fn the_most_specific_policy_is_enforced_after_a_restart() {
    let directory = TempDir::new("serve-enforcement");
    let server = Server::builder().open(directory.path()).unwrap();
    let topics = [("inherits", 2), ("own", 3), ("wide-partition-0", 4), ("other/namespace/topic", 10)];
    change(&server, "PUT", "persistent/public/default/wide/partitions", "1");
    for (topic, _) in topics {
        publish(&server, topic, 10);
    }
    set(&server, "persistent/public/default/own", "dispatchRate", &daily(3));
    set(&server, "persistent/public/default/wide", "dispatchRate", &daily(4));
    set(&server, NAMESPACE, "dispatchRate", &daily(2));
    server.shutdown().unwrap();

    let server = Server::builder().open(directory.path()).unwrap();
    for (topic, count) in topics {
        let mut consumer = Client::consumer(&server, topic, "s");
        consumer.flow(100);
        assert_receives(&mut consumer, 0..count);
    }
}
