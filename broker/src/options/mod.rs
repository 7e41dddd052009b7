//! Settings of topics and brokers.

mod compaction;
mod delivery;
mod dispatch_rate;
mod policies;
mod remote;
mod subscription;
mod transaction;

use std::time::Duration;

use folio_ledger::storage::Capabilities;
use folio_ledger::{LedgerOptions, Policy};

use crate::error::OptionsError;
use crate::util::time::millis;

pub use self::compaction::CompactionOptions;
pub use self::delivery::DelayedDelivery;
pub(crate) use self::delivery::{DELIVERY_PROPERTY, DeliveryPolicies};
pub use self::dispatch_rate::DispatchRate;
pub(crate) use self::dispatch_rate::DispatchRates;
pub(crate) use self::policies::POLICIES_PROPERTY;
pub use self::policies::TopicPolicies;
pub use self::remote::RemoteOptions;
pub use self::subscription::{
    ConsumerOptions, InitialPosition, KeyOf, KeyShared, SubscriptionOptions, SubscriptionType,
};
pub use self::transaction::TransactionOptions;

/// The format of a topic's payloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PayloadFormat {
    /// Each payload is an encoded [`folio_wire::Entry`]. This is the default.
    ///
    /// Its metadata includes the producer name, the publish time and the number of messages.
    #[default]
    Entries,
    /// Each payload is one opaque message.
    ///
    /// Features that need metadata, such as [deduplication](TopicOptions::deduplication), are unavailable.
    Raw,
}

/// Settings for deduplication by producer name and sequence ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deduplication {
    /// Number of entries between snapshots of the producers' sequence IDs. Defaults to 1,000.
    ///
    /// If 16 entries per tracked name is more, that number is used. Entries after the last snapshot are
    /// replayed when the topic is opened.
    pub entries: u64,
    /// The interval between periodic snapshots, regardless of the number of entries. Defaults to 2 minutes.
    pub interval: Duration,
    /// How long the sequence ID of a name is retained while no producer uses the name. Defaults to 6 hours.
    pub inactivity: Duration,
    /// Maximum number of producer names to track. Must be greater than 0. Defaults to 10,000.
    ///
    /// At the limit, a new name replaces the least recently used ones that have no producer. Messages that are
    /// republished under those are stored again. A producer is rejected only if all names are connected.
    ///
    /// The names of all topics may take a quarter of the [memory budget](crate::BrokerBuilder::memory_budget). Beyond
    /// that, the topics with the most names forget some in the same way.
    pub max_names: usize,
    /// Whether to rebuild a damaged snapshot from the retained messages. Defaults to `false`.
    ///
    /// If `false`, opening the topic fails with [`TopicError::Cursor`](crate::TopicError::Cursor). A repair
    /// cannot recover the sequence ID of a producer whose messages have all been trimmed, so messages that it
    /// republishes are stored again.
    pub repair: bool,
}

impl Default for Deduplication {
    fn default() -> Self {
        Self {
            entries: 1_000,
            interval: Duration::from_secs(120),
            inactivity: Duration::from_hours(6),
            max_names: 10_000,
            repair: false,
        }
    }
}

/// The action to take when a subscription exceeds the backlog quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BacklogQuotaPolicy {
    /// [Closes](crate::CloseReason::Quota) all producers. New ones wait until the backlog is within the
    /// quota.
    HoldProducers,
    /// Closes all producers and rejects new ones.
    RefuseProducers,
    /// Drops the subscription's oldest unacknowledged messages.
    DropOldest,
}

/// A limit on the backlog of each durable subscription.
///
/// The quota is checked as messages are stored, so the backlog can exceed it only by the messages that were
/// in flight. With [`DropOldest`](BacklogQuotaPolicy::DropOldest), it can also be an eighth over the quota
/// for up to a minute. A chunked message may exceed the quota by up to twice its size, so that a consumer
/// can receive all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogQuota {
    /// Maximum number of payload bytes from the first unacknowledged message to the end of the topic.
    ///
    /// The size is an [estimate](folio_ledger::ManagedLedger::bytes_from), and may include individually
    /// acknowledged messages in that range.
    pub bytes: u64,
    /// The policy to apply when the quota is exceeded.
    pub then: BacklogQuotaPolicy,
}

