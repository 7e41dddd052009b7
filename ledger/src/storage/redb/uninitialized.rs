//! A file that redb was making when the process or the power went, or the disk was full.
//!
//! redb writes the first bytes of a file last, and without them takes it for none of its own, for ever. Nothing can
//! have been kept in such a file: behind its header there are only zeros.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use crate::storage::layer::platform::read_exact_at;

/// What redb writes last.
const MAGIC_BYTES: usize = 9;
/// What it writes before that.
const HEADER_BYTES: usize = 4096;
/// No file is made larger than this.
const MAX_INITIAL_BYTES: u64 = 16 << 20;

/// Whether the making of a file was cut off.
pub(super) fn is_uninitialized(file: &File) -> io::Result<bool> {
    let len = file.metadata()?.len();
    let mut first = [0; MAGIC_BYTES];
    if len < MAGIC_BYTES as u64 || len > MAX_INITIAL_BYTES {
        return Ok(false);
    }
    read_exact_at(file, &mut first, 0)?;
    if first != [0; MAGIC_BYTES] {
        return Ok(false);
    }
    let mut rest = vec![0; usize::try_from(len).map_or(0, |len| len.saturating_sub(HEADER_BYTES))];
    read_exact_at(file, &mut rest, HEADER_BYTES as u64)?;
    Ok(rest.iter().all(|&byte| byte == 0))
}

/// Makes a file empty whose making was cut off, so that redb makes it anew.
pub(super) fn truncate_if_uninitialized(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    // Whoever is making it has it locked.
    if file.try_lock().is_ok() && is_uninitialized(&file)? {
        file.set_len(0)?;
    }
    Ok(())
}
