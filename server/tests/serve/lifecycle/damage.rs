//! Starting a server whose stored records are damaged.

mod properties;

use std::path::Path;

use folio::{Error, Server};
use folio_broker::ledger::ask;
use folio_broker::ledger::storage::{Change, Expected};
use folio_broker::{Broker, wait};
use folio_test_support::TempDir;

use crate::client::{Client, ID, assert_not_allowed, change, http, producer};

fn open(directory: &Path) -> Result<Server, Error> {
    Server::builder()
        .set("defaultRetentionTimeInMinutes", "0")?
        .set("defaultRetentionSizeInMB", "0")?
        .set("retentionCheckIntervalInSeconds", "0")?
        .open(directory)
}

/// Returns a store with each kind of record, and a message that only its namespace's retention keeps.
fn store() -> TempDir {
    let directory = TempDir::new("serve-damage");
    let server = open(directory.path()).unwrap();
    for (method, path, body) in [
        ("PUT", "clusters/west", r#"{"brokerServiceUrl": "pulsar://127.0.0.1:1"}"#),
        ("PUT", "tenants/shop", r#"{"adminRoles": ["boss"], "allowedClusters": ["standalone"]}"#),
        ("PUT", "namespaces/shop/eu", ""),
        (
            "POST",
            "namespaces/shop/eu/retention",
            r#"{"retentionTimeInMinutes": -1, "retentionSizeInMB": -1}"#,
        ),
        ("PUT", "persistent/shop/eu/wide/partitions", "2"),
        ("POST", "brokers/configuration/managedLedgerAddEntryHandoverMaxBatchItems/7", ""),
        ("PUT", "persistent/shop/eu/orders", ""),
        ("POST", "persistent/shop/eu/orders/messageTTL?messageTTL=1000000", ""),
    ] {
        let (status, reason) = http(&server, method, path, body);
        assert!(status < 300, "{path}: {reason}");
    }
    Client::producer(&server, "shop/eu/orders").publish(0, b"retained");
    server.shutdown().unwrap();
    directory
}

/// Flips a bit in each copy of `text` in the metadata file. Returns a function that flips them back.
fn flip(directory: &Path, text: &str) -> impl FnOnce() + use<> {
    let path = directory.join("metadata.redb");
    let replace = move |from: &[u8], to: &[u8]| {
        let mut bytes = std::fs::read(&path).unwrap();
        let starts: Vec<_> = (0..bytes.len())
            .filter(|start| bytes[*start] == from[0] && bytes[*start..].starts_with(from))
            .collect();
        assert!(!starts.is_empty(), "{}", from.escape_ascii());
        for start in starts {
            bytes[start..][..to.len()].copy_from_slice(to);
        }
        std::fs::write(&path, bytes).unwrap();
    };
    let (sound, mut flipped) = (text.as_bytes().to_vec(), text.as_bytes().to_vec());
    *flipped.last_mut().unwrap() ^= 1;
    replace(&sound, &flipped);
    move || replace(&flipped, &sound)
}

#[track_caller]
fn assert_retained(server: &Server) {
    let (status, body) = http(server, "GET", "persistent/shop/eu/orders/examinemessage", "");
    assert_eq!((status, &*body), (200, "retained"));
}

#[track_caller]
fn assert_refused(directory: &Path, record: &str) {
    let error = open(directory).unwrap_err().to_string();
    assert!([record, "folio inspect", "folio repair"].iter().all(|text| error.contains(text)), "{error}");
}

#[test]
fn a_damaged_record_stops_the_start_and_nothing_is_deleted() {
    let directory = store();
    for (text, record) in [
        ("retentionTimeInMinutes", "folio://namespace/shop/eu"),
        ("adminRoles", "folio://tenant/shop"),
        ("partitions", "folio://topic/persistent://shop/eu/wide"),
        ("brokerServiceUrl", "folio://cluster/west"),
        ("HandoverMaxBatchItems", "folio://server/configuration"),
        ("sequence", "catalog/head"),
    ] {
        let restore = flip(directory.path(), text);
        assert_refused(directory.path(), record);
        restore();
    }
    assert_retained(&open(directory.path()).unwrap());
}

#[test]
fn a_damaged_key_stops_the_start() {
    let directory = store();
    for key in ["catalog/record/namespace", "ledgers/folio://namespace"] {
        let restore = flip(directory.path(), key);
        let error = open(directory.path()).unwrap_err();
        assert!(matches!(&error, Error::Broker(_)) && error.to_string().contains("damaged"), "{error}");
        restore();
    }
    assert_retained(&open(directory.path()).unwrap());
}

#[test]
fn a_damaged_topic_fails_alone_and_is_not_created_again() {
    let directory = store();
    let restore = flip(directory.path(), "folio.policies");
    let server = open(directory.path()).unwrap();
    let response = Client::connect(server.address()).request(&producer("shop/eu/orders", ID));
    assert_not_allowed(&response, "orders");
    for (method, path) in [
        ("PUT", "persistent/shop/eu/orders"),
        ("PUT", "persistent/shop/eu/orders/partitions"),
        ("DELETE", "namespaces/shop/eu"),
    ] {
        let body = if path.ends_with("partitions") { "2" } else { "" };
        assert!(http(&server, method, path, body).0 >= 409, "{method} {path}");
    }
    Client::producer(&server, "shop/eu/other").publish(0, b"message");
    server.shutdown().unwrap();
    restore();
    assert_retained(&open(directory.path()).unwrap());
}

#[test]
#[ignore = "slow"]
fn a_field_of_the_wrong_type_stops_the_start_until_a_repair() {
    for (record, field, value) in [
        ("folio://cluster/west", "data", "7"),
        ("folio://tenant/shop", "allowedClusters", "{"),
        ("folio://namespace/shop/eu", "permissions", r#"{"role":"produce"}"#),
        ("folio://namespace/shop/eu", "replicationClusters", "west"),
        ("folio://namespace/shop/eu", "schemaCompatibilityStrategy", r#""FULM""#),
        ("folio://namespace/shop/eu", "deduplication", "trud"),
        ("folio://topic/persistent://shop/eu/wide", "partitions", "-2"),
        ("folio://server/deleted", "public", "trud"),
    ] {
        let directory = TempDir::new("serve-field");
        let broker = Broker::open(directory.path()).unwrap();
        let ledger = wait(broker.ledger_factory().ledger(record)).unwrap();
        wait(ledger.set_property(field, value)).unwrap();
        wait(broker.close()).unwrap();
        assert_refused(directory.path(), &format!("{record} is damaged: its field {field:?}"));

        let repaired = TempDir::new("serve-field-repaired");
        let report = folio::repair(directory.path(), repaired.path(), drop).unwrap();
        assert!(!report.other_losses.is_empty(), "{record}");
        open(repaired.path()).unwrap();
    }
}

#[test]
fn records_without_ledgers_apply_only_after_a_repair() {
    let directory = TempDir::new("serve-repaired");
    let broker = Broker::open(directory.path()).unwrap();
    wait(broker.create_topic("shop/eu/replaced")).unwrap();
    let changes =
        [("live", 0), ("half-deleted", 1), ("replaced", 0), ("changed", 0)].map(|(topic, is_deleted)| {
            // Format 2 of a record, with one property and no ledgers.
            let value = [&[2, 1, 1, 1, is_deleted, 0, 1][..], b"\x0apartitions\x013", &[0; 8]].concat();
            let key = format!("ledgers/folio://topic/persistent://shop/eu/{topic}");
            Change { key, expected: Expected::Absent, value: Some(value.into()) }
        });
    wait(ask(|done| broker.ledger_factory().parts().metadata.commit(changes.into(), done))).unwrap();
    wait(broker.close()).unwrap();

    let server = open(directory.path()).unwrap();
    assert_eq!(http(&server, "GET", "persistent/shop/eu/partitioned", "").1, "[]");
    change(&server, "PUT", "persistent/shop/eu/changed/partitions", "2");
    server.shutdown().unwrap();

    let repaired = TempDir::new("serve-repaired-again");
    let report = folio::repair(directory.path(), repaired.path(), drop).unwrap().to_string();
    assert!(report.contains("shop/eu/replaced") && !report.contains("shop/eu/live"), "{report}");
    let server = open(repaired.path()).unwrap();
    assert_eq!(
        http(&server, "GET", "persistent/shop/eu/partitioned", "").1,
        r#"["persistent://shop/eu/changed","persistent://shop/eu/live"]"#
    );
    let (_, metadata) = http(&server, "GET", "persistent/shop/eu/changed/partitions", "");
    assert!(metadata.contains(r#""partitions":2"#), "{metadata}");
    change(&server, "POST", "persistent/shop/eu/live/partitions", "4");
    Client::producer(&server, "shop/eu/live-partition-3").publish(0, b"message");
    Client::producer(&server, "shop/eu/replaced").publish(0, b"message");
}
