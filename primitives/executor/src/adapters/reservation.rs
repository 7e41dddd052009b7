//! The reusable permit of the `Sink` and `Service` adapters.

use std::task::{Context, Poll, ready};

use folio_sync::{RejectReason, Rejected};

use crate::producer::sender::Sender;
use crate::producer::wait::Place;

/// A sender that reserves capacity for one task at a time, through a polling interface.
///
/// Like [`reserve`](Sender::reserve), it reserves no weight. Dropping it releases the capacity.
pub(super) struct Reservation<T, const N: usize> {
    pub(super) sender: Sender<T, N>,
    pub(super) place: Place,
    pub(super) has_capacity: bool,
}

impl<T, const N: usize> Reservation<T, N> {
    pub(super) fn new(sender: Sender<T, N>) -> Self {
        Self { sender, place: Place::default(), has_capacity: false }
    }

    /// Completes once there is capacity for the next task, and stays ready until that task is submitted.
    pub(super) fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        if !self.has_capacity {
            ready!(self.place.poll_reserve(&self.sender.link, context))?;
            self.has_capacity = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Queues a task in the reserved capacity. Without any, queues it only if the queue is not full.
    pub(super) fn submit(&mut self, task: T) -> Result<(), Rejected<T>> {
        if std::mem::take(&mut self.has_capacity) {
            self.sender.link.submit_reserved(task, 0)
        } else {
            self.sender.submit(task)
        }
    }

    /// Acquires capacity for the next task at once, beyond the bounds if necessary.
    #[cfg(feature = "futures-sink")]
    pub(super) fn overdraw(&mut self) {
        if !self.has_capacity {
            self.place.cancel(&self.sender.link);
            self.has_capacity = self.sender.link.shared.queue.state.overdraw();
        }
    }

    /// Gives up the capacity, or the place in the line for it.
    pub(super) fn release(&mut self) {
        self.place.cancel(&self.sender.link);
        if std::mem::take(&mut self.has_capacity) {
            self.sender.link.shared.release(1, 0);
        }
    }
}

impl<T, const N: usize> Drop for Reservation<T, N> {
    fn drop(&mut self) {
        self.release();
    }
}
