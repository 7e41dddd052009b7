//! The reusable permit of the `Sink` and `Service` adapters.

use std::task::{Context, Poll, ready};

use folio_sync::{RejectReason, Rejected};

use super::Sender;
use super::wait::Wait;

/// A sender that reserves capacity for one task at a time, through a polling interface.
///
/// Like [`reserve`](Sender::reserve), it reserves no weight. Dropping it releases the capacity.
pub(super) struct Reservation<T: Send + 'static, const N: usize> {
    wait: Wait<Sender<T, N>, T, N>,
    has_capacity: bool,
}

impl<T: Send + 'static, const N: usize> Reservation<T, N> {
    pub(super) fn new(sender: Sender<T, N>) -> Self {
        Self { wait: Wait::new(sender, 0), has_capacity: false }
    }

    pub(super) fn sender(&self) -> &Sender<T, N> {
        &self.wait.sender
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.has_capacity
    }

    /// Completes once there is capacity for the next task, and stays ready until that task is submitted.
    pub(super) fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        if !self.has_capacity {
            ready!(self.wait.poll_reserve(context))?;
            self.has_capacity = true;
        }
        Poll::Ready(Ok(()))
    }

    /// Queues a task in the reserved capacity. Without any, queues it only if the queue is not full.
    pub(super) fn submit(&mut self, task: T) -> Result<(), Rejected<T>> {
        if std::mem::take(&mut self.has_capacity) {
            self.sender().submit_reserved(task, 0)
        } else {
            self.sender().submit(task)
        }
    }

    /// Acquires capacity for the next task at once, beyond the bounds if necessary, unless their count would overflow.
    #[cfg(feature = "futures-sink")]
    pub(super) fn overdraw(&mut self) -> bool {
        if !self.has_capacity {
            self.wait.cancel();
            self.has_capacity = self.sender().core.capacity().is_none_or(super::Capacity::overdraw);
        }
        self.has_capacity
    }

    /// Gives up the capacity, or the place in the line for it.
    pub(super) fn release(&mut self) {
        self.wait.cancel();
        if std::mem::take(&mut self.has_capacity) {
            self.sender().core.release_unused(0);
        }
    }
}

impl<T: Send + 'static, const N: usize> Drop for Reservation<T, N> {
    fn drop(&mut self) {
        self.release();
    }
}
