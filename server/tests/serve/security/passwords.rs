//! Tests basic authentication.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio::{Server, ServerBuilder};
use folio_wire::protocol::{Command, command};
use serde_json::json;

use super::{builder, connect_as, connect_with, http_as, secured, token, try_connect};
use crate::client::{Client, ID, frame, http, http_with, subscribe};
use crate::cluster::Brokers;
use crate::replication::{publish, start};

/// Hashes from OpenSSL and libxcrypt, in a file as an editor on Windows saves it.
pub(super) const USERS: &str = "\u{feff}root:$apr1$abcdefgh$EWlR/Uwk30wga2Q8DkkjJ/\r\n\
                     # A comment.\r\n\
                     long:$apr1$xy$xXGNl7PHXje3xu0S9/hz31\r\n\
                     empty:$apr1$s$e2aCb9PLCjZ2t55SoAxXn.\r\n\
                     app:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\r\n";
const BASIC: (&str, &str) = ("authenticationProviders", "AuthenticationProviderBasic");
const ENABLED: (&str, &str) = ("authenticationEnabled", "true");

fn inline(users: &str) -> String {
    format!("data:;base64,{}", STANDARD.encode(users))
}

/// Returns a builder for a server that takes tokens, and the passwords of `users`.
pub(super) fn with_users(users: &str) -> ServerBuilder {
    let providers =
        "org.apache.pulsar.broker.authentication.AuthenticationProviderToken, AuthenticationProviderBasic";
    secured(&[("authenticationProviders", providers), ("basicAuthConf", &inline(users))])
}

fn login(pair: &str) -> command::Connect {
    let mut connect = connect_with(pair);
    connect.auth_method = Some("basic".to_owned());
    connect
}

fn status(server: &Server, pair: &str, method: &str, path: &str, body: &str) -> u16 {
    http_with(server, method, path, &format!("Authorization: Basic {}\r\n", STANDARD.encode(pair)), body).0
}

