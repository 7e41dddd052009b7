//! A fixed pool of serial workers, selected by key.
//!
//! See [`OrderedExecutor`] for the guarantees and limits.
//!
//! # Protocol
//! Each worker consumes its own [queue](crate::queue). The producer that the queue elects unparks the worker. An early
//! unpark makes the next park return immediately, so no wake-up is lost. `shutdown_now` sets `SHUT`, and the worker
//! then moves its queued jobs to a list that `join` returns. A thread that runs a job [inline](crate::inline) unparks
//! the worker afterwards if the queue is closed, so that the worker can exit.
//!
//! # Orderings
//! The queue provides the synchronization. Statistics are Relaxed counters with one writer at a time.

mod worker;

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use folio_sync::time::Clock;
use folio_sync::{Arc, Executor, Job, Rejected, SerialExecutor, arc_dyn, thread, unwind};

use self::worker::Shared;
pub use self::worker::{JobPanic, Worker};
use crate::failure::WouldDeadlock;
use crate::queue::word::MAX_USED;

/// A fixed pool of named worker threads in which each key always maps to the same worker.
///
/// ```
/// use folio_executor::OrderedExecutor;
/// use folio_sync::Job;
///
/// let pool = OrderedExecutor::builder().name("ledger").threads(2).build()?;
/// let (tx, rx) = std::sync::mpsc::channel();
/// for number in 0..3 {
///     let tx = tx.clone();
///     pool.submit(&"topic-a", Job::new(move || tx.send(number).unwrap()))?;
/// }
/// let unstarted = pool.join()?;
/// assert!(unstarted.is_empty(), "a graceful shutdown runs all queued jobs");
/// assert_eq!(rx.try_iter().collect::<Vec<_>>(), [0, 1, 2]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Guarantees
/// * **Order.** Jobs with the same key run one at a time, in submission order.
/// * **Progress.** Submitting is lock-free, and wakes the worker only if it had no job ready to run.
/// * **Memory.** Each queue allocates one block per 64 jobs and frees blocks as jobs are consumed. Submitting
///   a shared job allocates nothing else.
///
/// # Limits
/// A job that blocks delays every key on its worker. A worker queues at most 268,435,455 jobs.
///
/// # Dropping
/// Dropping the executor [closes](Self::close) it without waiting. The workers run their queued jobs and
/// exit. Jobs cancelled by [`shutdown_now`](Self::shutdown_now) are dropped, on either the dropping thread or
/// their worker.
pub struct OrderedExecutor {
    workers: Vec<Worker>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl OrderedExecutor {
    /// Returns a builder with default settings.
    pub fn builder() -> OrderedBuilder {
        OrderedBuilder::new()
    }

    /// Returns the workers, ordered by the index in their names.
    pub fn workers(&self) -> &[Worker] {
        &self.workers
    }

    /// Returns the worker for `key`.
    ///
    /// Equal keys map to the same worker for the lifetime of this executor. The mapping is not stable across
    /// processes, because it depends on the number of workers and on the standard library's hasher.
    pub fn worker<K: Hash + ?Sized>(&self, key: &K) -> &Worker {
        Self::choose(&self.workers, key)
    }

    /// Returns the worker for `key` from `workers`.
    ///
    /// Given a copy of [`workers`](Self::workers), this makes the same choice as [`worker`](Self::worker)
    /// without needing the executor.
    ///
    /// # Panics
    /// Panics if `workers` is empty.
    pub fn choose<'a, K: Hash + ?Sized>(workers: &'a [Worker], key: &K) -> &'a Worker {
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let count = workers.len() as u64;
        // The remainder is less than the slice length, so the conversion cannot fail.
        let index = usize::try_from(hasher.finish() % count).unwrap_or_default();
        &workers[index]
    }

    /// Submits a job to the worker for `key`.
    ///
    /// # Memory
    /// Allocates only one queue block per 64 jobs.
    ///
    /// # Progress
    /// Lock-free.
    ///
    /// # Errors
    /// Returns the job in [`Rejected`] if the worker is full or closed.
    pub fn submit<K: Hash + ?Sized>(&self, key: &K, job: Job) -> Result<(), Rejected<Job>> {
        self.worker(key).submit(job)
    }

    /// Stops accepting new jobs.
    ///
    /// Queued jobs and their [continuations](folio_sync::SerialExecutor::resubmit) still run. A
    /// [`BatchingExecutor`](crate::BatchingExecutor) on a worker therefore runs all the tasks it has
    /// accepted. It also keeps accepting tasks for as long as each batch schedules the next, so close it
    /// first. If it has a [`max_delay`](crate::Builder::max_delay), also wait for a flush, because a batch that is
    /// still waiting would be rejected.
    pub fn close(&self) {
        for worker in &self.workers {
            worker.close();
        }
    }

    /// Stops accepting new jobs and cancels the queued ones.
    ///
    /// Does not block. Each worker exits after its current job, and [`join`](Self::join) returns the
    /// cancelled jobs.
    pub fn shutdown_now(&self) {
        for worker in &self.workers {
            worker.shut();
        }
    }

    /// Closes the executor, waits for all workers to exit, and returns the jobs that did not run.
    ///
    /// The list is empty unless [`shutdown_now`](Self::shutdown_now) was called. Run or drop the returned
    /// jobs. Dropping a shared job notifies its owner, and only then does a
    /// [`BatchingExecutor`](crate::BatchingExecutor) reject the tasks of a cancelled batch.
    ///
    /// # Errors
    /// Returns [`WouldDeadlock`] if called from one of the workers' threads or jobs. The executor is still closed.
    ///
    /// # Panics
    /// Panics if a worker thread panicked. Panics in jobs are caught, so this indicates a bug in this crate.
    pub fn join(mut self) -> Result<Vec<Job>, WouldDeadlock> {
        self.close();
        let here = thread::current().id();
        if self.workers.iter().any(|worker| worker.thread.id() == here || worker.is_current()) {
            return Err(WouldDeadlock);
        }
        crate::inline::hand_off();
        for thread in std::mem::take(&mut self.threads) {
            // Workers catch panics in jobs, so this panic is an internal bug. Propagate it.
            if let Err(payload) = thread.join() {
                std::panic::resume_unwind(payload);
            }
        }
        let mut unrun = Vec::new();
        for worker in &self.workers {
            unrun.append(&mut worker.shared.take_unrun());
        }
        Ok(unrun)
    }
}

