//! Stress tests with many producers, which check the outcome of every task.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use folio_executor::{BatchingExecutor, Builder, OrderedExecutor};
use folio_sync::{Arc, Executor, OnceLock, RejectReason, Rejected};

use crate::support::history::{Recorder, Submission, check_order, overlapping};
use crate::support::{
    Log, Outcomes, TIMEOUT, Task, TaskTracker, delegate_fn, rejecting_delegate, run_producers,
    single_worker_pool,
};

const THREADS: usize = 8;
const EACH: usize = 10_000;

/// Returns a builder that records run and rejected tasks in `tracker`.
fn tracked_builder(tracker: &Arc<TaskTracker>) -> Builder<Task> {
    let (ran, reject_tracker) = (Arc::clone(tracker), Arc::clone(tracker));
    BatchingExecutor::builder(move |task| ran.run(task))
        .max_queued(1 << 20)
        .on_rejected(move |rejected| reject_tracker.record_rejected(rejected.value))
}

/// Submits `each` tasks from each of `threads` producers, and records the tasks that are returned.
fn submit_concurrently(
    executor: &BatchingExecutor<Task>,
    tracker: &TaskTracker,
    threads: usize,
    each: usize,
) {
    run_producers(threads, |producer| {
        for number in 0..each {
            if let Err(rejected) = executor.submit((producer, number)) {
                assert_eq!((rejected.value, rejected.reason), ((producer, number), RejectReason::Refused));
                tracker.record_returned(rejected.value);
            }
        }
    });
}

fn assert_drained(executor: &BatchingExecutor<Task>, tracker: &TaskTracker, pool: OrderedExecutor) {
    let flushed = executor.flush().wait();
    assert_eq!(flushed.is_ok(), tracker.verify().rejected == 0);
    assert_eq!((executor.queued(), executor.queued_weight()), (0, 0));
    assert!(pool.join().unwrap().is_empty());
}

/// Asserts that all tasks from eight producers run once and in order, with the given batch limits.
fn check_all_tasks_run(limits: impl Fn(Builder<Task>) -> Builder<Task>) {
    let tracker = TaskTracker::new(THREADS, EACH);
    let pool = single_worker_pool();
    let executor = limits(tracked_builder(&tracker)).build(pool.workers()[0].clone()).unwrap();
    submit_concurrently(&executor, &tracker, THREADS, EACH);
    assert_drained(&executor, &tracker, pool);
    assert_eq!(tracker.verify(), Outcomes { ran: THREADS * EACH, rejected: 0, returned: 0 });
}

#[test]
fn producer_order_is_preserved_with_2_tasks_per_batch() {
    check_all_tasks_run(|builder| builder.max_items(2));
}

#[test]
fn producer_order_is_preserved_with_1024_tasks_per_batch() {
    check_all_tasks_run(|builder| builder.max_items(1024));
}

#[test]
fn producer_order_is_preserved_with_a_batch_weight_of_3() {
    check_all_tasks_run(|builder| builder.weigh(|_| 1).max_weight(3).max_queued_weight(u64::MAX));
}

#[test]
fn each_task_is_rejected_once_when_every_batch_is_rejected() {
    let tracker = TaskTracker::new(THREADS, EACH);
    let executor = tracked_builder(&tracker).build(rejecting_delegate()).unwrap();
    submit_concurrently(&executor, &tracker, THREADS, EACH);
    assert_eq!(executor.queued(), 0);
    let outcomes = tracker.verify();
    assert_eq!((outcomes.ran, outcomes.rejected + outcomes.returned), (0, THREADS * EACH));
    assert!(outcomes.returned > 0);
}

#[test]
fn each_task_has_one_outcome_when_every_third_batch_is_rejected() {
    let tracker = TaskTracker::new(THREADS, EACH);
    let pool = single_worker_pool();
    let (inner, offered) = (pool.workers()[0].clone(), AtomicUsize::new(0));
    let delegate = delegate_fn(move |job| {
        if offered.fetch_add(1, Ordering::Relaxed) % 3 == 2 {
            return Err(Rejected::new(job, RejectReason::Refused));
        }
        inner.submit(job)
    });
    let executor = tracked_builder(&tracker).max_items(16).build(delegate).unwrap();
    submit_concurrently(&executor, &tracker, THREADS, EACH);
    assert_drained(&executor, &tracker, pool);
    let outcomes = tracker.verify();
    assert_eq!(outcomes.ran + outcomes.rejected + outcomes.returned, THREADS * EACH);
    assert!(outcomes.ran > 0 && outcomes.rejected + outcomes.returned > 0, "{outcomes:?}");
}

