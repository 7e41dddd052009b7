//! Verifying a copy of the log. Unlike an inspection, this stops at the first damage.

use std::io;
use std::path::Path;

use super::files::SegmentFiles;
use super::options::OpenError;
use super::record::Record;
use super::recovery::recover_log;
use super::segment::{
    DATA_OFFSET, FORMAT_VERSION, FileKind, SegmentHeader, candidate_offsets, parse_index_name, parse_name,
    read_header,
};
use crate::storage::error::{Damage, StoreError};
use crate::storage::layer::{Mode, RealDirectory, StoreFile};

const MAX_OPEN_FILES: usize = 32;

/// Returns `true` if `name` is that of a segment, an index or a file of the archive.
pub fn is_log_file(name: &str) -> bool {
    parse_name(name).is_some() || parse_index_name(name).is_some()
}

/// Returns `true` if `name` is that of a segment, sorted or not.
pub fn has_records(name: &str) -> bool {
    matches!(parse_name(name), Some((FileKind::Log | FileKind::Sorted, _)))
}

/// Checks every record of a segment. `bytes` is the whole `file`, or the active segment up to the end of the log.
///
/// Calls `progress` with the end of each sound record.
pub fn verify_records(
    name: &str,
    file: &impl StoreFile,
    bytes: &[u8],
    mut progress: impl FnMut(usize),
) -> Result<(), OpenError> {
    let damage = |offset: u64, what| OpenError::Damaged(vec![Damage { offset, ..Damage::new(name, what) }]);
    let length = file.size()?;
    let generation = match read_header(file)? {
        SegmentHeader::Used { size, .. } if length < size.into() => {
            return Err(damage(length, "unexpected end of file"));
        }
        SegmentHeader::Used { generation, .. } => generation,
        SegmentHeader::UnsupportedVersion(found) => {
            return Err(OpenError::Format { path: name.to_owned(), found, supported: FORMAT_VERSION });
        }
        SegmentHeader::Unused | SegmentHeader::Damaged => return Err(damage(0, "corrupt segment header")),
    };

    let mut end = DATA_OFFSET as usize;
    while let Ok((_, size)) = Record::decode(bytes.get(end..).unwrap_or_default(), generation) {
        end += size;
        progress(end);
    }

    // A sealed segment ends with zeros, or with the records of earlier generations.
    let is_sealed = bytes.len() as u64 == length && matches!(parse_name(name), Some((FileKind::Log, _)));
    let is_complete = if is_sealed {
        candidate_offsets(bytes, generation, end).next().is_none()
    } else {
        end == bytes.len()
    };
    if is_complete { Ok(()) } else { Err(damage(end as u64, "checksum mismatch")) }
}

/// Recovers the log in `directory` without changing it, and checks the archive's tables.
pub fn verify_log(directory: &Path) -> Result<(), OpenError> {
    let files = SegmentFiles::new(RealDirectory::new(directory), Mode::Read, MAX_OPEN_FILES);
    let log = recover_log(&files)?;
    if !log.report.damages.is_empty() {
        return Err(OpenError::Damaged(log.report.damages));
    }

    log.archive.reader(&files).verify().map_err(|error| match error {
        StoreError::Damaged(damage) => OpenError::Damaged(vec![damage]),
        other => io::Error::other(other).into(),
    })
}
