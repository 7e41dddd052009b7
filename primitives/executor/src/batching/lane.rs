//! The handle of one producer that needs only the order of its own tasks.

use std::fmt;

use folio_sync::{RejectReason, Rejected};

use super::capacity::Capacity;
use super::frame::Frame;
use super::submit::Route;
use super::submit_async::submit_async;
#[cfg(doc)]
use super::{BatchingExecutor, Builder};
use super::{DEFAULT_BLOCK, Flush, Sender, streaming};
use crate::queue::Pushed;
use crate::queue::lane::{Credit, Writer};

/// The fastest way for one thread or async task to submit many tasks.
///
/// A lane appends to a list of its own, and touches the state that producers share only once for a run of tasks.
/// Give each producer one from [`BatchingExecutor::lane`] or [`Sender::lane`], and keep it for all its tasks. A
/// producer that awaits a reply to each task has no such runs, and is slightly faster with a [`Sender`].
///
/// ```
/// use folio_executor::BatchingExecutor;
///
/// let writer = BatchingExecutor::builder(|line: String| println!("{line}")).max_queued(512).spawn()?;
/// std::thread::scope(|scope| {
///     for producer in 0..4 {
///         let mut lane = writer.lane();
///         scope.spawn(move || {
///             for line in 0..100 {
///                 lane.submit_blocking(format!("{producer}: {line}")).expect("the writer is open");
///             }
///         });
///     }
/// });
/// writer.finish().wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Guarantees
/// * **Order.** A lane's tasks run in the order of their submission. They have no order with any other task, not
///   even one that the same thread submits through a [`Sender`].
/// * **Completion.** A task needs no later call to run. Flushing, closing and finishing the executor treat it like any
///   other, even if its lane has been dropped.
/// * **Fairness.** After [`max_items`](Builder::max_items) tasks, a lane moves to the back of the queue. While a flush
///   is pending or the executor is closed, it first runs all the tasks that it has.
///
/// # Bounds
/// Lanes and senders share [`max_queued`](Builder::max_queued) and [`max_queued_weight`](Builder::max_queued_weight),
/// and wait in the same line. A lane with several tasks waiting reserves capacity for those that it expects next: at
/// most 255, eight for each waiting task, and a quarter of what is free. All lanes together reserve about a quarter of
/// the bounds at most, and none while callers wait. The batch that empties a lane frees its unused capacity, which
/// until then counts as [queued](BatchingExecutor::queued).
///
/// # Memory
/// An idle lane retains about 400 bytes and one block, whose size follows the load. A block has room for 8 tasks if
/// they come one at a time, and for at most 16 KiB of tasks, but at least one. Its link takes the room of one more.
/// After a few short runs of tasks, the lane gives up a block that is much too large for them.
///
/// # Limits
/// Senders do not yield, so their backlog runs between any two of a lane's batches. A flush also waits for the later
/// tasks that a lane has when the worker reaches it. A bound on the queue limits both delays.
///
/// With a [`max_delay`](Builder::max_delay), each task must be counted towards its batch at once. A lane then submits
/// exactly as a `Sender` does, and keeps its place in the queue.
pub struct Lane<T: Send + 'static, const BLOCK: usize = DEFAULT_BLOCK> {
    sender: Sender<T, BLOCK>,
    list: List<T>,
}

