//! Getting, setting and removing policies, and the requests that are refused.

use folio::Server;
use folio_broker::ledger::Properties;
use folio_broker::{Broker, wait};
use folio_test_support::TempDir;
use serde_json::{Value, json};

use super::{NAMESPACE, TOPIC, assert_refused, daily, get, publish_rate, quota, remove, retention, set};
use crate::client::{Client, change, http, server};

const PARTITIONED: &str = "persistent/public/default/wide";

/// Returns the route of each policy, with two values.
fn examples() -> [(&'static str, [Value; 2]); 6] {
    [
        ("retention", [retention(10, -1), retention(-1, 5)]),
        ("messageTTL", [json!(60), json!(0)]),
        ("backlogQuota", [quota(100, "producer_exception"), quota(-1, "consumer_backlog_eviction")]),
        ("publishRate", [publish_rate(5, -1), publish_rate(-1, 6)]),
        ("dispatchRate", [daily(7), daily(-1)]),
        ("subscriptionDispatchRate", [daily(8), daily(9)]),
    ]
}

fn read(server: &Server, owner: &str, policy: &str, is_applied: bool) -> Value {
    match policy {
        "backlogQuota" => {
            get(server, &format!("{owner}/{policy}Map?applied={is_applied}"))["destination_storage"].take()
        }
        _ => get(server, &format!("{owner}/{policy}?applied={is_applied}")),
    }
}

#[test]
fn a_topic_overrides_its_namespace_and_both_survive_a_restart() {
    let directory = TempDir::new("serve-policies");
    let server = Server::builder().open(directory.path()).unwrap();
    Client::producer(&server, "orders");
    change(&server, "PUT", &format!("{PARTITIONED}/partitions"), "2");
    for (policy, [of_namespace, of_topic]) in examples() {
        assert_eq!(read(&server, NAMESPACE, policy, false), Value::Null);
        set(&server, NAMESPACE, policy, &of_namespace);
        for topic in [TOPIC, PARTITIONED] {
            assert_eq!(read(&server, topic, policy, false), Value::Null);
            assert_eq!(read(&server, topic, policy, true), of_namespace);
            set(&server, topic, policy, &of_topic);
        }
    }
    server.shutdown().unwrap();

    let server = Server::builder().open(directory.path()).unwrap();
    for (policy, [of_namespace, of_topic]) in examples() {
        assert_eq!(read(&server, NAMESPACE, policy, false), of_namespace);
        for topic in [TOPIC, PARTITIONED] {
            assert_eq!(read(&server, topic, policy, false), of_topic);
            assert_eq!(read(&server, topic, policy, true), of_topic);
            remove(&server, topic, policy);
            assert_eq!(read(&server, topic, policy, true), of_namespace);
        }
        remove(&server, NAMESPACE, policy);
        assert_eq!(read(&server, NAMESPACE, policy, false), Value::Null);
    }
    assert_eq!(read(&server, TOPIC, "retention", true), retention(240, 1_024));
    assert_eq!(read(&server, TOPIC, "messageTTL", true), 0);
    assert_eq!(get(&server, &format!("{PARTITIONED}/partitions"))["partitions"], 2);
}

#[test]
fn query_parameters_select_the_ttl_and_the_quota() {
    let server = server();
    Client::producer(&server, "orders");
    change(&server, "POST", &format!("{TOPIC}/messageTTL?messageTTL=7"), "");
    assert_eq!(read(&server, TOPIC, "messageTTL", false), 7);
    remove(&server, TOPIC, "messageTTL?messageTTL=0");
    assert_eq!(read(&server, TOPIC, "messageTTL", false), Value::Null);

    let size = quota(100, "producer_request_hold");
    set(&server, TOPIC, "backlogQuota?backlogQuotaType=destination_storage", &size);
    remove(&server, TOPIC, "backlogQuota?backlogQuotaType=message_age");
    assert_eq!(read(&server, TOPIC, "backlogQuota", false), size);
}

#[test]
fn invalid_and_unenforced_policies_are_refused_and_not_stored() {
    let server = server();
    Client::producer(&server, "orders");
    change(&server, "PUT", &format!("{PARTITIONED}/partitions"), "2");
    let timed = json!({ "limitSize": -1, "limitTime": 60, "policy": "producer_exception" });
    for owner in [NAMESPACE, TOPIC, PARTITIONED] {
        for (route, body, status, text) in [
            ("retention", retention(0, 5), 400, "both limits to 0"),
            ("retention", retention(-2, 5), 400, "at least -1"),
            ("retention", json!({ "retentionTimeInMinutes": 5 }), 400, "retentionSizeInMB"),
            ("retention", json!([1, 2]), 400, "list"),
            ("messageTTL", json!(-1), 412, "at least 0"),
            ("messageTTL", json!(1_u64 << 40), 400, "invalid messageTTL"),
            ("backlogQuota", quota(5, "evict"), 400, "consumer_backlog_eviction"),
            ("backlogQuota", json!({ "policy": "producer_exception" }), 400, "limitSize"),
            ("backlogQuota", timed.clone(), 400, "`message_age`"),
            (
                "backlogQuota?backlogQuotaType=message_age",
                quota(5, "producer_exception"),
                400,
                "without a time",
            ),
            ("publishRate", json!({ "publishThrottlingRateInMsgs": 5 }), 400, "unknown field"),
            (
                "subscriptionDispatchRate",
                json!({ "ratePeriodInSecond": -1 }),
                400,
                "invalid subscriptionDispatchRate",
            ),
            ("entryFilters", json!({ "entryFilterNames": "jms" }), 501, "`entryFilters`"),
        ] {
            assert_refused(&server, ("POST", &format!("{owner}/{route}"), &body.to_string()), status, text);
        }
        for (policy, _) in examples() {
            assert_eq!(read(&server, owner, policy, false), Value::Null, "{owner} {policy}");
        }
    }
    for (path, status, text) in [
        ("namespaces/public/missing/messageTTL", 404, "does not exist"),
        ("persistent/public/default/missing/messageTTL", 404, "does not exist"),
        ("persistent/public/default/wide-partition-0/messageTTL", 412, "all their partitions"),
        ("non-persistent/public/default/orders/messageTTL", 404, "does not exist"),
        ("persistent/public/default/orders/messageTTL?isGlobal=true", 501, "global"),
        ("persistent/public/default/orders/billing/dispatchRate", 501, "one named subscription"),
    ] {
        assert_refused(&server, ("POST", path, "5"), status, text);
    }
}

#[test]
fn the_backlog_quota_must_be_less_than_the_retention_size() {
    let server = server();
    Client::producer(&server, "orders");
    set(&server, NAMESPACE, "backlogQuota", &quota(2 << 30, "producer_exception"));
    for owner in [NAMESPACE, TOPIC] {
        let request = ("POST", &*format!("{owner}/retention"), &*retention(1, 2_048).to_string());
        assert_refused(&server, request, 412, "less than the retention size");
    }
    set(&server, TOPIC, "retention", &retention(1, 2_049));
    let too_large = quota(2_049 << 20, "producer_exception").to_string();
    assert_eq!(http(&server, "POST", &format!("{TOPIC}/backlogQuota"), &too_large).0, 412);
}

#[test]
fn stored_properties_keep_their_meaning() {
    let directory = TempDir::new("serve-stored-policies");
    let broker = Broker::open(directory.path()).unwrap();
    for (name, properties) in [
        ("folio://namespace/shop/eu", &[("deduplication", "true")][..]),
        ("folio://namespace/shop/damaged", &[("retention", "{")]),
        ("folio://topic/persistent://shop/eu/wide", &[("partitions", "3"), ("deduplication", "false")]),
        ("shop/eu/own", &[("folio.policies", "ttl=1500;deduplication=false;rate=3,0")]),
        ("shop/eu/plain", &[]),
        ("shop/damaged/plain", &[]),
    ] {
        let ledger = wait(broker.ledger_factory().ledger(name)).unwrap();
        let properties: Properties =
            properties.iter().map(|&(key, value)| (key.into(), value.into())).collect();
        wait(ledger.set_properties(properties)).unwrap();
    }
    wait(broker.close()).unwrap();

    let server = Server::builder().open(directory.path()).unwrap();
    assert_eq!(get(&server, "namespaces/shop"), json!(["shop/damaged", "shop/eu"]));
    for (topic, is_enabled) in [("wide-partition-2", false), ("own", false), ("plain", true)] {
        let mut producer = Client::producer(&server, &format!("shop/eu/{topic}"));
        producer.publish(0, b"message");
        assert_eq!(producer.publish(0, b"message").entry == -1, is_enabled, "{topic}");
    }
    set(&server, "persistent/shop/eu/own", "dispatchRate", &daily(1));
    assert_eq!(read(&server, "persistent/shop/eu/own", "messageTTL", false), 2);
    assert_eq!(read(&server, "persistent/shop/eu/own", "publishRate", false), publish_rate(3, -1));
    assert_eq!(read(&server, "persistent/shop/damaged/plain", "retention", true), retention(-1, -1));
}
