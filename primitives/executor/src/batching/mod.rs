//! The public API of the batching executor.

mod core;
mod delegate;
mod flush;
mod frame;
mod linger;

use std::fmt;
use std::sync::atomic::Ordering;

use folio_sync::atomic::{AtomicBool, AtomicU64};
use folio_sync::cell::UnsafeCell;
use folio_sync::{Arc, RejectReason, Rejected, SerialExecutor, SharedJob, arc_dyn, unwind};

use self::core::{Batches, Core, Handlers, Weigher};
use delegate::Delegate;
pub use flush::{Flush, WouldDeadlock};
pub use linger::Linger;

use crate::queue::Queue;
use crate::queue::word::{CLOSED, MOST};

/// The default number of tasks per queue block.
pub const DEFAULT_BLOCK: usize = 128;

/// Runs tasks from many producers in batches on a serial executor.
///
/// Tasks are values of type `T`, passed in order to one handler. The handler runs on a serial executor called
/// the *delegate*, using one job per batch. Submitting a task to an idle `BatchingExecutor` schedules a
/// batch, and later tasks join that batch or a following one. See the [crate documentation](crate) for an
/// example.
///
/// # Guarantees
/// * **Order.** If one [`submit`](Self::submit) call returns before another starts, its task runs first, even
///   across threads. Tasks never run concurrently.
/// * **Exactly once.** Each task is either run or rejected, exactly once. A rejected task is returned in the
///   error or passed to the [reject handler](Builder::on_rejected). This holds even if callbacks panic or
///   re-enter the executor, and if the delegate rejects jobs, runs them inline or drops them.
/// * **Fairness.** When a batch reaches its limits, the next batch is queued after any jobs that the delegate
///   received in the meantime.
///
/// # Progress
/// Submitting is lock-free. A batch never waits for a producer. If it reaches a queue slot that is claimed
/// but not yet written, the batch ends, and that slot's producer schedules the next one.
///
/// # Memory
/// The queue allocates nothing until the first task, then one block per `BLOCK` tasks. Blocks are freed as
/// tasks are consumed. A batch allocates only what the delegate allocates for a shared job.
///
/// # Limits
/// A producer that is preempted between claiming and writing its slot delays all later tasks. The queue holds
/// at most 268,435,455 tasks. A handler that blocks delays every other job on the delegate.
///
/// # Sharing
/// This type is not `Clone`. Share it by reference or in an `Arc`.
///
/// # Dropping
/// Dropping the executor is equivalent to [`shutdown_now`](Self::shutdown_now), so wait for a
/// [`flush`](Self::flush) first. Without a [reject handler](Builder::on_rejected), queued tasks are silently
/// dropped.
pub struct BatchingExecutor<T: Send + 'static, const BLOCK: usize = DEFAULT_BLOCK> {
    core: Arc<Core<T, BLOCK>>,
    handle: Arc<dyn SharedJob>,
}

impl<T: Send + 'static> BatchingExecutor<T> {
    /// Returns a builder for an executor that calls `handler` with each task.
    ///
    /// A panic in the handler fails only the current task. See [`Builder::on_failure`].
    pub fn builder(handler: impl FnMut(T) + Send + 'static) -> Builder<T> {
        Builder::new(handler)
    }

    /// Returns a builder that uses a [`Handler`], which is also notified at the end of each batch.
    pub fn handled_by(handler: impl Handler<T> + 'static) -> Builder<T> {
        Builder::handled_by(handler)
    }
}

