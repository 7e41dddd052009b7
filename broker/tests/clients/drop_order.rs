//! Dropping a broker's handles without shutting it down.

use std::any::Any;

use folio_broker::{Broker, SubscriptionType};

use crate::support::house::{House, join, kept, producer, publish, stored};

/// Takes the only handle of the broker, leaving its executors in `house`.
fn take_broker(house: &mut House) -> Broker {
    std::mem::replace(&mut house.broker, House::new(kept()).broker.clone())
}

#[test]
fn producer_and_consumer_outlive_the_broker_and_topic() {
    let mut house = House::new(kept());
    let topic = house.topic();
    let (receipts, mut producer) = producer(&topic, "one");
    let (received, _consumer) = join(&house.subscribe(&topic, SubscriptionType::Exclusive), "a", 10);
    drop((take_broker(&mut house), topic));
    publish(&mut producer, 0..2);
    house.run();
    assert_eq!((receipts.take(), received.entries()), (vec![stored(0, 0), stored(1, 1)], vec![0, 1]));
}

#[test]
fn every_drop_order_keeps_publishes_and_acknowledgements() {
    for permutation in 0..24 {
        let mut house = House::new(kept());
        let (topic, mut producer) = house.topic_of(3);
        let (received, consumer) = join(&house.subscribe(&topic, SubscriptionType::Shared), "a", 2);
        house.run();
        assert_eq!(consumer.acknowledge(received.positions()), Ok(2));
        publish(&mut producer, 3..5);

        let mut handles: Vec<Box<dyn Any>> =
            vec![Box::new(take_broker(&mut house)), Box::new(topic), Box::new(producer), Box::new(consumer)];
        for index in [permutation / 6, permutation / 2 % 3, permutation % 2, 0] {
            drop(handles.remove(index));
        }
        house.run();

        let next = house.next();
        let (received, _consumer) = join(&next.subscribe(&next.topic(), SubscriptionType::Shared), "a", 10);
        next.run();
        assert_eq!(received.entries(), [2, 3, 4], "permutation {permutation}");
    }
}
