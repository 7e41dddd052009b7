//! In-memory stores with fault injection, and a ledger factory whose worker and clock the test drives.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Capabilities, Change, Done, LedgerInfo, LogStorage, MemoryMetadata, MetadataLimits,
    MetadataStore, ReadLimits, StoreError, Versioned,
};
use folio_ledger::{
    AppendError, AppendSink, CacheManager, CacheOptions, CursorError, CursorOptions, Entry, FactoryParts,
    LedgerError, LedgerFactory, LedgerOpenError, LedgerOptions, LedgerState, ManagedCursor, ManagedLedger,
    PersistStatus, Position, ReadError, Wait, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

use super::scoped_log::ScopedLog;

/// A store operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Op {
    Create,
    Append,
    /// Recorded before an append that is hinted as uncached. It takes no faults.
    Uncached,
    Read,
    Close,
    Recover,
    Delete,
    List,
    Get,
    Commit,
}

/// How a store handles one call. Held calls complete when the test releases them.
#[derive(Clone, Debug)]
pub(crate) enum Fault {
    /// Fails without applying the operation.
    Fail(StoreError),
    /// Applies the operation, but reports this error.
    ApplyThenFail(StoreError),
    /// Applies the operation and holds its response.
    HoldResponse,
    /// Applies the operation and holds this error as its response.
    ApplyThenHoldError(StoreError),
    /// Holds this error as the response, without applying the operation.
    HoldError(StoreError),
    /// Holds the request: the operation is applied only on release.
    Stall,
    /// Handles the call normally, so that the next fault applies to a later call.
    Pass,
}

type HeldCall = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct FaultState {
    faults: HashMap<Op, VecDeque<Fault>>,
    held: Vec<(Op, HeldCall)>,
    calls: Vec<(Op, i64)>,
}

/// An in-memory log and metadata store that record calls and inject faults.
#[derive(Clone, Default)]
pub(crate) struct FaultyStores(Arc<Inner>);

#[derive(Default)]
struct Inner {
    log: ScopedLog,
    metadata: MemoryMetadata,
    limits: Option<MetadataLimits>,
    state: Mutex<FaultState>,
    /// Caps the number of entries that one read returns.
    read_limit: Mutex<Option<usize>>,
}

impl FaultyStores {
    /// Returns stores like a cluster's: the log has a window of `window` bytes, and commits are limited.
    pub(crate) fn remote(window: usize, limits: MetadataLimits) -> Self {
        Self(Arc::new(Inner { log: ScopedLog::remote(window), limits: Some(limits), ..Inner::default() }))
    }

    /// Queues `fault` for a call of `op`. Each call takes one fault from the queue.
    pub(crate) fn inject(&self, op: Op, fault: Fault) {
        self.0.state.lock().faults.entry(op).or_default().push_back(fault);
    }

    /// Makes every later read return at most `entries` entries.
    pub(crate) fn limit_reads(&self, entries: usize) {
        *self.0.read_limit.lock() = Some(entries);
    }

    /// Removes all queued faults. Calls that are already held stay held.
    pub(crate) fn clear_faults(&self) {
        self.0.state.lock().faults.clear();
    }

    /// Releases all held calls in order, and returns their number.
    pub(crate) fn release_all(&self) -> usize {
        let held = std::mem::take(&mut self.0.state.lock().held);
        let count = held.len();
        for (_, complete) in held {
            complete();
        }
        count
    }

    /// Releases the oldest held call.
    pub(crate) fn release_first(&self) {
        let (_, complete) = self.0.state.lock().held.remove(0);
        complete();
    }

    /// Releases the held calls of `op`, and returns their number.
    pub(crate) fn release_all_of(&self, op: Op) -> usize {
        let mut state = self.0.state.lock();
        let (released, remaining) =
            std::mem::take(&mut state.held).into_iter().partition(|(held, _)| *held == op);
        state.held = remaining;
        drop(state);
        let released: Vec<(Op, HeldCall)> = released;
        let count = released.len();
        for (_, complete) in released {
            complete();
        }
        count
    }

