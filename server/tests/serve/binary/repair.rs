//! What a server has after `folio repair`, and what it says about a damaged store.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use folio::Server;
use folio_broker::{Topic, wait};
use folio_test_support::{TempDir, wait_until};
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use super::{folio, refusal};
use crate::client::{Client, ID, change, http, send, subscribe};

const FOREVER: &str = r#"{"retentionTimeInMinutes":-1,"retentionSizeInMB":-1}"#;
const METADATA: &str = "data/metadata.redb";

/// Starts a server whose defaults delete and expire the messages of the tests at once.
fn open(folder: &TempDir, name: &str) -> Server {
    let builder = Server::builder().set("defaultRetentionTimeInMinutes", "0").unwrap();
    let builder = builder.set("retentionCheckIntervalInSeconds", "0").unwrap();
    builder.set("ttlDurationDefaultInSeconds", "1").unwrap().open(folder.path().join(name)).unwrap()
}

/// Runs `folio` in `folder`, checks its exit code, and returns its output.
#[track_caller]
fn run(folder: &TempDir, arguments: &str, code: i32) -> String {
    let output = folio(folder.path(), arguments).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Flips a bit in each occurrence of `text`.
fn damage(file: &Path, text: &str) {
    let mut bytes = fs::read(file).unwrap();
    let found: Vec<_> = (0..bytes.len()).filter(|&at| bytes[at..].starts_with(text.as_bytes())).collect();
    assert!(!found.is_empty(), "{text:?} is not stored");
    for at in found {
        bytes[at] ^= 1;
    }
    fs::write(file, bytes).unwrap();
}

#[track_caller]
fn apply(server: &Server, method: &str, path: &str, body: &str) {
    let (status, response) = http(server, method, path, body);
    assert!([200, 202, 204].contains(&status), "{path}: {status} {response}");
}

fn topic(server: &Server, name: &str) -> Topic {
    wait(server.broker().existing_topic(name)).unwrap()
}

/// Gives `name` the subscription `s` and three messages, which only the policies of `owner` keep.
fn fill(server: &Server, owner: &str, name: &str) {
    let close = Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID }));
    Client::consumer(server, name, "s").succeed(&close);
    apply(server, "POST", &format!("{owner}/retention"), FOREVER);
    apply(server, "POST", &format!("{owner}/messageTTL"), "0");
    let mut producer = Client::producer(server, name);
    for sequence_id in 0..3 {
        producer.publish(sequence_id, b"message");
    }
}

/// Receives the three messages of [`fill`] on `subscription`, and acknowledges them.
#[track_caller]
fn consume(server: &Server, name: &str, subscription: &str) {
    let mut consumer = Client::consumer(server, name, subscription);
    consumer.flow(3);
    assert_eq!([(); 3].map(|()| consumer.message().1), [0, 1, 2]);
    let path = if name.contains('/') { name.to_owned() } else { format!("public/default/{name}") };
    apply(server, "POST", &format!("persistent/{path}/subscription/{subscription}/skip_all"), "");
}

