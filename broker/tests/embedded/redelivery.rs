//! Ack timeouts, negative acknowledgements and dead letters.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::client::{Consumer, Received};
use folio_broker::{BacklogQuotaPolicy, SubscriptionType, TopicPolicies};

use crate::helpers::{HOUR, MINUTE, SECOND, broker, payloads};
use crate::support::node::{producer, send, watch};

type Interruption<'a> = &'a dyn Fn(&Consumer, &Received);

fn counts(messages: &[Received]) -> Vec<u32> {
    messages.iter().map(|message| message.redeliveries).collect()
}

#[test]
fn the_ack_timeout_runs_from_each_receive() {
    let node = broker();
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared().ack_timeout(10 * SECOND));
    node.send_numbers(&node.producer(), 0..3);
    node.advance(HOUR);
    let _forgotten = node.ok(consumer.receive());
    node.advance(5 * SECOND);
    let later = node.available(&consumer);
    assert_eq!((payloads(&later), counts(&later)), (vec!["1".to_owned(), "2".to_owned()], vec![0, 0]));
    consumer.acknowledge(&later[0]).unwrap();
    for expected in ["0", "2"] {
        node.advance(4 * SECOND);
        assert_eq!(node.available(&consumer), []);
        node.advance(SECOND);
        let again = node.available(&consumer);
        assert_eq!((payloads(&again), counts(&again)), (vec![expected.to_owned()], vec![1]));
        consumer.acknowledge(&again[0]).unwrap();
    }
}

#[test]
fn a_cumulative_ack_cancels_the_timeouts_of_earlier_messages_only() {
    let node = broker();
    let consumer = node.ok(node.broker.consumer("orders", "billing").ack_timeout(SECOND));
    node.send_numbers(&node.producer(), 0..3);
    consumer.acknowledge_up_to(&node.available(&consumer)[1]).unwrap();
    node.advance(SECOND);
    let again = node.available(&consumer);
    assert_eq!(payloads(&again), ["2"]);
    consumer.acknowledge_up_to(&again[0]).unwrap();
    let rewinds = || consumer.subscription().unwrap().statistics().rewinds;
    let before = rewinds();
    node.advance(MINUTE);
    assert_eq!(rewinds(), before);
}

#[test]
fn each_negative_ack_has_its_own_delay_which_replaces_the_ack_timeout() {
    let node = broker();
    let builder = node.broker.consumer("orders", "billing").shared().ack_timeout(2 * SECOND);
    let consumer = node.ok(builder.negative_ack_delay(5 * SECOND));
    node.send_numbers(&node.producer(), 0..4);
    let messages = node.available(&consumer);
    consumer.negative_acknowledge(&messages[0]);
    consumer.negative_acknowledge_after(&messages[1], SECOND);
    consumer.negative_acknowledge_after(&messages[2], Duration::MAX);
    consumer.negative_acknowledge_after(&messages[3], 3 * SECOND);
    consumer.acknowledge(&messages[3]).unwrap();
    let arrivals: Vec<_> = (0..6)
        .map(|_| {
            node.advance(SECOND);
            node.drain(&consumer).concat()
        })
        .collect();
    assert_eq!(arrivals, ["1", "", "", "", "0", ""]);
}

/// Only explicit requests count as redeliveries.
#[test]
fn a_consumer_that_leaves_does_not_raise_the_redelivery_count() {
    let node = broker();
    let builder = node.broker.consumer("orders", "billing").shared();
    let leaving = node.ok(builder.clone());
    node.send(&node.producer(), "hello");
    node.ok(leaving.receive());
    let staying = node.ok(builder);
    drop(leaving);
    assert_eq!(counts(&node.available(&staying)), [0]);
}

#[test]
fn a_message_becomes_a_dead_letter_after_its_last_redelivery() {
    let node = broker();
    let builder = node.broker.consumer("orders", "billing").key_shared().queue_size(1);
    let (consumer, producer) = (node.ok(builder.negative_ack_delay(SECOND).dead_letter(2)), node.producer());
    let message =
        producer.message("poison").key([0xff]).property("trace", "7").event_time(UNIX_EPOCH + SECOND);
    node.ok(message.send());
    let mut position = None;
    for redeliveries in 0..=2 {
        let message = node.ok(consumer.receive());
        assert_eq!(message.redeliveries, redeliveries);
        position = Some(message.position.to_string());
        consumer.negative_acknowledge(&message);
        node.advance(SECOND);
    }
    node.send(&producer, "next");
    assert_eq!((node.drain(&consumer), node.ok(consumer.backlog())), (vec!["next".to_owned()], 0));

    // The copy is retained although nothing had subscribed to its topic.
    let node = node.restart();
    let letters = node.available(&node.ok(node.broker.consumer("orders-billing-DLQ", "billing")));
    let [letter] = &letters[..] else { panic!("{letters:?}") };
    assert_eq!((&letter.payload[..], letter.key.as_deref()), (&b"poison"[..], Some(&[0xff][..])));
    assert_eq!(letter.event_time_ms(), Some(1_000));
    let origin = position.unwrap();
    let properties = [
        ("trace", "7"),
        ("REAL_TOPIC", "orders"),
        ("REAL_SUBSCRIPTION", "billing"),
        ("ORIGIN_MESSAGE_ID", &origin),
    ];
    assert_eq!(letter.properties().collect::<Vec<_>>(), properties);
}

