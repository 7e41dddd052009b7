//! Delivery order, permits, and the limits on reads and held entries.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use folio_broker::{
    Batch, Consumer, InitialPosition, KeyShared, SubscriptionOptions, SubscriptionType, WriteStatus,
};
use folio_ledger::Position;
use folio_sync::Arc;
use folio_test_support::Random;

use crate::support::{Inbox, KEY_SHARED, TestSubscription, TopicFixture, inject_panic, key_of, parse};

/// Returns the options of a `Key_Shared` subscription.
fn key_shared_options(read_batch: usize, max_held: usize) -> SubscriptionOptions {
    let mut options = SubscriptionOptions::new(KEY_SHARED);
    (options.read_batch, options.max_held) = (read_batch, max_held);
    options
}

#[test]
fn exclusive_consumer_receives_messages_in_order_within_its_permits() {
    let fixture = TopicFixture::new();
    let (inbox, subscription) = fixture.exclusive();
    fixture.publish(0..30, 3);
    assert_eq!((inbox.calls(), subscription.unread()), (0, 30), "nothing is delivered without permits");
    subscription.flow(0, 7);
    assert_eq!(inbox.calls(), 0, "`flow` does not deliver on the caller's thread");
    fixture.run();
    assert_eq!(inbox.entries(), (0..7).collect::<Vec<_>>());
    subscription.flow(0, 2);
    subscription.flow(0, 0);
    subscription.flow(0, 11);
    fixture.run();
    assert_eq!(inbox.entries(), (0..20).collect::<Vec<_>>());
    assert_eq!((subscription.delivered(), subscription.unread(), subscription.held()), (20, 10, 0));
    subscription.flow(0, 1_000);
    fixture.publish(30..50, 3);
    assert_eq!(inbox.entries(), (0..50).collect::<Vec<_>>());
    let payloads: Vec<_> = inbox.received().iter().map(|message| parse(&message.payload).1).collect();
    assert_eq!(payloads, (0..50).collect::<Vec<_>>());
}

#[test]
fn reads_are_limited_by_read_batch_and_permits() {
    let fixture = TopicFixture::uncached();
    let mut options = SubscriptionOptions::new(SubscriptionType::Exclusive);
    options.read_batch = 8;
    let (inboxes, subscription) = fixture.subscribe(options, 1);
    fixture.publish(0..50, 1);
    subscription.flow(0, 20);
    fixture.run();
    assert_eq!(fixture.storage.reads(), [(0, 8), (8, 8), (16, 4)]);
    assert_eq!((inboxes[0].calls(), inboxes[0].count()), (3, 20));
}

/// Asserts that each message was delivered once, and each key in order to one consumer. Returns the number of
/// keys of each consumer.
fn assert_key_order(inboxes: &[Arc<Inbox>], messages: i64) -> Vec<usize> {
    let mut owners: BTreeMap<u32, (usize, i64)> = BTreeMap::new();
    let mut all = Vec::new();
    for (number, inbox) in inboxes.iter().enumerate() {
        for message in inbox.received() {
            let (key, n) = parse(&message.payload);
            assert_eq!(message.position.entry, n);
            let (owner, last) = owners.entry(key).or_insert((number, -1));
            assert_eq!(*owner, number, "key {key} has two consumers");
            assert!(n > *last, "key {key} is out of order: {n} after {last}");
            *last = n;
            all.push(n);
        }
    }
    all.sort_unstable();
    assert_eq!(all, (0..messages).collect::<Vec<_>>(), "each message is delivered once");
    (0..inboxes.len()).map(|number| owners.values().filter(|(owner, _)| *owner == number).count()).collect()
}

#[test]
fn each_message_goes_to_the_consumer_of_its_key() {
    let fixture = TopicFixture::new();
    let (inboxes, subscription) = fixture.subscribe(SubscriptionOptions::new(KEY_SHARED), 5);
    (0..5).for_each(|consumer| subscription.flow(consumer, 10_000));
    fixture.publish(0..3_000, 100);
    let keys = assert_key_order(&inboxes, 3_000);
    assert!(keys.iter().all(|keys| *keys > 5), "{keys:?}");
    assert_eq!(key_of(b"17:4"), b"17");
    assert_eq!((subscription.delivered(), subscription.held(), subscription.unread()), (3_000, 0, 0));
}

