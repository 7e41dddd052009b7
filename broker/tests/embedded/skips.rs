//! The search for the oldest messages of a backlog, with which the server skips a number of them.

use std::time::Duration;

use folio_broker::unstable::SkipLimits;
use folio_broker::{SubscribeError, Subscription, SubscriptionType};
use folio_ledger::storage::{Damage, StoreError};

use crate::support::at;
use crate::support::node::{TestNode, batch, retain_all, send, watch};

/// Returns a subscription whose backlog has a marker, and then five batches of ten messages.
fn backlog(node: &TestNode) -> Subscription {
    let (topic, mut producer) = node.topic_with(0);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);

    send(&mut producer, 0, |metadata| metadata.marker_type = Some(10));
    for number in 1..=5 {
        let _backpressure = producer.publish(batch("one", 10 * number, 10));
    }
    node.run();
    subscription
}

#[test]
fn a_marker_does_not_count() {
    let node = TestNode::new(retain_all());
    let subscription = backlog(&node);
    for (messages, end) in [(0, (at(0), 0)), (1, (at(1), 1)), (20, (at(3), 0)), (99, (at(6), 0))] {
        let oldest = node.ok(subscription.find_oldest(SkipLimits::of(messages)));
        assert_eq!((oldest.count, oldest.end, oldest.is_cut_short), (messages.min(50), end, false));
    }
}

#[test]
fn a_damaged_entry_counts_as_one_message_but_another_failure_skips_nothing() {
    let node = TestNode::uncached(retain_all());
    let subscription = backlog(&node);

    node.storage.fail_reads(true);
    assert!(node.done(subscription.find_oldest(SkipLimits::of(2))).is_err());

    node.storage.fail_reads_with(StoreError::Damaged(Damage::new("segment", "checksum mismatch")));
    subscription.skip_oldest(&node.ok(subscription.find_oldest(SkipLimits::of(2)))).unwrap();
    assert_eq!(subscription.first_unacked(), at(2));
}

#[test]
fn a_search_without_time_reports_what_it_has_counted() {
    let node = TestNode::new(retain_all());
    let subscription = backlog(&node);
    subscription.skip(1).unwrap();

    let limits = SkipLimits { time: Some(Duration::ZERO), ..SkipLimits::of(50) };
    let oldest = node.ok(subscription.find_oldest(limits));
    assert_eq!((oldest.count, oldest.end, oldest.is_cut_short), (10, (at(2), 0), true));
}

#[test]
fn a_skip_is_refused_if_a_seek_has_followed_its_search() {
    let node = TestNode::new(retain_all());
    let subscription = backlog(&node);
    subscription.skip(3).unwrap();
    let oldest = node.ok(subscription.find_oldest(SkipLimits::of(1)));

    let _sought = watch(subscription.seek(at(1)));
    node.run();
    assert_eq!(subscription.skip_oldest(&oldest), Err(SubscribeError::Moving));
    assert_eq!(subscription.first_unacked(), at(1));
}
