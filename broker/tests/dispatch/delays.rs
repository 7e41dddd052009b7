//! Delayed delivery.

use std::time::Duration;

use folio_broker::{Producer, SubscriptionOptions, SubscriptionType};
use folio_sync::time::Clock;

use crate::support::KEY_SHARED;
use crate::support::node::{TestNode, join, producer, retain_all, send, send_keyed, watch};

/// Returns a broker, a producer and a subscription of type `kind` whose `delay_tick` is 0.
fn setup(
    kind: SubscriptionType,
    change: impl FnOnce(&mut SubscriptionOptions),
) -> (TestNode, Producer, folio_broker::Subscription) {
    let node = TestNode::new(retain_all());
    let topic = node.topic();
    let (_, producer) = producer(&topic, "one");
    let mut options = SubscriptionOptions::new(kind);
    options.delay_tick = Duration::ZERO;
    change(&mut options);
    let subscription = node.try_subscribe(&topic, options).unwrap();
    (node, producer, subscription)
}

/// Publishes a message that is due `by_ms` milliseconds from now.
fn delay(node: &TestNode, producer: &mut Producer, sequence: u64, by_ms: i64) {
    let now = node.clock.wall().duration_since(std::time::UNIX_EPOCH).unwrap();
    let at = i64::try_from(now.as_millis()).unwrap() + by_ms;
    send(producer, sequence, |metadata| metadata.deliver_at_ms = Some(at));
}

const MS: Duration = Duration::from_millis(1);

/// Other messages overtake a delayed one. An Exclusive subscription ignores the delay.
#[test]
fn delayed_message_is_delivered_when_due() {
    for kind in [SubscriptionType::Shared, KEY_SHARED] {
        let (node, mut producer, subscription) = setup(kind, |_| ());
        let one = join(&subscription, "one", 100);
        for (n, by) in [(0, 500), (1, -5), (2, 200), (3, 200), (4, 0)] {
            delay(&node, &mut producer, n, by);
        }
        node.run();
        assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![1, 4], 3));
        assert_eq!(subscription.statistics().unacked, 2, "delayed messages do not count as unacked");
        node.advance(199 * MS);
        assert_eq!(one.0.entries(), []);
        node.advance(MS);
        assert_eq!(one.0.entries(), [2, 3]);
        node.advance(300 * MS);
        assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![0], 0));
        assert_eq!(
            (subscription.statistics().backlog, node.timers.pending()),
            (5, 1),
            "only the broker's own timer is left"
        );
    }
    let (node, mut producer, subscription) = setup(SubscriptionType::Exclusive, |_| ());
    let one = join(&subscription, "one", 100);
    delay(&node, &mut producer, 0, 500);
    node.run();
    assert_eq!(one.0.entries(), [0]);
}

#[test]
fn due_messages_wait_for_permits() {
    let (node, mut producer, subscription) =
        setup(SubscriptionType::Shared, |options| options.read_batch = 2);
    let one = join(&subscription, "one", 1);
    (0..9).for_each(|n| delay(&node, &mut producer, n, 10));
    node.run();
    assert_eq!(subscription.statistics().delayed, 9, "delayed messages use no permits");
    node.advance(10 * MS);
    assert_eq!(one.0.entries(), [0]);
    one.1.flow(3);
    node.run();
    assert_eq!(one.0.entries(), [1, 2, 3]);
    one.1.flow(100);
    node.run();
    assert_eq!(one.0.entries(), [4, 5, 6, 7, 8]);
}

/// With a strict delay, each message is delivered separately and never early.
#[test]
fn messages_due_within_a_tick_are_delivered_early_unless_strict() {
    for is_strict in [false, true] {
        let (node, mut producer, subscription) = setup(SubscriptionType::Shared, |options| {
            (options.delay_tick, options.is_delay_strict) = (Duration::from_secs(1), is_strict);
        });
        let one = join(&subscription, "one", 100);
        node.clock.advance(Duration::from_micros(700));
        (0..4).for_each(|n| delay(&node, &mut producer, n, 900 + 400 * n.cast_signed()));
        node.run();
        assert_eq!(one.0.entries().len(), usize::from(!is_strict));
        let mut delivered = Vec::new();
        while delivered.iter().sum::<usize>() < if is_strict { 4 } else { 3 } {
            let due = node.timers.next_due().expect("a timer should be set for the remaining messages");
            node.advance(due.since(node.clock.now()));
            delivered.push(one.0.entries().len());
        }
        delivered.retain(|count| *count > 0);
        assert_eq!(delivered, if is_strict { vec![1; 4] } else { vec![3] });
    }
}

