//! Which consumers wait for a delayed message, for how long, and what that means for the TTL.

use std::time::Duration;

use folio_broker::client::Consumer;
use folio_broker::{
    DelayedDelivery, DispatchRate, Position, StallCause, SubscriptionOptions, SubscriptionType, TopicPolicies,
};

use crate::helpers::{HOUR, MINUTE, SECOND, broker, payloads};
use crate::support::KEY_SHARED;
use crate::support::node::{TestNode, join};

const MILLISECOND: Duration = Duration::from_millis(1);
const NOTHING: [&str; 0] = [];

const ORDERED: [SubscriptionType; 2] = [SubscriptionType::Exclusive, SubscriptionType::Failover];
const SHARED: [SubscriptionType; 2] = [SubscriptionType::Shared, KEY_SHARED];

fn consumer_of(node: &TestNode, kind: SubscriptionType) -> Consumer {
    node.ok(node.broker.consumer("orders", "billing").configure(|options| options.kind = kind))
}

/// Stores the messages `before`, `delayed` and `after`, each with its own key. Only the second has the `delay`.
fn send_around(node: &TestNode, delay: Duration) {
    let producer = node.producer();
    node.ok(producer.message("before").key("before").send());
    node.ok(producer.message("delayed").key("delayed").deliver_after(delay).send());
    node.ok(producer.message("after").key("after").send());
}

fn broker_with_ttl() -> TestNode {
    let node = broker();
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().message_ttl(10 * MINUTE)));
    node
}

/// Returns how many messages arrive out of `count`, of which those matching `is_delayed` are due in a day.
fn delivered(count: u32, is_delayed: fn(u32) -> bool, configure: fn(&mut SubscriptionOptions)) -> usize {
    let node = broker();
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared().configure(configure));
    let producer = node.producer();
    for number in 0..count {
        let message = producer.message("hello");
        node.ok(if is_delayed(number) { message.deliver_after(24 * HOUR) } else { message }.enqueue());
    }
    node.ok(producer.flush());
    node.drain(&consumer).len()
}

#[test]
fn immediate_messages_between_delayed_ones_all_arrive() {
    assert_eq!(delivered(200_000, |number| number % 2 == 1, |_| ()), 100_000);
    assert_eq!(delivered(4_000, |number| number % 2 == 1, |options| options.max_same_delay = 100), 2_000);
}

#[test]
fn immediate_messages_after_a_long_run_of_delayed_ones_arrive() {
    assert_eq!(delivered(60_010, |number| number < 60_000, |_| ()), 10);
}

#[test]
fn a_delayed_message_follows_jumps_of_the_wall_clock() {
    let node = broker();
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared());
    node.ok(node.producer().message("due").deliver_after(HOUR).send());
    node.pass(10 * SECOND, SECOND);
    assert_eq!(node.drain(&consumer), [""; 0]);
    node.jump(2 * HOUR);
    node.advance(2 * SECOND);
    assert_eq!(node.drain(&consumer), ["due"]);
}

#[test]
fn the_longest_delay_does_not_wrap_around() {
    let node = broker();
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared());
    node.ok(node.producer().message("never").deliver_after(Duration::MAX).send());
    node.advance(HOUR);
    assert_eq!(node.drain(&consumer), [""; 0]);
}

#[test]
fn by_default_no_consumer_receives_a_delayed_message_early() {
    for kind in ORDERED.into_iter().chain(SHARED) {
        for delay in [900 * MILLISECOND, HOUR] {
            let node = broker();
            let consumer = consumer_of(&node, kind);
            node.ok(node.producer().message("due").deliver_after(delay).send());

            node.advance(delay.saturating_sub(MILLISECOND));
            assert_eq!(node.drain(&consumer), NOTHING, "{kind:?}, {delay:?}");
            node.advance(MILLISECOND);
            assert_eq!(node.drain(&consumer), ["due"], "{kind:?}, {delay:?}");
        }
    }
}

