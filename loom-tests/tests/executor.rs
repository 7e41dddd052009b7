//! Models of the batching executor and of the ordered executor.
#![cfg(loom)]
#![allow(clippy::disallowed_types, reason = "`std` types hide test bookkeeping from loom")]
#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the model")]

#[path = "executor/bounds.rs"]
mod bounds;
#[path = "executor/channel.rs"]
mod channel;
#[path = "executor/delay.rs"]
mod delay;
#[path = "executor/finish.rs"]
mod finish;
#[path = "executor/statistics.rs"]
mod statistics;
#[path = "executor/workers.rs"]
mod workers;

use std::pin::Pin;
use std::sync::Mutex as StdMutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake};

use folio_executor::{BatchingExecutor, Builder, Part};
use folio_sync::cell::UnsafeCell;
use folio_sync::test_util::{Model, Tracked, model};
use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, SerialExecutor, thread, unwind};

type Task = Tracked<u32>;
type SmallExecutor = BatchingExecutor<Task, 2>;

/// The outcome of each task. Uses `std` mutexes, because loom's would add synchronization that hides races.
#[derive(Default)]
struct Outcomes {
    ran: StdMutex<Vec<u32>>,
    rejected: StdMutex<Vec<u32>>,
}

impl Outcomes {
    /// Returns all tasks that ran or were rejected, sorted.
    fn all(&self) -> Vec<u32> {
        let mut all = self.ran.lock().unwrap().clone();
        all.extend(self.rejected.lock().unwrap().iter());
        all.sort_unstable();
        all
    }

    fn ran(&self) -> Vec<u32> {
        self.ran.lock().unwrap().clone()
    }
}

/// A delegate that rejects every job.
struct Rejecting;

impl Executor for Rejecting {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        Err(Rejected::new(job, RejectReason::Refused))
    }
}

impl SerialExecutor for Rejecting {
    fn is_current(&self) -> bool {
        false
    }
}

/// A delegate that runs every job on the submitting thread.
struct Inline;

impl Executor for Inline {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        job.run();
        Ok(())
    }
}

impl SerialExecutor for Inline {
    fn is_current(&self) -> bool {
        false
    }
}

/// A delegate that stores jobs until the test takes them. Its loom mutex orders each `submit` before the `take`.
///
/// A job that is left here leaks its executor. One with `on_rejected` submits none when it is dropped.
#[derive(Clone)]
struct ManualDelegate(Arc<Mutex<Vec<Job>>>);

impl ManualDelegate {
    fn new() -> Self {
        Self(Arc::new(Mutex::new(Vec::new())))
    }

    fn take(&self) -> Option<Job> {
        self.0.lock().pop()
    }

    fn run_all(&self) {
        while let Some(job) = self.take() {
            job.run();
        }
    }
}

impl Executor for ManualDelegate {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.0.lock().push(job);
        Ok(())
    }
}

impl SerialExecutor for ManualDelegate {
    fn is_current(&self) -> bool {
        false
    }
}

/// Calls `work` with a clone of `shared` on a new thread.
fn in_thread<S: Clone + Send + 'static, R: Send + 'static>(
    shared: &S,
    work: fn(&S) -> R,
) -> thread::JoinHandle<R> {
    let shared = shared.clone();
    thread::spawn(move || work(&shared))
}

