//! The settings of a batching executor.

use std::error::Error;
use std::time::Duration;
use std::{fmt, io};

use folio_sync::timers::Timers;
use folio_sync::{Executor, Job, Rejected, SerialExecutor};

use super::driver::Driver;
use super::executor::{BatchingExecutor, OnDrop};
use super::runner::{Handlers, Runner};
use super::traits::{Closure, Handler, NeverFails, TryHandler};
use crate::failure::Failure;
use crate::pool::OrderedExecutor;
use crate::producer::sender::Sender;
use crate::settings::{ConfigError, Settings};
use crate::shared::{DEFAULT_BLOCK, RejectHandler};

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
    /// [`finish`](Self::finish) returns the error, and has an example. See [`TryHandler`] for what happens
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

/// Configures and builds a [`BatchingExecutor`].
#[must_use = "a builder does nothing until `spawn` or `build` is called"]
pub struct Builder<T, const BLOCK: usize = DEFAULT_BLOCK> {
    settings: Settings<T>,
    runner: Box<dyn Runner<T, BLOCK>>,
    is_fallible: bool,
    on_rejected: Option<RejectHandler<T>>,
    thread_name: Option<String>,
    /// Cleared for a handler whose tasks gain nothing from larger batches.
    pub(crate) pauses: bool,
}

