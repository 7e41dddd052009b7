//! Decides how early a writer may upload an object that is not full.
//!
//! A writer earns one PUT for each flush interval. It saves those that it does not need, and spends them on appends
//! that would otherwise wait for the interval. It starts without any, so it never averages more than it earns.

use std::time::Duration;

use tokio::time::Instant;

/// The number of PUTs that a writer can save.
pub(super) const MAX_SAVED_PUTS: u32 = 1_000;

pub(super) struct PutBudget {
    interval: Duration,
    /// When the last PUT was made.
    spent_at: Instant,
    /// The time that had been earned and not spent by then. One interval pays for one PUT.
    saved: Duration,
}

impl PutBudget {
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, spent_at: Instant::now(), saved: Duration::ZERO }
    }

    /// Returns the time from which the next PUT is paid for.
    pub(super) fn available_at(&self) -> Instant {
        self.spent_at + self.interval.saturating_sub(self.saved)
    }

    /// Counts a PUT. One that is not paid for, because its object was full, leaves no debt.
    pub(super) fn spend(&mut self) {
        let now = Instant::now();
        let earned = (self.saved + (now - self.spent_at)).min(self.interval * MAX_SAVED_PUTS);
        self.saved = earned.saturating_sub(self.interval);
        self.spent_at = now;
    }
}
