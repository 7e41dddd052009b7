//! Replication with TLS and tokens.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio::Server;
use folio_broker::wait;
use folio_test_support::TempDir;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

use super::{
    NAMESPACE, builder, publish, remotes, set_clusters, start, wait_for_error, wait_until_replicated,
};
use crate::client::{change, http, http_with};

const KEY: [u8; 32] = [9; 32];

fn sign(claims: &Value) -> String {
    jsonwebtoken::encode(&Header::default(), claims, &EncodingKey::from_secret(&KEY).unwrap()).unwrap()
}

fn token(role: &str) -> String {
    sign(&json!({ "sub": role }))
}

fn http_as(server: &Server, role: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    http_with(server, method, path, &format!("Authorization: Bearer {}\r\n", token(role)), body)
}

fn grant(server: &Server, action: &str) {
    let path = format!("{NAMESPACE}/permissions/us");
    assert_eq!(http_as(server, "root", "POST", &path, &json!([action]).to_string()).0, 204);
}

/// Starts the server `eu` with TLS and authorization. Its certificate is `cert.pem` in `folder`.
fn secured(folder: &Path) -> Server {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let (key, certificate) = (folder.join("key.pem"), folder.join("cert.pem"));
    std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
    std::fs::write(&certificate, issued.cert.pem()).unwrap();
    let settings = [
        ("brokerServicePortTls", "0"),
        ("tlsCertificateFilePath", certificate.to_str().unwrap()),
        ("tlsKeyFilePath", key.to_str().unwrap()),
        ("authenticationEnabled", "true"),
        ("authorizationEnabled", "true"),
        ("superUserRoles", "root"),
        ("tokenSecretKey", &format!("data:;base64,{}", STANDARD.encode(KEY))),
    ];
    settings
        .iter()
        .fold(builder("eu"), |builder, (key, value)| builder.set(key, value).unwrap())
        .in_memory()
        .unwrap()
}

fn stored_entries(server: &Server, topic: &str) -> u64 {
    wait(server.broker().existing_topic(topic)).unwrap().ledger().statistics().entries
}

