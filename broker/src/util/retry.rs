//! Backoff and timer helpers for retries.

use std::time::Duration;

pub(crate) use folio_ledger::unstable::Backoff;
use folio_ledger::{Answer, LedgerError, Promise};
use folio_sync::timers::{TimerId, Timers};
use folio_sync::{Job, unwind};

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
