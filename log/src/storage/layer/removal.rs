//! Noticing that the files of an open store were removed.
//!
//! Writes and syncs of a removed file succeed, but its contents are gone once it is closed.

use std::time::Duration;

use folio_sync::time::Instant;

use super::StoreFile;
use crate::storage::StoreError;

/// The minimum time between the checks of a writer, so that they add no system call to each commit.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Fails with [`Failed`](StoreError::Failed) if `file` was removed or replaced.
pub fn check_not_removed(file: &impl StoreFile) -> Result<(), StoreError> {
    if file.is_removed() {
        return Err(StoreError::Failed("its files were removed while it was open".to_owned()));
    }
    Ok(())
}

/// When a writer must check its files again.
#[derive(Debug, Default)]
pub struct RemovalTimer {
    due_at: Option<Instant>,
}

impl RemovalTimer {
    /// Returns `true` if a check is due, and then restarts the timer.
    pub fn take_if_due(&mut self, now: Instant) -> bool {
        let is_due = self.due_at.is_none_or(|due_at| due_at <= now);
        if is_due {
            self.due_at = Some(now + CHECK_INTERVAL);
        }
        is_due
    }
}
