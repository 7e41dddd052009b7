//! The causes of a failed compaction or compacted read.

use folio_ledger::storage::StoreError;
use folio_ledger::{AppendError, CursorError, LedgerError, LedgerOpenError, ReadError, Unanswered};

use super::{Cause, ErrorKind};

const DAMAGED: &str = "the topic's compacted snapshot is missing or damaged; run `folio repair`, or drop the \
                       compacted values by deleting the subscription `__compaction`";

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CompactionError {
    #[error("a compaction is already running")]
    Running,
    #[error("compaction needs keys, which raw payloads lack")]
    RawTopic,
    #[error("compaction was stopped: the topic was closed or deleted, or its compacted values were dropped")]
    Stopped,
    #[error("the topic's compacted snapshot is being rewritten after a repair")]
    Rewriting,
    #[error("{DAMAGED}")]
    Damaged,
    #[error("failed to open a compacted snapshot: {0}")]
    Open(LedgerOpenError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("failed to write the compacted snapshot: {0}")]
    Append(AppendError),
    #[error("failed to store the state of compaction: {0}")]
    Ledger(LedgerError),
    #[error("failed to retain the log for compaction: {0}")]
    Cursor(CursorError),
}

impl From<LedgerOpenError> for CompactionError {
    fn from(error: LedgerOpenError) -> Self {
        Self::Open(error)
    }
}

impl From<AppendError> for CompactionError {
    fn from(error: AppendError) -> Self {
        Self::Append(error)
    }
}

impl From<LedgerError> for CompactionError {
    fn from(error: LedgerError) -> Self {
        Self::Ledger(error)
    }
}

impl From<CursorError> for CompactionError {
    fn from(error: CursorError) -> Self {
        Self::Cursor(error)
    }
}

impl CompactionError {
    /// Returns `true` if repeating the operation may succeed.
    pub(crate) fn is_retryable(&self) -> bool {
        let (_, is_retryable) = self.classify();
        is_retryable
    }
}

impl Unanswered for CompactionError {
    fn unanswered() -> Self {
        Self::Stopped
    }
}

impl Cause for CompactionError {
    fn public_cause(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Open(error) => Some(error),
            Self::Read(error) => Some(error),
            Self::Append(error) => Some(error),
            Self::Ledger(error) => Some(error),
            Self::Cursor(error) => Some(error),
            _ => None,
        }
    }

    fn classify(&self) -> (ErrorKind, bool) {
        match self {
            Self::Running => (ErrorKind::InUse, true),
            Self::RawTopic => (ErrorKind::InvalidInput, false),
            Self::Stopped
            | Self::Rewriting
            | Self::Open(LedgerOpenError::Shut | LedgerOpenError::Unanswered)
            | Self::Read(ReadError::Closed | ReadError::Fenced)
            | Self::Ledger(LedgerError::Closed | LedgerError::Fenced)
            | Self::Cursor(CursorError::Ledger(LedgerError::Closed | LedgerError::Fenced)) => {
                (ErrorKind::Interrupted, true)
            }
            Self::Damaged => (ErrorKind::Storage, false),
            Self::Open(error) => (ErrorKind::Storage, error.is_retryable()),
            Self::Read(error) => (ErrorKind::Storage, error.is_retryable()),
            Self::Append(error) => (ErrorKind::Storage, error.is_retryable()),
            Self::Ledger(error) => (ErrorKind::Storage, error.is_retryable()),
            Self::Cursor(error) => (ErrorKind::Storage, error.is_retryable()),
        }
    }
}

impl From<CompactionError> for ReadError {
    /// Never returns `Closed` or `Fenced`, which would stop a dispatcher although its topic is open.
    fn from(error: CompactionError) -> Self {
        match error {
            CompactionError::Open(LedgerOpenError::Storage(error)) => Self::Storage(error),
            CompactionError::Read(error) if !matches!(error, Self::Closed | Self::Fenced) => error,
            error if error.is_retryable() => Self::Storage(StoreError::Dropped),
            _ => Self::Storage(StoreError::Invalid(DAMAGED)),
        }
    }
}

impl From<CompactionError> for LedgerError {
    fn from(error: CompactionError) -> Self {
        match error {
            CompactionError::Ledger(error) => error,
            CompactionError::Open(LedgerOpenError::Storage(error)) => Self::Storage(error),
            _ => Self::Unanswered,
        }
    }
}
