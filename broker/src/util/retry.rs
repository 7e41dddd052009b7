//! Backoff and timer helpers for retries.

use std::time::Duration;

use folio_ledger::{Answer, LedgerError, Promise};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Job, unwind};

/// An exponential backoff between an initial and a maximum delay.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    initial: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, next: initial }
    }

    /// Returns the current delay, and doubles the next one up to the maximum.
    pub(crate) fn next(&mut self) -> Duration {
        let next = self.next;
        self.next = next.saturating_mul(2).min(self.max);
        next
    }

    /// Halves the next delay, but not below the initial delay.
    pub(crate) fn halve(&mut self) {
        self.next = (self.next / 2).max(self.initial);
    }

    /// Resets the next delay to the initial delay.
    pub(crate) fn reset(&mut self) {
        self.next = self.initial;
    }
}

/// Schedules `job` to run after `delay`. Returns its timer, or `None` if `timers` rejects it or panics.
pub(crate) fn schedule(
    timers: &dyn Timers,
    delay: Duration,
    job: impl FnOnce() + Send + 'static,
) -> Option<TimerId> {
    unwind::catch(|| timers.once(delay, Job::new(job)).ok()).unwrap_or_else(|payload| {
        unwind::discard(payload);
        None
    })
}

/// Returns a future that completes after `delay`. It fails if `timers` has stopped.
pub(crate) fn sleep(timers: &dyn Timers, delay: Duration) -> Answer<(), LedgerError> {
    let (promise, elapsed) = Promise::new();
    schedule(timers, delay, move || promise.complete(Ok(())));
    elapsed
}

/// Cancels `timer` if it has not fired. A panic is caught.
pub(crate) fn cancel(timers: &dyn Timers, timer: TimerId) {
    unwind::contained(|| drop(timers.cancel(timer)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_maximum_and_halves_on_success() {
        let seconds = Duration::from_secs;
        let mut backoff = Backoff::new(seconds(15), seconds(60));
        let mut delays = |count| (0..count).map(|_| backoff.next().as_secs()).collect::<Vec<_>>();
        assert_eq!(delays(5), [15, 30, 60, 60, 60]);
        backoff.halve();
        assert_eq!(backoff.next(), seconds(30));
        (0..5).for_each(|_| backoff.halve());
        assert_eq!(backoff.next(), seconds(15));
        backoff.reset();
        assert_eq!(backoff.next(), seconds(15));
        assert_eq!(Backoff::new(Duration::MAX, Duration::MAX).next(), Duration::MAX);
    }
}
