//! A broker with one topic, and test doubles for its storage, executor, producers and consumers.

use std::sync::Mutex as StdMutex;
use std::time::Duration;

use bytes::Bytes;
use folio_broker::{
    AckError, Batch, Broker, BrokerOptions, BrokerParts, Consumer, ConsumerHandle, ConsumerOptions,
    Dispatchers, PayloadFormat, ProducerListener, ProducerOptions, Publish, PublishError, Published,
    Subscription, SubscriptionOptions, Topic, WriteStatus,
};
use folio_executor::{OrderedExecutor, Worker};
use folio_ledger::storage::{
    self, Append, Appended, Capabilities, LedgerInfo, LogStorage, MemoryMetadata, MemoryStorage, ReadLimits,
    StoreError,
};
use folio_ledger::{
    CacheManager, CacheOptions, FactoryParts, Handover, LedgerFactory, LedgerOptions, Policy, Position,
    Workers,
};
use folio_sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, thread};

pub(super) const MESSAGES: u8 = 6;
pub(super) const SCHEDULES: usize = 200;
/// A ledger size that holds all messages, so the topic never rolls over.
pub(super) const NO_ROLLOVER: u64 = 50;

/// Counts successful publishes.
#[derive(Clone, Default)]
pub(super) struct PublishCounter(pub(super) Arc<AtomicUsize>);

impl ProducerListener for PublishCounter {
    fn published(&self, _sequence: u64, result: Result<Published, PublishError>, _at: Instant) {
        if result.is_ok() {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Starts an asynchronous operation, and parks the thread until it completes.
pub(super) fn block_on<A: Send + 'static, E: Send + 'static>(
    answer: folio_ledger::Answer<A, E>,
) -> Result<A, E> {
    let slot = Arc::new(Mutex::new(None));
    let (filled, waiter) = (Arc::clone(&slot), thread::current());
    answer.on_complete(move |result| {
        *filled.lock() = Some(result);
        waiter.unpark();
    });
    loop {
        let result = slot.lock().take();
        if let Some(result) = result {
            return result;
        }
        thread::park();
    }
}

/// Storage that fails selected appends with `StoreError::Full`.
pub(super) struct FailingStorage {
    pub(super) memory: MemoryStorage,
    pub(super) appends: AtomicUsize,
    /// Append number `n` fails if bit `n` is set.
    pub(super) fails: usize,
}

impl LogStorage for FailingStorage {
    fn capabilities(&self) -> Capabilities {
        self.memory.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: storage::Done<()>) {
        self.memory.create(group, ledger, epoch, done);
    }

    fn append(&self, append: Append, done: storage::Done<Appended>) {
        let number = self.appends.fetch_add(1, Ordering::Relaxed);
        if number < 8 && self.fails >> number & 1 == 1 {
            return done.complete(Err(StoreError::Full));
        }
        self.memory.append(append, done);
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: storage::Done<Vec<Bytes>>) {
        self.memory.read(ledger, first, limits, done);
    }

    fn last_confirmed(&self, ledger: i64, done: storage::Done<i64>) {
        self.memory.last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: storage::Done<i64>) {
        self.memory.close(ledger, epoch, done);
    }

    fn recover(&self, ledger: i64, epoch: u64, done: storage::Done<i64>) {
        self.memory.recover(ledger, epoch, done);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: storage::Done<()>) {
        self.memory.delete(ledger, epoch, done);
    }

    fn list(&self, group: &str, done: storage::Done<Vec<LedgerInfo>>) {
        self.memory.list(group, done);
    }
}

/// Creates a cache manager whose eviction passes never run.
pub(super) fn cache() -> CacheManager<Bytes> {
    let clock = ManualClock::new();
    let timers = ManualTimers::new(&clock);
    CacheManager::new(CacheOptions::default(), ManualExecutor::new(), timers, clock).unwrap()
}

/// An executor that rejects `refuses` jobs as `Full` before each one that it accepts.
pub(super) struct RejectingExecutor {
    pub(super) worker: Worker,
    pub(super) submissions: AtomicUsize,
    pub(super) refuses: Arc<AtomicUsize>,
}

impl Executor for RejectingExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        let refuses = self.refuses.load(Ordering::Relaxed);
        if self.submissions.fetch_add(1, Ordering::Relaxed) % (refuses + 1) != refuses {
            return Err(Rejected::new(job, RejectReason::Full));
        }
        self.worker.submit(job)
    }
}

/// A subscription and its consumers.
pub(super) struct Subscribed {
    pub(super) subscription: Subscription,
    pub(super) handles: Vec<ConsumerHandle>,
}

impl Subscribed {
    pub(super) fn flow(&self, consumer: usize, permits: u32) {
        self.handles[consumer].flow(permits);
    }

