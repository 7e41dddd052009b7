//! The consumers of a subscription, and which of them get messages.

use std::ops::RangeInclusive;

use folio_sync::Arc;

use super::ConsumerState;
use super::shared::MAX_SHARED_CONSUMERS;
use crate::error::{CloseReason, SubscribeError};
use crate::options::{KeyShared, SubscriptionOptions, SubscriptionType};
use crate::util::hash::murmur3_32;

/// What a subscription can do for consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscriptionPhase {
    Open,
    /// It goes to another place; who wants to join comes again.
    Seeking,
    Closed(CloseReason),
}

/// Who has joined.
pub(crate) struct Membership {
    /// Whoever asks for the subscription while nobody has joined decides.
    pub(crate) options: SubscriptionOptions,
    pub(crate) phase: SubscriptionPhase,
    pub(crate) consumers: Vec<Arc<ConsumerState>>,
    /// How often the last one has left.
    generation: u64,
}

/// Who has joined those who share messages.
pub(crate) struct MembershipUpdate {
    pub(crate) options: SubscriptionOptions,
    pub(crate) generation: u64,
    pub(crate) joined: Vec<Arc<ConsumerState>>,
}

/// How many places each consumer has on the ring.
const RING_POINTS: u32 = 100;

impl Membership {
    pub(crate) fn new(options: SubscriptionOptions) -> Self {
        Self { options, phase: SubscriptionPhase::Open, consumers: Vec::new(), generation: 0 }
    }

    /// Takes these options if nobody has joined, and refuses another kind if somebody has.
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

    /// How many there may be.
    pub(crate) fn max_consumers(&self) -> usize {
        let most = self.options.max_consumers.max(1);
        match self.options.kind {
            SubscriptionType::Exclusive => 1,
            SubscriptionType::Failover => most,
            SubscriptionType::Shared | SubscriptionType::KeyShared(_) => most.min(MAX_SHARED_CONSUMERS),
        }
    }

    /// Whether a consumer may have these hashes, if it is to have its own.
    pub(crate) fn accepts_hashes(&self, hashes: &[RangeInclusive<u16>]) -> bool {
        if !matches!(self.options.kind, SubscriptionType::KeyShared(KeyShared { is_sticky: true, .. })) {
            return true;
        }
        let taken = self.consumers.iter().flat_map(|member| &member.options.hashes);
        let mut all: Vec<_> = taken.chain(hashes).map(|range| (range.start(), range.end())).collect();
        all.sort_unstable();
        let are_apart = all.windows(2).all(|next| next[0].1 < next[1].0);
        are_apart && !hashes.is_empty() && !hashes.iter().any(RangeInclusive::is_empty)
    }

    /// What the dispatcher of those who share messages looks at.
    pub(crate) fn pending_update(&self) -> MembershipUpdate {
        // Those who have no seat yet are the last ones that have joined.
        let last =
            self.consumers.iter().rev().take_while(|member| member.is_shared && member.index().is_none());
        let mut joined: Vec<_> = last.filter(|member| !member.is_closed()).map(Arc::clone).collect();
        joined.reverse();
        MembershipUpdate { options: self.options, generation: self.generation, joined }
    }

    /// Whether nobody else has joined.
    pub(crate) fn is_alone(&self, member: &Arc<ConsumerState>) -> bool {
        self.consumers.iter().all(|other| Arc::ptr_eq(other, member))
    }

    /// A consumer has left.
    pub(crate) fn remove(&mut self, member: &Arc<ConsumerState>) {
        if let Some(at) = self.consumers.iter().position(|other| Arc::ptr_eq(other, member)) {
            self.consumers.remove(at);
            self.generation += u64::from(self.consumers.is_empty());
        }
    }

    /// All leave.
    pub(crate) fn remove_all(&mut self) -> Vec<Arc<ConsumerState>> {
        self.generation += 1;
        std::mem::take(&mut self.consumers)
    }

    /// Who gets all messages now, of this topic.
    pub(crate) fn active_consumer(&self, topic: &str) -> Option<Arc<ConsumerState>> {
        match self.options.kind {
            SubscriptionType::Exclusive => self.consumers.first().map(Arc::clone),
            SubscriptionType::Failover => self.failover_consumer(topic),
            SubscriptionType::Shared | SubscriptionType::KeyShared(_) => None,
        }
    }

    fn failover_consumer(&self, topic: &str) -> Option<Arc<ConsumerState>> {
        let priority = self.consumers.iter().map(|member| member.options.priority).min()?;
        let first = self.consumers.iter().filter(|member| member.options.priority == priority);
        let mut first: Vec<_> = first.collect();
        // Who joined first comes first of those with the same name.
        first.sort_by(|one, other| one.options.name.cmp(&other.options.name));
        let partition = topic.rsplit_once("-partition-").and_then(|(_, number)| number.parse::<usize>().ok());
        let chosen = if let Some(partition) = partition {
            partition % first.len()
        } else {
            let places = |(at, member): (usize, &&Arc<ConsumerState>)| {
                let name = member.options.name.clone();
                (0..RING_POINTS).map(move |place| (murmur3_32(format!("{name}{place}").as_bytes()), at))
            };
            let ring: Vec<_> = first.iter().enumerate().flat_map(places).collect();
            let topic = murmur3_32(topic.as_bytes());
            // The next place on the ring, which begins again behind the last one.
            let next = ring.iter().filter(|(place, _)| *place >= topic).min();
            next.or_else(|| ring.iter().min())?.1
        };
        first.get(chosen).map(|member| Arc::clone(member))
    }
}
