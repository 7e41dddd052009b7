//! Where the REST producer differs from Pulsar's, and its limits.

use folio::Server;
use serde_json::{Value, json};

use super::{CONSUMER, Message, PRODUCER, TOPIC, open, post, stats};
use crate::client::{change, http, server, server_with};
use crate::http::Request;

const SCHEMA: &str = "schemas/public/default/orders/schema";

fn publish(server: &Server, payloads: &[&str]) -> (u16, Value) {
    let messages: Vec<_> = payloads.iter().map(|payload| json!({ "payload": payload })).collect();
    post(server.http_address(), TOPIC, "", &json!({ "messages": messages }))
}

#[test]
fn a_request_without_a_schema_uses_the_topics_and_registers_none() {
    let server = server();
    let mut consumer = open(&server, CONSUMER);
    assert_eq!(publish(&server, &["text"]).1["schemaVersion"], -1);
    assert_eq!((consumer.take().as_str(), http(&server, "GET", SCHEMA, "").0), ("text", 404));

    let record = json!({ "type": "record", "name": "R", "fields": [{ "name": "a", "type": "string" }] });
    let schema = json!({ "type": "AVRO", "schema": record.to_string() });
    assert_eq!(http(&server, "POST", SCHEMA, &schema.to_string()).0, 200);
    change(&server, "POST", "namespaces/public/default/schemaValidationEnforced", "true");
    change(&server, "POST", "namespaces/public/default/isAllowAutoUpdateSchema", "false");
    assert_eq!(publish(&server, &[r#"{"a": "b"}"#]).1["schemaVersion"], 0);
    assert_eq!(consumer.take(), "\x02b");

    let (status, body) = publish(&server, &[r#"{"a": "b"}"#, r#"{"a": 1}"#]);
    assert!(status == 400 && body["reason"].as_str().unwrap().starts_with("message 1: `payload`"), "{body}");
    assert_eq!(post(server.http_address(), TOPIC, "", &json!({ "schemaVersion": 1, "messages": [] })).0, 404);
    assert_eq!(stats(&server)["msgInCounter"], 2);
}

#[test]
fn a_payload_must_match_its_json_schema() {
    let server = server();
    let mut consumer = open(&server, CONSUMER);
    let record =
        r#"{"type": "record", "name": "R", /* A comment. */ "fields": [{"name": "id", "type": "int"}]}"#;
    assert_eq!(
        http(&server, "POST", SCHEMA, &json!({ "type": "JSON", "schema": record }).to_string()).0,
        200
    );

    for (payload, cause) in [
        (r#"{"id":"text"}"#, "`id`: expected a value of the type int"),
        (r#"{"id":"text","id":1}"#, "the same name twice"),
        ("{", "must be JSON text"),
    ] {
        let (status, body) = publish(&server, &[payload]);
        assert!(status == 400 && body["reason"].as_str().unwrap().contains(cause), "{body}");
    }
    assert_eq!(publish(&server, &[r#"{ "z": 1.50, "id": 7 }"#]).0, 200);
    assert_eq!(consumer.take(), r#"{ "z": 1.50, "id": 7 }"#);
}

#[test]
fn a_property_that_is_given_twice_is_refused() {
    const PROPERTIES: &str = r#"{"a": "1", "a": "2"}"#;
    const CAUSE: &str = "the same name twice";
    let server = server();
    change(&server, "PUT", TOPIC, "");
    let message = format!(r#"{{"payload": "eA==", "context": "c", "properties": {PROPERTIES}}}"#);

    for (method, path, body) in [
        ("POST", format!("/topics/{TOPIC}"), format!(r#"{{"messages": [{{"payload": ""}}, {message}]}}"#)),
        (
            "POST",
            format!("/admin/v2/{SCHEMA}"),
            format!(r#"{{"type": "STRING", "properties": {PROPERTIES}}}"#),
        ),
        ("PUT", format!("/admin/v2/{TOPIC}/properties"), PROPERTIES.to_owned()),
    ] {
        let response = Request::new(method, &path).body(&body).send(server.http_address());
        assert!(response.status == 400 && response.body.contains(CAUSE), "{path}: {}", response.body);
    }

    let mut producer = open(&server, PRODUCER);
    producer.0.send(Message::text(message)).unwrap();
    let result = producer.receive();
    assert_eq!([&result["result"], &result["context"]], ["send-error:3", "c"]);
    assert!(result["errorMsg"].as_str().unwrap().contains(CAUSE), "{result}");
    assert_eq!(stats(&server)["msgInCounter"], 0);
}

#[test]
fn requests_are_limited_by_the_maximum_message_size_and_their_count() {
    let server = server_with(|limits| limits.max_message_bytes = 200_000);
    let mut consumer = open(&server, CONSUMER);
    assert_eq!(publish(&server, &[&"\"".repeat(199_000)]).0, 200);
    assert_eq!(consumer.take().len(), 199_000);
    assert_eq!(publish(&server, &[&"x".repeat(200_001)]).0, 400);
    assert_eq!(publish(&server, &vec![""; 10_001]).0, 400);
    let results = publish(&server, &vec![""; 2_500]).1["messagePublishResults"].take();
    assert_eq!(results.as_array().unwrap().iter().filter(|result| result["errorCode"] == 0).count(), 2_500);
}

#[test]
fn a_refused_message_has_its_own_result() {
    let server = server();
    change(&server, "PUT", TOPIC, "");
    change(&server, "POST", &format!("{TOPIC}/maxMessageSize"), "200");
    let (status, body) = publish(&server, &["a", &"x".repeat(300), "b"]);
    let codes: Vec<_> =
        body["messagePublishResults"].as_array().unwrap().iter().map(|it| &it["errorCode"]).collect();
    assert_eq!((status, json!(codes)), (200, json!([0, 2, 0])));
    assert_eq!(
        post(server.http_address(), &format!("{TOPIC}/partitions/0"), "", &json!({ "messages": [] })).0,
        404
    );
}

#[test]
fn a_repeated_request_with_sequence_ids_is_deduplicated() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    change(&server, "PUT", TOPIC, "");
    let send = |message: Value| {
        let body =
            post(server.http_address(), TOPIC, "", &json!({ "producerName": "p", "messages": [message] })).1;
        body["messagePublishResults"][0]["messageId"] != "-1:-1:-1"
    };
    let (numbered, plain) = (json!({ "payload": "a", "sequenceId": 5 }), json!({ "payload": "a" }));
    assert_eq!([numbered.clone(), numbered, plain.clone(), plain].map(send), [true, false, true, true]);
}

#[test]
fn messages_with_repeated_sequence_ids_are_stored_or_refused() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    let mut consumer = open(&server, CONSUMER);

    for (name, ids, codes) in [
        (None, [0, 0, 0, 0, 0], [0, 0, 0, 0, 0]),
        (None, [5, 5, 3, 6, 6], [0, 2, 2, 0, 2]),
        (Some("p"), [0, 0, 2, 1, 3], [0, 2, 0, 2, 0]),
    ] {
        let messages: Vec<_> =
            (0..5).map(|index| json!({ "payload": index, "sequenceId": ids[index] })).collect();
        let body =
            post(server.http_address(), TOPIC, "", &json!({ "producerName": name, "messages": messages })).1;

        for (index, code) in codes.into_iter().enumerate() {
            assert_eq!(body["messagePublishResults"][index]["errorCode"], code, "{body}");
            if code == 0 {
                assert_eq!(consumer.take(), index.to_string());
            }
        }
    }
}

#[test]
fn concurrent_repetitions_on_a_partitioned_topic_store_each_message_once() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    change(&server, "PUT", &format!("{TOPIC}/partitions"), "4");
    let messages: Vec<_> = (0..6).map(|id| json!({ "payload": "a", "sequenceId": id })).collect();
    let body = json!({ "producerName": "p", "messages": messages });
    std::thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| {
                let results = post(server.http_address(), TOPIC, "", &body).1["messagePublishResults"].take();
                assert!(
                    results.as_array().unwrap().iter().all(|result| result["errorCode"] == 0),
                    "{results}"
                );
            });
        }
    });
    let stats = http(&server, "GET", &format!("{TOPIC}/partitioned-stats"), "").1;
    assert_eq!(serde_json::from_str::<Value>(&stats).unwrap()["msgInCounter"], 6);
}

#[test]
fn waiting_requests_of_unknown_size_hold_only_their_own_bytes() {
    let server = server();
    let _name = open(&server, &format!("{PRODUCER}?producerName=p"));
    let body = r#"{"producerName": "p", "messages": [{"payload": "a"}]}"#;
    let head = format!("POST /topics/{TOPIC} HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked");
    let _waiting = [(); 8].map(|()| {
        let mut client = crate::client::Client::open(server.http_address());
        client.write(format!("{head}\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len()).as_bytes());
        client
    });
    // Each has a connection to the broker once its body has been read.
    folio_test_support::wait_until("all requests are waiting for the name", || {
        let metrics = crate::console::send(server.http_address(), "GET", "/metrics", "").body;
        metrics.contains("pulsar_active_connections{cluster=\"standalone\"} 9\n")
    });
    assert_eq!(publish(&server, &["b"]).0, 200);
}
