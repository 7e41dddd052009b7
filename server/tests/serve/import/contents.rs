//! What survives an import. The tests of the stored archives cover settings, snapshots and open transactions.

use std::fs;
use std::process::Stdio;

use folio::Server;
use folio_broker::TransactionCoordinator;
use folio_cluster::test_util::MemoryEngines;
use folio_ledger::storage::backup::PREVIOUS;
use folio_ledger::storage::{METADATA_FILE, MetadataStore};
use folio_ledger::{ask, wait};
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::{Entry, Metadata, message};
use serde_json::json;

use super::{damage, edit_value, factory, files, imported, join, store, try_import, varints_size};
use crate::client::{Client, ID, change, http, producer, send_entry, subscribe};
use crate::process::Process;
use crate::replication::forwarder::Forwarder;
use crate::replication::{publish, receive, replicate, resume_replication, start, text};
use crate::schemas::{avro, consume, post, record, register, request, set_strategy, versions};

/// Creates the producer that the helpers' entries name, and returns its last sequence ID.
fn create_producer(client: &mut Client) -> i64 {
    let request = message!(command::Producer {
        topic: "orders".to_owned(),
        producer_id: ID,
        producer_name: Some("producer".to_owned()),
    });
    match client.request(&Command::Producer(request)) {
        Command::ProducerSuccess(success) => success.last_sequence_id(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_killed_server_keeps_its_ids_holes_and_sequence_ids_and_its_files_are_unchanged() {
    let data = tempfile::tempdir().unwrap();
    let mut serve = std::process::Command::new(env!("CARGO_BIN_EXE_folio"));
    serve.args(["serve", "--listen", "0", "--http", "0", "--data"]).arg(data.path());
    serve.args([
        "--set=brokerDeduplicationEnabled=true",
        "--set=managedLedgerMinLedgerRolloverTimeMinutes=0",
        "--set=managedLedgerMaxEntriesPerLedger=2",
    ]);
    let mut process = Process::serve(&mut serve, Stdio::inherit()).unwrap();

    // These fill a page of the ledger list, and leave an entry in the open ledger.
    let mut client = Client::connect(process.address());
    client.succeed(&subscribe("orders", "billing", ID));
    create_producer(&mut client);
    let ids: Vec<_> = (0..135).map(|number| client.publish(number, &number.to_be_bytes())).collect();
    let message_ids = ids.iter().skip(1).step_by(2).cloned().collect();
    client.request(&Command::Ack(message!(command::Ack {
        consumer_id: ID,
        message_ids,
        request_id: Some(1)
    })));
    process.kill();

    let before = files(data.path());
    let engines = MemoryEngines::new();
    let report = try_import(data.path(), &engines).unwrap();
    assert_eq!((report.topics, report.entries, report.was_resumed), (1, 135, false));
    assert!(files(data.path()) == before, "the source was changed");

    let server = join(Server::builder().set("brokerDeduplicationEnabled", "true").unwrap(), &engines);
    let mut client = Client::consumer(&server, "orders", "billing");
    assert_eq!(create_producer(&mut client), 134);
    let new = client.publish(135, b"new");
    assert!(new.ledger > ids[134].ledger + 1_000_000, "{new:?}");

    client.flow(100);
    for (number, id) in (0_u64..).zip(&ids).step_by(2) {
        let (message, _, payload) = client.message();
        assert_eq!((message.message_id.ledger, message.message_id.entry), (id.ledger, id.entry));
        assert_eq!(payload, number.to_be_bytes());
    }
    assert_eq!(client.message().2, b"new");
}

#[test]
fn delays_terminations_and_deletions_survive() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::builder().open(data.path()).unwrap();
    for topic in ["ended", "deleted"] {
        change(&server, "PUT", &format!("persistent/public/default/{topic}/subscription/billing"), "");
        let mut metadata = Metadata::new("producer", 0, 1);
        metadata.deliver_at_ms = Some(1 << 45);

        let mut client = Client::producer(&server, topic);
        client.write(&send_entry(0, &Entry::new(metadata, b"later").encode().unwrap()));
        client.receipt(0);
        client.publish(1, b"now");
    }
    let end = wait(server.broker().terminate_topic("ended")).unwrap();
    change(&server, "DELETE", "persistent/public/default/deleted?force=true", "");
    server.shutdown().unwrap();

    let server = join(Server::builder(), &imported(data.path()));
    assert_eq!(wait(server.broker().ledger_factory().names("")).unwrap(), ["ended"]);
    let mut client = Client::connect(server.address());
    let refusal = client.request(&producer("ended", ID));
    assert!(
        matches!(&refusal, Command::Error(error) if error.error() == ErrorCode::TopicTerminated),
        "{refusal:?}"
    );
    assert_eq!(wait(server.broker().terminate_topic("ended")).unwrap(), end);

    let Command::Subscribe(mut shared) = subscribe("ended", "billing", ID) else { unreachable!() };
    shared.set_subscription_type(command::SubscriptionType::Shared);
    client.succeed(&Command::Subscribe(shared));
    assert_eq!(client.texts(1), "now");
    assert_eq!(Client::consumer(&server, "ended", "exclusive").texts(2), "later now");
}

#[test]
fn unfinished_deletions_are_omitted() {
    let data = store(2, 1);
    let file = data.path().join(METADATA_FILE);
    let outdated = fs::read(&file).unwrap();
    let unlisted = {
        let factory = factory().open(data.path()).unwrap();
        let ledger = wait(factory.ledger("0")).unwrap();
        let position = wait(ledger.append_future("garbage".into())).unwrap();
        wait(factory.close()).unwrap();
        position.ledger
    };
    fs::write(&file, outdated).unwrap();

    // A record ends with its garbage, `unlisted_below` and the flag for rescued entries.
    edit_value(data.path(), "ledgers/0", |record| {
        let end = record.split_off(record.len() - 3);
        assert_eq!(end, [0, 0, 0]);

        record.push(1);
        let mut rest = unlisted;
        while rest >= 0x80 {
            record.push(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        record.extend([rest.to_le_bytes()[0], 0, 0]);
    });
    // The flag for a deletion follows the version, the epoch, the ID and the revision.
    edit_value(data.path(), "ledgers/1", |record| {
        let flag = varints_size(record, 4);
        record[flag] = 1;
    });

    let engines = MemoryEngines::new();
    let report = try_import(data.path(), &engines).unwrap();
    assert_eq!((report.topics, report.entries), (1, 1));
    super::interruptions::verify(&engines, 1, 1);
}

#[test]
fn the_backup_of_a_running_server_is_imported_with_its_restored_key() {
    let root = tempfile::tempdir().unwrap();
    let backup = root.path().join("backup");
    let server = Server::builder().open(root.path().join("store")).unwrap();
    let _retaining = Client::consumer(&server, "orders", "billing");
    Client::producer(&server, "orders").publish(0, b"saved");
    server.backup(&backup).unwrap();

    let engines = imported(&backup);
    let cluster = engines.link().connect().unwrap();
    assert!(wait(ask(|done| cluster.metadata().get("restored", done))).unwrap().is_some());
    wait(cluster.close()).unwrap();

    let broker = join(Server::builder(), &engines);
    assert_eq!(Client::consumer(&broker, "orders", "billing").texts(1), "saved");

    // A later backup was interrupted between its two renames.
    fs::rename(backup.join("data"), backup.join(PREVIOUS)).unwrap();
    assert_eq!(try_import(&backup, &MemoryEngines::new()).unwrap().entries, 1);
}

#[test]
fn schemas_keep_their_numbers_through_deletions_and_losses() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::builder().open(data.path()).unwrap();
    assert_eq!(["first?", "second?"].map(|fields| register(&server, "lost", fields)), [Ok(0), Ok(1)]);
    assert_eq!(register(&server, "t", "a"), Ok(0));
    assert_eq!(request(&server, "DELETE", "t/schema", "").0, 200);
    let large =
        json!({ "type": "AVRO", "schema": record("b"), "properties": { "doc": "x".repeat(150_000) } });
    assert_eq!(post(&server, "t", &large.to_string()), Ok(2));
    let before = request(&server, "GET", "t/schemas", "");
    server.shutdown().unwrap();

    let repaired = tempfile::tempdir().unwrap();
    damage(data.path(), b"second");
    folio::repair(data.path(), repaired.path(), drop).unwrap();

    let server = join(Server::builder(), &imported(repaired.path()));
    assert_eq!(request(&server, "GET", "t/schemas", ""), before);
    assert_eq!(crate::schemas::deletion::fetch(&server, 0), Ok(record("a")));
    assert_eq!(["b c", "b c?"].map(|fields| register(&server, "t", fields)), [Err(409), Ok(3)]);

    assert_eq!(versions(&server, "lost"), [0]);
    set_strategy(&server, "ALWAYS_COMPATIBLE");
    assert_eq!(register(&server, "lost", "third?"), Ok(2));
}

#[test]
fn schemas_keep_their_numbers_after_deleted_versions_were_dropped() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::builder().open(data.path()).unwrap();
    assert!((0..9).all(|name| crate::schemas::deletion::register_large(&server, name).is_ok()));
    assert_eq!(request(&server, "DELETE", "t/schema", "").0, 200);
    assert_eq!(register(&server, "t", "a"), Ok(10));
    server.shutdown().unwrap();

    let server = join(Server::builder(), &imported(data.path()));
    assert_eq!((versions(&server, "t"), register(&server, "t", "a b?")), (vec![10], Ok(11)));
}

#[test]
fn consumers_with_a_schema_still_read_messages_from_before_the_registry() {
    let data = crate::compatibility::unpack("bd7142b");
    let server = join(Server::builder(), &imported(data.path()));
    assert_eq!(consume(&server, "orders", avro("a")), Ok(()));
}

#[test]
fn replication_continues_in_both_directions_from_an_outdated_backup_without_duplicates() {
    let builder = || Server::builder().set("clusterName", "us").unwrap();
    let data = tempfile::tempdir().unwrap();
    let us = builder().open(data.path()).unwrap();
    let eu = start("eu");
    let _retaining = Client::consumer(&eu, "outbound", "all");
    drop(Client::consumer(&us, "inbound", "all"));

    let to_us = Forwarder::new(Some(us.address()));
    let to_eu = Forwarder::new(None);
    replicate(&us, "us", &[("eu", to_eu.address)]);
    replicate(&eu, "eu", &[("us", to_us.address)]);
    publish(&eu, "inbound", "xy");
    assert_eq!(receive(&us, "inbound", 2), "xy");
    publish(&us, "outbound", "ab");
    to_us.state().target = None;
    us.shutdown().unwrap();
    publish(&eu, "inbound", "z");

    let backup = tempfile::tempdir().unwrap();
    fs::create_dir(backup.path().join("data")).unwrap();
    for (path, contents) in files(data.path()) {
        fs::write(backup.path().join("data").join(path.file_name().unwrap()), contents).unwrap();
    }

    // The backup does not know that its backlog has been sent, so only the same stream ID prevents duplicates.
    to_eu.state().target = Some(eu.address());
    let us = builder().open(data.path()).unwrap();
    assert_eq!(receive(&eu, "outbound", 2), "ab");
    us.shutdown().unwrap();

    let us = join(builder(), &imported(backup.path()));
    wait_until("the topic is opened without a client", || {
        us.broker().open_topics().contains(&"outbound".to_owned())
    });
    publish(&us, "outbound", "c");
    resume_replication(&us);
    assert_eq!(receive(&eu, "outbound", 3), "abc");

    assert_eq!(http(&eu, "POST", "clusters/us", &json!({ "brokerServiceUrl": us.url() }).to_string()).0, 200);
    assert_eq!(receive(&us, "inbound", 3), "xyz");
    assert_eq!(text(&eu, "inbound"), "xyz");
}

#[test]
fn a_repair_from_the_copy_of_the_import_restores_a_later_commit() {
    let data = tempfile::tempdir().unwrap();
    let server = Server::builder().open(data.path()).unwrap();
    let mut client = Client::producer(&server, "orders");
    client.succeed(&subscribe("orders", "billing", ID));
    let aborted = client.begin();
    client.publish_in(aborted, "aborted");
    client.end(aborted, false).unwrap();
    let held = client.publish(0, b"held");
    client.publish(0, b"plain");
    drop(client);
    server.shutdown().unwrap();

    let engines = imported(data.path());
    let no_copies = folio_cluster::Cluster::builder("", [""]).backup_interval(std::time::Duration::ZERO);
    let server = Server::builder().with_cluster(engines.link().connect_like(no_copies).unwrap()).unwrap();
    let mut client = Client::producer(&server, "orders");
    client.succeed(&subscribe("orders", "billing", ID));
    let committed = client.begin();
    assert!(committed > aborted);
    client.hold(committed, &held).unwrap();
    client.publish_in(committed, "committed");
    client.end(committed, true).unwrap();
    drop(client);
    server.shutdown().unwrap();

    let engines = engines.with_empty_etcd();
    let mut report = engines.link().repair().unwrap();
    let cluster = engines.link().connect().unwrap();
    let factory = factory().with_stores(cluster.log(), cluster.metadata()).unwrap();
    wait(TransactionCoordinator::recover(&factory, &wait(factory.list()).unwrap(), &mut report)).unwrap();
    wait(factory.close()).unwrap();
    wait(cluster.close()).unwrap();
    assert!(!report.to_string().contains("transactions"), "{report}");

    let server = join(Server::builder(), &engines);
    assert_eq!(Client::consumer(&server, "orders", "billing").texts(2), "plain committed");
}
