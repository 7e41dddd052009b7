//! Holds back a batch that is not full, for up to [`max_delay`](super::Builder::max_delay).
//!
//! # Guarantees
//! A held batch occupies no thread. It is scheduled exactly once, as soon as it is *due*: when it is full, its
//! timer expires, a caller lacks capacity, a flush is pending or the executor is closed. The producers of a handler
//! stay lock-free. Those of a [channel](super::channel) run the job themselves, which starts and cancels the timer.
//!
//! # Protocol
//! A batch job that finds the batch not due returns without taking the turn. The duty to schedule the batch then
//! rests in one word.
//!
//! 1. **Reset.** The job swaps the word to `FILLING`, which discards the signals for earlier batches.
//! 2. **Check.** If the batch is due, the job runs it. Otherwise it starts a timer and stores the timer's ID.
//! 3. **Hold.** The job changes `FILLING` to `HELD` and returns. If that fails, it cancels the timer and runs the
//!    batch.
//! 4. **Signal.** A thread that makes the batch due then swaps the word to `DUE`. If the word was `HELD`, that
//!    thread schedules a job. The job finds the ID, cancels the timer and runs the batch.
//!
//! No signal is lost. One before the reset is seen by the check, one between the reset and the hold makes the
//! hold fail, and a later one finds `HELD`.
//!
//! A held batch has no place on the delegate. If the delegate is full, a timer therefore tries again, because the
//! batch's tasks were accepted long ago.
//!
//! A batch that stops at an unwritten slot was already due, so the job that continues it skips these steps.
//!
//! # Orderings
//! * Signal (swap, Release) pairs with reset (swap, Acquire), so that the check sees what caused the signal.
//! * Hold (compare-and-set, Release) pairs with signal (Acquire), so that the next job finds the timer's ID. The
//!   ID's lock would also ensure that, so no loom model needs this pair.
//! * The weight is Relaxed. The last producer to add to it sees the total, and signals.
//!
//! # Limits
//! A signal that arrives after its batch has run starts the next batch early. A caller that is refused before the
//! reset, and does not wait, does not start the batch.

use std::time::Duration;

use folio_sync::atomic::{AtomicU32, AtomicU64, Ordering};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Arc, Job, Mutex, SharedJob, step, unwind};

use super::Part;
use super::capacity::Capacity;
use super::core::Core;
use crate::queue::word::{CLOSED, FLUSH, QUEUED};

/// A job is deciding whether to hold the batch, or is running it.
const FILLING: u32 = 0;
/// No job is scheduled. The thread that replaces this value must schedule one.
const HELD: u32 = 1;
/// There has been a signal since the last reset.
const DUE: u32 = 2;

/// The time between attempts to schedule a held batch on a delegate that is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// The state of an executor with a `max_delay`. See the [module documentation](self).
pub(super) struct Delay {
    timeout: Duration,
    timers: Box<dyn Timers>,
    /// The number of pending tasks that fills a batch or the queue.
    full_tasks: u32,
    /// The pending weight that fills a batch or the queue.
    full_weight: i64,
    /// `FILLING`, `HELD` or `DUE`.
    word: AtomicU32,
    /// The pending weight, as an `i64`. It is negative if a task has run before its producer added its weight.
    weight: AtomicU64,
    /// A producer of a handler locks this only if the delegate refuses a batch.
    next_batch: Mutex<NextBatch>,
}

/// What has happened to the batch that starts next.
#[derive(Default)]
enum NextBatch {
    #[default]
    New,
    /// It is held, or has been held and has yet to start.
    Timed {
        timer: TimerId,
        /// Calls [`schedule_later`], for a thread that has no `Arc` of the executor.
        retry: Option<Box<dyn FnOnce() + Send>>,
    },
    /// It is the rest of a batch that stopped at an unwritten slot.
    Interrupted,
}

impl Delay {
    pub(super) fn new(timeout: Duration, timers: Box<dyn Timers>, full_tasks: u32, full_weight: u64) -> Self {
        Self {
            timeout,
            timers,
            full_tasks,
            full_weight: i64::try_from(full_weight).unwrap_or(i64::MAX),
            word: AtomicU32::new(FILLING),
            weight: AtomicU64::new(0),
            next_batch: Mutex::default(),
        }
    }

    /// Subtracts the weight of tasks that have run or been rejected.
    pub(super) fn subtract(&self, weight: u64) {
        // Relaxed: the counter publishes no other data.
        self.weight.fetch_sub(weight, Ordering::Relaxed);
    }

    /// Lets the rest of the running batch start without delay. The caller must hold the turn.
    pub(super) fn mark_interrupted(&self) {
        *self.next_batch.lock() = NextBatch::Interrupted;
    }

    /// Marks the batch as due. Returns `true` if it was held, in which case the caller must schedule or reject it.
    #[must_use]
    pub(super) fn signal(&self) -> bool {
        // AcqRel: Release publishes the cause to the reset in `try_hold`, and Acquire pairs with its hold.
        step!("delay.signal", self.word.swap(DUE, Ordering::AcqRel)) == HELD
    }

    fn is_full(&self, pending: u32) -> bool {
        // Relaxed: the counter publishes no other data.
        pending >= self.full_tasks || self.weight.load(Ordering::Relaxed).cast_signed() >= self.full_weight
    }
}

