//! The origins, credentials and permissions of sessions and of the REST producer.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use base64::Engine as _;
use folio::{Server, ServerBuilder};
use folio_service::service::dead_letters::SOURCE_KEY;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use jsonwebtoken::{EncodingKey, Header};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};

use super::{CONSUMER, Headers, PRODUCER, READER, STANDARD, Session, TOPIC, open, post};
use crate::client::Client;
use crate::cluster::Brokers;
use crate::security::{connect_as, http_as, secured};

fn sign(claims: &Value) -> String {
    jsonwebtoken::encode(&Header::default(), claims, &EncodingKey::from_secret(&[7; 32]).unwrap()).unwrap()
}

fn token(role: &str) -> String {
    sign(&json!({ "sub": role }))
}

fn grant(server: &Server, role: &str, actions: &str) {
    let path = format!("namespaces/public/default/permissions/{role}");
    assert_eq!(http_as(server, "root", "POST", &path, actions).0, 204);
}

fn status(server: &Server, path: &str, headers: Headers<'_>) -> u16 {
    Session::try_open(server.http_address(), path, headers).map(Session::close).err().unwrap_or(101)
}

#[test]
fn a_browser_needs_a_listed_origin_and_a_library_may_state_the_servers() {
    let builder =
        Server::builder().set("webSocketAllowedOrigins", "HTTPS://Shop.example:443/, http://localhost:3000");
    let server = builder.unwrap().in_memory().unwrap();
    let browser = ("User-Agent", "Mozilla/5.0");
    let (own, rebound) = (("Origin", "http://broker:8080"), ("Host", "broker:8080"));
    for (headers, expected) in [
        (&[][..], 101),
        (&[browser, rebound], 101),
        (&[own, rebound], 101),
        (&[own, rebound, browser], 403),
        (&[own, rebound, ("Accept-Language", "en"), ("Accept-Encoding", "gzip")], 403),
        (&[own], 403),
        (&[own, ("Host", "broker")], 101),
        (&[own, ("X-Forwarded-Host", "broker")], 101),
        (&[own, ("Authorization", "Bearer unverified")], 403),
        (&[("Origin", "http://localhost:9080")], 101),
        (&[("Origin", "http://localhost:9080"), browser], 403),
        (&[("Origin", "null")], 403),
        (&[("Origin", "https://shop.example.evil.example"), ("X-Folio-Console", "1")], 403),
        (&[("Origin", "https://shop.example"), browser, rebound], 101),
        (&[("Origin", "http://localhost:3000"), browser], 101),
    ] {
        assert_eq!(status(&server, PRODUCER, headers), expected, "{headers:?}");
    }
    // The setting opens nothing else.
    let body = json!({ "messages": [] });
    assert_eq!(post(server.http_address(), TOPIC, "Origin: https://shop.example\r\n", &body).0, 403);
    assert!(Server::builder().set("webSocketAllowedOrigins", "shop.example").is_err());
}

#[test]
fn a_library_with_a_token_may_state_the_address_of_any_reverse_proxy() {
    let server = secured(&[("anonymousUserRole", "root")]).in_memory().unwrap();
    let origin = ("Origin", "https://gateway.example");
    let bearer = format!("Bearer {}", token("root"));

    assert_eq!(status(&server, &format!("{PRODUCER}?token={}", token("root")), &[origin]), 101);
    for (headers, expected) in [
        (&[origin, ("Authorization", &bearer)][..], 101),
        (&[origin, ("Authorization", "Bearer invalid")], 401),
        (&[origin], 403),
        // A proxy may have made this token from the browser's cookie.
        (&[origin, ("Authorization", &bearer), ("User-Agent", "Mozilla/5.0")], 403),
    ] {
        assert_eq!(status(&server, PRODUCER, headers), expected, "{headers:?}");
    }
}

