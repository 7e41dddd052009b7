//! The schema registry, over both protocols.

mod clients;
pub(crate) mod deletion;
mod layouts;
mod routes;
mod storage;

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, SchemaRequest};
use serde_json::{Value, json};

use crate::client::{Client, ID, change, http, producer, subscribe};

const AVRO: i32 = 4;
const NAMESPACE: &str = "namespaces/public/default";

/// Returns a record of `int` fields. A field whose name ends with `?` has a default.
pub(crate) fn record(fields: &str) -> String {
    let field = |name: &str| match name.strip_suffix('?') {
        Some(name) => json!({ "name": name, "type": "int", "default": 0 }),
        None => json!({ "name": name, "type": "int" }),
    };
    let fields: Vec<_> = fields.split_whitespace().map(field).collect();
    json!({ "type": "record", "name": "R", "fields": fields }).to_string()
}

pub(crate) fn avro(fields: &str) -> command::Schema {
    message!(command::Schema { schema_type: AVRO, data: record(fields).into_bytes() })
}

/// Sends a request to a schema route of a topic in the default namespace, such as `orders/schema`.
pub(crate) fn request(server: &Server, method: &str, route: &str, body: &str) -> (u16, Value) {
    let (status, body) = http(server, method, &format!("schemas/public/default/{route}"), body);
    (status, serde_json::from_str(&body).unwrap())
}

pub(crate) fn payload(kind: &str, definition: &str) -> String {
    json!({ "type": kind, "schema": definition, "properties": {} }).to_string()
}

/// Registers a schema over HTTP. Returns its version, or the status of the failure.
pub(crate) fn post(server: &Server, topic: &str, payload: &str) -> Result<u64, u16> {
    let (status, body) = request(server, "POST", &format!("{topic}/schema"), payload);
    body["version"]["version"].as_u64().ok_or(status)
}

pub(crate) fn register(server: &Server, topic: &str, fields: &str) -> Result<u64, u16> {
    post(server, topic, &payload("AVRO", &record(fields)))
}

pub(crate) fn versions(server: &Server, topic: &str) -> Vec<u64> {
    let (_, body) = request(server, "GET", &format!("{topic}/schemas"), "");
    body["getSchemaResponses"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row["version"].as_u64().unwrap())
        .collect()
}

pub(crate) fn set_strategy(server: &Server, strategy: &str) {
    change(server, "PUT", &format!("{NAMESPACE}/schemaCompatibilityStrategy"), &format!("\"{strategy}\""));
}

pub(crate) fn number(version: Option<Vec<u8>>) -> Option<u64> {
    version.filter(|bytes| !bytes.is_empty()).map(|bytes| u64::from_be_bytes(bytes.try_into().unwrap()))
}

/// Creates a producer on a new connection, and returns the version of its schema.
pub(crate) fn produce(
    server: &Server,
    topic: &str,
    schema: Option<command::Schema>,
) -> Result<Option<u64>, ErrorCode> {
    let Command::Producer(mut request) = producer(topic, ID) else { unreachable!() };
    request.schema = schema;
    match Client::connect(server.address()).request(&Command::Producer(request)) {
        Command::ProducerSuccess(response) => Ok(number(response.schema_version)),
        Command::Error(error) => Err(error.error()),
        other => panic!("{other:?}"),
    }
}

/// Creates a shared consumer on a new connection.
pub(crate) fn consume(server: &Server, topic: &str, schema: command::Schema) -> Result<(), ErrorCode> {
    let Command::Subscribe(mut request) = subscribe(topic, "subscription", ID) else { unreachable!() };
    request.schema = Some(schema);
    request.set_subscription_type(command::SubscriptionType::Shared);
    match Client::connect(server.address()).request(&Command::Subscribe(request)) {
        Command::Success(_) => Ok(()),
        Command::Error(error) => Err(error.error()),
        other => panic!("{other:?}"),
    }
}

fn ask(server: &Server, request: &SchemaRequest) -> Command {
    let (mut client, mut frame) = (Client::connect(server.address()), Vec::new());
    request.encode_frame(&mut frame);
    client.write(&frame);
    client.response()
}

pub(crate) fn get_or_create(
    server: &Server,
    topic: &str,
    schema: command::Schema,
) -> Result<Option<u64>, ErrorCode> {
    let request = message!(command::GetOrCreateSchema { topic: topic.to_owned(), schema });
    match ask(server, &SchemaRequest::GetOrCreate(request)) {
        Command::GetOrCreateSchemaResponse(response) if response.error.is_some() => Err(response.error()),
        Command::GetOrCreateSchemaResponse(response) => Ok(number(response.schema_version)),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn get_schema(server: &Server, topic: &str, version: Option<&[u8]>) -> command::SchemaResponse {
    let request =
        message!(command::GetSchema { topic: topic.to_owned(), schema_version: version.map(Vec::from) });
    match ask(server, &SchemaRequest::Get(request)) {
        Command::GetSchemaResponse(response) => response,
        other => panic!("{other:?}"),
    }
}
