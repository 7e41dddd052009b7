//! Shared test helpers: a recording consumer, storage that fails on demand, and a topic whose executors the
//! test steps.
#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

pub(crate) mod clients;
mod metadata;
pub(crate) mod node;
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
    Append, Appended, Done, LogStorage, MemoryMetadata, MemoryStorage, ReadLimits, StoreError,
};
use folio_ledger::{
    CacheManager, CacheOptions, FactoryParts, LedgerFactory, LedgerOptions, Position, ReadError, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Instant as Moment;
use folio_sync::timers::{ThreadTimers, Timers};
use folio_sync::{Arc, Executor, Mutex, SerialExecutor, arc_dyn};
use folio_test_support::forward_log_storage;

/// Spins until `condition` holds. Panics after 60 seconds.
#[track_caller]
pub(crate) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(60), "timed out waiting until {what}");
        std::thread::yield_now();
    }
}

/// Panics without running the panic hook, so nothing is printed.
pub(crate) fn inject_panic() -> ! {
    resume_unwind(Box::new("planted"));
}

/// A payload that panics when dropped.
pub(crate) struct PanicOnDrop(pub(crate) Bytes);

impl AsRef<[u8]> for PanicOnDrop {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for PanicOnDrop {
    fn drop(&mut self) {
        inject_panic();
    }
}

/// Returns the position of an entry in the first ledger.
pub(crate) const fn at(entry: i64) -> Position {
    Position { ledger: 0, entry }
}

/// Returns the positions of these entries in the first ledger.
pub(crate) fn at_each(entries: impl IntoIterator<Item = i64>) -> Vec<Position> {
    entries.into_iter().map(at).collect()
}

/// Returns a raw payload of the form `key:number`.
pub(crate) fn payload(key: u32, number: i64) -> Bytes {
    Bytes::from(format!("{key}:{number}"))
}

/// Returns the key of a raw payload, for `Key_Shared` routing.
pub(crate) fn key_of(payload: &[u8]) -> &[u8] {
    payload.split(|byte| *byte == b':').next().unwrap_or(payload)
}

/// Returns the key and the number of a raw payload.
pub(crate) fn parse(payload: &[u8]) -> (u32, i64) {
    let text = std::str::from_utf8(payload).expect("the payload should be UTF-8");
    let (key, number) = text.split_once(':').expect("the payload should have a key");
    (key.parse().expect("invalid key"), number.parse().expect("invalid number"))
}

/// A `Key_Shared` subscription that routes raw payloads by [`key_of`].
pub(crate) const KEY_SHARED: SubscriptionType = SubscriptionType::KeyShared(KeyShared::by(key_of));

type Hook = dyn Fn(&mut Vec<Message>) + Send + Sync;

/// A consumer that stores the messages and read errors it receives, and can run hooks in its callbacks.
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

    /// Runs `hook` in each delivery, after the messages are recorded. `ended` panics while this hook is set.
    pub(crate) fn on_deliver(&self, hook: impl Fn(&mut Vec<Message>) + Send + Sync + 'static) {
        let hook: Arc<Hook> = arc_dyn!(hook => Hook);
        let before = self.on_deliver.lock().replace(hook);
        drop(before);
    }

    /// Runs `hook` for each failed read, after the error is recorded.
    pub(crate) fn on_failure(&self, hook: impl Fn() + Send + Sync + 'static) {
        let before = self.on_failure.lock().replace(arc_dyn!(hook => dyn Fn() + Send + Sync));
        drop(before);
    }

    /// Drops the hooks, and with them whatever they captured.
    pub(crate) fn clear_hooks(&self) {
        let hooks = (self.on_deliver.lock().take(), self.on_failure.lock().take());
        drop(hooks);
    }

    /// Returns the entry IDs of all received messages.
    pub(crate) fn entries(&self) -> Vec<i64> {
        self.received.lock().iter().map(|message| message.position.entry).collect()
    }

    pub(crate) fn received(&self) -> Vec<Message> {
        self.received.lock().clone()
    }

