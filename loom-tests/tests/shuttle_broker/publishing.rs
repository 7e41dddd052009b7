//! Publishing that races with subscribing, rejected dispatch jobs, termination and storage failures.

use std::time::Duration;

use bytes::Bytes;
use folio_broker::{
    InitialPosition, KeyShared, ProducerListener, ProducerOptions, Publish, PublishError, Published,
    SubscriptionOptions, SubscriptionType, Topic,
};
use folio_ledger::storage::MemoryStorage;
use folio_ledger::{Policy, Position};
use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::test_util::{shuttle_check, spurious_every};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex, thread};

use super::fixture::{FailingStorage, Fixture, MESSAGES, NO_ROLLOVER, SCHEDULES, block_on};

#[test]
fn subscription_at_latest_receives_exactly_the_later_messages() {
    for (completion, per_ledger) in
        [(Policy::Inline, NO_ROLLOVER), (Policy::Affine, NO_ROLLOVER), (Policy::Inline, 2)]
    {
        shuttle_check("publish, subscribe", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let fixture = Fixture::new(completion, per_ledger);
            let publisher = fixture.publisher();
            let mut options = SubscriptionOptions::new(SubscriptionType::Exclusive);
            options.start = InitialPosition::Latest;
            let before = fixture.topic.ledger().last_confirmed();
            let (inboxes, subscription) = fixture.subscribe(options, 1);
            let start = subscription.subscription.first_unacked();
            let after = fixture.topic.ledger().last_confirmed();
            assert!(before < start && start <= fixture.topic.ledger().valid_from(after.next()));
            inboxes[0].grant(&subscription, 100);
            publisher.join().unwrap();
            fixture.terminate();
            inboxes[0].wait_until_ended();
            let count = fixture.topic.ledger().entries_between(start, Position::LATEST);
            let first = i64::from(MESSAGES) - i64::try_from(count).unwrap();
            assert_eq!(inboxes[0].numbers(), (first..MESSAGES.into()).collect::<Vec<_>>());
            drop(subscription);
            assert_eq!(fixture.shut_down(), usize::from(MESSAGES));
        });
    }
}

/// Each consumer grants a new permit for each message that it receives.
#[test]
fn key_shared_consumers_with_one_permit_receive_each_key_in_order() {
    for per_ledger in [NO_ROLLOVER, 2] {
        shuttle_check("permits by key", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let fixture = Fixture::new(Policy::Inline, per_ledger);
            let mut options =
                SubscriptionOptions::new(SubscriptionType::KeyShared(KeyShared::by(|payload| &payload[..1])));
            (options.read_batch, options.max_held) = (3, 2);
            let (inboxes, subscription) = fixture.subscribe(options, 2);
            let publisher = fixture.publisher();
            for inbox in &inboxes {
                *inbox.refill.lock() = Some(Arc::clone(&subscription));
                inbox.grant(&subscription, 1);
            }
            publisher.join().unwrap();
            fixture.terminate();
            let mut all = Vec::new();
            let mut keys = Vec::new();
            for inbox in &inboxes {
                inbox.wait_until_ended();
                inbox.refill.lock().take();
                let received = inbox.received.lock().unwrap().clone();
                for key in [b'a', b'b'] {
                    let entries: Vec<_> =
                        received.iter().filter(|(_, of)| *of == key).map(|(entry, _)| *entry).collect();
                    assert!(entries.is_sorted(), "messages of a key were reordered: {entries:?}");
                    keys.extend((!entries.is_empty()).then_some(key));
                }
                all.extend(inbox.numbers());
            }
            all.sort_unstable();
            keys.sort_unstable();
            assert_eq!(all, (0..MESSAGES.into()).collect::<Vec<i64>>(), "each message once");
            assert_eq!(keys, [b'a', b'b'], "each key has one consumer");
            let left = fixture
                .topic
                .ledger()
                .entries_between(subscription.subscription.first_unacked(), Position::LATEST);
            let held = subscription.subscription.statistics().held;
            assert_eq!((held, subscription.subscription.unread(), left), (0, 0, 0));
            drop(subscription);
            fixture.shut_down();
        });
    }
}

/// The executor rejects two of every three jobs, and only the retry timer resubmits them.
#[test]
fn dispatcher_retries_rejected_jobs_until_everything_is_delivered() {
    for (completion, per_ledger) in
        [(Policy::Inline, NO_ROLLOVER), (Policy::Affine, NO_ROLLOVER), (Policy::Inline, 2)]
    {
        shuttle_check("refusals", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let fixture = Fixture::new(completion, per_ledger);
            fixture.refuses.store(2, Ordering::Relaxed);
            let mut options = SubscriptionOptions::new(SubscriptionType::Exclusive);
            options.read_batch = 2;
            let (inboxes, subscription) = fixture.subscribe(options, 1);
            let inbox = Arc::clone(&inboxes[0]);
            let publisher = fixture.publisher();
            let (flow_subscription, flow_inbox) = (Arc::clone(&subscription), Arc::clone(&inbox));
            let flow_thread =
                thread::spawn(move || (0..3).for_each(|_| flow_inbox.grant(&flow_subscription, 3)));
            for _ in 0..3 {
                fixture.timers.advance(Duration::from_millis(1));
                thread::yield_now();
            }
            publisher.join().unwrap();
            flow_thread.join().unwrap();
            fixture.terminate();
            let mut rounds = 0;
            while !inbox.ended.load(Ordering::Acquire) {
                rounds += 1;
                assert!(rounds < 10_000, "dispatch is stuck");
                assert!(fixture.timers.pending() <= 1, "at most one retry timer is pending");
                fixture.timers.advance(Duration::from_secs(1));
                thread::yield_now();
            }
            assert_eq!(inbox.numbers(), (0..MESSAGES.into()).collect::<Vec<i64>>());
            drop((subscription, inboxes));
            fixture.shut_down();
        });
    }
}

