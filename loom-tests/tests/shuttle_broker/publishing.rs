//! Publishing against subscriptions, refusals and ends.

use std::time::Duration;

use bytes::Bytes;
use folio_broker::{
    InitialPosition, KeyShared, ProducerListener, ProducerOptions, Publish, PublishError, Published,
    SubscriptionOptions, SubscriptionType, Topic,
};
use folio_ledger::storage::MemoryStorage;
use folio_ledger::{Done, Policy, Position};
use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::test_util::{shuttle_check, spurious_every};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex, thread};

use super::scene::{ALL_IN_ONE, MESSAGES, Narrow, SCHEDULES, Scene, told};

/// A subscription at the latest message gets everything that is published after it, and nothing that was confirmed before it, whatever comes when.
#[test]
fn publish_against_subscribe() {
    for (completion, each) in
        [(Policy::Inline, ALL_IN_ONE), (Policy::Affine, ALL_IN_ONE), (Policy::Inline, 2)]
    {
        shuttle_check("publish, subscribe", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let scene = Scene::new(completion, each);
            let publisher = scene.publisher();
            let mut options = SubscriptionOptions::new(SubscriptionType::Exclusive);
            options.start = InitialPosition::Latest;
            let before = scene.topic.ledger().last_confirmed();
            let (inboxes, subscription) = scene.subscribe(options, 1);
            let begins = subscription.subscription.first_unacked();
            let after = scene.topic.ledger().last_confirmed();
            assert!(before < begins && begins <= scene.topic.ledger().valid_from(after.next()));
            inboxes[0].grant(&subscription, 100);
            publisher.join().unwrap();
            scene.close();
            inboxes[0].wait_for_the_end();
            let count = scene.topic.ledger().entries_between(begins, Position::LATEST);
            let first = i64::from(MESSAGES) - i64::try_from(count).unwrap();
            assert_eq!(inboxes[0].numbers(), (first..MESSAGES.into()).collect::<Vec<_>>());
            drop(subscription);
            assert_eq!(scene.end(), usize::from(MESSAGES));
        });
    }
}

/// F1, K1: two consumers by key with one permit each, given anew as they are used: each message once, in order, and then the end.
#[test]
fn permits_by_key_against_publishing() {
    for each in [ALL_IN_ONE, 2] {
        shuttle_check("permits by key", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let scene = Scene::new(Policy::Inline, each);
            let mut options =
                SubscriptionOptions::new(SubscriptionType::KeyShared(KeyShared::by(|payload| &payload[..1])));
            (options.read_batch, options.max_held) = (3, 2);
            let (inboxes, subscription) = scene.subscribe(options, 2);
            let publisher = scene.publisher();
            for inbox in &inboxes {
                *inbox.refill.lock() = Some(Arc::clone(&subscription));
                inbox.grant(&subscription, 1);
            }
            publisher.join().unwrap();
            scene.close();
            let mut all = Vec::new();
            let mut keys = Vec::new();
            for inbox in &inboxes {
                inbox.wait_for_the_end();
                inbox.refill.lock().take();
                let received = inbox.received.lock().unwrap().clone();
                for key in [b'a', b'b'] {
                    let entries: Vec<_> =
                        received.iter().filter(|(_, of)| *of == key).map(|(entry, _)| *entry).collect();
                    assert!(entries.is_sorted(), "messages of a key changed places: {entries:?}");
                    keys.extend((!entries.is_empty()).then_some(key));
                }
                all.extend(inbox.numbers());
            }
            all.sort_unstable();
            keys.sort_unstable();
            assert_eq!(all, (0..MESSAGES.into()).collect::<Vec<i64>>(), "each message once");
            assert_eq!(keys, [b'a', b'b'], "each key has one consumer");
            let left = scene
                .topic
                .ledger()
                .entries_between(subscription.subscription.first_unacked(), Position::LATEST);
            let held = subscription.subscription.statistics().held;
            assert_eq!((held, subscription.subscription.unread(), left), (0, 0, 0));
            drop(subscription);
            scene.end();
        });
    }
}

/// A dispatcher whose executor is full most of the time gets to everything in the end, though nobody asks again but the timer.
#[test]
fn refusals_against_publishing() {
    for (completion, each) in
        [(Policy::Inline, ALL_IN_ONE), (Policy::Affine, ALL_IN_ONE), (Policy::Inline, 2)]
    {
        shuttle_check("refusals", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let scene = Scene::new(completion, each);
            scene.refuses.store(2, Ordering::Relaxed);
            let mut options = SubscriptionOptions::new(SubscriptionType::Exclusive);
            options.read_batch = 2;
            let (inboxes, subscription) = scene.subscribe(options, 1);
            let inbox = Arc::clone(&inboxes[0]);
            let publisher = scene.publisher();
            let (gives, given) = (Arc::clone(&subscription), Arc::clone(&inbox));
            let giver = thread::spawn(move || (0..3).for_each(|_| given.grant(&gives, 3)));
            for _ in 0..3 {
                scene.timers.advance(Duration::from_millis(1));
                thread::yield_now();
            }
            publisher.join().unwrap();
            giver.join().unwrap();
            scene.close();
            let mut rounds = 0;
            while !inbox.ended.load(Ordering::Acquire) {
                rounds += 1;
                assert!(rounds < 10_000, "nobody comes any more");
                assert!(scene.timers.pending() <= 1, "one timer for all");
                scene.timers.advance(Duration::from_secs(1));
                thread::yield_now();
            }
            assert_eq!(inbox.numbers(), (0..MESSAGES.into()).collect::<Vec<i64>>());
            drop((subscription, inboxes));
            scene.end();
        });
    }
}

