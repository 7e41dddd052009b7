//! What producers, consumers and readers do after their topic is unloaded.

use pulsar::{ProducerOptions, SubType};

use crate::fixture::{Receive, Topic, ack_all, batches_of, earliest, send};

#[tokio::test]
async fn producer_and_consumer_continue_after_an_unload() {
    let topic = Topic::new().await;
    let mut consumer = topic.subscribe(SubType::Exclusive).await;
    let mut producer = topic.producer(ProducerOptions::default()).await;
    send(&mut producer, 0..5).await;
    let messages = consumer.expect_only(0..5).await;
    ack_all(&mut consumer, &messages[..3]).await;
    topic.wait_for_backlog(2).await;

    topic.admin("PUT", "unload", "").await;
    send(&mut producer, 5..10).await;
    consumer.expect_only(3..10).await;
}

#[tokio::test]
async fn deduplicated_messages_are_stored_once_and_in_order_during_an_unload() {
    for batch_size in [1, 10] {
        let topic = Topic::new().await;
        topic.set_policy("deduplication", "true").await;
        let mut producer = topic.producer(batches_of(batch_size)).await;
        send(&mut producer, 0..10).await;

        tokio::join!(send(&mut producer, 10..1_990), topic.admin("PUT", "unload", ""));
        send(&mut producer, 1_990..2_000).await;
        topic.subscribe(SubType::Exclusive).await.expect_only(0..2_000).await;
    }
}

/// The crate does not track a reader's position.
#[tokio::test]
async fn reader_returns_to_its_start_after_an_unload() {
    let topic = Topic::new().await;
    topic.publish(0..3).await;
    let mut reader = topic.reader(earliest()).await;
    reader.expect_only(0..3).await;

    topic.admin("PUT", "unload", "").await;
    reader.expect_only(0..3).await;
}
