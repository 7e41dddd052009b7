//! Topics, their threads, and what plays the parts of others.

use std::sync::Mutex as Unseen;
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
    CacheManager, CacheOptions, Done, FactoryParts, Handover, LedgerFactory, LedgerOptions, Policy, Position,
    Unanswered, Workers,
};
use folio_sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Instant;
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, thread};

pub(super) const MESSAGES: u8 = 6;
pub(super) const SCHEDULES: usize = 200;
/// More messages than there are: one ledger has all of them.
pub(super) const ALL_IN_ONE: u64 = 50;

/// Counts what was published.
#[derive(Clone, Default)]
pub(super) struct Publishes(pub(super) Arc<AtomicUsize>);

impl ProducerListener for Publishes {
    fn published(&self, _sequence: u64, told: Result<Published, PublishError>, _at: Instant) {
        if told.is_ok() {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// What comes of a question that the threads of the scene answer.
pub(super) fn told<A: Send + 'static, E: Unanswered + Send + 'static>(
    ask: impl FnOnce(Done<A, E>),
) -> Result<A, E> {
    let answer = Arc::new(Mutex::new(None));
    let (tells, waits) = (Arc::clone(&answer), thread::current());
    ask(Done::new(move |told| {
        *tells.lock() = Some(told);
        waits.unpark();
    }));
    loop {
        let told = answer.lock().take();
        if let Some(told) = told {
            return told;
        }
        thread::park();
    }
}

/// A store that has no room for some appends.
pub(super) struct Narrow {
    pub(super) memory: MemoryStorage,
    pub(super) appends: AtomicUsize,
    /// Which appends fail, by their bits.
    pub(super) fails: usize,
}

impl LogStorage for Narrow {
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

/// Caches for one test, whose passes nobody runs.
pub(super) fn cache() -> CacheManager<Bytes> {
    let clock = ManualClock::new();
    let timers = ManualTimers::new(&clock);
    CacheManager::new(CacheOptions::default(), ManualExecutor::new(), timers, clock).unwrap()
}

/// A worker that refuses all offers but every so many, as one whose queue is full now and then.
pub(super) struct Moody {
    pub(super) worker: Worker,
    pub(super) offers: AtomicUsize,
    pub(super) refuses: Arc<AtomicUsize>,
}

impl Executor for Moody {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        let refuses = self.refuses.load(Ordering::Relaxed);
        if self.offers.fetch_add(1, Ordering::Relaxed) % (refuses + 1) != refuses {
            return Err(Rejected::new(job, RejectReason::Full));
        }
        self.worker.submit(job)
    }
}

/// A subscription and its consumers.
pub(super) struct Joined {
    pub(super) subscription: Subscription,
    pub(super) handles: Vec<ConsumerHandle>,
}

impl Joined {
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

pub(super) struct Scene {
    pub(super) timers: ManualTimers,
    /// How many offers of a dispatcher are refused for one that is taken.
    pub(super) refuses: Arc<AtomicUsize>,
    pub(super) pool: OrderedExecutor,
    pub(super) published: Publishes,
    pub(super) broker: Broker,
    pub(super) topic: Topic,
}

impl Scene {
    /// A topic of which each ledger has so many messages.
    pub(super) fn new(completion: Policy, each: u64) -> Self {
        Self::over(MemoryStorage::new(), completion, each)
    }

    pub(super) fn over(log: impl LogStorage, completion: Policy, each: u64) -> Self {
        let pool = OrderedExecutor::builder().threads(2).spins(1).build().unwrap();
        let mut ledger = LedgerOptions { completion, ..LedgerOptions::default() };
        ledger.handover = Handover::Batched { items: 3, bytes: 0 };
        (ledger.max_entries_per_ledger, ledger.min_roll_age) = (each, Duration::ZERO);
        let workers = Workers::one(pool.workers()[0].clone());
        let of_ledger = ManualTimers::new(&ManualClock::new());
        let parts = FactoryParts::new(log, MemoryMetadata::new(), &cache(), of_ledger, workers);
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).unwrap();
        let mut options = BrokerOptions::default();
        (options.topic.ledger, options.topic.contents) = (ledger, PayloadFormat::Raw);
        let (clock, refuses) = (ManualClock::new(), Arc::new(AtomicUsize::new(0)));
        let timers = ManualTimers::new(&clock);
        let moody = Moody {
            worker: pool.workers()[1].clone(),
            offers: AtomicUsize::new(0),
            refuses: Arc::clone(&refuses),
        };
        let parts = BrokerParts::new(&factory, Dispatchers::one(moody), timers.clone(), clock);
        let broker = Broker::new(options, parts).unwrap();
        let topic = told(|done| broker.topic("topic", done)).unwrap();
        Self { timers, refuses, pool, published: Publishes::default(), broker, topic }
    }

    /// A thread that publishes messages of two keys.
    pub(super) fn publisher(&self) -> thread::JoinHandle<()> {
        let published = self.published.clone();
        let producer = told(|done| self.topic.producer(ProducerOptions::default(), published, done));
        let mut producer = producer.unwrap();
        thread::spawn(move || {
            for n in 0..MESSAGES {
                let message = Publish::new(n.into(), Bytes::from(vec![b'a' + n % 2, n]));
                let _goes_on = producer.publish(message);
            }
        })
    }

    pub(super) fn subscribe(
        &self,
        mut options: SubscriptionOptions,
        consumers: usize,
    ) -> (Vec<Arc<Inbox>>, Arc<Joined>) {
        options.is_durable = false;
        let inboxes: Vec<_> = (0..consumers).map(|number| Arc::new(Inbox::new(number))).collect();
        let subscription = told(|done| self.topic.subscribe("", options, done)).unwrap();
        let join = |inbox: &Arc<Inbox>| {
            subscription.consumer(ConsumerOptions::default(), Arc::clone(inbox)).unwrap()
        };
        let handles = inboxes.iter().map(join).collect();
        (inboxes, Arc::new(Joined { subscription, handles }))
    }

    /// Nothing more is published.
    pub(super) fn close(&self) {
        self.topic.terminate(Done::new(|_| ()));
    }

    /// Ends the threads; how much was published.
    pub(super) fn end(self) -> usize {
        let Self { pool, published, broker, topic, .. } = self;
        told(|done| broker.shutdown(done)).unwrap();
        drop((topic, broker));
        assert!(pool.join().unwrap().is_empty());
        published.0.load(Ordering::Relaxed)
    }
}

/// A consumer that notes what it gets, never more than it has permits for.
pub(super) struct Inbox {
    pub(super) number: usize,
    /// The numbers of messages, and their keys.
    pub(super) received: Unseen<Vec<(i64, u8)>>,
    pub(super) granted: AtomicUsize,
    pub(super) ended: AtomicBool,
    /// Set once a close has returned.
    pub(super) closed: AtomicBool,
    /// Deliveries that began after that.
    pub(super) late: AtomicUsize,
    /// Whom to wake at the end.
    pub(super) waits: thread::Thread,
    /// What it gives new permits to.
    pub(super) refill: Mutex<Option<Arc<Joined>>>,
}

impl Inbox {
    pub(super) fn new(number: usize) -> Self {
        Self {
            number,
            received: Unseen::default(),
            granted: AtomicUsize::new(0),
            ended: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            late: AtomicUsize::new(0),
            waits: thread::current(),
            refill: Mutex::new(None),
        }
    }

    pub(super) fn grant(&self, subscription: &Joined, permits: usize) {
        self.granted.fetch_add(permits, Ordering::Relaxed);
        subscription.flow(self.number, u32::try_from(permits).unwrap());
    }

    pub(super) fn numbers(&self) -> Vec<i64> {
        self.received.lock().unwrap().iter().map(|(entry, _)| *entry).collect()
    }

    /// A consumer that nobody tells would let this thread park for ever, which the checker reports.
    pub(super) fn wait_for_the_end(&self) {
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
        assert!(received <= self.granted.load(Ordering::Relaxed), "more than there are permits for");
        let subscription = self.refill.lock().clone();
        if let Some(subscription) = subscription {
            let positions: Vec<_> = messages.iter().map(|message| message.position).collect();
            assert_eq!(subscription.acknowledge(positions), Ok(count as u64));
            self.grant(&subscription, count);
        }
        WriteStatus::On
    }

    fn ended(&self) {
        assert!(!self.ended.swap(true, Ordering::Release), "told once");
        self.waits.unpark();
    }
}
