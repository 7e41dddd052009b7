//! Converts the broker's errors to the error codes that clients act on.
//!
//! All clients retry `ServiceNotReady`, and none retries `NotAllowed`. They disagree about the storage codes,
//! so those are not used.

use std::fmt::Display;

use folio_broker::ledger::{CursorError, LedgerOpenError};
use folio_broker::{CloseReason, ErrorKind, ProducerError, SubscribeError};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};

/// The sentence that follows each refusal for lack of memory.
pub(crate) const MEMORY_ADVICE: &str = "close clients, or raise `memoryBudgetMB`";

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: ErrorCode,
    pub message: String,
    is_limit: bool,
}

impl Refusal {
    pub fn new(code: ErrorCode, message: impl Display) -> Self {
        Self { code, message: message.to_string(), is_limit: false }
    }

    /// Creates a refusal that clients do not retry.
    pub fn permanent(message: impl Display) -> Self {
        Self::new(ErrorCode::NotAllowed, message)
    }

    /// Creates a permanent refusal because a policy's limit is reached. The protocol has no code for that.
    pub(crate) fn limit(message: impl Display) -> Self {
        Self { is_limit: true, ..Self::permanent(message) }
    }

    /// Returns `true` if a policy's limit is the cause.
    pub fn is_limit(&self) -> bool {
        self.is_limit
    }

    /// Creates a refusal that clients retry.
    pub fn temporary(message: impl Display) -> Self {
        Self::new(ErrorCode::ServiceNotReady, message)
    }

    fn retry_if(is_retryable: bool, message: impl Display) -> Self {
        if is_retryable { Self::temporary(message) } else { Self::permanent(message) }
    }

    pub fn into_command(self, request_id: u64) -> Command {
        Command::Error(message!(command::Error {
            request_id,
            error: self.code.into(),
            message: self.message
        }))
    }
}

impl From<folio_broker::Error> for Refusal {
    fn from(error: folio_broker::Error) -> Self {
        match error.kind() {
            ErrorKind::NotFound => Self::new(ErrorCode::TopicNotFound, error),
            ErrorKind::TransactionNotFound => Self::new(ErrorCode::TransactionNotFound, error),
            ErrorKind::TransactionEnded => Self::new(ErrorCode::InvalidTransactionStatus, error),
            ErrorKind::TransactionConflict => Self::new(ErrorCode::TransactionConflict, error),
            // The server is stopping, and may be started again.
            ErrorKind::Closed => Self::temporary(error),
            _ => Self::retry_if(error.is_retryable(), error),
        }
    }
}

impl From<LedgerOpenError> for Refusal {
    fn from(error: LedgerOpenError) -> Self {
        Self::retry_if(error.is_retryable(), error)
    }
}

impl From<CloseReason> for Refusal {
    fn from(reason: CloseReason) -> Self {
        match reason {
            CloseReason::Terminated => Self::new(ErrorCode::TopicTerminated, reason),
            CloseReason::Quota => Self::new(ErrorCode::ProducerRejectedByQuota, reason),
            _ => Self::temporary(reason),
        }
    }
}

impl From<ProducerError> for Refusal {
    fn from(error: ProducerError) -> Self {
        match error {
            ProducerError::Busy | ProducerError::TooMany => Self::new(ErrorCode::ProducerBusy, error),
            ProducerError::Fenced => Self::new(ErrorCode::ProducerFenced, error),
            ProducerError::Closed(reason) => reason.into(),
            ProducerError::Storage(_) => Self::temporary(error),
            ProducerError::MemoryBudget { .. } => Self::temporary(format!("{error}; {MEMORY_ADVICE}")),
            _ => Self::retry_if(error.is_retryable(), error),
        }
    }
}

impl From<SubscribeError> for Refusal {
    fn from(error: SubscribeError) -> Self {
        match error {
            SubscribeError::Busy | SubscribeError::OtherKind => Self::new(ErrorCode::ConsumerBusy, error),
            SubscribeError::Hashes => Self::new(ErrorCode::ConsumerAssign, error),
            SubscribeError::Closed(reason) => reason.into(),
            SubscribeError::Cursor(CursorError::Deleted) => Self::temporary(error),
            SubscribeError::MemoryBudget { .. } => Self::temporary(format!("{error}; {MEMORY_ADVICE}")),
            _ => Self::retry_if(error.is_retryable(), error),
        }
    }
}
