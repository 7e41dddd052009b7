//! Shuttle tests of the range cache with concurrent writers, readers, removers and evictors. Each test
//! accounts for every entry at the end.
#![cfg(shuttle)]
#![allow(
    clippy::disallowed_types,
    clippy::unwrap_used,
    reason = "std atomics count across schedules, and a failed unwrap fails the test"
)]

use folio_range_cache::{
    EvictError, EvictionOptions, EvictionQueue, Inserter, NotInserted, Position, RangeCache, Reason, Weigh,
};
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::test_util::{Tracked, shuttle_check, spurious_every};
use folio_sync::time::Instant;
use folio_sync::{Arc, thread};

/// The inserted entries span two pages.
const FIRST: i64 = 60;
const ENTRIES: i64 = 8;

fn at(nanos: u64) -> Instant {
    Instant::from_nanos(nanos)
}

/// Later than every timestamp that the tests insert.
const LATE: Instant = Instant::from_nanos(1_000);

/// A cached value that records its intended position.
struct Payload {
    position: Tracked<Position>,
    weight: u64,
}

impl Weigh for Payload {
    fn weight(&self) -> u64 {
        self.weight
    }
}

/// Creates a value for `position`, with a weight from 1 to 4.
fn payload(position: Position) -> Arc<Payload> {
    Arc::new(Payload { position: Tracked::new(position), weight: 1 + position.1.cast_unsigned() % 4 })
}

/// A running total of entries and their weight.
#[derive(Default)]
struct Totals {
    entries: AtomicU64,
    weight: AtomicU64,
}

impl Totals {
    fn add(&self, entries: u64, weight: u64) {
        // Relaxed (both): only read after all threads are joined.
        self.entries.fetch_add(entries, Ordering::Relaxed);
        self.weight.fetch_add(weight, Ordering::Relaxed);
    }

    fn sums(&self) -> (u64, u64) {
        (self.entries.load(Ordering::Relaxed), self.weight.load(Ordering::Relaxed))
    }
}

/// Two caches on one queue, with totals of the inserted, removed and rejected entries.
struct Fixture {
    queue: EvictionQueue<Arc<Payload>>,
    caches: [RangeCache<Arc<Payload>>; 2],
    inserted: Totals,
    removed: Totals,
    refused: AtomicU64,
    hard_limit: u64,
}

impl Fixture {
    fn new(budget: u64, max_requeues: u32) -> Arc<Self> {
        let mut options = EvictionOptions::default();
        options.budget = budget;
        options.max_requeues = max_requeues;
        let queue = EvictionQueue::new(options);
        let caches = [RangeCache::new(&queue), RangeCache::new(&queue)];
        Arc::new(Self {
            queue,
            caches,
            inserted: Totals::default(),
            removed: Totals::default(),
            refused: AtomicU64::new(0),
            hard_limit: budget.saturating_add(budget / 4),
        })
    }

    /// Runs `task` on a new thread.
    fn spawn(self: &Arc<Self>, task: impl FnOnce(&Self) + Send + 'static) -> thread::JoinHandle<()> {
        let fixture = Arc::clone(self);
        thread::spawn(move || task(&fixture))
    }

