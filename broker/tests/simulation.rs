//! Topics under everything at once, by a seed: producers that crash, come back and race, consumers that join, leave, stall and take over, storage that fails or keeps one waiting, processes that
//! die. Nothing is lost, nothing is there twice, all is in order, and nobody waits for ever.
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

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use folio_broker::{
    CloseReason, ConsumerHandle, ConsumerOptions, Deduplication, Producer, ProducerError, ProducerOptions,
    Publish, PublishError, Published, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType,
    Topic, TopicOptions,
};
use folio_ledger::storage::StoreError;
use folio_ledger::{Done, Policy, Position, Wait};

use support::house::{Answer, Ear, Got, Heard, House, Mail, entry, kept, publish, wants};
use support::seeds::{Counts, Random, run_seeds};

const SEEDS: u64 = 150;
const STEPS: u32 = 600;
/// All that is tried again is tried within this time.
const SOON: Duration = Duration::from_millis(20);
const NAMES: [&str; 3] = ["one", "two", "three"];

/// A producer's client, which sends again what was not told to be stored.
struct Client {
    name: &'static str,
    epoch: u64,
    next: u64,
    /// Numbers that are not told to be stored, in order; so many were given to this producer.
    pending: VecDeque<u64>,
    given: usize,
    producer: Option<(Ear, Producer)>,
    wanted: Option<(Ear, Answer<Result<Producer, ProducerError>>)>,
    /// Where its messages are, as it was told.
    stored: BTreeMap<u64, Position>,
}

impl Client {
    fn new(name: &'static str) -> Self {
        let (pending, stored) = (VecDeque::new(), BTreeMap::new());
        Self { name, epoch: 0, next: 0, pending, given: 0, producer: None, wanted: None, stored }
    }

    /// Hears what has come, and comes back if it is closed.
    fn look(&mut self, topic: &Topic, counts: &mut Counts) {
        let heard = self.producer.as_ref().map(|(ear, _)| ear.take()).unwrap_or_default();
        for heard in heard {
            match heard {
                Heard::Told(number, Ok(published)) => {
                    assert_eq!(self.pending.pop_front(), Some(number), "told in order");
                    self.given -= 1;
                    if let Published::At(position) = published {
                        assert_eq!(self.stored.insert(number, position), None, "{number} is there twice");
                    } else {
                        *counts.entry("duplicates").or_default() += 1;
                    }
                }
                Heard::Told(_, Err(PublishError::NotStored(_) | PublishError::Closed(_))) => {
                    *counts.entry("not stored").or_default() += 1;
                }
                Heard::Told(number, Err(error)) => panic!("{number}: {error}"),
                Heard::Resumed => {}
                Heard::Closed(why) => {
                    assert_ne!(why, CloseReason::Replaced, "nobody else has its name");
                    *counts.entry("closed").or_default() += 1;
                    self.producer = None;
                }
            }
        }
        if self.producer.is_some() {
            return;
        }
        let (ear, answer) = self.wanted.take().unwrap_or_else(|| {
            let mut options = ProducerOptions::named(self.name);
            options.epoch = self.epoch;
            self.epoch += 1;
            wants(topic, options)
        });
        if answer.none_yet() {
            self.wanted = Some((ear, answer));
            return;
        }
        if let Ok(producer) = answer.once() {
            let last = self.stored.keys().next_back().copied();
            assert!(producer.last_sequence() >= last, "{}: what is there is known", self.name);
            (self.given, self.producer) = (0, Some((ear, producer)));
        }
    }

    /// Publishes again what is to be, and then so many more: together, or one by one.
    fn publish(&mut self, more: u64) {
        let Some((_, producer)) = &mut self.producer else { return };
        for _ in 0..more {
            self.pending.push_back(self.next);
            self.next += 1;
        }
        let numbers = self.pending.iter().skip(self.given).copied();
        if more.is_multiple_of(2) {
            let mut all = numbers.map(|number| Publish::new(number, entry(self.name, number))).collect();
            let _pressure = producer.publish_all(&mut all);
        } else {
            publish(producer, numbers);
        }
        self.given = self.pending.len();
    }

    /// Dies, and knows only what it was told.
    fn crash(&mut self) {
        (self.producer, self.wanted) = (None, None);
    }
}

/// One that has joined.
struct Reader {
    mail: Mail,
    handle: ConsumerHandle,
    granted: u64,
    delivered: u64,
    /// What it has and has not acknowledged.
    has: Vec<Position>,
    /// The last one that it got, and how often all had come again by then.
    last: (Position, u64),
    /// Messages that it was given and is to say that they are written.
    unwritten: usize,
    is_slow: bool,
    is_closed: bool,
}

