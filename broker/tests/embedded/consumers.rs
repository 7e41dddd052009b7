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
use crate::support::clients::Alarm;
use crate::support::house::House;

#[test]
fn a_default_consumer_prefetches_a_bounded_number_of_bytes() {
    let payload = Bytes::from(vec![7; 4 << 20]);
    for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
        let house = broker();
        let consumer = Consumer::join(&house.broker, "orders", "billing", ConsumerSettings::new(kind));
        let subscription = house.ok(consumer.joined());
        let producer = house.producer();
        for _ in 0..12 {
            house.send(&producer, payload.clone());
        }
        house.run();
        let prefetched = || subscription.statistics().delivered;
        assert_eq!(prefetched(), 4, "{kind:?}: 16 MiB");
        // Clearing the queue must resume deliveries too.
        consumer.redeliver();
        house.run();
        assert_eq!(prefetched(), 8, "{kind:?}");
        for received in 1..=12 {
            consumer.acknowledge(&house.ok(consumer.receive())).unwrap();
            house.run();
            assert!(prefetched() - 4 - received <= 4, "{kind:?}");
        }
    }
}

#[test]
fn cancelled_waits_leave_no_wakers_behind() {
    let house = broker();
    let consumer = house.consumer();
    let unattached =
        Consumer::join(&house.broker, "other", "billing", ConsumerSettings::new(SubscriptionType::Shared));
    let producer = house.ok(house.broker.producer("full").max_pending(1));
    let joining =
        Consumer::join(&house.broker, "third", "billing", ConsumerSettings::new(SubscriptionType::Shared));
    let _in_flight = producer.send("first").unwrap();
    let task = Arc::new(Alarm::default());
    let poll_once = |future: Pin<&mut dyn Future<Output = ()>>| {
        assert!(future.poll(&mut Context::from_waker(&Waker::from(Arc::clone(&task)))).is_pending());
    };
    let timers = house.timers.pending();
    for _ in 0..100 {
        poll_once(pin!(async { drop(consumer.receive().await) }));
        poll_once(pin!(async { drop(unattached.receive_timeout(MINUTE).await) }));
        poll_once(pin!(async { drop(joining.joined().await) }));
        poll_once(pin!(producer.room()));
        poll_once(pin!(async { drop(producer.message("never sent").send().await) }));
        assert_eq!(Arc::strong_count(&task), 1);
    }
    assert!(house.timers.pending() <= timers + 3, "at most one timer for each consumer");
    house.ok(producer.flush());
    assert_eq!(house.ok(house.broker.existing_topic("full")).statistics().messages, 1);
}

#[test]
fn a_permanent_read_failure_is_reported_and_the_consumer_recovers() {
    for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
        let house = House::uncached(TopicOptions::default());
        let mut consumer =
            house.ok(house.broker.consumer("orders", "billing").configure(|options| options.kind = kind));
        house.shelf.fail(true);
        house.send(&house.producer(), "hello");
        let error = house.done(consumer.next()).unwrap().unwrap_err();
        assert_eq!((error.kind(), error.subscription()), (ErrorKind::Storage, Some("billing")));
        assert!(error.to_string().contains("planted"), "{error}");
        assert_eq!(consumer.try_receive(), Ok(None), "each failed read is reported once");
        house.wait(15 * SECOND);
        assert!(matches!(consumer.try_receive(), Err(ReceiveError::Read(_))));
        house.shelf.fail(false);
        house.wait(MINUTE);
        assert_eq!(house.done(consumer.next()).unwrap().unwrap().payload, "hello");
    }
}

#[test]
fn a_retryable_read_failure_is_reported_only_if_it_lasts() {
    let house = House::uncached(TopicOptions::default());
    let consumer = house.consumer();
    house.shelf.wait(true);
    house.send(&house.producer(), "hello");
    let drop_read = || {
        house.run();
        assert_eq!(house.shelf.held_reads(), 1);
        house.shelf.wait(true);
        house.run();
    };
    drop_read();
    assert_eq!(consumer.try_receive(), Ok(None));
    house.wait(15 * SECOND);
    drop_read();
    let error = consumer.try_receive().unwrap_err();
    assert_eq!(
        (error.is_retryable(), error),
        (true, ReceiveError::Read(folio_ledger::ReadError::Storage(StoreError::Dropped)))
    );
}

#[test]
fn a_message_of_another_subscription_is_not_acknowledged() {
    let house = broker();
    let own = house.consumer();
    let others = [("other", "billing"), ("orders", "audit")];
    let others = others.map(|(topic, subscription)| house.ok(house.broker.consumer(topic, subscription)));
    house.send(&house.producer(), "own");
    house.send(&house.ok(house.broker.producer("other")), "other");
    let message = house.ok(own.receive());
    for other in &others {
        let foreign = house.ok(other.receive());
        assert_eq!(own.acknowledge(&foreign), Err(AckError::OtherSubscription));
        assert_eq!(own.acknowledge_up_to(&foreign), Err(AckError::OtherSubscription));
        own.negative_acknowledge_after(&foreign, SECOND);
        house.wait(SECOND);
        assert_eq!((house.ok(own.backlog()), own.try_receive()), (1, Ok(None)));
    }
    // The message stays valid for the subscription's next consumer, even after an unload.
    drop(own);
    house.unload();
    let next = house.consumer();
    assert_eq!((next.acknowledge(&message), house.ok(next.backlog())), (Ok(()), 0));
}

