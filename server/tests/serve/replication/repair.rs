//! Repairs of the source and of the destination.

use std::fs;

use folio::Server;
use folio_broker::{RemoteState, wait};
use folio_test_support::{TempDir, wait_until};

use super::forwarder::Forwarder;
use super::{builder, publish, receive, remotes, replicate, start, text, wait_until_replicated};
use crate::client::Client;

fn open(cluster: &str, directory: &TempDir) -> Server {
    builder(cluster).open(directory.path()).unwrap()
}

#[track_caller]
fn repair(source: &TempDir, lost_entries: usize) -> TempDir {
    let into = TempDir::new("replication-repaired");
    let report = folio::repair_directory(source.path(), into.path(), true, &mut drop).unwrap();
    assert_eq!(report.lost_entries.len(), lost_entries);
    into
}

/// Waits until `orders` is connected and has no backlog, and then discards the receipts of that connection.
fn lose_receipts(source: &Server, forwarder: &Forwarder) {
    wait_until_replicated(source, "orders");
    wait_until("the stream is connected", || remotes(source, "orders")[0].state == RemoteState::Connected);

    let mut state = forwarder.state();
    state.muted_up_to = state.connections;
}

#[test]
fn repairs_of_sound_stores_store_nothing_twice() {
    let mut us_data = TempDir::new("replication-source");
    let mut eu_data = TempDir::new("replication-destination");
    let mut us = open("us", &us_data);
    let mut eu = open("eu", &eu_data);
    let forwarder = Forwarder::new(Some(eu.address()));
    replicate(&us, "us", &[("eu", forwarder.address)]);
    publish(&us, "orders", "0");

    let mut expected = "0".to_owned();
    for (letters, repairs_destination) in [("ab", false), ("cd", true), ("ef", false)] {
        lose_receipts(&us, &forwarder);
        publish(&us, "orders", letters);
        expected += letters;
        assert_eq!(receive(&eu, "orders", expected.len().try_into().unwrap()), expected);
        assert_eq!(remotes(&us, "orders")[0].backlog, 2);

        us.shutdown().unwrap();
        us_data = repair(&us_data, 0);
        if repairs_destination {
            eu.shutdown().unwrap();
            eu_data = repair(&eu_data, 0);
            eu = open("eu", &eu_data);
            forwarder.state().target = Some(eu.address());
        }

        us = open("us", &us_data);
        wait_until_replicated(&us, "orders");
        assert_eq!(text(&eu, "orders"), expected);
    }
}

/// Starts a source, replicates `sent`, and stops it while the letters of `unsent` are in its backlog.
fn stopped_source(eu: &Server, sent: &[&str], unsent: &str) -> TempDir {
    let data = TempDir::new("replication-source");
    let us = open("us", &data);
    replicate(&us, "us", &[("eu", eu.address())]);
    for payload in sent {
        Client::producer(&us, "orders").publish(0, payload.as_bytes());
    }

    stop_with_backlog(us, unsent);
    data
}

/// Pauses the remote of `source`, and stops it with the letters of `unsent` in its backlog.
fn stop_with_backlog(source: Server, unsent: &str) {
    let mut producer = Client::producer(&source, "orders");
    wait_until_replicated(&source, "orders");

    let topic = wait(source.broker().existing_topic("orders")).unwrap();
    wait(topic.pause_remote("eu")).unwrap();
    for (sequence_id, letter) in (0..).zip(unsent.bytes()) {
        producer.publish(sequence_id, &[letter]);
    }

    drop((producer, topic));
    source.shutdown().unwrap();
}

fn resume(source: &Server) {
    let topic = wait(source.broker().existing_topic("orders")).unwrap();
    wait(topic.resume_remote("eu")).unwrap();
    wait_until_replicated(source, "orders");
}

#[test]
fn a_repair_that_renumbers_entries_skips_none() {
    let eu = start("eu");
    let data = stopped_source(&eu, &["a", "(damaged)", "b"], "cd");

    for file in fs::read_dir(data.path()).unwrap().map(|file| file.unwrap().path()) {
        let mut bytes = fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(9).take(1 << 20).position(|window| window == b"(damaged)") {
            bytes[at] ^= 1;
            fs::write(file, bytes).unwrap();
        }
    }

    resume(&open("us", &repair(&data, 1)));
    assert_eq!(text(&eu, "orders"), "a(damaged)bcd");
}

/// The copy continues the stream in a ledger between those of the original, which would hide the original's backlog.
#[test]
fn a_source_skips_nothing_after_a_repaired_backup_has_continued_its_stream() {
    let eu = start("eu");
    let data = stopped_source(&eu, &["a"], "");
    let copy = repair(&data, 0);

    let original = open("us", &data);
    publish(&original, "orders", "b");
    resume(&original);
    stop_with_backlog(original, "c");

    let rehearsal = open("us", &copy);
    publish(&rehearsal, "orders", "x");
    resume(&rehearsal);
    rehearsal.shutdown().unwrap();

    resume(&open("us", &data));
    assert_eq!(text(&eu, "orders"), "abxc");
}

#[test]
fn a_destination_that_has_lost_its_metadata_stores_nothing_twice() {
    let us_data = TempDir::new("replication-source");
    let eu_data = TempDir::new("replication-destination");
    let us = open("us", &us_data);
    let eu = open("eu", &eu_data);
    let forwarder = Forwarder::new(Some(eu.address()));
    replicate(&us, "us", &[("eu", forwarder.address)]);
    publish(&us, "orders", "ab");
    wait_until_replicated(&us, "orders");

    eu.shutdown().unwrap();
    fs::remove_file(eu_data.path().join("metadata.redb")).unwrap();
    let eu_data = repair(&eu_data, 0);
    let eu = open("eu", &eu_data);
    forwarder.state().target = Some(eu.address());

    publish(&us, "orders", "c");
    assert_eq!(receive(&eu, "orders", 3), "abc");
}
