//! What can go wrong with a managed ledger.

use std::fmt;
use std::time::Duration;

use folio_cache::PermitError;
use folio_cache::pending::StorageFailure;
use folio_sync::RejectReason;

use crate::done::Unanswered;
use crate::position::Position;
use crate::storage::StoreError;

/// Why an entry was not appended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AppendError {
    /// The ledger is closed, or its worker is.
    Closed,
    /// The ledger's worker did not take it, since too much is queued, or was unwilling.
    Rejected(RejectReason),
    /// It is larger than storage takes.
    TooLarge {
        /// How many bytes it has.
        bytes: usize,
        /// How many it may have.
        most: usize,
    },
    /// The ledger has an end, and this would be behind it.
    Terminated,
    /// Another owner has the ledger, or it is deleted: the caller is to stop.
    Fenced,
    /// One before it was refused, and the ledger [stops](crate::LedgerOptions::stop_after_failure) then until its owner says that it is [`ready`](crate::ManagedLedger::ready).
    Stopped,
    /// The store did not keep it. After [`Full`](StoreError::Full), [`Busy`](StoreError::Busy) or [`TooManyFiles`](StoreError::TooManyFiles) later ones may be appended; after anything else no ledger
    /// could be made that takes it, and none takes more until its owner says that it is [`ready`](crate::ManagedLedger::ready).
    Storage(StoreError),
}

impl fmt::Display for AppendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("the ledger or its worker is closed"),
            Self::Rejected(reason) => write!(f, "the ledger's worker did not take the entry: {reason}"),
            Self::TooLarge { bytes, most } => {
                write!(f, "an entry has at most {most} bytes here, not {bytes}")
            }
            Self::Terminated => f.write_str("the ledger is terminated"),
            Self::Fenced => f.write_str("the ledger has another owner, or is deleted"),
            Self::Stopped => {
                f.write_str("an entry before it was refused, and the ledger is not told yet that it is ready")
            }
            Self::Storage(error) => write!(f, "the entry was not stored: {error}"),
        }
    }
}

impl std::error::Error for AppendError {}

impl Unanswered for AppendError {
    fn unanswered() -> Self {
        Self::Rejected(RejectReason::Refused)
    }
}

/// Why a read has no entries.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadError {
    /// The store could not read. The cursor has not moved.
    Storage(StoreError),
    /// Too many bytes are in flight, of all ledgers that share the cache: being read, or of entries that somebody keeps. The cursor has not moved: drop entries, or
    /// [detach](crate::Entry::detach) them, and read again.
    Busy(PermitError),
    /// The result could not be handed over. The cursor has moved on: seek back to read the entries again.
    Rejected(RejectReason),
    /// The ledger is closed. The cursor has not moved.
    Closed,
    /// Another owner has the ledger, or it is deleted. The cursor has not moved.
    Fenced,
    /// It took longer than the ledger's options say. The cursor has not moved: what comes after all is dropped.
    TimedOut,
    /// Another read waits already, and goes on to.
    AlreadyWaiting,
    /// All has been read, and nothing comes any more.
    NoMoreEntries,
}

impl From<folio_cache::ReadError> for ReadError {
    fn from(error: folio_cache::ReadError) -> Self {
        Self::Storage(match error {
            folio_cache::ReadError::TooManyReads(error) => return Self::Busy(error),
            folio_cache::ReadError::Missing((ledger, entry)) => {
                StoreError::NoSuchEntry(Position { ledger, entry })
            }
            folio_cache::ReadError::Storage(StorageFailure::Failed(error)) => {
                match error.downcast_ref::<StoreError>() {
                    Some(error) => error.clone(),
                    None => StoreError::ReadFailed(error.to_string()),
                }
            }
            other => StoreError::ReadFailed(other.to_string()),
        })
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storage(error) => write!(f, "entries could not be read: {error}"),
            Self::Busy(error) => {
                write!(
                    f,
                    "entries could not be read: {error}; entries count until they are dropped or detached"
                )
            }
            Self::Rejected(reason) => write!(f, "the entries could not be handed over: {reason}"),
            Self::Closed => f.write_str("entries could not be read: the ledger is closed"),
            Self::Fenced => {
                f.write_str("entries could not be read: the ledger has another owner, or is deleted")
            }
            Self::TimedOut => f.write_str("entries could not be read in time"),
            Self::AlreadyWaiting => f.write_str("another read of the cursor waits for entries"),
            Self::NoMoreEntries => f.write_str("all entries have been read, and no more come"),
        }
    }
}

impl std::error::Error for ReadError {}

impl Unanswered for ReadError {
    fn unanswered() -> Self {
        Self::Rejected(RejectReason::Refused)
    }
}

/// Why a managed ledger did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LedgerError {
    /// It is closed.
    Closed,
    /// Another owner has it, or it is deleted.
    Fenced,
    /// It is terminated.
    Terminated,
    /// A store did not do its part. It may be asked again, unless the store says that it never will.
    Storage(StoreError),
    /// The worker is shut, or a timer could not be set: what was asked may be done or not.
    Unanswered,
}

impl Unanswered for LedgerError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