/// A limit on the age of each durable subscription's first unacknowledged message.
///
/// The age runs from the publish time that the producer has set. It is checked at intervals of a tenth of the
/// limit, but of at least a second and at most a minute. Messages that open transactions withhold do not count,
/// and get the full age from their release on.
///
/// Set the quota with [`TopicPolicies::backlog_age_quota()`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BacklogAgeQuota {
    age_ms: u64,
    /// The policy to apply when the quota is exceeded.
    pub then: BacklogQuotaPolicy,
}

impl BacklogAgeQuota {
    /// Creates a quota that applies `then` to a backlog that is older than `age`. `Duration::MAX` means no limit.
    pub fn new(age: Duration, then: BacklogQuotaPolicy) -> Self {
        Self { age_ms: millis(age), then }
    }

    /// Returns the maximum age, in whole milliseconds.
    pub fn age(&self) -> Duration {
        if self.age_ms == u64::MAX { Duration::MAX } else { Duration::from_millis(self.age_ms) }
    }
}

/// Settings of a topic. [`TopicPolicies`] override some of them for one topic, even while it is open.
#[derive(Clone, Debug)]
pub struct TopicOptions {
    /// Settings of the topic's ledger.
    ///
    /// Read completion defaults to [`Policy::Inline`], so that a dispatcher handles cached entries on its own
    /// thread. The topic always enables [`stop_after_failure`](LedgerOptions::stop_after_failure), regardless
    /// of the value given here.
    pub ledger: LedgerOptions,
    /// The payload format. Defaults to [`PayloadFormat::Entries`].
    pub contents: PayloadFormat,
    /// Enables deduplication, which stores a republished message only once. Defaults to `None`.
    ///
    /// Duplicates of messages that were stored before it was enabled are not detected.
    pub deduplication: Option<Deduplication>,
    /// Maximum payload size in bytes. Must be greater than 0. Defaults to 5 MiB.
    ///
    /// The storage backend's entry size limit applies if it is lower. To raise that, see
    /// [`BrokerBuilder::allow_entry_bytes`](crate::BrokerBuilder::allow_entry_bytes).
    pub max_message_bytes: usize,
    /// Maximum delivery delay, measured from when the message is published. Defaults to `None` (no limit).
    pub max_delay: Option<Duration>,
    /// Number of in-flight publishes at which a producer is [paused](crate::Backpressure::Wait).
    ///
    /// The producer resumes at half of the limit. Must be greater than 0. Defaults to 1,000.
    pub max_pending_messages: u64,
    /// Maximum number of producers. Must be greater than 0. Defaults to no limit.
    pub max_producers: usize,
    /// The topic's publish rate above which producers are paused. Defaults to no limit.
    pub publish_rate: PublishRate,
    /// The age at which unacknowledged messages expire. Defaults to `None` (never).
    ///
    /// Age is measured from the publish time that the producer set, or from the delivery time if that is later. Nor
    /// does it count while an ordered [client consumer](crate::client::Consumer) waits for an earlier message.
    ///
    /// For messages that all subscriptions have acknowledged, see [`LedgerOptions::retention_time`].
    pub message_ttl: Option<Duration>,
    /// The limit on each durable subscription's backlog. Defaults to `None` (no limit).
    pub backlog_quota: Option<BacklogQuota>,
}

impl Default for TopicOptions {
    fn default() -> Self {
        Self {
            ledger: LedgerOptions { completion: Policy::Inline, ..LedgerOptions::default() },
            contents: PayloadFormat::Entries,
            deduplication: None,
            max_message_bytes: 5 << 20,
            max_delay: None,
            max_pending_messages: 1_000,
            max_producers: usize::MAX,
            publish_rate: PublishRate::default(),
            message_ttl: None,
            backlog_quota: None,
        }
    }
}

