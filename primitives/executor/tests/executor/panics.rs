//! Each task is run or rejected exactly once, whichever callback panics.

use folio_executor::{BatchingExecutor, FinishError, Part};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Job, Mutex, RejectReason, Rejected};

use crate::support::{Log, delegate_fn, failures_to, panic_with_nested_payload, rejecting_delegate};

fn parts(failures: &Log<(Part, String)>) -> Vec<Part> {
    failures.take().into_iter().map(|(part, _)| part).collect()
}

#[test]
fn task_whose_weigher_panics_runs_with_weight_0() {
    let (delegate, ran, failures) = (ManualExecutor::new(), Log::new(), Log::new());
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .weigh(|&task| {
            assert!(task != 2, "weighs too much");
            1
        })
        .max_queued_weight(2)
        .on_failure(failures_to(&failures))
        .build(delegate.clone())
        .unwrap();
    for task in [1, 2, 3] {
        executor.submit(task).unwrap();
    }
    assert_eq!(executor.queued_weight(), 2);
    delegate.run_all();
    assert_eq!((ran.take(), parts(&failures)), (vec![1, 2, 3], vec![Part::Weigher]));
    assert_eq!(executor.queued_weight(), 0);
}

#[test]
fn batches_continue_after_on_failure_panics() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u32| {
        recorded.push(task);
        panic!("the task");
    })
    .on_failure(|_| panic!("the sink"))
    .max_items(2)
    .build(delegate.clone())
    .unwrap();
    for task in 0..5 {
        executor.submit(task).unwrap();
    }
    assert_eq!(delegate.run_all(), 3);
    executor.submit(5).unwrap();
    assert_eq!(delegate.run_all(), 1);
    assert_eq!(ran.take(), (0..6).collect::<Vec<_>>());
}

#[test]
fn on_rejected_panic_is_reported_and_rejection_continues() {
    let (delegate, rejected, failures) = (ManualExecutor::new(), Log::new(), Log::new());
    let reject_log = rejected.clone();
    let executor = BatchingExecutor::builder(drop::<u32>)
        .max_items(1)
        .on_rejected(move |rejected| {
            reject_log.push(rejected.value);
            panic!("the handler");
        })
        .on_failure(failures_to(&failures))
        .build(delegate.clone())
        .unwrap();
    for task in 1..=4 {
        executor.submit(task).unwrap();
    }
    delegate.refuse_next(1);
    assert_eq!(delegate.run_all(), 1);
    assert_eq!((rejected.take(), parts(&failures)), (vec![2, 3, 4], vec![Part::RejectHandler; 3]));
    executor.submit(5).unwrap();
    assert_eq!(delegate.run_all(), 1);
    assert_eq!(executor.queued(), 0);
}

#[test]
fn shutdown_completes_when_on_rejected_and_on_failure_both_panic() {
    let executor = BatchingExecutor::builder(drop::<u32>)
        .on_rejected(|_| panic!("the handler"))
        .on_failure(|_| panic!("the sink"))
        .build(ManualExecutor::new())
        .unwrap();
    executor.submit(1).unwrap();
    executor.submit(2).unwrap();
    executor.shutdown_now();
    assert_eq!(executor.queued(), 0);
    assert_eq!(executor.flush().wait(), Err(FinishError::Rejected(RejectReason::Closed)));
}

#[test]
fn panics_from_dropping_a_panic_payload_are_contained() {
    let delegate = ManualExecutor::new();
    // The default `on_failure` drops each payload, which panics again.
    let executor = BatchingExecutor::builder(|depth: u32| panic_with_nested_payload(depth))
        .weigh(|&depth| panic_with_nested_payload(depth))
        .on_rejected(|rejected: Rejected<u32>| panic_with_nested_payload(rejected.value))
        .max_items(2)
        .build(delegate.clone())
        .unwrap();
    for depth in 0..6 {
        executor.submit(depth).unwrap();
    }
    delegate.run_next();
    delegate.run_next();
    assert_eq!(executor.queued(), 2);
    executor.shutdown_now();
    assert_eq!(executor.queued(), 0);
}

/// The panic drops the batch's job.
#[test]
fn delegate_panic_before_accepting_a_batch_rejects_its_tasks() {
    let (rejected, failures) = (Log::new(), Log::new());
    let reject_log = rejected.clone();
    let executor = BatchingExecutor::builder(|_: u32| unreachable!("nothing runs"))
        .on_rejected(move |rejected| reject_log.push((rejected.value, rejected.reason)))
        .on_failure(failures_to(&failures))
        .build(delegate_fn(|_| panic!("the delegate")))
        .unwrap();
    assert_eq!((executor.submit(1), executor.submit(2)), (Ok(()), Ok(())));
    assert_eq!(rejected.take(), [1, 2].map(|task| (task, RejectReason::Refused)));
    assert_eq!(failures.take(), [(); 2].map(|()| (Part::Delegate, "the delegate".to_owned())));
    assert_eq!(executor.queued(), 0);
}

