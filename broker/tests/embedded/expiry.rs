//! The message TTL and the retention time, on open and unopened topics.

use std::time::Duration;

use folio_broker::{BacklogQuotaPolicy, Published, SubscriptionType, TopicOptions, TopicPolicies};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::node::{TestNode, join};

fn ten_minutes() -> TopicOptions {
    TopicOptions { message_ttl: Some(10 * MINUTE), ..TopicOptions::default() }
}

#[test]
fn expired_messages_are_not_delivered_after_a_restart() {
    for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
        let node = TestNode::new(ten_minutes());
        drop(node.consumer());
        node.send_numbers(&node.producer(), 0..10_000);
        let node = node.restart();
        node.jump(24 * HOUR);
        node.send(&node.producer(), "fresh");
        let consumer =
            node.ok(node.broker.consumer("orders", "billing").configure(|options| options.kind = kind));
        assert_eq!(node.drain(&consumer), ["fresh"]);
        let statistics = consumer.subscription().unwrap().statistics();
        assert_eq!((statistics.expired, statistics.backlog), (10_000, 0));
    }
}

#[test]
fn a_message_that_expires_while_it_awaits_redelivery_is_not_redelivered() {
    let node = TestNode::built(ten_minutes());
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared());
    node.send(&node.producer(), "hello");
    consumer.negative_acknowledge_after(&node.ok(consumer.receive()), SECOND);
    node.jump(HOUR);
    node.advance(SECOND);
    assert_eq!((node.drain(&consumer).len(), node.ok(consumer.backlog())), (0, 0));
}

#[test]
fn a_callback_consumer_receives_messages_that_are_delayed_for_longer_than_the_ttl() {
    let node = TestNode::built(ten_minutes());
    let subscription = node.subscribe(&node.topic(), SubscriptionType::Shared);
    let (recorder, handle) = join(&subscription, "one", 10);
    let producer = node.producer();
    let positions = [HOUR, 5 * MINUTE, 2 * HOUR]
        .map(|delay| node.ok(producer.message("hello").deliver_after(delay).send()));

    node.pass(6 * MINUTE, SECOND);
    let received = recorder.positions();
    assert_eq!(received.iter().copied().map(Published::At).collect::<Vec<_>>(), [positions[1]]);
    assert_eq!(handle.acknowledge(received), Ok(1));

    node.pass(3 * HOUR, MINUTE);
    let received: Vec<_> = recorder.positions().into_iter().map(Published::At).collect();
    assert_eq!(received, [positions[0], positions[2]]);

    // Each has expired unacknowledged, ten minutes after it was due.
    assert_eq!(subscription.statistics().expired, 2);
}

#[test]
fn a_delayed_message_of_a_closed_topic_expires_only_after_it_is_due() {
    let node = TestNode::built(ten_minutes());
    drop(node.subscribe(&node.topic(), SubscriptionType::Shared));
    node.ok(node.producer().message("hello").deliver_after(2 * HOUR).send());

    let node = node.restart();
    node.pass(2 * HOUR, MINUTE);
    assert_eq!(node.stored_entries("orders"), 1);
    node.pass(25 * HOUR, MINUTE);
    assert_eq!(node.stored_entries("orders"), 0);
}

#[test]
fn a_scan_discards_nothing_once_its_policy_has_been_lifted_or_raised() {
    let ttl = |time| TopicPolicies::new().message_ttl(time);
    let quota = |bytes| TopicPolicies::new().backlog_quota(bytes, BacklogQuotaPolicy::DropOldest);
    let backlog_after = |first, second| {
        let node = TestNode::uncached(TopicOptions::default());
        drop(node.consumer());
        let producer = node.producer();
        node.send_numbers(&producer, 0..3);
        node.jump(HOUR);

        node.storage.hold_reads(true);
        node.ok(node.broker.set_policies("orders", first));
        node.ok(node.broker.set_policies("orders", second));
        assert!(node.storage.held_reads() > 0);
        while node.storage.held_reads() > 0 {
            node.storage.answer_reads();
            node.run();
        }
        node.topic().subscriptions()[0].backlog
    };

    let lifted = [ttl(MINUTE), quota(1)].map(|first| backlog_after(first, TopicPolicies::new()));
    let raised = [backlog_after(ttl(MINUTE), ttl(2 * HOUR)), backlog_after(quota(1), quota(10_000))];
    let still_exceeded = [backlog_after(ttl(MINUTE), ttl(2 * MINUTE)), backlog_after(quota(1), quota(2))];
    assert_eq!([lifted, raised, still_exceeded], [[3, 3], [3, 3], [0, 0]]);
}

