//! Chooses the schema of a request to the REST producer, and encodes text by it.

use std::collections::BTreeMap;
use std::str::FromStr;

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_service::names::TopicName;
use folio_service::schema::{Definition, compact_json};
use folio_service::service::Service;
use folio_service::util::duplicates;
use folio_wire::protocol::command;
use serde_json::Value;

use super::avro::Types;
use super::{Failure, Request, avro, exact, invalid};

/// A schema as Pulsar's `SchemaInfo` is written in JSON.
#[derive(serde::Deserialize)]
struct Info {
    r#type: String,
    schema: Option<Value>,
    properties: Option<BTreeMap<String, String>>,
}

/// How one text is encoded.
pub(super) struct Format {
    /// The name of the schema's type.
    kind: String,
    /// The definition of an `AVRO` or `JSON` schema.
    definition: Value,
}

/// A [`Format`] that is prepared for the messages of one request.
pub(super) struct Encoder<'a> {
    format: &'a Format,
    types: Types<'a>,
}

pub(super) struct Codec {
    pub(super) value: Format,
    /// Set for a key-value schema.
    pub(super) key: Option<Format>,
    /// The schema that the producer declares.
    pub(super) schema: Option<command::Schema>,
    /// Its version, if it is known to be registered.
    pub(super) version: Option<u64>,
}

