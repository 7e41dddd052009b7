//! Ack timeouts, negative acknowledgements and dead letters.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::client::{Consumer, Received};
use folio_broker::{BacklogQuotaPolicy, SubscriptionType, TopicPolicies};

use crate::helpers::{HOUR, MINUTE, SECOND, broker, payloads};
use crate::support::house::{ask, producer, send};

type Interruption<'a> = &'a dyn Fn(&Consumer, &Received);

fn counts(messages: &[Received]) -> Vec<u32> {
    messages.iter().map(|message| message.redeliveries).collect()
}

#[test]
fn the_ack_timeout_runs_from_each_receive() {
    let house = broker();
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared().ack_timeout(10 * SECOND));
    house.send_numbers(&house.producer(), 0..3);
    house.wait(HOUR);
    let _forgotten = house.ok(consumer.receive());
    house.wait(5 * SECOND);
    let later = house.available(&consumer);
    assert_eq!((payloads(&later), counts(&later)), (vec!["1".to_owned(), "2".to_owned()], vec![0, 0]));
    consumer.acknowledge(&later[0]).unwrap();
    for expected in ["0", "2"] {
        house.wait(4 * SECOND);
        assert_eq!(house.available(&consumer), []);
        house.wait(SECOND);
        let again = house.available(&consumer);
        assert_eq!((payloads(&again), counts(&again)), (vec![expected.to_owned()], vec![1]));
        consumer.acknowledge(&again[0]).unwrap();
    }
}

#[test]
fn a_cumulative_ack_cancels_the_timeouts_of_earlier_messages_only() {
    let house = broker();
    let consumer = house.ok(house.broker.consumer("orders", "billing").ack_timeout(SECOND));
    house.send_numbers(&house.producer(), 0..3);
    consumer.acknowledge_up_to(&house.available(&consumer)[1]).unwrap();
    house.wait(SECOND);
    let again = house.available(&consumer);
    assert_eq!(payloads(&again), ["2"]);
    consumer.acknowledge_up_to(&again[0]).unwrap();
    let rewinds = || consumer.subscription().unwrap().statistics().rewinds;
    let before = rewinds();
    house.wait(MINUTE);
    assert_eq!(rewinds(), before);
}

#[test]
fn each_negative_ack_has_its_own_delay_which_replaces_the_ack_timeout() {
    let house = broker();
    let builder = house.broker.consumer("orders", "billing").shared().ack_timeout(2 * SECOND);
    let consumer = house.ok(builder.negative_ack_delay(5 * SECOND));
    house.send_numbers(&house.producer(), 0..4);
    let messages = house.available(&consumer);
    consumer.negative_acknowledge(&messages[0]);
    consumer.negative_acknowledge_after(&messages[1], SECOND);
    consumer.negative_acknowledge_after(&messages[2], Duration::MAX);
    consumer.negative_acknowledge_after(&messages[3], 3 * SECOND);
    consumer.acknowledge(&messages[3]).unwrap();
    let arrivals: Vec<_> = (0..6)
        .map(|_| {
            house.wait(SECOND);
            house.drain(&consumer).concat()
        })
        .collect();
    assert_eq!(arrivals, ["1", "", "", "", "0", ""]);
}

/// H6: only explicit requests count as redeliveries.
#[test]
fn a_consumer_that_leaves_does_not_raise_the_redelivery_count() {
    let house = broker();
    let builder = house.broker.consumer("orders", "billing").shared();
    let leaving = house.ok(builder.clone());
    house.send(&house.producer(), "hello");
    house.ok(leaving.receive());
    let staying = house.ok(builder);
    drop(leaving);
    assert_eq!(counts(&house.available(&staying)), [0]);
}

#[test]
fn a_message_becomes_a_dead_letter_after_its_last_redelivery() {
    let house = broker();
    let builder = house.broker.consumer("orders", "billing").key_shared().queue_size(1);
    let (consumer, producer) =
        (house.ok(builder.negative_ack_delay(SECOND).dead_letter(2)), house.producer());
    let message =
        producer.message("poison").key([0xff]).property("trace", "7").event_time(UNIX_EPOCH + SECOND);
    house.ok(message.send());
    let mut position = None;
    for redeliveries in 0..=2 {
        let message = house.ok(consumer.receive());
        assert_eq!(message.redeliveries, redeliveries);
        position = Some(message.position.to_string());
        consumer.negative_acknowledge(&message);
        house.wait(SECOND);
    }
    house.send(&producer, "next");
    assert_eq!((house.drain(&consumer), house.ok(consumer.backlog())), (vec!["next".to_owned()], 0));

    // The copy is retained although nothing had subscribed to its topic.
    let house = house.restart();
    let letters = house.available(&house.ok(house.broker.consumer("orders-billing-DLQ", "billing")));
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
    let house = broker();
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared().dead_letter_to("dead", 0));
    send(&mut producer(&house.topic(), "producer").1, 0, |metadata| {
        (metadata.compression, metadata.uncompressed_bytes, metadata.messages_in_batch) = (1, 99, Some(3));
    });
    consumer.negative_acknowledge_after(&house.ok(consumer.receive()), SECOND);
    house.wait(SECOND);
    let dead = house.ok(house.broker.existing_topic("dead"));
    let (stored, subscription) =
        (crate::support::Inbox::new(), house.subscribe_to(&dead, "raw", SubscriptionType::Exclusive));
    let handle = subscription.consumer(folio_broker::ConsumerOptions::default(), stored.clone()).unwrap();
    handle.flow(10);
    house.run();
    let entry = &stored.received()[0].payload;
    let metadata = folio_wire::Entry::parse(entry).unwrap().metadata;
    assert_eq!((metadata.compression, metadata.uncompressed_bytes, metadata.messages()), (1, 99, 3));
}

