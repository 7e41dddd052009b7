//! The public API of the batching executor.

use std::fmt;

use folio_sync::{RejectReason, Rejected, thread};

use super::driver::Driver;
use super::exit;
use crate::producer::permit::Permit;
use crate::producer::sender::Sender;
use crate::progress::DROPPED;
use crate::progress::flush::Flush;
use crate::queue::word::{FINISH, SHUT};
use crate::shared::DEFAULT_BLOCK;

/// What dropping an executor does with its queued tasks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDrop {
    Reject,
    Finish,
    FinishAndWait,
}

/// Runs tasks from many producers in batches on a serial executor.
///
/// Tasks are values of type `T`, passed in order to one handler. The handler runs on a serial executor called
/// the *delegate*, using one job per batch. Submitting a task to an idle `BatchingExecutor` schedules a
/// batch, and later tasks join that batch or a following one. See [`Handler`](crate::Handler) for an example, and
/// [`channel`](crate::channel()) for a consumer that awaits.
///
/// # Guarantees
/// * **Order.** If one [`submit`](Self::submit) call returns before another starts, its task runs first, even
///   across threads. Tasks never run concurrently.
/// * **Exactly once.** Each task is either run or rejected, exactly once. A rejected task is returned in the
///   error or passed to the [reject handler](crate::Builder::on_rejected). This holds even if callbacks panic or
///   re-enter the executor, and if the delegate rejects jobs, runs them inline or drops them.
/// * **Fairness.** When a batch reaches its limits, the next batch is queued after any jobs that the delegate
///   received in the meantime.
///
/// # Progress
/// [`submit`](Self::submit) is lock-free. If a batch reaches a queue slot that is claimed but not yet written, it ends.
/// The next batch spins briefly for that slot. Otherwise it sleeps for 100 µs and is submitted again, so the delegate's
/// other jobs run meanwhile. If the delegate refuses that job or runs it inline, the thread waits until the slot is
/// written. So does a thread that rejects tasks.
///
/// A batch takes a lock while callers wait for capacity or for a flush. A caller that is preempted while it joins or
/// leaves such a list can therefore delay the end of a batch.
///
/// # Memory
/// The queue allocates nothing until the first task, then one block per `BLOCK` tasks, or per 16 KiB if that is less.
/// Blocks are freed as tasks are consumed. A batch allocates only what the delegate allocates for a shared job, and a
/// timer if it [waits for more tasks](crate::Builder::max_delay).
///
/// # Limits
/// A producer that is preempted between claiming and writing its slot delays all later tasks. A handler that blocks
/// delays every other job on the delegate.
///
/// # Sharing
/// This type is not `Clone`. Give each producer a [`sender`](Self::sender), or share it by reference.
///
/// # Dropping
/// Dropping the executor closes it, even while senders exist, and drops the handler once the queue is empty.
///
/// * Without a [reject handler](crate::Builder::on_rejected), the queued tasks still run, as after
///   [`finish`](Self::finish). The delegate stays alive until it has run or dropped the executor's last job.
/// * With one, they are rejected, as after [`shutdown_now`](Self::shutdown_now), unless `finish` has been called.
///
/// If the executor has [its own thread](crate::Builder::spawn), the drop also waits for the tasks, except during a
/// panic or after `finish` or `shutdown_now`. It stops waiting once no batch has ended for a second, because the
/// handler may need the dropping thread, such as the only one of an async runtime. The tasks then go on, and the
/// process waits for them at the end of `main` or, on Unix, in a [`std::process::exit`] outside a handler. Code that
/// needs the tasks' effects or their result must wait for `finish`.
pub struct BatchingExecutor<T: Send + 'static, const BLOCK: usize = DEFAULT_BLOCK> {
    pub(super) sender: Sender<T, BLOCK>,
    pub(super) driver: Driver<T, BLOCK>,
    pub(super) on_drop: OnDrop,
}

