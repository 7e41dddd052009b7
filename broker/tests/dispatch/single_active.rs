//! Exclusive and Failover subscriptions: selecting the active consumer, and redelivery when it changes.

use crate::support::at;
use crate::support::node::{
    ConsumerEvent, RecordingConsumer, TestNode, batch, join, producer, publish, retain_all, watch,
};
use folio_broker::{
    AckError, CloseReason, ConsumerOptions, SubscribeError, SubscriptionOptions, SubscriptionType,
};
use folio_ledger::Policy;
use std::collections::BTreeSet;
use std::time::Duration;

/// Returns a broker whose reads complete on the worker, so that a test can keep them in flight.
fn affine() -> TestNode {
    let mut options = retain_all();
    options.ledger.completion = Policy::Affine;
    TestNode::new(options)
}

#[test]
fn exclusive_refuses_a_second_consumer_unless_the_first_is_dead() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(3);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (first, handle) = join(&subscription, "first", 2);
    node.run();
    assert_eq!(first.take(), [ConsumerEvent::Active(true), ConsumerEvent::Entries(vec![0, 1], 2, 0)]);
    let refused = subscription.consumer(ConsumerOptions::default(), RecordingConsumer::default());
    assert_eq!(refused.err(), Some(SubscribeError::Busy));
    let shared = SubscriptionOptions::new(SubscriptionType::Failover);
    assert_eq!(node.try_subscribe(&topic, shared).err(), Some(SubscribeError::OtherKind));
    first.mark_dead();
    let (second, _second) = join(&subscription, "second", 10);
    node.run();
    assert_eq!(first.take(), [ConsumerEvent::Closed(CloseReason::Replaced)]);
    assert_eq!(second.take(), [ConsumerEvent::Active(true), ConsumerEvent::Entries(vec![0, 1, 2], 3, 0)]);
    assert_eq!(handle.acknowledge([at(0)]), Err(AckError::Closed));
}

/// Among the consumers of the lowest priority level, the partition index or else a hash selects one. A
/// consumer of a higher level does not affect the choice.
#[test]
fn active_consumer_is_selected_by_priority_and_name() {
    let node = TestNode::new(retain_all());
    for (name, expected) in
        [("t-partition-0", "a"), ("t-partition-1", "b"), ("t-partition-5", "c"), ("t-partition-x", "")]
    {
        let opened = watch(node.broker.topic(name));
        node.run();
        let topic = opened.result().unwrap();
        let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
        options.takeover_delay = Duration::ZERO;
        let subscription = node.try_subscribe(&topic, options).unwrap();
        let join = |name: &str, priority: i32| {
            let (recorder, mut options) = (RecordingConsumer::default(), ConsumerOptions::named(name));
            options.priority = priority;
            (recorder.clone(), subscription.consumer(options, recorder).unwrap())
        };
        let all = [("c", 1), ("low", 2), ("a", 1), ("b", 1)].map(|(name, priority)| join(name, priority));
        node.run();
        let active = || {
            let consumers = subscription.statistics().consumers;
            let active: Vec<_> = consumers.into_iter().filter(|consumer| consumer.is_active).collect();
            assert_eq!(active.len(), 1);
            active[0].name.clone()
        };
        let chosen = active();
        assert!(chosen == expected || expected.is_empty() && chosen != "low", "{name}: {chosen}");
        let rewinds = subscription.statistics().rewinds;
        for (recorder, _) in &all {
            recorder.take();
        }
        let _another = join("z", 2);
        node.run();
        assert_eq!((active(), subscription.statistics().rewinds), (chosen, rewinds));
        assert!(
            all.iter().all(|(recorder, _)| recorder.take().is_empty()),
            "the other consumers are not notified"
        );
        drop(all);
        node.run();
        assert_eq!(active(), "z");
    }
}

/// The choice depends on the hashes of the names, not on the order of joining.
#[test]
fn unpartitioned_topics_are_spread_among_failover_consumers() {
    let node = TestNode::new(retain_all());
    let mut all = BTreeSet::new();
    for number in 0..20 {
        let opened = watch(node.broker.topic(&format!("topic {number}")));
        node.run();
        let subscription = node.subscribe(&opened.result().unwrap(), SubscriptionType::Failover);
        let chosen = [["a", "b", "c"], ["c", "b", "a"]].map(|names| {
            let joined = names.map(|name| join(&subscription, name, 0));
            node.run();
            node.advance(Duration::from_secs(1));
            let consumers = subscription.statistics().consumers;
            drop(joined);
            consumers.into_iter().find(|consumer| consumer.is_active).unwrap().name
        });
        assert_eq!(chosen[0], chosen[1]);
        all.extend(chosen);
    }
    assert_eq!(all.len(), 3, "{all:?}");
}

