//! `OrderedExecutor`: close, shutdown, join and panicking jobs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use folio_executor::{BatchingExecutor, FinishError, OrderedExecutor, WouldDeadlock};
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, SharedJob, arc_dyn, unwind};

use crate::support::{
    Gate, Log, PanicOnDrop, TaskTracker, panic_with_nested_payload, run_producers, wait_until,
};

fn pool(threads: usize) -> OrderedExecutor {
    OrderedExecutor::builder().name("ordered").threads(threads).build().unwrap()
}

#[test]
fn close_runs_queued_jobs_and_rejects_new_ones() {
    let pool = pool(1);
    let worker = pool.workers()[0].clone();
    let gate = Gate::block(&worker);
    let ran = Log::new();
    for number in 0..200 {
        let ran = ran.clone();
        worker.submit(Job::new(move || ran.push(number))).unwrap();
    }
    pool.close();
    assert_eq!(worker.submit(Job::new(|| ())).unwrap_err().reason, RejectReason::Closed);
    gate.open();
    assert!(pool.join().unwrap().is_empty());
    assert_eq!(ran.take(), (0..200).collect::<Vec<_>>());
    assert_eq!(worker.depth(), 0);
}

#[test]
fn join_after_shutdown_returns_unstarted_jobs_in_order() {
    let pool = pool(1);
    let worker = pool.workers()[0].clone();
    let gate = Gate::block(&worker);
    let ran = Log::new();
    for number in 0..200 {
        let ran = ran.clone();
        worker.submit(Job::new(move || ran.push(number))).unwrap();
    }
    pool.shutdown_now();
    assert_eq!(worker.submit(Job::new(|| ())).unwrap_err().reason, RejectReason::Closed);
    gate.open();
    let unstarted = pool.join().unwrap();
    assert_eq!((unstarted.len(), ran.take()), (200, vec![]), "no job may start after the shutdown");
    unstarted.into_iter().for_each(Job::run);
    assert_eq!(ran.take(), (0..200).collect::<Vec<_>>());
}

/// Each job runs, is returned by `join`, or is rejected by `submit`.
#[test]
fn shutdown_during_concurrent_submits_loses_no_job() {
    const THREADS: usize = 8;
    const EACH: usize = 500;
    for round in 0..20 {
        let pool = pool(2);
        let tracker = TaskTracker::new(THREADS, EACH);
        let began = AtomicUsize::new(0);
        run_producers(THREADS + 1, |producer| {
            if producer == THREADS {
                wait_until("some are submitted", || {
                    began.load(Ordering::Relaxed) >= round * THREADS * EACH / 20
                });
                pool.shutdown_now();
                return;
            }
            for number in 0..EACH {
                began.fetch_add(1, Ordering::Relaxed);
                let job = TrackedJob { tracker: Arc::clone(&tracker), task: (producer, number), ran: false };
                let job = Job::new(move || job.run());
                if let Err(rejected) = pool.submit(&producer, job) {
                    assert_eq!(rejected.reason, RejectReason::Closed);
                }
            }
        });
        let unstarted = pool.join().unwrap();
        let count = unstarted.len();
        drop(unstarted);
        let outcomes = tracker.verify();
        assert_eq!(outcomes.ran + outcomes.returned, THREADS * EACH);
        assert!(outcomes.returned >= count);
    }
}

/// Records its outcome when dropped: as run if `run` was called, and otherwise as returned.
struct TrackedJob {
    tracker: Arc<TaskTracker>,
    task: crate::support::Task,
    ran: bool,
}

impl TrackedJob {
    fn run(mut self) {
        self.ran = true;
    }
}

impl Drop for TrackedJob {
    fn drop(&mut self) {
        // The two workers run concurrently, so skip the order and overlap checks.
        if self.ran {
            self.tracker.record_unordered_run(self.task);
        } else {
            self.tracker.record_returned(self.task);
        }
    }
}

#[test]
fn job_panic_is_reported_and_the_worker_continues() {
    let reported = Log::new();
    let recorded = reported.clone();
    let pool = OrderedExecutor::builder()
        .name("careful")
        .threads(1)
        .on_panic(move |panic| {
            recorded.push((panic.to_string(), thread::current().name().map(str::to_owned)));
            // The worker must also survive a panic in this callback, and the last job's payload, which panics
            // when it is dropped here.
            if panic.to_string().ends_with("job 1") {
                panic_with_nested_payload(3);
            }
        })
        .build()
        .unwrap();
    let ran = Log::new();
    for number in 0..3 {
        let ran = ran.clone();
        let job = Job::new(move || {
            assert!(number != 1, "job {number}");
            ran.push(number);
        });
        pool.submit(&0, job).unwrap();
    }
    pool.submit(&0, Job::new(|| panic_with_nested_payload(3))).unwrap();
    let worker = pool.workers()[0].clone();
    assert!(pool.join().unwrap().is_empty());
    assert_eq!(ran.take(), [0, 2]);
    let reported = reported.take();
    assert_eq!(reported.len(), 2);
    assert_eq!(reported[0], ("a job on careful-0 panicked: job 1".to_owned(), Some("careful-0".to_owned())));
    assert_eq!(worker.jobs(), 4, "a job that panics counts as run");
}

