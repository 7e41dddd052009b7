//! The receiver queue's limits, and the errors that consumers report.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use folio_broker::client::{Consumer, ConsumerSettings, ReceiveError};
use folio_broker::{AckError, ErrorKind, SubscriptionType, TopicOptions};
use folio_ledger::storage::StoreError;
use futures_core::FusedStream;

use crate::helpers::{MINUTE, SECOND, broker};
use crate::support::clients::WakeCounter;
use crate::support::node::TestNode;

#[test]
fn a_default_consumer_prefetches_a_bounded_number_of_bytes() {
    let payload = Bytes::from(vec![7; 4 << 20]);
    for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
        let node = broker();
        let consumer = Consumer::join(&node.broker, "orders", "billing", ConsumerSettings::new(kind));
        let subscription = node.ok(consumer.joined());
        let producer = node.producer();
        for _ in 0..12 {
            node.send(&producer, payload.clone());
        }
        node.run();
        let prefetched = || subscription.statistics().delivered;
        assert_eq!(prefetched(), 4, "{kind:?}: 16 MiB");
        // Clearing the queue must resume deliveries too.
        consumer.redeliver();
        node.run();
        assert_eq!(prefetched(), 8, "{kind:?}");
        for received in 1..=12 {
            consumer.acknowledge(&node.ok(consumer.receive())).unwrap();
            node.run();
            assert!(prefetched() - 4 - received <= 4, "{kind:?}");
        }
    }
}

#[test]
fn cancelled_waits_leave_no_wakers_behind() {
    let node = broker();
    let consumer = node.consumer();
    let unattached =
        Consumer::join(&node.broker, "other", "billing", ConsumerSettings::new(SubscriptionType::Shared));
    let producer = node.ok(node.broker.producer("full").max_pending(1));
    let joining =
        Consumer::join(&node.broker, "third", "billing", ConsumerSettings::new(SubscriptionType::Shared));
    let _in_flight = producer.send("first").unwrap();
    let task = Arc::new(WakeCounter::default());
    let poll_once = |future: Pin<&mut dyn Future<Output = ()>>| {
        assert!(future.poll(&mut Context::from_waker(&Waker::from(Arc::clone(&task)))).is_pending());
    };
    let timers = node.timers.pending();
    for _ in 0..100 {
        poll_once(pin!(async { drop(consumer.receive().await) }));
        poll_once(pin!(async { drop(unattached.receive_timeout(MINUTE).await) }));
        poll_once(pin!(async { drop(joining.joined().await) }));
        poll_once(pin!(producer.room()));
        poll_once(pin!(async { drop(producer.message("never sent").send().await) }));
        assert_eq!(Arc::strong_count(&task), 1);
    }
    assert!(node.timers.pending() <= timers + 3, "at most one timer for each consumer");
    node.ok(producer.flush());
    assert_eq!(node.ok(node.broker.existing_topic("full")).statistics().messages, 1);
}

#[test]
fn a_permanent_read_failure_is_reported_and_the_consumer_recovers() {
    for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
        let node = TestNode::uncached(TopicOptions::default());
        let mut consumer =
            node.ok(node.broker.consumer("orders", "billing").configure(|options| options.kind = kind));
        node.storage.fail_reads(true);
        node.send(&node.producer(), "hello");
        let error = node.done(consumer.next()).unwrap().unwrap_err();
        assert_eq!((error.kind(), error.subscription()), (ErrorKind::Storage, Some("billing")));
        assert!(error.to_string().contains("planted"), "{error}");
        assert_eq!(consumer.try_receive(), Ok(None), "each failed read is reported once");
        node.advance(15 * SECOND);
        assert!(matches!(consumer.try_receive(), Err(ReceiveError::Read(_))));
        node.storage.fail_reads(false);
        node.advance(MINUTE);
        assert_eq!(node.done(consumer.next()).unwrap().unwrap().payload, "hello");
    }
}

