//! Schemas at the destination.

use folio::Server;
use folio_wire::protocol::{Command, SchemaRequest, command};
use folio_wire::{Entry, message, with_schema_version};

use super::messages::publish_entries;
use super::{entries, pair, text, wait_for_error, wait_until_replicated};
use crate::client::{Client, entry, http};

/// Returns an Avro schema whose optional fields have the one-letter names in `fields`.
fn schema(fields: &str) -> command::Schema {
    let field = |name| serde_json::json!({ "name": name, "type": "int", "default": 0 });
    let fields: Vec<_> = fields.chars().map(field).collect();
    let data = serde_json::json!({ "type": "record", "name": "Order", "fields": fields }).to_string();
    message!(command::Schema { schema_type: 4, data: data.into_bytes() })
}

fn schema_request(server: &Server, request: &SchemaRequest) -> Command {
    let (mut client, mut bytes) = (Client::producer(server, "orders"), Vec::new());
    request.encode_frame(&mut bytes);
    client.write(&bytes);
    client.response()
}

fn register(server: &Server, schema: command::Schema) -> Vec<u8> {
    let request = message!(command::GetOrCreateSchema { topic: "orders".to_owned(), schema });
    match schema_request(server, &SchemaRequest::GetOrCreate(request)) {
        Command::GetOrCreateSchemaResponse(response) if response.error.is_none() => {
            response.schema_version.unwrap()
        }
        other => panic!("{other:?}"),
    }
}

/// Returns the definition of the schema that `entry` names, if it names one.
fn definition(server: &Server, entry: &[u8]) -> Option<Vec<u8>> {
    let schema_version = Some(Entry::parse(entry).unwrap().metadata.schema_version()?.to_vec());
    let request = message!(command::GetSchema { topic: "orders".to_owned(), schema_version });
    match schema_request(server, &SchemaRequest::Get(request)) {
        Command::GetSchemaResponse(response) => Some(response.schema.unwrap().data),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_copy_names_the_same_schema_under_the_destinations_version() {
    let (us, eu) = pair();
    register(&eu, schema("z"));
    let [first, second] = ["a", "ab"].map(|fields| register(&us, schema(fields)));
    let versions = [Some(&second[..]), Some(&first[..]), None, Some(&[0, 0, 0, 0, 0, 0, 0, 9][..])];
    publish_entries(&us, &versions.map(|version| with_schema_version(&entry(0, b"x"), version).unwrap()));
    wait_until_replicated(&us, "orders");
    let found: Vec<_> = entries(&eu, "orders").iter().map(|entry| definition(&eu, entry)).collect();
    assert_eq!(found, [Some(schema("ab").data), Some(schema("a").data), None, None]);
}

#[test]
fn an_incompatible_schema_stalls_its_topic_until_it_is_accepted() {
    let (us, eu) = pair();
    register(&eu, message!(command::Schema { schema_type: 1 }));
    let version = register(&us, schema("a"));
    publish_entries(&us, &[with_schema_version(&entry(0, b"a"), Some(&version)).unwrap(), entry(1, b"b")]);
    wait_for_error(&us, "orders", "refused its schema");
    assert_eq!(http(&eu, "DELETE", "schemas/public/default/orders/schema", "").0, 200);
    wait_until_replicated(&us, "orders");
    assert_eq!(text(&eu, "orders"), "ab");
}
