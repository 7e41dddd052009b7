//! The admin routes, and the verdicts of the compatibility check.

use super::*;
use crate::client::server;
use crate::security::{http_as, secured};

/// `tests/interop/python/test_schemas.py` checks the same table against Pulsar. Where Folio differs on purpose,
/// `statusInPulsar` has Pulsar's answer: the version that it returns, or the status of its refusal.
#[test]
fn verdicts_match_the_table() {
    let server = server();
    set_strategy(&server, "BACKWARD");
    for (index, line) in include_str!("verdicts.jsonl").lines().enumerate() {
        let row: Value = serde_json::from_str(line).unwrap();
        let [old, new] = ["old", "new"].map(|side| {
            let text = row[side].as_str().map_or_else(|| row[side].to_string(), str::to_owned);
            post(&server, &format!("t{index}"), &payload(row["type"].as_str().unwrap(), &text))
        });
        let verdict = match (old, new) {
            (Ok(0), Ok(0)) => "same",
            (Ok(0), Ok(1)) => "compatible",
            (Ok(0), Err(409)) => "incompatible",
            (Ok(0), Err(422)) => "invalid",
            other => panic!("{}: {other:?}", row["case"]),
        };
        assert_eq!(row["verdict"], verdict, "{}", row["case"]);
    }
}

#[test]
fn each_strategy_checks_its_directions_and_versions() {
    // The versions are `a` and then `a? b?`. In order, the candidates fit both, cannot read the first, cannot
    // be read by the first, and can read neither.
    let candidates = ["a? c?", "a? b", "b?", "a c"];
    let server = server();
    for (strategy, producers, consumers) in [
        ("ALWAYS_COMPATIBLE", "yyyy", "yyyy"),
        ("ALWAYS_INCOMPATIBLE", "nnnn", "nnnn"),
        ("BACKWARD", "yyyn", "yyyn"),
        ("BACKWARD_TRANSITIVE", "ynyn", "ynyn"),
        ("FORWARD", "yyyy", "yyyn"),
        ("FORWARD_TRANSITIVE", "yyny", "yyyn"),
        ("FULL", "yyyn", "yyyn"),
        ("FULL_TRANSITIVE", "ynnn", "ynnn"),
    ] {
        let verdicts = candidates.map(|candidate| {
            let topic = format!("{strategy}-{}", candidate.replace(' ', "-").replace('?', "_"));
            set_strategy(&server, "ALWAYS_COMPATIBLE");
            assert_eq!(["a", "a? b?"].map(|fields| register(&server, &topic, fields)), [Ok(0), Ok(1)]);
            set_strategy(&server, strategy);
            let consumer = consume(&server, &topic, avro(candidate)).is_ok();
            let test = request(
                &server,
                "POST",
                &format!("{topic}/compatibility"),
                &payload("AVRO", &record(candidate)),
            );
            assert_eq!(versions(&server, &topic), [0, 1]);
            let producer = register(&server, &topic, candidate);
            assert!(matches!((test.0, producer), (202, Ok(2)) | (409, Err(409))), "{topic}: {test:?}");
            [producer.is_ok(), consumer].map(|is_accepted| if is_accepted { 'y' } else { 'n' })
        });
        let actual = [0, 1].map(|side| verdicts.iter().map(|pair| pair[side]).collect::<String>());
        assert_eq!(actual, [producers, consumers], "{strategy}");
    }
    // The latest version has a field without a default, which a forward-compatible version must write.
    for (strategy, expected) in [("BACKWARD", Ok(1)), ("FORWARD", Err(409)), ("FULL", Err(409))] {
        set_strategy(&server, strategy);
        assert_eq!(["a b", "a"].map(|fields| register(&server, strategy, fields)), [Ok(0), expected]);
    }
}

#[test]
fn a_topics_strategy_overrides_its_namespaces() {
    const ROUTE: &str = "persistent/public/default/t/schemaCompatibilityStrategy";
    let server = server();
    let applied = || http(&server, "GET", &format!("{ROUTE}?applied=true"), "").1;
    change(&server, "PUT", "persistent/public/default/t/partitions", "2");
    assert_eq!(applied(), "\"FULL\"");
    change(&server, "PUT", &format!("{NAMESPACE}/schemaAutoUpdateCompatibilityStrategy"), "\"Forward\"");
    assert_eq!(applied(), "\"FORWARD\"");
    set_strategy(&server, "BACKWARD");
    assert_eq!((applied().as_str(), http(&server, "GET", ROUTE, "")), ("\"BACKWARD\"", (200, String::new())));
    assert_eq!(http(&server, "PUT", ROUTE, "\"SIDEWAYS\"").0, 400);
    change(&server, "PUT", ROUTE, "\"ALWAYS_COMPATIBLE\"");
    assert_eq!(
        ["a", "b"].map(|fields| produce(&server, "t-partition-1", Some(avro(fields)))),
        [Ok(Some(0)), Ok(Some(1))]
    );
    change(&server, "DELETE", ROUTE, "");
    assert_eq!(register(&server, "t", "c"), Err(409));
}