    /// Returns the number of handles to these stores.
    pub(crate) fn ref_count(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    pub(crate) fn held_count(&self) -> usize {
        self.0.state.lock().held.len()
    }

    /// Returns and clears the recorded calls, each with its ledger ID or -1.
    pub(crate) fn take_calls(&self) -> Vec<(Op, i64)> {
        std::mem::take(&mut self.0.state.lock().calls)
    }

    /// Clears all recorded calls and returns the ledger IDs of those of `op`.
    pub(crate) fn take_calls_of(&self, op: Op) -> Vec<i64> {
        self.take_calls().into_iter().filter(|(called, _)| *called == op).map(|(_, ledger)| ledger).collect()
    }

    /// Returns the IDs of the ledgers in `group`.
    pub(crate) fn ledgers(&self, group: &str) -> Vec<i64> {
        let infos = call_sync(|done| self.0.log.list(group, done)).expect("listing succeeds");
        infos.into_iter().map(|info| info.ledger).collect()
    }

    /// Reads a metadata value, bypassing faults.
    pub(crate) fn get_metadata(&self, key: &str) -> Option<Versioned> {
        call_sync(|done| self.0.metadata.get(key, done)).expect("the read succeeds")
    }

    /// Overwrites a metadata value, bypassing faults.
    pub(crate) fn put_metadata(&self, key: &str, value: &'static [u8]) {
        let change = Change {
            key: key.to_owned(),
            expected: folio_ledger::storage::Expected::Any,
            value: Some(Bytes::from_static(value)),
        };
        call_sync(|done| self.0.metadata.commit(vec![change], done)).expect("the commit succeeds");
    }

    /// Deletes a ledger from the log without its owner's knowledge.
    pub(crate) fn lose_ledger(&self, ledger: i64) {
        call_sync(|done| self.0.log.delete(ledger, u64::MAX, done)).expect("the ledger exists");
    }

    fn call<A: Send + 'static>(
        &self,
        op: Op,
        ledger: i64,
        done: Done<A>,
        work: impl FnOnce(&Inner) -> Result<A, StoreError> + Send + 'static,
    ) {
        let mut state = self.0.state.lock();
        state.calls.push((op, ledger));
        let fault = state.faults.get_mut(&op).and_then(VecDeque::pop_front);
        match fault {
            None | Some(Fault::Pass) => {
                drop(state);
                done.complete(work(&self.0));
            }
            Some(Fault::Fail(error)) => {
                drop(state);
                done.complete(Err(error));
            }
            Some(Fault::ApplyThenFail(error)) => {
                drop(state);
                drop(work(&self.0));
                done.complete(Err(error));
            }
            Some(Fault::HoldResponse) => {
                drop(state);
                let result = work(&self.0);
                self.0.state.lock().held.push((op, Box::new(move || done.complete(result))));
            }
            Some(Fault::ApplyThenHoldError(error)) => {
                drop(state);
                drop(work(&self.0));
                self.0.state.lock().held.push((op, Box::new(move || done.complete(Err(error)))));
            }
            Some(Fault::HoldError(error)) => {
                state.held.push((op, Box::new(move || done.complete(Err(error)))));
            }
            Some(Fault::Stall) => {
                let stores = self.clone();
                state.held.push((op, Box::new(move || done.complete(work(&stores.0)))));
            }
        }
    }
}

/// Returns the result of a store call that completes synchronously.
pub(crate) fn call_sync<A: Send + 'static>(ask: impl FnOnce(Done<A>)) -> Result<A, StoreError> {
    let (tx, rx) = std::sync::mpsc::channel();
    ask(Done::new(move |result| tx.send(result).expect("the receiver is alive")));
    rx.try_recv().expect("the call completes synchronously")
}

impl LogStorage for FaultyStores {
    fn capabilities(&self) -> Capabilities {
        self.0.log.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        let group = group.to_owned();
        self.call(Op::Create, ledger, done, move |inner| {
            call_sync(|done| inner.log.create(&group, ledger, epoch, done))
        });
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        self.call(Op::Append, append.ledger, done, move |inner| {
            call_sync(|done| inner.log.append(append, done))
        });
    }

    fn append_uncached(&self, append: Append, done: Done<Appended>) {
        self.0.state.lock().calls.push((Op::Uncached, append.ledger));
        self.append(append, done);
    }

