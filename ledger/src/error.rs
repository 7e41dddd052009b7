//! What can go wrong with a managed ledger.

use std::time::Duration;

use folio_cache::PermitError;
use folio_cache::pending::StorageFailure;
use folio_sync::RejectReason;

use crate::done::Unanswered;
use crate::position::Position;
use crate::storage::StoreError;

/// How long the name of a managed ledger may be.
pub const MAX_NAME_BYTES: usize = 500;

/// Why an entry was not appended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The ledger is closed, or its worker is.
    #[error("the managed ledger is closed, or its worker has shut down")]
    Closed,
    /// The ledger's worker did not take it, since too much is queued, or was unwilling.
    #[error("the ledger's worker rejected the entry: {0}")]
    Rejected(#[source] RejectReason),
    /// It is larger than storage takes.
    #[error("the entry has {bytes} bytes, which exceeds the limit of {most} bytes")]
    TooLarge {
        /// How many bytes it has.
        bytes: usize,
        /// How many it may have.
        most: usize,
    },
    /// The ledger has an end, and this would be behind it.
    #[error("the managed ledger is terminated and accepts no more entries")]
    Terminated,
    /// Another owner has the ledger, or it is deleted: the caller is to stop.
    #[error("the managed ledger is fenced: another owner opened it, or it was deleted")]
    Fenced,
    /// One before it was refused, and the ledger [stops](crate::LedgerOptions::stop_after_failure) then until its owner says that it is [`ready`](crate::ManagedLedger::ready).
    #[error("appends are stopped because an earlier append failed; call `resume_appends`")]
    Stopped,
    /// The store did not keep it. After [`Full`](StoreError::Full), [`Busy`](StoreError::Busy) or [`TooManyFiles`](StoreError::TooManyFiles) later ones may be appended; after anything else no ledger
    /// could be made that takes it, and none takes more until its owner says that it is [`ready`](crate::ManagedLedger::ready).
    #[error("failed to store the entry: {0}")]
    Storage(#[source] StoreError),
}

impl AppendError {
    /// Returns `true` if appending the entry to the same ledger again may succeed later.
    ///
    /// Call [`resume_appends`](crate::ManagedLedger::resume_appends) first. If the outcome of the failed
    /// append is unknown, a retry can store the entry twice.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_retryable(),
            Self::Rejected(reason) => *reason != RejectReason::Closed,
            Self::Stopped => true,
            Self::Closed | Self::TooLarge { .. } | Self::Terminated | Self::Fenced => false,
        }
    }
}

impl Unanswered for AppendError {
    fn unanswered() -> Self {
        Self::Rejected(RejectReason::Refused)
    }
}

/// Why a read has no entries.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The store could not read. The cursor has not moved.
    #[error("failed to read entries: {0}")]
    Storage(#[source] StoreError),
    /// Too many bytes are in flight, of all ledgers that share the cache: being read, or of entries that somebody keeps. The cursor has not moved: drop entries, or
    /// [detach](crate::Entry::detach) them, and read again.
    #[error("failed to read entries: {0} (entries stay in flight until they are dropped or detached)")]
    Busy(#[source] PermitError),
    /// The result could not be handed over. The cursor has moved on: seek back to read the entries again.
    #[error("the executor rejected the read's completion: {0}")]
    Rejected(#[source] RejectReason),
    /// The ledger is closed. The cursor has not moved.
    #[error("failed to read entries: the managed ledger is closed")]
    Closed,
    /// Another owner has the ledger, or it is deleted. The cursor has not moved.
    #[error("the managed ledger is fenced: another owner opened it, or it was deleted")]
    Fenced,
    /// It took longer than the ledger's options say. The cursor has not moved: what comes after all is dropped.
    #[error("the read did not complete within `read_timeout`")]
    TimedOut,
    /// Another read waits already, and goes on to.
    #[error("the cursor already has a waiting read; await or cancel it first")]
    AlreadyWaiting,
    /// All has been read, and nothing comes any more.
    #[error("no more entries: the cursor has reached the end of the ledger or of the read's bounds")]
    NoMoreEntries,
}

impl ReadError {
    /// Returns `true` if the same read may succeed later.
    ///
    /// After [`Rejected`](Self::Rejected), seek back first, because the cursor has advanced.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_retryable(),
            Self::Rejected(reason) => *reason != RejectReason::Closed,
            Self::Busy(error) => *error != PermitError::Closed,
            Self::TimedOut | Self::AlreadyWaiting => true,
            Self::Closed | Self::Fenced | Self::NoMoreEntries => false,
        }
    }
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

impl Unanswered for ReadError {
    fn unanswered() -> Self {
        Self::Rejected(RejectReason::Refused)
    }
}

/// Why a managed ledger did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LedgerError {
    /// It is closed.
    #[error("the managed ledger is closed")]
    Closed,
    /// Another owner has it, or it is deleted.
    #[error("the managed ledger is fenced: another owner opened it, or it was deleted")]
    Fenced,
    /// It is terminated.
    #[error("the managed ledger is terminated")]
    Terminated,
    /// A store did not do its part. It may be asked again, unless the store says that it never will.
    #[error("storage error: {0}")]
    Storage(#[source] StoreError),
    /// The worker is shut, or a timer could not be set: what was asked may be done or not.
    #[error("the ledger's worker or timers have shut down; the request may or may not have been applied")]
    Unanswered,
}

impl LedgerError {
    /// Returns `true` if the same call may succeed later on the same handle.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_retryable(),
            Self::Closed | Self::Fenced | Self::Terminated | Self::Unanswered => false,
        }
    }
}

