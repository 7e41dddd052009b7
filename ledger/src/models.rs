//! Loom models of a managed ledger: races between cursors, appends, rollover, trimming and `finish`.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::time::Duration;

use bytes::Bytes;
use folio_cache::{CacheManager, CacheOptions};
use folio_executor::Handler;
use folio_log::unstable::Epoch;
use folio_sync::atomic::{AtomicI64, AtomicU64, Ordering};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers, Model, Tracked, model};
use folio_sync::time::Instant;
use folio_sync::{Arc, Executor, Mutex, arc_dyn, thread};

use crate::Position;
use crate::append::{AppendRequest, AppendSink};
use crate::cursor::ManagedCursor;
use crate::error::AppendError;
use crate::managed::{Appender, FactoryParts, LedgerFactory, LedgerOptions, ManagedLedger, Workers};
use crate::storage::{
    Append, Appended, Capabilities, Done, Durability, FenceScope, LedgerInfo, LogStorage, MemoryMetadata,
    MetadataStore, ReadLimits, StoreError,
};
use crate::tail::Wait;

mod cursors;

type Ledger = ManagedLedger<Tracked<()>>;

/// Controls when the stub store completes appends.
trait AppendBehavior: Send + Sync + 'static {
    fn append(&self, done: Done<Appended>);
}

/// A stub log store that tracks only which ledgers have been deleted.
struct StubLog<A> {
    /// Ledgers with a lower ID count as deleted.
    deleted: AtomicI64,
    behavior: A,
}

fn stub_log<A>(behavior: A) -> StubLog<A> {
    StubLog { deleted: AtomicI64::new(0), behavior }
}

/// The stub store's result for every append.
const APPENDED: Appended = Appended { last: 0, durability: Durability::Memory };

impl<A: AppendBehavior> LogStorage for StubLog<A> {
    fn capabilities(&self) -> Capabilities {
        Capabilities::new(Durability::Memory, FenceScope::Group, 1_000, 1_000)
    }

    fn create(&self, _group: &str, _ledger: i64, _epoch: u64, done: Done<()>) {
        done.complete(Ok(()));
    }

    fn append(&self, _append: Append, done: Done<Appended>) {
        self.behavior.append(done);
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        // Relaxed: the managed ledger under test must provide the ordering.
        let exists = ledger >= self.deleted.load(Ordering::Relaxed);
        let missing = StoreError::NoSuchEntry(Position { ledger, entry: first });
        done.complete(if exists { Ok(vec![Bytes::new(); limits.entries]) } else { Err(missing) });
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        done.complete(Err(StoreError::NoSuchLedger(ledger)));
    }

    fn close(&self, _ledger: i64, _epoch: u64, done: Done<i64>) {
        done.complete(Ok(0));
    }

    fn recover(&self, ledger: i64, _epoch: u64, done: Done<i64>) {
        done.complete(Err(StoreError::NoSuchLedger(ledger)));
    }

    fn delete(&self, ledger: i64, _epoch: u64, done: Done<()>) {
        // Relaxed: see `read`.
        self.deleted.fetch_max(ledger + 1, Ordering::Relaxed);
        done.complete(Ok(()));
    }

    fn list(&self, _group: &str, done: Done<Vec<LedgerInfo>>) {
        done.complete(Ok(Vec::new()));
    }
}

/// Completes every append immediately and successfully.
struct Immediate;

impl AppendBehavior for Immediate {
    fn append(&self, done: Done<Appended>) {
        done.complete(Ok(APPENDED));
    }
}

/// A sink that only asserts that each append succeeded.
struct AssertingSink;

impl AppendSink<Tracked<()>> for AssertingSink {
    fn appended(&self, token: Tracked<()>, result: Result<Position, AppendError>, _at: Instant) {
        token.get();
        assert!(result.is_ok());
    }
}

/// Returns a cache manager with caching disabled.
fn uncached() -> CacheManager<Bytes> {
    let (clock, mut options) = (ManualClock::new(), CacheOptions::default());
    options.budget = 0;
    CacheManager::new(options, ManualExecutor::new(), ManualTimers::new(&clock), clock).unwrap()
}

