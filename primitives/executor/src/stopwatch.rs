//! Real time, for time limits and for decisions that affect only speed.

#![allow(clippy::disallowed_types, reason = "a simulated clock does not advance while a thread spins")]

#[cfg(loom)]
pub(crate) mod simulated;

use std::time::Duration;
#[cfg(not(loom))]
use std::time::Instant;

use folio_sync::hint;

#[cfg(not(loom))]
pub(crate) use folio_sync::thread::park_timeout;
#[cfg(loom)]
pub(crate) use simulated::park_timeout;
#[cfg(loom)]
use simulated::{Instant, now};

const HINTS_PER_READING: u32 = 8;

#[derive(Clone, Copy)]
pub(crate) struct Stopwatch(Option<Instant>);

impl Stopwatch {
    pub(crate) const NOT_STARTED: Self = Self(None);

    pub(crate) fn start() -> Self {
        Self(now())
    }

    pub(crate) fn elapsed(self) -> Option<Duration> {
        self.0.map(|start| start.elapsed())
    }

    /// Returns `true` if the stopwatch was started less than `limit` ago. Without a clock, it never was.
    pub(crate) fn is_within(self, limit: Duration) -> bool {
        self.elapsed().is_some_and(|elapsed| elapsed < limit)
    }

    /// Returns what is left of `limit`, or `None` once it has passed. Without a clock, only a limit of 0 passes.
    pub(crate) fn time_left(self, limit: Duration) -> Option<Duration> {
        Some(limit.saturating_sub(self.elapsed().unwrap_or_default())).filter(|left| !left.is_zero())
    }
}

#[cfg(not(loom))]
fn now() -> Option<Instant> {
    /// Shuttle's schedules must be deterministic, and WebAssembly may have no clock.
    const HAS_CLOCK: bool = !cfg!(any(shuttle, target_family = "wasm"));

    HAS_CLOCK.then(Instant::now)
}

/// Waits after losing a compare-and-set to another producer, which then keeps the cache line for a run of tasks.
#[cold]
pub(crate) fn back_off() {
    spin(Duration::from_micros(1));
}

/// Keeps the thread busy for `time`. A number of spin-loop hints would take ten times longer on some processors.
pub(crate) fn spin(time: Duration) {
    if time.is_zero() {
        return;
    }

    let stopwatch = Stopwatch::start();
    while stopwatch.is_within(time) {
        for _ in 0..HINTS_PER_READING {
            hint::spin_loop();
        }
    }
}
