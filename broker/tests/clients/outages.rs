//! Producers, consumers and topics while remote stores are unavailable for minutes.

use std::task::Poll;
use std::time::Duration;

use folio_broker::client::{Consumer, ConsumerSettings, Producer, ProducerSettings, ReceiveError};
use folio_broker::{
    Backpressure, BrokerOptions, CloseReason, Publish, Published, SubscriptionType, TopicOptions,
};
use folio_ledger::storage::{LogStorage, MemoryStorage};

use super::support::clients::{deduplicated, numbers, poll_now};
use super::support::node::{ProducerEvent, entry, producer, publish, watch};
use super::support::remote::{Outage, RemoteBroker, WINDOW, local_stores, remote_stores};

/// Returns options with deduplication, and with ledgers so small that an outage meets a rollover.
fn rolling() -> TopicOptions {
    let mut options = deduplicated();
    (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (50, Duration::ZERO);
    options
}

fn start() -> RemoteBroker {
    RemoteBroker::new(&remote_stores(), rolling())
}

fn subscribe(node: &RemoteBroker, name: &str) -> Consumer {
    let consumer =
        Consumer::join(&node.broker, "orders", name, ConsumerSettings::new(SubscriptionType::Exclusive));
    node.run();
    consumer
}

/// Receives and acknowledges everything that is available.
fn receive(node: &RemoteBroker, consumer: &Consumer) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        node.run();
        match consumer.try_receive() {
            Ok(Some(message)) => {
                consumer.acknowledge(&message).unwrap();
                all.push(String::from_utf8(message.payload.to_vec()).unwrap());
            }
            // A failed read is reported, and retried by the subscription.
            Ok(None) | Err(ReceiveError::Read(_)) => return all,
            Err(error) => panic!("{error}"),
        }
    }
}

fn stored_sequences(events: &[ProducerEvent]) -> Vec<u64> {
    let stored = |event: &ProducerEvent| match event {
        ProducerEvent::Completed(sequence, Ok(Published::At(_))) => Some(*sequence),
        _ => None,
    };
    events.iter().filter_map(stored).collect()
}

#[test]
fn producer_is_paused_at_the_byte_limit_and_resumed_after_the_outage() {
    for outage in Outage::ALL {
        let node = start();
        let topic = node.topic();
        let (listener, mut one) = producer(&topic, "one");
        outage.start(&node.stores);
        let mut sent = 0;
        while one.publish(Publish::new(sent, entry("one", sent))) != Backpressure::Wait {
            sent += 1;
            node.run();
        }
        node.run();
        let pending = usize::try_from(one.pending()).unwrap();
        assert!(pending > 1_000, "{outage:?}: the default limit does not throttle a wide window");
        assert!((pending - 1) * entry("one", 0).len() <= 2 * WINDOW, "{outage:?}: {pending} are pending");
        let early = listener.take();
        assert_eq!(stored_sequences(&early).len(), early.len(), "{outage:?}");

        node.stores.take_call_count();
        node.wait(300);
        assert_eq!(listener.take(), [], "{outage:?}: nothing fails");
        let requests = node.stores.take_call_count();
        assert!(requests <= 300 * 10, "{outage:?}: {requests} requests");

        node.stores.heal();
        node.wait(4);
        let events = [early, listener.take()].concat();
        assert!(events.contains(&ProducerEvent::Resumed), "{outage:?}");
        assert_eq!(stored_sequences(&events), (0..=sent).collect::<Vec<_>>(), "{outage:?}");
        assert_eq!(topic.ledger().statistics().entries, sent + 1, "{outage:?}");
    }
}

#[test]
fn clients_continue_by_themselves_and_acknowledgements_are_persisted() {
    for outage in Outage::ALL {
        let node = start();
        let consumer = subscribe(&node, "billing");
        // The outage is much longer than the producer's retry timeout.
        let sender = Producer::new(&node.broker, "orders", ProducerSettings::named("one"));
        let (mut receipts, mut received) = (Vec::new(), Vec::new());
        for second in 0..300 {
            if second == 20 {
                outage.start(&node.stores);
            }
            receipts.push(sender.send(second.to_string()).unwrap());
            node.wait(1);
            received.extend(receive(&node, &consumer));
        }
        assert!(received.len() <= 50, "{outage:?}");
        node.stores.heal();
        node.wait(61);
        assert!(receipts.iter_mut().all(|sent| matches!(poll_now(sent), Poll::Ready(Ok(_)))), "{outage:?}");
        received.extend(receive(&node, &consumer));
        assert_eq!(received, numbers(0..300), "{outage:?}");

        node.wait(2);
        let next = RemoteBroker::new(&node.stores, rolling());
        assert_eq!(receive(&next, &subscribe(&next, "billing")), [""; 0], "{outage:?}");
    }
}

