//! Shared subscriptions: distribution, redelivery and the limits on unacknowledged messages.

use std::ops::Range;
use std::time::Duration;

use folio_broker::{
    AckError, BrokerOptions, CloseReason, ConsumerHandle, ConsumerOptions, Filtered, KeyShared,
    SubscribeError, Subscription, SubscriptionOptions, SubscriptionType,
};
use folio_ledger::Policy;

use crate::support::node::{
    ConsumerEvent, RecordingConsumer, TestNode, batch, entry, join, producer, publish, retain_all, send,
    watch,
};
use crate::support::{at_each, inject_panic};

fn all(range: Range<i64>) -> Vec<i64> {
    range.collect()
}

/// Returns a Shared subscription on a topic with `messages` messages.
fn shared(node: &TestNode, messages: u64, change: impl FnOnce(&mut SubscriptionOptions)) -> Subscription {
    let (topic, _) = node.topic_with(messages);
    let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
    change(&mut options);
    node.try_subscribe(&topic, options).unwrap()
}

fn join_with(
    subscription: &Subscription,
    priority: i32,
    permits: u32,
) -> (RecordingConsumer, ConsumerHandle) {
    let (recorder, mut options) = (RecordingConsumer::default(), ConsumerOptions::default());
    options.priority = priority;
    let handle = subscription.consumer(options, recorder.clone()).unwrap();
    handle.flow(permits);
    (recorder, handle)
}

/// Each turn has 20 messages. A higher priority level is served only when no lower one has permits.
#[test]
fn consumers_are_served_round_robin_by_priority_level() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 0, |_| ());
    let (one, two) = (join_with(&subscription, 1, 100), join_with(&subscription, 1, 100));
    let last = join_with(&subscription, 2, 100);
    let (_, mut producer) = producer(&node.topic(), "two");
    node.run();
    publish(&mut producer, 0..80);
    node.run();
    let turns = |first: i64| [all(first..first + 20), all(first + 40..first + 60)].concat();
    assert_eq!([one.0.entries(), two.0.entries()], [turns(0), turns(20)]);
    for n in 80..84 {
        publish(&mut producer, [n]);
        node.run();
    }
    assert_eq!(
        [one.0.entries(), two.0.entries()].map(|entries| entries.len()),
        [2, 2],
        "single messages alternate too"
    );
    publish(&mut producer, 84..284);
    node.run();
    assert_eq!([one.0.entries(), two.0.entries()].map(|entries| entries.len()), [58, 58]);
    assert_eq!(last.0.entries().len(), 84, "the next level receives the rest");
    assert_eq!(subscription.statistics().permits, 16);
}

/// A negative permit balance does not block other consumers, even if the total is negative.
#[test]
fn batches_overdraw_permits_by_at_most_one_entry() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 0, |_| ());
    let (one, two) = (join(&subscription, "one", 15), join(&subscription, "two", 1));
    let (_, mut producer) = producer(&node.topic(), "two");
    for n in 0..20 {
        let _backpressure = producer.publish(batch("two", n * 10, 10));
    }
    node.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [2, 1]);
    assert_eq!(subscription.statistics().permits, -5 - 9);
    two.1.flow(10);
    node.run();
    assert_eq!(
        [&one, &two].map(|consumer| consumer.0.entries().len()),
        [0, 1],
        "a consumer with permits is served although the total is negative"
    );
    one.1.flow(25);
    node.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [2, 0]);
}

/// The closed consumer's permits are discarded.
#[test]
fn unacked_messages_of_a_closed_consumer_go_to_others_in_order() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 10, |_| ());
    let one = join(&subscription, "one", 10);
    node.run();
    let two = join(&subscription, "two", 3);
    one.1.flow(7);
    node.run();
    assert_eq!(subscription.statistics().permits, 10);
    assert_eq!(one.1.acknowledge(at_each([0, 1, 5])), Ok(3));
    // Permits that the dispatcher has not collected yet are not part of the total.
    one.1.flow(100);
    drop(one.1);
    node.run();
    assert_eq!(two.0.entries(), [2, 3, 4]);
    assert_eq!((subscription.statistics().permits, subscription.statistics().held), (0, 4));
    two.1.flow(10);
    node.run();
    assert_eq!(
        (two.0.entries(), two.0.redeliveries()),
        (vec![6, 7, 8, 9], vec![]),
        "a close does not raise the redelivery count"
    );
    assert_eq!(subscription.statistics().permits, 6);
}

