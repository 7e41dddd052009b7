//! Consumers that share messages, whatever their keys: who gets what, what comes again, and how much one may have.

use std::ops::Range;
use std::time::Duration;

use folio_broker::{
    AckError, BrokerOptions, CloseReason, ConsumerHandle, ConsumerOptions, Filtered, KeyShared,
    SubscribeError, Subscription, SubscriptionOptions, SubscriptionType,
};
use folio_ledger::Policy;

use crate::support::house::{Got, House, Mail, ask, batch, entry, join, kept, producer, publish, send};
use crate::support::{at_each, go_off};

fn all(range: Range<i64>) -> Vec<i64> {
    range.collect()
}

/// A subscription to a topic with so many messages.
fn shared(house: &House, messages: u64, change: impl FnOnce(&mut SubscriptionOptions)) -> Subscription {
    let (topic, _) = house.topic_of(messages);
    let mut options = SubscriptionOptions::new(SubscriptionType::Shared);
    change(&mut options);
    house.try_subscribe(&topic, options).unwrap()
}

fn join_with(subscription: &Subscription, priority: i32, permits: u32) -> (Mail, ConsumerHandle) {
    let (mail, mut options) = (Mail::default(), ConsumerOptions::default());
    options.priority = priority;
    let handle = subscription.consumer(options, mail.clone()).unwrap();
    handle.flow(permits);
    (mail, handle)
}

/// H2, H3: consumers get messages in turns, twenty at a time; those of a higher priority number when no other has permits.
#[test]
fn consumers_share_messages_in_turns() {
    let house = House::new(kept());
    let subscription = shared(&house, 0, |_| ());
    let (one, two) = (join_with(&subscription, 1, 100), join_with(&subscription, 1, 100));
    let last = join_with(&subscription, 2, 100);
    let (_, mut producer) = producer(&house.topic(), "two");
    house.run();
    publish(&mut producer, 0..80);
    house.run();
    let turns = |first: i64| [all(first..first + 20), all(first + 40..first + 60)].concat();
    assert_eq!([one.0.entries(), two.0.entries()], [turns(0), turns(20)]);
    for n in 80..84 {
        publish(&mut producer, [n]);
        house.run();
    }
    assert_eq!(
        [one.0.entries(), two.0.entries()].map(|got| got.len()),
        [2, 2],
        "also when they come one by one"
    );
    publish(&mut producer, 84..284);
    house.run();
    assert_eq!([one.0.entries(), two.0.entries()].map(|got| got.len()), [58, 58]);
    assert_eq!(last.0.entries().len(), 84, "what is left for those with permits");
    assert_eq!(subscription.statistics().permits, 16);
}

/// F6, F7, G18, G20: who gets messages that are stored as one goes beyond its permits by one entry; permits below zero stop neither it nor others.
#[test]
fn batches_go_beyond_permits_by_one() {
    let house = House::new(kept());
    let subscription = shared(&house, 0, |_| ());
    let (one, two) = (join(&subscription, "one", 15), join(&subscription, "two", 1));
    let (_, mut producer) = producer(&house.topic(), "two");
    for n in 0..20 {
        let _goes_on = producer.publish(batch("two", n * 10, 10));
    }
    house.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [2, 1]);
    assert_eq!(subscription.statistics().permits, -5 - 9);
    two.1.flow(10);
    house.run();
    assert_eq!(
        [&one, &two].map(|consumer| consumer.0.entries().len()),
        [0, 1],
        "the sum is still below zero"
    );
    one.1.flow(25);
    house.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [2, 0]);
}

/// H4, H5, H6, X10, F4, G19: what a consumer has not acknowledged as it leaves goes to the others, in order, and its permits go with it.
#[test]
fn what_a_leaver_has_comes_to_others_in_order() {
    let house = House::new(kept());
    let subscription = shared(&house, 10, |_| ());
    let one = join(&subscription, "one", 10);
    house.run();
    let two = join(&subscription, "two", 3);
    one.1.flow(7);
    house.run();
    assert_eq!(subscription.statistics().permits, 10);
    assert_eq!(one.1.acknowledge(at_each([0, 1, 5])), Ok(3));
    // Permits that the dispatcher has not taken yet are no part of the sum.
    one.1.flow(100);
    drop(one.1);
    house.run();
    assert_eq!(two.0.entries(), [2, 3, 4]);
    assert_eq!((subscription.statistics().permits, subscription.statistics().held), (0, 4));
    two.1.flow(10);
    house.run();
    assert_eq!(
        (two.0.entries(), two.0.again()),
        (vec![6, 7, 8, 9], vec![]),
        "nobody said that they are to come again"
    );
    assert_eq!(subscription.statistics().permits, 6);
}

