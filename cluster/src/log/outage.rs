//! Paces and reports the retries of requests that must not be given up.

use std::fmt;
use std::time::Duration;

use folio_ledger::unstable::Backoff;
use folio_sync::Mutex;
use tokio::time::Instant;

pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// How long an activity must fail before that counts as more than a sporadic error.
const LASTING_TIME: Duration = Duration::from_secs(2);

/// Logs when an activity starts to fail and when it works again, instead of each failure.
pub(super) struct Outage {
    activity: &'static str,
    /// When the activity began to fail, and its latest error.
    failure: Mutex<Option<(Instant, String)>>,
}

impl Outage {
    pub(super) fn new(activity: &'static str) -> Self {
        Self { activity, failure: Mutex::new(None) }
    }

    pub(super) fn failed(&self, error: &dyn fmt::Display) {
        let mut failure = self.failure.lock();
        let since = failure.as_ref().map(|(since, _)| *since);
        *failure = Some((since.unwrap_or_else(Instant::now), error.to_string()));
        drop(failure);
        if since.is_none() {
            tracing::warn!(%error, "{} failed, and will be retried", self.activity);
        }
    }

    /// Describes the failure, if the activity has not succeeded for a while since it began.
    pub(super) fn lasting_failure(&self) -> Option<String> {
        let (_, error) = self.failure.lock().clone().filter(|(since, _)| since.elapsed() >= LASTING_TIME)?;
        Some(format!("{} keeps failing: {error}", self.activity))
    }

    pub(super) fn forget(&self) {
        *self.failure.lock() = None;
    }

    pub(super) fn succeeded(&self) {
        let failure = self.failure.lock().take();
        if failure.is_some() {
            tracing::info!("{} works again", self.activity);
        }
    }
}
