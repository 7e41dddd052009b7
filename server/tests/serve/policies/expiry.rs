//! The deletion and closing of inactive topics by running servers. The rules have unit tests, on a paused clock.

use folio::{Server, ServerBuilder};
use folio_broker::wait;
use folio_test_support::{TempDir, wait_until};
use serde_json::{Value, json};

use super::{NAMESPACE, TOPIC, assert_refused, get, remove, retention, set};
use crate::client::{Client, change, http, server};
use crate::cluster::Brokers;

const POLICY: &str = "inactiveTopicPolicies";
const CLOSES_TOPICS: &str = "brokerCloseInactiveTopicsEnabled";

fn inactive(is_enabled: bool, seconds: i32) -> Value {
    json!({
        "inactiveTopicDeleteMode": "delete_when_no_subscriptions",
        "maxInactiveDurationSeconds": seconds,
        "deleteWhileInactive": is_enabled,
    })
}

fn checking_often(builder: ServerBuilder) -> ServerBuilder {
    builder.set("brokerDeleteInactiveTopicsFrequencySeconds", "1").unwrap()
}

fn stored(server: &Server) -> Vec<String> {
    wait(server.broker().topics()).unwrap()
}

#[test]
fn the_settings_give_the_default_and_unclear_policies_are_refused() {
    let (plain, often) = (server(), checking_often(Server::builder()).in_memory().unwrap());
    for (server, seconds) in [(&plain, 60), (&often, 1)] {
        change(server, "PUT", TOPIC, "");
        assert_eq!(get(server, &format!("{TOPIC}/{POLICY}?applied=true")), inactive(false, seconds));
    }
    for (body, text) in [
        (json!({ "deleteWhileInactive": true }), "`inactiveTopicDeleteMode` must be"),
        (json!({ "inactiveTopicDeleteMode": "never" }), "`inactiveTopicDeleteMode` must be"),
        (json!({ "maxInactiveDuration": 60 }), "unknown field"),
        (inactive(true, -1), "0 or more"),
    ] {
        assert_refused(&plain, ("POST", &format!("{NAMESPACE}/{POLICY}"), &body.to_string()), 400, text);
    }
}

