//! Consumers that share keys while they come and go.

use std::ops::RangeInclusive;

use folio_broker::{
    ConsumerHandle, ConsumerOptions, KeyShared, Producer, SubscribeError, Subscription, SubscriptionOptions,
    SubscriptionType,
};
use folio_ledger::Policy;

use crate::support::at_each;
use crate::support::house::{House, Mail, join, kept, producer, send_keyed};

const KEYS: u64 = 50;

/// A topic whose messages have one of fifty keys each, and consumers that share them.
struct Scene {
    house: House,
    producer: Producer,
    subscription: Subscription,
    sent: u64,
}

impl Scene {
    fn new(policy: Policy, change: impl FnOnce(&mut SubscriptionOptions)) -> Self {
        let mut topic = kept();
        topic.ledger.completion = policy;
        let house = House::new(topic);
        let topic = house.topic();
        let (_, producer) = producer(&topic, "one");
        let mut options = SubscriptionOptions::new(SubscriptionType::KeyShared(KeyShared::default()));
        change(&mut options);
        let subscription = house.try_subscribe(&topic, options).unwrap();
        Self { house, producer, subscription, sent: 0 }
    }

    fn send(&mut self, messages: u64) {
        send_keyed(&mut self.producer, self.sent..self.sent + messages, KEYS);
        self.sent += messages;
        self.house.run();
    }

    fn join(&self, name: &str, permits: u32) -> (Mail, ConsumerHandle) {
        let joined = join(&self.subscription, name, permits);
        self.house.run();
        joined
    }
}

fn sorted(lists: impl IntoIterator<Item = Vec<i64>>) -> Vec<i64> {
    let mut all = lists.into_iter().collect::<Vec<_>>().concat();
    all.sort_unstable();
    all
}

/// K6, K7, K8, K14, X6, G8, G9, G14: when a consumer joins, its keys come to it as soon as what others have of them is acknowledged, and not before; all in order.
#[test]
fn a_key_that_moves_waits_until_what_there_was_is_done_with() {
    let mut scene = Scene::new(Policy::Inline, |_| ());
    let one = scene.join("one", 1_000);
    scene.send(50);
    assert_eq!(one.0.entries().len(), 50);
    let two = scene.join("two", 1_000);
    scene.send(100);
    let stays = one.0.entries();
    assert!(stays.len() > 20 && stays.len() < 90, "{stays:?}");
    assert_eq!((two.0.entries(), scene.subscription.statistics().held), (vec![], 100 - stays.len() as u64));
    let moved: Vec<_> = (50..150).filter(|n| !stays.contains(n)).collect();
    // One key after the other is done with.
    for key in moved.iter().take(moved.len() / 2).map(|n| n % 50) {
        assert_eq!(two.0.entries(), []);
        assert_eq!(one.1.acknowledge(at_each([key])), Ok(1));
        scene.house.run();
        assert_eq!(two.0.entries(), [50 + key, 100 + key]);
    }
    scene.send(50);
    assert_eq!(sorted([one.0.entries(), two.0.entries()]), (150..200).collect::<Vec<_>>());
}

/// K9, K14: a key that comes back while its messages are still with the same consumer goes on there, in order.
#[test]
fn a_key_that_comes_back_goes_on_where_it_was() {
    let mut scene = Scene::new(Policy::Inline, |_| ());
    let one = scene.join("one", 1_000);
    scene.send(50);
    one.0.entries();
    let two = scene.join("two", 1_000);
    scene.send(100);
    let stays = one.0.entries();
    drop(two);
    scene.house.run();
    let moved = one.0.entries();
    assert!(moved.is_sorted() && !moved.is_empty());
    assert_eq!(sorted([stays, moved]), (50..150).collect::<Vec<_>>());
}