/// X8, X9, F11: what a consumer gives back comes again, each with its count, and uses permits anew; what it does not have is nobody's business.
#[test]
fn what_is_given_back_comes_again_and_is_counted() {
    let house = House::new(kept());
    let subscription = shared(&house, 6, |_| ());
    let (one, two) = (join(&subscription, "one", 6), join(&subscription, "two", 0));
    house.run();
    assert_eq!(one.0.entries(), all(0..6));
    two.1.redeliver_only(at_each([0, 1]));
    one.1.redeliver_only(at_each([3, 1, 99]));
    house.run();
    assert_eq!(one.0.entries(), [], "they use permits");
    assert_eq!((subscription.statistics().unacked, subscription.statistics().ignored), (4, 3));
    two.1.flow(5);
    house.run();
    assert_eq!((two.0.entries(), two.0.again()), (vec![1, 3], vec![(1, 1), (3, 1)]));
    assert_eq!(one.1.acknowledge(at_each([0])), Ok(1));
    one.1.redeliver(1);
    two.1.redeliver_only(at_each([3]));
    house.run();
    assert_eq!((two.0.entries(), two.0.again()), (vec![2, 3, 4], vec![(2, 1), (3, 2), (4, 1)]));
    two.1.flow(5);
    house.run();
    assert_eq!((two.0.entries(), two.0.again()), (vec![5], vec![(5, 1)]));
    // What is acknowledged after it was given back is done with.
    two.1.redeliver_only(at_each([5]));
    assert_eq!(two.1.acknowledge(at_each([5])), Ok(1));
    house.run();
    assert_eq!(two.0.entries(), []);
}

/// X2, X4, G24: whoever acknowledges a message, and however often, it is done with once, and counts no more for whom it was with.
#[test]
fn a_message_is_acknowledged_once_by_whomever() {
    let house = House::new(kept());
    let subscription = shared(&house, 6, |_| ());
    let (one, two) = (join(&subscription, "one", 6), join(&subscription, "two", 0));
    house.run();
    assert_eq!(two.1.acknowledge(at_each([0, 1])), Ok(2));
    assert_eq!(subscription.first_unacked().entry, 2, "it is so when the call returns");
    assert_eq!(one.1.acknowledge(at_each([1, 2])), Ok(1));
    assert_eq!(one.1.acknowledge(at_each([1, 2])), Ok(0));
    one.1.redeliver_only(at_each([1, 2]));
    house.run();
    let unacked = |subscription: &Subscription| {
        let statistics = subscription.statistics();
        (statistics.unacked, statistics.consumers.iter().map(|one| one.unacked).collect::<Vec<_>>())
    };
    assert_eq!(unacked(&subscription), (3, vec![3, 0]));
    assert_eq!(one.1.acknowledge_up_to(at_each([5])[0]), Err(AckError::Shared));
}

/// X3, F1, H9: messages of a batch are done with one by one; the rest comes again, and uses as many permits as it has messages.
#[test]
fn a_batch_is_acknowledged_in_parts() {
    let house = House::new(kept());
    let subscription = shared(&house, 0, |_| ());
    let one = join(&subscription, "one", 10);
    let (_, mut producer) = producer(&house.topic(), "two");
    let _goes_on = producer.publish(batch("two", 0, 10));
    house.run();
    assert_eq!(one.0.take(), [Got::Active(true), Got::Entries(vec![0], 10, 0)]);
    assert_eq!(one.1.acknowledge_batch_indexes(at_each([0])[0], &[0b11_1111_0000]), Ok(false));
    assert_eq!(one.1.acknowledge_batch_indexes(at_each([0])[0], &[0b11_1001_1111]), Ok(false));
    one.1.flow(1);
    house.run();
    assert_eq!(subscription.statistics().unacked, 4);
    one.1.redeliver_only(at_each([0]));
    house.run();
    assert_eq!(one.0.take(), [Got::Entries(vec![0], 4, 0)]);
    assert_eq!(one.1.ack_set(at_each([0])[0]), Some(vec![0b11_1001_0000]));
    assert_eq!(subscription.statistics().permits, 1 - 4);
    assert_eq!(one.1.acknowledge_batch_indexes(at_each([0])[0], &[0]), Ok(true));
    one.1.flow(5);
    house.run();
    assert_eq!((subscription.statistics().unacked, one.0.entries()), (0, vec![]));
}

