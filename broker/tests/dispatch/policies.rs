//! The policies for unacknowledged and delayed messages, and rates that are relative to the publish rate.

use std::time::{Duration, UNIX_EPOCH};

use folio_broker::ledger::detach;
use folio_broker::{
    DelayedDelivery, DispatchRate, Producer, SubscriptionOptions, SubscriptionType, TopicOptions,
    TopicPolicies,
};
use folio_sync::time::Clock;

use crate::support::KEY_SHARED;
use crate::support::node::{TestNode, batch, entry, join, producer, publish, retain_all, send, watch};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const SHARED: [SubscriptionType; 2] = [SubscriptionType::Shared, KEY_SHARED];

fn set(node: &TestNode, policies: TopicPolicies) {
    let broker = node.broker.clone();
    detach(async move { broker.set_policies("orders", policies).await.unwrap() });
    node.run();
    assert_eq!(node.topic().policies(), policies);
}

fn delays(is_enabled: bool, tick: Duration, max_delay: Option<Duration>) -> TopicPolicies {
    let mut delayed = DelayedDelivery::default();
    (delayed.is_enabled, delayed.tick, delayed.max_delay) = (is_enabled, tick, max_delay);
    TopicPolicies::new().delayed_delivery(delayed)
}

fn send_delayed(node: &TestNode, producer: &mut Producer, sequence: u64, delay: Duration) {
    let due = node.clock.wall().duration_since(UNIX_EPOCH).unwrap() + delay;
    send(producer, sequence, |metadata| metadata.deliver_at_ms = due.as_millis().try_into().ok());
    node.run();
}

#[test]
fn a_changed_unacked_limit_applies_to_connected_consumers() {
    let limits = [TopicPolicies::max_unacked_per_consumer, TopicPolicies::max_unacked_per_subscription];
    for (limit, own_limits) in limits.into_iter().zip([(8, u64::MAX), (u64::MAX, 8)]) {
        for kind in SHARED {
            let node = TestNode::new(retain_all());
            let (topic, mut producer) = node.topic_with(0);
            set(&node, limit(TopicPolicies::new(), 4));
            let mut options = SubscriptionOptions::new(kind);
            (options.read_batch, (options.max_unacked_per_consumer, options.max_unacked)) = (1, own_limits);
            let subscription = node.try_subscribe(&topic, options).unwrap();
            let (recorder, _handle) = join(&subscription, "one", 1_000);
            publish(&mut producer, 0..20);
            node.run();
            assert_eq!(recorder.entries(), [0, 1, 2, 3]);
            set(&node, limit(TopicPolicies::new(), 5));
            assert_eq!(recorder.entries(), [4], "a raised limit does not wait for the count to halve");
            set(&node, TopicPolicies::new());
            assert_eq!(recorder.entries(), [5, 6, 7], "the subscription's own limit applies again");
            set(&node, limit(TopicPolicies::new(), 0));
            assert_eq!(recorder.entries().len(), 12);
            set(&node, limit(TopicPolicies::new(), 20));
            publish(&mut producer, 20..22);
            node.run();
            assert_eq!(recorder.entries(), [], "a lowered limit blocks at once");
        }
    }
}

#[test]
fn disabling_delays_delivers_the_waiting_messages_in_order() {
    for kind in SHARED {
        let node = TestNode::new(retain_all());
        let (topic, mut producer) = node.topic_with(0);
        let mut options = SubscriptionOptions::new(kind);
        (options.read_batch, options.max_delayed) = (1, 2);
        options.is_delay_strict = false;
        let subscription = node.try_subscribe(&topic, options).unwrap();
        let (recorder, _handle) = join(&subscription, "one", 100);
        for (sequence, hours) in [(0, 3), (1, 2), (2, 1)] {
            send_delayed(&node, &mut producer, sequence, hours * HOUR);
        }
        assert_eq!(recorder.entries(), []);
        set(&node, delays(false, SECOND, None));
        assert_eq!((recorder.entries(), subscription.statistics().delayed), (vec![0, 1, 2], 0));
        set(&node, delays(true, 60 * SECOND, None));
        send_delayed(&node, &mut producer, 3, 90 * SECOND);
        send_delayed(&node, &mut producer, 4, 30 * SECOND);
        assert_eq!(recorder.entries(), [4], "only the second is due within the tick");
        node.advance(90 * SECOND);
        assert_eq!(recorder.entries(), [3]);
    }
}

