//! Permits: how many messages a consumer gets, and how many entries are read for them.

use crate::support::house::{Got, House, Mail, batch, join, kept, publish};
use folio_broker::{ConsumerOptions, SubscriptionOptions, SubscriptionType};
use std::time::Duration;

/// F1, F6, F7, F12, G18, G22: permits are for messages, not for entries; a batch may go beyond them, and then as many are to come before there is more.
#[test]
fn permits_are_for_messages_and_a_batch_may_go_beyond_them() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(0);
    for n in 0..5 {
        let _goes_on = one.publish(batch("one", 100 * n, 100));
    }
    house.run();
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 1);
    house.run();
    assert_eq!(mail.take(), [Got::Active(true), Got::Entries(vec![0], 100, 0)]);
    handle.flow(99);
    house.run();
    assert_eq!(mail.entries(), [], "it has had as many as it gave permits for");
    handle.flow(1);
    house.run();
    assert_eq!(mail.entries(), [1]);
    for n in 2..5 {
        handle.flow(100);
        house.run();
        assert_eq!(mail.entries(), [n]);
    }
}

/// F8, F9: as many entries are read as the permits are for, by how many messages an entry has had.
#[test]
fn as_many_entries_are_read_as_there_are_permits_for() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(0);
    for n in 0..100 {
        let _goes_on = one.publish(batch("one", 10 * n, 10));
    }
    house.run();
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 1);
    house.run();
    assert_eq!(mail.entries(), [0]);
    handle.flow(9 + 35);
    house.run();
    assert_eq!(mail.entries(), [1, 2, 3, 4]);
}

/// F8: the average follows slowly: behind an entry with many messages as many are read for some time as if all had many.
#[test]
fn what_an_entry_has_on_average_follows_slowly() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(0);
    let _goes_on = one.publish(batch("one", 0, 10));
    publish(&mut one, 10..50);
    house.run();
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 1);
    house.run();
    mail.take();
    handle.flow(9 + 18);
    house.run();
    let reads: Vec<_> =
        mail.take().iter().map(|got| if let Got::Entries(_, all, _) = got { *all } else { 0 }).collect();
    assert_eq!(reads, [2, 2, 2, 2, 2, 2, 2, 1, 1, 1, 1]);
}

/// F2, F4: permits of a consumer that has left are nobody's, and none change nothing; who is not active keeps its own for when it is.
#[test]
fn permits_are_their_consumers_own() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(10);
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    options.takeover_delay = Duration::ZERO;
    let subscription = house.try_subscribe(&topic, options).unwrap();
    let (first, leaves) = join(&subscription, "a", 3);
    let (second, stays) = join(&subscription, "a", 2);
    house.run();
    assert_eq!((first.entries(), second.entries()), (vec![0, 1, 2], vec![]));
    leaves.flow(100);
    leaves.close();
    leaves.flow(100);
    stays.flow(0);
    house.run();
    assert_eq!((first.entries(), second.entries()), (vec![], vec![0, 1]));
    // One that takes over and leaves again gives back nothing and takes nothing.
    stays.flow(5);
    let (third, mut options) = (Mail::default(), ConsumerOptions::default());
    options.priority = -1;
    let third_one = subscription.consumer(options, third.clone()).unwrap();
    third_one.flow(1);
    house.run();
    assert_eq!((second.entries(), third.entries()), (vec![], vec![0]));
    drop(third_one);
    publish(&mut one, [10]);
    house.run();
    assert_eq!(second.entries(), [0, 1, 2, 3, 4]);
}
