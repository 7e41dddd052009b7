//! Consumers that share messages under everything at once, by a seed: they join, leave, stall, crash, give back, acknowledge in any order and for each other, while messages are delayed, or let go of, reads fail, and
//! processes die. Nothing is lost, nothing comes again without a cause, a key is with one consumer at a time, and nobody waits for ever.
//!
//! `FOLIO_SEED=n` replays one; `FOLIO_SEEDS=n` runs so many.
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
use folio_wire::Entry;

use support::house::{House, ask, kept, producer, send};
use support::seeds::{Counts, Random, run_seeds};

const SEEDS: u64 = 120;
const STEPS: u32 = 500;
/// All that is tried again is tried within this time.
const SOON: Duration = Duration::from_millis(20);
/// Messages of one key follow each other by so many.
const KEYS: u64 = 5;
/// So many messages may be with a consumer.
const MOST: u64 = 6;

/// Notes messages, and is slow or not.
#[derive(Clone, Default)]
struct Desk(Arc<Mutex<(Vec<Noted>, bool)>>);

/// The number of a message, where it is, and how often it has come again.
type Noted = (u64, Position, u32);

impl Consumer for Desk {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        let mut desk = self.0.lock();
        for (number, message) in batch.messages.iter().enumerate() {
            let sequence = Entry::parse(&message.payload).unwrap().metadata.sequence_id;
            let redeliveries = batch.redeliveries.get(number).copied().unwrap_or(0);
            desk.0.push((sequence, message.position, redeliveries));
        }
        if desk.1 { WriteStatus::Later } else { WriteStatus::On }
    }
}

/// A consumer that has joined.
struct Reader {
    number: u64,
    desk: Desk,
    handle: ConsumerHandle,
    granted: i64,
    delivered: i64,
    unwritten: bool,
    /// It does nothing for so many steps.
    stalls: u64,
}

struct Run {
    random: Random,
    counts: Counts,
    house: House,
    dead: Vec<House>,
    topic: Topic,
    producer: Producer,
    subscription: Subscription,
    kind: SubscriptionType,
    readers: Vec<Reader>,
    joined: u64,
    sent: u64,
    /// When messages are due that are delayed.
    due: BTreeMap<u64, u64>,
    positions: BTreeMap<u64, Position>,
    /// Who has which message.
    with: BTreeMap<u64, u64>,
    done: BTreeSet<u64>,
    /// These may be redelivered, because their acknowledgement may not have been persisted before a crash.
    unsure: BTreeSet<u64>,
    redeliveries: BTreeMap<u64, u32>,
    /// Keys of which the order was given up.
    mixed: BTreeSet<u64>,
}

/// Which message that was sent in two parts this is one of.
fn whole_of(number: u64) -> Option<u64> {
    (number % 6 < 2).then_some(number / 6)
}