impl TopicOptions {
    /// Checks that the options are valid.
    ///
    /// # Errors
    ///
    /// Returns an [`OptionsError`] for the first invalid setting.
    pub fn validate(&self) -> Result<(), OptionsError> {
        self.ledger.validate().map_err(OptionsError::Ledger)?;
        if self.max_message_bytes == 0 || self.max_pending_messages == 0 || self.max_producers == 0 {
            return Err(OptionsError::Nothing);
        }
        if self.deduplication.is_some_and(|deduplication| deduplication.max_names == 0) {
            return Err(OptionsError::Nothing);
        }
        let needs_metadata =
            self.deduplication.is_some() || self.message_ttl.is_some() || self.max_delay.is_some();
        if self.contents == PayloadFormat::Raw && needs_metadata {
            return Err(OptionsError::RawContents);
        }
        Ok(())
    }
}

/// Settings of a broker.
///
/// ```
/// use folio_broker::{BrokerOptions, Deduplication, TopicOptions};
///
/// let deduplication = Deduplication { max_names: 100, ..Deduplication::default() };
/// let topic = TopicOptions { deduplication: Some(deduplication), ..TopicOptions::default() };
/// let options = BrokerOptions { topic, max_unacked: Some(200_000), ..BrokerOptions::default() };
/// assert_eq!(options.max_publish_bytes, None);
/// ```
#[derive(Clone, Debug, Default)]
pub struct BrokerOptions {
    /// Settings for newly opened topics. A change does not affect topics that are already open.
    pub topic: TopicOptions,
    /// Number of in-flight payload bytes, across all topics, above which producers are paused.
    ///
    /// They resume at half of the limit. The count includes what threads have reserved in advance: up to
    /// 1/512 of the limit each, and 1/8 in total. Defaults to `None`, which is 1/32 of the builder's memory
    /// budget, or no limit without one. See also [`set_max_publish_bytes`](crate::Broker::set_max_publish_bytes).
    pub max_publish_bytes: Option<u64>,
    /// The publish rate, across all topics, above which producers are paused.
    ///
    /// Defaults to no limit. See also [`set_publish_rate`](crate::Broker::set_publish_rate).
    pub publish_rate: PublishRate,
    /// The limit on unacknowledged messages across all Shared and `Key_Shared` subscriptions.
    ///
    /// When it is reached, subscriptions that have more than 16% of the limit stop reading new entries.
    /// Redeliveries continue. A subscription resumes when the total falls below half of the limit, or its own
    /// count falls to 16%.
    ///
    /// Cannot be changed on a running broker. Defaults to `None` (no limit).
    pub max_unacked: Option<u64>,
}

/// The value of [`TopicOptions::max_pending_messages`] for a log store with a high latency.
const WIDE_MAX_PENDING_MESSAGES: u64 = 100_000;

impl BrokerOptions {
    /// Returns the options with the default publish limits replaced by ones that suit `log`.
    ///
    /// If the store has a byte limit in its [append window](Capabilities::with_append_window), its latency is
    /// high, and 1,000 messages in flight would throttle a producer. `max_pending_messages` then becomes
    /// 100,000, and `max_publish_bytes` twice the window, which bounds memory during an outage. Settings that
    /// were changed from the defaults are kept.
    #[must_use]
    pub fn tuned_for_log(mut self, log: &Capabilities) -> Self {
        if log.max_in_flight_bytes != usize::MAX {
            self.max_publish_bytes.get_or_insert((log.max_in_flight_bytes as u64).saturating_mul(2));
            if self.topic.max_pending_messages == TopicOptions::default().max_pending_messages {
                self.topic.max_pending_messages = WIDE_MAX_PENDING_MESSAGES;
            }
        }
        self
    }
}

/// A limit on the average publish rate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishRate {
    /// Maximum number of messages per second. Defaults to 0, which means no limit.
    pub messages: u64,
    /// Maximum number of payload bytes per second. Defaults to 0, which means no limit.
    pub bytes: u64,
}
