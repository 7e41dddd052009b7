//! Handles that name one log, and work on runs of its entries by `u64` index.

mod reader;
mod writer;

use std::fmt;

pub use reader::{LogReader, NextEntry};
pub use writer::{LogWriter, NotAppended};

/// The highest index of an entry, because a [`Position`](crate::Position) is signed.
const MAX_INDEX: u64 = i64::MAX.cast_unsigned();

/// The error returned by a [`LogReader`], and for an index that a cache cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogError {
    /// The index exceeds `i64::MAX`. Contains that index.
    IndexTooLarge(u64),
    /// Entries before the reader's position were removed or replaced, so the next ones may not follow them.
    ///
    /// [`LogReader::read`] lists the causes. Every read fails until the reader [seeks](LogReader::seek).
    Truncated,
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::IndexTooLarge(index) => write!(f, "the index must be at most {MAX_INDEX}, got {index}"),
            Self::Truncated => {
                f.write_str("the log was truncated before the reader's position; seek to read on")
            }
        }
    }
}

impl std::error::Error for LogError {}

/// Converts an index to an entry ID.
#[inline]
fn entry_id(index: u64) -> Result<i64, LogError> {
    i64::try_from(index).map_err(|_| LogError::IndexTooLarge(index))
}
