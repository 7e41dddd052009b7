//! `flush` and `flush_with`, which wait for the tasks submitted before them.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc as StdArc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;

use folio_executor::{BatchingExecutor, FinishError};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Arc, Executor, Job, OnceLock};

use crate::support::{Gate, Log, rejecting_delegate, single_worker_pool};

type Shared = Arc<OnceLock<BatchingExecutor<u32>>>;

/// A waker that counts its wake-ups.
#[derive(Default)]
struct CountingWaker(AtomicUsize);

impl Wake for CountingWaker {
    fn wake(self: StdArc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn noop_executor(delegate: &ManualExecutor) -> BatchingExecutor<u32> {
    BatchingExecutor::builder(drop).max_items(2).build(delegate.clone()).unwrap()
}

#[test]
fn flush_of_an_idle_executor_completes_immediately() {
    let executor = noop_executor(&ManualExecutor::new());
    let flush = executor.flush();
    assert!(flush.is_done());
    assert_eq!(flush.wait(), Ok(()));
    let called = Log::new();
    let recorded = called.clone();
    executor.flush_with(move || recorded.push(thread::current().id()));
    assert_eq!(called.take(), [thread::current().id()]);
}

#[test]
fn flush_completes_exactly_when_earlier_tasks_have_run() {
    let delegate = ManualExecutor::new();
    let executor = noop_executor(&delegate);
    let mut flushes = Vec::new();
    for task in 0..5 {
        executor.submit(task).unwrap();
        flushes.push(executor.flush());
    }
    let done = |flushes: &[folio_executor::Flush]| {
        flushes.iter().map(folio_executor::Flush::is_done).collect::<Vec<_>>()
    };
    assert_eq!(done(&flushes), [false; 5]);
    delegate.run_next();
    assert_eq!(done(&flushes), [true, true, false, false, false]);
    delegate.run_next();
    assert_eq!(done(&flushes), [true, true, true, true, false]);
    // Later tasks do not delay a flush.
    executor.submit(5).unwrap();
    executor.submit(6).unwrap();
    delegate.run_next();
    assert_eq!(done(&flushes), [true; 5]);
    assert_eq!(executor.queued(), 1);
    executor.shutdown_now();
}

#[test]
fn flush_ignores_tasks_submitted_before_its_first_poll() {
    let delegate = ManualExecutor::new();
    let executor = noop_executor(&delegate);
    executor.submit(0).unwrap();
    let flush = executor.flush();
    executor.submit(1).unwrap();
    executor.submit(2).unwrap();
    delegate.run_next();
    let mut flush = pin!(flush);
    assert_eq!(flush.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(())));
    executor.shutdown_now();
}

#[test]
fn flush_wakes_only_the_latest_waker_once() {
    let delegate = ManualExecutor::new();
    let executor = noop_executor(&delegate);
    executor.submit(0).unwrap();
    let mut flush = pin!(executor.flush());
    let (first, last) = (StdArc::new(CountingWaker::default()), StdArc::new(CountingWaker::default()));
    for count in [&first, &last] {
        let waker = Waker::from(StdArc::clone(count));
        assert_eq!(flush.as_mut().poll(&mut Context::from_waker(&waker)), Poll::Pending);
    }
    delegate.run_all();
    assert_eq!((first.0.load(Ordering::Relaxed), last.0.load(Ordering::Relaxed)), (0, 1));
    let waker = Waker::from(last.clone());
    assert_eq!(flush.as_mut().poll(&mut Context::from_waker(&waker)), Poll::Ready(Ok(())));
    executor.submit(1).unwrap();
    delegate.run_all();
    assert_eq!(last.0.load(Ordering::Relaxed), 1);
    assert_eq!(StdArc::strong_count(&last), 2, "only `last` and `waker` may hold the waker");
}

#[test]
fn dropping_a_flush_does_not_affect_queued_tasks() {
    let delegate = ManualExecutor::new();
    let executor = noop_executor(&delegate);
    executor.submit(0).unwrap();
    drop(executor.flush());
    assert_eq!(delegate.run_all(), 1);
    assert_eq!(executor.queued(), 0);
}

#[test]
fn cancelled_flush_or_finish_releases_its_waker() {
    for call in [BatchingExecutor::flush, BatchingExecutor::finish] {
        let delegate = ManualExecutor::new();
        let executor = noop_executor(&delegate);
        executor.submit(0).unwrap();
        let [earlier, mut cancelled, later] = [(); 3].map(|()| call(&executor));
        let count = StdArc::new(CountingWaker::default());
        assert!(pin!(&mut cancelled).poll(&mut Context::from_waker(&count.clone().into())).is_pending());

        drop(cancelled);
        assert_eq!(StdArc::strong_count(&count), 1);

        delegate.run_all();
        assert!(earlier.is_done() && later.is_done());
    }
}

#[test]
fn flush_callbacks_run_in_order_and_can_submit_and_flush() {
    let delegate = ManualExecutor::new();
    let executor = Shared::default();
    let built = noop_executor(&delegate);
    executor.get_or_init(|| built).submit(0).unwrap();
    let called = Log::new();
    for number in 0..3 {
        let (inner, recorded) = (Arc::clone(&executor), called.clone());
        executor.get().unwrap().flush_with(move || {
            let executor = inner.get().unwrap();
            executor.submit(number).unwrap();
            recorded.push(number);
            let recorded = recorded.clone();
            executor.flush_with(move || recorded.push(number + 10));
        });
    }
    delegate.run_next();
    assert_eq!(called.take(), [0, 1, 2]);
    delegate.run_all();
    assert_eq!(called.take(), [10, 11, 12]);
}

#[test]
fn waiting_on_the_delegates_thread_returns_would_deadlock() {
    let delegate = ManualExecutor::new();
    let executor = Shared::default();
    let waited = Log::new();
    let (inner, recorded) = (Arc::downgrade(&executor), waited.clone());
    let built = BatchingExecutor::builder(move |_| {
        recorded.push(inner.upgrade().unwrap().get().unwrap().flush().wait());
    })
    .build(delegate.clone())
    .unwrap();
    executor.get_or_init(|| built).submit(0).unwrap();
    executor.get().unwrap().submit(0).unwrap();
    let (inner, recorded) = (Arc::clone(&executor), waited.clone());
    let other_job = Job::new(move || {
        let executor = inner.get().unwrap();
        executor.submit(1).unwrap();
        recorded.push(executor.flush().wait());
    });
    delegate.submit(other_job).unwrap();
    delegate.run_all();
    assert_eq!(
        waited.take(),
        vec![Err(FinishError::WouldDeadlock); 4],
        "one result from each of three tasks and from the delegate's job"
    );
    assert!(FinishError::WouldDeadlock.to_string().contains("would deadlock"));
    assert!(delegate.take_blocked().is_empty());
}

#[test]
fn waiting_for_a_completed_flush_succeeds_on_the_delegate() {
    let delegate = ManualExecutor::new();
    let executor = Arc::new(noop_executor(&delegate));
    let flush = executor.flush();
    let waited = Log::new();
    let recorded = waited.clone();
    delegate.submit(Job::new(move || recorded.push(flush.wait()))).unwrap();
    delegate.run_all();
    assert_eq!(waited.take(), [Ok(())]);
}

#[test]
fn wait_blocks_until_earlier_tasks_have_run() {
    let pool = single_worker_pool();
    let ran = Log::new();
    let recorded = ran.clone();
    let gate = Gate::new();
    let inside = gate.clone();
    let executor = BatchingExecutor::builder(move |task: u32| {
        if task == 0 {
            inside.wait();
        }
        recorded.push(task);
    })
    .max_items(3)
    .build(pool.workers()[0].clone())
    .unwrap();
    for task in 0..10 {
        executor.submit(task).unwrap();
    }
    let (flush, returned) = (executor.flush(), AtomicBool::new(false));
    thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            flush.wait().unwrap();
            returned.store(true, Ordering::Release);
            ran.len()
        });
        gate.wait_until_reached();
        assert!(!returned.load(Ordering::Acquire));
        gate.open();
        assert_eq!(waiting.join().unwrap(), 10);
    });
}

