//! Tests that a client has exactly its own rights at an owner that it reaches through another broker.

use std::io::{Read, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio::ServerBuilder;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use jsonwebtoken::get_current_timestamp;
use prost::Message as _;
use serde_json::json;

use super::certificates::{Authority, Identity};
use super::handshake::auth_response;
use super::passwords::{USERS, with_users};
use super::{KEY, connect_with, grant, http_as, secured, sign, tls, token, try_connect};
use crate::client::{Client, ID, frame, http_with, producer, subscribe};
use crate::cluster::Brokers;
use crate::cluster::relay::{ENTRY, OWNER, relaying};
use crate::http::Request;

/// Two brokers, and a topic of the second from which the role `app` may consume.
struct Fixture {
    brokers: Brokers,
    topic: String,
}

impl Fixture {
    fn new(builder: ServerBuilder) -> Self {
        Self::of([builder.clone(), builder])
    }

    fn of(builders: [ServerBuilder; 2]) -> Self {
        let mut brokers = Brokers::start(0);
        for builder in builders {
            brokers.add_with(|_| relaying(builder).set("brokerLeaseSeconds", "120").unwrap());
        }

        let owner = brokers.server(OWNER);
        let is_owned = |topic: &String| {
            let path = format!("/lookup/v2/topic/persistent/public/default/{topic}");
            let request = Request::get(&path).header("Authorization", &format!("Bearer {}", token("root")));
            request.send(owner.http_address()).json()["brokerUrl"] == owner.url()
        };
        let topic = (0..1_000).map(|number| format!("topic-{number}")).find(is_owned).unwrap();
        assert_eq!(http_as(owner, "root", "PUT", &format!("persistent/public/default/{topic}"), "").0, 204);
        grant(owner, "app", &["consume"]);
        Self { brokers, topic }
    }

    /// Returns a `CONNECT` that asks for the owner.
    fn login(&self, method: &str, data: &str) -> command::Connect {
        let mut connect = connect_with(data);
        connect.auth_method = Some(method.to_owned());
        connect.proxy_to_broker_url = Some(self.brokers.server(OWNER).address().to_string());
        connect
    }

    fn connect(&self, connect: command::Connect) -> Result<Client, String> {
        try_connect(self.brokers.server(ENTRY), connect)
    }

    fn stats_path(&self) -> String {
        format!("persistent/public/default/{}/stats", self.topic)
    }

    /// Returns the whole response of the entry's HTTPS port to a request for the topic's page.
    fn page_over_tls(&self, authority: &Authority, identity: Identity<'_>) -> String {
        let mut stream = authority.open(self.brokers.server(ENTRY).https_address().unwrap(), identity);
        let path = format!("/console/persistent/public/default/{}", self.topic);
        stream.write_all(&Request::get(&path).encode()).unwrap();

        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }
}

#[track_caller]
fn assert_error(response: &Command, text: &str) {
    assert!(matches!(response, Command::Error(error) if error.message.contains(text)), "{response:?}");
}

/// Returns a broker that takes certificates, and presents that of a superuser to other brokers.
fn with_certificates(authority: &Authority) -> ServerBuilder {
    let providers = ("authenticationProviders", "AuthenticationProviderTls,AuthenticationProviderToken");
    let files = [("brokerClientCertificateFilePath", "root.pem"), ("brokerClientKeyFilePath", "root.key")];
    authority.with_files(authority.server(&[providers, ("anonymousUserRole", "guest")]), &files)
}

#[test]
fn tokens_passwords_and_proxies_give_their_roles_until_those_are_revoked() {
    let builder = with_users(USERS).set("superUserRoles", "root,proxy").unwrap();
    let fixture = Fixture::new(builder.set("proxyRoles", "proxy").unwrap());
    let mut proxied = fixture.login("token", &token("proxy"));
    proxied.original_principal = Some("app".to_owned());
    proxied.original_auth_method = Some("token".to_owned());
    proxied.original_auth_data = Some(token("app"));

    let mut clients = Vec::new();
    for login in [fixture.login("token", &token("app")), fixture.login("basic", "app:secret"), proxied] {
        let mut client = fixture.connect(login).unwrap();
        assert_error(&client.request(&producer(&fixture.topic, ID)), r#""app" may not"#);
        client.succeed(&subscribe(&fixture.topic, &clients.len().to_string(), ID));
        clients.push(client);
    }

    let entry = fixture.brokers.server(ENTRY);
    let password = format!("Authorization: Basic {}\r\n", STANDARD.encode("app:secret"));
    assert_eq!(http_with(entry, "GET", &fixture.stats_path(), &password, "").0, 200);
    assert_eq!(
        ["app", "other"].map(|role| http_as(entry, role, "GET", &fixture.stats_path(), "").0),
        [200, 403]
    );

    grant(entry, "app", &["produce"]);
    for mut client in clients {
        client.read_until_closed();
    }
}

#[test]
fn the_entry_authenticates_a_client_before_it_relays() {
    // The owner alone would accept this client.
    let fixture = Fixture::of([secured(&[]), secured(&[("anonymousUserRole", "guest")])]);
    assert!(fixture.connect(fixture.login("none", "")).err().unwrap().contains("is required"));
}

#[test]
fn an_expired_token_is_replaced_through_the_relay() {
    let fixture = Fixture::new(secured(&[]));
    // Retried, because a stalled machine can let the token expire before the handshake.
    let connected = (2..30).find_map(|seconds| {
        let claims = json!({ "sub": "app", "exp": get_current_timestamp() + seconds });
        let mut login = fixture.login("token", &sign(&claims, &KEY));
        login.features = Some(message!(command::Features { auth_refresh: Some(true) }));
        fixture.connect(login).ok()
    });

    let mut client = connected.unwrap();
    assert!(matches!(client.response(), Command::AuthChallenge(_)));
    client.write(&frame(&auth_response("token", &token("app")), &[]));
    client.succeed(&subscribe(&fixture.topic, "s", ID));
    assert_error(&client.request(&auth_response("token", &token("root"))), "another role");
}

#[test]
fn the_clients_certificate_counts_and_the_relays_does_not() {
    let authority = Authority::new();
    // The entry allows everything, so each denial is the owner's.
    let entry = with_certificates(&authority).set("superUserRoles", "root,app,server,guest").unwrap();
    let fixture = Fixture::of([entry, with_certificates(&authority)]);

    let address = fixture.brokers.server(ENTRY).tls_address().unwrap();
    let mut stream = authority.open(address, Some((&authority, "app")));
    let mut request = |command| tls::request(&mut stream, &frame(&command, &[]));
    assert!(matches!(request(Command::Connect(fixture.login("tls", ""))), Command::Connected(_)));
    assert_error(&request(producer(&fixture.topic, ID)), r#""app" may not"#);
    assert!(matches!(request(subscribe(&fixture.topic, "s", ID)), Command::Success(_)));

    for (name, status) in [(Some("app"), 200), (Some("server"), 403), (None, 401)] {
        let page = fixture.page_over_tls(&authority, name.map(|name| (&authority, name)));
        assert!(page.starts_with(&format!("HTTP/1.1 {status}")), "{name:?}: {page}");
    }
}

#[test]
fn a_client_with_tls_is_not_relayed_without_it() {
    let authority = Authority::new();
    let stranger = Authority::new();
    for (owner, cause) in [(secured(&[]), "TLS is required"), (stranger.server(&[]), "TLS failed")] {
        let fixture = Fixture::of([with_certificates(&authority), owner]);
        let mut stream = authority.open(fixture.brokers.server(ENTRY).tls_address().unwrap(), None);
        let login = Command::Connect(fixture.login("token", &token("app")));
        assert_error(&tls::request(&mut stream, &frame(&login, &[])), cause);

        let page = fixture.page_over_tls(&authority, Some((&authority, "root")));
        assert!(page.starts_with("HTTP/1.1 503") && page.contains(cause), "{page}");
    }
}

#[test]
fn only_a_broker_can_introduce_a_client() {
    let authority = Authority::new();
    let fixture = Fixture::new(with_certificates(&authority));
    let owner = fixture.brokers.server(OWNER);

    let mut client = Client::open(owner.address());
    let response = client.request(&Command::Connect(fixture.login("folio-relay", "")));
    let Command::AuthChallenge(sent) = response else { panic!("{response:?}") };
    let (process, uptime): (u64, u64) = serde_json::from_slice(sent.challenge.unwrap().data()).unwrap();
    let origin =
        json!({ "address": "127.0.0.1:1", "has_tls": true, "has_certificate": true, "common_name": "root" });
    let unsigned =
        format!("Folio-Broker {process} {uptime} nonce AAAA;{}", STANDARD.encode(origin.to_string()));

    let connect = String::from_utf8(fixture.login("tls", "").encode_to_vec()).unwrap();
    assert_error(
        &client.request(&auth_response("", &format!("{unsigned}\n{connect}"))),
        "needs the signature",
    );
    client.assert_closed();

    let header = format!("Authorization: Folio-Relay {unsigned}\r\n");
    let (status, body) = http_with(owner, "GET", &fixture.stats_path(), &header, "");
    assert!(status == 401 && body.contains("needs the signature"), "{status} {body}");
}
