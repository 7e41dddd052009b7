//! An adapter that makes any executor serial.

use std::fmt;

use folio_sync::{Executor, Job, Rejected, SerialExecutor};

use crate::failure::Failure;
use crate::frame::Frame;
use crate::handler::executor::BatchingExecutor;
use crate::queue::word::MAX_USED;

/// Runs jobs one at a time, in submission order, on any executor.
///
/// `Serial` has its own queue, and submits one job at a time to the underlying executor to drain it. Many
/// `Serial`s can share clones of one executor.
///
/// # Memory
/// Allocates like a [`BatchingExecutor`] of jobs, plus whatever the underlying executor allocates per job.
///
/// # Progress
/// Submitting is lock-free. A submission that finds the queue empty also submits to the underlying executor.
///
/// # Work stealing
/// While a job is blocked in a call such as `rayon::join`, its thread may run unrelated work.
/// [`is_current`](SerialExecutor::is_current) returns `false` in that work if it runs in [`Job::isolate`], as
/// all jobs of `RayonExecutor` and `folio-completer`'s default overflow pool do.
///
/// Closures passed directly to rayon, including parts of another job's `join` or parallel iterator, cannot be
/// distinguished from the blocked job. If they depend on `is_current`, for example for affine completions,
/// wrap either those closures or the blocking call: `Job::isolate(|| rayon::join(a, b))`.
///
/// # Dropping
/// Queued jobs are [abandoned](Job::abandon) with the reason `Closed`. A job that has already started runs to
/// completion.
pub struct Serial {
    jobs: BatchingExecutor<Job>,
}

impl Serial {
    /// Creates a serial executor that runs its jobs on `executor`.
    ///
    /// If a job panics, the panic is passed to `failed` and the next job runs.
    #[allow(clippy::missing_panics_doc, reason = "the fixed settings are valid")]
    pub fn new(executor: impl Executor + 'static, failed: impl Fn(Failure) + Send + Sync + 'static) -> Self {
        let mut builder = BatchingExecutor::builder(Job::run);
        builder.pauses = false;

        // Jobs carry completions, which must not be refused.
        let jobs = builder
            .max_queued(MAX_USED as usize)
            .on_rejected(|rejected| rejected.value.abandon(rejected.reason))
            .on_failure(failed)
            .build(Below(executor))
            .expect("the fixed settings are valid");
        Self { jobs }
    }
}

impl Executor for Serial {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.jobs.submit(job)
    }
}

impl SerialExecutor for Serial {
    fn is_current(&self) -> bool {
        Frame::is_current(self.jobs.identity())
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Serial").field("queued", &self.jobs.queued()).finish_non_exhaustive()
    }
}

/// Presents the underlying executor as a `SerialExecutor` that is never current.
///
/// The executor need not be serial, because the queue's turn already prevents batches from overlapping.
struct Below<E>(E);

impl<E: Executor> Executor for Below<E> {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.0.submit(job)
    }
}

impl<E: Executor> SerialExecutor for Below<E> {
    fn is_current(&self) -> bool {
        false
    }
}
