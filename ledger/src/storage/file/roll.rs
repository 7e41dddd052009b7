//! From one segment to the next.

use std::io;

use folio_sync::Arc;

use super::record::{Kind, Record};
use super::segment::{self, DATA, Segment, next_generation};
use super::writer::{Writer, no_room};
use super::{index, snapshot};
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, StoreFile};
use crate::storage::table::Table;

/// The segment that is written.
#[derive(Debug)]
pub(super) struct Active<F> {
    pub(super) segment: Arc<Segment>,
    /// Open as long as it is written.
    pub(super) file: Arc<F>,
    pub(super) generation: u64,
    pub(super) bytes: u32,
    /// Where the next record goes.
    pub(super) offset: u32,
    /// Up to where it is on disk.
    pub(super) synced: u32,
}

/// Begins a use of a segment: on disk when this returns.
pub(super) fn begin<F: StoreFile>(
    (segment, file): (Arc<Segment>, Arc<F>),
    generation: u64,
    bytes: u32,
    table: &Table,
) -> io::Result<Active<F>> {
    segment::begin(&*file, generation, bytes)?;
    let payload = snapshot::encode(table);
    let snapshot = Record {
        kind: Kind::Snapshot,
        generation,
        ledger: 0,
        entry: 0,
        count: 0,
        epoch: 0,
        synced: 0,
        payload: &payload,
    };
    let mut record = Vec::new();
    snapshot.encode(&mut record);
    file.write_at(DATA.into(), &record)?;
    segment::sync(&*file)?;
    let offset = DATA + u32::try_from(record.len()).expect("a snapshot is limited far below");
    Ok(Active { segment, file, generation, bytes, offset, synced: offset })
}

impl<D: Directory> Writer<D> {
    /// Begins the next segment; nothing is staged.
    pub(super) fn roll(&mut self) -> Result<(), StoreError> {
        // What was refused is not there when the segment is read again.
        self.take_back()?;
        let (segment, file) = self.take_free_segment()?;
        self.roll_to(segment, file)
    }

    /// Seals the active segment and continues in `segment`.
    pub(super) fn roll_to(&mut self, segment: Arc<Segment>, file: Arc<D::File>) -> Result<(), StoreError> {
        let bytes = u32::try_from(segment.bytes).expect("segment sizes are configured as u32");
        // All of the old one is on disk before anything is in the new one; and so are the deletions by which that one is free.
        if let Err(error) = self.active.file.sync() {
            return Err(self.fail("syncing a segment", &error));
        }
        self.newest = next_generation(self.newest);
        match begin((Arc::clone(&segment), file), self.newest, bytes, &self.table) {
            Ok(active) => {
                // Written only now, so that an index proves that a newer segment exists.
                self.keep_index();
                let old = std::mem::replace(&mut self.active, active);
                (self.space.is_requested, self.is_left) = (false, false);
                self.compaction.is_stale = true;
                self.space.new_rolls += 1;
                if !self.shared.state.lock().index.segments.contains_key(&old.generation) {
                    self.set_free(old.generation, old.segment);
                }
                Ok(())
            }
            Err(error) => match no_room(&error) {
                Some(full) => {
                    // The new one may have begun for all that is known: nothing is written to the old one that it does not have.
                    self.is_left = true;
                    self.set_free(self.newest, segment);
                    Err(full)
                }
                None => Err(self.fail("beginning a segment", &error)),
            },
        }
    }

    /// Writes the index of the segment beside it. It may be lost: the segment tells the same.
    fn keep_index(&self) {
        let state = self.shared.state.lock();
        let runs: Vec<_> = state.index.runs_in(self.active.generation).collect();
        let bytes = index::encode(self.active.generation, self.active.offset, &runs);
        drop(state);
        self.shared.files.write_index(self.active.segment.slot, &bytes);
    }
}
