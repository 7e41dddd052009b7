//! Creating, listing and deleting tenants and namespaces.

use folio::Server;
use folio_test_support::TempDir;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use serde_json::{Value, json};

use super::{NAMESPACE, assert_refused, daily, get, publish_rate, quota, retention, set};
use crate::client::{Client, ID, change, http, server};

const TENANT: &str = r#"{"adminRoles": ["alice"], "allowedClusters": ["standalone"]}"#;

#[test]
fn tenants_and_namespaces_survive_a_restart_and_so_does_their_deletion() {
    let directory = TempDir::new("serve-tenancy");
    let server = Server::builder().open(directory.path()).unwrap();
    assert_eq!(get(&server, "tenants"), json!(["public"]));
    assert_eq!(get(&server, "namespaces/public"), json!(["public/default"]));
    for tenant in ["shop", "shop2"] {
        change(&server, "PUT", &format!("tenants/{tenant}"), TENANT);
        change(&server, "PUT", &format!("namespaces/{tenant}/eu"), "");
    }
    change(&server, "POST", "tenants/shop", &TENANT.replace("alice", "bob"));
    change(&server, "DELETE", NAMESPACE, "");
    assert_eq!(get(&server, "namespaces/public"), json!([]));
    change(&server, "DELETE", "tenants/public", "");
    server.shutdown().unwrap();

    let server = Server::builder().open(directory.path()).unwrap();
    assert_eq!(get(&server, "tenants"), json!(["shop", "shop2"]));
    assert_eq!(
        get(&server, "tenants/shop"),
        json!({ "adminRoles": ["bob"], "allowedClusters": ["standalone"] })
    );
    assert_eq!(get(&server, "namespaces/shop"), json!(["shop/eu"]));
    change(&server, "PUT", "tenants/public", TENANT);
    change(&server, "PUT", NAMESPACE, "");
    assert_eq!(get(&server, "namespaces/public"), json!(["public/default"]));
}

#[test]
fn a_topic_or_a_policy_makes_its_namespace_and_tenant_exist() {
    let server = server();
    let _clients = ["a/plain/t", "non-persistent://b/memory/t"].map(|topic| Client::producer(&server, topic));
    change(&server, "PUT", "persistent/c/partitioned/t/partitions", "2");
    set(&server, "namespaces/d/policy", "deduplication", &json!(true));
    assert_eq!(get(&server, "tenants"), json!(["a", "b", "c", "d", "public"]));
    for namespace in ["a/plain", "b/memory", "c/partitioned", "d/policy"] {
        assert_eq!(get(&server, &format!("namespaces/{}", &namespace[..1])), json!([namespace]));
        assert_eq!(http(&server, "PUT", &format!("namespaces/{namespace}"), "").0, 409);
    }
    assert_eq!(get(&server, "tenants/a"), json!({ "adminRoles": [], "allowedClusters": ["standalone"] }));
}

#[test]
fn invalid_requests_are_refused_and_change_nothing() {
    let server = server();
    for (request, status, text) in [
        (("GET", "tenants/shop", ""), 404, "does not exist"),
        (("POST", "tenants/shop", TENANT), 404, "does not exist"),
        (("DELETE", "tenants/shop", ""), 404, "does not exist"),
        (("PUT", "tenants/public", TENANT), 409, "already exists"),
        (("PUT", "tenants/a%20b", TENANT), 412, "letters"),
        (("PUT", "tenants/shop", ""), 412, "at least one cluster"),
        (("PUT", "tenants/shop", &TENANT.replace("standalone", "mars")), 412, "mars"),
        (("PUT", "tenants/shop", &TENANT.replace("alice", "")), 412, "role"),
        (("PUT", "tenants/shop", &TENANT.replace("adminRoles", "roles")), 400, "unknown field"),
        (("DELETE", "tenants/public", ""), 409, "public/default"),
        (("GET", "namespaces/shop", ""), 404, "does not exist"),
        (("PUT", "namespaces/shop/eu", ""), 404, "tenant shop"),
        (("PUT", NAMESPACE, ""), 409, "already exists"),
        (("PUT", "namespaces/public/a%20b", ""), 412, "invalid namespace"),
        (("GET", "namespaces/public/new", ""), 404, "does not exist"),
        (("DELETE", "namespaces/public/new", ""), 404, "does not exist"),
    ] {
        assert_refused(&server, request, status, text);
    }
    for (body, status, text) in [
        (json!([]), 400, "object"),
        (json!({ "message_ttl_in_seconds": -1 }), 412, "TTL"),
        (json!({ "replication_clusters": ["mars"] }), 403, "mars"),
        (json!({ "schema_compatibility_strategy": "SOMETIMES" }), 400, "SOMETIMES"),
        (json!({ "message_ttl_in_seconds": 5, "migrated": true }), 501, "migrated"),
        (json!({ "compaction_threshold": -3 }), 412, "0 or more"),
        (json!({ "colours": ["red"] }), 400, "colours"),
        (json!({ "topicDispatchRate": { "mars": daily(1) } }), 501, "mars"),
        (
            json!({ "backlog_quota_map": { "message_age": quota(1, "producer_exception") } }),
            400,
            "message_age",
        ),
        (json!({ "auth_policies": { "destination_auth": { "t": {} } } }), 400, "destination_auth"),
    ] {
        assert_refused(&server, ("PUT", "namespaces/public/new", &body.to_string()), status, text);
    }
    assert_eq!(get(&server, "tenants"), json!(["public"]));
    assert_eq!(get(&server, "namespaces/public"), json!(["public/default"]));
}