/// A future that is polled manually, with a new waker each time. The wakers add no synchronization.
struct Polled<F: Future> {
    future: Pin<Box<F>>,
    woken: std::sync::Arc<Woken>,
    output: Option<F::Output>,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: std::sync::Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<F: Future> Polled<F> {
    fn new(future: F) -> Self {
        Self { future: Box::pin(future), woken: std::sync::Arc::default(), output: None }
    }

    /// Returns `true` if the future has completed.
    fn poll(&mut self) -> bool {
        if self.output.is_none() {
            self.woken = std::sync::Arc::default();
            let waker = std::sync::Arc::clone(&self.woken).into();
            if let Poll::Ready(output) = self.future.as_mut().poll(&mut Context::from_waker(&waker)) {
                self.output = Some(output);
            }
        }
        self.output.is_some()
    }

    /// Returns the output of a future that has completed, or that has been woken and completes now.
    fn outcome(mut self) -> F::Output {
        assert!(self.output.is_some() || self.woken.0.load(Ordering::Relaxed), "pending and never woken");
        self.poll();
        self.output.expect("woken but still pending")
    }
}

/// Returns an executor with two slots per block, and the outcomes of its tasks. Task 13 panics.
fn executor(
    max_items: usize,
    delegate: impl SerialExecutor + 'static,
) -> (Arc<SmallExecutor>, std::sync::Arc<Outcomes>) {
    let outcomes = std::sync::Arc::new(Outcomes::default());
    let (ran, rejected) = (std::sync::Arc::clone(&outcomes), std::sync::Arc::clone(&outcomes));
    let executor = Builder::new(move |task: Task| {
        ran.ran.lock().unwrap().push(*task.get());
        if *task.get() == 13 {
            unwind::expected_panic("thirteen");
        }
    })
    .on_rejected(move |task: Rejected<Task>| rejected.rejected.lock().unwrap().push(*task.value.get()))
    .max_items(max_items)
    .build(delegate)
    .unwrap();
    (Arc::new(executor), outcomes)
}

/// Submits `tasks` on a new thread, and records those that are returned.
fn submit(
    executor: &Arc<SmallExecutor>,
    outcomes: &std::sync::Arc<Outcomes>,
    tasks: &'static [u32],
) -> thread::JoinHandle<()> {
    let (executor, outcomes) = (Arc::clone(executor), std::sync::Arc::clone(outcomes));
    thread::spawn(move || submit_here(&executor, &outcomes, tasks))
}

fn submit_here(executor: &SmallExecutor, outcomes: &Outcomes, tasks: &[u32]) {
    for &task in tasks {
        if let Err(rejected) = executor.submit(Tracked::new(task)) {
            outcomes.rejected.lock().unwrap().push(*rejected.value.get());
        }
    }
}

#[test]
fn rejection_racing_a_second_producer() {
    Model::new("rejection racing a second producer").at_every_step().check(|| {
        let (executor, outcomes) = executor(8, Rejecting);
        let other = submit(&executor, &outcomes, &[1]);
        submit_here(&executor, &outcomes, &[2]);
        other.join().unwrap();
        assert_eq!(outcomes.all(), [1, 2], "each task must be rejected exactly once");
        assert!(outcomes.ran().is_empty(), "a refused task never runs");
        assert_eq!(executor.queued(), 0);
    });
}

/// With one task per batch, every task runs once and in its producer's order.
#[test]
fn follow_up_batches_on_an_inline_delegate() {
    model("follow up batches on an inline delegate", || {
        let (executor, outcomes) = executor(1, Inline);
        let other = submit(&executor, &outcomes, &[1, 2]);
        submit_here(&executor, &outcomes, &[3]);
        other.join().unwrap();
        assert_eq!(outcomes.all(), [1, 2, 3]);
        let ran = outcomes.ran();
        let position = |task| ran.iter().position(|other| *other == task);
        assert!(position(1) < position(2), "one producer's tasks must stay in order: {ran:?}");
        assert_eq!(executor.queued(), 0);
    });
}

/// Each task is run or rejected once, and a task submitted after `close` is rejected.
#[test]
fn close_racing_submit() {
    model("close racing submit", || {
        let (executor, outcomes) = executor(8, Inline);
        let one = submit(&executor, &outcomes, &[1, 3]);
        executor.close();
        submit_here(&executor, &outcomes, &[2]);
        one.join().unwrap();
        assert_eq!(outcomes.all(), [1, 2, 3]);
        assert!(!outcomes.ran().contains(&2), "a task submitted after `close` must not run");
        assert_eq!(executor.queued(), 0);
    });
}

/// Each task is run or rejected once.
#[test]
fn shutdown_racing_submit() {
    model("shutdown racing submit", || {
        let (executor, outcomes) = executor(8, Inline);
        let producer = submit(&executor, &outcomes, &[1, 2]);
        executor.shutdown_now();
        producer.join().unwrap();
        assert_eq!(outcomes.all(), [1, 2]);
        assert_eq!(executor.queued(), 0);
    });
}

/// The delegate runs no job until the end, so the rejection cannot rely on a batch.
#[test]
fn shutdown_rejects_tasks_without_waiting_for_a_batch() {
    Model::new("shutdown rejects tasks without waiting for a batch").at_every_step().check(|| {
        let delegate = ManualDelegate::new();
        let (executor, outcomes) = executor(8, delegate.clone());
        let producer = submit(&executor, &outcomes, &[1, 2]);
        executor.shutdown_now();
        producer.join().unwrap();
        assert_eq!(outcomes.all(), [1, 2]);
        assert!(outcomes.ran().is_empty());
        assert_eq!(executor.queued(), 0);
        delegate.run_all();
    });
}

/// The shutdown and the scheduled batch compete for the turn.
#[test]
fn shutdown_racing_the_start_of_a_batch() {
    Model::new("shutdown racing the start of a batch").at_every_step().check(|| {
        let delegate = ManualDelegate::new();
        let (executor, outcomes) = executor(8, delegate.clone());
        submit_here(&executor, &outcomes, &[1, 2]);
        let worker = {
            let delegate = delegate.clone();
            thread::spawn(move || delegate.run_all())
        };
        executor.shutdown_now();
        worker.join().unwrap();
        assert_eq!(outcomes.all(), [1, 2]);
        assert_eq!(executor.queued(), 0);
    });
}

/// A running batch finishes its current task and rejects the rest.
#[test]
fn drop_racing_the_batch() {
    model("drop racing the batch", || {
        let delegate = ManualDelegate::new();
        let (executor, outcomes) = executor(8, delegate.clone());
        submit_here(&executor, &outcomes, &[1, 2, 3]);
        let worker = {
            let delegate = delegate.clone();
            thread::spawn(move || delegate.run_all())
        };
        drop(executor);
        worker.join().unwrap();
        delegate.run_all();
        assert_eq!(outcomes.all(), [1, 2, 3]);
    });
}

/// Either thread may drop the last handle. Both tasks are rejected.
#[test]
fn drop_after_a_racing_submit() {
    Model::new("drop after a racing submit").at_every_step().check(|| {
        let delegate = ManualDelegate::new();
        let (executor, outcomes) = executor(8, delegate.clone());
        let one = submit(&executor, &outcomes, &[1]);
        submit_here(&executor, &outcomes, &[2]);
        drop(executor);
        one.join().unwrap();
        assert_eq!(outcomes.all(), [1, 2]);
        assert!(outcomes.ran().is_empty(), "no batch has started");
        delegate.run_all();
    });
}

/// The delegate drops a batch while another thread submits. Each task is run or rejected once.
#[test]
fn dropped_batch_racing_submit() {
    Model::new("dropped batch racing submit").at_every_step().check(|| {
        let delegate = ManualDelegate::new();
        let (executor, outcomes) = executor(8, delegate.clone());
        submit_here(&executor, &outcomes, &[1]);
        let other = submit(&executor, &outcomes, &[2]);
        drop(delegate.take());
        other.join().unwrap();
        delegate.run_all();
        assert_eq!(outcomes.all(), [1, 2]);
        assert_eq!(executor.queued(), 0);
    });
}

/// All other tasks still run.
#[test]
fn task_panic_racing_submit() {
    model("task panic racing submit", || {
        let (executor, outcomes) = executor(8, Inline);
        let other = submit(&executor, &outcomes, &[13]);
        submit_here(&executor, &outcomes, &[3]);
        other.join().unwrap();
        assert_eq!(outcomes.all(), [3, 13]);
        assert_eq!(outcomes.ran().len(), 2);
        assert_eq!(executor.queued(), 0);
    });
}

/// The flush completes exactly once, after the tasks submitted before it.
#[test]
fn flush_racing_the_end_of_a_batch() {
    Model::new("flush racing the end of a batch").at_every_step().check(|| {
        let delegate = ManualDelegate::new();
        let (executor, outcomes) = executor(1, delegate.clone());
        submit_here(&executor, &outcomes, &[1, 2]);
        let flushed = std::sync::Arc::new(AtomicUsize::new(0));
        let worker = {
            let delegate = delegate.clone();
            thread::spawn(move || delegate.run_all())
        };
        let (seen, count) = (std::sync::Arc::clone(&outcomes), std::sync::Arc::clone(&flushed));
        executor.flush_with(move || {
            assert_eq!(seen.ran()[..2], [1, 2], "earlier tasks must run before the flush completes");
            count.fetch_add(1, Ordering::Relaxed);
        });
        worker.join().unwrap();
        assert_eq!(flushed.load(Ordering::Relaxed), 1);
    });
}

#[test]
fn flush_callback_sees_the_handlers_writes() {
    Model::new("flush callback sees the handlers writes").at_every_step().check(|| {
        let delegate = ManualDelegate::new();
        let done = Arc::new(UnsafeCell::new(0));
        let written = SendCell(Arc::clone(&done));
        let handler = move |task: Task| {
            if *task.get() == 1 {
                written.set();
            }
        };
        let executor: SmallExecutor =
            Builder::new(handler).on_rejected(drop).build(delegate.clone()).unwrap();
        let executor = Arc::new(executor);
        executor.submit(Tracked::new(1)).unwrap();
        let worker = {
            let delegate = delegate.clone();
            thread::spawn(move || delegate.run_all())
        };
        let read = SendCell(done);
        executor.flush_with(move || assert_eq!(read.get(), 1));
        worker.join().unwrap();
    });
}

/// A loom cell whose accesses are ordered only by the executor.
struct SendCell(Arc<UnsafeCell<u32>>);

// SAFETY: loom runs one thread at a time, and reports accesses that are not ordered.
unsafe impl Send for SendCell {}

impl SendCell {
    fn set(&self) {
        // SAFETY: loom fails the model if another access is not ordered with this one.
        self.0.with_mut(|value| unsafe { *value = 1 });
    }

    fn get(&self) -> u32 {
        // SAFETY: loom fails the model if the write is not ordered with this read.
        self.0.with(|value| unsafe { *value })
    }
}

#[test]
fn task_panic_is_reported_to_on_failure() {
    Model::new("task panic is reported to on failure")
        .few_executions("single-threaded; checks that a model survives a caught panic")
        .check(|| {
            let reported = std::sync::Arc::new(StdMutex::new(Vec::new()));
            let sink = std::sync::Arc::clone(&reported);
            let executor = BatchingExecutor::builder(|_: u32| unwind::expected_panic("no"))
                .on_failure(move |failure| sink.lock().unwrap().push(failure.part))
                .build(Inline)
                .unwrap();
            executor.submit(1).unwrap();
            assert_eq!(*reported.lock().unwrap(), [Part::Task]);
        });
}
