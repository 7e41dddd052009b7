//! Errors and close reasons.

mod compaction;
mod replication;
mod transaction;
mod unified;

use std::fmt;
use std::time::Duration;

use folio_ledger::{
    AppendError, CacheOptionsError, ConfigError, CursorError, LedgerError, LedgerOpenError, LedgerState,
    ReadError, ScanError, Unanswered,
};

pub(crate) use self::compaction::CompactionError;
pub use self::replication::{RemoteError, ReplicationError};
pub(crate) use self::transaction::TransactionError;
pub(crate) use self::unified::Cause;
pub use self::unified::{Error, ErrorKind};

/// Maximum length of a producer name, in bytes.
pub const MAX_PRODUCER_NAME_BYTES: usize = 200;

/// The reason why a producer, consumer, subscription or topic was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum CloseReason {
    /// The application closed or dropped the handle.
    ByOwner,
    /// The topic failed to store a message.
    ///
    /// Create a new producer and republish, in order, every message that was not reported as stored.
    NotStored,
    /// Another producer or consumer replaced this one, for example by taking its name or exclusive access.
    Replaced,
    /// The topic was unloaded. It can be opened again.
    Unloaded,
    /// Another broker has taken ownership of the topic.
    Fenced,
    /// The topic is terminated and accepts no more messages.
    Terminated,
    /// The topic or subscription was deleted.
    Deleted,
    /// A seek closed the consumer, which may subscribe again.
    Moved,
    /// A subscription exceeds the [backlog quota](crate::BacklogQuota).
    Quota,
}

impl CloseReason {
    pub(crate) const ALL: [Self; 9] = [
        Self::ByOwner,
        Self::NotStored,
        Self::Replaced,
        Self::Unloaded,
        Self::Fenced,
        Self::Terminated,
        Self::Deleted,
        Self::Moved,
        Self::Quota,
    ];

    /// Returns the reason that corresponds to a closed, fenced or deleted ledger, and otherwise `None`.
    pub(crate) fn for_closed_ledger(state: LedgerState) -> Option<Self> {
        match state {
            LedgerState::Closed => Some(Self::Unloaded),
            LedgerState::Fenced => Some(Self::Fenced),
            LedgerState::FencedForDeletion => Some(Self::Deleted),
            _ => None,
        }
    }

    /// Returns `true` if the producer or consumer should reconnect: get the topic from the broker again,
    /// then create a new producer or consumer.
    ///
    /// Returns `false` for [`Fenced`](Self::Fenced) and [`Replaced`](Self::Replaced), because reconnecting
    /// would compete with the new owner.
    pub fn is_retryable(self) -> bool {
        match self {
            Self::NotStored | Self::Unloaded | Self::Moved | Self::Quota => true,
            Self::ByOwner | Self::Replaced | Self::Fenced | Self::Terminated | Self::Deleted => false,
        }
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ByOwner => "closed by the application",
            Self::NotStored => {
                "the producer was closed because the topic failed to store a message; check for a full \
                 disk, a storage error or a full append queue"
            }
            Self::Replaced => "replaced by another producer or consumer",
            Self::Unloaded => "the topic was unloaded; open it again",
            Self::Fenced => "the topic is fenced: another broker has opened it",
            Self::Terminated => "the topic is terminated and accepts no more messages",
            Self::Deleted => "the topic or subscription was deleted",
            Self::Moved => "the consumer was closed by a seek; subscribe again",
            Self::Quota => {
                "a subscription exceeds the backlog quota; consume its backlog or raise `backlog_quota`"
            }
        })
    }
}

/// An error from creating a producer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProducerError {
    /// Another producer has the same name or a conflicting [access mode](crate::AccessMode).
    #[error("the topic has a producer with the same name, or one with a conflicting access mode")]
    Busy,
    /// Another producer has had exclusive access since the given
    /// [`topic_epoch`](crate::ProducerOptions::topic_epoch), or has fenced this producer while it waited.
    #[error("the producer is fenced: another producer has taken exclusive access")]
    Fenced,
    /// The producer name is longer than [`MAX_PRODUCER_NAME_BYTES`].
    #[error("the producer name must be at most {MAX_PRODUCER_NAME_BYTES} bytes long, got {bytes}")]
    Name {
        /// The length of the name, in bytes.
        bytes: usize,
    },
    /// The topic has reached [`max_producers`](crate::TopicOptions::max_producers), or has as many connected
    /// producers as deduplication can [track](crate::Deduplication::max_names).
    #[error("too many producers: the topic has reached `max_producers`, or its deduplication table is full")]
    TooMany,
    /// The topic does not accept the producer, for the given reason.
    #[error("{0}")]
    Closed(CloseReason),
    /// The topic epoch for exclusive access could not be persisted. Contains the ledger's error message.
    #[error("failed to persist the topic epoch for exclusive access: {0}")]
    Storage(String),
    /// The request was dropped because the topic was closed or its threads have stopped.
    #[error("the request was dropped: the topic was closed, or its threads have stopped")]
    Unanswered,
    /// The broker has reached its [memory budget](crate::BrokerBuilder::memory_budget).
    #[error("the broker's memory budget of {} MiB has no room for another producer", budget >> 20)]
    #[non_exhaustive]
    MemoryBudget {
        /// The budget, in bytes.
        budget: u64,
    },
}

