//! Tests authentication, permissions and TLS.

mod anchors;
mod bulk;
mod certificates;
mod commands;
mod handshake;
mod issuer;
mod keys;
mod openid;
mod openssl_defaults;
mod passwords;
mod pinned;
mod proxies;
pub(crate) mod ranges;
mod refusals;
mod relay;
mod resources;
mod shared_state;
mod tls;
mod tokens;
mod trust_files;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio::{Server, ServerBuilder};
use folio_wire::message;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, PROTOCOL_VERSION};
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

use crate::client::{Client, http_with};

const KEY: [u8; 32] = [7; 32];

fn builder(settings: &[(&str, &str)]) -> ServerBuilder {
    settings.iter().fold(Server::builder(), |builder, (key, value)| builder.set(key, value).unwrap())
}

/// Returns a builder for a server that needs tokens, and whose superuser is `root`.
pub(crate) fn secured(settings: &[(&str, &str)]) -> ServerBuilder {
    let key = format!("data:;base64,{}", STANDARD.encode(KEY));
    let base = [("authenticationEnabled", "true"), ("superUserRoles", "root"), ("tokenSecretKey", &key)];
    builder(&[&base, settings].concat())
}

pub(crate) fn sign(claims: &Value, key: &[u8]) -> String {
    jsonwebtoken::encode(&Header::default(), claims, &EncodingKey::from_secret(key).unwrap()).unwrap()
}

pub(crate) fn token(role: &str) -> String {
    sign(&json!({ "sub": role }), &KEY)
}

fn connect_with(token: &str) -> command::Connect {
    message!(command::Connect {
        protocol_version: Some(PROTOCOL_VERSION),
        auth_method: Some("token".to_owned()),
        auth_data: Some(token.into()),
    })
}

/// Returns the client, or the message of the authentication error that closed its connection.
#[track_caller]
fn try_connect(server: &Server, connect: command::Connect) -> Result<Client, String> {
    let mut client = Client::open(server.address());
    match client.request(&Command::Connect(connect)) {
        Command::Connected(_) => Ok(client),
        Command::Error(error) if error.error() == ErrorCode::Authentication => {
            client.assert_closed();
            Err(error.message)
        }
        other => panic!("unexpected response {other:?}"),
    }
}

#[track_caller]
pub(crate) fn connect_as(server: &Server, role: &str) -> Client {
    try_connect(server, connect_with(&token(role))).unwrap()
}

pub(crate) fn http_as(server: &Server, role: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    http_with(server, method, path, &format!("Authorization: Bearer {}\r\n", token(role)), body)
}

/// Waits until one of `servers` has stored `count` entries of `topic`.
#[track_caller]
fn wait_for_entries(servers: &[&Server], topic: &str, count: u64) {
    folio_test_support::wait_until("the entries are stored", || {
        let mut topics =
            servers.iter().flat_map(|server| folio_broker::wait(server.broker().existing_topic(topic)));
        topics.any(|topic| topic.ledger().statistics().entries == count)
    });
}

/// Replaces the actions of `role` in `public/default`.
#[track_caller]
pub(crate) fn grant(server: &Server, role: &str, actions: &[&str]) {
    let path = format!("namespaces/public/default/permissions/{role}");
    assert_eq!(http_as(server, "root", "POST", &path, &json!(actions).to_string()), (204, String::new()));
}
