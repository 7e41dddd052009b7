//! Measures each stage of the message pipeline on a single thread.
//!
//! The topic, subscription and verification code are those of a normal run, but the executors are stepped
//! manually so that each stage can be timed separately. The results exclude cross-core cache misses.

use std::collections::VecDeque;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use folio_broker::{
    Answer, Batch, Broker, BrokerOptions, BrokerParts, Consumer, ConsumerOptions, Dispatchers, KeyShared,
    Message, PayloadFormat, Producer, ProducerListener, ProducerOptions, Publish, PublishError, Published,
    SubscriptionOptions, SubscriptionType, Topic, WriteStatus,
};
use folio_ledger::storage::{
    self, Append, Appended, Capabilities, LedgerInfo, LogStorage, MemoryMetadata, MemoryStorage, ReadLimits,
};
use folio_ledger::{FactoryParts, LedgerFactory, LedgerOptions, Position, Workers};
use folio_sync::time::SystemClock;
use folio_sync::timers::ThreadTimers;
use folio_sync::{Executor, Job, Mutex, Rejected, SerialExecutor};

use crate::payload::{self, Fields};
use crate::place::{cache, topic_options};
use crate::run::RunError;
use crate::scenario::{Changes, Scenario};
use crate::settings::Settings;
use crate::verify::{Orders, Rule};

/// Number of messages per batch.
const BATCH: u32 = 1_000;
/// Number of `Key_Shared` consumers.
const CONSUMERS: usize = 20;
/// Number of simulated producers, each with `KEYS` keys.
const PRODUCERS: u32 = 500;
const KEYS: u32 = 200;
/// Message size, in bytes.
const BYTES: usize = 128;

/// The stages of the message pipeline, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The producer encodes the message.
    Encode,
    /// The producer queues the message for the ledger's worker.
    Submit,
    /// The worker collects the queued messages into a batch.
    Batch,
    /// The store appends the batch.
    Append,
    /// The ledger caches and confirms the entries.
    Cache,
    /// The producer receives the publish receipt.
    Acknowledge,
    /// A cursor reads the entry from the cache.
    Read,
    /// The dispatcher selects a consumer.
    Dispatch,
    /// The dispatcher passes the message to the consumer.
    Deliver,
    /// The consumer verifies the message.
    Consume,
    /// The consumer acknowledges the message, which allows it to be evicted and trimmed.
    Ack,
    /// The consumer drops the message.
    Drop,
}

impl Stage {
    /// All stages, in pipeline order.
    const ALL: [Self; 12] = [
        Self::Encode,
        Self::Submit,
        Self::Batch,
        Self::Append,
        Self::Cache,
        Self::Acknowledge,
        Self::Read,
        Self::Dispatch,
        Self::Deliver,
        Self::Consume,
        Self::Ack,
        Self::Drop,
    ];
}

/// The time of each stage in nanoseconds per message, as the median over the measured batches.
#[derive(Clone, Debug)]
pub struct Stages(Vec<(Stage, f64)>);

impl fmt::Display for Stages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<14} {:>14} {:>8}", "stage", "ns per message", "share")?;
        let sum: f64 = self.0.iter().map(|(_, nanos)| nanos).sum();
        for (stage, nanos) in &self.0 {
            let name = format!("{stage:?}").to_lowercase();
            writeln!(f, "{name:<14} {nanos:>14.1} {:>7.1}%", nanos / sum * 100.0)?;
        }
        write!(f, "{:<14} {sum:>14.1}", "total")
    }
}

/// An executor that queues jobs until `run_all` runs them on the calling thread.
#[derive(Clone, Debug, Default)]
struct Stepped {
    jobs: Arc<Mutex<VecDeque<Job>>>,
    running: Arc<AtomicBool>,
}

impl Stepped {
    fn run_all(&self) {
        self.running.store(true, Ordering::Relaxed);
        loop {
            let Some(job) = self.jobs.lock().pop_front() else { break };
            job.run();
        }
        self.running.store(false, Ordering::Relaxed);
    }
}

impl Executor for Stepped {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.jobs.lock().push_back(job);
        Ok(())
    }
}

