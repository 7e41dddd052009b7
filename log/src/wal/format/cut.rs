//! The file that holds the cut of a migrated store until an open has reported it.
//!
//! A migration does not copy a torn write, so the new store has no other trace of it. The file is one line of text: the
//! name of the old segment, the offset and the number of discarded records, separated by spaces.

use std::io;

use super::{CUT_FILE, PAGE_BYTES, to_usize};
use crate::storage::Cut;
use crate::storage::layer::{Directory, Mode, StoreFile};

/// Writes and syncs the file. The caller must sync the directory.
pub(crate) fn write(directory: &impl Directory, cut: &Cut) -> io::Result<()> {
    let file = directory.open(CUT_FILE, Mode::Create)?;
    file.write_at(0, format!("{} {} {}\n", cut.file, cut.offset, cut.records).as_bytes())?;
    file.sync()
}

pub(crate) fn read(directory: &impl Directory) -> io::Result<Cut> {
    let file = directory.open(CUT_FILE, Mode::Read)?;
    let mut line = vec![0; to_usize(file.size()?.min(PAGE_BYTES))];
    file.read_at(0, &mut line)?;

    // A damaged file still proves that there was a cut.
    Ok(parse(&line).unwrap_or_else(|| Cut::new(CUT_FILE.to_owned(), 0, 0)))
}

fn parse(line: &[u8]) -> Option<Cut> {
    let mut fields = str::from_utf8(line).ok()?.split_whitespace();
    let file = fields.next()?.to_owned();
    let offset = fields.next()?.parse().ok()?;
    let records = fields.next()?.parse().ok()?;
    Some(Cut::new(file, offset, records))
}