#[test]
fn a_ttl_reaches_an_open_topic_and_can_be_lifted() {
    let node = broker();
    drop(node.consumer());
    let (producer, topic) = (node.producer(), node.topic());
    node.send(&producer, "old");
    node.jump(HOUR);
    node.send(&producer, "new");
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().message_ttl(MINUTE)));
    node.run();
    assert_eq!(topic.subscriptions()[0].backlog, 1);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new()));
    node.pass(HOUR, MINUTE);
    assert_eq!(node.drain(&node.consumer()), ["new"]);
}

#[test]
fn unopened_topics_expire_after_a_clean_stop_or_a_crash() {
    for is_clean in [true, false] {
        let node = broker();
        let topics = [
            ("ttl", TopicPolicies::new().message_ttl(HOUR)),
            ("retention", TopicPolicies::new().retention(HOUR, u64::MAX)),
            ("unlimited", TopicPolicies::new()),
        ];
        for (topic, policies) in topics {
            node.ok(node.broker.set_policies(topic, policies));
            if topic != "retention" {
                drop(node.ok(node.broker.consumer(topic, "billing")));
            }
            node.send_numbers(&node.ok(node.broker.producer(topic)), 0..10);
        }
        let node = if is_clean { node.restart() } else { node.next_at_same_time() };
        let stored = || topics.map(|(topic, _)| node.stored_entries(topic));
        node.pass(50 * MINUTE, MINUTE);
        assert_eq!((stored(), node.broker.open_topics().len()), ([10, 10, 10], 0));
        node.pass(20 * MINUTE, MINUTE);
        assert_eq!(stored(), [0, 0, 10], "clean stop: {is_clean}");
        node.pass(20 * MINUTE, MINUTE);
        for _ in 0..60 {
            node.advance(MINUTE);
            assert_eq!(node.broker.open_topics(), [""; 0], "nothing is left to expire");
        }
    }
}

#[test]
fn closed_topics_are_not_read_until_they_are_due() {
    let node = broker();
    // The first sweep scans all topics, and these are created after it.
    node.pass(10 * MINUTE, MINUTE);
    let topics = [("hours", 5 * HOUR), ("days", 30 * HOUR)];
    for (topic, time) in topics {
        node.ok(node.broker.set_policies(topic, TopicPolicies::new().retention(time, u64::MAX)));
        node.send_numbers(&node.ok(node.broker.producer(topic)), 0..10);
        node.ok(node.broker.unload_topic(topic));
    }
    node.pass(HOUR, MINUTE);

    let stored = || topics.map(|(topic, _)| node.stored_entries(topic));
    let reads = *node.metadata_reads.lock();
    node.pass(3 * HOUR, MINUTE);
    assert_eq!((stored(), *node.metadata_reads.lock()), ([10, 10], reads));

    node.pass(HOUR + 10 * MINUTE, MINUTE);
    assert_eq!(stored(), [0, 10]);
    node.pass(25 * HOUR, MINUTE);
    assert_eq!(stored(), [0, 0]);
}

/// Lets `time` pass, and returns the topics that were opened meanwhile.
pub(crate) fn opened_during(node: &TestNode, time: Duration) -> Vec<String> {
    let mut changes = node.broker.track_topics();
    assert_eq!(changes.take(), None);
    node.pass(time, MINUTE);
    changes.take().unwrap().into_iter().collect()
}

