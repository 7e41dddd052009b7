//! Situations in which other brokers have failed. The numbers are those of the reports in apache/pulsar, unless they
//! name another project. The broker's tests have 16913, and its shuttle tests Redpanda's 10671.

use folio::Server;
use folio_broker::{Broker, RemoteOptions, wait};
use folio_test_support::wait_until;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode, SubscriptionType};
use folio_wire::{BatchMessage, Entry, Metadata, message};

use super::{admin, send_in};
use crate::client::{Client, ID, change, entry, frame, send_entry, server, subscribe};
use crate::cluster::Brokers;

const T: &str = "persistent/public/default/orders";

pub(super) fn consumer(server: &Server, kind: SubscriptionType) -> Client {
    let Command::Subscribe(mut request) = subscribe("orders", "billing", ID) else { unreachable!() };
    request.set_subscription_type(kind);
    let mut client = Client::connect(server.address());
    client.succeed(&Command::Subscribe(request));
    client
}

fn redeliver(consumer: &mut Client) {
    consumer.write(&frame(&Command::Redeliver(message!(command::Redeliver { consumer_id: ID })), &[]));
}

/// Publishes a batch of three, and returns the ID with which Java acknowledges each of its messages.
pub(super) fn publish_batch(producer: &mut Client) -> [command::MessageId; 3] {
    let (mut metadata, mut payload) = (Metadata::new("producer", 0, 1), Vec::new());
    metadata.messages_in_batch = Some(3);
    (0..3).for_each(|_| BatchMessage::new(b"a").encode_into(&mut payload).unwrap());
    producer.write(&send_entry(0, &Entry::new(metadata, &payload).encode().unwrap()));
    let id = producer.receipt(0);
    [0b110, 0b101, 0b011].map(|unacked| {
        message!(command::MessageId {
            ledger: id.ledger,
            entry: id.entry,
            ack_set: vec![unacked],
            batch_size: Some(3)
        })
    })
}

/// 19814
#[test]
fn a_shared_replay_has_no_aborted_messages() {
    let server = server();
    let (mut producer, mut first) =
        (Client::producer(&server, "orders"), consumer(&server, SubscriptionType::Shared));
    let (aborted, committed) = (producer.begin(), producer.begin());
    for (id, text) in [(committed, "a"), (aborted, "x"), (committed, "b")] {
        producer.publish_in(id, text);
    }
    assert_eq!((producer.end(aborted, false), producer.end(committed, true)), (Ok(()), Ok(())));
    assert_eq!(first.texts(2), "a b");
    redeliver(&mut first);
    assert_eq!(first.texts(2), "a b");
    let mut second = consumer(&server, SubscriptionType::Shared);
    drop(first);
    assert_eq!(second.texts(2), "a b");
}

/// 22610 and 11877
#[test]
fn the_last_message_id_is_of_a_message_that_is_delivered() {
    let server = Server::builder().set("managedLedgerMaxEntriesPerLedger", "20").unwrap();
    let server = server.set("managedLedgerMinLedgerRolloverTimeMinutes", "0").unwrap().in_memory().unwrap();
    let (mut producer, mut reader) =
        (Client::producer(&server, "orders"), Client::consumer(&server, "orders", "billing"));
    let mut last = || Some(reader.last_message_id()).map(|id| (id.ledger, id.entry)).unwrap();
    let [first, committed, aborted, open] = [(); 4].map(|()| producer.begin());
    producer.publish_in(first, "x");
    assert_eq!(last(), (-1, -1));
    producer.end(first, false).unwrap();
    assert_eq!(last(), (-1, -1));
    let id = producer.publish_in(committed, "a");
    (0..50).for_each(|_| drop(producer.publish_in(aborted, "x")));
    producer.publish_in(open, "b");
    let plain = producer.publish(0, b"c");
    assert_eq!((producer.end(committed, true), producer.end(aborted, false)), (Ok(()), Ok(())));
    assert_eq!(last(), (id.ledger, id.entry));
    producer.end(open, false).unwrap();
    assert_eq!(last(), (plain.ledger, plain.entry));
}

/// 14192
#[test]
fn plain_messages_that_are_sent_during_recovery_are_delivered() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    let mut producer = Client::producer(&server, "orders");
    let id = producer.try_begin(1_500).unwrap();
    producer.publish_in(id, "x");
    server.shutdown().unwrap();
    let server = Server::builder().open(directory.path()).unwrap();
    Client::producer(&server, "orders").publish(0, b"plain");
    assert_eq!(Client::consumer(&server, "orders", "billing").texts(1), "plain");
}

/// 19786
#[test]
fn an_operator_frees_the_readers_from_a_long_transaction() {
    let server = server();
    let mut producer = Client::producer(&server, "orders");
    let id = producer.begin();
    producer.publish_in(id, "x");
    producer.publish(1, b"plain");
    let slow = admin(&server, "GET", "slowTransactions/0").1;
    let name = slow.as_object().unwrap().keys().next().unwrap().trim_matches(['(', ')']).replace(',', "/");
    assert_eq!(admin(&server, "POST", &format!("abortTransaction/{name}")).0, 204);
    assert_eq!(Client::consumer(&server, "orders", "billing").texts(1), "plain");
    assert_eq!(producer.end(id, true), Err(ErrorCode::InvalidTransactionStatus));
}

