//! The causes that keep a subscription, a topic's producers or a remote from advancing.

use std::time::Duration;

use folio_ledger::{AppendError, Position, ReadError};
use folio_sync::time::Instant;

use crate::options::{BacklogAgeQuota, BacklogQuota, DispatchRate, PublishRate};

/// How long a wait that also occurs in healthy traffic must last to count as a stall.
pub(crate) const STALL_AFTER: Duration = Duration::from_secs(2);
/// How long a rate limit is reported after its last wait has ended, which bridges the time between two waits.
const THROTTLE_GRACE: Duration = Duration::from_secs(1);

/// Returns until when a rate limit is reported, if it imposes a `wait` from `now` on.
pub(crate) fn throttled_until(now: Instant, wait: Duration) -> Instant {
    let nanos = wait.saturating_add(THROTTLE_GRACE).as_nanos().try_into().unwrap_or(u64::MAX);
    Instant::from_nanos(now.as_nanos().saturating_add(nanos))
}

/// A reason why a subscription, a topic's producers or a remote are not advancing, or are slowed by a limit.
///
/// See [`Subscription::stalls`](crate::Subscription::stalls), [`Topic::publish_stalls`](crate::Topic::publish_stalls)
/// and [`RemoteStatus::stall`](crate::RemoteStatus::stall). A wait that also occurs in healthy traffic, such as that
/// for permits, counts only once it has lasted for 2 seconds.
///
/// A variant describes one consumer, key, producer or transaction, and counts the `others` to which it also applies.
/// `unacked` counts messages in `Shared` and `Key_Shared` subscriptions, and entries in the other types. `idle` is
/// a lower bound on the time since the consumer last received or acknowledged anything.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum StallCause {
    /// The subscription has no consumer.
    NoConsumer,
    /// The next active consumer of a Failover subscription waits for the takeover `delay`.
    #[non_exhaustive]
    FailoverDelay { delay: Duration },
    /// Entries wait for a `consumer` that has no permits.
    #[non_exhaustive]
    NoPermits { consumer: String, unacked: u64, idle: Duration, others: usize },
    /// Entries wait for a `consumer` that has not finished writing an earlier delivery.
    #[non_exhaustive]
    ConsumerNotWritable { consumer: String, idle: Duration, others: usize },
    /// Entries wait for a `consumer` that has reached the `limit` on its unacknowledged messages.
    #[non_exhaustive]
    ConsumerUnackedLimit { consumer: String, unacked: u64, limit: u64, others: usize },
    /// The subscription has reached the `limit` on its unacknowledged messages.
    #[non_exhaustive]
    SubscriptionUnackedLimit { unacked: u64, limit: u64 },
    /// The broker has reached its `limit` on unacknowledged messages, and the subscription has a large share.
    #[non_exhaustive]
    BrokerUnackedLimit { unacked: u64, limit: u64 },
    /// A `consumer` does not acknowledge what it has received. Here, `idle` ignores deliveries.
    /// While the subscription still delivers, this counts after 10 seconds.
    ///
    /// `first` is the subscription's first unacknowledged entry.
    #[non_exhaustive]
    Unacknowledged { consumer: String, unacked: u64, first: Position, idle: Duration, others: usize },
    /// The entry at `position` waits for its `owner`, because the hash's previous `holder` has not acknowledged
    /// the entry at `held`.
    #[non_exhaustive]
    KeyDraining {
        hash: u16,
        position: Position,
        owner: String,
        holder: String,
        held: Position,
        others: usize,
    },
    /// No consumer's range has the `hash` of the entry at `position`. `entries` counts all such entries.
    #[non_exhaustive]
    KeyWithoutConsumer { hash: u16, position: Position, entries: usize },
    /// The entry at `position` is the first of the `entries` that wait for a `consumer` that cannot take them.
    #[non_exhaustive]
    KeyConsumerFull { hash: u16, position: Position, consumer: String, entries: usize, others: usize },
    /// Reading is paused for all keys, because too many `entries` wait for their consumers.
    #[non_exhaustive]
    KeyQueueFull { entries: u64 },
    /// A number of `entries` are delayed, the earliest until `next_due_ms` after the Unix epoch.
    ///
    /// With `pauses_reading`, no later entry is read. Either too many entries are delayed, or an Exclusive or Failover
    /// consumer waits for the one entry that is counted.
    #[non_exhaustive]
    Delayed { entries: u64, next_due_ms: u64, pauses_reading: bool },
    /// Delivery waits for the topic's dispatch `rate` if `is_topic_wide`, and otherwise for the subscription's.
    #[non_exhaustive]
    DispatchRate { rate: DispatchRate, is_topic_wide: bool },
    /// The open transaction `id` withholds the entries from `first` on.
    #[non_exhaustive]
    OpenTransaction { id: u64, first: Position },
    /// The open transaction `id` has acknowledged messages, which remain in the backlog until it commits.
    #[non_exhaustive]
    PendingAcks { id: u64, others: usize },
    /// The last read failed with `error`, and is retried.
    #[non_exhaustive]
    ReadFailed { error: ReadError },
    /// A read has been in flight for `elapsed`.
    #[non_exhaustive]
    SlowRead { elapsed: Duration },
    /// The topic is terminated.
    Terminated,
    /// The `subscription` with the largest backlog exceeds the `quota`. `bytes` is the size of its backlog.
    #[non_exhaustive]
    BacklogQuota { quota: BacklogQuota, subscription: String, bytes: u64 },
    /// Producers are paused by the broker's publish `rate` if `is_broker_wide`, and otherwise by the topic's.
    #[non_exhaustive]
    PublishRate { rate: PublishRate, is_broker_wide: bool },
    /// Producers are paused, because the broker has reached its `limit` on the bytes in flight to storage.
    #[non_exhaustive]
    PublishBufferFull { limit: u64 },
    /// A `producer`, which may have no name yet, waits for exclusive access until `holder` has closed.
    #[non_exhaustive]
    WaitingForExclusive { producer: Option<String>, holder: String, others: usize },
    /// An append failed with `error` in the last minute, and none has succeeded since.
    #[non_exhaustive]
    WriteFailed { error: AppendError },
    /// No publish has been stored for `elapsed`. `pending` counts the publishes in flight.
    #[non_exhaustive]
    SlowWrite { pending: u64, elapsed: Duration },
    /// The replicator waits for the remote's [rate](crate::RemoteOptions::rate).
    ReplicationRate,
    /// The remote has acknowledged none of the entries in flight for `elapsed`.
    #[non_exhaustive]
    RemoteUnresponsive { elapsed: Duration },
    /// The `subscription` with the oldest backlog exceeds the `quota`.
    #[non_exhaustive]
    BacklogAgeQuota { quota: BacklogAgeQuota, subscription: String },
}
