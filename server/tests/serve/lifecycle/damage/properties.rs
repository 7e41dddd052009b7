//! Properties of ledgers and cursors that have a valid checksum, but cannot be decoded.

use folio::Server;
use folio_broker::ledger::{
    CursorOptions, LedgerFactory, LedgerOptions, ManagedCursor, ManagedLedger, Properties,
};
use folio_broker::{Broker, RemoteState, wait};
use folio_test_support::{TempDir, wait_until};
use folio_wire::message;
use folio_wire::protocol::{Command, command};

use crate::client::{Client, ID, change, server};
use crate::compaction::{compacted, put, values};
use crate::replication::{publish, receive, remotes, replicate, start, text};

const TOPIC: &str = "persistent/public/default/orders";

fn open(directory: &TempDir, cluster: &str) -> Server {
    Server::builder().set("clusterName", cluster).unwrap().open(directory.path()).unwrap()
}

/// Sets a property of the topic's ledger, and makes the server read it again.
fn damage_ledger(server: &Server, name: &str, value: &str) {
    let topic = wait(server.broker().existing_topic("orders")).unwrap();
    wait(topic.ledger().set_property(name, value)).unwrap();
    change(server, "PUT", &format!("{TOPIC}/unload"), "");
}

/// Lets `edit` change a cursor of the topic in a store that no server has open.
fn edit_cursor(directory: &TempDir, name: &str, edit: impl FnOnce(&ManagedLedger, &ManagedCursor)) {
    let options = LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() };
    let factory = LedgerFactory::builder().options(options).open(directory.path()).unwrap();
    let ledger = wait(factory.ledger("orders")).unwrap();
    let existing = CursorOptions { create: false, ..CursorOptions::default() };
    let cursor = wait(ledger.open_cursor(name, existing, || ())).unwrap();

    edit(&ledger, &cursor);
    wait(cursor.close()).unwrap();
    wait(factory.close()).unwrap();
}

/// Stores a snapshot that covers the whole log, and whose value for `key` is damaged.
fn damage_snapshot(directory: &TempDir, cursor: &str, key: &str) {
    edit_cursor(directory, cursor, |ledger, cursor| {
        // Only a cursor that advances stores its properties.
        let entry = folio_wire::Entry::new(folio_wire::Metadata::new("other", 0, 1), b"-").encode().unwrap();
        wait(ledger.append_future(entry.into())).unwrap();
        let snapshot = Properties::from([(key.to_owned(), "?".to_owned())]);
        cursor.mark_delete_with(ledger.last_confirmed().next(), snapshot).unwrap();
    });
}

