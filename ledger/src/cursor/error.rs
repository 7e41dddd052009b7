//! Cursor errors.

use folio_log::storage::Position;
use folio_log::storage::callback::Unanswered;

use super::{MAX_CURSOR_NAME_BYTES, MAX_PROPERTIES_BYTES};
use crate::error::{LedgerError, ReadError};

/// An error from a cursor operation. The operation was not applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CursorError {
    /// The cursor name is empty or longer than [`MAX_CURSOR_NAME_BYTES`].
    #[error("the cursor name must be 1 to {MAX_CURSOR_NAME_BYTES} bytes long, got {bytes}")]
    Name {
        /// The length of the name, in bytes.
        bytes: usize,
    },
    /// No cursor has this name, and creating one was not requested.
    #[error("no cursor has this name")]
    NotFound,
    /// The cursor is already open or is being created.
    #[error("the cursor is already open elsewhere, or its name is reserved")]
    AlreadyOpen,
    /// The cursor's stored state cannot be decoded.
    ///
    /// All entries before `safe` were acknowledged, and later ones may have been. Opening the cursor with
    /// [`repair`](crate::CursorOptions::repair) resumes from `safe`. All entries from there on are retained
    /// until the cursor is repaired or deleted.
    #[error(
        "the cursor's stored state is damaged; run `folio repair`, or open the cursor with the `repair` \
         option, to resume from {safe} without missing entries"
    )]
    Damaged {
        /// A position from which the cursor can resume without skipping an unacknowledged entry.
        safe: Position,
    },
    /// The cursor was stored in a newer format.
    ///
    /// This release can delete the cursor but cannot open it. Until it is deleted, all entries that it may
    /// need are retained.
    #[error("the cursor has format {found}, but this release supports up to {known}; upgrade Folio")]
    Version {
        /// The stored format version.
        found: u8,
        /// The newest format version that this release supports.
        known: u8,
    },
    /// The entry at this position does not exist or is not confirmed yet.
    #[error("entry {0} does not exist or is not confirmed yet")]
    NoSuchEntry(Position),
    /// The properties exceed [`MAX_PROPERTIES_BYTES`].
    #[error("cursor properties must be at most {MAX_PROPERTIES_BYTES} bytes, got {bytes}")]
    TooLarge {
        /// The size of the properties, in bytes.
        bytes: usize,
    },
    /// A reset of the cursor is in progress. Retry when it completes.
    #[error("the cursor is being reset; retry when the reset completes")]
    Resetting,
    /// The cursor was deleted.
    #[error("the cursor was deleted")]
    Deleted,
    /// An entry that the operation needed could not be read.
    #[error("cursor operation failed: {0}")]
    Read(ReadError),
    /// The managed ledger failed or rejected the operation.
    #[error("cursor operation failed: {0}")]
    Ledger(LedgerError),
}

impl From<LedgerError> for CursorError {
    fn from(error: LedgerError) -> Self {
        Self::Ledger(error)
    }
}

impl CursorError {
    /// Returns `true` if the same call may succeed later on the same handle.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Read(error) => error.is_retryable(),
            Self::Ledger(error) => error.is_retryable(),
            Self::Resetting => true,
            Self::Name { .. }
            | Self::NotFound
            | Self::AlreadyOpen
            | Self::Damaged { .. }
            | Self::Version { .. }
            | Self::NoSuchEntry(_)
            | Self::TooLarge { .. }
            | Self::Deleted => false,
        }
    }
}

impl Unanswered for CursorError {
    fn unanswered() -> Self {
        Self::Ledger(LedgerError::Unanswered)
    }
}
