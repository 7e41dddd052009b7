//! Tracks the consumers of a subscription and selects the active one.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use folio_sync::Arc;

use super::shared::MAX_SHARED_CONSUMERS;
use super::{ConsumerSelection, ConsumerState};
use crate::error::{CloseReason, SubscribeError};
use crate::options::{KeyShared, SubscriptionOptions, SubscriptionType};
use crate::util::hash::murmur3_32;

/// The lifecycle phase of a subscription, which determines whether consumers can join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionPhase {
    Open,
    /// A seek is in progress. New consumers are rejected and must retry.
    Seeking,
    Closed(CloseReason),
}

/// The consumers of a subscription, in the order in which they joined.
pub(crate) struct Membership {
    /// Replaced whenever the subscription is requested while it has no consumers.
    pub(crate) options: SubscriptionOptions,
    pub(crate) phase: SubscriptionPhase,
    pub(crate) consumers: Vec<Arc<ConsumerState>>,
    /// Whether a client consumer has joined since the subscription last had no consumers.
    pub(super) has_clients: bool,
    /// Incremented each time the subscription loses all of its consumers.
    generation: u64,
}

/// The current options and generation, and the consumers that a shared dispatcher must attach.
pub(crate) struct MembershipUpdate {
    pub(crate) options: SubscriptionOptions,
    pub(crate) generation: u64,
    pub(super) has_clients: bool,
    pub(crate) joined: Vec<Arc<ConsumerState>>,
}

/// Number of points that each consumer has on the Failover hash ring.
const RING_POINTS: u32 = 100;

impl Membership {
    pub(crate) fn new(options: SubscriptionOptions) -> Self {
        Self {
            options,
            phase: SubscriptionPhase::Open,
            consumers: Vec::new(),
            has_clients: false,
            generation: 0,
        }
    }

    /// Adopts `options` if there are no consumers. Otherwise, fails if their type is incompatible.
    pub(crate) fn adopt_options(
        &mut self,
        options: Option<&SubscriptionOptions>,
    ) -> Result<(), SubscribeError> {
        let Some(options) = options else { return Ok(()) };
        if self.consumers.is_empty() {
            self.options = *options;
        }
        if self.options.kind.is_compatible_with(&options.kind) {
            Ok(())
        } else {
            Err(SubscribeError::OtherKind)
        }
    }

    /// Returns the consumer limit for the subscription's type and options.
    pub(crate) fn max_consumers(&self) -> usize {
        let max = self.options.max_consumers.max(1);
        match self.options.kind {
            SubscriptionType::Exclusive => 1,
            SubscriptionType::Failover => max,
            SubscriptionType::Shared | SubscriptionType::KeyShared(_) => max.min(MAX_SHARED_CONSUMERS),
        }
    }

    /// Returns `true` if a consumer may join with `hashes`.
    ///
    /// A sticky `Key_Shared` subscription requires at least one range, and no empty or overlapping ranges.
    pub(crate) fn accepts_hashes(&self, hashes: &[RangeInclusive<u16>]) -> bool {
        if !matches!(self.options.kind, SubscriptionType::KeyShared(KeyShared { is_sticky: true, .. })) {
            return true;
        }
        let taken = self.consumers.iter().flat_map(|consumer| &consumer.options.hashes);
        let mut ranges: Vec<_> = taken.chain(hashes).map(|range| (range.start(), range.end())).collect();
        ranges.sort_unstable();
        let are_disjoint = ranges.windows(2).all(|pair| pair[0].1 < pair[1].0);
        are_disjoint && !hashes.is_empty() && !hashes.iter().any(RangeInclusive::is_empty)
    }

    /// Returns the membership changes for a shared dispatcher to apply.
    pub(crate) fn pending_update(&self) -> MembershipUpdate {
        // Consumers without an index joined last, so they are at the end of the list.
        let unattached = self
            .consumers
            .iter()
            .rev()
            .take_while(|consumer| consumer.is_shared && consumer.index().is_none());
        let mut joined: Vec<_> =
            unattached.filter(|consumer| !consumer.is_closed()).map(Arc::clone).collect();
        joined.reverse();
        MembershipUpdate {
            options: self.options,
            generation: self.generation,
            has_clients: self.has_clients,
            joined,
        }
    }

