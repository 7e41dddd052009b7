//! Subscriptions of which one consumer gets all messages: who it is, and what becomes of messages when that changes.

use crate::support::at;
use crate::support::house::{Got, House, Mail, ask, batch, join, kept, producer, publish};
use folio_broker::{
    AckError, CloseReason, ConsumerOptions, SubscribeError, SubscriptionOptions, SubscriptionType,
};
use folio_ledger::Policy;
use std::collections::BTreeSet;
use std::time::Duration;

/// A house where reads come back by the worker, so that they can be outstanding.
fn affine() -> House {
    let mut options = kept();
    options.ledger.completion = Policy::Affine;
    House::new(options)
}

/// A1: an exclusive subscription has one consumer; another one is refused, unless the first one is dead.
#[test]
fn an_exclusive_subscription_has_one_consumer() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(3);
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (first, handle) = join(&subscription, "first", 2);
    house.run();
    assert_eq!(first.take(), [Got::Active(true), Got::Entries(vec![0, 1], 2, 0)]);
    let refused = subscription.consumer(ConsumerOptions::default(), Mail::default());
    assert_eq!(refused.err(), Some(SubscribeError::Busy));
    let shared = SubscriptionOptions::new(SubscriptionType::Failover);
    assert_eq!(house.try_subscribe(&topic, shared).err(), Some(SubscribeError::OtherKind));
    first.die();
    let (second, _second) = join(&subscription, "second", 10);
    house.run();
    assert_eq!(first.take(), [Got::Closed(CloseReason::Replaced)]);
    assert_eq!(second.take(), [Got::Active(true), Got::Entries(vec![0, 1, 2], 3, 0)]);
    assert_eq!(handle.acknowledge([at(0)]), Err(AckError::Closed));
}

/// A1: of several consumers the one is chosen whose turn it is among those with the lowest priority number: by the number of the partition, or by a hash; others change nothing for it.
#[test]
fn the_active_one_of_several_is_chosen_by_priority_and_name() {
    let house = House::new(kept());
    for (name, expected) in
        [("t-partition-0", "a"), ("t-partition-1", "b"), ("t-partition-5", "c"), ("t-partition-x", "")]
    {
        let opened = ask(|done| house.broker.topic(name, done));
        house.run();
        let topic = opened.once().unwrap();
        let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
        options.takeover_delay = Duration::ZERO;
        let subscription = house.try_subscribe(&topic, options).unwrap();
        let join = |name: &str, priority: i32| {
            let (mail, mut options) = (Mail::default(), ConsumerOptions::named(name));
            options.priority = priority;
            (mail.clone(), subscription.consumer(options, mail).unwrap())
        };
        let all = [("c", 1), ("low", 2), ("a", 1), ("b", 1)].map(|(name, priority)| join(name, priority));
        house.run();
        let active = || {
            let consumers = subscription.statistics().consumers;
            let active: Vec<_> = consumers.into_iter().filter(|consumer| consumer.is_active).collect();
            assert_eq!(active.len(), 1);
            active[0].name.clone()
        };
        let chosen = active();
        assert!(chosen == expected || expected.is_empty() && chosen != "low", "{name}: {chosen}");
        let rewinds = subscription.statistics().rewinds;
        for (mail, _) in &all {
            mail.take();
        }
        let _another = join("z", 2);
        house.run();
        assert_eq!((active(), subscription.statistics().rewinds), (chosen, rewinds));
        assert!(all.iter().all(|(mail, _)| mail.take().is_empty()), "nothing has changed for them");
        drop(all);
        house.run();
        assert_eq!(active(), "z");
    }
}

/// A1: of a topic without a number one consumer is chosen by the hashes of the names: the same whoever came first, and not the same for all topics.
#[test]
fn topics_are_spread_among_consumers() {
    let house = House::new(kept());
    let mut all = BTreeSet::new();
    for number in 0..20 {
        let opened = ask(|done| house.broker.topic(&format!("topic {number}"), done));
        house.run();
        let subscription = house.subscribe(&opened.once().unwrap(), SubscriptionType::Failover);
        let chosen = [["a", "b", "c"], ["c", "b", "a"]].map(|names| {
            let joined = names.map(|name| join(&subscription, name, 0));
            house.run();
            house.wait(Duration::from_secs(1));
            let consumers = subscription.statistics().consumers;
            drop(joined);
            consumers.into_iter().find(|consumer| consumer.is_active).unwrap().name
        });
        assert_eq!(chosen[0], chosen[1]);
        all.extend(chosen);
    }
    assert_eq!(all.len(), 3, "{all:?}");
}

