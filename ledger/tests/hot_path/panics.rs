//! Sinks, listeners, callbacks and destructors that panic keep nobody else from being told.

use bytes::Bytes;
use folio_ledger::storage::{
    Append, Appended, Capabilities, Done, Durability, LedgerInfo, LogStorage, MemoryStorage, ReadLimits,
};
use folio_ledger::{AppendError, AppendSink, Callbacks, ManagedLedger, Position, Wait};
use folio_sync::test_util::{ManualClock, ManualExecutor};
use folio_sync::time::Instant;
use folio_sync::{Arc, Mutex};

use crate::scene::{Bomb, Ends, Scene, broken, confirmed, entries, go_off, inline, manager, open, read_all};

type Callback = Box<dyn FnOnce(Result<Position, AppendError>, Instant) + Send>;

/// A ledger whose tokens are functions.
fn ledger(worker: &ManualExecutor, storage: impl LogStorage, budget: u64) -> (Ends, ManagedLedger<Callback>) {
    let cache = manager(&ManualClock::new(), budget);
    (Ends(worker.clone()), open(inline(worker.clone()), storage, &cache, worker, Callbacks))
}

/// I42: a sink that panics is told of the others of the batch, each once.
#[test]
fn a_sink_that_panics_keeps_no_other_from_being_told() {
    let worker = ManualExecutor::new();
    let (_ends, ledger) = ledger(&worker, MemoryStorage::new(), 1 << 20);
    let told = Arc::new(Mutex::new(Vec::new()));
    for n in 0..6 {
        let tell = Arc::clone(&told);
        ledger.append(
            Bytes::new(),
            Box::new(move |result, _| {
                tell.lock().push((n, result.unwrap().entry));
                if n % 2 == 0 {
                    go_off();
                }
            }),
        );
    }
    worker.run_all();
    assert_eq!(*told.lock(), (0..6).map(|n| (n, n)).collect::<Vec<_>>());
    assert_eq!(confirmed(&ledger), 6);
    worker.close();
    let tell = Arc::clone(&told);
    ledger.append(
        Bytes::new(),
        Box::new(move |result, _| {
            assert_eq!(result, Err(AppendError::Closed));
            tell.lock().push((6, -1));
            go_off();
        }),
    );
    assert_eq!(told.lock().len(), 7, "the panic did not reach who appends");
}

/// Panics each time that it hears of several, after it has taken so many.
struct Counter {
    takes: usize,
    told: Arc<Mutex<Vec<i64>>>,
}

impl AppendSink<i64> for Counter {
    fn appended(&self, token: i64, _: Result<Position, AppendError>, _: Instant) {
        self.told.lock().push(token);
        go_off();
    }

    fn all_appended(&self, entries: &mut folio_ledger::Appended<'_, i64>, _: Instant) {
        self.told.lock().extend(entries.take(self.takes).map(|(token, _)| token));
        go_off();
    }
}

/// I42: a sink that panics whatever it is given is told of each once, and lets the worker go.
#[test]
fn a_sink_that_panics_each_time_does_not_hold_the_worker() {
    for takes in [0, 1, 2, 10] {
        let worker = ManualExecutor::new();
        let told = Arc::default();
        let sink = Counter { takes, told: Arc::clone(&told) };
        let cache = manager(&ManualClock::new(), 0);
        let _ends = Ends(worker.clone());
        let ledger = open(inline(worker.clone()), MemoryStorage::new(), &cache, &worker, sink);
        (0..5).for_each(|n| ledger.append(Bytes::new(), n));
        worker.run_all();
        assert_eq!(*told.lock(), [0, 1, 2, 3, 4], "it takes {takes}");
    }
}

