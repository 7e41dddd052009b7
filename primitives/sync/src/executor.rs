//! Executor traits and job types.

use std::cell::Cell;
use std::error::Error;
use std::fmt;

use crate::Arc;

crate::thread_local! {
    /// The number of `Job::isolate` calls on this thread's stack.
    static ISOLATION_DEPTH: Cell<u32> = Cell::new(0);
}

/// A job that can be submitted repeatedly without allocating.
///
/// Create it once as an `Arc<dyn SharedJob>` (see [`arc_dyn!`](crate::arc_dyn)) and wrap it with
/// [`Job::shared`] for each submission.
pub trait SharedJob: Send + Sync {
    /// Runs the job.
    ///
    /// `this` is the submitted handle. Clone it to submit the job again.
    fn run(&self, this: &Arc<dyn SharedJob>);

    /// Handles a submission that was dropped without running.
    ///
    /// This is called on the thread that drops the [`Job`], possibly during unwinding, so it must not panic.
    fn abandoned(&self, this: &Arc<dyn SharedJob>);

    /// Handles a submission that was passed to [`Job::abandon`]. Must not panic.
    ///
    /// The default implementation ignores the reason and calls [`abandoned`](Self::abandoned).
    fn abandoned_with(&self, this: &Arc<dyn SharedJob>, _reason: RejectReason) {
        self.abandoned(this);
    }
}

/// A unit of work for an [`Executor`].
///
/// A job runs at most once. Dropping a shared job without running it calls [`SharedJob::abandoned`].
pub struct Job(Option<Work>);

enum Work {
    Boxed(Box<dyn FnOnce() + Send>),
    Shared(Arc<dyn SharedJob>),
}

impl Job {
    /// Creates a job from a closure.
    ///
    /// # Memory
    /// Allocates once, unless the closure captures nothing.
    pub fn new(work: impl FnOnce() + Send + 'static) -> Self {
        Self(Some(Work::Boxed(Box::new(work))))
    }

    /// Creates one submission of a shared job, without allocating.
    pub fn shared(job: Arc<dyn SharedJob>) -> Self {
        Self(Some(Work::Shared(job)))
    }

    /// Runs the job on the current thread.
    ///
    /// # Panics
    /// Panics if the job panics. Executors can guard against this with
    /// [`unwind::catch`](crate::unwind::catch).
    pub fn run(mut self) {
        match self.0.take() {
            Some(Work::Boxed(work)) => work(),
            Some(Work::Shared(job)) => job.run(&job),
            None => {}
        }
    }

    /// Drops the job without running it or calling [`SharedJob::abandoned`].
    ///
    /// Use this when the submitter already knows that the job will not run, such as after a rejection.
    pub fn forget(mut self) {
        self.0 = None;
    }

    /// Drops the job without running it, passing `reason` to [`SharedJob::abandoned_with`].
    pub fn abandon(mut self, reason: RejectReason) {
        if let Some(Work::Shared(job)) = self.0.take() {
            job.abandoned_with(&job, reason);
        }
    }

    /// Calls `work`, marking it as unrelated to the jobs already running on this thread.
    ///
    /// A work-stealing pool can start a job on the stack of a blocked one. An executor for such a pool should
    /// run each job as `Job::isolate(|| job.run())`, so that it is not treated as part of the blocked job.
    ///
    /// ```
    /// use folio_sync::Job;
    ///
    /// assert_eq!(Job::isolate(Job::isolation_depth), 1);
    /// assert_eq!(Job::isolation_depth(), 0);
    /// ```
    pub fn isolate<R>(work: impl FnOnce() -> R) -> R {
        struct Restore(u32);

        impl Drop for Restore {
            fn drop(&mut self) {
                let _updated = ISOLATION_DEPTH.try_with(|depth| depth.set(self.0));
            }
        }

        let _restore = ISOLATION_DEPTH.try_with(|depth| Restore(depth.replace(depth.get() + 1)));
        work()
    }

