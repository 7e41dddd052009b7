//! Mock delegates, and helpers that track the outcome of every task.
#![allow(dead_code, reason = "each test binary uses only some of the helpers")]

pub(crate) mod history;
pub(crate) mod polled;

use folio_sync::Arc;
use std::fmt;
use std::panic::panic_any;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use folio_executor::{Failure, OrderedExecutor, Part};
use folio_sync::test_util::ManualExecutor;
use folio_sync::{Executor, Job, Mutex, RejectReason, Rejected, SerialExecutor};

/// The timeout for waits that are expected to end.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The number of async submissions, reservations and receives that a thread makes between two yields.
pub(crate) const BUDGET: usize = 1_024;

/// Yields until `condition` holds. Panics after `TIMEOUT`.
#[track_caller]
pub(crate) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting until {what}");
        thread::yield_now();
    }
}

/// A panic payload whose destructor panics with another such payload, `LEFT` levels deep.
///
/// It is zero-sized, so no memory leaks when the code under test has to forget it.
pub(crate) struct PanicOnDrop<const LEFT: u32>;

impl<const LEFT: u32> Drop for PanicOnDrop<LEFT> {
    fn drop(&mut self) {
        if LEFT > 0 {
            panic_with_nested_payload(LEFT - 1);
        }
    }
}

/// Panics with a payload whose destructor panics again, `times` levels deep (at most five).
pub(crate) fn panic_with_nested_payload(times: u32) -> ! {
    match times {
        0 => panic_any(PanicOnDrop::<0>),
        1 => panic_any(PanicOnDrop::<1>),
        2 => panic_any(PanicOnDrop::<2>),
        3 => panic_any(PanicOnDrop::<3>),
        4 => panic_any(PanicOnDrop::<4>),
        _ => panic_any(PanicOnDrop::<5>),
    }
}

/// A shared list of events, in the order in which they were pushed.
pub(crate) struct Log<T>(Arc<Mutex<Vec<T>>>);

impl<T> Log<T> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn push(&self, item: T) {
        self.0.lock().push(item);
    }

    pub(crate) fn take(&self) -> Vec<T> {
        std::mem::take(&mut *self.0.lock())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.lock().len()
    }
}

impl<T> Default for Log<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Clone for Log<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Log<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("len", &self.len()).finish()
    }
}

/// Returns an `on_failure` callback that logs the failed part and the panic message.
pub(crate) fn failures_to(log: &Log<(Part, String)>) -> impl Fn(Failure) + Send + Sync + 'static {
    let log = log.clone();
    move |failure| log.push((failure.part, folio_sync::unwind::message(&*failure.payload).to_owned()))
}

/// Runs the delegate's jobs one at a time, and returns the tasks that each job ran.
pub(crate) fn run_batches<T>(delegate: &ManualExecutor, ran: &Log<T>) -> Vec<Vec<T>> {
    let mut batches = Vec::new();
    while delegate.run_next() {
        batches.push(ran.take());
    }
    batches
}

/// A delegate whose `submit` calls a closure. `is_current` always returns `false`.
pub(crate) struct FnDelegate<F>(F);

/// Returns a delegate that passes each job to `submit`.
pub(crate) fn delegate_fn<F>(submit: F) -> FnDelegate<F>
where
    F: Fn(Job) -> Result<(), Rejected<Job>> + Send + Sync + 'static,
{
    FnDelegate(submit)
}

impl<F: Fn(Job) -> Result<(), Rejected<Job>> + Send + Sync> Executor for FnDelegate<F> {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        (self.0)(job)
    }
}

impl<F: Fn(Job) -> Result<(), Rejected<Job>> + Send + Sync> SerialExecutor for FnDelegate<F> {
    fn is_current(&self) -> bool {
        false
    }
}

/// Returns a delegate that rejects every job.
pub(crate) fn rejecting_delegate() -> impl SerialExecutor + 'static {
    delegate_fn(|job| Err(Rejected::new(job, RejectReason::Refused)))
}

/// Returns a delegate that runs every job on the submitting thread.
pub(crate) fn caller_runs() -> impl SerialExecutor + 'static {
    delegate_fn(|job| {
        job.run();
        Ok(())
    })
}

pub(crate) fn single_worker_pool() -> OrderedExecutor {
    OrderedExecutor::builder().name("test").threads(1).build().unwrap()
}

/// Blocks a thread until the test opens the gate.
#[derive(Clone)]
pub(crate) struct Gate {
    open: Arc<AtomicBool>,
    reached: Arc<AtomicBool>,
}

impl Gate {
    /// Creates a closed gate.
    pub(crate) fn new() -> Self {
        Self { open: Arc::default(), reached: Arc::default() }
    }

    /// Blocks `executor` with a job that waits at a new gate. Returns once that job is running.
    pub(crate) fn block(executor: &impl Executor) -> Self {
        let gate = Self::new();
        let inside = gate.clone();
        executor.submit(Job::new(move || inside.wait())).unwrap();
        gate.wait_until_reached();
        gate
    }

    /// Marks the gate as reached, and waits until it is open.
    pub(crate) fn wait(&self) {
        self.reached.store(true, Ordering::Release);
        wait_until("the gate opens", || self.open.load(Ordering::Acquire));
    }

