//! Close, shutdown and drop.

mod finish;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use folio_executor::{BatchingExecutor, FinishError};
use folio_sync::test_util::ManualExecutor;
use folio_sync::test_util::pause::{Stop, When};
use folio_sync::{Arc, Mutex, OnceLock, RejectReason, Rejected};

use crate::support::{Gate, Log, TaskTracker, caller_runs, run_batches, single_worker_pool};

type Shared = Arc<OnceLock<BatchingExecutor<u32>>>;

fn closed(task: u32) -> Result<(), Rejected<u32>> {
    Err(Rejected::new(task, RejectReason::Closed))
}

struct Fixture {
    delegate: ManualExecutor,
    executor: BatchingExecutor<u32>,
    ran: Log<u32>,
    rejected: Log<(u32, RejectReason)>,
}

fn fixture() -> Fixture {
    let (delegate, ran, rejected) = (ManualExecutor::new(), Log::new(), Log::new());
    let (recorded, reject_log) = (ran.clone(), rejected.clone());
    let executor = BatchingExecutor::builder(move |task: u32| recorded.push(task))
        .max_items(2)
        .on_rejected(move |rejected| reject_log.push((rejected.value, rejected.reason)))
        .build(delegate.clone())
        .unwrap();
    Fixture { delegate, executor, ran, rejected }
}

#[test]
fn close_runs_queued_tasks_and_rejects_new_ones() {
    let Fixture { delegate, executor, ran, rejected } = fixture();
    assert!(!executor.is_closed());
    for task in 1..=3 {
        executor.submit(task).unwrap();
    }
    executor.close();
    executor.close();
    assert!(executor.is_closed());
    assert_eq!(executor.submit(4), closed(4));
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 2], vec![3]]);
    assert_eq!(executor.submit(5), closed(5));
    assert_eq!((rejected.take(), delegate.submissions()), (vec![], 2));
}

#[test]
fn shutdown_rejects_the_tasks_of_a_scheduled_batch_immediately() {
    let Fixture { delegate, executor, ran, rejected } = fixture();
    for task in 1..=5 {
        executor.submit(task).unwrap();
    }
    delegate.run_next();
    executor.shutdown_now();
    assert_eq!(rejected.take(), [3, 4, 5].map(|task| (task, RejectReason::Closed)));
    assert_eq!((executor.queued(), executor.submit(6)), (0, closed(6)));
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 2]], "the scheduled batch must run no task");
    executor.shutdown_now();
    assert_eq!(rejected.take(), []);
}

#[test]
fn shutdown_after_close_rejects_queued_tasks() {
    let Fixture { executor, rejected, .. } = fixture();
    executor.submit(1).unwrap();
    executor.close();
    executor.shutdown_now();
    assert_eq!(rejected.take(), [(1, RejectReason::Closed)]);
}

#[test]
fn shutdown_of_an_unused_executor_only_closes_it() {
    let Fixture { delegate, executor, rejected, .. } = fixture();
    executor.shutdown_now();
    assert_eq!(executor.submit(1), closed(1));
    assert_eq!((rejected.len(), delegate.submissions()), (0, 0));
}

#[test]
fn drop_shuts_the_executor_down() {
    let Fixture { delegate, executor, ran, rejected } = fixture();
    for task in 1..=3 {
        executor.submit(task).unwrap();
    }
    delegate.run_next();
    drop(executor);
    assert_eq!(rejected.take(), [(3, RejectReason::Closed)]);
    assert_eq!(run_batches(&delegate, &ran), [vec![1, 2]]);
}

