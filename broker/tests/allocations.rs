//! A message that is published, dispatched, delivered and acknowledged allocates nothing beyond its payload.
//!
//! Allocations depend on batch sizes, so everything runs on this thread in rounds of a fixed size. Some tests of
//! [`backlogs`] measure the heap of a broker that has its own threads and files.
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

#[cfg(not(any(loom, shuttle)))]
mod support;

#[cfg(not(any(loom, shuttle)))]
#[path = "allocations/backlogs.rs"]
mod backlogs;

#[cfg(any(loom, shuttle))]
fn main() {}

#[cfg(not(any(loom, shuttle)))]
fn main() {
    count::the_counter_sees_an_allocation();
    for kind in [folio_broker::SubscriptionType::Exclusive, support::KEY_SHARED] {
        count::a_message_allocates_nothing_beyond_its_payload(kind);
        count::an_allocation_per_message_exceeds_the_limit(kind);
    }
    count::idle_topics_use_little_memory();
    for kind in [folio_broker::SubscriptionType::Exclusive, support::KEY_SHARED] {
        count::an_idle_subscription_frees_the_buffers_of_a_burst(kind);
    }
    count::an_idle_topic_frees_its_cache();
    count::a_new_store_does_not_load_its_empty_segment();
    for kind in [folio_broker::SubscriptionType::Exclusive, folio_broker::SubscriptionType::Shared] {
        backlogs::a_client_consumer_retains_no_read_buffers_once_it_has_caught_up(kind);
    }
    backlogs::the_heap_does_not_grow_with_the_number_of_backlogs();
    backlogs::an_application_can_keep_all_messages_of_a_stored_backlog();
    println!("allocations: ok");
}

#[cfg(not(any(loom, shuttle)))]
mod count {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use bytes::Bytes;
    use folio_broker::{Batch, Consumer, SubscriptionOptions, SubscriptionType, WriteStatus};
    use folio_ledger::Position;
    use folio_sync::test_util::ManualExecutor;
    use folio_sync::test_util::alloc::{Counting, Counts};
    use folio_sync::{Arc, Executor, Mutex, arc_dyn};

    use super::support::node::{TestNode, join, producer, publish, retain_all, watch};
    use super::support::{TestSubscription, TopicFixture, WeakSubscription};

    #[global_allocator]
    static ALLOCATOR: Counting = Counting::system();

    const CONSUMERS: usize = 4;
    /// The number of messages that are published before the executors run.
    const ROUND: u64 = 1_000;
    /// Covers a cache page for 64 messages, a block of the queue for 32, and a few vectors for each batch.
    const MAX_ALLOCATIONS_PER_100_MESSAGES: u64 = 6;
    /// The allowance for the mutexes of a topic or a subscription. On macOS, each one allocates 64 bytes.
    const MUTEX_BYTES: i64 = if cfg!(target_vendor = "apple") { 2 << 10 } else { 0 };

    pub(super) fn the_counter_sees_an_allocation() {
        let before = Counts::now();
        drop(std::hint::black_box(Box::new(7_u64)));
        assert_eq!((Counts::now() - before).allocations, 1, "a deliberate allocation is seen");
    }

    /// A consumer that acknowledges each delivery and grants new permits, on the dispatcher's thread.
    struct Client {
        number: usize,
        received: AtomicU64,
        positions: Mutex<Vec<Position>>,
        subscription: WeakSubscription,
        /// Whether it makes one allocation for each message.
        is_wasteful: bool,
    }

    impl Consumer for Client {
        fn deliver(&self, Batch { messages, .. }: Batch<'_>) -> WriteStatus {
            let mut positions = self.positions.lock();
            positions.extend(messages.drain(..).map(|message| message.position));
            if self.is_wasteful {
                positions.iter().for_each(|position| drop(std::hint::black_box(Box::new(*position))));
            }
            let subscription = self.subscription.get();
            assert_eq!(subscription.acknowledge(&*positions), Ok(positions.len() as u64));
            subscription.flow(self.number, u32::try_from(positions.len()).unwrap());
            self.received.fetch_add(positions.len() as u64, Ordering::Release);
            positions.clear();
            WriteStatus::On
        }
    }

    /// Returns what is allocated while `messages` messages are published, delivered and acknowledged.
    fn measure(kind: SubscriptionType, messages: u64, is_wasteful: bool) -> Counts {
        static PAYLOADS: &[u8; 1_024] = &[7; 1_024];
        let overflow = ManualExecutor::new();
        let fixture = TopicFixture::with(|options| {
            // Full ledgers are trimmed as they are acknowledged, although the subscription is not durable.
            options.retention_bytes = Some(0);
            options.min_roll_age = Duration::ZERO;
            options.overflow = Some(arc_dyn!(overflow.clone() => dyn Executor));
        });
        let subscription = WeakSubscription::default();
        let consumers = if matches!(kind, SubscriptionType::Exclusive) { 1 } else { CONSUMERS };
        let client = |number| Client {
            number,
            received: AtomicU64::new(0),
            positions: Mutex::new(Vec::with_capacity(10_000)),
            subscription: subscription.clone(),
            is_wasteful,
        };
        let clients: Vec<_> = (0..consumers).map(client).map(Arc::new).collect();
        let opened = TestSubscription::new(&fixture.topic, SubscriptionOptions::new(kind), clients.clone());
        let opened = Arc::new(opened.unwrap());
        subscription.set(&opened);
        (0..consumers).for_each(|number| opened.flow(number, 2_000));

        let mut sent = 0;
        let mut publish = |messages: u64| {
            for _ in 0..messages / ROUND {
                for _ in 0..ROUND {
                    let key = usize::try_from(sent % 1_000).unwrap();
                    fixture.topic.publish(Bytes::from_static(&PAYLOADS[key..key + 24]));
                    sent += 1;
                }
                fixture.run();
                while overflow.run_all() > 0 {
                    fixture.run();
                }
                let received: u64 =
                    clients.iter().map(|client| client.received.load(Ordering::Acquire)).sum();
                assert_eq!(received, sent);
            }
        };
        publish(50_000);
        let before = Counts::now();
        publish(messages);
        Counts::now() - before
    }

