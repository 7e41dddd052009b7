//! Settings, errors and messages of the client consumer.

use std::time::Duration;

use bytes::Bytes;
use folio_ledger::Position;

use crate::error::{CloseReason, SubscribeError, TopicError};
use crate::options::{ConsumerOptions, InitialPosition, SubscriptionOptions, SubscriptionType};

/// Settings of a [`Consumer`](super::Consumer).
#[derive(Clone, Debug)]
pub struct ConsumerSettings {
    /// Options of the subscription. They apply if it has no other consumers.
    pub subscription: SubscriptionOptions,
    /// Options of the consumer, such as its name and priority.
    pub consumer: ConsumerOptions,
    /// Size of the receiver queue, in messages. 0 is treated as 1. Defaults to 1,000.
    pub queue: u32,
    /// Redelivery delay after a [negative acknowledgement](super::Consumer::negative_acknowledge). Defaults
    /// to 1 minute.
    pub retry_after: Duration,
}

impl ConsumerSettings {
    /// Creates default settings for the given subscription type.
    pub fn new(kind: SubscriptionType) -> Self {
        let subscription = SubscriptionOptions::new(kind);
        Self {
            subscription,
            consumer: ConsumerOptions::default(),
            queue: 1_000,
            retry_after: Duration::from_secs(60),
        }
    }

    /// Sets the initial position, which applies only if the subscription does not exist yet.
    ///
    /// With [`InitialPosition::Latest`], the consumer receives the messages sent after it has
    /// [subscribed](super::Consumer::joined).
    #[must_use]
    pub fn starting(mut self, start: InitialPosition) -> Self {
        self.subscription.start = start;
        self
    }
}

/// The error returned when a [`Consumer`](super::Consumer) can receive no more messages.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiveError {
    /// The topic was terminated, and all its messages have been received.
    #[error("the topic is terminated, and all its messages have been received")]
    Ended,
    /// The consumer was closed and will not reconnect.
    #[error("{0}")]
    Closed(CloseReason),
    /// The consumer could not attach to the subscription.
    #[error("the consumer failed to subscribe: {0}")]
    Subscribe(#[source] SubscribeError),
    /// The topic could not be opened.
    #[error("the consumer failed to connect: {0}")]
    Topic(#[source] TopicError),
}

impl ReceiveError {
    /// Returns `true` if a new consumer with the same settings may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Subscribe(error) => error.is_retryable(),
            Self::Topic(error) => error.is_retryable(),
            Self::Ended => false,
        }
    }
}

/// A message received by a [`Consumer`](super::Consumer).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Received {
    /// The payload, which shares the entry's buffer instead of copying it.
    pub payload: Bytes,
    /// The sequence ID assigned by the producer, or 0 for a raw payload.
    pub number: u64,
    /// The publish time by the producer's clock, in milliseconds since the Unix epoch, or 0 for a raw
    /// payload.
    pub publish_time_ms: u64,
    /// The message's partition key, if any.
    pub key: Option<Bytes>,
    /// The position of the entry that contains the message.
    pub position: Position,
    /// The zero-based batch index and the batch size, if the message is part of a batch entry.
    pub part: Option<(u32, u32)>,
    /// Number of times a consumer requested redelivery of this message (`Shared` and `Key_Shared` only).
    ///
    /// To limit retries, send a message with a high count to a dead-letter topic, then acknowledge it.
    pub redeliveries: u32,
    /// Number of seeks that the consumer had seen when the message was delivered.
    pub(super) seek_count: u64,
}
