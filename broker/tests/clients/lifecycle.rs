//! The client lifecycle: connecting, flushing, reconnecting, being replaced, and broker shutdown.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use folio_broker::client::{
    Consumer, ConsumerSettings, Outgoing, Producer, ProducerSettings, ReceiveError, SendError, Sent,
};
use folio_broker::{
    AckError, CloseReason, InitialPosition, PublishError, Published, SubscribeError, SubscriptionType,
    TopicError,
};
use folio_ledger::Position;
use folio_ledger::storage::StoreError;

use crate::support::clients::{WakeCounter, consumer, deduplicated, numbers, poll_now, receive};
use crate::support::node::{TestNode, watch};

fn send_all(producer: &Producer, numbers: std::ops::Range<u32>) -> Vec<Sent> {
    numbers.map(|n| producer.send(n.to_string()).unwrap()).collect()
}

fn are_stored(sent: &mut [Sent]) -> bool {
    sent.iter_mut().all(|sent| matches!(poll_now(sent), Poll::Ready(Ok(_))))
}

/// This holds even if the producer had not connected yet.
#[test]
fn shutdown_stores_the_messages_of_a_dropped_producer() {
    for is_connected in [false, true] {
        let node = TestNode::new(deduplicated());
        let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
        if is_connected {
            node.run();
        }
        let mut sent = send_all(&producer, 0..100);
        drop(producer);
        let shutdown = watch(node.broker.close());
        assert!(shutdown.is_pending(), "messages are in flight");
        assert_eq!(node.try_topic().err(), Some(TopicError::Shut), "new requests are already refused");
        node.run();
        shutdown.result().unwrap();
        assert!(are_stored(&mut sent));
        let next = node.successor();
        assert_eq!(receive(&next, &consumer(&next, 10)), numbers(0..100));
    }
}

/// Otherwise a producer that keeps sending could delay the shutdown indefinitely.
#[test]
fn sends_are_refused_once_shutdown_begins() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let mut sent = send_all(&producer, 0..10);
    let shutdown = watch(node.broker.close());
    let refused = Poll::Ready(Err(SendError::Topic(TopicError::Shut)));
    assert_eq!(poll_now(&mut producer.send("late").unwrap()), refused);
    node.run();
    shutdown.result().unwrap();
    assert!(are_stored(&mut sent));
    assert_eq!(poll_now(&mut producer.send("later").unwrap()), refused);
}

#[test]
fn shutdown_completes_when_producers_give_up_on_failing_storage() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    node.run();
    node.storage.fail_appends(0, std::iter::repeat_n(StoreError::Full, 1_000));
    let mut sent = producer.send("0").unwrap();
    let shutdown = watch(node.broker.close());
    (0..29).for_each(|_| node.advance(Duration::from_secs(1)));
    assert!(shutdown.is_pending());
    (0..5).for_each(|_| node.advance(Duration::from_secs(1)));
    assert_eq!(poll_now(&mut sent), Poll::Ready(Err(SendError::Closed(CloseReason::NotStored))));
    assert_eq!(shutdown.result().unwrap_err().kind(), folio_broker::ErrorKind::Storage);
}

#[test]
fn flush_waits_for_earlier_sends_and_reports_their_errors_until_they_are_cleared() {
    let mut options = deduplicated();
    options.max_message_bytes = 100;
    let node = TestNode::new(options);
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    node.run();
    assert_eq!(poll_now(&mut producer.flush()), Poll::Ready(Ok(())), "nothing was sent");
    drop(send_all(&producer, 0..10));
    let mut first = producer.flush();
    drop(producer.send(vec![0; 200]).unwrap());
    let mut second = producer.flush();
    drop(producer.clear_failed_sends());
    drop(send_all(&producer, 10..20));
    let mut third = producer.flush();
    assert!(poll_now(&mut first).is_pending());
    node.run();
    assert_eq!(poll_now(&mut first), Poll::Ready(Ok(())));
    let too_large = poll_now(&mut second);
    let is_reported =
        matches!(too_large, Poll::Ready(Err(SendError::Refused(PublishError::TooLarge { .. }))));
    assert!(is_reported, "{too_large:?}");
    assert_eq!(poll_now(&mut third), Poll::Ready(Ok(())));
    drop(producer.send_message(Outgoing::new(vec![0; 200])).unwrap());
    node.run();
    for _ in 0..2 {
        assert!(matches!(poll_now(&mut producer.flush()), Poll::Ready(Err(_))), "a flush clears nothing");
    }
    assert_eq!(poll_now(&mut producer.clear_failed_sends()), Poll::Ready(Ok(())));
    assert_eq!(poll_now(&mut producer.flush()), Poll::Ready(Ok(())));
}

