//! Decides whether a completion runs inline, is deferred or is queued.
//!
//! # Guarantees
//! * An inline completion costs a thread-local counter update and a call. It needs no allocation, atomic
//!   operation or lock.
//! * Every completion has exactly one outcome: it runs, it is returned to the caller, or its `refused` method
//!   is called.
//! * The depth limit counts all nested completions on a thread, across completers. The depth is restored
//!   after a panic.
//! * Completions are unordered. An inline completion can overtake a deferred or queued one.
//!
//! # Protocol
//! `complete` runs the completion inline if the policy allows it and the thread is below the depth limit.
//! Otherwise a completer with a [`trampoline`] defers the completion. Every completer drains the deferred
//! completions after it has run a thread's outermost completion.
//!
//! Any other completer stores the completion in a slot and submits a job that refers to the slot. Then:
//!
//! * If the executor rejects the job, `complete` takes the completion back and returns it.
//! * If the job runs on a thread below the limit, it runs the completion. A panic is caught and reported.
//! * If the job runs on a thread at the limit, it counts the attempt and requeues the completion on the
//!   serial executor.
//! * If requeueing fails, the attempts run out, or the job is dropped without running, `refused` is called.
//!
//! The slot's lock ensures that only one thread takes the completion, and that thread decides the outcome.
//!
//! # Orderings
//! The [`Counts`] counters are Relaxed, because they publish no other data. The executor's handoff and the
//! slot's lock make the caller's writes visible to a queued completion.
//!
//! # Limits
//! A completion is rejected once its job has run 16 times on a thread at the depth limit. This happens if the
//! executors run jobs inline, so that the completion never reaches a fresh stack.

use std::fmt;

use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::unwind::{self, Payload};
use folio_sync::{Arc, Executor, Job, RejectReason, Rejected, SerialExecutor, arc_dyn};

use crate::builder::{Builder, TrampolineBuilder};
use crate::completion::Completion;
use crate::depth::{self, Level};
use crate::spawner::Spawner;
use crate::{parcel, trampoline};

/// Determines which threads may run a completion inline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Policy {
    /// Completions run inline on any thread that calls [`InlineCompleter::complete`].
    Inline,
    /// Completions run inline only within a job of the serial executor. Otherwise they are queued on it.
    Affine,
}

/// The outcome of a successful call to [`InlineCompleter::complete`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Completed {
    /// The completion ran inline.
    Ran,
    /// The completion ran inline and panicked.
    ///
    /// The result counts as delivered. The panic was passed to [`Builder::on_panic`].
    Panicked,
    /// The completion was queued. Either it runs on an executor, or [`Completion::refused`] is called.
    Queued,
    /// The completion was deferred. It runs on this thread when the outermost completion returns.
    Deferred,
}

/// Cumulative statistics of a completer. Successful inline and deferred completions are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// The number of completions queued on an executor.
    pub queued: u64,
    /// The number of times a queued completion was picked up by a thread already at the depth limit.
    ///
    /// The completion is then requeued on the serial executor, or rejected on the 16th attempt.
    pub landed_at_limit: u64,
    /// The number of completions rejected after being queued.
    pub refused: u64,
    /// The number of panics caught.
    pub panics: u64,
}

/// Runs completions on the calling thread up to a nesting limit, and defers or queues the others.
///
/// The policy, depth limit and executors are fixed at construction. Clones share the same state.
///
/// ```
/// use folio_completer::{Completed, InlineCompleter};
///
/// let completer = InlineCompleter::trampoline();
/// let completed = completer.complete(|| println!("done")).expect("below the depth limit");
/// assert_eq!(completed, Completed::Ran);
/// ```
///
/// # Memory
/// A queued completion keeps its completer, and therefore the executors, alive until it is run or dropped. An
/// executor that neither runs nor drops its queued jobs is leaked through this reference cycle.
#[derive(Clone)]
pub struct InlineCompleter {
    policy: Policy,
    limit: u32,
    shared: Arc<Shared>,
}

impl InlineCompleter {
    /// Creates a completer that needs no executor and keeps every completion on its thread.
    ///
    /// A completion over the depth limit is *deferred*: it runs when the thread's outermost completion returns,
    /// before the call that ran the outermost completion does. A completion must therefore never wait for a
    /// deferred one. The policy is [`Policy::Inline`].
    ///
    /// ```
    /// use folio_completer::{InlineCompleter, current_depth};
    ///
    /// fn count_down(completer: InlineCompleter, remaining: u32) {
    ///     assert!(current_depth() <= completer.depth_limit());
    ///     if remaining > 0 {
    ///         let next = completer.clone();
    ///         completer.complete(move || count_down(next, remaining - 1)).expect("the queue has capacity");
    ///     }
    /// }
    ///
    /// count_down(InlineCompleter::trampoline(), 1_000_000);
    /// ```
    pub fn trampoline() -> Self {
        Self::builder_with_trampoline().build()
    }

    /// Returns a builder for a completer with a [trampoline](Self::trampoline).
    pub fn builder_with_trampoline() -> TrampolineBuilder {
        TrampolineBuilder::new()
    }

