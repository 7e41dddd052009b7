//! The properties of namespaces, topics and subscriptions, and the data of the local cluster.

use folio::Server;
use folio_test_support::TempDir;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use serde_json::json;

use super::{get, orders};
use crate::client::{Client, ID, assert_not_allowed, change, http, server, subscribe};

/// Returns a request for the subscription `name` of `topic` with one property.
fn labelled(topic: &str, name: &str, is_durable: bool, (key, value): (&str, &[u8])) -> Command {
    let Command::Subscribe(mut request) = subscribe(topic, name, ID) else { unreachable!() };
    request.subscription_type = command::SubscriptionType::Shared.into();
    request.durable = Some(is_durable);
    request.subscription_properties =
        vec![message!(command::KeyValue { key: key.as_bytes().to_vec(), value: value.to_vec() })];
    Command::Subscribe(request)
}

fn join(server: &Server, request: &Command) -> Client {
    let mut client = Client::connect(server.address());
    client.succeed(request);
    client
}

#[test]
fn namespace_properties_are_limited_and_end_with_their_namespace() {
    let (server, path) = (server(), "namespaces/public/shop/properties");
    let large = json!({ "large": "x".repeat(16 << 10) });
    assert_eq!(
        http(&server, "PUT", "namespaces/public/shop", &json!({ "properties": large }).to_string()).0,
        412
    );
    assert_eq!(http(&server, "PUT", path, "{}").0, 404);
    change(&server, "PUT", "namespaces/public/shop", r#"{"properties": {"retention": "<b>"}}"#);
    assert_eq!(http(&server, "PUT", path, &large.to_string()).0, 412);
    assert_eq!(http(&server, "PUT", path, "[]").0, 400);
    assert_eq!(get(&server, "namespaces/public/shop")["properties"], json!({ "retention": "<b>" }));
    change(&server, "DELETE", "namespaces/public/shop", "");
    change(&server, "PUT", "namespaces/public/shop", "");
    assert_eq!(get(&server, path), json!({}));
}

#[test]
fn only_the_consumer_that_creates_a_subscription_sets_its_properties() {
    let server = server();
    for (domain, is_durable) in [("persistent", true), ("persistent", false), ("non-persistent", true)] {
        let (topic, name) = (format!("{domain}://public/default/orders"), is_durable.to_string());
        // A cursor with a property of this name is not a subscription.
        let _consumers = [b"remote", b"second"]
            .map(|value| join(&server, &labelled(&topic, &name, is_durable, ("folio.kind", value))));
        let topic = topic.replace("://", "/");
        let path = format!("{topic}/subscription/{name}/properties");
        for expected in [json!({ "folio.kind": "remote" }), json!({ "": "é" })] {
            assert_eq!(get(&server, &path), expected);
            let stats = get(&server, &format!("{topic}/stats"));
            assert_eq!(stats["subscriptions"][&name]["subscriptionProperties"], expected);
            change(&server, "PUT", &path, r#"{"": "é"}"#);
        }
    }
}

#[test]
fn invalid_properties_create_no_subscription() {
    let server = server();
    let mut client = Client::connect(server.address());
    for (value, cause) in [(&[b'x'; 8 << 10][..], "at most 8192 bytes"), (b"\xff", "UTF-8")] {
        assert_not_allowed(&client.request(&labelled("orders", "s", true, ("key", value))), cause);
    }
    let body = json!({ "ledgerId": -1, "entryId": -1, "properties": { "key": "x".repeat(8 << 10) } });
    assert_eq!(http(&server, "PUT", &orders("subscription/s"), &body.to_string()).0, 412);
    assert_eq!(get(&server, &orders("subscriptions")), json!([]));

    // Many short properties take the most space in a cursor.
    let letters = || ('0'..='9').chain('a'..='z');
    let short =
        letters().flat_map(|first| letters().map(move |second| (format!("{first}{second}"), json!(""))));
    let short = json!(short.take(1_023).collect::<serde_json::Map<_, _>>());
    change(&server, "PUT", &orders("subscription/s"), "");
    change(&server, "PUT", &orders("subscription/s/properties"), &short.to_string());
    assert_eq!(
        http(&server, "PUT", &orders("subscription/s/properties"), &body["properties"].to_string()).0,
        412
    );
    // An existing subscription ignores what a consumer sends.
    client.succeed(&labelled("orders", "s", true, ("key", b"\xff")));
    assert_eq!(get(&server, &orders("subscription/s/properties")), short);
}

#[test]
fn the_local_cluster_keeps_its_updated_data_after_a_restart() {
    let directory = TempDir::new("serve-local-cluster");
    let server = Server::builder().open(directory.path()).unwrap();
    let update = |body| http(&server, "POST", "clusters/standalone", body).0;
    assert_eq!(
        [r#"{"serviceUrl": "http://example.com:1"}"#, r#"{"serviceUrl": "x"}"#].map(update),
        [200, 400]
    );
    server.shutdown().unwrap();

    let server = Server::builder().open(directory.path()).unwrap();
    let expected = json!({ "serviceUrl": "http://example.com:1", "brokerClientTlsEnabled": false });
    assert_eq!(get(&server, "clusters/standalone"), expected);
    assert_eq!(get(&server, "clusters"), json!(["standalone"]));
}

#[test]
fn no_route_makes_a_shadow_topic() {
    let server = server();
    let shadow = json!({ "PULSAR.SHADOW_SOURCE": "persistent://public/default/source", "a": "1" });
    let assert_refused = |path: &str, body: &serde_json::Value| {
        let (status, reason) = http(&server, "PUT", path, &body.to_string());
        assert!(status == 405 && reason.contains("PULSAR.SHADOW_SOURCE"), "{path}: {status} {reason}");
    };

    for list in ["persistent/public/default", "non-persistent/public/default"] {
        assert_refused(&format!("{list}/plain"), &shadow);
        assert_refused(&format!("{list}/wide/partitions"), &json!({ "partitions": 2, "properties": shadow }));

        // These would fail if a refused request had created its topic.
        change(&server, "PUT", &format!("{list}/plain"), "");
        change(&server, "PUT", &format!("{list}/wide/partitions"), "2");
    }

    for topic in ["plain", "wide"] {
        let path = format!("persistent/public/default/{topic}/properties");
        change(&server, "PUT", &path, r#"{"b": "2"}"#);
        assert_refused(&path, &shadow);
        assert_eq!(get(&server, &path), json!({ "b": "2" }));
    }
}