#[test]
fn after_a_restart_the_setting_deletes_closed_topics_but_no_retained_message() {
    let directory = TempDir::new("serve-inactive");
    let server = Server::builder().open(directory.path()).unwrap();
    change(&server, "PUT", TOPIC, "");
    set(&server, TOPIC, "messageTTL", &json!(5));
    set(&server, TOPIC, "subscriptionExpirationTime", &json!(5));
    let schema = "schemas/public/default/orders/schema";
    assert_eq!(http(&server, "POST", schema, r#"{"type":"STRING"}"#).0, 200);
    Client::producer(&server, "retained").publish(0, b"message");
    Client::consumer(&server, "subscribed", "s");
    server.shutdown().unwrap();

    let builder = checking_often(Server::builder()).set("brokerDeleteInactiveTopicsEnabled", "true").unwrap();
    let server = builder.open(directory.path()).unwrap();
    let mut producer = Client::producer(&server, "connected");
    wait_until("the topic is deleted", || stored(&server) == ["connected", "retained", "subscribed"]);
    assert_eq!(server.broker().open_topics(), ["connected"]);
    producer.publish(0, b"message");
    wait_until("its schemas are deleted", || http(&server, "GET", schema, "").0 == 404);
    change(&server, "PUT", TOPIC, "");
    for policy in ["messageTTL", "subscriptionExpirationTime"] {
        assert_eq!(get(&server, &format!("{TOPIC}/{policy}")), Value::Null);
    }
}

#[test]
fn each_broker_of_a_cluster_deletes_its_own_inactive_topics() {
    let mut brokers = Brokers::start_with(2, |builder| {
        checking_often(builder).set("brokerDeleteInactivePartitionedTopicMetadataEnabled", "true").unwrap()
    });
    let used = [0, 1].map(|index| brokers.topic_on(index, "used"));
    let mut producers = used.each_ref().map(|topic| brokers.producer(topic));
    change(brokers.server(0), "PUT", &format!("{TOPIC}/partitions"), "8");
    let partitions = (0..8).map(|index| format!("orders-partition-{index}"));
    for topic in partitions.chain([0, 1].map(|index| brokers.topic_on(index, "left"))) {
        brokers.producer(&topic).publish(0, b"message");
    }
    set(brokers.server(0), NAMESPACE, "retention", &retention(0, 0));
    set(brokers.server(0), NAMESPACE, POLICY, &inactive(true, 0));
    let (mut expected, partitioned) = (used.to_vec(), "persistent/public/default/partitioned");
    expected.sort();
    wait_until("the topics are deleted", || stored(brokers.server(0)) == expected);
    wait_until("their metadata is deleted", || get(brokers.server(1), partitioned) == json!([]));
    for producer in &mut producers {
        producer.publish(0, b"message");
    }

    // A broker also deletes the topics that it takes over and never opens for a client.
    remove(brokers.server(0), NAMESPACE, POLICY);
    drop(producers);
    brokers.stop(1).unwrap();
    set(brokers.server(0), NAMESPACE, POLICY, &inactive(true, 0));
    wait_until("the other topics are deleted", || stored(brokers.server(0)).is_empty());
}

#[test]
fn inactive_topics_are_closed_instead_of_deleted_while_the_setting_is_on() {
    let server = checking_often(Server::builder()).in_memory().unwrap();
    let setting = format!("brokers/configuration/{CLOSES_TOPICS}");
    assert_eq!(http(&server, "POST", &format!("{setting}/true"), "").0, 200);

    let mut producer = Client::producer(&server, "connected");
    Client::consumer(&server, "subscribed", "s");
    let mut caught_up = inactive(true, 0);
    caught_up["inactiveTopicDeleteMode"] = json!("delete_when_subscriptions_caught_up");
    for (topic, policy) in [("exempt", caught_up), ("later", inactive(false, 3_600))] {
        let _keeps_it_open = Client::producer(&server, topic);
        set(&server, &format!("persistent/public/default/{topic}"), POLICY, &policy);
    }

    set(&server, NAMESPACE, POLICY, &inactive(true, 0));
    Client::producer(&server, "empty");
    Client::producer(&server, "retained").publish(0, b"message");
    wait_until("the inactive topics are closed", || {
        server.broker().open_topics() == ["connected", "exempt", "later", "subscribed"]
    });

    assert_eq!(stored(&server), ["connected", "empty", "exempt", "later", "retained", "subscribed"]);
    assert_eq!(wait(server.broker().existing_topic("retained")).unwrap().ledger().statistics().entries, 1);
    producer.publish(0, b"message");

    assert_eq!(http(&server, "DELETE", &setting, "").0, 200);
    wait_until("the policies delete again", || {
        stored(&server) == ["connected", "later", "retained", "subscribed"]
    });
}

#[test]
fn closing_overrides_the_setting_that_deletes_topics() {
    let builder = checking_often(Server::builder()).set(CLOSES_TOPICS, "true").unwrap();
    let server = builder.set("brokerDeleteInactiveTopicsEnabled", "true").unwrap().in_memory().unwrap();

    Client::producer(&server, "empty");
    wait_until("the topic is closed", || server.broker().open_topics().is_empty());
    assert_eq!(stored(&server), ["empty"]);
}

#[test]
fn closed_topics_without_subscriptions_have_no_metrics_while_the_setting_is_on() {
    let server = checking_often(Server::builder()).set(CLOSES_TOPICS, "true").unwrap().in_memory().unwrap();
    let metrics = || crate::http::Request::get("/metrics").send(server.http_address()).text();
    let has_series = |topic: &str| metrics().contains(&format!("persistent://public/default/{topic}\""));

    let _producer = Client::producer(&server, "connected");
    Client::producer(&server, "inactive").publish(0, b"message");
    change(&server, "PUT", "persistent/public/default/subscribed/subscription/s", "");
    change(&server, "PUT", "persistent/public/default/subscribed/unload", "");
    set(&server, NAMESPACE, POLICY, &inactive(true, 0));
    wait_until("the inactive topic is closed", || server.broker().open_topics() == ["connected"]);

    assert_eq!(["connected", "subscribed", "inactive"].map(has_series), [true, true, false]);
    let text = metrics();
    let total = text.lines().find(|line| line.starts_with("pulsar_broker_storage_size{")).unwrap();
    assert!(!total.ends_with(" 0"), "the sums must still cover the closed topic");

    remove(&server, NAMESPACE, POLICY);
    assert_eq!(http(&server, "POST", &format!("brokers/configuration/{CLOSES_TOPICS}/false"), "").0, 200);
    wait_until("the topic has its series again", || has_series("inactive"));
}
