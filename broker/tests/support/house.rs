//! A broker whose executors, clock and storage the test has in its hand, and producers that remember.

use std::time::Duration;

use bytes::Bytes;
use folio_broker::{
    Batch, Broker, BrokerOptions, BrokerParts, CloseReason, Consumer, ConsumerHandle, ConsumerOptions,
    Dispatchers, Producer, ProducerError, ProducerListener, ProducerOptions, Publish, PublishError,
    Published, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType, Topic, TopicError,
    TopicOptions, WriteStatus,
};
use folio_ledger::storage::{self, Change, Expected, MemoryMetadata, MetadataStore};
use folio_ledger::{
    CacheManager, Done, FactoryParts, LedgerFactory, LedgerOptions, Position, Unanswered, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Executor, Job, Mutex, Rejected, SerialExecutor, arc_dyn};
use folio_wire::{Entry, Metadata};

use super::metadata::LimitedMetadata;
use super::{Shelf, manager};

/// What a producer has heard, in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Heard {
    Told(u64, Result<Published, PublishError>),
    Resumed,
    Closed(CloseReason),
}

type Hook = dyn Fn(&Heard) + Send + Sync;

/// Hears of messages, and remembers.
#[derive(Clone, Default)]
pub(crate) struct Ear(Arc<Inner>);

#[derive(Default)]
struct Inner {
    heard: Mutex<Vec<Heard>>,
    is_dead: Mutex<bool>,
    hook: Mutex<Option<Arc<Hook>>>,
}

impl Ear {
    pub(crate) fn take(&self) -> Vec<Heard> {
        std::mem::take(&mut *self.0.heard.lock())
    }

    /// Nobody is there any more.
    pub(crate) fn die(&self) {
        *self.0.is_dead.lock() = true;
    }

    /// Has this called with all that is heard.
    pub(crate) fn hook(&self, hook: impl Fn(&Heard) + Send + Sync + 'static) {
        *self.0.hook.lock() = Some(folio_sync::arc_dyn!(hook => Hook));
    }

    fn hear(&self, heard: &Heard) {
        self.0.heard.lock().push(heard.clone());
        let hook = self.0.hook.lock().clone();
        if let Some(hook) = hook {
            hook(heard);
        }
    }
}

impl ProducerListener for Ear {
    fn published(&self, sequence: u64, told: Result<Published, PublishError>, _at: Instant) {
        self.hear(&Heard::Told(sequence, told));
    }

    fn resumed(&self) {
        self.hear(&Heard::Resumed);
    }

    fn closed(&self, why: CloseReason) {
        self.hear(&Heard::Closed(why));
    }

    fn is_alive(&self) -> bool {
        !*self.0.is_dead.lock()
    }
}

/// Told to be stored, in the first ledger that a topic has.
pub(crate) fn stored(sequence: u64, entry: i64) -> Heard {
    Heard::Told(sequence, Ok(Published::At(Position { ledger: 0, entry })))
}

/// What a consumer got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Got {
    /// Entries of these numbers, for so many permits, of this epoch.
    Entries(Vec<i64>, u32, u64),
    Active(bool),
    Ended,
    Closed(CloseReason),
}

/// A consumer that remembers.
#[derive(Clone, Default)]
pub(crate) struct Mail(Arc<Letters>);

#[derive(Default)]
struct Letters {
    got: Mutex<Vec<Got>>,
    positions: Mutex<Vec<Position>>,
    again: Mutex<Vec<(i64, u32)>>,
    /// What is delivered is written later.
    is_slow: Mutex<bool>,
    is_dead: Mutex<bool>,
}

impl Mail {
    pub(crate) fn take(&self) -> Vec<Got> {
        std::mem::take(&mut *self.0.got.lock())
    }

    /// The numbers of the entries that came since the last look.
    pub(crate) fn entries(&self) -> Vec<i64> {
        let entries = |got| if let Got::Entries(entries, ..) = got { entries } else { Vec::new() };
        self.take().into_iter().flat_map(entries).collect()
    }

