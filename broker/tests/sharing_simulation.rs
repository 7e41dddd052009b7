//! A seeded simulation of Shared and `Key_Shared` subscriptions.
//!
//! Consumers join, leave, stall, request redelivery, and acknowledge in any order and for each other.
//! Messages are delayed or skipped, reads fail, and brokers crash. No message may be lost or redelivered
//! without a cause, an ordered key must have one consumer at a time, a message may overtake only those of its key
//! that are due later, and delivery must not get stuck.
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

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use folio_broker::{
    Batch, Consumer, ConsumerHandle, ConsumerOptions, KeyShared, Producer, Subscription, SubscriptionOptions,
    SubscriptionType, Topic, TopicOptions, WriteStatus,
};
use folio_ledger::{Policy, Position};
use folio_sync::time::Clock;
use folio_sync::{Arc, Mutex};
use folio_test_support::Random;
use folio_wire::Entry;

use support::node::{TestNode, producer, retain_all, send, watch};
use support::seeds::{Counts, run_seeds};

const SEEDS: u64 = 120;
const STEPS: u32 = 500;
/// The longest retry backoff.
const MAX_BACKOFF: Duration = Duration::from_millis(20);
/// The number of keys that messages cycle through.
const KEYS: u64 = 5;
/// The limit on unacknowledged messages per consumer.
const MAX_UNACKED: u64 = 6;

/// Records deliveries. If its flag is set, it returns `WriteStatus::Later`.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<(Vec<Delivery>, bool)>>);

/// A message's sequence ID, position and redelivery count.
type Delivery = (u64, Position, u32);

impl Consumer for Recorder {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        let mut recorder = self.0.lock();
        for (number, message) in batch.messages.iter().enumerate() {
            let sequence = Entry::parse(&message.payload).unwrap().metadata.sequence_id;
            let redeliveries = batch.redeliveries.get(number).copied().unwrap_or(0);
            recorder.0.push((sequence, message.position, redeliveries));
        }
        if recorder.1 { WriteStatus::Later } else { WriteStatus::On }
    }
}

/// A connected consumer and its expected state.
struct ConsumerState {
    number: u64,
    recorder: Recorder,
    handle: ConsumerHandle,
    granted: i64,
    delivered: i64,
    unwritten: bool,
    /// The number of its steps that the consumer still skips.
    stalls: u64,
}

struct Simulation {
    random: Random,
    counts: Counts,
    node: TestNode,
    replaced: Vec<TestNode>,
    topic: Topic,
    producer: Producer,
    subscription: Subscription,
    kind: SubscriptionType,
    consumers: Vec<ConsumerState>,
    joined: u64,
    sent: u64,
    /// How early a delayed message may be.
    tick_ms: u64,
    /// One in this many messages is delayed.
    delay_odds: u64,
    /// The delivery time of each delayed message.
    due: BTreeMap<u64, u64>,
    positions: BTreeMap<u64, Position>,
    /// The consumer that holds each unacknowledged message.
    holders: BTreeMap<u64, u64>,
    done: BTreeSet<u64>,
    /// These may be redelivered, because their acknowledgement may not have been persisted before a crash.
    maybe_unpersisted: BTreeSet<u64>,
    redeliveries: BTreeMap<u64, u32>,
    /// The message and the consumer of each redelivery after a request for all messages.
    blanket_redeliveries: Vec<(u64, u64)>,
    /// The counts before a crash of the messages that have not been delivered since. Any part may have been stored.
    maybe_stored_counts: BTreeMap<u64, u32>,
    /// Keys that may be out of order because of a redelivery request.
    unordered_keys: BTreeSet<u64>,
}

/// Returns the index of the two-chunk message that this entry belongs to, if it is a chunk.
fn chunked_message_of(number: u64) -> Option<u64> {
    (number % 6 < 2).then_some(number / 6)
}