impl ProducerError {
    /// Returns `true` if creating the producer may succeed later, after getting the topic again.
    ///
    /// Returns `false` for [`Storage`](Self::Storage), because its cause may be that the topic is fenced.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Busy | Self::TooMany | Self::Unanswered | Self::MemoryBudget { .. } => true,
            Self::Fenced | Self::Name { .. } | Self::Storage(_) => false,
        }
    }
}

impl Unanswered for ProducerError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// An error from publishing a message, which was not stored or is not known to be stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The producer is closed.
    #[error("failed to publish: {0}")]
    Closed(CloseReason),
    /// The payload exceeds the topic's size limit. The producer stays open.
    #[error("the message has {bytes} bytes, which exceeds the topic's limit of {most} bytes")]
    TooLarge {
        /// The payload size, in bytes.
        bytes: usize,
        /// The maximum payload size, in bytes.
        most: usize,
    },
    /// The delivery delay exceeds [`max_delay`](crate::TopicOptions::max_delay). The producer stays open.
    #[error("the message's delivery delay exceeds the topic's `max_delay` of {most:?}")]
    DelayedTooLong {
        /// The maximum delay.
        most: Duration,
    },
    /// The sequence ID is too high: deduplication requires less than `u64::MAX - 1`. The producer stays open.
    #[error("with deduplication, the sequence ID must be less than 2^64 - 2")]
    LastNumber,
    /// The message may be a duplicate, because one with the same or a higher sequence ID is in flight.
    ///
    /// Retry when that message completes.
    #[error("a message with the same or a higher sequence ID is in flight; retry when it completes")]
    Unknown,
    /// The append failed, so the message is not known to be stored.
    ///
    /// All producers of the topic are [closed](crate::ProducerListener::closed).
    #[error("failed to publish: {0}")]
    NotStored(AppendError),
}

impl PublishError {
    /// Returns `true` if publishing the message again may succeed later.
    ///
    /// Except after [`Unknown`](Self::Unknown), that needs a new producer. Without deduplication, a retry
    /// can store the message twice.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::NotStored(error) => error.is_retryable(),
            Self::Unknown => true,
            Self::TooLarge { .. } | Self::DelayedTooLong { .. } | Self::LastNumber => false,
        }
    }
}

/// An error from opening, joining, seeking or deleting a subscription.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// A sticky consumer's [hash ranges](crate::ConsumerOptions::hashes) are missing, empty or overlapping.
    #[error(
        "a sticky consumer needs non-empty `hashes` ranges that overlap no other range of the subscription"
    )]
    Hashes,
    /// `retry_first` is 0, or `retry_most` is less than `retry_first`.
    #[error("`retry_first` must be greater than 0, and `retry_most` must be at least `retry_first`")]
    RetryDelays,
    /// The subscription has reached its consumer limit, or cannot be deleted because it has consumers.
    #[error("the subscription is in use by other consumers, or is still being opened")]
    Busy,
    /// The subscription has consumers with a different subscription type or `Key_Shared` policy.
    #[error("the subscription has consumers of another subscription type or Key_Shared policy")]
    OtherKind,
    /// A seek is in progress. Retry when it completes.
    #[error("the subscription is seeking; retry when the seek completes")]
    Moving,
    /// The subscription or its topic is closed.
    #[error("{0}")]
    Closed(CloseReason),
    /// An operation on the subscription's cursor failed.
    #[error("subscription request failed: {0}")]
    Cursor(CursorError),
    /// The request was dropped because the topic was closed or its threads have stopped.
    #[error("the request was dropped: the topic was closed, or its threads have stopped")]
    Unanswered,
    /// The request needs publish times, but the topic has [raw](crate::PayloadFormat::Raw) payloads.
    #[error("cannot search by time: the topic has raw payloads, which have no publish time")]
    RawTopic,
    /// A compacted consumer asked for a Shared or `Key_Shared` subscription, or for a topic with raw payloads.
    #[error(
        "a compacted consumer needs an Exclusive or Failover subscription of a topic whose messages have keys"
    )]
    NotCompactable,
    /// The broker has reached its [memory budget](crate::BrokerBuilder::memory_budget).
    #[error("the broker's memory budget of {} MiB has no room for another subscription", budget >> 20)]
    #[non_exhaustive]
    MemoryBudget {
        /// The budget, in bytes.
        budget: u64,
    },
}

impl SubscribeError {
    /// Returns `true` if the request may succeed later, after getting the topic again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Cursor(error) => is_retryable_after_reopen(error),
            Self::Busy | Self::Moving | Self::Unanswered | Self::MemoryBudget { .. } => true,
            Self::Hashes | Self::RetryDelays | Self::OtherKind | Self::RawTopic | Self::NotCompactable => {
                false
            }
        }
    }
}