    /// Where all that came is, since the last look.
    pub(crate) fn positions(&self) -> Vec<Position> {
        std::mem::take(&mut *self.0.positions.lock())
    }

    /// Entries that had come before, and how often, since the last look.
    pub(crate) fn again(&self) -> Vec<(i64, u32)> {
        std::mem::take(&mut *self.0.again.lock())
    }

    pub(crate) fn be_slow(&self, is_slow: bool) {
        *self.0.is_slow.lock() = is_slow;
    }

    pub(crate) fn die(&self) {
        *self.0.is_dead.lock() = true;
    }
}

impl Consumer for Mail {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        let positions = batch.messages.iter().map(|message| message.position);
        self.0.positions.lock().extend(positions.clone());
        assert!([0, batch.messages.len()].contains(&batch.redeliveries.len()));
        let again = positions.clone().zip(batch.redeliveries).filter(|(_, count)| **count > 0);
        self.0.again.lock().extend(again.map(|(position, count)| (position.entry, *count)));
        let entries = positions.map(|position| position.entry).collect();
        self.0.got.lock().push(Got::Entries(entries, batch.permits, batch.epoch));
        if *self.0.is_slow.lock() { WriteStatus::Later } else { WriteStatus::On }
    }

    fn active(&self, is_active: bool) {
        self.0.got.lock().push(Got::Active(is_active));
    }

    fn ended(&self) {
        self.0.got.lock().push(Got::Ended);
    }

    fn closed(&self, why: CloseReason) {
        self.0.got.lock().push(Got::Closed(why));
    }

    fn is_alive(&self) -> bool {
        !*self.0.is_dead.lock()
    }
}

/// The answer to a question, once it has come.
pub(crate) struct Answer<A>(Arc<Mutex<Vec<A>>>);

impl<A> Answer<A> {
    /// The only one that has come.
    #[track_caller]
    pub(crate) fn once(&self) -> A {
        let mut answers = std::mem::take(&mut *self.0.lock());
        assert_eq!(answers.len(), 1, "it is answered once");
        answers.remove(0)
    }

    pub(crate) fn none_yet(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// Asks something that is answered by a `Done`.
pub(crate) fn ask<A: Send + 'static, E: Unanswered + Send + 'static>(
    ask: impl FnOnce(Done<A, E>),
) -> Answer<Result<A, E>> {
    let answers = Arc::new(Mutex::new(Vec::new()));
    let tells = Arc::clone(&answers);
    ask(Done::new(move |answer| tells.lock().push(answer)));
    Answer(answers)
}

/// A stored entry of this producer.
pub(crate) fn entry(producer: &str, sequence: u64) -> Bytes {
    entry_at(producer, sequence, 0)
}

pub(crate) fn entry_at(producer: &str, sequence: u64, publish_time_ms: u64) -> Bytes {
    let metadata = Metadata::new(producer, sequence, publish_time_ms);
    Entry::new(metadata, b"message").encode().expect("it can be written").into()
}

type Happens = Box<dyn FnOnce() + Send>;

/// An executor that lets something happen as it is given a job: between two steps of whoever gives it.
#[derive(Clone)]
pub(crate) struct Porch(ManualExecutor, Arc<Mutex<Option<Happens>>>);

impl Porch {
    fn before(executor: &ManualExecutor) -> Self {
        Self(executor.clone(), Arc::new(Mutex::new(None)))
    }

    /// Has this happen once, before the next job is taken.
    pub(crate) fn once(&self, happens: impl FnOnce() + Send + 'static) {
        *self.1.lock() = Some(Box::new(happens));
    }

    fn pass(&self) {
        let happens = self.1.lock().take();
        if let Some(happens) = happens {
            happens();
        }
    }
}

impl Executor for Porch {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.pass();
        self.0.submit(job)
    }
}

impl SerialExecutor for Porch {
    fn is_current(&self) -> bool {
        self.0.is_current()
    }

