//! Read errors.

use std::fmt;

use crate::Position;
use crate::pending::StorageFailure;
use crate::permits::PermitError;

/// The error returned by a failed read.
///
/// The read releases its permit and any entries it collected before it reports the error.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ReadError {
    /// The request extends past the last confirmed position. Neither the cache nor storage was read.
    Unconfirmed {
        /// The position of the last requested entry.
        last: Position,
        /// The last confirmed position.
        confirmed: Position,
    },
    /// The read could not acquire a permit for its bytes in flight.
    ///
    /// Retry later, unless the cause is [`PermitError::Closed`].
    TooManyReads(PermitError),
    /// The entry at this position is confirmed but not in storage. It was trimmed or lost.
    Missing(Position),
    /// The storage read failed, or cloning an entry panicked.
    Storage(StorageFailure),
    /// The read was dropped before it completed, because the executor rejected or dropped its job.
    Abandoned,
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unconfirmed { last, confirmed } => write!(
                f,
                "entry {}:{} is beyond the last confirmed entry {}:{}",
                last.0, last.1, confirmed.0, confirmed.1
            ),
            Self::TooManyReads(error) => error.fmt(f),
            Self::Missing((ledger, entry)) => write!(f, "entry {ledger}:{entry} is not in storage"),
            Self::Storage(failure) => failure.fmt(f),
            Self::Abandoned => f.write_str("the executor dropped the read before it completed"),
        }
    }
}

impl std::error::Error for ReadError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Storage(failure) => failure.source(),
            _ => None,
        }
    }
}