impl<T: Send + 'static, const BLOCK: usize> BatchingExecutor<T, BLOCK> {
    /// Returns a cloneable handle that submits tasks to this executor.
    ///
    /// Senders do not keep the executor open. Once it is closed or dropped, they return each task as
    /// [`Closed`](RejectReason::Closed).
    pub fn sender(&self) -> Sender<T, BLOCK> {
        self.sender.clone()
    }

    /// Queues a task without waiting. See [`Sender::submit`].
    ///
    /// # Errors
    /// Fails like that method.
    #[inline]
    pub fn submit(&self, task: T) -> Result<(), Rejected<T>> {
        self.sender.submit(task)
    }

    /// Queues a task, waiting asynchronously while the queue is full. See [`Sender::submit_async`].
    ///
    /// # Errors
    /// Fails like that method.
    #[inline]
    pub fn submit_async(&self, task: T) -> impl Future<Output = Result<(), Rejected<T>>> + Send {
        self.sender.submit_async(task)
    }

    /// Queues a task, blocking while the queue is full. See [`Sender::submit_blocking`].
    ///
    /// # Errors
    /// Fails like that method.
    #[inline]
    pub fn submit_blocking(&self, task: T) -> Result<(), Rejected<T>> {
        self.sender.submit_blocking(task)
    }

    /// Queues several tasks in order. See [`Sender::submit_all`].
    ///
    /// # Errors
    /// Fails like that method.
    #[inline]
    pub fn submit_all(&self, tasks: &mut Vec<T>) -> Result<(), RejectReason> {
        self.sender.submit_all(tasks)
    }

    /// Waits for a permit to submit one task. See [`Sender::reserve`].
    ///
    /// # Errors
    /// Fails like that method.
    pub fn reserve(&self) -> impl Future<Output = Result<Permit<'_, T, BLOCK>, RejectReason>> + Send {
        self.sender.reserve()
    }

    /// Returns a permit to submit one task, without waiting. See [`Sender::try_reserve`].
    ///
    /// # Errors
    /// Fails like that method.
    pub fn try_reserve(&self) -> Result<Permit<'_, T, BLOCK>, RejectReason> {
        self.sender.try_reserve()
    }

    /// Waits for a permit to submit `task`, including its weight. See [`Sender::reserve_for`].
    ///
    /// # Errors
    /// Fails like that method.
    pub fn reserve_for<'a>(
        &'a self,
        task: &T,
    ) -> impl Future<Output = Result<Permit<'a, T, BLOCK>, RejectReason>> + Send + use<'a, T, BLOCK> {
        self.sender.reserve_for(task)
    }

    /// Returns a future for the result of all previously submitted tasks. See [`Sender::flush`].
    pub fn flush(&self) -> Flush {
        self.sender.flush()
    }

    /// Calls `done` once all previously submitted tasks have run or been rejected, whatever their result.
    ///
    /// If no tasks are pending, `done` is called immediately on this thread. Otherwise the thread that ends
    /// the batch calls it, with no locks held. It must not block. If it panics, the panic is passed to
    /// [`on_failure`](crate::Builder::on_failure).
    ///
    /// # Progress
    /// Adds an entry to a locked list. Batches take that lock while the list is not empty.
    pub fn flush_with(&self, done: impl FnOnce() + Send + 'static) {
        let link = &self.sender.link;
        link.shared.consumer.call_at(link.start_flush(), done);
    }

    /// Closes the executor, and returns a future that completes once the handler has been dropped.
    ///
    /// The queued tasks run first. The handler and the reject handler are then dropped on the delegate, and the
    /// delegate is released. If the delegate is full or closed, or the executor is shut down, the thread that
    /// finds it so drops them, which can be the caller of this method. So does a caller for which
    /// [`is_inside`](Self::is_inside) is true, if nothing is queued. Await the result or call [`wait`](Flush::wait).
    /// The work goes on even if the future or the executor is dropped.
    ///
    /// Every call waits for the same event. After [`shutdown_now`](Self::shutdown_now), the tasks that have not
    /// started are rejected instead of run. A panic in a destructor is passed to
    /// [`on_failure`](crate::Builder::on_failure).
    ///
    /// ```
    /// use std::io::{BufWriter, Write};
    ///
    /// use folio_executor::BatchingExecutor;
    ///
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("log");
    /// let mut file = BufWriter::new(std::fs::File::create(&path)?);
    /// let writer = BatchingExecutor::builder(move |line: &str| writeln!(file, "{line}").unwrap()).spawn()?;
    /// writer.submit("the last line")?;
    /// writer.finish().wait()?;
    /// assert_eq!(std::fs::read_to_string(&path)?, "the last line\n");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// The result is an error if, at any time in the executor's life, the handler has failed or panicked, or an
    /// accepted task has been rejected:
    ///
    /// ```
    /// use std::error::Error;
    ///
    /// use folio_executor::BatchingExecutor;
    ///
    /// let parser = BatchingExecutor::try_builder(|text: &str| text.parse::<u32>().map(drop)).spawn()?;
    /// parser.submit_all(&mut vec!["1", "two", "3"])?;
    ///
    /// let error = parser.finish().wait().unwrap_err(); // or `finish().await`
    /// assert_eq!(error.source().unwrap().to_string(), "invalid digit found in string");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn finish(&self) -> Flush {
        self.driver.finish(false);
        Flush::new(&self.sender.link.shared.consumer, DROPPED)
    }

    /// Stops accepting new tasks.
    ///
    /// Tasks that are already queued still run, without a [delay](crate::Builder::max_delay). Use
    /// [`flush`](Self::flush) to wait for them. Callers that are waiting for capacity get their tasks back.
    pub fn close(&self) {
        self.sender.close();
    }

    /// Stops accepting new tasks and passes queued tasks to the reject handler.
    ///
    /// If a batch is running, it finishes its current task and then rejects the rest. If a batch is scheduled
    /// but has not started, it is cancelled and this call rejects its tasks.
    ///
    /// # Progress
    /// Does not wait for a running batch. If none is running, the calling thread runs the reject handler for
    /// each queued task, and completes pending flushes and a pending [`finish`](Self::finish).
    pub fn shutdown_now(&self) {
        self.driver.shut();
    }

    /// Returns `true` if called from this executor's handler or reject handler, or from a job on its
    /// delegate.
    ///
    /// This includes a job that the thread steals while one of those is blocked, or that one of those runs
    /// [inline](crate::inline). Blocking on a flush in any of these contexts would deadlock.
    pub fn is_inside(&self) -> bool {
        self.sender.link.shared.consumer.is_inside()
    }

    /// Returns the identity of this executor's [frames](crate::frame).
    pub(crate) fn identity(&self) -> *const () {
        self.sender.link.shared.consumer.identity()
    }

    /// Returns `true` if the executor has been closed or shut down.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Returns the number of queued tasks. See [`Sender::queued`].
    pub fn queued(&self) -> usize {
        self.sender.queued()
    }

    /// Returns the total weight of the queued tasks and of [permits](Permit).
    ///
    /// It is 0 if [`max_queued_weight`](crate::Builder::max_queued_weight) is not set.
    pub fn queued_weight(&self) -> u64 {
        self.sender.link.shared.line.weight()
    }
}

impl<T: Send + 'static, const BLOCK: usize> Drop for BatchingExecutor<T, BLOCK> {
    fn drop(&mut self) {
        let word = self.sender.link.shared.queue.state.load();
        if word.has(FINISH) {
            return;
        }
        if self.on_drop == OnDrop::Reject {
            self.shutdown_now();
        }

        // Senders keep the shared state alive, and the handler may own one, so it must be dropped explicitly.
        // An idle executor submits no job for that to a shared delegate, which might never run again.
        self.driver.finish(self.on_drop == OnDrop::Finish);

        if self.on_drop == OnDrop::FinishAndWait && !word.has(SHUT) && !thread::panicking() {
            exit::wait_now_or_at_exit(&self.sender.link.shared.consumer);
        }
    }
}

impl<T: Send + 'static, const BLOCK: usize> fmt::Debug for BatchingExecutor<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchingExecutor")
            .field("queued", &self.queued())
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}