/// A request for a message that the consumer does not hold is ignored.
#[test]
fn redelivery_uses_permits_and_raises_the_redelivery_count() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 6, |_| ());
    let (one, two) = (join(&subscription, "one", 6), join(&subscription, "two", 0));
    node.run();
    assert_eq!(one.0.entries(), all(0..6));
    two.1.redeliver_only(at_each([0, 1]));
    one.1.redeliver_only(at_each([3, 1, 99]));
    node.run();
    assert_eq!(one.0.entries(), [], "redeliveries need permits");
    assert_eq!((subscription.statistics().unacked, subscription.statistics().ignored), (4, 3));
    two.1.flow(5);
    node.run();
    assert_eq!((two.0.entries(), two.0.redeliveries()), (vec![1, 3], vec![(1, 1), (3, 1)]));
    assert_eq!(one.1.acknowledge(at_each([0])), Ok(1));
    one.1.redeliver(1);
    two.1.redeliver_only(at_each([3]));
    node.run();
    assert_eq!((two.0.entries(), two.0.redeliveries()), (vec![2, 3, 4], vec![(2, 1), (3, 2), (4, 1)]));
    two.1.flow(5);
    node.run();
    assert_eq!((two.0.entries(), two.0.redeliveries()), (vec![5], vec![(5, 1)]));
    // An acknowledgement cancels a requested redelivery.
    two.1.redeliver_only(at_each([5]));
    assert_eq!(two.1.acknowledge(at_each([5])), Ok(1));
    node.run();
    assert_eq!(two.0.entries(), []);
}

/// The acknowledgement lowers the unacked count of the consumer that holds the message.
#[test]
fn ack_from_any_consumer_counts_once() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 6, |_| ());
    let (one, two) = (join(&subscription, "one", 6), join(&subscription, "two", 0));
    node.run();
    assert_eq!(two.1.acknowledge(at_each([0, 1])), Ok(2));
    assert_eq!(subscription.first_unacked().entry, 2, "the ack takes effect before the call returns");
    assert_eq!(one.1.acknowledge(at_each([1, 2])), Ok(1));
    assert_eq!(one.1.acknowledge(at_each([1, 2])), Ok(0));
    one.1.redeliver_only(at_each([1, 2]));
    node.run();
    let unacked = |subscription: &Subscription| {
        let statistics = subscription.statistics();
        (statistics.unacked, statistics.consumers.iter().map(|one| one.unacked).collect::<Vec<_>>())
    };
    assert_eq!(unacked(&subscription), (3, vec![3, 0]));
    assert_eq!(one.1.acknowledge_up_to(at_each([5])[0]), Err(AckError::Shared));
}

/// The redelivery uses one permit for each unacknowledged message.
#[test]
fn partly_acked_batch_is_redelivered_with_its_ack_set() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 0, |_| ());
    let one = join(&subscription, "one", 10);
    let (_, mut producer) = producer(&node.topic(), "two");
    let _backpressure = producer.publish(batch("two", 0, 10));
    node.run();
    assert_eq!(one.0.take(), [ConsumerEvent::Active(true), ConsumerEvent::Entries(vec![0], 10, 0)]);
    assert_eq!(one.1.acknowledge_batch_indexes(at_each([0])[0], &[0b11_1111_0000]), Ok(false));
    assert_eq!(one.1.acknowledge_batch_indexes(at_each([0])[0], &[0b11_1001_1111]), Ok(false));
    one.1.flow(1);
    node.run();
    assert_eq!(subscription.statistics().unacked, 4);
    one.1.redeliver_only(at_each([0]));
    node.run();
    assert_eq!(one.0.take(), [ConsumerEvent::Entries(vec![0], 4, 0)]);
    assert_eq!(one.1.ack_set(at_each([0])[0]), Some(vec![0b11_1001_0000]));
    assert_eq!(subscription.statistics().permits, 1 - 4);
    assert_eq!(one.1.acknowledge_batch_indexes(at_each([0])[0], &[0]), Ok(true));
    one.1.flow(5);
    node.run();
    assert_eq!((subscription.statistics().unacked, one.0.entries()), (0, vec![]));
}

