//! Shared helpers: a cache fixture, values that track their clones and drops, and thread utilities.
#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant as StdInstant};

use folio_range_cache::{
    Evicted, EvictionOptions, EvictionQueue, NotInserted, Position, RangeCache, Reason, Removed, Weigh,
};
use folio_sync::Arc;
use folio_sync::time::Instant;

/// How long a test waits before it fails.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Later than every timestamp that the tests insert.
pub(crate) const FAR_FUTURE: Instant = Instant::from_nanos(u64::MAX);

/// Returns the instant `nanos` nanoseconds after the origin.
pub(crate) fn at(nanos: u64) -> Instant {
    Instant::from_nanos(nanos)
}

/// Yields until `condition` holds. Panics after `TIMEOUT`.
#[track_caller]
pub(crate) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let began = StdInstant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::yield_now();
    }
}

/// Runs `work` on `count` threads, passing each its index, and joins them. The threads start together.
pub(crate) fn run_threads(count: usize, work: impl Fn(usize) + Send + Sync) {
    let (work, started) = (&work, &AtomicUsize::new(0));
    thread::scope(|scope| {
        let start = |number| {
            scope.spawn(move || {
                started.fetch_add(1, Ordering::AcqRel);
                wait_until("all have started", || started.load(Ordering::Acquire) == count);
                work(number);
            })
        };
        let handles: Vec<_> = (0..count).map(start).collect();
        // Join each thread explicitly, so that a panic is reported with its payload.
        for thread in handles {
            thread.join().unwrap();
        }
    });
}

/// Repeats `run` until `seen` returns `true`. One run may not be enough, because its threads may never
/// overlap.
#[track_caller]
pub(crate) fn repeat_until(what: &str, mut run: impl FnMut(), seen: impl Fn() -> bool) {
    let began = StdInstant::now();
    run();
    while !seen() {
        assert!(began.elapsed() < TIMEOUT, "never observed: {what}");
        run();
    }
}

/// A shared handle that counts the live copies of each value in a test.
#[derive(Clone)]
pub(crate) struct ValueTracker(Arc<Counts>);

struct Counts {
    copies: Vec<AtomicI32>,
    created: AtomicUsize,
    /// Clones and drops of values that were already dropped. They are counted instead of asserted, because
    /// the cache catches panics in destructors.
    faults: AtomicUsize,
    /// Whether some values yield in `weight`, `clone` and `drop`, which run inside cache operations.
    yields: AtomicBool,
}

impl ValueTracker {
    /// Creates a tracker for up to `values` values.
    pub(crate) fn new(values: usize) -> Self {
        Self(Arc::new(Counts {
            copies: (0..values).map(|_| AtomicI32::new(0)).collect(),
            created: AtomicUsize::new(0),
            faults: AtomicUsize::new(0),
            yields: AtomicBool::new(false),
        }))
    }

    /// Makes every fourth value yield in `weight`, `clone` and `drop`.
    pub(crate) fn enable_yields(&self) {
        self.0.yields.store(true, Ordering::Relaxed);
    }

    /// Creates a value of the given weight that records its intended position.
    pub(crate) fn value(&self, position: Position, weight: u64) -> Value {
        // Relaxed, here and below: the counts publish nothing, and are read after the threads are joined.
        let id = self.0.created.fetch_add(1, Ordering::Relaxed);
        self.0.copies[id].store(1, Ordering::Relaxed);
        Value { position, id, weight, tracker: self.clone() }
    }

    fn copy_counts(&self) -> &[AtomicI32] {
        &self.0.copies[..self.0.created.load(Ordering::Relaxed)]
    }

    /// Returns the number of values created.
    pub(crate) fn created(&self) -> usize {
        self.0.created.load(Ordering::Relaxed)
    }

    /// Returns the number of live copies of all values.
    pub(crate) fn copies(&self) -> usize {
        let alive: i32 = self.copy_counts().iter().map(|copies| copies.load(Ordering::Relaxed)).sum();
        usize::try_from(alive).unwrap()
    }

    /// Returns the number of values with exactly `copies` live copies.
    pub(crate) fn with_copies(&self, copies: i32) -> usize {
        self.copy_counts().iter().filter(|alive| alive.load(Ordering::Relaxed) == copies).count()
    }

    /// Asserts that every value and clone was dropped exactly once, and not used afterwards.
    #[track_caller]
    pub(crate) fn assert_all_dropped(&self) {
        let faults = self.0.faults.load(Ordering::Relaxed);
        assert_eq!(faults, 0, "values were cloned or dropped after their last drop");
        for (id, alive) in self.copy_counts().iter().enumerate() {
            assert_eq!(alive.load(Ordering::Relaxed), 0, "value {id} was leaked");
        }
    }

    /// Yields for every fourth value, if yielding is enabled.
    fn maybe_yield(&self, id: usize) {
        if id.is_multiple_of(4) && self.0.yields.load(Ordering::Relaxed) {
            thread::yield_now();
        }
    }

