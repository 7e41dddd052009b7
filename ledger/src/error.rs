//! Error types of managed ledger operations.

use std::time::Duration;

use folio_cache::PermitError;
use folio_cache::pending::StorageFailure;
use folio_log::storage::Position;
use folio_log::storage::callback::Unanswered;
use folio_sync::RejectReason;

use crate::storage::StoreError;

/// The maximum length of a managed ledger's name, in bytes.
pub const MAX_NAME_BYTES: usize = 500;

/// An error returned when appending an entry fails.
///
/// The entry is not stored, unless the [outcome is unknown](Self::is_outcome_unknown).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The managed ledger is closed, or its worker has shut down.
    #[error(
        "the managed ledger is closed, or its worker has shut down; an entry in flight may still be stored"
    )]
    Closed,
    /// The ledger's worker rejected the entry, for example because its queue is full.
    #[error("the ledger's worker rejected the entry: {0}")]
    Rejected(RejectReason),
    /// The entry exceeds the store's maximum entry size.
    #[error("the entry has {bytes} bytes, which exceeds the limit of {most} bytes")]
    TooLarge {
        /// The size of the entry, in bytes.
        bytes: usize,
        /// The maximum entry size, in bytes.
        most: usize,
    },
    /// The managed ledger is terminated and accepts no more entries.
    #[error(
        "the managed ledger is terminated and accepts no more entries; one in flight may still be stored"
    )]
    Terminated,
    /// Another owner opened the managed ledger, or it was deleted. Stop using this handle.
    #[error(
        "the managed ledger is fenced: another owner opened it, or it was deleted; an entry in flight may still \
         be stored"
    )]
    Fenced,
    /// An earlier append failed with this error, and the caller may not have known.
    ///
    /// Appends [proceed](crate::ManagedLedger#failed-appends) once the error of each failed append is reported. If a
    /// future was dropped, call [`resume_appends`](crate::ManagedLedger::resume_appends).
    #[error("the entry was not appended, because an earlier append failed: {0}")]
    EarlierAppendFailed(Box<AppendError>),
    /// An earlier append failed, and [`stop_after_failure`](crate::LedgerOptions::stop_after_failure) is set.
    ///
    /// Appends fail until [`resume_appends`](crate::ManagedLedger::resume_appends) is called.
    #[error("appends are stopped because an earlier append failed; call `resume_appends`")]
    Stopped,
    /// The store failed to write the entry.
    ///
    /// After [`Full`](StoreError::Full), [`Busy`](StoreError::Busy) or
    /// [`TooManyFiles`](StoreError::TooManyFiles), later appends may succeed. Any other error usually means that no
    /// writable ledger could be created, and appends then fail until
    /// [`resume_appends`](crate::ManagedLedger::resume_appends) is called.
    #[error("{}: {}", describe_outcome(.0), .0)]
    Storage(StoreError),
}

/// Returns `true` if the store has refused a write for lack of capacity, and so has stored nothing.
fn is_refusal(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Full | StoreError::Busy | StoreError::TooManyFiles | StoreError::TooManyLedgers
    )
}

fn describe_outcome(error: &StoreError) -> &'static str {
    if is_refusal(error) { "failed to store the entry" } else { "the entry may or may not have been stored" }
}

