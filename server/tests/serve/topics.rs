//! The admin routes for topics and lookups.

mod backlog;
mod messages;
mod peek;
mod properties;
mod subscriptions;
mod truncate;

use folio::Server;
use folio_broker::ledger::wait;
use folio_test_support::{TempDir, wait_until};
use folio_wire::protocol::Command;
use folio_wire::protocol::command::ErrorCode;
use serde_json::{Value, json};

use crate::client::{Client, ID, change, http, producer, server};

const ORDERS: &str = "persistent/public/default/orders";

/// Returns the path of `route` below the topic `orders`.
fn orders(route: &str) -> String {
    format!("{ORDERS}/{route}")
}

/// Sends a request that must succeed, and returns its JSON body.
#[track_caller]
fn fetch(server: &Server, method: &str, path: &str) -> Value {
    let (status, body) = http(server, method, path, "");
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

#[track_caller]
fn get(server: &Server, path: &str) -> Value {
    fetch(server, "GET", path)
}

#[test]
fn topics_are_listed_by_domain_and_namespace() {
    let server = server();
    for topic in ["persistent/shop/eu/a", "non-persistent/shop/eu/b", "persistent/shop/us/c"] {
        change(&server, "PUT", topic, "");
        assert_eq!(http(&server, "PUT", topic, "").0, 409);
    }
    change(&server, "PUT", "persistent/shop/eu/p/partitions", "1");
    change(&server, "PUT", "non-persistent/shop/eu/q/partitions", "1");
    let (a, b, p) =
        ("persistent://shop/eu/a", "non-persistent://shop/eu/b", "persistent://shop/eu/p-partition-0");
    for (path, expected) in [
        ("persistent/shop/eu", json!([a, p])),
        ("non-persistent/shop/eu", json!([b])),
        ("persistent/shop/eu/partitioned", json!(["persistent://shop/eu/p"])),
        ("non-persistent/shop/eu/partitioned", json!(["non-persistent://shop/eu/q"])),
        ("namespaces/shop/eu/topics", json!([a, p])),
        ("namespaces/shop/eu/topics?mode=NON_PERSISTENT", json!([b])),
        ("namespaces/shop/eu/topics?mode=ALL", json!([b, a, p])),
        ("namespaces/shop/unused/topics", json!([])),
    ] {
        assert_eq!(get(&server, path), expected, "{path}");
    }
}

#[test]
fn requests_for_the_wrong_kind_of_topic_are_refused_and_create_nothing() {
    let server = server();
    change(&server, "PUT", "persistent/a/b/split/partitions", "1");
    change(&server, "PUT", "persistent/a/b/plain", "");
    change(&server, "PUT", "non-persistent/a/b/memory", "");
    for (method, path, status) in [
        ("PUT", "persistent/a/b/split", 409),
        ("PUT", "persistent/a/b/split-partition-0", 409),
        ("PUT", "persistent/a/b/split-partition-1", 412),
        ("DELETE", "persistent/a/b/split", 409),
        ("POST", "persistent/a/b/split/terminate", 405),
        ("POST", "persistent/a/b/split/subscription/s/skip/1", 405),
        ("GET", "persistent/a/b/split/subscription/s/position/1", 405),
        ("POST", "persistent/a/b/plain/terminate/partitions", 405),
        ("POST", "persistent/a/b/plain/createMissedPartitions", 404),
        ("GET", "persistent/a/b/plain/examinemessage", 412),
        ("GET", "persistent/a/b/plain/subscription/s/position/1?createIfMissing=false", 404),
        ("GET", "persistent/a/b/plain/subscription/s/position/0", 400),
        ("POST", "persistent/a/b/plain/subscription/s/skip_all", 404),
        ("DELETE", "persistent/a/b/plain/subscription/s", 404),
        ("POST", "non-persistent/a/b/memory/terminate", 406),
        ("GET", "non-persistent/a/b/memory/lastMessageId", 405),
        ("PUT", "non-persistent/a/b/memory/subscription/s", 400),
        ("DELETE", "persistent/a/b/missing", 404),
        ("PUT", "persistent/a/b/missing/unload", 404),
        ("POST", "persistent/a/b/missing/terminate", 404),
        ("GET", "persistent/a/b/missing/subscriptions", 404),
        ("GET", "persistent/a/b/missing/lastMessageId", 404),
        ("GET", "persistent/a/b/missing/subscription/s/position/1", 404),
    ] {
        assert_eq!(http(&server, method, path, "").0, status, "{method} {path}");
    }
    let topics = json!(["persistent://a/b/plain", "persistent://a/b/split-partition-0"]);
    assert_eq!(get(&server, "persistent/a/b"), topics);
    assert_eq!(get(&server, "persistent/a/b/plain/subscriptions"), json!([]));
}

#[test]
fn a_deleted_topic_loses_its_messages_subscriptions_and_properties() {
    let server = server();
    change(&server, "PUT", ORDERS, r#"{"team": "shop"}"#);
    change(&server, "PUT", &orders("subscription/s"), "");
    let mut producer = Client::producer(&server, "orders");
    producer.publish(0, b"message");
    assert_eq!(http(&server, "DELETE", ORDERS, "").0, 412);
    assert_eq!(get(&server, &orders("lastMessageId"))["entryId"], 0);

    change(&server, "DELETE", &format!("{ORDERS}?force=true"), "");
    assert!(matches!(producer.response(), Command::CloseProducer(_)));
    assert_eq!(get(&server, "persistent/public/default"), json!([]));
    let _recreated = Client::producer(&server, "orders");
    assert_eq!(get(&server, &orders("lastMessageId"))["entryId"], -1);
    assert_eq!(get(&server, &orders("subscriptions")), json!([]));
    assert_eq!(get(&server, &orders("properties")), json!({}));
}

#[test]
fn deleting_a_partition_keeps_its_topic() {
    let server = server();
    change(&server, "PUT", &orders("partitions"), r#"{"partitions": 2, "properties": {"a": "1"}}"#);
    Client::producer(&server, "orders-partition-1").publish(0, b"message");
    change(&server, "DELETE", &format!("{ORDERS}-partition-1?force=true"), "");
    change(&server, "POST", &orders("createMissedPartitions"), "");
    let metadata = json!({ "partitions": 2, "deleted": false, "properties": { "a": "1" } });
    assert_eq!(get(&server, &orders("partitions")), metadata);
    let last = get(&server, &format!("{ORDERS}-partition-1/lastMessageId"));
    assert_eq!([&last["entryId"], &last["partitionIndex"]], [-1, 1]);
}

#[test]
fn properties_survive_a_restart() {
    let directory = TempDir::new("serve-properties");
    let server = Server::builder().open(directory.path()).unwrap();
    change(&server, "PUT", ORDERS, r#"{"a": "1", "b": "2"}"#);
    change(&server, "PUT", &orders("properties"), r#"{"b": "3", "c": "4"}"#);
    change(&server, "DELETE", &orders("properties?key=c"), "");
    server.shutdown().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    assert_eq!(get(&server, &orders("properties")), json!({ "a": "1", "b": "3" }));
}

#[test]
fn unloading_closes_the_clients_of_all_partitions_and_keeps_the_messages() {
    let server = server();
    for domain in ["persistent", "non-persistent"] {
        change(&server, "PUT", &format!("{domain}/a/b/t/partitions"), "2");
        let mut producers =
            [0, 1].map(|index| Client::producer(&server, &format!("{domain}://a/b/t-partition-{index}")));
        producers[1].publish(0, b"message");
        change(&server, "PUT", &format!("{domain}/a/b/t/unload"), "");
        for producer in &mut producers {
            assert!(matches!(producer.response(), Command::CloseProducer(_)));
        }
        Client::producer(&server, &format!("{domain}://a/b/t-partition-1")).publish(0, b"message");
    }
    assert_eq!(
        http(&server, "GET", "persistent/a/b/t-partition-1/examinemessage?messagePosition=2", "").0,
        200
    );
}

#[test]
fn an_unloaded_non_persistent_topic_is_gone_and_can_be_created_again() {
    const NAMESPACE: &str = "non-persistent/public/default";
    let (server, topic) = (server(), format!("{NAMESPACE}/t"));
    for unload in ["namespaces/public/default/unload", &format!("{topic}/unload")] {
        change(&server, "PUT", &topic, "");
        assert_eq!(http(&server, "GET", NAMESPACE, "").1, r#"["non-persistent://public/default/t"]"#);
        assert_eq!(http(&server, "PUT", &topic, "").0, 409);
        change(&server, "PUT", unload, "");
        assert_eq!(http(&server, "GET", NAMESPACE, "").1, "[]");
        assert_eq!(http(&server, "GET", &format!("{topic}/partitions"), "").0, 404);
    }
    change(&server, "PUT", &topic, "");
}

#[test]
fn terminating_covers_partitions_that_were_never_used() {
    let server = server();
    change(&server, "PUT", &orders("partitions"), "2");
    let id = Client::producer(&server, "orders-partition-0").publish(0, b"message");
    let last = fetch(&server, "POST", &orders("terminate/partitions"));
    assert_eq!([&last["0"]["ledgerId"], &last["0"]["entryId"], &last["1"]["entryId"]], [id.ledger, 0, -1]);
    assert_eq!(fetch(&server, "POST", &format!("{ORDERS}-partition-0/terminate")), last["0"]);
    let response = Client::connect(server.address()).request(&producer("orders-partition-1", ID));
    assert!(matches!(&response, Command::Error(error) if error.error() == ErrorCode::TopicTerminated));
}

#[test]
fn a_lookup_returns_the_bound_ports() {
    let server = server();
    let (head, body) = messages::request(&server, &format!("/lookup/v2/topic/{ORDERS}"));
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let url = format!("pulsar://localhost:{}", server.address().port());
    let http_url = format!("http://localhost:{}", server.http_address().port());
    let expected = json!({ "brokerUrl": url, "nativeUrl": url, "httpUrl": http_url, "brokerUrlSsl": "" });
    assert_eq!(serde_json::from_slice::<Value>(&body).unwrap(), expected);
}

#[test]
fn a_deletion_that_fails_part_way_can_be_repeated() {
    let (server, schema) = (server(), "schemas/public/default/orders/schema");
    change(&server, "PUT", ORDERS, "");
    assert_eq!(http(&server, "POST", schema, r#"{"type": "STRING"}"#).0, 200);
    // The schemas cannot be deleted while their ledger is open.
    let name = "folio://schema/persistent://public/default/orders";
    let ledger = wait(server.broker().ledger_factory().ledger(name)).unwrap();
    assert_eq!(http(&server, "DELETE", ORDERS, "").0, 503);
    wait(ledger.close()).unwrap();
    // The schemas go after the messages, which could otherwise outlive them.
    assert_eq!(
        (http(&server, "GET", &orders("stats"), "").0, http(&server, "GET", schema, "").0),
        (404, 200)
    );
    change(&server, "DELETE", ORDERS, "");
    assert_eq!(http(&server, "GET", schema, "").0, 404);
}

#[test]
fn a_partitioned_topic_is_created_only_if_it_can_adopt_its_existing_partitions() {
    let (server, ttl) = (server(), format!("{ORDERS}-partition-0/messageTTL"));
    let assert_conflict = |count, cause| {
        let (status, body) = http(&server, "PUT", &orders("partitions"), count);
        assert!(status == 409 && body.contains(cause), "{status} {body}");
    };
    for topic in ["orders-partition-0", "orders-partition-5"] {
        wait(server.broker().create_topic(topic)).unwrap();
        Client::producer(&server, topic).publish(0, b"kept");
    }
    assert_conflict("5", "orders-partition-5");
    change(&server, "POST", &format!("{ttl}?messageTTL=1000"), "");
    assert_conflict("6", "own policies");
    change(&server, "DELETE", &ttl, "");
    change(&server, "PUT", &orders("partitions"), "6");
    let mut consumer = Client::consumer(&server, "orders-partition-5", "s");
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"kept");
}

#[test]
fn work_on_many_partitions_does_not_block_other_changes() {
    for request in ["PUT {T}/subscription/s", "POST {T}/createMissedPartitions"] {
        let server = server();
        change(&server, "PUT", &orders("partitions"), "10000");
        let line = request.replace("{T}", &format!("/admin/v2/{ORDERS}"));
        let mut pending = Client::open(server.http_address());
        pending.write(format!("{line} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes());
        wait_until("the request has started", || !server.broker().open_topics().is_empty());
        change(&server, "POST", "namespaces/public/default/deduplication", "false");
        assert!(server.broker().open_topics().len() < 10_000, "{request}");
    }
}

#[test]
fn partitions_that_are_added_during_the_creation_of_a_subscription_get_it() {
    let server = server();
    change(&server, "PUT", &orders("partitions"), "100");
    std::thread::scope(|scope| {
        scope.spawn(|| change(&server, "POST", &orders("partitions"), "110"));
        change(&server, "PUT", &orders("subscription/s"), "");
    });
    for index in 0..110 {
        assert_eq!(get(&server, &format!("{ORDERS}-partition-{index}/subscriptions")), json!(["s"]));
    }
}

#[test]
fn a_topic_can_be_named_partitioned() {
    let server = server();
    for domain in ["persistent", "non-persistent"] {
        let namespace = format!("{domain}/public/default");
        let topic = format!("{namespace}/partitioned");
        change(&server, "PUT", &topic, r#"{"key": "value"}"#);
        assert_eq!(get(&server, &namespace), json!([format!("{domain}://public/default/partitioned")]));
        assert_eq!(get(&server, &format!("{topic}/properties")), json!({ "key": "value" }));
        change(&server, "DELETE", &topic, "");
        assert_eq!(get(&server, &namespace), json!([]));
    }
}

#[test]
fn an_advertised_ipv6_address_is_in_brackets() {
    let server = Server::builder().set("advertisedAddress", "::1").unwrap().in_memory().unwrap();
    let [binary, http] =
        [server.address(), server.http_address()].map(|bound| format!("[::1]:{}", bound.port()));
    let cluster = get(&server, "clusters/standalone");
    assert_eq!(cluster["brokerServiceUrl"], format!("pulsar://{binary}"));
    assert_eq!(cluster["serviceUrl"], format!("http://{http}"));
    assert_eq!(get(&server, "brokers/standalone"), json!([http]));
}
