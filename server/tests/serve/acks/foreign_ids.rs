//! Acknowledgements of IDs that the topic has never had.

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, MessageId};

use super::peer::{Dialect, Peer, values};
use super::{T, TOPIC, backlog, publish, unload};
use crate::client::{Client, ID, change, server};
use crate::compaction::compact;

fn consumer(server: &Server, is_compacted: bool) -> Peer {
    Peer::connect(server.address(), Dialect::Java, TOPIC, |request| {
        request.read_compacted = Some(is_compacted);
    })
}

/// Publishes `a` to `d` in two ledgers, and returns the ID of another topic's entry in a ledger between them.
fn publish_around_another_topic(server: &Server) -> MessageId {
    publish(server, &["a", "b"]);
    let foreign = Client::producer(server, "other").publish(0, b"other");
    unload(server);
    publish(server, &["c", "d"]);
    foreign
}

fn acknowledge(peer: &mut Peer, id: &MessageId, is_cumulative: bool, transaction: Option<u64>) {
    let response = peer.request(&Command::Ack(message!(command::Ack {
        consumer_id: ID,
        is_cumulative,
        message_ids: vec![id.clone()],
        txn_least_bits: transaction,
        txn_most_bits: transaction.map(|_| 0),
        request_id: Some(1),
    })));
    assert!(matches!(response, Command::AckResponse(_)), "{response:?}");
}

/// Acknowledges `id` in every way: whole or in part, individually or cumulatively, and in a transaction or not.
fn acknowledge_in_every_way(server: &Server, peer: &mut Peer, id: &MessageId) {
    let mut with_ack_set = id.clone();
    (with_ack_set.ack_set, with_ack_set.batch_size) = (vec![0b10], Some(2));
    let mut with_index = id.clone();
    (with_index.batch_index, with_index.batch_size) = (Some(0), Some(2));

    let mut coordinator = Client::connect(server.address());
    for id in [id, &with_ack_set, &with_index] {
        for is_cumulative in [false, true] {
            acknowledge(peer, id, is_cumulative, None);

            let transaction = coordinator.begin();
            acknowledge(peer, id, is_cumulative, Some(transaction));
            coordinator.end(transaction, true).unwrap();
        }
    }
}

#[test]
fn an_id_that_the_topic_never_had_acknowledges_nothing() {
    let server = server();
    consumer(&server, false).close();
    let foreign = publish_around_another_topic(&server);

    let mut peer = consumer(&server, false);
    let messages = peer.receive(4);
    let ledger = messages[0].entry.0;
    assert!(ledger < foreign.ledger && foreign.ledger < messages[2].entry.0);

    acknowledge_in_every_way(&server, &mut peer, &foreign);
    for entry in [2, 7, i64::MAX] {
        acknowledge_in_every_way(&server, &mut peer, &message!(MessageId { ledger, entry }));
    }
    assert_eq!(backlog(&server), 4);

    // Java names the entry before a batch in this way, even if the batch is the first of its ledger.
    acknowledge(&mut peer, &message!(MessageId { ledger: messages[2].entry.0, entry: -1 }), true, None);
    assert_eq!(backlog(&server), 2);
}

#[test]
fn an_id_of_another_topic_acknowledges_no_compacted_value() {
    for has_log in [true, false] {
        for received in [1, 4] {
            let server = server();
            consumer(&server, true).close();
            let foreign = publish_around_another_topic(&server);
            compact(&server);
            if !has_log {
                unload(&server);
                change(&server, "DELETE", &format!("{T}/subscription/workers"), "");
                change(&server, "DELETE", &format!("{T}/truncate"), "");
            }

            let mut peer = consumer(&server, true);
            peer.receive(received);
            acknowledge_in_every_way(&server, &mut peer, &foreign);
            peer.close();

            let mut peer = consumer(&server, true);
            let messages = peer.receive(4);
            assert_eq!(values(&messages), "a b c d");

            peer.try_ack(None, &messages[1..2], true).unwrap();
            peer.close();
            assert_eq!(values(&consumer(&server, true).receive(2)), "c d");
        }
    }
}
