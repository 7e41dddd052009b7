//! Running the jobs of idle workers on the thread that submits them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::SystemTime;

use folio_executor::{BatchingExecutor, FinishError, OrderedExecutor, Worker, WouldDeadlock, inline};
use folio_sync::test_util::idled;
use folio_sync::time::{Clock, Instant};
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, SerialExecutor, unwind};

use crate::support::{Log, wait_until};

/// Counts its reads. A worker reads it when it starts, and again when it has decided to park.
#[derive(Clone, Default)]
struct CountingClock(Arc<AtomicUsize>);

impl Clock for CountingClock {
    fn now(&self) -> Instant {
        self.0.fetch_add(1, Ordering::Release);
        Instant::ORIGIN
    }

    fn coarse(&self) -> Instant {
        Instant::ORIGIN
    }

    fn wall(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }
}

/// Returns a pool of two parked workers, and those workers.
fn parked(allow_inline: bool) -> (OrderedExecutor, Worker, Worker) {
    let clock = CountingClock::default();
    let builder = OrderedExecutor::builder().threads(2).clock(clock.clone());
    let pool = builder.allow_inline(allow_inline).build().unwrap();
    wait_until("the workers park", || clock.0.load(Ordering::Acquire) >= 4);
    let (first, second) = (pool.workers()[0].clone(), pool.workers()[1].clone());
    (pool, first, second)
}

/// Collects the number of each job that has run, and whether it ran on the test's thread.
struct Runs(Arc<Mutex<Vec<(u32, bool)>>>);

impl Runs {
    fn new() -> Self {
        Self(Arc::new(Mutex::new(Vec::new())))
    }

    fn job(&self, number: u32) -> Job {
        let runs = Arc::clone(&self.0);
        let here = thread::current().id();
        Job::new(move || runs.lock().push((number, thread::current().id() == here)))
    }

    fn take(&self, count: usize) -> Vec<(u32, bool)> {
        wait_until("the jobs have run", || self.0.lock().len() >= count);
        self.0.lock().drain(..count).collect()
    }

    fn take_finished(&self) -> Vec<(u32, bool)> {
        std::mem::take(&mut *self.0.lock())
    }
}

#[test]
fn jobs_and_the_jobs_they_submit_run_after_the_body_and_before_deferred_jobs() {
    let ((_pool, first, second), runs) = (parked(true), Runs::new());
    let worker = first.clone();
    let next = runs.job(2);
    let chained = Job::new(move || {
        assert!(worker.is_current() && !second.is_current());
        second.submit(next).unwrap();
    });
    let body = || {
        first.submit(runs.job(1)).unwrap();
        first.submit(chained).unwrap();
        inline::defer(runs.job(3));
        inline::defer(runs.job(4));
        assert_eq!(runs.take_finished(), []);
    };
    inline::scope(|| true, body);
    assert_eq!(runs.take_finished(), [(1, true), (2, true), (3, true), (4, true)]);
    assert!(!first.is_current());
    assert_eq!((first.jobs(), first.depth()), (2, 0));
}

#[test]
fn jobs_run_on_the_worker_without_allow_inline_or_a_scope() {
    let ((_pool, default, _), (_other, allowing, _), runs) = (parked(false), parked(true), Runs::new());
    inline::scope(|| true, || default.submit(runs.job(1)).unwrap());
    assert_eq!(runs.take(1), [(1, false)]);
    allowing.submit(runs.job(2)).unwrap();
    assert_eq!(runs.take(1), [(2, false)]);
}

#[test]
fn scope_out_of_time_wakes_the_workers_and_drops_deferred_jobs() {
    for inline_jobs in 0..3 {
        let ((pool, worker, _), runs, mut calls) = (parked(true), Runs::new(), 0);
        let has_time = || {
            calls += 1;
            calls <= 1 + inline_jobs
        };
        inline::scope(has_time, || (0..3).for_each(|number| worker.submit(runs.job(number)).unwrap()));
        assert_eq!(runs.take(3), [0, 1, 2].map(|number| (number, number < inline_jobs)));
        inline::scope(|| false, || inline::defer(runs.job(3)));
        inline::defer(runs.job(4));
        pool.join().unwrap();
        assert_eq!(runs.take_finished(), []);
    }
}

#[test]
fn nested_scope_leaves_its_jobs_to_the_outer_scope() {
    let ((_pool, worker, _), runs) = (parked(true), Runs::new());
    let body = || {
        inline::scope(|| true, || worker.submit(runs.job(1)).unwrap());
        assert_eq!(runs.take_finished(), []);
    };
    inline::scope(|| true, body);
    assert_eq!(runs.take(1), [(1, true)]);
}

