//! The path of a task into the queue: weighing it, acquiring capacity, and pushing it.

use std::vec::Drain;

use folio_sync::{Arc, RejectReason, Rejected, SharedJob, unwind};

use super::core::{Core, Weigher};
use super::delay::Delay;
use super::frame::Frame;
use super::submit_async::put_back;
use super::wait::Wait;
use super::{Part, Sender};
use crate::queue::lane::Credit;
use crate::queue::word::{CLOSED, MOST};
use crate::queue::{HEAVIEST, Pushed, Reserved};

/// The maximum number of tasks that `submit_all` queues with one claim.
const TOGETHER: usize = 64;

impl<T: Send + 'static, const N: usize> Core<T, N> {
    /// Queues a task, without waiting.
    #[inline]
    pub(super) fn submit(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        // The common case is small enough to be inlined, which lets the caller build the task in its slot.
        if let Some(reserved) = self.try_fast_path() {
            return self.fill(Ok(reserved), task, 0, handle);
        }
        self.submit_checked(task, handle)
    }

    /// Like [`Route::submit_checked`], but copies the task less often, which matters for large tasks.
    #[inline(never)]
    fn submit_checked(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        // Branching before the task is used lets the other case move it straight into its slot.
        if self.delay.is_some() {
            return self.submit_delayed(task, handle);
        }

        let weight = self.weigh(&task);
        self.fill(self.acquire(weight).and_then(|()| self.reserve(weight)), task, weight, handle)
    }

    #[inline(never)]
    fn submit_delayed(&self, task: T, handle: &Arc<dyn SharedJob>) -> Result<(), Rejected<T>> {
        let weight = self.weigh(&task);
        self.push(self.acquire(weight), task, weight, handle)
    }

    /// Acquires capacity and a slot for a task in the common case. Returns `None`, without effect, in any other.
    #[inline]
    fn try_fast_path(&self) -> Option<Reserved<'_, T, N>> {
        if Frame::is_outside_all() { self.queue.join() } else { None }
    }

    /// Acquires capacity for one task, without waiting.
    #[inline(always)]
    #[allow(
        clippy::inline_always,
        reason = "a call would cost more than the usual case, which is two checks"
    )]
    pub(super) fn acquire(&self, weight: u64) -> Result<(), RejectReason> {
        if Frame::is_rejecting(self.identity()) {
            return Err(RejectReason::Refused);
        }
        match self.capacity() {
            Some(capacity) if capacity.acquire(&[weight]) == 0 => Err(self.why_full()),
            _ => Ok(()),
        }
    }

    /// Converts capacity for a task of weight `reserved` into capacity for one of `weight`, or releases it.
    fn redeem(&self, reserved: u64, weight: u64) -> Result<(), RejectReason> {
        if Frame::is_rejecting(self.identity()) {
            self.release_unused(reserved);
            return Err(RejectReason::Refused);
        }

        let Some(capacity) = self.capacity() else { return Ok(()) };
        if let Some(woken) = capacity.reweigh(reserved, weight) {
            self.wake(woken);
            Ok(())
        } else {
            self.release_unused(reserved);
            Err(self.why_full())
        }
    }

    /// Frees the capacity that was reserved for a task of `weight`, and wakes the callers that receive it.
    pub(super) fn release_unused(&self, weight: u64) {
        if let Some(capacity) = self.capacity() {
            self.wake(capacity.release(1, weight));
        }
    }

    /// Fails if lanes are refused, and then frees the capacity that one has acquired for a task of `weight`.
    pub(super) fn check_lanes_open(&self, weight: u64) -> Result<(), RejectReason> {
        if !self.refuses_lanes() {
            return Ok(());
        }
        self.release_unused(weight);
        Err(RejectReason::Closed)
    }

    /// Frees capacity that a lane will not use, and wakes the callers that receive it.
    pub(super) fn release_credit(&self, credit: Credit) {
        let Some(capacity) = self.capacity() else { return };
        capacity.return_grant(credit.grant);
        if credit.tasks > 0 || credit.weight > 0 {
            self.wake(capacity.release(credit.tasks, credit.weight));
        }
    }

    /// Claims a slot for a task that has capacity, or returns that capacity.
    #[inline]
    fn reserve(&self, weight: u64) -> Result<Reserved<'_, T, N>, RejectReason> {
        self.queue.reserve().inspect_err(|_| self.undo(&[weight]))
    }

    /// Queues a task if it has `acquired` capacity, and otherwise returns it.
    #[inline(always)]
    #[allow(clippy::inline_always, reason = "a call would copy the task and the result once more")]
    pub(super) fn push(
        &self,
        acquired: Result<(), RejectReason>,
        task: T,
        weight: u64,
        handle: &Arc<dyn SharedJob>,
    ) -> Result<(), Rejected<T>> {
        match &self.delay {
            None => self.fill(acquired.and_then(|()| self.reserve(weight)), task, weight, handle),
            Some(delay) => self.push_delayed(delay, acquired, task, weight, handle),
        }
    }

    /// Like `push`, but also starts a held batch once no more tasks fit.
    #[inline(never)]
    fn push_delayed(
        &self,
        delay: &Delay,
        acquired: Result<(), RejectReason>,
        task: T,
        weight: u64,
        handle: &Arc<dyn SharedJob>,
    ) -> Result<(), Rejected<T>> {
        let reserved = acquired.and_then(|()| self.reserve(weight));
        let has_slot = reserved.is_ok();
        let submitted = self.fill(reserved, task, weight, handle);
        if has_slot {
            self.add_to_batch(delay, weight, handle);
        } else {
            self.end_delay(handle);
        }
        submitted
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
                self.end_delay(handle);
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
        let weights = match self.capacity() {
            Some(capacity) => match capacity.acquire(weights) {
                0 => return Err(self.why_full()),
                tasks => &weights[..tasks as usize],
            },
            None => weights,
        };
        let before = tasks.len();
        let pushed = self.queue.push_all(tasks, weights, MOST);
        let (queued, refused) = weights.split_at(before - tasks.len());
        self.undo(refused);
        if let Pushed::MustSchedule(_) = pushed? {
            // The error type cannot carry tasks, so if the delegate rejects the batch they all go to the
            // reject handler.
            let _nobodys_own = self.schedule(None, handle);
        }
        if let Some(delay) = &self.delay {
            self.add_to_batch(delay, queued.iter().copied().fold(0, u64::wrapping_add), handle);
        }
        Ok(())
    }

    /// Returns the capacity of tasks that the queue refused.
    #[inline(never)]
    fn undo(&self, weights: &[u64]) {
        if let Some(capacity) = self.capacity() {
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
    pub(super) fn weigh(&self, task: &T) -> u64 {
        self.weigh.as_ref().map_or(0, |weigh| self.call_weigher(weigh, task))
    }

    fn call_weigher(&self, weigh: &Weigher<T>, task: &T) -> u64 {
        let weight = unwind::catch(|| weigh(task)).unwrap_or_else(|payload| {
            self.report(Part::Weigher, payload);
            0
        });
        // Cap the weight to what a slot can store, so that a batch releases what was acquired.
        weight.min(HEAVIEST)
    }
}

/// The way of a task into the queue: [`Direct`], or through a lane.
pub(super) trait Route<T: Send + 'static, const N: usize>: Send {
    /// Queues `task` if that needs no weight and no check of its own. Returns `None` if `task` is still to be queued.
    fn try_common_case(
        &mut self,
        sender: &Sender<T, N>,
        task: &mut Option<T>,
    ) -> Option<Result<(), RejectReason>>;

    /// Queues a task in capacity that the route has reserved. Otherwise frees that capacity, and returns the task.
    fn push_on_credit(&mut self, sender: &Sender<T, N>, task: T, weight: u64) -> Result<(), T>;

    /// Queues a task if it has `acquired` capacity, and otherwise returns it.
    fn push(
        &mut self,
        sender: &Sender<T, N>,
        acquired: Result<(), RejectReason>,
        task: T,
        weight: u64,
    ) -> Result<(), Rejected<T>>;

    /// Weighs a task and queues it. Calls `acquire` with its weight, unless the route has reserved capacity for it.
    #[inline(never)]
    fn submit_checked(
        &mut self,
        sender: &Sender<T, N>,
        task: T,
        acquire: impl FnOnce(&Sender<T, N>, u64) -> Result<(), RejectReason>,
    ) -> Result<(), Rejected<T>> {
        let weight = sender.core.weigh(&task);
        let Err(task) = self.push_on_credit(sender, task, weight) else { return Ok(()) };
        self.push(sender, acquire(sender, weight), task, weight)
    }
}

