//! Space comes back after an interrupted deletion, a lowered retention, and messages without a usable time.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{BacklogQuotaPolicy, ErrorKind, TopicOptions, TopicPolicies};
use folio_ledger::ask;
use folio_ledger::storage::{Damage, StoreError};
use folio_sync::time::Clock;

use crate::expiry::opened_during;
use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::node::{TestNode, retain_all};

const YEAR: Duration = Duration::from_hours(365 * 24);

/// Returns the number of stored records and cursors.
fn topic_keys(node: &TestNode) -> usize {
    let metadata = &node.broker.ledger_factory().parts().metadata;
    ["ledgers/", "cursors/"].iter().map(|prefix| node.ok(ask(|done| metadata.list(prefix, done))).len()).sum()
}

/// Returns a broker whose metadata store fails after it has marked a topic as deleted.
fn with_interrupted_deletion() -> TestNode {
    let node = broker();
    drop(node.consumer());
    node.send_numbers(&node.producer(), 0..3);
    node.pass(2 * MINUTE, MINUTE);

    *node.commits_left.lock() = 1;
    node.error(node.broker.force_delete_topic("orders"));
    assert_eq!((node.ok(node.broker.topics()).len(), topic_keys(&node)), (0, 2));
    node
}

#[test]
fn an_interrupted_deletion_is_finished_after_the_next_start() {
    let node = with_interrupted_deletion().next_at_same_time();
    node.pass(MINUTE, MINUTE);
    assert_eq!(topic_keys(&node), 0);
}

#[test]
fn an_interrupted_deletion_is_finished_by_its_repetition() {
    let node = with_interrupted_deletion().next_at_same_time();
    assert_eq!(node.error_kind(node.broker.delete_topic("orders")), ErrorKind::NotFound);
    assert_eq!(topic_keys(&node), 0);
}

#[test]
fn an_interrupted_deletion_is_finished_once_the_store_works() {
    let node = with_interrupted_deletion();
    node.pass(20 * MINUTE, MINUTE);
    assert_eq!(topic_keys(&node), 2);

    *node.commits_left.lock() = usize::MAX;
    node.pass(6 * MINUTE, MINUTE);
    assert_eq!(topic_keys(&node), 0);
}

fn set_default_retention(node: &TestNode, time: Option<Duration>, bytes: Option<u64>) {
    let mut options = node.broker.options();
    options.topic.ledger.retention_time = time;
    options.topic.ledger.retention_bytes = bytes;
    node.broker.set_options(options).unwrap();
}

#[test]
fn a_lowered_retention_frees_closed_topics_once() {
    for (time, bytes, retained) in [
        (Some(Duration::ZERO), None, 0),
        (None, Some(0), 0),
        (None, Some(1_500), 2),
        (Some(YEAR), Some(1_500), 2),
    ] {
        let node = TestNode::built(retain_all());
        node.jump(YEAR);
        for topic in ["consumed", "unread"] {
            drop(node.ok(node.broker.consumer(topic, "billing")));
            for _ in 0..5 {
                node.send_and_unload(topic, vec![0; 1_000]);
            }
        }
        node.drain(&node.ok(node.broker.consumer("consumed", "billing")));
        let node = node.restart();
        node.pass(HOUR, MINUTE);

        set_default_retention(&node, time, bytes);
        assert_eq!(opened_during(&node, HOUR), ["consumed"], "{time:?} {bytes:?}");
        assert_eq!(["consumed", "unread"].map(|topic| node.stored_entries(topic)), [retained, 5]);
        assert_eq!(opened_during(&node, 25 * HOUR), [""; 0]);
    }
}

#[test]
fn only_a_chosen_retention_of_zero_frees_closed_topics() {
    let node = broker();
    node.jump(YEAR);
    node.ok(node.broker.set_policies("chosen", TopicPolicies::new().retention(Duration::ZERO, 0)));

    let topics = ["chosen", "by-default"];
    for topic in topics {
        node.send_and_unload(topic, "hello");
    }
    node.pass(HOUR, MINUTE);
    assert_eq!(topics.map(|topic| node.stored_entries(topic)), [0, 1]);
}