#[test]
fn a_delay_is_not_rounded_down() {
    let node = broker();
    let consumer = node.consumer();
    node.advance(MILLISECOND / 2);
    node.ok(node.producer().message("due").deliver_after(SECOND).send());

    node.advance(SECOND.saturating_sub(MILLISECOND / 4));
    assert_eq!(node.drain(&consumer), NOTHING);
    node.advance(2 * MILLISECOND);
    assert_eq!(node.drain(&consumer), ["due"]);
}

#[test]
fn an_ordered_consumer_waits_at_a_delayed_message_and_says_why() {
    for kind in ORDERED {
        let node = broker();
        let consumer = consumer_of(&node, kind);
        let subscription = consumer.subscription().unwrap();
        send_around(&node, HOUR);
        assert_eq!(node.drain(&consumer), ["before"]);

        // The first diagnosis dates the acknowledgement.
        subscription.stalls();
        node.pass(MINUTE, SECOND);
        let stalls = subscription.stalls();
        let [StallCause::Delayed { entries: 1, next_due_ms, pauses_reading: true, .. }] = stalls[..] else {
            panic!("{stalls:?}");
        };
        assert_eq!(next_due_ms / 60_000, node.clock_minutes() + 59);

        node.advance(HOUR);
        assert_eq!(node.drain(&consumer), ["delayed", "after"]);
        assert_eq!((subscription.stalls(), subscription.statistics().delayed), (vec![], 0));
    }
}

#[test]
fn the_wait_continues_after_a_redelivery_a_seek_an_unload_a_failover_and_a_restart() {
    let node = broker();
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    let consumer = consumer_of(&node, SubscriptionType::Failover);
    send_around(&node, HOUR);
    let available = |node: &TestNode, consumer: &Consumer| {
        node.pass(3 * SECOND, SECOND);
        payloads(&node.available(consumer))
    };
    assert_eq!(available(&node, &consumer), ["before"]);

    consumer.redeliver();
    assert_eq!(available(&node, &consumer), ["before"]);
    node.ok(consumer.seek(Position::EARLIEST));
    assert_eq!(available(&node, &consumer), ["before"]);
    node.ok(node.broker.unload_topic("orders"));
    assert_eq!(available(&node, &consumer), ["before"]);

    let standby = consumer_of(&node, SubscriptionType::Failover);
    drop(consumer);
    assert_eq!(available(&node, &standby), ["before"]);

    let node = node.restart();
    let consumer = consumer_of(&node, SubscriptionType::Failover);
    assert_eq!(node.drain(&consumer), ["before"]);
    node.advance(HOUR);
    assert_eq!(node.drain(&consumer), ["delayed", "after"]);
}

#[test]
fn skipping_the_message_or_disabling_delays_ends_the_wait_and_expires_nothing() {
    for is_skipped in [true, false] {
        let node = broker_with_ttl();
        let consumer = node.consumer();
        send_around(&node, Duration::MAX);
        assert_eq!(node.drain(&consumer), ["before"]);
        node.pass(HOUR, MINUTE);

        if is_skipped {
            assert_eq!(consumer.subscription().unwrap().skip(1), Ok(1));
            assert_eq!(node.drain(&consumer), ["after"]);
        } else {
            let mut delayed = DelayedDelivery::default();
            delayed.is_enabled = false;
            let policies = TopicPolicies::new().message_ttl(10 * MINUTE).delayed_delivery(delayed);
            node.ok(node.broker.set_policies("orders", policies));
            assert_eq!(node.drain(&consumer), ["delayed", "after"]);
        }
    }
}

#[test]
fn only_a_committed_delayed_message_makes_an_ordered_consumer_wait() {
    for is_committed in [true, false] {
        let node = broker();
        let consumer = node.consumer();
        let producer = node.producer();
        let transaction = node.ok(node.broker.transaction());
        node.ok(producer.message("delayed").deliver_after(HOUR).transaction(&transaction).send());
        node.send(&producer, "after");

        if is_committed {
            node.ok(transaction.commit());
            assert_eq!(node.drain(&consumer), NOTHING);
            node.advance(HOUR);
            assert_eq!(node.drain(&consumer), ["delayed", "after"]);
        } else {
            node.ok(transaction.abort());
            assert_eq!(node.drain(&consumer), ["after"]);
        }
    }
}

