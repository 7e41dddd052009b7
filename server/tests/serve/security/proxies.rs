//! Tests the roles and credentials that proxies forward.

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use jsonwebtoken::get_current_timestamp;
use serde_json::json;

use super::handshake::auth_response;
use super::passwords::{USERS, with_users};
use super::{KEY, builder, connect_as, connect_with, grant, http_as, secured, sign, token, try_connect};
use crate::client::{Client, ID, frame, producer, subscribe};
use crate::http::Request;

const TOPIC: &str = "persistent/public/default/t";
const TRUSTING: (&str, &str) = ("authenticateOriginalAuthData", "false");

/// Starts a server with the proxy roles `proxy`, which is a superuser, and `edge`, which is not.
fn start(settings: &[(&str, &str)]) -> Server {
    let roles = [("proxyRoles", "proxy,edge"), ("superUserRoles", "root,proxy")];
    let server = secured(&[&roles, settings].concat()).in_memory().unwrap();
    assert_eq!(http_as(&server, "root", "PUT", TOPIC, "").0, 204);
    server
}

/// Returns the `CONNECT` of a `proxy` that names `role`, without credentials for it.
fn naming(proxy: &str, role: &str) -> command::Connect {
    let mut connect = connect_with(&token(proxy));
    connect.original_principal = Some(role.to_owned());
    connect
}

/// Returns the `CONNECT` of a `proxy` that forwards `role` with its token.
fn forwarding(proxy: &str, role: &str) -> command::Connect {
    let mut connect = naming(proxy, role);
    connect.original_auth_method = Some("token".to_owned());
    connect.original_auth_data = Some(token(role));
    connect.proxy_version = Some("Pulsar-Proxy".to_owned());
    connect.features = Some(message!(command::Features { auth_refresh: Some(true) }));
    connect
}

fn changed(mut connect: command::Connect, change: impl FnOnce(&mut command::Connect)) -> command::Connect {
    change(&mut connect);
    connect
}

#[track_caller]
fn assert_denied(client: &mut Client, request: &Command, role: &str) {
    let Command::Error(error) = client.request(request) else { panic!("{request:?} was allowed") };
    assert_eq!(error.error(), ErrorCode::Authorization);
    assert!(error.message.contains(&format!("the role {role:?} may not")), "{error:?}");
}