#[test]
fn a_dead_letter_keeps_its_compression() {
    let node = broker();
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared().dead_letter_to("dead", 0));
    send(&mut producer(&node.topic(), "producer").1, 0, |metadata| {
        (metadata.compression, metadata.uncompressed_bytes, metadata.messages_in_batch) = (1, 99, Some(3));
    });
    consumer.negative_acknowledge_after(&node.ok(consumer.receive()), SECOND);
    node.advance(SECOND);
    let dead = node.ok(node.broker.existing_topic("dead"));
    let (stored, subscription) =
        (crate::support::Inbox::new(), node.subscribe_to(&dead, "raw", SubscriptionType::Exclusive));
    let handle = subscription.consumer(folio_broker::ConsumerOptions::default(), stored.clone()).unwrap();
    handle.flow(10);
    node.run();
    let entry = &stored.received()[0].payload;
    let metadata = folio_wire::Entry::parse(entry).unwrap().metadata;
    assert_eq!((metadata.compression, metadata.uncompressed_bytes, metadata.messages()), (1, 99, 3));
}

#[test]
fn a_dead_letter_that_cannot_be_stored_goes_to_the_application() {
    let node = broker();
    let dead = node.ok(node.broker.create_topic("dead"));
    let _terminated = watch(dead.terminate());
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared().dead_letter_to("dead", 0));
    node.send(&node.producer(), "poison");
    consumer.negative_acknowledge_after(&node.ok(consumer.receive()), SECOND);
    node.advance(SECOND);
    assert_eq!((counts(&node.available(&consumer)), node.ok(consumer.backlog())), (vec![1], 1));
}

#[test]
fn a_dead_letter_topic_over_its_quota_does_not_stall_the_consumer() {
    let node = broker();
    let letters = node.ok(node.broker.consumer("dead", "audit"));
    node.send(&node.ok(node.broker.producer("dead")), "earlier");
    let quota = TopicPolicies::new().backlog_quota(1, BacklogQuotaPolicy::HoldProducers);
    node.ok(node.broker.set_policies("dead", quota));
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared().dead_letter_to("dead", 0));
    node.send(&node.producer(), "poison");
    consumer.negative_acknowledge_after(&node.ok(consumer.receive()), SECOND);
    node.advance(SECOND);
    let again = node.ok(consumer.receive());
    assert_eq!(node.drain(&letters), ["earlier"]);
    consumer.negative_acknowledge_after(&again, SECOND);
    node.advance(SECOND);
    assert_eq!((node.drain(&letters), node.ok(consumer.backlog())), (vec!["poison".to_owned()], 0));
}

#[test]
fn redelivering_everything_makes_no_dead_letters_of_prefetched_messages() {
    let node = broker();
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared().dead_letter(0));
    node.send_numbers(&node.producer(), 0..4);
    consumer.acknowledge(&node.ok(consumer.receive())).unwrap();
    node.ok(consumer.receive());
    consumer.redeliver();
    assert_eq!(node.drain(&consumer), ["2", "3"]);
    assert_eq!(node.drain(&node.ok(node.broker.consumer("orders-billing-DLQ", "billing"))), ["1"]);
}

#[test]
fn a_terminated_topic_ends_only_after_its_redeliveries() {
    let node = broker();
    let builder = node.broker.consumer("orders", "billing").queue_size(4).ack_timeout(MINUTE);
    let (mut consumer, topic) = (node.ok(builder), node.topic());
    node.send_numbers(&node.producer(), 0..3);
    let _terminated = watch(topic.terminate());
    node.run();
    let interruptions: [Interruption<'_>; 4] = [
        &|consumer, message| consumer.negative_acknowledge_after(message, SECOND),
        &|consumer, _| consumer.redeliver(),
        &|_, _| node.advance(MINUTE),
        &|_, _| node.unload(),
    ];
    let mut messages = node.available(&consumer);
    for interrupt in interruptions {
        interrupt(&consumer, &messages[0]);
        node.advance(SECOND);
        messages = node.available(&consumer);
        assert_eq!(payloads(&messages), ["0", "1", "2"]);
    }
    consumer.acknowledge_up_to(&messages[2]).unwrap();
    assert!(node.done(consumer.next()).is_none());
}

#[test]
fn a_dropped_consumer_cancels_its_redelivery_timers() {
    let node = broker();
    node.send(&node.producer(), "hello");
    drop(node.consumer());
    node.advance(MINUTE);
    let before = node.timers.pending();
    let consumer = node.ok(node.broker.consumer("orders", "billing").ack_timeout(2 * HOUR));
    consumer.negative_acknowledge_after(&node.ok(consumer.receive()), HOUR);
    drop(consumer);
    node.advance(MINUTE);
    assert_eq!(node.timers.pending(), before);
}

#[test]
fn a_message_at_the_size_limit_becomes_a_dead_letter() {
    let node = broker();
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared().dead_letter_to("dead", 0));
    node.send(&node.producer(), vec![7; (5 << 20) - 60]);
    consumer.negative_acknowledge_after(&node.ok(consumer.receive()), SECOND);
    node.advance(SECOND);
    assert_eq!((node.available(&consumer).len(), node.stored_entries("dead")), (0, 1));
}