/// Each message is also delivered once, to the owner of its key and in order.
#[test]
fn permits_are_never_exceeded_under_random_schedules() {
    for seed in 0..39_u64 {
        let mut random = Random::new(seed);
        let mut below = |bound: u64| random.below(bound);
        let fixture = TopicFixture::new();
        let consumers = 1 + usize::try_from(below(4)).unwrap();
        let options = key_shared_options(
            1 + usize::try_from(below(20)).unwrap(),
            1 + usize::try_from(below(30)).unwrap(),
        );
        let (inboxes, subscription) = fixture.subscribe(options, consumers);
        let (mut published, mut granted) = (0, vec![0; consumers]);
        for _ in 0..200 {
            match below(5) {
                0 => {
                    let more = i64::try_from(below(12)).unwrap();
                    fixture.enqueue(published..published + more, 17);
                    published += more;
                }
                1 => {
                    let (consumer, permits) = (usize::try_from(below(4)).unwrap() % consumers, below(10));
                    subscription.flow(consumer, u32::try_from(permits).unwrap());
                    granted[consumer] += usize::try_from(permits).unwrap();
                }
                2 => {
                    fixture.worker.run_next();
                }
                _ => {
                    fixture.dispatcher.run_next();
                }
            }
            for (inbox, granted) in inboxes.iter().zip(&granted) {
                assert!(inbox.count() <= *granted, "{} of {granted}", inbox.count());
            }
            assert!(subscription.held() <= options.max_held as u64);
        }
        for round in 0.. {
            fixture.run();
            if subscription.delivered() == u64::try_from(published).unwrap() {
                break;
            }
            assert!(round < published, "some messages are never delivered");
            (0..consumers).for_each(|consumer| subscription.flow(consumer, 5));
        }
        assert_key_order(&inboxes, published);
    }
}

/// A consumer without permits blocks no other. Its held messages are delivered before any later one.
#[test]
fn held_messages_are_released_in_order() {
    let fixture = TopicFixture::new();
    let (inboxes, subscription) = fixture.subscribe(key_shared_options(7, 1_000), 2);
    subscription.flow(0, 10_000);
    fixture.publish(0..400, 50);
    let (delivered, held) = (inboxes[0].count(), subscription.held());
    assert_eq!((inboxes[1].calls(), delivered + usize::try_from(held).unwrap()), (0, 400));
    assert!(delivered > 50 && held > 50, "both consumers should own keys: {delivered} and {held}");
    let mut given = 0;
    for permits in [1, 2, 30] {
        subscription.flow(1, permits);
        given += usize::try_from(permits).unwrap();
        fixture.run();
        assert_eq!((inboxes[1].count(), subscription.held()), (given, held - given as u64));
    }
    fixture.publish(400..500, 50);
    assert_eq!(inboxes[1].count(), given, "new messages queue after the held ones");
    subscription.flow(1, 10_000);
    fixture.run();
    assert_eq!(subscription.held(), 0);
    assert_key_order(&inboxes, 500);
    let entries = inboxes[1].entries();
    assert!(entries.is_sorted(), "entries are in topic order");
}

#[test]
fn reading_pauses_at_max_held() {
    let fixture = TopicFixture::uncached();
    let (inboxes, subscription) = fixture.subscribe(key_shared_options(10, 25), 2);
    subscription.flow(0, 10_000);
    fixture.publish(0..400, 50);
    assert_eq!(subscription.held(), 25);
    let read: usize = fixture.storage.reads().iter().map(|(_, count)| count).sum();
    assert_eq!((read, subscription.unread()), (inboxes[0].count() + 25, 400 - read as u64));
    fixture.publish(400..410, 50);
    subscription.flow(0, 5);
    fixture.run();
    assert_eq!(fixture.storage.reads(), [], "nothing is read at the limit");
    subscription.flow(1, 3);
    fixture.run();
    assert_eq!(
        (inboxes[1].count(), subscription.held()),
        (3, 25),
        "reading refills the held entries to the limit"
    );
    assert!(!fixture.storage.reads().is_empty());
    subscription.flow(1, 10_000);
    fixture.run();
    assert_key_order(&inboxes, 410);
}

#[test]
fn limits_of_zero_are_treated_as_one() {
    let fixture = TopicFixture::uncached();
    let (inboxes, subscription) = fixture.subscribe(key_shared_options(0, 0), 2);
    (0..2).for_each(|consumer| subscription.flow(consumer, 100));
    fixture.publish(0..20, 10);
    assert_key_order(&inboxes, 20);
    assert_eq!(fixture.storage.reads().len(), 20, "one entry per read");
}

#[test]
fn message_whose_key_function_panics_gets_the_empty_key() {
    fn panicking_key_of(payload: &[u8]) -> &[u8] {
        if payload.ends_with(b"3") {
            inject_panic();
        }
        key_of(payload)
    }

    let fixture = TopicFixture::new();
    let mut options = key_shared_options(10, 100);
    options.kind = SubscriptionType::KeyShared(KeyShared::by(panicking_key_of));
    let (inboxes, subscription) = fixture.subscribe(options, 4);
    (0..4).for_each(|consumer| subscription.flow(consumer, 100));
    fixture.publish(0..50, 50);
    let mut all: Vec<_> = inboxes.iter().flat_map(|inbox| inbox.entries()).collect();
    all.sort_unstable();
    assert_eq!(all, (0..50).collect::<Vec<_>>());
    let with_keyless = inboxes.iter().filter(|inbox| inbox.entries().iter().any(|n| n % 10 == 3));
    assert_eq!(with_keyless.count(), 1, "messages with the empty key go to one consumer");
}