impl<T: Send + 'static, const BLOCK: usize> BatchingExecutor<T, BLOCK> {
    /// Queues a task.
    ///
    /// Can be called from any thread, and from inside the handler. If the delegate runs jobs inline, the task
    /// may run before this method returns.
    ///
    /// # Errors
    /// Returns the task in [`Rejected`] if the executor is closed, the queue is full, the delegate rejects
    /// the batch, or the call is made from inside the reject handler. Tasks that other threads queued for a
    /// rejected batch are passed to the reject handler instead.
    #[inline]
    pub fn submit(&self, task: T) -> Result<(), Rejected<T>> {
        self.core.submit(task, &self.handle)
    }

    /// Queues several tasks in order, amortizing the cost of synchronization.
    ///
    /// Tasks are queued in contiguous groups of up to 64. Each group takes the three atomic operations that
    /// [`submit`](Self::submit) takes for one task. On success, `tasks` is left empty and keeps its capacity.
    ///
    /// ```
    /// use folio_executor::BatchingExecutor;
    /// use folio_sync::test_util::ManualExecutor;
    ///
    /// let (tx, rx) = std::sync::mpsc::channel();
    /// let worker = ManualExecutor::new();
    /// let writer = BatchingExecutor::builder(move |line| tx.send(line).unwrap()).build(worker.clone())?;
    /// writer.submit_all(&mut vec!["one", "two"])?;
    /// worker.run_all();
    /// assert_eq!(rx.try_iter().collect::<Vec<_>>(), ["one", "two"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns an error if the executor is closed, the queue is full, or the call is made from inside the
    /// reject handler. Tasks accepted before the error are unaffected, and the rest remain in `tasks`.
    ///
    /// A rejection by the delegate is not returned as an error. The accepted tasks are passed to the reject
    /// handler instead.
    #[inline]
    pub fn submit_all(&self, tasks: &mut Vec<T>) -> Result<(), RejectReason> {
        self.core.submit_all(tasks, &self.handle)
    }

    /// Returns a future that completes once all previously submitted tasks have run or been rejected.
    ///
    /// The flush covers the tasks submitted before this call, regardless of when it is first polled.
    ///
    /// # Memory
    /// Makes three small allocations and adds an entry to the list of pending flushes.
    ///
    /// # Progress
    /// Briefly locks that list. A batch takes the same lock when it ends, but only if a flush is pending.
    pub fn flush(&self) -> Flush {
        let core = Arc::clone(&self.core);
        let (flush, done) = Flush::new(Box::new(move || core.is_inside()));
        self.on_flushed(done);
        flush
    }

    /// Calls `done` once all previously submitted tasks have run or been rejected.
    ///
    /// If no tasks are pending, `done` is called immediately on this thread. Otherwise the thread that ends
    /// the batch calls it, with no locks held. It must not block. If it panics, the panic is passed to
    /// [`on_failure`](Builder::on_failure).
    ///
    /// # Memory
    /// Allocates once, unless `done` captures nothing, and adds an entry to the list of pending flushes.
    ///
    /// # Progress
    /// Same as [`flush`](Self::flush).
    pub fn flush_with(&self, done: impl FnOnce() + Send + 'static) {
        self.on_flushed(Box::new(done));
    }

    fn on_flushed(&self, done: Box<dyn FnOnce() + Send>) {
        if let Some(done) = self.core.waiters.add(&self.core.queue, done) {
            self.core.complete_flush(done);
        }
    }

    /// Stops accepting new tasks.
    ///
    /// Tasks that are already queued still run. Use [`flush`](Self::flush) to wait for them.
    ///
    /// # Memory
    /// Does not allocate.
    ///
    /// # Progress
    /// Wait-free: one atomic operation.
    pub fn close(&self) {
        self.core.close();
    }

    /// Stops accepting new tasks and passes queued tasks to the reject handler.
    ///
    /// If a batch is running, it finishes its current task and then rejects the rest. If a batch is scheduled
    /// but has not started, it is cancelled and this call rejects its tasks.
    ///
    /// # Memory
    /// Allocates nothing for the tasks. Queue blocks are freed as their tasks are rejected.
    ///
    /// # Progress
    /// Does not wait for a running batch. If none is running, the calling thread runs the reject handler for
    /// each queued task and completes pending flushes.
    pub fn shutdown_now(&self) {
        self.core.shut();
    }

    /// Returns `true` if called from this executor's handler or reject handler, or from a job on its
    /// delegate.
    ///
    /// This includes a job that the thread steals while one of those is blocked. Blocking on a flush in any
    /// of these contexts would deadlock.
    pub fn is_inside(&self) -> bool {
        self.core.is_inside()
    }

    /// Returns `true` if called from the handler or reject handler, excluding stolen jobs.
    pub(crate) fn is_current(&self) -> bool {
        self.core.is_current()
    }

    /// Returns `true` if the executor has been closed or shut down.
    pub fn is_closed(&self) -> bool {
        self.core.queue.word().has(CLOSED)
    }

    /// Returns the number of queued tasks, including those in the running batch.
    pub fn queued(&self) -> usize {
        self.core.queue.word().pending() as usize
    }

    /// Returns the total weight of the queued tasks, or 0 if [`Builder::max_queued_weight`] is not set.
    pub fn queued_weight(&self) -> u64 {
        // Relaxed: the counter publishes no other data.
        self.core.queued_weight.load(Ordering::Relaxed)
    }
}

impl<T: Send + 'static, const BLOCK: usize> Drop for BatchingExecutor<T, BLOCK> {
    fn drop(&mut self) {
        self.core.shut();
    }
}

impl<T: Send + 'static, const BLOCK: usize> fmt::Debug for BatchingExecutor<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchingExecutor")
            .field("queued", &self.queued())
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}