    pub(super) fn acknowledge(&self, positions: Vec<Position>) -> Result<u64, AckError> {
        self.handles[0].acknowledge(positions)
    }

    pub(super) fn close(&self) {
        self.handles.iter().for_each(ConsumerHandle::close);
    }
}

pub(super) struct Fixture {
    pub(super) timers: ManualTimers,
    /// The number of dispatcher jobs that are rejected for each accepted one.
    pub(super) refuses: Arc<AtomicUsize>,
    pub(super) pool: OrderedExecutor,
    pub(super) published: PublishCounter,
    pub(super) broker: Broker,
    pub(super) topic: Topic,
}

impl Fixture {
    /// Creates a topic with `per_ledger` messages in each ledger.
    pub(super) fn new(completion: Policy, per_ledger: u64) -> Self {
        Self::with_storage(MemoryStorage::new(), completion, per_ledger)
    }

    pub(super) fn with_storage(log: impl LogStorage, completion: Policy, per_ledger: u64) -> Self {
        Self::with_format(log, completion, per_ledger, PayloadFormat::Raw, |clock| clock)
    }

    pub(super) fn with_format<C: Clock + 'static>(
        log: impl LogStorage,
        completion: Policy,
        per_ledger: u64,
        format: PayloadFormat,
        wrap_clock: impl FnOnce(ManualClock) -> C,
    ) -> Self {
        let pool = OrderedExecutor::builder().threads(2).build().unwrap();
        let mut ledger = LedgerOptions { completion, ..LedgerOptions::default() };
        ledger.handover = Handover::Batched { items: 3, bytes: 0 };
        (ledger.max_entries_per_ledger, ledger.min_roll_age) = (per_ledger, Duration::ZERO);
        let workers = Workers::one(pool.workers()[0].clone());
        let ledger_timers = ManualTimers::new(&ManualClock::new());
        let parts = FactoryParts::new(log, MemoryMetadata::new(), &cache(), ledger_timers, workers);
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).unwrap();
        let mut options = BrokerOptions::default();
        (options.topic.ledger, options.topic.contents) = (ledger, format);
        let (clock, refuses) = (ManualClock::new(), Arc::new(AtomicUsize::new(0)));
        let timers = ManualTimers::new(&clock);
        let executor = RejectingExecutor {
            worker: pool.workers()[1].clone(),
            submissions: AtomicUsize::new(0),
            refuses: Arc::clone(&refuses),
        };
        let parts = BrokerParts::new(&factory, Dispatchers::one(executor), timers.clone(), wrap_clock(clock));
        let broker = Broker::new(options, parts).unwrap();
        let topic = block_on(broker.topic("topic")).unwrap();
        Self { timers, refuses, pool, published: PublishCounter::default(), broker, topic }
    }

    /// Spawns a thread that publishes messages with two alternating keys.
    pub(super) fn publisher(&self) -> thread::JoinHandle<()> {
        let published = self.published.clone();
        let producer = block_on(self.topic.producer(ProducerOptions::default(), published));
        let mut producer = producer.unwrap();
        thread::spawn(move || {
            for n in 0..MESSAGES {
                let message = Publish::new(n.into(), Bytes::from(vec![b'a' + n % 2, n]));
                let _backpressure = producer.publish(message);
            }
        })
    }

    pub(super) fn subscribe(
        &self,
        mut options: SubscriptionOptions,
        consumers: usize,
    ) -> (Vec<Arc<Inbox>>, Arc<Subscribed>) {
        options.is_durable = false;
        let inboxes: Vec<_> = (0..consumers).map(|number| Arc::new(Inbox::new(number))).collect();
        let subscription = block_on(self.topic.subscribe("", options)).unwrap();
        let join = |inbox: &Arc<Inbox>| {
            subscription.consumer(ConsumerOptions::default(), Arc::clone(inbox)).unwrap()
        };
        let handles = inboxes.iter().map(join).collect();
        (inboxes, Arc::new(Subscribed { subscription, handles }))
    }

    /// Terminates the topic.
    pub(super) fn terminate(&self) {
        self.topic.terminate().on_complete(drop);
    }

    /// Shuts down the broker and its threads, and returns the number of published messages.
    pub(super) fn shut_down(self) -> usize {
        let Self { pool, published, broker, topic, .. } = self;
        block_on(broker.close()).unwrap();
        drop((topic, broker));
        assert!(pool.join().unwrap().is_empty());
        published.0.load(Ordering::Relaxed)
    }
}

