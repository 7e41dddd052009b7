//! Capacity that is reserved before its task is handed over.

use std::fmt;
use std::future::poll_fn;
use std::mem::ManuallyDrop;

use folio_sync::{RejectReason, Rejected};

#[cfg(doc)]
use super::BatchingExecutor;
use super::wait::Wait;
use super::{DEFAULT_BLOCK, Sender, budget};

/// Capacity for one task, returned by [`reserve`](BatchingExecutor::reserve) and
/// [`reserve_for`](BatchingExecutor::reserve_for).
///
/// A permit counts against the queue's bounds, but has no position in the queue. It therefore delays neither the
/// tasks in the queue nor a flush or a finish. Dropping it passes the capacity to the next caller.
#[must_use = "dropping a permit releases its capacity"]
pub struct Permit<'a, T: Send + 'static, const BLOCK: usize = DEFAULT_BLOCK> {
    sender: &'a Sender<T, BLOCK>,
    weight: u64,
}

impl<'a, T: Send + 'static, const BLOCK: usize> Permit<'a, T, BLOCK> {
    /// Waits for the capacity of one task of `weight`.
    pub(super) async fn acquire(sender: &'a Sender<T, BLOCK>, weight: u64) -> Result<Self, RejectReason> {
        budget::spend(sender).await;

        let mut wait = Wait::new(sender, weight);
        poll_fn(|context| wait.poll_reserve(context)).await?;
        Ok(Self { sender, weight })
    }

    /// Acquires the capacity of one task without a weight, if that needs no wait.
    pub(super) fn try_acquire(sender: &'a Sender<T, BLOCK>) -> Result<Self, RejectReason> {
        // An unbounded executor has capacity even when it is closed.
        if sender.is_closed() {
            return Err(RejectReason::Closed);
        }

        // Like any caller that finds the queue full, this one starts a batch that is waiting for more tasks.
        sender.core.acquire(0).inspect_err(|_| sender.end_delay())?;
        Ok(Self { sender, weight: 0 })
    }

    /// Converts this into a permit that borrows nothing, and so can be stored or moved to another task.
    pub fn into_owned(self) -> OwnedPermit<T, BLOCK> {
        // The capacity passes to the new permit.
        let permit = ManuallyDrop::new(self);
        OwnedPermit { sender: permit.sender.share(), weight: permit.weight, is_used: false }
    }

    /// Queues a task in the reserved capacity, without waiting.
    ///
    /// Tasks run in the order in which they are submitted, not that of their permits. The task's weight replaces
    /// the reserved weight, even if that exceeds [`max_queued_weight`](super::Builder::max_queued_weight).
    ///
    /// # Progress
    /// Lock-free, unless the task is lighter than reserved while callers are waiting for capacity. It then
    /// briefly locks their list.
    ///
    /// # Errors
    /// Returns the task in [`Rejected`] if the executor has been closed since the permit was issued. Otherwise
    /// fails like [`BatchingExecutor::submit`], except that [`Full`](RejectReason::Full) means a full delegate, the
    /// hard limit of 268,435,455 tasks, or a queued weight that would overflow a `u64`.
    pub fn submit(self, task: T) -> Result<(), Rejected<T>> {
        // The capacity passes to the task.
        let permit = ManuallyDrop::new(self);
        permit.sender.submit_reserved(task, permit.weight)
    }
}

impl<T: Send + 'static, const BLOCK: usize> Drop for Permit<'_, T, BLOCK> {
    fn drop(&mut self) {
        self.sender.core.release_unused(self.weight);
    }
}

impl<T: Send + 'static, const BLOCK: usize> fmt::Debug for Permit<'_, T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit").field("weight", &self.weight).finish_non_exhaustive()
    }
}

/// A [`Permit`] that borrows nothing, returned by [`Sender::reserve_owned`] and [`Permit::into_owned`].
///
/// Like a sender, it keeps a channel open, but not an executor.
#[must_use = "dropping a permit releases its capacity"]
pub struct OwnedPermit<T: Send + 'static, const BLOCK: usize = DEFAULT_BLOCK> {
    sender: Sender<T, BLOCK>,
    weight: u64,
    /// Set once the capacity has passed to a task.
    is_used: bool,
}

impl<T: Send + 'static, const BLOCK: usize> OwnedPermit<T, BLOCK> {
    /// Queues a task in the reserved capacity, without waiting.
    ///
    /// # Errors
    /// See [`Permit::submit`].
    pub fn submit(mut self, task: T) -> Result<(), Rejected<T>> {
        self.is_used = true;
        self.sender.submit_reserved(task, self.weight)
    }
}

impl<T: Send + 'static, const BLOCK: usize> Drop for OwnedPermit<T, BLOCK> {
    fn drop(&mut self) {
        if !self.is_used {
            self.sender.core.release_unused(self.weight);
        }
    }
}

impl<T: Send + 'static, const BLOCK: usize> fmt::Debug for OwnedPermit<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedPermit").field("weight", &self.weight).finish_non_exhaustive()
    }
}
