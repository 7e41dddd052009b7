//! A seeded simulation of deduplicating producers and a Failover subscription.
//!
//! Producers crash and reconnect, consumers join, leave and stall, storage fails or hangs, and brokers crash.
//! Each message must be stored once and in order, and neither publishing nor delivery may get stuck.
//!
//! `FOLIO_SEED=n` replays one seed, and `FOLIO_SEEDS=n` runs `n` seeds.
#![cfg(not(any(loom, shuttle)))]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "tests run on the standard library only, and a failed unwrap fails the test"
)]

mod support;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use folio_broker::{
    CloseReason, ConsumerHandle, ConsumerOptions, Deduplication, Producer, ProducerError, ProducerOptions,
    Publish, PublishError, Published, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType,
    Topic, TopicOptions,
};
use folio_ledger::storage::StoreError;
use folio_ledger::{Policy, Position, Wait};
use folio_test_support::Random;

use support::node::{
    Completion, ConsumerEvent, ProducerEvent, RecordingConsumer, RecordingListener, TestNode, entry, publish,
    request_producer, retain_all,
};
use support::seeds::{Counts, run_seeds};

const SEEDS: u64 = 150;
const STEPS: u32 = 600;
/// The longest retry backoff.
const MAX_BACKOFF: Duration = Duration::from_millis(20);
const NAMES: [&str; 3] = ["one", "two", "three"];

/// A producer client that resends every message for which it has no receipt.
struct Client {
    name: &'static str,
    epoch: u64,
    next: u64,
    /// The sequence IDs without a receipt, in order. The first `submitted` were sent on the current producer.
    pending: VecDeque<u64>,
    submitted: usize,
    producer: Option<(RecordingListener, Producer)>,
    connecting: Option<(RecordingListener, Completion<Result<Producer, ProducerError>>)>,
    /// The position of each message, according to its receipt.
    stored: BTreeMap<u64, Position>,
}

impl Client {
    fn new(name: &'static str) -> Self {
        let (pending, stored) = (VecDeque::new(), BTreeMap::new());
        Self { name, epoch: 0, next: 0, pending, submitted: 0, producer: None, connecting: None, stored }
    }

    /// Processes the listener's events, and reconnects if the producer is closed.
    fn process_events(&mut self, topic: &Topic, counts: &mut Counts) {
        let events = self.producer.as_ref().map_or_default(|(listener, _)| listener.take());
        for event in events {
            match event {
                ProducerEvent::Completed(number, Ok(published)) => {
                    assert_eq!(self.pending.pop_front(), Some(number), "receipts arrive in order");
                    self.submitted -= 1;
                    if let Published::At(position) = published {
                        assert_eq!(self.stored.insert(number, position), None, "{number} is stored twice");
                    } else {
                        *counts.entry("duplicates").or_default() += 1;
                    }
                }
                ProducerEvent::Completed(_, Err(PublishError::NotStored(_) | PublishError::Closed(_))) => {
                    *counts.entry("not stored").or_default() += 1;
                }
                ProducerEvent::Completed(number, Err(error)) => panic!("{number}: {error}"),
                ProducerEvent::Resumed => {}
                ProducerEvent::Closed(why) => {
                    assert_ne!(why, CloseReason::Replaced, "no other client uses this name");
                    *counts.entry("closed").or_default() += 1;
                    self.producer = None;
                }
            }
        }
        if self.producer.is_some() {
            return;
        }
        let (listener, request) = self.connecting.take().unwrap_or_else(|| {
            let mut options = ProducerOptions::named(self.name);
            options.epoch = self.epoch;
            self.epoch += 1;
            request_producer(topic, options)
        });
        if request.is_pending() {
            self.connecting = Some((listener, request));
            return;
        }
        if let Ok(producer) = request.result() {
            let last = self.stored.keys().next_back().copied();
            assert!(
                producer.last_sequence() >= last,
                "{}: the last sequence ID covers all receipts",
                self.name
            );
            (self.submitted, self.producer) = (0, Some((listener, producer)));
        }
    }

