//! A broker whose executors, clock and storage the test controls, and recording producers and consumers.

use std::time::Duration;

use bytes::Bytes;
use folio_broker::{
    Batch, Broker, BrokerOptions, BrokerParts, CloseReason, CompactionOptions, Consumer, ConsumerHandle,
    ConsumerOptions, Dispatchers, Producer, ProducerError, ProducerListener, ProducerOptions, Publish,
    PublishError, Published, SubscribeError, Subscription, SubscriptionOptions, SubscriptionType, Topic,
    TopicError, TopicOptions, WriteStatus,
};
use folio_ledger::storage::{self, Change, Expected, MemoryMetadata, MetadataStore};
use folio_ledger::{Answer, CacheManager, FactoryParts, LedgerFactory, LedgerOptions, Position, Workers};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Executor, Job, Mutex, Rejected, SerialExecutor, arc_dyn};
use folio_wire::{Entry, Metadata};

use super::metadata::LimitedMetadata;
use super::{FaultyStorage, cache_manager};

/// A callback that a producer's listener received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProducerEvent {
    Completed(u64, Result<Published, PublishError>),
    Resumed,
    Closed(CloseReason),
}

type Hook = dyn Fn(&ProducerEvent) + Send + Sync;

/// A producer listener that records its callbacks in order.
#[derive(Clone, Default)]
pub(crate) struct RecordingListener(Arc<Inner>);

#[derive(Default)]
struct Inner {
    events: Mutex<Vec<ProducerEvent>>,
    is_dead: Mutex<bool>,
    hook: Mutex<Option<Arc<Hook>>>,
}

impl RecordingListener {
    pub(crate) fn take(&self) -> Vec<ProducerEvent> {
        std::mem::take(&mut *self.0.events.lock())
    }

    /// Makes `is_alive` return `false`, as for a lost connection.
    pub(crate) fn mark_dead(&self) {
        *self.0.is_dead.lock() = true;
    }

    /// Runs `hook` for each event, after it is recorded.
    pub(crate) fn on_event(&self, hook: impl Fn(&ProducerEvent) + Send + Sync + 'static) {
        *self.0.hook.lock() = Some(folio_sync::arc_dyn!(hook => Hook));
    }

    fn record(&self, event: &ProducerEvent) {
        self.0.events.lock().push(event.clone());
        let hook = self.0.hook.lock().clone();
        if let Some(hook) = hook {
            hook(event);
        }
    }
}

impl ProducerListener for RecordingListener {
    fn published(&self, sequence: u64, result: Result<Published, PublishError>, _at: Instant) {
        self.record(&ProducerEvent::Completed(sequence, result));
    }

    fn resumed(&self) {
        self.record(&ProducerEvent::Resumed);
    }

    fn closed(&self, why: CloseReason) {
        self.record(&ProducerEvent::Closed(why));
    }

    fn is_alive(&self) -> bool {
        !*self.0.is_dead.lock()
    }
}

/// Returns the event for a message that was stored at `entry` of the first ledger.
pub(crate) fn stored(sequence: u64, entry: i64) -> ProducerEvent {
    ProducerEvent::Completed(sequence, Ok(Published::At(Position { ledger: 0, entry })))
}

/// A callback that a consumer received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConsumerEvent {
    /// A delivery: its entry IDs, the permits that it used, and the consumer epoch.
    Entries(Vec<i64>, u32, u64),
    Active(bool),
    Ended,
    Closed(CloseReason),
}

/// A consumer that records its callbacks in order.
#[derive(Clone, Default)]
pub(crate) struct RecordingConsumer(Arc<Recorded>);

#[derive(Default)]
struct Recorded {
    events: Mutex<Vec<ConsumerEvent>>,
    positions: Mutex<Vec<Position>>,
    redelivered: Mutex<Vec<(i64, u32)>>,
    /// Whether deliveries return `WriteStatus::Later`.
    is_slow: Mutex<bool>,
    is_dead: Mutex<bool>,
}

impl RecordingConsumer {
    pub(crate) fn take(&self) -> Vec<ConsumerEvent> {
        std::mem::take(&mut *self.0.events.lock())
    }

    /// Takes all recorded events, and returns the IDs of the delivered entries.
    pub(crate) fn entries(&self) -> Vec<i64> {
        let entries =
            |event| if let ConsumerEvent::Entries(entries, ..) = event { entries } else { Vec::new() };
        self.take().into_iter().flat_map(entries).collect()
    }

