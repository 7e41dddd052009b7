//! The consumer's end of a channel.

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use folio_sync::{Arc, Mutex, RejectReason, arc_dyn, unwind};

use super::batch::Batch;
use super::buffer::Lender;
use super::delayed::{self, Delayed};
use super::stall::Stall;
use crate::budget::{self, Spend};
use crate::failure::Part;
use crate::pacing::{self, Deadline};
use crate::producer::link::{Link, Scheduler};
use crate::queue::word::CLOSED;
use crate::queue::{Limits, Turn};
use crate::shared::{DEFAULT_BLOCK, RejectHandler, Shared};
use crate::signal::Signal;
use crate::waiter;

/// Receives the tasks of a [`channel`](crate::channel()) in batches.
///
/// With the `futures-core` feature, it is also a `Stream` of batches.
///
/// # Guarantees
/// * **Order.** If one [`Sender::submit`](crate::Sender::submit) call returns before another starts, its task is
///   received first.
/// * **Exactly once.** Each accepted task is received or passed to [`on_rejected`](crate::ChannelBuilder::on_rejected).
/// * **End.** Once every producer has been dropped, the receiver gets the remaining tasks and then `None`. Senders,
///   owned permits, open sinks and services are producers, also if the consumer or the reject handler owns them.
///
/// # Dropping
/// Dropping the receiver closes the channel. Waiting and later submissions get their tasks back, and the queued tasks
/// go to `on_rejected`. Batches that have been received stay valid. To stop without rejecting tasks, call
/// [`close`](Self::close) and receive until `None`.
///
/// # Memory
/// The receiver has one buffer, which a batch uses unless an earlier batch still has it. That holds for batches of
/// up to 256 KiB. A receiver that finds the queue empty frees a buffer of more than 32 KiB, unless a batch has it.
pub struct Receiver<T> {
    pub(super) link: Link<T, DEFAULT_BLOCK>,
    /// Raised when a delayed batch is due. `None` without a delay.
    due: Option<Arc<Signal>>,
    /// Cleared while the next batch of a delayed channel has not been found due.
    is_due: bool,
    /// Set while the waker of a poll may be stored.
    has_waited: bool,
    spend: Spend,
    /// Set from a stall of a producer until a poll finds the queue empty.
    stall: Option<Box<Stall>>,
    /// The number of tasks in the previous batch.
    last_len: u32,
    lender: Lender<T>,
    /// The mutex only makes the receiver `Sync`.
    on_rejected: Mutex<RejectHandler<T>>,
}

// Every panic in user code is caught, or happens while the queue is consistent.
impl<T> UnwindSafe for Receiver<T> {}
impl<T> RefUnwindSafe for Receiver<T> {}

/// What the receiver finds in the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Task,
    /// The channel is closed and has no tasks.
    End,
    /// There is no batch yet, and the receiver can sleep.
    Nothing,
    /// A producer is in the middle of a step, and will not wake the receiver afterwards.
    Stalled,
}

impl<T> Receiver<T> {
    pub(super) fn new(shared: Arc<Shared<T, DEFAULT_BLOCK>>, on_rejected: RejectHandler<T>) -> Self
    where
        T: Send + 'static,
    {
        let due = shared.delay.is_some().then(|| Arc::new(Signal::new()));
        let scheduler =
            due.clone().map(|due| arc_dyn!(Delayed { shared: Arc::clone(&shared), due } => dyn Scheduler<T>));

        Self {
            lender: Lender::new(&shared.consumer),
            link: Link { shared, scheduler },
            is_due: due.is_none(),
            due,
            has_waited: false,
            spend: Spend::default(),
            stall: None,
            last_len: 0,
            on_rejected: Mutex::new(on_rejected),
        }
    }

    /// Waits for the next batch, which is never empty. Returns `None` once the channel is closed and has no tasks.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, it has received no task, and a
    /// [delay](crate::ChannelBuilder::max_delay) keeps its deadline.
    ///
    /// # Progress
    /// Like [`submit_async`](crate::Sender::submit_async), this yields to the runtime after many calls that did not
    /// wait. It can then lose against a later branch of a biased `select!`, although a batch is ready. To get all
    /// queued tasks there, use [`try_recv`](Self::try_recv).
    #[inline]
    pub fn recv(&mut self) -> impl Future<Output = Option<Batch<T>>> {
        Receive(self, Self::poll_recv)
    }

    /// Polls for the result of [`recv`](Self::recv). Only the waker of the latest call is woken.
    #[inline(always)]
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Batch<T>>> {
        self.poll_readable(budget::BATCH, context).map(|has_task| has_task.then(|| self.take_batch()))
    }

