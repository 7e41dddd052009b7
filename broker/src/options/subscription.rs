//! Settings of subscriptions and consumers.

use std::ops::RangeInclusive;
use std::time::Duration;

use folio_ledger::Position;

use crate::error::SubscribeError;

/// Determines how a subscription distributes messages among its consumers.
///
/// Shared and `Key_Shared` subscriptions hold a delayed message until it is due, and deliver later messages
/// meanwhile. In the other types, a [client consumer](crate::client::Consumer) waits for it, and receives the later
/// messages after it. A reader, and an ordered [callback consumer](crate::Consumer), receive it at once.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum SubscriptionType {
    /// A single consumer receives all messages in order. Additional consumers are rejected.
    ///
    /// Entries are read only while the consumer has permits, so none are queued for it. Other subscriptions
    /// of the topic still receive all messages.
    Exclusive,
    /// One active consumer receives all messages in order, and the others stand by to take over.
    ///
    /// The candidates are the consumers with the lowest [`priority`](ConsumerOptions::priority) value, sorted
    /// by name. If the topic's name ends in `-partition-N`, the active one has index `N` modulo the number of
    /// candidates. Otherwise it is selected by consistent hashing of the topic and consumer names, which a broker
    /// can also [use for partitions](crate::BrokerBuilder::hash_failover_partitions).
    Failover,
    /// Messages are distributed round-robin among the consumers that have permits.
    ///
    /// A consumer's unacknowledged messages are redelivered when it closes or [requests
    /// redelivery](crate::ConsumerHandle::redeliver_only). All chunks of a chunked message go to the same
    /// consumer.
    Shared,
    /// Messages are distributed by key, and stay in order for each key as consumers join and leave.
    ///
    /// When a key is reassigned, its new consumer receives no messages with it until the previous consumer
    /// has acknowledged those that it received, requested their redelivery, or closed.
    ///
    /// Reading continues while any consumer has permits. Entries for the other consumers are queued, up to
    /// [`max_held`](SubscriptionOptions::max_held) and the related limits.
    KeyShared(KeyShared),
}

impl SubscriptionType {
    /// Returns `true` if consumers of both types can use a subscription at the same time.
    pub fn is_compatible_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::KeyShared(one), Self::KeyShared(other)) => {
                (one.is_sticky, one.is_ordered) == (other.is_sticky, other.is_ordered)
            }
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Returns `true` for Shared and `Key_Shared`, which deliver to several consumers at a time.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self, Self::Shared | Self::KeyShared(_))
    }
}

/// The policy of a `Key_Shared` subscription.
#[derive(Clone, Copy, Debug)]
pub struct KeyShared {
    /// Extracts the key from a [raw](crate::PayloadFormat::Raw) payload. Defaults to the whole payload.
    ///
    /// Not used for encoded entries. Their key is the ordering key, else the partition key, else the producer
    /// name and sequence ID.
    pub key_of: KeyOf,
    /// Whether each consumer declares its own [hash ranges](ConsumerOptions::hashes). Defaults to `false`.
    ///
    /// If `false`, consistent hashing divides the keys among the consumers, and moves as few as possible when
    /// a consumer joins or leaves. A broker can [split ranges](crate::BrokerBuilder::split_hash_ranges) instead.
    pub is_sticky: bool,
    /// Whether a key's messages stay in order, with one consumer at a time, when the key is reassigned.
    /// Defaults to `true`.
    pub is_ordered: bool,
}

impl KeyShared {
    /// Returns an ordered, non-sticky policy that extracts keys from raw payloads with `key_of`.
    pub const fn by(key_of: KeyOf) -> Self {
        Self { key_of, is_sticky: false, is_ordered: true }
    }
}

impl Default for KeyShared {
    fn default() -> Self {
        Self::by(|payload| payload)
    }
}

/// A function that returns the key of a raw payload.
pub type KeyOf = fn(&[u8]) -> &[u8];

/// The position at which a new subscription or remote starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialPosition {
    /// The oldest message that the topic retains.
    Earliest,
    /// The next message to be published.
    Latest,
}

impl InitialPosition {
    pub(crate) const fn position(self) -> Position {
        match self {
            Self::Earliest => Position::EARLIEST,
            Self::Latest => Position::LATEST,
        }
    }
}

