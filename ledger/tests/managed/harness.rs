//! A ledger factory on stores with fault injection, whose worker and clock the test drives.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use folio_ledger::storage::{Done, MetadataLimits, StoreError};
pub(crate) use folio_ledger::unstable::{Fault, FaultyStores, Op};
use folio_ledger::{
    Answer, AppendError, AppendSink, CacheManager, CacheOptions, CursorError, CursorOptions, Entry,
    FactoryParts, LedgerError, LedgerFactory, LedgerOpenError, LedgerOptions, LedgerState, ManagedCursor,
    ManagedLedger, PersistStatus, Position, ReadError, Wait, Workers,
};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

use super::scoped_log::ScopedLog;

/// Returns stores like a cluster's: the log has a window of `window` bytes, and commits are limited.
pub(crate) fn remote_stores(window: usize, limits: MetadataLimits) -> FaultyStores {
    FaultyStores::new(ScopedLog::remote(window), Some(limits))
}

/// Returns the result of a store call that completes synchronously.
pub(crate) fn call_sync<A: Send + 'static>(ask: impl FnOnce(Done<A>)) -> Result<A, StoreError> {
    let (tx, rx) = std::sync::mpsc::channel();
    ask(Done::new(move |result| tx.send(result).expect("the receiver is alive")));
    rx.try_recv().expect("the call completes synchronously")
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

/// Records the result of an operation.
pub(crate) fn watch<A: Send + 'static, E: Send + 'static>(answer: Answer<A, E>) -> Reply<Result<A, E>> {
    let (tx, rx) = std::sync::mpsc::channel();
    answer.on_complete(move |result| {
        // The test may have dropped the receiver.
        let _sent = tx.send(result);
    });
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
        let opened = watch(self.factory.open_with(NAME, options, self.sink.clone()));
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

    /// Runs the worker until it is idle, and returns the reply of a ledger operation.
    pub(crate) fn ask<A: Send + 'static>(
        &self,
        answer: Answer<A, LedgerError>,
    ) -> Reply<Result<A, LedgerError>> {
        let reply = watch(answer);
        self.worker.run_all();
        reply
    }

    /// Resumes appends after a failure and returns the new state.
    #[track_caller]
    pub(crate) fn resume_appends(&self, ledger: &ManagedLedger<i64>) -> LedgerState {
        self.ask(ledger.resume_appends()).result().expect("appends resume")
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
    let opened = watch(ledger.open_cursor(CURSOR, options, || ()));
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
    let flushed = watch(cursor.flush());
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