#[test]
fn each_endpoint_needs_its_permission() {
    let server = secured(&[]).in_memory().unwrap();
    grant(&server, "writer", r#"["produce"]"#);
    grant(&server, "app", r#"["consume"]"#);
    let several = "v3/consumer/sub?topics=a,b&";
    for (path, allowed, denied) in [
        (format!("{PRODUCER}?"), "writer", "app"),
        (format!("{CONSUMER}?"), "app", "writer"),
        (format!("{READER}?"), "app", "writer"),
        (several.to_owned(), "app", "writer"),
        ("v3/consumer/sub?topicsPattern=ord.*&".to_owned(), "app", "writer"),
    ] {
        let with = |token: &str| status(&server, &format!("{path}token={token}"), &[]);
        assert_eq!(
            [with(""), with("x"), with(&token(denied)), with(&token(allowed))],
            [401, 401, 403, 101],
            "{path}"
        );
        assert_eq!(status(&server, &path, &[("Authorization", &format!("Bearer {}", token(allowed)))]), 101);
    }
    assert_eq!(
        http_as(
            &server,
            "root",
            "POST",
            "namespaces/public/default/permissions/subscription/sub",
            r#"["x"]"#
        )
        .0,
        204
    );
    assert_eq!(status(&server, &format!("{CONSUMER}?token={}", token("app")), &[]), 403);

    let publish =
        |headers: String| post(server.http_address(), TOPIC, &headers, &json!({ "messages": [] })).0;
    let bearer = |role| format!("Authorization: Bearer {}\r\n", token(role));
    let prompt = STANDARD.encode(format!(":{}", token("writer")));
    let console =
        format!("Authorization: Basic {prompt}\r\nOrigin: http://localhost\r\nX-Folio-Console: 1\r\n");
    assert_eq!([String::new(), bearer("app"), bearer("writer"), console].map(publish), [401, 403, 200, 200]);
}

#[test]
fn a_dead_letter_needs_the_permission_to_produce() {
    let server = secured(&[]).in_memory().unwrap();
    grant(&server, "app", r#"["consume"]"#);
    let query = "subscriptionType=Shared&maxRedeliverCount=1&negativeAckRedeliveryDelay=0";
    let mut consumer = open(&server, &format!("{CONSUMER}?{query}&token={}", token("app")));
    open(&server, &format!("{PRODUCER}?token={}", token("root"))).publish("poison");
    for _ in 0..2 {
        let id = consumer.receive()["messageId"].take();
        consumer.send(&json!({ "type": "negativeAcknowledge", "messageId": id }));
    }
    consumer.assert_closed(1008, "dead letter");
    assert_eq!(open(&server, &format!("{CONSUMER}?token={}", token("app"))).take(), "poison");
}

#[test]
fn dead_letters_are_retained_under_their_subscription_only_for_a_role_that_may_consume_it() {
    let server = secured(&[]).set("defaultRetentionTimeInMinutes", "60").unwrap().in_memory().unwrap();
    grant(&server, "writer", r#"["produce"]"#);
    grant(&server, "app", r#"["produce", "consume"]"#);

    for (role, subscriptions) in [("writer", r#"["folio-dead-letters"]"#), ("app", r#"["billing"]"#)] {
        let source = message!(command::KeyValue { key: SOURCE_KEY.into(), value: "billing".into() });
        let request = message!(command::Producer { topic: role.to_owned(), metadata: vec![source] });
        let mut client = connect_as(&server, role);
        assert!(matches!(client.request(&Command::Producer(request)), Command::ProducerSuccess(_)));

        let path = format!("persistent/public/default/{role}/subscriptions");
        assert_eq!(http_as(&server, "root", "GET", &path, ""), (200, subscriptions.to_owned()));
    }
}

#[test]
fn a_session_ends_with_its_permission_or_its_token_on_any_broker() {
    let brokers = Brokers::start_with(2, |_| secured(&[("brokerLeaseSeconds", "120")]));
    grant(brokers.server(0), "app", r#"["produce", "consume"]"#);
    let mut sessions = Vec::new();
    let expiring = sign(&json!({ "sub": "root", "exp": UNIX_EPOCH.elapsed().unwrap().as_secs() + 3 }));
    let mut expiring = open(brokers.server(0), &format!("{PRODUCER}?token={expiring}"));
    for (_, server) in brokers.running() {
        sessions
            .extend([PRODUCER, READER].map(|path| open(server, &format!("{path}?token={}", token("app")))));
    }
    assert_eq!(
        http_as(brokers.server(0), "root", "DELETE", "namespaces/public/default/permissions/app", "").0,
        204
    );
    for session in &mut sessions {
        session.assert_closed(1008, "app");
    }
    expiring.assert_closed(1008, "expired");
}

#[test]
fn a_client_with_a_certificate_is_served_by_any_broker_with_only_its_own_permissions() {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let issuer = CertifiedIssuer::self_signed(parameters, KeyPair::generate().unwrap()).unwrap();
    let mut parameters = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, "app");
    let (key, folder) = (KeyPair::generate().unwrap(), tempfile::tempdir().unwrap());
    let certificate = parameters.signed_by(&key, &issuer).unwrap();
    let [authority, own, own_key] =
        [("ca", issuer.pem()), ("own", certificate.pem()), ("key", key.serialize_pem())].map(
            |(name, text)| {
                std::fs::write(folder.path().join(name), text).unwrap();
                folder.path().join(name).to_str().unwrap().to_owned()
            },
        );
    let configure = move |role: &str| -> ServerBuilder {
        secured(&[
            ("brokerLeaseSeconds", "120"),
            ("authenticationProviders", "AuthenticationProviderTls,AuthenticationProviderToken"),
            ("brokerServicePortTls", "0"),
            ("webServicePortTls", "0"),
            ("tlsCertificateFilePath", &own),
            ("tlsKeyFilePath", &own_key),
            ("tlsTrustCertsFilePath", &authority),
            ("brokerClientTrustCertsFilePath", &authority),
            ("brokerClientAuthenticationParameters", &format!("token:{}", token(role))),
        ])
    };
    let mut roots = RootCertStore::empty();
    roots.add(issuer.der().clone()).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let identity = key.serialize_der().try_into().unwrap();
    let config = Arc::new(config.with_client_auth_cert(vec![certificate.der().clone()], identity).unwrap());
    let connect = |server: &Server| {
        let address = server.https_address().unwrap();
        let tls = ClientConnection::new(Arc::clone(&config), address.ip().into()).unwrap();
        Session::handshake(StreamOwned::new(tls, Client::open(address).0), address, PRODUCER, &[])
    };
    for (role, refusals) in [("root", &[][..]), ("app", &[401])] {
        let configure = configure.clone();
        let brokers = Brokers::start_with(2, move |_| configure(role));
        grant(brokers.server(0), "app", r#"["produce"]"#);
        let mut sessions: Vec<_> = brokers.running().map(|(_, server)| connect(server)).collect();
        assert_eq!(sessions.iter().filter_map(|it| it.as_ref().err().copied()).collect::<Vec<_>>(), refusals);
        sessions.iter_mut().flatten().for_each(|session| session.publish("a"));
        grant(brokers.server(0), "app", r#"["consume"]"#);
        sessions.iter_mut().flatten().for_each(|session| session.assert_closed(1008, "app"));
    }
}

#[test]
fn a_session_through_a_proxy_needs_both_roles_on_any_broker() {
    let brokers = Brokers::start_with(2, |_| {
        secured(&[
            ("brokerLeaseSeconds", "120"),
            ("proxyRoles", "edge"),
            ("brokerClientAuthenticationParameters", &token("root")),
        ])
    });
    let bearer = format!("Bearer {}", token("edge"));
    let headers = [("Authorization", bearer.as_str()), ("X-Original-Principal", "app")];
    // Only the topic's owner checks the topics in a query.
    let path = "v3/consumer/sub?topics=orders&subscriptionType=Shared";

    for revoked in ["app", "edge"] {
        grant(brokers.server(0), "app", r#"["consume"]"#);
        grant(brokers.server(0), "edge", r#"["consume"]"#);
        let sessions =
            [0, 1].map(|index| Session::try_open(brokers.server(index).http_address(), path, &headers));

        grant(brokers.server(0), revoked, r#"["produce"]"#);
        for session in sessions {
            session.unwrap().assert_closed(1008, revoked);
        }
        for (_, server) in brokers.running() {
            assert_eq!(status(server, path, &headers), 403, "{revoked}");
            assert_eq!(status(server, READER, &headers), 401, "{revoked}");
        }
    }
}

#[test]
fn brokers_that_need_tls_do_not_pass_a_session_on_without_it() {
    let brokers = Brokers::start_with(2, |builder| builder.set("brokerClientTlsEnabled", "true").unwrap());
    let owner = brokers.owner("orders");
    assert_eq!(status(brokers.server(owner), PRODUCER, &[]), 101);
    assert_eq!(status(brokers.server(1 - owner), PRODUCER, &[]), 412);
}