/// `shutdown_now` does not wait. The batch finishes its current task and rejects the rest on its own thread.
#[test]
fn running_batch_rejects_its_remaining_tasks_after_a_shutdown() {
    let pool = single_worker_pool();
    let (gate, ran, rejected) = (Gate::new(), Log::new(), Log::new());
    let (inside, recorded, reject_log) = (gate.clone(), ran.clone(), rejected.clone());
    let executor = BatchingExecutor::builder(move |task: u32| {
        recorded.push((task, thread::current().id()));
        inside.wait();
    })
    .on_rejected(move |rejected: Rejected<u32>| reject_log.push((rejected.value, thread::current().id())))
    .build(pool.workers()[0].clone())
    .unwrap();
    for task in 1..=4 {
        executor.submit(task).unwrap();
    }
    gate.wait_until_reached();
    let flush = executor.flush();
    executor.shutdown_now();
    assert_eq!((rejected.len(), executor.submit(5)), (0, closed(5)), "the current task still runs");
    assert!(!flush.is_done());
    gate.open();
    assert_eq!(flush.wait(), Err(FinishError::Rejected(RejectReason::Closed)));
    let ran = ran.take();
    assert_eq!(ran.len(), 1);
    let (_, worker) = ran[0];
    assert_ne!(worker, thread::current().id());
    assert_eq!(rejected.take(), [2, 3, 4].map(|task| (task, worker)));
}

#[test]
fn batch_that_ends_during_a_shutdown_rejects_the_rest_without_another_job() {
    let delegate = ManualExecutor::new();
    let gate = Gate::new();
    let inside = gate.clone();
    let executor = BatchingExecutor::builder(move |()| inside.wait()).build(delegate.clone()).unwrap();
    executor.submit_all(&mut vec![(); 3]).unwrap();

    let stop = Stop::new("queue.begin", When::After);
    thread::scope(|scope| {
        let batch = scope.spawn(|| delegate.run_next());
        gate.wait_until_reached();
        scope.spawn(|| stop.run(|| executor.shutdown_now()));
        let _stopped = stop.stopped();

        gate.open();
        batch.join().unwrap();
        assert_eq!((executor.queued(), delegate.queued()), (0, 0));
    });
}

#[test]
fn shutdown_inside_a_task_finishes_that_task_and_rejects_the_rest() {
    for inline in [false, true] {
        let (delegate, executor) = (ManualExecutor::new(), Shared::default());
        let (ran, rejected) = (Log::new(), Log::new());
        let (inner, recorded, reject_log) = (Arc::downgrade(&executor), ran.clone(), rejected.clone());
        let builder = BatchingExecutor::builder(move |task: u32| {
            let slot = inner.upgrade().unwrap();
            let executor = slot.get().unwrap();
            if task == 1 {
                executor.submit(2).unwrap();
                executor.submit(3).unwrap();
                executor.shutdown_now();
                assert_eq!(executor.submit(4), closed(4));
            }
            recorded.push(task);
        })
        .on_rejected(move |rejected| reject_log.push((rejected.value, rejected.reason)));
        let built =
            if inline { builder.build(caller_runs()) } else { builder.build(delegate.clone()) }.unwrap();
        executor.get_or_init(|| built).submit(1).unwrap();
        delegate.run_all();
        assert_eq!(
            (ran.take(), rejected.take()),
            (vec![1], [2, 3].map(|task| (task, RejectReason::Closed)).to_vec())
        );
        assert_eq!(executor.get().unwrap().queued(), 0);
    }
}

#[test]
fn executor_can_be_dropped_inside_its_own_task() {
    let delegate = ManualExecutor::new();
    let slot: Arc<Mutex<Option<BatchingExecutor<u32>>>> = Arc::default();
    let (ran, rejected) = (Log::new(), Log::new());
    let (inner, recorded, reject_log) = (Arc::clone(&slot), ran.clone(), rejected.clone());
    let executor = BatchingExecutor::builder(move |task: u32| {
        let own = inner.lock().take();
        drop(own);
        recorded.push(task);
    })
    .on_rejected(move |rejected| reject_log.push(rejected.value))
    .build(delegate.clone())
    .unwrap();
    for task in 1..=3 {
        executor.submit(task).unwrap();
    }
    *slot.lock() = Some(executor);
    assert_eq!(delegate.run_all(), 1);
    assert_eq!((ran.take(), rejected.take()), (vec![1], vec![2, 3]));
    assert_eq!(Arc::strong_count(&slot), 1, "the handler must be dropped");
}

