//! Limits on the number and weight of queued tasks, and delegates that are full.

mod permits;
mod waiting;
mod wakers;
mod yielding;

use folio_executor::{BatchingExecutor, Builder, OrderedExecutor};
use folio_sync::test_util::ManualExecutor;
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::{Arc, Executor, Job, OnceLock, RejectReason, Rejected};

use crate::support::{Gate, Log, TaskTracker, run_batches, run_producers};

fn full<T>(task: T) -> Result<(), Rejected<T>> {
    Err(Rejected::new(task, RejectReason::Full))
}

/// Returns an executor whose tasks weigh their value, its delegate, and the tasks that it has run.
pub(crate) fn bounded(
    bounds: impl FnOnce(Builder<u64>) -> Builder<u64>,
) -> (BatchingExecutor<u64>, ManualExecutor, Log<u64>) {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let builder = BatchingExecutor::builder(move |task| recorded.push(task)).weigh(|&task| task);

    // A dropped executor would otherwise stay allocated until the test runs its last batch.
    (bounds(builder.on_rejected(drop)).build(delegate.clone()).unwrap(), delegate, ran)
}

#[test]
fn max_queued_is_enforced_exactly() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .max_queued(3)
        .max_items(2)
        .build(delegate.clone())
        .unwrap();
    for task in 0..3 {
        executor.submit(task).unwrap();
    }
    assert_eq!(executor.submit(3), full(3));
    assert_eq!(executor.queued(), 3);
    delegate.run_next();
    assert_eq!((executor.submit(4), executor.submit(5), executor.submit(6)), (Ok(()), Ok(()), full(6)));
    assert_eq!(run_batches(&delegate, &ran).concat(), [0, 1, 2, 4, 5]);
    assert_eq!(delegate.submissions(), 3, "a rejected task must not schedule a batch");
}

#[test]
fn tasks_of_a_running_batch_count_as_queued() {
    let (delegate, results) = (ManualExecutor::new(), Log::new());
    let executor: Arc<OnceLock<BatchingExecutor<u32>>> = Arc::default();
    let (inner, recorded) = (Arc::downgrade(&executor), results.clone());
    let built = BatchingExecutor::builder(move |task| {
        if task < 2 {
            recorded.push(inner.upgrade().unwrap().get().unwrap().submit(task + 10));
        }
    })
    .max_queued(3)
    .build(delegate.clone())
    .unwrap();
    let executor = executor.get_or_init(|| built);
    executor.submit(0).unwrap();
    executor.submit(1).unwrap();
    delegate.run_all();
    assert_eq!(results.take(), [Ok(()), full(11)]);
}

#[test]
fn max_queued_weight_is_enforced_exactly() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u64| recorded.push(task))
        .weigh(|&task| task)
        .max_queued_weight(10)
        .build(delegate.clone())
        .unwrap();
    assert_eq!((executor.submit(4), executor.submit(6), executor.submit(1)), (Ok(()), Ok(()), full(1)));
    assert_eq!(executor.submit(0), Ok(()), "a task of weight 0 always fits");
    assert_eq!(executor.queued_weight(), 10);
    assert_eq!(run_batches(&delegate, &ran), [vec![4, 6, 0]]);
    assert_eq!(executor.queued_weight(), 0);
    // An empty queue accepts a task that exceeds the limit, and is then full.
    assert_eq!((executor.submit(11), executor.submit(1)), (Ok(()), full(1)));
    assert_eq!(run_batches(&delegate, &ran), [vec![11]]);
    assert_eq!((executor.submit(1), executor.queued_weight()), (Ok(()), 1));
    assert_eq!(run_batches(&delegate, &ran), [vec![1]]);
}

#[test]
fn queued_weight_returns_to_0_after_a_task_of_maximum_weight() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u64| recorded.push(task))
        .weigh(|&task| task)
        .max_queued_weight(10)
        .build(delegate.clone())
        .unwrap();
    executor.submit(u64::MAX).unwrap();
    assert_eq!(run_batches(&delegate, &ran), [vec![u64::MAX]]);
    assert_eq!(executor.queued_weight(), 0);
    assert_eq!((executor.submit(1), executor.submit(2)), (Ok(()), Ok(())));
    executor.shutdown_now();
}

#[test]
fn queued_weight_does_not_overflow() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u64| recorded.push(task))
        .weigh(|&task| task)
        .max_queued_weight(u64::MAX)
        .build(delegate.clone())
        .unwrap();
    let taken = (0..8).filter(|_| executor.submit(u64::MAX).is_ok()).count();
    assert_eq!(taken, 4, "a weight counts as at most 2^62 - 1");
    delegate.run_all();
    assert_eq!((ran.len(), executor.queued_weight()), (4, 0));
}

