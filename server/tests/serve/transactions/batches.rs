//! Batches, whose messages the clients name in different ways.

use folio::Server;
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, SubscriptionType};
use serde_json::Value;

use super::reports::{consumer, publish_batch};
use crate::client::{Client, ID, entry, frame, http, send, server};
use crate::compaction::{compact, compacted};

/// Returns the ID of a batch with `ack_set` and no size.
fn with_ack_set(batch: &command::MessageId, ack_set: &[u64]) -> command::MessageId {
    message!(command::MessageId { ledger: batch.ledger, entry: batch.entry, ack_set: ack_set.to_vec() })
}

#[test]
fn an_ack_set_of_go_acknowledges_only_its_newest_index() {
    let server = server();
    let (mut producer, mut go) =
        (Client::producer(&server, "orders"), consumer(&server, SubscriptionType::Shared));
    let [batch, ..] = publish_batch(&mut producer);
    for (ack_set, commits) in [(&[0b110][..], false), (&[0b100], true), (&[], true), (&[0b110], false)] {
        let id = producer.begin();
        go.hold(id, &with_ack_set(&batch, ack_set)).unwrap();
        producer.end(id, commits).unwrap();
    }
    // The second delivery's index 1 is acknowledged, and must not stand for the aborted index 0.
    assert_eq!(
        go.hold(producer.begin(), &with_ack_set(&batch, &[0b100])),
        Err(ErrorCode::TransactionConflict)
    );
    // Nor must that of a delivery on an earlier connection.
    let mut next = consumer(&server, SubscriptionType::Shared);
    for ack_set in [&[][..], &[0b100]] {
        let held = next.hold(producer.begin(), &with_ack_set(&batch, ack_set));
        assert_eq!(held, Err(ErrorCode::TransactionConflict));
    }
    next.flow(100);
    assert_eq!(next.message().0.ack_set, [0b001]);
}

#[test]
fn concurrent_acknowledgements_of_go_are_refused_and_redelivered() {
    let server = server();
    let (mut producer, mut go) =
        (Client::producer(&server, "orders"), consumer(&server, SubscriptionType::Shared));
    let ([batch, ..], id) = (publish_batch(&mut producer), producer.begin());
    for ack_set in [&[0b100][..], &[], &[]] {
        assert_eq!(go.hold(id, &with_ack_set(&batch, ack_set)), Err(ErrorCode::TransactionConflict));
    }
    go.flow(100);
    assert_eq!(go.message().0.ack_set, [0; 0]);
    for ack_set in [&[0b110][..], &[0b100], &[]] {
        go.hold(id, &with_ack_set(&batch, ack_set)).unwrap();
    }
}

#[test]
fn a_message_whose_transaction_has_ended_is_redelivered() {
    let server = server();
    let (mut producer, mut consumer) =
        (Client::producer(&server, "orders"), consumer(&server, SubscriptionType::Shared));
    let id = producer.begin();
    producer.write(&send(0, b"order"));
    let message_id = producer.receipt(0);
    assert_eq!(consumer.texts(1), "order");
    producer.end(id, false).unwrap();
    assert!(consumer.hold(id, &message_id).is_err());
    assert_eq!(consumer.texts(1), "order");
}

#[test]
fn a_batch_from_a_snapshot_is_acknowledged_after_one_with_omitted_messages() {
    let server = Server::builder().set("topicCompactionRetainNullKey", "true").unwrap().in_memory().unwrap();
    let (mut producer, mut reader) = (Client::producer(&server, "prices"), Client::connect(server.address()));
    reader.succeed(&compacted("prices", |request| request.durable = Some(true)));
    let ([first, ..], _) = (publish_batch(&mut producer), publish_batch(&mut producer));
    let acknowledge = |reader: &mut Client, id| {
        let ack = message!(command::Ack { consumer_id: ID, message_ids: vec![id], request_id: Some(1) });
        reader.request(&Command::Ack(ack));
    };
    acknowledge(&mut reader, with_ack_set(&first, &[0b110]));
    reader.flow(5);
    assert_eq!([(); 2].map(|()| reader.message().0.ack_set), [vec![0b110], vec![]]);
    compact(&server);
    reader.write(&frame(&Command::Redeliver(message!(command::Redeliver { consumer_id: ID })), &[]));
    reader.flow(100);
    for id in [(); 2].map(|()| reader.message().0.message_id) {
        acknowledge(&mut reader, with_ack_set(&id, &[]));
    }
    let stats: Value =
        serde_json::from_str(&http(&server, "GET", "persistent/public/default/prices/stats", "").1).unwrap();
    assert_eq!(stats["subscriptions"]["table"]["msgBacklog"], 0);
}

#[test]
fn a_plain_acknowledgement_spares_the_held_index_that_was_not_delivered() {
    let server = server();
    let (mut producer, mut java) =
        (Client::producer(&server, "orders"), consumer(&server, SubscriptionType::Shared));
    let ([_, held, _], id) = (publish_batch(&mut producer), producer.begin());
    java.hold(id, &held).unwrap();
    java.flow(100);
    assert_eq!(java.message().0.ack_set, [0b101]);
    for ack_set in [&[0b100][..], &[]] {
        let message_ids = vec![with_ack_set(&held, ack_set)];
        java.request(&Command::Ack(message!(command::Ack {
            consumer_id: ID,
            message_ids,
            request_id: Some(1)
        })));
    }
    producer.end(id, false).unwrap();
    assert_eq!(java.message().0.ack_set, [0b010]);
}

#[test]
fn a_refused_batch_is_named_by_its_highest_sequence_id() {
    let server = server();
    let mut producer = Client::producer(&server, "orders");
    let send = message!(command::Send {
        producer_id: ID,
        sequence_id: 3,
        highest_sequence_id: Some(5),
        txn_least_bits: Some(7),
        txn_most_bits: Some(0)
    });
    producer.write(&frame(&Command::Send(send), &entry(3, b"late")));
    assert!(producer.refused_send(5).contains("does not exist"));
}
