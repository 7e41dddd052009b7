//! How a consumer behaves, and what it gives.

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
    /// The consumer's name, priority and the like.
    pub consumer: ConsumerOptions,
    /// Room in the queue, in messages; 1,000 by default, and at least 1.
    pub queue: u32,
    /// How long after a [negative acknowledgement](super::Consumer::negative_acknowledge) a message comes again; one minute by default.
    pub retry_after: Duration,
}

impl ConsumerSettings {
    /// Settings for a subscription of this kind, with defaults for the rest.
    pub fn new(kind: SubscriptionType) -> Self {
        let subscription = SubscriptionOptions::new(kind);
        Self {
            subscription,
            consumer: ConsumerOptions::default(),
            queue: 1_000,
            retry_after: Duration::from_secs(60),
        }
    }

    /// The same for a subscription that begins here if it is new. With `InitialPosition::Latest` it gets what is sent after it [has joined](super::Consumer::joined).
    #[must_use]
    pub fn starting(mut self, start: InitialPosition) -> Self {
        self.subscription.start = start;
        self
    }
}

/// Why there is no message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiveError {
    /// The topic was terminated, and all its messages have been received.
    #[error("the topic is terminated, and all its messages have been received")]
    Ended,
    /// The consumer was closed for good.
    #[error("{0}")]
    Closed(CloseReason),
    /// It could not join the subscription.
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

/// A message that was received.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Received {
    /// The payload, shared and not copied.
    pub payload: Bytes,
    /// The number that its producer gave it; 0 if the topic's payloads are raw.
    pub number: u64,
    /// When it was sent, by its producer's clock, in milliseconds since 1970.
    pub publish_time_ms: u64,
    /// Its key.
    pub key: Option<Bytes>,
    /// The position of the entry in which it is stored.
    pub position: Position,
    /// If several messages are stored as one entry: its index among them, from 0, and their number.
    pub part: Option<(u32, u32)>,
    /// How often it was given back before, in `Shared` and `KeyShared` subscriptions. After too many attempts, send it to a dead-letter topic and acknowledge it here.
    pub redeliveries: u32,
    /// How often its subscription had gone to another place before.
    pub(super) seek_count: u64,
}