    /// Returns the positions delivered since the last call.
    pub(crate) fn positions(&self) -> Vec<Position> {
        std::mem::take(&mut *self.0.positions.lock())
    }

    /// Returns the ID and redelivery count of each entry redelivered since the last call.
    pub(crate) fn redeliveries(&self) -> Vec<(i64, u32)> {
        std::mem::take(&mut *self.0.redelivered.lock())
    }

    /// Sets whether deliveries return `WriteStatus::Later`, so that the test must call `written`.
    pub(crate) fn defer_writes(&self, is_slow: bool) {
        *self.0.is_slow.lock() = is_slow;
    }

    pub(crate) fn mark_dead(&self) {
        *self.0.is_dead.lock() = true;
    }
}

impl Consumer for RecordingConsumer {
    fn deliver(&self, batch: Batch<'_>) -> WriteStatus {
        let positions = batch.messages.iter().map(|message| message.position);
        self.0.positions.lock().extend(positions.clone());
        assert!([0, batch.messages.len()].contains(&batch.redeliveries.len()));
        let redelivered = positions.clone().zip(batch.redeliveries).filter(|(_, count)| **count > 0);
        self.0.redelivered.lock().extend(redelivered.map(|(position, count)| (position.entry, *count)));
        let entries = positions.map(|position| position.entry).collect();
        self.0.events.lock().push(ConsumerEvent::Entries(entries, batch.permits, batch.epoch));
        if *self.0.is_slow.lock() { WriteStatus::Later } else { WriteStatus::On }
    }

    fn active(&self, is_active: bool) {
        self.0.events.lock().push(ConsumerEvent::Active(is_active));
    }

    fn ended(&self) {
        self.0.events.lock().push(ConsumerEvent::Ended);
    }

    fn closed(&self, why: CloseReason) {
        self.0.events.lock().push(ConsumerEvent::Closed(why));
    }

    fn is_alive(&self) -> bool {
        !*self.0.is_dead.lock()
    }
}

/// Records the completion of an operation that [`watch`] was given.
pub(crate) struct Completion<A>(Arc<Mutex<Vec<A>>>);

impl<A> Completion<A> {
    /// Takes the result. Panics unless the operation has completed exactly once.
    #[track_caller]
    pub(crate) fn result(&self) -> A {
        let mut results = std::mem::take(&mut *self.0.lock());
        assert_eq!(results.len(), 1, "the operation should have completed exactly once");
        results.remove(0)
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.0.lock().is_empty()
    }
}

/// Returns the completion of an operation. Does not block.
pub(crate) fn watch<A: Send + 'static, E: Send + 'static>(answer: Answer<A, E>) -> Completion<Result<A, E>> {
    let results = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&results);
    answer.on_complete(move |result| recorded.lock().push(result));
    Completion(results)
}

/// Returns an encoded entry from `producer`.
pub(crate) fn entry(producer: &str, sequence: u64) -> Bytes {
    entry_at(producer, sequence, 0)
}

pub(crate) fn entry_at(producer: &str, sequence: u64, publish_time_ms: u64) -> Bytes {
    let metadata = Metadata::new(producer, sequence, publish_time_ms);
    Entry::new(metadata, b"message").encode().expect("the entry should encode").into()
}

type SubmitHook = Box<dyn FnOnce() + Send>;

/// An executor that can run a hook inside `submit`, to interleave an action with the submitting code.
#[derive(Clone)]
pub(crate) struct HookedExecutor(ManualExecutor, Arc<Mutex<Option<SubmitHook>>>);

impl HookedExecutor {
    fn new(executor: &ManualExecutor) -> Self {
        Self(executor.clone(), Arc::new(Mutex::new(None)))
    }

    /// Runs `hook` once, just before the next job is queued.
    pub(crate) fn before_next_submit(&self, hook: impl FnOnce() + Send + 'static) {
        *self.1.lock() = Some(Box::new(hook));
    }

    fn run_hook(&self) {
        let hook = self.1.lock().take();
        if let Some(hook) = hook {
            hook();
        }
    }
}

impl Executor for HookedExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.run_hook();
        self.0.submit(job)
    }
}

impl SerialExecutor for HookedExecutor {
    fn is_current(&self) -> bool {
        self.0.is_current()
    }

