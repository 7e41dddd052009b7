//! The less common forms of admin requests and responses that Pulsar has.

use folio::Server;
use serde_json::{Value, json};

use super::{NAMESPACE, TOPIC, assert_refused, get, quota, set};
use crate::client::{Client, change, http, server};

#[test]
fn a_quota_on_the_size_may_carry_a_time() {
    let server = server();
    change(&server, "PUT", TOPIC, "");
    let timed = json!({ "limitSize": 5, "limitTime": 60, "policy": "producer_exception" });
    set(&server, NAMESPACE, "backlogQuota", &timed);
    set(&server, TOPIC, "backlogQuota", &timed);
    let policies = json!({ "backlog_quota_map": { "destination_storage": timed } });
    change(&server, "PUT", "namespaces/public/new", &policies.to_string());

    for owner in [NAMESPACE, TOPIC, "namespaces/public/new"] {
        let quotas = get(&server, &format!("{owner}/backlogQuotaMap"));
        let mut expected = quota(5, "producer_exception");
        expected["limitTime"] = json!(60);
        assert_eq!(quotas["destination_storage"], expected);
    }
}

#[test]
fn only_the_name_of_a_partition_gets_no_partitions() {
    let server = server();
    let policy =
        json!({ "allowAutoTopicCreation": true, "topicType": "partitioned", "defaultNumPartitions": 2 });
    set(&server, NAMESPACE, "autoTopicCreation", &policy);
    let first_use = |suffix| {
        get(&server, &format!("{TOPIC}{suffix}/partitions?checkAllowAutoCreation=true"))["partitions"].take()
    };
    assert_eq!(["-partition-0-b", "-partition-x", "-partition-0", ""].map(first_use), [2, 2, 0, 2]);

    // It is independent of the topic whose name it starts with.
    let path = format!("{TOPIC}-partition-0-b/partitions");
    change(&server, "POST", &path, "3");
    Client::producer(&server, "orders-partition-0-b-partition-2").publish(0, b"message");
    change(&server, "DELETE", &format!("{TOPIC}/partitions"), "");
    assert_eq!(crate::replication::text(&server, "orders-partition-0-b-partition-2"), "message");

    change(&server, "DELETE", &format!("{path}?force=true"), "");
    assert_refused(&server, ("PUT", &path, "2"), 412, "must not contain");
}

#[test]
fn a_negative_limit_of_a_new_namespace_is_not_set() {
    let server = server();
    let fields = [
        "max_consumers_per_topic",
        "max_consumers_per_subscription",
        "max_producers_per_topic",
        "max_subscriptions_per_topic",
        "max_topics_per_namespace",
        "max_unacked_messages_per_consumer",
        "max_unacked_messages_per_subscription",
        "subscription_expiration_time_minutes",
        "deduplicationSnapshotIntervalSeconds",
    ];
    let policies: Value = fields.into_iter().map(|field| (field, -1)).collect();
    change(&server, "PUT", "namespaces/public/new", &policies.to_string());
    assert_eq!(get(&server, "namespaces/public/new"), get(&server, NAMESPACE));

    assert_refused(
        &server,
        ("PUT", "namespaces/public/ttl", r#"{"message_ttl_in_seconds": -1}"#),
        412,
        "TTL",
    );
    assert_refused(&server, ("POST", &format!("{NAMESPACE}/maxConsumersPerTopic"), "-1"), 412, "0 or more");
}

#[test]
fn the_policy_on_topic_creation_is_read_back_as_set() {
    let server = server();
    for policy in [
        json!({ "allowAutoTopicCreation": false }),
        json!({ "allowAutoTopicCreation": false, "topicType": "partitioned" }),
        json!({ "allowAutoTopicCreation": true, "topicType": "non-partitioned", "defaultNumPartitions": 1 }),
    ] {
        set(&server, NAMESPACE, "autoTopicCreation", &policy);
        assert_eq!(get(&server, &format!("{NAMESPACE}/autoTopicCreation")), policy);
        assert_eq!(get(&server, NAMESPACE)["autoTopicCreationOverride"], policy);
    }
}

#[test]
fn a_position_can_be_earliest_or_latest() {
    let server = server();
    Client::producer(&server, "orders").publish(0, b"message");
    let backlog =
        |name: &str| get(&server, &format!("{TOPIC}/stats"))["subscriptions"][name]["msgBacklog"].take();

    for (start, end, expected) in [("latest", "earliest", [0, 1]), ("earliest", "latest", [1, 0])] {
        let path = format!("{TOPIC}/subscription/{start}");
        change(&server, "PUT", &path, &json!(start).to_string());
        change(&server, "POST", &format!("{path}/expireMessages"), r#""earliest""#);
        assert_eq!(backlog(start), expected[0]);

        change(&server, "POST", &format!("{path}/resetcursor"), &json!(end).to_string());
        assert_eq!(backlog(start), expected[1]);
    }
    assert_refused(&server, ("PUT", &format!("{TOPIC}/subscription/s"), r#""last""#), 400, "latest");
}

#[test]
fn requests_for_the_wrong_kind_of_topic_have_the_statuses_of_pulsar() {
    let server = Server::builder().set("autoNamespaceCreationEnabled", "false").unwrap().in_memory().unwrap();
    change(&server, "PUT", &format!("{TOPIC}/partitions"), "2");

    for (method, path, status) in [
        ("GET", "default/missing/permissions", 404),
        ("GET", "default/orders-partition-1/permissions", 200),
        ("GET", "default/orders-partition-2/permissions", 404),
        ("POST", "default/missing/partitions", 409),
        ("POST", "missing/missing/partitions", 409),
        ("POST", "default/orders-partition-0/partitions", 412),
        ("DELETE", "default/orders-partition-0/partitions", 412),
        ("DELETE", "default/missing-partition-0/partitions", 412),
        ("DELETE", "default/missing/partitions", 404),
    ] {
        assert_eq!(
            http(&server, method, &format!("persistent/public/{path}"), "3").0,
            status,
            "{method} {path}"
        );
    }
}

#[test]
fn the_properties_of_a_partitioned_topic_are_null_until_it_has_had_one() {
    let server = server();
    let path = format!("{TOPIC}/properties");
    change(&server, "PUT", &format!("{TOPIC}/partitions"), "2");
    assert_eq!(get(&server, &path), Value::Null);

    change(&server, "PUT", &path, r#"{"a": "b"}"#);
    change(&server, "DELETE", &format!("{path}?key=a"), "");
    assert_eq!(get(&server, &path), json!({}));
}
