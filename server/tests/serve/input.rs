//! Requests as scripts, editors and newer clients write them.

use std::time::UNIX_EPOCH;

use folio::Server;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::SubscriptionType;
use folio_wire::{Entry, Metadata};
use serde_json::{Value, json};

use crate::client::{Client, ID, change, http, send_entry, server, subscribe};
use crate::http::{Request, Response};

const NAMESPACE: &str = "namespaces/public/default";
const TOPIC: &str = "persistent/public/default/orders";

#[track_caller]
fn get(server: &Server, path: &str) -> Value {
    let (status, body) = http(server, "GET", path, "");
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap_or_default()
}

#[track_caller]
fn assert_refused(server: &Server, (method, path, body): (&str, &str, &str), status: u16, text: &str) {
    let response = http(server, method, path, body);
    let reason = serde_json::from_str::<Value>(&response.1).unwrap_or_default()["reason"].take();
    let has_text = reason.as_str().is_some_and(|reason| reason.contains(text));
    assert!(response.0 == status && has_text, "{method} {path} {body}: {response:?}");
}

/// Sends a PUT request whose body need not be UTF-8, and returns the response.
fn put_bytes(server: &Server, path: &str, body: &[u8]) -> Response {
    Request::new("PUT", &format!("/admin/v2/{path}")).body(body).send(server.http_address())
}

#[test]
fn bodies_are_read_however_they_were_saved() {
    let server = server();
    let text = "{\"partitions\": 2,\r\n \"properties\": {\"clé\": \"😀\"}}\r\n";
    let marked = format!("\u{feff}{text}");
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();
    let bodies = [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into_bytes()];
    for (index, body) in bodies.into_iter().enumerate() {
        let path = format!("{TOPIC}{index}/partitions");
        assert_eq!(put_bytes(&server, &path, &body).status, 204, "{index}");
        assert_eq!(get(&server, &path)["properties"], json!({ "clé": "😀" }));
    }
    for body in [&b"\"caf\xe9\""[..], b"\xff\xfe3", b"\xff\xfe\0\xd8", b"3\0\0\0", b"3\0", b"\x003"] {
        let response = put_bytes(&server, &format!("{TOPIC}/partitions"), body);
        assert!(response.status == 400 && response.body.contains("must be encoded as UTF-8"), "{body:?}");
    }
    change(&server, "PUT", "namespaces/public/blank", "\u{feff}\r\n");
}

