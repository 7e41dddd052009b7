//! The backlog quota while producers are connected.

use std::pin::pin;
use std::thread;

use bytes::Bytes;
use folio_broker::client::{Producer, ProducerSettings, SendError};
use folio_broker::{BacklogQuotaPolicy, CloseReason, ErrorKind, TopicPolicies};
use folio_sync::test_util::pause::{Stop, When};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::node::{TestNode, producer};

const QUOTA: u64 = 1 << 20;
const PAYLOAD: Bytes = Bytes::from_static(&[7; 10_000]);

/// Returns a broker whose topic has a subscription and a quota.
fn with_quota(policy: BacklogQuotaPolicy) -> TestNode {
    let node = broker();
    drop(node.consumer());
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().backlog_quota(QUOTA, policy)));
    node
}

/// Sends until a message is not stored at once, or 1,000 are. Returns the number stored.
fn fill(node: &TestNode, producer: &Producer) -> usize {
    (0..1_000).take_while(|_| node.poll(pin!(producer.message(PAYLOAD).send())).is_ready()).count()
}

#[test]
fn a_connected_producer_exceeds_the_quota_only_by_what_is_in_flight() {
    for policy in [BacklogQuotaPolicy::HoldProducers, BacklogQuotaPolicy::RefuseProducers] {
        for in_flight in [1, 50] {
            let node = with_quota(policy);
            let producer = node.ok(node.broker.producer("orders").max_pending(in_flight));
            while node.poll(pin!(producer.message(PAYLOAD).enqueue())).is_ready() {}
            let statistics = node.topic().statistics();
            let overshoot = statistics.bytes - QUOTA;
            let entry_bytes = statistics.bytes.div_ceil(statistics.messages);
            assert!(overshoot <= in_flight as u64 * entry_bytes, "{policy:?}: {overshoot} bytes");
        }
    }
}

#[test]
fn drop_oldest_keeps_up_with_a_connected_producer() {
    let node = with_quota(BacklogQuotaPolicy::DropOldest);
    let (producer, topic) = (node.producer(), node.topic());
    for sent in 1..=1_000 {
        node.send(&producer, PAYLOAD);
        node.run();
        let backlog = topic.subscriptions()[0].backlog;
        assert!((sent.min(104)..=119).contains(&backlog), "{backlog} entries after {sent}");
    }
}

#[test]
fn held_producers_resume_within_a_second_of_the_backlog_being_consumed() {
    let node = with_quota(BacklogQuotaPolicy::HoldProducers);
    let connected = node.producer();
    assert_eq!(fill(&node, &connected), 105);
    let mut connecting = pin!(node.broker.producer("orders").into_future());
    assert!(node.poll(connecting.as_mut()).is_pending());
    node.pass(HOUR, SECOND);
    let legacy = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let sent = legacy.send("held").unwrap();
    node.advance(SECOND);
    assert_eq!(node.topic().statistics().messages, 105);

    let consumer = node.consumer();
    assert_eq!(node.drain(&consumer).len(), 105);
    node.advance(SECOND);
    node.ok(connecting);
    node.ok(sent);
    node.ok(connected.flush());
    assert_eq!(node.drain(&consumer).len(), 2);
}

#[test]
fn a_delayed_check_does_not_close_a_producer_that_came_after_the_backlog_was_consumed() {
    let node = with_quota(BacklogQuotaPolicy::RefuseProducers);
    fill(&node, &node.producer());
    let timers = node.timers.clone();
    let stop = Stop::new("quota.close", When::Before);

    let (listener, _producer) = thread::scope(|scope| {
        // The periodic maintenance finds the quota exceeded, and pauses before it closes the producers.
        scope.spawn(|| stop.run(|| timers.advance(MINUTE)));
        let _paused = stop.stopped();

        assert_eq!(node.drain(&node.consumer()).len(), 105);
        producer(&node.topic(), "admitted")
    });

    node.run();
    assert_eq!(listener.take(), []);
}

#[test]
fn a_producer_that_gives_up_names_the_quota() {
    let node = with_quota(BacklogQuotaPolicy::HoldProducers);
    let built = node.producer();
    fill(&node, &built);
    let legacy = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let sent = legacy.send("held").unwrap();
    node.pass(MINUTE, SECOND);
    assert_eq!(node.done(sent), Err(SendError::Closed(CloseReason::Quota)));

    let mut closing = pin!(node.broker.close());
    assert!(node.poll(closing.as_mut()).is_pending());
    node.advance(SECOND);
    assert_eq!(node.error_kind(closing), ErrorKind::LimitExceeded, "a queued message was not stored");
    assert_eq!(node.done(built.flush()), Err(SendError::Closed(CloseReason::Quota)));
}

