//! The quota on the age of a backlog, as time passes.

use std::pin::pin;
use std::time::Duration;

use folio_broker::{BacklogQuotaPolicy, TopicPolicies};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::node::TestNode;

/// Returns a broker whose topic has a subscription, a quota, and the message "first".
fn with_quota(age: Duration, policy: BacklogQuotaPolicy) -> TestNode {
    let node = broker();
    drop(node.consumer());
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().backlog_age_quota(age, policy)));
    node.send(&node.producer(), "first");
    node
}

#[test]
fn each_message_is_evicted_within_a_tenth_of_the_limit_and_never_early() {
    // A timer checks the first limit, and maintenance the second.
    for tenth in [SECOND, 6 * MINUTE] {
        let node = with_quota(10 * tenth, BacklogQuotaPolicy::DropOldest);
        let producer = node.producer();
        let backlog_after = |tenths: u32| {
            node.pass(tenths * tenth, tenth.min(MINUTE));
            node.topic().backlog()
        };

        assert_eq!(backlog_after(5), 1);
        node.send(&producer, "second");
        assert_eq!([5, 1, 4, 1].map(backlog_after), [2, 1, 1, 0]);
    }
}

#[test]
fn a_producer_is_held_from_the_limit_on_until_the_old_messages_are_acknowledged() {
    let node = with_quota(10 * SECOND, BacklogQuotaPolicy::HoldProducers);
    let producer = node.producer();
    node.pass(10 * SECOND, SECOND);
    node.send(&producer, "second");

    node.pass(SECOND, SECOND);
    let mut third = pin!(producer.message("third").send());
    assert!(node.poll(third.as_mut()).is_pending());
    node.pass(2 * SECOND, SECOND);
    assert!(node.poll(third.as_mut()).is_pending());

    let consumer = node.consumer();
    assert_eq!(node.drain(&consumer), ["first", "second"]);
    node.pass(2 * SECOND, SECOND);
    node.ok(third);
    assert_eq!(node.drain(&consumer), ["third"]);
}

#[test]
fn a_closed_topic_is_evicted_after_a_clean_stop_or_a_crash() {
    for is_clean in [true, false] {
        let node = with_quota(HOUR, BacklogQuotaPolicy::DropOldest);
        let node = if is_clean { node.restart() } else { node.next_at_same_time() };

        node.pass(50 * MINUTE, MINUTE);
        assert_eq!((node.stored_entries("orders"), node.broker.open_topics().len()), (1, 0));
        node.pass(20 * MINUTE, MINUTE);
        assert_eq!(node.stored_entries("orders"), 0, "clean stop: {is_clean}");
    }
}

#[test]
fn a_replaced_quota_evicts_nothing() {
    let node = with_quota(10 * SECOND, BacklogQuotaPolicy::DropOldest);
    let raised = TopicPolicies::new().backlog_age_quota(HOUR, BacklogQuotaPolicy::DropOldest);
    node.ok(node.broker.set_policies("orders", raised));

    node.pass(2 * MINUTE, SECOND);
    assert_eq!(node.drain(&node.consumer()), ["first"]);
}

#[test]
fn withheld_messages_get_the_full_age_from_their_release_on() {
    for crash in ["never", "before the commit", "after the commit"] {
        let mut node = with_quota(10 * SECOND, BacklogQuotaPolicy::DropOldest);
        let transaction = node.stored_in_new(0);
        node.send(&node.producer(), "after");
        node.pass(30 * SECOND, SECOND);

        if crash == "before the commit" {
            node = node.next_at_same_time();
        }
        node.ok(node.broker.coordinator().commit(transaction));
        node.pass(5 * SECOND, SECOND);
        if crash == "after the commit" {
            node = node.next_at_same_time();
        }

        let topic = node.topic();
        node.pass(5 * SECOND, SECOND);
        assert_eq!(topic.backlog(), 2, "{crash}");
        node.pass(SECOND, SECOND);
        assert_eq!(topic.backlog(), 0, "{crash}");
    }
}

#[test]
fn a_stream_of_transactions_does_not_postpone_eviction() {
    let node = with_quota(10 * SECOND, BacklogQuotaPolicy::DropOldest);
    let producer = node.producer();
    for _ in 0..60 {
        let transaction = node.ok(node.broker.transaction());
        node.ok(producer.message("inside").transaction(&transaction).send());
        node.ok(transaction.commit());
        node.pass(SECOND / 2, SECOND / 2);
    }

    let backlog = node.topic().backlog();
    assert!((20..=21).contains(&backlog), "{backlog}");
}
