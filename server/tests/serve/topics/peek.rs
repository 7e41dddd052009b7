//! Peeks at subscriptions that do not exist, and other requests that only read.

use folio::Server;
use folio_broker::wait;
use folio_test_support::wait_until;
use serde_json::json;

use super::subscriptions::publish;
use super::{get, orders};
use crate::client::{change, http, server};
use crate::http::Request;
use crate::security::{http_as, secured};

const NAMESPACE: &str = "namespaces/public/default";

fn peek(server: &Server, subscription: &str) -> (u16, String) {
    http(server, "GET", &orders(&format!("subscription/{subscription}/position/1")), "")
}

#[test]
fn a_peek_at_a_missing_subscription_shows_the_earliest_messages_and_retains_nothing() {
    let server = server();
    let nothing = r#"{"retentionTimeInMinutes": 0, "retentionSizeInMB": 0}"#;
    change(&server, "POST", &format!("{NAMESPACE}/retention"), nothing);
    publish(&server, "orders", &[1; 3]);
    let nth = |number| http(&server, "GET", &orders(&format!("subscription/misspelt/position/{number}")), "");
    assert_eq!([1, 2, 3].map(nth), ["0", "1", "2"].map(|payload| (200, payload.to_owned())));
    let (status, reason) = nth(4);
    assert!(status == 404 && reason.contains("Message not found"), "{status} {reason}");
    assert_eq!(get(&server, &orders("subscriptions")), json!([]));

    publish(&server, "orders", &[1; 97]);
    wait(server.broker().existing_topic("orders")).unwrap().ledger().reclaim();
    wait_until("the log is trimmed", || get(&server, &orders("internalStats"))["numberOfEntries"] == 0);
}

#[test]
fn reading_a_missing_topic_partition_or_subscription_creates_nothing() {
    const ROUTES: &str = "stats internalStats internal-info partitions partitioned-stats subscriptions properties \
        compaction lastMessageId messageid/1 examinemessage ledger/0/entry/0 retention permissions \
        subscription/s/position/1 subscription/s/properties subscription/s/replicatedSubscriptionStatus";
    let server = server();
    publish(&server, "orders", &[1]);
    change(&server, "PUT", "persistent/public/default/split/partitions", "2");
    let stored = || wait(server.broker().ledger_factory().names("")).unwrap();
    let before = stored();

    for topic in ["orders", "missing", "split", "split-partition-1"] {
        let path = format!("persistent/public/default/{topic}");
        let reads = ROUTES.split_whitespace().map(|route| format!("/admin/v2/{path}/{route}"));
        let pages = ["", "/messages", "/subscription/s/messages", "/schemas", "/policies"]
            .map(|page| format!("/console/{path}{page}"));
        let others =
            [format!("/lookup/v2/topic/{path}"), format!("/admin/v2/schemas/public/default/{topic}/schema")];
        for path in reads.chain(pages).chain(others) {
            let response = Request::get(&path).send(server.http_address());
            assert!(response.status < 500, "{path}: {}", response.text());
        }
        assert_ne!(http(&server, "POST", &format!("{path}/subscription/s/analyzeBacklog"), "").0, 200);
    }

    assert_eq!(stored(), before);
    assert_eq!(get(&server, &orders("subscriptions")), json!([]));
}

#[test]
fn a_subscription_that_may_not_be_created_is_not_mistaken_for_an_empty_backlog() {
    let server = server();
    publish(&server, "orders", &[1]);
    change(&server, "PUT", &orders("subscription/first"), r#""earliest""#);
    assert_eq!(peek(&server, &"long".repeat(1_000)).0, 412);

    change(&server, "POST", &format!("{NAMESPACE}/maxSubscriptionsPerTopic"), "1");
    assert_eq!(peek(&server, "second"), (200, "0".to_owned()));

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
fn reserved_names_and_the_query_make_a_missing_subscription_an_error() {
    let server = server();
    publish(&server, "orders", &[1]);

    let path = orders("subscription/new/position/1");
    assert_eq!(http(&server, "GET", &format!("{path}?createIfMissing=false"), "").0, 404);
    for name in ["__compaction", "pulsar.repl.west", "folio.remote.west"] {
        assert_eq!(peek(&server, name).0, 404, "{name}");
    }
    assert_eq!(get(&server, &orders("subscriptions")), json!([]));
}

#[test]
fn a_peek_needs_the_permission_to_consume_its_subscription() {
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
    assert_eq!(http_as(&server, "root", "GET", &orders("subscriptions"), "").1, "[]");
}
