//! `Serial`, which runs jobs one at a time on any executor.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use folio_executor::{Part, Serial};
use folio_sync::{Arc, Executor, Job, OnceLock, SerialExecutor, SharedJob};

use crate::support::{Log, TaskTracker, caller_runs, failures_to, run_producers, wait_until};

/// Counters for a shared job that is submitted repeatedly.
#[derive(Default)]
#[allow(dead_code, reason = "used by the adapters' tests, which are behind features")]
struct JobCounters {
    ran: AtomicUsize,
    abandoned: AtomicUsize,
    inside: AtomicBool,
    overlapped: AtomicBool,
}

#[allow(dead_code, reason = "used by the adapters' tests, which are behind features")]
struct CountingJob(Arc<JobCounters>);

impl SharedJob for CountingJob {
    fn run(&self, _this: &Arc<dyn SharedJob>) {
        if self.0.inside.swap(true, Ordering::Relaxed) {
            self.0.overlapped.store(true, Ordering::Relaxed);
        }
        self.0.ran.fetch_add(1, Ordering::Relaxed);
        self.0.inside.store(false, Ordering::Relaxed);
    }

    fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
        self.0.abandoned.fetch_add(1, Ordering::Relaxed);
    }
}

/// Submits 5,000 jobs from each of four threads. Asserts that they run once, in order and one at a time, and
/// that `is_current` is `true` inside them.
#[allow(dead_code, reason = "used by the adapters' tests, which are behind features")]
fn check_serial_execution(serial: Serial) {
    const EACH: usize = 5_000;
    let tracker = TaskTracker::new(4, EACH);
    let serial = Arc::new(serial);
    let not_current = Arc::new(AtomicBool::new(false));
    run_producers(4, |producer| {
        for number in 0..EACH {
            let (ran, own, not_current) =
                (Arc::clone(&tracker), Arc::clone(&serial), Arc::clone(&not_current));
            let job = Job::new(move || {
                if !own.is_current() {
                    not_current.store(true, Ordering::Relaxed);
                }
                ran.run((producer, number));
            });
            serial.submit(job).unwrap();
        }
    });
    assert!(!serial.is_current());
    wait_until("all have run", || tracker.ran() == 4 * EACH as u64);
    assert_eq!(tracker.verify().ran, 4 * EACH);
    assert!(!not_current.load(Ordering::Relaxed), "inside a job the executor is the current one");
}

#[test]
fn job_submitted_by_a_job_starts_after_that_job_ends() {
    let seen = Log::new();
    let serial: Arc<OnceLock<Serial>> = Arc::default();
    let built = Serial::new(caller_runs(), |_| ());
    let serial_ref = serial.get_or_init(|| built);
    let (inner, recorded) = (Arc::clone(&serial), seen.clone());
    let job = Job::new(move || {
        let serial = inner.get().unwrap();
        recorded.push(("first begins", serial.is_current()));
        let next = recorded.clone();
        serial.submit(Job::new(move || next.push(("second", true)))).unwrap();
        recorded.push(("first ends", true));
    });
    serial_ref.submit(job).unwrap();
    assert_eq!(seen.take(), [("first begins", true), ("first ends", true), ("second", true)]);
}

#[test]
fn job_panic_is_reported_and_the_next_job_runs() {
    let (failures, seen) = (Log::new(), Log::new());
    let serial = Serial::new(caller_runs(), failures_to(&failures));
    serial.submit(Job::new(|| panic!("the job"))).unwrap();
    let recorded = seen.clone();
    serial.submit(Job::new(move || recorded.push(()))).unwrap();
    assert_eq!((failures.take(), seen.len()), (vec![(Part::Task, "the job".to_owned())], 1));
}

#[test]
fn rejection_by_the_underlying_executor_returns_the_job() {
    let serial = Serial::new(crate::support::rejecting_delegate(), |_| ());
    let ran = Log::new();
    let recorded = ran.clone();
    let rejected = serial.submit(Job::new(move || recorded.push(()))).unwrap_err();
    assert_eq!(ran.len(), 0);
    rejected.value.run();
    assert_eq!(ran.len(), 1);
}

#[cfg(feature = "rayon")]
mod rayon_pool {
    use folio_executor::RayonExecutor;

    use super::*;

    fn pool() -> Arc<rayon::ThreadPool> {
        Arc::new(rayon::ThreadPoolBuilder::new().num_threads(2).build().unwrap())
    }

    #[test]
    fn jobs_run_once_in_order_without_overlap() {
        check_serial_execution(Serial::new(RayonExecutor::new(pool()), |_| ()));
        check_serial_execution(Serial::new(RayonExecutor::global(), |_| ()));
    }

