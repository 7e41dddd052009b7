//! Delegates that reject or drop a batch. Each of its tasks is returned by `submit` or passed to
//! `on_rejected`.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use folio_executor::BatchingExecutor;
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Job, Mutex, OnceLock, RejectReason, Rejected};

use crate::support::{Gate, Log, delegate_fn, rejecting_delegate, run_batches};

type Shared = Arc<OnceLock<BatchingExecutor<u32>>>;

fn refused(task: u32) -> Result<(), Rejected<u32>> {
    Err(Rejected::new(task, RejectReason::Refused))
}

#[test]
fn rejected_batch_returns_the_task_and_the_next_submit_succeeds() {
    let (delegate, ran, rejected) = (ManualExecutor::new(), Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .on_rejected(move |rejected| reject_log.push(rejected.value))
        .build(delegate.clone())
        .unwrap();
    delegate.refuse_next(1);
    assert_eq!(executor.submit(1), refused(1));
    assert_eq!((executor.queued(), delegate.queued()), (0, 0));
    executor.submit(2).unwrap();
    assert_eq!(run_batches(&delegate, &ran), [vec![2]]);
    assert_eq!(rejected.take(), [], "a returned task must not also go to `on_rejected`");
}

#[test]
fn submit_returns_the_delegates_reject_reason() {
    let executor = BatchingExecutor::builder(drop::<u32>).build(ManualExecutor::bounded(0)).unwrap();
    assert_eq!(executor.submit(1), Err(Rejected::new(1, RejectReason::Full)));
    let closed = ManualExecutor::new();
    closed.close();
    let executor = BatchingExecutor::builder(drop::<u32>).build(closed).unwrap();
    assert_eq!(executor.submit(1), Err(Rejected::new(1, RejectReason::Closed)));
    assert!(!executor.is_closed(), "the delegate is closed, not the executor");
}

/// `on_rejected` runs on the thread whose batch was rejected.
#[test]
fn tasks_queued_by_other_threads_during_a_rejection_go_to_on_rejected() {
    let executor = Shared::default();
    let (rejected, thread) = (Log::new(), thread::current().id());
    let (inner, reject_log) = (Arc::downgrade(&executor), rejected.clone());
    let delegate = delegate_fn(move |job| {
        let slot = inner.upgrade().unwrap();
        let executor = slot.get().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| [2, 3].map(|task| executor.submit(task).unwrap())).join().unwrap();
        });
        Err(Rejected::new(job, RejectReason::Refused))
    });
    let built = BatchingExecutor::builder(|_| unreachable!("nothing runs"))
        .on_rejected(move |rejected: Rejected<u32>| {
            reject_log.push((rejected.value, rejected.reason, thread::current().id()));
        })
        .build(delegate)
        .unwrap();
    let executor = executor.get_or_init(|| built);
    assert_eq!(executor.submit(1), refused(1));
    assert_eq!(rejected.take(), [2, 3].map(|task| (task, RejectReason::Refused, thread)));
    assert_eq!(executor.queued(), 0);
}

#[test]
fn task_queued_during_on_rejected_is_run_or_rejected() {
    for recovers in [false, true] {
        let executor = Shared::default();
        let delegate = ManualExecutor::new();
        let (ran, rejected) = (Log::new(), Log::new());
        let (inner, recorded, reject_log) = (Arc::downgrade(&executor), ran.clone(), rejected.clone());
        let built = BatchingExecutor::builder(move |task: u32| recorded.push(task))
            .max_items(1)
            .on_rejected(move |rejected| {
                reject_log.push(rejected.value);
                if rejected.value == 2 {
                    let slot = inner.upgrade().unwrap();
                    let executor = slot.get().unwrap();
                    thread::scope(|scope| {
                        scope.spawn(|| executor.submit(3).unwrap()).join().unwrap();
                    });
                }
            })
            .build(delegate.clone())
            .unwrap();
        let executor = executor.get_or_init(|| built);
        executor.submit(1).unwrap();
        executor.submit(2).unwrap();
        // Reject the follow-up batch and, unless the delegate recovers, the batch for task 3.
        delegate.refuse_next(if recovers { 1 } else { 2 });
        delegate.run_all();
        let (expected_ran, expected_handed) =
            if recovers { (vec![1, 3], vec![2]) } else { (vec![1], vec![2, 3]) };
        assert_eq!((ran.take(), rejected.take()), (expected_ran, expected_handed));
        assert_eq!(executor.queued(), 0);
    }
}

#[test]
fn submit_inside_on_rejected_returns_the_task() {
    let executor = Shared::default();
    let delegate = ManualExecutor::new();
    let results = Log::new();
    let (inner, recorded) = (Arc::downgrade(&executor), results.clone());
    let built = BatchingExecutor::builder(drop)
        .max_items(1)
        .on_rejected(move |rejected: Rejected<u32>| {
            let result = inner.upgrade().unwrap().get().unwrap().submit(rejected.value + 10);
            recorded.push((rejected.value, result));
        })
        .build(delegate.clone())
        .unwrap();
    let executor = executor.get_or_init(|| built);
    for task in 1..=3 {
        executor.submit(task).unwrap();
    }
    delegate.refuse_next(1);
    delegate.run_all();
    assert_eq!(results.take(), [(2, refused(12)), (3, refused(13))]);
    assert_eq!(executor.queued(), 0);
    executor.submit(4).unwrap();
    assert_eq!(delegate.run_all(), 1);
}