#[test]
fn a_dead_letter_that_cannot_be_stored_goes_to_the_application() {
    let house = broker();
    let dead = house.ok(house.broker.create_topic("dead"));
    let _terminated = ask(|done| dead.terminate(done));
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared().dead_letter_to("dead", 0));
    house.send(&house.producer(), "poison");
    consumer.negative_acknowledge_after(&house.ok(consumer.receive()), SECOND);
    house.wait(SECOND);
    assert_eq!((counts(&house.available(&consumer)), house.ok(consumer.backlog())), (vec![1], 1));
}

#[test]
fn a_dead_letter_topic_over_its_quota_does_not_stall_the_consumer() {
    let house = broker();
    let letters = house.ok(house.broker.consumer("dead", "audit"));
    house.send(&house.ok(house.broker.producer("dead")), "earlier");
    let quota = TopicPolicies::new().backlog_quota(1, BacklogQuotaPolicy::HoldProducers);
    house.ok(house.broker.set_policies("dead", quota));
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared().dead_letter_to("dead", 0));
    house.send(&house.producer(), "poison");
    consumer.negative_acknowledge_after(&house.ok(consumer.receive()), SECOND);
    house.wait(SECOND);
    let again = house.ok(consumer.receive());
    assert_eq!(house.drain(&letters), ["earlier"]);
    consumer.negative_acknowledge_after(&again, SECOND);
    house.wait(SECOND);
    assert_eq!((house.drain(&letters), house.ok(consumer.backlog())), (vec!["poison".to_owned()], 0));
}

#[test]
fn redelivering_everything_makes_no_dead_letters_of_prefetched_messages() {
    let house = broker();
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared().dead_letter(0));
    house.send_numbers(&house.producer(), 0..4);
    consumer.acknowledge(&house.ok(consumer.receive())).unwrap();
    house.ok(consumer.receive());
    consumer.redeliver();
    assert_eq!(house.drain(&consumer), ["2", "3"]);
    assert_eq!(house.drain(&house.ok(house.broker.consumer("orders-billing-DLQ", "billing"))), ["1"]);
}

#[test]
fn a_terminated_topic_ends_only_after_its_redeliveries() {
    let house = broker();
    let builder = house.broker.consumer("orders", "billing").queue_size(4).ack_timeout(MINUTE);
    let (mut consumer, topic) = (house.ok(builder), house.topic());
    house.send_numbers(&house.producer(), 0..3);
    let _terminated = ask(|done| topic.terminate(done));
    house.run();
    let interruptions: [Interruption<'_>; 4] = [
        &|consumer, message| consumer.negative_acknowledge_after(message, SECOND),
        &|consumer, _| consumer.redeliver(),
        &|_, _| house.wait(MINUTE),
        &|_, _| house.unload(),
    ];
    let mut messages = house.available(&consumer);
    for interrupt in interruptions {
        interrupt(&consumer, &messages[0]);
        house.wait(SECOND);
        messages = house.available(&consumer);
        assert_eq!(payloads(&messages), ["0", "1", "2"]);
    }
    consumer.acknowledge_up_to(&messages[2]).unwrap();
    assert!(house.done(consumer.next()).is_none());
}

#[test]
fn a_dropped_consumer_cancels_its_redelivery_timers() {
    let house = broker();
    house.send(&house.producer(), "hello");
    drop(house.consumer());
    house.wait(MINUTE);
    let before = house.timers.pending();
    let consumer = house.ok(house.broker.consumer("orders", "billing").ack_timeout(2 * HOUR));
    consumer.negative_acknowledge_after(&house.ok(consumer.receive()), HOUR);
    drop(consumer);
    house.wait(MINUTE);
    assert_eq!(house.timers.pending(), before);
}

#[test]
fn a_message_at_the_size_limit_becomes_a_dead_letter() {
    let house = broker();
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared().dead_letter_to("dead", 0));
    house.send(&house.producer(), vec![7; (5 << 20) - 60]);
    consumer.negative_acknowledge_after(&house.ok(consumer.receive()), SECOND);
    house.wait(SECOND);
    assert_eq!((house.available(&consumer).len(), house.stored_entries("dead")), (0, 1));
}
