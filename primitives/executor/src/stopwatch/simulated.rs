//! Deterministic time for loom models.
//!
//! A thread has no clock unless its model starts one. Each thread has its own, because loom would not explore the
//! order of accesses to a shared clock that it cannot see.

use std::cell::Cell;
use std::time::Duration;

use folio_sync::thread;

#[derive(Clone, Copy)]
struct Clock {
    time: Duration,
    /// The time that each measurement takes, so that polling for a limited time ends.
    tick: Duration,
}

folio_sync::thread_local! {
    static CLOCK: Cell<Option<Clock>> = Cell::new(None);
}

/// Gives the current thread a clock that advances by `tick` for each measurement, and on which timeouts expire.
#[cfg(test)]
pub(crate) fn start_clock(tick: Duration) {
    CLOCK.with(|clock| clock.set(Some(Clock { time: Duration::ZERO, tick })));
}

/// Advances the current thread's clock, and returns the new time. Returns `None` if the thread has no clock.
fn advance(by: impl FnOnce(Clock) -> Duration) -> Option<Duration> {
    let advanced = CLOCK.try_with(|cell| {
        let mut clock = cell.get()?;
        clock.time += by(clock);
        cell.set(Some(clock));
        Some(clock.time)
    });
    advanced.ok().flatten()
}

/// A time on the current thread's clock.
#[derive(Clone, Copy)]
pub(super) struct Instant(Duration);

impl Instant {
    pub(super) fn elapsed(&self) -> Duration {
        advance(|clock| clock.tick).unwrap_or_default().saturating_sub(self.0)
    }
}

pub(super) fn now() -> Option<Instant> {
    advance(|_| Duration::ZERO).map(Instant)
}

/// Times out at once on a thread with a clock. Any other thread parks, so that a model finds a missing wake-up.
pub(crate) fn park_timeout(limit: Duration) {
    if advance(|_| limit).is_none() {
        thread::park();
    }
}