    /// Returns `true` if the subscription has no consumer other than `consumer`.
    pub(crate) fn is_alone(&self, consumer: &Arc<ConsumerState>) -> bool {
        self.consumers.iter().all(|other| Arc::ptr_eq(other, consumer))
    }

    /// Adds a consumer that the caller has admitted.
    pub(crate) fn add(&mut self, consumer: &Arc<ConsumerState>) {
        self.has_clients = consumer.embedded.is_some() || self.has_clients && !self.consumers.is_empty();
        self.consumers.push(Arc::clone(consumer));
    }

    /// Removes `consumer`, and starts a new generation if it was the last one.
    pub(crate) fn remove(&mut self, consumer: &Arc<ConsumerState>) {
        if let Some(index) = self.consumers.iter().position(|other| Arc::ptr_eq(other, consumer)) {
            self.consumers.remove(index);
            self.generation += u64::from(self.consumers.is_empty());
        }
    }

    /// Removes and returns all consumers, and starts a new generation.
    pub(crate) fn remove_all(&mut self) -> Vec<Arc<ConsumerState>> {
        self.generation += 1;
        std::mem::take(&mut self.consumers)
    }

    /// Returns the consumer that should be active, or `None` if there is none or the type is shared.
    pub(crate) fn active_consumer(
        &self,
        topic: &str,
        selection: ConsumerSelection,
    ) -> Option<Arc<ConsumerState>> {
        match self.options.kind {
            SubscriptionType::Exclusive => self.consumers.first().map(Arc::clone),
            SubscriptionType::Failover => self.failover_consumer(topic, selection),
            SubscriptionType::Shared | SubscriptionType::KeyShared(_) => None,
        }
    }

    fn failover_consumer(&self, topic: &str, selection: ConsumerSelection) -> Option<Arc<ConsumerState>> {
        let priority = self.consumers.iter().map(|consumer| consumer.options.priority).min()?;
        let candidates = self.consumers.iter().filter(|consumer| consumer.options.priority == priority);
        let partition = topic.rsplit_once("-partition-").and_then(|(_, number)| number.parse::<usize>().ok());
        if let Some(partition) = partition
            && !selection.hashes_partitions
        {
            // Consumers with the same name stay in join order.
            let mut candidates: Vec<_> = candidates.enumerate().collect();
            let index = partition % candidates.len();
            let (_, (_, selected), _) = candidates.select_nth_unstable_by(index, |left, right| {
                (&left.1.options.name, left.0).cmp(&(&right.1.options.name, right.0))
            });
            return Some(Arc::clone(selected));
        }

        // If points collide, the last name gets them. Of consumers with the same name, the first to join does.
        let topic_hash = ring_hash(&full_name(topic));
        let rank = |consumer: &'_ Arc<ConsumerState>| {
            *consumer.ring_distance.get_or_init(|| ring_distance(&consumer.options.name, topic_hash))
        };
        candidates.min_by_key(|&consumer| (rank(consumer), Reverse(&consumer.options.name))).map(Arc::clone)
    }
}

/// Returns the distance from `topic_hash` to the next point of the consumer `name`, around the end of the ring.
fn ring_distance(name: &str, topic_hash: u32) -> u32 {
    let points = (0..RING_POINTS).map(|point| ring_hash(&format!("{name}{point}")));
    points.map(|point| point.wrapping_sub(topic_hash)).min().unwrap_or(u32::MAX)
}

/// Returns the hash of `text` on the Failover ring. Like Pulsar's, it has no sign bit.
fn ring_hash(text: &str) -> u32 {
    murmur3_32(text.as_bytes()) & 0x7fff_ffff
}

/// Expands a short topic name as Pulsar does, so that both select the same consumer.
fn full_name(topic: &str) -> String {
    match (topic.contains("://"), topic.contains('/')) {
        (true, _) => topic.to_owned(),
        (false, true) => format!("persistent://{topic}"),
        (false, false) => format!("persistent://public/default/{topic}"),
    }
}
