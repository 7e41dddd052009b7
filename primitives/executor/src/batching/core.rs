//! Schedules, runs and rejects batches.
//!
//! The *turn* is the exclusive right to consume from the [queue](crate::queue).

use folio_sync::atomic::{AtomicBool, Ordering};
use folio_sync::cell::UnsafeCell;
use folio_sync::{Arc, Job, RejectReason, Rejected, SerialExecutor, SharedJob, unwind};

use super::callbacks::CallbackId;
use super::capacity::{Bounds, Capacity};
use super::delay::{self, Delay};
use super::delegate::Delegate;
use super::finish::Finish;
use super::flush_list::{Done, Flushes, Until};
use super::frame::Frame;
use super::handlers::Handlers;
use super::resting::Resting;
use super::runner::{Limits, Progress};
use super::waiter::Waiter;
use super::{Failure, Part};
use crate::queue::word::{CLOSED, FLUSH, SHUT, Word};
use crate::queue::{Ended, Next, Queue, Turn};

/// A function that returns a task's weight.
pub(super) type Weigher<T> = Box<dyn Fn(&T) -> u64 + Send + Sync>;

/// State shared between a `BatchingExecutor` and its batch jobs.
///
/// The order of the fields is fixed. The settings that producers read fill the cache line after the queue, and share
/// it with nothing that every batch writes.
#[repr(C)]
pub(super) struct Core<T, const N: usize> {
    pub(super) queue: Queue<T, N>,

    pub(super) limits: Limits,
    /// The bounds on the queue, or `None` if only its hard limit applies.
    pub(super) bounds: Option<Box<Bounds>>,
    pub(super) weigh: Option<Weigher<T>>,
    /// `None` if batches start as soon as they can.
    pub(super) delay: Option<Box<Delay>>,
    /// Set if a [receiver](super::channel) takes the tasks, and there is no delegate.
    pub(super) is_channel: bool,
    /// Set if a task that would take a batch beyond `max_weight` starts the next one.
    pub(super) is_weight_strict: bool,
    /// A hint that stops a running batch early. Set before the queue's `SHUT` flag, which is authoritative.
    pub(super) stop: AtomicBool,
    /// Set before the queue's `CLOSED` flag, for lanes, which do not read the queue's word for each task.
    pub(super) closed: AtomicBool,
    /// Set by `Sender::share`. This flag and the next are Relaxed, because only the executor's destructor acts on them.
    pub(super) has_senders: AtomicBool,
    /// Set by `finish`.
    pub(super) finishing: AtomicBool,

    pub(super) failed: Box<dyn Fn(Failure) + Send + Sync>,
    /// Released on shutdown. Otherwise a batch job still queued on the delegate would form a reference cycle.
    pub(super) delegate: Delegate,
    pub(super) flushes: Flushes,
    pub(super) finish: Finish,
    pub(super) resting: Resting,
    pub(super) handlers: UnsafeCell<Handlers<T, N>>,
}

// SAFETY: only the holder of the queue's turn calls the handlers, and passing the turn synchronizes the
// threads. One thread drops them, after the last turn. Tasks and handlers are `Send`, and all other fields are
// `Sync`.
unsafe impl<T: Send, const N: usize> Sync for Core<T, N> {}

/// The next step after a batch ends.
enum Batch {
    /// This thread has nothing more to schedule.
    Over,
    /// Tasks remain and the turn is available. The caller must schedule another batch.
    Again,
}

/// The result of submitting a batch job to the delegate.
enum HandOver {
    /// The delegate accepted the job, or the job was dropped and has rejected its tasks.
    Taken,
    /// The job was not accepted, and the turn is still available.
    Refused(RejectReason),
}

