//! The public API of the batching executor.

mod budget;
mod builder;
mod callbacks;
mod capacity;
pub(crate) mod channel;
mod core;
mod delay;
mod delegate;
mod finish;
mod flush;
mod flush_list;
mod frame;
mod handler;
mod handlers;
mod lane;
mod linger;
mod outcome;
mod permit;
#[cfg(any(feature = "futures-sink", feature = "tower-service"))]
mod reservation;
mod resting;
mod runner;
mod sender;
#[cfg(feature = "tower-service")]
mod service;
#[cfg(feature = "futures-sink")]
mod sink;
mod streaming;
mod submit;
mod submit_async;
mod wait;
mod waiter;

use std::error::Error;
use std::fmt;

use folio_sync::atomic::Ordering;
use folio_sync::{RejectReason, Rejected};

use self::capacity::Capacity;
use self::core::Core;
use self::flush::Entry;
use self::flush_list::Until;
pub use builder::{Builder, ConfigError};
pub use flush::{Flush, WaitError, WouldDeadlock};
pub(crate) use frame::Frame;
pub use handler::{Failure, Handler, Part, TryHandler};
pub use lane::Lane;
pub use linger::Linger;
pub use outcome::{FinishError, TryFinish};
pub use permit::{OwnedPermit, Permit};
pub use sender::Sender;
#[cfg(feature = "tower-service")]
pub use service::SenderService;
#[cfg(feature = "futures-sink")]
pub use sink::SenderSink;

/// The default number of tasks per queue block.
pub const DEFAULT_BLOCK: usize = 128;

/// Runs tasks from many producers in batches on a serial executor.
///
/// Tasks are values of type `T`, passed in order to one handler. The handler runs on a serial executor called
/// the *delegate*, using one job per batch. Submitting a task to an idle `BatchingExecutor` schedules a
/// batch, and later tasks join that batch or a following one. See [`Handler`] for an example, and
/// [`channel`](crate::channel) for a consumer that awaits.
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
/// [`submit`](Self::submit) is lock-free, and a running batch never waits for it. If the batch reaches a queue slot
/// that is claimed but not yet written, it ends, and that slot's producer schedules the next one.
///
/// A batch does take a lock while callers wait for capacity or for a flush, or to wake them. A caller that is preempted
/// while it joins or leaves such a list can therefore delay the end of a batch.
///
/// # Memory
/// The queue allocates nothing until the first task, then one block per `BLOCK` tasks. Blocks are freed as
/// tasks are consumed. A batch allocates only what the delegate allocates for a shared job, and a timer if it
/// [waits for more tasks](Builder::max_delay).
///
/// # Limits
/// A producer that is preempted between claiming and writing its slot delays all later tasks. The queue holds
/// at most 268,435,455 tasks. A handler that blocks delays every other job on the delegate.
///
/// # Sharing
/// This type is not `Clone`. Give each producer a [`lane`](Self::lane) or a [`sender`](Self::sender), or share it by
/// reference. A lane is faster for runs of tasks, but orders only its own tasks.
///
/// # Dropping
/// Unless [`finish`](Self::finish) has been called, dropping the executor is equivalent to
/// [`shutdown_now`](Self::shutdown_now), even while senders exist. Without a
/// [reject handler](Builder::on_rejected), queued tasks are then silently dropped. Senders do not keep the
/// handler alive.
pub struct BatchingExecutor<T: Send + 'static, const BLOCK: usize = DEFAULT_BLOCK> {
    sender: Sender<T, BLOCK>,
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

    /// Returns a builder for an executor that calls `handler` with each task, and stops at its first error.
    ///
    /// [`try_finish`](Self::try_finish) returns the error, and has an example. See [`TryHandler`] for what happens
    /// to the other tasks.
    pub fn try_builder<E>(handler: impl FnMut(T) -> Result<(), E> + Send + 'static) -> Builder<T>
    where
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        Builder::try_new(handler)
    }

    /// Returns a builder that uses a [`TryHandler`], which can also fail at the end of each batch.
    pub fn try_handled_by(handler: impl TryHandler<T> + 'static) -> Builder<T> {
        Builder::try_handled_by(handler)
    }
}

