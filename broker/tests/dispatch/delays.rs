//! Messages that are not to be delivered yet.

use std::time::Duration;

use folio_broker::{Producer, SubscriptionOptions, SubscriptionType};
use folio_sync::time::Clock;

use crate::support::KEY_SHARED;
use crate::support::house::{House, ask, join, kept, producer, send, send_keyed};

/// A topic, and a subscription of this kind that does without a tick.
fn scene(
    kind: SubscriptionType,
    change: impl FnOnce(&mut SubscriptionOptions),
) -> (House, Producer, folio_broker::Subscription) {
    let house = House::new(kept());
    let topic = house.topic();
    let (_, producer) = producer(&topic, "one");
    let mut options = SubscriptionOptions::new(kind);
    options.delay_tick = Duration::ZERO;
    change(&mut options);
    let subscription = house.try_subscribe(&topic, options).unwrap();
    (house, producer, subscription)
}

/// Publishes a message that is to come after so many milliseconds from now.
fn delay(house: &House, producer: &mut Producer, sequence: u64, by_ms: i64) {
    let now = house.clock.wall().duration_since(std::time::UNIX_EPOCH).unwrap();
    let at = i64::try_from(now.as_millis()).unwrap() + by_ms;
    send(producer, sequence, |metadata| metadata.deliver_at_ms = Some(at));
}

const MS: Duration = Duration::from_millis(1);

/// L1, L2, G25: a delayed message comes when it is due, and others meanwhile; who gets all messages gets it at once.
#[test]
fn a_delayed_message_comes_when_it_is_due() {
    for kind in [SubscriptionType::Shared, KEY_SHARED] {
        let (house, mut producer, subscription) = scene(kind, |_| ());
        let one = join(&subscription, "one", 100);
        for (n, by) in [(0, 500), (1, -5), (2, 200), (3, 200), (4, 0)] {
            delay(&house, &mut producer, n, by);
        }
        house.run();
        assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![1, 4], 3));
        assert_eq!(subscription.statistics().unacked, 2, "it is with nobody");
        house.wait(199 * MS);
        assert_eq!(one.0.entries(), []);
        house.wait(MS);
        assert_eq!(one.0.entries(), [2, 3]);
        house.wait(300 * MS);
        assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![0], 0));
        assert_eq!((subscription.statistics().backlog, house.timers.pending()), (5, 1), "that of the broker");
    }
    let (house, mut producer, subscription) = scene(SubscriptionType::Exclusive, |_| ());
    let one = join(&subscription, "one", 100);
    delay(&house, &mut producer, 0, 500);
    house.run();
    assert_eq!(one.0.entries(), [0]);
}

/// L2, L3, G25: messages that are due and nobody has permits for stay, and come with the next permits, without a timer.
#[test]
fn due_messages_wait_for_permits() {
    let (house, mut producer, subscription) =
        scene(SubscriptionType::Shared, |options| options.read_batch = 2);
    let one = join(&subscription, "one", 1);
    (0..9).for_each(|n| delay(&house, &mut producer, n, 10));
    house.run();
    assert_eq!(subscription.statistics().delayed, 9, "those that are delayed use no permits");
    house.wait(10 * MS);
    assert_eq!(one.0.entries(), [0]);
    one.1.flow(3);
    house.run();
    assert_eq!(one.0.entries(), [1, 2, 3]);
    one.1.flow(100);
    house.run();
    assert_eq!(one.0.entries(), [4, 5, 6, 7, 8]);
}

/// L1, L3, G26: where that is strict nothing comes before its time, nor does it wait for ever; otherwise what is due within a tick comes with it.
#[test]
fn a_tick_brings_several_messages_unless_it_is_strict() {
    for is_strict in [false, true] {
        let (house, mut producer, subscription) = scene(SubscriptionType::Shared, |options| {
            (options.delay_tick, options.is_delay_strict) = (Duration::from_secs(1), is_strict);
        });
        let one = join(&subscription, "one", 100);
        house.clock.advance(Duration::from_micros(700));
        (0..4).for_each(|n| delay(&house, &mut producer, n, 900 + 400 * n.cast_signed()));
        house.run();
        assert_eq!(one.0.entries().len(), usize::from(!is_strict));
        let mut came = Vec::new();
        while came.iter().sum::<usize>() < if is_strict { 4 } else { 3 } {
            let due = house.timers.next_due().expect("a timer is set for what is left");
            house.wait(due.since(house.clock.now()));
            came.push(one.0.entries().len());
        }
        came.retain(|count| *count > 0);
        assert_eq!(came, if is_strict { vec![1; 4] } else { vec![3] });
    }
}

/// L4: where all are delayed alike, no more are known than need be.
#[test]
fn messages_that_are_delayed_alike_are_not_read_ahead() {
    let change = |options: &mut SubscriptionOptions| (options.max_same_delay, options.read_batch) = (10, 5);
    let (house, mut producer, subscription) = scene(SubscriptionType::Shared, change);
    let one = join(&subscription, "one", 100);
    for n in 0..40 {
        delay(&house, &mut producer, n, 100);
        house.wait(MS);
    }
    assert_eq!((subscription.statistics().delayed, subscription.statistics().unread), (10, 30));
    house.wait(60 * MS);
    house.wait(40 * MS);
    assert_eq!(one.0.entries(), (0..40).collect::<Vec<_>>());
    // With one that is due before others what comes next may be due now.
    (40..45).for_each(|n| delay(&house, &mut producer, n, 100));
    (45..60).for_each(|n| delay(&house, &mut producer, n, 50));
    send(&mut producer, 60, |_| ());
    house.run();
    assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![60], 20));
}

/// L5: what is delayed is known again to who comes next, also in another process; what is let go of is forgotten.
#[test]
fn delayed_messages_are_known_again() {
    let (house, mut producer, subscription) = scene(SubscriptionType::Shared, |_| ());
    let one = join(&subscription, "one", 100);
    (0..6).for_each(|n| delay(&house, &mut producer, n, 100));
    house.run();
    drop(one);
    house.run();
    assert_eq!(subscription.statistics().delayed, 0);
    let one = join(&subscription, "one", 100);
    house.run();
    assert_eq!(subscription.statistics().delayed, 6);
    assert_eq!(subscription.skip(2), Ok(2));
    house.run();
    assert_eq!(subscription.statistics().delayed, 4);
    drop(one);
    let flushed = ask(|done| subscription.flush(done));
    house.run();
    assert!(flushed.once().is_ok());
    let next = house.next();
    let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
    options.delay_tick = Duration::ZERO;
    let subscription = next.try_subscribe(&next.topic(), options).unwrap();
    let one = join(&subscription, "one", 100);
    next.run();
    assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![], 4));
    next.wait(100 * MS);
    assert_eq!(one.0.entries(), [2, 3, 4, 5]);
}

/// G4, K19: due messages do not wait until something is published, though all is read.
#[test]
fn due_messages_do_not_wait_for_the_tail() {
    let (house, mut producer, subscription) = scene(KEY_SHARED, |_| ());
    let (one, two) = (join(&subscription, "one", 100), join(&subscription, "two", 100));
    (0..20).for_each(|n| delay(&house, &mut producer, n, 10));
    send_keyed(&mut producer, 20..40, 10);
    house.run();
    let count = || one.0.entries().len() + two.0.entries().len();
    assert_eq!((count(), subscription.statistics().unread), (20, 0));
    house.wait(10 * MS);
    assert_eq!(count(), 20);
}