#[test]
fn rejected_tasks_release_their_weight() {
    let (delegate, rejected) = (ManualExecutor::new(), Log::new());
    let recorded = rejected.clone();
    let executor = BatchingExecutor::builder(drop::<u64>)
        .weigh(|&task| task)
        .max_queued_weight(10)
        .max_items(1)
        .on_rejected(move |rejected: Rejected<u64>| recorded.push(rejected.value))
        .build(delegate.clone())
        .unwrap();
    // A task that is returned to its submitter.
    delegate.refuse_next(1);
    assert_eq!(executor.submit(3), Err(Rejected::new(3, RejectReason::Refused)));
    assert_eq!(executor.queued_weight(), 0);
    // The tasks of a rejected follow-up batch.
    for task in [1, 2, 3] {
        executor.submit(task).unwrap();
    }
    delegate.refuse_next(1);
    assert_eq!(delegate.run_all(), 1);
    assert_eq!((rejected.take(), executor.queued_weight()), (vec![2, 3], 0));
    // A task submitted after `close`, and one that `shutdown_now` rejects.
    executor.submit(4).unwrap();
    executor.close();
    assert!(executor.submit(5).is_err());
    assert_eq!(executor.queued_weight(), 4);
    executor.shutdown_now();
    assert_eq!((rejected.take(), executor.queued_weight()), (vec![4], 0));
}

#[test]
fn closed_takes_precedence_over_full() {
    let executor = BatchingExecutor::builder(drop::<u64>)
        .weigh(|&task| task)
        .max_queued(1)
        .max_queued_weight(1)
        .build(ManualExecutor::new())
        .unwrap();
    executor.submit(1).unwrap();
    assert_eq!(executor.submit(1), full(1));
    executor.close();
    assert_eq!(executor.submit(1), Err(Rejected::new(1, RejectReason::Closed)));
    executor.shutdown_now();
}

#[test]
fn bounds_hold_under_contention() {
    const EACH: usize = 5_000;
    let tracker = TaskTracker::new(4, EACH);
    let ran = Arc::clone(&tracker);
    let pool = crate::support::single_worker_pool();
    let executor = BatchingExecutor::builder(move |task| ran.run(task))
        .max_queued(8)
        .weigh(|_| 1)
        .max_queued_weight(6)
        .build(pool.workers()[0].clone())
        .unwrap();
    run_producers(4, |producer| {
        for number in 0..EACH {
            if let Err(rejected) = executor.submit((producer, number)) {
                assert_eq!(rejected.reason, RejectReason::Full);
                tracker.record_returned(rejected.value);
            }
            assert!(executor.queued_weight() <= 6 && executor.queued() <= 8);
        }
    });
    executor.flush().wait().unwrap();
    let outcomes = tracker.verify();
    assert_eq!(outcomes.ran + outcomes.returned, 4 * EACH);
    assert!(outcomes.ran > 0);
    assert_eq!((executor.queued(), executor.queued_weight()), (0, 0));
}

/// The follow-up batch reuses the capacity of the batch before it.
#[test]
fn full_delegate_accepts_a_follow_up_batch() {
    let (delegate, ran, rejected) = (ManualExecutor::bounded(1), Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let other = delegate.clone();
    let other_job_log = ran.clone();
    let executor = BatchingExecutor::builder(move |task: u32| {
        recorded.push(task);
        if task == 1 {
            // Fill the delegate with another job while the batch runs.
            let other_job_log = other_job_log.clone();
            other.submit(Job::new(move || other_job_log.push(1_000))).unwrap();
        }
    })
    .max_items(2)
    .on_rejected(move |rejected| reject_log.push(rejected.value))
    .build(delegate.clone())
    .unwrap();
    for task in 1..=5 {
        executor.submit(task).unwrap();
    }
    assert!(delegate.submit(Job::new(|| ())).is_err(), "the delegate is full");
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 2], vec![1_000], vec![3, 4], vec![5]]);
    assert_eq!(rejected.take(), []);
}

#[test]
fn full_worker_accepts_a_follow_up_batch() {
    let pool = OrderedExecutor::builder().threads(1).capacity(1).build().unwrap();
    let worker = pool.workers()[0].clone();
    let (ran, rejected) = (Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let inside = Gate::new();
    let gate = inside.clone();
    let executor = BatchingExecutor::builder(move |task: u32| {
        if task == 0 {
            gate.wait();
        }
        recorded.push(task);
    })
    .max_items(2)
    .on_rejected(move |rejected| reject_log.push(rejected.value))
    .build(worker.clone())
    .unwrap();
    executor.submit(0).unwrap();
    inside.wait_until_reached();
    for task in 1..9 {
        executor.submit(task).unwrap();
    }
    let refused = worker.submit(Job::new(|| ())).unwrap_err();
    assert_eq!(refused.reason, RejectReason::Full);
    refused.value.forget();
    inside.open();
    executor.flush().wait().unwrap();
    assert_eq!((ran.take(), rejected.take()), ((0..9).collect(), vec![]));
    assert!(pool.join().unwrap().is_empty());
}

#[test]
fn queue_refills_to_its_bound_before_a_batch_has_ended() {
    for bound in [1, 8_192, 20_000] {
        let delegate = ManualExecutor::new();
        let builder = BatchingExecutor::builder(drop).max_queued(bound).max_items(bound);
        let executor = builder.build(delegate.clone()).unwrap();
        let fill = || (0..=bound).take_while(|&task| executor.submit(task).is_ok()).count();
        assert_eq!(fill(), bound);

        let stop = Stop::new("queue.taken", When::Before);
        std::thread::scope(|scope| {
            let batch = delegate.take_next().unwrap();
            let worker = scope.spawn(|| stop.run(|| batch.run()));
            let stopped = stop.stopped();
            assert_eq!(fill(), bound);

            drop(stopped);
            worker.join().unwrap();
        });

        delegate.run_all();
        assert_eq!((executor.queued(), fill()), (0, bound));
        executor.shutdown_now();
    }
}
