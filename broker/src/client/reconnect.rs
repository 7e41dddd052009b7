//! Decides after which connection errors the clients keep trying.
//!
//! The clients are more persistent than `is_retryable` suggests: they retry after every storage error,
//! because a custom backend may recover from any of them.

use folio_ledger::{CursorError, LedgerOpenError};

use super::SendError;
use crate::error::{CloseReason, ProducerError, SubscribeError, TopicError};
use crate::topic::Topic;

/// Returns `true` if the topic that a client was connected to, which had `ledger_id`, has been deleted since.
pub(super) fn was_deleted(ledger_id: Option<u64>, reopened: &Result<Topic, TopicError>) -> bool {
    ledger_id.is_some_and(|id| match reopened {
        Ok(topic) => topic.ledger().id() != id,
        Err(error) => *error == TopicError::Open(LedgerOpenError::NotFound),
    })
}

/// Returns `true` if a client tries to open its topic again.
pub(super) fn after_topic_error(error: &TopicError) -> bool {
    match error {
        TopicError::Open(LedgerOpenError::Storage(_) | LedgerOpenError::Unanswered) => true,
        TopicError::Open(error) => error.is_retryable(),
        error => !matches!(error, TopicError::Shut | TopicError::Cursor(CursorError::Damaged { .. })),
    }
}

/// Returns `true` if a producer tries to connect again.
///
/// If the application `is_waiting` for the connection, limits and permanent errors are reported instead.
pub(super) fn after_producer_error(error: &SendError, is_waiting: bool) -> bool {
    match error {
        SendError::Producer(
            ProducerError::Busy
            | ProducerError::TooMany
            | ProducerError::MemoryBudget { .. }
            | ProducerError::Closed(CloseReason::Quota),
        ) => !is_waiting,
        SendError::Topic(error) if !is_waiting => after_topic_error(error),
        error => error.is_retryable(),
    }
}

/// Returns `true` if a consumer tries to subscribe again. A busy subscription is reported instead.
///
/// So is a lack of memory, if the application `is_waiting` for the subscription.
pub(super) fn after_subscribe_error(error: &SubscribeError, is_waiting: bool) -> bool {
    match error {
        SubscribeError::Moving
        | SubscribeError::Unanswered
        | SubscribeError::Cursor(CursorError::Ledger(_) | CursorError::Resetting)
        | SubscribeError::Closed(CloseReason::Unloaded) => true,
        SubscribeError::MemoryBudget { .. } => !is_waiting,
        _ => false,
    }
}
