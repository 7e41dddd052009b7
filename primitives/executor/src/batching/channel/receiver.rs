//! The consumer's end of a channel.

use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::task::{Context, Poll};

use folio_sync::atomic::Ordering;
use folio_sync::{Arc, arc_dyn, thread};

use super::gather::Gather;
use super::in_flight::{InFlight, Origin};
use super::{Batch, Notices};
#[cfg(doc)]
use super::{ChannelBuilder, channel};
use crate::batching::handler::{Closure, NeverFails};
use crate::batching::runner::{Progress, Runner};
use crate::batching::waiter::Waiter;
use crate::batching::{DEFAULT_BLOCK, Sender, finish};
use crate::queue::word::{CLOSED, QUEUED};
use crate::queue::{Ended, Turn};

/// Receives the tasks of a [`channel`] in batches.
///
/// With the `futures-core` feature, it is also a `Stream` of batches.
///
/// # Guarantees
/// * **Order.** If one [`Sender::submit`] call returns before another starts, its task is received first. A
///   [lane](crate::Lane) orders only its own tasks.
/// * **Exactly once.** Each accepted task is received or passed to [`on_rejected`](ChannelBuilder::on_rejected).
/// * **End.** Once every producer has been dropped, the receiver gets the remaining tasks and then `None`. Senders,
///   lanes, owned permits, sinks and services are producers, also if the consumer or the reject handler owns them.
///
/// # Dropping
/// Dropping the receiver closes the channel. Waiting and later submissions get their tasks back, and the queued tasks
/// go to `on_rejected`. Batches that have been received stay valid. To stop without rejecting tasks, call
/// [`close`](Self::close) and receive until `None`.
///
/// # Memory
/// A batch reuses the buffer of a dropped one. The channel retains up to 256 KiB of such buffers, so each batch
/// whose tasks take more than that allocates its own.
pub struct Receiver<T: Send + 'static> {
    /// A sender that does not count as a producer.
    sender: Sender<T>,
    notices: Arc<Notices>,
    in_flight: Arc<InFlight<T>>,
    /// `in_flight`, as the batches refer to it.
    origin: Arc<dyn Origin<T>>,
    gather: Gather,
}

/// The result of one attempt to receive a batch or else to register a waiter.
enum Attempt<T> {
    Done(Option<Batch<T>>),
    /// The waiter will be woken.
    Waiting,
    /// No waiter is registered, so the caller must yield and try again.
    Yield,
}