#[test]
fn a_retryable_read_failure_is_reported_only_if_it_lasts() {
    let node = TestNode::uncached(TopicOptions::default());
    let consumer = node.consumer();
    node.storage.hold_reads(true);
    node.send(&node.producer(), "hello");
    let drop_read = || {
        node.run();
        assert_eq!(node.storage.held_reads(), 1);
        node.storage.hold_reads(true);
        node.run();
    };
    drop_read();
    assert_eq!(consumer.try_receive(), Ok(None));
    node.advance(15 * SECOND);
    drop_read();
    let error = consumer.try_receive().unwrap_err();
    assert_eq!(
        (error.is_retryable(), error),
        (true, ReceiveError::Read(folio_ledger::ReadError::Storage(StoreError::Dropped)))
    );
}

#[test]
fn a_message_of_another_subscription_is_not_acknowledged() {
    let node = broker();
    let own = node.consumer();
    let others = [("other", "billing"), ("orders", "audit")];
    let others = others.map(|(topic, subscription)| node.ok(node.broker.consumer(topic, subscription)));
    node.send(&node.producer(), "own");
    node.send(&node.ok(node.broker.producer("other")), "other");
    let message = node.ok(own.receive());
    for other in &others {
        let foreign = node.ok(other.receive());
        assert_eq!(own.acknowledge(&foreign), Err(AckError::OtherSubscription));
        assert_eq!(own.acknowledge_up_to(&foreign), Err(AckError::OtherSubscription));
        own.negative_acknowledge_after(&foreign, SECOND);
        node.advance(SECOND);
        assert_eq!((node.ok(own.backlog()), own.try_receive()), (1, Ok(None)));
    }
    // The message stays valid for the subscription's next consumer, even after an unload.
    drop(own);
    node.unload();
    let next = node.consumer();
    assert_eq!((next.acknowledge(&message), node.ok(next.backlog())), (Ok(()), 0));
}

#[test]
fn the_stream_ends_without_an_error_when_it_is_stopped_or_the_topic_ends() {
    let node = broker();
    let (mut consumer, mut stopped) = (node.consumer(), node.ok(node.broker.consumer("orders", "audit")));
    node.send(&node.producer(), "last");
    stopped.stop();
    assert!(node.done(stopped.next()).is_none());
    node.ok(node.broker.terminate_topic("orders"));
    assert_eq!(node.done(consumer.next()).unwrap().unwrap().payload, "last");
    assert!(node.done(consumer.next()).is_none());
    assert_eq!(node.error_kind(node.broker.producer("orders")), ErrorKind::Terminated);
}

#[test]
fn a_busy_subscription_and_conflicting_settings_are_reported_at_once() {
    let node = broker();
    let _first = node.consumer();
    let (broker, builder) = (&node.broker, node.broker.consumer("orders", "audit"));
    assert_eq!(node.error_kind(broker.consumer("orders", "billing")), ErrorKind::InUse);
    assert_eq!(node.error_kind(broker.consumer("orders", "billing").shared()), ErrorKind::InUse);
    let invalid = [
        (builder.clone().dead_letter(3), "`shared` or `key_shared`"),
        (builder.clone().shared().dead_letter_to("orders", 3), "must differ"),
        (builder.clone().shared().dead_letter_to("", 3), "1 to 500 bytes"),
        (builder.ack_timeout(std::time::Duration::ZERO), "greater than 0"),
        (broker.reader("orders").shared(), "a reader cannot"),
    ];
    for (builder, cause) in invalid {
        let error = node.error(builder);
        assert!(error.kind() == ErrorKind::InvalidInput && error.to_string().contains(cause), "{error}");
    }
    assert_eq!(node.topic().subscriptions().len(), 1);
}

#[test]
fn close_persists_the_acknowledgements() {
    let node = broker();
    let consumer = node.consumer();
    node.send_numbers(&node.producer(), 0..3);
    for message in &node.available(&consumer)[..2] {
        consumer.acknowledge(message).unwrap();
        node.run();
    }
    node.ok(consumer.close());
    let next = node.next_at_same_time();
    assert_eq!(next.drain(&next.consumer()), ["2"]);
}

#[test]
fn receive_timeout_waits_for_the_whole_time() {
    let node = broker();
    let consumer = node.consumer();
    let mut receive = pin!(consumer.receive_timeout(2 * SECOND));
    for _ in 0..2 {
        assert!(node.poll(receive.as_mut()).is_pending());
        node.advance(SECOND);
    }
    assert!(matches!(node.poll(receive), Poll::Ready(Ok(None))));
}