    /// Adjusts a value's copy count, and records a fault if it had no live copy.
    fn add(&self, id: usize, copies: i32) {
        if self.0.copies[id].fetch_add(copies, Ordering::Relaxed) < 1 {
            self.0.faults.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A payload whose clones and drops are tracked.
pub(crate) struct Value {
    /// The position at which the value is meant to be inserted.
    pub(crate) position: Position,
    pub(crate) id: usize,
    weight: u64,
    tracker: ValueTracker,
}

impl Value {
    /// Returns the number of live copies, including this one.
    pub(crate) fn copies(&self) -> i32 {
        self.tracker.0.copies[self.id].load(Ordering::Relaxed)
    }
}

impl Clone for Value {
    fn clone(&self) -> Self {
        self.tracker.maybe_yield(self.id);
        self.tracker.add(self.id, 1);
        Self { position: self.position, id: self.id, weight: self.weight, tracker: self.tracker.clone() }
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        self.tracker.maybe_yield(self.id);
        self.tracker.add(self.id, -1);
    }
}

impl Weigh for Value {
    fn weight(&self) -> u64 {
        self.tracker.maybe_yield(self.id);
        self.weight
    }
}

/// Returns eviction options with these two settings.
pub(crate) fn options(max_requeues: u32, extend_recently_accessed: bool) -> EvictionOptions {
    let mut options = EvictionOptions::default();
    options.max_requeues = max_requeues;
    options.extend_recently_accessed = extend_recently_accessed;
    options
}

/// A cache of tracked values with its own eviction queue.
pub(crate) struct Fixture {
    pub(crate) queue: EvictionQueue<Value>,
    pub(crate) cache: RangeCache<Value>,
    pub(crate) tracker: ValueTracker,
}

impl Fixture {
    /// Creates a fixture for up to 8,192 values, with default eviction options.
    pub(crate) fn new() -> Self {
        Self::with(EvictionOptions::default(), 8_192)
    }

    /// Creates a fixture for up to `values` values.
    pub(crate) fn with(options: EvictionOptions, values: usize) -> Self {
        let queue = EvictionQueue::new(options);
        Self { cache: RangeCache::new(&queue), queue, tracker: ValueTracker::new(values) }
    }

    pub(crate) fn value(&self, position: Position, weight: u64) -> Value {
        self.tracker.value(position, weight)
    }

    /// Inserts a value of this weight at time 1, with no expected reads.
    #[track_caller]
    pub(crate) fn put(&self, position: Position, weight: u64) {
        self.put_at(position, weight, 0, 1);
    }

    /// Inserts these entries of a ledger, each of weight 1, at time 1.
    #[track_caller]
    pub(crate) fn put_all(&self, ledger: i64, entries: impl IntoIterator<Item = i64>) {
        let mut inserter = self.cache.inserter();
        for entry in entries {
            let value = self.value((ledger, entry), 1);
            assert_eq!(rejection(inserter.insert((ledger, entry), value, 0, at(1))), None);
        }
    }

    /// Inserts a value with the given weight, expected reads and timestamp.
    #[track_caller]
    pub(crate) fn put_at(&self, position: Position, weight: u64, expected_reads: u32, time: u64) {
        let value = self.value(position, weight);
        assert_eq!(rejection(self.cache.insert(position, value, expected_reads, at(time))), None);
    }

    /// Returns the cached positions in `range`, and asserts that each holds its own value.
    #[track_caller]
    pub(crate) fn positions(&self, range: impl RangeBounds<Position>) -> Vec<Position> {
        let found = self.cache.range(range);
        assert!(found.iter().all(|(position, value)| value.position == *position));
        found.into_iter().map(|(position, _)| position).collect()
    }

    /// Runs one pass of eviction by time, and returns the evicted entries and weight. Panics if another pass
    /// is running.
    #[track_caller]
    pub(crate) fn evict_before(&self, before: u64, now: u64) -> (u64, u64) {
        evicted(self.queue.evict_before(at(before), at(now)).unwrap())
    }

    /// Runs one pass of eviction by weight, and returns the evicted entries and weight. Panics if another
    /// pass is running.
    #[track_caller]
    pub(crate) fn evict_weight(&self, weight: u64, now: u64) -> (u64, u64) {
        evicted(self.queue.evict_weight(weight, at(now)).unwrap())
    }

    /// Asserts that no value, page, queue key or weight remains.
    #[track_caller]
    pub(crate) fn assert_empty(&self) {
        assert_cache_empty(&self.cache);
        assert_drains(&self.queue);
        self.tracker.assert_all_dropped();
    }

    /// Clears the cache and asserts that nothing remains.
    #[track_caller]
    pub(crate) fn clear_and_check(self) {
        self.cache.clear();
        self.assert_empty();
    }
}

/// Asserts that the cache has no entries, weight or pages.
#[track_caller]
pub(crate) fn assert_cache_empty<V: Weigh>(cache: &RangeCache<V>) {
    assert_eq!((cache.len(), cache.weight(), cache.pages(), cache.retired_weight()), (0, 0, 0, 0));
    assert!(cache.is_empty());
}

/// Asserts that a pass that evicts nothing leaves the queue empty. Its caches must be empty.
#[track_caller]
pub(crate) fn assert_drains<V: Weigh>(queue: &EvictionQueue<V>) {
    assert_eq!(evicted(queue.evict_before(Instant::ORIGIN, Instant::ORIGIN).unwrap()), (0, 0));
    assert_eq!((queue.keys(), queue.charged_weight(), queue.pages()), (0, 0, 0));
}

/// Returns `(entries, weight)`.
pub(crate) fn evicted(evicted: Evicted) -> (u64, u64) {
    (evicted.entries, evicted.weight)
}

/// Returns `(entries, weight)`.
pub(crate) fn removed(removed: Removed) -> (u64, u64) {
    (removed.entries, removed.weight)
}

/// Returns the reason why an insert was rejected, if it was. Drops the rejected value.
pub(crate) fn rejection<V>(result: Result<(), NotInserted<V>>) -> Option<Reason> {
    result.err().map(|rejected| rejected.reason)
}