impl SerialExecutor for Stepped {
    fn is_current(&self) -> bool {
        self.running.load(Ordering::Relaxed)
    }
}

/// Timestamps of the stage boundaries inside the worker and the dispatcher.
#[derive(Clone, Debug)]
struct Marks(Arc<Mutex<Times>>);

#[derive(Clone, Copy, Debug)]
struct Times {
    append: Instant,
    appended: Instant,
    /// The time of the batch's first publish receipt.
    told: Option<Instant>,
    /// Seconds spent in `deliver`.
    delivering: f64,
}

impl Marks {
    fn new() -> Self {
        let now = Instant::now();
        Self(Arc::new(Mutex::new(Times { append: now, appended: now, told: None, delivering: 0.0 })))
    }

    fn take(&self) -> Times {
        let mut times = self.0.lock();
        let taken = *times;
        times.told = None;
        times.delivering = 0.0;
        taken
    }
}

/// An in-memory store that timestamps the start and end of each append.
struct MarkedStore(MemoryStorage, Marks);

impl LogStorage for MarkedStore {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: storage::Done<()>) {
        self.0.create(group, ledger, epoch, done);
    }

    fn append(&self, append: Append, done: storage::Done<Appended>) {
        let began = Instant::now();
        let marks = self.1.clone();
        marks.0.lock().append = began;
        self.0.append(
            append,
            storage::Done::new(move |kept| {
                marks.0.lock().appended = Instant::now();
                done.complete(kept);
            }),
        );
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: storage::Done<Vec<Bytes>>) {
        self.0.read(ledger, first, limits, done);
    }

    fn last_confirmed(&self, ledger: i64, done: storage::Done<i64>) {
        self.0.last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: storage::Done<i64>) {
        self.0.close(ledger, epoch, done);
    }

    fn recover(&self, ledger: i64, epoch: u64, done: storage::Done<i64>) {
        self.0.recover(ledger, epoch, done);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: storage::Done<()>) {
        self.0.delete(ledger, epoch, done);
    }

    fn list(&self, group: &str, done: storage::Done<Vec<LedgerInfo>>) {
        self.0.list(group, done);
    }
}

/// A receipt callback that mimics a normal run's and timestamps the first receipt of each batch.
struct MarkedSink {
    marks: Marks,
    acknowledged: AtomicU64,
    at_nanos: [AtomicU64; 64],
}

impl ProducerListener for MarkedSink {
    fn published(&self, sequence: u64, _: Result<Published, PublishError>, at: folio_sync::time::Instant) {
        if sequence.is_multiple_of(BATCH.into()) {
            self.marks.0.lock().told = Some(Instant::now());
        }
        let slot = usize::try_from(sequence % 64).unwrap_or(0);
        self.at_nanos[slot].store(at.as_nanos(), Ordering::Relaxed);
        self.acknowledged.store(sequence + 1, Ordering::Release);
    }
}

/// A consumer that buffers delivered messages and times each delivery.
struct Kept(Mutex<Vec<Message>>, Marks);

impl Consumer for Kept {
    fn deliver(&self, Batch { messages, .. }: Batch<'_>) -> WriteStatus {
        let began = Instant::now();
        self.0.lock().append(messages);
        self.1.0.lock().delivering += began.elapsed().as_secs_f64();
        WriteStatus::On
    }
}

/// The valid range of the `batches` argument of [`stages()`].
pub const BATCHES: RangeInclusive<usize> = 10..=100_000;