    fn resubmit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.run_hook();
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
            super::inject_panic();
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

/// A broker with manual executors and timers. Its stores can outlive it, to simulate restarts.
pub(crate) struct TestNode {
    pub(crate) hooked_worker: HookedExecutor,
    pub(crate) hooked_dispatcher: HookedExecutor,
    pub(crate) worker: ManualExecutor,
    pub(crate) dispatcher: ManualExecutor,
    pub(crate) clock: ManualClock,
    pub(crate) broker_clock: FaultyClock,
    pub(crate) timers: ManualTimers,
    pub(crate) storage: FaultyStorage,
    pub(crate) broker: Broker,
    metadata: Arc<MemoryMetadata>,
    /// The number of metadata commits that this broker may still make.
    pub(crate) commits_left: Arc<Mutex<usize>>,
    /// The number of metadata values that this broker has read.
    pub(crate) metadata_reads: Arc<Mutex<usize>>,
    cache_bytes: u64,
    /// Set if the builder started the broker.
    built: Option<Built>,
    pub(crate) cache: CacheManager<Bytes>,
}

/// The settings that only the builder has.
#[derive(Clone, Copy, Default)]
struct Built {
    compaction: CompactionOptions,
    memory_budget: Option<u64>,
}

/// Returns topic options that retain no message that no subscription needs, even if there is no subscription.
pub(crate) fn retain_nothing() -> TopicOptions {
    let mut options = TopicOptions::default();
    options.ledger.retention_bytes = Some(0);
    options
}

/// Returns topic options that retain all messages, even acknowledged ones.
pub(crate) fn retain_all() -> TopicOptions {
    let mut options = TopicOptions::default();
    (options.ledger.retention_time, options.ledger.retention_bytes) = (None, None);
    options
}

impl TestNode {
    pub(crate) fn new(topic: TopicOptions) -> Self {
        let mut options = BrokerOptions::default();
        options.topic = topic;
        Self::with(options)
    }

    pub(crate) fn with(options: BrokerOptions) -> Self {
        Self::start((FaultyStorage::default(), Arc::new(MemoryMetadata::new())), (1 << 20, None), options)
    }

    /// Starts the broker through its builder, so that it unloads and expires topics in the background.
    pub(crate) fn built(topic: TopicOptions) -> Self {
        Self::compacting(topic, CompactionOptions::default())
    }

    /// Like [`built`](Self::built), with settings for compaction.
    pub(crate) fn compacting(topic: TopicOptions, compaction: CompactionOptions) -> Self {
        let options = BrokerOptions { topic, ..BrokerOptions::default() };
        Self::start(
            (FaultyStorage::default(), Arc::new(MemoryMetadata::new())),
            (1 << 20, Some(Built { compaction, ..Built::default() })),
            options,
        )
    }

    /// Like [`built`](Self::built), with a memory budget and a cache that could fill it.
    pub(crate) fn with_memory_budget(bytes: u64) -> Self {
        Self::start(
            (FaultyStorage::default(), Arc::new(MemoryMetadata::new())),
            (bytes, Some(Built { memory_budget: Some(bytes), ..Built::default() })),
            BrokerOptions::default(),
        )
    }

    /// Disables the cache, so that every read goes to storage.
    pub(crate) fn uncached(topic: TopicOptions) -> Self {
        Self::with_cache(topic, 0)
    }

    pub(crate) fn with_cache(topic: TopicOptions, bytes: u64) -> Self {
        let mut options = BrokerOptions::default();
        options.topic = topic;
        Self::start((FaultyStorage::default(), Arc::new(MemoryMetadata::new())), (bytes, None), options)
    }