/// The new consumer's permits are not used during the delay.
#[test]
fn messages_acked_during_the_takeover_delay_are_not_redelivered() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(5);
    let subscription = node.subscribe(&topic, SubscriptionType::Failover);
    let (old, handle) = join(&subscription, "old", 100);
    node.run();
    assert_eq!(old.entries(), [0, 1, 2, 3, 4], "the first consumer starts without a delay");
    let mut options = ConsumerOptions::named("new");
    options.priority = -1;
    let new = RecordingConsumer::default();
    let new_handle = subscription.consumer(options, new.clone()).unwrap();
    new_handle.flow(100);
    new_handle.redeliver(0);
    publish(&mut one, [5]);
    node.run();
    node.advance(Duration::from_millis(999));
    assert_eq!((old.take(), new.take()), (vec![], vec![]));
    handle.acknowledge([at(0), at(1), at(3)]).unwrap();
    node.advance(Duration::from_millis(1));
    assert_eq!(old.take(), [ConsumerEvent::Active(false)]);
    assert_eq!(
        (new.take().first(), new.positions()),
        (Some(&ConsumerEvent::Active(true)), [2, 4, 5].map(at).to_vec())
    );
    publish(&mut one, [6]);
    node.run();
    assert_eq!((old.entries(), new.entries()), (vec![], vec![6]));
    assert_eq!(handle.acknowledge([at(2)]), Ok(1), "a standby consumer can still ack");
}

/// The new active consumer receives every unacknowledged entry.
#[test]
fn read_for_a_previous_consumer_is_discarded_and_repeated() {
    let node = affine();
    let (topic, _one) = node.topic_with(5);
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    options.takeover_delay = Duration::ZERO;
    let subscription = node.try_subscribe(&topic, options).unwrap();
    let (old, handle) = join(&subscription, "old", 100);
    node.dispatcher.run_all();
    assert_eq!(node.worker.queued(), 1, "the read is in flight");
    drop(handle);
    let (new, _handle) = join(&subscription, "new", 100);
    node.dispatcher.run_all();
    node.run();
    assert_eq!((old.entries(), new.entries()), (vec![], vec![0, 1, 2, 3, 4]));
    assert_eq!(subscription.statistics().disowned_reads, 1);
}

/// The consumer then leaves, before or after the read completes, and the next one must receive new messages.
#[test]
fn delivery_continues_after_a_redelivery_request_during_a_read() {
    for leaves_first in [false, true] {
        let node = affine();
        let (topic, mut one) = node.topic_with(0);
        let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
        let (recorder, handle) = join(&subscription, "one", 100);
        node.run();
        publish(&mut one, [0, 1]);
        node.worker.run_all();
        node.dispatcher.run_all();
        assert_eq!(node.worker.queued(), 1, "the read is in flight");
        handle.acknowledge([at(0), at(1)]).unwrap();
        handle.redeliver(1);
        node.dispatcher.run_all();
        if leaves_first {
            drop(handle);
            node.run();
        } else {
            node.run();
            drop(handle);
            node.run();
        }
        assert_eq!(recorder.entries(), []);
        let (recorder, _handle) = join(&subscription, "two", 100);
        node.run();
        publish(&mut one, [2, 3]);
        node.run();
        assert_eq!(recorder.entries(), [2, 3]);
    }
}

/// Delivery happens on the dispatcher, never inside `flow`.
#[test]
fn cached_messages_are_delivered_without_the_worker() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(0);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (recorder, handle) = join(&subscription, "one", 1);
    node.run();
    let (_, mut two) = producer(&topic, "two");
    publish(&mut two, 0..10);
    node.worker.run_all();
    for n in 0..10 {
        assert_eq!(recorder.take().len(), usize::from(n == 0), "`flow` does not deliver inline");
        node.dispatcher.run_all();
        assert_eq!(recorder.entries(), [n]);
        handle.flow(1);
    }
    assert_eq!(node.worker.queued(), 0);
}

#[test]
fn next_delivery_waits_until_the_previous_one_is_written() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(3);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (recorder, handle) = join(&subscription, "one", 2);
    recorder.defer_writes(true);
    node.run();
    assert_eq!(recorder.entries(), [0, 1]);
    handle.flow(10);
    publish(&mut one, [3]);
    node.run();
    assert_eq!(recorder.entries(), []);
    recorder.defer_writes(false);
    handle.written();
    node.run();
    assert_eq!(recorder.entries(), [2, 3]);
}

