//! `Executor` adapters for rayon and tokio.

#[cfg(feature = "rayon")]
pub use self::rayon::RayonExecutor;
#[cfg(feature = "tokio")]
pub use self::tokio::TokioExecutor;

#[cfg(feature = "rayon")]
#[allow(clippy::disallowed_types, reason = "rayon's threads do not run under loom or shuttle")]
mod rayon {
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
            let existing =
                pools.iter().find(|(key, _)| *key == address).and_then(|(_, shared)| shared.upgrade());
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
}

#[cfg(feature = "tokio")]
mod tokio {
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
                next =
                    if jobs.front().is_some_and(|(id, _)| *id <= self.id) { jobs.pop_front() } else { None };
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
    /// completes successfully once its tasks have been rejected.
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
            let removed =
                jobs.binary_search_by_key(&id, |(id, _)| *id).ok().and_then(|index| jobs.remove(index));
            removed.map_or(Ok(()), |(_, job)| Err(Rejected::new(job, RejectReason::Closed)))
        }
    }

    impl fmt::Debug for TokioExecutor {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.debug_struct("TokioExecutor").field("handle", &self.handle).finish_non_exhaustive()
        }
    }
}