    fn read(&self, ledger: i64, first: i64, mut limits: ReadLimits, done: Done<Vec<Bytes>>) {
        let limit = self.0.read_limit.lock().unwrap_or(usize::MAX);
        limits.entries = limits.entries.min(limit.max(1));
        self.call(Op::Read, ledger, done, move |inner| {
            let mut read = call_sync(|done| inner.log.read(ledger, first, limits, done))?;
            read.truncate(limit);
            Ok(read)
        });
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.0.log.last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.call(Op::Close, ledger, done, move |inner| {
            call_sync(|done| inner.log.close(ledger, epoch, done))
        });
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.call(Op::Recover, ledger, done, move |inner| {
            call_sync(|done| inner.log.recover(ledger, epoch, done))
        });
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.call(Op::Delete, ledger, done, move |inner| {
            call_sync(|done| inner.log.delete(ledger, epoch, done))
        });
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        let group = group.to_owned();
        self.call(Op::List, -1, done, move |inner| call_sync(|done| inner.log.list(&group, done)));
    }
}

impl MetadataStore for FaultyStores {
    fn get(&self, key: &str, done: Done<Option<Versioned>>) {
        let key = key.to_owned();
        self.call(Op::Get, -1, done, move |inner| call_sync(|done| inner.metadata.get(&key, done)));
    }

    fn list(&self, prefix: &str, done: Done<Vec<(String, u64)>>) {
        self.0.metadata.list(prefix, done);
    }

    fn commit(&self, changes: Vec<Change>, done: Done<Vec<Option<u64>>>) {
        if let Some(Err(error)) = self.0.limits.map(|limits| limits.validate(&changes)) {
            return done.complete(Err(error));
        }
        self.call(Op::Commit, -1, done, move |inner| call_sync(|done| inner.metadata.commit(changes, done)));
    }

    fn limits(&self) -> MetadataLimits {
        self.0.limits.unwrap_or(MetadataLimits::UNLIMITED)
    }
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

    /// Takes the recorded results and returns their positions. Panics if an append failed.
    #[track_caller]
    pub(crate) fn positions(&self) -> Vec<Position> {
        self.take().into_iter().map(|(_, result)| result.expect("the append succeeds")).collect()
    }
}

impl AppendSink<i64> for RecordingSink {
    fn appended(&self, token: i64, result: Result<Position, AppendError>, _at: Instant) {
        self.0.lock().push((token, result));
    }
}

/// The receiving end of an asynchronous operation.
#[derive(Debug)]
pub(crate) struct Reply<A>(std::sync::mpsc::Receiver<A>);

impl<A> Reply<A> {
    pub(crate) fn new(rx: std::sync::mpsc::Receiver<A>) -> Self {
        Self(rx)
    }

    /// Returns the result. Panics unless the operation has completed exactly once.
    #[track_caller]
    pub(crate) fn result(&self) -> A {
        let result = self.0.try_recv().expect("the operation has completed");
        assert!(self.0.try_recv().is_err(), "the operation completed twice");
        result
    }

    /// Returns whether no result has arrived. Consumes the result if one has.
    pub(crate) fn is_pending(&self) -> bool {
        self.0.try_recv().is_err()
    }
}

/// Starts an operation that completes through a `Done`.
pub(crate) fn ask<A: Send + 'static, E: folio_ledger::Unanswered + Send + 'static>(
    ask: impl FnOnce(folio_ledger::Done<A, E>),
) -> Reply<Result<A, E>> {
    let (tx, rx) = std::sync::mpsc::channel();
    ask(folio_ledger::Done::new(move |result| {
        // The test may have dropped the receiver.
        let _sent = tx.send(result);
    }));
    Reply(rx)
}

pub(crate) fn at(ledger: i64, entry: i64) -> Position {
    Position { ledger, entry }
}

/// Returns the 4-byte payload of entry number `n`.
pub(crate) fn payload(n: i64) -> Bytes {
    Bytes::from(format!("{n:04}"))
}

pub(crate) const NAME: &str = "orders";
pub(crate) const CURSOR: &str = "billing";
pub(crate) const KEY: &str = "ledgers/orders";