impl Drop for OrderedExecutor {
    fn drop(&mut self) {
        self.close();
        for worker in &self.workers {
            unwind::drop_all(worker.shared.take_unrun());
        }
    }
}

impl fmt::Debug for OrderedExecutor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OrderedExecutor").field("workers", &self.workers).finish_non_exhaustive()
    }
}

/// Configures and builds an [`OrderedExecutor`].
#[must_use = "a builder does nothing until `build` is called"]
pub struct OrderedBuilder {
    threads: usize,
    name: String,
    capacity: Option<usize>,
    allow_inline: bool,
    is_dedicated: bool,
    clock: Option<Arc<dyn Clock>>,
    panicked: Arc<dyn Fn(JobPanic) + Send + Sync>,
}

impl OrderedBuilder {
    fn new() -> Self {
        Self {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            name: "folio".into(),
            capacity: None,
            allow_inline: false,
            is_dedicated: false,
            clock: system_clock(),
            panicked: arc_dyn!(drop => dyn Fn(JobPanic) + Send + Sync),
        }
    }

    /// Sets the number of worker threads.
    ///
    /// Must be greater than 0. Defaults to [`std::thread::available_parallelism`].
    pub fn threads(mut self, threads: usize) -> Self {
        self.threads = threads;
        self
    }

