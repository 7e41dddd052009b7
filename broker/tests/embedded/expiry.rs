//! The message TTL and the retention time, on open and unopened topics.

use folio_broker::{SubscriptionType, TopicOptions, TopicPolicies};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::house::House;

fn ten_minutes() -> TopicOptions {
    TopicOptions { message_ttl: Some(10 * MINUTE), ..TopicOptions::default() }
}

#[test]
fn expired_messages_are_not_delivered_after_a_restart() {
    for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
        let house = House::new(ten_minutes());
        drop(house.consumer());
        house.send_numbers(&house.producer(), 0..10_000);
        let house = house.restart();
        house.jump(24 * HOUR);
        house.send(&house.producer(), "fresh");
        let consumer =
            house.ok(house.broker.consumer("orders", "billing").configure(|options| options.kind = kind));
        assert_eq!(house.drain(&consumer), ["fresh"]);
        let statistics = consumer.subscription().unwrap().statistics();
        assert_eq!((statistics.expired, statistics.expired_before_due, statistics.backlog), (10_000, 0, 0));
    }
}

#[test]
fn a_message_that_expires_while_it_awaits_redelivery_is_not_redelivered() {
    let house = House::built(ten_minutes());
    let consumer = house.ok(house.broker.consumer("orders", "billing").shared());
    house.send(&house.producer(), "hello");
    consumer.negative_acknowledge_after(&house.ok(consumer.receive()), SECOND);
    house.jump(HOUR);
    house.wait(SECOND);
    assert_eq!((house.drain(&consumer).len(), house.ok(consumer.backlog())), (0, 0));
}

#[test]
fn a_delay_longer_than_the_ttl_is_counted() {
    let house = House::built(ten_minutes());
    let (consumer, producer) =
        (house.ok(house.broker.consumer("orders", "billing").shared()), house.producer());
    for delay in [HOUR, 5 * MINUTE, 2 * HOUR] {
        house.ok(producer.message(format!("{delay:?}")).deliver_after(delay).send());
    }
    house.pass(6 * MINUTE, SECOND);
    assert_eq!(house.drain(&consumer), ["300s"]);
    house.pass(3 * HOUR, MINUTE);
    let statistics = consumer.subscription().unwrap().statistics();
    assert_eq!((house.drain(&consumer).len(), statistics.expired, statistics.expired_before_due), (0, 2, 2));
}

#[test]
fn a_ttl_reaches_an_open_topic_and_can_be_lifted() {
    let house = broker();
    drop(house.consumer());
    let (producer, topic) = (house.producer(), house.topic());
    house.send(&producer, "old");
    house.jump(HOUR);
    house.send(&producer, "new");
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().message_ttl(MINUTE)));
    house.run();
    assert_eq!(topic.subscriptions()[0].backlog, 1);
    house.ok(house.broker.set_policies("orders", TopicPolicies::new()));
    house.pass(HOUR, MINUTE);
    assert_eq!(house.drain(&house.consumer()), ["new"]);
}

#[test]
fn unopened_topics_expire_after_a_clean_stop_or_a_crash() {
    for is_clean in [true, false] {
        let house = broker();
        let topics = [
            ("ttl", TopicPolicies::new().message_ttl(HOUR)),
            ("retention", TopicPolicies::new().retention(HOUR, u64::MAX)),
            ("unlimited", TopicPolicies::new()),
        ];
        for (topic, policies) in topics {
            house.ok(house.broker.set_policies(topic, policies));
            if topic != "retention" {
                drop(house.ok(house.broker.consumer(topic, "billing")));
            }
            house.send_numbers(&house.ok(house.broker.producer(topic)), 0..10);
        }
        let house = if is_clean { house.restart() } else { house.next_at_same_time() };
        let stored = || topics.map(|(topic, _)| house.stored_entries(topic));
        house.pass(50 * MINUTE, MINUTE);
        assert_eq!((stored(), house.broker.open_topics().len()), ([10, 10, 10], 0));
        house.pass(20 * MINUTE, MINUTE);
        assert_eq!(stored(), [0, 0, 10], "clean stop: {is_clean}");
        house.pass(20 * MINUTE, MINUTE);
        for _ in 0..60 {
            house.wait(MINUTE);
            assert_eq!(house.broker.open_topics(), [""; 0], "nothing is left to expire");
        }
    }
}

#[test]
fn the_ttl_does_not_hide_retained_messages_from_a_reader() {
    let house = House::built(ten_minutes());
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    house.send(&house.producer(), "retained");
    house.pass(HOUR, MINUTE);
    assert_eq!(house.drain(&house.ok(house.broker.reader("orders"))), ["retained"]);
}

#[test]
fn prefetched_messages_expire_and_are_counted_once() {
    for has_maintenance_run in [false, true] {
        let house = House::built(ten_minutes());
        let (consumer, producer) = (house.consumer(), house.producer());
        house.send_numbers(&producer, 0..1_500);
        house.run();
        house.jump(HOUR);
        if has_maintenance_run {
            house.wait(MINUTE);
        }
        house.send(&producer, "fresh");
        assert_eq!(house.drain(&consumer), ["fresh"]);
        assert_eq!(consumer.subscription().unwrap().statistics().expired, 1_500);
    }
}
