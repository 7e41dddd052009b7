//! The futures `Sink` adapter.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use folio_sync::{Mutex, RejectReason, Rejected};
use futures_sink::Sink;

use super::reservation::Reservation;
use super::{DEFAULT_BLOCK, Flush, Sender, budget};
use crate::queue::word::SHUT;

/// A [`Sink`] of tasks, returned by [`Sender::into_sink`]. Requires the `futures-sink` feature.
///
/// * `poll_ready` [reserves](super::BatchingExecutor::reserve) capacity for one task, and `start_send` queues it.
/// * `poll_flush` [waits](super::BatchingExecutor::flush) until the sink's tasks have run, which ends a
///   [delay](super::Builder::max_delay). `SinkExt::send` flushes each task, and `send_all` flushes whenever its
///   stream is pending. Only `feed` preserves the delay.
/// * `poll_flush` also gives up the capacity that `poll_ready` has reported, so that idle sinks do not fill the queue.
///   If `start_send` follows without another `poll_ready`, it still succeeds, and exceeds the bounds by its task if the
///   queue is full. If that would take a bound of up to 8,191 beyond that number, the sink instead keeps the task until
///   it is next polled, so flush the sink before dropping it.
/// * `poll_close` flushes and closes this sink. The executor stays open for its other senders, and a
///   [`channel`](crate::channel) until the sink is dropped.
/// * A clone is a new, open sink, without capacity or tasks to flush.
///
/// # Errors
/// An error contains the task that could not be queued, if any. Flushing fails with [`Closed`](RejectReason::Closed)
/// if the executor was shut down, its [handler failed](super::TryHandler) or the receiver was dropped, because the
/// tasks may not have run. As with any flush, it does not report a batch that the delegate rejected, or a panic in an
/// infallible handler.
#[must_use = "a sink does nothing until it is polled"]
pub struct SenderSink<T: Send + 'static, const BLOCK: usize = DEFAULT_BLOCK> {
    reservation: Reservation<T, BLOCK>,
    spend: budget::Spend,
    tasks: Tasks,
    /// Set from a successful `poll_ready` until the next `start_send`, even if a flush has released the capacity.
    is_ready: bool,
    /// A task that `start_send` had to accept without capacity. The box and the mutex keep the sink `Unpin` and `Sync`.
    unsent: Option<Box<Mutex<Option<T>>>>,
    is_closed: bool,
}

/// The progress of the tasks that a sink has queued.
enum Tasks {
    Flushed,
    Unflushed,
    Flushing(Flush),
}

impl<T: Send + 'static, const BLOCK: usize> Sender<T, BLOCK> {
    /// Converts this sender into a futures [`Sink`]. Requires the `futures-sink` feature.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use folio_executor::BatchingExecutor;
    /// use futures_util::{StreamExt, stream};
    ///
    /// let writer = BatchingExecutor::builder(|row: u32| println!("{row}")).max_queued(2).spawn()?;
    /// stream::iter(0..10).map(Ok).forward(writer.sender().into_sink()).await?;
    /// writer.try_finish().await?;
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn into_sink(self) -> SenderSink<T, BLOCK> {
        SenderSink {
            reservation: Reservation::new(self),
            spend: budget::Spend::default(),
            tasks: Tasks::Flushed,
            is_ready: false,
            unsent: None,
            is_closed: false,
        }
    }
}

impl<T: Send + 'static, const BLOCK: usize> SenderSink<T, BLOCK> {
    /// Gives up the capacity that `poll_ready` has reserved, or its place in the line for capacity.
    ///
    /// Call this after cancelling a send, if the sink then stays idle. The next task needs another `poll_ready`.
    pub fn cancel_reservation(&mut self) {
        self.is_ready = false;
        self.reservation.release();
    }

    fn submit(&mut self, task: T) -> Result<(), Rejected<Option<T>>> {
        self.reservation.submit(task).map_err(|rejected| rejected.map(Some))?;

        // A flush that has already begun does not cover this task.
        self.tasks = Tasks::Unflushed;
        Ok(())
    }

    /// Queues the task that `start_send` has kept, if there is one.
    fn poll_unsent(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Rejected<Option<T>>>> {
        if self.unsent.is_none() {
            return Poll::Ready(Ok(()));
        }

        let reserved = ready!(self.reservation.poll_ready(context));
        let task = self.unsent.take().and_then(|task| task.lock().take());
        Poll::Ready(match (reserved, task) {
            (Ok(()), Some(task)) => self.submit(task),
            (reserved, task) => reserved.map_err(|reason| Rejected::new(task, reason)),
        })
    }
}

