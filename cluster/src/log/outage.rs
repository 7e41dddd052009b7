//! Paces and reports the retries of requests that must not be given up.

use std::fmt;
use std::time::Duration;

use folio_sync::atomic::{AtomicBool, Ordering};

const MIN_DELAY: Duration = Duration::from_millis(20);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// A delay that doubles with each retry.
#[derive(Default)]
pub(super) struct Backoff(Duration);

impl Backoff {
    pub(super) async fn wait(&mut self) {
        self.0 = (self.0 * 2).clamp(MIN_DELAY, MAX_DELAY);
        tokio::time::sleep(self.0).await;
    }
}

/// Logs when an activity starts to fail and when it works again, instead of each failure.
pub(super) struct Outage {
    activity: &'static str,
    // Relaxed: the flag publishes no other data.
    is_failing: AtomicBool,
}

impl Outage {
    pub(super) fn new(activity: &'static str) -> Self {
        Self { activity, is_failing: AtomicBool::new(false) }
    }

    pub(super) fn failed(&self, error: &dyn fmt::Display) {
        if !self.is_failing.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "{} failed, and will be retried", self.activity);
        }
    }

    pub(super) fn succeeded(&self) {
        if self.is_failing.swap(false, Ordering::Relaxed) {
            tracing::info!("{} works again", self.activity);
        }
    }
}
