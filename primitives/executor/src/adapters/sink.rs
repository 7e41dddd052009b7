//! The futures `Sink` adapter.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use folio_sync::{RejectReason, Rejected};
use futures_sink::Sink;

use super::reservation::Reservation;
use crate::budget;
use crate::producer::sender::Sender;
use crate::shared::DEFAULT_BLOCK;

/// A [`Sink`] of tasks, returned by [`Sender::into_sink`]. Requires the `futures-sink` feature.
///
/// * `poll_ready` [reserves](Sender::reserve) capacity for one task, and `start_send` queues it.
/// * `poll_flush` completes at once, because the tasks are already queued. To know that they have run, use
///   [`Sender::flush`] or [`finish`](crate::BatchingExecutor::finish).
/// * `poll_flush` also gives up the capacity that `poll_ready` has reported, so that idle sinks do not fill the queue.
///   If `start_send` follows without another `poll_ready`, it still succeeds, and exceeds the bounds by its task if the
///   queue is full.
/// * `poll_close` drops the sink's sender. That closes a [`channel`](crate::channel()) if it was the last one.
/// * A clone has no capacity. It is closed if the sink is.
///
/// # Errors
/// An error contains the task that could not be queued, if any.
#[must_use = "a sink does nothing until it is polled"]
pub struct SenderSink<T, const BLOCK: usize = DEFAULT_BLOCK> {
    /// `None` once the sink is closed.
    reservation: Option<Reservation<T, BLOCK>>,
    /// Set from a successful `poll_ready` until the next `start_send`, even if a flush has released the capacity.
    is_ready: bool,
}

impl<T, const BLOCK: usize> Sender<T, BLOCK> {
    /// Converts this sender into a futures [`Sink`]. Requires the `futures-sink` feature.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use folio_executor::BatchingExecutor;
    /// use futures_util::{StreamExt, stream};
    ///
    /// let writer = BatchingExecutor::builder(|row: u32| println!("{row}")).max_queued(2).spawn()?;
    /// stream::iter(0..10).map(Ok).forward(writer.sender().into_sink()).await?;
    /// writer.finish().await?;
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn into_sink(self) -> SenderSink<T, BLOCK> {
        SenderSink::new(Some(self))
    }
}

impl<T, const BLOCK: usize> SenderSink<T, BLOCK> {
    fn new(sender: Option<Sender<T, BLOCK>>) -> Self {
        Self { reservation: sender.map(Reservation::new), is_ready: false }
    }

    fn sender(&self) -> Option<&Sender<T, BLOCK>> {
        self.reservation.as_ref().map(|reservation| &reservation.sender)
    }

    /// Gives up the capacity that `poll_ready` has reserved, or its place in the line for capacity.
    ///
    /// Call this after cancelling a send, if the sink then stays idle. The next task needs another `poll_ready`.
    pub fn cancel_reservation(&mut self) {
        self.is_ready = false;
        if let Some(reservation) = &mut self.reservation {
            reservation.release();
        }
    }
}

impl<T, const BLOCK: usize> Sink<T> for SenderSink<T, BLOCK> {
    type Error = Rejected<Option<T>>;

    fn poll_ready(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        let Self { reservation: Some(reservation), is_ready } = self.get_mut() else {
            return Poll::Ready(Err(Rejected::new(None, RejectReason::Closed)));
        };
        if !reservation.has_capacity && !reservation.place.is_in_line() {
            ready!(reservation.place.spend.poll(budget::TASK, context));
        }

        ready!(reservation.poll_ready(context)).map_err(|reason| Rejected::new(None, reason))?;
        *is_ready = true;
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, task: T) -> Result<(), Self::Error> {
        let Self { reservation: Some(reservation), is_ready } = self.get_mut() else {
            return Err(Rejected::new(Some(task), RejectReason::Closed));
        };
        if std::mem::take(is_ready) {
            reservation.overdraw();
        }
        reservation.submit(task).map_err(|rejected| rejected.map(Some))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // A wait for capacity goes on. Two sinks that flush before each `poll_ready` would otherwise pass it back and
        // forth for ever.
        if let Some(reservation) = self.reservation.as_mut().filter(|reservation| reservation.has_capacity) {
            reservation.release();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.reservation = None;
        Poll::Ready(Ok(()))
    }
}

impl<T, const BLOCK: usize> Clone for SenderSink<T, BLOCK> {
    fn clone(&self) -> Self {
        Self::new(self.sender().cloned())
    }
}

impl<T, const BLOCK: usize> fmt::Debug for SenderSink<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SenderSink")
            .field("sender", &self.sender())
            .field("ready", &self.is_ready)
            .finish_non_exhaustive()
    }
}