impl<T: Send + 'static, const BLOCK: usize> Builder<T, BLOCK> {
    /// Creates a builder with default settings for an executor that calls `handler` with each task.
    ///
    /// Each queue block holds up to `BLOCK` tasks. `BLOCK` must be a power of two no greater than 65,536, which is
    /// checked at compile time.
    pub fn new(handler: impl FnMut(T) + Send + 'static) -> Self {
        Self::handled_by(Closure(handler))
    }

    /// Creates a builder that uses a [`Handler`], which is also notified at the end of each batch.
    ///
    /// See [`new`](Self::new) for the requirements on `BLOCK`.
    pub fn handled_by(handler: impl Handler<T> + 'static) -> Self {
        Self::with_runner(Box::new(NeverFails(handler)), false)
    }

    /// Creates a builder for an executor that calls `handler` with each task, and stops at its first error.
    ///
    /// See [`TryHandler`] for the effects of an error, and [`new`](Self::new) for the requirements on `BLOCK`.
    pub fn try_new<E>(handler: impl FnMut(T) -> Result<(), E> + Send + 'static) -> Self
    where
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        Self::try_handled_by(Closure(handler))
    }

    /// Creates a builder that uses a [`TryHandler`], which is also notified at the end of each batch.
    ///
    /// See [`new`](Self::new) for the requirements on `BLOCK`.
    pub fn try_handled_by(handler: impl TryHandler<T> + 'static) -> Self {
        Self::with_runner(Box::new(handler), true)
    }

    fn with_runner(runner: Box<dyn Runner<T, BLOCK>>, is_fallible: bool) -> Self {
        Self {
            settings: Settings::default(),
            runner,
            is_fallible,
            on_rejected: None,
            thread_name: None,
            pauses: true,
        }
    }

    /// Sets the maximum number of tasks per batch.
    ///
    /// 0 and 1 both disable batching. Defaults to 1024.
    pub fn max_items(mut self, tasks: usize) -> Self {
        self.settings.max_items = tasks;
        self
    }

    /// Sets the maximum total [weight](Self::weigh) of a batch.
    ///
    /// A task that is heavier than the limit gets a batch of its own. 0 means unlimited. Defaults to 5,242,880, which
    /// is 5 MiB if weights are in bytes.
    pub fn max_weight(mut self, weight: u64) -> Self {
        self.settings.max_weight = weight;
        self
    }

    /// Sets how long a batch that is not full waits for more tasks.
    ///
    /// This trades latency for fewer, larger batches. The wait begins when the batch could otherwise start, and
    /// later tasks do not extend it. It ends early once the batch reaches [`max_items`](Self::max_items) or
    /// [`max_weight`](Self::max_weight), the queue is full, or the executor is flushed, closed or finished.
    /// Defaults to zero, which starts each batch as soon as possible.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use folio_executor::BatchingExecutor;
    ///
    /// let (tx, rx) = std::sync::mpsc::channel();
    /// let builder = BatchingExecutor::builder(move |row: u32| tx.send(row).unwrap());
    /// let writer = builder.max_items(100).max_delay(Duration::from_millis(5)).spawn()?;
    /// writer.submit(1)?;
    /// assert_eq!(rx.recv()?, 1); // after 5 ms, because no other task came
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// A waiting batch does not occupy the delegate, and has no job there. If the delegate is full when the
    /// batch is due, the batch waits until it is not. If the delegate is closed, the batch is rejected, so wait for
    /// [`finish`](BatchingExecutor::finish) first.
    ///
    /// # Memory
    /// Each batch that waits allocates a timer. All queues without [`timers`](Self::timers) of their own share one
    /// thread, which exits once they have been dropped.
    pub fn max_delay(mut self, delay: Duration) -> Self {
        self.settings.max_delay = delay;
        self
    }

    /// Sets the timers that measure [`max_delay`](Self::max_delay).
    ///
    /// A timer submits the batch to the delegate, so its thread also runs the reject handler if the delegate is closed,
    /// and the batch itself if the delegate runs jobs inline. If those can block, pass a
    /// `folio_executor::timers::ThreadTimers`, so that they do not delay other queues. If the timers reject or drop a
    /// timer, the batch starts without further delay.
    pub fn timers(mut self, timers: impl Timers + 'static) -> Self {
        self.settings.timers = Some(Box::new(timers));
        self
    }

    /// Sets the weigher, a function that returns a task's weight, such as its size in bytes.
    ///
    /// The weigher is called on the submitting thread. Weights are capped at 2^62 - 1. By default, every task
    /// has a weight of 0.
    pub fn weigh(mut self, weigh: impl Fn(&T) -> u64 + Send + Sync + 'static) -> Self {
        self.settings.weigher = Some(Box::new(weigh));
        self
    }

    /// Sets the maximum number of queued tasks, including those in the running batch.
    ///
    /// At the limit, [`submit`](BatchingExecutor::submit) fails with [`Full`](crate::RejectReason::Full), and
    /// [`submit_async`](BatchingExecutor::submit_async) and
    /// [`submit_blocking`](BatchingExecutor::submit_blocking) wait. A batch frees its capacity after its last
    /// task has run, and before [`Handler::batch_ended`].
    ///
    /// Must be between 1 and 268,435,455. Defaults to 65,536.
    pub fn max_queued(mut self, tasks: usize) -> Self {
        self.settings.max_queued = tasks;
        self
    }

    /// Sets the maximum total weight of the queued tasks.
    ///
    /// The limit works like [`max_queued`](Self::max_queued), except that a task of any weight is accepted
    /// while the queued weight is 0, or through a [permit](crate::Permit::submit). A limit requires a
    /// [weigher](Self::weigh). Defaults to 0, which means unlimited.
    pub fn max_queued_weight(mut self, weight: u64) -> Self {
        self.settings.max_queued_weight = weight;
        self
    }

    /// Sets the reject handler, which receives tasks that were accepted but will never run.
    ///
    /// This happens on shutdown, when a [`TryHandler`] fails, and when the delegate rejects or drops a batch.
    /// The handler is called with one task at a time, in order, on the thread that detects the rejection. By
    /// default, the tasks are dropped.
    ///
    /// With a reject handler, dropping the executor rejects its queued tasks instead of running them.
    pub fn on_rejected(mut self, handler: impl FnMut(Rejected<T>) + Send + 'static) -> Self {
        self.on_rejected = Some(Box::new(handler));
        self
    }

    /// Sets the callback that receives panics caught in user code.
    ///
    /// The process's panic hook reports them too, and later flushes return the handler's first panic.
    pub fn on_failure(mut self, sink: impl Fn(Failure) + Send + Sync + 'static) -> Self {
        self.settings.on_failure = Box::new(sink);
        self
    }

    /// Sets the name of the thread that [`spawn`](Self::spawn) starts. Defaults to `folio-batch`.
    pub fn thread_name(mut self, name: impl Into<String>) -> Self {
        self.thread_name = Some(name.into());
        self
    }

    /// Builds an executor that runs its batches on a new thread.
    ///
    /// The thread exits once the executor has [finished](BatchingExecutor::finish), shut down or been dropped.
    /// To share a thread between executors, pass a worker of an [`OrderedExecutor`] to
    /// [`build`](Self::build).
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::InvalidInput`] with a [`ConfigError`] if the settings are invalid, the same kind if
    /// the thread's name contains a NUL byte, or the OS error if the thread cannot be spawned.
    pub fn spawn(self) -> io::Result<BatchingExecutor<T, BLOCK>> {
        let name = self.thread_name.as_deref().unwrap_or("folio-batch");
        let pool = OrderedExecutor::builder().name(name).dedicated().build()?;
        let mut executor = self
            .build(OwnThread(pool))
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;

        // Nothing else would keep the program from exiting before the tasks have run.
        if executor.on_drop == OnDrop::Finish {
            executor.on_drop = OnDrop::FinishAndWait;
        }
        Ok(executor)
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
        let shared = self.settings.build(Some(Box::new(delegate)))?;
        let on_drop = if self.on_rejected.is_some() { OnDrop::Reject } else { OnDrop::Finish };

        let handlers = Handlers {
            runner: Some(self.runner),
            is_fallible: self.is_fallible,
            on_rejected: self.on_rejected.unwrap_or_else(|| Box::new(drop)),
        };
        let driver = Driver::new(shared, handlers, self.pauses);
        Ok(BatchingExecutor { sender: Sender::of_executor(driver.link()), driver, on_drop })
    }
}

impl<T, const BLOCK: usize> fmt::Debug for Builder<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.settings.debug("Builder", f)
    }
}

/// A delegate that owns a pool of one worker. Dropping it lets the worker exit.
struct OwnThread(OrderedExecutor);

impl Executor for OwnThread {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.0.workers()[0].submit(job)
    }
}

impl SerialExecutor for OwnThread {
    fn is_current(&self) -> bool {
        self.0.workers()[0].is_current()
    }
}