    /// Returns a builder for a completer with the given policy and serial executor.
    ///
    /// `serial` runs all completions under [`Policy::Affine`], and is the fallback for overflow under
    /// [`Policy::Inline`]. It must not run jobs inside `submit`, because a completion over the depth limit
    /// needs a fresh stack.
    pub fn builder(policy: Policy, serial: impl SerialExecutor + 'static) -> Builder {
        Builder::new(policy, arc_dyn!(serial => dyn SerialExecutor))
    }

    /// Returns a builder for an [inline](Policy::Inline) completer that queues completions by calling `spawn`.
    ///
    /// `spawn` must arrange for [`Job::run`] to be called on a fresh stack, such as in a new task or thread.
    /// Its return value, typically a join handle, is dropped. If the job is dropped without running, as when
    /// a runtime shuts down, [`Completion::refused`] is called. Rayon's global pool is not started.
    ///
    /// ```
    /// use folio_completer::{Completed, InlineCompleter};
    ///
    /// let runtime = tokio::runtime::Runtime::new()?;
    /// let handle = runtime.handle().clone();
    /// let completer = InlineCompleter::builder_with_spawner(move |job| handle.spawn(async { job.run() }))
    ///     .depth_limit(1)
    ///     .build();
    ///
    /// let (tx, rx) = std::sync::mpsc::channel();
    /// let inner = completer.clone();
    /// completer.complete(move || {
    ///     let nested = inner.complete(move || tx.send(tokio::task::try_id().is_some()).unwrap());
    ///     assert_eq!(nested.unwrap(), Completed::Queued);
    /// })?;
    /// assert!(rx.recv()?, "the nested completion ran in a task");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder_with_spawner<R>(spawn: impl Fn(Job) -> R + Send + Sync + 'static) -> Builder {
        let spawner = arc_dyn!(Spawner(move |job| drop(spawn(job))) => dyn SerialExecutor);
        Builder::new(Policy::Inline, Arc::clone(&spawner)).overflow(spawner)
    }

    /// Creates a completer with [`Policy::Inline`] and default settings.
    ///
    /// # Threads
    /// With the `rayon` feature, this starts rayon's global pool if needed. See [`Builder::build`].
    pub fn inline(serial: impl SerialExecutor + 'static) -> Self {
        Self::builder(Policy::Inline, serial).build()
    }

    /// Creates a completer with [`Policy::Affine`], which runs completions only on `serial`.
    pub fn affine(serial: impl SerialExecutor + 'static) -> Self {
        Self::builder(Policy::Affine, serial).build()
    }

    pub(crate) fn new(shared: Shared) -> Self {
        Self { policy: shared.policy, limit: shared.limit, shared: Arc::new(shared) }
    }

    /// Runs `completion` inline if the policy and depth limit allow it, or else defers or queues it.
    ///
    /// Returns whether the completion ran, panicked, was deferred or was queued. Because it may run before this
    /// call returns, mark the operation as pending *first*, and do not hold a lock that a completion might
    /// need. A panic in the completion is caught.
    ///
    /// If it is the thread's outermost completion, this call also runs all completions that a
    /// [trampoline](Self::trampoline) defers meanwhile. Their panics do not affect the returned value.
    ///
    /// # Errors
    /// Returns the completion, without running it, if the executor rejects it or the thread has reached
    /// [`max_deferred`](TrampolineBuilder::max_deferred). The submission is not retried. Call
    /// [`Completion::refused`] on the returned value to release its resources and fail the operation.
    ///
    /// # Panics
    /// Panics if the executor's `submit` panics. If unwinding drops the job before it has run,
    /// [`Completion::refused`] is called.
    ///
    /// # Memory
    /// Running inline does not allocate. Queueing allocates a slot for the completion and a job. Deferring
    /// boxes the completion, and adds it to a queue that is freed when the outermost completion returns.
    ///
    /// # Progress
    /// Running inline is wait-free, apart from the completions themselves.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "the compiler would keep this call in a recursive chain")]
    pub fn complete<C: Completion>(&self, completion: C) -> Result<Completed, Rejected<C>> {
        let allowed = match self.policy {
            Policy::Inline => true,
            Policy::Affine => self.shared.serial.is_current(),
        };
        if allowed && let Some(level) = Level::enter(self.limit) {
            return Ok(self.shared.run(level, completion));
        }

        self.overflow(completion)
    }

    #[cold]
    fn overflow<C: Completion>(&self, completion: C) -> Result<Completed, Rejected<C>> {
        let shared = &self.shared;
        if let Overflow::Trampoline { max_deferred } = shared.overflow {
            trampoline::defer(completion, shared, max_deferred)?;
            return Ok(Completed::Deferred);
        }

        parcel::send(completion, shared, |job| shared.submit_overflow(job))?;

        // Relaxed: a statistic.
        shared.queued.fetch_add(1, Ordering::Relaxed);
        Ok(Completed::Queued)
    }

    /// Returns the policy that determines which threads may run completions inline.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// Returns the maximum nesting depth of completions on one thread.
    pub fn depth_limit(&self) -> u32 {
        self.limit
    }

    /// Returns the statistics shared by this completer and its clones.
    pub fn counts(&self) -> Counts {
        let shared = &self.shared;
        // Relaxed: the counters are independent and need not form a consistent snapshot.
        Counts {
            queued: shared.queued.load(Ordering::Relaxed),
            landed_at_limit: shared.landed_at_limit.load(Ordering::Relaxed),
            refused: shared.refused.load(Ordering::Relaxed),
            panics: shared.panics.load(Ordering::Relaxed),
        }
    }
}

