//! Checking a backup, or a copy of one, against the extent that its metadata records.
//!
//! A log alone cannot show that it is incomplete, because a missing end looks like a write that a crash interrupted.

use std::io;
use std::path::Path;

use folio_log::unstable::is_log_file;

use super::protocol::{CHUNK_BYTES, chunk_digest, digest, is_zeros};
use crate::storage::layer::{Directory, Mode, RealDirectory, StoreFile};
use crate::storage::redb::{BackupMarks, Extent, FileExtent};
use crate::storage::{Cut, Damage, OpenError};

/// Exists in a directory until the restore to it is complete.
pub(crate) const RESTORING_FILE: &str = "FOLIO-RESTORING";

const MISSING: &str = "missing file of the backup";
const DIFFERENT: &str = "incomplete or damaged copy of the backup";
const FOREIGN: &str = "data that does not belong to the backup";
const UNFINISHED: &str = "mark of an unfinished restore";

/// Returns the digest of a file up to and including `chunk`, given the digest up to it, which starts at 0.
pub(super) fn extend_digest(earlier: u64, chunk: &[u8]) -> u64 {
    digest(earlier, &chunk_digest(chunk).to_le_bytes())
}

/// Returns the ways in which `directory` differs from the backup that it is a copy of. A used store has none.
///
/// `cut` is where recovery would truncate the log.
pub(crate) fn differences(
    directory: &Path,
    marks: &BackupMarks,
    cut: Option<&Cut>,
) -> Result<Vec<Damage>, OpenError> {
    let mut damages = Vec::new();
    if directory.join(RESTORING_FILE).exists() {
        damages.push(Damage::new(RESTORING_FILE, UNFINISHED));
    }

    match marks.valid_extent() {
        Some(extent) => damages.extend(compare(directory, extent, &mut drop)?),
        None => damages.extend(cut_in_backup(marks, cut)),
    }
    Ok(damages)
}

/// A backup ends between two writes, so a cut shows a loss even without an extent.
fn cut_in_backup(marks: &BackupMarks, cut: Option<&Cut>) -> Option<Damage> {
    let cut = cut.filter(|_| marks.is_unused_backup())?;
    let mut damage = Damage::new(&cut.file, DIFFERENT);
    damage.offset = cut.offset;
    Some(damage)
}

/// Returns `true` if the log continues after its extent: it is newer, or an earlier release has opened it.
pub(crate) fn is_exceeded(directory: &Path, extent: &Extent) -> bool {
    let directory = RealDirectory::new(directory);
    let mut unfilled = extent.iter().filter(|(name, file)| is_log_file(name) && file.used_bytes < file.size);
    unfilled.any(|(name, file)| has_data_at(&directory, name, file.used_bytes).unwrap_or(false))
}

/// Reads the log, and returns its differences from `extent`. Calls `progress` with the percentage done.
pub(crate) fn compare(
    path: &Path,
    extent: &Extent,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<Damage>, OpenError> {
    let failed_at = |name: &str, error| OpenError::from(error).with_path(path.join(name).display());
    let directory = RealDirectory::new(path);
    let mut damages = Vec::new();

    let total_bytes = extent.values().map(|file| file.used_bytes).fold(1, u64::saturating_add);
    let mut done_bytes = 0;
    let mut on_chunk = |bytes: u64| {
        done_bytes += bytes;
        progress(100 * done_bytes / total_bytes);
    };
    for (name, expected) in extent.iter().filter(|(name, _)| is_log_file(name)) {
        match matches_extent(&directory, name, *expected, &mut on_chunk) {
            Ok(true) => {}
            Ok(false) => damages.push(Damage::new(name, DIFFERENT)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => damages.push(Damage::new(name, MISSING)),
            Err(error) => return Err(failed_at(name, error)),
        }
    }

    // These remain if a backup is copied over another store, and recovery would prefer the newer segments. An earlier
    // release creates an unused one when it merely opens a store.
    for name in directory.list().map_err(|error| failed_at("", error))? {
        if is_log_file(&name)
            && !extent.contains_key(&name)
            && has_data_at(&directory, &name, 0).unwrap_or(true)
        {
            damages.push(Damage::new(name, FOREIGN));
        }
    }
    Ok(damages)
}

fn matches_extent(
    directory: &RealDirectory,
    name: &str,
    expected: FileExtent,
    on_chunk: &mut dyn FnMut(u64),
) -> io::Result<bool> {
    let file = directory.open(name, Mode::Read)?;
    if file.size()? != expected.size || expected.used_bytes > expected.size {
        return Ok(false);
    }

    let mut chunk = vec![0; CHUNK_BYTES];
    let mut found = 0;
    for offset in (0..expected.used_bytes).step_by(CHUNK_BYTES) {
        chunk.truncate(usize::try_from(expected.used_bytes - offset).unwrap_or(usize::MAX));
        file.read_at(offset, &mut chunk)?;
        found = extend_digest(found, &chunk);
        on_chunk(chunk.len() as u64);
    }

    file.drop_cache();
    Ok(found == expected.digest)
}

/// Returns `true` if a header or a record starts at `offset`.
fn has_data_at(directory: &RealDirectory, name: &str, offset: u64) -> io::Result<bool> {
    let mut start = [0; 32];
    directory.open(name, Mode::Read)?.read_at(offset, &mut start)?;
    Ok(!is_zeros(&start))
}
