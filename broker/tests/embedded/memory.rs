//! A broker with a memory budget drops what it can read again, unloads topics, and then pauses or refuses.

use std::collections::BTreeMap;
use std::time::Duration;

use folio_broker::client::Consumer;
use folio_broker::{DispatchRate, ErrorKind, MemoryReservation, MemoryUsage, TopicPolicies};

use crate::helpers::{HOUR, MINUTE, SECOND, broker};
use crate::support::node::TestNode;

const BUDGET: u64 = 16 << 20;
/// Longer than the delay of a balancing pass.
const MOMENT: Duration = Duration::from_millis(60);

fn usage(node: &TestNode) -> MemoryUsage {
    node.broker.memory_usage().unwrap()
}

/// Reserves all that the budget admits, except for `bytes`.
fn reserve_all_but(node: &TestNode, bytes: u64) -> MemoryReservation {
    let usage = usage(node);
    let room = usage.admission_limit - usage.topics - usage.indexes - usage.reserved;
    node.broker.reserve_memory(room - bytes).unwrap()
}

/// Drains `consumer`, and returns the number at the start of each payload.
fn numbers(node: &TestNode, consumer: &Consumer) -> Vec<u32> {
    node.drain(consumer).iter().map(|payload| payload.trim_end().parse().unwrap()).collect()
}

fn padded(number: u32, bytes: usize) -> String {
    let mut payload = number.to_string();
    payload.extend(std::iter::repeat_n(' ', bytes - payload.len()));
    payload
}

#[test]
fn without_a_budget_nothing_is_counted_or_refused() {
    let node = broker();
    assert_eq!(node.broker.memory_usage(), None);
    assert!(node.broker.reserve_memory(u64::MAX).is_some());
}

#[test]
fn the_queues_of_all_subscriptions_share_one_limit_and_keep_the_order_of_keys() {
    const MESSAGES: u32 = 200;
    const KEYS: u32 = 20;

    let node = TestNode::with_memory_budget(BUDGET);
    let join = |subscription: u32, name: &str| {
        let builder = node.broker.consumer("orders", &subscription.to_string());
        node.ok(builder.key_shared().name(name).queue_size(2))
    };
    let pairs: Vec<_> = (0..4).map(|index| [join(index, "fast"), join(index, "stuck")]).collect();
    let producer = node.producer();
    for number in 0..MESSAGES {
        node.ok(producer.message(padded(number, 50_000)).key((number % KEYS).to_string()).send());
    }

    let received: Vec<_> = pairs.iter().map(|[fast, _]| numbers(&node, fast)).collect();
    let queued = usage(&node).queued;
    assert!(queued > 0 && queued <= BUDGET / 8, "{queued} bytes are queued");

    for (of_fast, [fast, stuck]) in received.into_iter().zip(&pairs) {
        let of_stuck = numbers(&node, stuck);
        assert!(of_stuck.len() as u64 * 50_000 > BUDGET / 8, "only {} messages have waited", of_stuck.len());
        assert_eq!(numbers(&node, fast), [0; 0], "the stuck consumer has held up the other");

        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for number in of_fast.into_iter().chain(of_stuck) {
            by_key.entry(number % KEYS).or_default().push(number);
        }
        let expected = (0..KEYS).map(|key| (key, (key..MESSAGES).step_by(KEYS as usize).collect()));
        assert_eq!(by_key, expected.collect());
    }
    assert_eq!(usage(&node).queued, 0);
}

/// Publishes `count` messages that are due within a minute of an hour from now, in no particular order.
fn send_delayed(node: &TestNode, count: u32) {
    let producer = node.producer();
    for number in 0..count {
        let delay = HOUR + Duration::from_millis(u64::from(number) * 7_919 % 60_000);
        node.ok(producer.message(number.to_string()).key(number.to_string()).deliver_after(delay).enqueue());
    }
    node.ok(producer.flush());
}

fn delayed(node: &TestNode) -> u64 {
    node.pass(SECOND, SECOND);
    node.topic().subscriptions()[0].statistics.as_ref().unwrap().delayed
}

/// Lets the messages of [`send_delayed`] become due, and asserts that each arrives once.
#[track_caller]
fn assert_delayed_arrive(node: &TestNode, consumer: &Consumer, count: u32) {
    assert_eq!(numbers(node, consumer), [0; 0]);
    node.jump(HOUR + 2 * MINUTE);
    node.pass(2 * SECOND, SECOND);

    let mut received = numbers(node, consumer);
    received.sort_unstable();
    assert!(received.iter().copied().eq(0..count), "{} of {count} have arrived", received.len());
}

