//! Loom models of storage completions racing with reads and invalidations.
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

use folio_sync::atomic::{AtomicUsize, Ordering};
use folio_sync::test_util::{ManualClock, Tracked, model};
use folio_sync::time::Clock;
use folio_sync::{Arc, Mutex, arc_dyn, thread};

use super::expected::ExpectedReads;
use super::fill::Fill;
use super::payload::Payload;
use super::{EntryCache, PermitsFor, ReadRequest};
use crate::EvictionQueue;
use crate::RangeCache;
use crate::Weigh;
use crate::pending::{ReadDone, ReadStorage};

/// A payload whose clones share one allocation, like a reference-counted buffer.
#[derive(Clone)]
struct Load(Arc<Tracked<i64>>);

impl Weigh for Load {
    fn weight(&self) -> u64 {
        1
    }
}

impl Payload for Load {
    fn copied(&self) -> Option<Self> {
        Some(Self(Arc::new(Tracked::new(*self.0.get()))))
    }
}

/// Mock storage that holds reads until the model completes them.
#[derive(Clone, Default)]
struct Shelf(Arc<Mutex<Vec<Read>>>);

/// The first entry ID, the entry count and the completion of a storage read.
type Read = (i64, u32, ReadDone<Load>);

impl ReadStorage<Load> for Shelf {
    fn read(&self, _ledger: i64, first: i64, count: u32, done: ReadDone<Load>) {
        self.0.lock().push((first, count, done));
    }
}

impl Shelf {
    /// Completes the newest read with all its entries. Returns `false` if no read is pending.
    fn answer(&self) -> bool {
        let read = self.0.lock().pop();
        let Some((first, count, done)) = read else { return false };
        let entries = first..first + i64::from(count);
        done.succeed(entries.map(|entry| Load(Arc::new(Tracked::new(entry)))).collect::<Vec<_>>());
        true
    }
}

#[derive(Clone)]
struct Scene {
    cache: EntryCache<Load>,
    shelf: Shelf,
    told: Arc<AtomicUsize>,
}

impl Scene {
    /// Creates a cache in which every entry read from storage has `expected` expected reads.
    fn new(expected: u32) -> Self {
        let shelf = Shelf::default();
        let expected = arc_dyn!(move |_| expected => dyn ExpectedReads);
        let clock = arc_dyn!(ManualClock::new() => dyn Clock);
        let fill = Fill::new(RangeCache::new(&EvictionQueue::default()), expected, clock, false);
        let cache = EntryCache::over(fill, shelf.clone(), None, PermitsFor::NoRead, None);
        Self { cache, shelf, told: Arc::default() }
    }

    /// Starts a read whose callback asserts that it receives the whole range.
    fn read(&self, first: i64, count: u32) {
        let told = Arc::clone(&self.told);
        let request = ReadRequest { ledger: 1, first, count, last_confirmed: (1, 7) };
        self.cache.read(request, Vec::new(), move |entries| {
            let entries = entries.unwrap();
            let positions: Vec<_> = entries.iter().map(|entry| *entry.value.0.get()).collect();
            assert_eq!(positions, (first..first + i64::from(count)).collect::<Vec<_>>());
            // Relaxed: only read after all threads are joined.
            told.fetch_add(1, Ordering::Relaxed);
        });
    }

    /// Completes the remaining storage reads, then checks the number of callbacks and of storage reads.
    fn ends(&self, told: usize, storage_reads: u64) {
        while self.shelf.answer() {}
        assert_eq!(self.told.load(Ordering::Relaxed), told);
        assert_eq!(self.cache.snapshot().storage_reads, storage_reads);
    }
}

/// 1.7, I12: a storage read that started before an invalidation leaves nothing cached, in any interleaving.
#[test]
fn invalidation_racing_the_answer() {
    model("invalidation racing the answer", || race_the_answer(|cache| cache.invalidate_all(1)));
}

#[test]
fn clear_racing_the_answer() {
    model("clear racing the answer", || race_the_answer(EntryCache::clear));
}

fn race_the_answer(invalidate: fn(&EntryCache<Load>) -> crate::Removed) {
    let scene = Scene::new(1);
    scene.read(0, 1);
    let answering = scene.clone();
    let storage = thread::spawn(move || assert!(answering.shelf.answer()));
    invalidate(&scene.cache);
    storage.join().unwrap();
    assert!(scene.cache.range_cache().is_empty());
    scene.ends(1, 1);
}

/// 1.9, I24: a read racing with a storage completion joins it or hits the cache, so storage is read once.
#[test]
fn read_racing_the_answer() {
    model("read racing the answer", || {
        let scene = Scene::new(1);
        scene.read(0, 1);
        let answering = scene.clone();
        let storage = thread::spawn(move || assert!(answering.shelf.answer()));
        scene.read(0, 1);
        storage.join().unwrap();
        scene.ends(2, 1);
    });
}

/// I24, I32: a read whose two gaps complete concurrently completes once, with all its entries.
#[test]
fn two_gaps_answered_at_once() {
    model("two gaps answered at once", || {
        // With no expected reads, storage results are not cached. The models above cover caching.
        let scene = Scene::new(0);
        let middle = Load(Arc::new(Tracked::new(1)));
        assert!(scene.cache.inserter().insert((1, 1), middle, 0, ManualClock::new().now()));
        scene.read(0, 3);
        let answering = scene.clone();
        let storage = thread::spawn(move || assert!(answering.shelf.answer()));
        assert!(scene.shelf.answer());
        storage.join().unwrap();
        scene.ends(1, 2);
    });
}