#[test]
fn overdue_topics_are_opened_only_to_expire_or_trim() {
    let retention = TopicPolicies::new().retention(HOUR, u64::MAX);
    let ttl = TopicPolicies::new().message_ttl(HOUR).retention(1_000 * HOUR, u64::MAX);

    // Each topic has two ledgers of three messages, and a subscription that has acknowledged this many.
    let topics = [
        ("retention/unread", retention, 0),
        ("retention/half-of-a-ledger", retention, 2),
        ("retention/one-ledger", retention, 3),
        ("retention/all", retention, 6),
        ("ttl/one-ledger", ttl, 3),
        ("ttl/all", ttl, 6),
    ];
    let node = broker();
    for (topic, policies, acknowledged) in topics {
        node.ok(node.broker.set_policies(topic, policies));
        drop(node.ok(node.broker.consumer(topic, "billing")));
        for _ in 0..2 {
            node.send_numbers(&node.ok(node.broker.producer(topic)), 0..3);
            node.ok(node.broker.unload_topic(topic));
        }

        let consumer = node.ok(node.broker.consumer(topic, "billing"));
        for message in &node.available(&consumer)[..acknowledged] {
            consumer.acknowledge(message).unwrap();
        }
    }

    let node = node.restart();
    let opened = opened_during(&node, 2 * HOUR);
    assert_eq!(opened, ["retention/all", "retention/one-ledger", "ttl/one-ledger"]);
    assert_eq!(topics.map(|(topic, ..)| node.stored_entries(topic)), [6, 6, 3, 0, 6, 6]);

    // The daily scan, a change of policies and a start each consider those deadlines again.
    assert_eq!(opened_during(&node, 25 * HOUR), [""; 0]);
    node.ok(node.broker.refresh_policies(|_| true));
    assert_eq!(opened_during(&node, HOUR), [""; 0]);
    assert_eq!(opened_during(&node.restart(), HOUR), [""; 0]);
}

#[test]
fn topic_that_is_unloaded_between_its_acknowledgements_and_its_trim_is_trimmed_within_a_day() {
    let node = broker();
    node.broker.ledger_factory().set_reopen_grace(2 * MINUTE);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retention(HOUR, u64::MAX)));
    drop(node.consumer());
    node.send_numbers(&node.producer(), 0..3);
    node.ok(node.broker.unload_topic("orders"));
    node.pass(30 * HOUR, MINUTE);

    assert_eq!(node.drain(&node.consumer()).len(), 3);
    node.ok(node.broker.unload_topic("orders"));
    assert_eq!(node.stored_entries("orders"), 3);
    node.pass(25 * HOUR, MINUTE);
    assert_eq!(node.stored_entries("orders"), 0);
}

#[test]
fn topics_that_are_due_together_are_opened_in_portions() {
    let mut options = TopicOptions::default();
    options.ledger.retention_time = Some(HOUR);
    options.ledger.retention_bytes = None;

    let node = TestNode::built(options);
    let topics: Vec<_> = (0..1_200).map(|number| format!("topic-{number}")).collect();
    for topic in &topics {
        node.send(&node.ok(node.broker.producer(topic)), "hello");
    }
    let node = node.restart();
    node.jump(2 * HOUR);

    let opened = [(); 3].map(|()| opened_during(&node, MINUTE).len());
    assert_eq!(opened, [1_000, 200, 0]);
    assert!(topics.iter().all(|topic| node.stored_entries(topic) == 0));
}

#[test]
fn the_ttl_does_not_hide_retained_messages_from_a_reader() {
    let node = TestNode::built(ten_minutes());
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    node.send(&node.producer(), "retained");
    node.pass(HOUR, MINUTE);
    assert_eq!(node.drain(&node.ok(node.broker.reader("orders"))), ["retained"]);
}

#[test]
fn prefetched_messages_expire_and_are_counted_once() {
    for has_maintenance_run in [false, true] {
        let node = TestNode::built(ten_minutes());
        let (consumer, producer) = (node.consumer(), node.producer());
        node.send_numbers(&producer, 0..1_500);
        node.run();
        node.jump(HOUR);
        if has_maintenance_run {
            node.advance(MINUTE);
        }
        node.send(&producer, "fresh");
        assert_eq!(node.drain(&consumer), ["fresh"]);
        assert_eq!(consumer.subscription().unwrap().statistics().expired, 1_500);
    }
}
