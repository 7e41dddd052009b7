//! The state of a topic's compaction, for monitoring.

use std::time::Duration;

use folio_ledger::Position;

use super::Compactor;
use crate::error::Error;

/// The state of a topic's compaction, returned by [`Topic::compaction_status`](crate::Topic::compaction_status).
///
/// The fields about runs cover the time since the topic was opened. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct CompactionStatus {
    /// Whether the topic retains its uncompacted entries: from its first run or threshold until
    /// [`drop_compacted`](crate::Topic::drop_compacted).
    pub is_enabled: bool,
    /// Whether a run is in progress, or is waiting for the run of another topic.
    pub is_running: bool,
    /// The error of the last run, if it failed.
    #[cfg_attr(feature = "serde", serde(serialize_with = "crate::util::serialize_text"))]
    pub last_error: Option<Error>,
    /// When a run last succeeded.
    pub succeeded_at_ms: Option<u64>,
    /// When a run last failed.
    pub failed_at_ms: Option<u64>,
    /// The time from the request of the last run until it ended.
    pub duration: Duration,
    /// The number of messages that the last successful run removed, including tombstones.
    pub removed: u64,
    /// The position after the last compacted entry, or `None` if there is no snapshot.
    pub horizon: Option<Position>,
    /// The ID of the snapshot's first ledger, once it is open.
    pub ledger: Option<i64>,
    /// The number of entries in the snapshot that have a value.
    pub entries: u64,
    /// The number of entries that are encrypted batches or cannot be decoded, and so are never removed.
    /// They are included in `entries`.
    pub opaque_entries: u64,
    /// The size of the snapshot, once it is open.
    pub bytes: u64,
}

impl CompactionStatus {
    /// Records the end of a run. `result` has the number of removed messages.
    pub(super) fn end_run(&mut self, result: Result<u64, Error>, duration: Duration, now_ms: u64) {
        self.is_running = false;
        self.duration = duration;

        match result {
            Ok(removed) => {
                self.removed = removed;
                self.succeeded_at_ms = Some(now_ms);
                self.last_error = None;
            }
            Err(error) => {
                self.failed_at_ms = Some(now_ms);
                self.last_error = Some(error);
            }
        }
    }
}

impl Compactor {
    pub(crate) fn status(&self) -> CompactionStatus {
        // Both are read under the lock, so that no run starts or ends in between.
        let state = self.state.lock();
        let runs = state.status.clone();
        let (summary, snapshot) = self.snapshots.peek();
        drop(state);

        let ledger = snapshot.as_ref().map(|snapshot| &snapshot.ledger);
        CompactionStatus {
            is_enabled: self.snapshots.is_enabled(),
            horizon: summary.map(|summary| summary.horizon),
            ledger: ledger.map(|ledger| ledger.valid_from(Position::EARLIEST).ledger),
            entries: summary.map_or(0, |summary| summary.entries),
            opaque_entries: summary.map_or(0, |summary| summary.opaque),
            bytes: ledger.map_or(0, |ledger| ledger.statistics().bytes),
            ..runs
        }
    }
}