#[test]
fn the_stream_ends_without_an_error_when_it_is_stopped_or_the_topic_ends() {
    let house = broker();
    let (mut consumer, mut stopped) = (house.consumer(), house.ok(house.broker.consumer("orders", "audit")));
    house.send(&house.producer(), "last");
    stopped.stop();
    assert!(house.done(stopped.next()).is_none());
    house.ok(house.broker.terminate_topic("orders"));
    assert_eq!(house.done(consumer.next()).unwrap().unwrap().payload, "last");
    assert!(house.done(consumer.next()).is_none());
    assert_eq!(house.error_kind(house.broker.producer("orders")), ErrorKind::Terminated);
}

#[test]
fn a_busy_subscription_and_conflicting_settings_are_reported_at_once() {
    let house = broker();
    let _first = house.consumer();
    let (broker, builder) = (&house.broker, house.broker.consumer("orders", "audit"));
    assert_eq!(house.error_kind(broker.consumer("orders", "billing")), ErrorKind::InUse);
    assert_eq!(house.error_kind(broker.consumer("orders", "billing").shared()), ErrorKind::InUse);
    let invalid = [
        (builder.clone().dead_letter(3), "`shared` or `key_shared`"),
        (builder.clone().shared().dead_letter_to("orders", 3), "must differ"),
        (builder.clone().shared().dead_letter_to("", 3), "1 to 500 bytes"),
        (builder.ack_timeout(std::time::Duration::ZERO), "greater than 0"),
        (broker.reader("orders").shared(), "a reader cannot"),
    ];
    for (builder, cause) in invalid {
        let error = house.error(builder);
        assert!(error.kind() == ErrorKind::InvalidInput && error.to_string().contains(cause), "{error}");
    }
    assert_eq!(house.topic().subscriptions().len(), 1);
}

#[test]
fn close_persists_the_acknowledgements() {
    let house = broker();
    let consumer = house.consumer();
    house.send_numbers(&house.producer(), 0..3);
    for message in &house.available(&consumer)[..2] {
        consumer.acknowledge(message).unwrap();
        house.run();
    }
    house.ok(consumer.close());
    let next = house.next_at_same_time();
    assert_eq!(next.drain(&next.consumer()), ["2"]);
}

#[test]
fn receive_timeout_waits_for_the_whole_time() {
    let house = broker();
    let consumer = house.consumer();
    let mut receive = pin!(consumer.receive_timeout(2 * SECOND));
    for _ in 0..2 {
        assert!(house.poll(receive.as_mut()).is_pending());
        house.wait(SECOND);
    }
    assert!(matches!(house.poll(receive), Poll::Ready(Ok(None))));
}

#[test]
fn a_consumer_that_joins_after_a_seek_refuses_only_earlier_messages() {
    let house = broker();
    let builder = house.broker.consumer("orders", "billing").shared();
    let first = house.ok(builder.clone());
    let position = house.send(&house.producer(), "hello");
    let before = house.ok(first.receive());
    house.ok(first.seek(position));
    house.wait(SECOND);
    let (after, second) = (house.ok(first.receive()), house.ok(builder));
    assert_eq!(second.acknowledge(&before), Err(AckError::Moved));
    house.ok(house.broker.unload_topic("orders"));
    assert_eq!(first.acknowledge(&before), Err(AckError::Moved));
    house.ok(second.joined());
    assert_eq!((second.acknowledge(&after), house.ok(second.backlog())), (Ok(()), 0));
}

#[test]
fn a_raw_payload_that_is_a_valid_entry_is_received_unchanged() {
    let house = House::built(crate::support::raw());
    let consumer = house.consumer();
    let mut metadata = folio_wire::Metadata::new("inner", 7, 1_000);
    metadata.properties = (&[("name", "value")]).into();
    let payload = folio_wire::Entry::new(metadata, b"inner").encode().unwrap();
    house.send(&house.producer(), payload.clone());
    let message = house.ok(consumer.receive());
    assert_eq!((&message.payload[..], message.number, message.property("name")), (&payload[..], 0, None));
    assert_eq!(house.error_kind(consumer.seek_to_time(std::time::UNIX_EPOCH)), ErrorKind::InvalidInput);
}

#[test]
fn a_seek_resumes_a_consumer_that_has_reached_the_end_of_a_terminated_topic() {
    let house = broker();
    let mut consumer = house.consumer();
    let position = house.send(&house.producer(), "last");
    house.ok(house.broker.terminate_topic("orders"));
    for _ in 0..2 {
        assert_eq!(house.done(consumer.next()).unwrap().unwrap().payload, "last");
        assert!(house.done(consumer.next()).is_none() && consumer.is_terminated());
        house.ok(consumer.seek(position));
        house.wait(SECOND);
        assert!(!consumer.is_terminated());
    }
    assert_eq!(house.ok(consumer.receive()).payload, "last");
}

#[test]
fn a_seek_invalidates_the_earlier_messages_of_a_consumer_that_is_reconnecting() {
    let house = broker();
    let consumer = house.consumer();
    let position = house.send(&house.producer(), "hello");
    let (before, subscription) = (house.ok(consumer.receive()), house.ok(consumer.joined()));
    for _ in 0..2 {
        house.ok(folio_ledger::ask(|done| subscription.seek(position, done)));
        assert!(consumer.subscription().is_none());
    }
    house.wait(SECOND);
    assert_eq!(consumer.acknowledge(&before), Err(AckError::Moved));
    assert_eq!(house.drain(&consumer), ["hello"]);
}

#[test]
fn a_message_of_another_store_without_an_id_is_not_acknowledged() {
    let [house, other] = [broker(), broker()];
    let [(consumer, own), (_, foreign)] = [&house, &other].map(|house| {
        let consumer = house.consumer();
        house.send(&house.producer(), "hello");
        let message = house.ok(consumer.receive());
        (consumer, message)
    });
    assert_eq!(consumer.acknowledge(&foreign), Err(AckError::OtherSubscription));
    let house = house.restart();
    assert_eq!(house.consumer().acknowledge(&own), Ok(()));
}