    #[test]
    fn job_panic_does_not_reach_the_pool() {
        let (bare, failures) = (RayonExecutor::new(pool()), Log::new());
        // Without `Serial`, the panic is not reported, but the pool still survives.
        bare.submit(Job::new(|| panic!("bare"))).unwrap();
        let serial = Serial::new(bare, failures_to(&failures));
        serial.submit(Job::new(|| panic!("the job"))).unwrap();
        let done = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&done);
        serial.submit(Job::new(move || flag.store(true, Ordering::Release))).unwrap();
        wait_until("the next job has run", || done.load(Ordering::Acquire));
        assert_eq!(failures.take(), [(Part::Task, "the job".to_owned())]);
    }

    /// A thread that waits in `rayon::join` can steal its own executor's next batch, and must not run it yet.
    #[test]
    fn work_stealing_inside_a_job_does_not_overlap_jobs() {
        let pool = pool();
        let serial = Arc::new(Serial::new(RayonExecutor::new(Arc::clone(&pool)), |_| ()));
        let counted = Arc::new(JobCounters::default());
        let handle = folio_sync::arc_dyn!(CountingJob(Arc::clone(&counted)) => dyn SharedJob);
        let nested = Arc::new(AtomicUsize::new(0));
        for _ in 0..200 {
            let (inner, counted, handle, nested) =
                (Arc::clone(&serial), Arc::clone(&counted), Arc::clone(&handle), Arc::clone(&nested));
            let job = Job::new(move || {
                if counted.inside.swap(true, Ordering::Relaxed) {
                    counted.overlapped.store(true, Ordering::Relaxed);
                }
                inner.submit(Job::shared(Arc::clone(&handle))).unwrap();
                rayon::join(std::thread::yield_now, std::thread::yield_now);
                counted.inside.store(false, Ordering::Relaxed);
                nested.fetch_add(1, Ordering::Relaxed);
            });
            serial.submit(job).unwrap();
        }
        wait_until("all have run", || {
            counted.ran.load(Ordering::Relaxed) == 200 && nested.load(Ordering::Relaxed) == 200
        });
        assert!(!counted.overlapped.load(Ordering::Relaxed));
        assert_eq!(counted.abandoned.load(Ordering::Relaxed), 0);
    }
}

#[cfg(feature = "tokio")]
mod tokio_runtime {
    use folio_executor::{BatchingExecutor, TokioExecutor};
    use folio_sync::Rejected;

    use super::*;

    #[test]
    fn jobs_run_once_in_order_without_overlap() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        check_serial_execution(Serial::new(TokioExecutor::new(runtime.handle().clone()), |_| ()));
    }

    #[test]
    fn job_panic_does_not_stop_the_runtime() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (failures, seen) = (Log::new(), Log::new());
        let serial = Serial::new(TokioExecutor::new(runtime.handle().clone()), failures_to(&failures));
        serial.submit(Job::new(|| panic!("the job"))).unwrap();
        let recorded = seen.clone();
        serial.submit(Job::new(move || recorded.push(()))).unwrap();
        runtime.block_on(async {
            while seen.len() == 0 {
                tokio::task::yield_now().await;
            }
        });
        assert_eq!(failures.take(), [(Part::Task, "the job".to_owned())]);
    }

    #[test]
    fn runtime_shutdown_abandons_each_job_and_rejects_each_task_once() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let executor = TokioExecutor::new(runtime.handle().clone());
        let counted = Arc::new(JobCounters::default());
        let handle = folio_sync::arc_dyn!(CountingJob(Arc::clone(&counted)) => dyn SharedJob);
        let serial = Serial::new(executor.clone(), |_| ());
        let rejected = Log::new();
        let reject_log = rejected.clone();
        let batching = BatchingExecutor::builder(|_: u32| unreachable!("nothing runs"))
            .on_rejected(move |rejected: Rejected<u32>| reject_log.push(rejected.value))
            .build(Serial::new(executor, |_| ()))
            .unwrap();
        for task in 0..5 {
            serial.submit(Job::shared(Arc::clone(&handle))).unwrap();
            batching.submit(task).unwrap();
        }
        drop(runtime);
        assert_eq!(counted.abandoned.load(Ordering::Relaxed), 5);
        assert_eq!((rejected.take(), batching.queued()), (vec![0, 1, 2, 3, 4], 0));
        // From now on every batch is rejected as it is submitted.
        for task in 5..8 {
            drop(serial.submit(Job::shared(Arc::clone(&handle))));
            if let Err(error) = batching.submit(task) {
                rejected.push(error.value);
            }
        }
        assert_eq!(counted.abandoned.load(Ordering::Relaxed), 8);
        assert_eq!((rejected.take(), batching.queued()), (vec![5, 6, 7], 0));
        assert_eq!(counted.ran.load(Ordering::Relaxed), 0);
        assert!(!counted.overlapped.load(Ordering::Relaxed));
    }
}