impl<T: Send + 'static, const N: usize> Core<T, N> {
    /// Counts tasks of `weight` that the caller has queued, and starts a held batch if they fill it.
    #[inline(never)]
    pub(super) fn add_to_batch(&self, delay: &Delay, weight: u64, handle: &Arc<dyn SharedJob>) {
        if weight > 0 {
            // Relaxed: the counter publishes no other data.
            delay.weight.fetch_add(weight, Ordering::Relaxed);
        }
        if delay.is_full(self.queue.word().pending()) {
            self.end_delay(handle);
        }
    }

    /// Schedules the batch if it is held, and stops it from being held. The caller must have made it due.
    pub(super) fn end_delay(&self, handle: &Arc<dyn SharedJob>) {
        let Some(delay) = self.delay.as_deref() else { return };
        if !delay.signal() || self.try_schedule(handle) {
            return;
        }

        // Without a retry, a shutdown has rejected the batch meanwhile.
        let retry = match &mut *delay.next_batch.lock() {
            NextBatch::Timed { retry, .. } => retry.take(),
            _ => None,
        };
        if let Some(retry) = retry {
            retry();
        }
    }

    /// Cancels the timer of a batch that is about to run or be rejected. Returns `false` if the batch is new.
    pub(super) fn clear_delay(&self, delay: &Delay) -> bool {
        let next_batch = std::mem::take(&mut *delay.next_batch.lock());
        if let NextBatch::Timed { timer, .. } = next_batch
            && let Err(payload) = unwind::catch(|| drop(delay.timers.cancel(timer)))
        {
            self.report(Part::Timers, payload);
        }
        !matches!(next_batch, NextBatch::New)
    }

    /// Returns `true` if a batch is ready to start, and more tasks could join it without keeping a caller waiting.
    fn can_fill_batch(&self, delay: &Delay) -> bool {
        let word = self.queue.word();
        word.has(QUEUED)
            && !word.has(CLOSED | FLUSH)
            && !delay.is_full(word.pending())
            && !self.capacity().is_some_and(Capacity::has_waiters)
    }
}

/// Holds the next batch unless it is due. Returns `false` if the calling batch job must run it.
#[inline(never)]
pub(super) fn try_hold<T: Send + 'static, const N: usize>(
    core: &Arc<Core<T, N>>,
    delay: &Delay,
    handle: &Arc<dyn SharedJob>,
) -> bool {
    if core.clear_delay(delay) {
        return false;
    }

    // Acquire: makes the causes of the discarded signals visible to the check. Pairs with `signal`.
    step!("delay.reset", delay.word.swap(FILLING, Ordering::Acquire));
    if !core.can_fill_batch(delay) {
        return false;
    }

    let expiry = Expiry { core: Arc::clone(core), handle: Arc::clone(handle) };
    match unwind::catch(|| delay.timers.once(delay.timeout, Job::new(move || drop(expiry))).ok()) {
        Ok(Some(timer)) => {
            let core = Arc::clone(core);
            let handle = Arc::clone(handle);
            let retry = Box::new(move || schedule_later(&core, handle));
            *delay.next_batch.lock() = NextBatch::Timed { timer, retry: Some(retry) };
        }
        // Without a timer, nothing would bound the delay.
        Ok(None) => return false,
        Err(payload) => {
            core.report(Part::Timers, payload);
            return false;
        }
    }

    // Release: publishes the timer's ID. Pairs with `signal`. Relaxed on failure: this job runs the batch.
    let held =
        step!("delay.hold", delay.word.compare_exchange(FILLING, HELD, Ordering::Release, Ordering::Relaxed));
    if held.is_err() {
        core.clear_delay(delay);
    }
    held.is_ok()
}

/// Tries again after [`RETRY_INTERVAL`] to schedule a held batch, until the delegate accepts it or is closed.
fn schedule_later<T: Send + 'static, const N: usize>(core: &Arc<Core<T, N>>, handle: Arc<dyn SharedJob>) {
    let delay = core.delay.as_deref().expect("only an executor with a delay holds batches");
    let retry = Retry { core: Arc::clone(core), handle: Some(handle) };

    if let Err(payload) =
        unwind::catch(|| drop(delay.timers.once(RETRY_INTERVAL, Job::new(move || retry.run()))))
    {
        core.report(Part::Timers, payload);
    }
}

/// The duty to schedule a held batch. If the timers drop it, it makes one last attempt.
struct Retry<T: Send + 'static, const N: usize> {
    core: Arc<Core<T, N>>,
    /// `None` once the duty is done or passed on.
    handle: Option<Arc<dyn SharedJob>>,
}

impl<T: Send + 'static, const N: usize> Retry<T, N> {
    fn run(mut self) {
        if let Some(handle) = self.handle.take()
            && !self.core.try_schedule(&handle)
        {
            schedule_later(&self.core, handle);
        }
    }
}

impl<T: Send + 'static, const N: usize> Drop for Retry<T, N> {
    fn drop(&mut self) {
        if let Some(handle) = &self.handle {
            self.core.schedule_or_reject(handle);
        }
    }
}

/// Ends the delay when it is dropped, so that timers that close and drop their jobs strand no batch.
struct Expiry<T: Send + 'static, const N: usize> {
    core: Arc<Core<T, N>>,
    handle: Arc<dyn SharedJob>,
}

impl<T: Send + 'static, const N: usize> Drop for Expiry<T, N> {
    fn drop(&mut self) {
        self.core.end_delay(&self.handle);
    }
}