impl fmt::Display for LedgerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("the ledger is closed"),
            Self::Fenced => f.write_str("the ledger has another owner, or is deleted"),
            Self::Terminated => f.write_str("the ledger is terminated"),
            Self::Storage(error) => error.fmt(f),
            Self::Unanswered => f.write_str("the ledger's worker is shut"),
        }
    }
}

impl std::error::Error for LedgerError {}

/// Why a managed ledger was not opened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LedgerOpenError {
    /// A name has 1 to [`MAX_NAME_BYTES`](crate::MAX_NAME_BYTES) bytes.
    Name {
        /// How many this one has.
        bytes: usize,
    },
    /// One of the options cannot be.
    Config(ConfigError),
    /// There is none of this name, and none is to be made.
    NotFound,
    /// The factory has it open already, is opening it, or is still closing it: wait for the `done` of its close.
    AlreadyOpen,
    /// The factory is shut.
    Shut,
    /// What is kept of it cannot be read.
    Damaged,
    /// What is kept of it is of a newer format.
    Version {
        /// The version that was found.
        found: u8,
        /// The newest that is known here.
        known: u8,
    },
    /// Another owner is opening it at the same time.
    Contended,
    /// A store did not do its part. All that was acknowledged is there; it may be opened again.
    Storage(StoreError),
    /// The worker is shut.
    Unanswered,
    /// The log and the metadata do not belong together. No entry was deleted.
    Mismatch(Mismatch),
}

/// How a log and a metadata store fail to match.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mismatch {
    /// The log has been used, but the metadata is new or predates the pairing.
    MissingMetadata,
    /// The metadata has been used, but the log is new or predates the pairing.
    MissingLog,
    /// The metadata belongs to another log.
    ForeignMetadata,
    /// The log has a ledger with entries that the metadata does not know.
    OlderMetadata {
        /// The name of the managed ledger.
        name: String,
        /// The first such ledger.
        ledger: i64,
    },
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingMetadata => {
                f.write_str("the log's metadata is missing, or was replaced by an empty or older copy")
            }
            Self::MissingLog => {
                f.write_str("the metadata's log is missing, or was replaced by an empty or older copy")
            }
            Self::ForeignMetadata => f.write_str("the metadata belongs to another store"),
            Self::OlderMetadata { name, ledger } => write!(
                f,
                "the metadata is older than the log: it does not list ledger {ledger} of {name:?}, which holds entries"
            ),
        }
    }
}

impl std::error::Error for Mismatch {}

impl From<Mismatch> for LedgerOpenError {
    fn from(mismatch: Mismatch) -> Self {
        Self::Mismatch(mismatch)
    }
}

impl From<StoreError> for LedgerOpenError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Conflict { .. } | StoreError::Fenced { .. } => Self::Contended,
            error => Self::Storage(error),
        }
    }
}

impl Unanswered for LedgerOpenError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

impl fmt::Display for LedgerOpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name { bytes } => write!(f, "a ledger's name has 1 to 500 bytes, not {bytes}"),
            Self::Config(error) => error.fmt(f),
            Self::NotFound => f.write_str("there is no ledger of this name"),
            Self::AlreadyOpen => f.write_str(
                "the factory has the ledger open already: close it, or drop it, and wait until that is done",
            ),
            Self::Shut => f.write_str("the factory is shut"),
            Self::Damaged => f.write_str("what is kept of the ledger is damaged"),
            Self::Version { found, known } => {
                write!(f, "what is kept of the ledger is of format {found}; {known} is the newest known here")
            }
            Self::Mismatch(mismatch) => {
                write!(f, "{mismatch}; restore the matching files, or run `folio repair`")
            }
            Self::Contended => f.write_str("another owner opens the ledger at the same time"),
            Self::Storage(error) => error.fmt(f),
            Self::Unanswered => f.write_str("the ledger's worker is shut"),
        }
    }
}

impl std::error::Error for LedgerOpenError {}

/// The most that can be queued.
pub(crate) const MAX_QUEUED_LIMIT: usize = (1 << 28) - 1;

/// Which of a ledger's settings cannot be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigError {
    /// A bound on queued appends of 0, or above the most that there can be.
    MaxQueued(usize),
    /// A ledger that is full without an entry.
    NoRoom,
    /// A ledger that is too old before it is old enough, or at once.
    RollAges {
        /// Before which it is not closed.
        min: Duration,
        /// At which it is.
        max: Duration,
    },
    /// A time-out of nothing.
    NoTime,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MaxQueued(given) => {
                write!(f, "max_queued is {given}: it is at least 1 and at most {MAX_QUEUED_LIMIT}")
            }
            Self::NoRoom => f.write_str("max_entries_per_ledger and max_bytes_per_ledger are not 0"),
            Self::RollAges { min, max } => {
                write!(f, "max_roll_age is {max:?}: it is not 0, and not less than min_roll_age, which is {min:?}")
            }
            Self::NoTime => f.write_str(
                "metadata_timeout, append_timeout and read_timeout are not 0: the last two may be none, for as long as it takes",
            ),
        }
    }
}

impl std::error::Error for ConfigError {}