/// Connects the producer whose name the test client puts in its entries. Also returns its last sequence ID.
fn named_producer(server: &Server) -> (Client, i64) {
    let mut client = Client::connect(server.address());
    let producer_name = Some("producer".to_owned());
    let request = message!(command::Producer { topic: "orders".to_owned(), producer_id: ID, producer_name });
    match client.request(&Command::Producer(request)) {
        Command::ProducerSuccess(opened) => (client, opened.last_sequence_id()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_damaged_topic_epoch_fences_earlier_exclusive_producers_but_admits_new_ones() {
    let server = server();
    let exclusive = |topic_epoch| {
        let request =
            message!(command::Producer { topic: "orders".to_owned(), access_mode: Some(1), topic_epoch });
        Client::connect(server.address()).request(&Command::Producer(request))
    };
    let Command::ProducerSuccess(first) = exclusive(None) else { panic!("the producer was refused") };

    damage_ledger(&server, "folio.topic-epoch", "?");
    let response = exclusive(first.topic_epoch);
    assert!(
        matches!(&response, Command::Error(error) if error.error() == command::ErrorCode::ProducerFenced),
        "{response:?}"
    );
    assert!(matches!(exclusive(None), Command::ProducerSuccess(new) if new.topic_epoch > first.topic_epoch));
}

#[test]
fn a_damaged_deduplication_policy_leaves_deduplication_as_it_was() {
    for (is_enabled, last_sequence_id) in [(true, 7), (false, -1)] {
        let server = server();
        change(&server, "PUT", TOPIC, "");
        change(&server, "POST", &format!("{TOPIC}/deduplicationEnabled"), &is_enabled.to_string());
        change(&server, "POST", "namespaces/public/default/deduplication", &(!is_enabled).to_string());
        named_producer(&server).0.publish(7, b"a");

        damage_ledger(&server, "folio.policies", "deduplication=?");
        let (mut producer, last) = named_producer(&server);
        assert_eq!(last, last_sequence_id);
        producer.publish(8, b"b");
        assert_eq!(producer.publish(8, b"b").entry == -1, is_enabled);
    }
}

#[test]
fn a_damaged_sequence_id_is_restored_from_the_log() {
    let directory = TempDir::new("serve-sequence");
    let server = open(&directory, "us");
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    drop(Client::consumer(&server, "orders", "retains"));
    named_producer(&server).0.publish(7, b"a");
    server.shutdown().unwrap();

    damage_snapshot(&directory, "folio.deduplication", "producer");
    assert_eq!(named_producer(&open(&directory, "us")).1, 7);
}

#[test]
fn a_damaged_source_position_is_restored_from_the_log() {
    let directory = TempDir::new("serve-sources");
    let source = server();
    drop(Client::consumer(&source, "orders", "retains"));
    publish(&source, "orders", "ab");

    // A remote that is added again sends the whole log, and relies on the destination's position.
    let copy_all = || {
        let destination = open(&directory, "eu");
        drop(Client::consumer(&destination, "orders", "retains"));
        source.broker().register_cluster("eu", destination.broker().connector());
        let topic = wait(source.broker().existing_topic("orders")).unwrap();
        wait(topic.add_remote(folio_broker::RemoteOptions::geo("us", "eu"))).unwrap();
        wait_until("the backlog is sent", || topic.remotes()[0].backlog == 0);
        wait(topic.remove_remote("eu")).unwrap();

        let copied = text(&destination, "orders");
        destination.shutdown().unwrap();
        copied
    };
    assert_eq!(copy_all(), "ab");
    damage_snapshot(&directory, "folio.sources.positions", "000");
    assert_eq!(copy_all(), "ab-");
}

#[test]
fn a_damaged_mark_of_unchecked_ledgers_starts_a_new_stream() {
    let [us, eu] = ["us", "eu"].map(start);
    let stream = || {
        wait(us.broker().existing_topic("orders")).unwrap().ledger().properties()["folio.stream.eu"].clone()
    };
    replicate(&us, "us", &[("eu", eu.address())]);
    publish(&us, "orders", "a");
    wait_until("the backlog is sent", || remotes(&us, "orders")[0].backlog == 0);
    let before = stream();

    damage_ledger(&us, "folio.unchecked.eu", "?");
    publish(&us, "orders", "b");
    assert_eq!(receive(&eu, "orders", 2), "ab");
    assert_ne!(stream(), before);
}

#[test]
fn a_remote_with_a_damaged_setting_is_paused_until_the_server_stores_its_settings_again() {
    let directory = TempDir::new("serve-remote");
    let eu = start("eu");
    let us = open(&directory, "us");
    replicate(&us, "us", &[("eu", eu.address())]);
    publish(&us, "orders", "a");
    us.shutdown().unwrap();

    edit_cursor(&directory, "folio.remote.eu", |_, cursor| {
        let mut properties = Properties::clone(&cursor.properties());
        properties.insert("paused".to_owned(), "?".to_owned());
        cursor.set_properties(properties).unwrap();
    });
    let broker = Broker::open(directory.path()).unwrap();
    assert_eq!(wait(broker.existing_topic("orders")).unwrap().remotes()[0].state, RemoteState::Paused);
    wait(broker.close()).unwrap();

    let us = open(&directory, "us");
    publish(&us, "orders", "b");
    assert_eq!(receive(&eu, "orders", 2), "ab");
}

#[test]
fn cursors_with_a_damaged_kind_still_hide_aborted_messages_and_track_their_remote() {
    let directory = TempDir::new("serve-kind");
    let eu = start("eu");
    let us = open(&directory, "us");
    replicate(&us, "us", &[("eu", eu.address())]);
    drop(Client::consumer(&us, "orders", "retains"));

    let mut producer = Client::producer(&us, "orders");
    let transaction = producer.begin();
    producer.publish_in(transaction, "aborted");
    producer.end(transaction, false).unwrap();
    drop(producer);
    publish(&us, "orders", "a");
    us.shutdown().unwrap();

    let broker = Broker::open(directory.path()).unwrap();
    let cursors = wait(broker.existing_topic("orders")).unwrap().ledger().cursors();
    wait(broker.close()).unwrap();
    for cursor in cursors.iter().filter(|cursor| cursor.properties.contains_key("folio.kind")) {
        edit_cursor(&directory, &cursor.name, |_, cursor| {
            let mut properties = Properties::clone(&cursor.properties());
            properties.insert("folio.kind".to_owned(), "?".to_owned());
            cursor.set_properties(properties).unwrap();
        });
    }

    let us = open(&directory, "us");
    assert_eq!(receive(&us, "orders", 1), "a");
    publish(&us, "orders", "b");
    assert_eq!(receive(&eu, "orders", 2), "ab");

    let cursors = wait(us.broker().existing_topic("orders")).unwrap().ledger().cursors();
    assert_eq!(cursors.iter().filter(|cursor| cursor.name.starts_with("folio.remote.")).count(), 1);
}

#[test]
fn a_damaged_compaction_threshold_retains_messages_for_compaction() {
    let server = server();
    change(&server, "PUT", TOPIC, "");
    damage_ledger(&server, "folio.delivery", "compaction=?");
    put(&mut Client::producer(&server, "orders"), "a=1");

    let topic = wait(server.broker().existing_topic("orders")).unwrap();
    assert!(topic.compaction_status().is_enabled);
    wait(topic.compact().unwrap()).unwrap();

    let mut reader = Client::connect(server.address());
    reader.succeed(&compacted("orders", |_| ()));
    assert_eq!(values(&mut reader), ["1"]);
}
