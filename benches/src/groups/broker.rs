//! Benchmarks of message dispatch, acknowledgement and consumer membership changes.
//!
//! In the dispatch cases, one operation reads an already published message from the cache and acknowledges
//! it. Consumers acknowledge inside the delivery callback. Each case runs with raw payloads and with
//! Pulsar entries, whose metadata the dispatcher parses.
//!
//! - `consumer`: an Exclusive subscription.
//! - `20 in turns`: a Shared subscription with 20 consumers.
//! - `N by key`: a `Key_Shared` subscription with N consumers and 1,000 keys (100,000 for 1,000 consumers).
//! - `N keys`: a `Key_Shared` subscription with 20 consumers and N keys.
//!
//! In the `among 1000` case, one operation adds a consumer to a `Key_Shared` subscription that has 1,000
//! others, waits until it is active, and removes it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;

use bytes::Bytes;
use folio_broker::{
    Backpressure, Batch, Broker, BrokerOptions, BrokerParts, Consumer, ConsumerHandle, ConsumerOptions,
    Dispatchers, KeyShared, PayloadFormat, ProducerListener, ProducerOptions, Publish, PublishError,
    Published, Subscription, SubscriptionOptions, SubscriptionType, Topic, WriteStatus,
};
use folio_executor::OrderedExecutor;
use folio_ledger::storage::{MemoryMetadata, MemoryStorage};
use folio_ledger::{
    CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, ManagedCursor, Position, Workers,
};
use folio_sync::time::{Instant, SystemClock};
use folio_sync::timers::ThreadTimers;
use folio_wire::Metadata;

use crate::fixtures::answer;
use crate::runner::{
    Against, Block, Case, Effort, Group, Mark, Metric, Row, Sample, Target, sample_between, with_rate,
};

const DISPATCH: &str = "dispatched and acknowledged";
const DISPATCH_ENTRIES: &str = "dispatched and acknowledged, entries";
const KEYS: &str = "by key, 20 consumers";
const MEMBERS: &str = "a consumer comes and goes";
/// Messages per full trial, and messages per read.
const MESSAGES: u64 = 400_000;
const BATCH: usize = 1_000;

/// Returns the `broker` group.
pub fn group() -> Group {
    let by_key = SubscriptionType::KeyShared(KeyShared::by(key_of));
    let (mut blocks, mut targets) = (Vec::new(), Vec::new());
    for (block, format) in [(DISPATCH, PayloadFormat::Raw), (DISPATCH_ENTRIES, PayloadFormat::Entries)] {
        let cases = [
            ("consumer", SubscriptionType::Exclusive, 1, 1_000),
            ("20 in turns", SubscriptionType::Shared, 20, 1_000),
            ("20 by key", by_key, 20, 1_000),
            ("1000 by key", by_key, 1_000, 100_000),
        ];
        let cases = Vec::from(cases.map(|(name, kind, consumers, keys)| {
            Case::new(name, move |effort| by_consumers(effort, format, kind, consumers, keys))
        }));
        blocks.push(Block::new(block, cases));
        let row = |case| Row::case(block, case);
        for (kind, case) in [("Shared", "20 in turns"), ("Key_Shared", "20 by key")] {
            let name = format!("{block}: 20 {kind} consumers vs Exclusive");
            targets.push(Target::lower(
                name,
                row(case),
                Against::Row(row("consumer")),
                Metric::Cpu,
                2.5,
                1.5,
            ));
        }
    }
    let keys = [1, 1_000, 1_000_000].map(|keys| {
        Case::new(format!("{keys} keys"), move |effort| {
            by_consumers(effort, PayloadFormat::Raw, by_key, 20, keys)
        })
    });
    let members = Case::new("among 1000", |effort| comes_and_goes(effort, 1_000));
    blocks.extend([Block::new(KEYS, keys.into()), Block::new(MEMBERS, vec![members])]);
    Group { name: "broker", blocks, targets }
}