/// Returns the status of a `request` such as `GET /metrics`, with one header for each of the `forwarded` roles.
fn status(server: &Server, request: &str, sender: &str, forwarded: &[&str]) -> u16 {
    let (method, path) = request.split_once(' ').unwrap();
    let mut request =
        Request::new(method, path).http_1_0().header("Authorization", &format!("Bearer {}", token(sender)));
    for role in forwarded {
        request = request.header("X-Original-Principal", role);
    }

    request.body(r#"{"messages":[]}"#).send(server.http_address()).status
}

#[test]
fn a_request_needs_a_listed_proxy_and_the_permission_of_both_roles() {
    let server = start(&[("anonymousUserRole", "guest")]);
    for request in [
        "GET /admin/v2/tenants",
        "GET /metrics",
        "GET /",
        &format!("GET /console/{TOPIC}/messages"),
        &format!("GET /lookup/v2/topic/{TOPIC}"),
        &format!("POST /topics/{TOPIC}"),
    ] {
        for (sender, forwarded, expected) in [
            ("proxy", &["root"][..], 200),
            ("root", &["root"], 200),
            ("proxy", &["guest"], 401),
            ("proxy", &["app"], 401),
            ("edge", &["root"], 401),
            ("proxy", &[], 401),
            ("proxy", &[""], 401),
            ("proxy", &["proxy"], 401),
            ("proxy", &["root", "guest"], 401),
            ("root", &["guest"], 401),
            ("app", &["root"], 401),
        ] {
            assert_eq!(
                status(&server, request, sender, forwarded),
                expected,
                "{request} {sender} {forwarded:?}"
            );
        }
    }
    assert_eq!(status(&server, "GET /status.html", "proxy", &[]), 200);
}

#[test]
fn a_connect_that_could_borrow_a_role_is_rejected() {
    let server = start(&[]);
    let as_broker = |connect| changed(connect, |it| "Folio-WebSocket".clone_into(&mut it.client_version));
    let valid = || forwarding("proxy", "app");

    for (connect, cause) in [
        (forwarding("root", "app"), "is not in `proxyRoles`"),
        (changed(naming("root", ""), |it| it.proxy_version = Some("1".into())), "is not in `proxyRoles`"),
        (naming("proxy", ""), "must forward the role"),
        (forwarding("edge", "proxy"), "must not be in `proxyRoles`"),
        (naming("proxy", "root"), "`authenticateOriginalAuthData=false`"),
        (changed(valid(), |it| it.original_auth_method = Some("tls".into())), "no token or password"),
        (changed(valid(), |it| it.original_auth_data = Some("x".into())), "malformed"),
        (changed(valid(), |it| it.auth_data = Some("x".into())), "malformed"),
        (as_broker(naming("proxy", "root")), "must identify a superuser"),
        (as_broker(naming("app", "root")), "must identify a superuser"),
        (as_broker(forwarding("root", "app")), "acts as a proxy"),
    ] {
        let error = try_connect(&server, connect.clone()).err().unwrap_or_default();
        assert!(error.contains(cause), "{connect:?}: {error}");
    }
}

#[test]
fn the_forwarded_credentials_decide_the_role_unless_the_proxy_is_trusted() {
    let verifying = start(&[("anonymousUserRole", "guest")]);
    let trusting = start(&[TRUSTING]);
    let claiming = changed(forwarding("proxy", "app"), |it| it.original_principal = Some("named".into()));

    for (server, connect, role) in [
        (&verifying, claiming.clone(), "app"),
        (&verifying, naming("proxy", "root"), "guest"),
        (&trusting, claiming, "named"),
    ] {
        let mut client = try_connect(server, connect).unwrap();
        assert_denied(&mut client, &subscribe("t", role, ID), role);
        grant(server, role, &["consume"]);
        client.succeed(&subscribe("t", role, ID));
    }
}

#[test]
fn a_proxy_with_a_password_can_forward_a_password() {
    let server = with_users(USERS).set("proxyRoles", "root").unwrap().in_memory().unwrap();
    let connect = |pair: &str| {
        message!(command::Connect {
            auth_method: Some("basic".to_owned()),
            auth_data: Some("root:root:secret".into()),
            original_principal: Some("empty".to_owned()),
            original_auth_method: Some("basic".to_owned()),
            original_auth_data: Some(pair.to_owned()),
        })
    };

    assert!(try_connect(&server, connect("empty:wrong")).is_err());
    assert_denied(&mut try_connect(&server, connect("empty:")).unwrap(), &producer("t", ID), "empty");
}

#[test]
fn a_connection_ends_when_either_role_loses_its_permission_or_its_subscription() {
    let namespace = "namespaces/public/default/permissions";
    for (method, path, body, role) in [
        ("DELETE", format!("{TOPIC}/permissions/app"), "", "app"),
        ("DELETE", format!("{namespace}/edge"), "", "edge"),
        ("POST", format!("{namespace}/subscription/s"), r#"["edge"]"#, "app"),
        ("POST", format!("{namespace}/subscription/s"), r#"["app"]"#, "edge"),
    ] {
        let server = start(&[]);
        grant(&server, "edge", &["consume"]);
        assert_eq!(
            http_as(&server, "root", "POST", &format!("{TOPIC}/permissions/app"), r#"["consume"]"#).0,
            204
        );
        let mut client = try_connect(&server, forwarding("edge", "app")).unwrap();
        client.succeed(&subscribe("t", "s", ID));

        grant(&server, "unrelated", &["consume"]);
        client.assert_open();

        assert_eq!(http_as(&server, "root", method, &path, body).0, 204);
        client.assert_closed();
        let mut client = try_connect(&server, forwarding("edge", "app")).unwrap();
        assert_denied(&mut client, &subscribe("t", "s", ID), role);
    }
}

#[test]
fn the_clients_token_can_be_refreshed_and_the_proxys_cannot() {
    let server = start(&[]);
    grant(&server, "edge", &["consume"]);
    let expiring = |role: &str| {
        // Retried, because a stalled machine can let the token expire before the handshake.
        let connected = (1..30).find_map(|seconds| {
            let token = sign(&json!({ "sub": role, "exp": get_current_timestamp() + seconds }), &KEY);
            let mut connect = forwarding("edge", "root");
            if role == "edge" {
                connect.auth_data = Some(token.into());
            } else {
                connect.original_auth_data = Some(token);
            }
            try_connect(&server, connect).ok()
        });
        connected.unwrap()
    };
    let [mut renewed, mut impostor, mut of_expired_proxy] = ["root", "root", "edge"].map(expiring);

    assert!(matches!(renewed.response(), Command::AuthChallenge(_)));
    renewed.write(&frame(&auth_response("token", &token("root")), &[]));
    renewed.succeed(&subscribe("t", "s", ID));
    assert_denied(&mut renewed, &producer("t", ID), "edge");

    assert!(matches!(impostor.response(), Command::AuthChallenge(_)));
    let response = impostor.request(&auth_response("token", &token("edge")));
    assert!(matches!(response, Command::Error(error) if error.message.contains("another role")));

    of_expired_proxy.assert_closed();
}

#[test]
fn a_transaction_belongs_to_the_forwarded_role() {
    let server = start(&[]);
    let id = try_connect(&server, forwarding("proxy", "app")).unwrap().begin();

    for (proxy, role) in [("proxy", "other"), ("edge", "root")] {
        let mut client = try_connect(&server, forwarding(proxy, role)).unwrap();
        assert_eq!(client.end(id, true), Err(ErrorCode::TransactionNotFound), "{proxy} {role}");
    }
    assert_eq!(connect_as(&server, "app").end(id, true), Ok(()));
}

#[test]
fn without_authorization_a_proxy_need_not_be_listed() {
    for builder in [builder(&[]), secured(&[("authorizationEnabled", "false"), ("superUserRoles", "")])] {
        let server = builder.in_memory().unwrap();
        try_connect(&server, forwarding("proxy", "app")).unwrap().succeed(&subscribe("t", "s", ID));
        assert_eq!(status(&server, "GET /admin/v2/tenants", "proxy", &["app"]), 200);
    }
}

#[test]
fn the_anonymous_role_cannot_be_a_proxy() {
    let error = secured(&[("anonymousUserRole", "guest"), ("proxyRoles", "guest")]).in_memory().unwrap_err();
    assert!(error.to_string().contains("must not include `anonymousUserRole`"), "{error}");
}