#[test]
fn more_due_topics_than_the_budget_tracks_or_keeps_open_are_all_freed() {
    // The sweep tracks 64 topics, and holds two open.
    let node = TestNode::with_memory_budget(256 << 10);
    node.jump(YEAR);
    node.broker.ledger_factory().set_reopen_grace(2 * MINUTE);
    set_default_retention(&node, None, None);

    let topics: Vec<_> = (0..200).map(|number| format!("topic-{number}")).collect();
    for topic in &topics {
        node.send_and_unload(topic, "hello");
    }
    node.pass(HOUR, MINUTE);

    // From this level on, every idle topic is unloaded at once.
    let _reserved = node.broker.reserve_memory(120 << 10).unwrap();
    let stored = || topics.iter().map(|topic| node.stored_entries(topic)).sum::<i64>();

    set_default_retention(&node, None, Some(0));
    let has_opened = (0..600).any(|_| {
        node.pass(SECOND, SECOND);
        !node.broker.open_topics().is_empty()
    });
    assert!(has_opened);
    node.pass(110 * SECOND, SECOND);
    assert_eq!(stored(), 200, "readers must have their time to return");

    node.pass(6 * HOUR, 10 * SECOND);
    assert_eq!(stored(), 0);
}

/// Sends a message while the clock is a year ahead.
fn send_from_the_future(node: &TestNode) {
    let producer = node.producer();
    let now = node.clock.wall();
    node.jump(YEAR);
    node.send(&producer, "from the future");
    node.clock.set_wall(now);
}

fn backlog_with(node: &TestNode, policies: TopicPolicies) -> u64 {
    node.ok(node.broker.set_policies("orders", policies));
    node.run();
    node.topic().subscriptions()[0].backlog
}

#[test]
fn a_message_from_the_future_expires_with_its_ledger() {
    let ttl = |time| TopicPolicies::new().message_ttl(time);
    let quota = |time| TopicPolicies::new().backlog_age_quota(time, BacklogQuotaPolicy::DropOldest);

    for [longer, shorter] in [[2 * HOUR, MINUTE].map(ttl), [2 * HOUR, MINUTE].map(quota)] {
        let node = broker();
        drop(node.consumer());
        send_from_the_future(&node);
        node.send_numbers(&node.producer(), 0..300);
        node.ok(node.broker.unload_topic("orders"));

        node.jump(HOUR);
        node.send(&node.producer(), "fresh");
        assert_eq!([backlog_with(&node, longer), backlog_with(&node, shorter)], [302, 1]);
    }
}

#[test]
fn a_message_from_the_future_does_not_stop_a_requested_expiry() {
    let node = broker();
    drop(node.consumer());
    send_from_the_future(&node);
    node.send_numbers(&node.producer(), 0..300);
    node.ok(node.broker.unload_topic("orders"));
    node.jump(HOUR);

    let subscription = node.consumer().subscription().unwrap();
    let expire = |minutes: u64| node.ok(subscription.expire_before_time(minutes * 60_000));
    let now = node.clock_minutes();
    assert_eq!([expire(now - 60), expire(now - 1)], [0, 301]);
}

#[test]
fn a_message_from_the_future_does_not_disable_an_age_quota_that_refuses_producers() {
    let node = broker();
    drop(node.consumer());
    send_from_the_future(&node);
    node.ok(node.broker.unload_topic("orders"));
    node.jump(HOUR);

    backlog_with(&node, TopicPolicies::new().backlog_age_quota(MINUTE, BacklogQuotaPolicy::RefuseProducers));
    assert!(node.error(node.broker.producer("orders")).to_string().contains("quota"));

    node.drain(&node.consumer());
    node.send(&node.producer(), "fresh");
}

#[test]
fn a_damaged_message_expires_with_its_ledger() {
    let node = TestNode::uncached(TopicOptions::default());
    drop(node.consumer());
    for _ in 0..3 {
        node.send_numbers(&node.producer(), 0..100);
        node.ok(node.broker.unload_topic("orders"));
    }
    node.jump(HOUR);
    node.send(&node.producer(), "fresh");

    node.storage.fail_reads_with(StoreError::Damaged(Damage::new("segment", "checksum mismatch")));
    let backlogs = [2 * HOUR, MINUTE].map(|time| backlog_with(&node, TopicPolicies::new().message_ttl(time)));
    assert_eq!(backlogs, [301, 1]);
}

#[test]
fn a_ledger_that_was_closed_before_the_clock_was_set_keeps_its_fresh_messages() {
    let node = broker();
    node.jump(YEAR);
    drop(node.consumer());
    node.send_numbers(&node.producer(), 0..3);

    let now = node.clock.wall();
    node.clock.set_wall(UNIX_EPOCH + SECOND);
    node.ok(node.broker.unload_topic("orders"));
    node.clock.set_wall(now);

    assert_eq!(backlog_with(&node, TopicPolicies::new().message_ttl(HOUR)), 3);
}