/// X7, F3, K20: a consumer with too many messages that it has not acknowledged gets nothing more until it has half of them; permits that it gives meanwhile count then.
#[test]
fn a_consumer_has_as_many_unacknowledged_messages_as_may_be() {
    let house = House::new(kept());
    let subscription = shared(&house, 30, |options| options.max_unacked_per_consumer = 10);
    let one = join(&subscription, "one", 12);
    house.run();
    assert_eq!(one.0.entries(), all(0..10));
    one.1.flow(5);
    assert_eq!(one.1.acknowledge(at_each(0..4)), Ok(4));
    house.run();
    assert_eq!(one.0.entries(), []);
    assert_eq!(one.1.acknowledge(at_each(4..5)), Ok(1));
    house.run();
    assert_eq!(one.0.entries(), all(10..15), "half is enough, and up to the limit again");
    let two = join(&subscription, "two", 4);
    house.run();
    assert_eq!(two.0.entries(), all(15..19), "others go on");
    assert_eq!(one.1.acknowledge(at_each(5..15)), Ok(10));
    house.run();
    assert_eq!(one.0.entries(), [19, 20], "seventeen permits in all");
}

/// X7: when all have too many together nothing more is read but what came before.
#[test]
fn a_subscription_has_as_many_unacknowledged_messages_as_may_be() {
    let house = House::new(kept());
    let subscription = shared(&house, 30, |options| (options.max_unacked, options.read_batch) = (10, 5));
    let (one, two) = (join(&subscription, "one", 7), join(&subscription, "two", 0));
    house.run();
    two.1.flow(100);
    house.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [7, 5], "what was read is given out");
    one.1.redeliver_only(at_each([1]));
    house.run();
    assert_eq!(two.0.entries(), [1]);
    assert_eq!(two.1.acknowledge(at_each(0..7)), Ok(7));
    house.run();
    assert_eq!(two.0.entries(), [], "five of ten is not below half");
    assert_eq!(two.1.acknowledge(at_each(7..8)), Ok(1));
    house.run();
    assert!(!two.0.entries().is_empty());
}

/// X7: when those of all subscriptions have too many together, the greatest read nothing more; others go on.
#[test]
fn a_broker_has_as_many_unacknowledged_messages_as_may_be() {
    let mut options = BrokerOptions::default();
    (options.topic, options.max_unacked) = (kept(), Some(100));
    let house = House::with(options);
    let great = shared(&house, 200, |options| options.read_batch = 10);
    let small = house.subscribe_to(&house.topic(), "small", SubscriptionType::Shared);
    let (one, two) = (join(&great, "one", 95), join(&small, "two", 10));
    house.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [95, 10]);
    one.1.flow(100);
    two.1.flow(5);
    house.run();
    assert_eq!([&one, &two].map(|consumer| consumer.0.entries().len()), [0, 5]);
    one.1.redeliver_only(at_each([7]));
    assert_eq!(one.1.acknowledge(at_each(20..80)), Ok(60));
    house.run();
    assert_eq!(one.0.entries(), [7], "what came before comes again, and fifty are not below half");
    assert_eq!(two.1.acknowledge(at_each(0..3)), Ok(3));
    two.1.flow(1);
    house.run();
    assert_eq!(one.0.entries().len(), 60, "another subscription made room, until there is too much again");
    drop((one, two));
    house.run();
}

/// H1, X9, SL2, G49: when all have left, whoever joins next gets all that is not acknowledged, from the first on and not counted; a read that was on its way is nobody's.
#[test]
fn who_comes_after_all_have_left_gets_everything() {
    for policy in [Policy::Inline, Policy::Affine] {
        let mut options = kept();
        options.ledger.completion = policy;
        let house = House::new(options);
        let subscription = shared(&house, 10, |options| options.read_batch = 5);
        let one = join(&subscription, "one", 5);
        house.run();
        one.1.redeliver_only(at_each([3]));
        assert_eq!(one.1.acknowledge(at_each([1])), Ok(1));
        house.run();
        assert_eq!(one.0.entries(), all(0..5));
        one.1.flow(10);
        house.dispatcher.run_all();
        drop(one);
        let two = join(&subscription, "two", 100);
        house.run();
        assert_eq!((two.0.entries(), two.0.again()), ([vec![0], all(2..10)].concat(), vec![]), "{policy:?}");
        assert_eq!((subscription.statistics().permits, subscription.statistics().unacked), (91, 9));
    }
}