impl<T: Send + 'static, const BLOCK: usize> BatchingExecutor<T, BLOCK> {
    fn new(core: Core<T, BLOCK>) -> Self {
        Self { sender: Sender::new(core) }
    }

    /// Returns a cloneable handle that submits tasks to this executor.
    ///
    /// Senders do not keep the executor open. Once it is closed or dropped, they return each task as
    /// [`Closed`](RejectReason::Closed).
    pub fn sender(&self) -> Sender<T, BLOCK> {
        self.sender.share()
    }

    /// Returns a new [`Lane`], for a producer that needs only the order of its own tasks.
    ///
    /// Like a [sender](Self::sender), it does not keep the executor open.
    pub fn lane(&self) -> Lane<T, BLOCK> {
        Lane::new(self.sender())
    }

    /// Queues a task without waiting.
    ///
    /// Can be called from any thread, and from inside the handler. If the delegate runs jobs inline, the task
    /// may run before this method returns.
    ///
    /// # Errors
    /// Returns the task in [`Rejected`] if the executor is closed, the queue is full, the delegate rejects
    /// the batch, or the call is made from inside the reject handler. Tasks that other threads queued for a
    /// rejected batch are passed to the reject handler instead.
    ///
    /// The queue counts as full while other callers are waiting for capacity.
    #[inline]
    pub fn submit(&self, task: T) -> Result<(), Rejected<T>> {
        self.sender.submit(task)
    }

    /// Queues a task, waiting asynchronously while the queue is full.
    ///
    /// Completes once the task is queued, not once it has run. Works on any async runtime.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use folio_executor::BatchingExecutor;
    ///
    /// let writer = BatchingExecutor::builder(|line: u32| println!("{line}")).max_queued(2).spawn()?;
    /// for line in 0..10 {
    ///     writer.submit_async(line).await?;
    /// }
    /// writer.finish().await;
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Fairness
    /// Waiting callers receive capacity in the order in which they began to wait, and before any later caller. A
    /// heavy task therefore holds up the lighter ones after it. A task is queued when its future is next polled,
    /// so callers that have capacity at the same time can run in any order. Until then, or until the future is
    /// dropped, the capacity stays reserved.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, the task is dropped without having been queued, and its
    /// place or capacity passes to the next caller. To keep the task, use [`reserve`](Self::reserve).
    ///
    /// # Progress
    /// Lock-free while capacity is available. Waiting briefly locks the list of waiting callers.
    ///
    /// After 128 calls on one thread that did not wait, the next call yields to the runtime before it queues its
    /// task, so that a loop does not starve other async tasks. It can then be overtaken by a concurrent call, or lose
    /// against a ready branch of a `select!`, although there is capacity. [`submit`](Self::submit) never yields, and
    /// neither does a call that is polled with a [no-op waker](std::task::Waker::noop). For a
    /// [`channel`](crate::channel), the limit is 256 calls, and up to 1,024 if they come in quick succession.
    ///
    /// # Errors
    /// Returns the task in [`Rejected`] if the executor is closed, or closes during the wait. Otherwise fails
    /// like [`submit`](Self::submit), except that only a full delegate or the hard limit of 268,435,455 tasks
    /// gives [`Full`](RejectReason::Full).
    #[inline]
    pub fn submit_async(&self, task: T) -> impl Future<Output = Result<(), Rejected<T>>> + Send {
        self.sender.submit_async(task)
    }

    /// Queues a task, blocking the current thread while the queue is full.
    ///
    /// The caller waits in the same line as those of [`submit_async`](Self::submit_async), which async code
    /// should use instead. Do not block a thread that the delegate needs, such as a thread of the tokio runtime
    /// or rayon pool that it runs on: the batch may be queued for that very thread, which cannot be detected. A
    /// handler can block on an executor that has [its own thread](Builder::spawn).
    ///
    /// # Fairness
    /// Threads that call this in a tight loop take turns, because one of them can fill the queue alone. Such a thread
    /// receives its capacity in order, but may sleep for up to 10 ms before it uses it. It is woken sooner if a
    /// batch empties the queue, or if [`Handler::batch_ended`] is slow.
    ///
    /// # Errors
    /// Fails like `submit_async`. If the queue is full and the call is made from
    /// [inside](Self::is_inside) the executor, returns the task with
    /// [`WouldDeadlock`](RejectReason::WouldDeadlock) instead of blocking.
    #[inline]
    pub fn submit_blocking(&self, task: T) -> Result<(), Rejected<T>> {
        self.sender.submit_blocking(task)
    }

    /// Waits for the capacity of one task, and returns a permit to submit it.
    ///
    /// The caller keeps its task while it waits, so a timeout or another branch of a `select!` does not lose it.
    /// It waits in the same line as the callers of [`submit_async`](Self::submit_async), and yields like them.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use folio_executor::BatchingExecutor;
    ///
    /// let writer = BatchingExecutor::builder(|line: String| println!("{line}")).max_queued(2).spawn()?;
    /// let line = String::from("hello");
    /// # let cancelled = std::future::pending::<()>();
    /// tokio::select! {
    ///     permit = writer.reserve() => permit?.submit(line)?,
    ///     () = cancelled => println!("{line} was not written"),
    /// }
    /// writer.finish().await;
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Weights
    /// The task is not known yet, so this reserves no weight. It waits while the queued weight is above
    /// [`max_queued_weight`](Builder::max_queued_weight), which each such permit can then exceed by its task. Use
    /// [`reserve_for`](Self::reserve_for) to keep to the limit.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, its place or capacity passes to the next caller.
    ///
    /// # Errors
    /// Returns [`Closed`](RejectReason::Closed) if the executor is closed, or closes during the wait, and
    /// [`Refused`](RejectReason::Refused) inside the reject handler.
    pub fn reserve(&self) -> impl Future<Output = Result<Permit<'_, T, BLOCK>, RejectReason>> + Send {
        self.sender.reserve()
    }

    /// Returns a permit to submit one task, without waiting. Like [`reserve`](Self::reserve), it reserves no weight.
    ///
    /// ```
    /// use folio_executor::{BatchingExecutor, RejectReason};
    ///
    /// let writer = BatchingExecutor::builder(|line: &str| println!("{line}")).max_queued(1).spawn()?;
    /// let permit = writer.try_reserve()?.into_owned();
    /// assert_eq!(writer.try_reserve().err(), Some(RejectReason::Full));
    ///
    /// std::thread::spawn(move || permit.submit("from a thread")).join().unwrap()?;
    /// writer.finish().wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`Full`](RejectReason::Full) where `reserve` would wait, and otherwise fails like it.
    pub fn try_reserve(&self) -> Result<Permit<'_, T, BLOCK>, RejectReason> {
        self.sender.try_reserve()
    }

    /// Waits for the capacity of `task`, including its weight, and returns a permit to submit it.
    ///
    /// The task is [weighed](Builder::weigh) during this call, so the future does not borrow it, and again when it
    /// is submitted. Otherwise this is the same as [`reserve`](Self::reserve).
    ///
    /// # Errors
    /// Fails like `reserve`.
    pub fn reserve_for<'a>(
        &'a self,
        task: &T,
    ) -> impl Future<Output = Result<Permit<'a, T, BLOCK>, RejectReason>> + Send + use<'a, T, BLOCK> {
        self.sender.reserve_for(task)
    }

    /// Queues several tasks in order, amortizing the cost of synchronization.
    ///
    /// Tasks are queued in contiguous groups of up to 64. Each group takes the atomic operations that
    /// [`submit`](Self::submit) takes for one task. On success, `tasks` is left empty and keeps its capacity.
    ///
    /// ```
    /// use folio_executor::BatchingExecutor;
    ///
    /// let (tx, rx) = std::sync::mpsc::channel();
    /// let writer = BatchingExecutor::builder(move |line| tx.send(line).unwrap()).spawn()?;
    /// writer.submit_all(&mut vec!["one", "two"])?;
    /// writer.finish().wait()?;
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
        self.sender.submit_all(tasks)
    }

    /// Returns a future that completes once all previously submitted tasks have run or been rejected.
    ///
    /// The flush covers the tasks submitted before this call, regardless of when it is first polled. It starts a
    /// batch that is [waiting for more tasks](Builder::max_delay). It can also wait for some
    /// [later tasks of lanes](Lane#limits).
    ///
    /// # Memory
    /// Makes three small allocations and adds an entry to the list of pending flushes. Dropping the future
    /// frees them all.
    ///
    /// # Progress
    /// Briefly locks that list. A batch takes the same lock when it ends, but only if a flush is pending.
    pub fn flush(&self) -> Flush {
        self.sender.flush()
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
        self.sender.core.on_flushed(Until::Dropped, Box::new(done));
        self.sender.end_delay();
    }

    /// Closes the executor, and returns a future that completes once the handler has been dropped.
    ///
    /// The queued tasks run first. The handler and the reject handler are then dropped on the delegate, and the
    /// delegate is released. If the delegate is full or closed, or the executor is shut down, the thread that
    /// finds it so drops them, which can be the caller of this method. So does a caller for which
    /// [`is_inside`](Self::is_inside) is true, if nothing is queued. Await the result or call [`wait`](Flush::wait).
    /// The work goes on even if the future or the executor is dropped.
    ///
    /// Every call waits for the same event. After [`shutdown_now`](Self::shutdown_now), the tasks that have not
    /// started are rejected instead of run. A panic in a destructor is passed to
    /// [`on_failure`](Builder::on_failure). Use [`try_finish`](Self::try_finish) to learn whether the tasks
    /// succeeded.
    ///
    /// ```
    /// use std::io::{BufWriter, Write};
    ///
    /// use folio_executor::BatchingExecutor;
    ///
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("log");
    /// let mut file = BufWriter::new(std::fs::File::create(&path)?);
    /// let writer = BatchingExecutor::builder(move |line: &str| writeln!(file, "{line}").unwrap()).spawn()?;
    /// writer.submit("the last line")?;
    /// writer.finish().wait()?;
    /// assert_eq!(std::fs::read_to_string(&path)?, "the last line\n");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn finish(&self) -> Flush {
        self.sender.core.finishing.store(true, Ordering::Relaxed);
        let flush =
            Flush::new(&self.sender.core, |done| finish::begin(&self.sender.core, done).map(Entry::Finish));
        self.sender.end_delay();
        flush
    }

    /// Like [`finish`](Self::finish), but also reports whether every accepted task ran successfully.
    ///
    /// The result is a [`FinishError`] if, at any time in the executor's life, the handler returned an error or
    /// panicked, or a task went to the reject handler. Every call gets the same result.
    ///
    /// ```
    /// use folio_executor::BatchingExecutor;
    ///
    /// let parser = BatchingExecutor::try_builder(|text: &str| text.parse::<u32>().map(drop)).spawn()?;
    /// parser.submit_all(&mut vec!["1", "two", "3"])?;
    ///
    /// let error = parser.try_finish().wait().unwrap_err(); // or `try_finish().await`
    /// assert_eq!(error.to_string(), "the handler failed: invalid digit found in string");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn try_finish(&self) -> TryFinish {
        TryFinish(self.finish())
    }

    /// Stops accepting new tasks.
    ///
    /// Tasks that are already queued still run. Use [`flush`](Self::flush) to wait for them. Callers that are
    /// waiting for capacity get their tasks back.
    ///
    /// # Memory
    /// Does not allocate, unless callers are waiting for capacity.
    ///
    /// # Progress
    /// Wait-free, unless callers are waiting for capacity. It then briefly locks their list, and wakes them. A
    /// batch that is [waiting for more tasks](Builder::max_delay) is submitted to the delegate.
    pub fn close(&self) {
        self.sender.close();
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
    /// each queued task, and completes pending flushes and a pending [`finish`](Self::finish).
    pub fn shutdown_now(&self) {
        self.sender.core.shut();
        // A `finish` must not depend on a job that the released delegate has yet to run.
        finish::drop_handlers_if_ready(&self.sender.core);
    }

    /// Returns `true` if called from this executor's handler or reject handler, or from a job on its
    /// delegate.
    ///
    /// This includes a job that the thread steals while one of those is blocked, or that one of those runs
    /// [inline](crate::inline). Blocking on a flush in any of these contexts would deadlock.
    pub fn is_inside(&self) -> bool {
        self.sender.core.is_inside()
    }

    /// Returns `true` if called from the handler or reject handler, excluding stolen jobs.
    pub(crate) fn is_current(&self) -> bool {
        self.sender.core.is_current()
    }

    /// Returns `true` if the executor has been closed or shut down.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Returns the number of queued tasks, including those in the running batch.
    ///
    /// The result is capped at [`Builder::max_queued`], because a batch frees its capacity before it ends.
    /// It includes the capacity that busy [lanes](Lane#bounds) have reserved.
    pub fn queued(&self) -> usize {
        self.sender.queued()
    }

    /// Returns the total weight of the queued tasks, or 0 if [`Builder::max_queued_weight`] is not set.
    ///
    /// This includes the weight that is reserved by [permits](Permit) and busy [lanes](Lane#bounds).
    pub fn queued_weight(&self) -> u64 {
        self.sender.core.capacity().map_or(0, Capacity::weight)
    }
}

impl<T: Send + 'static, const BLOCK: usize> Drop for BatchingExecutor<T, BLOCK> {
    fn drop(&mut self) {
        if self.sender.core.finishing.load(Ordering::Relaxed) {
            return;
        }
        self.shutdown_now();
        if self.sender.core.has_senders.load(Ordering::Relaxed) {
            // Senders keep the shared state alive, and the handler may own one.
            finish::begin(&self.sender.core, Box::new(|| ()));
        }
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
