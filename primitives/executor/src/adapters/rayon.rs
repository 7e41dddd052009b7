//! The `Executor` adapter for rayon.

#![allow(clippy::disallowed_types, reason = "rayon's threads do not run under loom or shuttle")]

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc as StdArc, Mutex, PoisonError, Weak};

use folio_sync::{Arc, Executor, Job, Rejected, unwind};

/// The queue of each pool that has an executor, by the pool's address. Locked only on construction.
static POOLS: Mutex<Vec<(usize, Weak<Shared>)>> = Mutex::new(Vec::new());

std::thread_local! {
    /// Set once this thread is known to be a worker of the global pool, which rayon cannot tell.
    static IS_GLOBAL_WORKER: Cell<bool> = const { Cell::new(false) };
}

/// State shared by all executors on one pool.
struct Shared {
    /// `None` selects the global pool. Holding the pool prevents reuse of its address.
    pool: Option<Arc<rayon::ThreadPool>>,
    /// Jobs that have not started. Each push is followed by spawning a task that runs the oldest job.
    ///
    /// Rayon prefers tasks spawned by its own workers, so a job tied to one task could starve.
    jobs: StdArc<folio_sync::Mutex<VecDeque<Job>>>,
}

/// An [`Executor`] that runs jobs on a rayon thread pool.
///
/// Jobs may run concurrently. Wrap the executor in [`Serial`](crate::Serial) to run them one at a time.
/// Panics in jobs are caught, because rayon would otherwise abort the process.
///
/// # Fairness
/// All executors on a pool share one FIFO queue, so a job waits for at most one queued batch of each busy
/// `Serial`. Work spawned directly on the pool bypasses the queue, and can starve or be starved by it.
///
/// # Memory
/// The pool allocates once per job. The queue retains the capacity of its largest backlog.
///
/// # Progress
/// Submitting and starting a job each lock the queue briefly.
#[derive(Clone)]
pub struct RayonExecutor {
    shared: StdArc<Shared>,
}

impl RayonExecutor {
    /// Creates an executor that runs jobs on rayon's global pool.
    ///
    /// As with [`rayon::spawn_fifo`], a job submitted from another pool's worker runs on that pool and
    /// bypasses the FIFO queue. So does a job from a global worker that has not yet served that queue.
    pub fn global() -> Self {
        Self::for_pool(None)
    }

    /// Creates an executor that runs jobs on `pool`.
    pub fn new(pool: Arc<rayon::ThreadPool>) -> Self {
        Self::for_pool(Some(pool))
    }

    fn for_pool(pool: Option<Arc<rayon::ThreadPool>>) -> Self {
        let address = pool.as_ref().map_or(0, |pool| Arc::as_ptr(pool).addr());
        let mut pools = POOLS.lock().unwrap_or_else(PoisonError::into_inner);
        pools.retain(|(_, shared)| shared.strong_count() > 0);
        let existing = pools.iter().find(|(key, _)| *key == address).and_then(|(_, shared)| shared.upgrade());
        let shared = existing.unwrap_or_else(|| {
            let shared = StdArc::new(Shared { pool, jobs: StdArc::default() });
            pools.push((address, StdArc::downgrade(&shared)));
            shared
        });
        Self { shared }
    }

    /// Returns a task that runs the oldest queued job, if any.
    fn task(&self) -> impl FnOnce() + Send + use<> {
        let jobs = StdArc::clone(&self.shared.jobs);
        let is_global = self.shared.pool.is_none();
        move || {
            IS_GLOBAL_WORKER.set(is_global);
            let oldest = jobs.lock().pop_front();
            if let Some(job) = oldest {
                run(job);
            }
        }
    }
}

fn run(job: Job) {
    Job::isolate(|| unwind::contained(|| job.run()));
}

impl Executor for RayonExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        let Shared { pool, jobs } = &*self.shared;
        if let Some(pool) = pool {
            jobs.lock().push_back(job);
            pool.spawn_fifo(self.task());
        } else if rayon::current_thread_index().is_none() || IS_GLOBAL_WORKER.get() {
            // Starting the global pool can panic, which must not leave a queued job without a task.
            rayon::current_num_threads();
            jobs.lock().push_back(job);
            rayon::spawn_fifo(self.task());
        } else {
            // This worker may belong to another pool, which must not run other callers' jobs.
            rayon::spawn_fifo(move || run(job));
        }
        Ok(())
    }
}

impl fmt::Debug for RayonExecutor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RayonExecutor").field("global", &self.shared.pool.is_none()).finish()
    }
}