/// H8: all parts of a message that was sent in several go to the same consumer.
#[test]
fn all_parts_of_a_message_go_to_one_consumer() {
    let house = House::new(kept());
    let subscription = shared(&house, 0, |_| ());
    let consumers =
        [join(&subscription, "one", 3), join(&subscription, "two", 100), join(&subscription, "three", 100)];
    let (_, mut producer) = producer(&house.topic(), "two");
    house.run();
    // Messages of five parts, two at a time, and others between them.
    for n in 0..60 {
        let uuid =
            ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"][usize::try_from(n / 12 * 2 + n % 2).unwrap()];
        send(&mut producer, n, |metadata| {
            if n % 12 < 10 {
                (metadata.chunk_uuid, metadata.chunks) = (Some(uuid), Some(5));
                metadata.chunk_id = Some(u32::try_from(n % 12 / 2).unwrap());
            }
        });
        if n % 7 == 0 {
            house.run();
        }
    }
    house.run();
    let one = consumers[0].0.entries();
    assert_eq!(one.len(), 3);
    consumers[0].1.flow(100);
    house.run();
    let mut got = consumers.each_ref().map(|consumer| consumer.0.entries());
    got[0].splice(0..0, one);
    for message in 0..10 {
        let parts = (0..5).map(|part| message / 2 * 12 + part * 2 + message % 2);
        let owners: Vec<_> =
            parts.map(|part| got.iter().position(|got| got.contains(&part)).unwrap()).collect();
        assert!(owners.iter().all(|owner| *owner == owners[0]), "{message}: {owners:?}");
    }
    assert!(got.iter().all(|got| got.is_sorted()));
    assert_eq!(got.iter().map(Vec::len).sum::<usize>(), 60);
    // Its parts come again together, too.
    consumers[1].1.close();
    house.run();
    let others = [0, 2].map(|other: usize| consumers[other].0.entries());
    let parts: Vec<_> = got[1].iter().filter(|n| **n % 12 < 10).collect();
    for part in &parts {
        let with = |n: i64| others.iter().position(|got| got.contains(&n));
        let first = *part / 12 * 12 + *part % 2;
        assert_eq!(with(**part), with(first), "{part} is with {first}");
    }
}

/// H10: a filter has messages acknowledged that nobody is to get, and others come later.
#[test]
fn a_filter_decides_what_is_delivered() {
    let house = House::new(kept());
    let subscription = shared(&house, 9, |options| {
        options.delay_tick = Duration::ZERO;
        options.filter = Some(|message| match message.position.entry % 3 {
            0 => Filtered::Accept,
            1 => Filtered::Drop,
            _ if message.position.entry > 5 => go_off(),
            _ => Filtered::Later,
        });
    });
    let one = join(&subscription, "one", 100);
    house.run();
    assert_eq!(one.0.entries(), [0, 3, 6, 8], "one that panics accepts");
    let statistics = subscription.statistics();
    assert_eq!((statistics.backlog, statistics.delayed, statistics.filtered), (6, 2, 3));
    house.wait(Duration::from_secs(1));
    assert_eq!((one.0.entries(), subscription.statistics().delayed), (vec![], 2), "it is asked again");
}

/// X12: what waited, or was with a consumer, is nobody's when a subscription that is shared goes to another place; all from there on comes, as if for the first time.
#[test]
fn a_subscription_that_is_shared_goes_to_another_place() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared(KeyShared::default())] {
        let house = House::new(kept());
        let subscription = shared(&house, 20, |options| options.kind = kind);
        let one = join(&subscription, "one", 10);
        house.run();
        assert_eq!(one.1.acknowledge(at_each(0..8)), Ok(8));
        one.1.redeliver(1);
        house.run();
        let moved = ask(|done| subscription.seek(at_each([3])[0], done));
        house.run();
        assert_eq!(moved.once(), Ok(()));
        let statistics = subscription.statistics();
        assert_eq!((statistics.held, statistics.unacked, statistics.permits), (0, 0, 0));
        let two = join(&subscription, "two", 100);
        house.run();
        assert_eq!((two.0.entries(), two.0.again()), (all(3..20), vec![]));
    }
}

