//! A dispatcher that falls behind delays publishes. Slow, absent and catching-up consumers do not.

use std::time::Duration;

use folio_broker::{ConsumerOptions, Producer, Subscription, SubscriptionType, Topic, TopicOptions};
use folio_ledger::Position;

use crate::support::house::{Ear, House, join, producer, publish};
use crate::support::{Inbox, KEY_SHARED, raw};

const TYPES: [SubscriptionType; 3] = [SubscriptionType::Exclusive, SubscriptionType::Shared, KEY_SHARED];
const BURST: u32 = 20_000;
const MAX_PAUSE: Duration = Duration::from_millis(50);

struct Fixture {
    house: House,
    topic: Topic,
    subscription: Subscription,
    receipts: Ear,
    producer: Producer,
}

impl Fixture {
    fn new(kind: SubscriptionType, options: TopicOptions) -> Self {
        let house = House::new(options);
        let topic = house.topic();
        let (subscription, (receipts, producer)) = (house.subscribe(&topic, kind), producer(&topic, "one"));
        Self { house, topic, subscription, receipts, producer }
    }

    /// Publishes without running the dispatcher, and returns the number of new receipts.
    fn publish(&mut self, messages: u32) -> usize {
        self.house.worker.run_all();
        publish(&mut self.producer, 0..messages.into());
        self.house.worker.run_all();
        self.receipts.take().len()
    }

    /// Lets the dispatcher go idle, and then stores many messages before it runs again.
    fn burst(&mut self) {
        self.house.run();
        assert!(self.publish(BURST) >= BURST as usize);
    }

    /// Runs the dispatcher until it is idle, and asserts that publishes are stored throughout.
    #[track_caller]
    fn assert_not_throttled(&mut self) {
        for _ in 0..20 {
            self.house.dispatcher.run_next();
            assert_eq!(self.publish(1), 1);
        }
        assert_eq!(self.subscription.statistics().write_pauses, 0);
    }
}

#[test]
fn publishes_wait_until_the_dispatcher_catches_up_or_runs_out_of_permits() {
    for (kind, permits) in TYPES.into_iter().flat_map(|kind| [(kind, BURST + 1), (kind, 8_000)]) {
        let mut fixture = Fixture::new(kind, raw());
        let (consumer, _handle) = join(&fixture.subscription, "fast", permits);
        fixture.burst();
        fixture.house.dispatcher.run_next();
        assert_eq!(fixture.publish(1), 0, "{kind:?}");
        fixture.house.run();
        assert_eq!(fixture.publish(0), 1, "{kind:?}");
        assert!(consumer.entries().into_iter().eq(0..permits.into()));
        assert_eq!(fixture.subscription.statistics().write_pauses, 1);
    }
}

#[test]
fn blocked_dispatcher_delays_publishes_for_a_limited_time() {
    let mut fixture = Fixture::new(KEY_SHARED, raw());
    let _consumer = join(&fixture.subscription, "fast", BURST);
    fixture.burst();
    fixture.house.dispatcher.run_next();
    for receipts in [0, 0, 3] {
        assert_eq!(fixture.publish(1), receipts);
        fixture.house.timers.advance(MAX_PAUSE / 2);
    }
}

#[test]
fn closing_the_consumer_or_the_executor_ends_the_pause() {
    for (kind, closes_executor) in TYPES.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let mut fixture = Fixture::new(kind, raw());
        let (_consumer, handle) = join(&fixture.subscription, "fast", BURST);
        fixture.burst();
        fixture.house.dispatcher.run_next();
        assert_eq!(fixture.publish(1), 0);
        if closes_executor {
            fixture.house.dispatcher.close()
        } else {
            handle.close()
        }
        fixture.house.dispatcher.run_next();
        assert_eq!(fixture.publish(0), 1, "{kind:?}");
    }
}

#[test]
fn absent_and_then_catching_up_consumer_does_not_throttle() {
    for kind in TYPES {
        let mut fixture = Fixture::new(kind, raw());
        drop(join(&fixture.subscription, "gone", BURST));
        fixture.burst();
        fixture.assert_not_throttled();
        let (consumer, _handle) = join(&fixture.subscription, "late", BURST);
        fixture.assert_not_throttled();
        assert_eq!(consumer.entries().len(), BURST as usize);
    }
}

#[test]
fn consumer_that_is_slow_to_grant_permits_does_not_throttle() {
    for kind in TYPES {
        let mut fixture = Fixture::new(kind, raw());
        let (consumer, handle) = join(&fixture.subscription, "slow", 100);
        fixture.burst();
        for _ in 0..5 {
            fixture.assert_not_throttled();
            fixture.house.clock.advance(Duration::from_millis(10));
            handle.flow(1_000);
        }
        assert_eq!(consumer.entries().len(), 4_100);
    }
}

#[test]
fn slow_callback_does_not_throttle_and_neither_does_its_catch_up() {
    for kind in TYPES {
        let mut fixture = Fixture::new(kind, raw());
        let (consumer, clock) = (Inbox::new(), fixture.house.clock.clone());
        // The consumer is slow for two seconds, and then fast.
        consumer.on_deliver(move |messages| {
            if messages[0].position.entry < 2_000 {
                clock.advance(Duration::from_millis(messages.len() as u64));
            }
        });
        let handle = fixture.subscription.consumer(ConsumerOptions::default(), consumer.clone()).unwrap();
        handle.flow(BURST);
        fixture.burst();
        fixture.assert_not_throttled();
        assert_eq!(consumer.count(), BURST as usize);
    }
}

#[test]
fn writes_resume_after_the_last_pause() {
    let mut fixture = Fixture::new(KEY_SHARED, raw());
    let cursor = fixture.topic.ledger().cursor(Position::EARLIEST, || ());
    let [expired, first, last] = [1, 5, 5].map(|factor| cursor.pause_writes(factor * MAX_PAUSE));
    assert_eq!(fixture.publish(1), 0);
    fixture.house.wait(MAX_PAUSE);
    drop((expired, first));
    assert_eq!(fixture.publish(1), 0);
    drop(last);
    assert_eq!(fixture.publish(0), 2);
}

#[test]
fn pause_is_ignored_without_a_timer_or_with_a_half_full_queue() {
    let mut options = raw();
    options.ledger.max_queued = 10;
    let mut fixture = Fixture::new(KEY_SHARED, options);
    let cursor = fixture.topic.ledger().cursor(Position::EARLIEST, || ());
    fixture.house.timers.refuse_next(1);
    let _without_timer = cursor.pause_writes(MAX_PAUSE);
    assert_eq!(fixture.publish(1), 1);
    let _pause = cursor.pause_writes(MAX_PAUSE);
    assert_eq!([fixture.publish(4), fixture.publish(1)], [0, 5]);
    assert_eq!(fixture.topic.statistics().not_stored, 0);
}
