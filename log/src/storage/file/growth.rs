//! Segments that start small and grow with the store, so that a store with little data takes little space.
//!
//! Growing has the same effect as reopening the store with a larger `segment_bytes`. A growing store has no
//! archive, because its data and its ledger table always fit in a few segments.

use super::options::{FileOptions, MIN_ENTRIES_PER_SEGMENT, MIN_SEGMENT_BYTES};
use super::recovery::RecoveredLog;
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::Directory;

/// The first segment is the configured size divided by this number.
const GROWTH_RANGE: u32 = 256;

/// How large the segments of a store are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sizing {
    /// All have the configured size.
    Fixed,
    /// They grow up to the configured size.
    Growing,
}

impl Sizing {
    /// Returns `options` with the segment size at which a recovered store continues.
    pub(super) fn current_options<F>(self, options: &FileOptions, log: &RecoveredLog<F>) -> FileOptions {
        if self == Self::Fixed || log.archive.exists() {
            return options.clone();
        }

        // Compaction must be able to move the records of every existing segment.
        let sealed = log.index.segments.values().map(|usage| usage.segment.size);
        let active = log.active.iter().map(|active| u64::from(active.size));
        let first = (options.segment_bytes / GROWTH_RANGE).max(MIN_SEGMENT_BYTES);
        let largest = sealed.chain(active).fold(first.into(), u64::max);

        let mut current = FileOptions { segment_bytes: size_for(largest, options), ..*options };
        while current.segment_bytes < options.segment_bytes && !current.can_hold(&log.table) {
            current.segment_bytes = size_for(2 * u64::from(current.segment_bytes), options);
        }
        current
    }
}

/// Returns the smallest segment size of at least `bytes`, or the configured size if that is less.
fn size_for(bytes: u64, configured: &FileOptions) -> u32 {
    u32::try_from(bytes.next_power_of_two()).unwrap_or(u32::MAX).min(configured.segment_bytes)
}

impl<D: Directory> LogWriter<D> {
    /// Returns `true` if the segments have not reached the configured size.
    pub(super) fn is_growing(&self) -> bool {
        self.options.segment_bytes < self.shared.options.segment_bytes
    }

    /// Grows the segments until an append of `weight` bytes is within their limits.
    pub(super) fn grow_for_append(&mut self, weight: usize) -> Result<(), StoreError> {
        self.grow_to(weight.saturating_mul(MIN_ENTRIES_PER_SEGMENT) as u64)
    }

    /// Grows the segments to twice the live data, if the disk has space for that.
    pub(super) fn grow_with_live_data(&mut self) -> Result<(), StoreError> {
        if !self.is_growing() {
            return Ok(());
        }

        let state = self.shared.state.lock();
        let live_bytes: u64 = state.index.segments.values().map(|usage| usage.live_bytes as u64).sum();
        drop(state);

        match self.grow_to(2 * live_bytes) {
            // The free segments of the present size are still there.
            Err(StoreError::Full | StoreError::TooManyFiles) => Ok(()),
            grown => grown,
        }
    }

    /// Makes the next segments at least `bytes` large, or as large as configured.
    pub(super) fn grow_to(&mut self, bytes: u64) -> Result<(), StoreError> {
        if !self.is_growing() || bytes <= u64::from(self.options.segment_bytes) {
            return Ok(());
        }

        // Allocate first, because the smaller free segments may be all that a full disk has for compaction.
        let size = size_for(bytes, &self.shared.options);
        let (segment, _) = self.allocate_segment_of(size)?;
        self.options.segment_bytes = size;
        self.retire_free_segments();
        self.add_free_segment(0, segment);
        Ok(())
    }
}
