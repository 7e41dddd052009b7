//! Receiving from Pulsar's replicator. `ci/migration` runs the real one.

use folio::Server;
use folio_test_support::TempDir;
use folio_wire::protocol::{Command, command};
use folio_wire::{Entry, Metadata, Properties, message};

use super::{NAMESPACE, builder, pair, publish, start, text, wait_until_replicated};
use crate::client::{Client, ID, change, send, send_entry};

pub(super) fn replicator(server: &Server) -> Client {
    let mut client = Client::connect(server.address());
    let response = client.request(&Command::Producer(message!(command::Producer {
        topic: "persistent://public/default/orders".to_owned(),
        producer_id: ID,
        producer_name: Some("pulsar.repl.old-->us".to_owned()),
    })));
    assert!(matches!(response, Command::ProducerSuccess(_)), "{response:?}");
    client
}

fn receipt(client: &mut Client) -> (u64, u64) {
    match client.response() {
        Command::SendReceipt(receipt) => (receipt.sequence_id, receipt.highest_sequence_id()),
        other => panic!("expected a receipt, not {other:?}"),
    }
}

/// Sends the letters as the entries 7:0 for `a`, 7:1 for `b` and so on, and checks their receipts.
///
/// An uppercase letter is a marker.
pub(super) fn replicate_letters(client: &mut Client, letters: &str) {
    let (mut frames, mut expected) = (Vec::new(), Vec::new());
    for letter in letters.bytes() {
        let entry_id = u64::from(letter.to_ascii_lowercase() - b'a');
        let position = format!("7:{entry_id}");
        let properties = [("__MSG_PROP_REPL_SOURCE_POSITION", &*position)];
        let mut metadata = Metadata::new("application", 42, 1);
        (metadata.properties, metadata.replicated_from) = (Properties::from(&properties), Some("old"));
        metadata.marker_type = letter.is_ascii_uppercase().then_some(10);
        frames.extend(send_entry(42, &Entry::new(metadata, &[letter]).encode().unwrap()));
        expected.push(if letter.is_ascii_uppercase() { (42, 1 << 63) } else { (7, entry_id) });
    }
    client.write(&frames);
    assert_eq!(expected.iter().map(|_| receipt(client)).collect::<Vec<_>>(), expected);
}

#[test]
fn only_a_topic_with_deduplication_discards_resent_entries() {
    for (deduplicates, expected) in [("true", "bcef"), ("false", "bccecef")] {
        let directory = TempDir::new("replication-pulsar");
        let server = builder("us").open(directory.path()).unwrap();
        change(&server, "POST", &format!("{NAMESPACE}/deduplication"), deduplicates);
        replicate_letters(&mut replicator(&server), "AbcDce");
        server.shutdown().unwrap();
        let server = builder("us").open(directory.path()).unwrap();
        replicate_letters(&mut replicator(&server), "cDef");
        assert_eq!(text(&server, "orders"), expected);
    }
}

#[test]
fn a_replicator_without_source_positions_gets_ordinary_receipts() {
    let server = start("us");
    change(&server, "POST", &format!("{NAMESPACE}/deduplication"), "true");
    let mut client = replicator(&server);
    // The entries of different producers have unrelated sequence IDs.
    client.write(&[send(5, b"a"), send(5, b"b"), send(0, b"c")].concat());
    assert_eq!([(); 3].map(|()| receipt(&mut client)), [(5, 0), (5, 0), (0, 0)]);
    assert_eq!(text(&server, "orders"), "abc");
}

#[test]
fn its_messages_are_not_replicated_onwards() {
    let (us, eu) = pair();
    replicate_letters(&mut replicator(&us), "ab");
    publish(&us, "orders", "z");
    wait_until_replicated(&us, "orders");
    assert_eq!([text(&us, "orders"), text(&eu, "orders")], ["abz", "z"]);
}

#[test]
fn it_is_told_to_reconnect_after_an_unload() {
    let server = start("us");
    let mut client = replicator(&server);
    folio_broker::wait(server.broker().unload_topic("orders")).unwrap();
    assert!(matches!(client.response(), Command::CloseProducer(close) if close.producer_id == ID));
    client.write(&send(0, b"in flight"));
    client.assert_open();
}

#[test]
fn it_reconnects_after_its_receipts_when_deduplication_is_enabled() {
    let server = start("us");
    let mut client = replicator(&server);
    change(&server, "POST", &format!("{NAMESPACE}/deduplication"), "true");
    replicate_letters(&mut client, "a");
    assert!(matches!(client.response(), Command::CloseProducer(close) if close.producer_id == ID));
    replicate_letters(&mut replicator(&server), "bbc");
    assert_eq!(text(&server, "orders"), "abc");
}

#[test]
fn a_non_persistent_topic_accepts_a_copy_with_an_inherited_stamp() {
    let server = start("us");
    let mut producer = Client::producer(&server, "non-persistent://public/default/orders");
    let mut metadata = Metadata::new("application", 0, 1);
    metadata.replicated_from = Some("old");
    metadata.properties = Properties::from(&[("folio.source", "1:9:9")]);

    producer.write(&send_entry(0, &Entry::new(metadata, b"x").encode().unwrap()));
    assert_eq!(receipt(&mut producer).0, 0);
}
