//! Loom models of requests that join a storage read while it is being completed or detached.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::{Arc, Mutex, thread};

use super::{PendingReads, ReadDone, ReadStorage, StorageFailure};

/// A payload whose clones share one allocation, like a reference-counted buffer.
type Payload = Arc<Tracked<i64>>;

/// Mock storage that holds reads until the model completes them.
#[derive(Clone, Default)]
struct MockStorage(Arc<Mutex<Vec<Read>>>);

/// The first entry ID, the entry count and the completion of a storage read.
type Read = (i64, u32, ReadDone<Payload>);

impl ReadStorage<Payload> for MockStorage {
    fn read(&self, _ledger: i64, first: i64, count: u32, done: ReadDone<Payload>) {
        self.0.lock().push((first, count, done));
    }
}

impl MockStorage {
    /// Completes the oldest read with all its entries. Returns `false` if no read is pending.
    fn complete_one(&self) -> bool {
        let read = {
            let mut reads = self.0.lock();
            (!reads.is_empty()).then(|| reads.remove(0))
        };
        let Some((first, count, done)) = read else { return false };

        let entries = first..first + i64::from(count);
        done.succeed(entries.map(|entry| Arc::new(Tracked::new(entry))).collect::<Vec<_>>());
        true
    }
}

#[derive(Clone)]
struct Fixture {
    reads: PendingReads<Payload>,
    storage: MockStorage,
    callbacks: Arc<AtomicUsize>,
}

impl Fixture {
    fn new() -> Self {
        let storage = MockStorage::default();
        Self { reads: PendingReads::new(storage.clone()), storage, callbacks: Arc::default() }
    }

    /// Starts a request whose callback asserts that it receives the whole range.
    fn read(&self, first: i64, count: u32) {
        let callbacks = Arc::clone(&self.callbacks);
        self.reads.read(1, first, count, move |entries| {
            let entries = entries.unwrap();
            let positions: Vec<_> = entries.iter().map(|entry| *entry.get()).collect();
            assert_eq!(positions, (first..first + i64::from(count)).collect::<Vec<_>>());
            // Relaxed: only read after all threads are joined.
            callbacks.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// Completes the remaining storage reads, then checks the number of callbacks and of storage reads.
    fn finish(&self, callbacks: usize, begun: std::ops::RangeInclusive<u64>) {
        while self.storage.complete_one() {}
        assert_eq!(self.callbacks.load(Ordering::Relaxed), callbacks);
        let counts = self.reads.counts();
        assert!(begun.contains(&counts.begun), "{counts:?}");
        assert_eq!(counts.begun, counts.answered);
    }
}

/// Each request joins the completing storage read or starts a new one, and all complete.
#[test]
fn join_racing_completion() {
    model("join racing completion", || {
        let fixture = Fixture::new();
        fixture.read(0, 2);

        let completing = fixture.clone();
        let completer = thread::spawn(move || assert!(completing.storage.complete_one()));
        let joining = fixture.clone();
        let reader = thread::spawn(move || joining.read(0, 2));
        fixture.read(1, 1);
        completer.join().unwrap();
        reader.join().unwrap();

        fixture.finish(3, 1..=3);
    });
}

/// A request that joins a failing storage read gets its error. A later one starts a read that succeeds.
#[test]
fn join_racing_failure() {
    Model::new("join racing failure").few_executions("one lock decides whether the request joins").check(
        || {
            let fixture = Fixture::new();
            let results = Arc::new(Mutex::new(Vec::new()));
            let read = || {
                let results = Arc::clone(&results);
                fixture.reads.read(1, 0, 2, move |entries| results.lock().push(entries.is_ok()));
            };
            read();

            let (_, _, done) = fixture.storage.0.lock().remove(0);
            let failing = thread::spawn(move || done.fail(StorageFailure::Closed));
            read();
            failing.join().unwrap();

            let has_read_again = fixture.storage.complete_one();
            assert_eq!(*results.lock(), [false, has_read_again]);
            let counts = fixture.reads.counts();
            assert_eq!((counts.failed, counts.coalesced), (1, u64::from(!has_read_again)));
        },
    );
}

/// Requests that partly overlap a completing storage read each complete once, with all their entries.
#[test]
fn overlap_racing_completion() {
    model("overlap racing completion", || {
        let fixture = Fixture::new();
        fixture.read(1, 1);

        let completing = fixture.clone();
        let completer = thread::spawn(move || {
            assert!(completing.storage.complete_one());
            completing.storage.complete_one();
        });
        let joining = fixture.clone();
        let reader = thread::spawn(move || joining.read(1, 2));
        fixture.read(0, 2);
        completer.join().unwrap();
        reader.join().unwrap();

        fixture.finish(3, 3..=4);
    });
}

/// A request made before an invalidation completes, despite racing requests and completions.
#[test]
fn invalidation_racing_join() {
    model("invalidation racing join", || {
        let fixture = Fixture::new();
        fixture.read(0, 2);

        let joining = fixture.clone();
        let reader = thread::spawn(move || joining.read(0, 2));
        let completing = fixture.clone();
        let completer = thread::spawn(move || assert!(completing.storage.complete_one()));
        fixture.reads.invalidate(1);
        reader.join().unwrap();
        completer.join().unwrap();

        fixture.finish(2, 1..=2);
    });
}

/// Requests after an invalidation can join each other, but not the older read.
#[test]
fn new_requests_racing_completion_of_a_detached_read() {
    model("new requests racing completion of a detached read", || {
        let fixture = Fixture::new();
        fixture.read(0, 2);
        fixture.reads.invalidate(1);

        let completing = fixture.clone();
        let completer = thread::spawn(move || assert!(completing.storage.complete_one()));
        let joining = fixture.clone();
        let reader = thread::spawn(move || joining.read(0, 2));
        fixture.read(0, 2);
        completer.join().unwrap();
        reader.join().unwrap();

        fixture.finish(3, 2..=3);
    });
}
