//! Settings of topics and brokers.

mod subscription;

use std::time::Duration;

use folio_ledger::{LedgerOptions, Policy};

use crate::error::OptionsError;

pub use self::subscription::{
    ConsumerOptions, InitialPosition, KeyOf, KeyShared, SubscriptionOptions, SubscriptionType,
};

/// What the payloads of a topic's messages are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PayloadFormat {
    /// Entries of [`folio_wire`], which say who published them, when, and how many messages they have.
    #[default]
    Entries,
    /// Anything. Each is one message, and nothing can be done that needs to know more, such as [deduplication](TopicOptions::deduplication).
    Raw,
}

/// How messages are recognised that were published before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deduplication {
    /// After so many entries the numbers of producers are kept, or after sixteen for each name if there are many; 1,000 by default. Entries behind are read again when the topic is opened.
    pub entries: u64,
    /// After so long they are kept, however few entries there are; 2 minutes by default.
    pub interval: Duration,
    /// How long a name is remembered by which nobody publishes; 6 hours by default.
    pub inactivity: Duration,
    /// How many names are remembered at most; 10,000 by default, at least 1, and fewer if they are long: all of them have some 24 KiB. A producer of another name is refused. One that has
    /// published nothing takes no room once it is gone.
    pub max_names: usize,
    /// Whether numbers whose record is damaged are made anew from the messages that are there; false by default: then the topic [is not opened](crate::TopicError::Cursor). Of a producer
    /// whose last messages have gone nothing is known then: what it publishes again is stored again.
    pub repair: bool,
}

impl Default for Deduplication {
    fn default() -> Self {
        Self {
            entries: 1_000,
            interval: Duration::from_secs(120),
            inactivity: Duration::from_secs(6 * 60 * 60),
            max_names: 10_000,
            repair: false,
        }
    }
}

/// What is done when a subscription has more to read than it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BacklogQuotaPolicy {
    /// Producers are [closed](crate::CloseReason::Quota), and who wants to publish waits until there is less.
    HoldProducers,
    /// Producers are closed, and who wants to publish is refused.
    RefuseProducers,
    /// The oldest messages that it has not acknowledged are let go.
    DropOldest,
}

/// How much a subscription may have to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogQuota {
    /// Bytes of payload from the first message on that is not acknowledged, as far as the ledger [knows](folio_ledger::ManagedLedger::bytes_from) them. What is acknowledged behind that one may count, too.
    pub bytes: u64,
    /// What is done if it has more. It is looked at every minute, and when somebody wants to publish.
    pub then: BacklogQuotaPolicy,
}

/// Settings of a topic; what it was opened with never changes.
#[derive(Clone, Debug)]
pub struct TopicOptions {
    /// Those of its ledger. Reads complete [inline](Policy::Inline) by default: a dispatcher has a thread of its own, and goes on there with what is cached. What comes behind a
    /// message that is not stored is [not stored either](LedgerOptions::stop_after_failure), whatever is said here.
    pub ledger: LedgerOptions,
    /// What its payloads are.
    pub contents: PayloadFormat,
    /// Whether messages are stored once that are published again; not by default. Those that are there when it is turned on are not known.
    pub deduplication: Option<Deduplication>,
    /// How large the payload of a message may be; 5 MiB by default, and no more than storage takes.
    pub max_message_bytes: usize,
    /// For how long, from when it is published, a message may be delayed; for any time by default.
    pub max_delay: Option<Duration>,
    /// How many messages a producer may have on their way before he is to [wait](crate::Backpressure::Wait); 1,000 by default. He goes on at half.
    pub max_pending_messages: u64,
    /// How many producers there may be; any number by default.
    pub max_producers: usize,
    /// How much may be published in a second before producers are to wait; any amount by default.
    pub publish_rate: PublishRate,
    /// How long subscriptions have messages before they are let go, from when they were published, as their producers say; for ever by default. It is looked at every minute. How long
    /// messages are kept that all subscriptions have acknowledged is [the ledger's business](LedgerOptions::retention_time).
    pub message_ttl: Option<Duration>,
    /// How much a subscription may have to read; any amount by default.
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
    /// Whether they can be.
    ///
    /// # Errors
    /// [`OptionsError`] with the first that cannot.
    pub fn validate(&self) -> Result<(), OptionsError> {
        self.ledger.validate().map_err(OptionsError::Ledger)?;
        if self.max_message_bytes == 0 || self.max_pending_messages == 0 || self.max_producers == 0 {
            return Err(OptionsError::Nothing);
        }
        if self.deduplication.is_some_and(|deduplication| deduplication.max_names == 0) {
            return Err(OptionsError::Nothing);
        }
        let reads = self.deduplication.is_some() || self.message_ttl.is_some() || self.max_delay.is_some();
        if self.contents == PayloadFormat::Raw && reads {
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
    /// Those of the topics that are opened from now on.
    pub topic: TopicOptions,
    /// How many bytes of payload may be on their way to storage, of all topics, before producers are to wait; none, the default, for any number. They go on at half. It is the broker's for good.
    pub max_publish_bytes: Option<u64>,
    /// How much may be published in a second to all topics; any amount by default. It is the broker's for good.
    pub publish_rate: PublishRate,
    /// How many messages consumers that share them may have and not have acknowledged, of all topics, before subscriptions that have more than 16 hundredths of that read nothing more but what came
    /// before; none, the default, for any number. They go on below half. It is the broker's for good.
    pub max_unacked: Option<u64>,
}

/// How much may be published in a second; 0 for any number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishRate {
    /// Messages.
    pub messages: u64,
    /// Bytes of payload.
    pub bytes: u64,
}
