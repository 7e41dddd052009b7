//! Sends every command with each kind of token.

use folio_test_support::TempDir;
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, Frame, MAX_FRAME_BYTES, SchemaRequest};
use serde_json::json;

use super::{KEY, connect_as, connect_with, grant, http_as, secured, sign, try_connect};
use crate::client::{ID, frame, producer, send, subscribe};

/// Returns each type of command, with default fields.
fn all_commands() -> Vec<Command> {
    let empty = |kind: u8| [0, 0, 0, 9, 0, 0, 0, 5, 0x08, kind, kind << 3 | 0x82, kind >> 4, 0];
    let decode = |bytes: [u8; 13]| Frame::split(&bytes, MAX_FRAME_BYTES).ok()??.0.decode().ok();
    let commands: Vec<_> = (2..128).map(empty).filter_map(decode).collect();
    assert!(commands.len() >= 47);
    commands
}

/// Returns each request that names `orders` or its namespace, with the actions that it needs all of.
///
/// An empty list stands for any one action.
fn requests() -> Vec<(&'static str, Vec<u8>, &'static [&'static str])> {
    let topic = || "orders".to_owned();
    let of_schema = |request: SchemaRequest| {
        let mut bytes = Vec::new();
        request.encode_frame(&mut bytes);
        bytes
    };
    let schema = message!(command::Schema { schema_type: 1 });
    let with_subscription =
        message!(command::Producer { topic: topic(), initial_subscription: Some("s".into()) });
    let reader =
        message!(command::Subscribe { topic: topic(), subscription: "r".into(), durable: Some(false) });
    let pulsar_stream =
        message!(command::Producer { topic: topic(), producer_name: Some("pulsar.repl.us".into()) });
    let pair =
        |(key, value): (&str, &str)| message!(command::KeyValue { key: key.into(), value: value.into() });
    let metadata = [("folio.replication.stream", "1"), ("folio.replication.cluster", "us")].map(pair).into();
    let folio_stream = message!(command::Producer { topic: topic(), metadata });
    let commands: [(_, _, &[&str]); 9] = [
        ("producer", producer("orders", ID), &["produce"]),
        ("producer with a subscription", Command::Producer(with_subscription), &["produce", "consume"]),
        ("stream from Pulsar", Command::Producer(pulsar_stream), &["admin"]),
        ("stream from Folio", Command::Producer(folio_stream), &["admin"]),
        ("subscribe", subscribe("orders", "s", ID), &["consume"]),
        ("reader", Command::Subscribe(reader), &["consume"]),
        ("lookup", Command::Lookup(message!(command::Lookup { topic: topic() })), &[]),
        (
            "partitions",
            Command::PartitionedMetadata(message!(command::PartitionedMetadata { topic: topic() })),
            &[],
        ),
        (
            "topics",
            Command::GetTopics(message!(command::GetTopics { namespace: "public/default".into() })),
            &[],
        ),
    ];
    let get = SchemaRequest::Get(message!(command::GetSchema { topic: topic() }));
    let create = SchemaRequest::GetOrCreate(message!(command::GetOrCreateSchema { topic: topic(), schema }));
    let mut requests: Vec<_> =
        commands.into_iter().map(|(name, command, needs)| (name, frame(&command, &[]), needs)).collect();
    requests.push(("get schema", of_schema(get), &[]));
    requests.push(("create schema", of_schema(create), &["produce"]));
    requests
}

fn is_denied(response: &Command) -> bool {
    let code = match response {
        Command::Error(error) => error.error(),
        Command::LookupResponse(response) => response.error(),
        Command::PartitionedMetadataResponse(response) => response.error(),
        Command::GetSchemaResponse(response) => response.error(),
        Command::GetOrCreateSchemaResponse(response) => response.error(),
        _ => return false,
    };
    code == ErrorCode::Authorization
}

#[test]
fn no_command_runs_after_a_missing_expired_or_wrongly_signed_token() {
    let server = secured(&[]).in_memory().unwrap();
    let handshakes = [
        (command::Connect::default(), "a token is required"),
        (connect_with(&sign(&json!({ "sub": "root", "exp": 1 }), &KEY)), "has expired"),
        (connect_with(&sign(&json!({ "sub": "root" }), &[8; 32])), "not signed with this server's key"),
    ];
    let others = all_commands().into_iter().filter(|command| !matches!(command, Command::Connect(_)));
    let frames = others.map(|command| frame(&command, &[]));
    for bytes in frames.chain(requests().into_iter().map(|(_, bytes, _)| bytes)) {
        for (connect, cause) in &handshakes {
            let mut client = crate::client::Client::open(server.address());
            client.write(&[frame(&Command::Connect(connect.clone()), &[]), bytes.clone()].concat());
            let Command::Error(error) = client.response() else { panic!("admitted despite: {cause}") };
            assert!(error.error() == ErrorCode::Authentication && error.message.contains(cause), "{error:?}");
            client.assert_closed();
        }
        let mut client = crate::client::Client::open(server.address());
        client.write(&bytes);
        client.assert_closed();
    }
    assert_eq!(folio_broker::wait(server.broker().topics()).unwrap(), [""; 0]);
}

#[test]
fn each_request_needs_its_permission() {
    for actions in [&[][..], &["produce"], &["consume"], &["produce", "consume"], &["admin"]] {
        for (name, bytes, needs) in requests() {
            let server = secured(&[]).in_memory().unwrap();
            grant(&server, "app", actions);
            let elsewhere = "namespaces/public/other/permissions/app";
            let _created = http_as(&server, "root", "PUT", "namespaces/public/other", "");
            assert_eq!(http_as(&server, "root", "POST", elsewhere, r#"["admin"]"#).0, 204);
            let mut client = connect_as(&server, "app");
            client.write(&bytes);
            let has_all = !actions.is_empty() && needs.iter().all(|action| actions.contains(action));
            let is_allowed = has_all || actions == ["admin"];
            assert_eq!(is_denied(&client.response()), !is_allowed, "{name} with {actions:?}");
            assert!(is_allowed || server.broker().open_topics().is_empty(), "{name} opened a topic");
        }
    }
}

#[test]
fn no_command_reaches_the_producers_and_consumers_of_another_connection() {
    let server = secured(&[]).in_memory().unwrap();
    let (mut writer, mut reader) = (connect_as(&server, "root"), connect_as(&server, "root"));
    // The commands below have the ID 0.
    reader.succeed(&subscribe("orders", "s", 0));
    reader.succeed(&subscribe("orders", "other", ID));
    assert!(matches!(writer.request(&producer("orders", ID)), Command::ProducerSuccess(_)));
    let first = writer.publish(0, b"first");
    for command in all_commands() {
        let mut client = connect_as(&server, "stranger");
        assert!(is_denied(&client.request(&subscribe("orders", "s", 0))));
        assert!(is_denied(&client.request(&producer("orders", ID))));
        // Sending without a producer closes the connection.
        client.write(&[frame(&command, &[]), send(1, b"intruder")].concat());
        while let Some((response, _)) = client.read() {
            let reveals = matches!(
                response,
                Command::Message(_) | Command::SendReceipt(_) | Command::GetLastMessageIdResponse(_)
            );
            assert!(!reveals, "{command:?} got {response:?}");
        }
    }
    assert_eq!(reader.last_message_id().entry, first.entry);
    reader.write(&frame(&Command::Flow(message!(command::Flow { permits: 1 })), &[]));
    assert_eq!(reader.message().2, b"first");
}

#[test]
fn revoking_a_permission_disconnects_only_the_clients_that_use_it() {
    let server = secured(&[]).in_memory().unwrap();
    grant(&server, "app", &["produce", "consume"]);
    let (mut writer, mut reader) = (connect_as(&server, "app"), connect_as(&server, "app"));
    assert!(matches!(writer.request(&producer("orders", ID)), Command::ProducerSuccess(_)));
    reader.succeed(&subscribe("orders", "s", ID));
    grant(&server, "app", &["produce"]);
    reader.assert_closed();
    writer.publish(0, b"still allowed");
    assert!(is_denied(&connect_as(&server, "app").request(&subscribe("orders", "s", ID))));
    assert_eq!(http_as(&server, "root", "DELETE", "namespaces/public/default/permissions/app", "").0, 204);
    writer.assert_closed();
}

#[test]
fn permissions_survive_a_restart() {
    let (data, path) = (tempfile::tempdir().unwrap(), "namespaces/public/default/permissions");
    let server = secured(&[]).open(data.path()).unwrap();
    grant(&server, "app", &["consume", "produce"]);
    for (role, actions, status) in [("app", r#"["publish"]"#, 400), ("app*", r#"["produce"]"#, 412)] {
        assert_eq!(http_as(&server, "root", "POST", &format!("{path}/{role}"), actions).0, status);
    }
    server.shutdown().unwrap();
    let server = secured(&[]).open(data.path()).unwrap();
    assert_eq!(
        http_as(&server, "root", "GET", path, ""),
        (200, r#"{"app":["produce","consume"]}"#.to_owned())
    );
    connect_as(&server, "app").succeed(&subscribe("orders", "s", ID));
}

#[test]
fn authentication_alone_enforces_the_permissions_that_were_granted_before() {
    const TOPIC: &str = "persistent/public/default/orders";
    let directory = TempDir::new("serve-authorization");

    let permissive = secured(&[("authorizationEnabled", "false"), ("superUserRoles", "")]);
    let server = permissive.open(directory.path()).unwrap();
    assert_eq!(http_as(&server, "app", "PUT", TOPIC, "").0, 204);
    grant(&server, "app", &["consume"]);
    server.shutdown().unwrap();

    let server = secured(&[]).open(directory.path()).unwrap();
    connect_as(&server, "app").succeed(&subscribe("orders", "s", ID));
    let refusal = http_as(&server, "app", "DELETE", &format!("{TOPIC}?force=true"), "");
    assert_eq!(refusal.0, 403, "{refusal:?}");
    assert_eq!(http_as(&server, "root", "DELETE", &format!("{TOPIC}?force=true"), "").0, 204);
}

#[test]
fn permissions_are_stored_but_not_enforced_without_authorization() {
    let server = secured(&[("authorizationEnabled", "false"), ("superUserRoles", "")]).in_memory().unwrap();
    let path = "namespaces/public/default/permissions";
    assert_eq!(http_as(&server, "app", "POST", &format!("{path}/app"), r#"["produce"]"#).0, 204);
    assert_eq!(http_as(&server, "app", "GET", path, ""), (200, r#"{"app":["produce"]}"#.to_owned()));
    connect_as(&server, "app").succeed(&subscribe("orders", "s", ID));
    assert!(try_connect(&server, command::Connect::default()).is_err());
}