    /// Like [`recv`](Self::recv), but returns one task. For a flush, the task has finished when it is returned.
    #[inline]
    pub fn recv_one(&mut self) -> impl Future<Output = Option<T>> {
        Receive(self, Self::poll_recv_one)
    }

    /// Polls for the result of [`recv_one`](Self::recv_one). Only the waker of the latest call is woken.
    #[inline(always)]
    pub fn poll_recv_one(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.poll_readable(budget::TASK, context).map(|has_task| has_task.then(|| self.take_one()))
    }

    /// Like [`recv`](Self::recv), but appends up to `limit` tasks of a batch to `buffer`, and returns their number.
    ///
    /// Returns 0 once the channel is closed and has no tasks, or if `limit` is 0. For a flush, the tasks have finished
    /// when this returns.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let (rows, mut receiver) = folio_executor::channel().open()?;
    /// rows.submit_all(&mut vec![1, 2, 3, 4])?;
    /// assert_eq!(receiver.recv_one().await, Some(1));
    ///
    /// let mut buffer = Vec::new();
    /// assert_eq!(receiver.recv_many(&mut buffer, 2).await, 2);
    /// assert_eq!(buffer, [2, 3]);
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub async fn recv_many(&mut self, buffer: &mut Vec<T>, limit: usize) -> usize {
        let poll = |this: &mut Self, context: &mut Context<'_>| this.poll_readable(budget::BATCH, context);
        if limit == 0 || !Receive(self, poll).await {
            return 0;
        }

        let old_len = buffer.len();
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let positions = take_into(&self.link, &mut self.is_due, buffer, limit);
        self.link.shared.consumer.finish(positions);
        buffer.len() - old_len
    }

