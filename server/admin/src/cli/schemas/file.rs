//! Reads the file of `schemas upload` and `schemas compatibility`.
//!
//! It has the body of the request, a version as `schemas get` or the admin API prints it, or an Avro definition.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;

use folio_service::schema::compact_json;
use folio_service::util::duplicates;
use folio_service::util::text::decode_text;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

const MAX_FILE_BYTES: usize = 16 << 20;
/// The types that make a file an Avro definition. The types of schemas are in upper case.
const AVRO_TYPES: [&str; 6] = ["record", "error", "enum", "fixed", "array", "map"];
/// The keys of a printed version that the request does not need.
const DESCRIPTIVE_KEYS: [&str; 3] = ["name", "version", "timestamp"];

/// The members of an object, which keep the order of their own members and the digits of their numbers.
type Members<'a> = BTreeMap<String, &'a RawValue>;

#[derive(serde::Serialize)]
struct Body<'a> {
    r#type: &'a str,
    schema: &'a str,
    properties: Members<'a>,
}

/// Returns the body of the request for the file at `path`.
pub(super) fn read(path: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {path}: {error}"))?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(format!("{path} must be at most 16 MiB long"));
    }

    let text = decode_text(&bytes).map_err(|error| format!("{path} {error}"))?;
    convert(&text).map_err(|cause| format!("{path} {cause}"))
}

/// Converts the text of a file. The error is a phrase to follow its name.
fn convert(text: &str) -> Result<String, String> {
    // Avro definitions may have comments. Without layout, a printed definition is also that which was registered.
    let json = String::from_utf8_lossy(&compact_json(text.as_bytes())).into_owned();
    if serde_json::from_str::<IgnoredAny>(&json).is_err() {
        return Err(explain_malformed(text));
    }
    // The text comes first, so that the error has its position, but it is only read up to a comment.
    for form in [text, &json] {
        duplicates::refuse(form.as_bytes()).map_err(|cause| format!("is ambiguous: {cause}"))?;
    }

    let mut members =
        object(&json).ok_or("must contain an Avro record, or an object with `type` and `schema`")?;
    if let Some(info) = members.remove("schemaInfo") {
        refuse_other_keys(&members)?;
        members = object(info.get()).ok_or("must have an object as `schemaInfo`")?;
    }

    let kind = members.remove("type").and_then(string);
    let kind = kind.ok_or("must have a `type`, such as \"AVRO\", or \"record\" in an Avro definition")?;
    if AVRO_TYPES.contains(&kind.as_str()) {
        return Ok(Body { r#type: "AVRO", schema: &json, properties: Members::new() }.to_json());
    }

    let schema = take_definition(&mut members)?;
    let properties = match members.remove("properties").map(RawValue::get) {
        None | Some("null") => Members::new(),
        Some(json) => object(json).ok_or("must have an object as `properties`")?,
    };
    refuse_other_keys(&members)?;
    Ok(Body { r#type: &kind, schema: &schema, properties }.to_json())
}

impl Body<'_> {
    fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and JSON values can be serialized")
    }
}

fn object(json: &str) -> Option<Members<'_>> {
    serde_json::from_str(json).ok()
}

fn string(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

/// Says why `text` is not one JSON value. The position refers to the text as it is in the file.
fn explain_malformed(text: &str) -> String {
    let values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    match values.collect::<Result<Vec<_>, _>>() {
        Ok(values) if values.is_empty() => "is empty".to_owned(),
        Ok(values) => {
            format!("has {} values, but must have one schema; print one with `--version`", values.len())
        }
        Err(error) => format!("is not JSON: {error}"),
    }
}

/// Removes the definition, which is text or the JSON itself, and is empty if it is absent.
fn take_definition(members: &mut Members<'_>) -> Result<String, String> {
    // Beside `schemaDefinition`, `schema` is the same text in Base64.
    let definition = match ["schemaDefinition", "schema", "data"].map(|key| members.remove(key)) {
        [Some(definition), _, None] | [None, Some(definition), None] | [None, None, Some(definition)] => {
            definition
        }
        [None, None, None] => return Ok(String::new()),
        _ => return Err("must not have both `schema` and `data`".to_owned()),
    };
    Ok(match definition.get() {
        "null" => String::new(),
        json => string(definition).unwrap_or_else(|| json.to_owned()),
    })
}

fn refuse_other_keys(members: &Members<'_>) -> Result<(), String> {
    match members.keys().find(|key| !DESCRIPTIVE_KEYS.contains(&key.as_str())) {
        Some(key) => Err(format!("has the unknown key {key:?}; expected `type`, `schema` and `properties`")),
        None => Ok(()),
    }
}
