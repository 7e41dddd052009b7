//! The settings of a batching executor.

use std::error::Error;
use std::time::Duration;
use std::{fmt, io};

use folio_sync::atomic::AtomicBool;
use folio_sync::cell::UnsafeCell;
use folio_sync::timers::Timers;
use folio_sync::{Executor, Job, Rejected, SerialExecutor};

use super::capacity::Bounds;
use super::core::{Core, Weigher};
use super::delay::Delay;
use super::delegate::Delegate;
use super::finish::Finish;
use super::flush_list::Flushes;
use super::handler::{Closure, NeverFails};
use super::handlers::Handlers;
use super::resting::Resting;
use super::runner::Limits;
use super::{BatchingExecutor, DEFAULT_BLOCK, Failure, Handler, Linger, TryHandler};
use crate::OrderedExecutor;
use crate::queue::Queue;
use crate::queue::word::{Layout, MOST};

/// The error returned for invalid settings of an executor or a [`channel`](crate::channel).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigError {
    /// [`Builder::max_queued`] is 0 or greater than 268,435,455. Contains the invalid value.
    MaxQueued(usize),
    /// [`Builder::max_queued_weight`] is set without [`Builder::weigh`].
    NoWeigher,
    /// [`Builder::max_delay`] is set without [`Builder::timers`] under loom or shuttle, which have no timer thread.
    NoTimers,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MaxQueued(given) => {
                write!(f, "`max_queued` must be between 1 and {MOST}, not {given}")
            }
            Self::NoWeigher => f.write_str("`max_queued_weight` requires a weigher; set one with `weigh`"),
            Self::NoTimers => f.write_str("`max_delay` requires timers in a model; set them with `timers`"),
        }
    }
}

impl Error for ConfigError {}