    /// Checks that a rejected insert returned its own value, and counts it if it was over budget.
    fn record_rejection(&self, refused: &NotInserted<Arc<Payload>>) {
        assert_eq!(*refused.value.position.get(), refused.position);
        if refused.reason == Reason::OverBudget {
            self.refused.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn insert(&self, inserter: &mut Inserter<Arc<Payload>>, position: Position, reads: u32, now: u64) {
        let value = payload(position);
        let weight = value.weight;
        match inserter.insert(position, value, reads, at(now)) {
            Ok(()) => self.inserted.add(1, weight),
            Err(refused) => self.record_rejection(&refused),
        }
        self.check_budget();
    }

    fn insert_batch(&self, inserter: &mut Inserter<Arc<Payload>>, batch: &[Position], reads: u32, now: u64) {
        let refused = inserter
            .insert_batch(batch.iter().map(|position| (*position, payload(*position), reads)), at(now));
        for refused in &refused {
            self.record_rejection(refused);
        }
        for position in batch {
            if !refused.iter().any(|refused| refused.position == *position) {
                self.inserted.add(1, payload(*position).weight);
            }
        }
        self.check_budget();
    }

    fn remove(&self, cache: usize, last: i64) {
        let removed = self.caches[cache].remove_range((1, 0)..=(1, last));
        self.removed.add(removed.entries, removed.weight);
    }

    fn evict_before(&self, before: u64) {
        self.evicted(self.queue.evict_before(at(before), LATE));
    }

    fn evict_weight(&self, weight: u64) {
        self.evicted(self.queue.evict_weight(weight, LATE));
    }

    fn evicted(&self, result: Result<folio_range_cache::Evicted, EvictError>) {
        match result {
            Ok(evicted) => self.removed.add(evicted.entries, evicted.weight),
            Err(error) => assert_eq!(error, EvictError::Busy),
        }
    }

    /// Reads a range and one entry, and checks their order, their values and the weights.
    fn read(&self, cache: usize) {
        let mut last = None;
        self.caches[cache].for_each_in_range((1, FIRST)..(1, FIRST + ENTRIES), |position, value| {
            assert_eq!(*value.position.get(), position);
            assert!(last < Some(position), "in order");
            last = Some(position);
        });
        let position = (1, FIRST + 1);
        if let Some(value) = self.caches[cache].get(position) {
            assert_eq!(*value.position.get(), position);
            self.caches[cache].mark_read(position);
        }
        let cached = &self.caches[cache];
        for weight in [cached.weight(), cached.retired_weight(), self.queue.charged_weight()] {
            assert!(weight < 1 << 32, "a weight below zero");
        }
    }

    fn check_budget(&self) {
        assert!(self.queue.charged_weight() <= self.hard_limit, "above 125% of the budget");
    }

    /// Clears the caches, and asserts that every inserted entry was removed once and nothing remains. All
    /// threads must have been joined.
    fn assert_no_leaks(&self) {
        for cache in &self.caches {
            let cached: u64 = cache.range(..).iter().map(|(_, value)| value.weight).sum();
            assert_eq!((cache.weight(), cache.retired_weight()), (cached, 0));
            let removed = cache.clear();
            self.removed.add(removed.entries, removed.weight);
            assert_eq!((cache.len(), cache.weight(), cache.retired_weight(), cache.pages()), (0, 0, 0, 0));
        }
        assert_eq!(self.inserted.sums(), self.removed.sums(), "every inserted entry must be removed once");
        assert_eq!((self.queue.charged_weight(), self.queue.pages()), (0, 0));
        assert_eq!(self.queue.refused(), self.refused.load(Ordering::Relaxed));
        self.evict_before(0);
        assert_eq!(self.queue.keys(), 0);
    }
}

/// Appends entries through one long-lived inserter.
fn tail(fixture: &Fixture) {
    let mut inserter = fixture.caches[0].inserter();
    for entry in FIRST..FIRST + ENTRIES {
        fixture.insert(&mut inserter, (1, entry), 0, entry.cast_unsigned());
    }
}

/// Caches entries as storage reads do, with a new inserter each time.
fn catch_up(fixture: &Fixture) {
    for from in [FIRST + 2, FIRST] {
        let mut inserter = fixture.caches[0].inserter();
        let batch: Vec<Position> = (from..from + 4).map(|entry| (1, entry)).collect();
        fixture.insert_batch(&mut inserter, &batch, 1, 5);
        let mut inserter = fixture.caches[1].inserter();
        fixture.insert(&mut inserter, (1, from), 1, 6);
    }
}

#[test]
fn concurrent_operations_on_two_caches_account_for_every_entry() {
    shuttle_check("cache", 1_000, || {
        let _spurious = spurious_every(7);
        let fixture = Fixture::new(u64::MAX, 1);
        let threads = [
            fixture.spawn(tail),
            fixture.spawn(catch_up),
            fixture.spawn(|fixture| fixture.read(0)),
            fixture.spawn(|fixture| (0..2).for_each(|cache| fixture.read(cache))),
            fixture.spawn(|fixture| {
                for last in [FIRST + 1, FIRST + 4, FIRST + 6] {
                    fixture.remove(0, last);
                }
                fixture.remove(1, FIRST + ENTRIES);
            }),
            fixture.spawn(|fixture| {
                fixture.evict_before(FIRST.cast_unsigned() + 3);
                fixture.evict_weight(3);
                fixture.evict_before(1_000);
            }),
        ];
        for thread in threads {
            thread.join().unwrap();
        }
        fixture.assert_no_leaks();
    });
}

#[test]
fn inserts_over_the_budget_are_rejected_and_counted() {
    let refused: &std::sync::atomic::AtomicU64 = Box::leak(Box::default());
    shuttle_check("cache within a budget", 1_000, || {
        let _spurious = spurious_every(7);
        let fixture = Fixture::new(8, 0);
        let threads = [
            fixture.spawn(tail),
            fixture.spawn(catch_up),
            fixture.spawn(|fixture| (0..2).for_each(|cache| fixture.read(cache))),
            fixture.spawn(|fixture| (0..3).for_each(|_| fixture.evict_weight(4))),
            fixture.spawn(|fixture| {
                fixture.evict_weight(2);
                fixture.remove(0, FIRST + 4);
            }),
        ];
        for thread in threads {
            thread.join().unwrap();
        }
        fixture.assert_no_leaks();
        refused.fetch_add(fixture.queue.refused(), Ordering::Relaxed);
    });
    assert!(refused.load(Ordering::Relaxed) > 0, "no insert was ever rejected");
}

/// A cache that the destructors of its values call back into.
struct Shared {
    queue: EvictionQueue<Reentrant>,
    cache: RangeCache<Reentrant>,
    inserted: AtomicU64,
    removed: AtomicU64,
    /// The number of running destructors. It is limited because they nest, and shuttle's threads have small
    /// stacks.
    running: AtomicU64,
}

/// A value whose destructor calls the cache.
struct Reentrant {
    shared: std::sync::Weak<Shared>,
    entry: i64,
    /// How many more generations of values its destructor may insert.
    generations: u32,
    tracked: Tracked<()>,
}

impl Weigh for Reentrant {
    fn weight(&self) -> u64 {
        1
    }
}

impl Drop for Reentrant {
    fn drop(&mut self) {
        let Some(shared) = self.shared.upgrade() else { return };
        self.tracked.get();
        let running = shared.running.fetch_add(1, Ordering::Relaxed);
        match self.entry % 4 {
            _ if running >= 3 => {}
            0 => shared.insert(self.entry, self.generations),
            1 => shared.remove(self.entry, self.entry + 2),
            2 => shared.evict(),
            _ => {
                shared.cache.for_each_in_range(.., |_, other| {
                    other.tracked.get();
                });
                shared.insert(self.entry + 64, self.generations);
            }
        }
        shared.running.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Shared {
    /// Inserts a value that has one generation fewer left. Does nothing if `generations` is 0.
    fn insert(self: &Arc<Self>, entry: i64, generations: u32) {
        let Some(generations) = generations.checked_sub(1) else { return };
        let value = Reentrant { shared: Arc::downgrade(self), entry, generations, tracked: Tracked::new(()) };
        if self.cache.insert((1, entry), value, 0, at(1)).is_ok() {
            self.inserted.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn remove(&self, first: i64, last: i64) {
        let removed = self.cache.remove_range((1, first)..=(1, last));
        self.removed.fetch_add(removed.entries, Ordering::Relaxed);
    }

    fn evict(&self) {
        match self.queue.evict_weight(2, LATE) {
            Ok(evicted) => _ = self.removed.fetch_add(evicted.entries, Ordering::Relaxed),
            Err(error) => assert_eq!(error, EvictError::Busy),
        }
    }
}

#[test]
fn destructors_can_insert_remove_evict_and_read() {
    shuttle_check("cache with destructors that call it", 1_000, || {
        let _spurious = spurious_every(7);
        let mut options = EvictionOptions::default();
        options.max_requeues = 0;
        let queue = EvictionQueue::new(options);
        let shared = Arc::new(Shared {
            cache: RangeCache::new(&queue),
            queue,
            inserted: AtomicU64::new(0),
            removed: AtomicU64::new(0),
            running: AtomicU64::new(0),
        });
        let spawn = |task: fn(&Arc<Shared>)| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || task(&shared))
        };
        let threads = [
            spawn(|shared| (0..6).for_each(|entry| shared.insert(entry, 3))),
            spawn(|shared| (2..4).for_each(|entry| shared.insert(entry, 2))),
            spawn(|shared| {
                shared.cache.for_each_in_range(.., |_, other| {
                    other.tracked.get();
                });
            }),
            spawn(|shared| (0..2).for_each(|_| shared.remove(0, 5))),
            spawn(|shared| (0..2).for_each(|_| shared.evict())),
        ];
        for thread in threads {
            thread.join().unwrap();
        }
        // Also remove the values that destructors insert.
        while !shared.cache.is_empty() {
            shared.remove(0, 200);
        }
        assert_eq!(shared.inserted.load(Ordering::Relaxed), shared.removed.load(Ordering::Relaxed));
        let (cache, queue) = (&shared.cache, &shared.queue);
        assert_eq!((cache.weight(), cache.retired_weight(), cache.pages()), (0, 0, 0));
        assert_eq!((queue.charged_weight(), queue.pages()), (0, 0));
        assert_eq!(queue.keys(), 0);
    });
}

/// Two writers share the cache's pages, while a third truncates and refills a log that is being read.
#[test]
fn self_evicting_cache_stays_within_budget_under_concurrent_use() {
    shuttle_check("self-evicting cache", 1_000, || {
        let _spurious = spurious_every(5);
        let cache = RangeCache::with_budget(40);
        let writers = [0, 1].map(|parity| {
            let cache = cache.clone();
            thread::spawn(move || {
                let mut tail = cache.inserter();
                for entry in (60 + parity..68).step_by(2) {
                    tail.put((1, entry), "ten bytes.".to_owned()).unwrap();
                }
            })
        });
        let other = cache.clone();
        let reader = thread::spawn(move || {
            for _ in 0..3 {
                let log = other.contiguous((2, 63), 2);
                assert!(log.iter().all(|term| *term == log[0]), "{log:?} mixes terms");
            }
        });
        for term in ["a", "b", "c"] {
            cache.truncate((2, 63));
            for entry in [63, 64] {
                // A writer that is evicting the old entry makes the position busy.
                let rejected = cache.put((2, entry), term.to_owned()).err().map(|error| error.reason);
                assert!(matches!(rejected, None | Some(Reason::Busy)), "{rejected:?}");
            }
        }
        writers.into_iter().chain([reader]).for_each(|thread| thread.join().unwrap());
        let cached: usize = cache.range(..).iter().map(|(_, value)| value.len()).sum();
        assert!(cached <= 40 && cache.weight() == cached as u64, "{cached} bytes in {cache:?}");
        cache.clear();
        assert_eq!((cache.weight(), cache.retired_weight(), cache.pages()), (0, 0, 0));
    });
}

/// Writers share a page, while a resize makes all of them evict.
#[test]
fn weight_is_accounted_for_through_racing_trims_and_a_resize() {
    shuttle_check("trims and a resize", 1_000, || {
        let cache = RangeCache::with_budget(256).with_weigher(|weight: &u64| *weight);
        let mut tail = cache.inserter();
        tail.put((0, 0), 240).unwrap();

        let writers = [1, 2].map(|log| {
            let cache = cache.clone();
            thread::spawn(move || (61..67).for_each(|entry| cache.put((log, entry), 1).unwrap()))
        });
        let inserter = thread::spawn(move || (67..72).for_each(|entry| tail.put((1, entry), 1).unwrap()));
        cache.remove_ledger(2);
        assert!(cache.weight() <= 2 * 256, "{cache:?}");
        cache.set_budget(8).unwrap();
        writers.into_iter().chain([inserter]).for_each(|thread| thread.join().unwrap());

        let cached: u64 = cache.range(..).iter().map(|(_, weight)| weight).sum();
        assert!(cached <= 8 && cache.weight() == cached, "{cached} bytes in {cache:?}");
        cache.clear();
        assert_eq!((cache.weight(), cache.retired_weight(), cache.pages()), (0, 0, 0));
    });
}
