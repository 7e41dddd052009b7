//! Sessions across unloads, seeks, deletions, new partitions and a shutdown.

use std::collections::BTreeSet;

use folio_test_support::wait_until;
use serde_json::json;

use super::{CONSUMER, PRODUCER, READER, TOPIC, await_backlog, open, payload, stats};
use crate::client::{Client, change, http, server};

#[test]
fn unloads_lose_and_duplicate_nothing_with_deduplication() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    let (mut consumer, mut reader) = (open(&server, CONSUMER), open(&server, READER));
    let mut producer = open(&server, PRODUCER);
    for round in 0..5 {
        (0..100).for_each(|number| producer.send_payload(&(round * 100 + number).to_string()));
        change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    }
    let mut next = 0;
    for number in 0..500 {
        assert_eq!(producer.receive()["result"], "ok");
        assert_eq!(reader.take(), number.to_string());
        // Unacknowledged messages are redelivered, but none is skipped.
        while next <= number {
            let received: usize = consumer.take().parse().unwrap();
            assert!(received <= next, "{received} arrived before {next}");
            next = next.max(received + 1);
        }
    }
    producer.publish("last");
    assert_eq!(reader.take(), "last");
    while consumer.take() != "last" {}
    await_backlog(&server, 0);
}

#[test]
fn a_subscription_that_is_not_durable_gets_its_unacknowledged_messages_after_an_unload() {
    let server = server();
    let mut consumer = open(&server, &format!("{CONSUMER}?subscriptionMode=NonDurable"));
    let mut producer = open(&server, PRODUCER);
    producer.publish("acknowledged");
    producer.publish("held");
    assert_eq!((consumer.take(), payload(&consumer.receive())), ("acknowledged".into(), "held".into()));
    await_backlog(&server, 1);
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    assert_eq!(consumer.take(), "held");
}

#[test]
fn a_negative_acknowledgement_survives_an_unload_without_a_durable_subscription() {
    let server = server();
    let query = "subscriptionMode=NonDurable&negativeAckRedeliveryDelay=0";
    let (mut consumer, mut producer) =
        (open(&server, &format!("{CONSUMER}?{query}")), open(&server, PRODUCER));
    producer.publish("rejected");
    let id = consumer.receive()["messageId"].take();
    // The rate limit holds the redeliveries back, so that one is due at the unload.
    let rate =
        r#"{"dispatchThrottlingRateInMsg": 1, "dispatchThrottlingRateInByte": -1, "ratePeriodInSecond": 1}"#;
    change(&server, "POST", &format!("{TOPIC}/dispatchRate"), rate);
    for _ in 0..2 {
        consumer.send(&json!({ "type": "negativeAcknowledge", "messageId": id }));
        assert_eq!(consumer.receive()["messageId"], id);
    }
    consumer.send(&json!({ "type": "negativeAcknowledge", "messageId": id }));
    change(&server, "PUT", &format!("{TOPIC}/unload"), "");
    assert_eq!(consumer.take(), "rejected");
}

#[test]
fn a_reader_that_is_moved_back_gets_everything_again() {
    let server = server();
    let mut reader = open(&server, &format!("{READER}?receiverQueueSize=2"));
    let mut producer = open(&server, PRODUCER);
    let sent = ["0", "1", "2", "3"];
    for text in sent {
        producer.publish(text);
    }
    let held = [reader.receive(), reader.receive()];
    let name = stats(&server)["subscriptions"].as_object().unwrap().keys().next().unwrap().clone();
    change(&server, "POST", &format!("{TOPIC}/subscription/{name}/resetcursor/0"), "");
    for message in &held {
        reader.acknowledge(message);
    }
    // What had been fetched before the reset may come first.
    while reader.take() != "0" {}
    assert_eq!([reader.take(), reader.take(), reader.take()], sent[1..]);
}