/// The topic is terminated and the consumer is closed. The end of the topic is signalled only after every
/// message, and the consumer is then released.
#[test]
fn close_racing_publish_and_flow_delivers_a_prefix() {
    for (completion, per_ledger) in
        [(Policy::Inline, NO_ROLLOVER), (Policy::Affine, NO_ROLLOVER), (Policy::Inline, 2)]
    {
        shuttle_check("close, everything", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let fixture = Fixture::new(completion, per_ledger);
            let (inboxes, subscription) =
                fixture.subscribe(SubscriptionOptions::new(SubscriptionType::Exclusive), 1);
            let inbox = Arc::clone(&inboxes[0]);
            let publisher = fixture.publisher();
            let (flow_subscription, flow_inbox) = (Arc::clone(&subscription), Arc::clone(&inbox));
            let flow_thread =
                thread::spawn(move || (0..3).for_each(|_| flow_inbox.grant(&flow_subscription, 2)));
            let topic = fixture.topic.clone();
            let closer = thread::spawn(move || topic.terminate().on_complete(drop));
            subscription.close();
            inbox.closed.store(true, Ordering::Relaxed);
            for thread in [publisher, flow_thread, closer] {
                thread.join().unwrap();
            }
            drop(subscription);
            drop(inboxes);
            let published = fixture.shut_down();
            let numbers = inbox.numbers();
            assert_eq!(numbers, (0..i64::try_from(numbers.len()).unwrap()).collect::<Vec<_>>());
            assert!(
                inbox.late.load(Ordering::Relaxed) <= 1,
                "at most one delivery is in flight at the close"
            );
            assert!(
                !inbox.ended.load(Ordering::Relaxed) || numbers.len() == published,
                "the end is signalled only after the last message"
            );
            assert_eq!(Arc::strong_count(&inbox), 1, "the consumer must be released");
        });
    }
}

/// Records the sequence ID and success of each publish, and wakes the producer's thread.
struct Receipts {
    receipts: Mutex<Vec<(u64, bool)>>,
    waiter: thread::Thread,
}

impl ProducerListener for Receipts {
    fn published(&self, sequence: u64, result: Result<Published, PublishError>, _at: Instant) {
        self.receipts.lock().push((sequence, result.is_ok()));
        self.waiter.unpark();
    }
}

/// Publishes all messages. After a failure, reconnects and resends from the first message that was not
/// stored.
fn publish_all(topic: &Topic, key: u8) {
    let mut first = 0;
    for epoch in 0.. {
        assert!(epoch < 100, "the messages were never stored");
        let listener = Arc::new(Receipts { receipts: Mutex::default(), waiter: thread::current() });
        let mut options = ProducerOptions::named(key.to_string());
        options.epoch = epoch;
        let Ok(mut producer) = block_on(topic.producer(options, Arc::clone(&listener))) else {
            continue;
        };
        for n in first..u64::from(MESSAGES) {
            let payload = Bytes::from(vec![key, u8::try_from(n).unwrap()]);
            let _backpressure = producer.publish(Publish::new(n, payload));
        }
        let left = usize::from(MESSAGES) - usize::try_from(first).unwrap();
        while listener.receipts.lock().len() < left {
            thread::park();
        }
        let stored = listener.receipts.lock().iter().take_while(|(_, is_stored)| *is_stored).count();
        assert!(
            listener.receipts.lock()[stored..].iter().all(|(_, is_stored)| !is_stored),
            "no publish may succeed after a failed one"
        );
        first += stored as u64;
        if first == u64::from(MESSAGES) {
            return;
        }
    }
}

#[test]
fn producers_recover_from_storage_failures_without_loss_or_duplicates() {
    for fails in [0b1, 0b10, 0b101, 0b1110] {
        shuttle_check("failures, publishing", SCHEDULES, move || {
            let _spurious = spurious_every(5);
            let log = FailingStorage { memory: MemoryStorage::new(), appends: AtomicUsize::new(0), fails };
            let fixture = Fixture::with_storage(log, Policy::Inline, NO_ROLLOVER);
            let (inboxes, subscribed) =
                fixture.subscribe(SubscriptionOptions::new(SubscriptionType::Exclusive), 1);
            inboxes[0].grant(&subscribed, 100);
            let threads = [b'a', b'b'].map(|key| {
                let topic = fixture.topic.clone();
                thread::spawn(move || publish_all(&topic, key))
            });
            threads.into_iter().for_each(|thread| thread.join().unwrap());
            fixture.terminate();
            inboxes[0].wait_until_ended();
            let received = inboxes[0].received.lock().unwrap().clone();
            for key in [b'a', b'b'] {
                let numbers = received.iter().filter(|(_, of)| *of == key).map(|(number, _)| *number);
                assert!(numbers.eq(0..i64::from(MESSAGES)), "{received:?}");
            }
            drop(subscribed);
            fixture.shut_down();
        });
    }
}
