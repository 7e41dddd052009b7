//! The holds of non-durable subscriptions.

use std::time::Duration;

use folio_broker::TopicOptions;
use folio_broker::client::{Consumer, ConsumerBuilder};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::node::TestNode;

fn non_durable(node: &TestNode) -> ConsumerBuilder {
    node.broker.consumer("orders", "billing").configure(|options| options.is_durable = false)
}

fn is_held(consumer: &Consumer) -> bool {
    !consumer.subscription().unwrap().holders().is_empty()
}

#[test]
fn a_timeout_redelivers_the_held_message() {
    let node = broker();
    let consumer = node.ok(non_durable(&node).shared());
    node.send(&node.producer(), "input");
    let _transaction = node.hold(&consumer, &node.available(&consumer));
    assert!(is_held(&consumer));

    node.pass(61 * SECOND, SECOND);
    assert!(!is_held(&consumer));
    assert_eq!(node.received(&consumer), "input");
}

#[test]
fn a_commit_leaves_other_subscriptions_with_the_same_name_alone() {
    let node = broker();
    let consumers = [node.ok(non_durable(&node)), node.ok(non_durable(&node)), node.consumer()];
    let producer = node.producer();
    node.send(&producer, "first");
    node.send(&producer, "second");

    let transaction = node.begin();
    consumers[0].acknowledge_up_to_in(&transaction, &node.available(&consumers[0])[1]).unwrap();
    node.ok(transaction.commit());
    assert_eq!(consumers.each_ref().map(|consumer| node.ok(consumer.backlog())), [0, 2, 2]);
}

#[test]
fn ended_holds_leave_room_for_later_ones() {
    let node = broker();
    let consumer = node.ok(non_durable(&node).shared());
    let producer = node.producer();

    // Together, these holds would exceed the size of a cursor's properties.
    for _ in 0..1_500 {
        node.send(&producer, "input");
        let transaction = node.hold(&consumer, &node.available(&consumer));
        node.ok(transaction.commit());
    }
    assert_eq!(node.ok(consumer.backlog()), 0);
}

#[test]
fn a_transaction_ends_after_its_held_message_is_trimmed() {
    for commits in [true, false] {
        let mut options = TopicOptions::default();
        options.ledger.max_entries_per_ledger = 1;
        options.ledger.min_roll_age = Duration::ZERO;
        options.ledger.retention_bytes = Some(0);
        let node = TestNode::built(options);
        let consumer = node.ok(non_durable(&node).shared());
        consumer.subscription().unwrap().allow_trimming();

        let producer = node.producer();
        let held = node.send(&producer, "held");
        let transaction = node.ok(node.broker.transaction_with_timeout(HOUR));
        consumer.acknowledge_in(&transaction, &node.available(&consumer)[0]).unwrap();
        node.send(&producer, "later");
        assert_eq!(node.drain(&consumer), ["later"]);

        node.pass(5 * MINUTE, SECOND);
        assert!(!node.ok(node.broker.existing_topic("orders")).ledger().contains(held));
        assert!(is_held(&consumer));
        if commits {
            node.ok(transaction.commit());
        } else {
            node.ok(transaction.abort());
        }

        node.send(&producer, "last");
        assert_eq!(node.received(&consumer), "last");
    }
}

#[test]
fn a_compacted_consumer_commits_and_aborts() {
    let node = broker();
    let producer = node.producer();
    for (key, value) in [("a", "old"), ("a", "first"), ("b", "second")] {
        node.ok(producer.message(value).key(key).send());
    }
    let mut compaction = std::pin::pin!(node.broker.compact_topic("orders"));
    while node.poll(compaction.as_mut()).map(Result::unwrap).is_pending() {
        node.advance(SECOND / 50);
    }

    let consumer = node.ok(non_durable(&node).compacted());
    let messages = node.available(&consumer);
    node.ok(node.hold(&consumer, &messages[..1]).commit());
    node.ok(node.hold(&consumer, &messages[1..]).abort());
    assert_eq!(node.received(&consumer), "second");
}