    fn start(
        (storage, metadata): (FaultyStorage, Arc<MemoryMetadata>),
        (cache_bytes, built): (u64, Option<Built>),
        mut options: BrokerOptions,
    ) -> Self {
        let (worker, clock) = (ManualExecutor::new(), ManualClock::new());
        // Keep overflow work on the manual worker, so that no other thread runs.
        options.topic.ledger.overflow = Some(arc_dyn!(worker.clone() => dyn Executor));
        let (timers, cache) = (ManualTimers::new(&clock), cache_manager(&clock, cache_bytes));
        let dispatcher = ManualExecutor::new();
        let [hooked_worker, hooked_dispatcher] = [&worker, &dispatcher].map(HookedExecutor::new);
        let workers = Workers::one(hooked_worker.clone());
        let commits_left = Arc::new(Mutex::new(usize::MAX));
        let metadata_reads = Arc::default();
        let limited = LimitedMetadata {
            store: Arc::clone(&metadata),
            commits_left: Arc::clone(&commits_left),
            reads: Arc::clone(&metadata_reads),
        };
        let parts = FactoryParts::new(storage.clone(), limited, &cache, timers.clone(), workers);
        let factory =
            LedgerFactory::new(LedgerOptions::default(), parts).expect("the options should be valid");
        let broker_clock = FaultyClock(clock.clone(), Arc::default());
        let dispatchers = Dispatchers::one(hooked_dispatcher.clone());
        let parts = BrokerParts::new(&factory, dispatchers, timers.clone(), broker_clock.clone());
        let broker = if let Some(Built { compaction, memory_budget }) = built {
            let mut builder = Broker::builder().options(options).compaction(compaction);
            if let Some(bytes) = memory_budget {
                builder = builder.memory_budget(bytes);
            }
            builder.with_parts(parts).expect("the options should be valid")
        } else {
            Broker::new(options, parts).expect("the options should be valid")
        };
        Self {
            hooked_worker,
            hooked_dispatcher,
            worker,
            dispatcher,
            clock,
            broker_clock,
            timers,
            storage,
            broker,
            metadata,
            commits_left,
            metadata_reads,
            cache_bytes,
            built,
            cache,
        }
    }

    /// Starts another broker on the same stores without stopping this one, as after a crash or a failover.
    pub(crate) fn successor(&self) -> Self {
        Self::start(
            (self.storage.clone(), Arc::clone(&self.metadata)),
            (self.cache_bytes, self.built),
            self.broker.options(),
        )
    }

    /// Returns the number of entries that the log holds for `topic`, without opening it.
    pub(crate) fn stored_entries(&self, topic: &str) -> i64 {
        let ledgers =
            watch(folio_ledger::ask(|done| storage::LogStorage::list(&self.storage, topic, done))).result();
        ledgers.expect("listing should succeed").iter().map(|ledger| ledger.last + 1).sum()
    }

    /// Overwrites the stored record of `cursor` with invalid bytes.
    pub(crate) fn damage_cursor(&self, cursor: &'static str) {
        let metadata = Arc::clone(&self.metadata);
        self.metadata.list(
            "cursors/",
            storage::Done::new(move |keys: Result<Vec<(String, u64)>, _>| {
                let (key, _) = keys
                    .expect("listing should succeed")
                    .into_iter()
                    .find(|(key, _)| key.ends_with(cursor))
                    .expect("the cursor should be stored");
                let change =
                    Change { key, expected: Expected::Any, value: Some(Bytes::from_static(b"\x01nonsense")) };
                metadata.commit(vec![change], storage::Done::new(|made| assert!(made.is_ok())));
            }),
        );
    }

    /// Runs both executors until they are idle. Panics if the broker spins.
    #[track_caller]
    pub(crate) fn run(&self) {
        let mut jobs = 0;
        loop {
            let before = jobs;
            for executor in [&self.worker, &self.dispatcher] {
                while executor.run_next() {
                    jobs += 1;
                    assert!(jobs < 5_000, "the broker spins");
                }
            }
            if jobs == before {
                return;
            }
        }
    }

    /// Returns `true` if no job is queued and no timer is due within `time`.
    pub(crate) fn is_idle_for(&self, time: Duration) -> bool {
        let until = self.clock.now() + time;
        self.worker.queued() + self.dispatcher.queued() == 0
            && self.timers.next_due().is_none_or(|due| due > until)
    }

    /// Advances the clock, fires the timers that are due, and runs the executors.
    #[track_caller]
    pub(crate) fn advance(&self, time: Duration) {
        self.timers.advance(time);
        self.run();
    }

    /// Returns the wall-clock time in minutes since the Unix epoch.
    pub(crate) fn clock_minutes(&self) -> u64 {
        let wall = self.clock.wall();
        wall.duration_since(std::time::UNIX_EPOCH).expect("the clock should be after 1970").as_secs() / 60
    }

    pub(crate) fn try_topic(&self) -> Result<Topic, TopicError> {
        let opened = watch(self.broker.topic("orders"));
        self.run();
        opened.result()
    }

