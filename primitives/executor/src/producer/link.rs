//! The path of a task into the queue: acquiring capacity and a ticket, publishing it, and waking the consumer.

use std::collections::VecDeque;

use folio_sync::{Arc, RejectReason, Rejected};

use crate::frame::Frame;
use crate::queue::word::{CLOSED, Ticket, WAITING};
use crate::queue::{Claim, Election};
use crate::shared::Shared;

/// The maximum number of tasks that `submit_all` queues with one claim.
const MAX_RUN: usize = 64;

/// Starts the batches of a consumer that stores no waiter in the queue: a handler, or a receiver with a delay.
pub(crate) trait Scheduler<T>: Send + Sync {
    /// Starts or holds a batch. The caller must have cleared `IDLE`.
    ///
    /// If the batch is refused, the task with the ticket `own` is returned, and the others go to the reject handler.
    fn schedule(&self, own: Option<Ticket>) -> Result<(), Rejected<T>>;

    /// Starts a batch that the [delay](crate::delay) has held.
    fn start_held(&self);
}

/// A connection to a queue and its consumer. Unlike a sender, it does not keep a channel open.
pub(crate) struct Link<T, const N: usize> {
    pub(crate) shared: Arc<Shared<T, N>>,
    pub(crate) scheduler: Option<Arc<dyn Scheduler<T>>>,
}

impl<T, const N: usize> Clone for Link<T, N> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), scheduler: self.scheduler.clone() }
    }
}

impl<T, const N: usize> Link<T, N> {
    /// Queues a task. If the queue is full, `when_full` is called with the task's weight, and may wait for a claim.
    #[inline]
    pub(crate) fn submit(
        &self,
        task: T,
        when_full: impl FnOnce(u64) -> Result<Claim, RejectReason>,
    ) -> Result<(), Rejected<T>> {
        let (claim, weight) = self.weigh_and_claim(&task);
        match claim {
            Ok(claim) if !self.must_notify(&claim) => {
                // SAFETY: the claim is for one ticket of this queue.
                unsafe { self.shared.queue.publish(claim, || task, weight) };
                Ok(())
            }
            Err(RejectReason::Full) => self.fill(when_full(weight), task, weight),
            claim => self.fill(claim, task, weight),
        }
    }

    /// Returns the [claim](Self::claim) for `task`, and its weight.
    #[inline(always)]
    pub(super) fn weigh_and_claim(&self, task: &T) -> (Result<Claim, RejectReason>, u64) {
        let shared = &*self.shared;
        if shared.weigher.is_some() {
            let weight = shared.weigh(task);
            return (self.claim(weight), weight);
        }
        (self.check_not_rejecting().and_then(|()| shared.queue.state.claim(1, shared.line.max_tasks)), 0)
    }

    /// Takes the capacity and the ticket for one task.
    #[inline]
    pub(super) fn claim(&self, weight: u64) -> Result<Claim, RejectReason> {
        self.acquire(weight, |max_tasks| self.shared.queue.state.claim(1, max_tasks))
    }

    /// Takes the capacity for one task, without a ticket.
    #[inline]
    pub(super) fn reserve(&self, weight: u64) -> Result<(), RejectReason> {
        self.acquire(weight, |max_tasks| self.shared.queue.state.reserve(max_tasks))
    }

    /// Charges `weight`, and calls `count` with the bound to take the capacity of the task itself.
    #[inline]
    fn acquire<R>(
        &self,
        weight: u64,
        count: impl FnOnce(u32) -> Result<R, RejectReason>,
    ) -> Result<R, RejectReason> {
        self.check_not_rejecting()?;

        let line = &self.shared.line;
        if line.limits_weight() {
            self.charge(&[weight])?;
        }

        let counted = count(line.max_tasks);
        if counted.is_err() && line.limits_weight() {
            self.shared.release(0, weight);
        }
        counted
    }

    /// Charges as many of `weights` as fit, and returns their number, which is not 0.
    #[inline(never)]
    fn charge(&self, weights: &[u64]) -> Result<usize, RejectReason> {
        // A weight that is charged in vain can keep a heavy waiter in the line.
        let word = self.shared.queue.state.load();
        let fits = |weight: &&u64| !word.has(CLOSED | WAITING) && self.shared.line.charge(**weight);

        match weights.iter().take_while(fits).count() {
            0 if word.has(CLOSED) => Err(RejectReason::Closed),
            0 => Err(RejectReason::Full),
            charged => Ok(charged),
        }
    }

    /// Fails inside a handler's reject handler, whose submissions could otherwise be rejected for ever.
    #[inline]
    fn check_not_rejecting(&self) -> Result<(), RejectReason> {
        if self.scheduler.is_some() && Frame::is_rejecting(self.shared.consumer.identity()) {
            return Err(RejectReason::Refused);
        }
        Ok(())
    }

    /// Takes a ticket for a task of `weight` that has capacity, or returns that capacity.
    #[inline]
    pub(super) fn claim_reserved(&self, weight: u64) -> Result<Claim, RejectReason> {
        let claim = self.check_not_rejecting().and_then(|()| self.shared.queue.state.claim_reserved());
        claim.inspect_err(|_| self.shared.release(1, weight))
    }

