//! The effect of settings, and the admin routes for the server and its settings.

mod dynamic;
mod enforced;
mod facts;

use std::time::Duration;

use folio::{Server, ServerBuilder};
use folio_broker::ledger::{Handover, Policy};
use folio_broker::wait;
use folio_test_support::TempDir;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::SubscriptionType;
use serde_json::{Value, json};

use crate::client::{Client, assert_not_allowed, change, http, producer, server, subscribe};
use crate::http::Request;

const ITEMS: &str = "managedLedgerAddEntryHandoverMaxBatchItems";
const BYTES: &str = "managedLedgerAddEntryHandoverMaxBatchBytesSize";

fn builder(settings: &[(&str, &str)]) -> ServerBuilder {
    settings.iter().fold(Server::builder(), |builder, (key, value)| builder.set(key, value).unwrap())
}

fn get(server: &Server, path: &str) -> Value {
    let (status, body) = http(server, "GET", &format!("brokers{path}"), "");
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

fn configure(server: &Server, method: &str, path: &str) -> (u16, String) {
    http(server, method, &format!("brokers/configuration/{path}"), "")
}

/// Publishes to `topic`, and returns the hand-over limits that its ledger was opened with.
fn handover(server: &Server, topic: &str) -> (usize, u64) {
    Client::producer(server, topic).publish(0, b"message");
    match wait(server.broker().existing_topic(topic)).unwrap().options().ledger.handover {
        Handover::Batched { items, bytes } => (items, bytes),
        other => panic!("{other:?}"),
    }
}

#[test]
fn dynamic_settings_apply_to_later_ledgers_and_survive_a_restart() {
    let (directory, builder) = (TempDir::new("serve-dynamic"), builder(&[(ITEMS, "100")]));
    let server = builder.clone().open(directory.path()).unwrap();
    assert_eq!(handover(&server, "early"), (100, 5 << 20));
    assert_eq!(configure(&server, "POST", &format!("{ITEMS}/1")), (200, String::new()));
    assert_eq!(configure(&server, "POST", &format!("{BYTES}/0")), (200, String::new()));
    assert_eq!([handover(&server, "early"), handover(&server, "late")], [(100, 5 << 20), (1, 0)]);
    server.shutdown().unwrap();

    let server = builder.clone().open(directory.path()).unwrap();
    assert_eq!(handover(&server, "early"), (1, 0));
    assert_eq!(get(&server, "/configuration/values"), json!({ ITEMS: "1", BYTES: "0" }));
    assert_eq!(get(&server, "/configuration/runtime")[ITEMS], "1");
    assert_eq!(configure(&server, "DELETE", ITEMS), (200, String::new()));
    assert_eq!(handover(&server, "late"), (100, 0));
    server.shutdown().unwrap();

    let server = builder.open(directory.path()).unwrap();
    assert_eq!(get(&server, "/configuration/values"), json!({ BYTES: "0" }));
}

#[test]
fn static_settings_and_invalid_values_are_refused() {
    let server = server();
    let before = get(&server, "/configuration/runtime");
    for (method, path, reason) in [
        ("POST", "managedLedgerReadEntriesCallbackInline/false", "non-dynamic"),
        ("POST", "pulsar.managedLedger.maxReadCompletionDepth/1", "non-dynamic"),
        ("POST", "replicationMaxReadProcessingStepsPerTurn/1", "non-dynamic"),
        ("POST", "unknown/1", "non-dynamic"),
        ("POST", "superUserRoles/me", "needs `authorizationEnabled`"),
        ("POST", "maxMessagePublishBufferSizeInMB/1", "must exceed `maxMessageSize`"),
        ("POST", "brokerClientAuthenticationParameters/file:token", "may name a file"),
        ("POST", "brokerClientAuthenticationParameters/tlsCertFile:a,tlsKeyFile:b", "may name a file"),
        ("DELETE", "clusterName", "non-dynamic"),
        ("POST", &format!("{ITEMS}/-1"), "must be an integer from 0"),
        ("POST", &format!("{BYTES}/many"), "must be an integer from 0"),
    ] {
        let (status, body) = configure(&server, method, path);
        assert!(status == 412 && body.contains(reason), "{path}: {status} {body}");
    }
    assert_eq!(get(&server, "/configuration/values"), json!({}));
    assert_eq!(get(&server, "/configuration/runtime"), before);
}

#[test]
fn static_settings_reach_the_topics() {
    let settings = [("managedLedgerReadEntriesCallbackInline", "false"), ("maxProducersPerTopic", "1")];
    let server = builder(&settings).in_memory().unwrap();
    let mut client = Client::producer(&server, "orders");
    let topic = wait(server.broker().existing_topic("orders")).unwrap();
    assert_eq!(topic.options().ledger.completion, Policy::Affine);
    let refusal = client.request(&producer("orders", 2));
    assert!(matches!(refusal, Command::Error(_)), "{refusal:?}");

    let server = builder(&[("brokerMaxProducers", "1")]).in_memory().unwrap();
    assert_not_allowed(&Client::producer(&server, "orders").request(&producer("other", 2)), "producers");
}

#[test]
fn subscription_settings_reach_the_subscriptions() {
    let server = builder(&[("maxConsumersPerSubscription", "1")]).in_memory().unwrap();
    let shared = |consumer_id| {
        let Command::Subscribe(mut request) = subscribe("orders", "billing", consumer_id) else {
            unreachable!()
        };
        request.set_subscription_type(SubscriptionType::Shared);
        Command::Subscribe(request)
    };
    let mut client = Client::connect(server.address());
    client.succeed(&shared(1));
    let refusal = client.request(&shared(2));
    assert!(matches!(&refusal, Command::Error(error) if error.message.contains("consumers")), "{refusal:?}");
}

#[test]
fn the_completion_depth_cannot_change_within_a_process() {
    const DEPTH: &str = "pulsar.managedLedger.maxReadCompletionDepth";
    let current = get(&server(), "/configuration/runtime")[DEPTH].as_str().unwrap().to_owned();
    builder(&[(DEPTH, &current)]).in_memory().unwrap();
    let error = builder(&[(DEPTH, &format!("{current}0"))]).in_memory().unwrap_err().to_string();
    assert!(error.contains(&format!("`{DEPTH}` is already {current}")), "{error}");
}

#[test]
fn the_runtime_configuration_has_the_bound_ports_and_no_secrets() {
    let secrets = [
        ("tokenSecretKey", "data:;base64,c3VwZXI="),
        ("brokerClientAuthenticationParameters", "token:c3VwZXI"),
    ];
    let builder = builder(&secrets);
    assert!(!format!("{builder:?}").contains("c3VwZXI"));
    let server = builder.in_memory().unwrap();
    let runtime = get(&server, "/configuration/runtime");
    assert_eq!(runtime["brokerServicePort"], server.address().port().to_string());
    assert_eq!(runtime["tokenSecretKey"], "********");
    assert!(!runtime.to_string().contains("c3VwZXI"));
}

#[test]
fn the_server_is_the_only_broker_of_its_cluster() {
    let server = builder(&[("clusterName", "eu"), ("advertisedAddress", "folio.test")]).in_memory().unwrap();
    let id = format!("folio.test:{}", server.http_address().port());
    assert_eq!([get(&server, ""), get(&server, "/eu")], [json!([id]), json!([id])]);
    assert_eq!(
        get(&server, "/leaderBroker"),
        json!({ "brokerId": id, "serviceUrl": format!("http://{id}") })
    );
    assert_eq!(http(&server, "GET", "brokers/us", "").0, 404);
    assert_eq!(http(&server, "GET", "brokers/ready", ""), (200, "ok".to_owned()));
    assert_eq!(http(&server, "GET", "brokers/version", ""), (200, env!("CARGO_PKG_VERSION").to_owned()));
}

#[test]
fn the_health_check_fails_without_the_store() {
    let directory = TempDir::new("serve-health");
    let server = Server::builder().open(directory.path()).unwrap();
    assert_eq!(http(&server, "GET", "brokers/health", ""), (200, "ok".to_owned()));
    wait(server.broker().close()).unwrap();
    assert_eq!(http(&server, "GET", "brokers/health", "").0, 500);
}

#[test]
fn the_status_follows_the_status_file() {
    let status = |server: &Server| Request::get("/status.html").send(server.http_address()).status;
    assert_eq!(status(&server()), 200);
    let directory = TempDir::new("serve-status");
    let file = directory.path().join("in-service");
    let server = builder(&[("statusFilePath", file.to_str().unwrap())]).in_memory().unwrap();
    assert_eq!(status(&server), 404);
    std::fs::write(file, "").unwrap();
    assert_eq!(status(&server), 200);
}

#[test]
fn deduplication_settings_apply_however_it_is_enabled() {
    let on_namespace = Some("namespaces/public/default/deduplication");
    let on_topic = Some("persistent/public/default/orders/deduplicationEnabled");
    for route in [None, on_namespace, on_topic] {
        let settings = [
            ("brokerDeduplicationEnabled", if route.is_none() { "true" } else { "false" }),
            ("brokerDeduplicationMaxNumberOfProducers", "7"),
            ("brokerDeduplicationProducerInactivityTimeoutMinutes", "2"),
        ];
        let server = builder(&settings).in_memory().unwrap();
        change(&server, "PUT", "persistent/public/default/orders", "");
        if let Some(route) = route {
            change(&server, "POST", route, "true");
        }
        for _ in 0..2 {
            let applied =
                wait(server.broker().existing_topic("orders")).unwrap().options().deduplication.unwrap();
            assert_eq!((applied.max_names, applied.inactivity), (7, Duration::from_secs(120)), "{route:?}");
            wait(server.broker().unload_topic("orders")).unwrap();
        }
    }
}
