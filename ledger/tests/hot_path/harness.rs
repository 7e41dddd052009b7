//! A mock store, a recording sink, and a harness that connects them to a managed ledger.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Done, LogStorage, MemoryMetadata, MemoryStorage, ReadLimits, StoreError,
};
use folio_ledger::{
    AppendError, AppendSink, CacheManager, CacheOptions, Entry, FactoryParts, Handover, LedgerFactory,
    LedgerOpenError, LedgerOptions, ManagedCursor, ManagedLedger, Policy, Position, ReadError, Wait, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Instant as Moment;
use folio_sync::{Arc, Executor, Mutex, SerialExecutor, arc_dyn};
use folio_test_support::forward_log_storage;

/// The ID of the first ledger in every test.
pub(crate) const ID: i64 = 0;

/// Spins until `condition` holds. Panics after a minute.
#[track_caller]
pub(crate) fn spin_until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(60), "timed out waiting until {what}");
        std::thread::yield_now();
    }
}

/// Starts an operation and waits for its result, which may arrive on any thread.
///
/// Uses a mutex, because `ThreadSanitizer` does not see the synchronization in standard library channels.
#[track_caller]
pub(crate) fn wait_for<A: Send + 'static>(start: impl FnOnce(Box<dyn FnOnce(A) + Send>)) -> A {
    let result = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&result);
    start(Box::new(move |value| *slot.lock() = Some(value)));
    spin_until("the operation completes", || result.lock().is_some());
    let result = result.lock().take();
    result.expect("the result is set")
}

/// Panics without running the panic hook.
pub(crate) fn panic_quietly() -> ! {
    resume_unwind(Box::new("planted"));
}

/// Panics when dropped.
pub(crate) struct Bomb;

impl Drop for Bomb {
    fn drop(&mut self) {
        panic_quietly();
    }
}

pub(crate) fn at(entry: i64) -> Position {
    Position { ledger: ID, entry }
}

/// Returns the payload of entry number `n`.
pub(crate) fn payload(n: i64) -> Bytes {
    Bytes::from(n.to_string())
}

/// Returns the entries that a read of `range` should yield.
pub(crate) fn entries(range: Range<i64>) -> Vec<Entry> {
    range.map(|n| Entry::new(at(n), payload(n))).collect()
}

/// The token and result of one append.
pub(crate) type AppendOutcome = (i64, Result<Position, AppendError>);

/// Records append results in completion order.
#[derive(Clone, Default)]
pub(crate) struct RecordingSink(Arc<Mutex<Vec<AppendOutcome>>>);

impl RecordingSink {
    pub(crate) fn take(&self) -> Vec<AppendOutcome> {
        std::mem::take(&mut *self.0.lock())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().len()
    }
}

impl AppendSink<i64> for RecordingSink {
    fn appended(&self, token: i64, result: Result<Position, AppendError>, _at: Moment) {
        self.0.lock().push((token, result));
    }
}

/// Returns the outcomes of successful appends whose tokens equal their entry IDs.
pub(crate) fn appended(range: Range<i64>) -> Vec<AppendOutcome> {
    range.map(|n| (n, Ok(at(n)))).collect()
}

/// Returns the outcomes of appends that failed with `error`.
pub(crate) fn failed(range: Range<i64>, error: &AppendError) -> Vec<AppendOutcome> {
    range.map(|n| (n, Err(error.clone()))).collect()
}

/// A store call. Appends and reads record their first position and entry count, the others a ledger ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreCall {
    Append(Position, usize),
    Read(Position, usize),
    Create(i64),
    Close(i64),
    Delete(i64),
}

/// How the store responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Behavior {
    #[default]
    Normal,
    Fails,
    Panics,
    /// Reads one entry too few.
    ShortRead,
}

type Hook = Box<dyn Fn() + Send + Sync>;

/// An in-memory store that records calls and injects failures.
#[derive(Clone, Default)]
pub(crate) struct MockStore(Arc<Inner>);

#[derive(Default)]
struct Inner {
    memory: MemoryStorage,
    /// The number of entries in each ledger.
    ledgers: Mutex<BTreeMap<i64, usize>>,
    calls: Mutex<Vec<StoreCall>>,
    behaviors: Mutex<Behaviors>,
    on_append: Mutex<Option<Arc<Hook>>>,
    responses: Mutex<HeldResponses>,
}

#[derive(Clone, Copy, Default)]
struct Behaviors {
    behavior: Behavior,
    /// Replaces `behavior` for ledger creation.
    creates: Behavior,
    /// The number of upcoming appends that fail.
    failing: usize,
}

/// Append responses that are held for the test to deliver.
#[derive(Default)]
struct HeldResponses {
    is_held: bool,
    held: Vec<HeldAppend>,
}

