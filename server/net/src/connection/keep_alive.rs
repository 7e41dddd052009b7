//! Detects clients that have stopped responding.

use std::time::Duration;

/// The time that a client has to complete the handshake, or to answer a probe.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

/// What a connection must do when its keep-alive timer fires.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Verdict {
    Wait,
    Ping,
    Close,
}

pub(super) struct KeepAlive {
    interval: Duration,
    /// Whether a frame has arrived since the timer was set.
    has_received: bool,
    /// Whether the connection is closed unless a frame arrives before the timer fires.
    is_awaiting_frame: bool,
    /// Whether the timer is set to the short timeout.
    is_urgent: bool,
    /// The duration to restart the timer with.
    timer: Option<Duration>,
}

impl KeepAlive {
    pub(super) fn new(interval: Duration) -> Self {
        let timer = Some(SHORT_TIMEOUT.min(interval));
        Self { interval, has_received: false, is_awaiting_frame: true, is_urgent: true, timer }
    }

    pub(super) fn on_frame(&mut self) {
        self.has_received = true;
    }

    pub(super) fn take_timer(&mut self) -> Option<Duration> {
        self.timer.take()
    }

    /// Gives the client the short timeout to send a frame. Returns `false` if that is already the case.
    pub(super) fn probe(&mut self) -> bool {
        let is_new = !self.is_urgent || self.has_received;
        if is_new {
            *self = Self::new(self.interval);
        }
        is_new
    }

    /// Handles the timer. A client is not silent while the server has paused reading (`is_paused`).
    pub(super) fn on_timer(&mut self, is_paused: bool) -> Verdict {
        (self.timer, self.is_urgent) = (Some(self.interval), false);
        let is_silent = !std::mem::take(&mut self.has_received) && !is_paused;
        match (is_silent, std::mem::replace(&mut self.is_awaiting_frame, is_silent)) {
            (false, _) => Verdict::Wait,
            (true, false) => Verdict::Ping,
            (true, true) => Verdict::Close,
        }
    }
}
