//! The IDs, permits and acknowledgements of batches.

use pulsar::compression::Compression;
use pulsar::{ProducerOptions, SubType};

use crate::fixture::{
    Consumer, Receive, Topic, ack_all, batches_of, earliest, key_of, number, numbers, position, send, sorted,
};

#[tokio::test]
async fn batch_is_one_entry_whose_messages_keep_their_keys() {
    let topic = Topic::new().await;
    let mut consumer = topic.subscribe(SubType::Exclusive).await;
    let ids = send(&mut topic.producer(batches_of(5)).await, 0..15).await;
    topic.wait_for_backlog(3).await;

    let messages = consumer.expect_only(0..15).await;
    for (message, id) in messages.iter().zip(&ids) {
        assert_eq!(position(message.message_id()), position(id));
        assert_eq!(message.message_id().batch_index, id.batch_index);
        assert_eq!(message.key(), Some(key_of(number(message))));
    }

    ack_all(&mut consumer, &messages[5..10]).await;
    topic.wait_for_backlog(2).await;
    consumer.close().await.unwrap();
    topic.subscribe(SubType::Exclusive).await.expect_only((0..5).chain(10..15)).await;
}

#[tokio::test]
async fn batches_that_exceed_the_permits_are_delivered() {
    if std::env::var("SERVER_KIND").as_deref() == Ok("pulsar") {
        eprintln!("skipped: delivery from Pulsar sometimes stalls after such a batch");
        return;
    }

    let topic = Topic::new().await;
    send(&mut topic.producer(batches_of(25)).await, 0..200).await;

    for kind in [SubType::Exclusive, SubType::Failover, SubType::Shared, SubType::KeyShared] {
        for permits in [1, 10, 60] {
            let builder = topic.consumer(kind).with_subscription(format!("{kind:?}-{permits}"));
            let mut consumer: Consumer = builder.with_batch_size(permits).build().await.unwrap();
            assert_eq!(sorted(numbers(&consumer.receive(200).await)), Vec::from_iter(0..200));
        }
    }
}

#[tokio::test]
async fn nack_of_one_message_redelivers_its_batch() {
    let topic = Topic::new().await;
    let mut consumer = topic.subscribe(SubType::Shared).await;
    send(&mut topic.producer(batches_of(5)).await, 0..15).await;

    let messages = consumer.expect_only(0..15).await;
    consumer.nack(&messages[7]).await.unwrap();
    consumer.expect_only(5..10).await;
}

/// The crate sends a batch index but no ack set. Pulsar takes that for the whole batch.
#[tokio::test]
async fn ack_of_one_message_leaves_the_rest_of_its_batch() {
    if std::env::var("SERVER_KIND").as_deref() == Ok("pulsar") {
        eprintln!("skipped: Pulsar loses the other messages");
        return;
    }

    for (kind, is_cumulative) in
        [(SubType::Shared, false), (SubType::Exclusive, false), (SubType::Exclusive, true)]
    {
        let topic = Topic::new().await;
        let mut consumer = topic.subscribe(kind).await;
        send(&mut topic.producer(batches_of(3)).await, 0..9).await;

        let messages = consumer.expect_only(0..9).await;
        if is_cumulative {
            consumer.cumulative_ack(&messages[3]).await.unwrap();
        } else {
            ack_all(&mut consumer, [3, 0, 1, 2].map(|index| &messages[index])).await;
        }
        topic.wait_for_backlog(2).await;
        consumer.close().await.unwrap();

        // The crate ignores the ack set of a delivery, so it repeats the acknowledged message.
        let mut consumer = topic.subscribe(kind).await;
        let messages = consumer.expect_only(3..9).await;
        ack_all(&mut consumer, &messages[1..]).await;
        topic.wait_for_backlog(0).await;
    }
}

#[tokio::test]
async fn ids_from_receipts_acknowledge_a_batch() {
    let topic = Topic::new().await;
    let mut consumer = topic.subscribe(SubType::Shared).await;
    let ids = send(&mut topic.producer(batches_of(3)).await, 0..6).await;

    consumer.expect_only(0..6).await;
    for id in &ids[..3] {
        consumer.ack_with_id(&topic.name, id.clone()).await.unwrap();
    }
    topic.wait_for_backlog(1).await;
}

/// The crate ignores both the ack set of a delivery and the mark on a removed message.
#[tokio::test]
async fn messages_that_compaction_removed_from_a_batch_arrive_empty() {
    for codec in [Compression::None, Compression::Lz4(Default::default())] {
        let topic = Topic::new().await;
        let options = ProducerOptions { compression: Some(codec), ..batches_of(4) };
        // 51 replaces 1, which has the same key.
        send(&mut topic.producer(options).await, [0, 1, 51, 2]).await;

        let mut producer = topic.producer(ProducerOptions::default()).await;
        let tombstone = producer.create_message().with_content("").with_key(key_of(0));
        tombstone.send_non_blocking().await.unwrap().await.unwrap();
        send(&mut producer, [3]).await;
        topic.admin("PUT", "compaction", "").await;
        topic.wait_for("compaction", "/status", "SUCCESS").await;
        topic.wait_for("internalStats", "/compactedLedger/entries", 2).await;

        let messages = topic.reader(earliest().read_compacted(true)).await.receive(5).await;
        let payloads = Vec::from_iter(messages.iter().map(|message| message.deserialize().unwrap()));
        assert_eq!(payloads, ["", "", "51", "2", "3"]);
        assert_eq!([messages[0].key(), messages[1].key()], [None, None]);
    }
}