impl AppendError {
    /// Returns `true` if the entry may turn out to be stored when the managed ledger is next opened.
    ///
    /// After any other error, the append has had no effect, and can safely be retried.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Storage(error) => !is_refusal(error),
            Self::Closed | Self::Terminated | Self::Fenced => true,
            Self::Rejected(_) | Self::TooLarge { .. } | Self::Stopped | Self::EarlierAppendFailed(_) => false,
        }
    }

    /// Returns `true` if all later appends fail for the same reason.
    pub(crate) fn is_final(&self) -> bool {
        matches!(self, Self::Closed | Self::Terminated | Self::Fenced)
    }

    /// Returns the error of an append that fails because an earlier one has failed with `self`.
    pub(crate) fn for_later_append(self) -> Self {
        match self {
            Self::EarlierAppendFailed(_) => self,
            cause => Self::EarlierAppendFailed(Box::new(cause)),
        }
    }

    /// Returns `true` if appending the entry to the same ledger again may succeed later.
    ///
    /// Call [`resume_appends`](crate::ManagedLedger::resume_appends) first. If the
    /// [outcome is unknown](Self::is_outcome_unknown), a retry can store the entry twice.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_retryable(),
            Self::Rejected(reason) => *reason != RejectReason::Closed,
            Self::Stopped => true,
            Self::EarlierAppendFailed(cause) => {
                cause.is_retryable() || matches!(**cause, Self::TooLarge { .. })
            }
            Self::Closed | Self::TooLarge { .. } | Self::Terminated | Self::Fenced => false,
        }
    }
}

impl Unanswered for AppendError {
    fn unanswered() -> Self {
        Self::Rejected(RejectReason::Refused)
    }
}

/// An error returned when reading entries fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The store failed to read the entries. The cursor has not moved.
    #[error("failed to read entries: {0}")]
    Storage(StoreError),
    /// The limit on bytes in flight was reached. The cursor has not moved.
    ///
    /// The limit applies to all managed ledgers that share the cache. It counts pending storage reads, and the
    /// entries of cursors that [keep them in flight](crate::ManagedCursor::keep_entries_in_flight).
    #[error("failed to read entries: {0}")]
    Busy(PermitError),
    /// The executor rejected the read's completion. The cursor has not moved.
    #[error("the executor rejected the read's completion: {0}")]
    Rejected(RejectReason),
    /// The managed ledger or the cursor is closed. The cursor has not moved.
    #[error("failed to read entries: the managed ledger is closed")]
    Closed,
    /// Another owner opened the managed ledger, or it was deleted. The cursor has not moved.
    #[error("the managed ledger is fenced: another owner opened it, or it was deleted")]
    Fenced,
    /// The read exceeded [`read_timeout`](crate::LedgerOptions::read_timeout).
    ///
    /// The cursor has not moved, and a late result is discarded.
    #[error("the read did not complete within `read_timeout`")]
    TimedOut,
    /// The cursor already has a waiting read, which keeps waiting. Only futures can wait together.
    #[error("the cursor already has a waiting read; await or cancel it first")]
    AlreadyWaiting,
    /// The cursor has read all entries, and no more will be appended.
    #[error("no more entries: the cursor has reached the end of the managed ledger")]
    NoMoreEntries,
}

impl ReadError {
    /// Returns `true` if the same read may succeed later.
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

/// An error returned by an operation on an open managed ledger, such as closing or terminating it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LedgerError {
    /// The managed ledger is closed.
    #[error("the managed ledger is closed")]
    Closed,
    /// Another owner opened the managed ledger, or it was deleted.
    #[error("the managed ledger is fenced: another owner opened it, or it was deleted")]
    Fenced,
    /// The managed ledger is terminated.
    #[error("the managed ledger is terminated")]
    Terminated,
    /// The log or metadata store failed. The operation can be retried unless the error is permanent.
    #[error("storage error: {0}")]
    Storage(StoreError),
    /// The request was dropped because the worker has shut down or a timer could not be set.
    ///
    /// It may or may not have been applied.
    #[error("the ledger's worker or timers have shut down; the request may or may not have been applied")]
    Unanswered,
    /// The managed ledger has closed, but an append failed whose error no future or flush has returned.
    #[error("an append failed: {0}")]
    Append(AppendError),
}

impl LedgerError {
    /// Returns `true` if the same call may succeed later on the same handle.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_retryable(),
            Self::Closed | Self::Fenced | Self::Terminated | Self::Unanswered | Self::Append(_) => false,
        }
    }
}

