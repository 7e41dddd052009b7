//! Holds back a batch that is not full, for up to [`max_delay`](crate::Builder::max_delay).
//!
//! # Guarantees
//! A held batch occupies no thread. It is started exactly once, as soon as it is *due*: when it is full, its timer
//! expires, a caller lacks capacity, a flush waits for it or the queue is closed.
//!
//! # Protocol
//! The *starter* is the thread that is about to start a batch: a handler's job, or the thread that would notify a
//! receiver. If it finds the batch not due, it returns. The duty to start the batch then rests in one word.
//!
//! 1. **Reset.** The starter swaps the word to `FILLING`, which discards the signals for earlier batches.
//! 2. **Check.** If the batch is due, the starter goes on. Otherwise it starts a timer and stores the timer's ID.
//! 3. **Hold.** It changes `FILLING` to `HELD` and returns. If that fails, it cancels the timer and goes on.
//! 4. **Signal.** A thread that makes the batch due then swaps the word to `DUE`. If the word was `HELD`, that thread
//!    arranges for another starter, which finds the ID, cancels the timer and goes on.
//!
//! No signal is lost. One before the reset is seen by the check, one between the reset and the hold makes the hold
//! fail, and a later one finds `HELD`.
//!
//! # Orderings
//! * Signal (swap, Release) pairs with reset (swap, Acquire), so that the check sees what caused the signal.
//! * Hold (compare-and-set, Release) pairs with signal (Acquire), so that the next starter finds the timer's ID.
//! * The weight and the flushed position are Relaxed, because a signal follows each change that makes the batch due.
//!
//! # Limits
//! A signal that arrives after its batch has run starts the next batch early. A caller that is refused before the
//! reset, and does not wait, does not start the batch.

use std::ops::Range;
use std::time::Duration;

use folio_sync::atomic::{AtomicU32, AtomicU64, Ordering};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Job, Mutex, step};

use crate::failure::Part;
use crate::progress::consumer::Consumer;
use crate::queue::Queue;
use crate::queue::word::{CLOSED, WAITING};

/// A starter is deciding whether to hold the batch, or the batch has started.
const FILLING: u32 = 0;
/// There is no starter. The thread that replaces this value must arrange for one.
const HELD: u32 = 1;
/// There has been a signal since the last reset.
const DUE: u32 = 2;

/// The state of a queue with a `max_delay`. See the [module documentation](self).
pub(crate) struct Delay {
    timeout: Duration,
    pub(crate) timers: Box<dyn Timers>,
    /// The number of queued tasks that fills a batch or the queue.
    full_tasks: u32,
    /// The queued weight that fills a batch or the queue.
    full_weight: i64,
    /// `FILLING`, `HELD` or `DUE`.
    word: AtomicU32,
    /// The queued weight, as an `i64`. It is negative if a task is taken before its producer has added its weight.
    weight: AtomicU64,
    /// The position after the last task that a flush has covered.
    flushed: AtomicU64,
    next_batch: Mutex<NextBatch>,
}

/// What has happened to the batch that starts next.
#[derive(Clone, Copy, Default)]
enum NextBatch {
    #[default]
    New,
    /// It is held, or has been held and has yet to start.
    Timed(TimerId),
    /// It is the rest of a batch that stopped at an unwritten slot, and so is already due.
    Interrupted,
}

impl Delay {
    pub(crate) fn new(timeout: Duration, timers: Box<dyn Timers>, full_tasks: u32, full_weight: u64) -> Self {
        Self {
            timeout,
            timers,
            full_tasks,
            full_weight: i64::try_from(full_weight).unwrap_or(i64::MAX),
            word: AtomicU32::new(FILLING),
            weight: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            next_batch: Mutex::default(),
        }
    }

    /// Adds the weight of tasks that have been queued, or the negated weight of tasks that have been taken.
    pub(crate) fn add_weight(&self, weight: u64) {
        if weight != 0 {
            // Relaxed: see the module documentation.
            self.weight.fetch_add(weight, Ordering::Relaxed);
        }
    }

    /// Makes the tasks before `position` due. The caller must then [signal](Self::signal).
    pub(crate) fn flush_until(&self, position: u64) {
        // Relaxed: see the module documentation.
        self.flushed.fetch_max(position, Ordering::Relaxed);
    }

    /// Lets the rest of the running batch start without delay. The caller must be in a turn.
    pub(crate) fn mark_interrupted(&self) {
        *self.next_batch.lock() = NextBatch::Interrupted;
    }

    /// Marks the batch as due. Returns `true` if it was held, in which case the caller must start or reject it.
    #[must_use]
    pub(crate) fn signal(&self) -> bool {
        // AcqRel: Release publishes the cause to the reset in `try_hold`, and Acquire pairs with its hold.
        step!("delay.signal", self.word.swap(DUE, Ordering::AcqRel)) == HELD
    }

    /// Returns `true` if the `outstanding` tasks fill a batch.
    pub(crate) fn is_full(&self, outstanding: &Range<u64>) -> bool {
        // Relaxed: see the module documentation.
        outstanding.end - outstanding.start >= self.full_tasks.into()
            || self.weight.load(Ordering::Relaxed).cast_signed() >= self.full_weight
    }

    /// Returns `true` if `queue` has a batch that more tasks could join without keeping a caller waiting.
    fn can_fill<T, const N: usize>(&self, queue: &Queue<T, N>) -> bool {
        let (word, outstanding) = queue.outstanding();
        // Relaxed: see the module documentation.
        let is_flushed = outstanding.start < self.flushed.load(Ordering::Relaxed);

        !(outstanding.is_empty() || is_flushed || word.has(CLOSED | WAITING) || self.is_full(&outstanding))
    }

    /// Cancels the timer of a batch that is about to run or be rejected. Returns `false` if the batch is new.
    pub(crate) fn clear(&self, consumer: &Consumer) -> bool {
        let next_batch = std::mem::take(&mut *self.next_batch.lock());
        if let NextBatch::Timed(timer) = next_batch {
            consumer.catch(Part::Timers, || drop(self.timers.cancel(timer)));
        }
        !matches!(next_batch, NextBatch::New)
    }

    /// Holds the next batch unless it is due. Returns `false` if the caller must start it.
    ///
    /// `end_delay` must signal. It is also called if the timer is cancelled or dropped, so that no batch is stranded.
    pub(crate) fn try_hold<T, const N: usize>(
        &self,
        queue: &Queue<T, N>,
        consumer: &Consumer,
        end_delay: impl FnOnce() + Send + 'static,
    ) -> bool {
        if self.clear(consumer) {
            return false;
        }

        // Acquire: makes the causes of the discarded signals visible to the check. Pairs with `signal`.
        step!("delay.reset", self.word.swap(FILLING, Ordering::Acquire));
        if !self.can_fill(queue) {
            return false;
        }

        let expiry = CallOnDrop(Some(end_delay));
        let start = || self.timers.once(self.timeout, Job::new(move || drop(expiry))).ok();
        // Without a timer, nothing would bound the delay.
        let Some(timer) = consumer.catch(Part::Timers, start).flatten() else { return false };
        *self.next_batch.lock() = NextBatch::Timed(timer);

        // Release: publishes the timer's ID. Pairs with `signal`.
        let held = step!(
            "delay.hold",
            self.word.compare_exchange(FILLING, HELD, Ordering::Release, Ordering::Relaxed)
        );
        if held.is_err() {
            self.clear(consumer);
        }
        held.is_ok()
    }
}

struct CallOnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> Drop for CallOnDrop<F> {
    fn drop(&mut self) {
        if let Some(callback) = self.0.take() {
            callback();
        }
    }
}
