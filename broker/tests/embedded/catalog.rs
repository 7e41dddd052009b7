//! Listing, opening, deleting and unloading stored topics, and storing their policies.

use std::pin::pin;
use std::time::Duration;

use folio_broker::{
    Broker, ErrorKind, PayloadFormat, Position, Published, TopicOptions, TopicPolicies, wait,
};
use folio_test_support::wait_until;

use crate::helpers::{HOUR, MINUTE, SECOND, broker, payloads};
use crate::support::house::{House, ask};

#[test]
fn stored_topics_are_listed_without_being_opened() {
    let house = broker();
    let names = ["a/b", "orders", "zäh\n"];
    for name in names.iter().rev().chain(&["deleted"]) {
        house.ok(house.broker.create_topic(name));
    }
    house.ok(house.broker.delete_topic("deleted"));
    let house = house.restart();
    assert_eq!(house.ok(house.broker.topics()), names);
    assert_eq!(house.broker.open_topics(), [""; 0]);
}

#[test]
fn an_idle_topic_is_deleted_if_unloading_deletes() {
    let builder = Broker::builder().threads(1).unload_idle_after(Duration::ZERO).delete_on_unload(true);
    let broker = builder.in_memory().unwrap();
    let _in_use = wait(broker.create_topic("used")).unwrap();
    wait(broker.create_topic("idle")).unwrap();
    wait_until("nothing is left of the idle topic", || {
        wait(broker.ledger_factory().names("")).unwrap() == ["used"] && broker.loaded_topics() == ["used"]
    });
    wait(broker.close()).unwrap();
}

#[test]
fn requests_for_a_missing_topic_or_subscription_create_nothing() {
    let house = broker();
    let broker = &house.broker;
    let errors = [
        house.error(broker.existing_topic("orders")),
        house.error(broker.delete_topic("orders")),
        house.error(broker.force_delete_topic("orders")),
        house.error(broker.policies("orders")),
        house.error(broker.unsubscribe("orders", "billing")),
    ];
    for error in errors {
        assert_eq!(
            (error.kind(), error.topic(), error.subscription()),
            (ErrorKind::NotFound, Some("orders"), None)
        );
    }
    assert_eq!(house.ok(broker.topics()), [""; 0]);
    let topic = house.ok(broker.create_topic("orders"));
    let error = house.error(broker.force_unsubscribe("orders", "billing"));
    assert_eq!(error.to_string(), r#"topic "orders", subscription "billing": it does not exist"#);
    assert_eq!(topic.subscriptions(), []);
}

#[test]
fn a_request_that_creates_succeeds_after_joining_one_that_does_not() {
    let house = broker();
    let mut existing = pin!(house.broker.existing_topic("orders"));
    assert!(crate::support::clients::look(&mut existing).is_pending());
    house.ok(house.broker.create_topic("orders"));
    assert_eq!(house.error_kind(existing), ErrorKind::NotFound);
}

#[test]
fn only_create_topic_creates_when_automatic_creation_is_off() {
    let mut options = TopicOptions::default();
    options.ledger.create = false;
    let house = House::built(options);
    assert_eq!(house.error_kind(house.broker.producer("orders")), ErrorKind::NotFound);
    assert_eq!(house.error_kind(house.broker.consumer("orders", "billing")), ErrorKind::NotFound);
    house.ok(house.broker.create_topic("orders"));
    house.send(&house.producer(), "hello");
}

#[test]
fn invalid_names_are_rejected_with_their_limit() {
    let (house, long) = (broker(), "x".repeat(100_000));
    let cases = [
        (house.error(house.broker.create_topic("")), "1 to 500 bytes long, got 0"),
        (house.error(house.broker.producer(&long)), "1 to 500 bytes long, got 100000"),
        (house.error(house.broker.producer("orders").name(&long)), "at most 200 bytes"),
        (house.error(house.broker.consumer("orders", "")), "1 to 400 bytes long, got 0"),
    ];
    for (error, limit) in cases {
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.to_string().contains(limit) && error.to_string().len() < 1_000, "{error}");
    }
}

