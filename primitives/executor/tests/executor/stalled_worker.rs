//! Stalls a worker around `park`, or a submitter around `unpark`, while other threads keep submitting.

use folio_sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use folio_executor::{OrderedExecutor, Worker};
use folio_sync::test_util::ManualClock;
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::time::{Clock, Instant};
use folio_sync::{Executor, Job};

use crate::support::{TaskTracker, wait_until};

/// The number of jobs from each of the two producers that are not stalled.
const EACH: usize = 5_000;
const BOTH: usize = 2 * EACH;

/// The producer indexes of the stalled thread and the two other producers.
const STALLED: usize = 1;
const OTHERS: [usize; 2] = [2, 3];

/// Returns a pool with one worker, that worker, and its clock.
fn worker_and_clock() -> (OrderedExecutor, Worker, ManualClock) {
    let clock = ManualClock::new();
    clock.advance(Duration::from_secs(1));
    let pool = OrderedExecutor::builder().threads(1).clock(clock.clone()).build().unwrap();
    let worker = pool.workers()[0].clone();
    (pool, worker, clock)
}

/// A constant clock that counts the reads from worker threads.
#[derive(Clone, Default)]
struct CountingClock {
    reads: Arc<AtomicUsize>,
}

impl Clock for CountingClock {
    fn now(&self) -> Instant {
        if thread::current().name().is_some_and(|name| name.starts_with("counted-")) {
            self.reads.fetch_add(1, Ordering::Release);
        }
        Instant::from_nanos(1)
    }

    fn coarse(&self) -> Instant {
        self.now()
    }

    fn wall(&self) -> std::time::SystemTime {
        std::time::SystemTime::UNIX_EPOCH
    }
}

/// Waits until the worker's busy time stops growing, which means that it is parked or about to park.
fn wait_until_parked(worker: &Worker, clock: &ManualClock) {
    wait_until("the worker parks", || {
        let before = worker.busy();
        clock.advance(Duration::from_secs(1));
        worker.busy() == before
    });
}

fn submit_from_other_threads(worker: &Worker, tracker: &Arc<TaskTracker>) {
    crate::support::run_producers(2, |thread| {
        for number in 0..EACH {
            let (ran, task) = (Arc::clone(tracker), (OTHERS[thread], number));
            worker.submit(Job::new(move || ran.run(task))).unwrap();
        }
    });
}

fn stall_worker(when: When) {
    let (pool, worker, clock) = worker_and_clock();
    let tracker = TaskTracker::new(4, EACH);
    let stop = Arc::new(Stop::new("worker.park", when));
    let armed = Arc::clone(&stop);
    worker.submit(Job::new(move || armed.arm())).unwrap();
    if when == When::Before {
        stop.wait_until_stopped();
    } else {
        wait_until("the job has run", || worker.jobs() == 1);
        wait_until_parked(&worker, &clock);
    }
    submit_from_other_threads(&worker, &tracker);
    let stopped = stop.stopped();
    assert_eq!((worker.depth(), tracker.ran()), (BOTH, 0));
    drop(stopped);
    assert!(pool.join().unwrap().is_empty());
    assert_eq!(tracker.verify_first(&[0, 0, EACH, EACH]).ran, BOTH);
}

/// The jobs arrive between the worker's last check of its queue and its call to `park`.
#[test]
fn worker_stalled_before_parking_misses_no_job() {
    stall_worker(When::Before);
}

/// The worker stalls after `park` returns and before it checks its queue.
#[test]
fn worker_stalled_after_waking_misses_no_job() {
    stall_worker(When::After);
}

fn stall_submitter(when: When, ran: usize) {
    // The worker reads the clock when it starts and again before it parks. Nothing has unparked it, so it
    // stays parked.
    let clock = CountingClock::default();
    let pool = OrderedExecutor::builder().name("counted").threads(1).clock(clock.clone()).build().unwrap();
    let worker = pool.workers()[0].clone();
    wait_until("the worker is about to park", || clock.reads.load(Ordering::Acquire) == 2);
    let tracker = TaskTracker::new(4, EACH);
    let stop = Stop::new("worker.unpark", when);
    thread::scope(|scope| {
        let (own, counted) = (worker.clone(), Arc::clone(&tracker));
        let submitter =
            scope.spawn(|| stop.run(move || own.submit(Job::new(move || counted.run((STALLED, 0))))));
        let stopped = stop.stopped();
        submit_from_other_threads(&worker, &tracker);
        wait_until("the expected counts are reached", || {
            tracker.ran() == ran as u64 && worker.depth() == 1 + BOTH - ran
        });
        assert!(!submitter.is_finished());
        drop(stopped);
        submitter.join().unwrap().unwrap();
    });
    assert!(pool.join().unwrap().is_empty());
    assert_eq!(tracker.verify_first(&[0, 1, EACH, EACH]).ran, 1 + BOTH);
}

/// Only the first submitter unparks the worker.
#[test]
fn submitter_stalled_before_unpark_delays_jobs_until_it_resumes() {
    stall_submitter(When::Before, 0);
}

#[test]
fn submitter_stalled_after_unpark_delays_no_job() {
    stall_submitter(When::After, 1 + BOTH);
}
