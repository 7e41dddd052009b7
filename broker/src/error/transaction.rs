//! The causes of a failed transactional operation.

use std::time::Duration;

use folio_ledger::storage::StoreError;
use folio_ledger::{CursorError, LedgerError, LedgerOpenError, Position, ReadError, Unanswered};

use super::{AckError, Cause, ErrorKind, SubscribeError, TopicError, is_retryable_after_reopen};

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum TransactionError {
    #[error("transaction {0} does not exist, or ended more than two minutes ago")]
    NotFound(u64),
    #[error("transaction {0} has been committed")]
    Committed(u64),
    #[error("transaction {0} has been aborted")]
    Aborted(u64),
    #[error("transaction {0} has timed out, and has been aborted")]
    TimedOut(u64),
    #[error("transaction {0} has ended")]
    Ended(u64),
    #[error("transaction {0} is still open")]
    Open(u64),
    #[error("message {0} is already acknowledged")]
    Acknowledged(Position),
    #[error("message {0} is held by transaction {1}")]
    Held(Position, u64),
    #[error("the acknowledgement may be for an earlier delivery of batch {0}; the batch is redelivered")]
    UnknownCopy(Position),
    #[error(
        "a cumulative acknowledgement of message {position} would cover the messages of the aborted transaction \
         {aborted}, which are redelivered; after an abort, request the redelivery of all unacknowledged messages"
    )]
    AfterAbort { position: Position, aborted: u64, starts_redelivery: bool },
    #[error("the timeout of a transaction must be between 1 ms and {} ms", .0.as_millis())]
    Timeout(Duration),
    #[error("the broker has reached its limit of {0} open transactions")]
    TooManyOpen(usize),
    #[error("the names of a transaction's owner and topics must not exceed {0} bytes in total")]
    TooManyTopics(usize),
    #[error("the topic has reached its limit of {0} open transactions that publish to it")]
    TooManyWriters(usize),
    #[error(
        "the subscription's properties and the acknowledgements of its open transactions would exceed {0} bytes; \
         end transactions sooner"
    )]
    TooManyHolds(usize),
    #[error(
        "the broker has used up its budget for writes to the metadata store; use fewer transactions for a while"
    )]
    OverBudget,
    #[error("transactions are not available {0}")]
    Unsupported(&'static str),
    #[error("the record {0:?} is damaged, or is from a later release")]
    Malformed(String),
    #[error("the subscription has too many acknowledgements out of order to store those of a transaction")]
    PartlyStored,
    #[error("the transactional operation was interrupted; repeat it")]
    Interrupted,
    #[error("failed to access the transaction's record: {0}")]
    Store(StoreError),
    #[error("failed to store the topic's transactions: {0}")]
    Ledger(LedgerError),
    #[error("failed to store the state of a transaction: {0}")]
    Cursor(CursorError),
    #[error("failed to append to the journal of transactions: {0}")]
    Journal(String),
    #[error(transparent)]
    Unopened(#[from] LedgerOpenError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Topic(#[from] TopicError),
    #[error(transparent)]
    Subscribe(#[from] SubscribeError),
    #[error(transparent)]
    Ack(#[from] AckError),
}

impl From<StoreError> for TransactionError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<LedgerError> for TransactionError {
    fn from(error: LedgerError) -> Self {
        Self::Ledger(error)
    }
}

impl From<CursorError> for TransactionError {
    fn from(error: CursorError) -> Self {
        Self::Cursor(error)
    }
}

impl Unanswered for TransactionError {
    fn unanswered() -> Self {
        Self::Interrupted
    }
}

impl Cause for TransactionError {
    fn public_cause(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Store(error) => Some(error),
            Self::Ledger(error) => Some(error),
            Self::Cursor(error) => Some(error),
            Self::Unopened(error) => Some(error),
            Self::Read(error) => Some(error),
            Self::Topic(error) => Some(error),
            Self::Subscribe(error) => Some(error),
            Self::Ack(error) => Some(error),
            _ => None,
        }
    }

    fn classify(&self) -> (ErrorKind, bool) {
        match self {
            Self::NotFound(_) => (ErrorKind::TransactionNotFound, false),
            Self::Committed(_) | Self::Aborted(_) | Self::TimedOut(_) | Self::Ended(_) => {
                (ErrorKind::TransactionEnded, false)
            }
            Self::Acknowledged(_) | Self::Held(..) | Self::UnknownCopy(_) | Self::AfterAbort { .. } => {
                (ErrorKind::TransactionConflict, false)
            }
            Self::Open(_) => (ErrorKind::InUse, true),
            Self::Timeout(_) | Self::Unsupported(_) => (ErrorKind::InvalidInput, false),
            Self::TooManyOpen(_)
            | Self::TooManyTopics(_)
            | Self::TooManyWriters(_)
            | Self::TooManyHolds(_) => (ErrorKind::LimitExceeded, false),
            Self::Malformed(_) | Self::Store(StoreError::Damaged(_) | StoreError::Invalid(_)) => {
                (ErrorKind::Storage, false)
            }
            Self::OverBudget => (ErrorKind::LimitExceeded, true),
            Self::Store(_) | Self::Journal(_) | Self::PartlyStored => (ErrorKind::Storage, true),
            Self::Interrupted
            | Self::Read(ReadError::Closed | ReadError::Fenced)
            | Self::Ledger(LedgerError::Closed | LedgerError::Fenced | LedgerError::Unanswered)
            | Self::Cursor(CursorError::Ledger(LedgerError::Closed | LedgerError::Fenced)) => {
                (ErrorKind::Interrupted, true)
            }
            Self::Ledger(error) => error.classify(),
            Self::Cursor(error) => (ErrorKind::Storage, is_retryable_after_reopen(error)),
            Self::Read(error) => (ErrorKind::Storage, error.is_retryable()),
            Self::Unopened(error) => error.classify(),
            Self::Topic(error) => error.classify(),
            Self::Subscribe(error) => error.classify(),
            Self::Ack(error) => error.classify(),
        }
    }
}
