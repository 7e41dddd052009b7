//! Writing zeros ahead of small commits.
//!
//! The first write to a preallocated block changes the file's extents, which a sync must also persist. That can
//! double the time of a small commit. Zeros that are written ahead make one such change serve many commits.

use std::ops::Range;

use super::pacer::LARGE_COMMIT_BYTES;
use crate::storage::layer::StoreFile;

/// How far a fill reaches. The commit that syncs it takes up to a millisecond longer.
const FILL_BYTES: u32 = 256 << 10;
/// The size of each write. A larger one would make Linux cache the file in units that are slower to sync.
const PIECE_BYTES: u32 = 32 << 10;

static ZEROS: [u8; PIECE_BYTES as usize] = [0; PIECE_BYTES as usize];

pub(super) struct Prefill {
    is_enabled: bool,
    /// The offset up to which the blocks of the active segment have been written.
    end: u32,
}

impl Prefill {
    pub(super) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, end: 0 }
    }

    /// Starts over for the next segment. One that `is_reused` has had its blocks written.
    pub(super) fn reset(&mut self, is_reused: bool) {
        self.end = if is_reused { u32::MAX } else { 0 };
    }

    /// Fills the space after the range that was just `written` to a segment of `size` bytes, if that is worthwhile.
    pub(super) fn after_write(&mut self, file: &impl StoreFile, written: Range<u32>, size: u32) {
        // For a large commit, writing everything twice would cost more than the change of extents.
        if !self.is_enabled || written.end <= self.end || written.len() >= LARGE_COMMIT_BYTES {
            return;
        }

        self.end = written.end.saturating_add(FILL_BYTES).min(size);
        let mut offset = written.end;
        while offset < self.end {
            let piece_end = (offset / PIECE_BYTES + 1).saturating_mul(PIECE_BYTES).min(self.end);

            // The log is valid without the zeros.
            if file.write_at(offset.into(), &ZEROS[..(piece_end - offset) as usize]).is_err() {
                return;
            }
            offset = piece_end;
        }
    }
}