/// K12, K14, K15, K17, G10, G11, G13, G17: what a consumer has as it leaves goes to those who have its keys then, before anything newer of the same key, also while a read is on its way.
#[test]
fn what_a_leaver_has_goes_to_the_next_owners_in_order() {
    for policy in [Policy::Inline, Policy::Affine] {
        let mut scene = Scene::new(policy, |options| options.read_batch = 30);
        let (one, two) = (scene.join("one", 1_000), scene.join("two", 1_000));
        scene.send(100);
        let theirs = two.0.entries();
        assert!(!theirs.is_empty());
        one.0.entries();
        send_keyed(&mut scene.producer, 100..200, KEYS);
        scene.house.worker.run_all();
        scene.house.dispatcher.run_next();
        drop(two.1);
        scene.house.run();
        let mut all = one.0.entries();
        let more = two.0.entries();
        for key in 0..50 {
            let of_key: Vec<_> = all.iter().filter(|n| **n % 50 == key).collect();
            assert!(of_key.is_sorted(), "{key}: {of_key:?}");
        }
        all.sort_unstable();
        let expected: Vec<_> = theirs.into_iter().chain(100..200).collect();
        assert_eq!(all, expected, "{policy:?}, and {more:?} came in between");
    }
}

#[test]
fn skipping_the_messages_of_a_draining_key_releases_it() {
    let mut scene = Scene::new(Policy::Inline, |_| ());
    let one = scene.join("one", 1_000);
    scene.send(50);
    one.0.entries();
    let two = scene.join("two", 1_000);
    scene.send(50);
    assert_eq!(two.0.entries(), []);
    assert_eq!(scene.subscription.skip(50), Ok(50));
    scene.house.run();
    assert_eq!(sorted([one.0.entries(), two.0.entries()]), (50..100).collect::<Vec<_>>());
}

/// K18, K19, K21, G6: a consumer without permits holds up others only when as much waits for it as may; what comes again to them does not wait for the tail.
#[test]
fn a_slow_consumer_holds_up_others_at_the_limit_only() {
    let mut scene = Scene::new(Policy::Inline, |options| {
        (options.max_held, options.max_held_per_consumer, options.read_batch) = (1_000, 20, 10);
    });
    let (one, slow) = (scene.join("one", 1_000), scene.join("slow", 0));
    scene.send(400);
    assert_eq!(scene.subscription.statistics().held, 40, "twenty for each of both");
    let first = one.0.entries();
    assert_eq!(first.len() as u64 + 40 + scene.subscription.statistics().unread, 400);
    one.1.redeliver_only(at_each(first[..5].iter().copied()));
    scene.house.run();
    assert_eq!(one.0.entries(), first[..5], "what came before is read at the limit, too");
    slow.1.flow(1_000);
    scene.house.run();
    assert_eq!(sorted([first.clone(), one.0.entries(), slow.0.entries()]), (0..400).collect::<Vec<_>>());
    assert_eq!((scene.subscription.statistics().unread, scene.subscription.statistics().held), (0, 0));
    one.1.redeliver_only(at_each(first[5..9].iter().copied()));
    scene.house.run();
    assert_eq!(one.0.entries(), first[5..9], "nothing more is published");
}

/// K22: where order does not matter keys move at once.
#[test]
fn without_order_keys_move_at_once() {
    let mut scene = Scene::new(Policy::Inline, |options| {
        let mut by = KeyShared::default();
        by.is_ordered = false;
        options.kind = SubscriptionType::KeyShared(by);
    });
    let one = scene.join("one", 1_000);
    scene.send(50);
    one.0.entries();
    let two = scene.join("two", 1_000);
    scene.send(50);
    let moved = two.0.entries();
    assert!(!moved.is_empty());
    assert_eq!(sorted([one.0.entries(), moved]), (50..100).collect::<Vec<_>>());
}

