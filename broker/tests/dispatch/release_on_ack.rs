//! Any kind of acknowledgement (ack, skip, expiry, eviction or trim) releases the state held for a message.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{
    BacklogQuota, BacklogQuotaPolicy, BrokerOptions, KeyShared, Producer, ProducerOptions, Subscription,
    SubscriptionOptions, SubscriptionType, TopicPolicies,
};
use folio_ledger::{Policy, Position};

use crate::support::node::{
    TestNode, batch, entry, join, producer, publish, request_producer, retain_all, send, send_keyed, watch,
};
use crate::support::{at, at_each};

const MINUTE: Duration = Duration::from_secs(60);

fn shared_types() -> [SubscriptionType; 2] {
    [SubscriptionType::Shared, SubscriptionType::KeyShared(KeyShared::default())]
}

/// Publishes messages that are due in the far future.
fn send_delayed(producer: &mut Producer, sequences: std::ops::Range<u64>) {
    sequences
        .for_each(|sequence| send(producer, sequence, |metadata| metadata.deliver_at_ms = Some(i64::MAX)));
}

/// Applies `policies` until the next maintenance has run.
fn apply_once(node: &TestNode, policies: TopicPolicies) {
    for policies in [policies, TopicPolicies::new()] {
        let mut setting = std::pin::pin!(node.broker.set_policies("orders", policies));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        while setting.as_mut().poll(&mut context).map(Result::unwrap).is_pending() {
            node.run();
        }
        node.advance(MINUTE);
    }
}

#[test]
fn every_way_to_discard_a_backlog_lifts_every_unacked_limit() {
    let discards: [fn(&TestNode, &Subscription); 5] = [
        |_, subscription| assert_eq!(subscription.skip(u64::MAX), Ok(10)),
        |_, subscription| assert_eq!(subscription.expire_before(at(10)), Ok(10)),
        |_, subscription| drop(watch(subscription.expire_before_time(1))),
        |node, _| apply_once(node, TopicPolicies::new().message_ttl(MINUTE)),
        |node, _| apply_once(node, TopicPolicies::new().backlog_quota(1, BacklogQuotaPolicy::DropOldest)),
    ];
    for kind in shared_types() {
        for (way, discard) in discards.into_iter().enumerate() {
            for limit in ["consumer", "subscription", "broker"] {
                let mut broker = BrokerOptions { topic: retain_all(), ..BrokerOptions::default() };
                let mut options = SubscriptionOptions::new(kind);
                match limit {
                    "consumer" => options.max_unacked_per_consumer = 10,
                    "subscription" => options.max_unacked = 10,
                    _ => broker.max_unacked = Some(10),
                }
                let node = TestNode::with(broker);
                node.clock.set_wall(UNIX_EPOCH + 100 * MINUTE);
                let (topic, mut one) = node.topic_with(10);
                let subscription = node.try_subscribe(&topic, options).unwrap();
                let (recorder, handle) = join(&subscription, "hung", 100);
                node.run();
                assert_eq!(recorder.entries().len(), 10);

                discard(&node, &subscription);
                node.run();
                assert_eq!((subscription.statistics().unacked, handle.statistics().unacked), (0, 0), "{way}");
                publish(&mut one, 10..20);
                node.run();
                assert_eq!(recorder.entries(), (10..20).collect::<Vec<_>>(), "{kind:?}, way {way}, {limit}");
                // A late acknowledgement is not counted again.
                assert_eq!(handle.acknowledge(at_each(0..10)), Ok(0));
                handle.refresh_statistics().on_complete(drop);
                node.run();
                assert_eq!(subscription.statistics().unacked, 10);
            }
        }
    }
}

#[test]
fn entries_that_are_skipped_during_their_read_are_not_delivered() {
    for kind in shared_types() {
        let mut options = retain_all();
        options.ledger.completion = Policy::Affine;
        let node = TestNode::new(options);
        let (topic, _one) = node.topic_with(5);
        let subscription = node.subscribe(&topic, kind);
        let (recorder, _handle) = join(&subscription, "one", 100);
        node.dispatcher.run_all();
        assert!(subscription.statistics().is_reading);
        assert_eq!(subscription.skip(3), Ok(3));
        node.run();
        assert_eq!((recorder.entries(), subscription.statistics().unacked), (vec![3, 4], 2));
    }
}

#[test]
fn acknowledged_entries_free_their_place_in_the_queue_of_a_stalled_consumer() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(0);
    let mut options = SubscriptionOptions::new(SubscriptionType::KeyShared(KeyShared::default()));
    (options.max_held, options.read_batch) = (10, 5);
    let subscription = node.try_subscribe(&topic, options).unwrap();
    let ((recorder, handle), _stalled) =
        (join(&subscription, "one", 1_000), join(&subscription, "stalled", 0));
    send_keyed(&mut one, 0..100, 50);
    node.run();
    let (statistics, before) = (subscription.statistics(), recorder.entries());
    assert!(statistics.held == 10 && statistics.unread > 0, "{statistics:?}");
    let read = 100 - statistics.unread.cast_signed();
    handle.acknowledge(at_each((0..read).filter(|entry| !before.contains(entry)))).unwrap();
    node.run();
    assert!(recorder.entries().first().is_some_and(|entry| *entry >= read));
}

