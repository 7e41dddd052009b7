//! Loom models of storage completions racing with reads and invalidations.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_range_cache::EvictionQueue;
use folio_sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use folio_sync::test_util::{ManualClock, Tracked, model};
use folio_sync::time::Clock;
use folio_sync::{Arc, Mutex, arc_dyn, thread};

use super::expected::ExpectedReads;
use super::fill::Fill;
use super::payload::Payload;
use super::{EntryCache, PermitsFor, ReadRequest};
use crate::RangeCache;
use crate::Weigh;
use crate::pending::{ReadDone, ReadStorage};

/// A payload whose clones share one allocation, like a reference-counted buffer.
#[derive(Clone)]
struct TestPayload(Arc<Tracked<i64>>);

impl Weigh for TestPayload {
    fn weight(&self) -> u64 {
        1
    }
}

impl Payload for TestPayload {
    fn copied(&self) -> Option<Self> {
        Some(Self(Arc::new(Tracked::new(*self.0.get()))))
    }
}

/// Mock storage that holds reads until the model completes them.
#[derive(Clone, Default)]
struct MockStorage(Arc<Mutex<Vec<Read>>>);

/// The first entry ID, the entry count and the completion of a storage read.
type Read = (i64, u32, ReadDone<TestPayload>);

impl ReadStorage<TestPayload> for MockStorage {
    fn read(&self, _ledger: i64, first: i64, count: u32, done: ReadDone<TestPayload>) {
        self.0.lock().push((first, count, done));
    }
}

impl MockStorage {
    /// Completes the newest read with all its entries. Returns `false` if no read is pending.
    fn complete_one(&self) -> bool {
        let read = self.0.lock().pop();
        let Some((first, count, done)) = read else { return false };

        let entries = first..first + i64::from(count);
        done.succeed(entries.map(|entry| TestPayload(Arc::new(Tracked::new(entry)))).collect::<Vec<_>>());
        true
    }
}

/// Mock storage that answers at once with the current version of its only entry.
#[derive(Clone, Default)]
struct VersionedStorage(Arc<AtomicI64>);

impl ReadStorage<TestPayload> for VersionedStorage {
    fn read(&self, _ledger: i64, _first: i64, _count: u32, done: ReadDone<TestPayload>) {
        // Relaxed: the cache must order this read after an invalidation.
        let version = self.0.load(Ordering::Relaxed);
        done.succeed(vec![TestPayload(Arc::new(Tracked::new(version)))]);
    }
}

/// Creates a cache in which every entry read from `storage` has `expected` expected reads.
fn cache_over(storage: impl ReadStorage<TestPayload> + 'static, expected: u32) -> EntryCache<TestPayload> {
    let expected = arc_dyn!(move |_| expected => dyn ExpectedReads);
    let clock = arc_dyn!(ManualClock::new() => dyn Clock);
    let fill = Fill::new(RangeCache::new(&EvictionQueue::default()), expected, clock, false);
    EntryCache::over(fill, storage, None, PermitsFor::NoRead, None)
}

#[derive(Clone)]
struct Fixture {
    cache: EntryCache<TestPayload>,
    storage: MockStorage,
    callbacks: Arc<AtomicUsize>,
}

impl Fixture {
    fn new(expected: u32) -> Self {
        let storage = MockStorage::default();
        Self { cache: cache_over(storage.clone(), expected), storage, callbacks: Arc::default() }
    }

    /// Starts a read whose callback asserts that it receives the whole range.
    fn read(&self, first: i64, count: u32) {
        let callbacks = Arc::clone(&self.callbacks);
        let request = ReadRequest { ledger: 1, first, count, last_confirmed: (1, 7) };
        self.cache.read(request, Vec::new(), move |entries| {
            let entries = entries.unwrap();
            let positions: Vec<_> = entries.iter().map(|entry| *entry.value.0.get()).collect();
            assert_eq!(positions, (first..first + i64::from(count)).collect::<Vec<_>>());
            // Relaxed: only read after all threads are joined.
            callbacks.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// Completes the remaining storage reads, then checks the number of callbacks and of storage reads.
    fn finish(&self, callbacks: usize, storage_reads: u64) {
        while self.storage.complete_one() {}
        assert_eq!(self.callbacks.load(Ordering::Relaxed), callbacks);
        assert_eq!(self.cache.snapshot().storage_reads, storage_reads);
    }
}

/// A storage read that started before an invalidation leaves nothing cached.
#[test]
fn invalidation_racing_a_storage_completion() {
    model("invalidation racing a storage completion", || {
        race_storage_completion(|cache| cache.invalidate_all(1));
    });
}

#[test]
fn clear_racing_a_storage_completion() {
    model("clear racing a storage completion", || race_storage_completion(EntryCache::clear));
}

fn race_storage_completion(invalidate: fn(&EntryCache<TestPayload>) -> crate::Removed) {
    let fixture = Fixture::new(1);
    fixture.read(0, 1);

    let completing = fixture.clone();
    let completer = thread::spawn(move || assert!(completing.storage.complete_one()));
    invalidate(&fixture.cache);
    completer.join().unwrap();

    assert!(fixture.cache.range_cache().is_empty());
    fixture.finish(1, 1);
}

/// Storage changes, and the cache is then cleared. A racing read may return the old entry, but not cache it.
#[test]
fn read_racing_a_change_in_storage() {
    model("read racing a change in storage", || {
        let storage = VersionedStorage::default();
        let cache = cache_over(storage.clone(), 1);

        let reading = cache.clone();
        let reader = thread::spawn(move || {
            let request = ReadRequest { ledger: 1, first: 0, count: 1, last_confirmed: (1, 7) };
            reading.read(request, Vec::new(), |entries| assert_eq!(entries.unwrap().len(), 1));
        });
        // Relaxed: `clear` must publish the change.
        storage.0.store(1, Ordering::Relaxed);
        cache.clear();
        reader.join().unwrap();

        let cached = cache.range_cache().get((1, 0)).map(|payload| *payload.0.get());
        assert_ne!(cached, Some(0), "the old entry outlived the invalidation");
    });
}

/// The second read joins the storage read or hits the cache, so storage is read once.
#[test]
fn read_racing_a_storage_completion() {
    model("read racing a storage completion", || {
        let fixture = Fixture::new(1);
        fixture.read(0, 1);

        let completing = fixture.clone();
        let completer = thread::spawn(move || assert!(completing.storage.complete_one()));
        fixture.read(0, 1);
        completer.join().unwrap();

        fixture.finish(2, 1);
    });
}

/// The read completes once, with all its entries.
#[test]
fn two_gaps_complete_concurrently() {
    model("two gaps complete concurrently", || {
        // With no expected reads, storage results are not cached. The models above cover caching.
        let fixture = Fixture::new(0);
        let middle = TestPayload(Arc::new(Tracked::new(1)));
        assert!(fixture.cache.inserter().insert((1, 1), middle, 0, ManualClock::new().now()));
        fixture.read(0, 3);

        let completing = fixture.clone();
        let completer = thread::spawn(move || assert!(completing.storage.complete_one()));
        assert!(fixture.storage.complete_one());
        completer.join().unwrap();

        fixture.finish(1, 2);
    });
}