/// Permits that are granted while the consumer is blocked count once it resumes.
#[test]
fn consumer_is_blocked_at_its_unacked_limit_until_half_is_acked() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 30, |options| options.max_unacked_per_consumer = 10);
    let one = join(&subscription, "one", 12);
    node.run();
    assert_eq!(one.0.entries(), all(0..10));
    one.1.flow(5);
    assert_eq!(one.1.acknowledge(at_each(0..4)), Ok(4));
    node.run();
    assert_eq!(one.0.entries(), []);
    assert_eq!(one.1.acknowledge(at_each(4..5)), Ok(1));
    node.run();
    assert_eq!(one.0.entries(), all(10..15), "delivery resumes at half, up to the limit");
    let two = join(&subscription, "two", 4);
    node.run();
    assert_eq!(two.0.entries(), all(15..19), "other consumers are not blocked");
    assert_eq!(one.1.acknowledge(at_each(5..15)), Ok(10));
    node.run();
    assert_eq!(one.0.entries(), [19, 20], "17 permits were granted in total");
}

#[test]
fn subscription_at_its_unacked_limit_reads_only_redeliveries() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 30, |options| (options.max_unacked, options.read_batch) = (10, 5));
    let (one, two) = (join(&subscription, "one", 7), join(&subscription, "two", 0));
    node.run();
    two.1.flow(100);
    node.run();
    assert_eq!(
        [&one, &two].map(|consumer| consumer.0.entries().len()),
        [7, 5],
        "entries already read are delivered"
    );
    one.1.redeliver_only(at_each([1]));
    node.run();
    assert_eq!(two.0.entries(), [1]);
    assert_eq!(two.1.acknowledge(at_each(0..7)), Ok(7));
    node.run();
    assert_eq!(two.0.entries(), [], "five of ten is not below half");
    assert_eq!(two.1.acknowledge(at_each(7..8)), Ok(1));
    node.run();
    assert!(!two.0.entries().is_empty());
}

#[test]
fn broker_unacked_limit_blocks_only_the_largest_subscriptions() {
    let mut options = BrokerOptions::default();
    (options.topic, options.max_unacked) = (retain_all(), Some(100));
    let node = TestNode::with(options);
    let large = shared(&node, 200, |options| options.read_batch = 10);
    let small = node.subscribe_to(&node.topic(), "small", SubscriptionType::Shared);
    let (one, two) = (join(&large, "one", 95), join(&small, "two", 10));
    node.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [95, 10]);
    one.1.flow(100);
    two.1.flow(5);
    node.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [0, 5]);
    one.1.redeliver_only(at_each([7]));
    assert_eq!(one.1.acknowledge(at_each(20..80)), Ok(60));
    node.run();
    assert_eq!(one.0.entries(), [7], "redeliveries continue, and 50 is not below half");
    assert_eq!(two.1.acknowledge(at_each(0..3)), Ok(3));
    two.1.flow(1);
    node.run();
    assert_eq!(one.0.entries().len(), 60, "acks on another subscription unblock it, up to the limit");
    drop((one, two));
    node.run();
}

/// Redelivery counts are reset, and a read that was in flight is discarded.
#[test]
fn subscription_rewinds_when_its_last_consumer_leaves() {
    for policy in [Policy::Inline, Policy::Affine] {
        let mut options = retain_all();
        options.ledger.completion = policy;
        let node = TestNode::new(options);
        let subscription = shared(&node, 10, |options| options.read_batch = 5);
        let one = join(&subscription, "one", 5);
        node.run();
        one.1.redeliver_only(at_each([3]));
        assert_eq!(one.1.acknowledge(at_each([1])), Ok(1));
        node.run();
        assert_eq!(one.0.entries(), all(0..5));
        one.1.flow(10);
        node.dispatcher.run_all();
        drop(one);
        let two = join(&subscription, "two", 100);
        node.run();
        assert_eq!(
            (two.0.entries(), two.0.redeliveries()),
            ([vec![0], all(2..10)].concat(), vec![(3, 1)]),
            "{policy:?}"
        );
        assert_eq!((subscription.statistics().permits, subscription.statistics().unacked), (91, 9));
    }
}

