//! Schemas at the destination.

use folio::Server;
use folio_broker::RemoteState;
use folio_test_support::wait_until;
use folio_wire::protocol::{Command, SchemaRequest, command};
use folio_wire::{Entry, message, with_schema_version};

use super::messages::publish_entries;
use super::{entries, pair, remotes, text, wait_for_error, wait_until_replicated};
use crate::client::{Client, ID, entry, http, subscribe};
use crate::schemas::get_schema;

/// Returns an Avro schema whose optional fields have the one-letter names in `fields`.
pub(super) fn schema(fields: &str) -> command::Schema {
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

pub(super) fn register(server: &Server, schema: command::Schema) -> Vec<u8> {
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
    let copies = entries(&eu, "orders");
    let found: Vec<_> = copies[..3].iter().map(|entry| definition(&eu, entry)).collect();
    assert_eq!(found, [Some(schema("ab").data), Some(schema("a").data), None]);

    // A version that the source does not have is as undecodable at the destination.
    let unknown = Entry::parse(&copies[3]).unwrap().metadata.schema_version().unwrap();
    assert_eq!(get_schema(&eu, "orders", Some(unknown)).error(), command::ErrorCode::IncompatibleSchema);
}

#[test]
fn a_deleted_version_is_copied_only_with_a_message_that_names_it() {
    let (us, eu) = pair();
    let delete = |server: &Server| {
        assert_eq!(http(server, "DELETE", "schemas/public/default/orders/schema?force=true", "").0, 200);
    };
    let publish = |fields| {
        let version = register(&us, schema(fields));
        publish_entries(&us, &[with_schema_version(&entry(0, b"x"), Some(&version)).unwrap()]);
    };
    // This type makes the destination refuse the others, both now and if it were copied later.
    for server in [&us, &eu] {
        register(server, message!(command::Schema { schema_type: 1 }));
    }
    delete(&us);
    publish("ab");
    delete(&us);
    publish("ba");

    delete(&eu);
    wait_until_replicated(&us, "orders");
    let found: Vec<_> = entries(&eu, "orders").iter().map(|entry| definition(&eu, entry)).collect();
    assert_eq!(found, [Some(schema("ab").data), Some(schema("ba").data)]);
}

#[test]
fn the_types_none_and_external_are_registered_at_the_destination() {
    for schema_type in [0, 22] {
        let (us, eu) = pair();
        let schema = message!(command::Schema { schema_type });
        assert_eq!(crate::schemas::produce(&us, "orders", Some(schema)), Ok(Some(0)));
        publish_entries(&us, &[with_schema_version(&entry(0, b"x"), Some(&[0; 8])).unwrap()]);
        wait_until_replicated(&us, "orders");
        assert_eq!(definition(&eu, &entries(&eu, "orders")[0]), Some(Vec::new()));
    }
}

#[test]
fn bytes_are_copied_without_a_version_if_the_destination_refuses_the_type_none() {
    let (us, eu) = pair();
    register(&eu, schema("a"));
    let none = message!(command::Schema { schema_type: 0 });
    assert_eq!(crate::schemas::produce(&us, "orders", Some(none)), Ok(Some(0)));
    publish_entries(&us, &[with_schema_version(&entry(0, b"x"), Some(&[0; 8])).unwrap()]);
    wait_until_replicated(&us, "orders");
    assert_eq!(definition(&eu, &entries(&eu, "orders")[0]), None);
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

#[test]
fn a_consumer_registers_its_schema_at_the_destination_before_the_first_copy() {
    let (us, eu) = pair();
    register(&us, schema("a"));
    wait_until("the stream is connected", || remotes(&us, "orders")[0].state == RemoteState::Connected);
    let Command::Subscribe(mut request) = subscribe("orders", "typed", ID) else { unreachable!() };
    request.schema = Some(schema("a"));
    Client::connect(eu.address()).succeed(&Command::Subscribe(request));
    assert_eq!(http(&eu, "GET", "schemas/public/default/orders/schema", "").0, 200);
}

#[test]
fn schemas_are_registered_again_after_a_deletion_on_either_side() {
    for (is_at_source, query, fields) in
        [(true, "?force=true", "ab"), (false, "?force=true", "a"), (false, "", "a")]
    {
        let (us, eu) = pair();
        let publish = |fields| {
            let version = register(&us, schema(fields));
            publish_entries(&us, &[with_schema_version(&entry(0, b"x"), Some(&version)).unwrap()]);
            wait_until_replicated(&us, "orders");
        };
        publish("a");
        let path = format!("schemas/public/default/orders/schema{query}");
        assert_eq!(http(if is_at_source { &us } else { &eu }, "DELETE", &path, "").0, 200);
        publish(fields);
        let copies = entries(&eu, "orders");
        assert_eq!((copies.len(), definition(&eu, &copies[1])), (2, Some(schema(fields).data)));
        assert_eq!(definition(&eu, &copies[0]), Some(schema("a").data));
    }
}
