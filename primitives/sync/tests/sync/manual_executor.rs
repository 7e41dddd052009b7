//! `ManualExecutor`, and the detection of jobs that block.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use folio_sync::test_util::{Blocked, ManualExecutor, watch_for_blocking};
use folio_sync::{
    Arc, Executor, Job, Mutex, RejectReason, SerialExecutor, SharedJob, arc_dyn, thread, unwind,
};

fn noop_job() -> Job {
    Job::new(|| ())
}

fn reason(result: Result<(), folio_sync::Rejected<Job>>) -> Option<RejectReason> {
    result.err().map(|rejected| rejected.reason)
}

#[test]
fn jobs_run_in_submission_order() {
    let executor = ManualExecutor::new();
    let order = Arc::new(Mutex::new(Vec::new()));
    for number in 0..5 {
        let order = Arc::clone(&order);
        executor.submit(Job::new(move || order.lock().push(number))).unwrap();
    }
    assert_eq!(executor.run_all(), 5);
    assert_eq!(*order.lock(), [0, 1, 2, 3, 4]);
}

#[test]
fn run_all_includes_jobs_submitted_by_jobs() {
    let executor = ManualExecutor::new();
    let inner = executor.clone();
    executor.submit(Job::new(move || inner.submit(noop_job()).unwrap())).unwrap();
    assert_eq!(executor.run_all(), 2);
}

#[test]
fn refuse_next_refuse_every_and_close_reject_jobs() {
    let executor = ManualExecutor::new();
    executor.refuse_next(2);
    let refused: Vec<_> = (0..3).map(|_| reason(executor.submit(noop_job()))).collect();
    assert_eq!(refused, [Some(RejectReason::Refused), Some(RejectReason::Refused), None]);

    executor.refuse_every(3);
    let refused: Vec<_> = (0..7).map(|_| executor.submit(noop_job()).is_err()).collect();
    assert_eq!(refused, [false, false, true, false, false, true, false]);

    executor.refuse_every(0);
    executor.close();
    assert_eq!(reason(executor.submit(noop_job())), Some(RejectReason::Closed));
    assert_eq!((executor.submissions(), executor.queued()), (6, 6), "only accepted jobs are counted");
    assert_eq!(executor.run_all(), 6, "a closed executor still runs accepted jobs");
}

#[test]
fn full_executor_accepts_resubmit_only_from_its_running_job() {
    let executor = ManualExecutor::bounded(1);
    executor.submit(noop_job()).unwrap();
    assert_eq!(reason(executor.submit(noop_job())), Some(RejectReason::Full));
    assert_eq!(
        reason(executor.resubmit(noop_job())),
        Some(RejectReason::Full),
        "outside a job, `resubmit` is subject to the capacity"
    );
    executor.run_all();

    let inner = executor.clone();
    let continuation = Job::new(move || {
        inner.submit(noop_job()).unwrap();
        assert_eq!(reason(inner.submit(noop_job())), Some(RejectReason::Full));
        inner.resubmit(noop_job()).unwrap();
        assert_eq!(inner.queued(), 2);
    });
    executor.submit(continuation).unwrap();
    assert_eq!(executor.run_all(), 3);
}

#[test]
fn handovers_counts_only_jobs_submitted_from_outside() {
    let executor = ManualExecutor::new();
    let inner = executor.clone();
    executor
        .submit(Job::new(move || {
            inner.submit(noop_job()).unwrap();
            inner.resubmit(noop_job()).unwrap();
        }))
        .unwrap();
    executor.run_all();
    assert_eq!((executor.submissions(), executor.handovers()), (3, 1));
}

#[test]
fn is_current_is_true_inside_jobs_including_nested_ones() {
    let outer = ManualExecutor::new();
    let inner = ManualExecutor::new();
    let seen = Arc::new(Mutex::new(Vec::new()));
    {
        let (outer_again, inner_again, seen) = (outer.clone(), inner.clone(), Arc::clone(&seen));
        inner
            .submit(Job::new(move || {
                seen.lock().push((outer_again.is_current(), inner_again.is_current()));
            }))
            .unwrap();
    }
    {
        let (outer_again, inner_again, seen) = (outer.clone(), inner.clone(), Arc::clone(&seen));
        outer
            .submit(Job::new(move || {
                inner_again.run_all();
                seen.lock().push((outer_again.is_current(), inner_again.is_current()));
                let elsewhere = outer_again.clone();
                assert!(!std::thread::spawn(move || elsewhere.is_current()).join().unwrap());
            }))
            .unwrap();
    }
    assert!(!outer.is_current());
    outer.run_all();
    assert!(!outer.is_current() && !inner.is_current());
    assert_eq!(*seen.lock(), [(true, true), (true, false)]);
}