#[test]
fn acknowledged_and_skipped_entries_free_their_delay_slots() {
    for is_skipped in [false, true] {
        let node = TestNode::new(retain_all());
        let (topic, mut one) = node.topic_with(0);
        let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
        options.max_delayed = 3;
        let subscription = node.try_subscribe(&topic, options).unwrap();
        let (recorder, handle) = join(&subscription, "one", 100);
        send_delayed(&mut one, 0..3);
        node.run();
        publish(&mut one, [3]);
        node.run();
        assert_eq!(recorder.entries(), []);
        let count =
            if is_skipped { subscription.skip(3).ok() } else { handle.acknowledge(at_each(0..3)).ok() };
        node.run();
        assert_eq!((count, recorder.entries(), subscription.statistics().delayed), (Some(3), vec![3], 0));
    }
}

#[test]
fn batch_index_acks_of_another_consumer_unblock_the_one_that_has_the_batch() {
    let node = TestNode::new(retain_all());
    let (topic, mut one) = node.topic_with(0);
    let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
    options.max_unacked_per_consumer = 4;
    let subscription = node.try_subscribe(&topic, options).unwrap();
    let ((recorder, _handle), (_, other)) =
        (join(&subscription, "one", 100), join(&subscription, "other", 0));
    let _backpressure = one.publish(batch("one", 0, 4));
    publish(&mut one, [4]);
    node.run();
    assert_eq!(recorder.entries(), [0]);
    assert_eq!(other.acknowledge_batch_indexes(at(0), &[0b1000]), Ok(false));
    node.run();
    assert_eq!((recorder.entries(), subscription.ack_set_bytes()), (vec![1], 8));
    assert_eq!((subscription.skip(1), subscription.ack_set_bytes()), (Ok(1), 0));
}

#[test]
fn a_skip_or_a_seek_admits_the_producers_that_the_quota_holds() {
    for is_seek in [false, true] {
        let mut options = retain_all();
        options.backlog_quota = Some(BacklogQuota { bytes: 10, then: BacklogQuotaPolicy::HoldProducers });
        let node = TestNode::new(options);
        let topic = node.topic();
        let subscription = node.subscribe(&topic, SubscriptionType::Exclusive);
        publish(&mut producer(&topic, "one").1, 0..3);
        node.run();
        let (_, held) = request_producer(&topic, ProducerOptions::named("two"));
        node.advance(MINUTE);
        assert!(held.is_pending());
        if is_seek {
            watch(subscription.seek(Position::LATEST));
        } else {
            assert_eq!(subscription.skip(3), Ok(3));
        }
        node.run();
        node.advance(Duration::from_secs(1));
        assert!(held.result().is_ok());
    }
}

#[test]
fn a_subscription_that_allows_trimming_continues_at_the_oldest_retained_entry() {
    for kind in shared_types().into_iter().chain([SubscriptionType::Exclusive]) {
        for is_trimmed in [false, true] {
            let mut options = retain_all();
            (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (4, Duration::ZERO);
            options.ledger.retention_time = Some(Duration::ZERO);
            let node = TestNode::new(options);
            let (topic, mut one) = node.topic_with(0);
            let mut options = SubscriptionOptions::new(kind);
            (options.is_durable, options.max_unacked_per_consumer) = (false, 2);
            let subscription = node.try_subscribe(&topic, options).unwrap();
            if is_trimmed {
                subscription.allow_trimming();
            }
            let (recorder, handle) = join(&subscription, "hung", 2);
            publish(&mut one, 0..10);
            node.run();
            // A reader that is only just behind loses nothing.
            assert_eq!((recorder.positions().len(), subscription.statistics().backlog), (2, 10));
            node.advance(Duration::from_secs(3));
            let retained = if is_trimmed { 2 } else { 10 };
            assert_eq!(node.stored_entries("orders"), retained, "{kind:?}");
            if is_trimmed {
                handle.flow(10);
                node.run();
                let last = topic.ledger().last_confirmed();
                assert_eq!(recorder.positions(), [Position { entry: 0, ..last }, last], "{kind:?}");
                assert_eq!(
                    (subscription.statistics().backlog, subscription.statistics().failed_reads),
                    (2, 0)
                );
            }
        }
    }
}

#[test]
fn a_read_of_entries_that_are_trimmed_meanwhile_does_not_fail() {
    let mut options = retain_all();
    (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (4, Duration::ZERO);
    options.ledger.retention_time = Some(MINUTE);
    let node = TestNode::uncached(options);
    let (topic, _one) = node.topic_with(6);
    let options =
        SubscriptionOptions { is_durable: false, ..SubscriptionOptions::new(SubscriptionType::Exclusive) };
    let subscription = node.try_subscribe(&topic, options).unwrap();
    subscription.allow_trimming();
    node.storage.hold_reads(true);
    let (recorder, _handle) = join(&subscription, "one", 10);
    node.run();
    node.advance(2 * MINUTE);
    assert_eq!((node.storage.held_reads(), node.stored_entries("orders")), (1, 2));
    node.storage.answer_reads();
    node.run();
    node.storage.answer_reads();
    node.run();
    assert_eq!((recorder.entries(), subscription.statistics().failed_reads), (vec![0, 1], 0));
}

#[test]
fn a_ledger_is_trimmed_as_soon_as_the_open_one_holds_the_retained_size() {
    let mut options = retain_all();
    (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (10, Duration::ZERO);
    options.ledger.retention_bytes = Some(2 * entry("one", 10).len() as u64);
    let node = TestNode::new(options);
    let (_topic, mut one) = node.topic_with(10);
    for (sequence, stored) in [(10, 11), (11, 2)] {
        publish(&mut one, [sequence]);
        node.run();
        assert_eq!(node.stored_entries("orders"), stored);
    }
}