/// Runs `batches` batches of 1,000 messages through the pipeline and returns the time of each stage.
///
/// Ledgers roll over after `ledger_entries` entries.
///
/// # Errors
/// Returns an error if `batches` is outside [`BATCHES`], `ledger_entries` is 0, or delivery fails.
pub fn stages(batches: usize, ledger_entries: u64) -> Result<Stages, RunError> {
    if !BATCHES.contains(&batches) {
        let (least, most) = (BATCHES.start(), BATCHES.end());
        return Err(RunError::Settings(format!("`batches` must be from {least} to {most}, got {batches}")));
    }
    let wrong = |error: &dyn fmt::Display| RunError::Wrong(error.to_string());
    let marks = Marks::new();
    let (worker, dispatcher) = (Stepped::default(), Stepped::default());
    let (topic, mut producer) = open(ledger_entries, (&worker, &dispatcher), &marks)?;
    let consumers: Vec<_> = (0..CONSUMERS).map(|_| Arc::new(Kept(Mutex::default(), marks.clone()))).collect();
    let kind = SubscriptionType::KeyShared(KeyShared::by(payload::key_of));
    let mut options = SubscriptionOptions::new(kind);
    (options.is_durable, options.read_batch) = (false, 1_000);
    let subscription = run_until(&worker, topic.subscribe("stages", options))?;
    let mut handles = Vec::new();
    for consumer in &consumers {
        let joined = subscription.consumer(ConsumerOptions::default(), Arc::clone(consumer));
        handles.push(joined.map_err(|error| RunError::Settings(error.to_string()))?);
    }
    for handle in &handles {
        handle.flow(u32::MAX);
    }
    dispatcher.run_all();
    let cursor = topic.ledger().cursor(Position::LATEST, || ());
    let (orders, mut arrived) = (Orders::new(PRODUCERS * KEYS, Rule::AtOne), 0);
    let mut keys = vec![0; (PRODUCERS * KEYS) as usize];
    let mut random = 1_u64;
    let mut sequence = 0;
    let mut costs: Vec<Vec<f64>> = vec![Vec::new(); Stage::ALL.len()];
    let (mut read_buffer, mut positions) = (Some(Vec::new()), Vec::new());

    for batch in 0..batches {
        let mut took = |stage: Stage, seconds: f64| {
            // The first tenth of the batches warms up caches and buffers.
            if batch >= batches / 10 {
                costs[stage as usize].push(seconds * 1e9 / f64::from(BATCH));
            }
        };
        let began = Instant::now();
        let messages: Vec<_> = (0..BATCH)
            .map(|_| {
                random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
                let key = u32::try_from(random >> 33).unwrap_or(0) % (PRODUCERS * KEYS);
                let key_sequence = keys[key as usize];
                keys[key as usize] += 1;
                let fields = Fields { key, producer: key / KEYS, sequence, key_sequence, sent_nanos: 0 };
                payload::encode(&fields, BYTES)
            })
            .collect();
        took(Stage::Encode, began.elapsed().as_secs_f64());

        let began = Instant::now();
        for message in messages {
            let _no_limit = producer.publish(Publish::new(sequence, message));
            sequence += 1;
        }
        took(Stage::Submit, began.elapsed().as_secs_f64());

        let began = Instant::now();
        worker.run_all();
        let ended = Instant::now();
        let times = marks.take();
        let told = times.told.unwrap_or(ended);
        took(Stage::Batch, (times.append - began).as_secs_f64());
        took(Stage::Append, (times.appended - times.append).as_secs_f64());
        took(Stage::Cache, (told - times.appended).as_secs_f64());
        took(Stage::Acknowledge, (ended - told).as_secs_f64());

        // Use a separate cursor, because the dispatcher's read cannot be timed in isolation.
        let began = Instant::now();
        let (tell, told) = std::sync::mpsc::channel();
        cursor.read(BATCH as usize, read_buffer.take().unwrap_or_default(), move |result| {
            let _receiver_waits = tell.send(result);
        });
        let mut read = told.recv().map_err(|error| wrong(&error))?.map_err(|error| wrong(&error))?;
        let reading = began.elapsed().as_secs_f64();
        took(Stage::Read, reading);
        read.clear();
        read_buffer = Some(read);
        cursor.mark_delete(cursor.position()).map_err(|error| wrong(&error))?;

        let began = Instant::now();
        dispatcher.run_all();
        let dispatching = began.elapsed().as_secs_f64();
        let delivering = marks.take().delivering;
        took(Stage::Dispatch, (dispatching - delivering - reading).max(0.0));
        took(Stage::Deliver, delivering);

        let mut refused = None;
        for (stage, seconds) in consume(&consumers, (&orders, &mut arrived), &mut positions, |positions| {
            refused = refused.take().or(handles[0].acknowledge(positions.drain(..)).err());
        }) {
            took(stage, seconds);
        }
        if let Some(error) = refused {
            return Err(wrong(&error));
        }
    }
    let all = batches as u64 * u64::from(BATCH);
    if arrived != all {
        return Err(RunError::Wrong(format!("only {arrived} of {all} messages were delivered correctly")));
    }
    let stages = Stage::ALL.into_iter().zip(costs);
    Ok(Stages(stages.map(|(stage, costs)| (stage, median(costs))).collect()))
}

