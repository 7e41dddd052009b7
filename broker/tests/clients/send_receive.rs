//! Sending and receiving through the client API, also across reconnects.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_broker::client::{
    Consumer, ConsumerSettings, Full, Outgoing, Producer, ProducerSettings, ReceiveError, SendError,
};
use folio_broker::{CloseReason, KeyShared, Publish, Published, SubscriptionType};
use folio_ledger::Position;
use folio_ledger::storage::StoreError;

use crate::support::PanicOnDrop;
use crate::support::clients::{WakeCounter, consumer, deduplicated, numbers, poll_now, receive};
use crate::support::node::{TestNode, batch, producer, retain_all, send, watch};

/// The receiver queue is much smaller than the backlog, so it must be refilled as it drains.
#[test]
fn messages_are_received_in_order_through_a_small_queue() {
    let node = TestNode::new(deduplicated());
    let (producer, consumer) =
        (Producer::new(&node.broker, "orders", ProducerSettings::default()), consumer(&node, 3));
    let sent: Vec<_> = (0..100).map(|n| producer.send(n.to_string()).unwrap()).collect();
    assert_eq!(receive(&node, &consumer), numbers(0..100));
    let all = sent.into_iter().enumerate();
    assert!(all.into_iter().all(|(entry, mut sent)| {
        let position = Position { ledger: 0, entry: i64::try_from(entry).unwrap() };
        poll_now(&mut sent) == Poll::Ready(Ok(Published::At(position)))
    }));
    assert_eq!(consumer.subscription().unwrap().statistics().backlog, 0);
}

#[test]
fn messages_are_stored_once_through_append_failures_and_unloads() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let consumer = consumer(&node, 10);
    let (mut sent, mut received) = (Vec::new(), Vec::new());
    for round in 0..50_u32 {
        let errors = (0..round % 3).map(|_| StoreError::Full);
        node.storage.fail_appends((round % 2) as usize, errors);
        for n in 0..5 {
            sent.push(producer.send((5 * round + n).to_string()).unwrap());
            if (round + n) % 4 == 0 {
                node.worker.run_next();
            }
        }
        if round % 7 == 3 {
            let closed = watch(node.broker.unload_topic("orders"));
            node.run();
            closed.result().unwrap();
        }
        for _ in 0..3 {
            node.advance(Duration::from_secs(1));
            received.extend(receive(&node, &consumer));
        }
    }
    assert_eq!(received, numbers(0..250));
    assert!(sent.iter_mut().all(|sent| matches!(poll_now(sent), Poll::Ready(Ok(_)))));
}

#[test]
fn explicit_sequence_ids_are_deduplicated_across_producer_restarts() {
    let node = TestNode::new(deduplicated());
    let consumer = consumer(&node, 100);
    for end in [5, 8] {
        let producer = Producer::new(&node.broker, "orders", ProducerSettings::named("copier"));
        let mut sent: Vec<_> =
            (0..end).map(|n| producer.send_numbered(10 + n, n.to_string()).unwrap()).collect();
        node.run();
        let duplicates =
            sent.iter_mut().map(poll_now).filter(|result| *result == Poll::Ready(Ok(Published::Duplicate)));
        assert_eq!(duplicates.count(), if end == 5 { 0 } else { 5 });
        drop(producer);
        node.run();
    }
    assert_eq!(receive(&node, &consumer), numbers(0..8));
}

#[test]
fn send_fails_with_full_at_max_pending() {
    let node = TestNode::new(deduplicated());
    let mut settings = ProducerSettings::default();
    settings.max_pending = 2;
    let producer = Producer::new(&node.broker, "orders", settings);
    let sent = [0, 1].map(|n| producer.send(n.to_string()).unwrap());
    assert_eq!(producer.send("2").err(), Some(Full { message: Outgoing::new("2") }));
    drop(sent);
    node.run();
    assert!(producer.send("2").is_ok());
}

#[test]
fn room_future_is_woken_when_capacity_is_freed() {
    let node = TestNode::new(deduplicated());
    let mut settings = ProducerSettings::default();
    settings.max_pending = 2;
    let producer = Producer::new(&node.broker, "orders", settings);
    let counter = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&counter));
    let mut room = pin!(producer.room());
    let mut poll = || room.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(poll().is_ready());
    let _sent = [0, 1].map(|n| producer.send(n.to_string()).unwrap());
    assert!(poll().is_pending() && poll().is_pending());
    assert_eq!(counter.0.load(Ordering::Relaxed), 0);
    node.run();
    assert_eq!(counter.0.load(Ordering::Relaxed), 1, "woken once, although it was polled twice");
    assert!(poll().is_ready());
}