/// Returns the type, the definition and the properties in the field `name`.
fn parse_info(name: &str, text: &str) -> Result<(String, String, BTreeMap<String, String>), Failure> {
    let malformed =
        |cause: &dyn std::fmt::Display| invalid(format!("`{name}` must be a schema as JSON text: {cause}"));
    duplicates::refuse(text.as_bytes()).map_err(|cause| malformed(&cause))?;
    let Info { r#type, schema, properties } =
        serde_json::from_str(text).map_err(|error| malformed(&error))?;
    let bytes = match schema {
        None => Some(Vec::new()),
        Some(Value::String(text)) => STANDARD.decode(text).ok(),
        Some(bytes) => serde_json::from_value(bytes).ok(),
    };
    let definition = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    let definition =
        definition.ok_or_else(|| malformed(&"its `schema` must be the Base64 of the definition"))?;
    Ok((r#type, definition, properties.unwrap_or_default()))
}

/// Returns the schema that `request` describes, if it does.
fn described(request: &Request) -> Result<Option<Definition>, Failure> {
    let [key, value] =
        [("keySchema", &request.key_schema), ("valueSchema", &request.value_schema)].map(|(name, text)| {
            text.as_deref().filter(|text| !text.is_empty()).map(|text| parse_info(name, text))
        });
    let (key, value) = (key.transpose()?, value.transpose()?);
    let Some(key) = key else {
        return Ok(value
            .map(|(kind, text, properties)| Definition::from_text(&kind, text, properties))
            .transpose()?);
    };
    let value = value.unwrap_or_else(|| ("STRING".to_owned(), String::new(), BTreeMap::new()));
    let mut properties = BTreeMap::from([("kv.encoding.type".to_owned(), "SEPARATED".to_owned())]);
    let [key, value] = [("key", key), ("value", value)].map(|(part, (kind, text, own))| {
        properties.insert(format!("{part}.schema.name"), kind.clone());
        properties.insert(format!("{part}.schema.type"), kind);
        properties.insert(format!("{part}.schema.properties"), Value::from_iter(own).to_string());
        if text.is_empty() { "\"\"".to_owned() } else { text }
    });
    Ok(Some(Definition::from_text("KEY_VALUE", format!(r#"{{"key":{key},"value":{value}}}"#), properties)?))
}

/// Returns the codec of the version that `request` names, else of the schema that it describes, else of the
/// topic's latest schema. Without any, payloads are published as UTF-8, and the topic gets no schema.
pub(super) async fn choose(
    service: &Service,
    topic: &TopicName,
    request: &Request,
) -> Result<Codec, Failure> {
    let (schemas, number) =
        (service.schemas.of(topic), request.schema_version.and_then(|it| it.try_into().ok()));
    let (definition, version) = match number.map_or_else(|| described(request), |_| Ok(None))? {
        Some(definition) => (definition, None),
        None => match (schemas.get(number).await?, number) {
            (Some(stored), _) => (stored.definition.clone(), Some(stored.number)),
            (None, Some(number)) => {
                return Err(Failure::new(
                    StatusCode::NOT_FOUND,
                    format!("{topic} has no schema version {number}"),
                ));
            }
            (None, None) => {
                return Ok(Codec {
                    value: Format::new("NONE", Value::Null),
                    key: None,
                    schema: None,
                    version: None,
                });
            }
        },
    };
    let property =
        |name: &str| definition.properties.get(name.as_bytes()).map(|it| String::from_utf8_lossy(it));
    let mut parsed: Value =
        serde_json::from_slice(&compact_json(definition.text()?.as_bytes())).unwrap_or_default();
    let (value, key) = match definition.kind.to_string().as_str() {
        "KEY_VALUE" if property("kv.encoding.type").as_deref() != Some("SEPARATED") => {
            return Err(invalid("the REST producer needs a KEY_VALUE schema to have the SEPARATED encoding"));
        }
        "KEY_VALUE" => {
            let [value, key] = ["value", "key"].map(|part| {
                let kind = property(&format!("{part}.schema.type")).unwrap_or("NONE".into());
                Format::new(&kind, parsed.get_mut(part).map_or_default(Value::take))
            });
            (value, Some(key))
        }
        kind => (Format::new(kind, parsed), None),
    };
    Ok(Codec { value, key, schema: Some(definition.to_command(schemas.name())), version })
}

impl Format {
    fn new(kind: &str, definition: Value) -> Self {
        Self { kind: kind.to_owned(), definition }
    }

    pub(super) fn encoder(&self) -> Encoder<'_> {
        Encoder { format: self, types: Types::new(&self.definition) }
    }
}

impl Encoder<'_> {
    /// Encodes `text` as Pulsar's Java client does. The error is a phrase to follow the name of a field.
    pub(super) fn encode(
        &self,
        text: String,
        max_bytes: usize,
        budget: &mut usize,
    ) -> Result<Vec<u8>, String> {
        fn number<T: FromStr, const N: usize>(text: &str, to_bytes: fn(T) -> [u8; N]) -> Option<Vec<u8>> {
            text.trim().parse().ok().map(|number| to_bytes(number).to_vec())
        }
        let Format { kind, definition } = self.format;
        let mismatch = |cause| format!("does not match the {kind} schema: {cause}");
        let parse_json = |text: &str| {
            duplicates::refuse(text.as_bytes()).map_err(mismatch)?;
            serde_json::from_str::<Value>(text)
                .map_err(|error| format!("must be JSON text, because the schema is {kind}: {error}"))
        };

        let bytes = match kind.as_str() {
            "NONE" | "BYTES" | "STRING" => Some(text.into_bytes()),
            "JSON" => {
                let value = parse_json(&text)?;
                // Clients before Pulsar 2.1 sent a JSON Schema instead of an Avro definition.
                if definition["type"] != "object" {
                    avro::plain::check(&self.types, &value, budget).map_err(mismatch)?;
                }
                Some(text.into_bytes())
            }
            "AVRO" => {
                let value = parse_json(&text)?;
                let long_numbers = exact::check_numbers(&text).map_err(mismatch)?;
                Some(avro::encode(&self.types, &value, &long_numbers, max_bytes, budget).map_err(mismatch)?)
            }
            "BOOLEAN" => number(&text.to_ascii_lowercase(), |flag: bool| [flag.into()]),
            "INT8" => number(&text, i8::to_be_bytes),
            "INT16" => number(&text, i16::to_be_bytes),
            "INT32" => number(&text, i32::to_be_bytes),
            "INT64" | "TIME" | "TIMESTAMP" => number(&text, i64::to_be_bytes),
            "FLOAT" => exact::real::<f32>(text.trim()).map(|real| real.to_be_bytes().to_vec()),
            "DOUBLE" => exact::real::<f64>(text.trim()).map(|real| real.to_be_bytes().to_vec()),
            kind => {
                return Err(format!("cannot be encoded: the REST producer does not support {kind} schemas"));
            }
        };
        match bytes.ok_or_else(|| format!("is not a value of the schema {kind}"))? {
            bytes if bytes.len() <= max_bytes => Ok(bytes),
            bytes => Err(format!("has {} bytes, but `maxMessageSize` is {max_bytes}", bytes.len())),
        }
    }
}