    fn resubmit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.pass();
        self.0.resubmit(job)
    }
}

/// A clock that can be made to panic.
#[derive(Clone)]
pub(crate) struct FaultyClock(ManualClock, Arc<Mutex<bool>>);

impl FaultyClock {
    pub(crate) fn panic_once(&self) {
        *self.1.lock() = true;
    }
}

impl Clock for FaultyClock {
    fn now(&self) -> Instant {
        if std::mem::take(&mut *self.1.lock()) {
            super::go_off();
        }
        self.0.now()
    }

    fn coarse(&self) -> Instant {
        self.0.coarse()
    }

    fn wall(&self) -> std::time::SystemTime {
        self.0.wall()
    }
}

/// One process, so to speak: a broker over stores that outlive it.
pub(crate) struct House {
    pub(crate) before_worker: Porch,
    pub(crate) before_dispatcher: Porch,
    pub(crate) worker: ManualExecutor,
    pub(crate) dispatcher: ManualExecutor,
    pub(crate) clock: ManualClock,
    pub(crate) broker_clock: FaultyClock,
    pub(crate) timers: ManualTimers,
    pub(crate) shelf: Shelf,
    pub(crate) broker: Broker,
    metadata: Arc<MemoryMetadata>,
    /// The number of metadata commits that this broker may still make.
    pub(crate) commits_left: Arc<Mutex<usize>>,
    cached: u64,
    /// Whether the builder started the broker.
    is_built: bool,
    pub(crate) cache: CacheManager<Bytes>,
}

/// Options of topics that keep all of their messages.
pub(crate) fn kept() -> TopicOptions {
    let mut options = TopicOptions::default();
    (options.ledger.retention_time, options.ledger.retention_bytes) = (None, None);
    options
}

impl House {
    pub(crate) fn new(topic: TopicOptions) -> Self {
        let mut options = BrokerOptions::default();
        options.topic = topic;
        Self::with(options)
    }

    pub(crate) fn with(options: BrokerOptions) -> Self {
        Self::over((Shelf::default(), Arc::new(MemoryMetadata::new())), (1 << 20, false), options)
    }

    /// Starts the broker through its builder, so that it unloads and expires topics in the background.
    pub(crate) fn built(topic: TopicOptions) -> Self {
        let options = BrokerOptions { topic, ..BrokerOptions::default() };
        Self::over((Shelf::default(), Arc::new(MemoryMetadata::new())), (1 << 20, true), options)
    }

    /// Nothing is cached.
    pub(crate) fn uncached(topic: TopicOptions) -> Self {
        Self::with_cache(topic, 0)
    }

    pub(crate) fn with_cache(topic: TopicOptions, bytes: u64) -> Self {
        let mut options = BrokerOptions::default();
        options.topic = topic;
        Self::over((Shelf::default(), Arc::new(MemoryMetadata::new())), (bytes, false), options)
    }

