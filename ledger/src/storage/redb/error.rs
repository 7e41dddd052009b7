//! Converts redb's errors and panics to storage errors.

use std::ops::{Deref, DerefMut};

use folio_log::unstable::capacity_error;
use folio_sync::unwind::{self, contained};

use super::format::{FORMAT_VERSION, file_damage};
use crate::storage::{OpenError, StoreError};

/// An error or panic from redb, or a failed check of the data that it returned.
pub(super) enum RedbError {
    Library(Box<redb::Error>),
    Panicked,
    /// A stored value does not match its checksum.
    ChecksumMismatch,
    UnsupportedFormat(u64),
}

impl<E: Into<redb::Error>> From<E> for RedbError {
    fn from(error: E) -> Self {
        Self::Library(Box::new(error.into()))
    }
}

impl RedbError {
    pub(super) fn summary(&self) -> &'static str {
        match self {
            Self::Library(error) if matches!(**error, redb::Error::Corrupted(_)) => {
                "redb detected corruption"
            }
            Self::Library(_) => "unreadable redb data",
            Self::Panicked => "redb panicked",
            Self::ChecksumMismatch => "checksum mismatch",
            Self::UnsupportedFormat(_) => "unsupported format version",
        }
    }

    /// Returns the message for [`StoreError::Failed`] after a failed write.
    pub(super) fn write_failure_message(&self, file: &str) -> String {
        match self {
            Self::Library(error) => format!("{file}: {error}"),
            other => format!("{file}: {}", other.summary()),
        }
    }

    /// Returns `true` if redb rejected the call because of an earlier failure, so the file must be reopened.
    pub(super) fn needs_reopen(&self) -> bool {
        matches!(self, Self::Library(error)
            if matches!(**error, redb::Error::PreviousIo | redb::Error::DatabaseClosed))
    }

    /// Returns the matching store error if the system ran out of a resource such as disk space.
    pub(super) fn to_capacity_error(&self) -> Option<StoreError> {
        match self {
            Self::Library(error) => match &**error {
                redb::Error::Io(error) => capacity_error(error),
                _ => None,
            },
            _ => None,
        }
    }

    pub(super) fn into_open_error(self, file: &str) -> OpenError {
        match self {
            Self::UnsupportedFormat(found) => {
                let found = u32::try_from(found).unwrap_or(u32::MAX);
                OpenError::Format { path: file.to_owned(), found, supported: FORMAT_VERSION }
            }
            Self::Library(error) => match *error {
                redb::Error::DatabaseAlreadyOpen => OpenError::Locked { path: file.to_owned() },
                redb::Error::Io(error)
                    if matches!(
                        error.kind(),
                        std::io::ErrorKind::InvalidData | std::io::ErrorKind::UnexpectedEof
                    ) =>
                {
                    OpenError::Damaged(vec![file_damage(file, "unreadable redb data")])
                }
                redb::Error::Io(error) => OpenError::Io { path: file.to_owned(), error },
                // Folio never wrote an older redb format, so the version field is damaged.
                redb::Error::Corrupted(_) | redb::Error::UpgradeRequired(_) => {
                    OpenError::Damaged(vec![file_damage(file, "redb detected corruption")])
                }
                other => OpenError::Io { path: file.to_owned(), error: std::io::Error::other(other) },
            },
            other => OpenError::Damaged(vec![file_damage(file, other.summary())]),
        }
    }

    pub(super) fn into_read_error(self, file: &str) -> StoreError {
        match self {
            Self::Library(error) if !matches!(*error, redb::Error::Corrupted(_)) => {
                StoreError::ReadFailed(format!("{file}: {error}"))
            }
            other => StoreError::Damaged(file_damage(file, other.summary())),
        }
    }
}

/// Runs `call` and converts a panic to [`RedbError::Panicked`].
pub(super) fn catch_redb_panic<R>(call: impl FnOnce() -> Result<R, RedbError>) -> Result<R, RedbError> {
    unwind::catch(call).unwrap_or_else(|payload| {
        unwind::discard(payload);
        Err(RedbError::Panicked)
    })
}

/// A database whose drop cannot panic. redb commits as it closes, which may hit damage.
pub(super) struct GuardedDatabase(Option<redb::Database>);

impl GuardedDatabase {
    pub(super) fn new(database: redb::Database) -> Self {
        Self(Some(database))
    }
}

impl Deref for GuardedDatabase {
    type Target = redb::Database;

    fn deref(&self) -> &redb::Database {
        self.0.as_ref().expect("taken only by drop")
    }
}

impl DerefMut for GuardedDatabase {
    fn deref_mut(&mut self) -> &mut redb::Database {
        self.0.as_mut().expect("taken only by drop")
    }
}

impl Drop for GuardedDatabase {
    fn drop(&mut self) {
        contained(|| drop(self.0.take()));
    }
}
