//! Tests the claims of tokens, their expiry on open connections, and clients without one.

use std::io::{Read, Write};
use std::net::Ipv4Addr;

use folio::{Error, Server};
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::{Command, command};
use jsonwebtoken::get_current_timestamp;
use serde_json::{Value, json};

use super::{KEY, builder, connect_with, grant, secured, sign, token, try_connect};
use crate::client::{Client, ID, frame, http, http_with, subscribe};
use crate::http::Request;

fn rejection(server: &Server, claims: &Value) -> Option<String> {
    try_connect(server, connect_with(&sign(claims, &KEY))).err()
}

#[test]
fn claims_are_checked() {
    let settings =
        [("tokenAuthClaim", "role"), ("tokenAudience", "eu"), ("tokenAllowedClockSkewSeconds", "3600")];
    let (server, now) = (secured(&settings).in_memory().unwrap(), get_current_timestamp());
    for (claims, cause) in [
        (json!({ "role": "app", "aud": "eu" }), None),
        (json!({ "role": ["app"], "aud": ["us", "eu"], "exp": u64::MAX }), None),
        (json!({ "role": "app", "aud": "eu", "exp": now - 60, "nbf": now + 60 }), None),
        (json!({ "role": "app", "aud": "eu", "exp": now - 7_200 }), Some("has expired")),
        (json!({ "role": "app", "aud": "eu", "nbf": now + 7_200 }), Some("not valid yet")),
        (json!({ "role": "app", "aud": "eu", "exp": "never" }), Some("malformed")),
        (json!({ "role": "app", "aud": "us" }), Some("another audience")),
        (json!({ "role": "app" }), Some("another audience")),
        (json!({ "sub": "app", "aud": "eu" }), Some("no valid role")),
        (json!({ "role": "a\nb", "aud": "eu" }), Some("no valid role")),
    ] {
        match (rejection(&server, &claims), cause) {
            (Some(message), Some(cause)) => assert!(message.contains(cause), "{claims}: {message}"),
            (message, cause) => assert_eq!(message.as_deref(), cause, "{claims}"),
        }
    }
}

/// Connects with a token that is about to expire.
fn expiring(server: &Server, can_refresh: bool) -> Client {
    // Retried, because a stalled machine can let the token expire before the handshake.
    let connected = (2..30).find_map(|seconds| {
        let claims = json!({ "sub": "root", "exp": get_current_timestamp() + seconds });
        let mut connect = connect_with(&sign(&claims, &KEY));
        connect.features = Some(message!(command::Features { auth_refresh: Some(can_refresh) }));
        try_connect(server, connect).ok()
    });
    connected.unwrap()
}

#[test]
fn an_expired_token_closes_its_connection_unless_it_is_replaced() {
    let server = secured(&[]).in_memory().unwrap();
    let [mut renewed, mut impostor, mut silent] = [(); 3].map(|()| expiring(&server, true));
    let mut old = expiring(&server, false);
    for (client, role) in [(&mut renewed, "root"), (&mut impostor, "other")] {
        assert!(matches!(client.response(), Command::AuthChallenge(_)));
        let response = Some(message!(command::AuthData { data: Some(token(role).into()) }));
        client.write(&frame(&Command::AuthResponse(message!(command::AuthResponse { response })), &[]));
    }
    assert!(matches!(impostor.response(), Command::Error(error) if error.message.contains("another role")));
    impostor.assert_closed();
    old.assert_closed();
    assert!(matches!(silent.response(), Command::AuthChallenge(_)));
    silent.assert_closed();
    renewed.succeed(&subscribe("orders", "s", ID));
}

#[test]
fn a_client_without_a_token_has_the_anonymous_role() {
    let server = secured(&[("anonymousUserRole", "guest")]).in_memory().unwrap();
    let mut client = Client::connect(server.address());
    assert!(matches!(client.request(&subscribe("orders", "s", ID)), Command::Error(_)));
    grant(&server, "guest", &["consume"]);
    client.succeed(&subscribe("orders", "s", ID));
    assert_eq!(http(&server, "GET", "persistent/public/default/orders/partitions", "").0, 200);
    assert_eq!(http(&server, "PUT", "persistent/public/default/new/partitions", "1").0, 401);
    assert!(rejection(&server, &json!({ "sub": "guest", "exp": 1 })).is_some());
}