#[test]
fn batch_runs_if_the_delegate_panics_after_accepting_it() {
    let (jobs, ran, failures) = (ManualExecutor::new(), Log::new(), Log::new());
    let recorded = ran.clone();
    let inner = jobs.clone();
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .max_items(1)
        .on_rejected(|_| unreachable!("nothing is refused"))
        .on_failure(failures_to(&failures))
        .build(delegate_fn(move |job| {
            folio_sync::Executor::submit(&inner, job)?;
            panic!("the delegate")
        }))
        .unwrap();
    for task in 1..=3 {
        executor.submit(task).unwrap();
    }
    assert_eq!(jobs.run_all(), 3);
    assert_eq!((ran.take(), parts(&failures)), (vec![1, 2, 3], vec![Part::Delegate; 3]));
}

#[test]
fn delegate_panic_on_a_follow_up_batch_rejects_the_remaining_tasks() {
    let (jobs, ran, rejected, failures) = (ManualExecutor::new(), Log::new(), Log::new(), Log::new());
    let (recorded, reject_log, inner) = (ran.clone(), rejected.clone(), jobs.clone());
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .max_items(2)
        .on_rejected(move |rejected| reject_log.push(rejected.value))
        .on_failure(failures_to(&failures))
        .build(delegate_fn(move |job| {
            assert!(inner.submissions() == 0, "the second time");
            folio_sync::Executor::submit(&inner, job)
        }))
        .unwrap();
    for task in 1..=5 {
        executor.submit(task).unwrap();
    }
    assert_eq!(jobs.run_all(), 1);
    assert_eq!((ran.take(), rejected.take()), (vec![1, 2], vec![3, 4, 5]));
    assert_eq!(parts(&failures), [Part::Delegate]);
    assert_eq!(executor.queued(), 0);
}

#[test]
fn flush_callback_panic_is_reported_and_other_callbacks_run() {
    let (delegate, called, failures) = (ManualExecutor::new(), Log::new(), Log::new());
    let executor = BatchingExecutor::builder(drop::<u32>)
        .on_failure(failures_to(&failures))
        .build(delegate.clone())
        .unwrap();
    executor.flush_with(|| panic!("at once"));
    executor.submit(1).unwrap();
    executor.flush_with(|| panic!("later"));
    let recorded = called.clone();
    executor.flush_with(move || recorded.push(()));
    delegate.run_all();
    assert_eq!(called.len(), 1);
    assert_eq!(parts(&failures), [Part::Flush; 2]);
}

/// Two of the tasks run, and the shutdown rejects the other three.
#[test]
fn tasks_with_panicking_destructors_are_dropped_once() {
    struct Task(Arc<Mutex<u32>>);

    impl Drop for Task {
        fn drop(&mut self) {
            *self.0.lock() += 1;
            panic_with_nested_payload(1);
        }
    }

    let dropped = Arc::default();
    let (delegate, failures) = (ManualExecutor::new(), Log::new());
    let executor = BatchingExecutor::builder(drop::<Task>)
        .max_items(2)
        .on_failure(failures_to(&failures))
        .build(delegate.clone())
        .unwrap();
    for _ in 0..5 {
        executor.submit(Task(Arc::clone(&dropped))).unwrap();
    }
    delegate.run_next();
    executor.shutdown_now();
    assert_eq!(failures.len(), 5);
    drop(failures.take().into_iter().map(|(part, _)| part));
    assert_eq!(executor.queued(), 0);
    assert_eq!(*dropped.lock(), 5);
}

#[test]
fn submit_returns_the_rejected_task_despite_panicking_callbacks() {
    let executor = BatchingExecutor::builder(drop::<u32>)
        .on_rejected(|_| panic!("the handler"))
        .on_failure(|_| panic!("the sink"))
        .build(rejecting_delegate())
        .unwrap();
    for task in 0..10 {
        assert_eq!(executor.submit(task), Err(Rejected::new(task, RejectReason::Refused)));
    }
}

#[test]
fn panics_do_not_propagate_to_the_delegate() {
    let jobs: Arc<Mutex<Vec<Job>>> = Arc::default();
    let inner = Arc::clone(&jobs);
    let executor = BatchingExecutor::builder(|_: u32| panic!("the task"))
        .on_failure(|_| panic!("the sink"))
        .on_rejected(|_| panic!("the handler"))
        .build(delegate_fn(move |job| {
            inner.lock().push(job);
            Ok(())
        }))
        .unwrap();
    executor.submit(1).unwrap();
    let job = jobs.lock().pop().unwrap();
    assert!(folio_sync::unwind::catch(|| job.run()).is_ok());
    executor.submit(2).unwrap();
    let job = jobs.lock().pop().unwrap();
    assert!(folio_sync::unwind::catch(|| drop(job)).is_ok());
    assert_eq!(executor.queued(), 0);
}
