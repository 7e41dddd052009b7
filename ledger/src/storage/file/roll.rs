//! From one segment to the next.

use std::io;

use folio_sync::Arc;

use super::record::{Record, RecordKind};
use super::segment::{self, DATA_OFFSET, Segment, next_generation};
use super::writer::{LogWriter, capacity_error};
use super::{index, snapshot};
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, StoreFile};
use crate::storage::table::LedgerTable;

/// The segment that is written.
#[derive(Debug)]
pub(super) struct ActiveSegment<F> {
    pub(super) segment: Arc<Segment>,
    /// Open as long as it is written.
    pub(super) file: Arc<F>,
    pub(super) generation: u64,
    pub(super) size: u32,
    /// Where the next record goes.
    pub(super) write_offset: u32,
    /// Up to where it is on disk.
    pub(super) synced_offset: u32,
}

/// Begins a use of a segment: on disk when this returns.
pub(super) fn activate_segment<F: StoreFile>(
    (segment, file): (Arc<Segment>, Arc<F>),
    generation: u64,
    bytes: u32,
    table: &LedgerTable,
) -> io::Result<ActiveSegment<F>> {
    segment::write_header(&*file, generation, bytes)?;
    let payload = snapshot::encode(table);
    let snapshot = Record {
        kind: RecordKind::Snapshot,
        generation,
        ledger: 0,
        entry: 0,
        entry_count: 0,
        epoch: 0,
        synced_offset: 0,
        payload: &payload,
    };
    let mut record = Vec::new();
    snapshot.encode(&mut record);
    file.write_at(DATA_OFFSET.into(), &record)?;
    segment::sync(&*file)?;
    let offset = DATA_OFFSET + u32::try_from(record.len()).expect("a snapshot is limited far below");
    Ok(ActiveSegment { segment, file, generation, size: bytes, write_offset: offset, synced_offset: offset })
}

impl<D: Directory> LogWriter<D> {
    /// Begins the next segment; nothing is staged.
    pub(super) fn roll(&mut self) -> Result<(), StoreError> {
        // What was refused is not there when the segment is read again.
        self.undo_partial_write()?;
        let (segment, file) = self.take_free_segment()?;
        self.roll_to(segment, file)
    }

    /// Seals the active segment and continues in `segment`.
    pub(super) fn roll_to(&mut self, segment: Arc<Segment>, file: Arc<D::File>) -> Result<(), StoreError> {
        let bytes = u32::try_from(segment.size).expect("segment sizes are configured as u32");
        // All of the old one is on disk before anything is in the new one; and so are the deletions by which that one is free.
        if let Err(error) = self.active.file.sync() {
            return Err(self.fail("syncing a segment", &error));
        }
        self.last_generation = next_generation(self.last_generation);
        match activate_segment((Arc::clone(&segment), file), self.last_generation, bytes, &self.table) {
            Ok(active) => {
                // Written only now, so that an index proves that a newer segment exists.
                self.persist_index();
                let old = std::mem::replace(&mut self.active, active);
                (self.segment_pool.is_next_requested, self.must_roll) = (false, false);
                self.compaction.is_queue_stale = true;
                self.segment_pool.unrecorded_rolls += 1;
                if !self.shared.state.lock().index.segments.contains_key(&old.generation) {
                    self.add_free_segment(old.generation, old.segment);
                }
                Ok(())
            }
            Err(error) => match capacity_error(&error) {
                Some(full) => {
                    // The new one may have begun for all that is known: nothing is written to the old one that it does not have.
                    self.must_roll = true;
                    self.add_free_segment(self.last_generation, segment);
                    Err(full)
                }
                None => Err(self.fail("beginning a segment", &error)),
            },
        }
    }

    /// Writes the index of the segment beside it. It may be lost: the segment tells the same.
    fn persist_index(&self) {
        let state = self.shared.state.lock();
        let runs: Vec<_> = state.index.segment_runs(self.active.generation).collect();
        let bytes = index::encode(self.active.generation, self.active.write_offset, &runs);
        drop(state);
        self.shared.files.write_index(self.active.segment.slot, &bytes);
    }
}