#[test]
fn all_chunks_of_a_message_go_to_one_consumer() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 0, |_| ());
    let consumers =
        [join(&subscription, "one", 3), join(&subscription, "two", 100), join(&subscription, "three", 100)];
    let (_, mut producer) = producer(&node.topic(), "two");
    node.run();
    // Pairs of interleaved five-chunk messages, with unchunked messages between the pairs.
    for n in 0..60 {
        let uuid =
            ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"][usize::try_from(n / 12 * 2 + n % 2).unwrap()];
        send(&mut producer, n, |metadata| {
            if n % 12 < 10 {
                (metadata.chunk_uuid, metadata.chunks) = (Some(uuid), Some(5));
                metadata.chunk_id = Some(u32::try_from(n % 12 / 2).unwrap());
            }
        });
        if n % 7 == 0 {
            node.run();
        }
    }
    node.run();
    let one = consumers[0].0.entries();
    assert_eq!(one.len(), 3);
    consumers[0].1.flow(100);
    node.run();
    let mut entries = consumers.each_ref().map(|consumer| consumer.0.entries());
    entries[0].splice(0..0, one);
    for message in 0..10 {
        let chunks = (0..5).map(|chunk| message / 2 * 12 + chunk * 2 + message % 2);
        let owners: Vec<_> = chunks
            .map(|chunk| entries.iter().position(|entries| entries.contains(&chunk)).unwrap())
            .collect();
        assert!(owners.iter().all(|owner| *owner == owners[0]), "{message}: {owners:?}");
    }
    assert!(entries.iter().all(|entries| entries.is_sorted()));
    assert_eq!(entries.iter().map(Vec::len).sum::<usize>(), 60);
    // Redelivered chunks stay together too.
    consumers[1].1.close();
    node.run();
    let others = [0, 2].map(|other: usize| consumers[other].0.entries());
    let chunks: Vec<_> = entries[1].iter().filter(|n| **n % 12 < 10).collect();
    for chunk in &chunks {
        let with = |n: i64| others.iter().position(|entries| entries.contains(&n));
        let first = *chunk / 12 * 12 + *chunk % 2;
        assert_eq!(with(**chunk), with(first), "chunk {chunk} should go to the consumer of chunk {first}");
    }
}

/// Dropped entries are acknowledged, and postponed ones are filtered again later.
#[test]
fn filter_accepts_drops_or_postpones_entries() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 9, |options| options.delay_tick = Duration::ZERO);
    let subscription = subscription.with_filter(|message| match message.position.entry % 3 {
        0 => Filtered::Accept,
        1 => Filtered::Drop,
        _ if message.position.entry > 5 => inject_panic(),
        _ => Filtered::Later,
    });
    let one = join(&subscription, "one", 100);
    node.run();
    assert_eq!(one.0.entries(), [0, 3, 6, 8], "a panic in the filter accepts the entry");
    let statistics = subscription.statistics();
    assert_eq!((statistics.backlog, statistics.delayed, statistics.filtered), (6, 2, 3));
    node.advance(Duration::from_secs(1));
    assert_eq!(
        (one.0.entries(), subscription.statistics().delayed),
        (vec![], 2),
        "postponed entries are postponed again"
    );
}

/// Everything from the new position is then delivered with a redelivery count of 0.
#[test]
fn seek_clears_held_and_pending_entries() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared(KeyShared::default())] {
        let node = TestNode::new(retain_all());
        let subscription = shared(&node, 20, |options| options.kind = kind);
        let one = join(&subscription, "one", 10);
        node.run();
        assert_eq!(one.1.acknowledge(at_each(0..8)), Ok(8));
        one.1.redeliver(1);
        node.run();
        let seek = watch(subscription.seek(at_each([3])[0]));
        node.run();
        assert_eq!(seek.result(), Ok(()));
        let statistics = subscription.statistics();
        assert_eq!((statistics.held, statistics.unacked, statistics.permits), (0, 0, 0));
        let two = join(&subscription, "two", 100);
        node.run();
        assert_eq!((two.0.entries(), two.0.redeliveries()), (all(3..20), vec![]));
    }
}