    #[track_caller]
    pub(crate) fn topic(&self) -> Topic {
        self.try_topic().expect("the topic should open")
    }

    #[track_caller]
    pub(crate) fn unload(&self) {
        let closed = watch(self.broker.unload_topic("orders"));
        self.run();
        closed.result().unwrap();
    }
}

/// Drops the pending timers and jobs, which would otherwise keep the broker alive.
impl Drop for TestNode {
    fn drop(&mut self) {
        drop(self.timers.close());
        for executor in [&self.worker, &self.dispatcher] {
            while let Some(job) = executor.take_next() {
                drop(job);
            }
        }
    }
}

/// Requests a producer, which the topic may admit later or refuse.
pub(crate) fn request_producer(
    topic: &Topic,
    options: ProducerOptions,
) -> (RecordingListener, Completion<Result<Producer, ProducerError>>) {
    let listener = RecordingListener::default();
    let completion = watch(topic.producer(options, listener.clone()));
    (listener, completion)
}

/// Creates a named producer, which the topic must admit immediately.
#[track_caller]
pub(crate) fn producer(topic: &Topic, name: &str) -> (RecordingListener, Producer) {
    let (listener, completion) = request_producer(topic, ProducerOptions::named(name));
    (listener, completion.result().expect("the producer should be admitted"))
}

/// Publishes a message for each sequence ID.
pub(crate) fn publish(producer: &mut Producer, sequences: impl IntoIterator<Item = u64>) {
    for sequence in sequences {
        let message = Publish::new(sequence, entry(producer.name(), sequence));
        let _backpressure = producer.publish(message);
    }
}

/// Publishes a message whose metadata `configure` has changed.
pub(crate) fn send<'a>(producer: &mut Producer, sequence: u64, configure: impl FnOnce(&mut Metadata<'a>)) {
    let mut metadata = Metadata::new("producer", sequence, 0);
    configure(&mut metadata);
    let entry = Entry::new(metadata, b"message").encode().expect("the entry should encode");
    let _backpressure = producer.publish(Publish::new(sequence, entry.into()));
}

/// Publishes messages that cycle through `keys` ordering keys.
pub(crate) fn send_keyed(producer: &mut Producer, sequences: std::ops::Range<u64>, keys: u64) {
    for sequence in sequences {
        let key = (sequence % keys).to_string();
        send(producer, sequence, |metadata| metadata.ordering_key = Some(key.as_bytes()));
    }
}

/// Returns an entry whose metadata declares a batch of `messages`. Its payload is not a valid batch.
pub(crate) fn batch(producer: &str, sequence: u64, messages: u32) -> Publish {
    let mut metadata = Metadata::new(producer, sequence, 0);
    metadata.messages_in_batch = Some(messages);
    let entry = Entry::new(metadata, b"several").encode().expect("the entry should encode");
    let mut batch = Publish::new(sequence, entry.into());
    (batch.messages, batch.highest_sequence) = (messages, sequence + u64::from(messages) - 1);
    batch
}

impl TestNode {
    /// Opens the topic `orders`, and stores `messages` messages from the producer `one`.
    pub(crate) fn topic_with(&self, messages: u64) -> (Topic, Producer) {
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
        let subscribed = watch(topic.subscribe("billing", options));
        self.run();
        subscribed.result()
    }

    /// Opens a subscription with a name other than the default, `billing`.
    #[track_caller]
    pub(crate) fn subscribe_to(&self, topic: &Topic, name: &str, kind: SubscriptionType) -> Subscription {
        let subscribed = watch(topic.subscribe(name, SubscriptionOptions::new(kind)));
        self.run();
        subscribed.result().expect("the subscription should open")
    }

    #[track_caller]
    pub(crate) fn subscribe(&self, topic: &Topic, kind: SubscriptionType) -> Subscription {
        self.try_subscribe(topic, SubscriptionOptions::new(kind)).expect("the subscription should open")
    }
}

/// Adds a consumer to `subscription` and grants it `permits`.
#[track_caller]
pub(crate) fn join(
    subscription: &Subscription,
    name: &str,
    permits: u32,
) -> (RecordingConsumer, ConsumerHandle) {
    let (recorder, options) = (RecordingConsumer::default(), ConsumerOptions::named(name));
    let handle = subscription.consumer(options, recorder.clone()).expect("the consumer should be admitted");
    handle.flow(permits);
    (recorder, handle)
}
