//! Acknowledgements that have a batch index but no ack set, as those of the `pulsar` crate do.

use folio::Server;
use folio_test_support::wait_until;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, MessageId, SubscriptionType};

use super::peer::{SUBSCRIPTION, values};
use super::{TOPIC, backlog, java, publish};
use crate::client::{Client, ID, frame, server, subscribe};

/// The crate gets the batch size with each ID, and repeats it. For other clients, the server reads the entry.
const CLIENTS: [&str; 2] = ["pulsar-rs-v6.9.1", "DotPulsar 5.0.0"];

/// Connects a consumer, and returns it with the IDs of its first `entries`.
fn receive(server: &Server, version: &str, entries: usize) -> (Client, Vec<MessageId>) {
    let mut client = Client::with_version(server, version);
    client.succeed(&subscribe(TOPIC, SUBSCRIPTION, ID));
    client.flow(1_000);

    let ids = (0..entries).map(|_| client.message().0.message_id).collect();
    (client, ids)
}

fn ack_of(entry: &MessageId, indexes: impl IntoIterator<Item = i32>) -> command::Ack {
    let with_index = |index| {
        let mut id = entry.clone();
        id.batch_index = Some(index);
        id
    };
    message!(command::Ack { consumer_id: ID, message_ids: indexes.into_iter().map(with_index).collect() })
}

/// Sends `ack`, and returns `true` if its receipt has no error.
fn is_accepted(client: &mut Client, mut ack: command::Ack) -> bool {
    ack.request_id = Some(1);
    let Command::AckResponse(response) = client.request(&Command::Ack(ack)) else { panic!("no receipt") };
    response.error.is_none()
}

/// Closes `client`, and returns the first `count` messages of the next consumer.
fn redelivered(server: &Server, mut client: Client, count: usize) -> String {
    client.succeed(&Command::CloseConsumer(message!(command::ConsumerRequest { consumer_id: ID })));
    values(&java(server, "next", SubscriptionType::Exclusive).receive(count))
}

#[test]
fn an_index_without_an_ack_set_covers_only_its_message() {
    for version in CLIENTS {
        for stores_ack_sets in ["true", "false"] {
            let builder = Server::builder().set("acknowledgmentAtBatchIndexLevelEnabled", stores_ack_sets);
            let server = builder.unwrap().in_memory().unwrap();
            publish(&server, &["a b c", "d", "e f"]);

            let (mut client, ids) = receive(&server, version, 3);
            assert_eq!(ids[0].batch_size, (version == CLIENTS[0]).then_some(3));
            assert!(is_accepted(&mut client, ack_of(&ids[0], [0])));
            assert!(is_accepted(&mut client, ack_of(&ids[1], [0])));
            // The batch has no such message.
            assert!(is_accepted(&mut client, ack_of(&ids[2], [2])));
            assert_eq!(redelivered(&server, client, 4), "b c e f", "{version}");
        }
    }
}

#[test]
fn a_cumulative_index_covers_only_the_messages_up_to_it() {
    for version in CLIENTS {
        for (index, expected) in [(0, "d e end"), (1, "e end"), (2, "end")] {
            let server = server();
            publish(&server, &["a b", "c d e", "end"]);

            let (mut client, ids) = receive(&server, version, 3);
            let mut ack = ack_of(&ids[1], [index]);
            ack.is_cumulative = true;
            assert!(is_accepted(&mut client, ack));
            assert_eq!(redelivered(&server, client, expected.split(' ').count()), expected, "{version}");
        }
    }
}

#[test]
fn the_indexes_of_a_large_batch_add_up_without_receipts() {
    for version in CLIENTS {
        let server = server();
        publish(&server, &[&["x"; 130].join(" ")]);

        let (mut client, ids) = receive(&server, version, 1);
        for index in (0..130).filter(|index| *index != 64) {
            client.write(&frame(&Command::Ack(ack_of(&ids[0], [index])), &[]));
        }
        assert!(is_accepted(&mut client, ack_of(&ids[0], [0])));
        assert_eq!(backlog(&server), 1);

        client.write(&frame(&Command::Ack(ack_of(&ids[0], [64])), &[]));
        wait_until("the batch is acknowledged", || backlog(&server) == 0);
    }
}

#[test]
fn an_index_in_a_transaction_covers_only_its_message() {
    let server = server();
    publish(&server, &["a b c"]);
    let (mut client, ids) = receive(&server, CLIENTS[1], 1);

    let transaction = client.begin();
    let mut ack = ack_of(&ids[0], [1]);
    (ack.txn_most_bits, ack.txn_least_bits) = (Some(0), Some(transaction));
    assert!(is_accepted(&mut client, ack));
    client.end(transaction, true).unwrap();

    assert_eq!(redelivered(&server, client, 2), "a c");
}

#[test]
fn an_excessive_batch_size_is_refused() {
    let server = server();
    publish(&server, &["a b"]);
    let (mut client, mut ids) = receive(&server, CLIENTS[0], 1);

    ids[0].batch_size = Some(i32::MAX);
    assert!(!is_accepted(&mut client, ack_of(&ids[0], [0])));
    assert_eq!(redelivered(&server, client, 2), "a b");
}