#[test]
#[ignore = "slow"]
fn a_delayed_message_takes_few_bytes() {
    const MESSAGES: u32 = 100_000;

    let node = TestNode::with_memory_budget(BUDGET);
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared());
    send_delayed(&node, MESSAGES);

    assert_eq!(delayed(&node), u64::from(MESSAGES));
    let bytes_each = usage(&node).indexes / u64::from(MESSAGES);
    assert!((1..=12).contains(&bytes_each), "{bytes_each} bytes");
    assert_delayed_arrive(&node, &consumer, MESSAGES);
}

#[test]
fn at_the_budget_delayed_messages_stay_unread_and_arrive_later() {
    const MESSAGES: u32 = 5_000;

    let node = TestNode::with_memory_budget(BUDGET);
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared());
    let _reserved = reserve_all_but(&node, 100 << 10);
    send_delayed(&node, MESSAGES);

    let indexed = delayed(&node);
    assert!((512..2_000).contains(&indexed), "{indexed} are indexed");
    assert_delayed_arrive(&node, &consumer, MESSAGES);
}

#[test]
#[ignore = "slow"]
fn a_stalled_key_shared_consumer_does_not_withhold_the_due_messages_of_another() {
    const MESSAGES: u32 = 70_000;

    for node in [broker(), TestNode::with_memory_budget(BUDGET)] {
        let join = |name: &str| node.ok(node.broker.consumer("orders", "billing").key_shared().name(name));
        let [prompt, stalled] = ["prompt", "stalled"].map(join);
        send_delayed(&node, MESSAGES);
        node.jump(HOUR + 2 * MINUTE);
        node.pass(2 * SECOND, SECOND);

        let mut of_prompt = 0;
        for _ in 0..10 {
            of_prompt += numbers(&node, &prompt).len();
            node.pass(MOMENT, MOMENT);
        }
        let of_stalled = numbers(&node, &stalled).len();
        assert!(of_stalled > 25_000, "only {of_stalled} messages have waited");
        assert_eq!(of_prompt + of_stalled, MESSAGES as usize);
    }
}

#[test]
fn a_message_that_is_read_again_counts_once_towards_the_dispatch_rate() {
    const MESSAGES: u32 = 200;

    let node = TestNode::with_memory_budget(BUDGET);
    // A read needs a tenth of the allowance to be left.
    let rate = DispatchRate::new(u64::from(MESSAGES) + 30, 0).per(HOUR);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().dispatch_rate(rate)));
    let join =
        |name: &str| node.ok(node.broker.consumer("orders", "billing").key_shared().name(name).queue_size(2));
    let consumers = ["first", "second"].map(join);
    let producer = node.producer();
    for number in 0..MESSAGES {
        node.ok(producer.message(padded(number, 50_000)).key(number.to_string()).send());
    }

    let received: usize = consumers.iter().map(|consumer| numbers(&node, consumer).len()).sum();
    assert_eq!(received, MESSAGES as usize);
}

#[test]
fn a_reader_that_is_unloaded_at_the_budget_reconnects_when_there_is_room() {
    let node = TestNode::with_memory_budget(BUDGET);
    let reader = node.ok(node.broker.reader("orders"));
    node.ok(node.broker.unload_topic("orders"));
    let reserved = reserve_all_but(&node, 0);
    node.pass(2 * SECOND, MOMENT);

    drop(reserved);
    node.send(&node.producer(), "7");
    node.pass(MINUTE, SECOND);
    assert_eq!(node.ok(reader.receive()).payload, "7");
}

#[test]
fn reading_resumes_when_the_budget_has_room_again() {
    let node = TestNode::with_memory_budget(BUDGET);
    let consumer = node.ok(node.broker.consumer("orders", "billing").shared());
    let reserved = reserve_all_but(&node, 100 << 10);
    send_delayed(&node, 2_000);
    node.send(&node.producer(), "7");
    node.pass(5 * SECOND, SECOND);
    assert_eq!(numbers(&node, &consumer), [0; 0]);

    drop(reserved);
    node.pass(2 * SECOND, SECOND);
    assert_eq!(numbers(&node, &consumer), [7]);
}

#[test]
fn at_the_budget_only_new_clients_are_refused() {
    let node = TestNode::with_memory_budget(BUDGET);
    let consumer = node.consumer();
    let producer = node.producer();
    drop(node.ok(node.broker.consumer("old", "billing")));
    let reserved = reserve_all_but(&node, 0);
    assert!(node.broker.reserve_memory(1).is_none());

    for error in
        [node.error(node.broker.producer("new")), node.error(node.broker.consumer("orders", "audit"))]
    {
        assert_eq!(error.kind(), ErrorKind::LimitExceeded);
        assert!(error.is_retryable() && error.to_string().contains("memory budget of 16 MiB"), "{error}");
    }

    node.send_numbers(&producer, 0..3);
    assert_eq!(numbers(&node, &consumer), [0, 1, 2]);
    node.pass(SECOND, SECOND);
    assert_eq!(node.topic().subscriptions()[0].backlog, 0);
    node.ok(node.broker.force_delete_topic("old"));

    drop(reserved);
    node.ok(node.broker.consumer("orders", "audit"));
}

