//! How a producer behaves, and what can go wrong with it.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use folio_ledger::Unanswered;

use crate::error::{CloseReason, ProducerError, PublishError, TopicError};

/// Settings of a [`Producer`](super::Producer).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerSettings {
    /// The producer's name, unique in its topic; without one it gets a name that was never used.
    ///
    /// After a crash, a producer of the same name continues the numbers of the one before. If that one is still connected, it [ends](CloseReason::Replaced).
    pub name: Option<String>,
    /// How many messages may be in flight: sent and not answered; 10,000 by default, and at least 1.
    pub max_pending: usize,
    /// How long it keeps trying while nothing can be stored; 30 seconds by default. After that, all unanswered messages fail, and the producer ends.
    pub patience: Duration,
}

impl Default for ProducerSettings {
    fn default() -> Self {
        Self { name: None, max_pending: 10_000, patience: Duration::from_secs(30) }
    }
}

impl ProducerSettings {
    /// Settings for a producer of this name, with defaults for the rest.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: Some(name.into()), ..Self::default() }
    }
}

/// A message to send, with its properties. In topics with [raw](crate::PayloadFormat::Raw) contents only the payload is stored.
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
    /// A number [of your own](super::Producer::send_numbered); without one it gets the next.
    pub number: Option<u64>,
    /// The key, by which [`KeyShared`](crate::SubscriptionType::KeyShared) consumers divide the messages; those of one key come in order. A message without one counts as having a key of its own.
    pub key: Option<Bytes>,
    /// When to deliver it to `Shared` and `KeyShared` consumers, in milliseconds since 1970; `Exclusive` and `Failover` consumers get it at once.
    ///
    /// It may come [a second](crate::SubscriptionOptions::delay_tick) sooner, unless the subscription is [strict](crate::SubscriptionOptions::is_delay_strict).
    pub deliver_at_ms: Option<u64>,
}

impl Outgoing {
    /// A message with only a payload.
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self { payload: payload.into(), number: None, key: None, deliver_at_ms: None }
    }

    /// Adds a key.
    #[must_use]
    pub fn keyed(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Delays the message until [this time](Self::deliver_at_ms).
    #[must_use]
    #[expect(clippy::disallowed_types, reason = "the time is the caller's")]
    pub fn at(mut self, time: std::time::SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.deliver_at_ms = Some(u64::try_from(since.as_millis()).unwrap_or(u64::MAX));
        self
    }
}

/// Too many messages are in flight: wait until there is [room](super::Producer::room).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`max_pending` messages are already in flight; await `Producer::room` before sending more")]
pub struct Full {
    /// The message that was not sent.
    pub message: Outgoing,
}

/// Why a message was not stored, or is not known to be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// This message alone was refused; others are not affected.
    #[error("the message was rejected: {0}")]
    Refused(#[source] PublishError),
    /// The producer has ended: its topic was terminated, or another producer took its name.
    #[error("{0}")]
    Closed(CloseReason),
    /// The topic does not accept this producer.
    #[error("the producer was rejected: {0}")]
    Producer(#[source] ProducerError),
    /// The topic could not be opened.
    #[error("the producer failed to connect: {0}")]
    Topic(#[source] TopicError),
}

impl SendError {
    /// Returns `true` if sending the message again may succeed later.
    ///
    /// Except after [`Refused`](Self::Refused), this producer has stopped, so that needs a new one.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Refused(error) => error.is_retryable(),
            Self::Producer(error) => error.is_retryable(),
            Self::Topic(error) => error.is_retryable(),
        }
    }
}

impl Unanswered for SendError {
    fn unanswered() -> Self {
        Self::Topic(TopicError::unanswered())
    }
}