#[test]
fn a_namespace_is_created_with_its_policies_and_can_be_copied() {
    let server = server();
    let mut per_second = daily(9);
    per_second["ratePeriodInSecond"] = json!(1);
    let policies = json!({
        "replicatorDispatchRate": { "standalone": per_second },
        "retention_policies": retention(5, 6),
        "message_ttl_in_seconds": 0,
        "backlog_quota_map": { "destination_storage": quota(1 << 20, "producer_exception") },
        "deduplicationEnabled": true,
        "publishMaxMessageRate": { "standalone": publish_rate(1_000, -1) },
        "topicDispatchRate": { "standalone": daily(7) },
        "subscriptionDispatchRate": { "standalone": daily(8) },
        "replication_clusters": ["standalone"],
        "schema_compatibility_strategy": "BACKWARD",
        "schema_auto_update_compatibility_strategy": "Full",
        "is_allow_auto_update_schema": false,
    });
    change(&server, "PUT", "namespaces/public/first", &policies.to_string());
    let document = get(&server, "namespaces/public/first");
    for (field, value) in policies.as_object().unwrap() {
        assert_eq!(&document[field], value, "{field}");
    }
    change(&server, "PUT", "namespaces/public/copy", &document.to_string());
    assert_eq!(get(&server, "namespaces/public/copy"), document);
    assert_eq!(get(&server, "namespaces/public/copy/schemaCompatibilityStrategy"), "BACKWARD");
    let mut producer = Client::producer(&server, "public/copy/orders");
    assert_eq!([0, 0].map(|sequence_id| producer.publish(sequence_id, b"message").entry), [0, -1]);
}

#[test]
fn the_defaults_that_clients_always_send_are_accepted() {
    let server = server();
    let of_go = json!({
        "bundles": { "boundaries": null, "numBundles": 4 },
        "persistence": null,
        "offload_threshold": 0,
        "antiAffinityGroup": "",
        "replication_clusters": null,
        "topicDispatchRate": null,
        "schema_auto_update_compatibility_strategy": "",
        "schema_compatibility_strategy": "",
        "auth_policies": { "namespace_auth": null, "destination_auth": null },
        "subscription_auth_mode": "",
    });
    change(&server, "PUT", "namespaces/public/go", &of_go.to_string());
    assert_eq!(get(&server, "namespaces/public/go"), get(&server, NAMESPACE));
}

#[test]
fn a_forced_delete_removes_topics_and_policies_of_that_tenant_only() {
    for path in ["namespaces/shop/eu", "tenants/shop"] {
        let server = server();
        change(&server, "PUT", "tenants/shop", TENANT);
        change(&server, "PUT", "namespaces/shop/eu", r#"{"message_ttl_in_seconds": 5}"#);
        change(&server, "PUT", "persistent/shop/eu/wide/partitions", "2");
        let topics =
            ["shop/eu/plain", "shop/eu/wide-partition-1", "non-persistent://shop/eu/t", "shop2/eu/plain"];
        let [mut deleted @ .., mut kept] = topics.map(|topic| Client::producer(&server, topic));
        assert_refused(&server, ("DELETE", path, ""), 409, "force=true");
        assert_eq!(deleted[0].publish(0, b"message").entry, 0);

        change(&server, "DELETE", &format!("{path}?force=true"), "");
        for producer in &mut deleted {
            assert!(matches!(producer.response(), Command::CloseProducer(_)));
        }
        kept.publish(0, b"message");
        assert_eq!(http(&server, "GET", path, "").0, 404);
        assert_eq!(Client::consumer(&server, topics[0], "s").last_message_id().entry, -1);
        assert_eq!(get(&server, "namespaces/shop/eu/messageTTL"), Value::Null);
    }
}

#[test]
fn backlogs_and_subscriptions_are_cleared_across_a_namespace() {
    let server = server();
    let topics = ["one", "two", "public/other/three"];
    for topic in topics {
        for subscription in ["a", "b"] {
            let close = Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID }));
            Client::consumer(&server, topic, subscription).succeed(&close);
        }
        Client::producer(&server, topic).publish(0, b"message");
    }
    // For each topic, the number of unacknowledged messages, or `null` if the subscription is missing.
    let backlogs = |name: &str| {
        json!(["default/one", "default/two", "other/three"].map(|topic| {
            let path = format!("persistent/public/{topic}");
            let exists =
                get(&server, &format!("{path}/subscriptions")).as_array().unwrap().contains(&json!(name));
            exists.then(|| {
                u8::from(http(&server, "GET", &format!("{path}/subscription/{name}/position/1"), "").0 == 200)
            })
        }))
    };
    change(&server, "POST", &format!("{NAMESPACE}/clearBacklog/a"), "");
    assert_eq!([backlogs("a"), backlogs("b")], [json!([0, 0, 1]), json!([1, 1, 1])]);
    change(&server, "POST", &format!("{NAMESPACE}/clearBacklog"), "");
    assert_eq!(backlogs("b"), json!([0, 0, 1]));

    let _consumer = Client::consumer(&server, "two", "b");
    assert_refused(&server, ("POST", &format!("{NAMESPACE}/unsubscribe/b"), ""), 412, "has consumers");
    change(&server, "POST", &format!("{NAMESPACE}/unsubscribe/a"), "");
    assert_eq!([backlogs("a"), backlogs("b")], [json!([null, null, 1]), json!([0, 0, 1])]);
}

