//! Checks that the client of a proxy has its own permissions, although the proxy is a superuser.

use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, PROTOCOL_VERSION};
use serde_json::json;

use super::world::World;
use crate::client::Client;
use crate::security::sign;

/// The server's `tokenSecretKey`.
const KEY: &[u8] = b"0123456789abcdef0123456789abcdef";

pub(super) fn list_topics(world: &mut World) -> Option<()> {
    let namespace = world.random.pick(&world.model.namespaces)?.clone();
    let is_granted = world.model.settings.contains_key(&(namespace.clone(), "permissions/shop"));
    world.note(format_args!("list {namespace} through a proxy"));

    let token = |role| sign(&json!({ "sub": role }), KEY);
    let mut client = Client::open(world.server.address());
    let connected = client.request(&Command::Connect(message!(command::Connect {
        protocol_version: Some(PROTOCOL_VERSION),
        auth_method: Some("token".to_owned()),
        auth_data: Some(token("proxy").into()),
        original_principal: Some("shop".to_owned()),
        original_auth_method: Some("token".to_owned()),
        original_auth_data: Some(token("shop")),
    })));
    assert!(matches!(connected, Command::Connected(_)), "{connected:?}");

    match client.request(&Command::GetTopics(message!(command::GetTopics { namespace }))) {
        Command::Error(error) => {
            assert!(!is_granted && error.error() == ErrorCode::Authorization, "{error:?}");
        }
        response => assert!(is_granted, "{response:?}"),
    }
    Some(())
}
