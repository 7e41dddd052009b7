//! Dead letters are retained for a later subscriber, whether a session or a client library has published them.

use folio::{Server, ServerBuilder};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command;
use serde_json::{Value, json};

use super::{CONSUMER, PRODUCER, await_backlog, open};
use crate::client::{Client, ID, change, http, server};

const TOPICS: &str = "persistent/public/default";
const PLACEHOLDER: &str = "folio-dead-letters";

fn subscriptions(server: &Server, topic: &str) -> Vec<String> {
    let (_, body) = http(server, "GET", &format!("{TOPICS}/{topic}/subscriptions"), "");
    serde_json::from_str(&body).unwrap()
}

fn backlog(server: &Server, topic: &str, subscription: &str) -> Value {
    let (_, body) = http(server, "GET", &format!("{TOPICS}/{topic}/stats"), "");
    serde_json::from_str::<Value>(&body).unwrap()["subscriptions"][subscription]["msgBacklog"].take()
}

/// Returns a server whose operator has set a retention, so that dead letters need a subscription.
fn with_retention() -> ServerBuilder {
    Server::builder().set("defaultRetentionTimeInMinutes", "60").unwrap()
}

/// Has a session reject a message until it has moved to `topic`.
fn move_to(server: &Server, topic: &str) {
    let query = "subscriptionType=Shared&negativeAckRedeliveryDelay=0&maxRedeliverCount=1";
    let mut consumer = open(server, &format!("{CONSUMER}?{query}&deadLetterTopic={topic}"));
    open(server, PRODUCER).publish("poison");

    for _ in 0..2 {
        let id = consumer.receive()["messageId"].take();
        consumer.send(&json!({ "type": "negativeAcknowledge", "messageId": id }));
    }
    await_backlog(server, 0);
    consumer.close();
}

/// Publishes a message as the producer `name`, which has no initial subscription.
fn publish_as(server: &Server, topic: &str, name: &str) {
    let request = message!(command::Producer {
        topic: topic.to_owned(),
        producer_id: ID,
        producer_name: Some(name.to_owned()),
    });
    let mut producer = Client::connect(server.address());
    assert!(matches!(producer.request(&Command::Producer(request)), Command::ProducerSuccess(_)));
    producer.publish(0, b"poison");
}

#[test]
fn the_dead_letters_of_a_session_are_retained_for_a_later_subscriber() {
    let store = tempfile::tempdir().unwrap();
    let server = Server::builder().open(store.path()).unwrap();
    move_to(&server, "failed");
    server.shutdown().unwrap();

    let server = Server::builder().open(store.path()).unwrap();
    assert_eq!(backlog(&server, "failed", "sub"), 1);
    assert_eq!(subscriptions(&server, "failed"), ["sub"]);
    assert_eq!(open(&server, &format!("v2/consumer/{TOPICS}/failed/sub")).take(), "poison");
}

#[test]
fn a_dead_letter_topic_gets_no_subscription_if_it_has_one_or_a_policy_forbids_that() {
    let server = with_retention().in_memory().unwrap();
    drop(Client::consumer(&server, "audited-DLQ", "audit"));
    change(&server, "PUT", &format!("{TOPICS}/closed-DLQ"), "");
    let policy = r#"{"allowAutoSubscriptionCreation": false}"#;
    change(&server, "POST", &format!("{TOPICS}/closed-DLQ/autoSubscriptionCreation"), policy);

    for (topic, expected) in [("audited-DLQ", &["audit"][..]), ("closed-DLQ", &[])] {
        move_to(&server, topic);
        publish_as(&server, topic, "worker");
        assert_eq!(subscriptions(&server, topic), expected);
    }
}