/// Settings of a subscription.
///
/// A subscription adopts the options of a request only while it has no consumers. They then apply for as long
/// as it has any.
///
/// The limits on queued, unacknowledged and delayed messages apply only to Shared and `Key_Shared`
/// subscriptions. For `read_batch` and all `max_*` limits, 0 is treated as 1.
#[derive(Clone, Copy, Debug)]
pub struct SubscriptionOptions {
    /// The subscription type.
    pub kind: SubscriptionType,
    /// The position at which the subscription starts if it is new. Defaults to [`InitialPosition::Earliest`].
    pub start: InitialPosition,
    /// Whether the subscription is persisted, and so outlives its handles and the process. Defaults to
    /// `true`.
    ///
    /// A non-durable subscription is not looked up by name, so each request creates a separate one.
    pub is_durable: bool,
    /// Maximum number of entries per read. Defaults to 500.
    ///
    /// After a failed read, the batch size drops to 1 and doubles with each successful read.
    pub read_batch: usize,
    /// Maximum number of bytes per read, unless the first entry alone is larger. Defaults to 5 MiB.
    pub max_read_bytes: u64,
    /// Maximum number of consumers. Defaults to no limit.
    ///
    /// Shared and `Key_Shared` subscriptions never allow more than 65,000, and Exclusive ones allow one.
    pub max_consumers: usize,
    /// Number of entries queued for delivery at which reading pauses. Defaults to 20,000.
    ///
    /// Entries are queued while their consumer cannot receive them, for example because it has no permits.
    pub max_held: usize,
    /// Number of queued entries per consumer at which reading pauses. Defaults to 2,000.
    ///
    /// The value is multiplied by the number of consumers and compared with the total of queued entries.
    pub max_held_per_consumer: usize,
    /// Number of payload bytes that queued entries may retain. Defaults to 64 MiB.
    ///
    /// Further entries are queued by position, and are read again when their consumer can receive them. Such a read
    /// can exceed the limit until it is delivered.
    pub max_held_bytes: usize,
    /// Number of unacknowledged messages at which delivery to a consumer pauses. Defaults to 50,000.
    ///
    /// Delivery resumes at half of the limit.
    pub max_unacked_per_consumer: u64,
    /// Number of unacknowledged messages, across all consumers, at which reading pauses. Defaults to 200,000.
    ///
    /// Redeliveries continue. Reading resumes below half of the limit.
    pub max_unacked: u64,
    /// How early a delayed message may be delivered if `is_delay_strict` is `false`, so that one wake-up serves
    /// several. Defaults to 1 second.
    pub delay_tick: Duration,
    /// Whether to ignore `delay_tick` and never deliver a delayed message early. Defaults to `true`.
    pub is_delay_strict: bool,
    /// Number of delayed entries at which reading pauses if they appear to have a fixed delay. Defaults to no
    /// limit.
    ///
    /// The limit applies while their delivery times ascend and no undelayed message is among them. It saves
    /// memory on a topic whose messages all have the same delay. On any other topic, it can hold back later
    /// messages that are due.
    pub max_same_delay: usize,
    /// Number of delayed entries at which reading pauses, whatever their delays. Defaults to 1,000,000.
    pub max_delayed: usize,
    /// The delay before another consumer of a Failover subscription becomes active. Defaults to 1 second.
    ///
    /// It gives the previous consumer's acknowledgements time to arrive. Zero disables the delay.
    pub takeover_delay: Duration,
    /// The initial backoff after a failed read. Must be greater than 0. Defaults to 15 seconds.
    ///
    /// An event such as new permits triggers an earlier retry.
    pub retry_first: Duration,
    /// The maximum backoff after a failed read. Must be at least `retry_first`. Defaults to 1 minute.
    ///
    /// The backoff doubles while reads fail, and halves with each successful read.
    pub retry_most: Duration,
}

impl SubscriptionOptions {
    /// Returns the default options for type `kind`: a durable subscription from the earliest message.
    pub const fn new(kind: SubscriptionType) -> Self {
        Self {
            kind,
            start: InitialPosition::Earliest,
            is_durable: true,
            read_batch: 500,
            max_read_bytes: 5 << 20,
            max_consumers: usize::MAX,
            max_held: 20_000,
            max_held_per_consumer: 2_000,
            max_held_bytes: 64 << 20,
            max_unacked_per_consumer: 50_000,
            max_unacked: 200_000,
            delay_tick: Duration::from_secs(1),
            is_delay_strict: true,
            max_same_delay: usize::MAX,
            max_delayed: 1_000_000,
            takeover_delay: Duration::from_secs(1),
            retry_first: Duration::from_secs(15),
            retry_most: Duration::from_secs(60),
        }
    }

    pub(crate) fn validate(&self) -> Result<(), SubscribeError> {
        if self.retry_first.is_zero() || self.retry_most < self.retry_first {
            return Err(SubscribeError::RetryDelays);
        }
        Ok(())
    }
}

/// Settings of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerOptions {
    /// The consumer's name, which need not be unique. Defaults to the empty string.
    pub name: String,
    /// The priority level in a Failover or Shared subscription. Lower values come first. Defaults to 0.
    ///
    /// Failover selects the active consumer from the lowest level. Shared delivers to a higher level only
    /// while no consumer at a lower level can receive messages.
    pub priority: i32,
    /// The initial consumer [epoch](crate::ConsumerHandle::redeliver). Defaults to 0.
    pub epoch: u64,
    /// The hash ranges that the consumer owns in a [sticky](KeyShared::is_sticky) subscription. Defaults to
    /// none.
    ///
    /// A key's hash is the low 16 bits of its `MurmurHash3`, with 0 replaced by 1. Entries whose hash has no
    /// owner stay queued.
    pub hashes: Vec<RangeInclusive<u16>>,
}

impl ConsumerOptions {
    /// Returns the default options with the given name.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}