#[test]
fn a_topic_in_use_is_deleted_only_by_force() {
    let house = broker();
    let (mut consumer, producer) = (house.consumer(), house.producer());
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    house.send(&producer, "old");
    assert_eq!(house.error_kind(house.broker.delete_topic("orders")), ErrorKind::InUse);
    house.ok(house.broker.force_delete_topic("orders"));
    assert_eq!(house.error_kind(producer.message("late").send()), ErrorKind::Closed);
    assert_eq!(house.done(consumer.next()).unwrap().unwrap_err().kind(), ErrorKind::Closed);
    assert!(house.done(consumer.next()).is_none());
    house.pass(MINUTE, SECOND);
    assert_eq!(house.ok(house.broker.topics()), [""; 0]);

    assert_eq!(house.drain(&house.consumer()), [""; 0]);
    assert_eq!(house.ok(house.broker.policies("orders")), TopicPolicies::new());
}

#[test]
fn a_topic_can_be_deleted_right_after_its_clients_are_dropped() {
    let house = broker();
    drop((house.consumer(), house.producer()));
    house.ok(house.broker.delete_topic("orders"));
}

#[test]
fn a_subscription_in_use_is_deleted_only_by_force() {
    let house = broker();
    let (mut consumer, other) = (house.consumer(), house.ok(house.broker.consumer("orders", "audit")));
    assert_eq!(house.error_kind(house.broker.unsubscribe("orders", "billing")), ErrorKind::InUse);
    house.ok(house.broker.force_unsubscribe("orders", "billing"));
    let error = house.done(consumer.next()).unwrap().unwrap_err();
    assert_eq!((error.kind(), error.subscription()), (ErrorKind::Closed, Some("billing")));
    house.send(&house.producer(), "hello");
    assert_eq!(house.drain(&other), ["hello"]);
    let subscriptions = house.topic().subscriptions();
    assert_eq!(subscriptions.iter().map(|info| &info.name).collect::<Vec<_>>(), ["audit"]);
}

#[test]
fn stored_retention_applies_before_a_reopened_topic_is_trimmed() {
    let house = broker();
    let producer = house.producer();
    house.send(&producer, "kept");
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    house.send(&house.ok(house.broker.producer("other")), "dropped");
    let house = house.restart();
    let read = |topic| {
        house.ok(house.broker.existing_topic(topic));
        house.run();
        payloads(&house.available(&house.ok(house.broker.reader(topic))))
    };
    assert_eq!((read("orders"), read("other")), (vec!["kept".to_owned()], vec![]));

    house.ok(house.broker.set_policies("orders", TopicPolicies::new()));
    assert_eq!(read("orders"), [""; 0], "the default retention applies again");
}

#[test]
fn a_rate_limit_reaches_a_connected_producer_and_can_be_lifted() {
    let house = broker();
    let (producer, topic) = (house.producer(), house.topic());
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().publish_rate(10, 0)));
    for _ in 0..1_000 {
        house.ok(producer.message("hello").enqueue());
    }
    house.pass(10 * SECOND, Duration::from_millis(100));
    let stored = topic.statistics().messages;
    assert!((100..=115).contains(&stored), "{stored} messages in 10 s, and a burst of 1 s");
    house.ok(house.broker.set_policies("orders", TopicPolicies::new()));
    house.ok(producer.flush());
    assert_eq!((topic.statistics().messages, topic.closed()), (1_000, None));
}

#[test]
fn deduplication_is_enabled_and_disabled_under_a_connected_producer() {
    let house = broker();
    let producer = house.ok(house.broker.producer("orders").name("shop"));
    let is_duplicate = || house.ok(producer.message("hello").sequence_id(7).send()) == Published::Duplicate;
    assert_eq!([is_duplicate(), is_duplicate()], [false, false]);
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().deduplication(true)));
    assert_eq!([is_duplicate(), is_duplicate()], [false, true]);
    house.ok(house.broker.set_policies("orders", TopicPolicies::new().deduplication(false)));
    assert!(!is_duplicate());
}

