//! Where readers start, and how they seek.

use pulsar::ConsumerOptions;

use crate::fixture::{Receive, Topic, batches_of, earliest, position, send};

#[tokio::test]
async fn reader_starts_at_the_earliest_the_latest_or_a_given_message() {
    let topic = Topic::new().await;
    let ids = topic.publish(0..5).await;
    let mut from_earliest = topic.reader(earliest()).await;
    let mut from_latest = topic.reader(ConsumerOptions::default()).await;
    let mut from_id = topic.reader(ConsumerOptions::default().starting_on_message(ids[2].clone())).await;

    topic.publish(5..7).await;
    from_earliest.expect_only(0..7).await;
    from_latest.expect_only(5..7).await;
    from_id.expect_only(2..7).await;
}

#[tokio::test]
async fn last_message_id_has_the_last_batch_index() {
    let topic = Topic::new().await;
    let ids = send(&mut topic.producer(batches_of(5)).await, 0..10).await;

    let last = topic.reader(earliest()).await.get_last_message_id().await.unwrap();
    assert_eq!(position(&last), position(&ids[9]));
    assert_eq!(last.batch_index, Some(4));
}

/// After a seek, the crate closes its consumer and subscribes with its original start position.
#[tokio::test]
async fn reader_seeks_to_an_id() {
    let topic = Topic::new().await;
    let ids = topic.publish(0..6).await;
    let mut reader = topic.reader(earliest()).await;
    reader.expect_only(0..6).await;

    reader.seek(Some(ids[4].clone()), None).await.unwrap();
    reader.expect_only(4..6).await;
    reader.seek(Some(ids[1].clone()), None).await.unwrap();
    reader.expect_only(1..6).await;
}

#[tokio::test]
async fn reader_seeks_to_a_time() {
    let topic = Topic::new().await;
    let mut reader = topic.reader(ConsumerOptions::default()).await;
    topic.publish(0..3).await;
    reader.expect_only(0..3).await;
    topic.publish(3..6).await;
    let time_ms = reader.expect_only(3..6).await[0].metadata().publish_time;

    reader.seek(None, Some(time_ms)).await.unwrap();
    reader.expect_only(3..6).await;
}
