//! A topic that another process has taken: whoever finds that out asks for it again, and has it.

use std::time::Duration;

use folio_broker::client::{Producer, ProducerSettings};
use folio_broker::{AccessMode, CloseReason, ProducerOptions, SubscriptionType, TopicError};

use crate::support::clients::{consumer, numbers, once, receive};
use crate::support::house::{Got, House, ask, join, producer, publish, wants};

/// Another process has it for a while.
fn lose(house: &House) {
    let other = house.next();
    drop(other.topic());
    other.unload();
}

/// Who reads finds out by what he acknowledges, which cannot be kept.
#[test]
fn a_topic_that_its_reader_has_lost_is_opened_again() {
    let house = House::new(once());
    let (topic, one) = house.topic_of(10);
    drop(one);
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 5);
    house.run();
    lose(&house);
    handle.acknowledge(mail.positions()).unwrap();
    house.wait(Duration::from_secs(5));
    let again = house.topic();
    assert!(mail.take().contains(&Got::Closed(CloseReason::Fenced)), "who had it hears why");
    let (mail, _handle) = join(&house.subscribe(&again, SubscriptionType::Exclusive), "one", 100);
    house.run();
    assert_eq!(mail.entries(), (0..10).collect::<Vec<_>>());
}

/// The same for a client, whose next consumer has all that is not acknowledged.
#[test]
fn a_topic_that_a_client_has_lost_is_opened_again() {
    let house = House::new(once());
    let (producer, first) =
        (Producer::new(&house.broker, "orders", ProducerSettings::default()), consumer(&house, 10));
    (0..3).for_each(|n| drop(producer.send(n.to_string()).unwrap()));
    drop(producer);
    house.run();
    lose(&house);
    let message = first.try_receive().unwrap().unwrap();
    first.acknowledge(&message).unwrap();
    house.wait(Duration::from_secs(5));
    drop(first);
    assert_eq!(receive(&house, &consumer(&house, 10)), numbers(0..3));
}

/// P5: who wants the topic for himself finds out as that is written.
#[test]
fn a_topic_that_an_exclusive_producer_has_lost_is_opened_again() {
    let house = House::new(once());
    drop(house.topic_of(10));
    house.run();
    lose(&house);
    let mut options = ProducerOptions::named("me");
    options.access = AccessMode::Exclusive;
    let wants = || {
        let (_, wanted) = wants(&house.topic(), options.clone());
        house.run();
        wanted.once()
    };
    assert!(wants().is_err());
    assert!(wants().is_ok());
}

/// What is told to have no end has none: its consumers hear that it is gone from here, and whoever asks for it publishes.
#[test]
fn a_topic_that_could_not_be_ended_goes_on() {
    let house = House::new(once());
    let (topic, one) = house.topic_of(10);
    drop(one);
    let (mail, _handle) = join(&house.subscribe(&topic, SubscriptionType::Exclusive), "one", 100);
    house.run();
    lose(&house);
    let ended = ask(|done| topic.terminate(done));
    house.run();
    assert!(matches!(ended.once(), Err(TopicError::Ledger(_))));
    assert_eq!(
        (topic.closed(), mail.take().pop()),
        (Some(CloseReason::Fenced), Some(Got::Closed(CloseReason::Fenced)))
    );
    let (ear, mut one) = producer(&house.topic(), "one");
    publish(&mut one, [10]);
    house.run();
    assert_eq!(ear.take().len(), 1);
}
