//! The cloneable handle for submitting tasks.

use std::fmt;

use folio_sync::atomic::Ordering;
use folio_sync::{Arc, RejectReason, Rejected, SharedJob, arc_dyn};

#[cfg(doc)]
use super::BatchingExecutor;
use super::capacity::Capacity;
use super::channel::Producers;
use super::core::{Batches, Core};
use super::flush::Entry;
use super::flush_list::Until;
use super::submit::Direct;
use super::submit_async::submit_async;
use super::{DEFAULT_BLOCK, Flush, Lane, OwnedPermit, Permit, streaming};
use crate::queue::word::{CLOSED, MOST};

/// A cloneable handle that submits tasks to a [`channel`](crate::channel) or a [`BatchingExecutor`].
///
/// A channel closes when its last sender is dropped, counting those in lanes, owned permits, sinks and services. For a
/// channel, read "received" wherever the methods say that a task runs.
///
/// A sender does not keep an executor open, and dropping the last one does not close it. The handler may own
/// one. A sender in the weigher or the failure callback forms a reference cycle, which leaks them.
///
/// ```
/// use folio_executor::BatchingExecutor;
///
/// let writer = BatchingExecutor::builder(|line: String| println!("{line}")).max_queued(100).spawn()?;
/// let sender = writer.sender();
/// std::thread::spawn(move || sender.submit_blocking("from a thread".into())).join().unwrap()?;
/// writer.finish().wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Sender<T: Send + 'static, const BLOCK: usize = DEFAULT_BLOCK> {
    pub(super) core: Arc<Core<T, BLOCK>>,
    /// The job that runs one batch.
    pub(super) handle: Arc<dyn SharedJob>,
    /// Set for the senders that keep a channel open.
    pub(super) producers: Option<Arc<Producers<T, BLOCK>>>,
}

impl<T: Send + 'static, const BLOCK: usize> Sender<T, BLOCK> {
    pub(super) fn new(core: Core<T, BLOCK>) -> Self {
        let core = Arc::new(core);
        let handle = arc_dyn!(Batches(Arc::clone(&core)) => dyn SharedJob);
        Self { core, handle, producers: None }
    }

    /// Returns a clone that may outlive the executor, even if this is the executor's own sender.
    pub(super) fn share(&self) -> Self {
        // Checking first avoids a write to the cache line of the settings.
        if !self.core.has_senders.load(Ordering::Relaxed) {
            self.core.has_senders.store(true, Ordering::Relaxed);
        }
        self.clone()
    }

    /// Returns a new [`Lane`], for a producer that needs only the order of its own tasks.
    pub fn lane(&self) -> Lane<T, BLOCK> {
        Lane::new(self.clone())
    }

    /// Queues a task without waiting.
    ///
    /// # Errors
    /// See [`BatchingExecutor::submit`].
    #[inline]
    pub fn submit(&self, task: T) -> Result<(), Rejected<T>> {
        self.core.submit(task, &self.handle)
    }

    /// Queues a task, waiting asynchronously while the queue is full. Waiting is fair and cancel-safe.
    ///
    /// # Errors
    /// See [`BatchingExecutor::submit_async`].
    #[inline]
    pub fn submit_async(&self, task: T) -> impl Future<Output = Result<(), Rejected<T>>> + Send {
        submit_async(self, Direct, task)
    }

    /// Queues a task, blocking the current thread while the queue is full.
    ///
    /// # Errors
    /// See [`BatchingExecutor::submit_blocking`].
    #[inline]
    pub fn submit_blocking(&self, task: T) -> Result<(), Rejected<T>> {
        streaming::count_submission();
        self.block_and_submit(task)
    }

    /// Waits for the capacity of one task, and returns a permit to submit it.
    ///
    /// # Errors
    /// See [`BatchingExecutor::reserve`].
    pub fn reserve(&self) -> impl Future<Output = Result<Permit<'_, T, BLOCK>, RejectReason>> + Send {
        Permit::acquire(self, 0)
    }

    /// Returns a permit to submit one task, without waiting.
    ///
    /// # Errors
    /// See [`BatchingExecutor::try_reserve`].
    pub fn try_reserve(&self) -> Result<Permit<'_, T, BLOCK>, RejectReason> {
        Permit::try_acquire(self)
    }

    /// Like [`reserve`](Self::reserve), but neither the future nor the permit borrows anything.
    ///
    /// # Errors
    /// See [`BatchingExecutor::reserve`].
    pub async fn reserve_owned(self) -> Result<OwnedPermit<T, BLOCK>, RejectReason> {
        self.reserve().await.map(Permit::into_owned)
    }

    /// Waits for the capacity of `task`, including its weight, and returns a permit to submit it.
    ///
    /// # Errors
    /// See [`BatchingExecutor::reserve_for`].
    pub fn reserve_for<'a>(
        &'a self,
        task: &T,
    ) -> impl Future<Output = Result<Permit<'a, T, BLOCK>, RejectReason>> + Send + use<'a, T, BLOCK> {
        Permit::acquire(self, self.core.weigh(task))
    }

    /// Queues several tasks in order, amortizing the cost of synchronization.
    ///
    /// # Errors
    /// See [`BatchingExecutor::submit_all`].
    #[inline]
    pub fn submit_all(&self, tasks: &mut Vec<T>) -> Result<(), RejectReason> {
        self.core.submit_all(tasks, &self.handle)
    }

    /// Returns a future that completes once all previously submitted tasks have run or been rejected.
    ///
    /// For a channel, it completes once their batches have been dropped. See [`BatchingExecutor::flush`].
    pub fn flush(&self) -> Flush {
        let flush =
            Flush::new(&self.core, |done| self.core.on_flushed(Until::Dropped, done).map(Entry::Flush));
        self.end_delay();
        flush
    }

    /// Stops accepting tasks, and starts a batch that is waiting for more.
    pub(super) fn close(&self) {
        self.core.close();
        self.end_delay();
    }

    /// Starts a batch that is waiting for more tasks. The caller must have made it due.
    pub(super) fn end_delay(&self) {
        self.core.end_delay(&self.handle);
    }

    /// Returns `true` if the executor or the receiver has been closed, shut down or dropped.
    pub fn is_closed(&self) -> bool {
        self.core.queue.word().has(CLOSED)
    }

    /// Returns the number of queued tasks. See [`BatchingExecutor::queued`].
    pub fn queued(&self) -> usize {
        let max = self.core.capacity().map_or(MOST, Capacity::max_tasks);
        (self.core.queue.word().pending() + self.core.queue.lane_items()).min(max) as usize
    }
}

impl<T: Send + 'static, const BLOCK: usize> Clone for Sender<T, BLOCK> {
    fn clone(&self) -> Self {
        Self {
            core: Arc::clone(&self.core),
            handle: Arc::clone(&self.handle),
            producers: self.producers.clone(),
        }
    }
}

impl<T: Send + 'static, const BLOCK: usize> fmt::Debug for Sender<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("queued", &self.queued())
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}
