//! One caller's wait in the [line](super::capacity) for capacity.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use folio_sync::{RejectReason, step, thread};

use super::capacity::Capacity;
use super::waiter::Waiter;
use super::{Sender, budget, streaming};
use crate::stopwatch::Stopwatch;

/// How long a streaming thread at the front of the line polls before it parks. A quick batch ends within this time.
const POLL_TIME: Duration = Duration::from_micros(20);

/// A wait for the capacity of one task. Dropping it gives up the place in the line, or the capacity received.
///
/// `S` is a [`Sender`] or a reference to one. Once the wait has completed, the capacity belongs to the caller,
/// and the next poll starts a new wait.
pub(super) struct Wait<S: Borrow<Sender<T, N>>, T: Send + 'static, const N: usize> {
    pub(super) sender: S,
    /// Must not change while the caller is in the line.
    pub(super) weight: u64,
    /// The ID in the line, from the first poll until the last.
    id: Option<u64>,
    task: PhantomData<fn(T)>,
}

impl<S: Borrow<Sender<T, N>>, T: Send + 'static, const N: usize> Wait<S, T, N> {
    pub(super) fn new(sender: S, weight: u64) -> Self {
        Self { sender, weight, id: None, task: PhantomData }
    }

    #[inline]
    pub(super) fn is_in_line(&self) -> bool {
        self.id.is_some()
    }

    /// Completes once the task has capacity or the executor is closed. The executor must be bounded.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        let is_new = !self.is_in_line();
        let outcome = self.poll_as(|| Waiter::Task(context.waker().clone()));
        if is_new && outcome.is_pending() {
            budget::refill();
        }
        outcome
    }

    /// Acquires capacity for a task that is submitted later, and waits only if there is none.
    pub(super) fn poll_reserve(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RejectReason>> {
        let mut acquired = match self.id {
            Some(_) => Err(RejectReason::Full),
            None => self.sender.borrow().core.acquire(self.weight),
        };
        if acquired == Err(RejectReason::Full) {
            acquired = ready!(self.poll(context));
        }

        // An unbounded executor has capacity even when it is closed, and a bounded one may have closed since it
        // admitted this caller.
        let sender = self.sender.borrow();
        if acquired.is_ok() && sender.is_closed() {
            sender.core.release_unused(self.weight);
            return Poll::Ready(Err(RejectReason::Closed));
        }
        Poll::Ready(acquired)
    }

    /// Returns the outcome of the wait, or arranges for `waiter` to be woken.
    fn poll_as(&mut self, waiter: impl FnOnce() -> Waiter) -> Poll<Result<(), RejectReason>> {
        let sender = self.sender.borrow();
        let capacity = sender.core.capacity().expect("only a bounded executor lacks capacity");

        let outcome = match self.id {
            Some(id) if capacity.is_admitted(id) => Ok(()),
            Some(id) => ready!(capacity.poll(id, waiter())),
            None => {
                let (id, woken) = capacity.join(self.weight, waiter());
                self.id = Some(id);
                sender.core.wake(woken);
                if !capacity.is_admitted(id) {
                    sender.end_delay();
                    return Poll::Pending;
                }
                Ok(())
            }
        };
        self.id = None;
        Poll::Ready(outcome)
    }

    /// Gives up the place in the line, or the capacity that has been received but not yet reported.
    #[inline]
    pub(super) fn cancel(&mut self) {
        let core = &self.sender.borrow().core;
        if let Some(id) = self.id.take()
            && let Some(capacity) = core.capacity()
        {
            let (_own, woken) = capacity.leave(id, self.weight);
            core.wake(woken);
        }
    }
}

impl<T: Send + 'static, const N: usize> Wait<&Sender<T, N>, T, N> {
    /// Blocks until the task has capacity or the executor is closed. The executor must be bounded.
    pub(super) fn block(self) -> Result<(), RejectReason> {
        let outcome = self.block_as(streaming::begin_wait());
        streaming::end_wait();
        outcome
    }

    pub(super) fn block_as(mut self, is_streaming: bool) -> Result<(), RejectReason> {
        let capacity = self.sender.core.capacity().expect("only a bounded executor lacks capacity");
        if is_streaming
            && self.sender.core.resting.are_batches_quick()
            && let Poll::Ready(outcome) = self.wait_without_wake_up(capacity)
        {
            return outcome;
        }

        loop {
            match self.poll_as(|| Waiter::Thread(thread::current())) {
                Poll::Ready(outcome) => return outcome,
                Poll::Pending => {
                    crate::inline::hand_off();
                    thread::park();
                }
            }
        }
    }

    /// Joins the line, and waits for a limited time in which the worker need not wake this thread.
    fn wait_without_wake_up(&mut self, capacity: Capacity<'_>) -> Poll<Result<(), RejectReason>> {
        // Enter before joining, so that the batch that admits this thread also finds it resting.
        let resting = &self.sender.core.resting;
        let is_first = !capacity.has_waiters();
        let rest = if is_first { None } else { resting.enter(capacity.max_unused(self.weight)) };

        let joined = self.poll_as(|| Waiter::Resting);
        let Some(id) = self.id.filter(|_| !self.sender.is_closed()) else { return joined };
        crate::inline::hand_off();

        if let Some(rest) = rest {
            step!("wait.rest", rest.sleep());
        } else if is_first {
            // The worker may be waiting for this core.
            let stopwatch = Stopwatch::start();
            while !capacity.is_admitted(id) && stopwatch.is_within(POLL_TIME) {
                thread::yield_now();
            }
        }
        Poll::Pending
    }
}

impl<S: Borrow<Sender<T, N>>, T: Send + 'static, const N: usize> Drop for Wait<S, T, N> {
    #[inline]
    fn drop(&mut self) {
        self.cancel();
    }
}
