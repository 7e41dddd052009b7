//! Subscription types and their ordering guarantees.

use folio_broker::{KeyShared, SubscriptionType};

use crate::payload;

/// The subscription type of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sharing {
    /// A single consumer receives all messages.
    Exclusive,
    /// One active consumer receives all messages while the others stand by.
    Failover,
    /// Messages are distributed among the consumers that have permits.
    Shared,
    /// Each key goes to one consumer at a time.
    KeyShared,
}

impl Sharing {
    /// The values of the `consumers.kind` setting.
    pub(crate) const NAMES: [(&'static str, Self); 4] = [
        ("exclusive", Self::Exclusive),
        ("failover", Self::Failover),
        ("shared", Self::Shared),
        ("key-shared", Self::KeyShared),
    ];

    /// Returns the name used in scenario files.
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(_, sharing)| *sharing == self).map_or("", |(name, _)| name)
    }

    /// Returns `true` if one consumer receives all messages in topic order.
    pub(crate) const fn gives_all_to_one(self) -> bool {
        matches!(self, Self::Exclusive | Self::Failover)
    }

    /// Returns `true` if messages with the same key are delivered in order.
    pub(crate) const fn keeps_keys_in_order(self) -> bool {
        !matches!(self, Self::Shared)
    }

    /// Returns the corresponding subscription type of the broker.
    pub(crate) fn kind(self) -> SubscriptionType {
        match self {
            Self::Exclusive => SubscriptionType::Exclusive,
            Self::Failover => SubscriptionType::Failover,
            Self::Shared => SubscriptionType::Shared,
            // `key_of` applies only to raw payloads. Pulsar entries carry the key in their metadata.
            Self::KeyShared => SubscriptionType::KeyShared(KeyShared::by(payload::key_of)),
        }
    }
}