impl fmt::Debug for InlineCompleter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InlineCompleter")
            .field("policy", &self.policy)
            .field("limit", &self.limit)
            .field("overflow", &self.shared.overflow)
            .finish_non_exhaustive()
    }
}

/// The destination of completions that cannot run inline.
pub(crate) enum Overflow {
    Trampoline {
        max_deferred: usize,
    },
    Serial,
    Given(Arc<dyn Executor>),
    #[cfg(all(feature = "rayon", not(any(loom, shuttle))))]
    Pool,
}

impl Overflow {
    /// Selects the rayon pool if it has more than one worker, and the serial executor otherwise.
    pub(crate) fn by_default() -> Self {
        #[cfg(all(feature = "rayon", not(any(loom, shuttle))))]
        if crate::pool::usable() {
            return Self::Pool;
        }
        Self::Serial
    }
}

impl fmt::Debug for Overflow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Trampoline { .. } => "Trampoline",
            Self::Serial => "Serial",
            Self::Given(_) => "Given",
            #[cfg(all(feature = "rayon", not(any(loom, shuttle))))]
            Self::Pool => "Pool",
        })
    }
}

/// State shared by a completer's clones and its deferred and queued completions.
pub(crate) struct Shared {
    policy: Policy,
    limit: u32,
    serial: Arc<dyn SerialExecutor>,
    overflow: Overflow,
    on_panic: Box<dyn Fn(Payload) + Send + Sync>,
    queued: AtomicU64,
    landed_at_limit: AtomicU64,
    refused: AtomicU64,
    panics: AtomicU64,
}

impl Shared {
    pub(crate) fn new(
        policy: Policy,
        limit: u32,
        serial: Arc<dyn SerialExecutor>,
        overflow: Overflow,
        on_panic: Box<dyn Fn(Payload) + Send + Sync>,
    ) -> Self {
        Self {
            policy,
            limit,
            serial,
            overflow,
            on_panic,
            queued: AtomicU64::new(0),
            landed_at_limit: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            panics: AtomicU64::new(0),
        }
    }

    pub(crate) fn limit(&self) -> u32 {
        self.limit
    }

    /// Runs a completion, releases `level`, and returns whether the completion panicked.
    ///
    /// If it was the thread's outermost completion, also runs the deferred completions of all completers.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "the compiler would keep this call in a recursive chain")]
    pub(crate) fn run<C: Completion>(&self, level: Level, completion: C) -> Completed {
        let result = unwind::catch(move || completion.run());
        drop(level);

        let completed = match result {
            Ok(()) => Completed::Ran,
            Err(payload) => {
                self.report(payload);
                Completed::Panicked
            }
        };

        if depth::is_drain_due() {
            trampoline::drain();
        }
        completed
    }

    /// Notifies a queued completion that it will never run.
    #[cold]
    pub(crate) fn refuse<C: Completion>(&self, completion: C, reason: RejectReason) {
        // Relaxed: a statistic.
        self.refused.fetch_add(1, Ordering::Relaxed);

        if let Err(payload) = unwind::catch(move || completion.refused(reason)) {
            self.report(payload);
        }
    }

    /// Counts a panic and passes it to `on_panic`. A panic in that callback is discarded.
    #[cold]
    pub(crate) fn report(&self, payload: Payload) {
        // Relaxed: a statistic.
        self.panics.fetch_add(1, Ordering::Relaxed);
        unwind::contained(|| (self.on_panic)(payload));
    }

    pub(crate) fn count_landed_at_limit(&self) {
        // Relaxed: a statistic.
        self.landed_at_limit.fetch_add(1, Ordering::Relaxed);
    }

    /// Submits a job to the overflow executor, or returns it in the error if it is rejected.
    fn submit_overflow(&self, job: Job) -> Result<(), Rejected<Job>> {
        match &self.overflow {
            Overflow::Trampoline { .. } => unreachable!("a trampoline creates no jobs"),
            Overflow::Serial => self.submit_to_serial(job),
            Overflow::Given(executor) => executor.submit(job),
            #[cfg(all(feature = "rayon", not(any(loom, shuttle))))]
            Overflow::Pool => crate::pool::spawn(job).or_else(|job| self.submit_to_serial(job)),
        }
    }

    /// Submits a job to the serial executor, as a continuation if called from one of that executor's jobs.
    pub(crate) fn submit_to_serial(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.serial.resubmit(job)
    }
}