    /// Returns the number of [`isolate`](Self::isolate) calls on this thread's stack.
    ///
    /// A serial executor that runs on a work-stealing pool should be [current](SerialExecutor::is_current)
    /// only at the depth at which its job started.
    #[inline]
    pub fn isolation_depth() -> u32 {
        ISOLATION_DEPTH.try_with(Cell::get).unwrap_or(0)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if let Some(Work::Shared(job)) = self.0.take() {
            job.abandoned(&job);
        }
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Some(Work::Boxed(_)) => "Job::Boxed",
            Some(Work::Shared(_)) => "Job::Shared",
            None => "Job::Taken",
        })
    }
}

/// Runs submitted jobs on any thread, possibly including the submitting thread.
///
/// Submitting a job happens-before running it. An accepted job either runs once or is dropped without
/// running.
pub trait Executor: Send + Sync {
    /// Submits a job to run immediately or later.
    ///
    /// # Errors
    /// Returns the job in [`Rejected`], without running it, if the executor is full, is closed or temporarily
    /// refuses it.
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>>;
}

/// An executor that runs jobs one at a time, in submission order.
pub trait SerialExecutor: Executor {
    /// Returns `true` if the current thread is running a job of this executor.
    fn is_current(&self) -> bool;

    /// Submits a continuation of the currently running job.
    ///
    /// The continuation runs after all previously submitted jobs. It reuses the running job's queue slot, so
    /// a bounded executor accepts it even when full. A closed executor that is still draining its queue
    /// should also accept it.
    ///
    /// Outside a job of this executor, this is equivalent to [`submit`](Executor::submit). The default
    /// implementation always calls `submit`.
    ///
    /// # Errors
    /// Returns the job in [`Rejected`], without running it, if the executor is shut down or temporarily
    /// refuses it.
    fn resubmit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.submit(job)
    }
}

impl<E: Executor + ?Sized> Executor for Arc<E> {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        (**self).submit(job)
    }
}

impl<E: SerialExecutor + ?Sized> SerialExecutor for Arc<E> {
    fn is_current(&self) -> bool {
        (**self).is_current()
    }

    fn resubmit(&self, job: Job) -> Result<(), Rejected<Job>> {
        (**self).resubmit(job)
    }
}

/// The reason a submission was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RejectReason {
    /// The queue is at capacity. Retry after some queued work completes.
    Full,
    /// The receiver is closed or shut down and will reject all further submissions.
    Closed,
    /// The receiver cannot accept the submission at the moment. A retry may succeed.
    Refused,
    /// The queue is at capacity, and the caller cannot wait because its own thread has to free capacity.
    WouldDeadlock,
}

impl fmt::Display for RejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "the queue is full",
            Self::Closed => "closed",
            Self::Refused => "refused",
            Self::WouldDeadlock => {
                "the queue is full, and waiting on the executor's own thread would deadlock"
            }
        })
    }
}

impl Error for RejectReason {}

/// An error that returns a rejected value to the caller unchanged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Rejected<T> {
    /// The rejected value.
    pub value: T,
    /// The reason for the rejection.
    pub reason: RejectReason,
}

impl<T> Rejected<T> {
    /// Creates an error that holds the rejected `value`.
    pub fn new(value: T, reason: RejectReason) -> Self {
        Self { value, reason }
    }

    /// Consumes the error and returns the rejected value.
    pub fn into_inner(self) -> T {
        self.value
    }

    /// Maps the rejected value with `f`, keeping the reason.
    pub fn map<U>(self, f: impl FnOnce(T) -> U) -> Rejected<U> {
        Rejected { value: f(self.value), reason: self.reason }
    }
}

impl<T> fmt::Debug for Rejected<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rejected").field("reason", &self.reason).finish_non_exhaustive()
    }
}

impl<T> fmt::Display for Rejected<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "submission rejected: {}", self.reason)
    }
}

impl<T> Error for Rejected<T> {}
