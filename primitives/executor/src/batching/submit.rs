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
use crate::queue::{HEAVIEST, Pushed};

/// The maximum number of tasks that `submit_all` queues with one claim.
const TOGETHER: usize = 64;

/// The outcome of an attempt to acquire capacity for one task.
enum Attempt<'a, T: Send + 'static, const N: usize> {
    /// The task has capacity. Contains its weight.
    Acquired(u64),
    /// The queue is full.
    MustWait(Wait<'a, T, N>),
    Failed(RejectReason),
}

impl<T: Send + 'static, const N: usize> Core<T, N> {
    /// Queues a task and schedules a batch if needed.
    #[inline]
    pub(super) fn submit(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        let acquired = match self.attempt(&task) {
            Attempt::Acquired(weight) => Ok(weight),
            Attempt::MustWait(_) => Err(self.why_full()),
            Attempt::Failed(reason) => Err(reason),
        };
        self.push(task, acquired, handle)
    }

    /// Queues a task, waiting for capacity if needed.
    #[inline]
    pub(super) async fn submit_async(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        let acquired = match self.attempt(&task) {
            Attempt::Acquired(weight) => Ok(weight),
            Attempt::MustWait(mut wait) => {
                poll_fn(|context| wait.poll(|| Waiter::Task(context.waker().clone()))).await
            }
            Attempt::Failed(reason) => Err(reason),
        };
        self.push(task, acquired, handle)
    }

    /// Queues a task, blocking until there is capacity if needed.
    pub(super) fn submit_blocking(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        let acquired = match self.attempt(&task) {
            Attempt::Acquired(weight) => Ok(weight),
            Attempt::MustWait(_) if self.is_inside() => Err(RejectReason::WouldDeadlock),
            Attempt::MustWait(mut wait) => loop {
                match wait.poll(|| Waiter::Thread(thread::current())) {
                    Poll::Ready(acquired) => break acquired,
                    Poll::Pending => thread::park(),
                }
            },
            Attempt::Failed(reason) => Err(reason),
        };
        self.push(task, acquired, handle)
    }

    #[inline]
    fn attempt(&self, task: &T) -> Attempt<'_, T, N> {
        if Frame::is_rejecting(self.identity()) {
            return Attempt::Failed(RejectReason::Refused);
        }
        let weight = self.weigh(task);
        let Some(capacity) = &self.capacity else { return Attempt::Acquired(weight) };
        match capacity.acquire(&[weight]) {
            Ok(_) => Attempt::Acquired(weight),
            Err(RejectReason::Full) => Attempt::MustWait(Wait { core: self, capacity, weight, id: None }),
            Err(reason) => Attempt::Failed(reason),
        }
    }

    /// Queues a task if it has `acquired` capacity for that weight, and schedules a batch if needed.
    #[inline]
    fn push(
        &self,
        task: T,
        acquired: Result<u64, RejectReason>,
        handle: &Arc<dyn SharedJob>,
    ) -> Result<(), Rejected<T>> {
        let weight = match acquired {
            Ok(weight) => weight,
            Err(reason) => return Err(Rejected::new(task, reason)),
        };
        match self.queue.push(task, weight, MOST) {
            Ok(Pushed::Joined) => Ok(()),
            Ok(Pushed::MustSchedule(ticket)) => self.schedule(Some(ticket), handle),
            Err(rejected) => {
                self.undo(&[weight]);
                Err(rejected)
            }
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
            Some(capacity) => &weights[..capacity.acquire(weights).map_err(|_| self.why_full())? as usize],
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
    fn undo(&self, weights: &[u64]) {
        if let Some(capacity) = &self.capacity {
            for &weight in weights {
                capacity.undo(1, weight);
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
    /// Returns the task's weight once it has capacity. Until then, arranges for `waiter` to be woken.
    fn poll(&mut self, waiter: impl FnOnce() -> Waiter) -> Poll<Result<u64, RejectReason>> {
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
        Poll::Ready(outcome.map(|()| self.weight))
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
