//! Changes of inherited policies, and the ledgers that are not topics.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};

use folio_broker::{
    BacklogQuotaPolicy, Broker, BrokerParts, DispatchRate, Dispatchers, ErrorKind, TopicOptions,
    TopicPolicies,
};

use crate::helpers::{HOUR, MINUTE};
use crate::support::node::TestNode;

/// A broker whose topics all inherit the same changeable policies.
struct Fixture {
    node: TestNode,
    inherited: Arc<Mutex<TopicPolicies>>,
}

impl Fixture {
    fn new(defaults: TopicPolicies) -> Self {
        let (mut node, inherited) = (TestNode::new(TopicOptions::default()), Arc::<Mutex<_>>::default());
        let (dispatchers, policies) = (Dispatchers::one(node.dispatcher.clone()), Arc::clone(&inherited));
        let parts = BrokerParts::new(
            node.broker.ledger_factory(),
            dispatchers,
            node.timers.clone(),
            node.clock.clone(),
        );
        let builder = Broker::builder().options(node.broker.options()).default_policies(defaults);
        node.broker =
            builder.inherited_policies(move |_| *policies.lock().unwrap()).with_parts(parts).unwrap();
        Self { node, inherited }
    }

    fn inherit(&self, policies: TopicPolicies) {
        *self.inherited.lock().unwrap() = policies;
        self.node.ok(self.node.broker.refresh_policies(|_| true));
    }
}

fn hourly(messages: u64) -> TopicPolicies {
    TopicPolicies::new().dispatch_rate(DispatchRate::new(messages, 0).per(HOUR))
}

/// Publishes `count` messages that are not batched.
fn send(node: &TestNode, count: usize) {
    let producer = node.producer();
    for _ in 0..count {
        node.send(&producer, "message");
    }
}

#[test]
fn own_policies_override_inherited_ones_which_override_the_defaults() {
    let fixture = Fixture::new(hourly(1));
    let (node, consumer) = (&fixture.node, fixture.node.consumer());
    send(node, 20);
    assert_eq!(node.available(&consumer).len(), 1);
    fixture.inherit(hourly(2));
    assert_eq!(node.available(&consumer).len(), 2);
    node.ok(node.broker.set_policies("orders", hourly(3)));
    assert_eq!(node.available(&consumer).len(), 3);
    fixture.inherit(hourly(4));
    assert_eq!(node.available(&consumer).len(), 0);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new()));
    assert_eq!(node.available(&consumer).len(), 4);
    fixture.inherit(TopicPolicies::new());
    assert_eq!(node.available(&consumer).len(), 1);
}

#[test]
fn a_refresh_reaches_a_topic_that_is_being_opened() {
    let fixture = Fixture::new(TopicPolicies::new());
    let node = &fixture.node;
    let mut opening = pin!(node.broker.create_topic("orders"));
    assert!(opening.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    fixture.inherit(hourly(2));
    node.ok(opening);
    let consumer = node.consumer();
    send(node, 5);
    assert_eq!(node.available(&consumer).len(), 2);
}

#[test]
fn a_refresh_switches_the_deduplication_of_the_selected_topics_in_place() {
    let Fixture { node, inherited } = Fixture::new(TopicPolicies::new());
    node.ok(node.broker.set_policies("own", TopicPolicies::new().deduplication(false)));
    for name in ["selected", "other"] {
        node.ok(node.broker.create_topic(name));
    }
    *inherited.lock().unwrap() = TopicPolicies::new().deduplication(true);
    node.ok(node.broker.refresh_policies(|name| name != "other"));
    assert_eq!(node.broker.open_topics(), ["other", "own", "selected"]);
    let deduplicates = |name| node.ok(node.broker.existing_topic(name)).options().deduplication.is_some();
    assert_eq!(["other", "own", "selected"].map(deduplicates), [false, false, true]);
}

#[test]
fn a_new_ttl_or_retention_time_reaches_unloaded_topics() {
    for has_subscription in [true, false] {
        let fixture = Fixture::new(TopicPolicies::new().retain_all());
        let node = &fixture.node;
        if has_subscription {
            drop(node.consumer());
        }
        send(node, 10);
        node.pass(3 * HOUR, MINUTE);
        assert_eq!((node.stored_entries("orders"), node.broker.open_topics().len()), (10, 0));
        // Both deadlines are in the period that earlier sweeps have covered.
        let policies = TopicPolicies::new().retention(HOUR, u64::MAX);
        fixture.inherit(if has_subscription { policies.message_ttl(HOUR) } else { policies });
        node.pass(20 * MINUTE, MINUTE);
        assert_eq!(node.stored_entries("orders"), 0, "subscription: {has_subscription}");
    }
}

#[test]
fn an_idle_topic_stays_open_once_it_inherits_no_retention() {
    let fixture = Fixture::new(TopicPolicies::new().retain_all());
    send(&fixture.node, 3);
    fixture.inherit(TopicPolicies::new().retention(std::time::Duration::ZERO, 0));
    fixture.node.pass(HOUR, MINUTE);
    assert_eq!(fixture.node.broker.open_topics(), ["orders"]);
}

#[test]
fn the_records_of_the_server_are_neither_listed_nor_expired() {
    let Fixture { node, .. } = Fixture::new(TopicPolicies::new().retention(HOUR, u64::MAX));
    let names = ["folio://schema/a", "folio://topic/persistent://a/b/c", "folio://orders"];
    for name in names {
        node.send(&node.ok(node.broker.producer(name)), "entry");
        node.ok(node.broker.unload_topic(name));
    }
    assert_eq!(node.ok(node.broker.topics()), ["folio://orders"]);
    node.pass(3 * HOUR, MINUTE);
    assert_eq!(names.map(|name| node.stored_entries(name)), [1, 1, 0]);
}

#[test]
fn an_inherited_age_quota_is_checked_in_the_background() {
    let fixture = Fixture::new(TopicPolicies::new());
    let node = &fixture.node;
    drop(node.consumer());
    send(node, 1);
    // Reopening the topic empties its cache.
    node.unload();
    let _topic = node.topic();
    node.jump(HOUR);

    node.storage.hold_reads(true);
    fixture.inherit(TopicPolicies::new().backlog_age_quota(MINUTE, BacklogQuotaPolicy::RefuseProducers));
    node.run();
    assert!(node.storage.held_reads() > 0);

    while node.storage.held_reads() > 0 {
        node.storage.answer_reads();
        node.run();
    }
    assert_eq!(node.error_kind(node.broker.producer("orders")), ErrorKind::LimitExceeded);
}