    /// Sets the prefix of the worker thread names, which have the form `{name}-{index}`.
    ///
    /// Must not contain a NUL byte. Defaults to `folio`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the maximum number of queued jobs per worker, including the running job.
    ///
    /// Must be between 1 and 268,435,455. By default, only that upper limit applies.
    pub fn capacity(mut self, jobs: usize) -> Self {
        self.capacity = Some(jobs);
        self
    }

    /// Sets whether other threads may run the jobs of an idle worker, in an [`inline::scope`](crate::inline::scope).
    ///
    /// The jobs must then not depend on their thread, and must not block. Defaults to `false`.
    pub fn allow_inline(mut self, allow_inline: bool) -> Self {
        self.allow_inline = allow_inline;
        self
    }

    /// Makes this the one thread of an executor. It has exactly the pool's name, and yields before it parks.
    pub(crate) fn dedicated(mut self) -> Self {
        self.is_dedicated = true;
        self.threads(1)
    }

    /// Sets the clock that measures [`Worker::busy`].
    ///
    /// Defaults to the system clock.
    pub fn clock(mut self, clock: impl Clock + 'static) -> Self {
        self.clock = Some(arc_dyn!(clock => dyn Clock));
        self
    }

    /// Sets the callback that receives panics caught in jobs.
    ///
    /// The callback runs on the thread that ran the job. By default, only the process's panic hook reports panics.
    pub fn on_panic(mut self, sink: impl Fn(JobPanic) + Send + Sync + 'static) -> Self {
        self.panicked = arc_dyn!(sink => dyn Fn(JobPanic) + Send + Sync);
        self
    }

    /// Starts the worker threads and returns the executor.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::InvalidInput`] if `threads` is 0, `capacity` is out of range, or `name`
    /// contains a NUL byte. Returns the OS error if a thread cannot be spawned, in which case the threads
    /// already started exit.
    pub fn build(self) -> io::Result<OrderedExecutor> {
        let invalid = |what: &str| Err(io::Error::new(io::ErrorKind::InvalidInput, what));
        if self.threads == 0 {
            return invalid("`threads` must be greater than 0");
        }
        if self.name.contains('\0') {
            return invalid(&format!("`name` must not contain a NUL byte: {:?}", self.name));
        }
        let capacity = match self.capacity.map(u32::try_from) {
            None => None,
            Some(Ok(jobs)) if (1..=MAX_USED).contains(&jobs) => Some(jobs),
            Some(_) => {
                let given = self.capacity.unwrap_or_default();
                return invalid(&format!("`capacity` must be between 1 and {MAX_USED}, not {given}"));
            }
        };
        let mut executor = OrderedExecutor { workers: Vec::new(), threads: Vec::new() };
        for index in 0..self.threads {
            let name = if self.is_dedicated { self.name.clone() } else { format!("{}-{index}", self.name) };
            let shared = Arc::new(Shared::new(
                name.clone(),
                capacity,
                self.allow_inline,
                self.clock.clone(),
                Arc::clone(&self.panicked),
            ));
            let work = Arc::clone(&shared);
            let handle = thread::Builder::new().name(name).spawn(move || work.work(self.is_dedicated))?;
            executor.workers.push(Worker::new(shared, handle.thread().clone()));
            executor.threads.push(handle);
        }
        Ok(executor)
    }
}

impl fmt::Debug for OrderedBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OrderedBuilder")
            .field("threads", &self.threads)
            .field("name", &self.name)
            .field("capacity", &self.capacity)
            .field("allow_inline", &self.allow_inline)
            .finish_non_exhaustive()
    }
}

#[cfg(not(any(loom, shuttle)))]
#[allow(clippy::unnecessary_wraps, reason = "the loom and shuttle version returns `None`")]
fn system_clock() -> Option<Arc<dyn Clock>> {
    Some(arc_dyn!(folio_sync::time::SystemClock::uncached() => dyn Clock))
}

#[cfg(any(loom, shuttle))]
fn system_clock() -> Option<Arc<dyn Clock>> {
    None
}