impl<T: Send + 'static, const N: usize> Core<T, N> {
    pub(super) fn identity(&self) -> *const () {
        std::ptr::from_ref(self).cast()
    }

    #[inline]
    pub(super) fn capacity(&self) -> Option<Capacity<'_>> {
        self.bounds.as_ref().map(|bounds| bounds.capacity(self.queue.lent_word()))
    }

    /// Returns `true` if this thread is running or rejecting tasks, or is running a job on the delegate.
    ///
    /// This includes jobs that are blocked while the thread runs a stolen job.
    pub(super) fn is_inside(&self) -> bool {
        Frame::is_inside(self.identity())
            || self.use_delegate(|delegate| Frame::ignoring_isolation(|| delegate.is_current())) == Some(true)
    }

    /// Returns `true` if this thread is running or rejecting tasks, and is not in a stolen job.
    pub(super) fn is_current(&self) -> bool {
        Frame::is_current(self.identity())
    }

    /// Calls `f` with the delegate. Returns `None` if the delegate has been released or `f` panics.
    pub(super) fn use_delegate<R>(&self, f: impl FnOnce(&dyn SerialExecutor) -> R) -> Option<R> {
        let used = self.delegate.using(f, |payload| self.report(Part::Delegate, payload))?;
        used.map_err(|payload| self.report(Part::Delegate, payload)).ok()
    }

    /// Frees the capacity of `tasks` tasks of the turn with a total of `weight`, and the unused credit of their lanes.
    pub(super) fn release(&self, turn: &mut Turn<'_, T, N>, tasks: u32, weight: u64) {
        if let Some(delay) = &self.delay {
            delay.subtract(weight);
        }
        if let Some(capacity) = self.capacity() {
            let credit = turn.take_reclaimed();
            capacity.return_grant(credit.grant);
            self.wake(capacity.release(tasks + credit.tasks, weight + credit.weight));
        }
    }

    pub(super) fn wake(&self, waiters: impl IntoIterator<Item = Waiter>) {
        for waiter in waiters {
            if let Err(payload) = unwind::catch(|| waiter.wake()) {
                self.report(Part::Waker, payload);
            }
        }
    }

    /// Schedules a batch for an available turn.
    ///
    /// If the delegate rejects the job, this thread takes the turn and rejects the queued tasks. The caller's
    /// task, identified by the ticket `own`, is returned in the error. All others go to the reject handler.
    #[inline(never)]
    pub(super) fn schedule(
        &self,
        mut own: Option<u32>,
        handle: &Arc<dyn SharedJob>,
    ) -> Result<(), Rejected<T>> {
        let mut given_back = None;
        while let HandOver::Refused(reason) = self.hand_over(handle, |delegate, job| delegate.submit(job)) {
            // A shutdown or a previously scheduled batch may have taken the turn.
            let Some(mut turn) = self.queue.begin() else { break };
            if let Some(ticket) = own.take()
                && let Next::Item(task, weight) = turn.next_if(ticket)
            {
                self.release(&mut turn, 1, weight);
                given_back =
                    Some(Rejected::new(task, if turn.is_shut() { RejectReason::Closed } else { reason }));
            }
            let batch = Frame::within(self.identity(), true, |_| self.give_back(turn, reason));
            self.complete_flushes(self.queue.word());
            match batch {
                Batch::Over => break,
                Batch::Again => {}
            }
        }
        given_back.map_or(Ok(()), Err)
    }

    /// Like [`schedule`](Self::schedule), but returns `false` and rejects nothing if the delegate may accept later.
    pub(super) fn try_schedule(&self, handle: &Arc<dyn SharedJob>) -> bool {
        match self.hand_over(handle, |delegate, job| delegate.submit(job)) {
            HandOver::Taken => {}
            HandOver::Refused(RejectReason::Full | RejectReason::Refused) => return false,
            HandOver::Refused(_) => self.schedule_or_reject(handle),
        }
        true
    }

    /// Schedules a batch that has no task of the caller, so that all its tasks go to the reject handler if it fails.
    pub(super) fn schedule_or_reject(&self, handle: &Arc<dyn SharedJob>) {
        let _nobodys_own = self.schedule(None, handle);
    }

    /// Passes the turn's remaining tasks to the reject handler, ends the turn and returns the next step.
    ///
    /// Must be called inside a rejecting frame. If `SHUT` is set, repeats while it can reacquire the turn.
    fn give_back<'q>(&'q self, mut turn: Turn<'q, T, N>, reason: RejectReason) -> Batch {
        // The timer of a batch that was held would keep the executor alive.
        if let Some(delay) = &self.delay {
            self.clear_delay(delay);
        }

        loop {
            // A lane that yielded would run its later tasks after its earlier ones were rejected.
            turn.empty_lanes();

            let reason = if turn.is_shut() { RejectReason::Closed } else { reason };
            while let Next::Item(task, weight) = turn.next() {
                self.release(&mut turn, 1, weight);
                let rejected = Rejected::new(task, reason);
                let called = self.with_handlers(&mut turn, |handlers, _| {
                    handlers.outcome.record_rejection(reason);
                    unwind::catch(|| (handlers.reject)(rejected))
                });
                if let Err(payload) = called {
                    self.report(Part::RejectHandler, payload);
                }
            }
            match turn.end() {
                (Ended::Idle | Ended::Awaited, _) => return Batch::Over,
                (Ended::Again, word) if !word.has(SHUT) => return Batch::Again,
                (Ended::Again, _) => match self.queue.begin() {
                    Some(next) => turn = next,
                    None => return Batch::Over,
                },
            }
        }
    }

    /// Runs one batch if the turn is available, and returns the next step.
    fn run_batch(&self, frame: &Frame) -> Batch {
        let Some(mut turn) = self.queue.begin() else { return Batch::Over };
        let mut progress = Progress::default();
        if !turn.is_shut() {
            self.run_tasks(&mut turn, &mut progress);
            if progress.items > 0 {
                self.release(&mut turn, progress.items, progress.weight);
                if self.bounds.is_some() {
                    self.resting.time_batch_end(|| self.end_batch(&mut turn));
                } else {
                    self.end_batch(&mut turn);
                }
            }
        }
        if turn.is_shut() || self.stops() {
            frame.set_rejecting(true);
            let batch = self.give_back(turn, RejectReason::Closed);
            frame.set_rejecting(false);
            self.complete_flushes(self.queue.word());
            return batch;
        }

        self.linger(&mut turn, &progress);
        match self.end_turn(turn, &progress) {
            Ended::Idle | Ended::Awaited => Batch::Over,
            Ended::Again => Batch::Again,
        }
    }

    /// Ends the turn of a batch that has released its capacity, and completes the flushes that waited for it.
    pub(super) fn end_turn(&self, turn: Turn<'_, T, N>, progress: &Progress) -> Ended {
        if let Some(delay) = &self.delay
            && progress.found_all
            && turn.has_items_left()
        {
            delay.mark_interrupted();
        }

        let (ended, word) = turn.end();
        if self.bounds.is_some() && ended == Ended::Idle {
            self.resting.wake_some();
        }
        self.complete_flushes(word);
        ended
    }

    /// Lets tasks accumulate after a small batch.
    fn linger(&self, turn: &mut Turn<'_, T, N>, progress: &Progress) {
        // A batch must leave producers the capacity for the next one.
        let half_of_bound = self.capacity().map_or(u32::MAX, |capacity| capacity.max_tasks() / 2);
        let max_items = self.limits.max_items.min(half_of_bound);

        let nanos = self.limits.linger.next_nanos(*turn.consumer_state(), progress.items, max_items);
        *turn.consumer_state() = nanos;

        // A thread that runs the batch inline is itself the producer, so a pause would collect nothing.
        if progress.found_all && progress.items < self.limits.linger.below && !crate::inline::is_active() {
            self.limits.linger.pause(nanos, || turn.has_arrivals());
        }
    }

    #[inline]
    pub(super) fn refuses_lanes(&self) -> bool {
        // Relaxed: a task that misses the flag either joins a lane that is still queued, or is refused by the queue.
        self.closed.load(Ordering::Relaxed)
    }

    pub(super) fn stops(&self) -> bool {
        // Relaxed: only a hint. The queue's `SHUT` flag is authoritative.
        self.stop.load(Ordering::Relaxed)
    }

    /// Submits the job for the next batch, or rejects that batch. Returns the next step.
    fn continue_batches(&self, frame: &Frame, handle: &Arc<dyn SharedJob>) -> Batch {
        let HandOver::Refused(reason) = self.hand_over(handle, |delegate, job| delegate.resubmit(job)) else {
            return Batch::Over;
        };

        frame.set_rejecting(true);
        let batch = match self.queue.begin() {
            Some(turn) => self.give_back(turn, reason),
            None => Batch::Over,
        };
        frame.set_rejecting(false);
        self.complete_flushes(self.queue.word());
        batch
    }

    /// Submits a batch job to the delegate for an available turn, and returns whether it was accepted.
    fn hand_over(
        &self,
        handle: &Arc<dyn SharedJob>,
        submit: impl FnOnce(&dyn SerialExecutor, Job) -> Result<(), Rejected<Job>>,
    ) -> HandOver {
        // A shutdown after this check finds the turn available and takes it.
        if self.queue.word().has(SHUT) {
            return HandOver::Refused(RejectReason::Closed);
        }
        if self.is_channel {
            handle.run(handle);
            return HandOver::Taken;
        }

        let job = Job::shared(Arc::clone(handle));
        let used = self
            .delegate
            .using(|delegate| submit(delegate, job), |payload| self.report(Part::Delegate, payload));
        match used {
            // `None` means a shutdown since the check above. The job was dropped, which rejected the
            // remaining tasks.
            Some(Ok(Ok(()))) | None => HandOver::Taken,
            Some(Ok(Err(rejected))) => {
                rejected.value.forget();
                HandOver::Refused(rejected.reason)
            }
            Some(Err(payload)) => {
                // Either the delegate kept the job, or unwinding dropped it, which rejected the queued tasks.
                self.report(Part::Delegate, payload);
                HandOver::Taken
            }
        }
    }

    /// Rejects all queued tasks if the turn is available.
    fn give_all_back(&self, reason: RejectReason) {
        Frame::within(self.identity(), true, |_| {
            while let Some(turn) = self.queue.begin() {
                match self.give_back(turn, reason) {
                    Batch::Over => break,
                    Batch::Again => {}
                }
            }
        });
        self.complete_flushes(self.queue.word());
    }

    /// Stops accepting new tasks. Queued tasks still run.
    pub(super) fn close(&self) {
        self.close_with(CLOSED);
    }

    /// Sets the queue's `flags`, wakes the callers that are waiting for capacity, and lets no more wait.
    fn close_with(&self, flags: u64) {
        // Relaxed: published by the queue's flag, so a thread that sees the executor closed finds its lanes closed.
        self.closed.store(true, Ordering::Relaxed);
        self.queue.set(flags);

        if let Some(capacity) = self.capacity() {
            self.wake(capacity.close());
            self.resting.wake_all();
        }
    }

    /// Stops accepting new tasks and rejects the queued ones, or leaves that to the running batch.
    pub(super) fn shut(&self) {
        // Relaxed: a hint; see `stops`.
        self.stop.store(true, Ordering::Relaxed);
        self.close_with(CLOSED | SHUT);
        if let Some(delay) = &self.delay {
            // Stop a concurrent job from holding the batch. A batch that is already held is rejected below.
            let _was_held = delay.signal();
        }
        self.give_all_back(RejectReason::Closed);
        self.delegate.let_go(|payload| self.report(Part::Delegate, payload));
    }

    /// Calls `done` once all pending tasks have run or been rejected. Returns its ID if it has to wait.
    pub(super) fn on_flushed(&self, until: Until, done: Done) -> Option<CallbackId> {
        self.flushes.add(&self.queue, until, done).map_err(|done| self.complete_flush(done)).ok()
    }

    fn complete_flushes(&self, word: Word) {
        if word.has(FLUSH) {
            for done in self.flushes.take_done(&self.queue) {
                self.complete_flush(done);
            }
        }
    }

    pub(super) fn complete_flush(&self, done: Done) {
        if let Err(payload) = unwind::catch(done) {
            self.report(Part::Flush, payload);
        }
    }

    /// Passes a panic to the failure callback. A panic in the callback itself is discarded.
    pub(super) fn report(&self, part: Part, payload: unwind::Payload) {
        unwind::contained(|| (self.failed)(Failure { part, payload }));
    }
}

