//! `Executor` adapters for rayon and tokio.

#[cfg(feature = "rayon")]
pub use self::rayon::RayonExecutor;
#[cfg(feature = "tokio")]
pub use self::tokio::TokioExecutor;

#[cfg(feature = "rayon")]
mod rayon {
    use std::fmt;

    use folio_sync::{Arc, Executor, Job, Rejected, unwind};

    /// An [`Executor`] that runs jobs on a rayon thread pool.
    ///
    /// Jobs are spawned in FIFO order and may run concurrently. Wrap the executor in
    /// [`Serial`](crate::Serial) to run them one at a time. Panics in jobs are caught, because rayon would
    /// otherwise abort the process.
    ///
    /// # Memory
    /// The pool allocates once per job.
    #[derive(Clone)]
    pub struct RayonExecutor {
        /// `None` selects the global pool.
        pool: Option<Arc<rayon::ThreadPool>>,
    }

    impl RayonExecutor {
        /// Creates an executor that runs jobs on rayon's global pool.
        pub fn global() -> Self {
            Self { pool: None }
        }

        /// Creates an executor that runs jobs on `pool`.
        pub fn new(pool: Arc<rayon::ThreadPool>) -> Self {
            Self { pool: Some(pool) }
        }
    }

    impl Executor for RayonExecutor {
        fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
            let run = move || {
                unwind::contained(|| job.run());
            };
            match &self.pool {
                Some(pool) => pool.spawn_fifo(run),
                None => rayon::spawn_fifo(run),
            }
            Ok(())
        }
    }

    impl fmt::Debug for RayonExecutor {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.debug_struct("RayonExecutor").field("global", &self.pool.is_none()).finish()
        }
    }
}

#[cfg(feature = "tokio")]
mod tokio {
    use folio_sync::{Executor, Job, Rejected};

    /// An [`Executor`] that runs jobs on a tokio runtime.
    ///
    /// Each job is spawned as a task that never yields, and a panic ends only that task. Wrap the executor in
    /// [`Serial`](crate::Serial) to run jobs one at a time. When the runtime shuts down it drops the jobs
    /// that have not started, which calls [`abandoned`](folio_sync::SharedJob::abandoned) on shared jobs.
    ///
    /// # Memory
    /// The runtime allocates once per job.
    #[derive(Clone, Debug)]
    pub struct TokioExecutor {
        handle: tokio::runtime::Handle,
    }

    impl TokioExecutor {
        /// Creates an executor that spawns jobs on the runtime of `handle`.
        pub fn new(handle: tokio::runtime::Handle) -> Self {
            Self { handle }
        }
    }

    impl Executor for TokioExecutor {
        fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
            // Detach the task. A job reports its own outcome.
            drop(self.handle.spawn(async move { job.run() }));
            Ok(())
        }
    }
}
