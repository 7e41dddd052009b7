//! Lending the reserved disk space to a job of the archive, and taking it back.
//!
//! A job that frees nothing leaves slightly less space than it has borrowed, which is too little for a segment. The
//! *ballast* is a file without contents that holds this remainder. Otherwise the program that has filled the disk would
//! take it, and no later job could free any space.

use super::segment_pool::RESERVED_SEGMENTS;
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, Mode, StoreFile};

pub(super) const BALLAST_FILE: &str = "ballast";

/// The ballast's size is a multiple of this, which is no more than a block of any file system.
const MIN_STEP_BYTES: u64 = 512;

impl<D: Directory> LogWriter<D> {
    pub(super) fn lend_reserve(&mut self) {
        self.remove_ballast();
        self.release_reserved_segment();
    }

    /// Allocates as much of the reserve as the disk allows.
    pub(super) fn retake_reserve(&mut self) {
        if self.ensure_free_segments(RESERVED_SEGMENTS) != Err(StoreError::Full) {
            return;
        }

        self.archiver.may_have_ballast = true;
        let Ok(file) = self.shared.files.directory.open(BALLAST_FILE, Mode::Create) else { return };

        // The free space is unknown, so this is a binary search for it.
        let mut size = 0;
        let mut step = u64::from(self.shared.options.segment_bytes).next_power_of_two() / 2;
        while step >= MIN_STEP_BYTES {
            if file.preallocate(size + step).is_ok() {
                size += step;
            }
            step /= 2;
        }
    }

    pub(super) fn remove_ballast(&mut self) {
        if std::mem::take(&mut self.archiver.may_have_ballast) {
            // The file may not exist. If it stays, the next open of the store tries again.
            drop(self.shared.files.directory.remove(BALLAST_FILE));
        }
    }
}