#[test]
fn job_panic_propagates_and_leaves_the_executor_usable() {
    let executor = ManualExecutor::new();
    executor.submit(Job::new(|| panic!("no paper"))).unwrap();
    executor.submit(noop_job()).unwrap();
    let payload = unwind::catch(|| executor.run_next()).unwrap_err();
    assert_eq!(unwind::message(&*payload), "no paper");
    assert!(!executor.is_current());
    assert!(executor.run_next());
}

#[test]
fn dropping_the_last_clone_abandons_queued_jobs() {
    struct CountingJob(Arc<AtomicUsize>);

    impl SharedJob for CountingJob {
        fn run(&self, _this: &Arc<dyn SharedJob>) {
            unreachable!("the executor never runs this job");
        }

        fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    let abandoned = Arc::new(AtomicUsize::new(0));
    let shared = arc_dyn!(CountingJob(Arc::clone(&abandoned)) => dyn SharedJob);
    let executor = ManualExecutor::new();
    executor.submit(Job::shared(Arc::clone(&shared))).unwrap();
    let clone = executor.clone();
    drop(executor);
    assert_eq!(abandoned.load(Ordering::Relaxed), 0);
    drop(clone);
    assert_eq!(abandoned.load(Ordering::Relaxed), 1);
}

#[test]
fn taken_job_can_run_after_the_executor_is_dropped() {
    let executor = ManualExecutor::new();
    let tail: Arc<dyn Fn() + Send + Sync> = arc_dyn!(|| () => dyn Fn() + Send + Sync);
    executor.submit(Job::new(move || tail())).unwrap();
    let job = executor.take_next().unwrap();
    drop(executor);
    job.run();
}

#[test]
fn blocking_calls_are_reported_only_inside_jobs() {
    let executor = ManualExecutor::new();
    thread::sleep(Duration::ZERO);
    executor
        .submit(Job::new(|| {
            thread::current().unpark();
            thread::park();
            thread::park_timeout(Duration::ZERO);
            thread::sleep(Duration::ZERO);
            thread::spawn(|| ()).join().unwrap();
            thread::yield_now();
        }))
        .unwrap();
    executor.submit(noop_job()).unwrap();
    executor.run_all();
    let calls: Vec<_> = executor.take_blocked().into_iter().map(|blocked| blocked.call).collect();
    assert_eq!(calls, ["thread::park", "thread::park_timeout", "thread::sleep", "thread::join"]);
    assert!(executor.take_blocked().is_empty(), "`take_blocked` must clear the reports");
}

#[test]
fn blocking_call_is_reported_even_if_the_job_panics() {
    let executor = ManualExecutor::new();
    executor
        .submit(Job::new(|| {
            thread::sleep(Duration::ZERO);
            panic!("afterwards");
        }))
        .unwrap();
    assert!(unwind::catch(|| executor.run_next()).is_err());
    assert_eq!(executor.take_blocked(), [Blocked { call: "thread::sleep" }]);
}

#[test]
fn nested_blocking_watches_are_independent_and_end_on_panic() {
    let (inner, outer) = watch_for_blocking(|| {
        thread::sleep(Duration::ZERO);
        let ((), inner) = watch_for_blocking(|| thread::park_timeout(Duration::ZERO));
        let panicked = unwind::catch(|| {
            watch_for_blocking(|| {
                thread::park_timeout(Duration::ZERO);
                panic!("inside");
            })
        });
        assert!(panicked.is_err());
        thread::sleep(Duration::ZERO);
        inner
    });
    assert_eq!(inner, [Blocked { call: "thread::park_timeout" }]);
    assert_eq!(outer, [Blocked { call: "thread::sleep" }, Blocked { call: "thread::sleep" }]);
}

#[cfg(not(tsan))] // ThreadSanitizer cannot see the synchronization in `std` channels
#[test]
fn overdue_job_is_reported_while_it_is_still_running() {
    let executor = ManualExecutor::new();
    executor.report_after(Duration::from_millis(2));
    let (release, released) = std::sync::mpsc::channel();
    executor.submit(Job::new(move || released.recv().unwrap())).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| executor.run_next());
        assert_eq!(executor.wait_for_blocked(), [Blocked { call: Blocked::OVERDUE }]);
        release.send(()).unwrap();
    });
    assert!(executor.take_blocked().is_empty(), "each job must be reported only once");
}

#[test]
fn job_that_returns_in_time_is_not_reported() {
    let executor = ManualExecutor::new();
    executor.report_after(Duration::from_secs(3600));
    for _ in 0..100 {
        executor.submit(noop_job()).unwrap();
    }
    assert_eq!(executor.run_all(), 100);
    assert!(executor.take_blocked().is_empty());
}