#[test]
fn a_stream_needs_a_trusted_certificate_a_valid_token_and_the_admin_permission() {
    let folder = TempDir::new("replication-tls");
    let (us, eu) = (start("us"), secured(folder.path()));
    let mut data = json!({ "brokerServiceUrlTls": format!("pulsar+ssl://{}", eu.tls_address().unwrap()) });
    assert_eq!(http(&us, "PUT", "clusters/eu", &data.to_string()).0, 200);
    set_clusters(&us, r#"["us","eu"]"#);
    publish(&us, "orders", "abc");
    wait_for_error(&us, "orders", "certificate");

    let (trusted, expired) = (folder.path().join("cert.pem"), sign(&json!({ "sub": "us", "exp": 1 })));
    grant(&eu, "produce");
    for (field, value, cause) in [
        ("brokerClientTrustCertsFilePath", trusted.to_str().unwrap(), "a token is required"),
        ("authenticationParameters", &format!("token:{expired}"), "expired"),
        ("authenticationParameters", &token("us"), "may not administer"),
    ] {
        data[field] = value.into();
        assert_eq!(http(&us, "POST", "clusters/eu", &data.to_string()).0, 200);
        assert!(!wait_for_error(&us, "orders", cause).contains(value.trim_start_matches("token:")));
    }
    assert!(wait(eu.broker().existing_topic("orders")).is_err());
    grant(&eu, "admin");
    wait_until_replicated(&us, "orders");
    assert_eq!(stored_entries(&eu, "orders"), 3);
}

#[test]
fn a_cluster_with_both_urls_is_reached_without_tls_only_on_request() {
    let folder = TempDir::new("replication-both");
    let eu = secured(folder.path());

    // Without the flag, the record is the one that earlier releases stored for `false`.
    for (flag, setting, uses_tls) in [
        (Some(false), "false", false),
        (Some(true), "false", true),
        (None, "false", true),
        (Some(false), "true", true),
    ] {
        let us = builder("us").set("brokerClientTlsEnabled", setting).unwrap().in_memory().unwrap();
        let mut data = json!({
            "brokerServiceUrl": eu.url(),
            "brokerServiceUrlTls": format!("pulsar+ssl://{}", eu.tls_address().unwrap()),
            "brokerClientTlsEnabled": flag,
            "authenticationParameters": token("root"),
        });
        assert_eq!(http(&us, "PUT", "clusters/eu", &data.to_string()).0, 200);
        data["brokerClientTlsEnabled"] = flag.unwrap_or(true).into();
        assert_eq!(http(&us, "GET", "clusters/eu", "").1.parse::<Value>().unwrap(), data);

        set_clusters(&us, r#"["us","eu"]"#);
        publish(&us, "orders", "a");
        if uses_tls {
            wait_for_error(&us, "orders", "certificate");
        } else {
            wait_until_replicated(&us, "orders");
        }
        assert_eq!(stored_entries(&eu, "orders"), 1);
    }
}

#[test]
fn a_server_that_needs_tls_does_not_replicate_to_a_plain_url() {
    let us = builder("us").set("brokerClientTlsEnabled", "true").unwrap().in_memory().unwrap();
    let eu = start("eu");
    assert_eq!(http(&us, "PUT", "clusters/eu", &super::cluster_data(eu.address())).0, 200);

    let (status, body) = http(&us, "POST", super::REPLICATION, r#"["us","eu"]"#);
    assert!(status == 403 && body.contains("brokerServiceUrlTls"), "{status} {body}");
}

#[test]
fn an_expired_token_is_replaced_from_its_file() {
    let folder = TempDir::new("replication-token");
    let (eu, file) = (secured(folder.path()), folder.path().join("token"));
    let expiry = (SystemTime::now() + Duration::from_secs(2)).duration_since(UNIX_EPOCH).unwrap();
    std::fs::write(&file, sign(&json!({ "sub": "root", "exp": expiry.as_secs() }))).unwrap();
    let us = builder("us")
        .set("brokerClientAuthenticationParameters", &format!("file://{}", file.display()))
        .and_then(|us| {
            us.set("brokerClientTrustCertsFilePath", folder.path().join("cert.pem").to_str().unwrap())
        });
    let us = us.unwrap().in_memory().unwrap();
    let data = json!({ "brokerServiceUrlTls": format!("pulsar+ssl://{}", eu.tls_address().unwrap()) });
    assert_eq!(http(&us, "PUT", "clusters/eu", &data.to_string()).0, 200);
    set_clusters(&us, r#"["us","eu"]"#);
    publish(&us, "orders", "a");
    wait_for_error(&us, "orders", "expired");
    publish(&us, "orders", "b");
    assert!(remotes(&us, "orders")[0].backlog > 0);
    std::fs::write(&file, token("root")).unwrap();
    wait_until_replicated(&us, "orders");
    assert_eq!(stored_entries(&eu, "orders"), 2);
}

#[test]
fn only_a_superuser_sees_a_clusters_token() {
    let folder = TempDir::new("replication-secret");
    let eu = secured(folder.path());
    grant(&eu, "admin");
    assert_eq!(http_as(&eu, "root", "PUT", "clusters/us", r#"{"authenticationParameters":"hidden"}"#).0, 200);
    assert!(http_as(&eu, "root", "GET", "clusters/us", "").1.contains("hidden"));
    assert_eq!(http_as(&eu, "us", "GET", "clusters/us", "").0, 403);
    assert_eq!(http_as(&eu, "us", "GET", "clusters", ""), (200, r#"["eu","us"]"#.to_owned()));
}

#[test]
fn a_destination_that_enforces_schemas_refuses_copies_without_one() {
    let (us, eu) = super::pair();
    let path = "namespaces/public/default/schemaValidationEnforced";
    assert_eq!(http(&eu, "POST", "schemas/public/default/orders/schema", r#"{"type":"INT32"}"#).0, 200);
    change(&eu, "POST", path, "true");
    publish(&us, "orders", "a");
    wait_for_error(&us, "orders", "schemaValidationEnforced");
    assert_eq!(stored_entries(&eu, "orders"), 0);
    change(&eu, "POST", path, "false");
    wait_until_replicated(&us, "orders");
    assert_eq!(stored_entries(&eu, "orders"), 1);
}