#[test]
fn a_deleted_topic_is_created_again_or_ends_its_sessions() {
    let server = server();
    let (mut consumer, mut producer) = (open(&server, CONSUMER), open(&server, PRODUCER));
    change(&server, "DELETE", &format!("{TOPIC}?force=true"), "");
    wait_until("the consumer is back", || stats(&server)["subscriptions"]["sub"]["consumers"][0].is_object());
    producer.publish("again");
    assert_eq!(consumer.take(), "again");

    let policy = r#"{"allowAutoTopicCreation": false}"#;
    change(&server, "POST", "namespaces/public/default/autoTopicCreation", policy);
    change(&server, "DELETE", &format!("{TOPIC}?force=true"), "");
    consumer.assert_closed(1011, "orders");
    producer.send_payload("lost");
    assert_eq!(producer.receive()["result"], "send-error:8");
}

#[test]
fn a_reader_gets_all_of_a_topic_that_is_created_again() {
    let server = server();
    let (mut reader, mut producer) = (open(&server, READER), open(&server, PRODUCER));
    for _ in 0..3 {
        producer.publish("old");
        assert_eq!(reader.take(), "old");
    }
    change(&server, "DELETE", &format!("{TOPIC}?force=true"), "");
    for number in 0..5 {
        producer.publish(&number.to_string());
    }
    assert_eq!(reader.take(), "0");
}

#[test]
fn sessions_follow_new_partitions() {
    let server = server();
    change(&server, "PUT", &format!("{TOPIC}/partitions"), "1");
    let (mut consumer, mut reader) = (open(&server, CONSUMER), open(&server, READER));
    let mut producer = open(&server, &format!("{PRODUCER}?messageRoutingMode=RoundRobinPartition"));
    change(&server, "POST", &format!("{TOPIC}/partitions"), "2");
    Client::producer(&server, "orders-partition-1").publish(0, b"early");
    assert_eq!([consumer.take(), reader.take()], ["early"; 2]);
    let mut partitions = BTreeSet::new();
    wait_until("the producer uses both partitions", || {
        producer.publish("");
        let id = consumer.receive()["messageId"].as_str().unwrap().to_owned();
        consumer.send(&json!({ "messageId": id }));
        let bytes = base64::Engine::decode(&super::STANDARD, id).unwrap();
        partitions.insert(bytes[bytes.len() - 3]);
        partitions.len() == 2
    });
}

#[test]
fn a_pattern_follows_topics_that_are_created_and_deleted() {
    let server = server();
    let mut consumer = open(&server, "v3/consumer/sub?topicsPattern=ord.*");
    Client::producer(&server, "other").publish(0, b"other");
    for round in ["first", "second"] {
        Client::producer(&server, "orders").publish(0, round.as_bytes());
        assert_eq!(consumer.take(), round);
        await_backlog(&server, 0);
        change(&server, "DELETE", &format!("{TOPIC}?force=true"), "");
        // The consumer continues, and does not bring the topic back.
        let partitioned = format!("{TOPIC}-{round}/partitions");
        change(&server, "PUT", &partitioned, "2");
        Client::producer(&server, &format!("orders-{round}-partition-1")).publish(0, b"partition");
        assert_eq!(consumer.take(), "partition");
        change(&server, "DELETE", &format!("{partitioned}?force=true"), "");
        assert_eq!(http(&server, "GET", &format!("{TOPIC}/stats"), "").0, 404);
    }
}

#[test]
fn messages_before_a_close_frame_are_published() {
    let server = server();
    change(&server, "PUT", &format!("{TOPIC}/subscription/sub"), "");
    let mut producer = open(&server, PRODUCER);
    (0..3_000).for_each(|_| producer.send_payload("a"));
    producer.close();
    let stats = stats(&server);
    assert_eq!(
        (&stats["subscriptions"]["sub"]["msgBacklog"], &stats["publishers"]),
        (&json!(3_000), &json!([]))
    );
}

#[test]
fn a_shutdown_says_why_it_closes_the_sessions() {
    let server = server();
    let mut sessions = [CONSUMER, READER, PRODUCER].map(|path| open(&server, path));
    assert_eq!(http(&server, "GET", "brokers/health", "").0, 200);
    server.shutdown().unwrap();
    for session in &mut sessions {
        session.assert_closed(1001, "stopping");
    }
}