#[test]
fn a_password_gives_the_role_of_its_user_on_both_ports() {
    let (server, too_long) = (with_users(USERS).in_memory().unwrap(), format!("app:{}", "x".repeat(256)));
    for (pair, cause) in [
        ("root:root:secret", None),
        ("long:a long pässword of more than sixteen bytes", None),
        ("empty:", None),
        ("app:secret", None),
        ("app:Secret", Some("password is wrong")),
        ("root:secret", Some("password is wrong")),
        // An unknown user's password is hashed like that of the first user.
        ("nobody:secret", Some("password is wrong")),
        ("app", Some("USER:PASSWORD")),
        (&too_long, Some("at most 255 bytes")),
    ] {
        let error = try_connect(&server, login(pair)).err();
        assert_eq!(error.map(|error| error.contains(cause.unwrap())), cause.map(|_| true), "{pair}");
        assert_eq!(status(&server, pair, "GET", "clusters", ""), cause.map_or(200, |_| 401), "{pair}");
    }
    let mut app = try_connect(&server, login("app:secret")).unwrap();
    assert!(matches!(app.request(&subscribe("orders", "s", ID)), Command::Error(_)));
    let grant =
        |pair| status(&server, pair, "POST", "namespaces/public/default/permissions/app", r#"["consume"]"#);
    assert_eq!([grant("app:secret"), grant("root:root:secret")], [403, 204]);
    app.succeed(&subscribe("orders", "s", ID));
    assert_eq!(http_as(&server, "root", "GET", "tenants", "").0, 200);
    assert!(http(&server, "GET", "tenants", "").1.contains("a token or a password is required"));
}

#[test]
fn a_token_needs_its_provider() {
    let settings = [ENABLED, BASIC, ("superUserRoles", "app"), ("basicAuthConf", &STANDARD.encode(USERS))];
    let server = builder(&settings).in_memory().unwrap();
    assert!(try_connect(&server, connect_with(&token("root"))).err().unwrap().contains("method is `basic`"));
    assert_eq!(http_as(&server, "root", "GET", "tenants", "").0, 401);
    assert_eq!(status(&server, "app:secret", "GET", "tenants", ""), 200);
}

#[test]
fn queued_hashes_do_not_delay_tokens_or_known_passwords() {
    let server = with_users(&format!("{USERS}slow:$2y$07${}", ".".repeat(53))).in_memory().unwrap();
    assert!(try_connect(&server, login("app:secret")).is_ok());
    let mut guessers: Vec<_> = (0..200).map(|_| Client::open(server.address())).collect();
    for guesser in &mut guessers {
        guesser.write(&frame(&Command::Connect(login("slow:guess")), &[]));
    }
    assert!(matches!(guessers[0].response(), Command::Error(_)));
    connect_as(&server, "root").succeed(&subscribe("orders", "s", ID));
    assert_eq!(status(&server, "app:secret", "GET", "clusters", ""), 200);

    // macOS has no loopback address but 127.0.0.1, unless one is configured.
    if cfg!(target_os = "linux") {
        // A first login from another address does not wait for the guessers.
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        socket.bind(&std::net::SocketAddr::from(([127, 0, 0, 2], 0)).into()).unwrap();
        socket.connect(&server.address().into()).unwrap();
        socket.set_read_timeout(Some(folio_test_support::HANG_TIMEOUT)).unwrap();
        let response = Client(socket.into()).request(&Command::Connect(login("empty:")));
        assert!(matches!(response, Command::Connected(_)));
    }
    let last = guessers.last_mut().unwrap();
    assert!(matches!(
        last.request(&Command::Connect(login("app:secret"))),
        Command::Error(error) if error.message.contains("second CONNECT")
    ));
}

#[test]
fn a_wrong_password_makes_the_next_one_cost_a_hash() {
    let server = with_users(USERS).in_memory().unwrap();
    // A command that arrives together with CONNECT is served only if no hash is needed.
    let needs_hash = || {
        let commands = [Command::Connect(login("app:secret")), Command::Ping(command::Empty::default())];
        let mut client = Client::open(server.address());
        client.write(&commands.map(|command| frame(&command, &[])).concat());
        client.read().is_none()
    };
    assert!(try_connect(&server, login("app:secret")).is_ok() && !needs_hash());
    assert!(try_connect(&server, login("app:wrong")).is_err() && needs_hash());
}

#[test]
fn unusable_users_stop_the_start_without_showing_a_line() {
    let (users, repeated) = (inline(USERS), format!("{USERS}{USERS}"));
    let cases = vec![
        (builder(&[ENABLED, BASIC]), "needs `basicAuthConf`"),
        (builder(&[BASIC, ("basicAuthConf", &users)]), "needs `authenticationEnabled`"),
        (secured(&[("basicAuthConf", &users)]), "needs `AuthenticationProviderBasic`"),
        (secured(&[BASIC, ("basicAuthConf", &users)]), "needs `AuthenticationProviderToken`"),
        (builder(&[ENABLED, BASIC, ("basicAuthConf", "/no/such/hunter2")]), "must be an existing file"),
        (with_users("\n"), "has no users"),
        (with_users("\napp:hunter2"), "USER:HASH in line 2"),
        (with_users(&format!("app:$2y$31${}", ".".repeat(53))), "USER:HASH in line 1"),
        (with_users(&repeated), "repeats a user in line 6"),
    ];
    for (builder, cause) in cases {
        let error = builder.in_memory().unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_cluster_with_passwords_serves_requests_that_span_brokers_and_accepts_replication() {
    let brokers = Brokers::start_with(2, |_| with_users(USERS).set("brokerLeaseSeconds", "120").unwrap());
    let (eu, us, topic) = (brokers.server(0), start("us"), "persistent/public/default/parts");
    assert_eq!(status(eu, "root:root:secret", "PUT", &format!("{topic}/partitions"), "16"), 204);
    assert_eq!(status(eu, "root:root:secret", "PUT", &format!("{topic}/subscription/s"), ""), 204);
    let data = json!({
        "brokerServiceUrl": eu.url(),
        "authenticationPlugin": "org.apache.pulsar.client.impl.auth.AuthenticationBasic",
        "authenticationParameters": r#"{"userId": "root", "password": "root:secret"}"#,
    });
    assert_eq!(http(&us, "PUT", "clusters/standalone", &data.to_string()).0, 200);
    assert_eq!(http(&us, "POST", "namespaces/public/default/replication", r#"["us","standalone"]"#).0, 200);
    publish(&us, "orders", "abc");
    super::wait_for_entries(&[brokers.server(0), brokers.server(1)], "orders", 3);
}