#[test]
fn each_task_has_one_outcome_when_every_third_batch_is_dropped() {
    let tracker = TaskTracker::new(THREADS, EACH);
    let pool = single_worker_pool();
    let (inner, offered) = (pool.workers()[0].clone(), AtomicUsize::new(0));
    let delegate = delegate_fn(move |job| {
        if offered.fetch_add(1, Ordering::Relaxed) % 3 == 2 {
            drop(job);
            return Ok(());
        }
        inner.submit(job)
    });
    let executor = tracked_builder(&tracker).max_items(16).build(delegate).unwrap();
    submit_concurrently(&executor, &tracker, THREADS, EACH);
    assert_drained(&executor, &tracker, pool);
    let outcomes = tracker.verify();
    assert_eq!((outcomes.ran + outcomes.rejected, outcomes.returned), (THREADS * EACH, 0));
    assert!(outcomes.ran > 0 && outcomes.rejected > 0, "{outcomes:?}");
}

#[test]
fn five_hundred_producers_lose_no_task() {
    let tracker = TaskTracker::new(500, 200);
    let pool = single_worker_pool();
    let executor = tracked_builder(&tracker).build(pool.workers()[0].clone()).unwrap();
    submit_concurrently(&executor, &tracker, 500, 200);
    assert_drained(&executor, &tracker, pool);
    assert_eq!(tracker.verify(), Outcomes { ran: 100_000, rejected: 0, returned: 0 });
}

/// Each call passes up to 100 tasks, which span many blocks and may fit only in part.
#[test]
fn submit_all_preserves_producer_order_in_a_bounded_queue() {
    let tracker = TaskTracker::new(THREADS, EACH);
    let (pool, ran) = (single_worker_pool(), Arc::clone(&tracker));
    let executor = Builder::<Task, 2>::new(move |task| ran.run(task))
        .weigh(|task| task.1 as u64 % 3)
        .max_queued(150)
        .max_queued_weight(200)
        .build(pool.workers()[0].clone())
        .unwrap();
    run_producers(THREADS, |producer| {
        let mut next = 0;
        while next < EACH {
            let end = EACH.min(next + 1 + next % 100);
            let mut tasks: Vec<_> = (next..end).map(|number| (producer, number)).collect();
            while let Err(reason) = executor.submit_all(&mut tasks) {
                assert_eq!(reason, RejectReason::Full);
                std::thread::yield_now();
            }
            next = end;
        }
    });
    executor.flush().wait().unwrap();
    assert_eq!((executor.queued(), executor.queued_weight()), (0, 0));
    assert!(pool.join().unwrap().is_empty());
    assert_eq!(tracker.verify(), Outcomes { ran: THREADS * EACH, rejected: 0, returned: 0 });
}

/// The worker rejects a new batch while the previous job still occupies its only slot.
#[test]
fn each_task_has_one_outcome_on_a_worker_with_capacity_1() {
    let tracker = TaskTracker::new(THREADS, EACH);
    let pool = OrderedExecutor::builder().threads(1).capacity(1).build().unwrap();
    let executor = tracked_builder(&tracker).max_items(64).build(pool.workers()[0].clone()).unwrap();
    run_producers(THREADS, |producer| {
        for number in 0..EACH {
            if let Err(rejected) = executor.submit((producer, number)) {
                assert_eq!(rejected.reason, RejectReason::Full);
                tracker.record_returned(rejected.value);
            }
        }
    });
    assert_drained(&executor, &tracker, pool);
    assert!(tracker.verify().ran > 0);
}

/// Three threads take turns acting as one producer, while a fourth submits concurrently.
#[test]
fn order_is_preserved_for_a_producer_that_moves_between_threads() {
    const HOPPERS: usize = 3;
    const HOPS: usize = 4_000;
    let tracker = TaskTracker::new(2, HOPS * HOPPERS);
    let pool = single_worker_pool();
    let executor = tracked_builder(&tracker).max_items(8).build(pool.workers()[0].clone()).unwrap();
    let token = AtomicUsize::new(0);
    run_producers(HOPPERS + 1, |thread| {
        if thread == HOPPERS {
            // The unrelated producer.
            for number in 0..HOPS * HOPPERS {
                executor.submit((1, number)).unwrap();
            }
            return;
        }
        for hop in 0..HOPS {
            let mine = hop * HOPPERS + thread;
            // Acquire: pairs with the Release below, so that the previous `submit` happens before this one.
            crate::support::wait_until("this thread has the token", || token.load(Ordering::Acquire) == mine);
            executor.submit((0, mine)).unwrap();
            // Release: passes the token to the next thread.
            token.store(mine + 1, Ordering::Release);
        }
    });
    executor.flush().wait().unwrap();
    assert_eq!(tracker.verify().ran, 2 * HOPS * HOPPERS);
}