/// The validated limits of an executor.
#[derive(Clone, Copy, Debug)]
struct Limits {
    max_items: u32,
    /// `u64::MAX` means unlimited.
    max_weight: u64,
    max_queued: u32,
    max_queued_weight: Option<u64>,
    linger: Linger,
}

/// Runs the tasks of a [`BatchingExecutor`] and is notified at the end of each batch.
///
/// ```
/// use folio_executor::{BatchingExecutor, Handler};
/// use folio_sync::test_util::ManualExecutor;
///
/// /// Buffers lines and syncs once per batch.
/// struct Writer {
///     unsynced: Vec<&'static str>,
///     log: std::sync::mpsc::Sender<usize>,
/// }
///
/// impl Handler<&'static str> for Writer {
///     fn run(&mut self, line: &'static str) {
///         self.unsynced.push(line);
///     }
///
///     fn batch_ended(&mut self) {
///         self.log.send(self.unsynced.drain(..).count()).unwrap();
///     }
/// }
///
/// let (log, synced) = std::sync::mpsc::channel();
/// let worker = ManualExecutor::new();
/// let writer = BatchingExecutor::handled_by(Writer { unsynced: Vec::new(), log }).build(worker.clone())?;
/// writer.submit("one")?;
/// writer.submit("two")?;
/// worker.run_all();
/// assert_eq!(synced.try_iter().collect::<Vec<_>>(), [2]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait Handler<T>: Send {
    /// Runs one task. A panic fails that task only.
    fn run(&mut self, task: T);

    /// Performs per-batch work, such as a sync, after the last task of a non-empty batch.
    ///
    /// Called before a flush of these tasks completes and before the next batch starts, even if the executor
    /// is shut down during the batch. A panic is passed to [`on_failure`](Builder::on_failure).
    fn batch_ended(&mut self) {}
}

/// Adapts a closure to [`Handler`].
struct Closure<F>(F);

impl<T, F: FnMut(T) + Send> Handler<T> for Closure<F> {
    #[inline]
    fn run(&mut self, task: T) {
        (self.0)(task);
    }
}

/// Identifies the user code that panicked in a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Part {
    /// The handler panicked while running a task. The task counts as run.
    Task,
    /// [`Handler::batch_ended`] panicked. The batch's tasks count as run.
    BatchEnd,
    /// The [weigher](Builder::weigh) panicked. The task gets a weight of 0.
    Weigher,
    /// The [reject handler](Builder::on_rejected) panicked. The task counts as rejected.
    RejectHandler,
    /// A method or the destructor of the delegate executor panicked.
    Delegate,
    /// A flush callback or waker panicked.
    Flush,
}

/// A panic in user code that a [`BatchingExecutor`] caught.
#[derive(Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The code that panicked.
    pub part: Part,
    /// The panic payload.
    pub payload: unwind::Payload,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} panicked: {}", self.part, unwind::message(&*self.payload))
    }
}

/// The error returned by [`Builder::build`] for invalid settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigError {
    /// [`Builder::max_queued`] is 0 or greater than 268,435,455. Contains the invalid value.
    MaxQueued(usize),
    /// [`Builder::max_queued_weight`] is set without [`Builder::weigh`].
    NoWeigher,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MaxQueued(given) => {
                write!(f, "`max_queued` must be between 1 and {MOST}, not {given}")
            }
            Self::NoWeigher => f.write_str("`max_queued_weight` requires a weigher; set one with `weigh`"),
        }
    }
}

impl std::error::Error for ConfigError {}

/// Configures and builds a [`BatchingExecutor`].
#[must_use = "a builder does nothing until `build` is called"]
pub struct Builder<T, const BLOCK: usize = DEFAULT_BLOCK> {
    max_items: usize,
    max_weight: u64,
    max_queued: usize,
    max_queued_weight: u64,
    linger: Linger,
    weigh: Option<Weigher<T>>,
    failed: Box<dyn Fn(Failure) + Send + Sync>,
    handlers: Handlers<T>,
}