impl<T: Send + 'static> Receiver<T> {
    pub(super) fn new(sender: Sender<T>, notices: Arc<Notices>, in_flight: Arc<InFlight<T>>) -> Self {
        let origin = arc_dyn!(Arc::clone(&in_flight) => dyn Origin<T>);
        let gather = Gather::new(sender.core.limits.max_items);
        Self { sender, notices, in_flight, origin, gather }
    }

    /// Waits for the next batch, which is never empty. Returns `None` once the channel is closed and has no tasks.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, it has received no task, and a
    /// [delay](ChannelBuilder::max_delay) keeps its deadline.
    ///
    /// # Progress
    /// A call that finds a batch completes at once, so a biased `select!` receives all queued tasks before it takes a
    /// later branch. A consumer that awaits nothing else therefore keeps its thread for as long as batches are ready.
    ///
    /// After at least 128 small batches in a row, a call that finds none may ask the runtime to poll it again after the
    /// other async tasks, so that their tasks share a batch.
    pub fn recv(&mut self) -> impl Future<Output = Option<Batch<T>>> + Send {
        poll_fn(|context| self.poll_recv(context))
    }

    /// Polls for the result of [`recv`](Self::recv). Only the waker of the latest call is woken.
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Batch<T>>> {
        let waiter = || Waiter::Task(context.waker().clone());
        let attempt = match self.try_recv_or_end() {
            Poll::Ready(batch) => Attempt::Done(batch),
            Poll::Pending if self.gather.should_yield() => Attempt::Yield,
            Poll::Pending => self.wait_or_recv(waiter),
        };

        match attempt {
            Attempt::Done(batch) => Poll::Ready(batch.inspect(|batch| self.gather.record_batch(batch.len()))),
            Attempt::Waiting => Poll::Pending,
            Attempt::Yield => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
        }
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
        loop {
            if let Poll::Ready(batch) = self.try_recv_or_end() {
                return batch;
            }

            match self.wait_or_recv(|| Waiter::Thread(thread::current())) {
                Attempt::Done(batch) => return batch,
                Attempt::Waiting => {
                    crate::inline::hand_off();
                    thread::park();
                }
                Attempt::Yield => thread::yield_now(),
            }
        }
    }

    /// Returns the next batch without waiting.
    ///
    /// # Errors
    /// Returns [`TryRecvError::Closed`] if the channel is closed and has no tasks. Returns
    /// [`Empty`](TryRecvError::Empty) if it is open and has none, if their batch is
    /// [waiting for more](ChannelBuilder::max_delay), or if the submission of the first one has not returned yet.
    #[inline]
    pub fn try_recv(&mut self) -> Result<Batch<T>, TryRecvError> {
        loop {
            let word = self.sender.core.queue.word();
            if word.has(CLOSED) && word.pending() == 0 {
                return Err(TryRecvError::Closed);
            }
            if !word.has(QUEUED) {
                return Err(TryRecvError::Empty);
            }

            let turn = self.begin().ok_or(TryRecvError::Empty)?;
            if let Some(batch) = self.take_batch(turn) {
                return Ok(batch);
            }
        }
    }

    /// Stops accepting tasks, although producers exist. The queued tasks can still be received, without a delay.
    ///
    /// Callers that are waiting for capacity get their tasks back.
    pub fn close(&mut self) {
        self.sender.close();
        self.notices.wake_receiver(&self.sender.core);
    }

    /// Returns `true` if every producer has been dropped, or [`close`](Self::close) has been called.
    ///
    /// Tasks may still be queued.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Returns the number of tasks that have not been received, including the capacity that busy lanes have reserved.
    pub fn queued(&self) -> usize {
        self.sender.queued()
    }

    #[inline]
    fn try_recv_or_end(&mut self) -> Poll<Option<Batch<T>>> {
        match self.try_recv() {
            Ok(batch) => Poll::Ready(Some(batch)),
            Err(TryRecvError::Closed) => Poll::Ready(None),
            Err(TryRecvError::Empty) => Poll::Pending,
        }
    }

    /// Registers a waiter, unless there has been a signal since the caller found no batch, and there now is one.
    fn wait_or_recv(&mut self, waiter: impl Fn() -> Waiter) -> Attempt<T> {
        loop {
            // SAFETY: the receiver owns the signal, and `&mut self` excludes concurrent calls.
            if unsafe { self.notices.signal.wait(&waiter) } {
                return Attempt::Waiting;
            }

            // This fails while a producer is taking an earlier waiter.
            if !self.notices.signal.lower() {
                return Attempt::Yield;
            }
            if let Poll::Ready(batch) = self.try_recv_or_end() {
                return Attempt::Done(batch);
            }
        }
    }

    /// Takes the turn, unless its batch is waiting for more tasks.
    fn begin(&self) -> Option<Turn<'_, T, DEFAULT_BLOCK>> {
        let core = &self.sender.core;
        // Acquire: orders this turn's job before the next one. Pairs with the Release in `Announce::run`.
        if core.delay.is_some() && !self.notices.is_due.swap(false, Ordering::Acquire) {
            return None;
        }
        core.queue.begin()
    }

    /// Moves tasks into a batch and ends the turn. Returns `None` if the first task has not been published yet.
    #[inline(never)]
    fn take_batch(&self, mut turn: Turn<'_, T, DEFAULT_BLOCK>) -> Option<Batch<T>> {
        let Sender { core, handle, .. } = &self.sender;
        // A flush that finds the tasks gone from the queue must find their batch.
        let (id, mut tasks) = self.in_flight.add();
        // With weights, a batch may take only a small part of a backlog.
        if tasks.capacity() == 0 && core.weigh.is_none() {
            tasks.reserve(self.queued().min(core.limits.max_items as usize));
        }

        let mut progress = Progress::default();
        let mut collect = NeverFails(Closure(|task| tasks.push(task)));
        let _never_fails = collect.run_within_limits(&mut turn, &mut progress, core);
        let batch = Batch::new(tasks, id, Arc::clone(&self.origin));

        core.release(&mut turn, progress.items, progress.weight);
        // Without a delay, the next call finds the remaining tasks by itself.
        if core.end_turn(turn, &progress) == Ended::Again && core.delay.is_some() {
            core.schedule_or_reject(handle);
        }
        Some(batch).filter(|batch| !batch.is_empty())
    }
}

impl<T: Send + 'static> Drop for Receiver<T> {
    fn drop(&mut self) {
        let core = &self.sender.core;
        core.shut();
        // Senders keep the shared state alive, and the reject handler or the waker's task may own one.
        finish::begin(core, Box::new(|| ()));
        drop(self.notices.signal.raise());
    }
}

#[cfg(feature = "futures-core")]
impl<T: Send + 'static> futures_core::Stream for Receiver<T> {
    type Item = Batch<T>;

    fn poll_next(self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Batch<T>>> {
        self.get_mut().poll_recv(context)
    }
}

impl<T: Send + 'static> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver")
            .field("queued", &self.queued())
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}

/// The error returned by [`Receiver::try_recv`].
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