#[test]
fn listeners_that_panic_as_they_are_called_or_dropped_keep_no_other_from_being_told() {
    let scene = Scene::new();
    let mut cursors = Vec::new();
    let (bomb, dropped) = (Bomb, scene.cursor(0));
    let own = Arc::new(Mutex::new(None));
    let drops = Arc::clone(&own);
    let cursor = scene.ledger.cursor(Position::EARLIEST, move || {
        let _held_to_its_end = &bomb;
        // The worker has its last handle then.
        drop(drops.lock().take());
    });
    assert_eq!(cursor.wait(), Wait::Waiting);
    *own.lock() = Some(cursor);
    let panics = scene.ledger.cursor(Position::EARLIEST, || go_off());
    assert_eq!(panics.wait(), Wait::Waiting);
    cursors.push(panics);
    assert_eq!(dropped.0.wait(), Wait::Waiting);
    let (last, calls) = scene.cursor(0);
    assert_eq!(last.wait(), Wait::Waiting);
    scene.fill(0..3);
    assert_eq!((calls.count(), dropped.1.count()), (1, 1));
    assert_eq!(read_all(&last), entries(0..3));
    assert_eq!(last.wait(), Wait::Waiting);
    assert_eq!(read_all(&cursors[0]), entries(0..3));
    assert_eq!(cursors[0].wait(), Wait::Waiting);
    scene.ledger.finish();
    assert_eq!((calls.count(), last.wait()), (2, Wait::Closed));
}

/// A store that keeps nothing, or fails.
struct Nowhere {
    keeps: bool,
    ledgers: MemoryStorage,
}

impl LogStorage for Nowhere {
    fn capabilities(&self) -> Capabilities {
        self.ledgers.capabilities()
    }

    fn create(&self, group: &str, ledger: i64, epoch: u64, done: Done<()>) {
        self.ledgers.create(group, ledger, epoch, done);
    }

    fn append(&self, append: Append, done: Done<Appended>) {
        let last = append.first + i64::try_from(append.entries.len()).unwrap() - 1;
        done.complete(if self.keeps {
            Ok(Appended { last, durability: Durability::Memory })
        } else {
            Err(broken())
        });
    }

    fn read(&self, ledger: i64, first: i64, limits: ReadLimits, done: Done<Vec<Bytes>>) {
        self.ledgers.read(ledger, first, limits, done);
    }

    fn last_confirmed(&self, ledger: i64, done: Done<i64>) {
        self.ledgers.last_confirmed(ledger, done);
    }

    fn close(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.ledgers.close(ledger, epoch, done);
    }

    fn recover(&self, ledger: i64, epoch: u64, done: Done<i64>) {
        self.ledgers.recover(ledger, epoch, done);
    }

    fn delete(&self, ledger: i64, epoch: u64, done: Done<()>) {
        self.ledgers.delete(ledger, epoch, done);
    }

    fn list(&self, group: &str, done: Done<Vec<LedgerInfo>>) {
        self.ledgers.list(group, done);
    }
}

/// Bytes whose owner panics when it is dropped.
struct Owner {
    bytes: [u8; 5],
    _goes_off: Bomb,
}

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// I42: payloads whose destructors panic do not mix up who is told what.
#[test]
fn payloads_that_panic_as_they_are_dropped_mix_nobody_up() {
    for (keeps, cached) in [(true, false), (false, true)] {
        let worker = ManualExecutor::new();
        let store = Nowhere { keeps, ledgers: MemoryStorage::new() };
        let (_ends, ledger) = ledger(&worker, store, if cached { 1 << 20 } else { 0 });
        let told = Arc::new(Mutex::new(Vec::new()));
        for n in 0..4_i64 {
            // Two of one batch.
            let payload = if n < 2 {
                Bytes::from_owner(Owner { bytes: *b"bytes", _goes_off: Bomb })
            } else {
                Bytes::new()
            };
            let tell = Arc::clone(&told);
            ledger.append(
                payload,
                Box::new(move |result, _| tell.lock().push((n, result.ok().map(|position| position.entry)))),
            );
            if n % 2 == 1 {
                worker.run_all();
            }
        }
        assert_eq!(*told.lock(), (0..4).map(|n| (n, keeps.then_some(n))).collect::<Vec<_>>());
    }
}
