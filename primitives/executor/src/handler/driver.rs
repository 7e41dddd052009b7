//! Schedules, runs and rejects the batches of a handler.
//!
//! # Protocol
//! The thread that clears `IDLE` submits the executor's one job to the delegate. That job, a thread whose job is
//! refused, and a shutdown compete for `RUNNING` in the [queue](crate::queue). The winner runs or rejects tasks. If it
//! leaves any, it submits the job again, and rejects them if that fails. After a shutdown, it always fails.
//!
//! `finish` sets `FINISH`, and then clears `IDLE` as a producer does, so that at least one more turn ends. The turn
//! that finds the queue empty drops the handlers.
//!
//! A batch that the [delay](crate::delay) has held has no place on the delegate. If the delegate is full when the batch
//! is due, a timer therefore tries again, because the batch's tasks were accepted long ago.
//!
//! # Orderings
//! Only the holder of `RUNNING` accesses the handlers, and the queue orders one turn before the next.

use std::time::Duration;

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::{Arc, Job, RejectReason, Rejected, SerialExecutor, SharedJob, arc_dyn};

use super::runner::Handlers;
use crate::failure::Part;
use crate::frame::Frame;
use crate::inline;
use crate::pacing;
use crate::producer::link::{Link, Scheduler};
use crate::progress::DROPPED;
use crate::queue::word::{FINISH, SHUT, Ticket};
use crate::queue::{Ended, Limits, Turn};
use crate::shared::Shared;

/// The time between attempts to schedule a held batch on a delegate that is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// A method with which a delegate accepts a job.
type Submit = fn(&dyn SerialExecutor, Job) -> Result<(), Rejected<Job>>;

const SUBMIT: Submit = |delegate, job| delegate.submit(job);
const RESUBMIT: Submit = |delegate, job| delegate.resubmit(job);

/// The consumer's state.
struct Core<T, const N: usize> {
    shared: Arc<Shared<T, N>>,
    /// `None` once they have been dropped, after the last turn.
    handlers: UnsafeCell<Option<Handlers<T, N>>>,
    /// A hint that stops a running batch early. Set before the queue's `SHUT` flag, which is authoritative.
    stop: AtomicBool,
    /// The size from which a batch is not followed by a pause.
    large_batch: u32,
}

// SAFETY: only the holder of `RUNNING` accesses the handlers, which are `Send`. All other fields are `Sync`.
unsafe impl<T: Send, const N: usize> Sync for Core<T, N> {}

impl<T, const N: usize> Core<T, N> {
    /// Calls `f` with the handlers and `turn`, which must be a turn of this queue.
    fn with_handlers<'q>(
        &self,
        turn: &mut Turn<'q, T, N>,
        f: impl FnOnce(&mut Handlers<T, N>, &mut Turn<'q, T, N>),
    ) {
        self.handlers.with_mut(|handlers| {
            // SAFETY: the turn gives exclusive access. User code that re-enters the executor cannot begin another.
            f(unsafe { &mut *handlers }.as_mut().expect("no turn follows the last one"), turn);
        });
    }

    fn is_shut(&self) -> bool {
        // Relaxed: only a hint.
        self.stop.load(Ordering::Relaxed) || self.shared.queue.state.load().has(SHUT)
    }

    /// Stops accepting tasks and rejects the queued ones, or leaves that to the running batch.
    fn shut(&self) {
        // Relaxed: only a hint.
        self.stop.store(true, Ordering::Relaxed);
        self.shared.close(SHUT);
        if let Some(delay) = &self.shared.delay {
            // Stop a concurrent job from holding the batch. A batch that is already held is rejected below.
            let _was_held = delay.signal();
        }

        self.reject_all(RejectReason::Closed);
        self.shared.consumer.release_delegate();
    }

    /// Runs batches until one has ended that needs no successor, or whose successor the delegate has accepted.
    fn run_batches(&self, job: &Arc<dyn SharedJob>) {
        while let Some(mut turn) = self.shared.queue.try_begin(self.shared.limits) {
            if !turn.word.has(SHUT) && turn.spin_for_head() {
                self.run(&mut turn);
            }

            let is_stalled = turn.len() == 0 && !self.is_shut();
            if let (Some(delay), 1..) = (&self.shared.delay, turn.remaining()) {
                delay.mark_interrupted();
            }
            if self.end(turn) != Ended::Again {
                return;
            }

            if !is_stalled {
                let _none_returned = self.schedule(None, job, RESUBMIT);
                return;
            }
            // A stalled producer is no reason to reject the tasks.
            pacing::wait_for_producer();
            if self.hand_over(job, RESUBMIT).is_ok() {
                return;
            }

            // This thread starts the rest of the batch itself, so the batch after that must not count as due.
            if let Some(delay) = &self.shared.delay {
                delay.clear(&self.shared.consumer);
            }
        }
    }