fn options(completion: Policy) -> TopicOptions {
    let mut options = retain_all();
    (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (7, Duration::ZERO);
    (options.ledger.completion, options.max_pending_messages) = (completion, u64::MAX);
    options
}

fn subscribe(node: &TestNode, topic: &Topic, kind: SubscriptionType, tick_ms: u64) -> Subscription {
    let mut options = SubscriptionOptions::new(kind);
    (options.read_batch, options.max_held, options.max_held_per_consumer) = (5, 30, 8);
    (options.max_unacked_per_consumer, options.max_unacked) = (MAX_UNACKED, 2 * MAX_UNACKED);
    (options.retry_first, options.retry_most) = (Duration::from_millis(1), MAX_BACKOFF);
    options.is_delay_strict = tick_ms == 0;
    options.delay_tick = Duration::from_millis(tick_ms.max(10));
    node.try_subscribe(topic, options).unwrap()
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let options = options(if seed.is_multiple_of(2) { Policy::Inline } else { Policy::Affine });
        let node = if seed.is_multiple_of(3) { TestNode::uncached(options) } else { TestNode::new(options) };
        let mut by = KeyShared::default();
        by.is_ordered = !seed.is_multiple_of(8);
        let kind = if seed % 4 == 1 { SubscriptionType::Shared } else { SubscriptionType::KeyShared(by) };
        let topic = node.topic();
        let (_, producer) = producer(&topic, "one");
        let tick_ms = if seed % 5 < 2 { 10 } else { 0 };
        let subscription = subscribe(&node, &topic, kind, tick_ms);
        Self {
            random: Random::new(seed),
            counts: Counts::new(),
            node,
            replaced: Vec::new(),
            topic,
            producer,
            subscription,
            kind,
            consumers: Vec::new(),
            joined: 0,
            sent: 0,
            tick_ms,
            delay_odds: if seed % 7 < 3 { 2 } else { 12 },
            due: BTreeMap::new(),
            positions: BTreeMap::new(),
            holders: BTreeMap::new(),
            done: BTreeSet::new(),
            maybe_unpersisted: BTreeSet::new(),
            redeliveries: BTreeMap::new(),
            blanket_redeliveries: Vec::new(),
            maybe_stored_counts: BTreeMap::new(),
            unordered_keys: BTreeSet::new(),
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn now(&self) -> u64 {
        let wall = self.node.clock.wall().duration_since(UNIX_EPOCH).unwrap();
        u64::try_from(wall.as_millis()).unwrap()
    }

    fn send(&mut self) {
        let (sequence, key) = (self.sent, (self.sent % KEYS).to_string());
        let due = (self.random.below(self.delay_odds) == 0).then(|| self.now() + self.random.below(30));
        if let Some(due) = due {
            self.due.insert(sequence, due);
            self.count("messages delayed");
        }
        let message = chunked_message_of(sequence).map(|message| message.to_string());
        send(&mut self.producer, sequence, |metadata| {
            metadata.ordering_key = Some(key.as_bytes());
            metadata.chunk_uuid = message.as_deref();
            metadata.deliver_at_ms = due.map(u64::cast_signed);
        });
        self.sent += 1;
    }

    fn step(&mut self) {
        match self.random.below(100) {
            0..20 => {
                self.node.worker.run_next();
            }
            20..45 => {
                self.node.dispatcher.run_next();
            }
            45..55 => (0..self.random.below(4)).for_each(|_| self.send()),
            55..59 if self.consumers.len() < 4 => self.join(),
            59..61 => {
                if let Some(consumer) = self.random.index(&self.consumers) {
                    self.leave(consumer);
                }
            }
            61..90 => {
                if let Some(consumer) = self.random.index(&self.consumers) {
                    self.step_consumer(consumer);
                }
            }
            90 => {
                let fails = self.random.below(2) == 0;
                self.node.storage.fail_reads(fails);
                self.counts
                    .entry("read failures")
                    .and_modify(|count| *count += u64::from(fails))
                    .or_default();
            }
            91 => {
                let holds = self.random.below(2) == 0;
                self.node.storage.hold_reads(holds);
                self.counts
                    .entry("held reads dropped")
                    .and_modify(|count| *count += u64::from(!holds))
                    .or_default();
            }
            92..96 => {
                self.node.timers.advance(Duration::from_millis(self.random.below(5)));
            }
            96 if self.random.below(4) == 0 => self.skip(),
            97 if self.random.below(6) == 0 => self.crash_broker(),
            98 if self.random.below(4) == 0 => self.seek(),
            _ => {}
        }
        self.check_deliveries();
    }

    fn join(&mut self) {
        let mut options = ConsumerOptions::named(format!("{}", self.joined % 6));
        options.priority = self.random.below(2_i32);
        let recorder = Recorder::default();
        recorder.0.lock().1 = self.random.below(4) == 0;
        let handle = self.subscription.consumer(options, recorder.clone()).unwrap();
        let number = self.joined;
        self.consumers.push(ConsumerState {
            number,
            recorder,
            handle,
            granted: 0,
            delivered: 0,
            unwritten: false,
            stalls: 0,
        });
        self.joined += 1;
        self.count("consumer joins");
    }

    /// Drops a consumer. The broker cannot tell a close from a crash.
    fn leave(&mut self, consumer: usize) {
        let consumer = self.consumers.remove(consumer);
        self.holders.retain(|_, holder| *holder != consumer.number);
        self.count("consumer departures");
    }

    /// Picks up to three of a consumer's unacknowledged messages, starting at a random one.
    fn pick_unacked(&mut self, consumer: usize) -> Vec<u64> {
        let number = self.consumers[consumer].number;
        let mut unacked: Vec<_> =
            self.holders.iter().filter(|(_, holder)| **holder == number).map(|(n, _)| *n).collect();
        let first = self.random.index(&unacked).unwrap_or(0);
        unacked.rotate_left(first);
        unacked.truncate(1 + self.random.below(3_usize));
        unacked
    }

    fn step_consumer(&mut self, at: usize) {
        let permits = self.random.below(5_u32);
        let consumer = &mut self.consumers[at];
        if consumer.stalls > 0 {
            consumer.stalls -= 1;
            return;
        }
        match self.random.below(30) {
            0..10 => {
                consumer.handle.flow(permits);
                consumer.granted += i64::from(permits);
            }
            10..20 => self.acknowledge(at, at),
            20..23 if consumer.unwritten => {
                consumer.unwritten = false;
                consumer.handle.written();
            }
            23..25 => {
                let requested = self.pick_unacked(at);
                let positions = requested.iter().map(|number| self.positions[number]).collect::<Vec<_>>();
                self.consumers[at].handle.redeliver_only(positions);
                self.record_redeliveries(requested, None);
            }
            25 => {
                let number = consumer.number;
                consumer.handle.redeliver(0);
                let all =
                    self.holders.iter().filter(|(_, holder)| **holder == number).map(|(number, _)| *number);
                let all = all.collect();
                self.record_redeliveries(all, Some(number));
            }
            26 => {
                consumer.stalls = 20;
                self.count("consumer stalls");
            }
            27 => {
                let other = self.random.index(&self.consumers).unwrap();
                self.acknowledge(other, at);
                self.count("acks by another consumer");
            }
            _ => {}
        }
    }

    /// Makes consumer `by` acknowledge some messages of consumer `of`, which may be the same.
    fn acknowledge(&mut self, of: usize, by: usize) {
        let done = self.pick_unacked(of);
        let positions: Vec<_> = done.iter().map(|number| self.positions[number]).collect();
        self.consumers[by].handle.acknowledge(positions).unwrap();
        for number in done {
            self.holders.remove(&number);
            self.done.insert(number);
            self.maybe_unpersisted.remove(&number);
        }
    }

    /// `blanket_by` is the consumer, if its request has named no messages.
    fn record_redeliveries(&mut self, requested: Vec<u64>, blanket_by: Option<u64>) {
        for number in requested {
            self.holders.remove(&number);
            match blanket_by {
                Some(consumer) => self.blanket_redeliveries.push((number, consumer)),
                None => *self.redeliveries.entry(number).or_default() += 1,
            }
            self.unordered_keys.insert(number % KEYS);
            self.count("redeliveries requested");
        }
    }

    /// Skips the oldest messages, which releases them from their consumers.
    fn skip(&mut self) {
        let count = self.random.below(4);
        let skipped = self.subscription.skip(count).unwrap();
        let mark = self.subscription.first_unacked();
        // Messages are stored in the order of their sequence IDs.
        for number in 0..self.topic.ledger().entries_between(Position::EARLIEST, mark) {
            self.done.insert(number);
            self.maybe_unpersisted.remove(&number);
            self.holders.remove(&number);
        }
        *self.counts.entry("messages skipped").or_default() += skipped;
    }

    /// Seeks to a message that has been delivered, which closes the consumers.
    fn seek(&mut self) {
        let numbers: Vec<_> = self.positions.keys().copied().collect();
        let Some(number) = self.random.index(&numbers).map(|at| numbers[at]) else { return };
        let seek = watch(self.subscription.seek(self.positions[&number]));
        self.consumers.clear();
        self.node.run();
        assert_eq!(seek.result(), Ok(()));
        self.holders.clear();
        self.redeliveries.clear();
        self.maybe_stored_counts.clear();
        self.done = (0..number).collect();
        self.count("seeks");
    }

    /// Replaces the broker as after a crash. Acknowledgements that were not persisted are lost.
    fn crash_broker(&mut self) {
        self.clear_faults();
        while self.node.worker.run_next() {}
        self.consumers.clear();
        let next = self.node.successor();
        self.topic = next.topic();
        let before = std::mem::replace(&mut self.node, next);
        self.replaced.push(before);
        self.producer = producer(&self.topic, "one").1;
        self.subscription = subscribe(&self.node, &self.topic, self.kind, self.tick_ms);
        self.holders.clear();
        self.maybe_stored_counts.append(&mut self.redeliveries);
        self.maybe_unpersisted.extend(&self.done);
        self.count("process crashes");
    }

    fn clear_faults(&mut self) {
        self.node.storage.fail_reads(false);
        self.node.storage.hold_reads(false);
    }

    /// Checks the deliveries since the last step against the model.
    fn check_deliveries(&mut self) {
        let now = self.now();
        self.blanket_redeliveries
            .retain(|(_, by)| self.consumers.iter().any(|consumer| consumer.number == *by));
        for consumer in &mut self.consumers {
            let deliveries = std::mem::take(&mut consumer.recorder.0.lock().0);
            assert!(deliveries.is_empty() || !consumer.unwritten, "delivery during a pending write");
            consumer.unwritten |= !deliveries.is_empty() && consumer.recorder.0.lock().1;
            for (number, position, redeliveries) in deliveries {
                let before = self.holders.insert(number, consumer.number);
                assert_eq!(
                    before, None,
                    "{number} was delivered to {} while a consumer holds it",
                    consumer.number
                );
                let may_be_delivered =
                    !self.done.contains(&number) || self.maybe_unpersisted.contains(&number);
                assert!(may_be_delivered, "{number} was redelivered after its ack");
                let blanket = self.blanket_redeliveries.iter().filter(|(other, _)| *other == number).count();
                let redeliveries = redeliveries.checked_sub(blanket.try_into().unwrap()).unwrap();
                if let Some(before_crash) = self.maybe_stored_counts.remove(&number) {
                    self.redeliveries.insert(number, redeliveries.min(before_crash));
                }
                assert_eq!(redeliveries, self.redeliveries.get(&number).copied().unwrap_or(0), "{number}");
                assert!(
                    self.due.get(&number).is_none_or(|due| *due <= now + self.tick_ms),
                    "{number} was delivered early"
                );
                self.positions.insert(number, position);
                consumer.delivered += 1;
                if let (SubscriptionType::Shared, Some(message)) = (self.kind, chunked_message_of(number)) {
                    let other = self.holders.iter().find(|(other, holder)| {
                        chunked_message_of(**other) == Some(message) && **holder != consumer.number
                    });
                    assert_eq!(
                        other, None,
                        "chunk {number} went to {}, not to the holder of the other chunk",
                        consumer.number
                    );
                }
                if let SubscriptionType::KeyShared(KeyShared { is_ordered: true, .. }) = self.kind {
                    let of_key = |other: &u64| other % KEYS == number % KEYS;
                    let others = self.holders.iter().filter(|(other, _)| of_key(other));
                    for (other, holder) in others {
                        assert_eq!(
                            *holder, consumer.number,
                            "{number} and {other} share a key but not a consumer"
                        );
                    }
                    let was_delivered =
                        |before: &u64| self.done.contains(before) || self.holders.contains_key(before);
                    // A message without a delay sorts before all delayed ones.
                    let is_due_first = |before: &u64| self.due.get(before) <= self.due.get(&number);
                    let left =
                        (0..number).filter(of_key).filter(is_due_first).find(|before| !was_delivered(before));
                    assert!(
                        left.is_none() || self.unordered_keys.contains(&(number % KEYS)),
                        "{number} overtook {left:?}"
                    );
                }
            }
            assert!(consumer.delivered <= consumer.granted, "{} of {}", consumer.delivered, consumer.granted);
            let unacked = self.holders.values().filter(|holder| **holder == consumer.number).count() as u64;
            assert!(unacked <= MAX_UNACKED, "{unacked} unacked messages on consumer {}", consumer.number);
        }
        if self.node.dispatcher.queued() == 0 {
            let permits: i64 =
                self.consumers.iter().map(|consumer| consumer.granted - consumer.delivered).sum();
            assert_eq!(
                self.subscription.statistics().permits,
                permits,
                "the permit total should match the model"
            );
        }
        self.check_progress();
    }

    /// Checks that an idle broker has nothing left to deliver to consumers that are ready.
    fn check_progress(&mut self) {
        let statistics = self.subscription.statistics();
        // Below half of the limit, no consumer is blocked.
        let is_below_limit = (self.holders.len() as u64) < MAX_UNACKED / 2;
        if statistics.is_reading
            || statistics.is_rereading
            || !is_below_limit
            || !self.node.is_idle_for(MAX_BACKOFF)
        {
            return;
        }
        let is_ready =
            |consumer: &ConsumerState| consumer.granted > consumer.delivered && !consumer.unwritten;
        if statistics.held == 0 && self.consumers.iter().any(is_ready) {
            assert_eq!(statistics.unread, 0, "reading is stuck: {statistics:?}");
            self.count("checks for stuck delivery");
        }
        // Without unacknowledged messages, no key is draining.
        if self.holders.is_empty() && !self.consumers.is_empty() && self.consumers.iter().all(is_ready) {
            assert_eq!(statistics.held, 0, "held entries are stuck: {statistics:?}");
            self.count("checks for stuck held entries");
        }
    }

    /// Clears the faults, and runs until every message is delivered and acknowledged.
    fn settle(&mut self) {
        self.clear_faults();
        if self.consumers.is_empty() {
            self.join();
        }
        for round in 0.. {
            self.node.advance(Duration::from_millis(10));
            self.check_deliveries();
            // Acknowledgements that a crash lost leave a backlog, which is redelivered.
            if self.done.len() as u64 == self.sent && self.subscription.statistics().backlog == 0 {
                break;
            }
            assert!(round < 300, "stuck: {:?} of {}", self.subscription.statistics(), self.sent);
            for at in 0..self.consumers.len() {
                let consumer = &mut self.consumers[at];
                if std::mem::take(&mut consumer.unwritten) {
                    consumer.handle.written();
                }
                // At first only one consumer gets permits, so that entries for the others are held.
                if consumer.granted == consumer.delivered && (at == 0 || round > 20) {
                    consumer.handle.flow(3);
                    consumer.granted += 3;
                }
                (0..3).for_each(|_| self.acknowledge(at, at));
            }
        }
        self.node.run();
        self.check_deliveries();
    }

    fn run(mut self) -> Counts {
        for step in 1..=STEPS {
            self.step();
            if step % 125 == 0 {
                self.settle();
            }
        }
        *self.counts.entry("messages").or_default() += self.sent;
        self.unload();
        self.counts
    }

    /// Unloads the topic in a random state, and checks that its consumers and timers are released.
    fn unload(&mut self) {
        (0..50).for_each(|_| self.step());
        self.clear_faults();
        let recorders: Vec<_> = self.consumers.iter().map(|consumer| consumer.recorder.clone()).collect();
        let closed = watch(self.node.broker.unload_topic("orders"));
        self.node.run();
        closed.result().unwrap();
        self.consumers.clear();
        self.node.run();
        assert!(recorders.iter().all(|recorder| Arc::strong_count(&recorder.0) == 1), "the consumers leaked");
        assert!(self.node.timers.pending() <= 1, "only the broker's own timer is left");
    }
}

#[test]
fn shared_delivery_loses_and_duplicates_nothing_through_faults() {
    let kinds = [
        "messages",
        "messages delayed",
        "redeliveries requested",
        "messages skipped",
        "consumer joins",
        "consumer departures",
        "consumer stalls",
        "acks by another consumer",
        "process crashes",
        "read failures",
        "held reads dropped",
        "seeks",
        "checks for stuck delivery",
        "checks for stuck held entries",
    ];
    run_seeds(SEEDS, &kinds, |seed| Simulation::new(seed).run());
}
