//! Models of the ledger: cursors that open while it appends, trims and ends.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use std::time::Duration;

use bytes::Bytes;
use folio_cache::{CacheManager, CacheOptions};
use folio_executor::Handler;
use folio_sync::atomic::{AtomicI64, AtomicU64, Ordering};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers, Model, Tracked, model};
use folio_sync::time::Instant;
use folio_sync::{Arc, Executor, Mutex, arc_dyn, thread};

use crate::append::{AppendRequest, AppendSink};
use crate::cursor::ManagedCursor;
use crate::error::AppendError;
use crate::managed::{Appender, FactoryParts, LedgerFactory, LedgerOptions, ManagedLedger, Workers};
use crate::position::Position;
use crate::storage::{
    Append, Appended, Capabilities, Done, Durability, FenceScope, LedgerInfo, LogStorage, MemoryMetadata,
    MetadataStore, ReadLimits, StoreError,
};
use crate::tail::Wait;

mod cursors;

type Ledger = ManagedLedger<Tracked<()>>;

/// Answers appends.
trait Answers: Send + Sync + 'static {
    fn append(&self, done: Done<Appended>);
}

/// A store that knows only which ledgers it may have deleted.
struct Numbers<A> {
    /// Those before this one.
    deleted: AtomicI64,
    answers: A,
}

fn numbers<A>(answers: A) -> Numbers<A> {
    Numbers { deleted: AtomicI64::new(0), answers }
}

/// What a store says that was appended.
const KEPT: Appended = Appended { last: 0, durability: Durability::Memory };

impl<A: Answers> LogStorage for Numbers<A> {
    fn capabilities(&self) -> Capabilities {
        Capabilities::new(Durability::Memory, FenceScope::Group, 1_000, 1_000)
    }

    fn create(&self, _group: &str, _ledger: i64, _epoch: u64, done: Done<()>) {
        done.complete(Ok(()));
    }

    fn append(&self, _append: Append, done: Done<Appended>) {
        self.answers.append(done);
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        // Relaxed: what it says is to be ordered by the ledger.
        let is_there = ledger >= self.deleted.load(Ordering::Relaxed);
        let missing = StoreError::NoSuchEntry(Position { ledger, entry: first });
        done.complete(if is_there { Ok(vec![Bytes::new(); limits.entries]) } else { Err(missing) });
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
        // Relaxed: as above.
        self.deleted.fetch_max(ledger + 1, Ordering::Relaxed);
        done.complete(Ok(()));
    }

    fn list(&self, _group: &str, done: Done<Vec<LedgerInfo>>) {
        done.complete(Ok(Vec::new()));
    }
}

/// Keeps what it is given.
struct AtOnce;

impl Answers for AtOnce {
    fn append(&self, done: Done<Appended>) {
        done.complete(Ok(KEPT));
    }
}

/// A publisher that hears nothing.
struct Deaf;

impl AppendSink<Tracked<()>> for Deaf {
    fn appended(&self, token: Tracked<()>, result: Result<Position, AppendError>, _at: Instant) {
        token.get();
        assert!(result.is_ok());
    }
}

/// Caches nothing.
fn uncached() -> CacheManager<Bytes> {
    let (clock, mut options) = (ManualClock::new(), CacheOptions::default());
    options.budget = 0;
    CacheManager::new(options, ManualExecutor::new(), ManualTimers::new(&clock), clock).unwrap()
}

/// A ledger without a cache, whose worker is whoever has its appender, or runs the executor.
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
        ..LedgerOptions::default()
    };
    let timers = ManualTimers::new(&ManualClock::new());
    let workers = Workers::one(worker.clone());
    let parts = FactoryParts::new(log, metadata, &uncached(), timers, workers);
    let factory = LedgerFactory::new(options, parts).unwrap();
    let opened = Arc::new(Mutex::new(None));
    let put = Arc::clone(&opened);
    factory.open("ledger", sink, crate::Done::new(move |ledger| *put.lock() = Some(ledger)));
    worker.run_all();
    let ledger = opened.lock().take().unwrap().unwrap();
    let appender = ledger.appender();
    (ledger, appender, worker)
}

/// One whose store keeps what it is given.
fn ledger() -> (Ledger, Appender<Tracked<()>>, ManualExecutor) {
    open(numbers(AtOnce), Deaf, 50_000)
}

/// Lets all go that a ledger has left to do.
fn close(ledger: Ledger, worker: &ManualExecutor) {
    drop(ledger);
    worker.run_all();
}

fn append(appender: &mut Appender<Tracked<()>>) {
    appender.run(AppendRequest { payload: Bytes::new(), token: Tracked::new(()) });
    appender.batch_ended();
}

/// A cursor at the tail, and how often it was told.
fn at_tail(ledger: &Ledger) -> (ManagedCursor, Arc<AtomicU64>) {
    let told = Arc::new(AtomicU64::new(0));
    let tells = Arc::clone(&told);
    let cursor = ledger.cursor(Position::LATEST, move || {
        // Relaxed: read when all threads are joined.
        tells.fetch_add(1, Ordering::Relaxed);
    });
    (cursor, told)
}