    fn run(&self, turn: &mut Turn<'_, T, N>) {
        self.with_handlers(turn, |handlers, turn| {
            handlers.run_batch(&self.shared, turn, &self.stop, || self.shut());
        });

        // A thread that runs the batch inline is itself the producer, so a pause would collect nothing.
        if !turn.has_left_tickets() && !inline::is_active() {
            pacing::pause_after(turn.len(), self.large_batch);
        }
    }

    /// Ends a turn, and completes the flushes that waited for it. After the last turn, drops the handlers.
    fn end(&self, turn: Turn<'_, T, N>) -> Ended {
        let consumer = &*self.shared.consumer;
        let positions = turn.positions();
        let ended = turn.end();
        consumer.finish(positions.clone());

        if ended == Ended::Finished {
            // SAFETY: `RUNNING` stays set, so no other turn begins.
            let handlers = self.handlers.with_mut(|handlers| unsafe { handlers.replace(None) });
            // In the frame, a destructor that waits for `finish` gets an error instead of a deadlock.
            Frame::within(consumer.identity(), false, |_| {
                handlers.expect("only one turn is the last").dispose(consumer);
            });

            consumer.release_delegate();
            consumer.finish(positions.end..DROPPED);
        }
        ended
    }

    /// Submits the job for the next batch. If the delegate refuses it, rejects the queued tasks.
    ///
    /// The task with the ticket `own` is then returned in the error, unless another thread has rejected it.
    fn schedule(
        &self,
        mut own: Option<Ticket>,
        job: &Arc<dyn SharedJob>,
        submit: Submit,
    ) -> Result<(), Rejected<T>> {
        let mut result = Ok(());
        while let Err(reason) = self.hand_over(job, submit) {
            let Some(mut turn) = self.shared.queue.try_begin(Limits::NONE) else { break };
            if own.take() == Some(turn.next_ticket())
                && let Some(task) = turn.next()
            {
                self.shared.release_taken(1, turn.weight());
                result = Err(Rejected::new(task, self.closed_or(reason)));
            }

            if self.reject(turn, reason) != Ended::Again {
                break;
            }
        }
        result
    }

    /// Submits the job to the delegate. If it is dropped instead of being refused, it rejects the tasks itself.
    fn hand_over(&self, job: &Arc<dyn SharedJob>, submit: Submit) -> Result<(), RejectReason> {
        // A shutdown after this check finds `RUNNING` clear, and rejects the tasks.
        if self.is_shut() {
            return Err(RejectReason::Closed);
        }

        let job = Job::shared(Arc::clone(job));
        let Some(Err(rejected)) = self.shared.consumer.use_delegate(|delegate| submit(delegate, job)) else {
            return Ok(());
        };
        rejected.value.forget();
        Err(rejected.reason)
    }

    fn closed_or(&self, reason: RejectReason) -> RejectReason {
        if self.is_shut() { RejectReason::Closed } else { reason }
    }

    /// Passes the rest of a turn's tasks to the reject handler, and ends the turn.
    fn reject(&self, mut turn: Turn<'_, T, N>, reason: RejectReason) -> Ended {
        // The timer of a batch that was held would keep the executor alive.
        if let Some(delay) = &self.shared.delay {
            delay.clear(&self.shared.consumer);
        }

        let reason = self.closed_or(reason);
        self.with_handlers(&mut turn, |handlers, turn| {
            self.shared.reject(turn, reason, &mut handlers.on_rejected);
        });
        self.end(turn)
    }

    /// Rejects tasks until the queue is idle, or another thread is consuming.
    fn reject_all(&self, reason: RejectReason) {
        while let Some(turn) = self.shared.queue.try_begin(Limits::NONE)
            && self.reject(turn, reason) == Ended::Again
        {}
    }
}

/// An executor's reusable job. Each submission runs one batch, or starts its delay.
struct Batches<T, const N: usize>(Arc<Core<T, N>>);