#[test]
fn join_on_a_worker_thread_returns_would_deadlock() {
    let executor = pool(2);
    let (ran, reported) = (Log::new(), Log::new());
    let worker = executor.workers()[1].clone();
    let recorded = reported.clone();
    let slot = Arc::new(Mutex::new(Some(executor)));
    let job = Job::new(move || {
        let executor = slot.lock().take().unwrap();
        recorded.push(executor.join().map(|jobs| jobs.len()));
    });
    let after = ran.clone();
    // Block the worker until both jobs are queued, because `join` closes the executor.
    let gate = Gate::block(&worker);
    worker.submit(job).unwrap();
    worker.submit(Job::new(move || after.push(()))).unwrap();
    gate.open();
    wait_until("the second job has run", || ran.len() == 1);
    assert_eq!(reported.take(), [Err(WouldDeadlock)]);
    assert_eq!(worker.submit(Job::new(|| ())).unwrap_err().reason, RejectReason::Closed);
}

#[test]
fn worker_handle_rejects_jobs_after_the_pool_is_dropped() {
    let pool = pool(1);
    let worker = pool.workers()[0].clone();
    let gate = Gate::block(&worker);
    let ran = Log::new();
    let recorded = ran.clone();
    worker.submit(Job::new(move || recorded.push(()))).unwrap();
    drop(pool);
    let rejected = worker.submit(Job::new(|| ())).unwrap_err();
    assert_eq!(rejected.reason, RejectReason::Closed);
    gate.open();
    wait_until("the queued job has run", || ran.len() == 1);
}

#[test]
fn join_runs_all_follow_up_batches() {
    const TASKS: usize = 5_000;
    let pool = pool(1);
    let ran = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&ran);
    let executor = BatchingExecutor::builder(move |_: usize| {
        count.fetch_add(1, Ordering::Relaxed);
    })
    .max_items(100)
    .on_rejected(|rejected| panic!("unexpected rejection: {rejected}"))
    .build(pool.workers()[0].clone())
    .unwrap();
    let gate = Gate::block(&pool.workers()[0]);
    for task in 0..TASKS {
        executor.submit(task).unwrap();
    }
    gate.open();
    assert!(pool.join().unwrap().is_empty());
    assert_eq!(ran.load(Ordering::Relaxed), TASKS);
    assert_eq!(executor.submit(0).unwrap_err().reason, RejectReason::Closed);
}

#[test]
fn dropping_an_unstarted_shared_job_calls_abandoned() {
    /// Counts the calls to `run` and `abandoned`.
    struct Shared(Arc<(AtomicUsize, AtomicUsize)>);

    impl SharedJob for Shared {
        fn run(&self, _this: &Arc<dyn SharedJob>) {
            self.0.0.fetch_add(1, Ordering::Relaxed);
        }

        fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
            self.0.1.fetch_add(1, Ordering::Relaxed);
        }
    }

    let counts = Arc::new((AtomicUsize::new(0), AtomicUsize::new(0)));
    let handle = arc_dyn!(Shared(Arc::clone(&counts)) => dyn SharedJob);
    let pool = pool(1);
    let worker = pool.workers()[0].clone();
    let gate = Gate::block(&worker);
    for _ in 0..3 {
        worker.submit(Job::shared(Arc::clone(&handle))).unwrap();
    }
    pool.shutdown_now();
    gate.open();
    let mut unstarted = pool.join().unwrap();
    assert_eq!(unstarted.len(), 3);
    unstarted.pop().unwrap().run();
    unwind::catch(|| drop(unstarted)).unwrap();
    assert_eq!((counts.0.load(Ordering::Relaxed), counts.1.load(Ordering::Relaxed)), (1, 2));
}

/// Without `join`, the jobs cannot be returned. Dropping them notifies their owners.
#[test]
fn dropping_the_pool_after_shutdown_drops_unstarted_jobs() {
    for worker_exits_first in [false, true] {
        let pool = pool(1);
        let worker = pool.workers()[0].clone();
        let (rejected, token) = (Log::new(), Arc::new(()));
        let (reject_log, inside) = (rejected.clone(), Arc::clone(&token));
        let batching = BatchingExecutor::builder(|_: u32| unreachable!("nothing runs"))
            .on_rejected(move |rejected| {
                assert!(Arc::strong_count(&inside) > 1);
                reject_log.push((rejected.value, rejected.reason));
            })
            .build(worker.clone())
            .unwrap();
        let gate = Gate::block(&worker);
        for task in 0..3 {
            batching.submit(task).unwrap();
        }
        worker.submit(Job::new(|| unreachable!("nothing runs"))).unwrap();
        worker.submit(job_that_panics_on_drop()).unwrap();
        let flush = batching.flush();
        pool.shutdown_now();
        if worker_exits_first {
            gate.open();
            wait_until("the worker has ended", || worker.depth() == 0);
            assert_eq!(rejected.len(), 0, "the jobs must be retained while `join` can be called");
            drop(pool);
        } else {
            drop(pool);
            gate.open();
        }
        assert_eq!(flush.wait(), Err(FinishError::Rejected(RejectReason::Refused)));
        assert_eq!(rejected.take(), [0, 1, 2].map(|task| (task, RejectReason::Refused)));
        drop((batching, worker));
        wait_until("the reject handler is dropped", || Arc::strong_count(&token) == 1);
    }
}

/// Returns a job that panics when it is dropped.
fn job_that_panics_on_drop() -> Job {
    let bomb = PanicOnDrop::<1>;
    Job::new(move || drop(bomb))
}