    pub(crate) fn count(&self) -> usize {
        self.received.lock().len()
    }

    /// Returns the number of deliveries.
    pub(crate) fn calls(&self) -> usize {
        *self.calls.lock()
    }

    /// Returns the number of `ended` and `closed` callbacks.
    pub(crate) fn end_count(&self) -> usize {
        *self.ended.lock()
    }

    /// Returns the read errors since the last call.
    pub(crate) fn failures(&self) -> Vec<ReadError> {
        std::mem::take(&mut *self.failures.lock())
    }
}

impl Consumer for Inbox {
    fn deliver(&self, Batch { messages, .. }: Batch<'_>) -> WriteStatus {
        assert!(!messages.is_empty(), "a delivery should not be empty");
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
            inject_panic();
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

/// A non-durable subscription and the handles of its consumers.
pub(crate) struct TestSubscription {
    pub(crate) subscription: Subscription,
    pub(crate) handles: Vec<ConsumerHandle>,
}

impl TestSubscription {
    pub(crate) fn new(
        topic: &Topic,
        mut options: SubscriptionOptions,
        all: Vec<Arc<impl Consumer>>,
    ) -> Result<Self, SubscribeError> {
        options.is_durable = false;
        let subscription = run_and_wait(topic.subscribe("", options), || ())?;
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

    /// Closes all consumers.
    pub(crate) fn close(&self) {
        self.handles.iter().for_each(ConsumerHandle::close);
    }
}

type Upgrade = dyn Fn() -> Option<Arc<TestSubscription>> + Send + Sync;

/// A weak reference through which a consumer uses its own subscription without a reference cycle.
#[derive(Clone, Default)]
pub(crate) struct WeakSubscription(Arc<Mutex<Option<Arc<Upgrade>>>>);

impl WeakSubscription {
    pub(crate) fn set(&self, subscription: &Arc<TestSubscription>) {
        let weak = Arc::downgrade(subscription);
        let before = self.0.lock().replace(arc_dyn!(move || weak.upgrade() => Upgrade));
        drop(before);
    }

    /// Returns the subscription. Panics if it is not set or has been dropped.
    pub(crate) fn get(&self) -> Arc<TestSubscription> {
        let upgrade = self.0.lock().clone().expect("the subscription should be set before a delivery");
        upgrade().expect("the subscription should be alive during a delivery")
    }
}

/// A producer listener that ignores all results.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoopListener;

impl ProducerListener for NoopListener {
    fn published(&self, _sequence: u64, _result: Result<Published, PublishError>, _at: Moment) {}
}

/// A topic with one producer that any thread can publish through.
pub(crate) struct TopicWithProducer {
    pub(crate) topic: Topic,
    producer: Mutex<(Producer, u64)>,
}

impl TopicWithProducer {
    /// Creates the producer, which the topic must admit immediately.
    pub(crate) fn new(topic: Topic) -> Self {
        let producer = run_and_wait(topic.producer(ProducerOptions::default(), NoopListener), || ());
        Self { topic, producer: Mutex::new((producer.expect("the producer should be admitted"), 0)) }
    }

    pub(crate) fn publish(&self, payload: Bytes) {
        let (producer, sequence) = &mut *self.producer.lock();
        *sequence += 1;
        let _backpressure = producer.publish(Publish::new(*sequence, payload));
    }

    /// Terminates the topic after the messages published so far. Does not wait for the result.
    pub(crate) fn start_termination(&self) {
        self.topic.terminate().on_complete(drop);
    }
}

impl std::ops::Deref for TopicWithProducer {
    type Target = Topic;

    fn deref(&self) -> &Topic {
        &self.topic
    }
}

type MapPayload = fn(Bytes) -> Bytes;
type HeldRead = (i64, i64, ReadLimits, Done<Vec<Bytes>>);

/// An in-memory log that records its reads, and can hold or fail reads and appends.
#[derive(Clone, Default)]
pub(crate) struct FaultyStorage(Arc<Inner>);

#[derive(Default)]
struct Inner {
    memory: MemoryStorage,
    read_error: Mutex<Option<StoreError>>,
    /// The held reads, or `None` if reads are not being held.
    held_reads: Mutex<Option<Vec<HeldRead>>>,
    panics_after_reads: Mutex<bool>,
    reads: Mutex<Vec<(i64, usize)>>,
    /// Applied to each payload that is read.
    map: Mutex<Option<MapPayload>>,
    appends: Mutex<Appends>,
}

/// The faults to inject into appends.
#[derive(Default)]
struct Appends {
    /// The number of appends that succeed before the errors in `fails` are returned.
    passes: usize,
    fails: Vec<StoreError>,
    /// The held appends, or `None` if appends are not being held.
    held: Option<Vec<(Append, Done<Appended>)>>,
}

impl FaultyStorage {
    /// Lets `passes` appends succeed, and then fails one append with each of `errors`.
    pub(crate) fn fail_appends(&self, passes: usize, errors: impl IntoIterator<Item = StoreError>) {
        let mut appends = self.0.appends.lock();
        (appends.passes, appends.fails) = (passes, errors.into_iter().collect());
    }

    /// Starts or stops holding appends. Appends that were already held are submitted again.
    pub(crate) fn hold_appends(&self, holds: bool) {
        let held = std::mem::replace(&mut self.0.appends.lock().held, holds.then(Vec::new));
        for (append, done) in held.into_iter().flatten() {
            self.append(append, done);
        }
    }

    pub(crate) fn fail_reads(&self, fails: bool) {
        *self.0.read_error.lock() = fails.then(|| StoreError::Failed("planted".to_owned()));
    }

    pub(crate) fn fail_reads_with(&self, error: StoreError) {
        *self.0.read_error.lock() = Some(error);
    }

    /// Starts or stops holding reads. Reads that were already held are dropped, which fails them.
    pub(crate) fn hold_reads(&self, holds: bool) {
        let dropped = std::mem::replace(&mut *self.0.held_reads.lock(), holds.then(Vec::new));
        drop(dropped);
    }

    /// Returns the number of held reads.
    pub(crate) fn held_reads(&self) -> usize {
        self.0.held_reads.lock().as_ref().map_or(0, Vec::len)
    }

    /// Completes the held reads. Later reads are still held.
    pub(crate) fn answer_reads(&self) {
        let held = self.0.held_reads.lock().as_mut().map(std::mem::take);
        for read in held.into_iter().flatten() {
            self.answer(read);
        }
    }

    /// Makes each read panic after it has completed.
    pub(crate) fn panic_after_reads(&self) {
        *self.0.panics_after_reads.lock() = true;
    }

    fn answer(&self, (ledger, first, limits, done): HeldRead) {
        let error = self.0.read_error.lock().clone();
        if let Some(error) = error {
            return done.complete(Err(error));
        }
        let map = *self.0.map.lock();
        let done = match map {
            Some(map) => Done::new(move |read: Result<Vec<Bytes>, _>| {
                done.complete(read.map(|read| read.into_iter().map(map).collect()));
            }),
            None => done,
        };
        self.0.memory.read(ledger, first, limits, done);
    }

    /// Applies `map` to each payload that is read from now on.
    pub(crate) fn map_payloads(&self, map: MapPayload) {
        *self.0.map.lock() = Some(map);
    }

    /// Returns the first entry ID and the entry limit of each read since the last call.
    pub(crate) fn reads(&self) -> Vec<(i64, usize)> {
        std::mem::take(&mut *self.0.reads.lock())
    }
}

/// Returns the error that consumers see while reads are set to fail.
pub(crate) fn injected_read_error() -> ReadError {
    ReadError::Storage(StoreError::Failed("planted".to_owned()))
}

impl LogStorage for FaultyStorage {
    forward_log_storage!(self.0.memory => capabilities, create, last_confirmed, close, recover, delete, list);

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
        if let Some(held_reads) = &mut *self.0.held_reads.lock() {
            return held_reads.push((ledger, first, limits, done));
        }
        self.answer((ledger, first, limits, done));
        if *self.0.panics_after_reads.lock() {
            inject_panic();
        }
    }
}

/// Returns a cache of `budget` bytes whose background eviction never runs.
pub(crate) fn cache_manager(clock: &ManualClock, budget: u64) -> CacheManager<Bytes> {
    let mut options = CacheOptions::default();
    options.budget = budget;
    cache_manager_with(clock, options)
}

fn cache_manager_with(clock: &ManualClock, options: CacheOptions) -> CacheManager<Bytes> {
    let manager = CacheManager::new(options, ManualExecutor::new(), ManualTimers::new(clock), clock.clone());
    manager.expect("the options should be valid")
}

/// Returns a ledger factory on `log` and in-memory metadata, with one worker.
pub(crate) fn factory(
    log: impl LogStorage,
    cache: &CacheManager<Bytes>,
    timers: &ManualTimers,
    worker: impl SerialExecutor + 'static,
) -> LedgerFactory {
    let parts = FactoryParts::new(log, MemoryMetadata::new(), cache, timers.clone(), Workers::one(worker));
    LedgerFactory::new(LedgerOptions::default(), parts).expect("the options should be valid")
}

/// Starts an operation, calls `run` to drive it, and blocks until it completes. Panics after 60 seconds.
#[track_caller]
pub(crate) fn run_and_wait<T: Send + 'static, E: Send + 'static>(
    answer: folio_ledger::Answer<T, E>,
    run: impl FnOnce(),
) -> Result<T, E> {
    let (sender, receiver) = mpsc::channel();
    // The receiver is gone if the wait has timed out.
    answer.on_complete(move |result| sender.send(result).unwrap_or_default());
    run();
    receiver.recv_timeout(Duration::from_secs(60)).expect("the operation should complete")
}

/// Returns the options of a topic with raw payloads.
pub(crate) fn raw() -> TopicOptions {
    let mut options = TopicOptions::default();
    options.contents = PayloadFormat::Raw;
    options
}

/// Returns a broker on `factory` with one dispatcher.
pub(crate) fn broker(
    factory: &LedgerFactory,
    dispatcher: impl Executor + 'static,
    timers: impl Timers + 'static,
    topic: TopicOptions,
) -> Broker {
    let mut options = BrokerOptions::default();
    options.topic = topic;
    let parts = BrokerParts::new(factory, Dispatchers::one(dispatcher), timers, ManualClock::new());
    Broker::new(options, parts).expect("the options should be valid")
}

/// Returns an in-memory topic on executors that have their own threads.
pub(crate) fn running_topic(
    change: impl FnOnce(&mut LedgerOptions),
    worker: impl SerialExecutor + 'static,
    dispatcher: impl Executor + 'static,
) -> TopicWithProducer {
    let cache = cache_manager(&ManualClock::new(), 1 << 30);
    let timers = ManualTimers::new(&ManualClock::new());
    let factory = factory(MemoryStorage::new(), &cache, &timers, worker);
    let mut options = raw();
    options.max_pending_messages = u64::MAX;
    change(&mut options.ledger);
    let broker = broker(&factory, dispatcher, ThreadTimers::new(), options);
    TopicWithProducer::new(run_and_wait(broker.topic("topic"), || ()).expect("the topic should open"))
}

/// A raw topic whose executors and timers the test steps.
pub(crate) struct TopicFixture {
    pub(crate) worker: ManualExecutor,
    pub(crate) dispatcher: ManualExecutor,
    pub(crate) timers: ManualTimers,
    /// The ledger's timers. `timers` has the broker's.
    pub(crate) ledger_timers: ManualTimers,
    pub(crate) storage: FaultyStorage,
    pub(crate) broker: Broker,
    pub(crate) topic: TopicWithProducer,
    _drop_jobs: [DropJobs; 2],
}

/// Drops an executor's queued jobs, which would otherwise keep it alive through a reference cycle.
struct DropJobs(ManualExecutor);

impl Drop for DropJobs {
    fn drop(&mut self) {
        while let Some(job) = self.0.take_next() {
            drop(job);
        }
    }
}

impl TopicFixture {
    pub(crate) fn new() -> Self {
        Self::with(|_| ())
    }

    /// Disables the cache, so that every read goes to storage.
    pub(crate) fn uncached() -> Self {
        Self::with_read_budget(CacheOptions::default().reads.budget)
    }

    pub(crate) fn with(change: impl FnOnce(&mut LedgerOptions)) -> Self {
        Self::with_cache(CacheOptions::default(), change)
    }

    /// Disables the cache, and limits the reads in flight to `bytes`.
    pub(crate) fn with_read_budget(bytes: u64) -> Self {
        let mut options = CacheOptions::default();
        (options.budget, options.reads.budget) = (0, bytes);
        Self::with_cache(options, |_| ())
    }

    pub(crate) fn with_cache(cache_options: CacheOptions, change: impl FnOnce(&mut LedgerOptions)) -> Self {
        Self::with_timers(None, cache_options, change)
    }

    /// Uses `broker_timers`, if given, instead of manual timers for the broker.
    pub(crate) fn with_timers(
        broker_timers: Option<Arc<dyn Timers>>,
        cache_options: CacheOptions,
        change: impl FnOnce(&mut LedgerOptions),
    ) -> Self {
        let (worker, storage) = (ManualExecutor::new(), FaultyStorage::default());
        let clock = ManualClock::new();
        let cache = cache_manager_with(&clock, cache_options);
        let ledger_timers = ManualTimers::new(&clock);
        let factory = factory(storage.clone(), &cache, &ledger_timers, worker.clone());
        let mut options = raw();
        change(&mut options.ledger);
        let (dispatcher, timers) = (ManualExecutor::new(), ManualTimers::new(&clock));
        let broker = broker(
            &factory,
            dispatcher.clone(),
            broker_timers.unwrap_or_else(|| arc_dyn!(timers.clone() => dyn Timers)),
            options,
        );
        let run = || while worker.run_all() > 0 {};
        let topic =
            TopicWithProducer::new(run_and_wait(broker.topic("topic"), run).expect("the topic should open"));
        let drop_jobs = [&dispatcher, &worker].map(|executor| DropJobs(executor.clone()));
        Self { worker, dispatcher, timers, ledger_timers, storage, broker, topic, _drop_jobs: drop_jobs }
    }

    /// Opens a non-durable subscription with `consumers` consumers.
    pub(crate) fn subscribe(
        &self,
        options: SubscriptionOptions,
        consumers: usize,
    ) -> (Vec<Arc<Inbox>>, TestSubscription) {
        let inboxes: Vec<_> = (0..consumers).map(|_| Inbox::new()).collect();
        let consumers = inboxes.clone();
        let subscribed = TestSubscription::new(&self.topic, options, consumers);
        (inboxes, subscribed.expect("the options should be valid"))
    }

    /// Opens an Exclusive subscription with its consumer.
    pub(crate) fn exclusive(&self) -> (Arc<Inbox>, TestSubscription) {
        let (mut inboxes, subscription) =
            self.subscribe(SubscriptionOptions::new(SubscriptionType::Exclusive), 1);
        (inboxes.remove(0), subscription)
    }

    /// Publishes messages that cycle through `keys` keys, without running any executor.
    pub(crate) fn enqueue(&self, range: Range<i64>, keys: u32) {
        range.for_each(|n| self.topic.publish(payload(u32::try_from(n).unwrap_or(0) % keys, n)));
    }

    /// Publishes messages that cycle through `keys` keys, and runs the executors.
    pub(crate) fn publish(&self, range: Range<i64>, keys: u32) {
        self.enqueue(range, keys);
        self.run();
    }

    /// Runs both executors until they are idle.
    pub(crate) fn run(&self) {
        while self.worker.run_all() + self.dispatcher.run_all() > 0 {}
    }
}