impl<T: Send + 'static, const N: usize> Batches<T, N> {
    fn try_hold(&self, job: &Arc<dyn SharedJob>) -> bool {
        let Shared { queue, consumer, delay: Some(delay), .. } = &*self.0.shared else { return false };
        let driver = Driver { core: Arc::clone(&self.0), job: Arc::clone(job) };
        delay.try_hold(queue, consumer, move || driver.end_delay())
    }
}

impl<T: Send + 'static, const N: usize> SharedJob for Batches<T, N> {
    fn run(&self, this: &Arc<dyn SharedJob>) {
        // A delegate that runs jobs inline would otherwise recurse for each batch.
        let identity = self.0.shared.consumer.identity();
        if Frame::leave_to_outer(identity) {
            return;
        }

        Frame::repeat(identity, || {
            if !self.try_hold(this) {
                self.0.run_batches(this);
            }
        });
    }

    fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
        self.0.reject_all(RejectReason::Refused);
    }

    fn abandoned_with(&self, _this: &Arc<dyn SharedJob>, reason: RejectReason) {
        self.0.reject_all(reason);
    }
}

/// The consumer's state with its job, which it cannot own without a reference cycle.
pub(super) struct Driver<T, const N: usize> {
    core: Arc<Core<T, N>>,
    job: Arc<dyn SharedJob>,
}

impl<T, const N: usize> Clone for Driver<T, N> {
    fn clone(&self) -> Self {
        Self { core: Arc::clone(&self.core), job: Arc::clone(&self.job) }
    }
}

impl<T: Send + 'static, const N: usize> Driver<T, N> {
    pub(super) fn new(shared: Arc<Shared<T, N>>, handlers: Handlers<T, N>, pauses: bool) -> Self {
        let large_batch =
            if pauses { pacing::large_batch(shared.limits.max_items, shared.line.max_tasks) } else { 0 };
        let handlers = UnsafeCell::new(Some(handlers));
        let core = Arc::new(Core { shared, handlers, stop: AtomicBool::new(false), large_batch });
        Self { job: arc_dyn!(Batches(Arc::clone(&core)) => dyn SharedJob), core }
    }

    pub(super) fn link(&self) -> Link<T, N> {
        Link {
            shared: Arc::clone(&self.core.shared),
            scheduler: Some(arc_dyn!(self.clone() => dyn Scheduler<T>)),
        }
    }

    pub(super) fn shut(&self) {
        self.core.shut();
    }

    /// Closes the queue, and has the handlers dropped after its last task.
    ///
    /// If the queue is idle and `may_drop_here` is set, this thread drops them, without a job.
    pub(super) fn finish(&self, may_drop_here: bool) {
        let shared = &self.core.shared;
        shared.close(FINISH);

        if !shared.queue.state.clear_idle() {
            self.end_delay();
        } else if may_drop_here || shared.consumer.is_inside() {
            // The queue is empty, so this rejects nothing. A caller that is inside could not wait for a job.
            self.core.reject_all(RejectReason::Closed);
        } else {
            let _none_returned = self.schedule(None);
        }
    }

    fn end_delay(&self) {
        if self.core.shared.delay.as_ref().is_some_and(|delay| delay.signal()) {
            self.start_held();
        }
    }
}

impl<T: Send + 'static, const N: usize> Scheduler<T> for Driver<T, N> {
    fn schedule(&self, own: Option<Ticket>) -> Result<(), Rejected<T>> {
        self.core.schedule(own, &self.job, SUBMIT)
    }

    fn start_held(&self) {
        let Err(reason) = self.core.hand_over(&self.job, SUBMIT) else { return };

        let retry = Retry(Some(self.clone()));
        let Shared { consumer, delay, .. } = &*self.core.shared;
        if let (Some(delay), RejectReason::Full | RejectReason::Refused) = (delay, reason) {
            consumer.catch(Part::Timers, || {
                drop(delay.timers.once(RETRY_INTERVAL, Job::new(move || retry.run())));
            });
        }
    }
}

/// The duty to start a held batch. If it is dropped, it makes one last attempt, and otherwise rejects the batch.
struct Retry<T: Send + 'static, const N: usize>(Option<Driver<T, N>>);

impl<T: Send + 'static, const N: usize> Retry<T, N> {
    fn run(mut self) {
        if let Some(driver) = self.0.take() {
            driver.start_held();
        }
    }
}

impl<T: Send + 'static, const N: usize> Drop for Retry<T, N> {
    fn drop(&mut self) {
        if let Some(driver) = &self.0 {
            let _none_returned = driver.schedule(None);
        }
    }
}