    fn is_within_limit(during: Counts, messages: u64) -> bool {
        during.allocations * 100 <= messages * MAX_ALLOCATIONS_PER_100_MESSAGES
    }

    pub(super) fn a_message_allocates_nothing_beyond_its_payload(kind: SubscriptionType) {
        let messages = folio_test_support::quick_or_long(50_000, 400_000);
        let during = measure(kind, messages, false);
        let bytes = during.allocated_bytes / messages;
        println!("{} allocations for {messages} messages, {bytes} bytes each", during.allocations);
        assert!(is_within_limit(during, messages), "{during:?} for {messages} messages");
        assert!(during.live_bytes() < 8 << 20, "memory should not accumulate: {during:?}");
    }

    pub(super) fn an_allocation_per_message_exceeds_the_limit(kind: SubscriptionType) {
        const MESSAGES: u64 = 20_000;
        let [normal, wasteful] = [false, true].map(|is_wasteful| measure(kind, MESSAGES, is_wasteful));
        assert_eq!(wasteful.allocations, normal.allocations + MESSAGES, "the count is reproducible");
        assert!(!is_within_limit(wasteful, MESSAGES), "{wasteful:?}");
    }

    /// The measurement includes the in-memory log and metadata.
    pub(super) fn idle_topics_use_little_memory() {
        const TOPICS: i64 = 10_000;
        let node = TestNode::new(retain_all());
        // The first round is not measured, to exclude one-time growth.
        let mut topics = Vec::with_capacity(2 * 10_000);
        let mut open = |name: &str| {
            for n in 0..TOPICS {
                let opened = watch(node.broker.topic(&format!("{name}-{n}")));
                node.run();
                topics.push(opened.result().unwrap());
            }
        };
        open("first");
        let before = Counts::now();
        open("second");
        let unused = (Counts::now() - before).live_bytes() / TOPICS;
        for topic in &topics[10_000..] {
            publish(&mut producer(topic, "one").1, [1]);
            node.run();
        }
        node.advance(Duration::from_secs(60));
        let written = (Counts::now() - before).live_bytes() / TOPICS;
        println!("{unused} bytes for a topic, {written} once it was written to");
        assert!(unused <= 4_250 + MUTEX_BYTES && written <= 8_750 + MUTEX_BYTES);
    }

    pub(super) fn an_idle_subscription_frees_the_buffers_of_a_burst(kind: SubscriptionType) {
        // Enough that each one's share of the stored and cached messages is small.
        const SUBSCRIPTIONS: i64 = 80;
        let node = TestNode::built(retain_all());
        let (topic, mut producer) = node.topic_with(0);
        let before = Counts::now();
        let consumers: Vec<_> = (0..SUBSCRIPTIONS)
            .map(|index| join(&node.subscribe_to(&topic, &index.to_string(), kind), "consumer", 1_000))
            .collect();
        let mut deliver = |sequences: std::ops::Range<u64>, idle: Duration| {
            publish(&mut producer, sequences.clone());
            node.run();
            for (recorder, handle) in &consumers {
                assert_eq!(handle.acknowledge(recorder.positions()), Ok(sequences.end - sequences.start));
                handle.refresh_statistics().on_complete(drop);
                recorder.take();
            }
            node.advance(idle);
            (Counts::now() - before).live_bytes() / SUBSCRIPTIONS
        };
        let first = deliver(0..1, Duration::from_secs(5));
        let burst = deliver(1..700, Duration::from_secs(5));
        let idle = deliver(700..701, Duration::from_secs(60));
        println!("{first} bytes for a subscription, {burst} after a burst, {idle} a minute later");
        assert!(first <= (14 << 10) + MUTEX_BYTES && burst > first + (32 << 10) && idle <= first + (8 << 10));
    }

    pub(super) fn an_idle_topic_frees_its_cache() {
        const TOPICS: i64 = 1_000;
        let node = TestNode::built(retain_all());
        let before = Counts::now();
        let use_topic = |index: i64| {
            let opened = watch(node.broker.topic(&index.to_string()));
            node.run();
            let topic = opened.result().unwrap();
            let (recorder, handle) =
                join(&node.subscribe_to(&topic, "all", SubscriptionType::Shared), "one", 10);

            publish(&mut producer(&topic, "one").1, [1]);
            node.run();
            assert_eq!(handle.acknowledge(recorder.positions()), Ok(1));
            recorder.take();
            handle
        };
        let _consumers: Vec<_> = (0..TOPICS).map(use_topic).collect();

        let [recent, idle] = [5, 130].map(|seconds| {
            (0..seconds).for_each(|_| node.advance(Duration::from_secs(1)));
            (Counts::now() - before).live_bytes() / TOPICS
        });
        println!("{recent} bytes for a topic with a Shared consumer, {idle} two minutes later");
        assert!(idle + (6 << 10) <= recent && idle <= (18 << 10) + 2 * MUTEX_BYTES);
    }

    pub(super) fn a_new_store_does_not_load_its_empty_segment() {
        let (directory, before) = (folio_test_support::TempDir::new("allocations"), Counts::now());
        let _broker = folio_broker::Broker::open(directory.path()).unwrap();
        let allocated = (Counts::now() - before).allocated_bytes;
        assert!(allocated < 32 << 20, "{allocated} bytes");
    }
}
