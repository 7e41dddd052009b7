//! Changes that leave a definition valid, but would make messages decode as other values.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::encoding::{bytes, int32, string};

use super::*;
use crate::client::server;

#[test]
fn a_key_value_schema_keeps_its_types_and_its_encoding() {
    let server = server();
    let register = |value: &str, encoding: &str| {
        let properties =
            json!({ "key.schema.type": "STRING", "value.schema.type": value, "kv.encoding.type": encoding });
        let schema = r#"{"key": "", "value": ""}"#;
        post(
            &server,
            "t",
            &json!({ "type": "KEY_VALUE", "schema": schema, "properties": properties }).to_string(),
        )
    };

    assert_eq!(register("INT32", "INLINE"), Ok(0));
    assert_eq!(register("FLOAT", "INLINE"), Err(409));
    assert_eq!(register("INT32", "SEPARATED"), Err(409));
    assert_eq!(register("BYTES", "INLINE"), Ok(0));
}

fn protobuf(fields: &[(&str, i32)]) -> String {
    let listed: Vec<_> =
        fields.iter().map(|(name, number)| json!({ "name": name, "number": number })).collect();
    let names: Vec<_> = fields.iter().map(|(name, _)| *name).collect();

    let properties = json!({ "__PARSING_INFO__": json!(listed).to_string() });
    json!({ "type": "PROTOBUF", "schema": record(&names.join(" ")), "properties": properties }).to_string()
}

fn native(fields: &[(&str, i32)]) -> String {
    let mut message = Vec::new();
    string::encode(1, &"Payment".to_owned(), &mut message);
    for (name, number) in fields {
        let mut field = Vec::new();
        string::encode(1, &(*name).to_owned(), &mut field);
        int32::encode(3, number, &mut field);
        bytes::encode(2, &field, &mut message);
    }

    let mut file = Vec::new();
    bytes::encode(4, &message, &mut file);
    let mut files = Vec::new();
    bytes::encode(1, &file, &mut files);

    let definition = json!({
        "fileDescriptorSet": BASE64_STANDARD.encode(files),
        "rootMessageTypeName": "Payment",
        "rootFileDescriptorName": "payment.proto",
    });
    payload("PROTOBUF_NATIVE", &definition.to_string())
}

#[test]
fn a_protobuf_field_keeps_its_number() {
    for schema in [protobuf, native] {
        let server = server();
        let register = |fields| post(&server, "t", &schema(fields));

        assert_eq!(register(&[("account", 1), ("amount", 2)]), Ok(0));
        assert_eq!(register(&[("account", 2), ("amount", 1)]), Err(409));
        assert_eq!(register(&[("account", 1), ("total", 2), ("note", 3)]), Ok(1));
    }
}
