//! Metadata, routing, compression, access modes and deduplication.

use pulsar::compression::Compression;
use pulsar::proto::ProducerAccessMode;
use pulsar::routing_policy::RoutingPolicy;
use pulsar::{ProducerOptions, SubType};

use crate::fixture::{Receive, Topic, batches_of, key_of, number, numbers, position, property, send};

#[tokio::test]
async fn message_keeps_its_metadata_and_has_the_id_of_its_receipt() {
    let topic = Topic::new().await;
    let mut producer =
        topic.client.producer().with_topic(&topic.name).with_name("shop").build().await.unwrap();
    let message = producer
        .create_message()
        .with_content("7")
        .with_key_bytes([0, 255])
        .with_ordering_key("order")
        .with_property("city", "Zürich")
        .event_time(1_234);
    let receipt = message.send_non_blocking().await.unwrap().await.unwrap();

    let message = topic.subscribe(SubType::Exclusive).await.expect_only([7]).await.remove(0);
    assert_eq!(position(message.message_id()), position(&receipt.message_id.unwrap()));
    assert_eq!(message.key_bytes().unwrap(), Some(vec![0, 255]));
    assert_eq!(property(&message, "city"), Some("Zürich"));
    assert_eq!(message.metadata().ordering_key(), b"order");
    assert_eq!(message.metadata().event_time, Some(1_234));
    assert_eq!(message.metadata().producer_name, "shop");
}

#[tokio::test]
async fn partitions_receive_their_keys_in_order() {
    let topic = Topic::new().await;
    topic.admin("PUT", "partitions", "3").await;
    let mut consumer = topic.subscribe(SubType::Exclusive).await;

    // Without a routing policy, the crate ignores keys.
    let options = ProducerOptions { routing_policy: Some(RoutingPolicy::RoundRobin), ..Default::default() };
    send(&mut topic.producer(options).await, 0..100).await;

    let partition_of = |number| RoutingPolicy::compute_partition_index_for_key(&key_of(number), 3);
    let mut expected = Vec::from_iter(0..100);
    expected.sort_by_key(|number| partition_of(*number));

    let mut messages = consumer.receive(100).await;
    messages.sort_by_key(|message| message.message_id().partition());
    assert_eq!(numbers(&messages), expected);
    for message in &messages {
        assert_eq!(message.topic, format!("{}-partition-{}", topic.name, partition_of(number(message))));
    }
}

#[tokio::test]
async fn each_codec_round_trips_messages_and_batches() {
    let topic = Topic::new().await;
    let mut consumer = topic.subscribe(SubType::Exclusive).await;
    let codecs = [
        ("LZ4", Compression::Lz4(Default::default())),
        ("ZLIB", Compression::Zlib(Default::default())),
        ("ZSTD", Compression::Zstd(Default::default())),
        ("SNAPPY", Compression::Snappy(Default::default())),
    ];

    for (name, codec) in codecs {
        for batch_size in [1, 10] {
            let options = ProducerOptions { compression: Some(codec.clone()), ..batches_of(batch_size) };
            send(&mut topic.producer(options).await, 0..20).await;

            for message in consumer.expect_only(0..20).await {
                assert_eq!(message.metadata().compression().as_str_name(), name);
            }
        }
    }
}

/// The crate takes its name from the first response, even if that response only reports the wait.
#[tokio::test]
async fn producer_that_waits_for_exclusive_access_keeps_its_name() {
    let topic = Topic::new().await;
    let access_mode = Some(ProducerAccessMode::WaitForExclusive.into());
    let options = ProducerOptions { access_mode, ..Default::default() };
    let builder = topic.client.producer().with_topic(&topic.name).with_options(options);

    let mut first = builder.clone().with_name("first").build().await.unwrap();
    let second = tokio::spawn(builder.build());
    send(&mut first, [0]).await;
    let mut consumer = topic.subscribe(SubType::Exclusive).await;
    assert_eq!(consumer.expect_only([0]).await[0].metadata().producer_name, "first");
    assert!(!second.is_finished());

    first.close().await.unwrap();
    let mut second = second.await.unwrap().unwrap();
    send(&mut second, [1]).await;
    let generated_name = consumer.expect_only([1]).await[0].metadata().producer_name.clone();
    topic.wait_for("stats", "/publishers/0/producerName", generated_name).await;
}

/// The crate uses one sequence ID for a whole batch, where other clients use one for each message.
#[tokio::test]
async fn deduplication_stores_batches_with_consecutive_sequence_ids() {
    let topic = Topic::new().await;
    topic.set_policy("deduplication", "true").await;
    send(&mut topic.producer(batches_of(10)).await, 0..50).await;

    for message in topic.subscribe(SubType::Exclusive).await.expect_only(0..50).await {
        assert_eq!(message.metadata().sequence_id, u64::from(number(&message) / 10));
    }
}

/// The crate ignores the last sequence ID that the server reports, and starts at 0.
#[tokio::test]
async fn deduplication_discards_the_first_messages_of_a_reused_name() {
    let topic = Topic::new().await;
    topic.set_policy("deduplication", "true").await;

    for numbers in [0..2, 2..6] {
        let builder = topic.client.producer().with_topic(&topic.name).with_name("shop");
        let mut producer = builder.build().await.unwrap();
        send(&mut producer, numbers).await;
        producer.close().await.unwrap();
    }

    topic.subscribe(SubType::Exclusive).await.expect_only([0, 1, 4, 5]).await;
}
