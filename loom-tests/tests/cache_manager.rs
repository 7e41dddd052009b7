//! Loom models of the cache manager: scheduling passes, changing options and closing.
//!
//! Under loom, a page has four slots and a node has four words, so entries 0 to 3 of a ledger share a page.
#![cfg(loom)]
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "std types hide test bookkeeping from loom, and a failed unwrap fails the model"
)]

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc as StdArc, Mutex as StdMutex};
use std::time::Duration;

use folio_cache::{CacheManager, CacheOptions, CacheOptionsError, RangeCache, Weigh};
use folio_sync::test_util::{FreshAddresses, ManualClock, Model, Tracked, model};
use folio_sync::time::Instant;
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Arc, Executor, Job, Mutex, Rejected, thread};

/// Prevents address reuse, because pages are identified by address.
#[global_allocator]
static ALLOCATOR: FreshAddresses = FreshAddresses;

/// A cached value that consists of its weight.
struct Weighted(Tracked<u64>);

impl Weigh for Weighted {
    fn weight(&self) -> u64 {
        *self.0.get()
    }
}

/// A queue of passes or timers, which the model runs explicitly.
///
/// It uses a loom mutex, so that loom explores the orders in which jobs are added and taken. The mutex does
/// not order the other state that passes and inserters share.
#[derive(Clone, Default)]
struct Jobs {
    queue: Arc<Mutex<Vec<(u64, Job)>>>,
    next_id: StdArc<AtomicU64>,
    /// The delay of the latest timer.
    delay: StdArc<StdMutex<Duration>>,
}

impl Jobs {
    fn push(&self, job: Job) -> u64 {
        // Relaxed: the ID only needs to be unique.
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.queue.lock().push((id, job));
        id
    }

    /// Runs the oldest job, if there is one.
    fn run(&self) -> bool {
        let first = {
            let mut jobs = self.queue.lock();
            if jobs.is_empty() { None } else { Some(jobs.remove(0).1) }
        };
        let runs = first.is_some();
        if let Some(job) = first {
            job.run();
        }
        runs
    }

    fn len(&self) -> usize {
        self.queue.lock().len()
    }
}

impl Executor for Jobs {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.push(job);
        Ok(())
    }
}

impl Timers for Jobs {
    fn once(&self, delay: Duration, job: Job) -> Result<TimerId, Rejected<Job>> {
        *self.delay.lock().unwrap() = delay;
        Ok(TimerId::from_raw(self.push(job)))
    }

    fn cancel(&self, timer: TimerId) -> Option<Job> {
        let mut jobs = self.queue.lock();
        let at = jobs.iter().position(|(id, _)| *id == timer.as_raw())?;
        Some(jobs.remove(at).1)
    }
}

struct Fixture {
    manager: CacheManager<Weighted>,
    passes: Jobs,
    timers: Jobs,
}

/// Creates a manager with a budget of 4, so both watermarks are 3.
fn fixture() -> Fixture {
    let (passes, timers) = (Jobs::default(), Jobs::default());
    // A tick expires every entry, because all are inserted at the origin.
    let clock = ManualClock::new();
    clock.advance(2 * options(4).ttl);
    let manager = CacheManager::new(options(4), passes.clone(), timers.clone(), clock);
    Fixture { manager: manager.unwrap(), passes, timers }
}

fn options(budget: u64) -> CacheOptions {
    let mut options = CacheOptions::default();
    options.budget = budget;
    options.max_requeues = 0;
    options
}

fn put(cache: &RangeCache<Weighted>, entry: i64, weight: u64) -> bool {
    cache.insert((1, entry), Weighted(Tracked::new(weight)), 0, Instant::ORIGIN).is_ok()
}

/// The weight exceeds the high watermark only after both inserts.
#[test]
fn two_inserts_queue_one_pass() {
    Model::new("two inserts queue one pass").at_every_step().check(|| {
        let Fixture { manager, passes, .. } = fixture();
        let (one, two) = (manager.cache(), manager.cache());
        // With their pages linked, the threads race only for the budget and the pass.
        assert!(put(&one, 0, 0) && put(&two, 0, 0));

        let cache = one.clone();
        let thread = thread::spawn(move || assert!(put(&cache, 1, 2)));
        assert!(put(&two, 1, 2));
        thread.join().unwrap();
        assert_eq!(passes.len(), 1);
        assert!(passes.run() && !passes.run());
        assert_eq!(manager.snapshot().charged_weight, 2);
    });
}

