//! Tasks at the boundaries of the queue's blocks.

use folio_sync::Arc;
use std::thread;

use folio_executor::{BatchingExecutor, Builder};
use folio_sync::test_util::ManualExecutor;
use folio_sync::test_util::pause::{Stop, When};

use crate::support::{Log, Task, TaskTracker, run_batches, run_producers, single_worker_pool};

/// The producer stalls after claiming a slot, while other tasks move the tail past that slot's block.
#[test]
fn stalled_producer_finds_its_slot_after_the_tail_has_moved_on() {
    let (delegate, ran) = (ManualExecutor::new(), Log::new());
    let recorded = ran.clone();
    let executor = Builder::<u32, 2>::new(move |task| recorded.push(task)).build(delegate.clone()).unwrap();
    let stop = Stop::new("queue.claim", When::After);
    thread::scope(|scope| {
        let stopped = scope.spawn(|| stop.run(|| executor.submit(0)));
        stop.wait_until_stopped();
        for task in 1..100 {
            executor.submit(task).unwrap();
        }
        stop.release();
        stopped.join().unwrap().unwrap();
    });
    assert_eq!(run_batches(&delegate, &ran), [(0..100).collect::<Vec<_>>()]);
}

/// Submits a multiple of `N` tasks, one fewer and one more, and drains the queue at various intervals.
fn check_block_boundaries<const N: usize>() {
    for blocks in 1..=3 {
        for tasks in [blocks * N - 1, blocks * N, blocks * N + 1] {
            for drain_every in [1, N - 1, N, N + 1, tasks] {
                let (delegate, ran, payload) = (ManualExecutor::new(), Log::new(), Arc::new(()));
                let recorded = ran.clone();
                let executor =
                    Builder::<(usize, Arc<()>), N>::new(move |(task, _payload)| recorded.push(task))
                        .build(delegate.clone())
                        .unwrap();
                for task in 0..tasks {
                    executor.submit((task, Arc::clone(&payload))).unwrap();
                    if (task + 1) % drain_every == 0 {
                        delegate.run_all();
                        assert_eq!(executor.queued(), 0);
                    }
                }
                let alive = Arc::strong_count(&payload) - 1;
                assert_eq!(alive, tasks % drain_every, "only queued tasks may remain alive");
                delegate.run_all();
                assert_eq!(ran.take(), (0..tasks).collect::<Vec<_>>());
                assert_eq!(Arc::strong_count(&payload), 1);
            }
        }
    }
}

#[test]
fn tasks_run_in_order_at_block_boundaries_with_block_size_2() {
    check_block_boundaries::<2>();
}

#[test]
fn tasks_run_in_order_at_block_boundaries_with_block_size_4() {
    check_block_boundaries::<4>();
}

#[test]
fn tasks_run_in_order_at_block_boundaries_with_block_size_128() {
    check_block_boundaries::<128>();
}

#[test]
fn drop_rejects_tasks_in_order_at_block_boundaries() {
    for tasks in 0..=9 {
        for run_first in 0..=tasks {
            let (delegate, rejected, payload) = (ManualExecutor::new(), Log::new(), Arc::new(()));
            let reject_log = rejected.clone();
            let executor = Builder::<(usize, Arc<()>), 4>::new(drop)
                .max_items(1)
                .on_rejected(move |rejected| reject_log.push(rejected.value.0))
                .build(delegate.clone())
                .unwrap();
            for task in 0..tasks {
                executor.submit((task, Arc::clone(&payload))).unwrap();
            }
            for _ in 0..run_first {
                delegate.run_next();
            }
            drop(executor);
            assert_eq!(rejected.take(), (run_first..tasks).collect::<Vec<_>>());
            assert_eq!(Arc::strong_count(&payload), 1);
        }
    }
}

/// Runs four producers against a worker that frees blocks of `N` tasks concurrently.
fn check_concurrent_producers<const N: usize>() {
    const EACH: usize = 10_000;
    let tracker = TaskTracker::new(4, EACH);
    let ran = Arc::clone(&tracker);
    let pool = single_worker_pool();
    let executor = Builder::<Task, N>::new(move |task| ran.run(task))
        .max_items(64)
        .build(pool.workers()[0].clone())
        .unwrap();
    run_producers(4, |producer| {
        for number in 0..EACH {
            executor.submit((producer, number)).unwrap();
        }
    });
    executor.flush().wait().unwrap();
    assert_eq!(tracker.verify().ran, 4 * EACH);
}

#[test]
fn concurrent_producers_lose_no_task_with_block_size_1() {
    check_concurrent_producers::<1>();
}

#[test]
fn concurrent_producers_lose_no_task_with_block_size_2() {
    check_concurrent_producers::<2>();
}

#[test]
fn concurrent_producers_lose_no_task_with_block_size_4() {
    check_concurrent_producers::<4>();
}

#[test]
fn burst_of_a_million_tasks_runs_in_order() {
    const TASKS: u32 = 1_000_000;
    let delegate = ManualExecutor::new();
    let (next, done) = (Log::new(), std::cell::Cell::new(0));
    let recorded = next.clone();
    let executor = BatchingExecutor::builder(move |task: u32| {
        assert_eq!(task, done.get(), "out of order");
        done.set(task + 1);
        if task + 1 == TASKS {
            recorded.push(task);
        }
    })
    .max_queued(TASKS as usize)
    .build(delegate.clone())
    .unwrap();
    for task in 0..TASKS {
        executor.submit(task).unwrap();
    }
    assert_eq!(delegate.run_all(), 977, "each batch takes 1,024 tasks");
    assert_eq!(next.take(), [TASKS - 1]);
}