struct Run {
    random: Random,
    counts: Counts,
    house: House,
    /// Processes that do not know that they are dead.
    dead: Vec<(House, Topic)>,
    topic: Topic,
    subscription: Subscription,
    clients: Vec<Client>,
    readers: Vec<Reader>,
    joined: u64,
    acknowledged: BTreeSet<Position>,
}

fn options(completion: Policy, is_trimmed: bool) -> TopicOptions {
    let mut options = if is_trimmed { TopicOptions::default() } else { kept() };
    let mut deduplication = Deduplication::default();
    deduplication.entries = 5;
    options.deduplication = Some(deduplication);
    (options.ledger.max_entries_per_ledger, options.ledger.min_roll_age) = (7, Duration::ZERO);
    (options.max_pending_messages, options.ledger.completion) = (4, completion);
    options
}

fn subscribe(house: &House, topic: &Topic) -> Subscription {
    let mut options = SubscriptionOptions::new(SubscriptionType::Failover);
    (options.read_batch, options.takeover_delay) = (3, Duration::from_millis(5));
    (options.retry_first, options.retry_most) = (Duration::from_millis(1), SOON);
    house.try_subscribe(topic, options).unwrap()
}

impl Run {
    fn new(seed: u64) -> Self {
        // On whichever thread reads come back, and wherever from.
        let options =
            options(if seed.is_multiple_of(2) { Policy::Inline } else { Policy::Affine }, seed % 5 < 2);
        let house = if seed.is_multiple_of(3) { House::uncached(options) } else { House::new(options) };
        let topic = house.topic();
        let subscription = subscribe(&house, &topic);
        Self {
            random: Random::new(seed),
            counts: Counts::new(),
            house,
            dead: Vec::new(),
            topic,
            subscription,
            clients: NAMES.map(Client::new).into(),
            readers: Vec::new(),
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
                self.house.worker.run_next();
            }
            30..50 => {
                self.house.dispatcher.run_next();
            }
            50..70 => {
                let (client, more) = (self.random.below(3), self.random.below(4));
                let client = &mut self.clients[usize::try_from(client).unwrap()];
                client.look(&self.topic, &mut self.counts);
                client.publish(more);
            }
            70..72 => {
                let client = usize::try_from(self.random.below(3)).unwrap();
                self.clients[client].look(&self.topic, &mut self.counts);
                self.clients[client].crash();
                self.count("producers crash");
            }
            72..74 => self.fail(),
            74 if self.random.below(4) == 0 => self.seek(),
            74 => {
                let fails = self.random.below(2) == 0;
                self.house.shelf.fail(fails);
                self.counts.entry("reads fail").and_modify(|count| *count += u64::from(fails)).or_default();
            }
            75..76 => {
                self.house.shelf.hold_appends(true);
                self.count("storage waits");
            }
            76..79 => self.house.shelf.hold_appends(false),
            79..81 if self.readers.len() < 3 => self.join(),
            81..82 if !self.readers.is_empty() => {
                let reader = usize::try_from(self.random.below(self.readers.len() as u64)).unwrap();
                drop(self.readers.remove(reader));
                self.count("consumers leave");
            }
            82..95 if !self.readers.is_empty() => self.read(),
            95..97 => {
                self.house.timers.advance(Duration::from_millis(self.random.below(4)));
            }
            97 => {
                for (house, _) in &self.dead {
                    house.worker.run_next();
                    house.dispatcher.run_next();
                }
            }
            98 if self.random.below(8) == 0 => self.die(),
            99 if self.random.below(8) == 0 => self.unload(),
            _ => {}
        }
        self.look();
    }

    fn fail(&mut self) {
        let (passes, errors) = (self.random.below(3), 1 + self.random.below(4));
        let error = match self.random.below(3) {
            0 => StoreError::Full,
            1 => StoreError::Busy,
            _ => StoreError::Failed("planted".to_owned()),
        };
        let errors = (0..errors).map(|_| error.clone());
        self.house.shelf.fail_appends(usize::try_from(passes).unwrap(), errors);
        self.count("storage fails");
    }

    /// The subscription goes somewhere else, and its consumers with it.
    fn seek(&mut self) {
        let stored: Vec<_> = self.clients.iter().flat_map(|client| client.stored.values().copied()).collect();
        let at = usize::try_from(self.random.below(1 + stored.len() as u64)).unwrap();
        let to = stored.get(at).copied().unwrap_or(Position::EARLIEST);
        self.subscription.seek(to, Done::new(|_| ()));
        // These may come again.
        self.acknowledged.clear();
        self.count("subscriptions go elsewhere");
    }

    fn join(&mut self) {
        let mut options = ConsumerOptions::named(format!("{}", self.joined % 5));
        options.priority = i32::try_from(self.random.below(2)).unwrap();
        self.joined += 1;
        let mail = Mail::default();
        let handle = match self.subscription.consumer(options, mail.clone()) {
            Ok(handle) => handle,
            Err(SubscribeError::Moving) => return,
            Err(error) => panic!("{error}"),
        };
        let (has, is_slow) = (Vec::new(), self.random.below(4) == 0);
        mail.be_slow(is_slow);
        self.readers.push(Reader {
            mail,
            handle,
            granted: 0,
            delivered: 0,
            has,
            last: (Position::EARLIEST, 0),
            unwritten: 0,
            is_slow,
            is_closed: false,
        });
        self.count("consumers join");
    }

    /// A consumer gives permits, acknowledges, or has all come again.
    fn read(&mut self) {
        let (at, what) = (self.random.below(self.readers.len() as u64), self.random.below(20));
        let permits = u32::try_from(self.random.below(5)).unwrap();
        let most = usize::try_from(self.random.below(4)).unwrap();
        let reader = &mut self.readers[usize::try_from(at).unwrap()];
        match what {
            0..8 => {
                reader.handle.flow(permits);
                reader.granted += u64::from(permits);
            }
            8..18 => {
                let done: Vec<_> = reader.has.drain(..most.min(reader.has.len())).collect();
                if reader.handle.acknowledge(&done).is_ok() {
                    self.acknowledged.extend(done);
                }
            }
            18 => {
                reader.handle.redeliver(0);
                self.count("all comes again");
            }
            _ if reader.unwritten > 0 => {
                reader.unwritten -= 1;
                reader.handle.written();
            }
            _ => {}
        }
    }

    /// Looks at what consumers have got: no more than they gave permits for, and nothing that was acknowledged before it was asked for.
    fn look(&mut self) {
        for reader in &mut self.readers {
            for got in reader.mail.take() {
                match got {
                    Got::Entries(entries, permits, _) => {
                        assert_eq!(entries.len(), permits as usize);
                        reader.delivered += u64::from(permits);
                        reader.unwritten += usize::from(reader.is_slow);
                        assert!(reader.unwritten <= 1, "nothing more before that is written");
                    }
                    Got::Closed(why) => {
                        assert!(matches!(why, CloseReason::Unloaded | CloseReason::Moved), "{why}");
                        reader.is_closed = true;
                    }
                    Got::Active(_) => {}
                    Got::Ended => panic!("nothing has ended"),
                }
            }
            assert!(reader.delivered <= reader.granted, "{} of {}", reader.delivered, reader.granted);
            let rewinds = self.subscription.statistics().rewinds;
            for position in reader.mail.positions() {
                let (last, before) = std::mem::replace(&mut reader.last, (position, rewinds));
                assert!(position > last || before < rewinds, "{position} after {last}");
                reader.has.push(position);
            }
        }
        self.readers.retain(|reader| !reader.is_closed);
        self.look_for_who_waits();
    }

    /// Where nobody will do anything, there is nothing that might be delivered.
    fn look_for_who_waits(&mut self) {
        let statistics = self.subscription.statistics();
        if statistics.is_reading || !self.house.rests_for(SOON) {
            return;
        }
        for (reader, one) in self.readers.iter().zip(&statistics.consumers) {
            let is_ready = reader.granted > reader.delivered && reader.unwritten == 0;
            if one.is_active && is_ready {
                assert_eq!(statistics.unread, 0, "it waits for ever: {statistics:?}");
                *self.counts.entry("all is still").or_default() += 1;
            }
        }
    }

    /// The process dies; what it had acknowledged and not written comes again.
    fn die(&mut self) {
        self.house.shelf.hold_appends(false);
        self.house.shelf.fail(false);
        self.clients.iter_mut().for_each(Client::crash);
        self.readers.clear();
        let next = self.house.next();
        let topic = next.topic();
        let before = std::mem::replace(&mut self.house, next);
        self.dead.push((before, std::mem::replace(&mut self.topic, topic)));
        self.subscription = subscribe(&self.house, &self.topic);
        self.acknowledged.clear();
        self.count("processes die");
    }

    fn unload(&mut self) {
        self.house.shelf.hold_appends(false);
        self.house.shelf.fail(false);
        self.house.unload();
        self.look();
        self.topic = self.house.topic();
        self.subscription = subscribe(&self.house, &self.topic);
        self.readers.clear();
        self.count("topics unloaded");
    }

    /// Nothing is in the way any more: all that is pending is stored, and all that may be delivered is.
    fn settle(&mut self) {
        self.house.shelf.hold_appends(false);
        self.house.shelf.fail_appends(0, []);
        self.house.shelf.fail(false);
        for round in 0.. {
            self.house.wait(Duration::from_millis(10));
            for client in &mut self.clients {
                client.look(&self.topic, &mut self.counts);
                client.publish(0);
            }
            if self.clients.iter().all(|client| client.pending.is_empty()) {
                break;
            }
            assert!(round < 50, "a producer waits for ever");
        }
        for reader in &mut self.readers {
            (0..std::mem::take(&mut reader.unwritten)).for_each(|_| reader.handle.written());
            // Enough for all that there is, now and then.
            let permits = if self.random.below(3) == 0 { 100_000 } else { 0 };
            reader.handle.flow(permits);
            reader.granted += u64::from(permits);
        }
        self.house.wait(Duration::from_millis(10));
        self.look();
        let statistics = self.subscription.statistics();
        let is_active = |name: &str| statistics.consumers.iter().any(|one| one.is_active && one.name == name);
        for (number, reader) in self.readers.iter().enumerate() {
            let name = &statistics.consumers[number].name;
            if is_active(name) && statistics.consumers[number].is_active && reader.unwritten == 0 {
                let waits = reader.granted > reader.delivered && statistics.unread > 0;
                assert!(
                    !waits,
                    "{} of {} and {} to read",
                    reader.delivered, reader.granted, statistics.unread
                );
                if statistics.unread == 0 {
                    let has: BTreeSet<_> = reader.has.iter().copied().collect();
                    let has = has.difference(&self.acknowledged).count() as u64;
                    assert_eq!(statistics.backlog, has, "it has all that is not acknowledged");
                }
            }
        }
        assert!(
            self.readers.is_empty() || statistics.consumers.iter().filter(|one| one.is_active).count() == 1
        );
    }

    /// Reads all that is there: each message once, in its producer's order, where it was told to be.
    fn check(&mut self) {
        self.settle();
        let cursor = self.topic.ledger().cursor(Position::EARLIEST, || ());
        let mut there: BTreeMap<String, Vec<(u64, Position)>> = BTreeMap::new();
        while cursor.wait() == Wait::More {
            let (tell, told) = std::sync::mpsc::channel();
            cursor.read(100, Vec::new(), move |read| tell.send(read).unwrap());
            self.house.run();
            for entry in told.recv().unwrap().unwrap() {
                let metadata = folio_wire::Entry::parse(&entry.payload).unwrap().metadata;
                let all = there.entry(metadata.producer_name.to_owned()).or_default();
                all.push((metadata.sequence_id, entry.position));
            }
        }
        let is_trimmed = self.topic.options().ledger.retention_time.is_some();
        for client in &self.clients {
            let there = there.remove(client.name).unwrap_or_default();
            let numbers: Vec<_> = there.iter().map(|(number, _)| *number).collect();
            // The first ones may have gone.
            let gone = if is_trimmed { client.next - numbers.len() as u64 } else { 0 };
            *self.counts.entry("messages gone").or_default() += gone;
            assert_eq!(
                numbers,
                (gone..client.next).collect::<Vec<_>>(),
                "{}: each once, in order",
                client.name
            );
            for (number, position) in client.stored.range(gone..) {
                let at = usize::try_from(number - gone).unwrap();
                assert_eq!(there[at].1, *position, "{} {number}", client.name);
            }
        }
    }

    fn all(mut self) -> Counts {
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

/// P2, P3, P4, P5, U1, U4, U5, U7, U8, A1, A2, A3, A4, A6, F1, F4, G27, G45: whatever the schedule and the faults are.
#[test]
fn nothing_is_lost_or_there_twice_and_nobody_waits_for_ever() {
    let kinds = [
        "messages",
        "messages gone",
        "duplicates",
        "not stored",
        "closed",
        "producers crash",
        "storage fails",
        "storage waits",
        "consumers join",
        "consumers leave",
        "all comes again",
        "processes die",
        "topics unloaded",
        "reads fail",
        "subscriptions go elsewhere",
        "all is still",
    ];
    run_seeds(SEEDS, &kinds, |seed| Run::new(seed).all());
}
