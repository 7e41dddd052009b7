//! Counts the redeliveries after *blanket* requests, which name no messages.
//!
//! Such a request also covers the messages that its client has only prefetched. If those counts lasted, a few consumers
//! that make the request and leave would turn them into dead letters unseen. So they end with their consumer, and are
//! never stored. Until then they do count, or a consumer that always fails in this way would never get past a message.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use folio_ledger::Position;

use super::routing::ConsumerIndex;

/// An estimate of the memory for one count, with the unused slots of its node.
const COUNT_BYTES: usize = 56;

/// For each entry and consumer, the number of that consumer's blanket requests that have covered the entry.
#[derive(Default)]
pub(super) struct BlanketCounts(BTreeMap<(Position, ConsumerIndex), u32>);

fn keys_of(position: Position) -> RangeInclusive<(Position, ConsumerIndex)> {
    (position, 0)..=(position, ConsumerIndex::MAX)
}

impl BlanketCounts {
    pub(super) fn memory_bytes(&self) -> usize {
        self.0.len() * COUNT_BYTES
    }

    /// Counts a request by `consumer`. Without `has_room`, this only raises a count that exists.
    pub(super) fn raise(&mut self, position: Position, consumer: ConsumerIndex, has_room: bool) {
        if let Some(count) = self.0.get_mut(&(position, consumer)) {
            *count = count.saturating_add(1);
        } else if has_room {
            self.0.insert((position, consumer), 1);
        }
    }

    /// Returns the sum of the counts of the entry at `position`.
    #[inline]
    pub(super) fn of(&self, position: Position) -> u32 {
        if self.0.is_empty() {
            return 0;
        }
        self.0.range(keys_of(position)).fold(0, |sum, (_, count)| sum.saturating_add(*count))
    }

    /// Forgets the entries that have been acknowledged.
    #[inline]
    pub(super) fn forget(&mut self, acked: &[Position]) {
        if self.0.is_empty() {
            return;
        }
        for &position in acked {
            self.0.extract_if(keys_of(position), |_, _| true).for_each(drop);
        }
    }

    /// Forgets the entries before `first_unacked`, which have expired or been skipped.
    pub(super) fn forget_before(&mut self, first_unacked: Position) {
        self.0 = self.0.split_off(&(first_unacked, 0));
    }

    /// Forgets the requests of the `departed` consumers, which must be sorted.
    pub(super) fn forget_consumers(&mut self, departed: &[ConsumerIndex]) {
        if !departed.is_empty() {
            self.0.retain(|(_, consumer), _| departed.binary_search(consumer).is_err());
        }
    }
}
