//! The queues of all client consumers and producers of a broker share its limits on memory.

use std::pin::pin;

use bytes::Bytes;
use folio_broker::client::{Consumer, Received};
use folio_broker::{
    BacklogQuotaPolicy, Broker, MemoryUsage, StallCause, SubscriptionType, TopicPolicies, wait,
};

use crate::helpers::{MINUTE, SECOND, broker};
use crate::support::KEY_SHARED;
use crate::support::node::TestNode;

const BUDGET: u64 = 16 << 20;
const KINDS: [SubscriptionType; 4] =
    [SubscriptionType::Exclusive, SubscriptionType::Failover, SubscriptionType::Shared, KEY_SHARED];

fn usage(node: &TestNode) -> MemoryUsage {
    node.broker.memory_usage().unwrap()
}

fn store(node: &TestNode, messages: u64, bytes: usize) {
    node.ok(node.broker.set_policies("orders", TopicPolicies::new().retain_all()));
    let producer = node.producer();
    let payload = Bytes::from(vec![b'x'; bytes]);
    for _ in 0..messages {
        node.ok(producer.message(payload.clone()).enqueue());
    }
    node.ok(producer.flush());
}

/// Returns `count` consumers of all types, each with its own subscription and as many messages as it can prefetch.
fn idle_consumers(node: &TestNode, count: usize) -> Vec<Consumer> {
    let join = |(index, kind): (usize, SubscriptionType)| {
        let builder = node.broker.consumer("orders", &index.to_string());
        let consumer = node.ok(builder.configure(|options| options.kind = kind));
        node.run();
        consumer
    };
    KINDS.into_iter().cycle().take(count).enumerate().map(join).collect()
}

fn delivered(consumer: &Consumer) -> u64 {
    consumer.subscription().unwrap().statistics().delivered
}

fn numbers(messages: &[Received]) -> Vec<u64> {
    messages.iter().map(|message| message.number).collect()
}

#[test]
fn every_consumer_receives_its_backlog_while_the_others_hold_the_shared_limit() {
    // The largest message exceeds the limit, and the smallest takes more memory than its payload.
    for (messages, bytes) in [(3, 3 << 20), (100, 50_000), (1_000, 1)] {
        let node = TestNode::with_memory_budget(BUDGET);
        store(&node, messages, bytes);
        let mut consumers = idle_consumers(&node, 40);
        consumers.push(node.ok(node.broker.reader("orders")));

        let prefetched = usage(&node).prefetched;
        assert!((BUDGET / 16..BUDGET / 8 + bytes as u64).contains(&prefetched), "{prefetched} bytes");
        assert_eq!(delivered(&consumers[39]), 0);

        for consumer in &consumers[36..] {
            assert_eq!(numbers(&node.available(consumer)), (0..messages).collect::<Vec<_>>());
        }

        drop(consumers);
        node.run();
        assert_eq!((usage(&node).prefetched, usage(&node).queued), (0, 0));
    }
}

#[test]
fn consumers_that_stop_after_one_message_stay_within_the_shared_limit() {
    const CONSUMERS: usize = 200;

    let node = TestNode::with_memory_budget(BUDGET);
    store(&node, 200, 50_000);
    let consumers = idle_consumers(&node, CONSUMERS);
    for consumer in &consumers {
        assert_eq!(node.ok(consumer.receive()).number, 0);
    }

    node.run();
    let prefetched: u64 = consumers.iter().map(|consumer| (delivered(consumer) - 1) * 50_000).sum();
    assert!(prefetched <= BUDGET / 8, "{prefetched} bytes");
}

#[test]
fn without_a_budget_consumers_share_a_limit_too() {
    let node = broker();
    store(&node, 20, 1 << 20);
    let consumers = idle_consumers(&node, 40);

    let prefetched_mib: u64 = consumers.iter().map(delivered).sum();
    assert!((16..=128).contains(&prefetched_mib), "{prefetched_mib} MiB");
}

