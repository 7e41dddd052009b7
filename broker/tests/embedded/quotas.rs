//! The backlog quota while producers are connected.

use std::pin::pin;

use bytes::Bytes;
use folio_broker::client::{Producer, ProducerSettings, SendError};
use folio_broker::{BacklogQuotaPolicy, CloseReason, ErrorKind, TopicPolicies};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::house::House;

const QUOTA: u64 = 1 << 20;
const PAYLOAD: Bytes = Bytes::from_static(&[7; 10_000]);

/// Returns a broker whose topic has a subscription and a quota.
fn with_quota(policy: BacklogQuotaPolicy) -> House {
    let house = broker();
    drop(house.consumer());
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().backlog_quota(QUOTA, policy)));
    house
}

/// Sends until a message is not stored at once, or 1,000 are. Returns the number stored.
fn fill(house: &House, producer: &Producer) -> usize {
    (0..1_000).take_while(|_| house.poll(pin!(producer.message(PAYLOAD).send())).is_ready()).count()
}

#[test]
fn a_connected_producer_exceeds_the_quota_only_by_what_is_in_flight() {
    for policy in [BacklogQuotaPolicy::HoldProducers, BacklogQuotaPolicy::RefuseProducers] {
        for in_flight in [1, 50] {
            let house = with_quota(policy);
            let producer = house.ok(house.broker.producer("orders").max_pending(in_flight));
            while house.poll(pin!(producer.message(PAYLOAD).enqueue())).is_ready() {}
            let statistics = house.topic().statistics();
            let overshoot = statistics.bytes - QUOTA;
            let entry_bytes = statistics.bytes.div_ceil(statistics.messages);
            assert!(overshoot <= in_flight as u64 * entry_bytes, "{policy:?}: {overshoot} bytes");
        }
    }
}

#[test]
fn drop_oldest_keeps_up_with_a_connected_producer() {
    let house = with_quota(BacklogQuotaPolicy::DropOldest);
    let (producer, topic) = (house.producer(), house.topic());
    for sent in 1..=1_000 {
        house.send(&producer, PAYLOAD);
        house.run();
        let backlog = topic.subscriptions()[0].backlog;
        assert!((sent.min(104)..=119).contains(&backlog), "{backlog} entries after {sent}");
    }
}

#[test]
fn held_producers_resume_within_a_second_of_the_backlog_being_consumed() {
    let house = with_quota(BacklogQuotaPolicy::HoldProducers);
    let connected = house.producer();
    assert_eq!(fill(&house, &connected), 105);
    let mut connecting = pin!(house.broker.producer("orders").into_future());
    assert!(house.poll(connecting.as_mut()).is_pending());
    house.pass(HOUR, SECOND);
    let legacy = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let sent = legacy.send("held").unwrap();
    house.wait(SECOND);
    assert_eq!(house.topic().statistics().messages, 105);

    let consumer = house.consumer();
    assert_eq!(house.drain(&consumer).len(), 105);
    house.wait(SECOND);
    house.ok(connecting);
    house.ok(sent);
    house.ok(connected.flush());
    assert_eq!(house.drain(&consumer).len(), 2);
}

#[test]
fn a_producer_that_gives_up_names_the_quota() {
    let house = with_quota(BacklogQuotaPolicy::HoldProducers);
    let built = house.producer();
    fill(&house, &built);
    let legacy = Producer::new(&house.broker, "orders", ProducerSettings::default());
    let sent = legacy.send("held").unwrap();
    house.pass(MINUTE, SECOND);
    assert_eq!(house.done(sent), Err(SendError::Closed(CloseReason::Quota)));

    let mut closing = pin!(house.broker.close());
    assert!(house.poll(closing.as_mut()).is_pending());
    house.wait(SECOND);
    assert_eq!(house.error_kind(closing), ErrorKind::LimitExceeded, "a queued message was not stored");
    assert_eq!(house.done(built.flush()), Err(SendError::Closed(CloseReason::Quota)));
}

