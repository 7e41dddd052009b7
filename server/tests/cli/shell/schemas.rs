//! Tests the files of `folio admin schemas`.

use std::process::Command;

use folio::Server;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::http::Request;

const RECORD: &str =
    r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long","doc":"a // b"}]}"#;

struct Registry {
    server: Server,
    folder: TempDir,
}

impl Registry {
    fn new() -> Self {
        Self { server: Server::builder().in_memory().unwrap(), folder: tempfile::tempdir().unwrap() }
    }

    /// Runs `folio admin schemas` with the space-separated `arguments`. Returns its output, or else its errors.
    fn run(&self, arguments: &str) -> Result<String, String> {
        let url = format!("http://{}", self.server.http_address());
        let mut command = Command::new(env!("CARGO_BIN_EXE_folio"));
        command.args(["admin", "--admin-url", &url, "schemas"]).args(arguments.split(' '));
        command.env_remove("FOLIO_TOKEN").env_remove("PULSAR_CLIENT_CONF").current_dir(&self.folder);

        let output = command.output().unwrap();
        let [text, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        if output.status.success() { Ok(text) } else { Err(errors) }
    }

    fn upload(&self, topic: &str, text: &str) -> Result<(), String> {
        std::fs::write(self.folder.path().join("file"), text).unwrap();
        self.run(&format!("upload {topic} -f file")).map(drop)
    }

    /// Returns the latest version as the admin API has it, without its time.
    fn latest(&self, topic: &str) -> Value {
        let path = format!("/admin/v2/schemas/public/default/{topic}/schema");
        let mut version = Request::new("GET", &path).send(self.server.http_address()).json();
        version.as_object_mut().unwrap().remove("timestamp");
        version
    }
}

#[test]
fn each_printed_form_of_a_version_can_be_uploaded() {
    let registry = Registry::new();
    let pair = format!(r#"{{"key":"","value":{RECORD}}}"#);
    let properties = json!({ "key.schema.type": "STRING", "value.schema.type": "AVRO" });

    for (topic, kind, data) in [
        ("record", "JSON", RECORD),
        ("primitive", "AVRO", r#""int""#),
        ("number", "INT32", ""),
        ("python", "STRING", "null"),
        ("pair", "KEY_VALUE", &pair),
    ] {
        let body = json!({ "type": kind, "schema": data, "properties": properties });
        registry.upload(topic, &body.to_string()).unwrap();
        let expected = json!({ "version": 0, "type": kind, "data": data, "properties": properties });
        assert_eq!(registry.latest(topic), expected);

        let printed = ["", " --version 0", " --all-version"]
            .map(|option| registry.run(&format!("get {topic}{option}")).unwrap());
        for (index, text) in printed.into_iter().chain([expected.to_string()]).enumerate() {
            let copy = format!("{topic}-{index}");
            registry.upload(&copy, &text).unwrap();
            assert_eq!(registry.latest(&copy), expected, "{text}");
        }
    }
}

#[test]
fn an_avro_definition_can_be_uploaded() {
    let registry = Registry::new();
    let saved = format!("\u{feff}// An order.\r\n{}\r\n", RECORD.replace(',', ",\r\n  "));
    registry.upload("t", &saved).unwrap();

    assert_eq!(
        registry.latest("t"),
        json!({ "version": 0, "type": "AVRO", "data": RECORD, "properties": {} })
    );
    assert_eq!(registry.run("compatibility t -f file"), Ok(String::new()));
}

#[test]
fn a_file_that_would_lose_something_is_refused() {
    let registry = Registry::new();
    for (text, cause) in [
        (r#"{"type": "STRING", "schema": "", "propertys": {"a": "b"}}"#, r#"unknown key "propertys""#),
        (r#"{"schemaInfo": {"type": "STRING"}, "properties": {"a": "b"}}"#, r#"unknown key "properties""#),
        (r#"{"type": "STRING", "properties": {"a": "1", "a": "2"}}"#, r#"same name twice: "a""#),
        (r#"{"type": "NONE", "schema": "a", "data": "b"}"#, "both `schema` and `data`"),
        (r#"{"type": "STRING"} {"type": "INT32"}"#, "has 2 values"),
        (r#"{"schema": ""}"#, "must have a `type`"),
        (r#"{"type": "string"}"#, "not a type that can be registered"),
        ("{\n\n  type", "at line 3"),
        ("\n", "is empty"),
    ] {
        let errors = registry.upload("t", text).unwrap_err();
        assert!(errors.contains(cause), "{text}: {errors}");
    }
    assert!(registry.run("get t").unwrap_err().starts_with("HTTP 404"));
}
