//! Tests the fields of `CONNECT` and `AUTH_RESPONSE` that are not [about proxies](super::proxies).

use folio_wire::message;
use folio_wire::protocol::{Command, PROTOCOL_VERSION, command};

use super::{connect_as, connect_with, http_as, secured, token, try_connect};
use crate::client::{Client, ID, frame, subscribe};

pub(super) fn auth_response(method: &str, data: &str) -> Command {
    let response = message!(command::AuthData { method: Some(method.to_owned()), data: Some(data.into()) });
    Command::AuthResponse(message!(command::AuthResponse { response: Some(response) }))
}

#[test]
fn credentials_of_an_unknown_method_do_not_give_the_anonymous_role() {
    let server = secured(&[("anonymousUserRole", "guest")]).in_memory().unwrap();
    for method in [Some("basic"), Some("athenz")] {
        let mut connect = connect_with(&token("root"));
        connect.auth_method = method.map(str::to_owned);

        let error = try_connect(&server, connect).err().unwrap();
        assert!(error.contains("only supported method"), "{method:?}: {error}");
    }
}

#[test]
fn credentials_without_a_method_give_at_most_the_anonymous_role() {
    let mut connect = connect_with(&token("root"));
    connect.auth_method = None;

    let server = secured(&[]).in_memory().unwrap();
    let error = try_connect(&server, connect.clone()).err().unwrap();
    assert!(error.contains("only supported method"), "{error}");

    let server = secured(&[("anonymousUserRole", "guest")]).in_memory().unwrap();
    let response = try_connect(&server, connect).unwrap().request(&subscribe("t", "s", ID));
    assert!(matches!(&response, Command::Error(error) if error.message.contains("guest")), "{response:?}");
}

#[test]
fn a_session_has_the_lower_protocol_version() {
    let server = secured(&[]).in_memory().unwrap();
    for (offered, expected) in [(15, 15), (i32::MAX, PROTOCOL_VERSION)] {
        let mut connect = connect_with(&token("root"));
        connect.protocol_version = Some(offered);

        let response = Client::open(server.address()).request(&Command::Connect(connect));
        assert!(matches!(response, Command::Connected(it) if it.protocol_version() == expected));
    }
}

#[test]
fn a_client_that_asks_for_another_broker_is_served_here_under_its_version() {
    let server = secured(&[]).in_memory().unwrap();
    let other = secured(&[]).in_memory().unwrap();
    let mut connect = connect_with(&token("root"));
    connect.client_version = "shop 1.2".to_owned();
    connect.proxy_to_broker_url = Some(other.address().to_string());

    let mut client = try_connect(&server, connect).unwrap();
    client.succeed(&subscribe("t", "s", ID));

    let (_, stats) = http_as(&server, "root", "GET", "persistent/public/default/t/stats", "");
    assert!(stats.contains(r#""clientVersion":"shop 1.2""#), "{stats}");
}

#[test]
fn only_a_token_can_be_refreshed() {
    let server = secured(&[]).in_memory().unwrap();
    let mut client = connect_as(&server, "root");
    client.write(&frame(&auth_response("token", &token("root")), &[]));
    client.assert_open();

    let response = client.request(&auth_response("basic", &token("root")));
    assert!(matches!(response, Command::Error(error) if error.message.contains("only a token")));
    client.assert_closed();
}
