//! Capacity that is reserved before its task is handed over.

use std::fmt;
use std::future::poll_fn;
use std::mem::ManuallyDrop;

use folio_sync::{RejectReason, Rejected};

use super::sender::Sender;
use super::wait::Wait;
use crate::budget;
use crate::shared::DEFAULT_BLOCK;

impl<T, const BLOCK: usize> Sender<T, BLOCK> {
    /// Waits for the capacity of one task, and returns a permit to submit it.
    ///
    /// The caller keeps its task while it waits, so a timeout or another branch of a `select!` does not lose it.
    /// It waits in the same line as the callers of [`submit_async`](Self::submit_async), and yields like them.
    ///
    /// ```
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use folio_executor::BatchingExecutor;
    ///
    /// let writer = BatchingExecutor::builder(|line: String| println!("{line}")).max_queued(2).spawn()?;
    /// let line = String::from("hello");
    /// # let cancelled = std::future::pending::<()>();
    /// tokio::select! {
    ///     permit = writer.reserve() => permit?.submit(line)?,
    ///     () = cancelled => println!("{line} was not written"),
    /// }
    /// writer.finish().await?;
    /// # Ok(())
    /// # }
    /// # tokio::runtime::Builder::new_current_thread().build()?.block_on(example())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Weights
    /// The task is not known yet, so this reserves no weight. It waits while the queued weight is above
    /// [`max_queued_weight`](crate::Builder::max_queued_weight), which each such permit can then exceed by its task.
    /// Use [`reserve_for`](Self::reserve_for) to keep to the limit.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, its place or capacity passes to the next caller.
    ///
    /// # Errors
    /// Returns [`Closed`](RejectReason::Closed) if the queue is closed, or closes during the wait, and
    /// [`Refused`](RejectReason::Refused) inside the reject handler.
    pub fn reserve(&self) -> impl Future<Output = Result<Permit<'_, T, BLOCK>, RejectReason>> {
        Permit::acquire(self, 0)
    }

    /// Returns a permit to submit one task, without waiting. Like [`reserve`](Self::reserve), it reserves no weight.
    ///
    /// ```
    /// use folio_executor::{BatchingExecutor, RejectReason};
    ///
    /// let writer = BatchingExecutor::builder(|line: &str| println!("{line}")).max_queued(1).spawn()?;
    /// let permit = writer.try_reserve()?.into_owned();
    /// assert_eq!(writer.try_reserve().err(), Some(RejectReason::Full));
    ///
    /// std::thread::spawn(move || permit.submit("from a thread")).join().unwrap()?;
    /// writer.finish().wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`Full`](RejectReason::Full) where `reserve` would wait, and otherwise fails like it.
    pub fn try_reserve(&self) -> Result<Permit<'_, T, BLOCK>, RejectReason> {
        Permit::try_acquire(self)
    }

    /// Like [`reserve`](Self::reserve), but neither the future nor the permit borrows anything.
    ///
    /// # Errors
    /// Fails like `reserve`.
    pub async fn reserve_owned(self) -> Result<OwnedPermit<T, BLOCK>, RejectReason> {
        self.reserve().await.map(Permit::into_owned)
    }

    /// Waits for the capacity of `task`, including its weight, and returns a permit to submit it.
    ///
    /// The task is [weighed](crate::Builder::weigh) during this call, so the future does not borrow it, and again when
    /// it is submitted. Otherwise this is the same as [`reserve`](Self::reserve).
    ///
    /// # Errors
    /// Fails like `reserve`.
    pub fn reserve_for<'a>(
        &'a self,
        task: &T,
    ) -> impl Future<Output = Result<Permit<'a, T, BLOCK>, RejectReason>> + use<'a, T, BLOCK> {
        Permit::acquire(self, self.link.shared.weigh(task))
    }
}

/// Capacity for one task, returned by [`reserve`](Sender::reserve) and
/// [`reserve_for`](Sender::reserve_for).
///
/// A permit counts against the queue's bounds, but has no position in the queue. It therefore delays neither the
/// tasks in the queue nor a flush or a finish. Dropping it passes the capacity to the next caller.
#[must_use = "dropping a permit releases its capacity"]
pub struct Permit<'a, T, const BLOCK: usize = DEFAULT_BLOCK> {
    sender: &'a Sender<T, BLOCK>,
    weight: u64,
}

