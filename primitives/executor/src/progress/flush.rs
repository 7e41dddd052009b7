//! Waiting for previously submitted tasks to finish.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use folio_sync::Arc;

use super::consumer::Consumer;
use super::{Action, Key};
use crate::failure::FinishError;
use crate::pacing::Deadline;
use crate::waiter;

/// A future that completes once all tasks submitted before its creation have finished, and reports their result.
///
/// If it comes from [`finish`](crate::BatchingExecutor::finish), it also waits until the handler has been dropped. For
/// a [`channel`](crate::channel()), it waits until the tasks' batches have been dropped, in any order, so the consumer
/// must not wait for it.
///
/// Await it on any async runtime, or block on it with [`wait`](Self::wait). Dropping it does not affect the tasks.
///
/// # Errors
/// The result is a [`FinishError`] if any task that was accepted before the flush, at any time, was rejected or has
/// failed. A task that was returned to its submitter does not count. A failure of a fallible handler, or at the end of
/// a batch, fails all tasks of that batch.
#[must_use = "`flush` and `finish` do not block; use `.await` or `wait` to wait for the tasks"]
pub struct Flush {
    consumer: Arc<Consumer>,
    /// The count of finished tasks that completes the flush.
    goal: u64,
    /// The key of the latest waiter.
    key: Option<Key>,
}

impl Flush {
    pub(crate) fn new(consumer: &Arc<Consumer>, goal: u64) -> Self {
        Self { consumer: Arc::clone(consumer), goal, key: None }
    }

    /// Returns `true` if the flush has completed, with any result.
    pub fn is_done(&self) -> bool {
        self.consumer.progress.count() >= self.goal
    }

    /// Blocks the current thread until the flush completes.
    ///
    /// # Errors
    /// Returns the error of a task, or [`FinishError::WouldDeadlock`] if the flush is incomplete and the current thread
    /// is needed to run its tasks.
    pub fn wait(mut self) -> Result<(), FinishError> {
        self.block(None)
    }

    /// Like [`wait`](Self::wait), but gives up after `limit`. The tasks go on, and the caller may wait again.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use folio_executor::{BatchingExecutor, FinishError};
    ///
    /// let (resume, stalled) = std::sync::mpsc::channel();
    /// let writer = BatchingExecutor::builder(move |()| stalled.recv().unwrap()).spawn()?;
    /// writer.submit(())?;
    ///
    /// let mut finish = writer.finish();
    /// assert_eq!(finish.wait_timeout(Duration::from_millis(10)), Err(FinishError::TimedOut));
    /// resume.send(())?;
    /// finish.wait_timeout(Duration::from_secs(60))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns [`FinishError::TimedOut`] if the flush is still incomplete after `limit`. Otherwise fails like `wait`.
    pub fn wait_timeout(&mut self, limit: Duration) -> Result<(), FinishError> {
        self.block(Some(Deadline::after(limit)))
    }

    fn block(&mut self, deadline: Option<Deadline>) -> Result<(), FinishError> {
        if !self.is_done() && self.consumer.is_inside() {
            return Err(FinishError::WouldDeadlock);
        }

        if self.register(&waiter::thread_waker()) {
            while !self.is_done() {
                if !waiter::park(deadline) {
                    return Err(FinishError::TimedOut);
                }
            }
        }
        self.consumer.progress.outcome(self.goal)
    }

    /// Stores a waiter in place of any earlier one. Returns `false` instead if the flush has completed.
    pub(crate) fn register(&mut self, waker: &Waker) -> bool {
        self.cancel();
        if !self.is_done() {
            self.key = self.consumer.progress.add(self.goal, Action::Wake(waker.clone())).ok();
        }
        self.key.is_some()
    }

    fn cancel(&mut self) {
        if let Some(key) = self.key.take() {
            drop(self.consumer.progress.remove(key));
        }
    }
}

impl Future for Flush {
    type Output = Result<(), FinishError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if self.register(context.waker()) {
            return Poll::Pending;
        }
        Poll::Ready(self.consumer.progress.outcome(self.goal))
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl fmt::Debug for Flush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Flush").field("done", &self.is_done()).finish_non_exhaustive()
    }
}