#[test]
fn queued_jobs_still_run_after_a_job_or_the_body_panics() {
    let ((_pool, first, second), runs) = (parked(true), Runs::new());
    let body = || {
        first.submit(Job::new(|| panic!("expected"))).unwrap();
        inline::defer(Job::new(|| panic!("expected")));
        first.submit(runs.job(1)).unwrap();
    };
    inline::scope(|| true, body);
    assert_eq!(runs.take(1), [(1, true)]);
    let body = || {
        second.submit(runs.job(2)).unwrap();
        panic!("expected");
    };
    assert!(unwind::catch(|| inline::scope(|| true, body)).is_err());
    assert_eq!(runs.take(1), [(2, false)]);
}

#[test]
fn blocking_calls_wake_the_workers_first() {
    let ((_pool, first, second), runs) = (parked(true), Runs::new());
    let [flushed, bounded] = [first, second]
        .map(|worker| BatchingExecutor::builder(Job::run).max_queued(1).build(worker).unwrap());
    let body = || {
        flushed.submit(runs.job(1)).unwrap();
        flushed.flush().wait().unwrap();
        bounded.submit(runs.job(2)).unwrap();
        bounded.submit_blocking(runs.job(3)).unwrap();
    };
    inline::scope(|| true, body);
    assert_eq!(runs.take(2), [(1, false), (2, false)]);
    assert_eq!(runs.take(1)[0].0, 3);
}

#[test]
fn inline_job_cannot_join_its_pool() {
    let ((pool, worker, _), (sender, receiver)) = (parked(true), mpsc::channel());
    let job = Job::new(move || sender.send(pool.join().map(drop)).unwrap());
    inline::scope(|| true, || worker.submit(job).unwrap());
    assert!(matches!(receiver.try_recv(), Ok(Err(WouldDeadlock))));
}

#[test]
fn inline_batch_neither_spins_nor_yields() {
    let ((_pool, worker, _), runs, before) = (parked(true), Runs::new(), idled());
    let executor = BatchingExecutor::builder(Job::run).build(worker).unwrap();
    inline::scope(|| true, || executor.submit(runs.job(1)).unwrap());
    assert_eq!(runs.take(1), [(1, true)]);
    assert_eq!((idled().spins, idled().yields), (before.spins, before.yields));
}

/// Runs `job` inline as a job of `guest`, on the thread of `host`, and returns its result.
fn hosted<R: Send + 'static>(host: &Worker, guest: Worker, job: impl FnOnce() -> R + Send + 'static) -> R {
    let results = Log::new();
    let recorded = results.clone();
    let job = Job::new(move || recorded.push(job()));
    host.submit(Job::new(move || inline::scope(|| true, || guest.submit(job).unwrap()))).unwrap();

    wait_until("the inline job returns", || results.len() == 1);
    results.take().remove(0)
}

#[test]
fn inline_job_is_inside_the_executors_of_its_host() {
    let (_pool, host, guest) = parked(true);
    let executor = BatchingExecutor::builder(drop::<u32>).build(host.clone()).unwrap();
    let worker = host.clone();

    let (is_inside, is_current) = hosted(&host, guest, move || (executor.is_inside(), worker.is_current()));
    assert!(is_inside);
    assert!(!is_current, "the job belongs to the guest");
}

#[test]
fn inline_job_cannot_wait_for_an_executor_of_its_host() {
    let (_pool, host, guest) = parked(true);
    let executor = BatchingExecutor::builder(drop::<u32>).max_queued(1).build(host.clone()).unwrap();

    let (flushed, submitted, finished) = hosted(&host, guest, move || {
        executor.submit(1).unwrap();
        (executor.flush().wait(), executor.submit_blocking(2), executor.finish().wait())
    });
    assert_eq!(flushed, Err(FinishError::WouldDeadlock));
    assert_eq!(submitted, Err(Rejected::new(2, RejectReason::WouldDeadlock)));
    assert_eq!(finished, Err(FinishError::WouldDeadlock));
}

#[test]
fn inline_job_can_finish_an_idle_executor_of_its_host() {
    let (_pool, host, guest) = parked(true);
    let executor = BatchingExecutor::builder(drop::<u32>).build(host.clone()).unwrap();
    assert_eq!(hosted(&host, guest, move || executor.finish().wait()), Ok(()));
}

#[test]
fn inline_job_can_wait_for_an_executor_of_a_third_worker() {
    let (_pool, host, guest) = parked(true);
    let (_other_pool, third, _) = parked(true);
    let executor = BatchingExecutor::builder(drop::<u32>).build(third).unwrap();

    let finished = hosted(&host, guest, move || {
        executor.submit(1).unwrap();
        executor.finish().wait()
    });
    assert_eq!(finished, Ok(()));
}

#[test]
fn inline_job_cannot_join_the_pool_of_its_host() {
    let (host_pool, host, _) = parked(true);
    let (_guest_pool, guest, _) = parked(true);
    assert_eq!(hosted(&host, guest, move || host_pool.join().map(drop)), Err(WouldDeadlock));
}
