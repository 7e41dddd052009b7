//! Settings, errors and messages of the client producer.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::Unanswered;

use crate::error::{Cause, CloseReason, Error, ErrorKind, ProducerError, PublishError, TopicError};
use crate::util::time::to_unix_millis;

/// Settings of a [`Producer`](super::Producer).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerSettings {
    /// The producer's name, unique within its topic. Defaults to `None`, which generates an unused name.
    ///
    /// With deduplication, a producer continues the sequence IDs of the previous producer with its name, even
    /// after a crash. If the previous producer is still connected, it is [replaced](CloseReason::Replaced).
    pub name: Option<String>,
    /// Maximum number of messages in flight (sent but not completed). 0 is treated as 1. Defaults to 10,000.
    pub max_pending: usize,
    /// The retry timeout: how long the producer keeps trying while it cannot connect or store any message.
    /// Defaults to 30 seconds.
    ///
    /// This is not a per-message timeout. When it expires, the producer stops permanently, and all in-flight
    /// and later sends fail. Create a new producer to continue.
    pub patience: Duration,
}

impl Default for ProducerSettings {
    fn default() -> Self {
        Self { name: None, max_pending: 10_000, patience: Duration::from_secs(30) }
    }
}

impl ProducerSettings {
    /// Creates default settings with the given producer name.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..Self::default() }
    }
}

/// All settings of a producer, including those that only the builder can set.
#[derive(Clone, Debug)]
pub(super) struct ProducerConfig {
    pub(super) settings: ProducerSettings,
    pub(super) max_pending_bytes: usize,
    /// Whether the builder made the producer. It then reports a rejected first connection at once, and does
    /// not count the time that a backlog quota holds it towards the retry timeout.
    pub(super) is_built: bool,
}

impl ProducerConfig {
    pub(super) fn new(settings: ProducerSettings) -> Self {
        Self { settings, max_pending_bytes: 32 << 20, is_built: false }
    }
}

/// A message to send, with its metadata.
///
/// Topics with [raw](crate::PayloadFormat::Raw) payloads store only the payload.
///
/// ```
/// use std::time::{Duration, SystemTime};
///
/// use folio_broker::client::Outgoing;
///
/// let in_an_hour = SystemTime::now() + Duration::from_secs(3_600);
/// let reminder = Outgoing::new("pay").keyed("customer 4").at(in_an_hour);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// The payload.
    pub payload: Bytes,
    /// An [explicit sequence ID](super::Producer::send_numbered), or `None` to use the producer's next one.
    pub number: Option<u64>,
    /// The key that routes the message in a [`KeyShared`](crate::SubscriptionType::KeyShared) subscription.
    ///
    /// Messages with the same key are delivered in order. A message without a key is treated as having a
    /// unique key.
    pub key: Option<Bytes>,
    /// The delivery time, in milliseconds since the Unix epoch, or `None` for no delay.
    ///
    /// A [consumer](crate::client::Consumer) does not receive the message earlier. If it is Exclusive or Failover, the
    /// later messages wait too. Readers and table views ignore the delay.
    pub deliver_at_ms: Option<u64>,
}

impl Outgoing {
    /// Creates a message with no key, delay or explicit sequence ID.
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self { payload: payload.into(), number: None, key: None, deliver_at_ms: None }
    }

    /// Sets the message's [key](Self::key).
    #[must_use]
    pub fn keyed(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the message's [delivery time](Self::deliver_at_ms).
    #[must_use]
    #[expect(clippy::disallowed_types, reason = "the caller supplies the time; no clock is read")]
    pub fn at(mut self, time: std::time::SystemTime) -> Self {
        self.deliver_at_ms = Some(to_unix_millis(time));
        self
    }
}

/// The error returned when a producer already has `max_pending` messages in flight.
///
/// Await [`Producer::room`](super::Producer::room) before sending again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`max_pending` messages are already in flight; await `Producer::room` before sending more")]
pub struct Full {
    /// The message that was not sent.
    pub message: Outgoing,
}

