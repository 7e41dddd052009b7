//! Detecting that another broker has fenced a topic, and reopening it.

use std::time::Duration;

use folio_broker::client::{Producer, ProducerSettings};
use folio_broker::{AccessMode, CloseReason, ProducerOptions, SubscriptionType, TopicError};

use crate::support::clients::{consumer, deduplicated, numbers, receive};
use crate::support::node::{ConsumerEvent, TestNode, join, producer, publish, request_producer, watch};

/// Opens and unloads the topic on another broker, which fences it on this one.
fn fence(node: &TestNode) {
    let other = node.successor();
    drop(other.topic());
    other.unload();
}

#[test]
fn failed_ack_write_detects_fencing_and_the_topic_reopens() {
    let node = TestNode::new(deduplicated());
    let (topic, one) = node.topic_with(10);
    drop(one);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (recorder, handle) = join(&subscription, "one", 5);
    node.run();
    fence(&node);
    handle.acknowledge(recorder.positions()).unwrap();
    node.advance(Duration::from_secs(5));
    let reopened = node.topic();
    assert!(
        recorder.take().contains(&ConsumerEvent::Closed(CloseReason::Fenced)),
        "the consumer is notified of the fencing"
    );
    let (recorder, _handle) = join(&node.subscribe(&reopened, SubscriptionType::Exclusive), "one", 100);
    node.run();
    assert_eq!(recorder.entries(), (0..10).collect::<Vec<_>>());
}

/// The next consumer receives every message whose acknowledgement was not persisted.
#[test]
fn client_consumer_reopens_a_fenced_topic() {
    let node = TestNode::new(deduplicated());
    let (producer, first) =
        (Producer::new(&node.broker, "orders", ProducerSettings::default()), consumer(&node, 10));
    (0..3).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    drop(producer);
    node.run();
    fence(&node);
    let message = first.try_receive().unwrap().unwrap();
    first.acknowledge(&message).unwrap();
    node.advance(Duration::from_secs(5));
    drop(first);
    assert_eq!(receive(&node, &consumer(&node, 10)), numbers(0..3));
}

/// An exclusive producer writes the topic epoch, and that write fails.
#[test]
fn exclusive_producer_detects_fencing_and_the_topic_reopens() {
    let node = TestNode::new(deduplicated());
    drop(node.topic_with(10));
    node.run();
    fence(&node);
    let mut options = ProducerOptions::named("me");
    options.access = AccessMode::Exclusive;
    let request_producer = || {
        let (_, request) = request_producer(&node.topic(), options.clone());
        node.run();
        request.result()
    };
    assert!(request_producer().is_err());
    assert!(request_producer().is_ok());
}

/// Consumers are closed as fenced, not as terminated, and the reopened topic accepts messages.
#[test]
fn termination_that_fails_through_fencing_leaves_the_topic_writable() {
    let node = TestNode::new(deduplicated());
    let (topic, one) = node.topic_with(10);
    drop(one);
    let (recorder, _handle) = join(&node.subscribe(&topic, SubscriptionType::Exclusive), "one", 100);
    node.run();
    fence(&node);
    let terminated = watch(topic.terminate());
    node.run();
    assert!(matches!(terminated.result(), Err(TopicError::Ledger(_))));
    assert_eq!(
        (topic.closed(), recorder.take().pop()),
        (Some(CloseReason::Fenced), Some(ConsumerEvent::Closed(CloseReason::Fenced)))
    );
    let (listener, mut one) = producer(&node.topic(), "one");
    publish(&mut one, [10]);
    node.run();
    assert_eq!(listener.take().len(), 1);
}
