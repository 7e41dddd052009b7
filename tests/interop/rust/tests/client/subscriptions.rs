//! The four subscription types, and seeking a subscription.

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use pulsar::error::ConnectionError;
use pulsar::proto::ServerError;
use pulsar::{Error, SubType};

use crate::fixture::{Consumer, Receive, Topic, ack_all, earliest, key_of, number, numbers, sorted};

/// Receives `count` messages from two consumers together, and returns the numbers that each has received.
async fn receive_shares(first: &mut Consumer, second: &mut Consumer, count: usize) -> [Vec<u32>; 2] {
    let mut shares = [Vec::new(), Vec::new()];
    let [first_share, second_share] = &mut shares;
    let mut both = stream::select(
        first.inspect(|message| first_share.extend(message.iter().map(number))),
        second.inspect(|message| second_share.extend(message.iter().map(number))),
    );

    both.receive(count).await;
    both.expect_nothing().await;
    shares
}

#[tokio::test]
async fn exclusive_refuses_a_second_consumer_and_resumes_with_unacked_messages() {
    let topic = Topic::new().await;
    let mut consumer = topic.subscribe(SubType::Exclusive).await;
    match topic.consumer(SubType::Exclusive).build::<String>().await.err() {
        Some(Error::Connection(ConnectionError::PulsarError(Some(ServerError::ConsumerBusy), _))) => {}
        other => panic!("expected ConsumerBusy, got {other:?}"),
    }

    topic.publish(0..6).await;
    let messages = consumer.expect_only(0..6).await;
    consumer.cumulative_ack(&messages[1]).await.unwrap();
    consumer.ack(&messages[4]).await.unwrap();
    topic.wait_for_backlog(3).await;
    consumer.close().await.unwrap();

    topic.subscribe(SubType::Exclusive).await.expect_only([2, 3, 5]).await;
}

#[tokio::test]
async fn failover_passes_unacked_messages_to_the_standby() {
    let topic = Topic::new().await;
    // The first consumer by name is active on the first partition.
    topic.admin("PUT", "partitions", "1").await;
    let builder = topic.consumer(SubType::Failover);
    let mut active: Consumer = builder.clone().with_consumer_name("a").build().await.unwrap();
    let mut standby: Consumer = builder.with_consumer_name("b").build().await.unwrap();

    topic.publish(0..6).await;
    let messages = active.expect_only(0..6).await;
    ack_all(&mut active, &messages[..2]).await;
    standby.expect_nothing().await;

    active.close().await.unwrap();
    standby.expect_only(2..6).await;
}

#[tokio::test]
async fn shared_delivers_each_message_once_and_reassigns_those_of_a_closed_consumer() {
    let topic = Topic::new().await;
    let mut first = topic.subscribe(SubType::Shared).await;
    let mut second = topic.subscribe(SubType::Shared).await;
    topic.publish(0..200).await;

    let shares = receive_shares(&mut first, &mut second, 200).await;
    assert_eq!(sorted(shares.concat()), Vec::from_iter(0..200));
    assert!(shares.iter().all(|share| !share.is_empty()));

    first.close().await.unwrap();
    assert_eq!(sorted(numbers(&second.receive(shares[0].len()).await)), shares[0]);
}

#[tokio::test]
async fn key_shared_gives_each_key_to_one_consumer_in_order() {
    let topic = Topic::new().await;
    let mut first = topic.subscribe(SubType::KeyShared).await;
    let mut second = topic.subscribe(SubType::KeyShared).await;
    topic.publish(0..200).await;

    let shares = receive_shares(&mut first, &mut second, 200).await;
    assert_eq!(sorted(shares.concat()), Vec::from_iter(0..200));

    for share in shares {
        assert!(!share.is_empty());
        for key in BTreeSet::from_iter(share.iter().copied().map(key_of)) {
            let has_key = |number: &u32| key_of(*number) == key;
            let received = Vec::from_iter(share.iter().copied().filter(has_key));
            assert_eq!(received, Vec::from_iter((0..200).filter(has_key)));
        }
    }
}

/// The crate both reconnects the old consumer and creates a new one, so they would compete for an Exclusive
/// subscription. Here they share the messages until the old consumer closes, which can change the order.
#[tokio::test]
async fn seek_redelivers_acked_messages_from_an_id_or_a_time() {
    let topic = Topic::new().await;
    let mut consumer = topic.subscribe(SubType::Shared).await;
    let ids = topic.publish(0..3).await;
    let mut messages = consumer.expect_only(0..3).await;
    topic.publish(3..6).await;
    messages.extend(consumer.expect_only(3..6).await);
    ack_all(&mut consumer, &messages).await;
    topic.wait_for_backlog(0).await;

    consumer.seek(None, Some(ids[1].clone()), None, topic.client.clone()).await.unwrap();
    assert_eq!(sorted(numbers(&consumer.receive(5).await)), [1, 2, 3, 4, 5]);
    consumer.expect_nothing().await;

    let time_ms = messages[3].metadata().publish_time;
    consumer.seek(None, None, Some(time_ms), topic.client.clone()).await.unwrap();
    assert_eq!(sorted(numbers(&consumer.receive(3).await)), [3, 4, 5]);
    consumer.expect_nothing().await;
}

#[tokio::test]
async fn non_durable_subscription_keeps_the_position_of_a_seek() {
    let topic = Topic::new().await;
    let ids = topic.publish(0..6).await;
    let builder = topic.consumer(SubType::Failover).with_options(earliest().durable(false));
    let mut consumer: Consumer = builder.build().await.unwrap();
    consumer.expect_only(0..6).await;

    consumer.seek(None, Some(ids[3].clone()), None, topic.client.clone()).await.unwrap();
    assert_eq!(numbers(&consumer.receive(3).await), [3, 4, 5]);
}
