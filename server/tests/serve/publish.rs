//! The responses to `SEND` frames, and their order.

mod batches;
mod full_disk;
mod numbering;

use folio_wire::protocol::Command;
use folio_wire::protocol::command::ErrorCode;
use folio_wire::{Entry, Metadata};

use crate::client::{Client, change, entry, send, send_entry, server};

#[test]
fn rejected_messages_get_their_errors_in_send_order() {
    let server = server();
    let mut client = Client::producer(&server, "topic");
    let mut corrupt = send(1, b"corrupt");
    *corrupt.last_mut().unwrap() ^= 1;
    let mut metadata = Metadata::new("producer", 3, 1);
    (metadata.txn_least_bits, metadata.txn_most_bits) = (Some(1), Some(1));
    let in_transaction = send_entry(3, &Entry::new(metadata, b"").encode().unwrap());
    client
        .write(&[send(0, b"a"), corrupt, send_entry(2, b"garbage"), in_transaction, send(4, b"b")].concat());

    assert_eq!(client.receipt(0).entry, 0);
    for expected in [(1, ErrorCode::Checksum), (2, ErrorCode::NotAllowed), (3, ErrorCode::NotAllowed)] {
        let Command::SendError(error) = client.response() else { panic!("expected {expected:?}") };
        assert_eq!((error.sequence_id, error.error()), expected);
    }
    assert_eq!(client.receipt(4).entry, 1);
}

#[test]
fn a_message_without_a_checksum_is_delivered_with_one() {
    let server = server();
    let mut client = Client::producer(&server, "topic");
    client.write(&send_entry(5, &entry(5, b"hello")[6..]));
    let id = client.receipt(5);

    let mut consumer = Client::consumer(&server, "topic", "subscription");
    consumer.flow(1);
    let (message, sequence_id, payload) = consumer.message();
    assert_eq!((message.message_id, sequence_id, &payload[..]), (id, 5, &b"hello"[..]));
}

#[test]
fn duplicates_are_answered_behind_the_messages_in_flight() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    let mut client = Client::producer(&server, "topic");
    client.publish(0, b"stored");
    // Each pair is a sequence ID and its entry ID, which is -1 for a duplicate.
    let expected = [(1, 1), (0, -1), (2, 2), (2, -1), (1, -1), (3, 3), (0, -1)];
    client.write(&expected.map(|(sequence_id, _)| send(sequence_id, b"message")).concat());
    for (sequence_id, entry) in expected {
        assert_eq!(client.receipt(sequence_id).entry, entry, "sequence ID {sequence_id}");
    }
}

#[test]
fn a_duplicate_chunk_gets_a_receipt_in_send_order() {
    let server = server();
    change(&server, "POST", "namespaces/public/default/deduplication", "true");
    let chunk = |(chunk_id, _)| {
        let mut metadata = Metadata::new("producer", 4, 1);
        (metadata.chunks, metadata.chunk_id) = (Some(3), Some(chunk_id));
        send_entry(4, &Entry::new(metadata, b"chunk").encode().unwrap())
    };
    let mut client = Client::producer(&server, "topic");
    // Each pair is a chunk ID and its entry ID, which is -1 for a duplicate.
    let expected = [(0, 0), (1, 1), (0, -1), (1, -1), (2, 2), (1, -1), (2, -1)];
    client.write(&expected.map(chunk).concat());
    assert_eq!(expected.map(|(chunk_id, _)| (chunk_id, client.receipt(4).entry)), expected);
}