#[test]
fn closing_topic_ends_during_an_outage_and_resent_messages_are_stored_once() {
    for outage in Outage::ALL {
        let node = start();
        let topic = node.topic();
        let (listener, mut one) = producer(&topic, "one");
        publish(&mut one, 0..10);
        node.run();
        outage.start(&node.stores);
        publish(&mut one, 10..100);
        let closed = watch(node.broker.unload_topic("orders"));
        node.wait(119);
        assert!(closed.is_pending(), "{outage:?}: the messages in flight get time to complete");
        node.wait(2);
        let is_log_only = matches!(outage, Outage::HeldAppends | Outage::BusyAppends);
        assert_eq!(closed.result().is_ok(), is_log_only, "{outage:?}");
        let events = listener.take();
        let completed = events.iter().filter(|event| matches!(event, ProducerEvent::Completed(..))).count();
        assert_eq!((completed, one.pending()), (100, 0), "{outage:?}");
        node.stores.take_call_count();
        node.wait(600);
        assert_eq!(node.stores.take_call_count(), 0, "{outage:?}: a closed topic stops retrying");

        // The held appends reach the log only now.
        node.stores.heal();
        let topic = node.topic();
        let (_, mut one) = producer(&topic, "one");
        publish(&mut one, stored_sequences(&events).len() as u64..100);
        node.run();
        assert_eq!((one.pending(), topic.ledger().statistics().entries), (0, 100), "{outage:?}");
    }
}

#[test]
fn closing_topic_waits_for_a_stalled_local_disk() {
    let node = RemoteBroker::new(&local_stores(), deduplicated());
    let (listener, mut one) = producer(&node.topic(), "one");
    Outage::HeldAppends.start(&node.stores);
    publish(&mut one, 0..10);
    let closed = watch(node.broker.unload_topic("orders"));
    node.wait(600);
    assert!(closed.is_pending());
    node.stores.heal();
    node.wait(1);
    closed.result().unwrap();
    assert_eq!(stored_sequences(&listener.take()), (0..10).collect::<Vec<_>>());
}

#[test]
fn shutdown_and_deletion_end_during_an_outage() {
    for deletes in [false, true] {
        let node = start();
        let (_, mut one) = producer(&node.topic(), "one");
        Outage::Total.start(&node.stores);
        publish(&mut one, 0..10);
        node.run();
        drop(one);
        if deletes {
            let deleted = watch(node.broker.delete_topic("orders"));
            node.wait(1);
            assert!(deleted.result().is_err());
        } else {
            let stopped = watch(node.broker.close());
            node.wait(61);
            assert!(stopped.result().is_err());
        }
        assert_eq!(node.broker.open_topics(), [""; 0]);
    }
}

#[test]
fn fenced_topic_ends_although_the_log_never_answers_its_appends() {
    let stores = remote_stores();
    let stale = RemoteBroker::new(&stores, rolling());
    let topic = stale.topic();
    let (listener, mut one) = producer(&topic, "one");
    Outage::HeldAppends.start(&stores);
    publish(&mut one, 0..10);
    stale.run();
    let owner = RemoteBroker::new(&stores, rolling());
    let _reopened = owner.topic();

    // Any metadata write reveals the new owner.
    let written = watch(topic.ledger().set_property("a", "b"));
    stale.run();
    assert!(written.result().is_err());
    Outage::Total.start(&stores);
    assert!(listener.take().contains(&ProducerEvent::Closed(CloseReason::Fenced)));
    let closed = watch(stale.broker.unload_topic("orders"));
    stale.run();
    closed.result().unwrap();
    assert_eq!(one.pending(), 0);
}

#[test]
fn tuning_changes_only_default_limits_and_only_for_a_wide_window() {
    let limits = |options: BrokerOptions| (options.topic.max_pending_messages, options.max_publish_bytes);
    let local = MemoryStorage::new().capabilities();
    let wide = local.with_append_window(usize::MAX, 64 << 20);
    assert_eq!(limits(BrokerOptions::default().tuned_for_log(&local)), (1_000, None));
    assert_eq!(limits(BrokerOptions::default().tuned_for_log(&wide)), (100_000, Some(128 << 20)));
    let topic = TopicOptions { max_pending_messages: 7, ..TopicOptions::default() };
    let chosen = BrokerOptions { topic, max_publish_bytes: Some(9), ..BrokerOptions::default() };
    assert_eq!(limits(chosen.tuned_for_log(&wide)), (7, Some(9)));
}