/// Opens an uncached managed ledger. Any thread that runs the appender or the executor acts as its worker.
fn open(
    log: impl LogStorage,
    sink: impl AppendSink<Tracked<()>>,
    entries: u64,
) -> (Ledger, Appender<Tracked<()>>, ManualExecutor) {
    open_over(log, MemoryMetadata::new(), sink, entries)
}

fn open_over(
    log: impl LogStorage,
    metadata: impl MetadataStore,
    sink: impl AppendSink<Tracked<()>>,
    entries: u64,
) -> (Ledger, Appender<Tracked<()>>, ManualExecutor) {
    let worker = ManualExecutor::new();
    let overflow = worker.clone();
    let options = LedgerOptions {
        completion: folio_completer::Policy::Inline,
        overflow: Some(arc_dyn!(overflow => dyn Executor)),
        max_entries_per_ledger: entries,
        min_roll_age: Duration::ZERO,
        cursor_interval: Duration::ZERO,
        retention_bytes: Some(0),
        ..LedgerOptions::default()
    };
    let timers = ManualTimers::new(&ManualClock::new());
    let workers = Workers::one(worker.clone());
    let parts = FactoryParts::new(log, metadata, &uncached(), timers, workers);
    let factory = LedgerFactory::new(options, parts).unwrap();
    let opened = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&opened);
    factory.open("ledger", sink).on_complete(move |ledger| *slot.lock() = Some(ledger));
    worker.run_all();
    let ledger = opened.lock().take().unwrap().unwrap();
    let appender = ledger.appender();
    (ledger, appender, worker)
}

/// Opens a managed ledger whose appends succeed immediately.
fn ledger() -> (Ledger, Appender<Tracked<()>>, ManualExecutor) {
    open(stub_log(Immediate), AssertingSink, 50_000)
}

/// Drops the ledger and runs its remaining jobs.
fn close(ledger: Ledger, worker: &ManualExecutor) {
    drop(ledger);
    worker.run_all();
}

fn append(appender: &mut Appender<Tracked<()>>) {
    appender.run(AppendRequest { payload: Bytes::new(), token: Tracked::new(()), started: Epoch::default() });
    appender.batch_ended();
}

/// Returns a cursor at the tail and a counter of the calls to its listener.
fn at_tail(ledger: &Ledger) -> (ManagedCursor, Arc<AtomicU64>) {
    let notified = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&notified);
    let cursor = ledger.cursor(Position::LATEST, move || {
        // Relaxed: read only after all threads are joined.
        counter.fetch_add(1, Ordering::Relaxed);
    });
    (cursor, notified)
}

/// A cursor opened at the tail during an append starts after the entry, sees it, or is notified of it.
#[test]
fn open_racing_append() {
    model("open racing append", || {
        let (ledger, mut appender, worker) = ledger();
        let append_thread = thread::spawn(move || append(&mut appender));
        let (cursor, notified) = at_tail(&ledger);
        let start = cursor.position().entry;
        let wait = cursor.wait();
        append_thread.join().unwrap();
        let notified = notified.load(Ordering::Relaxed);
        match (start, wait) {
            (0, Wait::More) | (1, Wait::Waiting) => assert_eq!(notified, 0),
            (0, Wait::Waiting) => assert_eq!(notified, 1),
            other => panic!("{other:?}"),
        }
        assert_eq!(cursor.unread(), u64::try_from(1 - start).unwrap());
        close(ledger, &worker);
    });
}

/// A cursor can read from its start position even if it opens while dropping another one triggers a trim.
#[test]
fn open_racing_trim() {
    model("open racing trim", || {
        // With one entry per ledger, the append leaves the first ledger closed and the second empty.
        let (ledger, mut appender, worker) = open(stub_log(Immediate), AssertingSink, 1);
        let slow = ledger.cursor(Position::EARLIEST, || ());
        append(&mut appender);
        worker.run_all();
        let trim_worker = worker.clone();
        let trim_thread = thread::spawn(move || {
            drop(slow);
            trim_worker.run_all();
        });
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let start = cursor.position();
        let read = Arc::new(AtomicI64::new(-1));
        let count = Arc::clone(&read);
        cursor.read(10, Vec::new(), move |result| {
            // Relaxed: the callback runs inline.
            count.store(i64::try_from(result.unwrap().len()).unwrap(), Ordering::Relaxed);
        });
        assert_eq!(read.load(Ordering::Relaxed), 1 - start.ledger);
        trim_thread.join().unwrap();
        let late = ledger.cursor(Position::EARLIEST, || ()).position();
        assert_eq!(late, start, "exactly the ledgers that the cursor needs must be retained");
        close(ledger, &worker);
    });
}