#[test]
fn a_server_that_anyone_could_control_does_not_listen_beyond_loopback() {
    let everywhere = (Ipv4Addr::UNSPECIFIED, 0).into();
    for open in [
        builder(&[]),
        secured(&[("anonymousUserRole", "root")]),
        secured(&[("anonymousUserRole", "guest"), ("authorizationEnabled", "false"), ("superUserRoles", "")]),
    ] {
        assert!(matches!(open.clone().listen(everywhere).in_memory(), Err(Error::Unauthenticated(_))));
        assert!(matches!(open.http(everywhere).in_memory(), Err(Error::Unauthenticated(_))));
    }
}

#[test]
fn a_web_page_cannot_read_a_local_server_under_its_own_host_name() {
    let server = builder(&[]).in_memory().unwrap();
    for (host, agent, status) in [
        ("example.com:8080", "Mozilla/5.0", 403),
        ("localhost.example.com", "Mozilla/5.0", 403),
        ("localhost:8080", "Mozilla/5.0", 200),
        ("[::1]:8080", "Mozilla/5.0", 200),
        ("example.com:8080", "curl/8", 200),
    ] {
        let request =
            Request::get("/admin/v2/brokers/health").header("Host", host).header("User-Agent", agent);
        assert_eq!(request.send(server.http_address()).status, status, "{host} {agent}");
    }
}

#[test]
fn a_password_that_a_browser_has_saved_opens_no_admin_route() {
    use base64::Engine as _;
    let server = secured(&[]).in_memory().unwrap();
    let password = base64::engine::general_purpose::STANDARD.encode(format!("user:{}", token("root")));
    let header = format!("Authorization: Basic {password}\r\n");
    assert_eq!(http_with(&server, "GET", "brokers/health", &header, "").0, 401);
    assert_eq!(Request::get("/").http_1_0().headers(&header).send(server.http_address()).status, 200);
}

#[test]
fn clients_without_a_token_cannot_take_all_http_connections() {
    // This leaves only the 128 connections that are always allowed.
    let server = secured(&[("brokerMaxConnections", "1")]).in_memory().unwrap();
    let request = |client: &mut Client, path: &str, header: &str| {
        let head = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n");
        let (mut response, mut byte) = (Vec::new(), [0]);
        client.0.write_all(head.as_bytes())?;
        while !response.ends_with(b"\r\n\r\nok") && !response.ends_with(b"\r\n\r\nOK") {
            client.0.read_exact(&mut byte)?;
            response.extend(byte);
        }
        std::io::Result::Ok(())
    };
    let (mut admin, header) =
        (Client::open(server.http_address()), format!("Authorization: Bearer {}\r\n", token("root")));
    request(&mut admin, "/admin/v2/brokers/health", &header).unwrap();
    let mut strangers: Vec<_> = (0..127).map(|_| Client::open(server.http_address())).collect();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| http_with(&server, "GET", "brokers/health", &header, "").0);
        // The requests keep the connections from timing out.
        wait_until("a stranger is evicted", || {
            request(&mut admin, "/admin/v2/brokers/health", &header).unwrap();
            strangers.iter_mut().any(|stranger| request(stranger, "/status.html", "").is_err())
        });
        assert_eq!(waiting.join().unwrap(), 200);
    });
}

#[cfg(unix)]
#[test]
fn only_its_owner_can_read_a_new_data_directory() {
    use std::os::unix::fs::PermissionsExt;
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("new/data");
    builder(&[]).open(&data).unwrap().shutdown().unwrap();
    assert_eq!(data.metadata().unwrap().permissions().mode() & 0o777, 0o700);
}
