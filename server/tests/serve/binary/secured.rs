//! `folio token`, and the commands that connect with a token and TLS.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa;
use aws_lc_rs::signature::KeyPair as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use folio::Server;
use folio_test_support::TempDir;
use rcgen::{KeyPair, PublicKeyData};
use serde_json::{Value, json};

use super::{Process, folio, refusal};
use crate::client::http_with;

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn issue_certificate(folder: &Path, name: &str) {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(folder.join(format!("{name}.key")), issued.signing_key.serialize_pem()).unwrap();
    fs::write(folder.join(format!("{name}.pem")), issued.cert.pem()).unwrap();
}

#[test]
fn a_secret_key_is_private_random_and_never_overwritten() {
    let folder = TempDir::new("token-key");
    let read = |name| fs::read(folder.path().join(name)).unwrap();
    assert_eq!(output(&mut folio(folder.path(), "token create-secret-key a")), "");
    output(&mut folio(folder.path(), "token create-secret-key b"));
    let key = read("a");
    assert!(key.len() == 32 && key != read("b"));
    assert_eq!(fs::metadata(folder.path().join("a")).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(refusal(&mut folio(folder.path(), "token create-secret-key a")).contains("a already exists"));
    assert_eq!(read("a"), key);
}

#[test]
fn a_token_has_the_requested_claims() {
    let folder = TempDir::new("token-claims");
    fs::write(folder.path().join("key"), [7; 32]).unwrap();
    let claims = |arguments: &str| -> Value {
        let token =
            output(&mut folio(folder.path(), &format!("token create --secret-key file:key {arguments}")));
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap()).unwrap()).unwrap()
    };
    assert_eq!(claims("--subject a\"é --audience eu"), json!({ "sub": "a\"é", "aud": "eu" }));
    let in_30_days = || UNIX_EPOCH.elapsed().unwrap().as_secs() + 30 * 86_400;
    let (earliest, expiry) = (in_30_days(), claims("--subject a --expires-in 30d")["exp"].as_u64().unwrap());
    assert!((earliest..=in_30_days()).contains(&expiry));
}

#[test]
fn unusable_keys_and_lifetimes_are_refused() {
    let folder = TempDir::new("token-errors");
    fs::write(folder.path().join("short"), "hunter2").unwrap();
    issue_certificate(folder.path(), "tls");
    for (arguments, expected) in [
        ("--secret-key short", "--secret-key has 7 bytes"),
        ("--secret-key data:;base64,hunter2", "--secret-key must name a readable file"),
        ("--secret-key tls.key", "use --private-key"),
        ("--private-key tls.pem", "must name an unencrypted RSA"),
        ("--private-key tls.key --expires-in 30", "with a unit"),
        ("--private-key tls.key --expires-in 0s", "from 1 second"),
        ("--private-key tls.key --secret-key short", "cannot be used with"),
    ] {
        let error = refusal(&mut folio(folder.path(), &format!("token create --subject a {arguments}")));
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn the_server_accepts_tokens_signed_with_private_keys() {
    let folder = TempDir::new("token-pairs");
    let rsa = rsa::KeyPair::generate(rsa::KeySize::Rsa2048).unwrap();
    let [p256, p384] = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384]
        .map(|algorithm| KeyPair::generate_for(algorithm).unwrap());
    for (algorithm, private, public) in [
        (
            "RS256",
            rsa.as_der().unwrap().as_ref().to_vec(),
            rsa.public_key().as_der().unwrap().as_ref().to_vec(),
        ),
        ("ES256", p256.serialize_der(), p256.subject_public_key_info()),
        ("ES384", p384.serialize_pem().into(), p384.subject_public_key_info()),
    ] {
        fs::write(folder.path().join("private"), private).unwrap();
        fs::write(folder.path().join("public"), public).unwrap();
        let builder = Server::builder().set("authenticationEnabled", "true").unwrap();
        let builder = builder.set("superUserRoles", "a").unwrap();
        let builder = builder.set("tokenPublicKey", folder.path().join("public").to_str().unwrap()).unwrap();
        let server = builder.set("tokenPublicAlg", algorithm).unwrap().in_memory().unwrap();
        let token = output(&mut folio(folder.path(), "token create --private-key private --subject a"));
        let header = format!("Authorization: Bearer {}\r\n", token.trim_end());
        assert_eq!(http_with(&server, "GET", "brokers/ready", &header, "").0, 200, "{algorithm}");
    }
}

#[test]
fn the_commands_use_a_secured_server() {
    let directory = TempDir::new("serve-secured");
    let folder = directory.path();
    issue_certificate(folder, "server");
    issue_certificate(folder, "other");
    output(&mut folio(folder, "token create-secret-key secret"));
    let token = output(&mut folio(folder, "token create --secret-key secret --subject a --expires-in 1h"));
    fs::write(folder.join("token"), format!("\u{feff}{token}\r\n")).unwrap();
    let settings = "brokerServicePort=\nbrokerServicePortTls=0\nwebServicePort=0\nwebServicePortTls=0\n\
                    tlsCertificateFilePath=server.pem\ntlsKeyFilePath=server.key\n\
                    authenticationEnabled=true\ntokenSecretKey=file:secret\nsuperUserRoles=a\n";
    fs::write(folder.join("folio.conf"), settings).unwrap();
    let mut server = Process::spawn(&mut folio(folder, "serve --config folio.conf"));
    let urls = server.urls();
    let schemes: Vec<_> = urls.iter().map(|url| url.split_once(':').unwrap().0).collect();
    assert_eq!(schemes, ["pulsar+ssl", "http", "https"]);
    let command = |arguments: &str| folio(folder, &format!("{arguments} --url {}", urls[0]));

    // Larger than the buffers of TLS and of the socket.
    let lines = format!("{}\n", "x".repeat(1 << 20)).repeat(8);
    fs::write(folder.join("lines"), &lines).unwrap();
    let input = fs::File::open(folder.join("lines")).unwrap();
    output(
        command("produce t --token-file token --trust-file server.pem").env("FOLIO_TOKEN", "x").stdin(input),
    );
    let mut consume = command("consume t --from earliest -n 8 --trust-file server.pem");
    assert!(output(consume.env("FOLIO_TOKEN", &token)) == lines);
    output(&mut command(
        "perf run --small --set consumers.count=1 --set producers.count=1 --token-file token --trust-file server.pem",
    ));

    for (arguments, expected) in [
        ("--trust-file server.pem", "--token-file or FOLIO_TOKEN"),
        ("--trust-file other.pem --token-file token", "check --url and --trust-file"),
        ("--trust-file server.key", "does not contain a certificate"),
        ("--token-file server.pem", "must contain one token"),
    ] {
        let error = refusal(&mut command(&format!("produce t -m x {arguments}")));
        assert!(error.contains(expected), "{error}");
    }
    let plain = format!("produce t -m x --url {}", urls[0].replace("+ssl", ""));
    assert!(refusal(&mut folio(folder, &plain)).contains("use a pulsar+ssl:// URL"));
    assert!(
        refusal(folio(folder, &plain).args(["--trust-file", "server.pem"])).contains("--trust-file needs")
    );
    assert!(!server.stop().contains(token.trim_end()));
}