impl<T: Send + 'static, const BLOCK: usize> Sink<T> for SenderSink<T, BLOCK> {
    type Error = Rejected<Option<T>>;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        if self.is_closed {
            return Poll::Ready(Err(Rejected::new(None, RejectReason::Closed)));
        }
        ready!(self.poll_unsent(context))?;

        let Self { reservation, spend, .. } = &mut *self;
        if !reservation.has_capacity() {
            ready!(spend.poll(reservation.sender(), context));
        }

        ready!(self.reservation.poll_ready(context)).map_err(|reason| Rejected::new(None, reason))?;
        self.is_ready = true;
        Poll::Ready(Ok(()))
    }

    fn start_send(mut self: Pin<&mut Self>, task: T) -> Result<(), Self::Error> {
        if self.is_closed {
            return Err(Rejected::new(Some(task), RejectReason::Closed));
        }

        if self.unsent.is_some() {
            return Err(Rejected::new(Some(task), RejectReason::Full));
        }
        if std::mem::take(&mut self.is_ready) && !self.reservation.overdraw() {
            self.unsent = Some(Box::new(Mutex::new(Some(task))));
            return Ok(());
        }
        self.submit(task)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        ready!(self.poll_unsent(context))?;

        // A wait for capacity goes on. Two sinks that flush before each `poll_ready` would otherwise pass it back and
        // forth for ever.
        if self.reservation.has_capacity() {
            self.reservation.release();
        }

        if let Tasks::Unflushed = self.tasks {
            self.tasks = Tasks::Flushing(self.reservation.sender().flush());
        }

        if let Tasks::Flushing(flush) = &mut self.tasks {
            ready!(Pin::new(flush).poll(context));

            // A shutdown sets `stop` first, which already makes a running batch reject its tasks.
            let core = &self.reservation.sender().core;
            if core.stops() || core.queue.word().has(SHUT) {
                return Poll::Ready(Err(Rejected::new(None, RejectReason::Closed)));
            }
            self.tasks = Tasks::Flushed;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.is_closed = true;
        ready!(self.poll_unsent(context))?;
        self.cancel_reservation();
        self.poll_flush(context)
    }
}

impl<T: Send + 'static, const BLOCK: usize> Clone for SenderSink<T, BLOCK> {
    fn clone(&self) -> Self {
        self.reservation.sender().clone().into_sink()
    }
}

impl<T: Send + 'static, const BLOCK: usize> fmt::Debug for SenderSink<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SenderSink")
            .field("sender", self.reservation.sender())
            .field("ready", &self.is_ready)
            .field("closed", &self.is_closed)
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use folio_sync::atomic::Ordering;
    use folio_sync::test_util::ManualExecutor;
    use futures_util::{FutureExt, SinkExt};

    use crate::{BatchingExecutor, RejectReason, Rejected};

    #[test]
    fn flush_fails_if_a_shutdown_that_is_under_way_rejects_the_task() {
        let delegate = ManualExecutor::new();
        let executor = BatchingExecutor::builder(drop).build(delegate.clone()).unwrap();
        let mut sink = executor.sender().into_sink();
        assert_eq!(sink.send(1).now_or_never(), None);

        // This is the first step of `shutdown_now`.
        executor.sender.core.stop.store(true, Ordering::Relaxed);
        delegate.run_all();
        assert_eq!(sink.flush().now_or_never(), Some(Err(Rejected::new(None, RejectReason::Closed))));
    }
}