/// A stored append whose response is held.
pub(crate) struct HeldAppend {
    appended: Appended,
    done: Done<Appended>,
}

impl HeldAppend {
    pub(crate) fn complete(self, result: Result<(), StoreError>) {
        self.done.complete(result.map(|()| self.appended));
    }
}

/// Returns the error of an injected failure.
pub(crate) fn injected_error() -> StoreError {
    StoreError::Failed("planted".to_owned())
}

impl MockStore {
    pub(crate) fn take_calls(&self) -> Vec<StoreCall> {
        std::mem::take(&mut *self.0.calls.lock())
    }

    pub(crate) fn take_reads(&self) -> Vec<(i64, usize)> {
        let calls = self.take_calls().into_iter();
        calls
            .filter_map(|call| {
                if let StoreCall::Read(first, count) = call { Some((first.entry, count)) } else { None }
            })
            .collect()
    }

    pub(crate) fn set_behavior(&self, behavior: Behavior) {
        self.0.behaviors.lock().behavior = behavior;
    }

    /// Sets how ledger creation responds.
    pub(crate) fn set_create_behavior(&self, behavior: Behavior) {
        self.0.behaviors.lock().creates = behavior;
    }

    /// Fails the next `count` appends.
    pub(crate) fn fail_next(&self, count: usize) {
        self.0.behaviors.lock().failing = count;
    }

    /// Calls `hook` in each append, after the entries are stored.
    pub(crate) fn on_append(&self, hook: impl Fn() + Send + Sync + 'static) {
        *self.0.on_append.lock() = Some(Arc::new(Box::new(hook)));
    }

    /// Holds the responses to all later appends.
    pub(crate) fn hold_appends(&self) {
        self.0.responses.lock().is_held = true;
    }

    /// Takes the held appends, oldest first.
    pub(crate) fn take_held(&self) -> Vec<HeldAppend> {
        std::mem::take(&mut self.0.responses.lock().held)
    }

    /// Returns the number of entries in all ledgers.
    pub(crate) fn len(&self) -> usize {
        self.0.ledgers.lock().values().sum()
    }

    /// Returns the IDs of the stored ledgers.
    pub(crate) fn ledgers(&self) -> Vec<i64> {
        self.0.ledgers.lock().keys().copied().collect()
    }

    fn record(&self, call: StoreCall) -> Result<Behavior, StoreError> {
        self.0.calls.lock().push(call);
        let behaviors = *self.0.behaviors.lock();
        match if matches!(call, StoreCall::Create(_)) { behaviors.creates } else { behaviors.behavior } {
            Behavior::Fails => Err(injected_error()),
            Behavior::Panics => panic_quietly(),
            behavior => Ok(behavior),
        }
    }

    /// Consumes one failure from `fail_next`. Returns `false` if none is left.
    fn take_failure(&self) -> bool {
        let failing = &mut self.0.behaviors.lock().failing;
        let fails = *failing > 0;
        *failing = failing.saturating_sub(1);
        fails
    }
}

/// Returns the result of a store call that completes synchronously.
fn call_sync<T: Send + 'static>(start: impl FnOnce(Done<T>)) -> Result<T, StoreError> {
    let (tx, rx) = mpsc::channel();
    start(Done::new(move |result| tx.send(result).expect("the receiver is alive")));
    rx.try_recv().expect("the call completes synchronously")
}

impl LogStorage for MockStore {
    forward_log_storage!(self.0.memory => capabilities, last_confirmed, recover, list);

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        if let Err(error) = self.record(StoreCall::Create(ledger)) {
            return done.complete(Err(error));
        }
        let created = call_sync(|done| self.0.memory.create(group, ledger, epoch, done));
        self.0.ledgers.lock().insert(ledger, 0);
        done.complete(created);
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        let (ledger, count) = (append.ledger, append.entries.len());
        let injected = self.record(StoreCall::Append(Position { ledger, entry: append.first }, count));
        if self.take_failure() {
            return done.complete(Err(injected_error()));
        }
        if let Err(error) = injected {
            return done.complete(Err(error));
        }
        let hook = self.0.on_append.lock().clone();
        let appended = call_sync(|done| self.0.memory.append(append, done)).expect("appends are contiguous");
        *self.0.ledgers.lock().entry(ledger).or_default() += count;
        if let Some(hook) = hook {
            hook();
        }
        let mut responses = self.0.responses.lock();
        if responses.is_held {
            responses.held.push(HeldAppend { appended, done });
        } else {
            drop(responses);
            done.complete(Ok(appended));
        }
    }

    fn read(&self, ledger: i64, first: i64, mut limits: ReadLimits, done: Done<Vec<Bytes>>) {
        match self.record(StoreCall::Read(Position { ledger, entry: first }, limits.entries)) {
            Ok(behavior) => {
                limits.entries -= usize::from(behavior == Behavior::ShortRead);
                self.0.memory.read(ledger, first, limits, done);
            }
            Err(error) => done.complete(Err(error)),
        }
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.0.calls.lock().push(StoreCall::Close(ledger));
        self.0.memory.close(ledger, epoch, done);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        if let Err(error) = self.record(StoreCall::Delete(ledger)) {
            return done.complete(Err(error));
        }
        self.0.ledgers.lock().remove(&ledger);
        self.0.memory.delete(ledger, epoch, done);
    }
}