impl Unanswered for SubscribeError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// An error from acknowledging messages. None of the messages were acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AckError {
    /// The consumer is closed or reconnecting. Its unacknowledged messages will be redelivered.
    #[error("the consumer is closed or reconnecting; the message is redelivered if its subscription remains")]
    Closed,
    /// The message was received before a seek. It is redelivered if it is at or after the seek position.
    #[error("the message was received before a seek and can no longer be acknowledged")]
    Moved,
    /// Shared and `Key_Shared` subscriptions do not support cumulative acknowledgement.
    ///
    /// Earlier messages may belong to other consumers.
    #[error("Shared and Key_Shared subscriptions do not support cumulative acknowledgement")]
    Shared,
    /// The subscription's cursor rejected the acknowledgement.
    #[error("failed to acknowledge: {0}")]
    Cursor(CursorError),
    /// The message was received from another subscription, topic or broker.
    #[error("the message was received from another subscription, topic or broker")]
    OtherSubscription,
    /// The ack set may be for another delivery of a batch that was [renumbered](crate::BatchAcks::AwaitOmitted).
    #[error(
        "the batch indexes may be those of an earlier delivery; the messages are redelivered unless the rest of \
         their batch is acknowledged"
    )]
    AmbiguousIndexes,
}

impl AckError {
    /// Returns `true` if the same acknowledgement may succeed later on the same consumer.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Cursor(error) => error.is_retryable(),
            Self::Closed | Self::Moved | Self::Shared | Self::OtherSubscription | Self::AmbiguousIndexes => {
                false
            }
        }
    }
}

/// An error from an operation on a topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The topic's ledger could not be opened.
    #[error("failed to open the topic: {0}")]
    Open(LedgerOpenError),
    /// The deduplication state could not be recovered. The topic stays closed, to avoid storing duplicates.
    #[error("failed to recover the topic's deduplication state: {0}")]
    Deduplication(ScanError),
    /// An operation on the topic's ledger failed.
    #[error("topic operation failed: {0}")]
    Ledger(LedgerError),
    /// The deduplication cursor could not be opened.
    #[error("failed to open the topic's deduplication cursor: {0}")]
    Cursor(CursorError),
    /// The topic has producers or consumers.
    #[error("the topic is in use; close its producers and consumers first")]
    InUse,
    /// The broker is shut down.
    #[error("the broker is shut down")]
    Shut,
    /// The request timed out, or was dropped because the topic was closed or its threads have stopped.
    #[error("the topic did not respond: the request timed out, or the broker's threads have stopped")]
    Unanswered,
    /// The broker's ownership check has refused the topic.
    #[error("this broker does not own the topic; look up its owner")]
    NotOwned,
    /// The state of the topic's transactions is damaged. The topic stays closed, to avoid delivering aborted messages.
    #[error(
        "the state of the topic's transactions is damaged, or is from a later release; run `folio repair`"
    )]
    Transactions,
}

impl TopicError {
    /// Returns `true` if the request may succeed later, after getting the topic again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Open(error) => error.is_retryable(),
            Self::Deduplication(error) => error.is_retryable(),
            Self::Ledger(error) => *error == LedgerError::Closed || error.is_retryable(),
            Self::Cursor(error) => is_retryable_after_reopen(error),
            Self::InUse | Self::Unanswered | Self::NotOwned => true,
            Self::Shut | Self::Transactions => false,
        }
    }
}

impl Unanswered for TopicError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// An error for an invalid broker or topic setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OptionsError {
    /// The ledger options are invalid.
    #[error("invalid ledger options: {0}")]
    Ledger(ConfigError),
    /// The cache options are invalid.
    #[error("invalid cache options: {0}")]
    Cache(CacheOptionsError),
    /// A limit that must be greater than 0 is 0.
    #[error(
        "`max_message_bytes`, `max_pending_messages`, `deduplication.max_names` and `max_producers` must \
         be greater than 0"
    )]
    Nothing,
    /// A setting needs message metadata, but the topic has [raw](crate::PayloadFormat::Raw) payloads.
    #[error(
        "`deduplication`, `message_ttl`, `backlog_age_quota`, `max_delay` and `compaction_threshold` need message \
         metadata, which raw payloads lack; set `contents` to `PayloadFormat::Entries`"
    )]
    RawContents,
    /// The named setting cannot be changed on a running broker.
    #[error("`{0}` cannot be changed on a running broker; create a new broker to change it")]
    Fixed(&'static str),
}

/// Like [`CursorError::is_retryable`], but also `true` for a closed ledger, which the broker reopens.
fn is_retryable_after_reopen(error: &CursorError) -> bool {
    error.is_retryable()
        || matches!(error, CursorError::Ledger(LedgerError::Closed) | CursorError::Read(ReadError::Closed))
}
