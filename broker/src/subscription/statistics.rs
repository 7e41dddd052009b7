//! Statistics of subscriptions and consumers.

use folio_ledger::Position;
use folio_sync::time::Clock;

use crate::dispatch::ConsumerState;
use crate::util::time::unix_millis;

/// A snapshot of a subscription's statistics. Counters start at 0 when the subscription is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct SubscriptionStatistics {
    /// Number of unacknowledged entries.
    pub backlog: u64,
    /// Number of acknowledgements not persisted, because they did not fit in the last cursor snapshot. These
    /// entries are redelivered after a restart.
    pub left_out: u64,
    /// Number of entries not yet read since the subscription was opened or last rewound.
    pub unread: u64,
    /// Number of entries delivered.
    pub delivered: u64,
    /// Number of entries queued for consumers that have no permits.
    pub held: u64,
    /// Number of times the cursor was rewound to redeliver all unacknowledged entries.
    pub rewinds: u64,
    /// Number of stale reads, whose entries were discarded because they were no longer needed on arrival.
    pub disowned_reads: u64,
    /// Number of failed reads.
    pub failed_reads: u64,
    /// Number of times the executor rejected the dispatcher, which is then resubmitted later.
    pub refusals: u64,
    /// Number of times the dispatcher paused the topic's writes, because it fell behind while its consumers
    /// had permits.
    pub write_pauses: u64,
    /// Number of entries that the [filter](crate::Subscription::with_filter) acknowledged without delivery.
    pub filtered: u64,
    /// Number of entries ignored in redelivery requests, because the requesting consumer did not hold them.
    pub ignored: u64,
    /// Number of entries discarded because they exceeded the message TTL.
    pub expired: u64,
    /// Number of entries discarded to meet the backlog quota.
    pub dropped: u64,
    /// Number of delayed entries that are not due yet.
    pub delayed: u64,
    /// Number of delivered but unacknowledged messages (`Shared` and `Key_Shared` only). May include messages
    /// acknowledged since the dispatcher last ran.
    pub unacked: u64,
    /// Total available permits of all consumers (`Shared` and `Key_Shared` only).
    pub permits: i64,
    /// Whether a read of new entries is in flight.
    pub is_reading: bool,
    /// Whether a replay of previously read entries is in flight.
    pub is_rereading: bool,
    /// Whether the subscription's or the broker's limit on unacknowledged messages pauses reading.
    pub is_blocked: bool,
    /// Number of reassigned key hashes whose previous consumer has unacknowledged messages (`Key_Shared` only).
    pub draining_hashes: u64,
    /// The position of the next entry to read.
    pub read_position: Position,
    /// When entries last expired, in milliseconds since the Unix epoch, or 0.
    pub last_expired_ms: u64,
    /// When the first unacknowledged position last advanced, in milliseconds since the Unix epoch, or 0.
    ///
    /// An advance by a consumer is dated when the statistics are next read or refreshed.
    pub last_advanced_ms: u64,
    /// The statistics of each attached consumer.
    pub consumers: Vec<ConsumerStatistics>,
}

/// A snapshot of a consumer's statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ConsumerStatistics {
    /// The consumer's name.
    pub name: String,
    /// Whether the consumer is eligible for messages, rather than a `Failover` standby.
    pub is_active: bool,
    /// Number of messages delivered to the consumer.
    pub delivered: u64,
    /// Number of unacknowledged messages whose redelivery the consumer has requested (`Shared` and `Key_Shared`
    /// only).
    pub redelivered: u64,
    /// The consumer's available permits, as last seen by the dispatcher.
    pub permits: i64,
    /// Number of panics in the consumer's callbacks. A batch whose callback panicked counts as delivered.
    pub panics: u64,
    /// Number of delivered but unacknowledged messages, as last seen by the dispatcher (`Shared` and
    /// `Key_Shared` only).
    pub unacked: u64,
    /// Whether the limit on the consumer's unacknowledged messages blocks delivery to it.
    pub is_blocked: bool,
    /// When the consumer last acknowledged anything, in milliseconds since the Unix epoch, or 0.
    ///
    /// An acknowledgement is dated when the statistics are next read.
    pub last_acked_ms: u64,
}

impl ConsumerStatistics {
    pub(super) fn of(consumer: &ConsumerState, clock: &dyn Clock) -> Self {
        Self {
            name: consumer.options.name.clone(),
            is_active: consumer.is_active(),
            delivered: consumer.delivered.get(),
            redelivered: consumer.redelivered.get(),
            permits: consumer.permits.get().cast_signed(),
            panics: consumer.panics.get(),
            unacked: consumer.unacked.get(),
            is_blocked: consumer.is_blocked(),
            last_acked_ms: consumer.date_ack(unix_millis(clock)),
        }
    }
}