/// Configures and builds a [`BatchingExecutor`].
#[must_use = "a builder does nothing until `spawn` or `build` is called"]
pub struct Builder<T, const BLOCK: usize = DEFAULT_BLOCK> {
    max_items: usize,
    max_weight: u64,
    is_weight_strict: bool,
    max_queued: usize,
    max_queued_weight: u64,
    max_delay: Duration,
    timers: Option<Box<dyn Timers>>,
    linger: Linger,
    weigh: Option<Weigher<T>>,
    failed: Box<dyn Fn(Failure) + Send + Sync>,
    handlers: Handlers<T, BLOCK>,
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
        Self::with_handlers(Handlers::new(Box::new(NeverFails(handler))))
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
        Self::with_handlers(Handlers { is_fallible: true, ..Handlers::new(Box::new(handler)) })
    }

    fn with_handlers(handlers: Handlers<T, BLOCK>) -> Self {
        Self {
            max_items: 1024,
            max_weight: 5 << 20,
            is_weight_strict: false,
            max_queued: MOST as usize,
            max_queued_weight: 0,
            max_delay: Duration::ZERO,
            timers: None,
            linger: Linger::default(),
            weigh: None,
            failed: Box::new(|_| ()),
            handlers,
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
    /// The task that reaches or exceeds the limit is part of the batch, unless the limit is
    /// [strict](Self::strict_max_weight). 0 means unlimited. Defaults to 5,242,880, which is 5 MiB if weights are in
    /// bytes.
    pub fn max_weight(mut self, weight: u64) -> Self {
        self.max_weight = weight;
        self
    }

    /// Sets whether a task that would take its batch beyond [`max_weight`](Self::max_weight) starts the next batch.
    ///
    /// A batch then exceeds the limit only if it has one task, as a service with a limit on its requests needs.
    /// Defaults to `false`.
    pub fn strict_max_weight(mut self, is_strict: bool) -> Self {
        self.is_weight_strict = is_strict;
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
    /// Each batch that waits allocates a timer. Unless [`timers`](Self::timers) is set, the first one starts a
    /// thread, which exits once the executor and its senders have been dropped.
    pub fn max_delay(mut self, delay: Duration) -> Self {
        self.max_delay = delay;
        self
    }

    /// Sets the timers that measure [`max_delay`](Self::max_delay).
    ///
    /// Executors can share one thread through an `Arc` of `folio_executor::timers::ThreadTimers`. A timer submits the
    /// batch to the delegate, so its thread also runs the reject handler if the delegate is closed, and the batch
    /// itself if the delegate runs jobs inline. If the timers reject or drop a timer, the batch starts without further
    /// delay.
    pub fn timers(mut self, timers: impl Timers + 'static) -> Self {
        self.timers = Some(Box::new(timers));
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
    /// At the limit, [`submit`](BatchingExecutor::submit) fails with [`Full`](crate::RejectReason::Full), and
    /// [`submit_async`](BatchingExecutor::submit_async) and
    /// [`submit_blocking`](BatchingExecutor::submit_blocking) wait. A batch frees its capacity after its last
    /// task has run, and before [`Handler::batch_ended`].
    ///
    /// Must be between 1 and 268,435,455. Defaults to 268,435,455. A bound up to 8,191 is the fastest: without a
    /// weigher or a delay, it adds no atomic operation to a submission.
    pub fn max_queued(mut self, tasks: usize) -> Self {
        self.max_queued = tasks;
        self
    }

    /// Sets the maximum total weight of the queued tasks.
    ///
    /// The limit works like [`max_queued`](Self::max_queued), except that a task of any weight is accepted
    /// while the queued weight is 0, or through a [permit](super::Permit::submit). A limit requires a
    /// [weigher](Self::weigh). Defaults to 0, which means unlimited.
    pub fn max_queued_weight(mut self, weight: u64) -> Self {
        self.max_queued_weight = weight;
        self
    }

    /// Sets how long the executor pauses after a small batch.
    ///
    /// Defaults to [`Linger::default`].
    #[doc(hidden)]
    pub fn linger(mut self, linger: Linger) -> Self {
        self.linger = linger;
        self
    }

    /// Sets the reject handler, which receives tasks that were accepted but will never run.
    ///
    /// This happens on shutdown, when a [`TryHandler`] fails, and when the delegate rejects or drops a batch.
    /// The handler is called with one task at a time, in order, on the thread that detects the rejection. By
    /// default, the tasks are dropped.
    pub fn on_rejected(mut self, handler: impl FnMut(Rejected<T>) + Send + 'static) -> Self {
        self.handlers.reject = Box::new(handler);
        self
    }

    /// Sets the callback that receives panics caught in user code.
    ///
    /// The process's panic hook reports them too, and [`try_finish`](BatchingExecutor::try_finish) returns the
    /// handler's first panic.
    pub fn on_failure(mut self, sink: impl Fn(Failure) + Send + Sync + 'static) -> Self {
        self.failed = Box::new(sink);
        self
    }

    /// Builds an executor that runs its batches on a new thread.
    ///
    /// The thread exits once the executor has [finished](BatchingExecutor::finish), shut down or been dropped.
    /// To name the thread or share it between executors, pass a worker of an [`OrderedExecutor`] to
    /// [`build`](Self::build).
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::InvalidInput`] with a [`ConfigError`] if the settings are invalid, or the OS
    /// error if the thread cannot be spawned.
    pub fn spawn(mut self) -> io::Result<BatchingExecutor<T, BLOCK>> {
        let max_queued =
            self.validate().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let pool = OrderedExecutor::builder().name("folio-batch").threads(1).build()?;
        Ok(BatchingExecutor::new(self.assemble(max_queued, Some(Box::new(OwnThread(pool))))))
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
        self.build_core(Some(Box::new(delegate))).map(BatchingExecutor::new)
    }

    /// Builds the state of an executor or, without a delegate, of a channel.
    pub(super) fn build_core(
        mut self,
        delegate: Option<Box<dyn SerialExecutor>>,
    ) -> Result<Core<T, BLOCK>, ConfigError> {
        let max_queued = self.validate()?;
        Ok(self.assemble(max_queued, delegate))
    }

    /// Checks the settings, supplies timers if they are needed, and returns `max_queued`.
    fn validate(&mut self) -> Result<u32, ConfigError> {
        let max_queued = u32::try_from(self.max_queued)
            .ok()
            .filter(|tasks| (1..=MOST).contains(tasks))
            .ok_or(ConfigError::MaxQueued(self.max_queued))?;
        if self.max_queued_weight > 0 && self.weigh.is_none() {
            return Err(ConfigError::NoWeigher);
        }
        if !self.max_delay.is_zero() && self.timers.is_none() {
            self.timers = Some(default_timers().ok_or(ConfigError::NoTimers)?);
        }
        Ok(max_queued)
    }

    fn assemble(self, max_queued: u32, delegate: Option<Box<dyn SerialExecutor>>) -> Core<T, BLOCK> {
        let max_queued_weight = (self.max_queued_weight > 0).then_some(self.max_queued_weight);
        let bounded = max_queued < MOST || max_queued_weight.is_some();
        let limits = Limits {
            max_items: u32::try_from(self.max_items).unwrap_or(u32::MAX).max(1),
            max_weight: if self.max_weight == 0 { u64::MAX } else { self.max_weight },
            linger: self.linger,
        };

        // A batch cannot grow beyond the queue's bounds, so reaching them also fills it.
        let full_tasks = limits.max_items.min(max_queued);
        let full_weight = limits.max_weight.min(max_queued_weight.unwrap_or(u64::MAX));
        let timers = self.timers.filter(|_| !self.max_delay.is_zero());
        let delay =
            timers.map(|timers| Box::new(Delay::new(self.max_delay, timers, full_tasks, full_weight)));

        // A task can join the queue in one step unless something outside the queue's word must count it.
        let layout = match (&self.weigh, &delay) {
            (None, None) if bounded => Layout::bounded(max_queued),
            (None, None) => Some(Layout::UNBOUNDED),
            _ => None,
        };

        Core {
            queue: Queue::with_layout(layout.unwrap_or(Layout::NEVER_JOINABLE)),
            limits,
            delay,
            bounds: bounded.then(|| Box::new(Bounds::new(max_queued, max_queued_weight, layout.is_some()))),
            is_weight_strict: self.is_weight_strict && self.weigh.is_some(),
            weigh: self.weigh,
            failed: self.failed,
            is_channel: delegate.is_none(),
            delegate: Delegate::new(delegate),
            stop: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            has_senders: AtomicBool::new(false),
            finishing: AtomicBool::new(false),
            flushes: Flushes::default(),
            finish: Finish::default(),
            resting: Resting::default(),
            handlers: UnsafeCell::new(self.handlers),
        }
    }
}

impl<T, const BLOCK: usize> fmt::Debug for Builder<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("max_items", &self.max_items)
            .field("max_weight", &self.max_weight)
            .field("strict_max_weight", &self.is_weight_strict)
            .field("max_queued", &self.max_queued)
            .field("max_queued_weight", &self.max_queued_weight)
            .field("max_delay", &self.max_delay)
            .field("linger", &self.linger)
            .finish_non_exhaustive()
    }
}

#[cfg(not(any(loom, shuttle)))]
#[allow(clippy::unnecessary_wraps, reason = "the loom and shuttle version returns `None`")]
fn default_timers() -> Option<Box<dyn Timers>> {
    Some(Box::new(folio_sync::timers::ThreadTimers::new()))
}

#[cfg(any(loom, shuttle))]
fn default_timers() -> Option<Box<dyn Timers>> {
    None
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
