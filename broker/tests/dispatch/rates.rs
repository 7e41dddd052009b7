//! The dispatch rates of topics and subscriptions.

use std::time::Duration;

use folio_broker::ledger::detach;
use folio_broker::{DispatchRate, SubscriptionType, TopicPolicies};
use folio_sync::time::Clock;
use folio_test_support::Random;

use crate::support::KEY_SHARED;
use crate::support::node::{RecordingConsumer, TestNode, batch, entry, join, publish, retain_all, send};

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(50);
const KINDS: [SubscriptionType; 4] =
    [SubscriptionType::Exclusive, SubscriptionType::Failover, SubscriptionType::Shared, KEY_SHARED];

fn set(node: &TestNode, policies: TopicPolicies) {
    let broker = node.broker.clone();
    detach(async move { broker.set_policies("orders", policies).await.unwrap() });
    node.run();
    assert_eq!(node.topic().policies(), policies);
}

fn per_topic(messages: u64, bytes: u64) -> TopicPolicies {
    TopicPolicies::new().dispatch_rate(DispatchRate::new(messages, bytes))
}

fn per_subscription(messages: u64, bytes: u64) -> TopicPolicies {
    TopicPolicies::new().subscription_dispatch_rate(DispatchRate::new(messages, bytes))
}

fn pass(node: &TestNode, time: Duration) {
    for _ in 0..time.as_millis() / STEP.as_millis() {
        node.advance(STEP);
    }
}

/// Returns the number of entries that each consumer has received since the last call.
fn counts<H>(consumers: &[(RecordingConsumer, H)]) -> Vec<usize> {
    consumers.iter().map(|(recorder, _)| recorder.entries().len()).collect()
}

#[test]
fn one_period_is_delivered_at_once_and_the_rest_at_the_rate() {
    let bytes = entry("one", 0).len() as u64;
    for kind in KINDS {
        for policies in [
            per_topic(10, 0),
            per_subscription(10, 0),
            per_topic(0, 10 * bytes),
            per_subscription(99, 10 * bytes),
        ] {
            let node = TestNode::new(retain_all());
            let (topic, _producer) = node.topic_with(100);
            set(&node, policies);
            let consumer = join(&node.subscribe(&topic, kind), "one", 1_000);
            node.run();
            assert_eq!(consumer.0.entries(), (0..10).collect::<Vec<_>>(), "{kind:?} {policies:?}");
            pass(&node, 3 * SECOND);
            assert_eq!(consumer.0.entries(), (10..40).collect::<Vec<_>>(), "{kind:?} {policies:?}");
        }
    }
}

#[test]
fn idle_time_earns_at_most_one_period() {
    let node = TestNode::new(retain_all());
    let (topic, mut producer) = node.topic_with(1);
    set(&node, TopicPolicies::new().dispatch_rate(DispatchRate::new(3, 0).per(60 * SECOND)));
    let consumer = join(&node.subscribe(&topic, SubscriptionType::Exclusive), "one", 1_000);
    node.run();
    node.advance(3_600 * SECOND);
    publish(&mut producer, 1..20);
    node.run();
    assert_eq!(consumer.0.entries(), [0, 1, 2, 3]);
    assert!(node.is_idle_for(19 * SECOND), "the dispatcher waits without polling");
    node.advance(20 * SECOND);
    assert_eq!(consumer.0.entries(), [4]);
}

#[test]
fn subscriptions_share_the_topic_rate_and_each_have_the_subscription_rate() {
    for (policies, expected) in [(per_topic(100, 0), 250), (per_subscription(100, 0), 1_000)] {
        let node = TestNode::new(retain_all());
        let (topic, mut producer) = node.topic_with(0);
        for chunk in 0..4 {
            publish(&mut producer, chunk * 500..(chunk + 1) * 500);
            node.run();
        }
        set(&node, policies);
        let consumers: Vec<_> = (KINDS.iter().zip(["a", "b", "c", "d"]))
            .map(|(kind, name)| join(&node.subscribe_to(&topic, name, *kind), "one", 10_000))
            .collect();
        node.run();
        counts(&consumers);
        pass(&node, 10 * SECOND);
        let counts = counts(&consumers);
        assert!(counts.iter().all(|count| count.abs_diff(expected) <= 30), "{policies:?}: {counts:?}");
    }
}