/// I38: a cursor that opens at the tail while an entry is appended begins after it, or reads it, or waits and is told of it.
#[test]
fn open_racing_append() {
    model("open racing append", || {
        let (ledger, mut appender, worker) = ledger();
        let appends = thread::spawn(move || append(&mut appender));
        let (cursor, told) = at_tail(&ledger);
        let begins = cursor.position().entry;
        let wait = cursor.wait();
        appends.join().unwrap();
        let told = told.load(Ordering::Relaxed);
        match (begins, wait) {
            (0, Wait::More) | (1, Wait::Waiting) => assert_eq!(told, 0),
            (0, Wait::Waiting) => assert_eq!(told, 1),
            other => panic!("{other:?}"),
        }
        assert_eq!(cursor.unread(), u64::try_from(1 - begins).unwrap());
        close(ledger, &worker);
    });
}

/// I51: a cursor that opens while another one goes, and the ledger that this kept with it, reads from where it begins.
#[test]
fn open_racing_trim() {
    model("open racing trim", || {
        // Each ledger has one entry: the first is closed, the second empty.
        let (ledger, mut appender, worker) = open(numbers(AtOnce), Deaf, 1);
        let slow = ledger.cursor(Position::EARLIEST, || ());
        append(&mut appender);
        worker.run_all();
        let trims = worker.clone();
        let goes = thread::spawn(move || {
            drop(slow);
            trims.run_all();
        });
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        let begins = cursor.position();
        let read = Arc::new(AtomicI64::new(-1));
        let count = Arc::clone(&read);
        cursor.read(10, Vec::new(), move |result| {
            // Relaxed: told inside the call.
            count.store(i64::try_from(result.unwrap().len()).unwrap(), Ordering::Relaxed);
        });
        assert_eq!(read.load(Ordering::Relaxed), 1 - begins.ledger);
        goes.join().unwrap();
        let late = ledger.cursor(Position::EARLIEST, || ()).position();
        assert_eq!(late, begins, "what it reads is kept, and nothing else");
        close(ledger, &worker);
    });
}

/// Answers when it is told to.
#[derive(Clone, Default)]
struct Late(Arc<Mutex<Vec<Done<Appended>>>>);

impl Answers for Late {
    fn append(&self, done: Done<Appended>) {
        self.0.lock().push(done);
    }
}

impl Late {
    fn answer(&self) {
        let held = std::mem::take(&mut *self.0.lock());
        for done in held {
            done.complete(Ok(KEPT));
        }
    }
}

/// Notes the entries that it is told of, in order.
struct Notes(Arc<Mutex<Vec<i64>>>);

impl AppendSink<Tracked<()>> for Notes {
    fn appended(&self, token: Tracked<()>, result: Result<Position, AppendError>, _at: Instant) {
        token.get();
        self.0.lock().push(result.unwrap().entry);
    }
}

/// 1.12, I40: an answer of storage that comes while the worker hands in more, or lets go of the line, is told once, in order.
#[test]
fn answer_racing_append() {
    model("answer racing append", || {
        let (late, notes) = (Late::default(), Arc::new(Mutex::default()));
        let (ledger, mut appender, worker) = open(numbers(late.clone()), Notes(Arc::clone(&notes)), 50_000);
        append(&mut appender);
        let appends = thread::spawn(move || append(&mut appender));
        late.answer();
        appends.join().unwrap();
        // The second one is sent by the worker, if the first one's answer came before it was handed in.
        worker.run_all();
        late.answer();
        worker.run_all();
        assert_eq!(*notes.lock(), [0, 1]);
        assert_eq!(ledger.last_confirmed().entry, 1);
        close(ledger, &worker);
    });
}

/// 1.12: a cursor that opens while the ledger ends sees the end, or waits and is told of it.
#[test]
fn open_racing_end() {
    Model::new("open racing end").few_executions("one lock decides, and then one word").check(|| {
        let (ledger, appender, worker) = ledger();
        drop(appender);
        let ledger = Arc::new(ledger);
        let ends = Arc::clone(&ledger);
        let closer = thread::spawn(move || ends.finish());
        let (cursor, told) = at_tail(&ledger);
        let wait = cursor.wait();
        closer.join().unwrap();
        match wait {
            Wait::Closed => assert_eq!(told.load(Ordering::Relaxed), 0),
            Wait::Waiting => assert_eq!(told.load(Ordering::Relaxed), 1),
            Wait::More => panic!("there is nothing"),
        }
        assert_eq!(cursor.wait(), Wait::Closed);
        drop((cursor, ledger));
        worker.run_all();
    });
}

/// I25: a reader that has a ledger at hand as it is closed goes on with the next one, wherever the roll is.
#[test]
fn read_racing_roll() {
    model("read racing roll", || {
        let (ledger, mut appender, worker) = open(numbers(AtOnce), Deaf, 1);
        let cursor = ledger.cursor(Position::EARLIEST, || ());
        append(&mut appender);
        let rolls = worker.clone();
        let appends = thread::spawn(move || {
            append(&mut appender);
            rolls.run_all();
        });
        let mut read = 0;
        while cursor.wait() == Wait::More {
            let found = Arc::new(Mutex::new(None));
            let put = Arc::clone(&found);
            cursor.read(1, Vec::new(), move |result| *put.lock() = Some(result));
            let entries = found.lock().take().unwrap().unwrap();
            let positions: Vec<_> = entries.iter().map(|entry| entry.position).collect();
            assert_eq!(positions, [Position { ledger: read, entry: 0 }]);
            read += 1;
        }
        appends.join().unwrap();
        assert_eq!(cursor.unread(), u64::try_from(2 - read).unwrap());
        close(ledger, &worker);
    });
}