fn options(completion: Policy) -> TopicOptions {
    let mut options = kept();
    (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (7, Duration::ZERO);
    (options.ledger.completion, options.max_pending_messages) = (completion, u64::MAX);
    options
}

fn subscribe(house: &House, topic: &Topic, kind: SubscriptionType) -> Subscription {
    let mut options = SubscriptionOptions::new(kind);
    (options.read_batch, options.max_held, options.max_held_per_consumer) = (5, 30, 8);
    (options.max_unacked_per_consumer, options.max_unacked) = (MOST, 2 * MOST);
    (options.retry_first, options.retry_most) = (Duration::from_millis(1), SOON);
    options.is_delay_strict = true;
    house.try_subscribe(topic, options).unwrap()
}

impl Run {
    fn new(seed: u64) -> Self {
        let options = options(if seed.is_multiple_of(2) { Policy::Inline } else { Policy::Affine });
        let house = if seed.is_multiple_of(3) { House::uncached(options) } else { House::new(options) };
        let mut by = KeyShared::default();
        by.is_ordered = !seed.is_multiple_of(8);
        let kind = if seed % 4 == 1 { SubscriptionType::Shared } else { SubscriptionType::KeyShared(by) };
        let topic = house.topic();
        let (_, producer) = producer(&topic, "one");
        let subscription = subscribe(&house, &topic, kind);
        Self {
            random: Random::new(seed),
            counts: Counts::new(),
            house,
            dead: Vec::new(),
            topic,
            producer,
            subscription,
            kind,
            readers: Vec::new(),
            joined: 0,
            sent: 0,
            due: BTreeMap::new(),
            positions: BTreeMap::new(),
            with: BTreeMap::new(),
            done: BTreeSet::new(),
            unsure: BTreeSet::new(),
            redeliveries: BTreeMap::new(),
            mixed: BTreeSet::new(),
        }
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn now(&self) -> u64 {
        let wall = self.house.clock.wall().duration_since(UNIX_EPOCH).unwrap();
        u64::try_from(wall.as_millis()).unwrap()
    }

    fn send(&mut self) {
        let (sequence, key) = (self.sent, (self.sent % KEYS).to_string());
        let due = (self.random.below(12) == 0).then(|| self.now() + self.random.below(30));
        if let Some(due) = due {
            self.due.insert(sequence, due);
            self.mixed.insert(sequence % KEYS);
            self.count("messages delayed");
        }
        let whole = whole_of(sequence).map(|whole| whole.to_string());
        send(&mut self.producer, sequence, |metadata| {
            metadata.ordering_key = Some(key.as_bytes());
            metadata.chunk_uuid = whole.as_deref();
            metadata.deliver_at_ms = due.map(u64::cast_signed);
        });
        self.sent += 1;
    }

    fn step(&mut self) {
        match self.random.below(100) {
            0..20 => {
                self.house.worker.run_next();
            }
            20..45 => {
                self.house.dispatcher.run_next();
            }
            45..55 => (0..self.random.below(4)).for_each(|_| self.send()),
            55..59 if self.readers.len() < 4 => self.join(),
            59..61 => {
                if let Some(reader) = self.random.one_of(&self.readers) {
                    self.leave(reader);
                }
            }
            61..90 => {
                if let Some(reader) = self.random.one_of(&self.readers) {
                    self.use_reader(reader);
                }
            }
            90 => {
                let fails = self.random.below(2) == 0;
                self.house.shelf.fail(fails);
                self.counts.entry("reads fail").and_modify(|count| *count += u64::from(fails)).or_default();
            }
            91 => {
                let waits = self.random.below(2) == 0;
                self.house.shelf.wait(waits);
                self.counts.entry("reads lost").and_modify(|count| *count += u64::from(!waits)).or_default();
            }
            92..96 => {
                self.house.timers.advance(Duration::from_millis(self.random.below(5)));
            }
            96 if self.random.below(4) == 0 => self.skip(),
            97 if self.random.below(6) == 0 => self.die(),
            98 if self.random.below(4) == 0 => self.seek(),
            _ => {}
        }
        self.look();
    }

    fn join(&mut self) {
        let mut options = ConsumerOptions::named(format!("{}", self.joined % 6));
        options.priority = i32::try_from(self.random.below(2)).unwrap();
        let desk = Desk::default();
        desk.0.lock().1 = self.random.below(4) == 0;
        let handle = self.subscription.consumer(options, desk.clone()).unwrap();
        let number = self.joined;
        self.readers.push(Reader {
            number,
            desk,
            handle,
            granted: 0,
            delivered: 0,
            unwritten: false,
            stalls: 0,
        });
        self.joined += 1;
        self.count("consumers join");
    }

    /// A consumer leaves, or crashes: to the broker that is the same.
    fn leave(&mut self, reader: usize) {
        let reader = self.readers.remove(reader);
        self.with.retain(|_, with| *with != reader.number);
        if self.readers.is_empty() {
            self.redeliveries.clear();
        }
        self.count("consumers leave");
    }

    /// Messages that a consumer has, in an order of its own.
    fn some_of(&mut self, reader: usize) -> Vec<u64> {
        let number = self.readers[reader].number;
        let mut has: Vec<_> =
            self.with.iter().filter(|(_, with)| **with == number).map(|(n, _)| *n).collect();
        let first = self.random.one_of(&has).unwrap_or(0);
        has.rotate_left(first);
        has.truncate(1 + usize::try_from(self.random.below(3)).unwrap());
        has
    }

    fn use_reader(&mut self, at: usize) {
        let permits = u32::try_from(self.random.below(5)).unwrap();
        let reader = &mut self.readers[at];
        if reader.stalls > 0 {
            reader.stalls -= 1;
            return;
        }
        match self.random.below(30) {
            0..10 => {
                reader.handle.flow(permits);
                reader.granted += i64::from(permits);
            }
            10..20 => self.acknowledge(at, at),
            20..23 if reader.unwritten => {
                reader.unwritten = false;
                reader.handle.written();
            }
            23..25 => {
                let given = self.some_of(at);
                let positions = given.iter().map(|number| self.positions[number]).collect::<Vec<_>>();
                self.readers[at].handle.redeliver_only(positions);
                self.give_back(given);
            }
            25 => {
                let number = reader.number;
                reader.handle.redeliver(0);
                let all = self.with.iter().filter(|(_, with)| **with == number).map(|(number, _)| *number);
                let all = all.collect();
                self.give_back(all);
            }
            26 => {
                reader.stalls = 20;
                self.count("consumers stall");
            }
            27 => {
                let other = self.random.one_of(&self.readers).unwrap();
                self.acknowledge(other, at);
                self.count("acknowledged by others");
            }
            _ => {}
        }
    }

    /// Messages of one are acknowledged by another one, or by itself.
    fn acknowledge(&mut self, of: usize, by: usize) {
        let done = self.some_of(of);
        let positions: Vec<_> = done.iter().map(|number| self.positions[number]).collect();
        self.readers[by].handle.acknowledge(positions).unwrap();
        for number in done {
            self.with.remove(&number);
            self.done.insert(number);
            self.unsure.remove(&number);
        }
    }

    fn give_back(&mut self, given: Vec<u64>) {
        for number in given {
            self.with.remove(&number);
            *self.redeliveries.entry(number).or_default() += 1;
            self.mixed.insert(number % KEYS);
            self.count("messages given back");
        }
    }

    /// Skips the oldest messages, which releases them from their consumers.
    fn skip(&mut self) {
        let count = self.random.below(4);
        let skipped = self.subscription.skip(count).unwrap();
        let mark = self.subscription.first_unacked();
        // Messages have their numbers in the order in which they are stored.
        for number in 0..self.topic.ledger().entries_between(Position::EARLIEST, mark) {
            self.done.insert(number);
            self.unsure.remove(&number);
            self.with.remove(&number);
        }
        *self.counts.entry("messages skipped").or_default() += skipped;
    }

    /// The subscription goes to a message that somebody has had, and its consumers leave.
    fn seek(&mut self) {
        let numbers: Vec<_> = self.positions.keys().copied().collect();
        let Some(number) = self.random.one_of(&numbers).map(|at| numbers[at]) else { return };
        let moved = ask(|done| self.subscription.seek(self.positions[&number], done));
        self.readers.clear();
        self.house.run();
        assert_eq!(moved.once(), Ok(()));
        self.with.clear();
        self.redeliveries.clear();
        self.done = (0..number).collect();
        self.count("subscriptions go elsewhere");
    }

    /// The process dies; what it had acknowledged and not written comes again.
    fn die(&mut self) {
        self.heal();
        while self.house.worker.run_next() {}
        self.readers.clear();
        let next = self.house.next();
        self.topic = next.topic();
        let before = std::mem::replace(&mut self.house, next);
        self.dead.push(before);
        self.producer = producer(&self.topic, "one").1;
        self.subscription = subscribe(&self.house, &self.topic, self.kind);
        self.with.clear();
        self.redeliveries.clear();
        self.unsure.extend(&self.done);
        self.count("processes die");
    }

    fn heal(&mut self) {
        self.house.shelf.fail(false);
        self.house.shelf.wait(false);
    }

    /// Looks at what consumers have got since the last step.
    fn look(&mut self) {
        let now = self.now();
        for reader in &mut self.readers {
            let got = std::mem::take(&mut reader.desk.0.lock().0);
            assert!(got.is_empty() || !reader.unwritten, "nothing more before that is written");
            reader.unwritten |= !got.is_empty() && reader.desk.0.lock().1;
            for (number, position, redeliveries) in got {
                let before = self.with.insert(number, reader.number);
                assert_eq!(before, None, "{number} comes to {} and is with another one", reader.number);
                let may_come = !self.done.contains(&number) || self.unsure.contains(&number);
                assert!(may_come, "{number} comes again and is done with");
                assert_eq!(redeliveries, self.redeliveries.get(&number).copied().unwrap_or(0), "{number}");
                assert!(self.due.get(&number).is_none_or(|due| *due <= now), "{number} comes too early");
                self.positions.insert(number, position);
                reader.delivered += 1;
                if let (SubscriptionType::Shared, Some(whole)) = (self.kind, whole_of(number)) {
                    let other = self
                        .with
                        .iter()
                        .find(|(other, with)| whole_of(**other) == Some(whole) && **with != reader.number);
                    assert_eq!(other, None, "{number} comes to {}", reader.number);
                }
                if let SubscriptionType::KeyShared(KeyShared { is_ordered: true, .. }) = self.kind {
                    let of_key = |other: &u64| other % KEYS == number % KEYS;
                    let others = self.with.iter().filter(|(other, _)| of_key(other));
                    for (other, with) in others {
                        assert_eq!(*with, reader.number, "{number} and {other} have one key");
                    }
                    let has_had = |before: &u64| self.done.contains(before) || self.with.contains_key(before);
                    let left = (0..number).filter(of_key).find(|before| !has_had(before));
                    assert!(
                        left.is_none() || self.mixed.contains(&(number % KEYS)),
                        "{left:?} comes after {number}"
                    );
                }
            }
            assert!(reader.delivered <= reader.granted, "{} of {}", reader.delivered, reader.granted);
            let has = self.with.values().filter(|with| **with == reader.number).count() as u64;
            assert!(has <= MOST, "{has} are with {}", reader.number);
        }
        if self.house.dispatcher.queued() == 0 {
            let permits: i64 = self.readers.iter().map(|reader| reader.granted - reader.delivered).sum();
            assert_eq!(self.subscription.statistics().permits, permits, "permits are nobody else's");
        }
        self.look_for_who_waits();
    }

    /// Where nobody will do anything, there is nothing that might be delivered.
    fn look_for_who_waits(&mut self) {
        let statistics = self.subscription.statistics();
        // With fewer nobody has too many.
        let has_room = (self.with.len() as u64) < MOST / 2;
        if statistics.is_reading || statistics.is_rereading || !has_room || !self.house.rests_for(SOON) {
            return;
        }
        let is_ready = |reader: &Reader| reader.granted > reader.delivered && !reader.unwritten;
        if statistics.held == 0 && self.readers.iter().any(is_ready) {
            assert_eq!(statistics.unread, 0, "somebody waits for ever: {statistics:?}");
            self.count("all is still");
        }
        // Nobody has a key that another one waits for.
        if self.with.is_empty() && !self.readers.is_empty() && self.readers.iter().all(is_ready) {
            assert_eq!(statistics.held, 0, "something waits for ever: {statistics:?}");
            self.count("nothing is held");
        }
    }

    /// Nothing is in the way any more: all is delivered and acknowledged.
    fn settle(&mut self) {
        self.heal();
        if self.readers.is_empty() {
            self.join();
        }
        for round in 0.. {
            self.house.wait(Duration::from_millis(10));
            self.look();
            // What was acknowledged and not written before a crash comes again.
            if self.done.len() as u64 == self.sent && self.subscription.statistics().backlog == 0 {
                break;
            }
            assert!(round < 300, "stuck: {:?} of {}", self.subscription.statistics(), self.sent);
            for at in 0..self.readers.len() {
                let reader = &mut self.readers[at];
                if std::mem::take(&mut reader.unwritten) {
                    reader.handle.written();
                }
                // Some wait for others.
                if reader.granted == reader.delivered && (at == 0 || round > 20) {
                    reader.handle.flow(3);
                    reader.granted += 3;
                }
                (0..3).for_each(|_| self.acknowledge(at, at));
            }
        }
        self.house.run();
        self.look();
    }

    fn all(mut self) -> Counts {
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

    /// Whatever state it is in, it is closed, and nobody keeps its consumers.
    fn unload(&mut self) {
        (0..50).for_each(|_| self.step());
        self.heal();
        let desks: Vec<_> = self.readers.iter().map(|reader| reader.desk.clone()).collect();
        let closed = ask(|done| self.house.broker.unload("orders", done));
        self.house.run();
        assert_eq!(closed.once(), Ok(()));
        self.readers.clear();
        self.house.run();
        assert!(desks.iter().all(|desk| Arc::strong_count(&desk.0) == 1), "nobody keeps the consumers");
        assert!(self.house.timers.pending() <= 1, "only the broker's own timer is left");
    }
}

/// F3, F4, F5, H1, H4, H5, H6, H8, X12, K7, K8, K9, K12, K13, K14, K17, K19, L2, X2, X6, X7, X8, X9, X10, SL2: whatever the schedule and the faults are.
#[test]
fn messages_are_shared_and_none_is_lost_or_comes_again_without_a_cause() {
    let kinds = [
        "messages",
        "messages delayed",
        "messages given back",
        "messages skipped",
        "consumers join",
        "consumers leave",
        "consumers stall",
        "acknowledged by others",
        "processes die",
        "reads fail",
        "reads lost",
        "subscriptions go elsewhere",
        "all is still",
        "nothing is held",
    ];
    run_seeds(SEEDS, &kinds, |seed| Run::new(seed).all());
}
