//! Compares the settings with those of Pulsar 5.0.1. `ci/pulsar-facts` checks the list of those.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use folio::{Server, ServerBuilder};

use super::get;
use crate::client::{Client, server};

struct Fact {
    name: &'static str,
    /// The line of `broker.conf` that sets the default.
    line: &'static str,
    is_dynamic: bool,
}

fn facts() -> impl Iterator<Item = Fact> {
    include_str!("pulsar-settings.txt").lines().map(|text| {
        let (kind, line) = text.split_once(' ').unwrap();
        Fact { name: line.split_once('=').unwrap().0, line, is_dynamic: kind == "dynamic" }
    })
}

/// Reads `text` as a configuration file, and moves the listeners to free loopback ports.
fn configured(text: &str) -> ServerBuilder {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();

    let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
    Server::builder().config_file(file.path()).unwrap().listen(loopback).http(loopback)
}

#[test]
fn a_setting_is_dynamic_exactly_if_it_is_in_pulsar() {
    let dynamic: BTreeSet<String> = serde_json::from_value(get(&server(), "/configuration")).unwrap();
    let builder = Server::builder();
    let common: Vec<_> = facts().filter(|fact| builder.get(fact.name).is_some()).collect();

    assert!(common.len() > 100);
    for fact in common {
        assert_eq!(dynamic.contains(fact.name), fact.is_dynamic, "{}", fact.name);
    }
}

#[test]
#[ignore = "slow"]
fn each_of_pulsars_defaults_starts_alone() {
    let defaults = configured("");
    for Fact { name, line, .. } in facts() {
        let builder = configured(line);
        // The other lines leave the default settings, with which every test starts.
        if builder.get(name) != defaults.get(name) {
            builder.in_memory().unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }
}

#[test]
fn pulsars_defaults_start_together() {
    let lines: Vec<_> = facts().map(|fact| fact.line).collect();
    let server = configured(&lines.join("\n")).in_memory().unwrap();

    let mut consumer = Client::consumer(&server, "t", "s");
    Client::producer(&server, "t").publish(0, b"message");
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"message");
}

#[test]
fn tls_enabled_starts_only_with_a_tls_port() {
    let error = configured("tlsEnabled=true").in_memory().unwrap_err().to_string();
    assert!(error.contains("`tlsEnabled` needs `brokerServicePortTls`"), "{error}");

    let folder = tempfile::tempdir().unwrap();
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let mut builder = configured("tlsEnabled=true\nbrokerServicePortTls=0\ntlsAllowInsecureConnection=false");
    for (name, pem) in [
        ("tlsCertificateFilePath", issued.cert.pem()),
        ("tlsKeyFilePath", issued.signing_key.serialize_pem()),
    ] {
        let path = folder.path().join(name);
        std::fs::write(&path, pem).unwrap();
        builder = builder.set(name, path.to_str().unwrap()).unwrap();
    }
    assert!(builder.in_memory().unwrap().tls_address().is_some());
}
