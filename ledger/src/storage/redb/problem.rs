//! What may become of a call of redb.

use std::ops::{Deref, DerefMut};

use folio_sync::unwind::{self, contained};

use super::format::{SUPPORTED, damage};
use crate::storage::error::StoreError;
use crate::storage::file::{OpenError, no_room};

/// What redb said, or a panic of it.
pub(super) enum Problem {
    Redb(Box<redb::Error>),
    Panicked,
    /// A value whose checksum is wrong.
    Value,
    Format(u64),
}

impl<E: Into<redb::Error>> From<E> for Problem {
    fn from(error: E) -> Self {
        Self::Redb(Box::new(error.into()))
    }
}

impl Problem {
    pub(super) fn words(&self) -> &'static str {
        match self {
            Self::Redb(error) if matches!(**error, redb::Error::Corrupted(_)) => "redb found it corrupted",
            Self::Redb(_) => "redb cannot read it",
            Self::Panicked => "redb panicked",
            Self::Value => "the checksum of a value is wrong",
            Self::Format(_) => "it is of another format",
        }
    }

    /// What is said of a write that failed.
    pub(super) fn in_words(&self, file: &str) -> String {
        match self {
            Self::Redb(error) => format!("{file}: {error}"),
            problem => format!("{file}: {}", problem.words()),
        }
    }

    /// Whether an earlier failure is the reason: redb neither writes nor reads after one, until the file is opened again.
    pub(super) fn is_old(&self) -> bool {
        matches!(self, Self::Redb(error) if matches!(**error, redb::Error::PreviousIo | redb::Error::DatabaseClosed))
    }

    /// What is answered when the system had no room.
    pub(super) fn no_room(&self) -> Option<StoreError> {
        match self {
            Self::Redb(error) => match &**error {
                redb::Error::Io(error) => no_room(error),
                _ => None,
            },
            _ => None,
        }
    }

    pub(super) fn opening(self, file: &str) -> OpenError {
        match self {
            Self::Format(found) => {
                let found = u32::try_from(found).unwrap_or(u32::MAX);
                OpenError::Format { path: file.to_owned(), found, supported: SUPPORTED }
            }
            Self::Redb(error) => match *error {
                redb::Error::DatabaseAlreadyOpen => OpenError::Locked { path: file.to_owned() },
                redb::Error::Io(error)
                    if matches!(
                        error.kind(),
                        std::io::ErrorKind::InvalidData | std::io::ErrorKind::UnexpectedEof
                    ) =>
                {
                    OpenError::Damaged(vec![damage(file, "redb cannot read it")])
                }
                redb::Error::Io(error) => OpenError::Io { path: file.to_owned(), error },
                // Folio never wrote an older redb format, so the version field is damaged.
                redb::Error::Corrupted(_) | redb::Error::UpgradeRequired(_) => {
                    OpenError::Damaged(vec![damage(file, "redb found it corrupted")])
                }
                other => OpenError::Io { path: file.to_owned(), error: std::io::Error::other(other) },
            },
            problem => OpenError::Damaged(vec![damage(file, problem.words())]),
        }
    }

    pub(super) fn reading(self, file: &str) -> StoreError {
        match self {
            Self::Redb(error) if !matches!(*error, redb::Error::Corrupted(_)) => {
                StoreError::ReadFailed(format!("{file}: {error}"))
            }
            problem => StoreError::Damaged(damage(file, problem.words())),
        }
    }
}

/// Runs what calls redb; a panic ends here.
pub(super) fn guard<R>(call: impl FnOnce() -> Result<R, Problem>) -> Result<R, Problem> {
    unwind::catch(call).unwrap_or_else(|payload| {
        unwind::discard(payload);
        Err(Problem::Panicked)
    })
}

/// A database whose drop cannot panic. redb commits as it closes, which may hit damage.
pub(super) struct Database(Option<redb::Database>);

impl Database {
    pub(super) fn new(database: redb::Database) -> Self {
        Self(Some(database))
    }
}

impl Deref for Database {
    type Target = redb::Database;

    fn deref(&self) -> &redb::Database {
        self.0.as_ref().expect("taken only by drop")
    }
}

impl DerefMut for Database {
    fn deref_mut(&mut self) -> &mut redb::Database {
        self.0.as_mut().expect("taken only by drop")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        contained(|| drop(self.0.take()));
    }
}