#[test]
fn shared_consumers_block_unsubscribe_and_are_closed_on_unload() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 3, |_| ());
    let (one, two) = (join(&subscription, "one", 1), join(&subscription, "two", 0));
    node.run();
    let topic = node.topic();
    let deleted = watch(topic.unsubscribe("billing"));
    node.run();
    assert_eq!(deleted.result(), Err(SubscribeError::Busy));
    assert!(!one.1.close_if_alone(), "another consumer is connected");
    let alone = node.subscribe_to(&topic, "alone", SubscriptionType::Shared);
    let three = join(&alone, "three", 1);
    assert!(three.1.close_if_alone());
    let deleted = watch(topic.unsubscribe("alone"));
    node.run();
    assert_eq!(deleted.result(), Ok(()));
    node.unload();
    let closed = ConsumerEvent::Closed(CloseReason::Unloaded);
    assert_eq!(one.0.take().last(), Some(&closed));
    assert_eq!(two.0.take().last(), Some(&closed));
    assert_eq!(one.1.acknowledge(at_each([0])), Err(AckError::Closed));
}

/// A read whose job is dropped counts as failed, whether it is for new entries or for redeliveries.
#[test]
fn dropped_read_is_retried() {
    let mut options = retain_all();
    options.ledger.completion = Policy::Affine;
    let node = TestNode::new(options);
    let subscription = shared(&node, 10, |_| ());
    let one = join(&subscription, "one", 5);
    let reads = || (subscription.statistics().is_reading, subscription.statistics().is_rereading);
    let drop_read = || {
        node.dispatcher.run_all();
        let before = reads();
        while let Some(job) = node.worker.take_next() {
            drop(job);
        }
        node.run();
        assert_eq!((one.0.entries(), reads()), (vec![], (false, false)));
        node.advance(Duration::from_secs(15));
        before
    };
    assert_eq!(drop_read(), (true, false));
    assert_eq!(one.0.entries(), all(0..5));
    one.1.redeliver_only(at_each([2, 4]));
    one.1.flow(2);
    assert_eq!(drop_read(), (false, true));
    assert_eq!(one.0.entries(), [2, 4]);
    one.1.flow(5);
    node.run();
    assert_eq!(one.0.entries(), all(5..10), "reading continues at the previous position");
}

#[test]
fn redeliveries_are_read_once_within_permits_and_max_read_bytes() {
    let node = TestNode::uncached(retain_all());
    let subscription = shared(&node, 20, |options| options.max_read_bytes = 150);
    let one = join(&subscription, "one", 20);
    node.run();
    let size = 150 / i64::try_from(entry("one", 1).len()).unwrap();
    one.1.redeliver(1);
    node.storage.reads();
    node.run();
    assert_eq!(node.storage.reads(), [], "no consumer has permits");
    one.0.entries();
    one.1.flow(7);
    node.run();
    let reads = node.storage.reads();
    assert!(
        reads.len() > 1 && reads.iter().all(|(_, count)| i64::try_from(*count).unwrap() <= size),
        "{reads:?}"
    );
    assert_eq!((reads.iter().map(|(_, count)| count).sum::<usize>(), one.0.entries()), (7, all(0..7)));
}

#[test]
fn skip_removes_entries_that_wait_for_permits() {
    let node = TestNode::new(retain_all());
    let subscription = shared(&node, 20, |options| options.max_held = 10);
    let one = join(&subscription, "one", 10);
    node.run();
    one.1.redeliver(1);
    node.run();
    assert_eq!(subscription.statistics().held, 10);
    assert_eq!(subscription.skip(12), Ok(12));
    node.run();
    assert_eq!(subscription.statistics().held, 0);
    one.0.entries();
    one.1.flow(100);
    node.run();
    assert_eq!(one.0.entries(), all(12..20));
}
