//! The sources of the settings of `folio serve`.

use std::process::Command;

use folio_test_support::TempDir;
use serde_json::Value;

use super::{Process, folio, refusal};
use crate::http::Request;

/// Returns `folio serve` with a file like Pulsar's stock one.
fn serve(folder: &TempDir, arguments: &str) -> Command {
    std::fs::write(folder.path().join("pulsar.conf"), include_str!("../configuration/pulsar.conf")).unwrap();
    folio(folder.path(), format!("serve --config pulsar.conf {arguments}").trim_end())
}

fn runtime_configuration(url: &str) -> Value {
    let address = url.strip_prefix("http://").unwrap().parse().unwrap();
    Request::get("/admin/v2/brokers/configuration/runtime").send(address).json()
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let folder = TempDir::new("serve-sources");
    let mut command = serve(&folder, "--listen 0 --http 0 --set maxMessageSize=3000");
    command.env("FOLIO_SET_MAX_MESSAGE_SIZE", "2000").env("PULSAR_PREFIX_keepAliveIntervalSeconds", "22");
    command.env("PULSAR_PREFIX_managedLedgerDefaultAckQuorum", "false");
    command
        .env("FOLIO_MAX_COMPLETION_DEPTH", "5")
        .env("PULSAR_PREFIX_pulsar.managedLedger.maxReadCompletionDepth", "0");
    let mut process = Process::spawn(&mut command);
    let runtime = runtime_configuration(&process.urls()[1]);
    for (key, value) in [
        ("clusterName", "from-file"),
        ("keepAliveIntervalSeconds", "22"),
        ("maxMessageSize", "3000"),
        ("bindAddress", "127.0.0.1"),
        ("pulsar.managedLedger.maxReadCompletionDepth", "1"),
    ] {
        assert_eq!(runtime[key], value, "{key}");
    }
    let log = process.stop();
    let ignored =
        ": dbStorage_rocksDB_blockSize, journalSyncData, managedLedgerDefaultAckQuorum, numIOThreads\n";
    assert!(log.lines().count() == 1 && log.contains("WARN") && log.ends_with(ignored), "{log}");
}

#[test]
fn the_stock_bind_address_needs_authentication_or_a_flag() {
    let folder = TempDir::new("serve-exposed");
    for arguments in ["", "--listen 0", "--http 0"] {
        let error = refusal(&mut serve(&folder, arguments));
        let remedies = ["0.0.0.0:0 is not a loopback", "--listen", "--http", "--allow-unauthenticated"];
        assert!(remedies.iter().all(|text| error.contains(text)), "{error}");
    }
    assert!(!folder.path().join("folio-data").exists());
}

#[test]
fn errors_name_what_to_change() {
    let folder = TempDir::new("serve-errors");
    for (arguments, expected) in [
        (
            "--set retentionSizeInMB=1",
            "--set: Folio has no setting `retentionSizeInMB`; did you mean `defaultRetentionSizeInMB`?",
        ),
        ("--set tokenSecretKey:hunter2", "--set: expected KEY=VALUE"),
        ("--set tlsCiphers=hunter2", "--set: `tlsCiphers` must be empty"),
        ("--set brokerServicePortTls=0", "`tlsCertificateFilePath`"),
        (
            "--set maxMessageSize=1048576 --set maxMessagePublishBufferSizeInMB=1",
            "must exceed `maxMessageSize`",
        ),
        ("--config missing.conf", "cannot read missing.conf"),
    ] {
        let error = refusal(&mut folio(folder.path(), &format!("serve --listen 0 --http 0 {arguments}")));
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}