#[test]
fn a_quota_reaches_an_open_topic_and_lifting_it_releases_the_producers() {
    let house = broker();
    drop(house.consumer());
    let producer = house.producer();
    assert_eq!(fill(&house, &producer), 1_000);
    let set = |policy| {
        house.ok(house.broker.set_policies("orders", TopicPolicies::new().backlog_quota(QUOTA, policy)));
    };
    set(BacklogQuotaPolicy::RefuseProducers);
    assert_eq!(house.error_kind(house.broker.producer("orders")), ErrorKind::LimitExceeded);
    set(BacklogQuotaPolicy::HoldProducers);
    house.wait(SECOND);
    assert_eq!(fill(&house, &producer), 0);
    house.ok(house.broker.set_policies("orders", TopicPolicies::new()));
    house.ok(producer.flush());
    assert_eq!(house.topic().statistics().messages, 1_001);
}

#[test]
fn the_quota_holds_when_consumed_messages_had_other_sizes() {
    let large = Bytes::from(vec![7; 200_000]);
    for policy in [BacklogQuotaPolicy::HoldProducers, BacklogQuotaPolicy::DropOldest] {
        let house = with_quota(policy);
        let (consumer, producer, topic) = (house.consumer(), house.producer(), house.topic());
        for _ in 0..10 {
            house.send_numbers(&producer, 0..1_000);
            house.drain(&consumer);
        }
        drop(consumer);
        for _ in 0..50 {
            let _stored = house.poll(pin!(producer.message(large.clone()).send()));
        }
        house.run();
        assert!(
            (5..=6).contains(&topic.subscriptions()[0].backlog),
            "{policy:?}: {:?}",
            topic.subscriptions()
        );
    }

    let house = with_quota(BacklogQuotaPolicy::HoldProducers);
    let (consumer, producer) = (house.consumer(), house.producer());
    for _ in 0..50 {
        house.send(&producer, large.clone());
        house.drain(&consumer);
    }
    house.send_numbers(&producer, 0..100);
    house.wait(MINUTE);
    house.send(&producer, "the backlog is small");
}

#[test]
fn a_held_producer_counts_as_in_use_until_it_is_dropped_and_times_out() {
    let house = with_quota(BacklogQuotaPolicy::HoldProducers);
    let producer = house.producer();
    fill(&house, &producer);
    let receipt = house.ok(producer.message("held").enqueue());
    assert_eq!(house.error_kind(house.broker.delete_topic("orders")), ErrorKind::InUse);
    drop(producer);
    house.pass(31 * SECOND, SECOND);
    assert_eq!(house.error_kind(receipt), ErrorKind::LimitExceeded);
    house.ok(house.broker.delete_topic("orders"));
}

#[test]
fn a_producer_that_is_backing_off_does_not_recreate_a_deleted_topic() {
    for is_recreated in [false, true] {
        let house = with_quota(BacklogQuotaPolicy::RefuseProducers);
        let producer = house.producer();
        fill(&house, &producer);
        house.ok(house.broker.force_delete_topic("orders"));
        if is_recreated {
            house.ok(house.broker.create_topic("orders"));
        }
        house.pass(5 * SECOND, SECOND);
        assert_eq!(house.done(producer.flush()), Err(SendError::Closed(CloseReason::Deleted)));
        assert_eq!(house.ok(house.broker.topics()).len(), usize::from(is_recreated));
    }
}

#[test]
fn a_refused_producer_stops_only_if_a_message_times_out() {
    let house = with_quota(BacklogQuotaPolicy::RefuseProducers);
    let (idle, sending) = (house.producer(), house.producer());
    fill(&house, &sending);
    house.pass(2 * MINUTE, SECOND);
    house.drain(&house.consumer());
    house.wait(SECOND);
    house.send(&idle, "hello");
    let error = house.error(sending.message("hello").send());
    assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::Closed, false));
    assert!(error.to_string().contains("create a new one") && error.to_string().contains("quota"), "{error}");
}

#[test]
fn close_does_not_wait_out_the_timeout_of_a_dropped_held_producer() {
    let house = with_quota(BacklogQuotaPolicy::HoldProducers);
    fill(&house, &house.producer());
    let mut closing = pin!(house.broker.close());
    assert!(house.poll(closing.as_mut()).is_pending());
    house.wait(SECOND);
    assert_eq!(house.error_kind(closing), ErrorKind::LimitExceeded);
}
