//! Listing, opening, deleting and unloading stored topics, and storing their policies.

use std::pin::pin;
use std::time::Duration;

use folio_broker::{
    Broker, ErrorKind, PayloadFormat, Position, Published, TopicOptions, TopicPolicies, wait,
};
use folio_test_support::wait_until;

use crate::helpers::{HOUR, MINUTE, SECOND, broker, payloads};
use crate::support::node::{TestNode, retain_nothing, watch};

#[test]
fn stored_topics_are_listed_without_being_opened() {
    let node = broker();
    let names = ["a/b", "orders", "zäh\n"];
    for name in names.iter().rev().chain(&["deleted"]) {
        node.ok(node.broker.create_topic(name));
    }
    node.ok(node.broker.delete_topic("deleted"));
    let node = node.restart();
    assert_eq!(node.ok(node.broker.topics()), names);
    assert_eq!(node.broker.open_topics(), [""; 0]);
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
fn a_topic_that_is_used_during_a_pass_over_idle_topics_stays_open() {
    use folio_broker::unstable::unload_idle_topics;

    let broker = Broker::builder().threads(1).in_memory().unwrap();
    wait(broker.create_topic("orders")).unwrap();

    // A pass skips the topic while the worker that created it still has a handle, so one pass would prove little.
    for _ in 0..1_000 {
        unload_idle_topics(&broker, |topic| {
            wait(broker.existing_topic(topic.name())).unwrap();
            // This pass marks the topic as idle again, at a later time.
            std::thread::sleep(Duration::from_micros(1));
            unload_idle_topics(&broker, |_| None);
            Some(Duration::ZERO)
        });
        assert_eq!(broker.open_topics(), ["orders"]);
    }

    wait_until("an undisturbed pass unloads the topic", || {
        unload_idle_topics(&broker, |_| Some(Duration::ZERO));
        broker.open_topics().is_empty()
    });
    wait(broker.close()).unwrap();
}

#[test]
fn requests_for_a_missing_topic_or_subscription_create_nothing() {
    let node = broker();
    let broker = &node.broker;
    let errors = [
        node.error(broker.existing_topic("orders")),
        node.error(broker.delete_topic("orders")),
        node.error(broker.force_delete_topic("orders")),
        node.error(broker.policies("orders")),
        node.error(broker.unsubscribe("orders", "billing")),
    ];
    for error in errors {
        assert_eq!(
            (error.kind(), error.topic(), error.subscription()),
            (ErrorKind::NotFound, Some("orders"), None)
        );
    }
    assert_eq!(node.ok(broker.topics()), [""; 0]);
    let topic = node.ok(broker.create_topic("orders"));
    let error = node.error(broker.force_unsubscribe("orders", "billing"));
    assert_eq!(error.to_string(), r#"topic "orders", subscription "billing": it does not exist"#);
    assert_eq!(topic.subscriptions(), []);
}

#[test]
fn a_request_that_creates_succeeds_after_joining_one_that_does_not() {
    let node = broker();
    let mut existing = pin!(node.broker.existing_topic("orders"));
    assert!(crate::support::clients::poll_now(&mut existing).is_pending());
    node.ok(node.broker.create_topic("orders"));
    assert_eq!(node.error_kind(existing), ErrorKind::NotFound);
}

#[test]
fn only_create_topic_creates_when_automatic_creation_is_off() {
    let mut options = TopicOptions::default();
    options.ledger.create = false;
    let node = TestNode::built(options);
    assert_eq!(node.error_kind(node.broker.producer("orders")), ErrorKind::NotFound);
    assert_eq!(node.error_kind(node.broker.consumer("orders", "billing")), ErrorKind::NotFound);
    node.ok(node.broker.create_topic("orders"));
    node.send(&node.producer(), "hello");
}

#[test]
fn invalid_names_are_rejected_with_their_limit() {
    let (node, long) = (broker(), "x".repeat(100_000));
    let cases = [
        (node.error(node.broker.create_topic("")), "1 to 500 bytes long, got 0"),
        (node.error(node.broker.producer(&long)), "1 to 500 bytes long, got 100000"),
        (node.error(node.broker.producer("orders").name(&long)), "at most 200 bytes"),
        (node.error(node.broker.consumer("orders", "")), "1 to 400 bytes long, got 0"),
    ];
    for (error, limit) in cases {
        assert_eq!(error.kind(), ErrorKind::InvalidInput);
        assert!(error.to_string().contains(limit) && error.to_string().len() < 1_000, "{error}");
    }
}

#[test]
fn a_topic_in_use_is_deleted_only_by_force() {
    let node = broker();
    let (mut consumer, producer) = (node.consumer(), node.producer());
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    node.send(&producer, "old");
    assert_eq!(node.error_kind(node.broker.delete_topic("orders")), ErrorKind::InUse);
    node.ok(node.broker.force_delete_topic("orders"));
    assert_eq!(node.error_kind(producer.message("late").send()), ErrorKind::Closed);
    assert_eq!(node.done(consumer.next()).unwrap().unwrap_err().kind(), ErrorKind::Closed);
    assert!(node.done(consumer.next()).is_none());
    node.pass(MINUTE, SECOND);
    assert_eq!(node.ok(node.broker.topics()), [""; 0]);

    assert_eq!(node.drain(&node.consumer()), [""; 0]);
    assert_eq!(node.ok(node.broker.policies("orders")), TopicPolicies::new());
}

#[test]
fn a_topic_can_be_deleted_right_after_its_clients_are_dropped() {
    let node = broker();
    drop((node.consumer(), node.producer()));
    node.ok(node.broker.delete_topic("orders"));
}

#[test]
fn a_subscription_in_use_is_deleted_only_by_force() {
    let node = broker();
    let (mut consumer, other) = (node.consumer(), node.ok(node.broker.consumer("orders", "audit")));
    assert_eq!(node.error_kind(node.broker.unsubscribe("orders", "billing")), ErrorKind::InUse);
    node.ok(node.broker.force_unsubscribe("orders", "billing"));
    let error = node.done(consumer.next()).unwrap().unwrap_err();
    assert_eq!((error.kind(), error.subscription()), (ErrorKind::Closed, Some("billing")));
    node.send(&node.producer(), "hello");
    assert_eq!(node.drain(&other), ["hello"]);
    let subscriptions = node.topic().subscriptions();
    assert_eq!(subscriptions.iter().map(|info| &info.name).collect::<Vec<_>>(), ["audit"]);
}

#[test]
fn stored_retention_applies_before_a_reopened_topic_is_trimmed() {
    let node = TestNode::built(retain_nothing());
    let producer = node.producer();
    node.send(&producer, "kept");
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    node.send(&node.ok(node.broker.producer("other")), "dropped");
    let node = node.restart();
    let read = |topic| {
        node.ok(node.broker.existing_topic(topic));
        node.run();
        payloads(&node.available(&node.ok(node.broker.reader(topic))))
    };
    assert_eq!((read("orders"), read("other")), (vec!["kept".to_owned()], vec![]));

    node.ok(node.broker.set_policies("orders", TopicPolicies::new()));
    assert_eq!(read("orders"), [""; 0], "the default retention applies again");
}

#[test]
fn a_rate_limit_reaches_a_connected_producer_and_can_be_lifted() {
    let node = broker();
    let (producer, topic) = (node.producer(), node.topic());
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().publish_rate(10, 0)));
    for _ in 0..1_000 {
        node.ok(producer.message("hello").enqueue());
    }
    node.pass(10 * SECOND, Duration::from_millis(100));
    let stored = topic.statistics().messages;
    assert!((100..=115).contains(&stored), "{stored} messages in 10 s, and a burst of 1 s");
    node.ok(node.broker.set_policies("orders", TopicPolicies::new()));
    node.ok(producer.flush());
    assert_eq!((topic.statistics().messages, topic.closed()), (1_000, None));
}