/// Returns the settings of `key-shared-500x20` with in-memory storage.
fn settings() -> Result<Settings, RunError> {
    let scenario = Scenario::find("key-shared-500x20", &Changes::set(["broker.storage=memory"]));
    Ok(scenario.map_err(|error| RunError::Settings(error.to_string()))?.settings)
}

/// Returns a topic and a producer that record their stage boundaries in `marks`.
fn open(
    ledger_entries: u64,
    (worker, dispatcher): (&Stepped, &Stepped),
    marks: &Marks,
) -> Result<(Topic, Producer), RunError> {
    let refused = |error: &dyn fmt::Display| RunError::Settings(error.to_string());
    let sink = MarkedSink {
        marks: marks.clone(),
        acknowledged: AtomicU64::new(0),
        at_nanos: std::array::from_fn(|_| AtomicU64::new(0)),
    };
    let store = MarkedStore(MemoryStorage::new(), marks.clone());
    let cache = cache(&Arc::new(SystemClock::new()), Stepped::default(), 256 << 20)?;
    let workers = Workers::one(worker.clone());
    let parts = FactoryParts::new(store, MemoryMetadata::new(), &cache, ThreadTimers::new(), workers);
    let mut settings = settings()?;
    settings.broker.ledger_entries = Some(ledger_entries);
    let factory = LedgerFactory::new(LedgerOptions::default(), parts).map_err(|error| refused(&error))?;
    let mut options = BrokerOptions::default();
    options.topic = topic_options(&settings, PayloadFormat::Raw);
    let dispatchers = Dispatchers::one(dispatcher.clone());
    let parts = BrokerParts::new(&factory, dispatchers, ThreadTimers::new(), SystemClock::new());
    let broker = Broker::new(options, parts).map_err(|error| refused(&error))?;
    let topic = run_until(worker, broker.topic("stages"))?;
    let producer = run_until(worker, topic.producer(ProducerOptions::default(), sink))?;
    Ok((topic, producer))
}

/// Starts an operation, runs the worker until it is idle, and returns the result.
fn run_until<T: Send + 'static, E: fmt::Display + Send + 'static>(
    worker: &Stepped,
    answer: Answer<T, E>,
) -> Result<T, RunError> {
    let (tell, told) = std::sync::mpsc::channel();
    answer.on_complete(move |result| {
        let _receiver_waits = tell.send(result);
    });
    worker.run_all();
    let unanswered = |error| RunError::Storage(format!("topic setup did not complete: {error}"));
    told.try_recv().map_err(unanswered)?.map_err(|error| RunError::Settings(error.to_string()))
}

/// Verifies, acknowledges and drops the delivered messages. Returns the seconds spent in each stage.
fn consume(
    consumers: &[Arc<Kept>],
    (orders, arrived): (&Orders, &mut u64),
    positions: &mut Vec<Position>,
    mut acknowledge: impl FnMut(&mut Vec<Position>),
) -> [(Stage, f64); 3] {
    let [mut consuming, mut acknowledging, mut dropping] = [0.0; 3];
    for (number, consumer) in (0..).zip(consumers) {
        let began = Instant::now();
        let mut messages = consumer.0.lock();
        for message in messages.iter() {
            let fields = payload::decode(&message.payload);
            let is_right =
                |fields: Fields| orders.arrived(fields.key, fields.key_sequence.into(), number).is_ok();
            *arrived += u64::from(fields.is_some_and(is_right));
            positions.push(message.position);
        }
        consuming += began.elapsed().as_secs_f64();
        let began = Instant::now();
        acknowledge(positions);
        acknowledging += began.elapsed().as_secs_f64();
        let began = Instant::now();
        messages.clear();
        dropping += began.elapsed().as_secs_f64();
    }
    [(Stage::Consume, consuming), (Stage::Ack, acknowledging), (Stage::Drop, dropping)]
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(0.0)
}