#[test]
fn a_quota_reaches_an_open_topic_and_lifting_it_releases_the_producers() {
    let node = broker();
    drop(node.consumer());
    let producer = node.producer();
    assert_eq!(fill(&node, &producer), 1_000);
    let set = |policy| {
        node.ok(node.broker.set_policies("orders", TopicPolicies::new().backlog_quota(QUOTA, policy)));
    };
    set(BacklogQuotaPolicy::RefuseProducers);
    assert_eq!(node.error_kind(node.broker.producer("orders")), ErrorKind::LimitExceeded);
    set(BacklogQuotaPolicy::HoldProducers);
    node.advance(SECOND);
    assert_eq!(fill(&node, &producer), 0);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new()));
    node.ok(producer.flush());
    assert_eq!(node.topic().statistics().messages, 1_001);
}

#[test]
fn the_quota_holds_when_consumed_messages_had_other_sizes() {
    let large = Bytes::from(vec![7; 200_000]);
    for policy in [BacklogQuotaPolicy::HoldProducers, BacklogQuotaPolicy::DropOldest] {
        let node = with_quota(policy);
        let (consumer, producer, topic) = (node.consumer(), node.producer(), node.topic());
        for _ in 0..10 {
            node.send_numbers(&producer, 0..1_000);
            node.drain(&consumer);
        }
        drop(consumer);
        for _ in 0..50 {
            let _stored = node.poll(pin!(producer.message(large.clone()).send()));
        }
        node.run();
        assert!(
            (5..=6).contains(&topic.subscriptions()[0].backlog),
            "{policy:?}: {:?}",
            topic.subscriptions()
        );
    }

    let node = with_quota(BacklogQuotaPolicy::HoldProducers);
    let (consumer, producer) = (node.consumer(), node.producer());
    for _ in 0..50 {
        node.send(&producer, large.clone());
        node.drain(&consumer);
    }
    node.send_numbers(&producer, 0..100);
    node.advance(MINUTE);
    node.send(&producer, "the backlog is small");
}

#[test]
fn a_held_producer_counts_as_in_use_until_it_is_dropped_and_times_out() {
    let node = with_quota(BacklogQuotaPolicy::HoldProducers);
    let producer = node.producer();
    fill(&node, &producer);
    let receipt = node.ok(producer.message("held").enqueue());
    assert_eq!(node.error_kind(node.broker.delete_topic("orders")), ErrorKind::InUse);
    drop(producer);
    node.pass(31 * SECOND, SECOND);
    assert_eq!(node.error_kind(receipt), ErrorKind::LimitExceeded);
    node.ok(node.broker.delete_topic("orders"));
}

#[test]
fn a_producer_that_is_backing_off_does_not_recreate_a_deleted_topic() {
    for is_recreated in [false, true] {
        let node = with_quota(BacklogQuotaPolicy::RefuseProducers);
        let producer = node.producer();
        fill(&node, &producer);
        node.ok(node.broker.force_delete_topic("orders"));
        if is_recreated {
            node.ok(node.broker.create_topic("orders"));
        }
        node.pass(5 * SECOND, SECOND);
        assert_eq!(node.done(producer.flush()), Err(SendError::Closed(CloseReason::Deleted)));
        assert_eq!(node.ok(node.broker.topics()).len(), usize::from(is_recreated));
    }
}

#[test]
fn a_refused_producer_stops_only_if_a_message_times_out() {
    let node = with_quota(BacklogQuotaPolicy::RefuseProducers);
    let (idle, sending) = (node.producer(), node.producer());
    fill(&node, &sending);
    node.pass(2 * MINUTE, SECOND);
    node.drain(&node.consumer());
    node.advance(SECOND);
    node.send(&idle, "hello");
    let error = node.error(sending.message("hello").send());
    assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::Closed, false));
    assert!(error.to_string().contains("create a new one") && error.to_string().contains("quota"), "{error}");
}

#[test]
fn close_does_not_wait_out_the_timeout_of_a_dropped_held_producer() {
    let node = with_quota(BacklogQuotaPolicy::HoldProducers);
    fill(&node, &node.producer());
    let mut closing = pin!(node.broker.close());
    assert!(node.poll(closing.as_mut()).is_pending());
    node.advance(SECOND);
    assert_eq!(node.error_kind(closing), ErrorKind::LimitExceeded);
}
