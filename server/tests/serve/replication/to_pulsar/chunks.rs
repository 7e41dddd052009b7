//! Chunked messages that Pulsar has received only in part.

use folio::{Server, ServerBuilder};
use folio_broker::{Position, Topic, wait};
use folio_cluster::test_util::MemoryEngines;
use folio_test_support::{TempDir, wait_until};

use super::mock::{Fault, Pulsar};
use super::{chunk, letters, source_with_backlog};
use crate::client::change;
use crate::replication::messages::{encode, publish_entries};
use crate::replication::{builder, replicate, set_clusters, wait_until_replicated};

#[test]
fn only_an_interrupted_chunked_message_is_repeated_as_a_whole() {
    for (at, expected) in [("none", "0a12z"), ("0", "00a12012z"), ("1", "0a112012z"), ("2", "0a122012z")] {
        let pulsar = Pulsar::start();
        pulsar.state().fault = Some((at, Fault::Disconnect));
        let backlog = [vec![chunk(0)], letters("a"), vec![chunk(1), chunk(2)], letters("z")].concat();
        let server = source_with_backlog(&pulsar, &backlog);
        wait_until_replicated(&server, "orders");
        assert_eq!(pulsar.text(), expected);
    }
}

/// Returns a source whose retention does not spare a topic that has just been opened.
fn trimming_builder() -> ServerBuilder {
    builder("new").set("retentionCheckIntervalInSeconds", "0").unwrap()
}

fn trimming_source_of(pulsar: &Pulsar) -> Server {
    let server = trimming_builder().in_memory().unwrap();
    replicate(&server, "new", &[("old", pulsar.address)]);
    server
}

fn orders(server: &Server) -> Topic {
    wait(server.broker().existing_topic("orders")).unwrap()
}

/// Replicates `entries`, and closes their ledger by unloading the topic. Returns the last position.
fn replicate_and_unload(server: &Server, entries: &[Vec<u8>]) -> Position {
    publish_entries(server, entries);
    wait_until_replicated(server, "orders");

    let last = orders(server).ledger().before(Position::LATEST);
    change(server, "PUT", "persistent/public/default/orders/unload", "");
    last
}

/// Replicates `a` and a first chunk, and trims all that the topic does not need. Returns the chunk's position.
fn trim_after_first_chunk(server: &Server) -> Position {
    let letter = replicate_and_unload(server, &letters("a"));
    let first = replicate_and_unload(server, &[chunk(0)]);

    let nothing = r#"{"retentionTimeInMinutes": 0, "retentionSizeInMB": 0}"#;
    change(server, "POST", "namespaces/public/default/retention", nothing);
    wait_until("the letter is trimmed", || !orders(server).ledger().contains(letter));
    assert!(orders(server).ledger().contains(first));
    first
}

/// Sends the other chunks with an interruption. Asserts that the one at `first` is repeated, and then trimmed.
fn finish_message(server: &Server, pulsar: &Pulsar, first: Position) {
    pulsar.state().fault = Some(("1", Fault::Disconnect));
    replicate_and_unload(server, &[chunk(1), chunk(2)]);
    assert_eq!(pulsar.text(), "a0112012");
    wait_until("the chunk is trimmed", || !orders(server).ledger().contains(first));
}

#[test]
fn the_first_chunk_is_retained_until_the_last_has_its_receipt() {
    let pulsar = Pulsar::start();
    let server = trimming_source_of(&pulsar);
    let first = trim_after_first_chunk(&server);

    finish_message(&server, &pulsar, first);
}

#[test]
fn the_first_chunk_is_retained_through_a_repair() {
    let pulsar = Pulsar::start();
    let directory = TempDir::new("retained-chunks");
    let [data, repaired] = ["data", "repaired"].map(|name| directory.path().join(name));
    let server = trimming_builder().open(&data).unwrap();
    replicate(&server, "new", &[("old", pulsar.address)]);
    let first = trim_after_first_chunk(&server);

    server.shutdown().unwrap();
    folio::repair_directory(&data, &repaired, true, &mut drop).unwrap();
    finish_message(&trimming_builder().open(&repaired).unwrap(), &pulsar, first);
}

#[test]
fn the_first_chunk_is_retained_through_a_takeover() {
    let join =
        |engines: &MemoryEngines| trimming_builder().with_cluster(engines.link().connect().unwrap()).unwrap();
    let pulsar = Pulsar::start();
    let engines = MemoryEngines::new();
    let server = join(&engines);
    replicate(&server, "new", &[("old", pulsar.address)]);
    let first = trim_after_first_chunk(&server);

    let crashed = MemoryEngines::load(&engines.save()).unwrap();
    server.shutdown().unwrap();
    finish_message(&join(&crashed), &pulsar, first);
}

#[test]
fn an_unfinished_message_stalls_nothing_and_is_released_with_its_cluster() {
    let pulsar = Pulsar::start();
    let server = trimming_source_of(&pulsar);
    let first = trim_after_first_chunk(&server);

    // Together, these entries exceed the replicator's window.
    replicate_and_unload(&server, &vec![encode(&vec![b'x'; 3 << 20], |_| ()); 3]);
    assert!(orders(&server).ledger().contains(first));

    set_clusters(&server, r#"["new"]"#);
    wait_until("the chunk is trimmed", || !orders(&server).ledger().contains(first));
}