#[test]
fn a_consumer_that_joins_after_a_seek_refuses_only_earlier_messages() {
    let node = broker();
    let builder = node.broker.consumer("orders", "billing").shared();
    let first = node.ok(builder.clone());
    let position = node.send(&node.producer(), "hello");
    let before = node.ok(first.receive());
    node.ok(first.seek(position));
    node.advance(SECOND);
    let (after, second) = (node.ok(first.receive()), node.ok(builder));
    assert_eq!(second.acknowledge(&before), Err(AckError::Moved));
    node.ok(node.broker.unload_topic("orders"));
    assert_eq!(first.acknowledge(&before), Err(AckError::Moved));
    node.ok(second.joined());
    assert_eq!((second.acknowledge(&after), node.ok(second.backlog())), (Ok(()), 0));
}

#[test]
fn a_raw_payload_that_is_a_valid_entry_is_received_unchanged() {
    let node = TestNode::built(crate::support::raw());
    let consumer = node.consumer();
    let mut metadata = folio_wire::Metadata::new("inner", 7, 1_000);
    metadata.properties = (&[("name", "value")]).into();
    let payload = folio_wire::Entry::new(metadata, b"inner").encode().unwrap();
    node.send(&node.producer(), payload.clone());
    let message = node.ok(consumer.receive());
    assert_eq!((&message.payload[..], message.number, message.property("name")), (&payload[..], 0, None));
    assert_eq!(node.error_kind(consumer.seek_to_time(std::time::UNIX_EPOCH)), ErrorKind::InvalidInput);
}

#[test]
fn a_seek_resumes_a_consumer_that_has_reached_the_end_of_a_terminated_topic() {
    let node = broker();
    let mut consumer = node.consumer();
    let position = node.send(&node.producer(), "last");
    node.ok(node.broker.terminate_topic("orders"));
    for _ in 0..2 {
        assert_eq!(node.done(consumer.next()).unwrap().unwrap().payload, "last");
        assert!(node.done(consumer.next()).is_none() && consumer.is_terminated());
        node.ok(consumer.seek(position));
        node.advance(SECOND);
        assert!(!consumer.is_terminated());
    }
    assert_eq!(node.ok(consumer.receive()).payload, "last");
}

#[test]
fn a_seek_invalidates_the_earlier_messages_of_a_consumer_that_is_reconnecting() {
    let node = broker();
    let consumer = node.consumer();
    let position = node.send(&node.producer(), "hello");
    let (before, subscription) = (node.ok(consumer.receive()), node.ok(consumer.joined()));
    for _ in 0..2 {
        node.ok(subscription.seek(position));
        assert!(consumer.subscription().is_none());
    }
    node.advance(SECOND);
    assert_eq!(consumer.acknowledge(&before), Err(AckError::Moved));
    assert_eq!(node.drain(&consumer), ["hello"]);
}

#[test]
fn a_message_of_another_store_without_an_id_is_not_acknowledged() {
    let [node, other] = [broker(), broker()];
    let [(consumer, own), (_, foreign)] = [&node, &other].map(|node| {
        let consumer = node.consumer();
        node.send(&node.producer(), "hello");
        let message = node.ok(consumer.receive());
        (consumer, message)
    });
    assert_eq!(consumer.acknowledge(&foreign), Err(AckError::OtherSubscription));
    let node = node.restart();
    assert_eq!(node.consumer().acknowledge(&own), Ok(()));
}

#[test]
fn close_fails_if_acknowledgements_exceed_the_size_of_the_cursor() {
    let mut options = TopicOptions::default();
    options.ledger.max_cursor_bytes = 1;
    let node = TestNode::built(options);
    let consumer = node.consumer();
    node.send_numbers(&node.producer(), 0..3);
    consumer.acknowledge(&node.available(&consumer)[1]).unwrap();

    assert_eq!(node.error_kind(consumer.close()), ErrorKind::LimitExceeded);
    node.ok(node.ok(node.broker.reader("orders")).close());
}
