//! Settings of subscriptions and consumers.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::consumer::Filter;
use crate::error::SubscribeError;

/// How a subscription shares its messages out.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum SubscriptionType {
    /// There is one consumer, which gets all of them, in order; another one is refused.
    ///
    /// Nothing is read that it has no permits for, so nothing is held for it. It is alone in this subscription only: another one of the same topic has
    /// all messages, too.
    Exclusive,
    /// One consumer gets all of them, in order, and the others wait to take over.
    ///
    /// It is one of those with the lowest priority number: of a topic whose name ends with `-partition-` and a number, the one of this number, in the order of their names; of another topic, one
    /// that the hashes of the names choose.
    Failover,
    /// Several consumers share them: each message goes to one that has permits, in turns.
    ///
    /// What a consumer has not acknowledged comes again to others when it leaves, or when it [says so](crate::ConsumerHandle::redeliver_only). All parts of a message that was sent in several go to the same one.
    Shared,
    /// Several consumers share them, and each gets those of its own keys, in order, while they come and go.
    ///
    /// When a key is another consumer's than before, that one gets nothing of it until the one before has acknowledged all that it has, or left. Reading goes on while any of them has permits; what comes for others meanwhile is held, as much as
    /// [`max_held`](crate::SubscriptionOptions::max_held) and its like say.
    KeyShared(KeyShared),
}

impl SubscriptionType {
    /// Whether consumers of the one are consumers of the other.
    pub(crate) fn is_compatible_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::KeyShared(one), Self::KeyShared(other)) => {
                (one.is_sticky, one.is_ordered) == (other.is_sticky, other.is_ordered)
            }
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Whether several consumers get messages at a time.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(self, Self::Shared | Self::KeyShared(_))
    }
}

/// How consumers share keys.
#[derive(Clone, Copy, Debug)]
pub struct KeyShared {
    /// Finds the key in a payload, where payloads are [raw](crate::PayloadFormat::Raw). Entries say it themselves: their ordering key, or their partition key; without one each counts as having its own.
    pub key_of: KeyOf,
    /// Each consumer says which [hashes](ConsumerOptions::hashes) are its own; not by default: then all are split among those who are there, and as few as possible change hands when one comes or goes.
    pub is_sticky: bool,
    /// Whether the messages of a key come in order, to one consumer at a time, when it changes hands; true by default.
    pub is_ordered: bool,
}

impl KeyShared {
    /// By the keys that this finds in payloads.
    pub const fn by(key_of: KeyOf) -> Self {
        Self { key_of, is_sticky: false, is_ordered: true }
    }
}

impl Default for KeyShared {
    fn default() -> Self {
        Self::by(|payload| payload)
    }
}

/// Finds the key in a payload.
pub type KeyOf = fn(&[u8]) -> &[u8];

/// Where a subscription begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialPosition {
    /// With the first message of the topic that is still there.
    Earliest,
    /// With what is published from now on.
    Latest,
}

/// Settings of a subscription: those of whoever asks for it while it has no consumers, for as long as it has.
#[derive(Clone, Copy, Debug)]
pub struct SubscriptionOptions {
    /// How messages are shared out.
    pub kind: SubscriptionType,
    /// Where it begins if it is new.
    pub start: InitialPosition,
    /// Whether it outlives those who use it, and the process; true by default. One that does not has no name: whoever asks for one has another.
    pub is_durable: bool,
    /// How many messages are read at a time, at most; 500 by default, and at least 1. It is one after a read that failed, and doubled as reads succeed.
    pub read_batch: usize,
    /// How many bytes are read at a time, unless the first message alone has more; 5 MiB by default.
    pub max_read_bytes: u64,
    /// How many consumers there may be; any number by default, but that at most 65,000 share messages, and at least 1.
    pub max_consumers: usize,
    /// How many entries may wait for consumers without permits before nothing more is read; 20,000 by default, and at least 1.
    pub max_held: usize,
    /// The same for each consumer that there is; 2,000 by default, and at least 1.
    pub max_held_per_consumer: usize,
    /// How many bytes of payload may be held before nothing more is read; 64 MiB by default, and at least 1. One read more may be held beyond it.
    pub max_held_bytes: usize,
    /// How many messages a consumer that shares them may have and not have acknowledged before it gets nothing more; 50,000 by default, and at least 1. It goes on at half.
    pub max_unacked_per_consumer: u64,
    /// How many messages all consumers may have together before nothing more is read but what came before; 200,000 by default, and at least 1. Reading goes on below half.
    pub max_unacked: u64,
    /// How long before its time a delayed message may be delivered, so that several come with one look; 1 second by default. Who gets all messages gets those that are delayed at once.
    pub delay_tick: Duration,
    /// Whether a delayed message never comes before its time; not by default.
    pub is_delay_strict: bool,
    /// How many messages that are delayed alike are known before nothing more is read until the first of them is due; 50,000 by default, and at least 1.
    pub max_same_delay: usize,
    /// How many delayed messages are known, however they are delayed, before nothing more is read; a million by default, and at least 1.
    pub max_delayed: usize,
    /// Looks at each message before a consumer gets it, where they are shared; none by default.
    pub filter: Option<Filter>,
    /// How long a consumer waits before it takes over from another one, so that what that one acknowledges has its time; 1 second by default, and 0 for not at all.
    pub takeover_delay: Duration,
    /// How long after a read that failed it is repeated, unless permits or the like are a reason before; 15 seconds by default. Not 0.
    pub retry_first: Duration,
    /// How long at most, should it fail again: each time it is twice as long, until reads succeed; one minute by default. Not below the first.
    pub retry_most: Duration,
}

impl SubscriptionOptions {
    /// Of this kind, durable, from the first message on, otherwise as by default.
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
            is_delay_strict: false,
            max_same_delay: 50_000,
            max_delayed: 1_000_000,
            filter: None,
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

/// How a consumer joins a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsumerOptions {
    /// Its name. It need not be its own.
    pub name: String,
    /// Where others wait to take over, or share messages whatever their keys: only those with the lowest number are chosen from; of those who share, as long as one of them has permits.
    pub priority: i32,
    /// Its client's [epoch](crate::ConsumerHandle::redeliver).
    pub epoch: u64,
    /// The hashes that are its own, where each consumer [says so](KeyShared::is_sticky): the lower 16 bits of the key's `MurmurHash3`, and 1 for 0. What is nobody's waits.
    pub hashes: Vec<RangeInclusive<u16>>,
}

impl ConsumerOptions {
    /// Of this name.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }
}