#[test]
fn producer_reports_the_last_sequence_id_of_its_name() {
    let node = TestNode::new(deduplicated());
    let settings = || ProducerSettings::named("copier");
    let first = Producer::new(&node.broker, "orders", settings());
    let mut last = first.last_sequence();
    assert!(poll_now(&mut last).is_pending());
    node.run();
    assert_eq!(poll_now(&mut last), Poll::Ready(Ok(None)));
    drop(first.send_numbered(41, "an order").unwrap());
    node.run();
    drop(first);
    node.run();
    let second = Producer::new(&node.broker, "orders", settings());
    node.run();
    assert_eq!(poll_now(&mut second.last_sequence()), Poll::Ready(Ok(Some(41))));
    // The future also completes if the producer is dropped before it connects.
    let mut last = Producer::new(&node.broker, "orders", settings()).last_sequence();
    node.run();
    assert!(poll_now(&mut last).is_ready());
}

/// Idle time does not count towards the producer's retry timeout.
#[test]
fn idle_producer_reconnects_after_every_unload() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    for _ in 0..3 {
        node.run();
        node.unload();
        node.advance(Duration::from_secs(60));
    }
    let mut sent = producer.send("0").unwrap();
    node.run();
    assert!(matches!(poll_now(&mut sent), Poll::Ready(Ok(_))));
}

/// The timer fires just as one attempt to connect completes, and must not time out the next.
#[test]
fn stale_timeout_does_not_stop_a_producer() {
    let node = TestNode::new(deduplicated());
    let mut settings = ProducerSettings::default();
    settings.patience = Duration::from_millis(500);
    let producer = Producer::new(&node.broker, "orders", settings);
    node.dispatcher.run_all();
    node.worker.run_all();
    let closed = watch(node.broker.unload_topic("orders"));
    node.worker.run_all();
    node.timers.advance(Duration::from_millis(500));
    node.run();
    closed.result().unwrap();
    let mut sent = producer.send("0").unwrap();
    node.run();
    assert!(matches!(poll_now(&mut sent), Poll::Ready(Ok(_))));
}

/// The first producer's epoch has grown with each reconnect. It is still replaced, and stays closed.
#[test]
fn newest_producer_takes_over_a_name_despite_earlier_reconnects() {
    let node = TestNode::new(deduplicated());
    let settings = || ProducerSettings::named("copier");
    let first = Producer::new(&node.broker, "orders", settings());
    for _ in 0..60 {
        node.run();
        node.unload();
        node.advance(Duration::from_secs(1));
    }
    let second = Producer::new(&node.broker, "orders", settings());
    let mut sent = second.send("0").unwrap();
    node.run();
    assert!(matches!(poll_now(&mut sent), Poll::Ready(Ok(Published::At(_)))));
    let replaced = Poll::Ready(Err(SendError::Closed(CloseReason::Replaced)));
    assert_eq!(poll_now(&mut first.send("1").unwrap()), replaced);
    node.unload();
    node.advance(Duration::from_secs(1));
    let mut sent = second.send("2").unwrap();
    node.run();
    assert!(matches!(poll_now(&mut sent), Poll::Ready(Ok(Published::At(_)))));
}

/// A consumer that starts at the latest position receives everything that is sent after `joined` completes.
#[test]
fn joined_completes_when_the_consumer_connects_or_is_refused() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    drop(send_all(&producer, 0..5));
    node.run();
    let join = || {
        let settings = ConsumerSettings::new(SubscriptionType::Exclusive).starting(InitialPosition::Latest);
        Consumer::join(&node.broker, "orders", "audit", settings)
    };
    let counter = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&counter));
    let first = join();
    let mut joined = pin!(first.joined());
    let mut poll = || joined.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(poll().is_pending());
    node.run();
    assert!(counter.0.load(Ordering::Relaxed) > 0);
    assert!(matches!(poll(), Poll::Ready(Ok(_))));
    drop(send_all(&producer, 5..10));
    assert_eq!(receive(&node, &first), numbers(5..10));
    let second = join();
    node.run();
    let refused = ReceiveError::Subscribe(SubscribeError::Busy);
    assert!(matches!(poll_now(&mut second.joined()), Poll::Ready(Err(error)) if error == refused));
}

/// Such an acknowledgement could delete a message that the seek must redeliver.
#[test]
fn message_received_before_a_seek_cannot_be_acked_after_it() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    drop(send_all(&producer, 0..10));
    let consumer = consumer(&node, 100);
    node.run();
    let all: Vec<_> = std::iter::from_fn(|| consumer.try_receive().unwrap()).collect();
    assert_eq!(all.len(), 10);
    // A reconnect without a seek keeps the messages valid.
    node.unload();
    node.advance(Duration::from_secs(1));
    consumer.acknowledge_up_to(&all[4]).unwrap();
    let subscription = consumer.subscription().unwrap();
    let seek = watch(subscription.seek(Position::EARLIEST));
    node.run();
    node.advance(Duration::from_secs(1));
    seek.result().unwrap();
    assert_eq!(consumer.acknowledge_up_to(&all[9]), Err(AckError::Moved));
    assert_eq!(consumer.acknowledge(&all[0]), Err(AckError::Moved));
    assert_eq!(receive(&node, &consumer), numbers(0..10));
}
