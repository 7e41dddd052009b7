//! The heap of a broker whose consumers read backlogs.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use folio_broker::client::{Consumer, ConsumerBuilder, ConsumerSettings, Received};
use folio_broker::{Broker, SubscriptionType, TopicPolicies, wait};
use folio_sync::test_util::alloc::Counts;
use folio_test_support::TempDir;

use crate::support::node::{TestNode, retain_all};

const MIB: u64 = 1 << 20;
const BUDGET: u64 = 128 * MIB;

/// Shorter than the time after which a read that waits for memory fails.
const PATIENCE: Duration = Duration::from_secs(50);

/// The size and shape of a store.
#[derive(Clone, Copy, Debug)]
struct Backlogs {
    topics: usize,
    messages: usize,
    message_bytes: usize,
}

impl Backlogs {
    fn store(self, path: &Path) {
        let broker =
            Broker::builder().default_policies(TopicPolicies::new().retain_all()).open(path).unwrap();
        let payload = Bytes::from(vec![7; self.message_bytes]);
        for topic in 0..self.topics {
            let producer = wait(broker.producer(&topic.to_string())).unwrap();
            for _ in 0..self.messages {
                wait(producer.message(payload.clone()).enqueue()).unwrap();
            }
        }
        wait(broker.close()).unwrap();
    }

    /// Returns the peak of the heap while a consumer of each topic receives a few messages.
    fn peak_heap(self, path: &Path, budget: Option<u64>) -> u64 {
        const ROUNDS: u64 = 3;

        let before = Counts::now();
        let mut builder = Broker::builder().default_policies(TopicPolicies::new().retain_all());
        if let Some(bytes) = budget {
            builder = builder.memory_budget(bytes);
        }
        let broker = builder.open(path).unwrap();

        let mut peak = 0;
        let mut measure = || peak = peak.max((Counts::now() - before).live_bytes().unsigned_abs());
        let mut consumers = Vec::new();
        for topic in 0..self.topics {
            consumers.push(wait(consumer_of(&broker, topic)).unwrap());
            measure();
        }

        for round in 0..ROUNDS {
            for consumer in &consumers {
                assert_eq!(receive(consumer).number, round);
                measure();
            }
        }

        // One consumer gets its whole backlog, although all others have stopped reading.
        let last = consumers.last().unwrap();
        for number in ROUNDS..self.messages as u64 {
            assert_eq!(receive(last).number, number);
            measure();
        }

        wait(broker.close()).unwrap();
        peak
    }
}

/// Returns a consumer whose type depends on the topic.
fn consumer_of(broker: &Broker, topic: usize) -> ConsumerBuilder {
    let name = topic.to_string();
    match topic % 4 {
        0 => broker.consumer(&name, "billing"),
        1 => broker.reader(&name),
        2 => broker.consumer(&name, "billing").shared(),
        _ => broker.consumer(&name, "billing").key_shared(),
    }
}

fn receive(consumer: &Consumer) -> Received {
    wait(consumer.receive_timeout(PATIENCE)).unwrap().expect("the consumer should make progress")
}

pub(super) fn the_heap_does_not_grow_with_the_number_of_backlogs() {
    let few_large = Backlogs { topics: 40, messages: 400, message_bytes: 52 << 10 };
    let many_small = Backlogs { topics: 400, messages: 16, message_bytes: 64 << 10 };

    for backlogs in [few_large, many_small] {
        let directory = TempDir::new("backlogs");
        backlogs.store(directory.path());

        let [with_budget, without] =
            [Some(BUDGET), None].map(|budget| backlogs.peak_heap(directory.path(), budget));
        println!("{backlogs:?}: {} MiB with a budget, {} MiB without", with_budget / MIB, without / MIB);
        assert!(with_budget <= BUDGET * 3 / 2 && without <= 320 * MIB);
    }
}

pub(super) fn an_application_can_keep_all_messages_of_a_stored_backlog() {
    let backlog = Backlogs { topics: 1, messages: 2_000, message_bytes: 50_000 };
    let directory = TempDir::new("backlogs");
    backlog.store(directory.path());

    let broker = Broker::builder().default_policies(TopicPolicies::new().retain_all()).memory_budget(BUDGET);
    let broker = broker.open(directory.path()).unwrap();
    let shared = broker.consumer("0", "shared").shared();
    for builder in [broker.consumer("0", "exclusive"), shared, broker.reader("0")] {
        let consumer = wait(builder).unwrap();
        let all: Vec<_> = (0..backlog.messages).map(|_| receive(&consumer)).collect();
        assert!(all.iter().map(|message| message.number).eq(0..2_000));
    }
    wait(broker.close()).unwrap();
}

pub(super) fn a_client_consumer_retains_no_read_buffers_once_it_has_caught_up(kind: SubscriptionType) {
    const CONSUMERS: i64 = 20;
    const MESSAGES: u64 = 700;

    let node = TestNode::built(retain_all());
    let _topic = node.topic_with(MESSAGES);
    let catch_up = |index: i64| {
        let consumer =
            Consumer::join(&node.broker, "orders", &index.to_string(), ConsumerSettings::new(kind));
        for _ in 0..MESSAGES {
            node.run();
            consumer.acknowledge(&consumer.try_receive().unwrap().unwrap()).unwrap();
        }
        consumer
    };

    // The first subscriptions also allocate what all of them share.
    let _first = [-2, -1].map(catch_up);
    let before = Counts::now();
    let _consumers: Vec<_> = (0..CONSUMERS).map(catch_up).collect();
    let bytes = (Counts::now() - before).live_bytes() / CONSUMERS;
    println!("{bytes} bytes for a client consumer that has caught up");

    // A shared dispatcher also has its index of pending entries, and the buffered acknowledgements.
    let max_kib = if matches!(kind, SubscriptionType::Shared) { 48 } else { 12 };
    assert!(bytes <= max_kib << 10);
}