/// All pending and later sends then fail.
#[test]
fn producer_gives_up_after_appends_fail_for_too_long() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    node.run();
    node.storage.fail_appends(0, std::iter::repeat_n(StoreError::Full, 1_000));
    let mut sent = [0, 1].map(|n| producer.send(n.to_string()).unwrap());
    for _ in 0..29 {
        node.advance(Duration::from_secs(1));
    }
    assert!(sent.iter_mut().all(|sent| poll_now(sent).is_pending()));
    for _ in 0..5 {
        node.advance(Duration::from_secs(1));
    }
    let ended = Poll::Ready(Err(SendError::Closed(CloseReason::NotStored)));
    assert!(sent.iter_mut().all(|sent| poll_now(sent) == ended));
    assert_eq!(poll_now(&mut producer.send("2").unwrap()), ended);
}

#[test]
fn termination_is_reported_to_producer_and_consumer() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let consumer = consumer(&node, 10);
    let mut sent = producer.send("last").unwrap();
    node.run();
    node.topic().terminate().on_complete(drop);
    node.run();
    assert!(matches!(poll_now(&mut sent), Poll::Ready(Ok(_))));
    let terminated = Poll::Ready(Err(SendError::Closed(CloseReason::Terminated)));
    assert_eq!(poll_now(&mut producer.send("late").unwrap()), terminated);
    assert_eq!(consumer.try_receive().unwrap().unwrap().payload, "last");
    assert_eq!(consumer.try_receive(), Err(ReceiveError::Ended));
}

/// Acknowledged messages of the batch are not redelivered, and use no permits.
#[test]
fn batched_messages_are_received_and_acked_individually() {
    let node = TestNode::new(deduplicated());
    let topic = node.topic();
    let (_, mut one) = producer(&topic, "one");
    let mut payload = Vec::new();
    for n in 0..70_u32 {
        folio_wire::BatchMessage::new(n.to_string().as_bytes()).encode_into(&mut payload).unwrap();
    }
    let mut batched = batch("one", 100, 70);
    let mut metadata = folio_wire::Metadata::new("one", 100, 0);
    metadata.messages_in_batch = Some(70);
    batched.payload = folio_wire::Entry::new(metadata, &payload).encode().unwrap().into();
    let _backpressure = one.publish(batched);
    let consumer = consumer(&node, 10);
    node.run();
    let mut all = Vec::new();
    while let Some(message) = consumer.try_receive().unwrap() {
        all.push(message);
        node.run();
    }
    let payloads = |all: &[folio_broker::client::Received]| {
        all.iter().map(|message| String::from_utf8(message.payload.to_vec()).unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(payloads(&all), numbers(0..70));
    assert_eq!((all[69].number, all[69].part), (169, Some((69, 70))));
    consumer.acknowledge(&all[66]).unwrap();
    consumer.acknowledge_up_to(&all[63]).unwrap();
    consumer.redeliver();
    let left = receive(&node, &consumer);
    assert_eq!(left, ["64", "65", "67", "68", "69"]);
    let statistics = consumer.subscription().unwrap().statistics();
    assert_eq!(statistics.backlog, 0);
    assert!(
        (6..=10).contains(&statistics.consumers[0].permits),
        "permits should match the queue's capacity: {statistics:?}"
    );
}

/// Each queued message is then received only once.
#[test]
fn redeliver_and_seek_clear_the_receiver_queue() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let consumer = consumer(&node, 10);
    (0..20).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    node.run();
    for _ in 0..3 {
        consumer.try_receive().unwrap().unwrap();
    }
    consumer.redeliver();
    assert_eq!(receive(&node, &consumer), numbers(0..20));
    let subscription = consumer.subscription().unwrap();
    let seek = watch(subscription.seek(Position { ledger: 0, entry: 15 }));
    node.run();
    assert_eq!(seek.result(), Ok(()));
    node.advance(Duration::from_secs(1));
    assert_eq!(receive(&node, &consumer), numbers(15..20));
    drop(subscription);
}

#[test]
fn dropped_clients_free_their_name_and_subscription() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::named("one"));
    let first = consumer(&node, 10);
    (0..5).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    node.run();
    assert!(first.try_receive().unwrap().is_some());
    drop((producer, first));
    node.run();
    let second = consumer(&node, 10);
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::named("one"));
    drop(producer.send("5").unwrap());
    assert_eq!(receive(&node, &second), numbers(0..6));
}

