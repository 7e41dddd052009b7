//! The cloneable handle for submitting tasks.

use std::fmt;
use std::future::poll_fn;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::task::Poll;

use folio_sync::{Arc, RejectReason, Rejected};

use super::link::Link;
use super::submission;
use crate::progress::CLOSING;
use crate::progress::flush::Flush;
use crate::shared::DEFAULT_BLOCK;

/// A cloneable handle that submits tasks to a [`channel`](crate::channel()) or a
/// [`BatchingExecutor`](crate::BatchingExecutor).
///
/// A channel closes when its last sender is dropped, counting those in owned permits, open sinks and services. For a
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
pub struct Sender<T, const BLOCK: usize = DEFAULT_BLOCK> {
    pub(crate) link: Link<T, BLOCK>,
    /// Set for the senders of a channel.
    closer: Option<Arc<Closer<T, BLOCK>>>,
}

/// Closes a channel when the last of the senders that share it is dropped.
struct Closer<T, const N: usize>(Link<T, N>);

impl<T, const N: usize> Drop for Closer<T, N> {
    fn drop(&mut self) {
        self.0.close_channel();
    }
}

// Every panic in user code is caught, or happens while the queue is consistent.
impl<T, const BLOCK: usize> UnwindSafe for Sender<T, BLOCK> {}
impl<T, const BLOCK: usize> RefUnwindSafe for Sender<T, BLOCK> {}

impl<T, const BLOCK: usize> Sender<T, BLOCK> {
    pub(crate) fn of_executor(link: Link<T, BLOCK>) -> Self {
        Self { link, closer: None }
    }

    pub(crate) fn of_channel(link: Link<T, BLOCK>) -> Self {
        Self { closer: Some(Arc::new(Closer(link.clone()))), link }
    }

    /// Queues a task without waiting.
    ///
    /// Can be called from any thread, and from inside the handler. If the delegate runs jobs inline, the task
    /// may run before this method returns.
    ///
    /// # Errors
    /// Returns the task in [`Rejected`] if the queue is closed or full, the delegate rejects
    /// the batch, or the call is made from inside the reject handler. Tasks that other threads queued for a
    /// rejected batch are passed to the reject handler instead.
    ///
    /// The queue counts as full while other callers are waiting for capacity.
    #[inline]
    pub fn submit(&self, task: T) -> Result<(), Rejected<T>> {
        self.link.submit(task, |_| Err(RejectReason::Full))
    }

    /// Queues a task, waiting asynchronously while the queue is full.
    ///
    /// Completes once the task is queued, not once it has run. Works on any async runtime.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use folio_executor::BatchingExecutor;
    ///
    /// let writer = BatchingExecutor::builder(|line: u32| println!("{line}")).max_queued(2).spawn()?;
    /// for line in 0..10 {
    ///     writer.submit_async(line).await?;
    /// }
    /// writer.finish().await?;
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Fairness
    /// Waiting callers receive capacity in the order in which they began to wait, and before any later caller. A
    /// heavy task therefore holds up the lighter ones after it. A task is queued when its future is next polled,
    /// so callers that have capacity at the same time can run in any order. Until then, or until the future is
    /// dropped, the capacity stays reserved.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, the task is dropped without having been queued, and its
    /// place or capacity passes to the next caller. To keep the task, use [`reserve`](Self::reserve).
    ///
    /// # Progress
    /// Lock-free while capacity is available. Waiting briefly locks the list of waiting callers.
    ///
    /// After 1,024 submissions on one thread that did not wait, calls yield to the runtime before they queue their
    /// tasks, so that a loop does not starve other async tasks. With the `tokio` feature, they also yield when tokio's
    /// channels would. A call can then be overtaken by a concurrent one, or lose against a ready branch of a `select!`,
    /// although there is capacity. [`submit`](Self::submit) never yields, and neither does a call that is polled with a
    /// [no-op waker](std::task::Waker::noop).
    ///
    /// # Errors
    /// Returns the task in [`Rejected`] if the queue is closed, or closes during the wait. Otherwise fails
    /// like [`submit`](Self::submit), except that only a full delegate gives [`Full`](RejectReason::Full).
    #[inline]
    pub fn submit_async(&self, task: T) -> impl Future<Output = Result<(), Rejected<T>>> {
        submission::Submission::new(&self.link, task)
    }