impl<T: Send + 'static, const BLOCK: usize> Builder<T, BLOCK> {
    /// Creates a builder with default settings for an executor that calls `handler` with each task.
    ///
    /// Each queue block holds `BLOCK` tasks. `BLOCK` must be a power of two no greater than 65,536, which is
    /// checked at compile time.
    pub fn new(handler: impl FnMut(T) + Send + 'static) -> Self {
        Self::handled_by(Closure(handler))
    }

    /// Creates a builder that uses a [`Handler`], which is also notified at the end of each batch.
    ///
    /// See [`new`](Self::new) for the requirements on `BLOCK`.
    pub fn handled_by(handler: impl Handler<T> + 'static) -> Self {
        Self {
            max_items: 1024,
            max_weight: 5 << 20,
            max_queued: MOST as usize,
            max_queued_weight: 0,
            linger: Linger::default(),
            weigh: None,
            failed: Box::new(|_| ()),
            handlers: Handlers { run: Box::new(handler), reject: Box::new(drop) },
        }
    }

    /// Sets the maximum number of tasks per batch.
    ///
    /// 0 and 1 both disable batching. Defaults to 1024.
    pub fn max_items(mut self, tasks: usize) -> Self {
        self.max_items = tasks;
        self
    }

    /// Sets the total task [weight](Self::weigh) at which a batch ends.
    ///
    /// The task that reaches or exceeds the limit is part of the batch. 0 means unlimited. Defaults to
    /// 5,242,880, which is 5 MiB if weights are in bytes.
    pub fn max_weight(mut self, weight: u64) -> Self {
        self.max_weight = weight;
        self
    }

    /// Sets the weigher, a function that returns a task's weight, such as its size in bytes.
    ///
    /// The weigher is called on the submitting thread. Weights are capped at 2^62 - 1. By default, every task
    /// has a weight of 0.
    pub fn weigh(mut self, weigh: impl Fn(&T) -> u64 + Send + Sync + 'static) -> Self {
        self.weigh = Some(Box::new(weigh));
        self
    }

    /// Sets the maximum number of queued tasks, including those in the running batch.
    ///
    /// Submissions over the limit fail with [`RejectReason::Full`]. Must be between 1 and 268,435,455.
    /// Defaults to 268,435,455.
    pub fn max_queued(mut self, tasks: usize) -> Self {
        self.max_queued = tasks;
        self
    }

    /// Sets the maximum total weight of the queued tasks.
    ///
    /// Submissions over the limit fail with [`RejectReason::Full`], except that a task of any weight is
    /// accepted while the queued weight is 0. A limit requires a [weigher](Self::weigh). Defaults to 0, which
    /// means unlimited.
    pub fn max_queued_weight(mut self, weight: u64) -> Self {
        self.max_queued_weight = weight;
        self
    }

    /// Sets how long the executor pauses after a small batch.
    ///
    /// Defaults to [`Linger::default`].
    pub fn linger(mut self, linger: Linger) -> Self {
        self.linger = linger;
        self
    }

    /// Sets the reject handler, which receives tasks that were accepted but will never run.
    ///
    /// This happens on shutdown, and when the delegate rejects or drops a batch. The handler is called with
    /// one task at a time, in order, on the thread that detects the rejection. By default, the tasks are
    /// dropped.
    pub fn on_rejected(mut self, handler: impl FnMut(Rejected<T>) + Send + 'static) -> Self {
        self.handlers.reject = Box::new(handler);
        self
    }

    /// Sets the callback that receives panics caught in user code.
    ///
    /// By default, only the process's panic hook reports them.
    pub fn on_failure(mut self, sink: impl Fn(Failure) + Send + Sync + 'static) -> Self {
        self.failed = Box::new(sink);
        self
    }

    /// Builds an executor that runs its batches on `delegate`.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if `max_queued` is out of range, or if `max_queued_weight` is set without a
    /// weigher.
    pub fn build(
        self,
        delegate: impl SerialExecutor + 'static,
    ) -> Result<BatchingExecutor<T, BLOCK>, ConfigError> {
        let max_queued = u32::try_from(self.max_queued)
            .ok()
            .filter(|tasks| (1..=MOST).contains(tasks))
            .ok_or(ConfigError::MaxQueued(self.max_queued))?;
        if self.max_queued_weight > 0 && self.weigh.is_none() {
            return Err(ConfigError::NoWeigher);
        }
        let limits = Limits {
            max_items: u32::try_from(self.max_items).unwrap_or(u32::MAX).max(1),
            max_weight: if self.max_weight == 0 { u64::MAX } else { self.max_weight },
            max_queued,
            max_queued_weight: (self.max_queued_weight > 0).then_some(self.max_queued_weight),
            linger: self.linger,
        };
        let core = Arc::new(Core {
            queue: Queue::new(),
            limits,
            weigh: self.weigh,
            failed: self.failed,
            delegate: Delegate::new(delegate),
            queued_weight: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            waiters: flush::Waiters::default(),
            handlers: UnsafeCell::new(self.handlers),
        });
        let handle = arc_dyn!(Batches(Arc::clone(&core)) => dyn SharedJob);
        Ok(BatchingExecutor { core, handle })
    }
}

impl<T, const BLOCK: usize> fmt::Debug for Builder<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("max_items", &self.max_items)
            .field("max_weight", &self.max_weight)
            .field("max_queued", &self.max_queued)
            .field("max_queued_weight", &self.max_queued_weight)
            .field("linger", &self.linger)
            .finish_non_exhaustive()
    }
}
