//! How compacted consumers acknowledge, resume and seek.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{BacklogQuotaPolicy, ErrorKind, Position, TopicOptions, TopicPolicies};

use super::{TOPIC, broker};
use crate::helpers::{HOUR, MINUTE, SECOND};
use crate::support::node::TestNode;

#[test]
fn a_consumer_resumes_before_the_start_of_the_log_and_sees_deletions() {
    let node = broker();
    node.put("a=1 b=1 x=1 x= c=1 d=1 d=2");
    node.compact();
    let consumer = node.compacted_consumer();
    let messages = node.available(&consumer);
    messages[..2].iter().for_each(|message| consumer.acknowledge(message).unwrap());
    node.ok(consumer.close());
    node.put("a= e=1");
    node.compact();

    let node = node.restart();
    let consumer = node.compacted_consumer();
    assert_eq!(node.consume(&consumer), "c=1 d=2 a= e=1");
    assert_eq!(node.ok(consumer.backlog()), 0);
    node.ok(consumer.close());
    let node = node.restart();
    assert_eq!(node.texts(&node.compacted_consumer()), "");
}

#[test]
fn acknowledgements_cover_the_removed_entries_and_release_the_log() {
    let node = broker();
    let consumer = node.compacted_consumer();
    node.ok(consumer.close());
    node.put("a=1 a=2 a=3");
    node.put_batch("b=1 b=2 c=1");
    node.put("d=1 d=2 d= keyless");
    node.compact();
    let consumer = node.compacted_consumer();
    assert_eq!(node.ok(consumer.backlog()), 8);
    let messages = node.available(&consumer);
    messages.iter().rev().for_each(|message| consumer.acknowledge(message).unwrap());
    assert_eq!((messages.len(), node.ok(consumer.backlog())), (3, 0));
    node.pass(MINUTE, MINUTE);
    assert!(node.topic().ledger().statistics().entries <= 3);
}

#[test]
fn only_unacknowledged_messages_are_redelivered() {
    let node = broker();
    node.put_batch("a=1 b=1 a=2 c=1");
    node.put("d=1 e=1 f=1");
    node.compact();
    let consumer = node.compacted_consumer();
    let messages = node.available(&consumer);
    for index in [0, 2, 4] {
        consumer.acknowledge(&messages[index]).unwrap();
    }
    consumer.redeliver();
    assert_eq!(node.texts(&consumer), "a=2 d=1 f=1");
}

#[test]
fn seeks_reach_values_that_the_log_has_lost() {
    let node = broker();
    let first = node.put("a=1 b=1");
    node.jump(HOUR);
    let time = UNIX_EPOCH + Duration::from_secs(node.clock_minutes() * 60);
    node.put("c=1 c=2 d=1 d=2 d=3");
    node.compact();
    let consumer = node.compacted_consumer();
    assert_eq!(node.consume(&consumer), "a=1 b=1 c=2 d=3");
    for (position, expected) in
        [(first[1], "b=1 c=2 d=3"), (Position::LATEST, ""), (Position::EARLIEST, "a=1 b=1 c=2 d=3")]
    {
        node.ok(consumer.seek(position));
        node.advance(SECOND);
        assert_eq!(node.consume(&consumer), expected);
    }
    node.ok(consumer.seek_to_time(time));
    node.advance(SECOND);
    assert_eq!(node.consume(&consumer), "c=2 d=3");
    assert_eq!(node.texts(&node.ok(node.broker.reader(TOPIC).compacted().start_at_time(time))), "c=2 d=3");
}

#[test]
fn policies_drop_no_change_of_a_compacted_subscription() {
    let ttl = TopicPolicies::new().message_ttl(MINUTE);
    for policies in [ttl, TopicPolicies::new().backlog_quota(50, BacklogQuotaPolicy::DropOldest)] {
        for is_reset in [false, true] {
            // The topic starts to use compaction after the consumer has left.
            let node = TestNode::built(TopicOptions::default());
            let consumer = node.compacted_consumer();
            let subscription = consumer.subscription().unwrap();
            node.ok(consumer.close());
            if is_reset {
                node.ok(subscription.seek(Position::EARLIEST));
            }
            node.ok(node.consumer().close());
            let node = node.restart();
            node.compact();
            node.ok(node.broker.set_policies(TOPIC, policies));
            node.put("a=1 b=1 b=2 c=1");
            node.compact();
            node.put("a= d=1 e=1 f=1 g=1");
            node.pass(HOUR, MINUTE);
            assert_eq!(node.consume(&node.compacted_consumer()), "a=1 b=2 c=1 a= d=1 e=1 f=1 g=1");
            assert!(!node.texts(&node.consumer()).contains("a="));
        }
    }
}

#[test]
fn a_deletion_reaches_a_consumer_whose_acknowledgements_a_crash_has_lost() {
    for node in [broker(), TestNode::built(TopicOptions::default())] {
        let consumer = node.compacted_consumer();
        node.put("a=1 b=1");
        assert_eq!(node.consume(&consumer), "a=1 b=1");
        let next = node.next_at_same_time();
        next.put("a= c=1");
        next.compact();
        assert_eq!(next.consume(&next.compacted_consumer()), "b=1 a= c=1");
    }
}

#[test]
fn only_clearing_the_backlog_skips_values_that_the_log_has_lost() {
    let node = broker();
    node.put("a=1 b=1 c=1");
    node.compact();
    node.put("d=1 e=1");
    for (count, expected) in [(1, "a=1 b=1 c=1 e=1"), (u64::MAX, "")] {
        let consumer = node.compacted_consumer();
        let subscription = consumer.subscription().unwrap();
        node.ok(consumer.close());
        subscription.skip(count).unwrap();
        assert_eq!(node.texts(&node.compacted_consumer()), expected);
    }
}

#[test]
fn other_subscriptions_receive_every_message() {
    let node = broker();
    node.ok(node.consumer().close());
    node.put("a=1 a=2 keyless a=");
    node.compact();
    assert_eq!(node.texts(&node.consumer()), "a=1 a=2 keyless a=");
}

#[test]
fn a_terminated_topic_ends_after_its_snapshot() {
    let node = broker();
    node.put("a=1 b=1 a=2 c=1 c=");
    node.ok(node.broker.terminate_topic(TOPIC));
    node.compact();
    let mut view = node.ok(node.broker.table_view(TOPIC));
    assert_eq!(view.values().len(), 2);
    assert_eq!(node.error_kind(view.changed()), ErrorKind::Terminated);
}

#[test]
fn a_table_view_follows_changes_across_runs_and_unloads() {
    let node = broker();
    node.put("a=1 b=1");
    let mut view = node.ok(node.broker.table_view(TOPIC));
    node.put("keyless a=2");
    assert_eq!(node.ok(view.changed()), "a");
    node.unload();
    node.put("b= c=1 c=2 d=1");
    node.compact();
    node.pass(MINUTE, MINUTE);
    node.ok(view.refresh());
    assert_eq!(
        ["a", "b", "c"].map(|key| view.get(key).map(|value| value[0])),
        [Some(b'2'), None, Some(b'2')]
    );
}