#[test]
fn the_maximum_delay_of_a_policy_replaces_that_of_the_options() {
    for configured in [None, Some(HOUR)] {
        let node = TestNode::new(TopicOptions { max_delay: configured, ..retain_all() });
        let topic = node.topic();
        let (_, mut producer) = producer(&topic, "one");
        for (sequence, (policies, delay, is_refused)) in (0..).zip([
            (delays(true, SECOND, Some(SECOND)), SECOND, false),
            (delays(true, SECOND, Some(SECOND)), 2 * SECOND, true),
            (delays(false, SECOND, Some(SECOND)), 2 * HOUR, false),
            (delays(true, SECOND, None), 2 * HOUR, false),
            (TopicPolicies::new(), 2 * HOUR, configured.is_some()),
        ]) {
            set(&node, policies);
            let before = topic.statistics().refused;
            send_delayed(&node, &mut producer, sequence, delay);
            assert_eq!(topic.statistics().refused - before, u64::from(is_refused), "{policies:?}");
        }
    }
}

#[test]
fn a_relative_rate_shrinks_the_backlog_whatever_is_published() {
    let bytes = entry("one", 0).len() as u64;
    for rate in [DispatchRate::new(10, 0), DispatchRate::new(0, 10 * bytes)] {
        for policy in [TopicPolicies::dispatch_rate, TopicPolicies::subscription_dispatch_rate] {
            for kind in [SubscriptionType::Exclusive, SubscriptionType::Shared] {
                let node = TestNode::new(retain_all());
                let (topic, mut producer) = node.topic_with(0);
                set(&node, policy(TopicPolicies::new(), rate.relative(true)));
                (0..100).for_each(|_| publish(&mut producer, [0]));
                node.run();
                // These are too old to count.
                node.advance(2 * SECOND);
                let (recorder, _handle) = join(&node.subscribe(&topic, kind), "one", 10_000);
                node.run();
                assert_eq!(recorder.entries().len(), 10);
                for _ in 0..30 {
                    publish(&mut producer, [0; 20]);
                    node.run();
                    node.advance(SECOND / 10);
                }
                assert_eq!(recorder.entries().len(), 30 * 20 + 30, "{rate:?} {kind:?}");
            }
        }
    }
}

#[test]
fn a_relative_rate_counts_the_messages_of_batches() {
    let node = TestNode::new(retain_all());
    let (topic, mut producer) = node.topic_with(0);
    set(&node, TopicPolicies::new().dispatch_rate(DispatchRate::new(1, 0).per(HOUR).relative(true)));
    for sequence in [0, 50] {
        let _ = producer.publish(batch("one", sequence, 50));
    }
    node.run();
    node.advance(2 * SECOND);
    let (recorder, _handle) = join(&node.subscribe(&topic, SubscriptionType::Exclusive), "one", 10_000);
    node.run();
    assert_eq!(recorder.entries(), [0]);
    for sequence in (100..149).step_by(7) {
        let _ = producer.publish(batch("one", sequence, 7));
        node.run();
        node.advance(SECOND);
    }
    assert_eq!(recorder.entries(), [], "49 messages do not pay for a batch of 50");
    publish(&mut producer, [149]);
    node.run();
    node.advance(SECOND);
    assert_eq!(recorder.entries(), [1]);
}

#[test]
fn the_policies_are_stored_apart_from_those_that_earlier_releases_read() {
    let (node, rate) = (TestNode::new(retain_all()), DispatchRate::new(5, 0));
    let store = |property, value| {
        let stored = watch(node.topic().ledger().set_property(property, value));
        node.run();
        stored.result().unwrap();
    };
    store("folio.delivery", "later=1");
    let absolute =
        delays(true, SECOND, Some(HOUR)).max_unacked_per_consumer(2).max_unacked_per_subscription(0);
    set(&node, absolute.dispatch_rate(rate.relative(true)));
    node.unload();
    let properties = node.topic().ledger().properties();
    assert_eq!(properties["folio.policies"], "dispatch=5,0,1000");
    assert_eq!(
        properties["folio.delivery"],
        "consumer_unacked=2;subscription_unacked=0;delay=true,1000,3600000;relative_dispatch=5,0,1000;later=1"
    );
    // An earlier release changes the rate.
    store("folio.policies", "dispatch=6,0,1000");
    assert_eq!(node.topic().policies(), absolute.dispatch_rate(DispatchRate::new(6, 0)));
}