/// The nested `shutdown_now` has no effect.
#[test]
fn submit_inside_on_rejected_fails_during_a_shutdown() {
    let (delegate, executor) = (ManualExecutor::new(), Shared::default());
    let results = Log::new();
    let (inner, recorded) = (Arc::downgrade(&executor), results.clone());
    let built = BatchingExecutor::builder(drop)
        .on_rejected(move |rejected: Rejected<u32>| {
            let slot = inner.upgrade().unwrap();
            let executor = slot.get().unwrap();
            let result = executor.submit(rejected.value + 10).unwrap_err();
            recorded.push((rejected.value, result.value));
            executor.shutdown_now();
        })
        .build(delegate.clone())
        .unwrap();
    let executor = executor.get_or_init(|| built);
    for task in 1..=3 {
        executor.submit(task).unwrap();
    }
    executor.shutdown_now();
    assert_eq!(results.take(), [(1, 11), (2, 12), (3, 13)]);
    assert_eq!(executor.queued(), 0);
}

#[test]
fn shutdown_during_concurrent_submits_loses_no_task() {
    const THREADS: usize = 8;
    const EACH: usize = 500;
    for round in 0..20 {
        let tracker = TaskTracker::new(THREADS, EACH);
        let (ran, reject_tracker) = (Arc::clone(&tracker), Arc::clone(&tracker));
        let pool = single_worker_pool();
        let executor = BatchingExecutor::<_>::builder(move |task| ran.run(task))
            .max_items(16)
            .on_rejected(move |rejected: Rejected<crate::support::Task>| {
                reject_tracker.record_rejected(rejected.value);
            })
            .build(pool.workers()[0].clone())
            .unwrap();
        let submitted = AtomicUsize::new(0);
        crate::support::run_producers(THREADS + 1, |producer| {
            if producer == THREADS {
                crate::support::wait_until("some are submitted", || {
                    submitted.load(Ordering::Relaxed) >= round * THREADS * EACH / 20
                });
                executor.shutdown_now();
                return;
            }
            for number in 0..EACH {
                submitted.fetch_add(1, Ordering::Relaxed);
                if let Err(rejected) = executor.submit((producer, number)) {
                    assert_eq!(rejected.reason, RejectReason::Closed);
                    tracker.record_returned(rejected.value);
                }
            }
        });
        let flushed = executor.flush().wait();
        let outcomes = tracker.verify();
        assert_eq!(flushed.is_ok(), outcomes.rejected == 0);
        assert_eq!(outcomes.ran + outcomes.rejected + outcomes.returned, THREADS * EACH);
        drop(executor);
        assert!(pool.join().unwrap().is_empty());
    }
}

#[test]
fn drop_racing_a_running_batch_loses_no_task() {
    let pool = single_worker_pool();
    for tasks in 0..300 {
        let tracker = TaskTracker::new(1, tasks);
        let (ran, reject_tracker) = (Arc::clone(&tracker), Arc::clone(&tracker));
        let executor = BatchingExecutor::<crate::support::Task>::builder(move |task| ran.run(task))
            .max_items(7)
            .on_rejected(move |rejected| reject_tracker.record_rejected(rejected.value))
            .build(pool.workers()[0].clone())
            .unwrap();
        for number in 0..tasks {
            executor.submit((0, number)).unwrap();
        }
        let flush = executor.flush();
        drop(executor);
        let flushed = flush.wait();
        let outcomes = tracker.verify();
        assert_eq!(flushed.is_ok(), outcomes.rejected == 0);
        assert_eq!((outcomes.ran + outcomes.rejected, outcomes.returned), (tasks, 0));
    }
}