/// An entry that is still inserted is dropped with its cache, and no weight remains.
#[test]
fn close_racing_insert() {
    model("close racing insert", || {
        let Fixture { manager, passes, timers } = fixture();
        let cache = manager.cache();
        let other = cache.clone();
        let thread = thread::spawn(move || put(&other, 0, 4));
        manager.close();
        let _inserted = thread.join().unwrap();
        assert!(!put(&cache, 1, 0), "a closed manager rejects inserts");
        while passes.run() {}
        drop(cache);
        let snapshot = manager.snapshot();
        assert_eq!((snapshot.charged_weight, snapshot.pages, timers.len()), (0, 0, 0));
    });
}

/// The entry is removed once, and no timer or pass remains.
#[test]
fn close_racing_a_pass() {
    model("close racing a pass", || {
        let Fixture { manager, passes, timers } = fixture();
        let cache = manager.cache();
        assert!(put(&cache, 0, 4));
        let runs = passes.clone();
        let thread = thread::spawn(move || runs.run());
        manager.close();
        thread.join().unwrap();
        while passes.run() {}
        let snapshot = manager.snapshot();
        assert_eq!((snapshot.charged_weight, snapshot.pages), (0, 0));
        assert_eq!((timers.len(), passes.len()), (0, 0));
    });
}

/// A tick sets the next timer, which must not outlive the close.
#[test]
fn close_racing_a_tick() {
    model("close racing a tick", || {
        let Fixture { manager, passes, timers } = fixture();
        let fires = timers.clone();
        let thread = thread::spawn(move || fires.run());
        manager.close();
        thread.join().unwrap();
        while passes.run() {}
        assert_eq!((timers.len(), passes.len()), (0, 0));
    });
}

/// Ticks slow down while they find nothing. One that expires the entry restores the configured interval.
#[test]
fn insert_racing_a_slow_tick() {
    model("insert racing a slow tick", || {
        let Fixture { manager, passes, timers } = fixture();
        let cache = manager.cache();
        let interval = options(4).pass_interval;
        let delay = StdArc::clone(&timers.delay);
        let tick = move || assert!(timers.run() && passes.run());

        // Under loom, two light passes are enough. Each tick sets the next timer before its pass runs.
        for _ in 0..3 {
            tick();
        }
        assert!(*delay.lock().unwrap() > interval);

        let thread = thread::spawn(tick.clone());
        assert!(put(&cache, 0, 1));
        thread.join().unwrap();

        for _ in 0..2 {
            tick();
        }
        assert_eq!((cache.len(), manager.snapshot().expired.entries), (0, 1));
        assert_eq!(*delay.lock().unwrap(), interval);
    });
}

/// Exactly one timer is pending afterwards.
#[test]
fn set_options_racing_a_tick() {
    model("set options racing a tick", || {
        let Fixture { manager, passes, timers } = fixture();
        let fires = timers.clone();
        let thread = thread::spawn(move || fires.run());
        manager.set_options(options(8)).unwrap();
        thread.join().unwrap();
        assert_eq!((timers.len(), passes.len()), (1, 1));
        manager.close();
        while passes.run() {}
        assert_eq!((timers.len(), passes.len()), (0, 0));
    });
}

/// The new options must not reopen the manager.
#[test]
fn set_options_racing_close() {
    let model = Model::new("set options racing close").few_executions("one lock decides which comes first");
    model.check(|| {
        let Fixture { manager, passes, timers } = fixture();
        let other = manager.clone();
        let thread = thread::spawn(move || other.set_options(options(8)));
        manager.close();
        let set = thread.join().unwrap();
        assert!(matches!(set, Ok(()) | Err(CacheOptionsError::Closed)));
        let cache = manager.cache();
        assert!(!put(&cache, 0, 1));
        assert_eq!(manager.snapshot().budget, 0);
        while passes.run() {}
        assert_eq!((timers.len(), passes.len()), (0, 0));
    });
}

#[test]
fn racing_drops_of_the_last_handles_close_the_manager() {
    let model = Model::new("racing drops of the last handles close the manager")
        .few_executions("one count decides which is the last");
    model.check(|| {
        let Fixture { manager, passes, timers } = fixture();
        let cache = manager.cache();
        assert!(put(&cache, 0, 1));
        let other = manager.clone();
        let kept = StdArc::new(());
        let counts = StdArc::clone(&kept);
        let thread = thread::spawn(move || {
            drop(other);
            drop(counts);
        });
        drop(manager);
        thread.join().unwrap();
        assert_eq!((cache.len(), cache.weight()), (0, 0));
        assert_eq!((timers.len(), passes.len(), StdArc::strong_count(&kept)), (0, 0, 1));
    });
}
