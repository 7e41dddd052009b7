//! Settings and errors of the client consumer.

use std::time::Duration;

use folio_ledger::{Position, ReadError};
use folio_sync::Arc;

use crate::consumer::Filter;
use crate::dispatch::ReaderEnd;
use crate::error::{Cause, CloseReason, Error, ErrorKind, SubscribeError, TopicError};
use crate::options::{ConsumerOptions, InitialPosition, SubscriptionOptions, SubscriptionType};

/// Settings of a [`Consumer`](super::Consumer).
#[derive(Clone, Debug)]
pub struct ConsumerSettings {
    /// Options of the subscription. They apply if it has no other consumers.
    pub subscription: SubscriptionOptions,
    /// Options of the consumer, such as its name and priority.
    pub consumer: ConsumerOptions,
    /// Size of the receiver queue, in messages. 0 is treated as 1. Defaults to 1,000.
    ///
    /// Prefetching also pauses at [16 MiB](super::ConsumerBuilder::queue_bytes).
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

/// Where a new subscription starts.
#[derive(Clone, Copy, Debug)]
pub(super) enum StartAt {
    Position(Position),
    /// A publish time, in milliseconds since the Unix epoch.
    Time(u64),
}

#[derive(Clone, Debug)]
pub(super) struct DeadLetterPolicy {
    pub(super) max_redeliveries: u32,
    pub(super) topic: Option<String>,
}

impl DeadLetterPolicy {
    pub(super) fn topic_name(&self, topic: &str, subscription: &str) -> String {
        self.topic.clone().unwrap_or_else(|| format!("{topic}-{subscription}-DLQ"))
    }
}

/// All settings of a consumer, including those that only the builder can set.
#[derive(Clone, Debug)]
pub(super) struct ConsumerConfig {
    pub(super) settings: ConsumerSettings,
    pub(super) max_queue_bytes: usize,
    /// Overrides the initial position in `settings`.
    pub(super) start: Option<StartAt>,
    pub(super) ack_timeout: Option<Duration>,
    pub(super) dead_letter: Option<DeadLetterPolicy>,
    pub(super) filter: Option<Filter>,
    /// Whether each message is acknowledged as it is received.
    pub(super) is_reader: bool,
    /// Set if a reader stops at the end of its topic.
    pub(super) end: Option<Arc<ReaderEnd>>,
    pub(super) is_compacted: bool,
    /// Whether the builder made the consumer. It then reports a permanent failure of its first subscribe
    /// attempt immediately, and also reports retryable failures that persist.
    pub(super) is_built: bool,
}

impl ConsumerConfig {
    pub(super) fn new(settings: ConsumerSettings) -> Self {
        Self {
            settings,
            max_queue_bytes: 16 << 20,
            start: None,
            ack_timeout: None,
            dead_letter: None,
            filter: None,
            is_reader: false,
            end: None,
            is_compacted: false,
            is_built: false,
        }
    }
}

/// The error returned when a [`Consumer`](super::Consumer) cannot receive.
///
/// After a storage error, the consumer keeps trying, so a later receive may succeed. Other errors are final.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReceiveError {
    /// The topic was terminated, and all its messages have been received.
    #[error("the topic is terminated, and all its messages have been received")]
    Ended,
    /// A reader has received all messages up to the end at which it [stops](super::ConsumerBuilder::stop_at_end).
    #[error("the reader has received all messages up to its end")]
    ReachedEnd,
    /// The consumer was closed and will not reconnect.
    #[error("{0}")]
    Closed(CloseReason),
    /// The consumer could not attach to the subscription.
    #[error("the consumer failed to subscribe: {0}")]
    Subscribe(SubscribeError),
    /// The topic could not be opened.
    #[error("the consumer failed to connect: {0}")]
    Topic(TopicError),
    /// The next messages could not be read, and the error is permanent or has lasted for 10 seconds.
    ///
    /// The read is retried. To get past a damaged entry, [seek](super::Consumer::seek).
    #[error("{0}")]
    Read(ReadError),
}

impl ReceiveError {
    /// Returns `true` if a new consumer with the same settings may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Closed(reason) => reason.is_retryable(),
            Self::Subscribe(error) => error.is_retryable(),
            Self::Topic(error) => error.is_retryable(),
            Self::Read(error) => error.is_retryable(),
            Self::Ended | Self::ReachedEnd => false,
        }
    }
}

impl Cause for ReceiveError {
    fn classify(&self) -> (ErrorKind, bool) {
        match self {
            Self::Ended | Self::ReachedEnd => (ErrorKind::Terminated, false),
            Self::Closed(reason) => (reason.kind(), reason.is_retryable()),
            Self::Subscribe(error) => error.classify(),
            Self::Topic(error) => error.classify(),
            Self::Read(error) => (ErrorKind::Storage, error.is_retryable()),
        }
    }
}

impl From<ReceiveError> for Error {
    fn from(error: ReceiveError) -> Self {
        Self::new(error)
    }
}