/// If one `submit` returns before another begins, its task runs first.
#[test]
fn submission_order_is_linearizable() {
    const PRODUCERS: usize = 4;
    const TASKS: usize = 10_000;
    // On a busy machine few submissions overlap, so repeat until enough have.
    let (start, mut overlapped, mut submitted) = (Instant::now(), 0, 0);
    while overlapped < 10_000 && start.elapsed() < 5 * TIMEOUT {
        let (pool, recorder, ran) = (single_worker_pool(), Recorder::new(PRODUCERS * TASKS), Log::new());
        let log = ran.clone();
        let executor = BatchingExecutor::builder(move |task: usize| log.push(task))
            .max_items(32)
            .build(pool.workers()[0].clone())
            .unwrap();
        run_producers(PRODUCERS, |producer| {
            for task in producer * TASKS..(producer + 1) * TASKS {
                recorder.submit(task, || {
                    // Makes submissions overlap even on one processor.
                    if task % 500 == 0 {
                        std::thread::yield_now();
                    }
                    executor.submit(task).unwrap();
                });
            }
        });
        executor.flush().wait().unwrap();
        assert!(pool.join().unwrap().is_empty());
        let history = recorder.history(&ran.take());
        assert_eq!(history.len(), PRODUCERS * TASKS);
        assert_eq!(check_order(&history), Ok(()), "a task ran after one that was submitted after it");
        if submitted == 0 {
            assert_swaps_are_detected(&history);
        }
        overlapped += overlapping(&history);
        submitted += history.len();
    }
    println!("{overlapped} of {submitted} submissions overlapped in disjoint pairs");
    assert!(overlapped >= 10_000, "too few submissions overlapped");
}

/// Asserts that `check_order` fails if two tasks whose submissions did not overlap are swapped.
#[track_caller]
fn assert_swaps_are_detected(history: &[Submission]) {
    let mut swaps = 0;
    for early in (0..history.len()).step_by(history.len() / 100) {
        // Swap with the nearest such task, which is the hardest to detect.
        let after = (early + 1..history.len()).find(|&late| history[early].precedes(&history[late]));
        let Some(late) = after else { continue };
        let mut swapped = history.to_vec();
        swapped.swap(early, late);
        assert!(check_order(&swapped).is_err(), "the swap of tasks {early} and {late} was not detected");
        swaps += 1;
    }
    assert!(swaps > 50, "only {swaps} swaps were tested");
}

#[test]
fn order_check_accepts_only_swaps_of_overlapping_submissions() {
    let at = |began, ended| Submission { began, ended };
    // `two` overlaps both `one` and `three`, but `one` returns before `three` begins.
    let [one, two, three] = [at(1, 4), at(2, 6), at(5, 8)];
    let after = at(9, 10);
    assert_eq!(overlapping(&[one, two, three, after]), 2);
    assert_eq!(overlapping(&[at(1, 100), two, after]), 2, "a long submission counts once");
    assert_eq!(overlapping(&[one, after]), 0);
    for good in [[one, two, three, after], [two, one, three, after], [one, three, two, after]] {
        assert_eq!(check_order(&good), Ok(()));
    }
    assert_eq!(check_order(&[three, two, one, after]), Err(2));
    assert_eq!(check_order(&[three, one, two, after]), Err(1));
    // The earliest submission runs last.
    assert_eq!(check_order(&[two, three, after, one]), Err(3));
    assert_eq!(check_order(&[one, two, after, three]), Err(3));
    let sequential: Vec<_> = (0..200).map(|number| at(2 * number + 1, 2 * number + 2)).collect();
    assert_eq!(check_order(&sequential), Ok(()));
    assert_swaps_are_detected(&sequential);
}

#[test]
fn tasks_submitted_by_task_destructors_are_not_lost() {
    /// A task that submits its successor when it is dropped.
    struct Chain {
        executor: Arc<OnceLock<BatchingExecutor<Chain>>>,
        dropped: Arc<AtomicUsize>,
        left: usize,
    }

    impl Drop for Chain {
        fn drop(&mut self) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            if self.left > 0 {
                let next = Self {
                    executor: Arc::clone(&self.executor),
                    dropped: Arc::clone(&self.dropped),
                    left: self.left - 1,
                };
                // A rejected task is dropped here, which also submits its successor.
                drop(self.executor.get().unwrap().submit(next));
            }
        }
    }

    for refuses in [false, true] {
        let executor: Arc<OnceLock<BatchingExecutor<Chain>>> = Arc::default();
        let dropped = Arc::new(AtomicUsize::new(0));
        let pool = single_worker_pool();
        let (inner, offered) = (pool.workers()[0].clone(), AtomicUsize::new(0));
        let delegate = delegate_fn(move |job| {
            if refuses && offered.fetch_add(1, Ordering::Relaxed) % 3 == 2 {
                return Err(Rejected::new(job, RejectReason::Refused));
            }
            inner.submit(job)
        });
        let built = BatchingExecutor::builder(drop::<Chain>).max_items(4).build(delegate).unwrap();
        executor.get_or_init(|| built);
        run_producers(4, |_| {
            for _ in 0..250 {
                let chain = Chain { executor: Arc::clone(&executor), dropped: Arc::clone(&dropped), left: 9 };
                drop(executor.get().unwrap().submit(chain));
            }
        });
        crate::support::wait_until("every chain ended", || dropped.load(Ordering::Relaxed) == 4 * 250 * 10);
        assert!(executor.get().unwrap().flush().wait().is_ok() || refuses);
        assert_eq!(dropped.load(Ordering::Relaxed), 10_000);
    }
}