pub(crate) fn injected_error() -> StoreError {
    StoreError::Failed("planted".to_owned())
}

/// A factory whose worker, timers and clock the test drives.
pub(crate) struct Harness {
    pub(crate) worker: ManualExecutor,
    pub(crate) clock: ManualClock,
    pub(crate) timers: ManualTimers,
    pub(crate) stores: FaultyStores,
    pub(crate) factory: LedgerFactory,
    pub(crate) cache: CacheManager<Bytes>,
    pub(crate) sink: RecordingSink,
    crashed: Mutex<Vec<ManagedLedger<i64>>>,
    eviction: (ManualExecutor, ManualTimers),
}

/// Returns options with unlimited retention.
pub(crate) fn retain_all() -> LedgerOptions {
    LedgerOptions { retention_time: None, retention_bytes: None, ..LedgerOptions::default() }
}

/// Returns options with unlimited retention and a rollover after every four entries.
pub(crate) fn small_ledgers() -> LedgerOptions {
    LedgerOptions { max_entries_per_ledger: 4, min_roll_age: Duration::ZERO, ..retain_all() }
}

impl Harness {
    pub(crate) fn new() -> Self {
        Self::with_stores(FaultyStores::default())
    }

    /// Creates a factory on existing stores, as another process would.
    pub(crate) fn with_stores(stores: FaultyStores) -> Self {
        Self::with_cache_budget(stores, CacheOptions::default().budget)
    }

    pub(crate) fn uncached() -> Self {
        Self::with_cache_budget(FaultyStores::default(), 0)
    }

    pub(crate) fn with_cache_budget(stores: FaultyStores, budget: u64) -> Self {
        let (worker, clock) = (ManualExecutor::new(), ManualClock::new());
        let timers = ManualTimers::new(&clock);
        let mut options = CacheOptions::default();
        options.budget = budget;
        // Eviction passes are never run.
        let eviction = (ManualExecutor::new(), ManualTimers::new(&clock));
        let cache = CacheManager::new(options, eviction.0.clone(), eviction.1.clone(), clock.clone());
        let cache = cache.expect("valid options");
        let workers = Workers::one(worker.clone());
        let parts = FactoryParts::new(stores.clone(), stores.clone(), &cache, timers.clone(), workers);
        let factory = LedgerFactory::new(LedgerOptions::default(), parts).expect("valid options");
        Self {
            worker,
            clock,
            timers,
            stores,
            factory,
            cache,
            sink: RecordingSink::default(),
            crashed: Mutex::default(),
            eviction,
        }
    }

    /// Starts opening the managed ledger and runs the worker until it is idle.
    pub(crate) fn try_open(
        &self,
        options: LedgerOptions,
    ) -> Reply<Result<ManagedLedger<i64>, LedgerOpenError>> {
        let opened = ask(|done| self.factory.open_with(NAME, options, self.sink.clone(), done));
        self.worker.run_all();
        opened
    }

    #[track_caller]
    pub(crate) fn open(&self, options: LedgerOptions) -> ManagedLedger<i64> {
        let ledger = self.try_open(options).result().expect("the ledger opens");
        self.worker.run_all();
        drop(self.stores.take_calls());
        ledger
    }

    /// Opens the managed ledger with [`small_ledgers`].
    #[track_caller]
    pub(crate) fn open_small(&self) -> ManagedLedger<i64> {
        self.open(small_ledgers())
    }

    /// Simulates a crash of the owner: the ledger is not closed until the harness is dropped.
    pub(crate) fn crash(&self, ledger: ManagedLedger<i64>) {
        self.crashed.lock().push(ledger);
    }

    /// Appends the entries in `range`, running the worker after each. An entry's number is its token.
    pub(crate) fn append(&self, ledger: &ManagedLedger<i64>, range: Range<i64>) {
        for n in range {
            ledger.append(payload(n), n);
            self.worker.run_all();
        }
    }

    /// Advances the clock by `time`, fires the timers that are due and runs the worker.
    pub(crate) fn advance(&self, time: Duration) {
        self.timers.advance(time);
        self.worker.run_all();
    }