/// A topic and a subscription are closed amid publishing and permits: what came is a beginning, the end comes after all or not at all, and
/// nobody is kept.
#[test]
fn topic_closed_against_everything() {
    for (completion, each) in
        [(Policy::Inline, ALL_IN_ONE), (Policy::Affine, ALL_IN_ONE), (Policy::Inline, 2)]
    {
        shuttle_check("close, everything", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let scene = Scene::new(completion, each);
            let (inboxes, subscription) =
                scene.subscribe(SubscriptionOptions::new(SubscriptionType::Exclusive), 1);
            let inbox = Arc::clone(&inboxes[0]);
            let publisher = scene.publisher();
            let (gives, given) = (Arc::clone(&subscription), Arc::clone(&inbox));
            let giver = thread::spawn(move || (0..3).for_each(|_| given.grant(&gives, 2)));
            let topic = scene.topic.clone();
            let closer = thread::spawn(move || topic.terminate(Done::new(|_| ())));
            subscription.close();
            inbox.closed.store(true, Ordering::Relaxed);
            for thread in [publisher, giver, closer] {
                thread.join().unwrap();
            }
            drop(subscription);
            drop(inboxes);
            let published = scene.end();
            let numbers = inbox.numbers();
            assert_eq!(numbers, (0..i64::try_from(numbers.len()).unwrap()).collect::<Vec<_>>());
            assert!(
                inbox.late.load(Ordering::Relaxed) <= 1,
                "at most one delivery is under way at the close"
            );
            assert!(
                !inbox.ended.load(Ordering::Relaxed) || numbers.len() == published,
                "the end comes after all"
            );
            assert_eq!(Arc::strong_count(&inbox), 1, "nobody keeps the consumer");
        });
    }
}

/// What a producer's thread has heard.
struct Ear {
    told: Mutex<Vec<(u64, bool)>>,
    waits: thread::Thread,
}

impl ProducerListener for Ear {
    fn published(&self, sequence: u64, told: Result<Published, PublishError>, _at: Instant) {
        self.told.lock().push((sequence, told.is_ok()));
        self.waits.unpark();
    }
}

/// Publishes messages until all are told to be stored, each time from the first on that was not.
fn publish_all(topic: &Topic, key: u8) {
    let mut first = 0;
    for epoch in 0.. {
        assert!(epoch < 100, "it is never stored");
        let ear = Arc::new(Ear { told: Mutex::default(), waits: thread::current() });
        let mut options = ProducerOptions::named(key.to_string());
        options.epoch = epoch;
        let Ok(mut producer) = told(|done| topic.producer(options, Arc::clone(&ear), done)) else { continue };
        for n in first..u64::from(MESSAGES) {
            let payload = Bytes::from(vec![key, u8::try_from(n).unwrap()]);
            let _goes_on = producer.publish(Publish::new(n, payload));
        }
        let left = usize::from(MESSAGES) - usize::try_from(first).unwrap();
        while ear.told.lock().len() < left {
            thread::park();
        }
        let stored = ear.told.lock().iter().take_while(|(_, is_stored)| *is_stored).count();
        assert!(
            ear.told.lock()[stored..].iter().all(|(_, is_stored)| !is_stored),
            "nothing behind a failure"
        );
        first += stored as u64;
        if first == u64::from(MESSAGES) {
            return;
        }
    }
}

/// P2, P3: two producers publish while storage has no room now and then: both come back, and all of their messages are there once, in order.
#[test]
fn failures_against_publishing() {
    for fails in [0b1, 0b10, 0b101, 0b1110] {
        shuttle_check("failures, publishing", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let log = Narrow { memory: MemoryStorage::new(), appends: AtomicUsize::new(0), fails };
            let scene = Scene::over(log, Policy::Inline, ALL_IN_ONE);
            let (inboxes, joined) = scene.subscribe(SubscriptionOptions::new(SubscriptionType::Exclusive), 1);
            inboxes[0].grant(&joined, 100);
            let threads = [b'a', b'b'].map(|key| {
                let topic = scene.topic.clone();
                thread::spawn(move || publish_all(&topic, key))
            });
            threads.into_iter().for_each(|thread| thread.join().unwrap());
            scene.close();
            inboxes[0].wait_for_the_end();
            let received = inboxes[0].received.lock().unwrap().clone();
            for key in [b'a', b'b'] {
                let numbers = received.iter().filter(|(_, of)| *of == key).map(|(number, _)| *number);
                assert!(numbers.eq(0..i64::from(MESSAGES)), "{received:?}");
            }
            drop(joined);
            scene.end();
        });
    }
}