impl<'a, T, const BLOCK: usize> Permit<'a, T, BLOCK> {
    /// Waits for the capacity of one task of `weight`.
    async fn acquire(sender: &'a Sender<T, BLOCK>, weight: u64) -> Result<Self, RejectReason> {
        let mut wait = Wait::new(&sender.link, weight);
        poll_fn(|context| wait.place.spend.poll(budget::TASK, context)).await;
        poll_fn(|context| wait.place.poll_reserve(wait.link, context)).await?;
        Ok(Self { sender, weight })
    }

    /// Acquires the capacity of one task without a weight, if that needs no wait.
    fn try_acquire(sender: &'a Sender<T, BLOCK>) -> Result<Self, RejectReason> {
        // Like any caller that finds the queue full, this one starts a batch that is waiting for more tasks.
        sender.link.reserve(0).inspect_err(|_| sender.link.end_delay())?;
        Ok(Self { sender, weight: 0 })
    }

    /// Converts this into a permit that borrows nothing, and so can be stored or moved to another task.
    pub fn into_owned(self) -> OwnedPermit<T, BLOCK> {
        // The capacity passes to the new permit.
        let permit = ManuallyDrop::new(self);
        OwnedPermit { sender: permit.sender.clone(), weight: permit.weight, is_used: false }
    }

    /// Queues a task in the reserved capacity, without waiting.
    ///
    /// Tasks run in the order in which they are submitted, not that of their permits. The task's weight replaces
    /// the reserved weight, even if that exceeds [`max_queued_weight`](crate::Builder::max_queued_weight).
    ///
    /// # Progress
    /// Lock-free, unless the task is lighter than reserved while callers are waiting for capacity. It then
    /// briefly locks their list.
    ///
    /// # Errors
    /// Returns the task in [`Rejected`] if the queue has been closed since the permit was issued. Otherwise
    /// fails like [`Sender::submit`], except that [`Full`](RejectReason::Full) means a full delegate, or a queued
    /// weight that would overflow a `u64`.
    pub fn submit(self, task: T) -> Result<(), Rejected<T>> {
        // The capacity passes to the task.
        let permit = ManuallyDrop::new(self);
        permit.sender.link.submit_reserved(task, permit.weight)
    }
}

impl<T, const BLOCK: usize> Drop for Permit<'_, T, BLOCK> {
    fn drop(&mut self) {
        self.sender.link.shared.release(1, self.weight);
    }
}

impl<T, const BLOCK: usize> fmt::Debug for Permit<'_, T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit").field("weight", &self.weight).finish_non_exhaustive()
    }
}

/// A [`Permit`] that borrows nothing, returned by [`Sender::reserve_owned`] and [`Permit::into_owned`].
///
/// Like a sender, it keeps a channel open, but not an executor.
#[must_use = "dropping a permit releases its capacity"]
pub struct OwnedPermit<T, const BLOCK: usize = DEFAULT_BLOCK> {
    sender: Sender<T, BLOCK>,
    weight: u64,
    /// Set once the capacity has passed to a task.
    is_used: bool,
}

impl<T, const BLOCK: usize> OwnedPermit<T, BLOCK> {
    /// Queues a task in the reserved capacity, without waiting.
    ///
    /// # Errors
    /// See [`Permit::submit`].
    pub fn submit(mut self, task: T) -> Result<(), Rejected<T>> {
        self.is_used = true;
        self.sender.link.submit_reserved(task, self.weight)
    }
}

impl<T, const BLOCK: usize> Drop for OwnedPermit<T, BLOCK> {
    fn drop(&mut self) {
        if !self.is_used {
            self.sender.link.shared.release(1, self.weight);
        }
    }
}

impl<T, const BLOCK: usize> fmt::Debug for OwnedPermit<T, BLOCK> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedPermit").field("weight", &self.weight).finish_non_exhaustive()
    }
}