#[test]
fn subscription_starts_at_its_initial_position() {
    let fixture = TopicFixture::new();
    fixture.publish(0..10, 1);
    let mut options = SubscriptionOptions::new(SubscriptionType::Exclusive);
    let (earliest, first) = fixture.subscribe(options, 1);
    options.start = InitialPosition::Latest;
    let (latest, second) = fixture.subscribe(options, 1);
    first.flow(0, 100);
    second.flow(0, 100);
    fixture.publish(10..15, 1);
    assert_eq!(earliest[0].entries(), (0..15).collect::<Vec<_>>());
    assert_eq!(latest[0].entries(), (10..15).collect::<Vec<_>>());
    assert_eq!([first.first_unacked(), second.first_unacked()].map(|position| position.entry), [0, 10]);
}

/// Trimming removes whole ledgers, so the first retained ledger can start with acknowledged messages.
#[test]
fn earliest_position_is_the_start_of_the_first_retained_ledger() {
    let fixture = TopicFixture::with(|options| {
        (options.max_entries_per_ledger, options.min_roll_age) = (4_000, Duration::ZERO);
        options.retention_bytes = Some(0);
    });
    let (inbox, first) = fixture.exclusive();
    first.flow(0, 10_000);
    fixture.publish(0..10_000, 1);
    let positions: Vec<_> = inbox.received().iter().map(|message| message.position).collect();
    let numbers = |inbox: &Inbox| inbox.received().iter().map(|message| parse(&message.payload).1).collect();
    let earliest = |until: i64| {
        let (late, second) = fixture.exclusive();
        second.flow(0, 20_000);
        fixture.run();
        assert!(late.failures().is_empty());
        let numbers: Vec<_> = numbers(&late);
        assert_eq!(numbers, (numbers[0]..until).collect::<Vec<_>>());
        numbers[0]
    };
    assert_eq!(first.acknowledge(&positions[1..]), Ok(9_999));
    assert_eq!((first.first_unacked(), earliest(10_000)), (positions[0], 0));
    assert_eq!(first.acknowledge(positions), Ok(1));
    fixture.publish(10_000..10_010, 1);
    assert_eq!((first.first_unacked(), earliest(10_010)), (Position { ledger: 2, entry: 2_000 }, 8_000));
    assert_eq!(fixture.topic.ledger().statistics().trimmed_ledgers, 2);
}

/// A consumer that counts messages without retaining them.
#[derive(Default)]
struct CountingConsumer(AtomicUsize);

impl Consumer for CountingConsumer {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        self.0.fetch_add(batch.messages.len(), Ordering::Relaxed);
        WriteStatus::On
    }
}

/// Held entries have their own limits, in messages and in bytes.
#[test]
fn held_entries_do_not_count_against_the_read_budget() {
    // The budget covers ten messages, each with up to 6 bytes of payload and 64 of overhead.
    let fixture = TopicFixture::with_read_budget(10 * (6 + 64));
    let (counts, subscriptions): (Vec<_>, Vec<_>) = (0..2)
        .map(|_| {
            let counts: [Arc<CountingConsumer>; 2] = [Arc::default(), Arc::default()];
            let consumers = counts.iter().map(Arc::clone).collect();
            (counts, TestSubscription::new(&fixture.topic, key_shared_options(5, 1_000), consumers).unwrap())
        })
        .unzip();
    for subscription in &subscriptions {
        subscription.flow(0, 1_000);
    }
    fixture.publish(0..400, 40);
    let received =
        |subscription: usize, consumer: usize| counts[subscription][consumer].0.load(Ordering::Relaxed);
    for (number, subscription) in subscriptions.iter().enumerate() {
        let held = usize::try_from(subscription.held()).unwrap();
        assert!(held > 100, "{held} are held");
        assert_eq!(received(number, 0) + held, 400, "the consumer with permits received all of its messages");
        subscription.flow(1, 1_000);
    }
    fixture.run();
    assert_eq!(received(0, 0) + received(0, 1), 400);
}

#[test]
fn entries_beyond_max_held_bytes_wait_without_their_payloads() {
    let fixture = TopicFixture::uncached();
    let mut options = key_shared_options(10, 1_000_000);
    options.max_held_bytes = 1_000;
    let (inboxes, subscription) = fixture.subscribe(options, 2);
    subscription.flow(0, 1_000);
    fixture.publish(0..1_000, 40);
    assert_eq!(subscription.unread(), 0, "the stalled consumer does not keep the other from its keys");
    let held = subscription.held();
    assert_eq!(held + inboxes[0].count() as u64, 1_000);

    let take_entries_read = || fixture.storage.reads().iter().map(|(_, count)| *count as u64).sum::<u64>();
    assert_eq!(take_entries_read(), 1_000);
    subscription.flow(1, 1_000);
    fixture.run();
    assert_key_order(&inboxes, 1_000);

    // Each payload has three to six bytes, so at most a third as many as the limit can have been retained.
    let replayed = take_entries_read();
    assert!(held > 1_000 / 3 && replayed >= held - 1_000 / 3, "{replayed} of {held} were read again");
}