    fn over(
        (shelf, metadata): (Shelf, Arc<MemoryMetadata>),
        (cached, is_built): (u64, bool),
        mut options: BrokerOptions,
    ) -> Self {
        let (worker, clock) = (ManualExecutor::new(), ManualClock::new());
        // No thread of others has a part in it.
        options.topic.ledger.overflow = Some(arc_dyn!(worker.clone() => dyn Executor));
        let (timers, cache) = (ManualTimers::new(&clock), manager(&clock, cached));
        let dispatcher = ManualExecutor::new();
        let [before_worker, before_dispatcher] = [&worker, &dispatcher].map(Porch::before);
        let workers = Workers::one(before_worker.clone());
        let commits_left = Arc::new(Mutex::new(usize::MAX));
        let limited = LimitedMetadata(Arc::clone(&metadata), Arc::clone(&commits_left));
        let parts = FactoryParts::new(shelf.clone(), limited, &cache, timers.clone(), workers);
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).expect("the options are good");
        let broker_clock = FaultyClock(clock.clone(), Arc::default());
        let dispatchers = Dispatchers::one(before_dispatcher.clone());
        let parts = BrokerParts::new(&factory, dispatchers, timers.clone(), broker_clock.clone());
        let broker = if is_built {
            Broker::builder().options(options).with_parts(parts).expect("the options are good")
        } else {
            Broker::new(options, parts).expect("the options are good")
        };
        Self {
            before_worker,
            before_dispatcher,
            worker,
            dispatcher,
            clock,
            broker_clock,
            timers,
            shelf,
            broker,
            metadata,
            commits_left,
            cached,
            is_built,
            cache,
        }
    }

    /// The next process, while this one has not ended.
    pub(crate) fn next(&self) -> Self {
        Self::over(
            (self.shelf.clone(), Arc::clone(&self.metadata)),
            (self.cached, self.is_built),
            self.broker.options(),
        )
    }

    /// Returns the number of entries that the log holds for `topic`, without opening it.
    pub(crate) fn stored_entries(&self, topic: &str) -> i64 {
        let ledgers = ask(|done| storage::LogStorage::list(&self.shelf, topic, done)).once();
        ledgers.expect("memory lists").iter().map(|ledger| ledger.last + 1).sum()
    }

    /// Damages what is kept of a cursor.
    pub(crate) fn damage(&self, cursor: &'static str) {
        let metadata = Arc::clone(&self.metadata);
        self.metadata.list(
            "cursors/",
            storage::Done::new(move |keys: Result<Vec<(String, u64)>, _>| {
                let (key, _) = keys
                    .expect("memory lists")
                    .into_iter()
                    .find(|(key, _)| key.ends_with(cursor))
                    .expect("it is kept");
                let change =
                    Change { key, expected: Expected::Any, value: Some(Bytes::from_static(b"\x01nonsense")) };
                metadata.commit(vec![change], storage::Done::new(|made| assert!(made.is_ok())));
            }),
        );
    }

    /// Runs all that there is to do, which must have an end.
    #[track_caller]
    pub(crate) fn run(&self) {
        let mut jobs = 0;
        loop {
            let before = jobs;
            for executor in [&self.worker, &self.dispatcher] {
                while executor.run_next() {
                    jobs += 1;
                    assert!(jobs < 5_000, "there is always something to do");
                }
            }
            if jobs == before {
                return;
            }
        }
    }

    /// Whether nobody has anything to do, nor will have within this time.
    pub(crate) fn rests_for(&self, time: Duration) -> bool {
        let until = self.clock.now() + time;
        self.worker.queued() + self.dispatcher.queued() == 0
            && self.timers.next_due().is_none_or(|due| due > until)
    }

    /// Lets time pass, and runs what is due.
    #[track_caller]
    pub(crate) fn wait(&self, time: Duration) {
        self.timers.advance(time);
        self.run();
    }

    /// The time of day in minutes since 1970.
    pub(crate) fn clock_minutes(&self) -> u64 {
        let wall = self.clock.wall();
        wall.duration_since(std::time::UNIX_EPOCH).expect("it is later").as_secs() / 60
    }

    pub(crate) fn try_topic(&self) -> Result<Topic, TopicError> {
        let opened = ask(|done| self.broker.topic("orders", done));
        self.run();
        opened.once()
    }

    #[track_caller]
    pub(crate) fn topic(&self) -> Topic {
        self.try_topic().expect("it opens")
    }

    #[track_caller]
    pub(crate) fn unload(&self) {
        let closed = ask(|done| self.broker.unload("orders", done));
        self.run();
        assert_eq!(closed.once(), Ok(()));
    }
}

/// Who has a broker drops what still waits, which would keep all of it.
impl Drop for House {
    fn drop(&mut self) {
        drop(self.timers.close());
        for executor in [&self.worker, &self.dispatcher] {
            while let Some(job) = executor.take_next() {
                drop(job);
            }
        }
    }
}

