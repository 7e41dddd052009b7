//! What can go wrong with a cursor.

use super::{MAX_CURSOR_NAME_BYTES, MAX_PROPERTIES_BYTES};
use crate::done::Unanswered;
use crate::error::{LedgerError, ReadError};
use crate::position::Position;

/// Why a cursor did not do what it was asked: nothing of it was done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CursorError {
    /// A name has 1 to [`MAX_CURSOR_NAME_BYTES`] bytes.
    #[error("the cursor name must be 1 to {MAX_CURSOR_NAME_BYTES} bytes long, got {bytes}")]
    Name {
        /// How many this one has.
        bytes: usize,
    },
    /// There is none of this name, and none is to be made.
    #[error("no cursor has this name")]
    NotFound,
    /// Somebody reads by it already, or it is being made.
    #[error("the cursor is already open; drop its other handle first")]
    AlreadyOpen,
    /// What is kept of it cannot be read. All before `safe` was deleted, and perhaps more: opened with [`repair`](crate::CursorOptions::repair) it begins there. Until then, or until it
    /// is deleted, all from there on is kept.
    #[error(
        "the cursor's stored state is damaged; open it with the `repair` option to resume from {safe} without missing entries"
    )]
    Damaged {
        /// From where on nothing is missed.
        safe: Position,
    },
    /// What is kept of it is of a newer format. It cannot be opened here, but deleted; until then all that it may need is kept.
    #[error("the cursor has format {found}, but this release supports up to {known}; upgrade Folio")]
    Version {
        /// The version that was found.
        found: u8,
        /// The newest that is known here.
        known: u8,
    },
    /// Nothing is confirmed at this position yet, or the ledger never had it.
    #[error("entry {0} does not exist or is not confirmed yet")]
    NoSuchEntry(Position),
    /// Properties have at most [`MAX_PROPERTIES_BYTES`], names and values together.
    #[error("cursor properties must be at most {MAX_PROPERTIES_BYTES} bytes, got {bytes}")]
    TooLarge {
        /// How many bytes these have.
        bytes: usize,
    },
    /// It is being reset. Ask again after that.
    #[error("the cursor is being reset; retry when the reset completes")]
    Resetting,
    /// It is deleted.
    #[error("the cursor was deleted")]
    Deleted,
    /// Entries that it takes could not be read.
    #[error("cursor operation failed: {0}")]
    Read(#[source] ReadError),
    /// The ledger did not do its part.
    #[error("cursor operation failed: {0}")]
    Ledger(#[from] LedgerError),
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
