//! The `Executor` adapter for tokio.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;

use folio_sync::{Arc, Executor, Job, Mutex, RejectReason, Rejected, unwind};

folio_sync::thread_local! {
    /// Set while `submit` spawns a task, and cleared if the runtime drops the task during that call.
    ///
    /// Tokio has no shutdown query, but a runtime that has shut down drops new tasks inside `spawn`.
    static SPAWNING: Cell<bool> = Cell::new(false);
}

/// Jobs that have not started, oldest first.
///
/// The queue uses a lock because a failed `submit` must remove its own job from the middle.
#[derive(Default)]
struct Queue {
    jobs: VecDeque<(u64, Job)>,
    next_id: u64,
}

/// The task that was spawned for job `id`. It abandons its jobs if it is dropped without running.
struct Task {
    queue: Option<Arc<Mutex<Queue>>>,
    id: u64,
}

impl Task {
    /// Passes the oldest job to `handle`, and then any others up to job `id`. Later calls do nothing.
    ///
    /// An earlier job's task may be stuck behind a busy worker, so this task's job must not depend on it.
    fn take_jobs(&mut self, handle: fn(Job)) {
        let Some(queue) = self.queue.take() else { return };
        let mut next = queue.lock().jobs.pop_front();
        while let Some((_, job)) = next {
            unwind::contained(|| handle(job));
            let jobs = &mut queue.lock().jobs;
            next = if jobs.front().is_some_and(|(id, _)| *id <= self.id) { jobs.pop_front() } else { None };
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        // During `spawn`, `submit` removes the job instead.
        if self.queue.is_some() && !SPAWNING.with(Cell::take) {
            self.take_jobs(|job| job.abandon(RejectReason::Closed));
        }
    }
}

/// An [`Executor`] that runs jobs on a tokio runtime.
///
/// Each job runs in a task that never yields, so it must not block. A panic ends only that job. Wrap the
/// executor in [`Serial`](crate::Serial) to run jobs one at a time.
///
/// # Fairness
/// Clones share one FIFO queue, so a job waits for at most one queued batch of each busy `Serial`. Between
/// separately constructed executors, the runtime's `global_queue_interval` bounds the wait instead.
///
/// # Shutdown
/// When the runtime shuts down, jobs that have not started are [abandoned](Job::abandon) with
/// [`RejectReason::Closed`], and later submissions fail with that reason. A [`Flush`](crate::Flush)
/// fails once its tasks have been rejected.
///
/// # Memory
/// The runtime allocates once per job. The queue retains the capacity of its largest backlog.
///
/// # Progress
/// Submitting and starting a job each lock the queue briefly.
#[derive(Clone)]
pub struct TokioExecutor {
    handle: tokio::runtime::Handle,
    queue: Arc<Mutex<Queue>>,
}

impl TokioExecutor {
    /// Creates an executor that spawns jobs on the runtime of `handle`.
    pub fn new(handle: tokio::runtime::Handle) -> Self {
        Self { handle, queue: Arc::new(Mutex::new(Queue::default())) }
    }
}

impl Executor for TokioExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        let mut queue = self.queue.lock();
        let id = queue.next_id;
        queue.next_id += 1;
        queue.jobs.push_back((id, job));
        drop(queue);

        let mut task = Task { queue: Some(Arc::clone(&self.queue)), id };
        let outer = SPAWNING.with(|spawning| spawning.replace(true));
        // Detach the task. A job reports its own outcome.
        drop(self.handle.spawn(async move { task.take_jobs(Job::run) }));
        if SPAWNING.with(|spawning| spawning.replace(outer)) {
            return Ok(());
        }

        // An earlier task may have taken this job during shutdown.
        let jobs = &mut self.queue.lock().jobs;
        let removed = jobs.binary_search_by_key(&id, |(id, _)| *id).ok().and_then(|index| jobs.remove(index));
        removed.map_or(Ok(()), |(_, job)| Err(Rejected::new(job, RejectReason::Closed)))
    }
}

impl fmt::Debug for TokioExecutor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokioExecutor").field("handle", &self.handle).finish_non_exhaustive()
    }
}