#[test]
fn dead_letters_get_a_placeholder_only_where_a_policy_would_delete_them() {
    let server = server();
    let retention = |minutes| json!({ "retentionTimeInMinutes": minutes, "retentionSizeInMB": -1 });
    let inactive = json!({
        "inactiveTopicDeleteMode": "delete_when_no_subscriptions",
        "maxInactiveDurationSeconds": 60,
        "deleteWhileInactive": true,
    });

    for (topic, policy, value, expected) in [
        ("plain-DLQ", "messageTTL", json!(60), &[][..]),
        ("kept-DLQ", "retention", retention(-1), &[]),
        ("brief-DLQ", "retention", retention(60), &[PLACEHOLDER]),
        ("inactive-DLQ", "inactiveTopicPolicies", inactive, &[PLACEHOLDER]),
    ] {
        change(&server, "PUT", &format!("{TOPICS}/{topic}"), "");
        change(&server, "POST", &format!("{TOPICS}/{topic}/{policy}"), &value.to_string());
        publish_as(&server, topic, "worker");
        assert_eq!(subscriptions(&server, topic), expected, "{topic}");
    }
}

#[test]
fn the_dead_letters_of_a_client_library_are_retained_until_a_subscription_takes_them_over() {
    let server = with_retention().in_memory().unwrap();
    change(&server, "PUT", &format!("{TOPICS}/wide-DLQ/partitions"), "2");

    for (topic, name) in [
        ("orders-sub-DLQ", "worker"),
        ("wide-DLQ-partition-1", "worker"),
        ("failed", "orders-sub-worker-abcde-DLQ"),
    ] {
        publish_as(&server, topic, name);
        change(&server, "PUT", &format!("{TOPICS}/{topic}/unload"), "");

        let mut reader = open(&server, &format!("v2/reader/{TOPICS}/{topic}?messageId=earliest"));
        assert_eq!(reader.take(), "poison");
        reader.close();
        assert_eq!(backlog(&server, topic, PLACEHOLDER), 1, "{topic}");

        let mut audit = Client::consumer(&server, topic, "audit");
        assert_eq!(subscriptions(&server, topic), ["audit"]);
        audit.flow(1);
        assert_eq!(audit.message().2, b"poison");
    }

    publish_as(&server, "orders", "worker");
    assert_eq!(subscriptions(&server, "orders"), [""; 0]);
}

#[test]
fn a_placeholder_does_not_retain_what_a_later_subscription_consumes() {
    let server = with_retention().in_memory().unwrap();
    publish_as(&server, "orders-DLQ", "worker");
    assert_eq!(subscriptions(&server, "orders-DLQ"), [PLACEHOLDER]);

    let _consumer = open(&server, &format!("v2/consumer/{TOPICS}/orders-DLQ/latest"));
    assert_eq!(subscriptions(&server, "orders-DLQ"), ["latest"]);
}

/// Earlier releases have stored their placeholders without properties.
#[test]
fn a_stored_placeholder_keeps_its_backlog_until_a_subscription_has_all_of_it() {
    let server = server();
    change(&server, "PUT", &format!("{TOPICS}/orders-DLQ/subscription/{PLACEHOLDER}"), "");
    publish_as(&server, "orders-DLQ", "worker");

    open(&server, &format!("v2/consumer/{TOPICS}/orders-DLQ/latest")).close();
    assert_eq!(backlog(&server, "orders-DLQ", PLACEHOLDER), 1);

    let _audit = Client::consumer(&server, "orders-DLQ", "audit");
    assert_eq!(subscriptions(&server, "orders-DLQ"), ["audit", "latest"]);
}

#[test]
fn a_subscription_that_only_looks_at_dead_letters_leaves_them_retained() {
    let server = with_retention().set("maxSubscriptionsPerTopic", "1").unwrap().in_memory().unwrap();
    publish_as(&server, "orders-DLQ", "worker");

    let mut look = Client::consumer(&server, "orders-DLQ", "look");
    assert_eq!(subscriptions(&server, "orders-DLQ"), ["look"]);
    look.succeed(&Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: ID })));

    assert_eq!(subscriptions(&server, "orders-DLQ"), [PLACEHOLDER]);
    assert_eq!(backlog(&server, "orders-DLQ", PLACEHOLDER), 1);
}