/// Returns a handover of at most `items` appends per batch.
pub(crate) fn batched(items: usize) -> Handover {
    Handover::Batched { items, bytes: 0 }
}

/// Returns a cache manager whose eviction passes never run.
pub(crate) fn cache_manager(clock: &ManualClock, budget: u64) -> CacheManager<Bytes> {
    let mut options = CacheOptions::default();
    options.budget = budget;
    let cache_manager =
        CacheManager::new(options, ManualExecutor::new(), ManualTimers::new(clock), clock.clone());
    cache_manager.expect("valid options")
}

/// Returns options with inline read completion that overflows to `worker`, and no minimum rollover age.
pub(crate) fn inline(worker: impl SerialExecutor + 'static) -> LedgerOptions {
    LedgerOptions {
        completion: Policy::Inline,
        overflow: Some(arc_dyn!(worker => dyn Executor)),
        min_roll_age: Duration::ZERO,
        retention_bytes: Some(0),
        ..LedgerOptions::default()
    }
}

/// Opens a managed ledger with in-memory metadata. Calls `run` once, to drive a manual worker.
pub(crate) fn try_open<T: Send + 'static>(
    options: LedgerOptions,
    log: impl LogStorage,
    cache: &CacheManager<Bytes>,
    (worker, timers): (impl SerialExecutor + 'static, ManualTimers),
    sink: impl AppendSink<T>,
    run: impl FnOnce(),
) -> Result<ManagedLedger<T>, LedgerOpenError> {
    let parts = FactoryParts::new(log, MemoryMetadata::new(), cache, timers, Workers::one(worker));
    let factory = LedgerFactory::new(LedgerOptions::default(), parts).expect("valid defaults");
    wait_for(|callback| {
        factory.open_with("ledger", options, sink).on_complete(callback);
        run();
    })
}

/// Opens a managed ledger on a manual worker.
pub(crate) fn open<T: Send + 'static>(
    options: LedgerOptions,
    log: impl LogStorage,
    cache: &CacheManager<Bytes>,
    worker: &ManualExecutor,
    sink: impl AppendSink<T>,
) -> ManagedLedger<T> {
    let timers = ManualTimers::new(&ManualClock::new());
    let ledger = try_open(options, log, cache, (worker.clone(), timers), sink, || {
        worker.run_all();
    });
    ledger.expect("the ledger opens")
}

/// Opens a managed ledger on a worker that has its own thread.
pub(crate) fn open_on<T: Send + 'static>(
    options: LedgerOptions,
    log: impl LogStorage,
    cache: &CacheManager<Bytes>,
    worker: impl SerialExecutor + 'static,
    sink: impl AppendSink<T>,
) -> ManagedLedger<T> {
    let timers = ManualTimers::new(&ManualClock::new());
    try_open(options, log, cache, (worker, timers), sink, || ()).expect("the ledger opens")
}

/// Returns the number of confirmed entries that are not trimmed.
pub(crate) fn confirmed<T: Send + 'static>(ledger: &ManagedLedger<T>) -> i64 {
    let count = ledger.entries_between(Position::EARLIEST, Position::LATEST);
    i64::try_from(count).expect("the count fits in `i64`")
}

/// A managed ledger whose worker the test drives.
pub(crate) struct Harness {
    pub(crate) worker: ManualExecutor,
    pub(crate) clock: ManualClock,
    pub(crate) timers: ManualTimers,
    pub(crate) storage: MockStore,
    pub(crate) sink: RecordingSink,
    pub(crate) ledger: ManagedLedger<i64>,
    _worker_guard: WorkerGuard,
    _timers_guard: TimersGuard,
}

/// Drains the executor on drop, because queued jobs would keep it alive. Must be dropped after the ledger.
pub(crate) struct WorkerGuard(pub(crate) ManualExecutor);

/// Closes the timers on drop, because pending jobs would keep them alive. Must be dropped after the ledger.
pub(crate) struct TimersGuard(pub(crate) ManualTimers);

impl Drop for TimersGuard {
    fn drop(&mut self) {
        drop(self.0.close());
    }
}

impl Drop for WorkerGuard {
    fn drop(&mut self) {
        // Let dropped ledgers close.
        self.0.run_all();
        while let Some(job) = self.0.take_next() {
            drop(job);
        }
    }
}

