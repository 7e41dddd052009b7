//! The group `schemas`.

mod file;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_service::policy::command::Opt;
use folio_service::policy::command::kinds::{FILE, FLAG, INTEGER};
use serde_json::{Value, json};

use super::call::{Call, Failure};
use super::print::{self, Layout};
use super::spec::Spec;
use super::spec::Target::Topic;

pub(super) fn commands() -> Vec<Spec> {
    let file = &[Opt::new(
        "--filename -f",
        FILE,
        "An Avro definition, the output of `get`, or an object with `type`, `schema` and `properties`",
    )
    .required()];
    vec![
        Topic
            .command("get", "Print the latest schema")
            .options(&[
                Opt::new("--version -v", INTEGER, "Print this version instead"),
                Opt::new("--all-version -a", FLAG, "Print all versions"),
            ])
            .handler(get),
        Topic
            .command("upload", "Register a schema")
            .options(file)
            .handler(|call| send_file(call, "POST schemas/{topic}/schema")),
        Topic
            .command("compatibility", "Fail unless a schema is compatible with the topic's")
            .options(file)
            .handler(|call| send_file(call, "POST schemas/{topic}/compatibility")),
        Topic
            .command("delete", "Delete all versions")
            .options(&[Opt::new("--force -f", FLAG, "Also delete their storage")])
            .send("DELETE schemas/{topic}/schema?force={force}", &[]),
    ]
}

fn send_file(call: &Call, template: &str) -> Result<(), Failure> {
    let body = file::read(call.arguments.text("filename").unwrap_or_default())?;
    call.send_text(template, body).map(drop)
}

/// Returns the fields that describe one version, in the order of `pulsar-admin`. `definition` is JSON.
fn fields(name: &str, version: &Value, definition: &str) -> String {
    let [kind, time, properties] = ["type", "timestamp", "properties"].map(|field| &version[field]);
    let name = json!(name);
    format!(
        r#""name":{name},"schema":{definition},"type":{kind},"timestamp":{time},"properties":{properties}"#
    )
}

fn get(call: &Call) -> Result<(), Failure> {
    let (name, is_latest) = (call.arguments.topic()?.local, call.arguments.get("version").is_null());
    if call.arguments.is_set("all-version") {
        if !is_latest {
            return Err("--version cannot be used with --all-version".to_owned().into());
        }
        let all = call.fetch("GET schemas/{topic}/schemas")?;
        return all["getSchemaResponses"].as_array().into_iter().flatten().try_for_each(|version| {
            let data = version["data"].as_str().unwrap_or_default();
            let fields = fields(&name, version, &json!(STANDARD.encode(data)).to_string());
            print::line(print::indent(
                &format!(r#"{{{fields},"schemaDefinition":{}}}"#, json!(data)),
                Layout::Jackson,
            ))
        });
    }
    let version = call.fetch(if is_latest {
        "GET schemas/{topic}/schema"
    } else {
        "GET schemas/{topic}/schema/{version}"
    })?;
    let data = version["data"].as_str().unwrap_or_default();
    // Any other JSON, such as `null`, could not be told from the text that it stands for.
    let is_structured = serde_json::from_str::<Value>(data).is_ok_and(|json| json.is_object());
    let definition = if is_structured { data.to_owned() } else { json!(data).to_string() };
    let mut json = format!("{{{}}}", fields(&name, &version, &definition));
    if is_latest {
        json = format!(r#"{{"version":{},"schemaInfo":{json}}}"#, version["version"]);
    }
    print::line(print::indent(&json, Layout::Gson))
}