/// Asks for a producer.
pub(crate) fn wants(
    topic: &Topic,
    options: ProducerOptions,
) -> (Ear, Answer<Result<Producer, ProducerError>>) {
    let ear = Ear::default();
    let answer = ask(|done| topic.producer(options, ear.clone(), done));
    (ear, answer)
}

/// A producer of this name, which is there at once.
#[track_caller]
pub(crate) fn producer(topic: &Topic, name: &str) -> (Ear, Producer) {
    let (ear, answer) = wants(topic, ProducerOptions::named(name));
    (ear, answer.once().expect("nobody minds"))
}

/// Publishes messages of these numbers.
pub(crate) fn publish(producer: &mut Producer, sequences: impl IntoIterator<Item = u64>) {
    for sequence in sequences {
        let message = Publish::new(sequence, entry(producer.name(), sequence));
        let _goes_on = producer.publish(message);
    }
}

/// Publishes a message that says something more.
pub(crate) fn send<'a>(producer: &mut Producer, sequence: u64, say: impl FnOnce(&mut Metadata<'a>)) {
    let mut metadata = Metadata::new("producer", sequence, 0);
    say(&mut metadata);
    let entry = Entry::new(metadata, b"message").encode().expect("it can be written");
    let _goes_on = producer.publish(Publish::new(sequence, entry.into()));
}

/// Publishes messages, by one key each of so many in turn.
pub(crate) fn send_keyed(producer: &mut Producer, sequences: std::ops::Range<u64>, keys: u64) {
    for sequence in sequences {
        let key = (sequence % keys).to_string();
        send(producer, sequence, |metadata| metadata.ordering_key = Some(key.as_bytes()));
    }
}

/// Entries that carry several messages.
pub(crate) fn batch(producer: &str, sequence: u64, messages: u32) -> Publish {
    let mut metadata = Metadata::new(producer, sequence, 0);
    metadata.messages_in_batch = Some(messages);
    let entry = Entry::new(metadata, b"several").encode().expect("it can be written");
    let mut batch = Publish::new(sequence, entry.into());
    (batch.messages, batch.highest_sequence) = (messages, sequence + u64::from(messages) - 1);
    batch
}

impl House {
    /// A topic with so many messages.
    pub(crate) fn topic_of(&self, messages: u64) -> (Topic, Producer) {
        let topic = self.topic();
        let (_, mut one) = producer(&topic, "one");
        publish(&mut one, 0..messages);
        self.run();
        (topic, one)
    }

    pub(crate) fn try_subscribe(
        &self,
        topic: &Topic,
        options: SubscriptionOptions,
    ) -> Result<Subscription, SubscribeError> {
        let subscribed = ask(|done| topic.subscribe("billing", options, done));
        self.run();
        subscribed.once()
    }

    /// Another subscription.
    #[track_caller]
    pub(crate) fn subscribe_to(&self, topic: &Topic, name: &str, kind: SubscriptionType) -> Subscription {
        let subscribed = ask(|done| topic.subscribe(name, SubscriptionOptions::new(kind), done));
        self.run();
        subscribed.once().expect("nobody minds")
    }

    #[track_caller]
    pub(crate) fn subscribe(&self, topic: &Topic, kind: SubscriptionType) -> Subscription {
        self.try_subscribe(topic, SubscriptionOptions::new(kind)).expect("nobody minds")
    }
}

/// A consumer joins, and gives permits.
#[track_caller]
pub(crate) fn join(subscription: &Subscription, name: &str, permits: u32) -> (Mail, ConsumerHandle) {
    let (mail, options) = (Mail::default(), ConsumerOptions::named(name));
    let handle = subscription.consumer(options, mail.clone()).expect("there is a place");
    handle.flow(permits);
    (mail, handle)
}
