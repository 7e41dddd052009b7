//! The cache manager under concurrent use, and with a stalled pass.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use crate::common::{Value, ValueTracker, rejection, run_threads, wait_until};
use folio_cache::{Acquired, CacheManager, CacheOptions};
use folio_range_cache::Reason;
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::test_util::{ManualClock, ManualExecutor, ManualTimers};
use folio_sync::time::{Clock, SystemClock};
use folio_sync::timers::ThreadTimers;
use folio_sync::{Arc, Executor, Job, Mutex, Rejected};
use folio_test_support::Random;

/// A single-threaded executor whose thread exits when this handle is dropped.
struct Worker(Arc<Mutex<Jobs>>);

#[derive(Default)]
struct Jobs {
    queued: VecDeque<Job>,
    ended: bool,
}

impl Worker {
    fn start() -> (Self, thread::JoinHandle<()>) {
        let jobs: Arc<Mutex<Jobs>> = Arc::default();
        let shared = Arc::clone(&jobs);
        let runs = move || {
            loop {
                // Poll, because a channel or condition variable would hide its synchronization from
                // ThreadSanitizer.
                let (job, ended) = {
                    let mut jobs = shared.lock();
                    (jobs.queued.pop_front(), jobs.ended)
                };
                match job {
                    Some(job) => job.run(),
                    None if ended => return,
                    None => thread::sleep(Duration::from_micros(50)),
                }
            }
        };
        (Self(jobs), thread::spawn(runs))
    }
}

impl Executor for Worker {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.0.lock().queued.push_back(job);
        Ok(())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.0.lock().ended = true;
    }
}

#[test]
fn concurrent_use_and_shutdown_stay_within_the_limit_and_leak_nothing() {
    for round in 0..3 {
        use_concurrently_and_close(round, Duration::from_millis(1));
    }

    // Slow writers cannot fill the budget before their entries expire, so this round has no expiry. It repeats,
    // because on a busy machine the writers can finish before the worker gets a core.
    wait_until("a pass evicts for lack of space", || {
        use_concurrently_and_close(3, Duration::from_secs(3_600)) > 0
    });
}

/// Runs inserts, reads, removals, permit requests, eviction, option changes and cache churn, and then closes
/// the manager during inserts. Asserts that the weight never exceeds 125% of the budget, and that nothing leaks.
///
/// Returns the number of entries that were evicted for lack of space.
fn use_concurrently_and_close(round: usize, ttl: Duration) -> u64 {
    const STEPS: i64 = 15_000;
    const VALUES: usize = 62_000;
    const BUDGET: u64 = 20_000;
    let (worker, running) = Worker::start();
    let timers = Arc::new(ThreadTimers::new());
    let clock = Arc::new(SystemClock::new());
    let mut options = CacheOptions::default();
    options.budget = BUDGET;
    options.ttl = ttl;
    options.pass_interval = Duration::from_millis(1);
    options.reads.budget = 1_000;
    options.reads.timeout = Some(Duration::from_millis(1));
    let manager =
        CacheManager::<Value>::new(options, worker, Arc::clone(&timers), Arc::clone(&clock)).unwrap();
    let tracker = ValueTracker::new(VALUES);
    let permits = manager.permits().clone();
    run_threads(4, |thread| {
        let mut random = Random::new((thread + 4 * round) as u64);
        let mut cache = manager.cache();
        let mut inserter = cache.inserter();
        for step in 0..STEPS {
            let position = (i64::try_from(thread).unwrap(), step);
            let value = tracker.value(position, 1 + random.below(40));
            let reads = random.below(3_u32);
            let rejection = rejection(inserter.insert(position, value, reads, clock.coarse()));
            assert!(matches!(rejection, None | Some(Reason::OverBudget | Reason::Closed)), "{rejection:?}");
            let charged = manager.snapshot().charged_weight;
            assert!(charged <= BUDGET + BUDGET / 4, "{charged}");
            match random.below(64) {
                0 => drop(cache.range((position.0, step - 50)..position)),
                1 => assert!(cache.remove_range(..(position.0, step - 600)).entries <= 1 << 20),
                2 => {
                    inserter.leave();
                    cache.mark_range_read((position.0, step - 50)..);
                }
                3 if step % 20 == 0 => {
                    cache = manager.cache();
                    inserter = cache.inserter();
                }
                4..10 => {
                    let acquired = permits.acquire(random.below(700), drop);
                    assert!(matches!(acquired, Ok(Acquired::Now(_) | Acquired::Queued)));
                }
                10 => {
                    let mut settings = manager.options();
                    settings.budget = BUDGET - random.below(BUDGET / 2);
                    settings.max_requeues = random.below(4_u32);
                    manager.set_options(settings).unwrap();
                }
                _ => {}
            }
        }
    });
    wait_until("a pass has run", || manager.snapshot().passes > 0);
    let pressed = manager.snapshot().pressed.entries;
    let survivor = manager.cache();
    let mut inserter = survivor.inserter();
    let racer = thread::spawn(move || {
        // Keep inserting during and after the close.
        let mut refused = 0;
        for entry in 0.. {
            let position = (9, entry);
            let value = tracker.value(position, 1);
            refused += u32::from(rejection(inserter.insert(position, value, 0, clock.coarse())).is_some());
            if refused > 100 || entry > 1_000 {
                break;
            }
        }
        tracker
    });
    drop(manager);
    let tracker = racer.join().unwrap();
    wait_until("the last timer is cancelled", || timers.pending() == 0);
    drop(survivor);
    // The worker exits once the last pass has dropped the executor.
    running.join().unwrap();
    assert_eq!((permits.in_use(), permits.queued()), (0, 0));
    tracker.assert_all_dropped();
    pressed
}

