//! Tests the forms in which token keys can be given.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::signature::KeyPair as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio::Server;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::json;

use super::{KEY, builder, connect_with, secured, sign, token, try_connect};

fn accepts(server: &Server, token: &str) -> bool {
    try_connect(server, connect_with(token)).is_ok()
}

#[test]
fn a_secret_key_can_be_a_path_or_a_file_url() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, KEY).unwrap();
    let path = file.path().to_str().unwrap();
    for key in [path, &format!("file://{path}"), &format!("file:{path}")] {
        assert!(accepts(&secured(&[("tokenSecretKey", key)]).in_memory().unwrap(), &token("app")), "{key}");
    }
}

#[test]
fn a_secret_key_can_be_bare_base64() {
    // The second has a slash and no padding, like a path.
    for text in [&*STANDARD.encode(KEY), "q3Zk/8HvT0bLwYx1RmC7uJdEoP5sNfA2iGhK9tVyXcB4eUlW6rDnMz0aQjS/OpIg"] {
        let server = secured(&[("tokenSecretKey", text)]).in_memory().unwrap();
        let key = STANDARD.decode(text).unwrap();
        assert!(accepts(&server, &sign(&json!({ "sub": "app" }), &key)), "{text}");
    }
}

#[test]
fn a_public_key_can_be_der_or_pem_and_is_never_used_as_a_secret() {
    let ec = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let rsa = aws_lc_rs::rsa::KeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa2048).unwrap();
    let rsa_private = STANDARD.encode(rsa.as_der().unwrap().as_ref());
    let rsa_private = format!("-----BEGIN PRIVATE KEY-----\n{rsa_private}\n-----END PRIVATE KEY-----");
    let rsa_public = rsa.public_key().as_der().unwrap().as_ref().to_vec();
    for (algorithm, private, public) in [
        (
            Algorithm::ES256,
            EncodingKey::from_ec_pem(ec.serialize_pem().as_bytes()),
            ec.public_key_pem().into(),
        ),
        (Algorithm::RS256, EncodingKey::from_rsa_pem(rsa_private.as_bytes()), rsa_public),
    ] {
        let server = builder(&[
            ("authenticationEnabled", "true"),
            ("superUserRoles", "root"),
            ("tokenPublicKey", &format!("data:;base64,{}", STANDARD.encode(&public))),
            ("tokenPublicAlg", &format!("{algorithm:?}")),
        ]);
        let (server, claims) = (server.in_memory().unwrap(), json!({ "sub": "app" }));
        assert!(accepts(
            &server,
            &jsonwebtoken::encode(&Header::new(algorithm), &claims, &private.unwrap()).unwrap()
        ));
        assert!(!accepts(&server, &sign(&claims, &public)), "{algorithm:?}");
    }
}

#[test]
fn unusable_settings_stop_the_start_without_showing_a_secret() {
    let private =
        format!("data:;base64,{}", STANDARD.encode(rcgen::KeyPair::generate().unwrap().serialize_pem()));
    let on = ("authenticationEnabled", "true");
    let cases = vec![
        (builder(&[on]), "`tokenSecretKey` or `tokenPublicKey`"),
        (builder(&[("authorizationEnabled", "true")]), "needs `authenticationEnabled`"),
        (builder(&[on, ("tokenPublicKey", &private), ("tokenPublicAlg", "ES256")]), "not a public key"),
        (secured(&[("authorizationEnabled", "false")]), "needs `authorizationEnabled`"),
        (builder(&[("tlsKeyFilePath", "key.pem")]), "needs `brokerServicePortTls`"),
        (secured(&[("superUserRoles", "")]), "needs `superUserRoles`"),
        (secured(&[("superUserRoles", "")]), "or set `authorizationEnabled=false`"),
        (secured(&[("superUserRoles", ""), ("authorizationEnabled", "true")]), "needs `superUserRoles`"),
        (secured(&[("tokenSecretKey", "data:;base64,hunter22")]), "at least 32"),
        (secured(&[("tokenSecretKey", "hunter22!")]), "must be an existing file"),
        (secured(&[("tokenSecretKey", &"missing/".repeat(8))]), "must be an existing file"),
        (secured(&[("tokenSecretKey", "file:///missing")]), "cannot be read from /missing"),
        (secured(&[("tokenAudienceClaim", "aud")]), "needs `tokenAudience`"),
    ];
    for (builder, cause) in cases {
        let shown = format!("{builder:?}");
        let error = builder.in_memory().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
        for secret in ["hunter22", &private[60..100], &STANDARD.encode(KEY)] {
            assert!(!error.contains(secret) && !shown.contains(secret), "{error}\n{shown}");
        }
    }
}
