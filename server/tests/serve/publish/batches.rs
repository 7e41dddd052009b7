//! The deduplication of batches that state only their first sequence ID.

use std::net::SocketAddr;
use std::process::Stdio;

use folio::Server;
use folio_broker::ledger::{CursorOptions, Properties};
use folio_broker::wait;
use folio_wire::protocol::{Command, command};
use folio_wire::{BatchMessage, Entry, Metadata, message};

use crate::client::{Client, ENCRYPTION_KEY, ID, change, http_at, send_entry, server, with_metadata_fields};
use crate::process::Process;

const POLICY: &str = "namespaces/public/default/deduplication";

fn batch(ids: &[u64], time_ms: u64) -> Vec<u8> {
    let mut payload = Vec::new();
    for id in ids {
        let mut message = BatchMessage::new(b"message");
        message.sequence_id = Some(*id);
        message.encode_into(&mut payload).unwrap();
    }

    let mut metadata = Metadata::new("writer", ids[0], time_ms);
    metadata.messages_in_batch = Some(ids.len().try_into().unwrap());
    Entry::new(metadata, &payload).encode().unwrap()
}

/// Sends `entries` together with a new producer of the same name, and returns whether each was stored.
fn publish<const N: usize>(address: SocketAddr, entries: &[Vec<u8>; N]) -> [bool; N] {
    publish_at_epoch(address, None, entries)
}

fn publish_at_epoch<const N: usize>(
    address: SocketAddr,
    epoch: Option<u64>,
    entries: &[Vec<u8>; N],
) -> [bool; N] {
    let mut client = Client::connect(address);
    let response = client.request(&Command::Producer(message!(command::Producer {
        topic: "topic".to_owned(),
        producer_id: ID,
        producer_name: Some("writer".to_owned()),
        epoch,
    })));
    assert!(matches!(response, Command::ProducerSuccess(_)), "{response:?}");

    let first_id = |entry: &[u8]| Entry::parse(entry).unwrap().metadata.sequence_id;
    client.write(&entries.each_ref().map(|entry| send_entry(first_id(entry), entry)).concat());
    let stored = entries.each_ref().map(|entry| client.receipt(first_id(entry)).entry >= 0);

    client.succeed(&Command::CloseProducer(message!(command::CloseProducer { producer_id: ID })));
    stored
}

fn deduplicating_server() -> Server {
    let server = server();
    change(&server, "POST", POLICY, "true");
    server
}

#[test]
fn a_batch_is_stored_if_any_of_its_messages_is_new() {
    let server = deduplicating_server();
    let cases: [(&[u64], bool); 9] = [
        (&[0, 1, 2], true),
        (&[3, 4, 5], true),
        (&[0, 1, 2], false),
        (&[2, 3, 4, 5], false),
        (&[3, 4, 5, 6], true),
        (&[3, 20], true),
        (&[3, 20], false),
        (&[3, 30], true),
        (&[1, 40], true),
    ];

    let stored = publish(server.address(), &cases.map(|(ids, _)| batch(ids, 1)));
    assert_eq!(stored, cases.map(|(_, is_new)| is_new));
    assert_eq!(publish(server.address(), &[batch(&[1, 40], 2), batch(&[3], 2)]), [false; 2]);
}

#[test]
fn an_encrypted_batch_is_a_duplicate_only_if_it_is_resent() {
    let server = deduplicating_server();
    let encrypted = |ids: &[u64], time_ms| with_metadata_fields(&batch(ids, time_ms), ENCRYPTION_KEY);

    let sent = [encrypted(&[0, 10], 1), encrypted(&[20, 30], 2)];
    assert_eq!(publish(server.address(), &sent), [true; 2]);
    assert_eq!(publish(server.address(), &sent), [false; 2]);
    assert_eq!(publish(server.address(), &[encrypted(&[10, 20, 30, 40], 3)]), [true]);
}

#[test]
fn a_restarted_client_loses_nothing_if_its_clock_is_behind() {
    for reconnects in [false, true] {
        let server = deduplicating_server();
        assert_eq!(publish(server.address(), &[batch(&[0, 2], 9), batch(&[1, 3], 9)]), [true; 2]);

        if reconnects {
            publish_at_epoch(server.address(), Some(0), &[]);
        }
        let refilled = [batch(&[0, 2, 4], 5), batch(&[1, 3, 5], 5)];
        assert_eq!(publish_at_epoch(server.address(), Some(reconnects.into()), &refilled), [true; 2]);
        assert_eq!(publish_at_epoch(server.address(), Some(2), &refilled), [false; 2]);
    }
}

#[test]
fn resent_batches_by_key_are_duplicates_after_a_crash_and_after_a_snapshot() {
    let data = tempfile::tempdir().unwrap();
    let start = || {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_folio"));
        command.args(["serve", "--listen", "0", "--http", "0", "--log", "error", "--data"]).arg(data.path());
        Process::serve(&mut command, Stdio::inherit()).unwrap()
    };
    let mut server = start();
    assert_eq!(http_at(server.http_address(), "POST", POLICY, "", "true").0, 204);

    let original = [batch(&[0, 2], 1), batch(&[1, 3], 1)];
    let extended = [batch(&[0, 2, 4, 6], 2), batch(&[1, 3, 5], 2)];
    for sent in [original, extended] {
        assert_eq!(publish(server.address(), &sent), [true; 2]);

        server.kill();
        server = start();
        assert_eq!(publish(server.address(), &sent), [false; 2]);

        let unload = "persistent/public/default/topic/unload";
        assert_eq!(http_at(server.http_address(), "PUT", unload, "", "").0, 204);
        assert_eq!(publish(server.address(), &sent), [false; 2]);
    }
}

#[test]
fn the_stored_form_of_the_last_batch_is_stable() {
    let server = server();
    let topic = wait(server.broker().create_topic("topic")).unwrap();
    let ledger = topic.ledger();
    let opening = ledger.open_cursor("folio.deduplication", CursorOptions::default(), || ());
    let cursor = wait(opening).unwrap();

    let snapshot = [("writer", "8"), ("writer#chunks", "7:2:2671173433:1234")];
    let snapshot = Properties::from(snapshot.map(|(key, value)| (key.to_owned(), value.to_owned())));
    cursor.mark_delete_with(cursor.first_unacked(), snapshot).unwrap();
    change(&server, "PUT", "persistent/public/default/topic/unload", "");
    change(&server, "POST", POLICY, "true");

    let sent = [batch(&[7, 9], 2_000), batch(&[7, 8], 2_000), batch(&[6, 10], 1_234), batch(&[6, 10], 1_235)];
    assert_eq!(publish(server.address(), &sent), [false, false, false, true]);
}
