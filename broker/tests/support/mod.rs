//! Consumers that remember, storage that fails on demand, and a topic whose executors the test steps.
#![allow(dead_code, reason = "each test binary uses a part")]

pub(crate) mod clients;
pub(crate) mod house;
mod metadata;
pub(crate) mod remote;
pub(crate) mod seeds;

use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folio_broker::{
    AckError, Batch, Broker, BrokerOptions, BrokerParts, CloseReason, Consumer, ConsumerHandle,
    ConsumerOptions, Dispatchers, KeyShared, Message, PayloadFormat, Producer, ProducerListener,
    ProducerOptions, Publish, PublishError, Published, SubscribeError, Subscription, SubscriptionOptions,
    SubscriptionType, Topic, TopicOptions, WriteStatus,
};
use folio_ledger::storage::{
    Append, Appended, Capabilities, Done, LedgerInfo, LogStorage, MemoryMetadata, MemoryStorage, ReadLimits,
    StoreError,
};
use folio_ledger::{
    CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, Position, ReadError, Unanswered,
    Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Instant as Moment;
use folio_sync::timers::{ThreadTimers, Timers};
use folio_sync::{Arc, Executor, Mutex, SerialExecutor, arc_dyn};

/// Waits until something is so.
#[track_caller]
pub(crate) fn until(what: &str, so: impl Fn() -> bool) {
    let began = Instant::now();
    while !so() {
        assert!(began.elapsed() < Duration::from_secs(60), "waited too long until {what}");
        std::thread::yield_now();
    }
}

/// Panics without the noise of a panic hook.
pub(crate) fn go_off() -> ! {
    resume_unwind(Box::new("planted"));
}

/// A payload that panics as it is dropped.
pub(crate) struct Bomb(pub(crate) Bytes);

impl AsRef<[u8]> for Bomb {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Bomb {
    fn drop(&mut self) {
        go_off();
    }
}

/// Where an entry of the first ledger is.
pub(crate) const fn at(entry: i64) -> Position {
    Position { ledger: 0, entry }
}

/// Where each of these is.
pub(crate) fn at_each(entries: impl IntoIterator<Item = i64>) -> Vec<Position> {
    entries.into_iter().map(at).collect()
}

/// A payload: its key, and its number in the topic.
pub(crate) fn payload(key: u32, number: i64) -> Bytes {
    Bytes::from(format!("{key}:{number}"))
}

/// The key of a payload, for the broker.
pub(crate) fn key_of(payload: &[u8]) -> &[u8] {
    payload.split(|byte| *byte == b':').next().unwrap_or(payload)
}

/// What a payload says: its key, and its number.
pub(crate) fn parse(payload: &[u8]) -> (u32, i64) {
    let text = std::str::from_utf8(payload).expect("payloads are text");
    let (key, number) = text.split_once(':').expect("payloads have a key");
    (key.parse().expect("keys are numbers"), number.parse().expect("numbers are numbers"))
}

/// By key, as above, among as many consumers as join.
pub(crate) const KEY_SHARED: SubscriptionType = SubscriptionType::KeyShared(KeyShared::by(key_of));

type Hook = dyn Fn(&mut Vec<Message>) + Send + Sync;

/// A consumer that remembers.
#[derive(Default)]
pub(crate) struct Inbox {
    received: Mutex<Vec<Message>>,
    calls: Mutex<usize>,
    ended: Mutex<usize>,
    failures: Mutex<Vec<ReadError>>,
    on_deliver: Mutex<Option<Arc<Hook>>>,
    on_failure: Mutex<Option<Arc<dyn Fn() + Send + Sync>>>,
}

impl Inbox {
    pub(crate) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Has this called in each delivery, after it was noted.
    pub(crate) fn on_deliver(&self, hook: impl Fn(&mut Vec<Message>) + Send + Sync + 'static) {
        let hook: Arc<Hook> = arc_dyn!(hook => Hook);
        let before = self.on_deliver.lock().replace(hook);
        drop(before);
    }

    /// Has this called in each failure, after it was noted.
    pub(crate) fn on_failure(&self, hook: impl Fn() + Send + Sync + 'static) {
        let before = self.on_failure.lock().replace(arc_dyn!(hook => dyn Fn() + Send + Sync));
        drop(before);
    }

    /// Lets go of what its hooks hold.
    pub(crate) fn unhook(&self) {
        let hooks = (self.on_deliver.lock().take(), self.on_failure.lock().take());
        drop(hooks);
    }

    /// The entry numbers of what was received.
    pub(crate) fn entries(&self) -> Vec<i64> {
        self.received.lock().iter().map(|message| message.position.entry).collect()
    }

    pub(crate) fn received(&self) -> Vec<Message> {
        self.received.lock().clone()
    }

    pub(crate) fn count(&self) -> usize {
        self.received.lock().len()
    }

    pub(crate) fn calls(&self) -> usize {
        *self.calls.lock()
    }

    pub(crate) fn ends(&self) -> usize {
        *self.ended.lock()
    }

    pub(crate) fn failures(&self) -> Vec<ReadError> {
        std::mem::take(&mut *self.failures.lock())
    }
}

impl Consumer for Inbox {
    fn deliver(&self, Batch { messages, .. }: Batch<'_>) -> WriteStatus {
        assert!(!messages.is_empty(), "there is something to deliver");
        *self.calls.lock() += 1;
        self.received.lock().extend_from_slice(messages);
        let hook = self.on_deliver.lock().clone();
        if let Some(hook) = hook {
            hook(messages);
        }
        WriteStatus::On
    }

    fn closed(&self, _why: CloseReason) {
        *self.ended.lock() += 1;
    }

    fn ended(&self) {
        *self.ended.lock() += 1;
        if self.on_deliver.lock().is_some() {
            go_off();
        }
    }

    fn read_failed(&self, error: &ReadError) {
        self.failures.lock().push(error.clone());
        let hook = self.on_failure.lock().clone();
        if let Some(hook) = hook {
            hook();
        }
    }
}

/// A subscription without a name, and all of its consumers.
pub(crate) struct Subscribed {
    pub(crate) subscription: Subscription,
    pub(crate) handles: Vec<ConsumerHandle>,
}

impl Subscribed {
    pub(crate) fn new(
        topic: &Topic,
        mut options: SubscriptionOptions,
        all: Vec<Arc<impl Consumer>>,
    ) -> Result<Self, SubscribeError> {
        options.is_durable = false;
        let subscription = told(|done| topic.subscribe("", options, done), || ())?;
        let join = |consumer| subscription.consumer(ConsumerOptions::default(), consumer);
        let handles = all.into_iter().map(join).collect::<Result<_, _>>()?;
        Ok(Self { subscription, handles })
    }

    pub(crate) fn flow(&self, consumer: usize, permits: u32) {
        self.handles[consumer].flow(permits);
    }

    pub(crate) fn acknowledge(&self, positions: impl AsRef<[Position]>) -> Result<u64, AckError> {
        self.handles[0].acknowledge(positions)
    }

    pub(crate) fn unread(&self) -> u64 {
        self.subscription.unread()
    }

    pub(crate) fn delivered(&self) -> u64 {
        self.subscription.statistics().delivered
    }

    pub(crate) fn held(&self) -> u64 {
        self.subscription.statistics().held
    }

    pub(crate) fn first_unacked(&self) -> Position {
        self.subscription.first_unacked()
    }

    /// All consumers leave.
    pub(crate) fn close(&self) {
        self.handles.iter().for_each(ConsumerHandle::close);
    }
}

type Upgrade = dyn Fn() -> Option<Arc<Subscribed>> + Send + Sync;

/// A subscription that its own consumers use without keeping it.
#[derive(Clone, Default)]
pub(crate) struct Place(Arc<Mutex<Option<Arc<Upgrade>>>>);

impl Place {
    pub(crate) fn set(&self, subscription: &Arc<Subscribed>) {
        let weak = Arc::downgrade(subscription);
        let before = self.0.lock().replace(arc_dyn!(move || weak.upgrade() => Upgrade));
        drop(before);
    }

    /// The subscription, which must be there.
    pub(crate) fn get(&self) -> Arc<Subscribed> {
        let upgrade = self.0.lock().clone().expect("it was set before anything is delivered");
        upgrade().expect("it is kept while it delivers")
    }
}

/// Publishers that want to hear nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deaf;

impl ProducerListener for Deaf {
    fn published(&self, _sequence: u64, _told: Result<Published, PublishError>, _at: Moment) {}
}

/// A topic with a producer that any thread uses.
pub(crate) struct Stage {
    pub(crate) topic: Topic,
    producer: Mutex<(Producer, u64)>,
}

impl Stage {
    /// The producer is there at once.
    pub(crate) fn new(topic: Topic) -> Self {
        let producer = told(|done| topic.producer(ProducerOptions::default(), Deaf, done), || ());
        Self { topic, producer: Mutex::new((producer.expect("nobody else publishes"), 0)) }
    }

    pub(crate) fn publish(&self, payload: Bytes) {
        let (producer, sequence) = &mut *self.producer.lock();
        *sequence += 1;
        let _nobody_waits = producer.publish(Publish::new(*sequence, payload));
    }

    /// Ends it after what was published.
    pub(crate) fn end(&self) {
        self.topic.terminate(folio_ledger::Done::new(|_| ()));
    }
}

impl std::ops::Deref for Stage {
    type Target = Topic;

    fn deref(&self) -> &Topic {
        &self.topic
    }
}

type Wrap = fn(Bytes) -> Bytes;
type HeldRead = (i64, i64, ReadLimits, Done<Vec<Bytes>>);

/// A store in memory whose reads fail on demand, and are counted.
#[derive(Clone, Default)]
pub(crate) struct Shelf(Arc<Inner>);

#[derive(Default)]
struct Inner {
    memory: MemoryStorage,
    fails: Mutex<bool>,
    /// Reads that are not answered yet, if they are to wait.
    waiting: Mutex<Option<Vec<HeldRead>>>,
    panics_after_reads: Mutex<bool>,
    reads: Mutex<Vec<(i64, usize)>>,
    /// What is made of payloads that are read, if they are not as they were written.
    wraps: Mutex<Option<Wrap>>,
    appends: Mutex<Appends>,
}

/// What becomes of appends.
#[derive(Default)]
struct Appends {
    /// So many are let through, then as many fail as there are errors.
    passes: usize,
    fails: Vec<StoreError>,
    /// Those that wait, if they are to.
    held: Option<Vec<(Append, Done<Appended>)>>,
}

impl Shelf {
    /// Lets some appends through, and fails those behind.
    pub(crate) fn fail_appends(&self, passes: usize, errors: impl IntoIterator<Item = StoreError>) {
        let mut appends = self.0.appends.lock();
        (appends.passes, appends.fails) = (passes, errors.into_iter().collect());
    }

    /// Has appends wait from now on, or lets those go that do.
    pub(crate) fn hold_appends(&self, holds: bool) {
        let held = std::mem::replace(&mut self.0.appends.lock().held, holds.then(Vec::new));
        for (append, done) in held.into_iter().flatten() {
            self.append(append, done);
        }
    }

    pub(crate) fn fail(&self, fails: bool) {
        *self.0.fails.lock() = fails;
    }

    /// Has reads wait from now on, or drops those that do.
    pub(crate) fn wait(&self, waits: bool) {
        let dropped = std::mem::replace(&mut *self.0.waiting.lock(), waits.then(Vec::new));
        drop(dropped);
    }

    /// Returns the number of reads that are waiting.
    pub(crate) fn held_reads(&self) -> usize {
        self.0.waiting.lock().as_ref().map_or(0, Vec::len)
    }

    /// Answers the reads that are waiting. Later reads still wait.
    pub(crate) fn answer_reads(&self) {
        let held = self.0.waiting.lock().as_mut().map(std::mem::take);
        for read in held.into_iter().flatten() {
            self.answer(read);
        }
    }

    /// Makes each read panic after it has completed.
    pub(crate) fn panic_after_reads(&self) {
        *self.0.panics_after_reads.lock() = true;
    }

    fn answer(&self, (ledger, first, limits, done): HeldRead) {
        if *self.0.fails.lock() {
            return done.complete(Err(StoreError::Failed("planted".to_owned())));
        }
        let wraps = *self.0.wraps.lock();
        let done = match wraps {
            Some(wraps) => Done::new(move |read: Result<Vec<Bytes>, _>| {
                done.complete(read.map(|read| read.into_iter().map(wraps).collect()));
            }),
            None => done,
        };
        self.0.memory.read(ledger, first, limits, done);
    }

    /// Has readers get this of each payload.
    pub(crate) fn wrap(&self, wraps: Wrap) {
        *self.0.wraps.lock() = Some(wraps);
    }

    /// The first entry and the length of each read so far.
    pub(crate) fn reads(&self) -> Vec<(i64, usize)> {
        std::mem::take(&mut *self.0.reads.lock())
    }
}

/// The error of storage that fails.
pub(crate) fn broken() -> ReadError {
    ReadError::Storage(StoreError::Failed("planted".to_owned()))
}

impl LogStorage for Shelf {
    fn capabilities(&self) -> Capabilities {
        self.0.memory.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        self.0.memory.create(group, ledger, epoch, done);
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        let mut appends = self.0.appends.lock();
        if let Some(held) = &mut appends.held {
            return held.push((append, done));
        }
        if appends.passes > 0 {
            appends.passes -= 1;
        } else if !appends.fails.is_empty() {
            let error = appends.fails.remove(0);
            drop(appends);
            return done.complete(Err(error));
        }
        drop(appends);
        self.0.memory.append(append, done);
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        self.0.reads.lock().push((first, limits.entries));
        if let Some(waiting) = &mut *self.0.waiting.lock() {
            return waiting.push((ledger, first, limits, done));
        }
        self.answer((ledger, first, limits, done));
        if *self.0.panics_after_reads.lock() {
            go_off();
        }
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.0.memory.last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.0.memory.close(ledger, epoch, done);
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.0.memory.recover(ledger, epoch, done);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.0.memory.delete(ledger, epoch, done);
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        self.0.memory.list(group, done);
    }
}

/// What caches; nobody runs its passes.
pub(crate) fn manager(clock: &ManualClock, budget: u64) -> CacheManager<Bytes> {
    let mut options = CacheOptions::default();
    options.budget = budget;
    manager_of(clock, options)
}

fn manager_of(clock: &ManualClock, options: CacheOptions) -> CacheManager<Bytes> {
    let manager = CacheManager::new(options, ManualExecutor::new(), ManualTimers::new(clock), clock.clone());
    manager.expect("the options are good")
}

/// What opens topics of this store on this worker.
pub(crate) fn factory(
    log: impl LogStorage,
    cache: &CacheManager<Bytes>,
    timers: &ManualTimers,
    worker: impl SerialExecutor + 'static,
) -> LedgerFactory {
    let parts = FactoryParts::new(log, MemoryMetadata::new(), cache, timers.clone(), Workers::one(worker));
    LedgerFactory::new(LedgerOptions::default(), parts).expect("the options are good")
}

/// What comes of a question, once what answers it has run.
#[track_caller]
pub(crate) fn told<T: Send + 'static, E: Unanswered + Send + 'static>(
    ask: impl FnOnce(folio_ledger::Done<T, E>),
    run: impl FnOnce(),
) -> Result<T, E> {
    let (tell, told) = mpsc::channel();
    // Who waits for it may have given up.
    ask(folio_ledger::Done::new(move |answer| tell.send(answer).unwrap_or_default()));
    run();
    told.recv_timeout(Duration::from_secs(60)).expect("it is told")
}

/// Options of topics whose payloads are anything.
pub(crate) fn raw() -> TopicOptions {
    let mut options = TopicOptions::default();
    options.contents = PayloadFormat::Raw;
    options
}

/// A broker over this factory.
pub(crate) fn broker(
    factory: &LedgerFactory,
    dispatcher: impl Executor + 'static,
    timers: impl Timers + 'static,
    topic: TopicOptions,
) -> Broker {
    let mut options = BrokerOptions::default();
    options.topic = topic;
    let parts = BrokerParts::new(factory, Dispatchers::one(dispatcher), timers, ManualClock::new());
    Broker::new(options, parts).expect("the options are good")
}

/// A topic in memory on workers that run by themselves.
pub(crate) fn running_topic(
    change: impl FnOnce(&mut LedgerOptions),
    worker: impl SerialExecutor + 'static,
    dispatcher: impl Executor + 'static,
) -> Stage {
    let cache = manager(&ManualClock::new(), 1 << 30);
    let timers = ManualTimers::new(&ManualClock::new());
    let factory = factory(MemoryStorage::new(), &cache, &timers, worker);
    let mut options = raw();
    options.max_pending_messages = u64::MAX;
    change(&mut options.ledger);
    let broker = broker(&factory, dispatcher, ThreadTimers::new(), options);
    Stage::new(told(|done| broker.topic("topic", done), || ()).expect("it is opened"))
}

/// A topic whose executors the test steps.
pub(crate) struct Scene {
    pub(crate) worker: ManualExecutor,
    pub(crate) dispatcher: ManualExecutor,
    pub(crate) timers: ManualTimers,
    /// Those of its ledger.
    pub(crate) of_ledger: ManualTimers,
    pub(crate) storage: Shelf,
    pub(crate) broker: Broker,
    pub(crate) topic: Stage,
    _ends: [Ends; 2],
}

/// Drops what an executor still has, which would keep the executor alive.
struct Ends(ManualExecutor);

impl Drop for Ends {
    fn drop(&mut self) {
        while let Some(job) = self.0.take_next() {
            drop(job);
        }
    }
}

impl Scene {
    pub(crate) fn new() -> Self {
        Self::with(|_| ())
    }

    /// Nothing is cached.
    pub(crate) fn uncached() -> Self {
        Self::reading(CacheOptions::default().reads.budget)
    }

    pub(crate) fn with(change: impl FnOnce(&mut LedgerOptions)) -> Self {
        Self::over(CacheOptions::default(), change)
    }

    /// Nothing is cached, and so many bytes may be read at a time.
    pub(crate) fn reading(bytes: u64) -> Self {
        let mut options = CacheOptions::default();
        (options.budget, options.reads.budget) = (0, bytes);
        Self::over(options, |_| ())
    }

    pub(crate) fn over(cache_options: CacheOptions, change: impl FnOnce(&mut LedgerOptions)) -> Self {
        Self::timed(None, cache_options, change)
    }

    /// With other timers for its dispatchers.
    pub(crate) fn timed(
        of_broker: Option<Arc<dyn Timers>>,
        cache_options: CacheOptions,
        change: impl FnOnce(&mut LedgerOptions),
    ) -> Self {
        let (worker, storage) = (ManualExecutor::new(), Shelf::default());
        let clock = ManualClock::new();
        let cache = manager_of(&clock, cache_options);
        let of_ledger = ManualTimers::new(&clock);
        let factory = factory(storage.clone(), &cache, &of_ledger, worker.clone());
        let mut options = raw();
        change(&mut options.ledger);
        let (dispatcher, timers) = (ManualExecutor::new(), ManualTimers::new(&clock));
        let broker = broker(
            &factory,
            dispatcher.clone(),
            of_broker.unwrap_or_else(|| arc_dyn!(timers.clone() => dyn Timers)),
            options,
        );
        let run = || while worker.run_all() > 0 {};
        let topic = Stage::new(told(|done| broker.topic("topic", done), run).expect("it is opened"));
        let ends = [&dispatcher, &worker].map(|executor| Ends(executor.clone()));
        Self { worker, dispatcher, timers, of_ledger, storage, broker, topic, _ends: ends }
    }

    /// Opens a subscription of so many consumers.
    pub(crate) fn subscribe(
        &self,
        options: SubscriptionOptions,
        consumers: usize,
    ) -> (Vec<Arc<Inbox>>, Subscribed) {
        let inboxes: Vec<_> = (0..consumers).map(|_| Inbox::new()).collect();
        let consumers = inboxes.clone();
        let subscribed = Subscribed::new(&self.topic, options, consumers);
        (inboxes, subscribed.expect("the options are good"))
    }

    /// One consumer that gets everything.
    pub(crate) fn exclusive(&self) -> (Arc<Inbox>, Subscribed) {
        let (mut inboxes, subscription) =
            self.subscribe(SubscriptionOptions::new(SubscriptionType::Exclusive), 1);
        (inboxes.remove(0), subscription)
    }

    /// Publishes messages, by one key each of so many in turn; the ledger's worker does not run.
    pub(crate) fn give(&self, range: Range<i64>, keys: u32) {
        range.for_each(|n| self.topic.publish(payload(u32::try_from(n).unwrap_or(0) % keys, n)));
    }

    /// Publishes messages, and runs everything.
    pub(crate) fn publish(&self, range: Range<i64>, keys: u32) {
        self.give(range, keys);
        self.run();
    }

    /// Runs both executors until neither has anything to do.
    pub(crate) fn run(&self) {
        while self.worker.run_all() + self.dispatcher.run_all() > 0 {}
    }
}
