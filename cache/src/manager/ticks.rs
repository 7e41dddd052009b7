//! Tracks the timer for the next periodic eviction pass.

use std::time::Duration;

use folio_sync::Mutex;
use folio_sync::timers::TimerId;

/// The pending tick of a manager. The lock is held briefly, and never while setting or cancelling a timer.
pub(super) struct Ticks(Mutex<State>);

struct State {
    interval: Duration,
    /// The ID of the latest tick. IDs are never reused.
    last: u64,
    /// Whether the timer of the latest tick is pending or about to be set.
    pending: bool,
    /// The timer of the pending tick, once it is set.
    timer: Option<TimerId>,
    closed: bool,
}

impl State {
    fn is_pending(&self, tick: u64) -> bool {
        self.pending && self.last == tick
    }

    fn stop(&mut self) -> Option<TimerId> {
        self.pending = false;
        self.timer.take()
    }
}

impl Ticks {
    pub(super) fn new(interval: Duration) -> Self {
        Self(Mutex::new(State { interval, last: 0, pending: false, timer: None, closed: false }))
    }

    /// Starts a new tick and returns its ID and delay. The caller must set the timer.
    ///
    /// Returns `None` if a tick is already pending or the manager is closed.
    pub(super) fn begin(&self) -> Option<(u64, Duration)> {
        let mut state = self.0.lock();
        if state.closed || state.pending {
            return None;
        }

        state.last += 1;
        state.pending = true;
        Some((state.last, state.interval))
    }

    /// Records the timer of `tick`. If the tick is no longer pending, returns the timer to cancel instead.
    #[must_use = "the returned timer must be cancelled"]
    pub(super) fn set(&self, tick: u64, timer: TimerId) -> Option<TimerId> {
        let mut state = self.0.lock();
        if state.is_pending(tick) {
            state.timer = Some(timer);
            return None;
        }
        Some(timer)
    }

    /// Records that `tick` will not fire, so that a new one can be started. Does nothing if it is stale.
    pub(super) fn abandon(&self, tick: u64) {
        let mut state = self.0.lock();
        if state.is_pending(tick) {
            state.stop();
        }
    }

    /// Records that the timer of `tick` fired. Returns `false` if the tick is stale.
    pub(super) fn fired(&self, tick: u64) -> bool {
        let mut state = self.0.lock();
        let pending = state.is_pending(tick);
        if pending {
            state.stop();
        }
        pending
    }

    /// Sets the interval and discards the pending tick. Returns the timer to cancel, if any.
    #[must_use = "the returned timer must be cancelled"]
    pub(super) fn set_interval(&self, interval: Duration) -> Option<TimerId> {
        let mut state = self.0.lock();
        state.interval = interval;
        state.stop()
    }

    /// Stops ticks permanently. Returns the timer to cancel, if any.
    #[must_use = "the returned timer must be cancelled"]
    pub(super) fn close(&self) -> Option<TimerId> {
        let mut state = self.0.lock();
        state.closed = true;
        state.stop()
    }
}