#[test]
fn repair_of_a_sound_store_changes_nothing() {
    let folder = TempDir::new("serve-repair-sound");
    let server = open(&folder, "data");
    let schema = r#"{"type":"STRING","schema":"","properties":{}}"#;
    let remote = format!(r#"{{"brokerServiceUrl":"pulsar://{}"}}"#, server.address());
    for (method, path, body) in [
        ("PUT", "clusters/eu", &*remote),
        ("PUT", "tenants/shop", r#"{"adminRoles":["boss"],"allowedClusters":["standalone","eu"]}"#),
        ("PUT", "namespaces/shop/eu", ""),
        ("PUT", "namespaces/shop/idle", ""),
        ("POST", "namespaces/shop/idle/replication", r#"["standalone","eu"]"#),
        ("POST", "namespaces/shop/eu/deduplication", "true"),
        ("PUT", "persistent/shop/eu/parts/partitions", "3"),
        ("POST", "persistent/shop/eu/parts/retention", FOREVER),
        ("PUT", "persistent/shop/eu/empty", ""),
        ("PUT", "persistent/shop/eu/bare", ""),
        ("POST", "persistent/shop/eu/empty/retention", FOREVER),
        ("PUT", "persistent/shop/eu/empty/properties", r#"{"owner":"sales"}"#),
        ("PUT", "persistent/shop/eu/empty/subscription/waiting", ""),
        ("PUT", "persistent/shop/eu/ended", ""),
        ("POST", "persistent/shop/eu/ended/terminate", ""),
        ("POST", "schemas/shop/eu/empty/schema", schema),
        ("POST", "brokers/configuration/managedLedgerAddEntryHandoverMaxBatchItems/256", ""),
    ] {
        apply(&server, method, path, body);
    }
    fill(&server, "namespaces/shop/eu", "shop/eu/orders");
    consume(&server, "shop/eu/orders", "s");
    let routes = "clusters clusters/eu tenants tenants/shop namespaces/shop namespaces/shop/eu \
        namespaces/shop/idle/replication persistent/shop/eu persistent/shop/eu/partitioned \
        persistent/shop/eu/parts/partitions persistent/shop/eu/parts/retention \
        persistent/shop/eu/empty/retention persistent/shop/eu/empty/properties \
        persistent/shop/eu/empty/subscriptions schemas/shop/eu/empty/schemas brokers/configuration/values";
    let state =
        |server: &Server| routes.split(' ').map(|path| http(server, "GET", path, "")).collect::<Vec<_>>();
    let before = state(&server);
    assert!(before.iter().all(|(status, _)| *status == 200), "{before:?}");
    server.shutdown().unwrap();

    for arguments in ["repair data --into once", "repair once --into twice"] {
        let report = run(&folder, arguments, 0);
        assert!(report.contains("nothing was lost") && !report.contains("rescued"), "{report}");
    }
    let server = open(&folder, "twice");
    assert_eq!(state(&server), before);
    consume(&server, "shop/eu/orders", "late");
    let mut producer = Client::producer(&server, "shop/eu/empty");
    producer.publish(0, b"first");
    let mut consumer = Client::consumer(&server, "shop/eu/empty", "waiting");
    consumer.flow(1);
    assert_eq!(consumer.message().2, b"first");
    assert_eq!(
        topic(&server, "shop/eu/ended").ledger().statistics().state,
        folio_ledger::LedgerState::Terminated
    );
}

#[test]
fn deduplication_survives_a_repair() {
    let folder = TempDir::new("serve-repair-deduplication");
    let publish = |server: &Server, sequence_id| {
        let mut request = crate::client::producer("orders", ID);
        if let Command::Producer(producer) = &mut request {
            producer.producer_name = Some("producer".to_owned());
        }
        let mut client = Client::connect(server.address());
        assert!(matches!(client.request(&request), Command::ProducerSuccess(_)));
        client.write(&send(sequence_id, b"message"));
        client.receipt(sequence_id).entry
    };
    let server = open(&folder, "data");
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    assert_eq!(publish(&server, 7), 0);
    server.shutdown().unwrap();
    run(&folder, "repair data --into new", 0);
    assert_eq!(publish(&open(&folder, "new"), 7), -1);
}

#[test]
#[ignore = "slow"]
fn messages_that_a_lost_policy_kept_stay_until_they_are_released() {
    let (namespace, own) = ("namespaces/shop/eu", "persistent/shop/eu/orders");
    for (owner, name, text, loss) in [
        (namespace, "orders", Some("retentionTimeInMinutes"), r#"of the namespace "shop/eu""#),
        (namespace, "orders", Some("catalog/record/namespace"), r#"of the namespace "shop/eu""#),
        (namespace, "orders", None, r#"of the namespace "shop/eu""#),
        (own, "orders-partition-1", Some("retentionTimeInMinutes"), "It now has the 2 partitions"),
        (own, "orders", Some("folio.policies"), r#"properties of "shop/eu/orders""#),
        (own, "orders", None, "metadata.redb is missing"),
    ] {
        println!("{owner} {text:?}");
        let (folder, name) = (TempDir::new("serve-repair-policy"), &format!("shop/eu/{name}"));
        let server = open(&folder, "data");
        let is_partitioned = name.contains("partition");
        if is_partitioned {
            change(&server, "PUT", &format!("{own}/partitions"), "2");
        }
        fill(&server, owner, name);
        Client::consumer(&server, "other", "s");
        server.shutdown().unwrap();
        match text {
            Some(text) => damage(&folder.path().join(METADATA), text),
            None => fs::remove_file(folder.path().join(METADATA)).unwrap(),
        }

        let report = run(&folder, "repair data --into once", 1);
        assert!(report.contains(loss) && report.contains("set the policies again"), "{report}");
        let is_key_lost = text.is_none_or(|text| text.starts_with("catalog/"));
        assert_eq!(report.contains(r#"rescued: "other""#), is_key_lost, "{report}");
        assert!(run(&folder, "repair once --into new", 0).contains("even consumed ones"));
        for subscription in ["s", "late"] {
            let server = open(&folder, "new");
            consume(&server, name, subscription);
            if is_partitioned {
                let refused = Client::connect(server.address()).request(&subscribe("shop/eu/orders", "s", 1));
                assert!(matches!(refused, Command::Error(_)), "{refused:?}");
            }
            server.shutdown().unwrap();
        }
        let server = open(&folder, "new");
        let statistics = topic(&server, name).ledger().statistics();
        assert_eq!((statistics.entries, statistics.rescued_entries), (3, 3));
        server.shutdown().unwrap();

        run(&folder, "release new --all", 0);
        let server = open(&folder, "new");
        let topic = topic(&server, name);
        assert!(!topic.ledger().properties().contains_key("folio.held"));
        wait_until("the messages are deleted", || topic.ledger().statistics().entries == 0);
    }
}

#[test]
fn lost_namespace_keeps_replicating_and_accepts_no_new_schemas() {
    let folder = TempDir::new("serve-repair-namespace");
    let destination = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let server = open(&folder, "data");
    crate::replication::replicate(&server, "standalone", &[("eu", destination.local_addr().unwrap())]);
    fill(&server, "namespaces/public/default", "orders");
    server.shutdown().unwrap();
    damage(&folder.path().join(METADATA), "retentionTimeInMinutes");
    run(&folder, "repair data --into new", 1);

    let server = open(&folder, "new");
    let _producer = Client::producer(&server, "orders");
    let topic = topic(&server, "orders");
    assert_eq!(topic.remotes().into_iter().map(|remote| remote.name).collect::<Vec<_>>(), ["eu"]);
    assert_eq!(http(&server, "GET", "namespaces/public/default/isAllowAutoUpdateSchema", "").1, "false");
    wait(topic.ledger().release_rescued()).unwrap();
    assert!(!topic.ledger().properties().contains_key("folio.held"));
}

#[test]
fn a_damaged_head_or_marker_loses_no_setting() {
    for (text, is_held) in
        [(r#""recent""#, false), ("catalog/head", true), ("ledgers/folio://namespace", true)]
    {
        let folder = TempDir::new("serve-repair-head");
        let server = open(&folder, "data");
        fill(&server, "namespaces/public/default", "orders");
        server.shutdown().unwrap();
        damage(&folder.path().join(METADATA), text);
        let error = Server::builder().open(folder.path().join("data")).unwrap_err().to_string();
        assert!(error.contains("damaged"), "{error}");

        let report = run(&folder, "repair data --into new", 1);
        assert!(!report.contains("of the namespace"), "{report}");
        assert_eq!(report.contains("even consumed ones"), is_held, "{report}");
        let server = open(&folder, "new");
        change(&server, "POST", "namespaces/public/default/deduplication", "true");
        assert_eq!(http(&server, "GET", "namespaces/public/default/messageTTL", "").1, "0");
        consume(&server, "orders", "s");
    }
}

#[test]
fn metadata_from_before_a_policy_change_holds_the_topics() {
    let folder = TempDir::new("serve-repair-outdated");
    let (metadata, backup) = (folder.path().join(METADATA), folder.path().join("backup"));
    let server = open(&folder, "data");
    fill(&server, "namespaces/public/default", "orders");
    server.shutdown().unwrap();
    fs::copy(&metadata, &backup).unwrap();
    let server = open(&folder, "data");
    apply(&server, "POST", "namespaces/public/default/deduplication", "true");
    server.shutdown().unwrap();
    fs::copy(&backup, &metadata).unwrap();
    let report = run(&folder, "repair data --into new", 1);
    assert!(report.contains("check all settings") && report.contains("even consumed ones"), "{report}");
}

#[test]
fn a_remote_that_is_added_after_the_metadata_was_lost_gets_the_stored_messages() {
    let folder = TempDir::new("serve-repair-remote");
    let server = open(&folder, "data");
    fill(&server, "namespaces/public/default", "orders");
    server.shutdown().unwrap();
    fs::remove_file(folder.path().join(METADATA)).unwrap();
    run(&folder, "repair data --into new", 1);

    let destination = Server::builder().set("clusterName", "eu").unwrap().in_memory().unwrap();
    let server = open(&folder, "new");
    crate::replication::replicate(&server, "standalone", &[("eu", destination.address())]);
    consume(&destination, "orders", "s");
}

#[test]
fn damaged_store_is_refused_with_the_commands_that_help() {
    let faults: [fn(&Path); 3] = [
        |data| fs::write(data.join("segment-00000000"), [7; 9_000]).unwrap(),
        |data| fs::write(data.join("metadata.redb"), [7; 5_000]).unwrap(),
        |data| fs::remove_file(data.join("metadata.redb")).unwrap(),
    ];
    for fault in faults {
        let folder = TempDir::new("serve-repair-refusal");
        let server = open(&folder, "data");
        Client::producer(&server, "orders").publish(0, b"message");
        server.shutdown().unwrap();
        fault(&folder.path().join("data"));
        let error = refusal(&mut folio(folder.path(), "serve --data data --listen 0 --http 0"));
        assert!(error.contains("`folio inspect`") && error.contains("`folio repair`"), "{error}");
    }
}