/// A consumer that records its messages, and asserts that they never exceed its permits.
pub(super) struct Inbox {
    pub(super) number: usize,
    /// The number and key of each received message.
    pub(super) received: StdMutex<Vec<(i64, u8)>>,
    pub(super) granted: AtomicUsize,
    pub(super) ended: AtomicBool,
    /// Set once the consumer's `close` has returned.
    pub(super) closed: AtomicBool,
    /// The number of deliveries that started after `closed` was set.
    pub(super) late: AtomicUsize,
    /// The thread to wake at the end of the topic.
    pub(super) waiter: thread::Thread,
    /// If set, the consumer acknowledges each delivery and grants new permits through this subscription.
    pub(super) refill: Mutex<Option<Arc<Subscribed>>>,
}

impl Inbox {
    pub(super) fn new(number: usize) -> Self {
        Self {
            number,
            received: StdMutex::default(),
            granted: AtomicUsize::new(0),
            ended: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            late: AtomicUsize::new(0),
            waiter: thread::current(),
            refill: Mutex::new(None),
        }
    }

    pub(super) fn grant(&self, subscription: &Subscribed, permits: usize) {
        self.granted.fetch_add(permits, Ordering::Relaxed);
        subscription.flow(self.number, u32::try_from(permits).unwrap());
    }

    pub(super) fn numbers(&self) -> Vec<i64> {
        self.received.lock().unwrap().iter().map(|(entry, _)| *entry).collect()
    }

    /// Parks until the end of the topic is signalled. Shuttle reports a lost signal as a deadlock.
    pub(super) fn wait_until_ended(&self) {
        while !self.ended.load(Ordering::Acquire) {
            thread::park();
        }
    }
}

impl Consumer for Inbox {
    fn deliver(&self, Batch { messages, .. }: Batch<'_>) -> WriteStatus {
        let count = messages.len();
        self.late.fetch_add(self.closed.load(Ordering::Relaxed).into(), Ordering::Relaxed);
        let received = {
            let mut received = self.received.lock().unwrap();
            received.extend(messages.iter().map(|message| (message.payload[1].into(), message.payload[0])));
            received.len()
        };
        assert!(received <= self.granted.load(Ordering::Relaxed), "more messages than permits");
        let subscription = self.refill.lock().clone();
        if let Some(subscription) = subscription {
            let positions: Vec<_> = messages.iter().map(|message| message.position).collect();
            assert_eq!(subscription.acknowledge(positions), Ok(count as u64));
            self.grant(&subscription, count);
        }
        WriteStatus::On
    }

    fn ended(&self) {
        assert!(!self.ended.swap(true, Ordering::Release), "the end was signalled twice");
        self.waiter.unpark();
    }
}
