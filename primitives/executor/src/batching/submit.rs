//! The path of a task into the queue: weighing it, acquiring capacity, and pushing it.

use std::future::poll_fn;
use std::task::Poll;
use std::vec::Drain;

use folio_sync::{Arc, RejectReason, Rejected, SharedJob, thread, unwind};

use super::Part;
use super::capacity::Capacity;
use super::core::Core;
use super::frame::Frame;
use super::waiter::Waiter;
use crate::queue::word::{CLOSED, MOST};
use crate::queue::{HEAVIEST, Pushed, Reserved};

/// The maximum number of tasks that `submit_all` queues with one claim.
const TOGETHER: usize = 64;

impl<T: Send + 'static, const N: usize> Core<T, N> {
    /// Queues a task and schedules a batch if needed.
    #[inline]
    pub(super) fn submit(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        // The common case is small enough to be inlined, which lets the caller build the task in its slot.
        if self.weigh.is_none() && self.capacity.is_none() && Frame::is_outside_all() {
            return self.fill(self.queue.reserve(), task, 0, handle);
        }
        self.submit_checked(task, handle)
    }

    #[inline(never)]
    fn submit_checked(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        let weight = self.weigh(&task);
        self.fill(self.acquire(weight).and_then(|()| self.reserve(weight)), task, weight, handle)
    }

    /// Queues a task, waiting for capacity if needed.
    pub(super) async fn submit_async(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        let weight = self.weigh(&task);
        let mut acquired = self.acquire(weight);
        if let Some(mut wait) = self.wait_if_full(acquired, weight) {
            acquired = poll_fn(|context| wait.poll(|| Waiter::Task(context.waker().clone()))).await;
        }
        self.fill(acquired.and_then(|()| self.reserve(weight)), task, weight, handle)
    }

    /// Queues a task, blocking until there is capacity if needed.
    pub(super) fn submit_blocking(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        let weight = self.weigh(&task);
        let mut acquired = self.acquire(weight);
        if let Some(wait) = self.wait_if_full(acquired, weight) {
            acquired = if self.is_inside() { Err(RejectReason::WouldDeadlock) } else { wait.block() };
        }
        self.fill(acquired.and_then(|()| self.reserve(weight)), task, weight, handle)
    }

    /// Acquires capacity for one task, without waiting.
    #[inline]
    fn acquire(&self, weight: u64) -> Result<(), RejectReason> {
        if Frame::is_rejecting(self.identity()) {
            return Err(RejectReason::Refused);
        }
        match &self.capacity {
            Some(capacity) if capacity.acquire(&[weight]) == 0 => Err(self.why_full()),
            _ => Ok(()),
        }
    }

    fn wait_if_full(&self, acquired: Result<(), RejectReason>, weight: u64) -> Option<Wait<'_, T, N>> {
        let capacity = self.capacity.as_deref().filter(|_| acquired == Err(RejectReason::Full))?;
        Some(Wait { core: self, capacity, weight, id: None })
    }

    /// Claims a slot for a task that has capacity, or returns that capacity.
    #[inline]
    fn reserve(&self, weight: u64) -> Result<Reserved<'_, T, N>, RejectReason> {
        self.queue.reserve().inspect_err(|_| self.undo(&[weight]))
    }

    /// Writes a task to its slot, if it has one, and schedules a batch if needed.
    #[inline]
    fn fill(
        &self,
        reserved: Result<Reserved<'_, T, N>, RejectReason>,
        task: T,
        weight: u64,
        handle: &Arc<dyn SharedJob>,
    ) -> Result<(), Rejected<T>> {
        match reserved {
            Ok(reserved) => match reserved.fill(task, weight) {
                Pushed::Joined => Ok(()),
                Pushed::MustSchedule(ticket) => self.schedule(Some(ticket), handle),
            },
            Err(reason) => Err(Rejected::new(task, reason)),
        }
    }

    /// Queues tasks in order, leaving those that are not accepted in `tasks`.
    pub(super) fn submit_all(
        &self,
        tasks: &mut Vec<T>,
        handle: &Arc<dyn SharedJob>,
    ) -> Result<(), RejectReason> {
        let mut left = tasks.drain(..);
        while !left.as_slice().is_empty() {
            if let Err(reason) = self.submit_some(&mut left, handle) {
                let left: Vec<_> = left.collect();
                tasks.extend(left);
                return Err(reason);
            }
        }
        Ok(())
    }

    /// Queues up to `TOGETHER` tasks with one claim and schedules a batch if needed.
    fn submit_some(&self, tasks: &mut Drain<'_, T>, handle: &Arc<dyn SharedJob>) -> Result<(), RejectReason> {
        if Frame::is_rejecting(self.identity()) {
            return Err(RejectReason::Refused);
        }
        // Weigh the tasks first, so that no user code runs between claiming a slot and writing it.
        let mut weights = [0; TOGETHER];
        let weights = &mut weights[..tasks.len().min(TOGETHER)];
        for (weight, task) in weights.iter_mut().zip(tasks.as_slice()) {
            *weight = self.weigh(task);
        }
        let weights = match &self.capacity {
            Some(capacity) => match capacity.acquire(weights) {
                0 => return Err(self.why_full()),
                tasks => &weights[..tasks as usize],
            },
            None => weights,
        };
        let before = tasks.len();
        let pushed = self.queue.push_all(tasks, weights, MOST);
        self.undo(&weights[before - tasks.len()..]);
        if let Pushed::MustSchedule(_) = pushed? {
            // The error type cannot carry tasks, so if the delegate rejects the batch they all go to the
            // reject handler.
            let _nobodys_own = self.schedule(None, handle);
        }
        Ok(())
    }

    /// Returns the capacity of tasks that the queue refused.
    #[inline(never)]
    fn undo(&self, weights: &[u64]) {
        if let Some(capacity) = &self.capacity {
            for &weight in weights {
                capacity.undo(weight);
            }
        }
    }

    /// Returns the reject reason for a task without capacity. `Closed` takes precedence over `Full`.
    fn why_full(&self) -> RejectReason {
        if self.queue.word().has(CLOSED) { RejectReason::Closed } else { RejectReason::Full }
    }

    #[inline]
    fn weigh(&self, task: &T) -> u64 {
        let Some(weigh) = &self.weigh else { return 0 };
        let weight = unwind::catch(|| weigh(task)).unwrap_or_else(|payload| {
            self.report(Part::Weigher, payload);
            0
        });
        // Cap the weight to what a slot can store, so that a batch releases what was acquired.
        weight.min(HEAVIEST)
    }
}