    /// Queues a task in capacity that was acquired with the weight `reserved`.
    pub(crate) fn submit_reserved(&self, task: T, reserved: u64) -> Result<(), Rejected<T>> {
        let shared = &*self.shared;
        let weight = shared.weigh(&task);
        if weight < reserved {
            shared.release(0, reserved - weight);
        } else if !shared.line.overcharge(weight - reserved) {
            shared.release(1, reserved);
            return Err(Rejected::new(task, RejectReason::Full));
        }

        let claim = self.claim_reserved(weight);
        self.fill(claim, task, weight)
    }

    /// Queues a task if it has a claim on this queue, and otherwise returns it.
    #[inline(never)]
    fn fill(&self, claim: Result<Claim, RejectReason>, task: T, weight: u64) -> Result<(), Rejected<T>> {
        match claim {
            Ok(claim) => self.publish_and_notify(claim, task, weight),
            Err(reason) => {
                self.end_delay();
                Err(Rejected::new(task, reason))
            }
        }
    }

    /// Returns `false` if publishing is all that the producer of `claim` has left to do.
    #[inline]
    pub(super) fn must_notify(&self, claim: &Claim) -> bool {
        claim.is_elected() || self.shared.delay.is_some()
    }

    #[inline(always)]
    pub(super) fn publish_and_notify(&self, claim: Claim, task: T, weight: u64) -> Result<(), Rejected<T>> {
        // SAFETY: the claim is for one ticket of this queue.
        let election = unsafe { self.shared.queue.election(&claim) };
        // SAFETY: as above.
        unsafe { self.shared.queue.publish(claim, || task, weight) };
        self.notify(election, weight, true)
    }

    /// Notifies the consumer of published tasks of a total `weight`. The first is returned if it `can_return`.
    #[inline]
    fn notify(&self, election: Option<Election>, weight: u64, can_return: bool) -> Result<(), Rejected<T>> {
        let Some(scheduler) = &self.scheduler else {
            if let Some(waiter) = election.and_then(|election| election.waiter) {
                self.shared.wake(waiter);
            }
            return Ok(());
        };

        if let Some(delay) = &self.shared.delay {
            delay.add_weight(weight);
            if election.is_none() && delay.is_full(&self.shared.queue.outstanding().1) {
                self.end_delay();
            }
        }
        election.map_or(Ok(()), |election| scheduler.schedule(can_return.then_some(election.ticket)))
    }

    /// Queues tasks in order, leaving those that are not accepted in `tasks`.
    pub(super) fn submit_all(&self, tasks: &mut Vec<T>) -> Result<(), RejectReason> {
        // Neither conversion allocates, and the second moves tasks only if some were accepted and some were not.
        let mut left = VecDeque::from(std::mem::take(tasks));
        let mut result = Ok(());
        while result.is_ok() && !left.is_empty() {
            result = self.submit_run(&mut left);
        }
        *tasks = left.into();

        result.inspect_err(|_| self.end_delay())
    }

    /// Queues up to [`MAX_RUN`] tasks with one claim.
    fn submit_run(&self, tasks: &mut VecDeque<T>) -> Result<(), RejectReason> {
        self.check_not_rejecting()?;
        let shared = &*self.shared;

        // Weigh the tasks first, so that no user code runs between claiming a slot and writing it.
        let mut weights = [0; MAX_RUN];
        let weights = &mut weights[..tasks.len().min(MAX_RUN)];
        for (weight, task) in weights.iter_mut().zip(&*tasks) {
            *weight = shared.weigh(task);
        }

        let charged = if shared.line.limits_weight() { self.charge(weights)? } else { weights.len() };
        let wanted = u32::try_from(charged).expect("a run is short");
        let claim = shared.queue.state.claim(wanted, shared.line.max_tasks);
        let (queued, refused) = weights[..charged].split_at(claim.as_ref().map_or(0, Claim::count));
        let total = |weights: &[u64]| weights.iter().copied().fold(0, u64::wrapping_add);

        let election = claim.map(|claim| {
            let items = tasks.drain(..queued.len()).zip(queued.iter().copied());
            // SAFETY: the claim is of this queue.
            let election = unsafe { shared.queue.election(&claim) };
            // SAFETY: it has one ticket for each item.
            unsafe { shared.queue.publish_all(claim, items) };
            election
        });
        if !refused.is_empty() {
            shared.release(0, total(refused));
        }

        // The error cannot carry tasks, so if the batch is refused, they all go to the reject handler.
        let _none_returned = self.notify(election?, total(queued), false);
        Ok(())
    }

    /// Starts a batch that is waiting for more tasks, and stops it from being held. The caller must have made it due.
    #[inline]
    pub(crate) fn end_delay(&self) {
        if let (Some(delay), Some(scheduler)) = (&self.shared.delay, &self.scheduler)
            && delay.signal()
        {
            scheduler.start_held();
        }
    }

    /// Returns the count of finished tasks at which all that are queued have finished, and starts their batch.
    pub(crate) fn start_flush(&self) -> u64 {
        let (_, outstanding) = self.shared.queue.outstanding();
        if let Some(delay) = &self.shared.delay {
            delay.flush_until(outstanding.end);
            self.end_delay();
        }
        outstanding.end
    }

    /// Closes a channel, and wakes its receiver.
    pub(crate) fn close_channel(&self) {
        self.shared.close(0);

        match &self.scheduler {
            // SAFETY: the queue is closed.
            None => unsafe { self.shared.queue.interrupt_sleep() }
                .into_iter()
                .for_each(|waiter| self.shared.wake(waiter)),
            Some(scheduler) if self.shared.queue.state.clear_idle() => drop(scheduler.schedule(None)),
            Some(_) => self.end_delay(),
        }
    }
}