/// The error returned when a message was not stored, or is not known to have been stored.
///
/// [`is_outcome_unknown`](Self::is_outcome_unknown) tells the two apart.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The topic rejected this message. The producer and its other messages are unaffected.
    ///
    /// A message of a transaction also fails with this if its append does, because it is not resent.
    #[error("the message was rejected: {0}")]
    Refused(PublishError),
    /// The producer has stopped, for example because the topic was terminated, another producer took its
    /// name, or its retry timeout expired.
    #[error("the producer has stopped, and a message in flight may still be stored: {0}")]
    Closed(CloseReason),
    /// The topic rejected the producer.
    #[error("the producer was rejected: {0}")]
    Producer(ProducerError),
    /// The topic could not be opened.
    #[error("the producer failed to connect: {0}")]
    Topic(TopicError),
    /// The message was in flight when the producer lost its connection, and reconnecting failed with this error.
    #[error("the message may or may not have been stored: {0}")]
    Interrupted(Box<SendError>),
    /// The message has metadata, but the topic has [raw](crate::PayloadFormat::Raw) payloads. The producer is
    /// unaffected.
    #[error("the topic has raw payloads, which cannot carry a key, properties or times")]
    RawTopic,
    /// The message's transaction ended before it was published. The producer is unaffected.
    #[error("the message's transaction has ended")]
    TransactionEnded,
    /// Deduplication has dropped a message of a transaction. The producer is unaffected.
    ///
    /// The earlier message with that sequence ID may have been aborted, so this is not a success.
    #[error("the sequence ID of the transaction's message has been used, possibly by an aborted message")]
    SequenceUsed,
}

impl SendError {
    /// Returns `true` if the message may be stored although its send has failed.
    ///
    /// That can happen to the messages in flight when a producer stops. Without deduplication, sending such a
    /// message again can store it twice.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Refused(PublishError::NotStored(error)) => error.is_outcome_unknown(),
            Self::Refused(PublishError::Closed(_)) | Self::Closed(_) | Self::Interrupted(_) => true,
            Self::Refused(_)
            | Self::Producer(_)
            | Self::Topic(_)
            | Self::RawTopic
            | Self::TransactionEnded
            | Self::SequenceUsed => false,
        }
    }

    /// Returns `true` if sending the message again may succeed later.
    ///
    /// Except after [`Refused`](Self::Refused), this producer has stopped, so that needs a new one.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Refused(error) => error.is_retryable(),
            Self::Producer(error) => error.is_retryable(),
            Self::Topic(error) => error.is_retryable(),
            Self::Interrupted(error) => error.is_retryable(),
            Self::RawTopic | Self::TransactionEnded | Self::SequenceUsed => false,
        }
    }
}

impl Unanswered for SendError {
    fn unanswered() -> Self {
        Self::Topic(TopicError::unanswered())
    }
}

impl Cause for SendError {
    fn classify(&self) -> (ErrorKind, bool) {
        match self {
            Self::Refused(error) => error.classify(),
            Self::Closed(reason) => (reason.kind(), reason.is_retryable()),
            Self::Producer(error) => error.classify(),
            Self::Topic(error) => error.classify(),
            Self::Interrupted(error) => error.classify(),
            Self::RawTopic | Self::SequenceUsed => (ErrorKind::InvalidInput, false),
            Self::TransactionEnded => (ErrorKind::TransactionEnded, false),
        }
    }
}

impl Error {
    /// Returns `true` if this is the error of a send whose [message may be stored](SendError::is_outcome_unknown).
    pub fn is_send_outcome_unknown(&self) -> bool {
        // Not `downcast_ref`: a producer that has stopped does not store the message, whatever has stopped it.
        self.cause().downcast_ref().is_some_and(SendError::is_outcome_unknown)
    }
}

impl From<SendError> for Error {
    fn from(error: SendError) -> Self {
        Self::new(error)
    }
}

impl Cause for Full {
    fn classify(&self) -> (ErrorKind, bool) {
        (ErrorKind::LimitExceeded, true)
    }
}

impl From<Full> for Error {
    fn from(error: Full) -> Self {
        Self::new(error)
    }
}