#[test]
#[ignore = "slow"]
fn idle_topics_are_unloaded_early_and_lose_nothing() {
    const TOPICS: u32 = 2_000;

    let node = TestNode::with_memory_budget(BUDGET);
    let busy = node.consumer();
    let topic = node.topic();
    for number in 0..TOPICS {
        let name = format!("topic-{number}");
        drop(node.ok(node.broker.consumer(&name, "billing")));
        node.send(&node.ok(node.broker.producer(&name)), number.to_string());
        if number % 20 == 0 {
            node.pass(MOMENT, MOMENT);
        }
    }

    let mut open = 0;
    node.broker.visit_open_topics(|_| open += 1);
    assert!((100..TOPICS / 3).contains(&open), "{open} topics are open");
    assert!(topic.closed().is_none(), "a topic in use was unloaded");

    for number in 0..TOPICS {
        let consumer = node.ok(node.broker.consumer(&format!("topic-{number}"), "billing"));
        assert_eq!(numbers(&node, &consumer), [number]);
        if number % 20 == 0 {
            node.pass(MOMENT, MOMENT);
        }
    }
    drop(busy);
}

#[test]
fn the_cache_gets_what_the_rest_leaves() {
    let node = TestNode::with_memory_budget(BUDGET);
    let cache_limit = || node.cache.options().budget;
    assert_eq!(cache_limit(), BUDGET / 8 * 3);

    let reserved = node.broker.reserve_memory(BUDGET / 2).unwrap();
    node.pass(MOMENT, MOMENT);
    assert_eq!(cache_limit(), BUDGET / 8);

    drop(reserved);
    node.pass(MINUTE, SECOND);
    assert_eq!(cache_limit(), BUDGET / 8 * 3);
}

#[test]
fn deleting_a_topic_releases_all_that_it_was_charged() {
    let node = TestNode::with_memory_budget(BUDGET);
    let consumer = node.ok(node.broker.consumer("orders", "billing").key_shared().queue_size(1));
    send_delayed(&node, 10_000);
    node.pass(SECOND, SECOND);
    let charged = usage(&node);
    assert!(charged.topics > 0 && charged.indexes > 0, "{charged:?}");

    drop(consumer);
    node.ok(node.broker.force_delete_topic("orders"));
    node.pass(MINUTE, SECOND);
    let MemoryUsage { topics, indexes, queued, reads, .. } = usage(&node);
    assert_eq!([topics, indexes, queued, reads], [0; 4]);
}

#[test]
fn abandoned_topics_without_a_subscription_keep_no_client_out() {
    // About 40 open topics fill this budget.
    let node = TestNode::with_memory_budget(1 << 20);
    for number in 0..200 {
        node.send(&node.ok(node.broker.producer(&format!("topic-{number}"))), "7");
        node.pass(MOMENT, MOMENT);
    }

    for topic in ["topic-0", "topic-199"] {
        assert_eq!(numbers(&node, &node.ok(node.broker.consumer(topic, "billing"))), [7]);
    }
}

#[test]
fn a_topic_is_charged_for_its_ledgers() {
    let node = TestNode::with_memory_budget(BUDGET);
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    let when_new = usage(&node).topics;

    for _ in 0..100 {
        node.send_and_unload("orders", "hello");
    }
    assert_eq!(usage(&node).topics, 0);

    let _topic = node.topic();
    assert!(usage(&node).topics >= when_new + 100 * 100);

    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retention(Duration::ZERO, 0)));
    node.pass(2 * MINUTE, MINUTE);
    assert_eq!(usage(&node).topics, when_new);
}

#[test]
#[ignore = "slow"]
fn a_read_in_flight_does_not_overtake_overdue_messages_behind_a_full_queue() {
    // More than are queued at a time.
    const WAITING: u32 = 20_100;

    let node = TestNode::with_memory_budget(BUDGET);
    node.broker.set_cache_bytes(0);
    let consumer = node.ok(node.broker.consumer("orders", "billing").key_shared());
    let producer = node.producer();
    let send = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            node.ok(producer.message(number.to_string()).key("key").deliver_after(HOUR).enqueue());
        }
        node.ok(producer.flush());
    };
    send(0..WAITING);
    assert_eq!(delayed(&node), u64::from(WAITING));

    node.storage.hold_reads(true);
    send(WAITING..WAITING + 1);
    node.jump(2 * HOUR);
    node.pass(3 * SECOND, SECOND);
    assert_eq!(node.storage.held_reads(), 1);

    node.storage.answer_reads();
    node.storage.hold_reads(false);
    assert!(numbers(&node, &consumer).into_iter().eq(0..=WAITING));
}