#[test]
fn a_deletion_takes_a_version_even_if_it_is_forced() {
    let server = server();
    let version_of = |fields| request(&server, "POST", "t/version", &payload("AVRO", &record(fields))).1;
    assert_eq!(["a", "a b?"].map(|fields| register(&server, "t", fields)), [Ok(0), Ok(1)]);
    assert_eq!([version_of("a b?"), version_of("c")], [json!({ "version": 1 }), json!({ "version": -1 })]);
    assert_eq!(request(&server, "GET", "t/schema/0", "").1["data"], record("a"));
    assert_eq!(request(&server, "DELETE", "t/schema", ""), (200, json!({ "version": 2 })));
    for route in ["t/schema", "t/schema/0", "t/schema/2", "t/schema/-1"] {
        assert_eq!(request(&server, "GET", route, "").0, 404, "{route}");
    }
    assert_eq!(register(&server, "t", "c"), Ok(3));
    assert_eq!(versions(&server, "t"), [3]);
    assert_eq!(request(&server, "DELETE", "t/schema?force=true", ""), (200, json!({ "version": -1 })));
    assert_eq!(register(&server, "t", "d"), Ok(5));
}

#[test]
fn schemas_are_deleted_with_their_topic_or_namespace() {
    let server = server();
    for domain in ["persistent", "non-persistent"] {
        change(&server, "PUT", &format!("{domain}/public/default/t/partitions"), "2");
    }
    assert_eq!(register(&server, "t", "a"), Ok(0));
    change(&server, "DELETE", "non-persistent/public/default/t/partitions", "");
    assert_eq!(versions(&server, "t"), [0]);
    change(&server, "DELETE", "persistent/public/default/t/partitions", "");
    assert_eq!(register(&server, "t", "b"), Ok(0));

    let (route, body) = ("schemas/public/other/t/schema", payload("STRING", ""));
    assert_eq!(http(&server, "POST", route, &body).0, 404);
    change(&server, "PUT", "namespaces/public/other", "");
    assert_eq!(http(&server, "POST", route, &body).0, 200);
    change(&server, "DELETE", "namespaces/public/other", "");
    assert_eq!((http(&server, "GET", route, "").0, versions(&server, "t")), (404, vec![0]));
}

#[test]
fn key_value_schemas_are_converted_and_checked_by_part() {
    let server = server();
    let text = |fields| format!(r#"{{"key":"","value":{}}}"#, record(fields));
    let pair = |key: &str, fields| {
        let properties = json!({ "key.schema.type": key, "value.schema.type": "AVRO" });
        json!({ "type": "KEY_VALUE", "schema": text(fields), "properties": properties }).to_string()
    };
    let posted = [("STRING", "a"), ("STRING", "a b"), ("INT32", "a b?"), ("STRING", "a b?")];
    assert_eq!(
        posted.map(|(key, fields)| post(&server, "t", &pair(key, fields))),
        [Ok(0), Err(409), Err(409), Ok(1)]
    );
    assert_eq!(request(&server, "GET", "t/schema", "").1["data"], text("a b?"));
    let value = record("a b?").into_bytes();
    let data = [&[0; 4][..], &u32::try_from(value.len()).unwrap().to_be_bytes(), &value].concat();
    assert_eq!(get_schema(&server, "t", None).schema.unwrap().data, data);
    let truncated = message!(command::Schema { schema_type: 15, data: data[..20].to_vec() });
    assert_eq!(produce(&server, "u", Some(truncated)), Err(ErrorCode::IncompatibleSchema));
}

#[test]
fn invalid_and_oversized_schemas_are_refused_with_the_cause() {
    let server = server();
    let arrays =
        |depth| format!("{}\"int\"{}", r#"{"type":"array","items":"#.repeat(depth), "}".repeat(depth));
    for (kind, definition, cause) in [
        ("AUTO_CONSUME", String::new(), "not a type that can be registered"),
        ("INT32", "x".to_owned(), "must be empty"),
        ("KEY_VALUE", "{}".to_owned(), "missing field `key`"),
        ("PROTOBUF_NATIVE", "{}".to_owned(), "fileDescriptorSet"),
        ("AVRO", arrays(128), "127 levels"),
        ("AVRO", format!("\"int\"{}", " ".repeat(999_996)), "at most 1000000 bytes"),
    ] {
        let (status, body) = request(&server, "POST", "t/schema", &payload(kind, &definition));
        assert!(status == 422 && body["reason"].as_str().unwrap().contains(cause), "{body}");
    }
    assert_eq!(post(&server, "t", &payload("AVRO", &arrays(127))), Ok(0));
    assert_eq!(post(&server, "u", &payload("AVRO", &format!("\"int\"{}", " ".repeat(999_995)))), Ok(0));
}

#[test]
fn a_misspelt_field_is_refused() {
    let server = server();
    let (status, body) =
        request(&server, "POST", "t/schema", r#"{"type": "STRING", "propertys": {"a": "b"}}"#);
    assert!(
        status == 400 && body["reason"].as_str().unwrap().contains("did you mean `properties`"),
        "{body}"
    );
    assert_eq!(post(&server, "t", r#"{"type": "STRING", "name": "t", "timestamp": 5}"#), Ok(0));
}

#[test]
fn only_an_administrator_registers_a_schema_while_auto_update_is_disabled() {
    let server = secured(&[]).in_memory().unwrap();
    let set = |route: &str, body| {
        assert_eq!(http_as(&server, "root", "POST", &format!("{NAMESPACE}/{route}"), body).0, 204);
    };
    let upload = |role, topic: &str| {
        let path = format!("schemas/public/default/{topic}/schema");
        http_as(&server, role, "POST", &path, &payload("STRING", "")).0
    };
    set("permissions/producer", r#"["produce"]"#);
    set("permissions/administrator", r#"["admin"]"#);
    assert_eq!(upload("producer", "earlier"), 200);
    set("isAllowAutoUpdateSchema", "false");
    assert_eq!(upload("producer", "orders"), 403);
    assert_eq!(http_as(&server, "root", "GET", "schemas/public/default/orders/schema", "").0, 404);
    assert_eq!(upload("administrator", "orders"), 200);
}
