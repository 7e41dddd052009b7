//! Every setting here is refused before a request is sent.

use super::*;
use crate::options::read_password;

const ETCD: &str = "http://127.0.0.1:1";

fn builder(storage: &str, etcd: &[&str]) -> ClusterBuilder {
    Cluster::builder(storage, etcd.iter().copied())
        .s3_endpoint("http://127.0.0.1:1")
        .s3_region("test")
        .s3_credentials("id", "hunter2")
}

#[tokio::test]
async fn invalid_settings_are_refused_even_in_an_async_task() {
    let valid = || builder("s3://b", &[ETCD]);
    let tls = || builder("s3://b", &["https://127.0.0.1:1"]);
    let not_pem = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    for (builder, expected) in [
        (valid().flush_interval(Duration::ZERO), "flush interval"),
        (valid().flush_interval(Duration::MAX), "flush interval"),
        (valid().collect_interval(Duration::ZERO), "collect interval"),
        (valid().object_bytes(0), "object size"),
        (valid().max_entry_bytes(usize::MAX), "entry size"),
        (valid().buffer_bytes(1 << 20), "must hold one object"),
        (valid().etcd_prefix(""), "etcd prefix"),
        (valid().etcd_credentials("", "hunter2"), "must not be empty"),
        (valid().s3_credentials("", ""), "needs both"),
        (valid().s3_trusted_certificates("ca.pem"), "must start with https://"),
        (valid().etcd_trusted_certificates("ca.pem"), "must start with https://"),
        (valid().etcd_client_certificate("a.pem", "b.pem"), "must start with https://"),
        (tls().etcd_trusted_certificates("/no/such/file"), "cannot read /no/such/file"),
        (tls().etcd_trusted_certificates(not_pem), "does not contain a certificate in PEM format"),
        (tls().etcd_client_certificate(not_pem, not_pem), "has no certificate in PEM format"),
        (builder("b", &[ETCD]), "must start with s3://"),
        (builder("s3://b", &[]), "at least one etcd endpoint"),
        (builder("s3://b", &[ETCD, "127.0.0.1:2"]), "\"127.0.0.1:2\" must start with http://"),
        (builder("s3://b", &["http://127.0.0.1:1/v3"]), "must not have a path"),
        (builder("s3://b", &["http://127.0.0.1:port"]), "invalid port"),
    ] {
        let error = builder.connect().unwrap_err();
        assert!(matches!(&error, Error::Config(text) if text.contains(expected)), "{error:?}");
    }
}

#[test]
fn password_file_gives_its_password_or_names_the_encoding() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();

    let marked = "\u{feff}sécret\r\n";
    for bytes in
        ["sécret".into(), marked.into(), utf16(marked, u16::to_le_bytes), utf16(marked, u16::to_be_bytes)]
    {
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(read_password(file.path()), Ok(Some("sécret".to_owned())));
    }

    for bytes in [
        utf16("secret", u16::to_le_bytes),
        utf16("secret", u16::to_be_bytes),
        utf16("пароль", u16::to_le_bytes),
        b"s\xe9cret".into(),
    ] {
        std::fs::write(&file, bytes).unwrap();
        let builder = builder("s3://b", &[ETCD]).etcd_credentials("user", "old");
        let error = builder.etcd_password_file(file.path()).connect().unwrap_err();
        assert!(
            matches!(&error, Error::Config(text) if text.contains("must be encoded as UTF-8")),
            "{error:?}"
        );
    }
}

#[test]
fn secrets_are_masked_in_debug_output_and_errors() {
    for builder in [
        builder("s3://id:hunter2/x@b", &[ETCD]).etcd_credentials("user", "hunter2"),
        builder("s3://b/x?secret=hunter2", &[ETCD]),
        builder("s3://b", &["http://user:hunter2@127.0.0.1:1"]),
        builder("s3://b", &["user:hunter2@127.0.0.1:1"]),
        builder("s3://b", &[ETCD]).s3_endpoint("http://id:hunter2@127.0.0.1:1"),
    ] {
        let text = format!("{builder:?} {}", builder.clone().connect().unwrap_err());
        assert!(text.contains("***") && !text.contains("hunter2"), "{text}");
    }
}
