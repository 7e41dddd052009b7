//! Changes of inherited policies, and the ledgers that are not topics.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};

use folio_broker::ledger::ask;
use folio_broker::{Broker, BrokerParts, DispatchRate, Dispatchers, TopicOptions, TopicPolicies};

use crate::helpers::{HOUR, MINUTE};
use crate::support::house::House;

/// A broker whose topics all inherit the same changeable policies.
struct Fixture {
    house: House,
    inherited: Arc<Mutex<TopicPolicies>>,
}

impl Fixture {
    fn new(defaults: TopicPolicies) -> Self {
        let (mut house, inherited) = (House::new(TopicOptions::default()), Arc::<Mutex<_>>::default());
        let (dispatchers, policies) = (Dispatchers::one(house.dispatcher.clone()), Arc::clone(&inherited));
        let parts = BrokerParts::new(
            house.broker.ledger_factory(),
            dispatchers,
            house.timers.clone(),
            house.clock.clone(),
        );
        let builder = Broker::builder().options(house.broker.options()).default_policies(defaults);
        house.broker =
            builder.inherited_policies(move |_| *policies.lock().unwrap()).with_parts(parts).unwrap();
        Self { house, inherited }
    }

    fn inherit(&self, policies: TopicPolicies) {
        *self.inherited.lock().unwrap() = policies;
        self.house.ok(self.house.broker.refresh_policies(|_| true));
    }
}

fn hourly(messages: u64) -> TopicPolicies {
    TopicPolicies::new().dispatch_rate(DispatchRate::new(messages, 0).per(HOUR))
}

/// Publishes `count` messages that are not batched.
fn send(house: &House, count: usize) {
    let producer = house.producer();
    for _ in 0..count {
        house.send(&producer, "message");
    }
}

#[test]
fn own_policies_override_inherited_ones_which_override_the_defaults() {
    let fixture = Fixture::new(hourly(1));
    let (house, consumer) = (&fixture.house, fixture.house.consumer());
    send(house, 20);
    assert_eq!(house.available(&consumer).len(), 1);
    fixture.inherit(hourly(2));
    assert_eq!(house.available(&consumer).len(), 2);
    house.ok(house.broker.set_policies("orders", hourly(3)));
    assert_eq!(house.available(&consumer).len(), 3);
    fixture.inherit(hourly(4));
    assert_eq!(house.available(&consumer).len(), 0);
    house.ok(house.broker.set_policies("orders", TopicPolicies::new()));
    assert_eq!(house.available(&consumer).len(), 4);
    fixture.inherit(TopicPolicies::new());
    assert_eq!(house.available(&consumer).len(), 1);
}

#[test]
fn a_refresh_reaches_a_topic_that_is_being_opened() {
    let fixture = Fixture::new(TopicPolicies::new());
    let house = &fixture.house;
    let mut opening = pin!(house.broker.create_topic("orders"));
    assert!(opening.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    fixture.inherit(hourly(2));
    house.ok(opening);
    let consumer = house.consumer();
    send(house, 5);
    assert_eq!(house.available(&consumer).len(), 2);
}

#[test]
fn a_refresh_switches_the_deduplication_of_the_selected_topics_in_place() {
    let Fixture { house, inherited } = Fixture::new(TopicPolicies::new());
    house.ok(house.broker.set_policies("own", TopicPolicies::new().deduplication(false)));
    for name in ["selected", "other"] {
        house.ok(house.broker.create_topic(name));
    }
    *inherited.lock().unwrap() = TopicPolicies::new().deduplication(true);
    house.ok(house.broker.refresh_policies(|name| name != "other"));
    assert_eq!(house.broker.open_topics(), ["other", "own", "selected"]);
    let deduplicates = |name| house.ok(house.broker.existing_topic(name)).options().deduplication.is_some();
    assert_eq!(["other", "own", "selected"].map(deduplicates), [false, false, true]);
}

#[test]
fn a_new_ttl_or_retention_time_reaches_unloaded_topics() {
    for has_subscription in [true, false] {
        let fixture = Fixture::new(TopicPolicies::new().retain_all());
        let house = &fixture.house;
        if has_subscription {
            drop(house.consumer());
        }
        send(house, 10);
        house.pass(3 * HOUR, MINUTE);
        assert_eq!((house.stored_entries("orders"), house.broker.open_topics().len()), (10, 0));
        // Both deadlines are in the period that earlier sweeps have covered.
        let policies = TopicPolicies::new().retention(HOUR, u64::MAX);
        fixture.inherit(if has_subscription { policies.message_ttl(HOUR) } else { policies });
        house.pass(20 * MINUTE, MINUTE);
        assert_eq!(house.stored_entries("orders"), 0, "subscription: {has_subscription}");
    }
}

#[test]
fn an_idle_topic_stays_open_once_it_inherits_no_retention() {
    let fixture = Fixture::new(TopicPolicies::new().retain_all());
    send(&fixture.house, 3);
    fixture.inherit(TopicPolicies::new().retention(std::time::Duration::ZERO, 0));
    fixture.house.pass(HOUR, MINUTE);
    assert_eq!(fixture.house.broker.open_topics(), ["orders"]);
}

#[test]
fn the_records_of_the_server_are_neither_listed_nor_expired() {
    let Fixture { house, .. } = Fixture::new(TopicPolicies::new().retention(HOUR, u64::MAX));
    let names = ["folio://schema/a", "folio://topic/persistent://a/b/c", "folio://orders"];
    for name in names {
        house.send(&house.ok(house.broker.producer(name)), "entry");
        house.ok(ask(|done| house.broker.unload(name, done)));
    }
    assert_eq!(house.ok(house.broker.topics()), ["folio://orders"]);
    house.pass(3 * HOUR, MINUTE);
    assert_eq!(names.map(|name| house.stored_entries(name)), [1, 1, 0]);
}
