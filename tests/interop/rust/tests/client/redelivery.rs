//! Negative acknowledgements, acknowledgement timeouts and dead letters.

use std::time::Duration;

use pulsar::SubType;
use pulsar::consumer::DeadLetterPolicy;

use crate::fixture::{Consumer, Receive, Topic, ack_all, earliest, key_of, numbers, property};

#[tokio::test]
async fn nack_redelivers_one_message_if_shared_and_otherwise_all_unacked() {
    let cases = [
        (SubType::Shared, 2..3),
        (SubType::KeyShared, 2..3),
        (SubType::Exclusive, 1..4),
        (SubType::Failover, 1..4),
    ];

    for (kind, redelivered) in cases {
        let topic = Topic::new().await;
        let mut consumer = topic.subscribe(kind).await;
        topic.publish(0..4).await;
        let messages = consumer.expect_only(0..4).await;
        consumer.ack(&messages[0]).await.unwrap();
        topic.wait_for_backlog(3).await;

        consumer.nack(&messages[2]).await.unwrap();
        consumer.expect_only(redelivered).await;
    }
}

#[tokio::test]
async fn unacked_message_is_redelivered_after_the_resend_delay() {
    let topic = Topic::new().await;
    topic.publish(0..3).await;
    let builder =
        topic.consumer(SubType::Shared).with_unacked_message_resend_delay(Some(Duration::from_secs(2)));
    let mut consumer: Consumer = builder.build().await.unwrap();

    let messages = consumer.receive(3).await;
    ack_all(&mut consumer, &messages[..2]).await;
    assert_eq!(numbers(&consumer.receive(1).await), [2]);
}

#[tokio::test]
async fn message_becomes_a_dead_letter_at_the_redelivery_limit() {
    for kind in [SubType::Shared, SubType::KeyShared] {
        let topic = Topic::new().await;
        let dead_letter_topic = format!("{}-dead", topic.name);
        let builder = topic.client.consumer().with_topic(&dead_letter_topic).with_options(earliest());
        let mut dead_letters: Consumer = builder.build().await.unwrap();
        let policy = DeadLetterPolicy { max_redeliver_count: 3, dead_letter_topic };
        let mut consumer: Consumer =
            topic.consumer(kind).with_dead_letter_policy(policy).build().await.unwrap();

        let id = topic.publish(7..8).await.remove(0);
        for _ in 0..3 {
            let messages = consumer.expect_only([7]).await;
            consumer.nack(&messages[0]).await.unwrap();
        }

        let letter = dead_letters.expect_only([7]).await.remove(0);
        let origin = format!("{}:{}:-1", id.ledger_id, id.entry_id);
        assert_eq!(letter.key(), Some(key_of(7)));
        assert_eq!(property(&letter, "REAL_TOPIC"), Some(topic.name.as_str()));
        assert_eq!(property(&letter, "ORIGIN_MESSAGE_ID"), Some(origin.as_str()));
        topic.wait_for_backlog(0).await;
        consumer.expect_nothing().await;
    }
}