    /// Resends the pending messages and publishes `more` new ones, with `publish_all` if `more` is even.
    fn publish(&mut self, more: u64) {
        let Some((_, producer)) = &mut self.producer else { return };
        for _ in 0..more {
            self.pending.push_back(self.next);
            self.next += 1;
        }
        let numbers = self.pending.iter().skip(self.submitted).copied();
        if more.is_multiple_of(2) {
            let mut all = numbers.map(|number| Publish::new(number, entry(self.name, number))).collect();
            let _pressure = producer.publish_all(&mut all);
        } else {
            publish(producer, numbers);
        }
        self.submitted = self.pending.len();
    }

    /// Drops the producer, and with it any receipts that have not been processed.
    fn crash(&mut self) {
        (self.producer, self.connecting) = (None, None);
    }
}

/// A connected consumer and its expected state.
struct ConsumerState {
    recorder: RecordingConsumer,
    handle: ConsumerHandle,
    granted: u64,
    delivered: u64,
    /// The delivered positions that it has not acknowledged.
    unacked: Vec<Position>,
    /// The last delivered position, and the subscription's rewind count at that time.
    last: (Position, u64),
    /// The number of deliveries for which it still has to call `written`.
    unwritten: usize,
    is_slow: bool,
    is_closed: bool,
}

struct Simulation {
    random: Random,
    counts: Counts,
    node: TestNode,
    /// Replaced brokers, which keep running until they notice that they are fenced.
    replaced: Vec<(TestNode, Topic)>,
    topic: Topic,
    subscription: Subscription,
    clients: Vec<Client>,
    consumers: Vec<ConsumerState>,
    joined: u64,
    acknowledged: BTreeSet<Position>,
}

