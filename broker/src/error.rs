//! Errors and close reasons.

use std::fmt;
use std::time::Duration;

use folio_ledger::{
    AppendError, CacheOptionsError, ConfigError, CursorError, LedgerError, LedgerOpenError, LedgerState,
    ReadError, ScanError, Unanswered,
};

/// How long the name of a producer may be.
pub const MAX_PRODUCER_NAME_BYTES: usize = 200;

/// Why a producer or a topic takes nothing any more, or a consumer gets nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(u8)]
pub enum CloseReason {
    /// By whoever had it.
    ByOwner,
    /// A message of the topic was not stored. Make the producer again, and publish what was not told to be stored, in the same order.
    NotStored,
    /// Another one has taken its name, or the topic for itself.
    Replaced,
    /// The topic is closed. It can be opened again.
    Unloaded,
    /// The topic has another owner.
    Fenced,
    /// The topic has an end.
    Terminated,
    /// The topic, or the subscription, is deleted.
    Deleted,
    /// The subscription goes to another place: the consumer may come again.
    Moved,
    /// A subscription has [more to read](crate::BacklogQuota) than it may.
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
            Self::NotStored => "the producer was closed because the topic failed to store a message; check for a full disk, a storage error or a full append queue",
            Self::Replaced => "replaced by another producer or consumer",
            Self::Unloaded => "the topic was unloaded; open it again",
            Self::Fenced => "the topic is fenced: another broker has opened it",
            Self::Terminated => "the topic is terminated and accepts no more messages",
            Self::Deleted => "the topic or subscription was deleted",
            Self::Moved => "the consumer was closed by a seek; subscribe again",
            Self::Quota => "a subscription exceeds the backlog quota; consume its backlog or raise `backlog_quota`",
        })
    }
}

/// Why there is no producer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProducerError {
    /// There is one of this name already, or one that has the topic for itself, or others where this one wants it for itself.
    #[error("the topic has a producer with the same name, or one with a conflicting access mode")]
    Busy,
    /// Somebody has had the topic for himself since this producer did.
    #[error("the producer is fenced: another producer has had exclusive access since its `topic_epoch`")]
    Fenced,
    /// A name has at most so many bytes.
    #[error("the producer name must be at most {MAX_PRODUCER_NAME_BYTES} bytes long, got {bytes}")]
    Name {
        /// How many this one has.
        bytes: usize,
    },
    /// The topic remembers as many producers for deduplication as it can. Others may come when some of them have been away for long.
    #[error("too many producers: the topic has reached `max_producers`, or its deduplication table is full")]
    TooMany,
    /// The topic takes nothing any more.
    #[error("{0}")]
    Closed(CloseReason),
    /// What the topic keeps of its producers could not be written, in words.
    #[error("failed to persist the topic epoch for exclusive access: {0}")]
    Storage(String),
    /// The topic is gone, or its threads are.
    #[error("the request was dropped: the topic was closed, or its threads have stopped")]
    Unanswered,
}

impl ProducerError {
    /// Returns `true` if creating the producer may succeed later, after getting the topic again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Busy | Self::TooMany | Self::Storage(_) | Self::Unanswered => true,
            Self::Fenced | Self::Name { .. } => false,
        }
    }
}

impl Unanswered for ProducerError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// Why a message is not in the topic, or not known to be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The producer takes nothing any more.
    #[error("failed to publish: {0}")]
    Closed(CloseReason),
    /// It is larger than the topic takes. The producer goes on.
    #[error("the message has {bytes} bytes, which exceeds the topic's limit of {most} bytes")]
    TooLarge {
        /// How many bytes it has.
        bytes: usize,
        /// How many it may have.
        most: usize,
    },
    /// It is not to be delivered for [longer](crate::TopicOptions::max_delay) than the topic keeps it back. The producer goes on.
    #[error("the message's delivery delay exceeds the topic's `max_delay` of {most:?}")]
    DelayedTooLong {
        /// For how long it may be.
        most: Duration,
    },
    /// Its number is not below `u64::MAX - 1`, as it is to be where the topic looks for duplicates. The producer goes on.
    #[error("with deduplication, the sequence ID must be less than 2^64 - 2")]
    LastNumber,
    /// One of the same number is on its way: publish it again when that was told.
    #[error("a message with the same or a higher sequence ID is in flight; retry when it completes")]
    Unknown,
    /// It was not stored, as far as is known. The producer is [closed](ProducerListener::closed), and so are the topic's others.
    #[error("failed to publish: {0}")]
    NotStored(#[source] AppendError),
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

/// Why there is no subscription, or a consumer did not join it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The consumer names no [hashes](crate::ConsumerOptions::hashes) where each has its own, or some that are another one's.
    #[error(
        "a sticky consumer needs non-empty `hashes` ranges that overlap no other range of the subscription"
    )]
    Hashes,
    /// Reads that failed would be repeated at once, or sooner each time.
    #[error("`retry_first` must be greater than 0, and `retry_most` must be at least `retry_first`")]
    RetryDelays,
    /// Others use it: it has as many consumers as it may have, or was to be deleted while it has some.
    #[error("the subscription is in use by other consumers; close them first")]
    Busy,
    /// It has consumers of another kind.
    #[error("the subscription has consumers of another subscription type or Key_Shared policy")]
    OtherKind,
    /// It is being moved to another position. Try again.
    #[error("the subscription is seeking; retry when the seek completes")]
    Moving,
    /// Nothing comes any more.
    #[error("{0}")]
    Closed(CloseReason),
    /// What is kept of it could not be had.
    #[error("subscription request failed: {0}")]
    Cursor(#[source] CursorError),
    /// The topic is gone, or its threads are.
    #[error("the request was dropped: the topic was closed, or its threads have stopped")]
    Unanswered,
}