#[test]
fn a_consumer_that_is_paused_by_the_shared_limit_is_diagnosed_and_resumes_on_try_receive() {
    let node = TestNode::with_memory_budget(BUDGET);
    store(&node, 100, 50_000);
    let consumers = idle_consumers(&node, 8);
    node.pass(3 * SECOND, SECOND);

    for consumer in &consumers[4..] {
        let stalls = consumer.subscription().unwrap().stalls();
        assert!(matches!(stalls[..], [StallCause::ConsumerNotWritable { .. }]), "{stalls:?}");

        assert_eq!(consumer.try_receive(), Ok(None));
        node.run();
        assert_eq!(consumer.try_receive().unwrap().unwrap().number, 0);
    }
}

#[test]
fn at_the_shared_limit_a_shared_subscription_serves_only_the_consumer_that_asks() {
    let node = TestNode::with_memory_budget(BUDGET);
    store(&node, 100, 50_000);
    let _others = idle_consumers(&node, 4);

    let [_idle, busy] = [(); 2].map(|()| node.ok(node.broker.consumer("orders", "billing").shared()));
    assert_eq!(numbers(&node.available(&busy)), (0..100).collect::<Vec<_>>());
}

#[test]
fn threads_that_share_a_consumer_miss_no_wakeup_at_the_shared_limit() {
    const THREADS: usize = 4;
    const MESSAGES_EACH: usize = 250;

    let broker = Broker::builder().memory_budget(BUDGET).in_memory().unwrap();
    // This one message takes the whole limit, so that each read returns one entry.
    let holder = wait(broker.consumer("large", "billing")).unwrap();
    wait(wait(broker.producer("large")).unwrap().message(vec![0; 3 << 20]).send()).unwrap();

    for (index, kind) in KINDS.into_iter().enumerate() {
        let topic = index.to_string();
        let consumer =
            wait(broker.consumer(&topic, "billing").configure(|options| options.kind = kind)).unwrap();
        let producer = wait(broker.producer(&topic)).unwrap();
        for _ in 0..THREADS * MESSAGES_EACH {
            wait(producer.message("hello").enqueue()).unwrap();
        }

        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    for _ in 0..MESSAGES_EACH {
                        assert!(wait(consumer.receive_timeout(MINUTE)).unwrap().is_some(), "{kind:?}");
                    }
                });
            }
        });
    }
    assert_eq!(delivered(&holder), 1);
}

#[test]
fn held_producers_share_one_limit_and_stop_no_other() {
    const TOPICS: u64 = 8;
    const BYTES: usize = 50_000;

    let node = TestNode::with_memory_budget(BUDGET);
    let payload = Bytes::from(vec![b'x'; BYTES]);
    let mut enqueued = 0;
    let mut producers = Vec::new();
    for topic in (0..TOPICS).map(|number| number.to_string()) {
        let quota = TopicPolicies::new().backlog_quota(1, BacklogQuotaPolicy::HoldProducers);
        node.ok(node.broker.set_policies(&topic, quota));
        drop(node.ok(node.broker.consumer(&topic, "billing")));
        let producer = node.ok(node.broker.producer(&topic));
        node.send(&producer, "over the quota");
        node.pass(SECOND, SECOND);

        while node.poll(pin!(producer.message(payload.clone()).enqueue())).is_ready() {
            enqueued += 1;
        }
        producers.push(producer);
    }
    assert!((TOPICS..=BUDGET / 16 / BYTES as u64 + TOPICS + 1).contains(&enqueued), "{enqueued} messages");
    assert!(usage(&node).sending >= BUDGET / 16);

    let held = usage(&node).sending;
    store(&node, 100, BYTES);
    assert_eq!(usage(&node).sending, held);
}

#[test]
fn a_queued_payload_keeps_no_spare_capacity() {
    let node = broker();
    let producer = node.ok(node.broker.producer("orders").max_pending(1));
    let _in_flight = producer.send("first").unwrap();

    // A message that is handed back has the form in which it would have been queued.
    let mut buffer = vec![0; 64 << 10];
    buffer.truncate(100);
    let refused = producer.send(buffer).unwrap_err();
    assert_eq!(Vec::from(refused.message.payload).capacity(), 100);
}