    /// Starts a ledger operation and runs the worker until it is idle.
    pub(crate) fn ask<A: Send + 'static>(
        &self,
        start: impl FnOnce(folio_ledger::Done<A, LedgerError>),
    ) -> Reply<Result<A, LedgerError>> {
        let reply = ask(start);
        self.worker.run_all();
        reply
    }

    /// Resumes appends after a failure and returns the new state.
    #[track_caller]
    pub(crate) fn resume_appends(&self, ledger: &ManagedLedger<i64>) -> LedgerState {
        self.ask(|done| ledger.resume_appends(done)).result().expect("appends resume")
    }

    /// Reads at most `max_entries` entries, running the worker.
    pub(crate) fn read(&self, cursor: &ManagedCursor, max_entries: usize) -> Result<Vec<Entry>, ReadError> {
        let (tx, rx) = std::sync::mpsc::channel();
        cursor.read(max_entries, Vec::new(), move |read| tx.send(read).expect("the receiver is alive"));
        self.worker.run_all();
        Reply(rx).result()
    }

    /// Reads to the tail and returns the position and number of each entry.
    #[track_caller]
    pub(crate) fn read_all(&self, cursor: &ManagedCursor) -> Vec<(Position, i64)> {
        let mut all = Vec::new();
        while cursor.wait() == Wait::More {
            let entries = self.read(cursor, 3).expect("the read succeeds");
            assert!(!entries.is_empty(), "empty read after `Wait::More`");
            all.extend(entries.iter().map(|entry| (entry.position, number(entry))));
        }
        all
    }

    /// Reads the whole managed ledger with a new cursor.
    #[track_caller]
    pub(crate) fn read_ledger(&self, ledger: &ManagedLedger<i64>) -> Vec<(Position, i64)> {
        self.read_all(&ledger.cursor(Position::EARLIEST, || ()))
    }
}

impl Drop for Harness {
    fn drop(&mut self) {
        // Close dropped ledgers, then drop pending jobs and held calls, which form reference cycles.
        drop(self.crashed.lock().drain(..).collect::<Vec<_>>());
        self.stores.clear_faults();
        for _ in 0..8 {
            self.worker.run_all();
            self.stores.release_all();
        }
        drop(self.timers.close());
        self.worker.run_all();
        drop(self.eviction.1.close());
        for executor in [&self.worker, &self.eviction.0] {
            while let Some(job) = executor.take_next() {
                drop(job);
            }
        }
        self.stores.release_all();
    }
}

/// Starts opening the durable cursor and runs the worker until it is idle.
pub(crate) fn try_cursor(
    harness: &Harness,
    ledger: &ManagedLedger<i64>,
    options: CursorOptions,
) -> Reply<Result<ManagedCursor, CursorError>> {
    let opened = ask(|done| ledger.open_cursor(CURSOR, options, || (), done));
    harness.worker.run_all();
    opened
}

#[track_caller]
pub(crate) fn cursor(harness: &Harness, ledger: &ManagedLedger<i64>) -> ManagedCursor {
    try_cursor(harness, ledger, CursorOptions::default()).result().expect("the cursor opens")
}

/// Flushes the cursor and asserts that all its acknowledgements are persisted.
#[track_caller]
pub(crate) fn flush(harness: &Harness, cursor: &ManagedCursor) {
    let flushed = ask(|done| cursor.flush(done));
    harness.worker.run_all();
    assert_eq!(flushed.result(), Ok(PersistStatus::Persisted));
}

/// Parses the entry number from a [`payload`].
#[track_caller]
pub(crate) fn number(entry: &Entry) -> i64 {
    std::str::from_utf8(&entry.payload).expect("a number").parse().expect("a number")
}

/// Returns the positions and numbers of the entries in `ledgers`, given as `(ID, entry count)` pairs.
/// Numbering starts at `first`.
pub(crate) fn layout(ledgers: &[(i64, i64)], mut first: i64) -> Vec<(Position, i64)> {
    let mut all = Vec::new();
    for &(ledger, count) in ledgers {
        all.extend((0..count).map(|entry| (at(ledger, entry), first + entry)));
        first += count;
    }
    all
}
