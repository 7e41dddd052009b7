//! The errors of write-ahead logs.

use std::error::Error;
use std::fmt;

use crate::done::Unanswered;
use crate::storage::{OpenError, StoreError};

/// An error from a [`Log`](crate::Log) or its [`LogStore`](crate::LogStore).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum LogError {
    /// The store cannot be opened.
    Open(OpenError),
    /// The directory holds another kind of store, such as a broker's.
    NotALogStore {
        /// The path of the directory.
        path: String,
    },
    /// The store cannot write or read, for example because the disk is full or an entry is damaged.
    ///
    /// After [`Failed`](StoreError::Failed) or [`Dropped`](StoreError::Dropped), the change may turn out to be
    /// applied when the store is next opened. See [`is_outcome_unknown`](Self::is_outcome_unknown).
    Store(StoreError),
    /// Unused. A log that cannot be opened fails with [`Damaged`](StoreError::Damaged).
    Unreadable {
        /// The name of the log.
        name: String,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// An index is before the start of the log.
    Truncated {
        /// The index that was asked for.
        index: u64,
        /// The log's first index.
        first: u64,
    },
    /// Entries before the next one of a [`Follower`](crate::Follower) were removed from the back of the log.
    Rewound {
        /// The first index that is no longer valid, at which the follower continues.
        index: u64,
    },
    /// The index of a conditional append is not the next one. Nothing was appended.
    NotNext {
        /// The index that was asked for.
        index: u64,
        /// The log's next index.
        next: u64,
    },
    /// The append would make the next index exceed `u64::MAX`. Nothing was appended.
    IndexOverflow,
    /// An entry, a batch, a value or a name exceeds its limit. Nothing was changed.
    TooLarge {
        /// What is too large: `entry`, `batch`, `value` or `name`.
        what: &'static str,
        /// Its size. For a batch, this is the size up to the entry that exceeded the limit.
        bytes: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// Too many changes are [queued](crate::LogStoreBuilder::max_queued_bytes). Nothing was changed.
    ///
    /// [`append_when_ready`](crate::Log::append_when_ready) waits instead.
    Busy,
    /// An earlier append to the log failed with this error, and the caller may not have known. Nothing was changed.
    ///
    /// Appends [proceed](crate::Log#failed-appends) once the future of each failed append has returned its error. If
    /// one was dropped, call [`resume_appends`](crate::Log::resume_appends).
    EarlierAppendFailed(Box<LogError>),
}

impl LogError {
    /// Returns `true` if the change may be applied although it has failed.
    ///
    /// After any other error, the change has had no effect, and can safely be retried.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Self::Store(StoreError::Failed(_) | StoreError::Dropped))
    }

    /// Returns the error of an append that fails because an earlier one has failed with `self`.
    pub(crate) fn for_later_append(self) -> Self {
        match self {
            Self::EarlierAppendFailed(_) => self,
            cause => Self::EarlierAppendFailed(Box::new(cause)),
        }
    }

    /// Names the directory in an error of opening it.
    pub(crate) fn with_path(self, path: &str) -> Self {
        match self {
            Self::Open(error) => error.with_path(path).into(),
            error => error,
        }
    }
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Managed ledgers share these errors, so their own messages lack the advice for logs.
            Self::Open(OpenError::Locked { path }) => write!(
                f,
                "{path} is open elsewhere; stop the other process, or close the `LogStore` that uses it"
            ),
            Self::Open(OpenError::NotAStore { path, file }) => {
                write!(
                    f,
                    "{path} is not a store: it contains the unrelated file {file}; use an empty directory"
                )
            }
            Self::Store(StoreError::Full) => {
                write!(f, "the store is out of space; add disk space or quota, or truncate a log")
            }
            Self::Store(StoreError::TooManyFiles) => {
                write!(f, "too many open files; raise the process limit")
            }
            Self::Store(error @ StoreError::Failed(_)) => {
                write!(f, "{error}; changes that were in progress may or may not have been applied")
            }
            Self::Store(StoreError::Damaged(damage)) => {
                write!(f, "{damage}; see `LogStore::salvage`")
            }

            Self::Open(error) => error.fmt(f),
            Self::NotALogStore { path } => write!(
                f,
                "{path} holds managed ledgers or topics, not write-ahead logs; use another directory"
            ),
            Self::Store(error) => error.fmt(f),
            Self::Unreadable { name, reason } => write!(f, "the log {name:?} cannot be opened: {reason}"),
            Self::Truncated { index, first } => {
                write!(f, "entry {index} has been truncated; the log starts at {first}")
            }
            Self::Rewound { index } => {
                write!(f, "the entries from {index} on were removed after the follower had passed them")
            }
            Self::NotNext { index, next } => write!(f, "cannot append at {index}; the next index is {next}"),
            Self::IndexOverflow => write!(f, "the log has run out of indexes"),
            Self::TooLarge { what, bytes, max_bytes } => {
                write!(f, "the {what} has at least {bytes} bytes, but the limit is {max_bytes}")
            }
            Self::Busy => write!(
                f,
                "too many changes are waiting for the disk; use `append_when_ready`, or raise `max_queued_bytes`"
            ),
            Self::EarlierAppendFailed(cause) => {
                write!(f, "nothing was appended, because an earlier append failed: {cause}")
            }
        }
    }
}

impl Error for LogError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Open(error) => error.source(),
            Self::Store(error) => error.source(),
            Self::EarlierAppendFailed(cause) => cause.source(),
            _ => None,
        }
    }
}

impl From<OpenError> for LogError {
    fn from(error: OpenError) -> Self {
        Self::Open(error)
    }
}

impl From<StoreError> for LogError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl Unanswered for LogError {
    fn unanswered() -> Self {
        Self::Store(StoreError::Dropped)
    }
}