/// Returns a 128-byte message for each of `keys` keys. All are slices of one buffer.
fn payloads(format: PayloadFormat, keys: u32) -> Vec<Bytes> {
    let keys = (0..keys).map(u32::to_le_bytes);
    let count = keys.len();
    let (buffer, stride, len): (Bytes, _, _) = if format == PayloadFormat::Raw {
        // The payloads overlap, so that each starts with its key.
        (keys.flatten().chain([7; 128]).collect(), 4, 128)
    } else {
        let entries = keys.flat_map(|key| {
            let mut metadata = Metadata::new("standalone-12-345", 1_000_000, 1_790_000_000_000);
            (metadata.partition_key, metadata.uncompressed_bytes) = (Some(&key[..]), 128);
            folio_wire::Entry::new(metadata, &[7; 128]).encode().expect("the metadata should be valid")
        });
        let buffer: Bytes = entries.collect();
        let len = buffer.len() / count;
        (buffer, len, len)
    };
    (0..count).map(|key| buffer.slice(key * stride..key * stride + len)).collect()
}

/// Returns the message key, which is the first four bytes of the payload.
fn key_of(payload: &[u8]) -> &[u8] {
    payload.first_chunk::<4>().map_or(payload, |key| key)
}

/// Counts successful publishes.
struct Stored(AtomicU64);

impl ProducerListener for Stored {
    fn published(&self, _sequence: u64, told: Result<Published, PublishError>, _at: Instant) {
        told.expect("the publish should succeed");
        self.0.fetch_add(1, Ordering::Release);
    }
}

/// A broker with one topic whose messages are all cached.
struct World {
    topic: Topic,
    /// Causes the messages to be cached, and prevents trimming.
    keeps: ManagedCursor,
    broker: Broker,
    pool: OrderedExecutor,
}

impl World {
    fn open(format: PayloadFormat, messages: u64, keys: u32) -> Self {
        let pool = OrderedExecutor::builder().threads(3).build().expect("failed to spawn the workers");
        let [appends, dispatches, evicts] = [0, 1, 2].map(|thread| pool.workers()[thread].clone());
        let (timers, clock) = (Arc::new(ThreadTimers::new()), Arc::new(SystemClock::new()));
        let cache =
            CacheManager::new(CacheOptions::default(), evicts, Arc::clone(&timers), Arc::clone(&clock));
        let (log, metadata, workers) =
            (MemoryStorage::with_max_bytes(usize::MAX), MemoryMetadata::new(), Workers::one(appends));
        let cache = cache.expect("the options should be valid");
        let parts = FactoryParts::new(log, metadata, &cache, Arc::clone(&timers), workers);
        let factory =
            LedgerFactory::new(LedgerOptions::default(), parts).expect("the options should be valid");
        let mut options = BrokerOptions::default();
        (options.topic.contents, options.topic.ledger.max_entries_per_ledger) = (format, 1_000_000);
        options.topic.ledger.retention_bytes = Some(0);
        let parts = BrokerParts::new(&factory, Dispatchers::one(dispatches), timers, clock);
        let broker = Broker::new(options, parts).expect("the options should be valid");
        let topic = answer(broker.topic("benchmark"));
        let keeps = topic.ledger().cursor(Position::EARLIEST, || ());
        let stored = Arc::new(Stored(AtomicU64::new(0)));
        let mut producer = answer(topic.producer(ProducerOptions::default(), Arc::clone(&stored)));
        for (n, payload) in (0..messages).zip(payloads(format, keys).iter().cycle()) {
            if producer.publish(Publish::new(n, payload.clone())) == Backpressure::Wait {
                while stored.0.load(Ordering::Acquire) + 500 < n {
                    thread::yield_now();
                }
            }
        }
        while stored.0.load(Ordering::Acquire) < messages {
            thread::yield_now();
        }
        Self { topic, keeps, broker, pool }
    }

    fn shut(self) {
        let Self { topic, keeps, broker, pool } = self;
        answer(broker.close());
        drop((keeps, topic, broker));
        let _left = pool.join();
    }
}

