//! Lending the reserved disk space to a job of the archive, and taking it back.
//!
//! A job that frees nothing leaves slightly less space than it has borrowed, which is too little for a segment. The
//! *ballast* is a file of zeros that holds this remainder. Otherwise the program that has filled the disk would
//! take it, and no later job could free any space.

use std::io;

use super::segment_pool::RESERVED_SEGMENTS;
use super::writer::LogWriter;
use crate::storage::error::StoreError;
use crate::storage::layer::{Directory, Mode, StoreFile};

pub(super) const BALLAST_FILE: &str = "ballast";

/// The smallest amount by which the ballast grows, which is no more than a block of any file system.
const MIN_STEP_BYTES: u64 = 512;

impl<D: Directory> LogWriter<D> {
    /// Returns about one segment of reserved space to the file system, for the next job.
    pub(super) fn lend_reserve(&mut self) {
        let ballast = self.shared.files.directory.open(BALLAST_FILE, Mode::Read);
        let ballast_bytes = ballast.and_then(|file| file.size()).unwrap_or(0);
        self.remove_ballast();

        // Another program can take what is lent, so a segment is added only if the job may need it.
        if ballast_bytes < u64::from(self.shared.options.segment_bytes) / 4 * 3 {
            self.release_reserved_segment();
        }
    }

    /// Allocates as much of the reserve as the disk allows. No job may be pending.
    pub(super) fn retake_reserve(&mut self) {
        let segment_bytes = u64::from(self.shared.options.segment_bytes);
        for _ in 0..=RESERVED_SEGMENTS {
            if self.ensure_free_segments(self.reserved_segments()) != Err(StoreError::Full) {
                return;
            }

            // A segment takes slightly more than its size, so a ballast of just that size may not be enough.
            let enough = segment_bytes + segment_bytes / 64;
            if self.grow_ballast(enough).unwrap_or(0) < enough {
                return;
            }
            self.remove_ballast();
        }
    }

    /// Adds free space to the ballast, up to a size of `max_bytes`. Returns its new size.
    fn grow_ballast(&mut self, max_bytes: u64) -> io::Result<u64> {
        self.archiver.may_have_ballast = true;
        let directory = &self.shared.files.directory;
        let file = directory
            .open(BALLAST_FILE, Mode::Write)
            .or_else(|_| directory.open(BALLAST_FILE, Mode::Create))?;

        // The disk is usually still full, and each attempt can take as long as writing the whole file.
        let mut size = file.size()?;
        if size < max_bytes && file.preallocate(size + MIN_STEP_BYTES).is_err() {
            return Ok(size);
        }

        // The free space is unknown, so this is a binary search for it.
        size = file.size()?;
        let mut step = max_bytes.next_power_of_two();
        while step >= MIN_STEP_BYTES && size < max_bytes {
            let larger = max_bytes.min(size + step);
            if file.preallocate(larger).is_ok() {
                size = larger;
            }
            step /= 2;
        }
        Ok(size)
    }

    pub(super) fn remove_ballast(&mut self) {
        if std::mem::take(&mut self.archiver.may_have_ballast) {
            // The file may not exist. If it cannot be removed, it only wastes space until a later attempt.
            drop(self.shared.files.directory.remove(BALLAST_FILE));
        }
    }
}