/// Holds append completions until the test releases them.
#[derive(Clone, Default)]
struct Deferred(Arc<Mutex<Vec<Done<Appended>>>>);

impl AppendBehavior for Deferred {
    fn append(&self, done: Done<Appended>) {
        self.0.lock().push(done);
    }
}

impl Deferred {
    fn complete_all(&self) {
        let held = std::mem::take(&mut *self.0.lock());
        for done in held {
            done.complete(Ok(APPENDED));
        }
    }
}

/// A sink that records entry IDs in completion order.
struct RecordingSink(Arc<Mutex<Vec<i64>>>);

impl AppendSink<Tracked<()>> for RecordingSink {
    fn appended(&self, token: Tracked<()>, result: Result<Position, AppendError>, _at: Instant) {
        token.get();
        self.0.lock().push(result.unwrap().entry);
    }
}

/// Appends complete once and in order when a storage completion races with the worker submitting another
/// batch or releasing the write queue.
#[test]
fn completion_racing_append() {
    model("completion racing append", || {
        let (late, completed) = (Deferred::default(), Arc::new(Mutex::default()));
        let (ledger, mut appender, worker) =
            open(stub_log(late.clone()), RecordingSink(Arc::clone(&completed)), 50_000);
        append(&mut appender);
        let append_thread = thread::spawn(move || append(&mut appender));
        late.complete_all();
        append_thread.join().unwrap();
        // The worker sends the second append if the first completed before it was submitted.
        worker.run_all();
        late.complete_all();
        worker.run_all();
        assert_eq!(*completed.lock(), [0, 1]);
        assert_eq!(ledger.last_confirmed().entry, 1);
        close(ledger, &worker);
    });
}

/// A cursor opened during `finish` either sees `Closed`, or waits and is notified.
#[test]
fn open_racing_finish() {
    Model::new("open racing finish").few_executions("races on one lock, then one atomic").check(|| {
        let (ledger, appender, worker) = ledger();
        drop(appender);
        let ledger = Arc::new(ledger);
        let closer_ledger = Arc::clone(&ledger);
        let closer = thread::spawn(move || closer_ledger.finish());
        let (cursor, notified) = at_tail(&ledger);
        let wait = cursor.wait();
        closer.join().unwrap();
        match wait {
            Wait::Closed => assert_eq!(notified.load(Ordering::Relaxed), 0),
            Wait::Waiting => assert_eq!(notified.load(Ordering::Relaxed), 1),
            Wait::More => panic!("no entry was appended"),
        }
        assert_eq!(cursor.wait(), Wait::Closed);
        drop((cursor, ledger));
        worker.run_all();
    });
}

/// A reader whose current ledger is closed continues in the next one, at any stage of the rollover.
#[test]
fn read_racing_roll() {
    model("read racing roll", || {
        let (ledger, mut appender, worker) = open(stub_log(Immediate), AssertingSink, 1);
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        append(&mut appender);
        let roll_worker = worker.clone();
        let append_thread = thread::spawn(move || {
            append(&mut appender);
            roll_worker.run_all();
        });
        let mut read = 0;
        while cursor.wait() == Wait::More {
            let found = Arc::new(Mutex::new(None));
            let slot = Arc::clone(&found);
            cursor.read(1, Vec::new(), move |result| *slot.lock() = Some(result));
            let entries = found.lock().take().unwrap().unwrap();
            let positions: Vec<_> = entries.iter().map(|entry| entry.position).collect();
            assert_eq!(positions, [Position { ledger: read, entry: 0 }]);
            read += 1;
        }
        append_thread.join().unwrap();
        assert_eq!(cursor.unread(), u64::try_from(2 - read).unwrap());
        close(ledger, &worker);
    });
}