    pub(crate) fn wait_until_reached(&self) {
        wait_until("the gate is reached", || self.reached.load(Ordering::Acquire));
    }

    pub(crate) fn open(&self) {
        self.open.store(true, Ordering::Release);
    }
}

/// The number of tasks with each outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outcomes {
    pub(crate) ran: usize,
    /// Passed to `on_rejected`.
    pub(crate) rejected: usize,
    /// Returned to the submitter in an error.
    pub(crate) returned: usize,
}

/// Records the outcome of each task, and detects reordered or concurrent tasks.
pub(crate) struct TaskTracker {
    per_producer: usize,
    /// For each task, how many times it ran, was passed to `on_rejected`, and was returned.
    tasks: Vec<[AtomicU8; 3]>,
    /// For each producer, one more than the sequence number of its last task that ran or was rejected.
    last: Vec<AtomicU64>,
    ran: AtomicU64,
    reordered: AtomicU64,
    overlapped: AtomicU64,
    inside: AtomicBool,
}

/// A producer index and a sequence number within that producer.
pub(crate) type Task = (usize, usize);

impl TaskTracker {
    pub(crate) fn new(producer_count: usize, per_producer: usize) -> Arc<Self> {
        Arc::new(Self {
            per_producer,
            tasks: (0..producer_count * per_producer).map(|_| Default::default()).collect(),
            last: (0..producer_count).map(|_| AtomicU64::new(0)).collect(),
            ran: AtomicU64::new(0),
            reordered: AtomicU64::new(0),
            overlapped: AtomicU64::new(0),
            inside: AtomicBool::new(false),
        })
    }

    fn record(&self, (producer, number): Task, what: usize) {
        self.tasks[producer * self.per_producer + number][what].fetch_add(1, Ordering::Relaxed);
    }

    fn check_sequence(&self, (producer, number): Task) {
        let position = number as u64 + 1;
        if self.last[producer].swap(position, Ordering::Relaxed) >= position {
            self.reordered.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn check_exclusive(&self, work: impl FnOnce()) {
        if self.inside.swap(true, Ordering::Relaxed) {
            self.overlapped.fetch_add(1, Ordering::Relaxed);
        }
        work();
        self.inside.store(false, Ordering::Relaxed);
    }

    /// Records that `task` ran. Call it from the handler.
    pub(crate) fn run(&self, task: Task) {
        self.check_exclusive(|| {
            self.record(task, 0);
            self.check_sequence(task);
            self.ran.fetch_add(1, Ordering::Release);
        });
    }

    /// Records that `task` ran, without checking for reordering or overlap.
    pub(crate) fn record_unordered_run(&self, task: Task) {
        self.record(task, 0);
    }

    /// Records that `task` was passed to `on_rejected`.
    pub(crate) fn record_rejected(&self, task: Task) {
        self.check_exclusive(|| {
            self.record(task, 1);
            self.check_sequence(task);
        });
    }

    /// Records that `task` was returned to its submitter.
    pub(crate) fn record_returned(&self, task: Task) {
        self.record(task, 2);
    }

    /// Returns the number of calls to `run` so far.
    pub(crate) fn ran(&self) -> u64 {
        self.ran.load(Ordering::Acquire)
    }

    /// Like `verify`, for a test in which producer `i` submitted only its first `counts[i]` tasks.
    #[track_caller]
    pub(crate) fn verify_first(&self, counts: &[usize]) -> Outcomes {
        for (producer, &count) in counts.iter().enumerate() {
            for number in count..self.per_producer {
                // Count unsubmitted tasks as returned, and subtract them again below.
                self.record((producer, number), 2);
            }
        }
        let mut outcomes = self.verify();
        outcomes.returned -= counts.len() * self.per_producer - counts.iter().sum::<usize>();
        outcomes
    }

    /// Asserts that each task had exactly one outcome, that each producer's tasks stayed in order, and that
    /// no two tasks overlapped. Returns the totals.
    #[track_caller]
    pub(crate) fn verify(&self) -> Outcomes {
        let mut outcomes = [0; 3];
        for (id, task) in self.tasks.iter().enumerate() {
            let counts = [0, 1, 2].map(|what| usize::from(task[what].load(Ordering::Relaxed)));
            assert_eq!(
                counts.iter().sum::<usize>(),
                1,
                "task {id}: ran, rejected, returned {counts:?} times"
            );
            for (sum, count) in outcomes.iter_mut().zip(counts) {
                *sum += count;
            }
        }
        assert_eq!(self.reordered.load(Ordering::Relaxed), 0, "tasks of one producer were reordered");
        assert_eq!(self.overlapped.load(Ordering::Relaxed), 0, "two tasks overlapped");
        let [ran, rejected, returned] = outcomes;
        Outcomes { ran, rejected, returned }
    }
}

/// Calls `produce` with each index in `0..count` on its own thread, and joins the threads.
pub(crate) fn run_producers(count: usize, produce: impl Fn(usize) + Send + Sync) {
    let produce = &produce;
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|producer| scope.spawn(move || produce(producer))).collect();
        // Join explicitly, so that a failure includes the producer's panic.
        for thread in threads {
            thread.join().unwrap();
        }
    });
}