#[test]
fn values_are_converted_to_the_expected_type() {
    let server = server();
    change(&server, "PUT", &format!("{TOPIC}/partitions"), r#""3""#);
    change(&server, "POST", &format!("{TOPIC}/partitions"), "4.0");
    assert_eq!(get(&server, &format!("{TOPIC}/partitions"))["partitions"], 4);
    change(&server, "PUT", &format!("{TOPIC}/subscription/s"), r#"{"ledgerId": "-1", "entryId": -1.0}"#);
    let retention = json!({ "retentionTimeInMinutes": 60, "retentionSizeInMB": 100 });
    for (route, body, expected) in [
        ("retention", r#"{"retentionTimeInMinutes": "60", "retentionSizeInMB": 1e2}"#, retention),
        ("messageTTL", r#"" 3 ""#, json!(3)),
        ("deduplication", r#""True""#, json!(true)),
        ("deduplication", "0", json!(false)),
    ] {
        change(&server, "POST", &format!("{NAMESPACE}/{route}"), body);
        assert_eq!(get(&server, &format!("{NAMESPACE}/{route}")), expected);
    }
    change(&server, "PUT", "namespaces/public/new", r#"{"message_ttl_in_seconds": "5"}"#);
    assert_eq!(get(&server, "namespaces/public/new/messageTTL"), 5);

    let properties = r#"{"build": 7, "live": true, "version": 1.10, "id": 123456789012345678901234567890}"#;
    let expected =
        json!({ "build": "7", "live": "true", "version": "1.10", "id": "123456789012345678901234567890" });
    change(&server, "PUT", &format!("{TOPIC}/properties"), properties);
    assert_eq!(get(&server, &format!("{TOPIC}/properties")), expected);
    let (path, schema) =
        ("schemas/public/default/t/schema", format!(r#"{{"type": "STRING", "properties": {properties}}}"#));
    assert_eq!(http(&server, "POST", path, &schema).0, 200);
    assert_eq!(get(&server, path)["properties"], expected);
}

#[test]
fn ambiguous_values_are_refused_with_their_field() {
    let server = server();
    let path = format!("{NAMESPACE}/retention");
    for minutes in ["0.5", r#""""#, r#""1,000""#, r#""1h""#, "true", "null", "[1]", "1e300", "2147483648"] {
        let body = format!(r#"{{"retentionTimeInMinutes": {minutes}, "retentionSizeInMB": 1}}"#);
        assert_refused(&server, ("POST", &path, &body), 400, "retentionTimeInMinutes: invalid");
    }
    assert_eq!(get(&server, &path), Value::Null);
    assert_refused(&server, ("POST", &path, "{\n,}"), 400, "line 2 column 1");
    assert_refused(
        &server,
        ("POST", &path, &format!("{}{}", "[".repeat(30_000), "]".repeat(30_000))),
        400,
        "recursion",
    );
    for flag in [r#""yes""#, "2"] {
        assert_refused(&server, ("POST", &format!("{NAMESPACE}/deduplication"), flag), 400, "true or false");
    }
    for value in ["null", "[]", "{}"] {
        let body = format!(r#"{{"label": {value}}}"#);
        assert_refused(&server, ("PUT", TOPIC, &body), 400, "label: invalid type");
    }
}

#[test]
fn flags_have_any_case_but_text_keeps_its_own() {
    let server = server();
    let _producer = Client::producer(&server, "orders");
    let retention = |flag: &str| get(&server, &format!("{TOPIC}/retention?applied={flag}")).is_object();
    assert_eq!(["True", "TRUE", "False", ""].map(retention), [true, true, false, false]);
    assert_eq!(get(&server, &format!("{TOPIC}/stats?excludePublishers=True"))["publishers"], json!([]));
    change(&server, "PUT", &format!("{TOPIC}/properties"), r#"{"True": "a", "true": "b"}"#);
    change(&server, "DELETE", &format!("{TOPIC}/properties?key=True"), "");
    assert_eq!(get(&server, &format!("{TOPIC}/properties")), json!({ "true": "b" }));
    assert_eq!(http(&server, "DELETE", &format!("{TOPIC}?force=False"), "").0, 412);
    change(&server, "DELETE", &format!("{TOPIC}?force=True"), "");
}

#[test]
fn malformed_parameters_are_refused_with_a_reason() {
    let server = server();
    for (method, path, text) in [
        ("GET", format!("{NAMESPACE}/topics?mode=some"), "mode"),
        ("DELETE", format!("{NAMESPACE}?force=yes"), "force"),
        ("DELETE", format!("{TOPIC}/properties"), "key"),
        ("GET", format!("{TOPIC}/ledger/x/entry/0"), "ledger"),
        ("GET", "tenants/%FF".to_owned(), "UTF-8"),
    ] {
        assert_refused(&server, (method, &path, ""), 400, text);
    }
}

#[test]
fn global_topic_policies_are_refused_and_leave_the_local_one() {
    let server = server();
    Client::producer(&server, "orders");
    let path = format!("{TOPIC}/schemaCompatibilityStrategy");
    change(&server, "PUT", &path, r#""FORWARD""#);
    for flag in ["true", "True"] {
        let global = format!("{path}?isGlobal={flag}");
        assert_refused(&server, ("PUT", &global, r#""BACKWARD""#), 501, "global");
        change(&server, "DELETE", &global, "");
    }
    assert_eq!(get(&server, &format!("{path}?isGlobal=false")), "FORWARD");
}

#[test]
fn defaults_of_newer_clients_are_ignored_and_not_stored() {
    let server = server();
    let with = |mut body: Value| {
        let newer = [("newFlag", json!(true)), ("newLimit", json!(-1)), ("newMap", json!({ "inner": [] }))];
        body.as_object_mut().unwrap().extend(newer.map(|(field, value)| (field.to_owned(), value)));
        body.to_string()
    };
    let tenant = json!({ "adminRoles": [], "allowedClusters": ["standalone"] });
    change(&server, "PUT", "tenants/shop", &with(tenant.clone()));
    assert_eq!(get(&server, "tenants/shop"), tenant);
    let policies = json!({ "is_allow_auto_update_schema_with_replicator": true, "new_mode": "Standard" });
    change(&server, "PUT", "namespaces/shop/a", &with(policies));
    assert_eq!(get(&server, "namespaces/shop/a"), get(&server, NAMESPACE));
    assert_eq!(http(&server, "PUT", "clusters/eu", &with(json!({ "newStoreType": "JKS" }))).0, 200);
    assert_eq!(get(&server, "clusters/eu"), json!({ "brokerClientTlsEnabled": false }));
    let retention = json!({ "retentionTimeInMinutes": 1, "retentionSizeInMB": 2 });
    change(&server, "POST", "namespaces/shop/a/retention", &with(retention.clone()));
    assert_eq!(get(&server, "namespaces/shop/a/retention"), retention);
}

#[test]
fn misspelt_and_unenforced_fields_are_refused() {
    let server = server();
    let namespace = "namespaces/public/new";
    for (path, body, status, text) in [
        (namespace, json!({ "messageTtlInSeconds": 5 }), 400, "did you mean `message_ttl_in_seconds`?"),
        (namespace, json!({ "encryption_requried": true }), 400, "did you mean `encryption_required`?"),
        (namespace, json!({ "autoTopicCreationOveride": { "allow": false } }), 400, "did you mean"),
        (namespace, json!({ "retention": { "minutes": 5 } }), 400, "unknown field `retention`"),
        (namespace, json!({ "resource_group_name": "a" }), 501, "resource_group_name"),
        (
            "tenants/shop",
            json!({ "adminRole": "a", "allowedClusters": ["standalone"] }),
            400,
            "`adminRoles`?",
        ),
        ("clusters/eu", json!({ "brokerServiceURL": "pulsar://localhost" }), 400, "`brokerServiceUrl`?"),
        ("clusters/eu", json!({ "listenerName": "internal" }), 400, "does not support `listenerName`"),
    ] {
        assert_refused(&server, ("PUT", path, &body.to_string()), status, text);
        assert_eq!(http(&server, "GET", path, "").0, 404);
    }
    assert_refused(&server, ("POST", &format!("{NAMESPACE}/publishRate"), r#"{"rate": 5}"#), 400, "`rate`");
}

#[test]
fn a_delayed_message_is_not_delivered_before_its_time() {
    let (server, now_ms) = (server(), || i64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap());
    let Command::Subscribe(mut request) = subscribe("orders", "s", ID) else { unreachable!() };
    request.set_subscription_type(SubscriptionType::Shared);
    let (mut consumer, mut producer) =
        (Client::connect(server.address()), Client::producer(&server, "orders"));
    consumer.succeed(&Command::Subscribe(request));
    consumer.flow(1);
    let (mut metadata, due_ms) = (Metadata::new("producer", 0, 0), now_ms() + 200);
    metadata.deliver_at_ms = Some(due_ms);
    producer.write(&send_entry(0, &Entry::new(metadata, b"delayed").encode().unwrap()));
    consumer.message();
    assert!(now_ms() >= due_ms);
}