/// Only a Shared subscription raises the redelivery count.
#[test]
fn negatively_acked_message_is_redelivered_after_the_delay() {
    for kind in [SubscriptionType::Shared, SubscriptionType::Exclusive] {
        let node = TestNode::new(deduplicated());
        let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
        let mut settings = ConsumerSettings::new(kind);
        (settings.queue, settings.retry_after) = (10, Duration::from_millis(50));
        let consumer = Consumer::join(&node.broker, "orders", "billing", settings);
        node.run();
        let _sent: Vec<_> = (0..3).map(|n| producer.send(n.to_string()).unwrap()).collect();
        node.run();
        let first = consumer.try_receive().unwrap().unwrap();
        consumer.negative_acknowledge(&first);
        assert_eq!(receive(&node, &consumer), numbers(1..3));
        node.advance(Duration::from_millis(49));
        assert_eq!(consumer.try_receive(), Ok(None));
        node.advance(Duration::from_millis(1));
        let again = consumer.try_receive().unwrap().unwrap();
        assert_eq!(
            (&again.payload, again.redeliveries),
            (&first.payload, u32::from(matches!(kind, SubscriptionType::Shared)))
        );
        consumer.acknowledge(&again).unwrap();
        assert_eq!(receive(&node, &consumer), numbers(0..0));
        // A pending redelivery does not keep a dropped consumer connected.
        consumer.negative_acknowledge(&again);
        let subscription = consumer.subscription().unwrap();
        drop(consumer);
        assert!(subscription.statistics().consumers.is_empty());
    }
}

/// The remaining messages go to the next consumer, and `stop` wakes a pending `receive`.
#[test]
fn stopped_consumer_can_still_ack_received_messages() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let join =
        || Consumer::join(&node.broker, "orders", "billing", ConsumerSettings::new(SubscriptionType::Shared));
    let first = join();
    node.run();
    let _sent: Vec<_> = (0..3).map(|n| producer.send(n.to_string()).unwrap()).collect();
    node.run();
    let message = first.try_receive().unwrap().unwrap();
    first.stop();
    let stopped = ReceiveError::Closed(CloseReason::ByOwner);
    assert_eq!(first.try_receive(), Err(stopped.clone()));
    first.acknowledge(&message).unwrap();
    drop(first);
    let second = join();
    assert_eq!(receive(&node, &second), numbers(1..3));

    let counter = Arc::new(WakeCounter::default());
    let waker = Waker::from(Arc::clone(&counter));
    let mut next = pin!(second.receive());
    let mut poll = || next.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(poll().is_pending());
    second.stop();
    assert_eq!((counter.0.load(Ordering::Relaxed), poll()), (1, Poll::Ready(Err(stopped))));
}

#[test]
fn key_and_delivery_time_are_sent_with_the_message() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let mut settings = ConsumerSettings::new(SubscriptionType::KeyShared(KeyShared::default()));
    settings.subscription.delay_tick = Duration::ZERO;
    let consumer = Consumer::join(&node.broker, "orders", "billing", settings);
    node.run();
    let in_a_second = UNIX_EPOCH + Duration::from_secs(node.clock_minutes() * 60 + 1);
    let _later = producer.send_message(Outgoing::new("later").keyed("a key").at(in_a_second)).unwrap();
    let _sent = producer.send_message(Outgoing::new("now").keyed("a key")).unwrap();
    assert_eq!(receive(&node, &consumer), ["now"]);
    node.advance(Duration::from_secs(1));
    let later = consumer.try_receive().unwrap().unwrap();
    assert_eq!((&later.payload[..], later.key.as_deref()), (&b"later"[..], Some(&b"a key"[..])));
}

