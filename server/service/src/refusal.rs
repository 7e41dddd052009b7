//! Converts the broker's errors to the error codes that clients act on.
//!
//! All clients retry `ServiceNotReady`, and none retries `NotAllowed`. They disagree about the storage codes,
//! so those are not used.
//!
//! The codes are coarse, so applications also match on Pulsar's text. Such an error starts with Pulsar's phrase, and
//! continues with the cause and the remedy. `server/tests/serve/phrases.rs` lists them.

use std::fmt::Display;

use folio_broker::ledger::{CursorError, LedgerOpenError};
use folio_broker::{CloseReason, ErrorKind, ProducerError, PublishError, SubscribeError};
use folio_wire::message;
use folio_wire::protocol::Command;
use folio_wire::protocol::command::{self, ErrorCode};

/// Why a copy of a store does not contact other clusters, and the remedy.
pub const REPLICATION_PAUSED: &str = "replication is paused, because this store is a copy; once the original has \
                                      stopped for good, run `folio admin brokers resume-replication`";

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

    /// Starts the message with the `phrase` by which applications recognize this error from Pulsar.
    pub fn with_phrase(self, phrase: impl Display) -> Self {
        Self { message: format!("{phrase}: {}", self.message), ..self }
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
            CloseReason::Terminated => {
                Self::new(ErrorCode::TopicTerminated, reason).with_phrase("Topic was already terminated")
            }
            CloseReason::Quota => Self::new(ErrorCode::ProducerRejectedByQuota, reason)
                .with_phrase("Cannot create producer on topic with backlog quota exceeded"),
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

/// Converts the rejection of one message, after which its producer stays open.
pub fn of_message(error: &PublishError) -> Refusal {
    let refusal = Refusal::permanent(error);
    match error {
        PublishError::TooLarge { .. } => refusal.with_phrase("Exceed maximum message size"),
        PublishError::DelayedTooLong { most, .. } => refusal.with_phrase(format_args!(
            "Exceeds max allowed delivery delay of {} milliseconds",
            most.as_millis()
        )),
        _ => refusal,
    }
}

impl From<SubscribeError> for Refusal {
    fn from(error: SubscribeError) -> Self {
        match error {
            SubscribeError::Busy => Self::new(ErrorCode::ConsumerBusy, error),
            SubscribeError::OtherKind => {
                Self::new(ErrorCode::ConsumerBusy, error).with_phrase("Subscription is of different type")
            }
            SubscribeError::Hashes => Self::new(ErrorCode::ConsumerAssign, error),
            SubscribeError::Closed(reason) => reason.into(),
            SubscribeError::Cursor(CursorError::Deleted) => Self::temporary(error),
            SubscribeError::MemoryBudget { .. } => Self::temporary(format!("{error}; {MEMORY_ADVICE}")),
            _ => Self::retry_if(error.is_retryable(), error),
        }
    }
}