#[test]
fn rejected_follow_up_batch_passes_its_tasks_to_on_rejected_in_order() {
    let (delegate, ran, rejected) = (ManualExecutor::new(), Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .max_items(2)
        .on_rejected(move |rejected| reject_log.push((rejected.value, rejected.reason)))
        .build(delegate.clone())
        .unwrap();
    for task in 1..=5 {
        executor.submit(task).unwrap();
    }
    delegate.refuse_next(1);
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 2]]);
    assert_eq!(rejected.take(), [3, 4, 5].map(|task| (task, RejectReason::Refused)));
    executor.submit(6).unwrap();
    assert_eq!(run_batches(&delegate, &ran), [vec![6]]);
}

#[test]
fn submit_succeeds_if_the_delegate_runs_the_batch_and_then_fails() {
    let (ran, rejected) = (Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .on_rejected(move |rejected| reject_log.push(rejected.value))
        .build(delegate_fn(|job| {
            job.run();
            Err(Rejected::new(Job::new(|| ()), RejectReason::Refused))
        }))
        .unwrap();
    assert_eq!((executor.submit(1), executor.submit(2)), (Ok(()), Ok(())));
    assert_eq!((ran.take(), rejected.take()), (vec![1, 2], vec![]));
}

#[test]
fn dropped_batch_passes_its_tasks_to_on_rejected() {
    let (delegate, ran, rejected) = (ManualExecutor::new(), Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .max_items(2)
        .on_rejected(move |rejected| reject_log.push((rejected.value, rejected.reason)))
        .build(delegate.clone())
        .unwrap();
    for task in 1..=5 {
        executor.submit(task).unwrap();
    }
    delegate.run_next();
    drop(delegate.take_next());
    assert_eq!(ran.take(), [1, 2]);
    assert_eq!(rejected.take(), [3, 4, 5].map(|task| (task, RejectReason::Refused)));
    executor.submit(6).unwrap();
    assert_eq!(run_batches(&delegate, &ran), [vec![6]]);
}

#[test]
fn batch_dropped_inside_submit_rejects_each_task_once() {
    let rejected = Log::new();
    let reject_log = rejected.clone();
    let executor = BatchingExecutor::builder(|_: u32| unreachable!("nothing runs"))
        .on_rejected(move |rejected| reject_log.push(rejected.value))
        .build(delegate_fn(|job| {
            drop(job);
            Ok(())
        }))
        .unwrap();
    for task in 0..300 {
        executor.submit(task).unwrap();
    }
    assert_eq!(rejected.take(), (0..300).collect::<Vec<_>>());
    assert_eq!(executor.queued(), 0);
}

#[test]
fn job_whose_tasks_were_already_rejected_does_nothing() {
    // The delegate stores each job and then panics, so the executor cannot tell whether it was accepted.
    let jobs: Arc<Mutex<Vec<Job>>> = Arc::default();
    let delegate_jobs = Arc::clone(&jobs);
    let (ran, rejected) = (Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .max_items(1)
        .on_rejected(move |rejected| reject_log.push(rejected.value))
        .build(delegate_fn(move |job| {
            delegate_jobs.lock().push(job);
            panic!("after it was taken")
        }))
        .unwrap();
    executor.submit(1).unwrap();
    executor.submit(2).unwrap();
    let job = jobs.lock().pop().unwrap();
    job.run();
    assert_eq!(ran.take(), [1]);
    let job = jobs.lock().pop().unwrap();
    assert!(jobs.lock().is_empty());
    executor.shutdown_now();
    assert_eq!(rejected.take(), [2]);
    job.run();
    assert_eq!((ran.len(), rejected.len()), (0, 0));
}

#[test]
fn concurrent_rejections_leave_no_task_queued() {
    let inside = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&inside);
    let executor = BatchingExecutor::builder(|_: u32| unreachable!("nothing runs"))
        .on_rejected(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
        })
        .build(rejecting_delegate())
        .unwrap();
    let returned: usize = thread::scope(|scope| {
        let threads = [(); 2]
            .map(|()| scope.spawn(|| (0..5_000).filter(|&task| executor.submit(task).is_err()).count()));
        threads.into_iter().map(|thread| thread.join().unwrap()).sum()
    });
    assert_eq!(returned + inside.load(Ordering::Relaxed), 10_000);
    assert_eq!(executor.queued(), 0);
}

#[test]
fn no_batch_starts_while_another_thread_is_rejecting_tasks() {
    let executor = Shared::default();
    let (delegate, overlap) = (ManualExecutor::new(), Arc::new(AtomicBool::new(false)));
    let gate = Gate::new();
    let (inside, overlapped) = (gate.clone(), Arc::clone(&overlap));
    let built = BatchingExecutor::builder(move |_: u32| overlapped.store(true, Ordering::Relaxed))
        .on_rejected(move |_| inside.wait())
        .build(delegate.clone())
        .unwrap();
    let executor = executor.get_or_init(|| built);
    executor.submit(1).unwrap();
    thread::scope(|scope| {
        let rejecting = scope.spawn(|| drop(delegate.take_next()));
        gate.wait_until_reached();
        executor.submit(2).unwrap();
        assert!(!delegate.run_next(), "the rejecting thread is responsible for task 2");
        gate.open();
        rejecting.join().unwrap();
    });
    assert!(!overlap.load(Ordering::Relaxed));
    assert_eq!(executor.queued(), 0);
    // Task 2 was either rejected too or scheduled in a new batch.
    delegate.run_all();
}