impl SubscribeError {
    /// Returns `true` if the request may succeed later, after getting the topic again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Cursor(error) => is_retryable_after_reopen(error),
            Self::Busy | Self::Moving | Self::Unanswered => true,
            Self::Hashes | Self::RetryDelays | Self::OtherKind => false,
        }
    }
}

impl Unanswered for SubscribeError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// Why nothing was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AckError {
    /// The consumer has left, or is closed: what it had not acknowledged comes again.
    #[error("the consumer is closed; its unacknowledged messages will be redelivered")]
    Closed,
    /// The subscription has gone to another place since the message was received, which comes again if it is behind that.
    #[error("the message was received before a seek and can no longer be acknowledged")]
    Moved,
    /// Messages are shared out: what comes before one is not this consumer's alone.
    #[error("Shared and Key_Shared subscriptions do not support cumulative acknowledgement")]
    Shared,
    /// The subscription's cursor did not take it.
    #[error("failed to acknowledge: {0}")]
    Cursor(#[source] CursorError),
}

impl AckError {
    /// Returns `true` if the same acknowledgement may succeed later on the same consumer.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Cursor(error) => error.is_retryable(),
            Self::Closed | Self::Moved | Self::Shared => false,
        }
    }
}

/// Why a topic did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// Its ledger was not opened.
    #[error("failed to open the topic: {0}")]
    Open(#[source] LedgerOpenError),
    /// It could not be read which messages are there. It is not open, since it might take one twice.
    #[error("failed to recover the topic's deduplication state: {0}")]
    Deduplication(#[source] ScanError),
    /// Its ledger did not do its part.
    #[error("topic operation failed: {0}")]
    Ledger(#[source] LedgerError),
    /// What is kept of a reader could not be had.
    #[error("failed to open the topic's deduplication cursor: {0}")]
    Cursor(#[source] CursorError),
    /// Somebody publishes to it, or reads from it.
    #[error("the topic is in use; close its producers and consumers first")]
    InUse,
    /// The broker is shut.
    #[error("the broker is shut down")]
    Shut,
    /// The topic is gone, or its threads are.
    #[error("the topic did not respond: the request timed out, or the broker's threads have stopped")]
    Unanswered,
}

impl TopicError {
    /// Returns `true` if the request may succeed later, after getting the topic again.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Open(error) => error.is_retryable(),
            Self::Deduplication(error) => error.is_retryable(),
            Self::Ledger(error) => *error == LedgerError::Closed || error.is_retryable(),
            Self::Cursor(error) => is_retryable_after_reopen(error),
            Self::InUse | Self::Unanswered => true,
            Self::Shut => false,
        }
    }
}

impl Unanswered for TopicError {
    fn unanswered() -> Self {
        Self::Unanswered
    }
}

/// Which settings cannot be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OptionsError {
    /// One of the ledger's.
    #[error("invalid ledger options: {0}")]
    Ledger(#[source] ConfigError),
    /// One of the cache's.
    #[error("invalid cache options: {0}")]
    Cache(#[source] CacheOptionsError),
    /// A limit that lets nothing through.
    #[error(
        "`max_message_bytes`, `max_pending_messages`, `deduplication.max_names` and `max_producers` must be greater than 0"
    )]
    Nothing,
    /// Something that has to know what the payloads are, where they are anything.
    #[error(
        "`deduplication`, `message_ttl` and `max_delay` need message metadata, which raw payloads lack; set `contents` to `PayloadFormat::Entries`"
    )]
    RawContents,
    /// One that does not change as long as the broker is there, by its name.
    #[error("`{0}` cannot be changed on a running broker; create a new broker to change it")]
    Fixed(&'static str),
}

/// Like [`CursorError::is_retryable`], but also `true` for a closed ledger, which the broker reopens.
fn is_retryable_after_reopen(error: &CursorError) -> bool {
    error.is_retryable()
        || matches!(error, CursorError::Ledger(LedgerError::Closed) | CursorError::Read(ReadError::Closed))
}
