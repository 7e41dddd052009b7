//! The cache manager's budget, eviction passes, options and shutdown.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use crate::common::{Value, ValueTracker, rejection};
use folio_cache::{
    Acquired, CacheManager, CacheOptions, CacheOptionsError, Evicted, PermitError, Position, RangeCache,
    Weigh,
};
use folio_range_cache::Reason;
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::{Clock, Instant};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Arc, Executor, Mutex};

const TICK: Duration = Duration::from_millis(10);
const TTL: Duration = Duration::from_secs(1);

fn options(budget: u64) -> CacheOptions {
    let mut options = CacheOptions::default();
    options.budget = budget;
    options
}

fn manager<V: Send + Sync + 'static>(
    options: CacheOptions,
    executor: &ManualExecutor,
    timers: &ManualTimers,
    clock: &ManualClock,
) -> CacheManager<V> {
    CacheManager::new(options, executor.clone(), timers.clone(), clock.clone()).unwrap()
}

struct Fixture {
    manager: CacheManager<Value>,
    executor: ManualExecutor,
    timers: ManualTimers,
    clock: ManualClock,
    tracker: ValueTracker,
}

impl Fixture {
    fn new(options: CacheOptions) -> Self {
        let (executor, clock) = (ManualExecutor::new(), ManualClock::new());
        let timers = ManualTimers::new(&clock);
        let manager = manager(options, &executor, &timers, &clock);
        Self { manager, executor, timers, clock, tracker: ValueTracker::new(10_000) }
    }

    fn with(budget: u64) -> Self {
        Self::new(options(budget))
    }

    /// Inserts a value, and returns the reason if it is rejected.
    fn put(&self, cache: &RangeCache<Value>, position: Position, weight: u64, reads: u32) -> Option<Reason> {
        rejection(cache.insert(position, self.tracker.value(position, weight), reads, self.manager.now()))
    }

    /// Inserts entries of weight 1 into ledger 1.
    #[track_caller]
    fn fill(&self, cache: &RangeCache<Value>, entries: std::ops::Range<i64>) {
        for entry in entries {
            assert_eq!(self.put(cache, (1, entry), 1, 0), None);
        }
    }

    fn charged(&self) -> u64 {
        self.manager.snapshot().charged_weight
    }

    /// Fires one tick and runs its pass.
    #[track_caller]
    fn tick(&self) {
        assert_eq!(self.timers.advance(TICK), 1);
        assert_eq!(self.executor.run_all(), 1);
    }

    /// Advances time beyond the TTL, and runs the single pass that all those ticks request.
    #[track_caller]
    fn pass_ttl(&self) {
        assert_eq!(self.timers.advance(TTL + TICK), 101);
        assert_eq!(self.executor.run_all(), 1);
    }

    /// Drops the manager and asserts that nothing remains. The caches must already be dropped.
    #[track_caller]
    fn assert_no_leaks(self) {
        let Self { manager, executor, timers, tracker, .. } = self;
        let snapshot = manager.snapshot();
        assert_eq!((snapshot.charged_weight, snapshot.retired_weight, snapshot.pages), (0, 0, 0));
        drop(manager);
        executor.run_all();
        assert_eq!((timers.pending(), executor.queued()), (0, 0));
        tracker.assert_all_dropped();
    }
}

#[test]
fn exceeding_the_high_watermark_queues_one_pass_down_to_the_low_one() {
    let fixture = Fixture::with(100);
    let cache = fixture.manager.cache();
    fixture.fill(&cache, 0..98);
    assert_eq!(fixture.executor.queued(), 0, "the weight equals the high watermark");
    fixture.fill(&cache, 98..110);
    assert_eq!((fixture.executor.queued(), fixture.charged()), (1, 110), "inserts continue");
    assert_eq!(fixture.executor.run_all(), 1);
    assert_eq!((fixture.charged(), cache.len()), (90, 90));
    assert!(!cache.contains((1, 19)) && cache.contains((1, 20)), "first in, first out");
    let snapshot = fixture.manager.snapshot();
    assert_eq!((snapshot.passes, snapshot.pressed.entries, snapshot.pressed.weight), (1, 20, 20));
    assert_eq!(snapshot.expired, Evicted::default());
    fixture.fill(&cache, 110..119);
    assert_eq!(fixture.executor.queued(), 1, "another pass is queued");
    drop(cache);
    assert_eq!(fixture.executor.run_all(), 1);
    fixture.assert_no_leaks();
}