/// A2: who takes over waits, so that what the one before acknowledges meanwhile does not come again; permits wait with it.
#[test]
fn what_is_acknowledged_before_another_one_takes_over_does_not_come_again() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(5);
    let subscription = house.subscribe(&topic, SubscriptionType::Failover);
    let (old, handle) = join(&subscription, "old", 100);
    house.run();
    assert_eq!(old.entries(), [0, 1, 2, 3, 4], "the first one has nobody to wait for");
    let mut options = ConsumerOptions::named("new");
    options.priority = -1;
    let new = Mail::default();
    let its = subscription.consumer(options, new.clone()).unwrap();
    its.flow(100);
    its.redeliver(0);
    publish(&mut one, [5]);
    house.run();
    house.wait(Duration::from_millis(999));
    assert_eq!((old.take(), new.take()), (vec![], vec![]));
    handle.acknowledge([at(0), at(1), at(3)]).unwrap();
    house.wait(Duration::from_millis(1));
    assert_eq!(old.take(), [Got::Active(false)]);
    assert_eq!((new.take().first(), new.positions()), (Some(&Got::Active(true)), [2, 4, 5].map(at).to_vec()));
    publish(&mut one, [6]);
    house.run();
    assert_eq!((old.entries(), new.entries()), (vec![], vec![6]));
    assert_eq!(handle.acknowledge([at(2)]), Ok(1), "it is still there");
}

/// A4: a read that was begun for one consumer is nobody's when another one is active as it comes; that one gets all that is not acknowledged.
#[test]
fn a_read_for_another_consumer_is_dropped_and_read_again() {
    let house = affine();
    let (topic, _one) = house.topic_of(5);
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    options.takeover_delay = Duration::ZERO;
    let subscription = house.try_subscribe(&topic, options).unwrap();
    let (old, handle) = join(&subscription, "old", 100);
    house.dispatcher.run_all();
    assert_eq!(house.worker.queued(), 1, "the read is outstanding");
    drop(handle);
    let (new, _handle) = join(&subscription, "new", 100);
    house.dispatcher.run_all();
    house.run();
    assert_eq!((old.entries(), new.entries()), (vec![], vec![0, 1, 2, 3, 4]));
    assert_eq!(subscription.statistics().disowned_reads, 1);
}

/// A6, G2: all comes again while a read is outstanding, then the last consumer leaves and another one joins: what is published then is delivered.
#[test]
fn a_subscription_goes_on_after_all_came_again_beside_a_read() {
    for leaves_first in [false, true] {
        let house = affine();
        let (topic, mut one) = house.topic_of(0);
        let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
        let (mail, handle) = join(&subscription, "one", 100);
        house.run();
        publish(&mut one, [0, 1]);
        house.worker.run_all();
        house.dispatcher.run_all();
        assert_eq!(house.worker.queued(), 1, "the read is outstanding");
        handle.acknowledge([at(0), at(1)]).unwrap();
        handle.redeliver(1);
        house.dispatcher.run_all();
        if leaves_first {
            drop(handle);
            house.run();
        } else {
            house.run();
            drop(handle);
            house.run();
        }
        assert_eq!(mail.entries(), []);
        let (mail, _handle) = join(&subscription, "two", 100);
        house.run();
        publish(&mut one, [2, 3]);
        house.run();
        assert_eq!(mail.entries(), [2, 3]);
    }
}

/// A3: the dispatcher alone delivers, while the ledger's worker stands, and never inside a call that it makes.
#[test]
fn cached_messages_are_delivered_without_the_worker() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(0);
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 1);
    house.run();
    let (_, mut two) = producer(&topic, "two");
    publish(&mut two, 0..10);
    house.worker.run_all();
    for n in 0..10 {
        assert_eq!(mail.take().len(), usize::from(n == 0), "not in the call that gives permits");
        house.dispatcher.run_all();
        assert_eq!(mail.entries(), [n]);
        handle.flow(1);
    }
    assert_eq!(house.worker.queued(), 0);
}

/// A4: nothing more is read for a consumer that has not handed on what it was given.
#[test]
fn the_next_messages_come_when_the_last_ones_are_written() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(3);
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 2);
    mail.be_slow(true);
    house.run();
    assert_eq!(mail.entries(), [0, 1]);
    handle.flow(10);
    publish(&mut one, [3]);
    house.run();
    assert_eq!(mail.entries(), []);
    mail.be_slow(false);
    handle.written();
    house.run();
    assert_eq!(mail.entries(), [2, 3]);
}