#[test]
fn flush_completes_when_earlier_tasks_are_rejected() {
    let delegate = ManualExecutor::new();
    let rejected = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&rejected);
    let executor = BatchingExecutor::builder(drop::<u32>)
        .max_items(2)
        .on_rejected(move |_| {
            counted.fetch_add(1, Ordering::Relaxed);
        })
        .build(delegate.clone())
        .unwrap();
    let flush_of = |tasks: u32| {
        for task in 0..tasks {
            executor.submit(task).unwrap();
        }
        executor.flush()
    };
    // The delegate rejects a follow-up batch.
    let flush = flush_of(3);
    delegate.refuse_next(1);
    delegate.run_next();
    assert!(flush.is_done());
    // The delegate drops a batch.
    let flush = flush_of(2);
    drop(delegate.take_next());
    assert!(flush.is_done());
    // The executor shuts down.
    let flush = flush_of(2);
    executor.shutdown_now();
    assert!(flush.is_done());
    assert_eq!(rejected.load(Ordering::Relaxed), 5);
    let refused = BatchingExecutor::builder(drop::<u32>).build(rejecting_delegate()).unwrap();
    refused.submit(1).unwrap_err();
    assert_eq!(refused.flush().wait(), Ok(()));
}

#[test]
fn flush_waits_for_queued_tasks_before_and_after_close() {
    let delegate = ManualExecutor::new();
    let executor = noop_executor(&delegate);
    executor.submit(0).unwrap();
    let before = executor.flush();
    executor.close();
    let after = executor.flush();
    assert!(!before.is_done() && !after.is_done());
    delegate.run_all();
    assert!(before.is_done() && after.is_done());
    assert!(executor.flush().is_done());
    executor.shutdown_now();
    assert!(executor.flush().is_done());
}