/// A consumer that acknowledges every message on delivery.
struct Client {
    handle: OnceLock<Weak<ConsumerHandle>>,
    /// Number of consumers that have joined.
    joined: Arc<AtomicU64>,
    /// Number of messages received by all consumers.
    received: Arc<AtomicU64>,
    wanted: u64,
    waits: thread::Thread,
}

impl Consumer for Client {
    fn deliver(&self, Batch { messages, .. }: Batch<'_>) -> WriteStatus {
        let handle = self.handle.get().and_then(Weak::upgrade).expect("the handle is set before `flow`");
        let positions: Vec<_> = messages.iter().map(|message| message.position).collect();
        handle.acknowledge(&positions).expect("the acknowledgement should succeed");
        let received = self.received.fetch_add(positions.len() as u64, Ordering::Release);
        if received + positions.len() as u64 == self.wanted {
            self.waits.unpark();
        }
        WriteStatus::On
    }

    fn active(&self, _is_active: bool) {
        self.joined.fetch_add(1, Ordering::Release);
        self.waits.unpark();
    }
}

fn subscribe(world: &World, kind: SubscriptionType) -> Subscription {
    let mut options = SubscriptionOptions::new(kind);
    (options.is_durable, options.read_batch) = (false, BATCH);
    answer(world.topic.subscribe("", options))
}

fn by_consumers(
    effort: Effort,
    format: PayloadFormat,
    kind: SubscriptionType,
    consumers: usize,
    keys: u32,
) -> Sample {
    let messages = effort.scale(MESSAGES);
    let world = World::open(format, messages, keys);
    let subscription = subscribe(&world, kind);
    let [joined, received] = [0; 2].map(|none| Arc::new(AtomicU64::new(none)));
    let handles: Vec<_> = (0..consumers)
        .map(|number| {
            let client = Arc::new(Client {
                handle: OnceLock::new(),
                joined: Arc::clone(&joined),
                received: Arc::clone(&received),
                wanted: messages,
                waits: thread::current(),
            });
            let options = ConsumerOptions::named(format!("consumer {number}"));
            let handle = subscription.consumer(options, Arc::clone(&client));
            let handle = Arc::new(handle.expect("the subscription should accept the consumer"));
            client.handle.get_or_init(|| Arc::downgrade(&handle));
            handle
        })
        .collect();
    while joined.load(Ordering::Acquire) < consumers as u64 {
        thread::park();
    }
    let start = Mark::now();
    for handle in &handles {
        handle.flow(u32::try_from(messages).expect("the permit count should fit in u32"));
    }
    while received.load(Ordering::Acquire) < messages {
        thread::park();
    }
    let sample = sample_between(start, Mark::now(), messages);
    drop((handles, subscription));
    world.shut();
    with_rate(sample)
}

/// A consumer that sets a flag and unparks a thread once it has joined.
struct Guest(thread::Thread, AtomicBool);

impl Consumer for Guest {
    fn deliver(&self, _batch: Batch<'_>) -> WriteStatus {
        WriteStatus::On
    }

    fn active(&self, _is_active: bool) {
        self.1.store(true, Ordering::Release);
        self.0.unpark();
    }
}

fn comes_and_goes(effort: Effort, others: usize) -> Sample {
    let times = effort.scale(2_000);
    let world = World::open(PayloadFormat::Raw, 1, 1);
    let subscription = subscribe(&world, SubscriptionType::KeyShared(KeyShared::by(key_of)));
    let join = |name: String| {
        let guest = Arc::new(Guest(thread::current(), AtomicBool::new(false)));
        let handle = subscription.consumer(ConsumerOptions::named(name), Arc::clone(&guest));
        while !guest.1.load(Ordering::Acquire) {
            thread::park();
        }
        handle.expect("the subscription should accept the consumer")
    };
    let others: Vec<_> = (0..others).map(|number| join(format!("consumer {number}"))).collect();
    let start = Mark::now();
    (0..times).for_each(|time| drop(join(format!("guest {time}"))));
    let sample = sample_between(start, Mark::now(), times);
    drop((others, subscription));
    world.shut();
    sample
}