#[test]
fn deleting_a_namespace_removes_its_permissions_and_schemas() {
    let key = format!("data:;base64,{}", "A".repeat(44));
    let settings = [
        ("authenticationEnabled", "true"),
        ("authorizationEnabled", "true"),
        ("tokenSecretKey", &key),
        ("anonymousUserRole", "root"),
        ("superUserRoles", "root"),
    ];
    let builder =
        settings.iter().fold(Server::builder(), |builder, (key, value)| builder.set(key, value).unwrap());
    let (server, schema) = (builder.in_memory().unwrap(), "schemas/public/new/unused/schema");
    let permissions = json!({ "alice": ["produce"] });
    let body = json!({ "auth_policies": { "namespace_auth": permissions } }).to_string();
    change(&server, "PUT", "namespaces/public/new", &body);
    assert_eq!(get(&server, "namespaces/public/new/permissions"), permissions);
    http(&server, "POST", schema, r#"{"type": "STRING", "schema": "", "properties": {}}"#);
    assert_eq!(get(&server, schema)["type"], "STRING");

    change(&server, "DELETE", "namespaces/public/new", "");
    change(&server, "PUT", "namespaces/public/new", "");
    assert_eq!(get(&server, "namespaces/public/new/permissions"), json!({}));
    assert_eq!(http(&server, "GET", schema, "").0, 404);
}

#[test]
fn a_tenant_keeps_the_clusters_that_its_namespaces_are_replicated_to() {
    let (server, remote) = (server(), server());
    let cluster = json!({ "brokerServiceUrl": format!("pulsar://{}", remote.address()) });
    assert_eq!(http(&server, "PUT", "clusters/remote", &cluster.to_string()).0, 200);
    let both = r#"{"replication_clusters": ["remote", "standalone"]}"#;
    change(&server, "PUT", "tenants/shop", TENANT);
    assert_refused(&server, ("PUT", "namespaces/shop/eu", both), 403, "allowed clusters");
    change(&server, "POST", "tenants/shop", r#"{"allowedClusters": ["remote", "standalone"]}"#);
    change(&server, "PUT", "namespaces/shop/eu", both);
    assert_refused(&server, ("POST", "tenants/shop", TENANT), 412, "shop/eu");
    assert_eq!(get(&server, "tenants/shop")["allowedClusters"], json!(["remote", "standalone"]));
}

#[test]
fn the_record_of_a_topic_that_no_longer_exists_does_not_keep_its_namespace() {
    let directory = TempDir::new("serve-stale-record");
    let server = Server::builder().open(directory.path()).unwrap();
    for tenant in ["a", "b", "c"] {
        change(&server, "PUT", &format!("non-persistent/{tenant}/eu/t"), r#"{"key": "value"}"#);
    }
    server.shutdown().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    for path in ["non-persistent/a/eu/t", "namespaces/b/eu", "tenants/c?force=true"] {
        change(&server, "DELETE", path, "");
    }
    assert_eq!(get(&server, "tenants"), json!(["public"]));
}

#[test]
fn a_schema_keeps_its_namespace_until_the_namespace_is_deleted() {
    let (server, schema) = (server(), "schemas/shop/eu/unused/schema");
    change(&server, "PUT", "persistent/shop/eu/t", "");
    assert_eq!(http(&server, "POST", schema, r#"{"type": "STRING"}"#).0, 200);
    change(&server, "DELETE", "persistent/shop/eu/t", "");
    assert_eq!(get(&server, "namespaces/shop"), json!(["shop/eu"]));
    change(&server, "DELETE", "namespaces/shop/eu", "");
    assert_eq!(http(&server, "GET", schema, "").0, 404);
    assert_eq!(get(&server, "tenants"), json!(["public"]));
}
