//! Dead letters are retained for a later subscriber, whether a session or a client library has published them.

use folio::Server;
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
    let server = server();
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
fn the_dead_letters_of_a_client_library_are_retained_until_a_subscription_takes_them_over() {
    let server = server();
    change(&server, "PUT", &format!("{TOPICS}/wide-DLQ/partitions"), "2");

    for (topic, name) in [
        ("orders-sub-DLQ", "worker"),
        ("wide-DLQ-partition-1", "worker"),
        ("failed", "orders-sub-worker-abcde-DLQ"),
    ] {
        publish_as(&server, topic, name);
        change(&server, "PUT", &format!("{TOPICS}/{topic}/unload"), "");

        // Neither of these retains the message.
        let consumer = open(&server, &format!("v2/consumer/{TOPICS}/{topic}/latest"));
        let mut reader = open(&server, &format!("v2/reader/{TOPICS}/{topic}?messageId=earliest"));
        assert_eq!(reader.take(), "poison");
        reader.close();
        consumer.close();
        assert_eq!(backlog(&server, topic, PLACEHOLDER), 1, "{topic}");

        let mut audit = Client::consumer(&server, topic, "audit");
        assert!(!subscriptions(&server, topic).contains(&PLACEHOLDER.to_owned()), "{topic}");
        audit.flow(1);
        assert_eq!(audit.message().2, b"poison");
    }

    publish_as(&server, "orders", "worker");
    assert_eq!(subscriptions(&server, "orders"), [""; 0]);
}

#[test]
fn a_subscription_that_only_looks_at_dead_letters_leaves_them_retained() {
    let server = Server::builder().set("maxSubscriptionsPerTopic", "1").unwrap().in_memory().unwrap();
    publish_as(&server, "orders-DLQ", "worker");

    let mut look = Client::consumer(&server, "orders-DLQ", "look");
    assert_eq!(subscriptions(&server, "orders-DLQ"), ["look"]);
    look.succeed(&Command::Unsubscribe(message!(command::Unsubscribe { consumer_id: ID })));

    assert_eq!(subscriptions(&server, "orders-DLQ"), [PLACEHOLDER]);
    assert_eq!(backlog(&server, "orders-DLQ", PLACEHOLDER), 1);
}