impl Unanswered for LedgerError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// Why a managed ledger was not opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LedgerOpenError {
    /// A name has 1 to [`MAX_NAME_BYTES`] bytes.
    #[error("the name must be 1 to {MAX_NAME_BYTES} bytes long, got {bytes}")]
    Name {
        /// How many this one has.
        bytes: usize,
    },
    /// One of the options cannot be.
    #[error("invalid ledger options: {0}")]
    Config(#[source] ConfigError),
    /// There is none of this name, and none is to be made.
    #[error("no managed ledger has this name, and the `create` option is false")]
    NotFound,
    /// The factory has it open already, is opening it, or is still closing it: wait for the `done` of its close.
    #[error("the managed ledger is already open in this factory; close it and wait for completion")]
    AlreadyOpen,
    /// The factory is shut.
    #[error("the ledger factory is shut down")]
    Shut,
    /// What is kept of it cannot be read.
    #[error("the managed ledger's metadata is damaged; run `folio inspect` and `folio repair`")]
    Damaged,
    /// What is kept of it is of a newer format.
    #[error("the managed ledger has format {found}, but this release supports up to {known}; upgrade Folio")]
    Version {
        /// The version that was found.
        found: u8,
        /// The newest that is known here.
        known: u8,
    },
    /// Another owner is opening it at the same time.
    #[error("another owner is opening the managed ledger at the same time; retry later")]
    Contended,
    /// A store did not do its part. All that was acknowledged is there; it may be opened again.
    #[error("storage error: {0}")]
    Storage(#[source] StoreError),
    /// The worker is shut.
    #[error("the ledger's worker has shut down")]
    Unanswered,
    /// The log and the metadata do not belong together. No entry was deleted.
    #[error("{0}; restore the matching files, or run `folio repair`")]
    Mismatch(#[from] Mismatch),
}

impl LedgerOpenError {
    /// Returns `true` if opening the managed ledger with the same factory may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_retryable(),
            Self::AlreadyOpen | Self::Contended => true,
            Self::Name { .. }
            | Self::Config(_)
            | Self::NotFound
            | Self::Shut
            | Self::Damaged
            | Self::Version { .. }
            | Self::Unanswered
            | Self::Mismatch(_) => false,
        }
    }
}

/// How a log and a metadata store fail to match.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Mismatch {
    /// The log has been used, but the metadata is new or predates the pairing.
    #[error("the log's metadata is missing, or was replaced by an empty or older copy")]
    MissingMetadata,
    /// The metadata has been used, but the log is new or predates the pairing.
    #[error("the metadata's log is missing, or was replaced by an empty or older copy")]
    MissingLog,
    /// The metadata belongs to another log.
    #[error("the metadata belongs to another store")]
    ForeignMetadata,
    /// The log has a ledger with entries that the metadata does not know.
    #[error(
        "the metadata is older than the log: it does not list ledger {ledger} of {name:?}, which holds entries"
    )]
    OlderMetadata {
        /// The name of the managed ledger.
        name: String,
        /// The first such ledger.
        ledger: i64,
    },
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

/// The most that can be queued.
pub(crate) const MAX_QUEUED_LIMIT: usize = (1 << 28) - 1;

/// Which of a ledger's settings cannot be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A bound on queued appends of 0, or above the most that there can be.
    #[error("`max_queued` must be between 1 and {MAX_QUEUED_LIMIT}, got {0}")]
    MaxQueued(usize),
    /// A ledger that is full without an entry.
    #[error("`max_entries_per_ledger` and `max_bytes_per_ledger` must be greater than 0")]
    NoRoom,
    /// A ledger that is too old before it is old enough, or at once.
    #[error("`max_roll_age` must be greater than 0 and at least `min_roll_age` ({min:?}), got {max:?}")]
    RollAges {
        /// Before which it is not closed.
        min: Duration,
        /// At which it is.
        max: Duration,
    },
    /// A time-out of nothing.
    #[error(
        "`metadata_timeout`, `append_timeout` and `read_timeout` must be greater than 0; use `None` to disable the last two"
    )]
    NoTime,
}