#[test]
fn readers_table_views_compaction_and_ordered_callback_consumers_never_wait() {
    let node = broker();
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    send_around(&node, HOUR);

    let reader = node.ok(node.broker.reader("orders"));
    assert_eq!(payloads(&node.available(&reader)), ["before", "delayed", "after"]);
    for (name, kind) in ["exclusive", "failover"].into_iter().zip(ORDERED) {
        let (recorder, _handle) = join(&node.subscribe_to(&node.topic(), name, kind), "one", 10);
        node.run();
        assert_eq!(recorder.entries(), [0, 1, 2]);
    }

    assert_eq!(node.ok(node.broker.table_view("orders")).values().len(), 3);
    node.ok(node.broker.compact_topic("orders"));
    assert_eq!(node.ok(node.broker.table_view("orders")).values().len(), 3);
}

#[test]
fn a_compacted_consumer_waits_in_the_snapshot_and_in_the_log() {
    for is_in_snapshot in [true, false] {
        let node = broker();
        node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
        send_around(&node, HOUR);
        if is_in_snapshot {
            node.ok(node.broker.compact_topic("orders"));
        }

        let consumer = node.ok(node.broker.consumer("orders", "billing").compacted());
        assert_eq!(node.drain(&consumer), ["before"]);
        node.advance(HOUR);
        assert_eq!(node.drain(&consumer), ["delayed", "after"]);
        assert_eq!(node.ok(consumer.backlog()), 0);
    }
}

#[test]
fn messages_that_are_read_again_after_a_wait_count_once_towards_the_dispatch_rate() {
    const MESSAGES: u32 = 100;

    let node = broker();
    // A read needs a tenth of the allowance to be left.
    let rate = DispatchRate::new(u64::from(MESSAGES) + 20, 0).per(24 * HOUR);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().dispatch_rate(rate)));
    let consumer = node.consumer();
    let producer = node.producer();
    for number in 1..=MESSAGES {
        let delay = if number % 2 == 0 { number * SECOND } else { Duration::ZERO };
        node.ok(producer.message("hello").deliver_after(delay).send());
    }

    node.pass(MESSAGES * SECOND, SECOND);
    assert_eq!(node.drain(&consumer).len(), MESSAGES as usize);
}

#[test]
fn the_wait_of_an_ordered_consumer_does_not_count_towards_the_ttl() {
    for kind in ORDERED {
        let node = broker_with_ttl();
        let consumer = consumer_of(&node, kind);
        send_around(&node, HOUR);

        // The first message has had no wait, and expires while it is not received.
        node.pass(HOUR + 9 * MINUTE, MINUTE);
        assert_eq!(node.drain(&consumer), ["delayed", "after"]);
    }
}

#[test]
fn the_time_after_a_wait_counts_towards_the_ttl_across_restarts() {
    for (minutes, expected) in [(5, &["after"][..]), (15, &[])] {
        let node = broker_with_ttl();
        drop(node.consumer());
        send_around(&node, HOUR);

        // The subscription has no consumer while the message is delayed.
        let node = node.restart();
        node.pass(HOUR, MINUTE);
        let consumer = node.consumer();
        let delayed = node.ok(consumer.receive());
        assert_eq!(delayed.payload, "delayed");
        consumer.acknowledge(&delayed).unwrap();

        let node = node.restart();
        node.pass(minutes * MINUTE, MINUTE);
        assert_eq!(node.drain(&node.consumer()), expected);
    }
}

#[test]
fn the_ttl_of_a_shared_consumer_runs_from_each_delivery_time() {
    for kind in SHARED {
        for (minutes, expected) in [(5, &["delayed"][..]), (15, &[])] {
            let node = broker_with_ttl();
            let consumer = consumer_of(&node, kind);
            send_around(&node, HOUR);

            node.pass(HOUR + minutes * MINUTE, MINUTE);
            assert_eq!(node.drain(&consumer), expected, "{kind:?}");
        }
    }
}