#[test]
fn a_policy_that_a_raw_topic_cannot_enforce_is_refused() {
    let house = House::built(TopicOptions { contents: PayloadFormat::Raw, ..TopicOptions::default() });
    for policies in [TopicPolicies::new().message_ttl(HOUR), TopicPolicies::new().deduplication(true)] {
        assert_eq!(house.error_kind(house.broker.set_policies("orders", policies)), ErrorKind::InvalidInput);
    }
    assert_eq!(house.ok(house.broker.topics()), [""; 0]);
}

#[test]
fn only_idle_topics_are_unloaded_and_they_keep_their_backlog() {
    let house = broker();
    let broker = &house.broker;
    drop(house.consumer());
    house.send(&house.producer(), "backlog");
    house.send(&house.ok(broker.producer("unsubscribed")), "waiting for a subscription");
    let _in_use = (
        house.ok(broker.consumer("consumer", "billing")),
        house.ok(broker.create_topic("handle")),
        house.ok(broker.producer("producer")),
        house.ok(broker.reader("reader")),
    );
    for minute in 0..30 {
        assert_eq!(broker.open_topics().contains(&"orders".to_owned()), minute <= 10, "minute {minute}");
        drop(house.ok(broker.create_topic("requested")));
        house.wait(MINUTE);
    }
    let in_use = ["consumer", "handle", "producer", "reader", "requested", "unsubscribed"];
    assert_eq!(broker.open_topics(), in_use);
    assert_eq!(house.drain(&house.consumer()), ["backlog"]);
}

#[test]
fn consumed_messages_are_deleted_before_an_idle_topic_is_unloaded() {
    let house = broker();
    let consumer = house.consumer();
    house.send_numbers(&house.producer(), 0..10);
    assert_eq!(house.drain(&consumer).len(), 10);
    drop(consumer);
    house.pass(12 * MINUTE, MINUTE);
    assert_eq!((house.broker.open_topics().len(), house.stored_entries("orders")), (0, 0));
}

#[test]
fn a_broker_on_shared_stores_opens_and_unloads_nothing_by_itself() {
    let house = House::new(TopicOptions { message_ttl: Some(MINUTE), ..TopicOptions::default() });
    drop(house.consumer());
    house.send(&house.producer(), "hello");
    let next = house.next_at_same_time();
    let opened = ask(|done| next.broker.topic("other", done));
    next.pass(HOUR, MINUTE);
    drop(opened.once());
    next.pass(HOUR, MINUTE);
    assert_eq!(next.broker.open_topics(), ["other"]);
    house.send(&house.producer(), "not fenced");
}

#[test]
fn a_consumer_that_is_reconnecting_does_not_recreate_what_was_deleted() {
    for deletes_topic in [false, true] {
        let house = broker();
        let mut consumer = house.consumer();
        house.ok(consumer.seek(Position::EARLIEST));
        assert!(consumer.subscription().is_none(), "it is backing off");
        if deletes_topic {
            house.ok(house.broker.force_delete_topic("orders"));
        } else {
            house.ok(house.broker.force_unsubscribe("orders", "billing"));
        }
        house.wait(SECOND);
        assert_eq!(house.done(consumer.next()).unwrap().unwrap_err().kind(), ErrorKind::Closed);
        assert_eq!(house.ok(house.broker.topics()).is_empty(), deletes_topic);
        assert_eq!(house.topic().subscriptions(), []);
    }
}

#[test]
fn a_topic_that_withholds_entries_is_not_unloaded() {
    let house = broker();
    house.topic().set_max_read_position(Position::EARLIEST);
    house.pass(HOUR, MINUTE);
    assert_eq!(house.broker.open_topics(), ["orders"]);
}
