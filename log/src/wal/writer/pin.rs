//! Pinning one state of the store, so that another thread can copy its files.
//!
//! A pin allocates nothing, and retains no reserved file, so it works on a full disk and leaves that usable.

use folio_sync::Arc;

use super::reserves::Reserves;
use super::{FreeFiles, Writer};
use crate::storage::StoreError;
use crate::wal::files::{AnyDirectory, Files, read_padded};
use crate::wal::format::head::{Head, State};
use crate::wal::format::segment::Segment;
use crate::wal::format::{file_name, to_usize};

/// The segments of one state. No file is reused or removed while this refers to its segment.
pub(crate) struct Pinned {
    /// The head that the store would have if it were closed in this state.
    pub(crate) head: Head,
    pub(crate) active: ActiveContents,
    pub(crate) watermark_position: Option<u64>,
    pub(crate) sealed: Vec<Arc<Segment>>,
    pub(crate) reserves: CopyReserves,
}

/// The segment that the head names.
pub(crate) enum ActiveContents {
    /// Its watermark, and whatever follows the synced records, can still change.
    InFile(Arc<Segment>),
    /// The synced part of a segment without entries, whose file the store must be able to reuse.
    InMemory { synced: Vec<u8>, size: u64 },
}

/// The reserves that a copy of the pinned state needs.
pub(crate) struct CopyReserves(Reserves);

impl CopyReserves {
    /// Allocates the reserves in `directory`, as far as it has space, in files with the numbers from `first_number` on.
    pub(crate) fn allocate(&self, directory: &AnyDirectory, first_number: u64) -> Result<(), StoreError> {
        let files = Arc::new(Files::new(directory.clone(), false));
        match FreeFiles::new(&files, Vec::new(), first_number).ensure(&self.0, self.0) {
            // The first open of the copy tries again.
            Err(StoreError::Full) => Ok(()),
            ensured => ensured,
        }
    }
}

impl Writer {
    /// Syncs the store, and pins its state. Fails if a log is known to be damaged.
    pub(crate) fn pin(&mut self) -> Result<Pinned, StoreError> {
        // The copy gets a new head, and so would not show that records are missing.
        if let Some(damage) = self.registry.damages().into_iter().next() {
            return Err(StoreError::Damaged(damage));
        }
        self.sync_changes()?;

        // After an unfinished roll has installed a merge, the active segment's snapshot still refers to the sources.
        let is_needed = |segment: &&Arc<Segment>| segment.live_bytes() > 0 || self.active.is_retired;
        let live = self.sealed.iter().map(|used| &used.segment).filter(is_needed);
        Ok(Pinned {
            head: self.active.head(State::Closed),
            active: self.active_contents()?,
            watermark_position: self.active.watermark_position,
            sealed: live.cloned().collect(),
            reserves: CopyReserves(self.reserves(0)),
        })
    }

    fn active_contents(&self) -> Result<ActiveContents, StoreError> {
        let segment = &self.active.used.segment;
        if !self.is_active_needed_as_reserve() {
            return Ok(ActiveContents::InFile(Arc::clone(segment)));
        }

        let mut synced = vec![0; to_usize(self.active.synced)];
        read_padded(self.active.file(), 0, &mut synced).map_err(|error| {
            StoreError::read_failed(&format!("could not read {}", file_name(segment.number)), &error)
        })?;
        Ok(ActiveContents::InMemory { synced, size: segment.size })
    }
}