#[test]
fn inserts_continue_to_125_percent_of_the_budget_if_the_pass_is_delayed() {
    let fixture = Fixture::with(100);
    let cache = fixture.manager.cache();
    fixture.fill(&cache, 0..125);
    assert_eq!(fixture.put(&cache, (1, 125), 1, 0), Some(Reason::OverBudget));
    assert_eq!(fixture.manager.snapshot().refused_inserts, 1);
    assert_eq!(fixture.executor.run_all(), 1);
    assert_eq!(fixture.put(&cache, (1, 125), 1, 0), None);
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn ticks_slow_down_while_little_expires() {
    // The entries and the weight of each, and whether expiring them restores the interval.
    for (entries, weight, is_heavy) in [(1_023, 1, false), (1_024, 1, true), (1, 1 << 15, true)] {
        let fixture = Fixture::new(CacheOptions { ttl: 2 * TTL, ..options(1 << 20) });
        let cache = fixture.manager.cache();
        (0..entries).for_each(|entry| assert_eq!(fixture.put(&cache, (1, entry), weight, 0), None));
        let intervals_to_next_pass = || {
            let intervals = (1..100).find(|_| fixture.timers.advance(TICK) == 1).unwrap();
            assert_eq!(fixture.executor.run_all(), 1);
            intervals
        };
        // Each tick is set before the pass of the previous one runs.
        (0..129).for_each(|_| assert_eq!(intervals_to_next_pass(), 1));
        (0..5).for_each(|_| assert_eq!(intervals_to_next_pass(), 16));
        assert!(cache.is_empty(), "expired within a quarter of the TTL");
        assert_eq!(intervals_to_next_pass(), 16);
        assert_eq!(intervals_to_next_pass(), if is_heavy { 1 } else { 16 });

        fixture.manager.set_options(CacheOptions { ttl: 8 * TICK, ..options(1 << 20) }).unwrap();
        (0..129).for_each(|_| assert_eq!(intervals_to_next_pass(), 1));
        assert_eq!(intervals_to_next_pass(), 2);
        drop(cache);
        fixture.assert_no_leaks();
    }
}

#[test]
fn all_caches_share_one_budget() {
    let fixture = Fixture::with(100);
    let (a, b) = (fixture.manager.cache(), fixture.manager.cache());
    fixture.fill(&a, 0..60);
    fixture.fill(&b, 0..39);
    assert_eq!(fixture.executor.run_all(), 1);
    assert_eq!((a.len(), b.len(), fixture.charged()), (51, 39, 90));
    drop(a);
    assert_eq!(fixture.charged(), 39, "dropping a cache releases its weight");
    assert_eq!(b.clear().weight, 39);
    drop(b);
    fixture.assert_no_leaks();
}

#[test]
fn tick_evicts_expired_entries() {
    let fixture = Fixture::with(1_000);
    let cache = fixture.manager.cache();
    fixture.fill(&cache, 0..10);
    fixture.tick();
    fixture.fill(&cache, 100..110);
    for _ in 0..99 {
        fixture.tick();
    }
    assert_eq!(cache.len(), 20, "an entry exactly as old as the TTL has not expired");
    fixture.tick();
    assert_eq!(cache.len(), 10);
    fixture.tick();
    assert_eq!(cache.len(), 0);
    let snapshot = fixture.manager.snapshot();
    assert_eq!((snapshot.expired.entries, snapshot.expired.weight, snapshot.passes), (20, 20, 102));
    assert_eq!(snapshot.pressed, Evicted::default());
    fixture.fill(&cache, 0..10);
    cache.clear();
    assert_eq!(fixture.manager.snapshot().keys, 0);
    assert_eq!(fixture.timers.pending(), 1);
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn expected_entries_outlive_the_ttl_but_not_memory_pressure() {
    let mut settings = options(100);
    settings.max_requeues = 2;
    let fixture = Fixture::new(settings);
    let cache = fixture.manager.cache();
    assert_eq!(fixture.put(&cache, (1, 0), 7, 2), None);
    assert_eq!(fixture.put(&cache, (1, 100), 5, 1), None);
    fixture.pass_ttl();
    assert_eq!((cache.len(), fixture.manager.snapshot().retained_weight), (2, 12));
    assert!(cache.mark_read((1, 100)));
    fixture.pass_ttl();
    assert_eq!((cache.len(), fixture.manager.snapshot().retained_weight), (1, 19));
    fixture.pass_ttl();
    assert_eq!((cache.len(), fixture.manager.snapshot().expired.weight), (0, 12));
    for entry in 0..110 {
        assert_eq!(fixture.put(&cache, (1, entry), 1, 9), None);
    }
    fixture.executor.run_all();
    assert_eq!(fixture.charged(), 90, "memory pressure wins in one pass");
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn removed_entries_stay_charged_until_their_readers_leave() {
    let fixture = Fixture::with(100);
    let (a, b) = (fixture.manager.cache(), fixture.manager.cache());
    fixture.fill(&a, 0..3);
    assert_eq!(fixture.put(&b, (1, 0), 7, 0), None);
    a.for_each_in_range(..=(1, 0), |_, _| {
        b.for_each_in_range(.., |_, _| {
            assert_eq!((a.clear().entries, b.clear().entries), (3, 1));
            let snapshot = fixture.manager.snapshot();
            assert_eq!((snapshot.retired_weight, snapshot.charged_weight), (10, 10));
        });
        assert_eq!(fixture.manager.snapshot().retired_weight, 3);
    });
    assert_eq!(fixture.manager.snapshot().retired_weight, 0);
    drop((a, b));
    fixture.assert_no_leaks();
}

#[test]
fn zero_budget_caches_nothing_but_still_enforces_permits() {
    let mut settings = options(0);
    settings.reads.budget = 100;
    let fixture = Fixture::new(settings);
    let cache = fixture.manager.cache();
    assert_eq!(fixture.put(&cache, (1, 0), 1, 0), Some(Reason::OverBudget));
    assert_eq!(fixture.put(&cache, (1, 0), 0, 0), Some(Reason::OverBudget));
    let value = |entry| ((1, entry), fixture.tracker.value((1, entry), 0), 1);
    let refused = cache.inserter().insert_batch((0..3).map(value), fixture.manager.now());
    assert_eq!((refused.len(), cache.len()), (3, 0));
    drop(refused);
    let Ok(Acquired::Now(permit)) = fixture.manager.permits().acquire(200, |_| unreachable!()) else {
        panic!()
    };
    assert_eq!(permit.bytes(), 100);
    let queued = fixture.manager.permits().acquire(1, |granted| drop(granted.unwrap()));
    assert!(matches!(queued, Ok(Acquired::Queued)));
    assert_eq!(fixture.manager.snapshot().reads.queued, 1);
    drop(permit);
    assert_eq!((fixture.manager.snapshot().reads.queued, fixture.manager.snapshot().reads.in_use), (0, 0));
    fixture.tick();
    assert_eq!(fixture.manager.snapshot().pressed, Evicted::default());
    drop(cache);
    fixture.assert_no_leaks();
}

/// Lowering the budget queues a pass immediately.
#[test]
fn options_can_change_at_run_time() {
    let fixture = Fixture::with(1_000);
    let cache = fixture.manager.cache();
    fixture.fill(&cache, 0..200);
    let mut settings = fixture.manager.options();
    settings.budget = 100;
    settings.evict_above_permille = 500;
    settings.evict_to_permille = 100;
    settings.ttl = Duration::from_millis(50);
    settings.pass_interval = Duration::from_millis(30);
    settings.reads.budget = 7;
    fixture.manager.set_options(settings).unwrap();
    assert_eq!(fixture.manager.options(), settings);
    assert_eq!(fixture.executor.run_all(), 1);
    assert_eq!((cache.len(), fixture.manager.snapshot().budget), (10, 100));
    assert_eq!(fixture.manager.permits().available(), 7);
    assert_eq!(fixture.timers.pending(), 1, "the old timer was cancelled");
    assert_eq!(fixture.timers.advance(Duration::from_millis(29)), 0);
    assert_eq!((fixture.timers.advance(Duration::from_millis(1)), fixture.executor.run_all()), (1, 1));
    assert_eq!(cache.len(), 10);
    assert_eq!((fixture.timers.advance(Duration::from_millis(30)), fixture.executor.run_all()), (1, 1));
    assert_eq!(cache.len(), 0, "an age of 60 ms exceeds the TTL of 50 ms");
    settings.max_requeues = 0;
    settings.extend_recently_accessed = true;
    fixture.manager.set_options(settings).unwrap();
    fixture.fill(&cache, 0..1);
    assert_eq!(fixture.put(&cache, (1, 64), 1, 5), None);
    assert!(cache.get((1, 0)).is_some());
    fixture.executor.run_all();
    fixture.timers.advance(Duration::from_millis(90));
    fixture.executor.run_all();
    assert_eq!((cache.contains((1, 0)), cache.contains((1, 64))), (true, false));
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn invalid_options_are_rejected_and_change_nothing() {
    let fixture = Fixture::with(1_000);
    let valid = fixture.manager.options();
    let refused = |change: fn(&mut CacheOptions)| {
        let mut settings = valid;
        settings.budget = 1;
        change(&mut settings);
        let error = fixture.manager.set_options(settings).unwrap_err();
        assert_eq!((fixture.manager.options(), fixture.manager.snapshot().budget), (valid, 1_000));
        let new = CacheManager::<Value>::new(
            settings,
            fixture.executor.clone(),
            fixture.timers.clone(),
            fixture.clock.clone(),
        );
        assert_eq!(new.unwrap_err(), error);
        error
    };
    let above = refused(|settings| settings.evict_above_permille = 1_001);
    assert_eq!(above, CacheOptionsError::EvictAbove { permille: 1_001 });
    let to = refused(|settings| settings.evict_to_permille = 981);
    assert_eq!(to, CacheOptionsError::EvictTo { permille: 981, above: 980 });
    assert_eq!(refused(|settings| settings.pass_interval = Duration::ZERO), CacheOptionsError::ZeroInterval);
    assert_eq!((fixture.timers.pending(), fixture.executor.queued()), (1, 0));
    let mut extreme = valid;
    (extreme.budget, extreme.ttl, extreme.pass_interval) = (u64::MAX, Duration::MAX, Duration::MAX);
    (extreme.evict_above_permille, extreme.evict_to_permille) = (1_000, 1_000);
    fixture.manager.set_options(extreme).unwrap();
    let cache = fixture.manager.cache();
    assert_eq!(fixture.put(&cache, (1, 0), 1 << 60, 0), None);
    fixture.executor.run_all();
    assert_eq!(cache.len(), 1);
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn close_or_drop_empties_the_caches_and_rejects_further_work() {
    for drops in [false, true] {
        let mut settings = options(100);
        settings.reads.budget = 10;
        let fixture = Fixture::new(settings);
        let (cache, permits) = (fixture.manager.cache(), fixture.manager.permits().clone());
        fixture.fill(&cache, 0..99);
        assert_eq!(fixture.executor.queued(), 1, "a pass is queued when the manager closes");
        let Ok(Acquired::Now(permit)) = permits.acquire(10, |_| unreachable!()) else { panic!() };
        let results: Arc<Mutex<Vec<_>>> = Arc::default();
        let recorder = Arc::clone(&results);
        let queued = permits.acquire(1, move |granted| recorder.lock().push(granted.err()));
        assert!(matches!(queued, Ok(Acquired::Queued)));
        let other = fixture.manager.clone();
        let Fixture { manager, executor, timers, tracker, .. } = fixture;
        drop(manager);
        assert_eq!(cache.len(), 99, "there is another handle");
        let snapshot = if drops {
            drop(other);
            None
        } else {
            other.close();
            other.close();
            let changed = other.set_options(settings);
            assert_eq!(changed, Err(CacheOptionsError::Closed));
            let late = other.cache();
            assert!(late.insert((1, 0), tracker.value((1, 0), 0), 0, other.now()).is_err());
            Some(other.snapshot())
        };
        assert_eq!((cache.len(), cache.weight(), timers.pending()), (0, 0, 0));
        assert_eq!(*results.lock(), [Some(PermitError::Closed)]);
        let rejected = cache.insert((1, 0), tracker.value((1, 0), 1), 0, Instant::ORIGIN);
        assert_eq!(rejection(rejected), Some(Reason::Closed));
        assert!(executor.run_next());
        assert_eq!(
            (executor.queued(), executor.submissions()),
            (0, 1),
            "the queued pass ends without resubmitting"
        );
        if let Some(snapshot) = snapshot {
            assert_eq!((snapshot.charged_weight, snapshot.passes, snapshot.budget), (0, 0, 0));
        }
        drop(permit);
        assert_eq!(permits.in_use(), 0);
        tracker.assert_all_dropped();
    }
}

#[test]
fn rejected_or_dropped_pass_is_retried_on_the_next_request() {
    let fixture = Fixture::with(100);
    let cache = fixture.manager.cache();
    fixture.executor.refuse_next(1);
    fixture.fill(&cache, 0..99);
    assert_eq!((fixture.executor.queued(), fixture.manager.snapshot().refused_passes), (0, 1));
    fixture.fill(&cache, 99..100);
    assert_eq!(fixture.executor.queued(), 1);
    drop(fixture.executor.take_next());
    fixture.fill(&cache, 100..101);
    assert_eq!(fixture.executor.run_all(), 1);
    assert_eq!((cache.len(), fixture.manager.snapshot().passes), (90, 1));
    drop(cache);
    fixture.assert_no_leaks();
}

#[test]
fn rejected_tick_is_set_again_by_a_pass_or_a_new_cache() {
    let fixture = Fixture::with(100);
    let cache = fixture.manager.cache();
    fixture.timers.refuse_next(1);
    assert_eq!(fixture.timers.advance(TICK), 1);
    assert_eq!(fixture.timers.pending(), 0);
    assert_eq!(fixture.executor.run_all(), 1);
    assert_eq!(fixture.timers.pending(), 1, "the pass sets the timer again");
    fixture.timers.refuse_next(2);
    assert_eq!((fixture.timers.advance(TICK), fixture.executor.run_all()), (1, 1));
    assert_eq!(fixture.timers.pending(), 0);
    drop(fixture.manager.cache());
    assert_eq!(fixture.timers.pending(), 1);
    assert_eq!(fixture.timers.advance(TICK), 1);
    drop(cache);
    fixture.executor.run_all();
    fixture.assert_no_leaks();
}

#[test]
fn dropped_tick_is_set_again() {
    let fixture = Fixture::with(100);
    drop(fixture.timers.cancel(TimerId::from_raw(1)).unwrap());
    assert_eq!(fixture.timers.pending(), 0);
    drop(fixture.manager.cache());
    fixture.tick();
    fixture.assert_no_leaks();
}

/// A value with an explicit weight and an optional drop hook.
struct Weighted {
    weight: u64,
    on_drop: Option<Box<dyn FnOnce() + Send + Sync>>,
}

impl Weighted {
    fn of(weight: u64) -> Self {
        Self { weight, on_drop: None }
    }
}

impl Weigh for Weighted {
    fn weight(&self) -> u64 {
        self.weight
    }
}

impl Drop for Weighted {
    fn drop(&mut self) {
        if let Some(on_drop) = self.on_drop.take() {
            on_drop();
        }
    }
}

/// The destructor of an evicted value inserts more entries.
#[test]
fn pressure_during_a_pass_is_handled_by_the_same_job() {
    let (executor, clock) = (ManualExecutor::new(), ManualClock::new());
    let timers = ManualTimers::new(&clock);
    let manager = manager(options(100), &executor, &timers, &clock);
    let cache = manager.cache();
    let handle = cache.clone();
    let inserts = move || {
        for entry in 100..130 {
            let _refused = handle.insert((1, entry), Weighted::of(1), 0, Instant::ORIGIN).is_err();
        }
    };
    let first = Weighted { weight: 10, on_drop: Some(Box::new(inserts)) };
    assert!(cache.insert((1, 0), first, 0, Instant::ORIGIN).is_ok());
    for entry in 1..90 {
        assert!(cache.insert((1, entry), Weighted::of(1), 0, Instant::ORIGIN).is_ok());
    }
    assert_eq!((executor.run_all(), executor.submissions()), (1, 1));
    assert_eq!((manager.snapshot().passes, manager.snapshot().charged_weight), (2, 90));
    drop(cache);
}

/// A clock that panics once.
struct PanickingClock(ManualClock, AtomicBool);

impl Clock for PanickingClock {
    fn now(&self) -> Instant {
        assert!(!self.1.swap(false, Ordering::Relaxed), "the clock is broken");
        self.0.now()
    }

    fn coarse(&self) -> Instant {
        self.0.coarse()
    }

    fn wall(&self) -> SystemTime {
        self.0.wall()
    }
}

#[test]
fn panicking_pass_does_not_prevent_later_passes() {
    let (executor, clock) = (ManualExecutor::new(), ManualClock::new());
    let timers = ManualTimers::new(&clock);
    let broken = PanickingClock(clock, AtomicBool::new(true));
    let manager = CacheManager::new(options(100), executor.clone(), timers.clone(), broken).unwrap();
    let cache = manager.cache();
    for entry in 0..99 {
        assert!(cache.insert((1, entry), Weighted::of(1), 0, Instant::ORIGIN).is_ok());
    }
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| executor.run_next()));
    assert!(panicked.is_err());
    assert_eq!(timers.advance(TICK), 1);
    assert_eq!(executor.run_all(), 1);
    assert_eq!(cache.len(), 90);
    drop(cache);
}

/// Runs every job inside `submit`.
struct Inline;

impl Executor for Inline {
    fn submit(&self, job: folio_sync::Job) -> Result<(), folio_sync::Rejected<folio_sync::Job>> {
        job.run();
        Ok(())
    }
}

#[test]
fn inline_executor_keeps_the_weight_within_the_high_watermark() {
    let clock = ManualClock::new();
    let timers = ManualTimers::new(&clock);
    let manager = CacheManager::new(options(100), Inline, timers.clone(), clock).unwrap();
    let cache = manager.cache();
    let mut inserter = cache.inserter();
    for entry in 0..1_000 {
        assert!(inserter.insert((1, entry), Weighted::of(1), 0, Instant::ORIGIN).is_ok());
        assert!(cache.len() <= 98);
    }
    let batch = (1_000..2_000).map(|entry| ((1, entry), Weighted::of(1), 0));
    assert!(inserter.insert_batch(batch, Instant::ORIGIN).is_empty());
    drop(inserter);
    assert!(cache.len() <= 98);
    manager.close();
    assert_eq!((cache.len(), timers.pending()), (0, 0));
}

#[test]
fn insert_after_the_manager_is_dropped_names_the_cause() {
    let (clock, tracker) = (ManualClock::new(), ValueTracker::new(4));
    let manager =
        CacheManager::new(options(1 << 30), ManualExecutor::new(), ManualTimers::new(&clock), clock);
    let cache = manager.as_ref().unwrap().cache();
    let mut inserter = cache.inserter();
    inserter.insert((1, 0), tracker.value((1, 0), 1), 0, Instant::ORIGIN).unwrap();
    drop(manager);
    let error = inserter.insert((1, 1), tracker.value((1, 1), 1), 0, Instant::ORIGIN).unwrap_err();
    assert_eq!(error.reason, Reason::Closed);
    assert!(error.to_string().contains("its manager was dropped"), "{error}");
    let rejected = inserter.insert_batch([((1, 2), tracker.value((1, 2), 0), 0)], Instant::ORIGIN);
    assert_eq!((rejected[0].reason, cache.len()), (Reason::Closed, 0));
}