#[test]
fn a_change_applies_to_waiting_consumers_and_survives_a_restart() {
    for kind in KINDS {
        let node = TestNode::new(retain_all());
        let (topic, _producer) = node.topic_with(100);
        set(&node, per_topic(2, 0));
        let consumer = join(&node.subscribe(&topic, kind), "one", 1_000);
        node.run();
        assert_eq!(consumer.0.entries().len(), 2);
        set(&node, per_topic(2, 0).retain_all());
        assert_eq!(consumer.0.entries().len(), 0, "another policy does not renew the allowance");
        set(&node, per_subscription(5, 0));
        assert_eq!(consumer.0.entries().len(), 5);

        let next = node.successor();
        let consumer = join(&next.subscribe(&next.topic(), kind), "one", 1_000);
        next.run();
        assert_eq!(consumer.0.entries().len(), 5);
        set(&next, TopicPolicies::new());
        assert_eq!(consumer.0.entries(), (5..100).collect::<Vec<_>>());
    }
}

#[test]
fn a_batch_counts_as_its_messages() {
    for kind in KINDS {
        let node = TestNode::new(retain_all());
        let (topic, mut producer) = node.topic_with(0);
        for index in 0..20 {
            let _pressure = producer.publish(batch("one", index * 40, 40));
        }
        set(&node, per_topic(10, 0));
        let consumer = join(&node.subscribe(&topic, kind), "one", 1_000);
        node.run();
        pass(&node, 3 * SECOND);
        assert_eq!(consumer.0.entries(), [0]);
        pass(&node, 8 * SECOND);
        assert_eq!(consumer.0.entries(), [1, 2]);
    }
}

#[test]
fn redeliveries_are_limited_too() {
    for kind in KINDS {
        let node = TestNode::new(retain_all());
        let (topic, _producer) = node.topic_with(50);
        let consumer = join(&node.subscribe(&topic, kind), "one", 1_000);
        node.run();
        assert_eq!(consumer.0.entries().len(), 50);
        set(&node, per_subscription(10, 0));
        consumer.1.redeliver(1);
        node.run();
        assert_eq!(consumer.0.entries(), (0..10).collect::<Vec<_>>(), "{kind:?}");
        pass(&node, 4 * SECOND);
        assert_eq!(consumer.0.entries(), (10..50).collect::<Vec<_>>(), "{kind:?}");
    }
}

#[test]
fn a_delayed_message_is_charged_when_it_is_due() {
    let node = TestNode::new(retain_all());
    let (topic, mut producer) = node.topic_with(0);
    let due = (node.clock.wall() + 10 * SECOND).duration_since(std::time::UNIX_EPOCH).unwrap();
    for sequence in 0..100 {
        send(&mut producer, sequence, |metadata| metadata.deliver_at_ms = due.as_millis().try_into().ok());
    }
    publish(&mut producer, [100]);
    set(&node, per_topic(10, 0));
    let consumer = join(&node.subscribe(&topic, SubscriptionType::Shared), "one", 1_000);
    node.run();
    assert_eq!(consumer.0.entries(), [100]);
    node.advance(10 * SECOND);
    assert_eq!(consumer.0.entries(), (0..10).collect::<Vec<_>>());
}

#[test]
fn random_traffic_is_delivered_in_order_and_within_the_rate() {
    for seed in 0..20 {
        let (mut random, node) = (Random::new(seed), TestNode::new(retain_all()));
        let (topic, mut producer) = node.topic_with(0);
        let rate = 10 + random.below(90);
        set(&node, per_topic(rate, 0));
        let mut subscribe = |name| node.subscribe_to(&topic, name, KINDS[random.below(4_usize)]);
        let consumers = ["a", "b", "c"].map(|name| join(&subscribe(name), "one", 10_000));
        let (mut received, mut published) = ([const { Vec::new() }; 3], 0);
        for step in 0..1_400 {
            if step < 40 {
                let count = random.below(6);
                publish(&mut producer, published..published + count);
                published += count;
                node.run();
            }
            for (entries, consumer) in received.iter_mut().zip(&consumers) {
                entries.extend(consumer.0.entries());
            }
            // One period in advance, and one slice for each subscription.
            let allowed = rate * step / 20 + rate + 3 * rate.div_ceil(10);
            assert!(
                received.iter().map(Vec::len).sum::<usize>() as u64 <= allowed,
                "seed {seed}, step {step}"
            );
            node.advance(STEP);
        }
        assert!(
            received.iter().all(|entries| entries.iter().copied().eq(0..published.cast_signed())),
            "seed {seed}"
        );
    }
}
