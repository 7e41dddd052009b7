//! Limits the warnings that clients can cause.

use std::time::Duration;

use folio_sync::Mutex;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(60);

/// Allows one warning per [`INTERVAL`].
pub(crate) struct WarningLimit {
    last_warning: Mutex<Option<Instant>>,
}

impl WarningLimit {
    pub(crate) fn new() -> Self {
        Self { last_warning: Mutex::new(None) }
    }

    /// Returns `true`, and starts a new interval, if the caller may log its warning.
    pub(crate) fn try_acquire(&self) -> bool {
        let mut last_warning = self.last_warning.lock();
        let is_due = last_warning.is_none_or(|time| time.elapsed() >= INTERVAL);
        if is_due {
            *last_warning = Some(Instant::now());
        }
        is_due
    }
}