/// K4: consumers may name their hashes: no two the same, and what is nobody's waits for one who has it.
#[test]
fn consumers_may_name_their_hashes() {
    let mut scene = Scene::new(Policy::Inline, |options| {
        let mut by = KeyShared::default();
        by.is_sticky = true;
        options.kind = SubscriptionType::KeyShared(by);
    });
    let join = |hashes: &[RangeInclusive<u16>]| {
        let (mail, mut options) = (Mail::default(), ConsumerOptions::default());
        options.hashes = hashes.to_vec();
        let handle = scene.subscription.consumer(options, mail.clone())?;
        handle.flow(1_000);
        Ok((mail, handle))
    };
    let one = join(&[0..=9_999, 40_000..=49_999]).unwrap();
    #[expect(clippy::reversed_empty_ranges, reason = "it is refused")]
    let wrong = [
        vec![],
        vec![9_999..=20_000],
        vec![45_000..=46_000],
        vec![2..=1],
        vec![10_000..=20_000, 15_000..=16_000],
    ];
    for hashes in wrong {
        assert_eq!(join(&hashes).err(), Some(SubscribeError::Hashes), "{hashes:?}");
    }
    let two = join(&[10_000..=19_999]).unwrap();
    send_keyed(&mut scene.producer, 0..100, KEYS);
    scene.house.run();
    let (first, second) = (one.0.entries(), two.0.entries());
    let left = 100 - first.len() - second.len();
    assert!(!first.is_empty() && !second.is_empty() && left > 0);
    assert_eq!(scene.subscription.statistics().held, left as u64);
    let three = join(&[20_000..=39_999, 50_000..=u16::MAX]).unwrap();
    scene.house.run();
    let third = three.0.entries();
    assert_eq!((third.len(), third.is_sorted()), (left, true));
    assert_eq!(sorted([first, second, third]), (0..100).collect::<Vec<_>>());
    scene.sent = 100;
}

/// G16: one key alone goes on, with few permits, a consumer that leaves, and one that comes.
#[test]
fn one_key_goes_on() {
    let mut scene = Scene::new(Policy::Inline, |options| options.read_batch = 3);
    let (mut consumers, mut done) = (vec![scene.join("0", 2)], Vec::new());
    send_keyed(&mut scene.producer, 0..200, 1);
    for round in 1.. {
        assert!(round < 1_000, "it is stuck: {done:?}");
        if round % 5 == 0 {
            consumers.push(scene.join(&(round % 7).to_string(), 1));
        }
        if consumers.len() > 2 {
            consumers.remove(0);
        }
        scene.house.run();
        for (mail, handle) in &consumers {
            let got = mail.entries();
            assert_eq!(handle.acknowledge(at_each(got.iter().copied())), Ok(got.len() as u64));
            handle.flow(u32::try_from(got.len()).unwrap());
            done.extend(got);
        }
        if done.len() == 200 {
            break;
        }
    }
    assert_eq!(done, (0..200).collect::<Vec<_>>());
}

/// Rebuilding the hash ring for every reconnect starves delivery under churn. The namesake makes a
/// rebuild visible: the reconnected consumer would get the ring points that the namesake vacated.
#[test]
fn reconnect_within_one_dispatcher_step_moves_no_keys() {
    let mut scene = Scene::new(Policy::Inline, |_| ());
    let [namesake, before, other] = ["worker", "worker", "other"].map(|name| scene.join(name, 1_000));
    drop(namesake);
    scene.send(KEYS);
    let unacked = before.0.entries();
    assert!(!unacked.is_empty() && !other.0.entries().is_empty());

    drop(before);
    let after = scene.join("worker", 1_000);
    assert_eq!((after.0.entries(), other.0.entries()), (unacked, vec![]));
}

/// Each update has two reconnects, two departures and two arrivals, with entries queued and in flight.
#[test]
fn simultaneous_membership_changes_keep_each_key_in_order() {
    const MESSAGES: u64 = 1_000;
    let mut scene = Scene::new(Policy::Inline, |_| ());
    let stable = scene.join("stable", 0);
    scene.send(MESSAGES);
    let mut acked = Vec::new();
    for round in 0..100 {
        let names = ["a".to_owned(), format!("b{round}"), "c".to_owned(), format!("d{round}")];
        let consumers = names.map(|name| join(&scene.subscription, &name, 20));
        stable.1.flow(10);
        scene.house.run();
        // The departing consumers leave half of their messages unacknowledged.
        for ((received, handle), limit) in consumers.iter().zip([10; 4]).chain([(&stable, usize::MAX)]) {
            let mut positions = received.positions();
            positions.truncate(limit);
            handle.acknowledge(&positions).unwrap();
            acked.extend(positions.iter().map(|position| position.entry.cast_unsigned()));
        }
    }
    for key in 0..KEYS {
        let has_key = |entry: &u64| entry % KEYS == key;
        assert!(acked.iter().copied().filter(has_key).eq((0..MESSAGES).filter(has_key)), "key {key}");
    }
}
