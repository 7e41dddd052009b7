//! Executors and a depth guard for the completion benchmarks.

use std::cell::Cell;
use std::hint::spin_loop;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, Thread, ThreadId};

use folio_executor::OrderedExecutor;
use folio_sync::{Executor, Job, RejectReason, Rejected, SerialExecutor};

/// A serial executor whose thread drains a channel. The thread exits after the last handle is dropped.
#[derive(Clone)]
pub(super) struct ChannelExecutor {
    jobs: crossbeam_channel::Sender<Job>,
    thread: ThreadId,
}

impl ChannelExecutor {
    pub(super) fn start() -> Self {
        let (jobs, taken) = crossbeam_channel::unbounded::<Job>();
        let thread = thread::spawn(move || {
            for job in taken {
                job.run();
            }
        });
        Self { jobs, thread: thread.thread().id() }
    }
}

impl Executor for ChannelExecutor {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.jobs.send(job).map_err(|refused| Rejected::new(refused.into_inner(), RejectReason::Closed))
    }
}

impl SerialExecutor for ChannelExecutor {
    fn is_current(&self) -> bool {
        thread::current().id() == self.thread
    }
}

/// A single-worker `OrderedExecutor` that shuts down when the last handle is dropped.
#[derive(Clone)]
pub(super) struct OrderedWorker {
    pool: Arc<OrderedExecutor>,
}

impl OrderedWorker {
    pub(super) fn start() -> Self {
        let pool =
            OrderedExecutor::builder().name("bench").threads(1).build().expect("failed to spawn a thread");
        Self { pool: Arc::new(pool) }
    }
}

impl Executor for OrderedWorker {
    fn submit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.pool.workers()[0].submit(job)
    }
}

impl SerialExecutor for OrderedWorker {
    fn is_current(&self) -> bool {
        self.pool.workers()[0].is_current()
    }

    fn resubmit(&self, job: Job) -> Result<(), Rejected<Job>> {
        self.pool.workers()[0].resubmit(job)
    }
}

thread_local! {
    static DEPTH: Cell<u32> = const { Cell::new(0) };
}

/// A guard that decrements the thread-local nesting depth when dropped.
pub(super) struct Level;

impl Level {
    /// Increments the depth and returns a guard, or returns `None` if the depth has reached `limit`.
    #[inline]
    pub(super) fn enter(limit: u32) -> Option<Self> {
        let depth = DEPTH.get();
        (depth < limit).then(|| {
            DEPTH.set(depth + 1);
            Self
        })
    }
}

impl Drop for Level {
    #[inline]
    fn drop(&mut self) {
        DEPTH.set(DEPTH.get() - 1);
    }
}

/// A completion counter that one thread waits on, by spinning briefly and then parking.
#[derive(Debug)]
pub(super) struct Waiter {
    results: AtomicU64,
    driver: Thread,
}

impl Waiter {
    /// Creates a waiter for the calling thread.
    pub(super) fn new() -> Self {
        Self { results: AtomicU64::new(0), driver: thread::current() }
    }

    /// Counts one completion and wakes the waiting thread.
    pub(super) fn complete(&self) {
        // Release: publishes the completed work to the waiting thread.
        self.results.fetch_add(1, Ordering::Release);
        self.driver.unpark();
    }

    /// Blocks until the count reaches `wanted`.
    pub(super) fn wait(&self, wanted: u64) {
        const SPINS: u32 = 200;
        let mut tries = 0;
        // Acquire: pairs with the Release of `complete`.
        while self.results.load(Ordering::Acquire) < wanted {
            if tries < SPINS {
                tries += 1;
                spin_loop();
            } else {
                thread::park();
            }
        }
    }
}