/// Creates a manager with a budget of 100, and returns it with its executor and timers.
fn small_manager() -> (CacheManager<Value>, ManualExecutor, ManualTimers) {
    let (executor, clock) = (ManualExecutor::new(), ManualClock::new());
    let timers = ManualTimers::new(&clock);
    let mut options = CacheOptions::default();
    options.budget = 100;
    let manager = CacheManager::new(options, executor.clone(), timers.clone(), clock).unwrap();
    (manager, executor, timers)
}

#[test]
fn stalled_pass_blocks_neither_inserts_nor_snapshots() {
    for when in [When::Before, When::After] {
        let (manager, executor, timers) = small_manager();
        let tracker = ValueTracker::new(1_000);
        let cache = manager.cache();
        let put = |entry| {
            let value = tracker.value((1, entry), 1);
            assert_eq!(rejection(cache.insert((1, entry), value, 0, manager.now())), None);
        };
        (0..99).for_each(put);
        let stop = Stop::new("sweep.judge", when);
        thread::scope(|scope| {
            let pass = scope.spawn(|| stop.run(|| executor.run_all()));
            let stopped = stop.stopped();
            (99..120).for_each(put);
            assert_eq!(manager.snapshot().charged_weight, 120);
            assert!(format!("{manager:?}").contains("charged_weight: 120"));
            assert!(matches!(manager.permits().acquire(1, drop), Ok(Acquired::Now(_))));
            assert_eq!(timers.advance(Duration::from_millis(10)), 1);
            assert_eq!(executor.queued(), 0, "new requests are merged into the running job");
            drop(stopped);
            assert_eq!(pass.join().unwrap(), 1);
        });
        assert_eq!((manager.snapshot().passes, manager.snapshot().charged_weight), (2, 90));
        drop(cache);
        manager.close();
        tracker.assert_all_dropped();
    }
}

/// Once the thread resumes, the weight ends at or below the high watermark.
#[test]
fn stall_while_requesting_or_running_a_pass_blocks_no_insert() {
    let steps = ["manager.demand", "manager.begin", "manager.end"];
    for (step, when) in steps.into_iter().flat_map(|step| [(step, When::Before), (step, When::After)]) {
        let (manager, executor, _) = small_manager();
        let tracker = ValueTracker::new(1_000);
        let cache = manager.cache();
        let put = |entry| {
            let value = tracker.value((1, entry), 1);
            assert_eq!(rejection(cache.insert((1, entry), value, 0, manager.now())), None);
        };
        (0..98).for_each(put);
        let pause = Stop::new(step, when);
        let operation = || {
            put(98);
            executor.run_all();
        };
        thread::scope(|scope| {
            let thread = scope.spawn(|| pause.run(operation));
            let stopped = pause.stopped();
            (99..110).for_each(put);
            assert!(manager.snapshot().charged_weight >= 101, "{step} {when:?}");
            assert!(!thread.is_finished(), "the thread must be stalled {when:?} {step}");
            drop(stopped);
            thread.join().unwrap();
        });
        executor.run_all();
        assert!(manager.snapshot().charged_weight <= 98, "{step} {when:?}: {manager:?}");
        manager.close();
        drop(cache);
        tracker.assert_all_dropped();
    }
}