fn options(completion: Policy, is_trimmed: bool) -> TopicOptions {
    let mut options = if is_trimmed { TopicOptions::default() } else { retain_all() };
    let mut deduplication = Deduplication::default();
    deduplication.entries = 5;
    options.deduplication = Some(deduplication);
    (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (7, Duration::ZERO);
    (options.max_pending_messages, options.ledger.completion) = (4, completion);
    options
}

fn subscribe(node: &TestNode, topic: &Topic) -> Subscription {
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    (options.read_batch, options.takeover_delay) = (3, Duration::from_millis(5));
    (options.retry_first, options.retry_most) = (Duration::from_millis(1), MAX_BACKOFF);
    node.try_subscribe(topic, options).unwrap()
}

impl Simulation {
    fn new(seed: u64) -> Self {
        // Vary the thread that completes reads, the retention, and whether reads are cached.
        let options =
            options(if seed.is_multiple_of(2) { Policy::Inline } else { Policy::Affine }, seed % 5 < 2);
        let node = if seed.is_multiple_of(3) { TestNode::uncached(options) } else { TestNode::new(options) };
        let topic = node.topic();
        let subscription = subscribe(&node, &topic);
        Self {
            random: Random::new(seed),
            counts: Counts::new(),
            node,
            replaced: Vec::new(),
            topic,
            subscription,
            clients: NAMES.map(Client::new).into(),
            consumers: Vec::new(),
            joined: 0,
            acknowledged: BTreeSet::new(),
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn step(&mut self) {
        match self.random.below(100) {
            0..30 => {
                self.node.worker.run_next();
            }
            30..50 => {
                self.node.dispatcher.run_next();
            }
            50..70 => {
                let (client, more) = (self.random.below(3), self.random.below(4));
                let client = &mut self.clients[usize::try_from(client).unwrap()];
                client.process_events(&self.topic, &mut self.counts);
                client.publish(more);
            }
            70..72 => {
                let client = self.random.below(3_usize);
                self.clients[client].process_events(&self.topic, &mut self.counts);
                self.clients[client].crash();
                self.count("producer crashes");
            }
            72..74 => self.fail_appends(),
            74 if self.random.below(4) == 0 => self.seek(),
            74 => {
                let fails = self.random.below(2) == 0;
                self.node.storage.fail_reads(fails);
                self.counts
                    .entry("read failures")
                    .and_modify(|count| *count += u64::from(fails))
                    .or_default();
            }
            75..76 => {
                self.node.storage.hold_appends(true);
                self.count("appends held");
            }
            76..79 => self.node.storage.hold_appends(false),
            79..81 if self.consumers.len() < 3 => self.join(),
            81..82 if !self.consumers.is_empty() => {
                let consumer = self.random.below(self.consumers.len());
                drop(self.consumers.remove(consumer));
                self.count("consumer departures");
            }
            82..95 if !self.consumers.is_empty() => self.step_consumer(),
            95..97 => {
                self.node.timers.advance(Duration::from_millis(self.random.below(4)));
            }
            97 => {
                for (node, _) in &self.replaced {
                    node.worker.run_next();
                    node.dispatcher.run_next();
                }
            }
            98 if self.random.below(8) == 0 => self.crash_broker(),
            99 if self.random.below(8) == 0 => self.unload(),
            _ => {}
        }
        self.check_deliveries();
    }

    fn fail_appends(&mut self) {
        let (passes, errors) = (self.random.below(3), 1 + self.random.below(4));
        let error = match self.random.below(3) {
            0 => StoreError::Full,
            1 => StoreError::Busy,
            _ => StoreError::Failed("planted".to_owned()),
        };
        let errors = (0..errors).map(|_| error.clone());
        self.node.storage.fail_appends(usize::try_from(passes).unwrap(), errors);
        self.count("storage failures");
    }

    /// Seeks to a random stored message, which closes the consumers.
    fn seek(&mut self) {
        let stored: Vec<_> = self.clients.iter().flat_map(|client| client.stored.values().copied()).collect();
        let at = self.random.below(1 + stored.len());
        let to = stored.get(at).copied().unwrap_or(Position::EARLIEST);
        self.subscription.seek(to).on_complete(drop);
        // Acknowledged messages may now be redelivered.
        self.acknowledged.clear();
        self.count("seeks");
    }

    fn join(&mut self) {
        let mut options = ConsumerOptions::named(format!("{}", self.joined % 5));
        options.priority = self.random.below(2_i32);
        self.joined += 1;
        let recorder = RecordingConsumer::default();
        let handle = match self.subscription.consumer(options, recorder.clone()) {
            Ok(handle) => handle,
            Err(SubscribeError::Moving) => return,
            Err(error) => panic!("{error}"),
        };
        let (unacked, is_slow) = (Vec::new(), self.random.below(4) == 0);
        recorder.defer_writes(is_slow);
        self.consumers.push(ConsumerState {
            recorder,
            handle,
            granted: 0,
            delivered: 0,
            unacked,
            last: (Position::EARLIEST, 0),
            unwritten: 0,
            is_slow,
            is_closed: false,
        });
        self.count("consumer joins");
    }

    /// Makes a random consumer grant permits, acknowledge, request redelivery or complete a write.
    fn step_consumer(&mut self) {
        let (at, what) = (self.random.below(self.consumers.len() as u64), self.random.below(20));
        let permits = self.random.below(5_u32);
        let max_acks = self.random.below(4_usize);
        let consumer = &mut self.consumers[usize::try_from(at).unwrap()];
        match what {
            0..8 => {
                consumer.handle.flow(permits);
                consumer.granted += u64::from(permits);
            }
            8..18 => {
                let done: Vec<_> = consumer.unacked.drain(..max_acks.min(consumer.unacked.len())).collect();
                if consumer.handle.acknowledge(&done).is_ok() {
                    self.acknowledged.extend(done);
                }
            }
            18 => {
                consumer.handle.redeliver(0);
                self.count("full redeliveries");
            }
            _ if consumer.unwritten > 0 => {
                consumer.unwritten -= 1;
                consumer.handle.written();
            }
            _ => {}
        }
    }

    /// Checks that deliveries stay within the permits, wait for pending writes, and are in order between
    /// rewinds.
    fn check_deliveries(&mut self) {
        for consumer in &mut self.consumers {
            for event in consumer.recorder.take() {
                match event {
                    ConsumerEvent::Entries(entries, permits, _) => {
                        assert_eq!(entries.len(), permits as usize);
                        consumer.delivered += u64::from(permits);
                        consumer.unwritten += usize::from(consumer.is_slow);
                        assert!(consumer.unwritten <= 1, "delivery during a pending write");
                    }
                    ConsumerEvent::Closed(why) => {
                        assert!(matches!(why, CloseReason::Unloaded | CloseReason::Moved), "{why}");
                        consumer.is_closed = true;
                    }
                    ConsumerEvent::Active(_) => {}
                    ConsumerEvent::Ended => panic!("unexpected end of the topic"),
                }
            }
            assert!(consumer.delivered <= consumer.granted, "{} of {}", consumer.delivered, consumer.granted);
            let rewinds = self.subscription.statistics().rewinds;
            for position in consumer.recorder.positions() {
                let (last, before) = std::mem::replace(&mut consumer.last, (position, rewinds));
                assert!(position > last || before < rewinds, "{position} after {last}");
                consumer.unacked.push(position);
            }
        }
        self.consumers.retain(|consumer| !consumer.is_closed);
        self.check_progress();
    }

    /// Checks that an idle broker has nothing left to deliver to an active consumer that is ready.
    fn check_progress(&mut self) {
        let statistics = self.subscription.statistics();
        if statistics.is_reading || !self.node.is_idle_for(MAX_BACKOFF) {
            return;
        }
        for (consumer, one) in self.consumers.iter().zip(&statistics.consumers) {
            let is_ready = consumer.granted > consumer.delivered && consumer.unwritten == 0;
            if one.is_active && is_ready {
                assert_eq!(statistics.unread, 0, "delivery is stuck: {statistics:?}");
                *self.counts.entry("checks for stuck delivery").or_default() += 1;
            }
        }
    }

    /// Replaces the broker as after a crash. Acknowledgements that were not persisted are lost.
    fn crash_broker(&mut self) {
        self.node.storage.hold_appends(false);
        self.node.storage.fail_reads(false);
        self.clients.iter_mut().for_each(Client::crash);
        self.consumers.clear();
        let next = self.node.successor();
        let topic = next.topic();
        let before = std::mem::replace(&mut self.node, next);
        self.replaced.push((before, std::mem::replace(&mut self.topic, topic)));
        self.subscription = subscribe(&self.node, &self.topic);
        self.acknowledged.clear();
        self.count("process crashes");
    }

    fn unload(&mut self) {
        self.node.storage.hold_appends(false);
        self.node.storage.fail_reads(false);
        self.node.unload();
        self.check_deliveries();
        self.topic = self.node.topic();
        self.subscription = subscribe(&self.node, &self.topic);
        self.consumers.clear();
        self.count("topics unloaded");
    }

    /// Clears the faults, and checks that all pending messages are stored and that delivery catches up.
    fn settle(&mut self) {
        self.node.storage.hold_appends(false);
        self.node.storage.fail_appends(0, []);
        self.node.storage.fail_reads(false);
        for round in 0.. {
            self.node.advance(Duration::from_millis(10));
            for client in &mut self.clients {
                client.process_events(&self.topic, &mut self.counts);
                client.publish(0);
            }
            if self.clients.iter().all(|client| client.pending.is_empty()) {
                break;
            }
            assert!(round < 50, "a producer is stuck");
        }
        for consumer in &mut self.consumers {
            (0..std::mem::take(&mut consumer.unwritten)).for_each(|_| consumer.handle.written());
            // Sometimes grant enough permits for the whole backlog.
            let permits = if self.random.below(3) == 0 { 100_000 } else { 0 };
            consumer.handle.flow(permits);
            consumer.granted += u64::from(permits);
        }
        self.node.advance(Duration::from_millis(10));
        self.check_deliveries();
        let statistics = self.subscription.statistics();
        let is_active = |name: &str| statistics.consumers.iter().any(|one| one.is_active && one.name == name);
        for (number, consumer) in self.consumers.iter().enumerate() {
            let name = &statistics.consumers[number].name;
            if is_active(name) && statistics.consumers[number].is_active && consumer.unwritten == 0 {
                let waits = consumer.granted > consumer.delivered && statistics.unread > 0;
                assert!(
                    !waits,
                    "{} of {} permits used, {} entries unread",
                    consumer.delivered, consumer.granted, statistics.unread
                );
                if statistics.unread == 0 {
                    let unacked: BTreeSet<_> = consumer.unacked.iter().copied().collect();
                    let unacked = unacked.difference(&self.acknowledged).count() as u64;
                    assert_eq!(statistics.backlog, unacked, "the consumer holds the whole backlog");
                }
            }
        }
        assert!(
            self.consumers.is_empty() || statistics.consumers.iter().filter(|one| one.is_active).count() == 1
        );
    }

    /// Reads the topic, and checks that each message is stored once, in order, at the position in its
    /// receipt.
    fn check(&mut self) {
        self.settle();
        let cursor = self.topic.ledger().cursor(Position::EARLIEST, || ());
        let mut in_log: BTreeMap<String, Vec<(u64, Position)>> = BTreeMap::new();
        while cursor.wait() == Wait::More {
            let (sender, receiver) = std::sync::mpsc::channel();
            cursor.read(100, Vec::new(), move |read| sender.send(read).unwrap());
            self.node.run();
            for entry in receiver.recv().unwrap().unwrap() {
                let metadata = folio_wire::Entry::parse(&entry.payload).unwrap().metadata;
                let all = in_log.entry(metadata.producer_name.to_owned()).or_default();
                all.push((metadata.sequence_id, entry.position));
            }
        }
        let is_trimmed = self.topic.options().ledger.retention_time.is_some();
        for client in &self.clients {
            let in_log = in_log.remove(client.name).unwrap_or_default();
            let numbers: Vec<_> = in_log.iter().map(|(number, _)| *number).collect();
            // The oldest messages may have been trimmed.
            let trimmed = if is_trimmed { client.next - numbers.len() as u64 } else { 0 };
            *self.counts.entry("messages trimmed").or_default() += trimmed;
            assert_eq!(
                numbers,
                (trimmed..client.next).collect::<Vec<_>>(),
                "{}: each message is stored once and in order",
                client.name
            );
            for (number, position) in client.stored.range(trimmed..) {
                let at = usize::try_from(number - trimmed).unwrap();
                assert_eq!(in_log[at].1, *position, "{} {number}", client.name);
            }
        }
    }

    fn run(mut self) -> Counts {
        for step in 1..=STEPS {
            self.step();
            if step % 100 == 0 {
                self.settle();
            }
        }
        self.check();
        let messages: u64 = self.clients.iter().map(|client| client.next).sum();
        *self.counts.entry("messages").or_default() += messages;
        self.counts
    }
}

#[test]
fn messages_are_stored_once_and_delivered_through_faults() {
    let kinds = [
        "messages",
        "messages trimmed",
        "duplicates",
        "not stored",
        "closed",
        "producer crashes",
        "storage failures",
        "appends held",
        "consumer joins",
        "consumer departures",
        "full redeliveries",
        "process crashes",
        "topics unloaded",
        "read failures",
        "seeks",
        "checks for stuck delivery",
    ];
    run_seeds(SEEDS, &kinds, |seed| Simulation::new(seed).run());
}