#[test]
fn a_tick_does_not_shorten_the_delay_of_the_earliest_message() {
    let (node, mut producer, subscription) =
        setup(SubscriptionType::Shared, |options| options.delay_tick = Duration::from_secs(1));
    let one = join(&subscription, "one", 100);
    delay(&node, &mut producer, 0, 3_000);
    node.run();
    // The dispatcher wakes up after two seconds to read the wall clock.
    node.advance(2_000 * MS);
    node.advance(999 * MS);
    assert!(one.0.entries().is_empty());
    node.advance(MS);
    assert_eq!(one.0.entries(), [0]);
}

#[test]
fn a_new_message_within_the_tick_does_not_overtake_those_that_wait() {
    let (node, mut producer, subscription) =
        setup(KEY_SHARED, |options| options.delay_tick = Duration::from_secs(1));
    let one = join(&subscription, "one", 1_000);

    for number in 0..200 {
        delay(&node, &mut producer, number, 3_000 - 20 * number.cast_signed());
        node.run();
        node.advance(20 * MS);
    }
    assert_eq!(one.0.entries(), (0..200).collect::<Vec<_>>());
}

#[test]
fn reading_pauses_at_max_same_delay_while_delays_are_equal() {
    let change = |options: &mut SubscriptionOptions| (options.max_same_delay, options.read_batch) = (10, 5);
    let (node, mut producer, subscription) = setup(SubscriptionType::Shared, change);
    let one = join(&subscription, "one", 100);
    for n in 0..40 {
        delay(&node, &mut producer, n, 100);
        node.advance(MS);
    }
    assert_eq!((subscription.statistics().delayed, subscription.statistics().unread), (10, 30));
    node.advance(60 * MS);
    node.advance(40 * MS);
    assert_eq!(one.0.entries(), (0..40).collect::<Vec<_>>());
    // Once delays differ, a later message may already be due, so reading continues.
    (40..45).for_each(|n| delay(&node, &mut producer, n, 100));
    (45..60).for_each(|n| delay(&node, &mut producer, n, 50));
    send(&mut producer, 60, |_| ());
    node.run();
    assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![60], 20));
}

/// The delay tracker is rebuilt for the next consumer and after a restart. Skipped messages leave it.
#[test]
fn delayed_messages_are_tracked_again_after_a_reconnect_or_restart() {
    let (node, mut producer, subscription) = setup(SubscriptionType::Shared, |_| ());
    let one = join(&subscription, "one", 100);
    (0..6).for_each(|n| delay(&node, &mut producer, n, 100));
    node.run();
    drop(one);
    node.run();
    assert_eq!(subscription.statistics().delayed, 0);
    let one = join(&subscription, "one", 100);
    node.run();
    assert_eq!(subscription.statistics().delayed, 6);
    assert_eq!(subscription.skip(2), Ok(2));
    node.run();
    assert_eq!(subscription.statistics().delayed, 4);
    drop(one);
    let flushed = watch(subscription.flush());
    node.run();
    assert!(flushed.result().is_ok());
    let next = node.successor();
    let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
    options.delay_tick = Duration::ZERO;
    let subscription = next.try_subscribe(&next.topic(), options).unwrap();
    let one = join(&subscription, "one", 100);
    next.run();
    assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![], 4));
    next.advance(100 * MS);
    assert_eq!(one.0.entries(), [2, 3, 4, 5]);
}

#[test]
fn due_messages_are_delivered_while_the_reader_waits_at_the_tail() {
    let (node, mut producer, subscription) = setup(KEY_SHARED, |_| ());
    let (one, two) = (join(&subscription, "one", 100), join(&subscription, "two", 100));
    (0..20).for_each(|n| delay(&node, &mut producer, n, 10));
    send_keyed(&mut producer, 20..40, 10);
    node.run();
    let count = || one.0.entries().len() + two.0.entries().len();
    assert_eq!((count(), subscription.statistics().unread), (20, 0));
    node.advance(10 * MS);
    assert_eq!(count(), 20);
}
