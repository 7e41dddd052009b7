//! Recording in the log that its last write is synced, once the store is idle.
//!
//! Recovery tells damage from a torn write only by a later record. Without a marker, damage to the last write before
//! a crash would truncate acknowledged entries, however long the store had been idle.
//!
//! Only the store's thread writes these markers, so a stepped store has none. A backup copies the log up to the end
//! that it has pinned, which a later marker does not affect.

#[cfg(test)]
mod tests;

use std::time::Duration;

use folio_sync::time::Instant;

use super::record::{self, MARKER_OPEN, Record};
use super::staged_records::StagedRecords;
use super::writer::LogWriter;
use crate::storage::layer::Directory;

/// How long the log must stay unchanged before a marker is written. A busy store thus makes no additional sync.
const IDLE_DELAY: Duration = Duration::from_secs(1);

/// The place in the log after its last record.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LogEnd {
    generation: u64,
    offset: u32,
}

/// The timer of the next marker.
#[derive(Default)]
pub(super) struct IdleMarker {
    /// The end of the log at the last check.
    end: Option<LogEnd>,
    /// When to write the marker, unless `end` needs none.
    due_at: Option<Instant>,
}

impl<D: Directory> LogWriter<D> {
    /// Writes no marker until the log has changed again.
    pub(super) fn disarm_idle_marker(&mut self) {
        let end = Some(self.log_end());
        if let Some(marker) = &mut self.idle_marker {
            *marker = IdleMarker { end, due_at: None };
        }
    }

    /// Appends a sync marker if one is due. Returns the time until the next call, if any.
    pub(super) fn mark_if_idle(&mut self, now: Instant) -> Option<Duration> {
        // An unsynced record at the end already states how far the log is synced. A staged record has been given
        // the offset that the marker would take.
        if self.active.synced_offset < self.active.write_offset || self.has_staged_records() {
            return None;
        }

        let end = Some(self.log_end());
        let marker = self.idle_marker.as_mut()?;
        if marker.end != end {
            *marker = IdleMarker { end, due_at: Some(now + IDLE_DELAY) };
        }

        let due_at = marker.due_at?;
        if now < due_at {
            return Some(due_at.since(now));
        }

        self.append_sync_marker();
        self.disarm_idle_marker();
        None
    }

    fn log_end(&self) -> LogEnd {
        LogEnd { generation: self.active.generation, offset: self.active.write_offset }
    }

    /// Appends and syncs a marker, unless that would need another segment or the reserve for a full disk.
    ///
    /// Appends leave a larger reserve, so a marker always fits after them.
    fn append_sync_marker(&mut self) {
        let reserve = self.shared.options.min_reserve(self.table.ledgers.len());
        if self.failure.is_some() || self.must_roll || !self.fits(record::encoded_len(0), reserve) {
            return;
        }

        let mut marker = StagedRecords::default();
        marker.push(&Record::sync_marker(self.active.generation, self.active.synced_offset, MARKER_OPEN));

        // A capacity error is rolled back, and the log is valid without the marker. Any other error fails the store.
        let _handled = self.write(&marker, false).and_then(|()| self.sync());
    }
}