#[test]
fn deduplication_is_enabled_and_disabled_under_a_connected_producer() {
    let node = broker();
    let producer = node.ok(node.broker.producer("orders").name("shop"));
    let is_duplicate = || node.ok(producer.message("hello").sequence_id(7).send()) == Published::Duplicate;
    assert_eq!([is_duplicate(), is_duplicate()], [false, false]);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(true)));
    assert_eq!([is_duplicate(), is_duplicate()], [false, true]);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().deduplication(false)));
    assert!(!is_duplicate());
}

#[test]
fn a_policy_that_a_raw_topic_cannot_enforce_is_refused() {
    let node = TestNode::built(TopicOptions { contents: PayloadFormat::Raw, ..TopicOptions::default() });
    for policies in [TopicPolicies::new().message_ttl(HOUR), TopicPolicies::new().deduplication(true)] {
        assert_eq!(node.error_kind(node.broker.set_policies("orders", policies)), ErrorKind::InvalidInput);
    }
    assert_eq!(node.ok(node.broker.topics()), [""; 0]);
}

#[test]
fn only_idle_topics_are_unloaded_and_they_keep_their_backlog() {
    let node = TestNode::built(retain_nothing());
    let broker = &node.broker;
    drop(node.consumer());
    node.send(&node.producer(), "backlog");
    node.send(&node.ok(broker.producer("unsubscribed")), "waiting for a subscription");
    let _in_use = (
        node.ok(broker.consumer("consumer", "billing")),
        node.ok(broker.create_topic("handle")),
        node.ok(broker.producer("producer")),
        node.ok(broker.reader("reader")),
    );
    for minute in 0..30 {
        assert_eq!(broker.open_topics().contains(&"orders".to_owned()), minute <= 10, "minute {minute}");
        drop(node.ok(broker.create_topic("requested")));
        node.advance(MINUTE);
    }
    let in_use = ["consumer", "handle", "producer", "reader", "requested", "unsubscribed"];
    assert_eq!(broker.open_topics(), in_use);
    assert_eq!(node.drain(&node.consumer()), ["backlog"]);
}

