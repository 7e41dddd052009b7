//! Peeks at subscriptions that do not exist yet.

use folio::Server;
use serde_json::json;

use super::subscriptions::publish;
use super::{get, orders};
use crate::client::{Client, change, http, http_with, server};
use crate::security::{http_as, secured};

const NAMESPACE: &str = "namespaces/public/default";

fn peek(server: &Server, subscription: &str) -> (u16, String) {
    http(server, "GET", &orders(&format!("subscription/{subscription}/position/1")), "")
}

#[test]
fn a_peek_creates_a_durable_subscription_at_the_earliest_message() {
    let server = server();
    publish(&server, "orders", &[1; 3]);
    assert_eq!(peek(&server, "new"), (200, "0".to_owned()));

    change(&server, "PUT", &orders("unload"), "");
    assert_eq!(get(&server, &orders("subscriptions")), json!(["new"]));
    assert_eq!(Client::consumer(&server, "orders", "new").texts(3), "0 1 2");
}

#[test]
fn a_peek_at_an_unused_partition_creates_the_subscription_only_there() {
    let server = server();
    change(&server, "PUT", &orders("partitions"), "2");
    let partition = |index: u32, route: &str| format!("{}-partition-{index}/{route}", super::ORDERS);

    let (status, reason) = http(&server, "GET", &partition(1, "subscription/new/position/1"), "");
    assert!(status == 404 && reason.contains("Message not found"), "{status} {reason}");
    let listed = [0, 1].map(|index| get(&server, &partition(index, "subscriptions")));
    assert_eq!(listed, [json!([]), json!(["new"])]);
}

#[test]
fn a_peek_that_may_not_create_the_subscription_is_not_mistaken_for_an_empty_backlog() {
    let server = server();
    publish(&server, "orders", &[1]);
    assert_eq!(peek(&server, "first").0, 200);
    assert_eq!(peek(&server, &"long".repeat(1_000)).0, 412);

    change(&server, "POST", &format!("{NAMESPACE}/maxSubscriptionsPerTopic"), "1");
    let (status, reason) = peek(&server, "second");
    assert!(status == 409 && reason.contains("limit of 1 subscriptions"), "{status} {reason}");

    let disabled = r#"{"allowAutoSubscriptionCreation": false}"#;
    change(&server, "POST", &format!("{NAMESPACE}/autoSubscriptionCreation"), disabled);
    let (status, reason) = peek(&server, "second");
    assert!(
        status == 412 && reason.contains("automatic subscription creation is disabled"),
        "{status} {reason}"
    );

    assert_eq!(peek(&server, "first").0, 200);
    assert_eq!(get(&server, &orders("subscriptions")), json!(["first"]));
}

#[test]
fn browsers_reserved_names_and_the_query_create_no_subscription() {
    let server = server();
    publish(&server, "orders", &[1]);

    let path = orders("subscription/new/position/1");
    for header in ["User-Agent: Mozilla/5.0\r\n", "Accept-Language: en\r\n"] {
        assert_eq!(http_with(&server, "GET", &path, header, "").0, 404, "{header}");
    }
    assert_eq!(http(&server, "GET", &format!("{path}?createIfMissing=false"), "").0, 404);
    for name in ["__compaction", "pulsar.repl.west", "folio.remote.west"] {
        assert_eq!(peek(&server, name).0, 404, "{name}");
    }
    assert_eq!(get(&server, &orders("subscriptions")), json!([]));
}

#[test]
fn a_peek_creates_only_a_subscription_that_its_role_may_consume() {
    let server = secured(&[]).in_memory().unwrap();
    for (method, path, body) in [
        ("PUT", super::ORDERS.to_owned(), ""),
        ("POST", format!("{NAMESPACE}/permissions/writer"), r#"["produce"]"#),
        ("POST", format!("{NAMESPACE}/permissions/reader"), r#"["consume"]"#),
        ("POST", format!("{NAMESPACE}/permissions/subscription/reserved"), r#"["other"]"#),
    ] {
        assert_eq!(http_as(&server, "root", method, &path, body).0, 204, "{path}");
    }

    for (role, subscription, status) in
        [("writer", "denied", 403), ("reader", "reserved", 403), ("reader", "own", 404)]
    {
        let path = orders(&format!("subscription/{subscription}/position/1"));
        assert_eq!(http_as(&server, role, "GET", &path, "").0, status, "{role} {subscription}");
    }
    assert_eq!(http_as(&server, "root", "GET", &orders("subscriptions"), "").1, r#"["own"]"#);
}