/// The route of a [`Sender`], which gives each task a slot of the queue.
pub(super) struct Direct;

impl<T: Send + 'static, const N: usize> Route<T, N> for Direct {
    #[inline]
    fn try_common_case(
        &mut self,
        sender: &Sender<T, N>,
        task: &mut Option<T>,
    ) -> Option<Result<(), RejectReason>> {
        // A slot that is claimed must be filled.
        task.as_ref()?;
        let reserved = sender.core.try_fast_path()?;
        match reserved.fill(task.take()?, 0) {
            Pushed::Joined => Some(Ok(())),
            Pushed::MustSchedule(ticket) => {
                Some(put_back(task, sender.core.schedule(Some(ticket), &sender.handle)))
            }
        }
    }

    #[inline]
    fn push_on_credit(&mut self, _: &Sender<T, N>, task: T, _: u64) -> Result<(), T> {
        Err(task)
    }

    #[inline]
    fn push(
        &mut self,
        sender: &Sender<T, N>,
        acquired: Result<(), RejectReason>,
        task: T,
        weight: u64,
    ) -> Result<(), Rejected<T>> {
        sender.core.push(acquired, task, weight, &sender.handle)
    }
}

impl<T: Send + 'static, const N: usize> Sender<T, N> {
    /// Queues a task, blocking until there is capacity for it if needed.
    #[inline]
    pub(super) fn block_and_submit(&self, task: T) -> Result<(), Rejected<T>> {
        if let Some(reserved) = self.core.try_fast_path() {
            return self.core.fill(Ok(reserved), task, 0, &self.handle);
        }
        Direct.submit_checked(self, task, Self::acquire_blocking)
    }

    /// Acquires capacity for one task, without waiting.
    #[inline]
    pub(super) fn acquire(&self, weight: u64) -> Result<(), RejectReason> {
        self.core.acquire(weight)
    }

    /// Acquires capacity for one task, blocking until there is some if needed.
    pub(super) fn acquire_blocking(&self, weight: u64) -> Result<(), RejectReason> {
        match self.core.acquire(weight) {
            Err(RejectReason::Full) if self.core.is_inside() => Err(RejectReason::WouldDeadlock),
            Err(RejectReason::Full) => Wait::new(self, weight).block(),
            acquired => acquired,
        }
    }

    /// Queues a task in capacity that the caller acquired with the weight `reserved`.
    pub(super) fn submit_reserved(&self, task: T, reserved: u64) -> Result<(), Rejected<T>> {
        Direct.submit_checked(self, task, |sender, weight| sender.core.redeem(reserved, weight))
    }
}
