//! Errors of replication.

use std::fmt;

use folio_ledger::{CursorError, LedgerError, ReadError, Unanswered};

use super::{CloseReason, is_retryable_after_reopen};

/// An error from managing a remote, or the reason why replication to it was interrupted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicationError {
    /// The topic has [raw](crate::PayloadFormat::Raw) payloads.
    #[error(
        "replication needs message metadata, which raw payloads lack; set `contents` to \
         `PayloadFormat::Entries`"
    )]
    RawTopic,
    /// A field of [`RemoteOptions`](crate::RemoteOptions) is invalid.
    #[error("`{name}` {requirement}")]
    InvalidOption {
        /// The name of the field.
        name: &'static str,
        /// The requirement that its value does not meet.
        requirement: &'static str,
    },
    /// The topic has no remote with this name.
    #[error("the topic has no remote named {0:?}")]
    NotFound(String),
    /// The broker has no connector for this cluster.
    #[error("cluster {0:?} is not registered; call `Broker::register_cluster`")]
    UnknownCluster(String),
    /// The topic is closed.
    #[error("{0}")]
    Closed(CloseReason),
    /// An operation on the remote's cursor, or a write of its settings, failed.
    #[error("failed to update the remote's stored state: {0}")]
    Cursor(CursorError),
    /// Entries could not be read from the topic.
    #[error("failed to read the entries to replicate: {0}")]
    Read(ReadError),
    /// The remote could not be reached, or did not store an entry.
    #[error("the remote failed: {0}")]
    Remote(RemoteError),
    /// The remote has entries from positions that this topic never sent.
    ///
    /// Replication continues as a new stream, so entries that were not acknowledged may be stored twice.
    #[error(
        "the remote has entries that this topic never sent, as after a restore from a backup; continuing as \
         a new stream"
    )]
    Diverged,
    /// The replicator could not continue, for the given reason. The topic starts a new one.
    #[error("the replicator stopped: {0}")]
    Interrupted(String),
    /// The request was dropped because the topic was closed or its threads have stopped.
    #[error("the request was dropped: the topic was closed, or its threads have stopped")]
    Unanswered,
}

impl ReplicationError {
    /// Returns `true` if the operation may succeed later, after getting the topic again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Cursor(error) => is_retryable_after_reopen(error),
            Self::Read(error) => *error == ReadError::Closed || error.is_retryable(),
            Self::Remote(error) => error.is_retryable(),
            Self::Diverged | Self::Interrupted(_) | Self::Unanswered => true,
            Self::RawTopic | Self::InvalidOption { .. } | Self::NotFound(_) | Self::UnknownCluster(_) => {
                false
            }
        }
    }

    /// Wraps the error of a cursor or metadata operation.
    pub(crate) fn stored(error: impl Into<CursorError>) -> Self {
        match error.into() {
            CursorError::Ledger(LedgerError::Closed) => Self::Closed(CloseReason::Unloaded),
            CursorError::Ledger(LedgerError::Fenced) => Self::Closed(CloseReason::Fenced),
            error => Self::Cursor(error),
        }
    }
}

impl Unanswered for ReplicationError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// An error that a [`RemoteConnector`](crate::RemoteConnector) or its producer reports.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RemoteError {
    message: String,
    is_retryable: bool,
    is_deletion: bool,
}

impl RemoteError {
    /// Creates an error after which the replicator reconnects, with backoff.
    pub fn retryable(cause: impl fmt::Display) -> Self {
        Self { message: cause.to_string(), is_retryable: true, is_deletion: false }
    }

    /// Creates an error that stops replication, because reconnecting would do harm.
    ///
    /// The backlog is retained. Replication continues when the remote is
    /// [resumed](crate::Topic::resume_remote), its cluster is registered again, or the topic is reopened.
    pub fn permanent(cause: impl fmt::Display) -> Self {
        Self { message: cause.to_string(), is_retryable: false, is_deletion: false }
    }

    /// Creates a retryable error which reports that the destination topic was deleted.
    ///
    /// The replicator then does not send the deleted entries again, as it would for a destination that has lost them.
    pub fn deleted(cause: impl fmt::Display) -> Self {
        Self { is_deletion: true, ..Self::retryable(cause) }
    }

    pub(crate) fn is_deletion(&self) -> bool {
        self.is_deletion
    }

    /// Returns `true` if the replicator reconnects after this error.
    pub fn is_retryable(&self) -> bool {
        self.is_retryable
    }

    /// Creates the error of a topic in this process, which has closed the producer for `reason` if given.
    pub(crate) fn of_topic(cause: impl fmt::Display, reason: Option<CloseReason>) -> Self {
        // Reopening a fenced topic would take it away from its new owner.
        Self {
            message: cause.to_string(),
            is_retryable: reason != Some(CloseReason::Fenced),
            is_deletion: reason == Some(CloseReason::Deleted),
        }
    }
}

impl Unanswered for RemoteError {
    fn unanswered() -> Self {
        Self::retryable("the connector dropped the request without answering it")
    }
}