#[test]
fn flush_completes_when_the_executor_is_dropped() {
    let delegate = ManualExecutor::new();
    let executor = noop_executor(&delegate);
    executor.submit(0).unwrap();
    let flush = executor.flush();
    drop(executor);
    assert!(!flush.is_done());

    delegate.run_all();
    assert_eq!(flush.wait(), Ok(()));
}

#[test]
fn concurrent_flushes_each_wait_for_their_threads_tasks() {
    const THREADS: usize = 4;
    const ROUNDS: usize = 500;
    let pool = single_worker_pool();
    let done: Arc<Vec<AtomicUsize>> = Arc::new((0..THREADS).map(|_| AtomicUsize::new(0)).collect());
    let counted = Arc::clone(&done);
    let executor = BatchingExecutor::builder(move |thread: usize| {
        counted[thread].fetch_add(1, Ordering::Relaxed);
    })
    .max_items(2)
    .build(pool.workers()[0].clone())
    .unwrap();
    crate::support::run_producers(THREADS, |thread| {
        for round in 1..=ROUNDS {
            executor.submit(thread).unwrap();
            if round % 5 == thread {
                executor.flush().wait().unwrap();
                assert_eq!(done[thread].load(Ordering::Relaxed), round);
            }
        }
    });
    executor.flush().wait().unwrap();
    assert_eq!(done.iter().map(|count| count.load(Ordering::Relaxed)).sum::<usize>(), THREADS * ROUNDS);
}

#[test]
fn panic_fails_only_the_flushes_that_follow_its_task() {
    let delegate = ManualExecutor::new();
    let executor = BatchingExecutor::builder(|task: u32| assert_eq!(task, 1))
        .on_failure(drop)
        .build(delegate.clone())
        .unwrap();
    let [earlier, later] = [1, 2].map(|task| {
        executor.submit(task).unwrap();
        executor.flush()
    });

    delegate.run_all();
    assert_eq!(earlier.wait(), Ok(()));
    assert!(matches!(later.wait(), Err(FinishError::Panicked { .. })));
}