impl Harness {
    pub(crate) fn new() -> Self {
        Self::with(|_| ())
    }

    pub(crate) fn with(change: impl FnOnce(&mut LedgerOptions)) -> Self {
        Self::with_worker(ManualExecutor::new(), change)
    }

    /// Creates a harness with a cache budget of 0.
    pub(crate) fn uncached() -> Self {
        Self::build(ManualExecutor::new(), 0, |_| ())
    }

    /// Creates a harness that rolls over after every `entries` entries.
    pub(crate) fn with_max_entries(entries: u64) -> Self {
        Self::with(|options| options.max_entries_per_ledger = entries)
    }

    pub(crate) fn with_worker(worker: ManualExecutor, change: impl FnOnce(&mut LedgerOptions)) -> Self {
        Self::build(worker, CacheOptions::default().budget, change)
    }

    fn build(worker: ManualExecutor, budget: u64, change: impl FnOnce(&mut LedgerOptions)) -> Self {
        let (clock, storage, sink) = (ManualClock::new(), MockStore::default(), RecordingSink::default());
        let timers = ManualTimers::new(&clock);
        let mut options = inline(worker.clone());
        change(&mut options);
        let cache = &cache_manager(&clock, budget);
        let runtime = (worker.clone(), timers.clone());
        let ledger = try_open(options, storage.clone(), cache, runtime, sink.clone(), || {
            worker.run_all();
        });
        let ledger = ledger.expect("the ledger opens");
        drop(storage.take_calls());
        Self {
            _worker_guard: WorkerGuard(worker.clone()),
            _timers_guard: TimersGuard(timers.clone()),
            worker,
            clock,
            timers,
            storage,
            sink,
            ledger,
        }
    }

    /// Submits appends without running the worker.
    pub(crate) fn submit(&self, range: Range<i64>) {
        range.for_each(|n| self.ledger.append(payload(n), n));
    }

    /// Appends entries, then clears the recorded store calls and append results.
    pub(crate) fn fill(&self, range: Range<i64>) {
        self.submit(range);
        self.worker.run_all();
        drop((self.storage.take_calls(), self.sink.take()));
    }

    /// Drops entries of the first ledger from the cache.
    pub(crate) fn uncache(&self, range: Range<i64>) {
        self.ledger.cache().range_cache().remove_range((ID, range.start)..(ID, range.end));
    }

    /// Opens a cursor at entry `first` of the first ledger. Also returns a count of its listener's calls.
    pub(crate) fn cursor(&self, first: i64) -> (ManagedCursor, CallCounter) {
        self.cursor_at(at(first))
    }

    pub(crate) fn cursor_at(&self, first: Position) -> (ManagedCursor, CallCounter) {
        let calls = CallCounter::default();
        let counter = calls.clone();
        (self.ledger.cursor(first, move || counter.increment()), calls)
    }

    /// Returns the number of confirmed entries that are not trimmed.
    pub(crate) fn confirmed(&self) -> i64 {
        confirmed(&self.ledger)
    }
}

/// Counts calls.
#[derive(Clone, Default)]
pub(crate) struct CallCounter(Arc<Mutex<usize>>);

impl CallCounter {
    pub(crate) fn increment(&self) {
        *self.0.lock() += 1;
    }

    pub(crate) fn count(&self) -> usize {
        *self.0.lock()
    }
}

pub(crate) type Read = Result<Vec<Entry>, ReadError>;

/// The receiving end of a read.
#[derive(Clone, Default)]
pub(crate) struct ReadReply(Arc<Mutex<Vec<Read>>>);

impl ReadReply {
    /// Starts a read of at most `max_entries` entries.
    pub(crate) fn start(cursor: &ManagedCursor, max_entries: usize) -> Self {
        let reply = Self::default();
        let results = reply.clone();
        cursor.read(max_entries, Vec::new(), move |result| results.0.lock().push(result));
        reply
    }

    pub(crate) fn is_ready(&self) -> bool {
        !self.0.lock().is_empty()
    }

    /// Returns the result. Panics unless the read has completed exactly once.
    #[track_caller]
    pub(crate) fn result(&self) -> Read {
        let mut results = self.0.lock();
        assert_eq!(results.len(), 1, "the read completes exactly once");
        results.remove(0)
    }
}

/// Runs a read that must complete inline.
#[track_caller]
pub(crate) fn read(cursor: &ManagedCursor, max_entries: usize) -> Read {
    ReadReply::start(cursor, max_entries).result()
}

/// Reads to the tail.
pub(crate) fn read_all(cursor: &ManagedCursor) -> Vec<Entry> {
    let mut all = Vec::new();
    while cursor.wait() == Wait::More {
        let mut entries = read(cursor, 10).expect("the read succeeds");
        assert!(!entries.is_empty(), "empty read after `Wait::More`");
        all.append(&mut entries);
    }
    all
}