#[test]
fn consumed_messages_are_deleted_before_an_idle_topic_is_unloaded() {
    let node = broker();
    let consumer = node.consumer();
    node.send_numbers(&node.producer(), 0..10);
    assert_eq!(node.drain(&consumer).len(), 10);
    drop(consumer);
    node.pass(12 * MINUTE, MINUTE);
    assert_eq!((node.broker.open_topics().len(), node.stored_entries("orders")), (0, 0));
}

#[test]
fn a_broker_on_shared_stores_opens_and_unloads_nothing_by_itself() {
    let node = TestNode::new(TopicOptions { message_ttl: Some(MINUTE), ..TopicOptions::default() });
    drop(node.consumer());
    node.send(&node.producer(), "hello");
    let next = node.next_at_same_time();
    let opened = watch(next.broker.topic("other"));
    next.pass(HOUR, MINUTE);
    drop(opened.result());
    next.pass(HOUR, MINUTE);
    assert_eq!(next.broker.open_topics(), ["other"]);
    node.send(&node.producer(), "not fenced");
}

#[test]
fn a_consumer_that_is_reconnecting_does_not_recreate_what_was_deleted() {
    for deletes_topic in [false, true] {
        let node = broker();
        let mut consumer = node.consumer();
        node.ok(consumer.seek(Position::EARLIEST));
        assert!(consumer.subscription().is_none(), "it is backing off");
        if deletes_topic {
            node.ok(node.broker.force_delete_topic("orders"));
        } else {
            node.ok(node.broker.force_unsubscribe("orders", "billing"));
        }
        node.advance(SECOND);
        assert_eq!(node.done(consumer.next()).unwrap().unwrap_err().kind(), ErrorKind::Closed);
        assert_eq!(node.ok(node.broker.topics()).is_empty(), deletes_topic);
        assert_eq!(node.topic().subscriptions(), []);
    }
}

#[test]
fn a_topic_that_withholds_entries_is_not_unloaded() {
    let node = broker();
    node.topic().set_max_read_position(Position::EARLIEST);
    node.pass(HOUR, MINUTE);
    assert_eq!(node.broker.open_topics(), ["orders"]);
}

#[test]
fn a_listing_of_several_pages_has_each_topic_once() {
    let broker = Broker::in_memory().unwrap();
    let mut names = Vec::new();

    // These counts are just below, at and above the size of a page.
    for count in [1_023, 1_024, 1_025] {
        for index in names.len()..count {
            names.push(format!("topic-{index:04}"));
            wait(broker.create_topic(&names[index])).unwrap();
        }
        assert_eq!(wait(broker.topics()).unwrap(), names);
    }
}
