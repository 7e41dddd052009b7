//! Pinning one state of the store, so that another thread can copy its files.

use folio_sync::Arc;

use super::Writer;
use crate::storage::StoreError;
use crate::wal::format::head::{Head, State};
use crate::wal::format::segment::Segment;

/// The segments of one state. No file is reused or removed while this refers to its segment.
pub(crate) struct Pinned {
    /// The head that the store would have if it were closed in this state.
    pub(crate) head: Head,
    /// The segment that the head names. Its watermark, and whatever follows the synced records, can still change.
    pub(crate) active: Arc<Segment>,
    pub(crate) watermark_position: Option<u64>,
    pub(crate) sealed: Vec<Arc<Segment>>,
}

impl Writer {
    /// Syncs the store, and pins its state. Fails if a log is known to be damaged.
    pub(crate) fn pin(&mut self) -> Result<Pinned, StoreError> {
        // The copy gets a new head, and so would not show that records are missing.
        if let Some(damage) = self.registry.damages().into_iter().next() {
            return Err(StoreError::Damaged(damage));
        }

        if !self.files.is_read_only {
            self.sync_changes()?;

            // The active segment's snapshot lacks a merge that an unfinished roll has installed.
            self.finish_roll()?;
        }

        let live = self.sealed.iter().map(|used| &used.segment).filter(|segment| segment.live_bytes() > 0);
        Ok(Pinned {
            head: self.active.head(State::Closed),
            active: Arc::clone(&self.active.used.segment),
            watermark_position: self.active.watermark_position,
            sealed: live.cloned().collect(),
        })
    }
}
