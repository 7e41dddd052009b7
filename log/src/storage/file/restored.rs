//! Reserving space for a restored log, whose disk can fill before its first open.

use std::io;

use super::files::SegmentFiles;
use super::listing::Listing;
use super::segment::FileKind;
use super::segment_pool::RESERVED_SEGMENTS;
use crate::storage::layer::{Directory, Mode, RealDirectory, StoreFile, capacity_error};

/// Fills the holes in the segments of a closed log, and adds free segments as far as the disk has space.
///
/// # Errors
/// Fails if a file cannot be opened, or cannot be allocated for another reason than a lack of space.
pub fn allocate_reserves(directory: &RealDirectory) -> io::Result<()> {
    let listing = Listing::read(directory)?;
    let Some(last_slot) = listing.slots(FileKind::Log).next_back() else { return Ok(()) };

    // The store's options are unknown, and only a full disk makes it start a smaller segment.
    let mut segment_bytes = 0;
    for slot in listing.slots(FileKind::Log) {
        let file = directory.open(&FileKind::Log.name(slot), Mode::Write)?;
        file.fill_holes();
        segment_bytes = segment_bytes.max(file.size()?);
    }
    let segment_bytes = u32::try_from(segment_bytes).map_err(io::Error::other)?;

    let reserved = if listing.archive_files().next().is_some() { RESERVED_SEGMENTS } else { 0 };
    let files = SegmentFiles::new(RealDirectory::new(directory.path()), Mode::Write, reserved + 1);
    for slot in (last_slot + 1..).take(reserved + 1) {
        match files.allocate(slot, segment_bytes) {
            Err(error) if capacity_error(&error).is_some() => break,
            allocated => drop(allocated?),
        }
    }
    Ok(())
}
