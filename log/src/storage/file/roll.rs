//! Rolling over: sealing the active segment and activating the next one.

use std::io;

use folio_sync::Arc;

use super::record::Record;
use super::segment::{self, DATA_OFFSET, Segment, next_generation};
use super::writer::LogWriter;
use super::{index, snapshot};
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, StoreFile, capacity_error};
use crate::storage::table::LedgerTable;

/// The segment to which records are appended.
#[derive(Debug)]
pub(super) struct ActiveSegment<F> {
    pub(super) segment: Arc<Segment>,
    /// Keeps the file open while the segment is active.
    pub(super) file: Arc<F>,
    pub(super) generation: u64,
    pub(super) size: u32,
    /// The offset of the next write.
    pub(super) write_offset: u32,
    /// The offset up to which the file is synced.
    pub(super) synced_offset: u32,
}

/// Writes and syncs a segment's header and a snapshot of `table`, and returns the segment ready for appends.
pub(super) fn activate_segment<F: StoreFile>(
    (segment, file): (Arc<Segment>, Arc<F>),
    generation: u64,
    size: u32,
    table: &LedgerTable,
) -> io::Result<ActiveSegment<F>> {
    segment::write_header(&*file, generation, size)?;
    let mut record = Vec::new();
    Record::snapshot(generation, &snapshot::encode(table)).encode(&mut record);
    file.write_at(DATA_OFFSET.into(), &record)?;
    segment::sync(&*file)?;
    let offset = DATA_OFFSET + u32::try_from(record.len()).expect("snapshot sizes fit in u32");
    Ok(ActiveSegment { segment, file, generation, size, write_offset: offset, synced_offset: offset })
}

impl<D: Directory> LogWriter<D> {
    /// Rolls to a free segment, allocating one if necessary. The write batch must be empty.
    pub(super) fn roll(&mut self) -> Result<(), StoreError> {
        // A later scan of the sealed segment must not find a rejected write.
        self.undo_partial_write()?;
        let is_reused = self.segment_pool.is_next_reused();
        let (segment, file) = self.take_free_segment()?;
        self.roll_to(segment, file, is_reused)
    }

    /// Seals the active segment and continues in `segment`.
    pub(super) fn roll_to(
        &mut self,
        segment: Arc<Segment>,
        file: Arc<D::File>,
        is_reused: bool,
    ) -> Result<(), StoreError> {
        let size = u32::try_from(segment.size).expect("segment sizes are configured as u32");
        // The old segment must be durable before the new one is written, including any deletions that freed
        // the new one.
        if let Err(error) = self.active.file.sync() {
            return Err(self.fail("could not sync a segment before sealing it", &error));
        }
        self.last_generation = next_generation(self.last_generation)
            .map_err(|error| self.fail("could not activate a segment", &error))?;
        // Nothing more is written to the old segment, even if the activation fails.
        self.evict_archived_rows();
        match activate_segment((Arc::clone(&segment), file), self.last_generation, size, &self.table) {
            Ok(active) => {
                // Written only now, so that an index proves that a newer segment exists.
                self.persist_index();
                let old = std::mem::replace(&mut self.active, active);
                self.output.reset();
                self.page_cache.reset(is_reused);
                (self.segment_pool.is_next_requested, self.must_roll) = (false, false);
                self.compaction.is_queue_stale = true;
                self.schedule.is_stale = true;
                self.schedule.has_rolled = true;
                self.segment_pool.unrecorded_rolls += 1;
                if !self.shared.state.lock().index.segments.contains_key(&old.generation) {
                    self.add_free_segment(old.generation, old.segment);
                }
                Ok(())
            }
            Err(error) => match capacity_error(&error) {
                Some(retryable) => {
                    // The new snapshot may have reached the disk despite the error. Recovery would then miss
                    // any further changes in the old segment, so none may be written there.
                    self.must_roll = true;
                    self.add_free_segment(self.last_generation, segment);
                    Err(retryable)
                }
                None => Err(self.fail("could not activate a segment", &error)),
            },
        }
    }

    /// Writes the active segment's index file. Errors are ignored, because recovery can scan the segment.
    fn persist_index(&self) {
        let state = self.shared.state.lock();
        let runs: Vec<_> = state.index.segment_runs(self.active.generation).collect();
        let bytes = index::encode(self.active.generation, self.active.write_offset, &runs);
        drop(state);
        self.shared.files.write_index(self.active.segment.slot, &bytes);
    }
}