    /// Queues a task, blocking the current thread while the queue is full.
    ///
    /// The thread yields a few times, and then waits in the same line as the callers of
    /// [`submit_async`](Self::submit_async), which async code should use instead. Do not block a thread that the
    /// consumer needs, such as one of the tokio runtime or rayon pool that it runs on: the batch may be queued for that
    /// very thread, which cannot be detected. A handler can block on an executor that has
    /// [its own thread](crate::Builder::spawn).
    ///
    /// # Errors
    /// Fails like `submit_async`. If the queue is full and the call is made from
    /// [inside](crate::BatchingExecutor::is_inside) the executor, returns the task with
    /// [`WouldDeadlock`](RejectReason::WouldDeadlock) instead of blocking.
    #[inline]
    pub fn submit_blocking(&self, task: T) -> Result<(), Rejected<T>> {
        self.link.submit(task, |weight| submission::claim_blocking(&self.link, weight))
    }

    /// Queues several tasks in order, amortizing the cost of synchronization.
    ///
    /// Tasks are queued in contiguous groups of up to 64. Each group takes the atomic operations that
    /// [`submit`](Self::submit) takes for one task. On success, `tasks` is left empty and keeps its capacity.
    ///
    /// ```
    /// use folio_executor::BatchingExecutor;
    ///
    /// let (tx, rx) = std::sync::mpsc::channel();
    /// let writer = BatchingExecutor::builder(move |line| tx.send(line).unwrap()).spawn()?;
    /// writer.submit_all(&mut vec!["one", "two"])?;
    /// writer.finish().wait()?;
    /// assert_eq!(rx.try_iter().collect::<Vec<_>>(), ["one", "two"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns an error if the queue is closed or full, or the call is made from inside the
    /// reject handler. Tasks accepted before the error are unaffected, and the rest remain in `tasks`.
    ///
    /// A rejection by the delegate is not returned as an error. The accepted tasks are passed to the reject
    /// handler instead.
    #[inline]
    pub fn submit_all(&self, tasks: &mut Vec<T>) -> Result<(), RejectReason> {
        self.link.submit_all(tasks)
    }

    /// Returns a future that completes once all previously submitted tasks have finished, and reports their result.
    ///
    /// The flush covers the tasks submitted before this call, regardless of when it is first polled. It starts a batch
    /// that is [waiting for more tasks](crate::Builder::max_delay).
    ///
    /// # Progress
    /// A flush that has to wait adds an entry to a locked list. Batches take that lock while the list is not empty.
    pub fn flush(&self) -> Flush {
        Flush::new(&self.link.shared.consumer, self.link.start_flush())
    }

    /// Stops accepting tasks from any sender.
    ///
    /// The queued tasks still run, without a [delay](crate::Builder::max_delay). Callers that are waiting for capacity
    /// get their tasks back.
    pub fn close(&self) {
        if self.closer.is_some() {
            self.link.close_channel();
        } else {
            self.link.shared.close(0);
            self.link.end_delay();
        }
    }

    /// Returns `true` if `other` submits to the same channel or executor.
    pub fn same_channel(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.link.shared, &other.link.shared)
    }

    /// Completes once the queue has been closed or shut down, or the executor or the receiver has been dropped.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let (rows, batches) = folio_executor::channel::<u32>().open()?;
    /// tokio::spawn(async move { drop(batches) });
    /// rows.closed().await;
    /// assert!(rows.submit(1).is_err());
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn closed(&self) {
        let mut closing = Flush::new(&self.link.shared.consumer, CLOSING);
        poll_fn(|context| {
            // Register first, because a close sets its flag before it takes the waiters.
            closing.register(context.waker());
            if self.is_closed() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Returns `true` if [`closed`](Self::closed) would complete at once.
    pub fn is_closed(&self) -> bool {
        self.link.shared.is_closed()
    }

    /// Returns the number of queued tasks, including those in a handler's running batch.
    ///
    /// The result is capped at [`max_queued`](crate::Builder::max_queued), because such a batch frees its capacity
    /// before it ends.
    pub fn queued(&self) -> usize {
        self.link.shared.queued()
    }

    /// Returns how many more tasks fit within [`max_queued`](crate::Builder::max_queued).
    ///
    /// Permits count as tasks. The limit on the weight is not considered.
    pub fn capacity(&self) -> usize {
        let shared = &self.link.shared;
        shared.line.max_tasks.saturating_sub(shared.queue.state.load().used()) as usize
    }
}

impl<T, const BLOCK: usize> Clone for Sender<T, BLOCK> {
    fn clone(&self) -> Self {
        Self { link: self.link.clone(), closer: self.closer.clone() }
    }
}

impl<T, const BLOCK: usize> fmt::Debug for Sender<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sender")
            .field("queued", &self.queued())
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}
