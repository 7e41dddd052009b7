//! Detects a redb file whose creation was interrupted by a crash or a full disk.
//!
//! redb writes its magic number last and refuses to open a file without it. Such a file is safe to recreate
//! if it has only zeros after the header, because it then holds no data.

use std::fs::File;
use std::io;

use folio_log::unstable::platform::read_exact_at;

/// The length of the magic number at the start of the file.
const MAGIC_BYTES: usize = 9;
/// The size of the header page, which redb writes before the magic number.
const HEADER_BYTES: usize = 4096;
/// An upper bound on the size of a newly created file.
const MAX_INITIAL_BYTES: u64 = 16 << 20;

/// Returns `true` if the creation of `file` was interrupted.
pub(super) fn is_uninitialized(file: &File) -> io::Result<bool> {
    let len = file.metadata()?.len();
    let mut magic = [0; MAGIC_BYTES];
    if len < MAGIC_BYTES as u64 || len > MAX_INITIAL_BYTES {
        return Ok(false);
    }
    read_exact_at(file, &mut magic, 0)?;
    if magic != [0; MAGIC_BYTES] {
        return Ok(false);
    }
    let mut rest = vec![0; usize::try_from(len).map_or(0, |len| len.saturating_sub(HEADER_BYTES))];
    read_exact_at(file, &mut rest, HEADER_BYTES as u64)?;
    Ok(rest.iter().all(|&byte| byte == 0))
}

/// Truncates the file if its creation was interrupted, so that redb initializes it again.
pub(super) fn truncate_if_uninitialized(file: &File) -> io::Result<()> {
    // A process that is still creating the file holds its lock.
    if file.try_lock().is_err() {
        return Ok(());
    }
    let truncated =
        is_uninitialized(file).and_then(|is_empty| if is_empty { file.set_len(0) } else { Ok(()) });

    // Closing the file is not enough while a forked child has a copy of its descriptor.
    file.unlock().and(truncated)
}