    /// Blocks the current thread until there is a batch. Returns `None` once the channel is closed and has no tasks.
    ///
    /// Async code should use [`recv`](Self::recv) instead.
    ///
    /// ```
    /// let (lines, mut batches) = folio_executor::channel().max_items(2).open()?;
    /// lines.submit_all(&mut vec!["one", "two", "three"])?;
    /// drop(lines);
    ///
    /// assert_eq!(*batches.recv_blocking().unwrap(), ["one", "two"]);
    /// assert_eq!(*batches.recv_blocking().unwrap(), ["three"]);
    /// assert!(batches.recv_blocking().is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn recv_blocking(&mut self) -> Option<Batch<T>> {
        self.block(None).ok()
    }

    /// Like [`recv_blocking`](Self::recv_blocking), but gives up after `limit`.
    ///
    /// # Errors
    /// Returns [`TryRecvError::Empty`] if there is still no batch after `limit`, and [`TryRecvError::Closed`] if the
    /// channel is closed and has no tasks.
    pub fn recv_timeout(&mut self, limit: Duration) -> Result<Batch<T>, TryRecvError> {
        self.block(Some(Deadline::after(limit)))
    }

    /// Returns the next batch without waiting.
    ///
    /// # Errors
    /// Returns [`TryRecvError::Closed`] if the channel is closed and has no tasks. Returns
    /// [`Empty`](TryRecvError::Empty) if it is open and has none, if their batch is
    /// [waiting for more](crate::ChannelBuilder::max_delay), or if the submission of the first one has not returned
    /// yet.
    #[inline]
    pub fn try_recv(&mut self) -> Result<Batch<T>, TryRecvError> {
        self.try_find().map(|()| self.take_batch())
    }

    /// Like [`try_recv`](Self::try_recv), but returns one task. For a flush, the task has finished when it is returned.
    ///
    /// # Errors
    /// Fails like `try_recv`.
    #[inline]
    pub fn try_recv_one(&mut self) -> Result<T, TryRecvError> {
        self.try_find().map(|()| self.take_one())
    }

    /// Stops accepting tasks, although producers exist. The queued tasks can still be received, without a delay.
    ///
    /// Callers that are waiting for capacity get their tasks back.
    pub fn close(&mut self) {
        self.link.close_channel();
    }

    /// Returns `true` if every producer has been dropped, or this receiver or a sender has been closed.
    ///
    /// Tasks may still be queued.
    pub fn is_closed(&self) -> bool {
        self.link.shared.is_closed()
    }

    /// Returns the number of tasks that have not been received.
    pub fn queued(&self) -> usize {
        self.link.shared.queued()
    }

    /// Completes with `true` once a task can be taken, or with `false` at the end.
    #[inline(always)]
    fn poll_readable(&mut self, cost: u64, context: &mut Context<'_>) -> Poll<bool> {
        if !self.has_task() && !ready!(self.poll_find(context)) {
            return Poll::Ready(false);
        }
        self.has_waited = false;

        // Yield before a task is taken, so that a cancelled call has received nothing.
        self.spend.poll(cost, context).map(|()| true)
    }

    #[inline(never)]
    fn poll_find(&mut self, context: &mut Context<'_>) -> Poll<bool> {
        loop {
            match self.find() {
                Found::Task => return Poll::Ready(true),
                Found::End => return Poll::Ready(false),
                Found::Nothing if self.sleep(context.waker()) => {
                    drop(self.stall.take());
                    break;
                }
                Found::Nothing => {}
                Found::Stalled => {
                    let position = self.link.shared.queue.outstanding().1.start;
                    self.stall.get_or_insert_default().wake_later(position, context.waker());
                    break;
                }
            }
        }

        self.has_waited = true;
        self.spend.wait();
        Poll::Pending
    }

    #[inline]
    fn try_find(&mut self) -> Result<(), TryRecvError> {
        match if self.has_task() { Found::Task } else { self.find() } {
            Found::Task => Ok(()),
            Found::End => Err(TryRecvError::Closed),
            Found::Nothing | Found::Stalled => Err(TryRecvError::Empty),
        }
    }

    fn block(&mut self, deadline: Option<Deadline>) -> Result<Batch<T>, TryRecvError> {
        let Shared { limits, line, .. } = &*self.link.shared;
        pacing::pause_after(self.last_len, pacing::large_batch(limits.max_items, line.max_tasks));

        // A yield can take far longer than a time limit.
        let has_news = || self.find() != Found::Nothing;
        let _has_news = if deadline.is_some() {
            pacing::spin_until(has_news)
        } else {
            pacing::yield_until(false, has_news)
        };

        loop {
            let has_time = match self.find() {
                Found::Task => return Ok(self.take_batch()),
                Found::End => return Err(TryRecvError::Closed),
                Found::Nothing => !self.sleep(&waiter::thread_waker()) || waiter::park(deadline),
                Found::Stalled => {
                    pacing::wait_for_producer();
                    deadline.is_none_or(|deadline| deadline.time_left().is_some())
                }
            };
            if !has_time {
                self.cancel_sleep();
                self.last_len = 0;
                return Err(TryRecvError::Empty);
            }
        }
    }

    /// Returns `true` if the next task is published and known to be due.
    #[inline]
    fn has_task(&mut self) -> bool {
        // SAFETY: `&mut self` makes this the only consumer.
        self.is_due && unsafe { self.link.shared.queue.begin_one() }.has_next()
    }

    #[inline]
    fn find(&mut self) -> Found {
        // The signal goes first, so that the word is no older. It cannot be lowered while a producer takes the waiter.
        if let (false, Some(due)) = (self.is_due, &self.due)
            && due.is_raised()
        {
            self.is_due = due.lower();
            if !self.is_due {
                return Found::Stalled;
            }
        }

        let (word, outstanding) = self.link.shared.queue.outstanding();
        if outstanding.is_empty() {
            self.lender.shrink();
            return if word.has(CLOSED) { Found::End } else { Found::Nothing };
        }

        if !self.is_due {
            return Found::Nothing;
        }
        if pacing::spin_until(|| self.has_task()) { Found::Task } else { Found::Stalled }
    }

    /// Stores a waiter for the next batch. Returns `false` if the caller must look for one again instead.
    #[inline]
    fn sleep(&mut self, waker: &Waker) -> bool {
        match &self.due {
            // SAFETY: `&mut self` makes this the only consumer.
            None => unsafe { self.link.shared.queue.sleep(waker) },
            // SAFETY: the receiver owns the signal.
            Some(due) => unsafe { due.wait(waker) },
        }
    }

    /// Drops the stored waiter, if there is one.
    fn cancel_sleep(&mut self) {
        self.has_waited = false;
        match &self.due {
            // SAFETY: `&mut self` makes this the only consumer.
            None => drop(unsafe { self.link.shared.queue.interrupt_sleep() }),
            // SAFETY: the receiver owns the signal.
            Some(due) => unsafe { due.cancel() },
        }
        if let Some(stall) = &mut self.stall {
            stall.cancel();
        }
    }

    /// Takes a batch. A task must have been [found](Self::find).
    #[inline(never)]
    fn take_batch(&mut self) -> Batch<T> {
        let fill = |tasks: &mut Vec<T>| take_into(&self.link, &mut self.is_due, tasks, u32::MAX);
        // SAFETY: this takes at least the task that was found, and only the buffer finishes its positions.
        let batch = Batch(unsafe { self.lender.lend(fill) });

        self.last_len = u32::try_from(batch.len()).unwrap_or(u32::MAX);
        batch
    }

    /// Takes the task that has been [found](Self::find), and counts it as finished.
    #[inline]
    fn take_one(&mut self) -> T {
        // SAFETY: `&mut self` makes this the only consumer.
        let mut turn = unsafe { self.link.shared.queue.begin_one() };
        let task = turn.next().expect("a task has been found");

        let positions = end(&self.link, &mut self.is_due, turn, 1);
        self.link.shared.consumer.finish(positions);
        task
    }
}