/// A5, A7, F11: all that is not acknowledged comes again when the active consumer says so, with its new epoch, for permits that it has or gives; one that is late with an old epoch changes nothing.
#[test]
fn what_is_not_acknowledged_comes_again() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(6);
    let subscription = house.subscribe(&topic, SubscriptionType::Failover);
    let (mail, handle) = join(&subscription, "one", 8);
    let (_, standby) = join(&subscription, "one", 8);
    house.run();
    mail.take();
    handle.acknowledge([at(0), at(2)]).unwrap();
    handle.redeliver(3);
    house.run();
    let is_new = |got: &Got| matches!(got, Got::Entries(_, _, 3));
    assert!(mail.take().iter().all(is_new));
    mail.positions();
    handle.redeliver(3);
    house.run();
    assert_eq!(mail.take(), [], "the two permits that were left are used");
    handle.flow(10);
    house.run();
    assert_eq!(mail.positions(), [1, 3, 4, 5].map(at));
    mail.take();
    handle.redeliver(2);
    standby.redeliver(9);
    house.run();
    assert_eq!(mail.take(), []);
    handle.redeliver(3);
    house.run();
    assert_eq!(mail.entries(), [1, 3, 4, 5]);
    handle.flow(10);
    handle.redeliver_only([at(4)]);
    house.run();
    assert_eq!(mail.entries(), [1, 3, 4, 5], "one alone would not be in order");
}

/// A9, X1, X5: messages are acknowledged one by one, all up to one, or in part; what is acknowledged up to a message of a batch leaves the ones behind it.
#[test]
fn messages_are_acknowledged_one_by_one_or_up_to_one() {
    let house = House::new(kept());
    let (topic, mut one) = house.topic_of(6);
    let _goes_on = one.publish(batch("one", 10, 10));
    house.run();
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    let (mail, handle) = join(&subscription, "one", 100);
    house.run();
    assert_eq!(handle.acknowledge([at(4)]), Ok(1));
    assert_eq!(handle.acknowledge_up_to(at(2)), Ok(3));
    assert_eq!((subscription.first_unacked(), subscription.statistics().backlog), (at(3), 3));
    assert!(matches!(handle.acknowledge_up_to(at(9)), Err(AckError::Cursor(_))));
    // Up to the seventh message of the batch.
    assert_eq!(handle.acknowledge_up_to(at(5)), Ok(2));
    assert_eq!(handle.acknowledge_batch_indexes(at(6), &[0b11_1000_0000]), Ok(false));
    mail.take();
    handle.redeliver(0);
    house.run();
    assert_eq!(mail.take(), [Got::Entries(vec![6], 3, 0)], "F1: three of ten are left");
    assert_eq!(handle.acknowledge_batch_indexes(at(6), &[0]), Ok(true));
    assert_eq!(subscription.statistics().backlog, 0);
}

/// A4: a consumer that has not written what it was given when another one took over gets nothing before that is written, and then goes on.
#[test]
fn a_consumer_that_was_active_before_writes_what_it_had_first() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(4);
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    (options.takeover_delay, options.read_batch) = (Duration::ZERO, 2);
    let subscription = house.try_subscribe(&topic, options).unwrap();
    let (mail, handle) = join(&subscription, "one", 100);
    mail.be_slow(true);
    house.run();
    assert_eq!(mail.entries(), [0, 1]);
    let (other, mut options) = (Mail::default(), ConsumerOptions::default());
    options.priority = -1;
    let takes_over = subscription.consumer(options, other).unwrap();
    house.run();
    drop(takes_over);
    house.run();
    assert_eq!(mail.entries(), []);
    handle.written();
    house.run();
    assert_eq!(mail.entries(), [0, 1]);
    handle.written();
    house.run();
    assert_eq!(mail.entries(), [2, 3]);
}

/// A4, A10: a read that fails when another consumer is active already is repeated for that one at once.
#[test]
fn a_read_that_fails_for_another_consumer_holds_up_nobody() {
    let house = House::uncached(kept());
    let (topic, _one) = house.topic_of(3);
    let subscription = house.subscribe(&topic, SubscriptionType::Exclusive);
    house.shelf.wait(true);
    let (_, handle) = join(&subscription, "old", 100);
    house.run();
    drop(handle);
    let (mail, _handle) = join(&subscription, "new", 100);
    house.run();
    // The read is dropped, and fails with that.
    house.shelf.wait(false);
    house.run();
    assert_eq!(mail.entries(), [0, 1, 2]);
}

#[test]
fn of_failover_consumers_with_equal_names_one_is_active_and_the_next_takes_over() {
    let house = House::new(kept());
    let (topic, _one) = house.topic_of(3);
    let subscription = house.subscribe(&topic, SubscriptionType::Failover);
    let (first, handle) = join(&subscription, "same", 10);
    house.run();
    let (second, _handle) = join(&subscription, "same", 10);
    house.wait(Duration::from_secs(2));
    assert_eq!((first.entries(), second.take()), (vec![0, 1, 2], vec![Got::Active(false)]));
    handle.acknowledge([at(0)]).unwrap();
    drop(handle);
    house.run();
    house.wait(Duration::from_secs(2));
    assert_eq!(second.entries(), [1, 2]);
}