impl Unanswered for LedgerError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// An error returned when opening a managed ledger fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LedgerOpenError {
    /// The name is empty or longer than [`MAX_NAME_BYTES`].
    #[error("the name must be 1 to {MAX_NAME_BYTES} bytes long, got {bytes}")]
    Name {
        /// The length of the name, in bytes.
        bytes: usize,
    },
    /// The options are invalid.
    #[error("invalid ledger options: {0}")]
    Config(ConfigError),
    /// No managed ledger has this name, and [`create`](crate::LedgerOptions::create) is `false`.
    #[error("no managed ledger has this name, and the `create` option is false")]
    NotFound,
    /// The managed ledger is open or being opened in this factory.
    #[error("the managed ledger is already open in this factory; close or drop its handle first")]
    AlreadyOpen,
    /// The factory is shut down.
    #[error("the ledger factory is shut down")]
    Shut,
    /// The managed ledger's metadata cannot be decoded.
    #[error(
        "the managed ledger's metadata is damaged; restore a backup or, for a data directory, run `folio \
         inspect` and `folio repair`"
    )]
    Damaged,
    /// The managed ledger's metadata has a newer format than this release supports.
    #[error("the managed ledger has format {found}, but this release supports up to {known}; upgrade Folio")]
    Version {
        /// The format version of the stored metadata.
        found: u8,
        /// The newest format version that this release supports.
        known: u8,
    },
    /// Another owner is opening the managed ledger at the same time.
    #[error("another owner is opening the managed ledger at the same time; retry later")]
    Contended,
    /// The log or metadata store failed. No confirmed entry was lost, and the open can be retried.
    #[error("storage error: {0}")]
    Storage(StoreError),
    /// The request was dropped because the ledger's worker has shut down.
    #[error("the ledger's worker has shut down")]
    Unanswered,
    /// The log and the metadata do not belong together. No entry was deleted.
    #[error("{0}; restore a matching backup or, for a data directory, run `folio repair`")]
    Mismatch(Mismatch),
}

impl From<Mismatch> for LedgerOpenError {
    fn from(error: Mismatch) -> Self {
        Self::Mismatch(error)
    }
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
    /// The log has a ledger that the metadata does not list, and that has entries or an ID that it has not reserved.
    #[error("the metadata is older than the log: it does not list ledger {ledger} of {name:?}")]
    OlderMetadata {
        /// The name of the managed ledger.
        name: String,
        /// The ID of the first unlisted ledger.
        ledger: i64,
    },
    /// The log lacks the ledger that was open at a crash, so the number of lost entries is unknown.
    #[error("the log is older than the metadata: it does not have ledger {ledger} of {name:?}")]
    MissingLedger {
        /// The name of the managed ledger.
        name: String,
        /// The ID of the missing ledger.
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

/// The largest valid value of `LedgerOptions::max_queued`.
pub(crate) const MAX_QUEUED_LIMIT: usize = (1 << 28) - 1;

/// An error returned when [`LedgerOptions`](crate::LedgerOptions) are invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// `max_queued` is 0 or greater than 268,435,455. Contains the configured value.
    #[error("`max_queued` must be between 1 and {MAX_QUEUED_LIMIT}, got {0}")]
    MaxQueued(usize),
    /// `max_entries_per_ledger` or `max_bytes_per_ledger` is 0.
    #[error("`max_entries_per_ledger` and `max_bytes_per_ledger` must be greater than 0")]
    NoRoom,
    /// `max_roll_age` is 0 or less than `min_roll_age`.
    #[error("`max_roll_age` must be greater than 0 and at least `min_roll_age` ({min:?}), got {max:?}")]
    RollAges {
        /// The configured `min_roll_age`.
        min: Duration,
        /// The configured `max_roll_age`.
        max: Duration,
    },
    /// `metadata_timeout`, `append_timeout` or `read_timeout` is 0.
    #[error(
        "`metadata_timeout`, `append_timeout` and `read_timeout` must be greater than 0; use `None` to \
         disable the last two"
    )]
    NoTime,
}