/// Redeliveries use permits. A request with an old epoch, or from a standby consumer, is ignored.
#[test]
fn redeliver_rewinds_to_the_first_unacked_entry_with_the_new_epoch() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(6);
    let subscription = node.subscribe(&topic, SubscriptionType::Failover);
    let (recorder, handle) = join(&subscription, "one", 8);
    let (_, standby) = join(&subscription, "one", 8);
    node.run();
    recorder.take();
    handle.acknowledge([at(0), at(2)]).unwrap();
    handle.redeliver(3);
    node.run();
    let is_new = |event: &ConsumerEvent| matches!(event, ConsumerEvent::Entries(_, _, 3));
    assert!(recorder.take().iter().all(is_new));
    recorder.positions();
    handle.redeliver(3);
    node.run();
    assert_eq!(recorder.take(), [], "the two remaining permits are used up");
    handle.flow(10);
    node.run();
    assert_eq!(recorder.positions(), [1, 3, 4, 5].map(at));
    recorder.take();
    handle.redeliver(2);
    standby.redeliver(9);
    node.run();
    assert_eq!(recorder.take(), []);
    handle.redeliver(3);
    node.run();
    assert_eq!(recorder.entries(), [1, 3, 4, 5]);
    handle.flow(10);
    handle.redeliver_only([at(4)]);
    node.run();
    assert_eq!(recorder.entries(), [1, 3, 4, 5], "`redeliver_only` rewinds too, to preserve order");
}

#[test]
fn individual_cumulative_and_batch_index_acks_combine() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(6);
    let _backpressure = one.publish(batch("one", 10, 10));
    node.run();
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    let (recorder, handle) = join(&subscription, "one", 100);
    node.run();
    assert_eq!(handle.acknowledge([at(4)]), Ok(1));
    assert_eq!(handle.acknowledge_up_to(at(2)), Ok(3));
    assert_eq!((subscription.first_unacked(), subscription.statistics().backlog), (at(3), 3));
    assert!(matches!(handle.acknowledge_up_to(at(9)), Err(AckError::Cursor(_))));
    // Acknowledge up to the seventh message of the batch.
    assert_eq!(handle.acknowledge_up_to(at(5)), Ok(2));
    assert_eq!(handle.acknowledge_batch_indexes(at(6), &[0b11_1000_0000]), Ok(false));
    recorder.take();
    handle.redeliver(0);
    node.run();
    assert_eq!(
        recorder.take(),
        [ConsumerEvent::Entries(vec![6], 3, 0)],
        "three of the ten messages are unacked"
    );
    assert_eq!(handle.acknowledge_batch_indexes(at(6), &[0]), Ok(true));
    assert_eq!(subscription.statistics().backlog, 0);
}

/// The consumer's write was still pending when another consumer took over and left again.
#[test]
fn reactivated_consumer_receives_nothing_until_its_write_completes() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(4);
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    (options.takeover_delay, options.read_batch) = (Duration::ZERO, 2);
    let subscription = node.try_subscribe(&topic, options).unwrap();
    let (recorder, handle) = join(&subscription, "one", 100);
    recorder.defer_writes(true);
    node.run();
    assert_eq!(recorder.entries(), [0, 1]);
    let (other, mut options) = (RecordingConsumer::default(), ConsumerOptions::default());
    options.priority = -1;
    let takes_over = subscription.consumer(options, other).unwrap();
    node.run();
    drop(takes_over);
    node.run();
    assert_eq!(recorder.entries(), []);
    handle.written();
    node.run();
    assert_eq!(recorder.entries(), [0, 1]);
    handle.written();
    node.run();
    assert_eq!(recorder.entries(), [2, 3]);
}

#[test]
fn failed_read_for_a_previous_consumer_is_retried_without_backoff() {
    let node = TestNode::uncached(retain_all());
    let (topic, _one) = node.topic_with(3);
    let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
    node.storage.hold_reads(true);
    let (_, handle) = join(&subscription, "old", 100);
    node.run();
    drop(handle);
    let (recorder, _handle) = join(&subscription, "new", 100);
    node.run();
    // This drops the held read, which fails it.
    node.storage.hold_reads(false);
    node.run();
    assert_eq!(recorder.entries(), [0, 1, 2]);
}

#[test]
fn failover_works_between_consumers_with_equal_names() {
    let node = TestNode::new(retain_all());
    let (topic, _one) = node.topic_with(3);
    let subscription = node.subscribe(&topic, SubscriptionType::Failover);
    let (first, handle) = join(&subscription, "same", 10);
    node.run();
    let (second, _handle) = join(&subscription, "same", 10);
    node.advance(Duration::from_secs(2));
    assert_eq!((first.entries(), second.take()), (vec![0, 1, 2], vec![ConsumerEvent::Active(false)]));
    handle.acknowledge([at(0)]).unwrap();
    drop(handle);
    node.run();
    node.advance(Duration::from_secs(2));
    assert_eq!(second.entries(), [1, 2]);
}