impl<T: Send + 'static, const BLOCK: usize> Lane<T, BLOCK> {
    pub(super) fn new(sender: Sender<T, BLOCK>) -> Self {
        let writer = Writer::new(sender.core.limits.max_items);
        let charges_weight = sender.core.capacity().is_some_and(Capacity::limits_weight);
        Self { sender, list: List { writer, charges_weight } }
    }

    /// Queues a task without waiting.
    ///
    /// # Progress
    /// Lock-free, unless it frees reserved capacity while callers are waiting. It then briefly locks their list.
    ///
    /// # Errors
    /// See [`BatchingExecutor::submit`].
    #[inline]
    pub fn submit(&mut self, task: T) -> Result<(), Rejected<T>> {
        self.submit_with(task, Sender::acquire)
    }

    /// Queues a task, waiting asynchronously while the queue is full. Waiting is fair and cancel-safe.
    ///
    /// # Errors
    /// See [`BatchingExecutor::submit_async`].
    #[inline]
    pub fn submit_async(&mut self, task: T) -> impl Future<Output = Result<(), Rejected<T>>> + Send {
        submit_async(&self.sender, &mut self.list, task)
    }

    /// Queues a task, blocking the current thread while the queue is full.
    ///
    /// # Errors
    /// See [`BatchingExecutor::submit_blocking`].
    #[inline]
    pub fn submit_blocking(&mut self, task: T) -> Result<(), Rejected<T>> {
        streaming::count_submission();
        self.submit_with(task, Sender::acquire_blocking)
    }

    /// Returns a future that completes once the earlier tasks of all producers have run or been rejected.
    ///
    /// See [`BatchingExecutor::flush`].
    pub fn flush(&self) -> Flush {
        self.sender.flush()
    }

    /// Returns `true` if the executor or the receiver has been closed, shut down or dropped.
    pub fn is_closed(&self) -> bool {
        self.sender.core.refuses_lanes()
    }

    /// Queues a task, and calls `acquire` with its weight unless the lane has reserved capacity for it.
    #[inline]
    fn submit_with(
        &mut self,
        task: T,
        acquire: impl FnOnce(&Sender<T, BLOCK>, u64) -> Result<(), RejectReason>,
    ) -> Result<(), Rejected<T>> {
        // Branching before the task is used lets the caller build it in its slot.
        let Self { sender, list } = self;
        let mut list = list;
        if list.is_common_case(sender) {
            return list
                .writer
                .push_on_credit(task, 0, 0)
                .or_else(|task| list.submit_checked(sender, task, acquire));
        }
        list.submit_checked(sender, task, acquire)
    }
}

/// The route of a lane's tasks.
struct List<T> {
    writer: Writer<T>,
    /// Set if the executor has a `max_queued_weight`.
    charges_weight: bool,
}

impl<T: Send + 'static> List<T> {
    /// Returns `true` if the next task needs no weight and no check of its own, and has credit and a slot.
    #[inline]
    fn is_common_case<const N: usize>(&self, sender: &Sender<T, N>) -> bool {
        let core = &sender.core;
        core.weigh.is_none() && !core.refuses_lanes() && Frame::is_outside_all() && self.writer.is_ready()
    }
}

impl<T: Send + 'static, const N: usize> Route<T, N> for &mut List<T> {
    #[inline]
    fn try_common_case(
        &mut self,
        sender: &Sender<T, N>,
        task: &mut Option<T>,
    ) -> Option<Result<(), RejectReason>> {
        if !self.is_common_case(sender) {
            return None;
        }

        let Err(returned) = self.writer.push_on_credit(task.take()?, 0, 0) else { return Some(Ok(())) };
        *task = Some(returned);
        None
    }

    #[inline]
    fn push_on_credit(&mut self, sender: &Sender<T, N>, task: T, weight: u64) -> Result<(), T> {
        let core = &sender.core;
        let pushed = if core.refuses_lanes() || Frame::is_rejecting(core.identity()) {
            Err(task)
        } else {
            self.writer.push_on_credit(task, weight, if self.charges_weight { weight } else { 0 })
        };

        // The task may fit only with the weight that was reserved for lighter ones.
        pushed.inspect_err(|_| core.release_credit(self.writer.withdraw_credit(&core.queue)))
    }

    /// Also reserves capacity for the next tasks.
    #[cold]
    fn push(
        &mut self,
        sender: &Sender<T, N>,
        acquired: Result<(), RejectReason>,
        task: T,
        weight: u64,
    ) -> Result<(), Rejected<T>> {
        let Sender { core, handle, .. } = sender;
        let acquired = acquired.and_then(|()| core.check_lanes_open(weight));
        if acquired.is_err() || core.delay.is_some() {
            return core.push(acquired, task, weight, handle);
        }

        let expected = self.writer.expected_items();
        let credit = match core.capacity() {
            Some(capacity) => capacity.acquire_credit(expected, weight),
            None => Credit { tasks: expected, ..Credit::NONE },
        };

        // SAFETY: a lane never changes its executor.
        match unsafe { self.writer.push(&core.queue, task, weight, credit) } {
            Ok(Pushed::Joined) => Ok(()),
            Ok(Pushed::MustSchedule(ticket)) => core.schedule(Some(ticket), handle),
            Err(rejected) => {
                let grant = self.writer.take_grant();
                core.release_credit(Credit {
                    tasks: credit.tasks + 1,
                    weight: credit.weight + weight,
                    grant,
                });
                Err(rejected)
            }
        }
    }
}

impl<T: Send + 'static, const BLOCK: usize> fmt::Debug for Lane<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lane").field("closed", &self.is_closed()).finish_non_exhaustive()
    }
}