/// An executor's reusable job. Each submission runs one batch.
pub(super) struct Batches<T, const N: usize>(pub(super) Arc<Core<T, N>>);

impl<T: Send + 'static, const N: usize> Batches<T, N> {
    /// Runs a batch and schedules the next one if tasks remain.
    fn run_job(&self, frame: &Frame, handle: &Arc<dyn SharedJob>) {
        let core = &self.0;
        loop {
            let is_held = core.delay.as_deref().is_some_and(|delay| delay::try_hold(core, delay, handle));
            let mut batch = if is_held { Batch::Over } else { core.run_batch(frame) };
            while let Batch::Again = batch {
                batch = core.continue_batches(frame, handle);
            }

            // A delegate that runs jobs inline may have deferred a batch to this frame, for example when a flush
            // callback submitted a task.
            if !frame.take_again() {
                return;
            }
        }
    }
}

impl<T: Send + 'static, const N: usize> SharedJob for Batches<T, N> {
    fn run(&self, this: &Arc<dyn SharedJob>) {
        let core = &*self.0;
        if !Frame::leave_to_outer(core.identity()) {
            Frame::within(core.identity(), false, |frame| self.run_job(frame, this));
        }
    }

    fn abandoned(&self, _this: &Arc<dyn SharedJob>) {
        self.0.give_all_back(RejectReason::Refused);
    }

    fn abandoned_with(&self, _this: &Arc<dyn SharedJob>, reason: RejectReason) {
        self.0.give_all_back(reason);
    }
}
