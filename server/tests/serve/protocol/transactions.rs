//! The fields that name a transaction or its coordinator.

use folio_wire::protocol::command::{self, ErrorCode};
use folio_wire::protocol::{Command, TransactionRequest};
use folio_wire::{Entry, Metadata, message};

use super::{TOPIC, publish, receive, resubscribe, subscribe_with};
use crate::client::{Client, ID, entry, frame, send_entry, server};

fn coordinate(client: &mut Client, request: &TransactionRequest) -> Option<ErrorCode> {
    let mut bytes = Vec::new();
    request.encode_frame(&mut bytes);
    client.write(&bytes);

    match client.response() {
        Command::NewTxnResponse(response)
        | Command::AddPartitionToTxnResponse(response)
        | Command::AddSubscriptionToTxnResponse(response)
        | Command::EndTxnResponse(response) => response.error.map(|_| response.error()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_coordinator_checks_its_own_id_and_both_halves_of_a_transactions() {
    let server = server();
    let mut client = Client::connect(server.address());
    let begin = message!(command::BeginTransaction { timeout_ms: Some(1_000), coordinator_id: Some(1) });
    assert_eq!(coordinate(&mut client, &TransactionRequest::Begin(begin)), Some(ErrorCode::NotAllowed));

    let least_bits = Some(client.begin());
    for (most_bits, expected) in [(Some(1), Some(ErrorCode::TransactionNotFound)), (Some(0), None)] {
        let add = message!(command::AddToTransaction { least_bits, most_bits });
        let end = message!(command::EndTransaction { least_bits, most_bits, action: Some(0) });
        for request in [
            TransactionRequest::AddPartition(add),
            TransactionRequest::AddSubscription(add),
            TransactionRequest::End(end),
        ] {
            assert_eq!(coordinate(&mut client, &request), expected, "{request:?}");
        }
    }
}

#[test]
fn a_transaction_cannot_commit_after_its_timeout() {
    let server = server();
    let mut client = Client::connect(server.address());
    assert_eq!(client.try_begin((-1_i64).cast_unsigned()), Err(ErrorCode::NotAllowed));

    let id = client.try_begin(1).unwrap();
    std::thread::sleep(std::time::Duration::from_millis(5));
    assert_eq!(client.end(id, true), Err(ErrorCode::InvalidTransactionStatus));
}

#[test]
fn a_send_joins_the_transaction_in_its_command_or_its_metadata() {
    let server = server();
    let mut producer = Client::producer(&server, TOPIC);

    for (sequence_id, commits) in [(0, false), (1, true)] {
        let id = producer.begin();
        for most_bits in [1, 0] {
            let mut send = message!(command::Send { producer_id: ID, sequence_id });
            send.txn_least_bits = Some(id);
            send.txn_most_bits = Some(most_bits);
            producer.write(&frame(&Command::Send(send), &entry(sequence_id, b"x")));
            assert_eq!(matches!(producer.response(), Command::SendReceipt(_)), most_bits == 0);

            let mut metadata = Metadata::new("producer", sequence_id, 1);
            metadata.txn_least_bits = Some(id);
            metadata.txn_most_bits = Some(most_bits);
            producer.write(&send_entry(sequence_id, &Entry::new(metadata, b"x").encode().unwrap()));
            assert_eq!(matches!(producer.response(), Command::SendReceipt(_)), most_bits == 0);
        }
        producer.end(id, commits).unwrap();
    }
    assert_eq!(receive(&mut Client::consumer(&server, TOPIC, "s"), 2), [1, 1]);
}

#[test]
fn an_acknowledgement_with_a_transaction_id_is_never_a_plain_one() {
    let server = server();
    let ids = publish(&server, 2);
    let mut consumer = Client::consumer(&server, TOPIC, "s");
    receive(&mut consumer, 2);

    let id = consumer.begin();
    for (most_bits, txn_least_bits) in [(1, None), (1, Some(id)), (0, Some(id))] {
        let ack = Command::Ack(message!(command::Ack {
            consumer_id: ID,
            message_ids: ids[..1].to_vec(),
            txn_least_bits,
            txn_most_bits: Some(most_bits),
            request_id: Some(1),
        }));
        let Command::AckResponse(response) = consumer.request(&ack) else { panic!("expected a response") };
        assert_eq!(response.error.is_none(), most_bits == 0, "{response:?}");
    }

    consumer.end(id, false).unwrap();
    resubscribe(&mut consumer, &subscribe_with(|_| ()));
    assert_eq!(receive(&mut consumer, 1), [0]);
}

#[test]
fn with_the_batch_size_one_acknowledgement_holds_several_indexes() {
    let server = server();
    let mut metadata = Metadata::new("producer", 0, 1);
    metadata.messages_in_batch = Some(3);
    let mut producer = Client::producer(&server, TOPIC);
    producer.write(&send_entry(0, &Entry::new(metadata, b"batch").encode().unwrap()));
    let mut batch = producer.receipt(0);

    let mut consumer = Client::consumer(&server, TOPIC, "s");
    receive(&mut consumer, 1);
    batch.ack_set = vec![0b100];
    batch.batch_size = Some(3);
    let id = consumer.begin();
    assert_eq!(consumer.hold(id, &batch), Ok(()));
}