/// One task's wait for capacity. Dropping it gives up the place in the line, or the capacity received.
struct Wait<'a, T: Send + 'static, const N: usize> {
    core: &'a Core<T, N>,
    capacity: &'a Capacity,
    weight: u64,
    /// The ID in the line, from the first poll until the last.
    id: Option<u64>,
}

impl<T: Send + 'static, const N: usize> Wait<'_, T, N> {
    /// Completes once the task has capacity or the executor is closed. Until then, arranges for `waiter` to be woken.
    fn poll(&mut self, waiter: impl FnOnce() -> Waiter) -> Poll<Result<(), RejectReason>> {
        let outcome = match self.id {
            Some(id) if self.capacity.is_admitted(id) => Ok(()),
            Some(id) => std::task::ready!(self.capacity.poll(id, waiter())),
            None => {
                let (id, woken) = self.capacity.join(self.weight, waiter());
                self.id = Some(id);
                self.core.wake(woken);
                if !self.capacity.is_admitted(id) {
                    return Poll::Pending;
                }
                Ok(())
            }
        };
        self.id = None;
        Poll::Ready(outcome)
    }

    fn block(mut self) -> Result<(), RejectReason> {
        loop {
            match self.poll(|| Waiter::Thread(thread::current())) {
                Poll::Ready(outcome) => return outcome,
                Poll::Pending => {
                    crate::inline::hand_off();
                    thread::park();
                }
            }
        }
    }
}

impl<T: Send + 'static, const N: usize> Drop for Wait<'_, T, N> {
    #[inline]
    fn drop(&mut self) {
        if let Some(id) = self.id {
            let (_own, woken) = self.capacity.leave(id, self.weight);
            self.core.wake(woken);
        }
    }
}