/// A redelivery request during the connect is harmless, and an unload makes the consumer reconnect.
#[test]
fn consumer_survives_a_redeliver_or_unload_while_connecting() {
    let node = TestNode::new(deduplicated());
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let first = Arc::new(consumer(&node, 10));
    let client = Arc::clone(&first);
    node.hooked_dispatcher.before_next_submit(move || client.redeliver());
    node.run();
    (0..3).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    assert_eq!(receive(&node, &first), numbers(0..3));
    drop(first);
    node.run();
    let (broker, worker, dispatcher) = (node.broker.clone(), node.worker.clone(), node.dispatcher.clone());
    node.hooked_dispatcher.before_next_submit(move || {
        broker.unload_topic("orders").on_complete(drop);
        while worker.run_all() + dispatcher.run_all() > 0 {}
    });
    let second = consumer(&node, 10);
    node.advance(Duration::from_secs(1));
    (3..6).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    node.advance(Duration::from_secs(1));
    assert_eq!(receive(&node, &second), numbers(3..6));
}

#[test]
fn producer_closed_while_connecting_reconnects() {
    let node = TestNode::new(deduplicated());
    let (listener, _other) = producer(&node.topic(), "one");
    let broker = node.broker.clone();
    // Replacing this producer unloads the topic, which closes the client's producer before it is returned.
    listener.on_event(move |_| broker.unload_topic("orders").on_complete(drop));
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::named("one"));
    node.run();
    let mut sent = producer.send("0").unwrap();
    (0..3).for_each(|_| node.advance(Duration::from_secs(1)));
    assert!(matches!(poll_now(&mut sent), Poll::Ready(Ok(_))));
}

#[test]
fn queued_payload_that_panics_on_drop_does_not_prevent_a_reconnect() {
    static READS: AtomicUsize = AtomicUsize::new(0);
    let node = TestNode::uncached(deduplicated());
    node.storage.map_payloads(|payload| match READS.fetch_add(1, Ordering::Relaxed) {
        0 | 1 => Bytes::from_owner(PanicOnDrop(payload)),
        _ => payload,
    });
    let producer = Producer::new(&node.broker, "orders", ProducerSettings::default());
    let consumer = consumer(&node, 10);
    drop(producer.send("0").unwrap());
    node.run();
    consumer.redeliver();
    node.run();
    node.unload();
    node.advance(Duration::from_secs(1));
    assert_eq!(receive(&node, &consumer), ["0"]);
    assert_eq!(READS.load(Ordering::Relaxed), 3);
}

#[test]
fn malformed_batch_is_received_and_acked_as_one_message() {
    let node = TestNode::new(deduplicated());
    let (_, mut one) = producer(&node.topic(), "one");
    let _backpressure = one.publish(batch("one", 0, 10));
    let consumer = consumer(&node, 10);
    assert_eq!(receive(&node, &consumer), ["several"]);
    assert_eq!(consumer.subscription().unwrap().statistics().backlog, 0);
}

#[test]
fn inflated_batch_size_does_not_exhaust_the_permits() {
    for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
        let node = TestNode::new(deduplicated());
        let (_, mut one) = producer(&node.topic(), "one");
        for n in 0..30 {
            send(&mut one, n, |metadata| {
                metadata.messages_in_batch = (n < 3).then_some(i32::MAX.unsigned_abs());
            });
        }
        node.run();
        let mut settings = ConsumerSettings::new(kind);
        settings.queue = 10;
        let consumer = Consumer::join(&node.broker, "orders", "billing", settings);
        assert_eq!(receive(&node, &consumer).len(), 30, "{kind:?}");
    }
}

#[test]
fn sequence_ids_in_a_batch_do_not_overflow() {
    let node = TestNode::new(retain_all());
    let (_, mut one) = producer(&node.topic(), "one");
    let mut payload = Vec::new();
    for n in ["0", "1"] {
        folio_wire::BatchMessage::new(n.as_bytes()).encode_into(&mut payload).unwrap();
    }
    let mut metadata = folio_wire::Metadata::new("one", u64::MAX, 0);
    metadata.messages_in_batch = Some(2);
    let entry = folio_wire::Entry::new(metadata, &payload).encode().unwrap();
    let _backpressure = one.publish(Publish::new(0, entry.into()));
    node.run();
    assert_eq!(receive(&node, &consumer(&node, 10)), numbers(0..2));
}