/// H11, H12: consumers of a topic that is closed are told; a subscription is not deleted under others.
#[test]
fn consumers_that_share_are_told_of_the_end() {
    let house = House::new(kept());
    let subscription = shared(&house, 3, |_| ());
    let (one, two) = (join(&subscription, "one", 1), join(&subscription, "two", 0));
    house.run();
    let topic = house.topic();
    let deleted = ask(|done| topic.unsubscribe("billing", done));
    house.run();
    assert_eq!(deleted.once(), Err(SubscribeError::Busy));
    assert!(!one.1.close_if_alone(), "another one consumes");
    let alone = house.subscribe_to(&topic, "alone", SubscriptionType::Shared);
    let three = join(&alone, "three", 1);
    assert!(three.1.close_if_alone());
    let deleted = ask(|done| topic.unsubscribe("alone", done));
    house.run();
    assert_eq!(deleted.once(), Ok(()));
    house.unload();
    let closed = Got::Closed(CloseReason::Unloaded);
    assert_eq!(one.0.take().last(), Some(&closed));
    assert_eq!(two.0.take().last(), Some(&closed));
    assert_eq!(one.1.acknowledge(at_each([0])), Err(AckError::Closed));
}

/// SL1, SL3, SL4, SL5, G1, G3, G49: a read that nobody answers counts as failed: what it would have brought comes later, whether it was read before or not.
#[test]
fn a_read_that_is_lost_is_repeated() {
    let mut options = kept();
    options.ledger.completion = Policy::Affine;
    let house = House::new(options);
    let subscription = shared(&house, 10, |_| ());
    let one = join(&subscription, "one", 5);
    let reads = || (subscription.statistics().is_reading, subscription.statistics().is_rereading);
    let lose = || {
        house.dispatcher.run_all();
        let before = reads();
        while let Some(job) = house.worker.take_next() {
            drop(job);
        }
        house.run();
        assert_eq!((one.0.entries(), reads()), (vec![], (false, false)));
        house.wait(Duration::from_secs(15));
        before
    };
    assert_eq!(lose(), (true, false));
    assert_eq!(one.0.entries(), all(0..5));
    one.1.redeliver_only(at_each([2, 4]));
    one.1.flow(2);
    assert_eq!(lose(), (false, true));
    assert_eq!(one.0.entries(), [2, 4]);
    one.1.flow(5);
    house.run();
    assert_eq!(one.0.entries(), all(5..10), "it goes on where it was");
}

/// G5, G7, K16: what comes again is read when somebody has permits for it, no more at a time than may be read, and not again and again.
#[test]
fn what_comes_again_is_read_once_and_within_bounds() {
    let house = House::uncached(kept());
    let subscription = shared(&house, 20, |options| options.max_read_bytes = 150);
    let one = join(&subscription, "one", 20);
    house.run();
    let size = 150 / i64::try_from(entry("one", 1).len()).unwrap();
    one.1.redeliver(1);
    house.shelf.reads();
    house.run();
    assert_eq!(house.shelf.reads(), [], "nobody has permits");
    one.0.entries();
    one.1.flow(7);
    house.run();
    let reads = house.shelf.reads();
    assert!(
        reads.len() > 1 && reads.iter().all(|(_, count)| i64::try_from(*count).unwrap() <= size),
        "{reads:?}"
    );
    assert_eq!((reads.iter().map(|(_, count)| count).sum::<usize>(), one.0.entries()), (7, all(0..7)));
}

/// L8, X11: what is let go of does not wait for anybody any more.
#[test]
fn what_is_skipped_does_not_wait_for_permits() {
    let house = House::new(kept());
    let subscription = shared(&house, 20, |options| options.max_held = 10);
    let one = join(&subscription, "one", 10);
    house.run();
    one.1.redeliver(1);
    house.run();
    assert_eq!(subscription.statistics().held, 10);
    assert_eq!(subscription.skip(12), Ok(12));
    house.run();
    assert_eq!(subscription.statistics().held, 0);
    one.0.entries();
    one.1.flow(100);
    house.run();
    assert_eq!(one.0.entries(), all(12..20));
}