/// 14327 and 16032
#[test]
fn an_abort_redelivers_only_its_part_of_a_batch() {
    for kind in [SubscriptionType::Shared, SubscriptionType::Exclusive] {
        let server = server();
        let (mut producer, mut first) = (Client::producer(&server, "orders"), consumer(&server, kind));
        let (indexes, ids) = (publish_batch(&mut producer), [(); 3].map(|()| producer.begin()));
        first.flow(100);
        assert_eq!(first.message().0.ack_set, [0; 0]);
        for (id, index) in ids.iter().zip(&indexes) {
            first.hold(*id, index).unwrap();
        }
        producer.end(ids[0], false).unwrap();
        assert_eq!(first.message().0.ack_set, [0b001]);
        producer.end(ids[1], true).unwrap();
        change(&server, "PUT", &format!("{T}/unload"), "");
        let (mut second, mut coordinator) = (consumer(&server, kind), Client::connect(server.address()));
        second.flow(100);
        assert_eq!(second.message().0.ack_set, [0b001]);
        coordinator.end(ids[2], false).unwrap();
        assert_eq!(second.message().0.ack_set, [0b101]);
    }
}

/// 15832
#[test]
fn two_transactions_cannot_acknowledge_one_batch_index() {
    let server = server();
    let (mut producer, mut consumer) =
        (Client::producer(&server, "orders"), Client::consumer(&server, "orders", "billing"));
    let ([index, other, _], first, second) =
        (publish_batch(&mut producer), producer.begin(), producer.begin());
    consumer.hold(first, &index).unwrap();
    assert_eq!([first, second].map(|id| consumer.hold(id, &index)), [Err(ErrorCode::TransactionConflict); 2]);
    producer.end(first, true).unwrap();
    assert_eq!(consumer.hold(second, &index), Err(ErrorCode::TransactionConflict));
    assert_eq!(
        (consumer.hold(second, &other), consumer.hold(first, &other)),
        (Ok(()), Err(ErrorCode::InvalidTransactionStatus))
    );
}

/// 18888
#[test]
fn a_remote_receives_only_committed_messages_as_plain_ones() {
    let (source, remote) = (Broker::in_memory().unwrap(), Broker::in_memory().unwrap());
    source.register_cluster("remote", remote.connector());
    wait(async {
        let (copies, producer) =
            (remote.consumer("orders", "billing").await?, source.producer("orders").await?);
        let topic = source.existing_topic("orders").await?;
        topic.add_remote(RemoteOptions::geo("local", "remote")).await.unwrap();
        let (aborted, committed) = (source.transaction().await?, source.transaction().await?);
        producer.message("x").transaction(&aborted).send().await?;
        producer.message("a").transaction(&committed).send().await?;
        producer.message("b").send().await?;
        committed.commit().await?;
        assert_eq!(topic.remotes()[0].backlog, 3);
        aborted.abort().await?;
        assert_eq!([copies.receive().await?.payload, copies.receive().await?.payload], ["a", "b"]);
        Ok::<(), folio_broker::Error>(())
    })
    .unwrap();
    wait_until("the remote has no backlog", || {
        wait(source.existing_topic("orders")).unwrap().remotes()[0].backlog == 0
    });
}

/// 1186 of the Go client, which puts the ID only into the command.
#[test]
fn a_commit_that_follows_an_abort_of_the_same_producer_is_delivered() {
    let server = server();
    let (mut producer, mut consumer) =
        (Client::producer(&server, "orders"), Client::consumer(&server, "orders", "billing"));
    for (text, commits) in [("x", false), ("a", true)] {
        let id = producer.begin();
        producer.publish_in(id, text);
        producer.end(id, commits).unwrap();
    }
    assert_eq!(consumer.texts(1), "a");
}

/// 6018 of Redpanda
#[test]
fn a_failover_forgets_no_participant() {
    let mut cluster = Brokers::start(3);
    let topics = [0, 1, 2].map(|index| cluster.topic_on(index, "orders"));
    let mut input = cluster.consumer(&topics[0], "billing");
    let message = cluster.producer(&topics[0]).publish(0, b"input");
    let id = Client::connect(cluster.server(0).address()).begin();
    input.hold(id, &message).unwrap();
    for topic in &topics {
        cluster.producer(topic).publish_in(id, "output");
    }
    drop(input);
    cluster.stop(0).unwrap();
    Client::connect(cluster.server(1).address()).end(id, true).unwrap();
    for topic in &topics {
        let mut consumer = cluster.consumer(topic, "billing");
        assert!(consumer.last_message_id().entry >= 0, "the commit has not waited for {topic}");
        assert_eq!(consumer.texts(1), "output");
    }
}

/// KAFKA-17754
#[test]
fn a_delayed_end_does_not_affect_a_later_transaction() {
    let server = server();
    let mut producer = Client::producer(&server, "orders");
    let earlier = producer.begin();
    producer.publish_in(earlier, "a");
    producer.end(earlier, true).unwrap();
    let later = producer.begin();
    producer.publish_in(later, "x");
    assert_eq!(
        [true, false].map(|commits| producer.end(earlier, commits)),
        [Ok(()), Err(ErrorCode::InvalidTransactionStatus)]
    );
    producer.write(&send_in(earlier, 1, &entry(1, b"late")));
    producer.refused_send(1);
    producer.end(later, false).unwrap();
    producer.publish(2, b"b");
    assert_eq!(Client::consumer(&server, "orders", "billing").texts(2), "a b");
}
