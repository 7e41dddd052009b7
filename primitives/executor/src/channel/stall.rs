//! Wakes an async receiver whose next task is claimed and not published.
//!
//! That task's producer has been preempted. It publishes with a plain store, and so cannot wake the receiver, which
//! must look again. A receiver that only woke itself would keep the core that the producer needs.

use std::task::Waker;
use std::time::Duration;

use folio_sync::Job;
use folio_sync::timers::{TimerId, Timers};

use crate::pacing::HAS_CLOCK;
use crate::settings::default_timers;

/// The number of times that a receiver wakes itself before it uses a timer, which may have to start a thread.
const YIELDS: u32 = 8;
/// The first timer's delay. It doubles for each later one.
const FIRST_DELAY: Duration = Duration::from_micros(64);
const MAX_DELAY: Duration = Duration::from_millis(1);

/// A receiver's wait for the task at one position.
#[derive(Default)]
pub(super) struct Stall {
    position: u64,
    attempts: u32,
    /// Never the channel's own timers, whose clock may be simulated.
    timers: Option<Box<dyn Timers>>,
    timer: Option<TimerId>,
}

impl Stall {
    /// Arranges for `waker` to be woken soon, in place of any earlier one.
    #[cold]
    pub(super) fn wake_later(&mut self, position: u64, waker: &Waker) {
        self.cancel();
        self.attempts = if position == self.position { self.attempts.saturating_add(1) } else { 1 };
        self.position = position;

        if HAS_CLOCK && let Some(doublings) = self.attempts.checked_sub(YIELDS + 1) {
            let delay = FIRST_DELAY.saturating_mul(2u32.saturating_pow(doublings)).min(MAX_DELAY);
            let waker = waker.clone();
            self.timers = self.timers.take().or_else(default_timers);
            self.timer =
                self.timers.as_ref().and_then(|timers| timers.once(delay, Job::new(|| waker.wake())).ok());
        }
        if self.timer.is_none() {
            waker.wake_by_ref();
        }
    }

    /// Drops the waker that has not been woken yet, if there is one.
    pub(super) fn cancel(&mut self) {
        if let (Some(timers), Some(timer)) = (&self.timers, self.timer.take()) {
            drop(timers.cancel(timer));
        }
    }
}