/// Appends up to `limit` tasks to `buffer`, and returns their positions.
///
/// `link` must be the receiver's own, which is exclusively borrowed.
#[inline]
fn take_into<T>(
    link: &Link<T, DEFAULT_BLOCK>,
    is_due: &mut bool,
    buffer: &mut Vec<T>,
    limit: u32,
) -> Range<u64> {
    let shared = &*link.shared;
    let limits = Limits { max_items: shared.limits.max_items.min(limit), ..shared.limits };
    // SAFETY: the receiver is the only consumer, and ends each turn before it begins the next.
    let mut turn = unsafe { shared.queue.begin(shared.queue.state.load(), limits) };

    // With weights, a batch may take only a small part of a backlog.
    if shared.weigher.is_none() {
        buffer.reserve(turn.remaining());
    }
    // A buffer that cannot grow would otherwise leave the turn with tasks that are neither taken nor queued.
    if unwind::catch(|| turn.take_into(buffer)).is_err() {
        std::process::abort();
    }
    end(link, is_due, turn, limit)
}

/// Ends a turn of up to `limit` tasks, frees their capacity and returns their positions.
#[inline]
fn end<T>(
    link: &Link<T, DEFAULT_BLOCK>,
    is_due: &mut bool,
    turn: Turn<'_, T, DEFAULT_BLOCK>,
    limit: u32,
) -> Range<u64> {
    let positions = turn.positions();
    let tasks = turn.len();
    let weight = turn.weight();
    let is_stalled = turn.remaining() > 0;
    turn.commit();

    if link.scheduler.is_some() {
        let is_cut_short = tasks == limit && limit < link.shared.limits.max_items;
        *is_due = delayed::end_turn(link, tasks, weight, is_stalled || is_cut_short);
    } else {
        link.shared.release(tasks, weight);
    }
    positions
}

/// A future that polls a receiver with a function. If it is dropped, it leaves no waker.
struct Receive<'a, T, F>(&'a mut Receiver<T>, F);

impl<T, R, F> Future for Receive<'_, T, F>
where
    F: Fn(&mut Receiver<T>, &mut Context<'_>) -> Poll<R> + Unpin,
{
    type Output = R;

    #[inline(always)]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<R> {
        let Self(receiver, poll) = self.get_mut();
        poll(receiver, context)
    }
}

impl<T, F> Drop for Receive<'_, T, F> {
    #[inline]
    fn drop(&mut self) {
        if self.0.has_waited {
            self.0.cancel_sleep();
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        // Senders keep the shared state alive, and the waker's task may own one.
        let consumer = Arc::clone(&self.link.shared.consumer);
        consumer.catch(Part::Waker, || self.cancel_sleep());
        self.link.close_channel();

        let shared = &*self.link.shared;
        let mut on_rejected = std::mem::replace(&mut *self.on_rejected.lock(), Box::new(|_| ()));
        while shared.queued() > 0 {
            // SAFETY: `&mut self` makes this the only consumer.
            let mut turn = unsafe { shared.queue.begin(shared.queue.state.load(), Limits::NONE) };
            shared.reject(&mut turn, RejectReason::Closed, &mut on_rejected);

            let positions = turn.positions();
            turn.commit();
            consumer.finish(positions);
        }
        consumer.catch(Part::Drop, || drop(on_rejected));
    }
}

#[cfg(feature = "futures-core")]
impl<T> futures_core::Stream for Receiver<T> {
    type Item = Batch<T>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Batch<T>>> {
        self.get_mut().poll_recv(context)
    }
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver")
            .field("queued", &self.queued())
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}

/// The error returned by [`Receiver::try_recv`] and [`Receiver::recv_timeout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TryRecvError {
    /// No batch is ready, but a later call may find one.
    Empty,
    /// The channel is closed, and all its tasks have been received.
    Closed,
}

impl fmt::Display for TryRecvError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "no batch is ready",
            Self::Closed => "the channel is closed and has no tasks",
        })
    }
}

impl Error for TryRecvError {}
