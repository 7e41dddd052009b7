//! Messages that are not to be delivered yet.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use folio_ledger::Position;

use super::EntryInfo;

/// Entries by the time from which on they may be delivered, in milliseconds since 1970.
#[derive(Debug, Default)]
pub(crate) struct DelayedEntries {
    heap: BinaryHeap<Reverse<(u64, Position, EntryInfo)>>,
    /// The latest time that was added.
    latest: u64,
    /// They were not added in the order of their times.
    is_unordered: bool,
}

impl DelayedEntries {
    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    pub(crate) fn add(&mut self, at_ms: u64, position: Position, facts: EntryInfo) {
        if self.heap.is_empty() {
            (self.latest, self.is_unordered) = (0, false);
        }
        self.is_unordered |= at_ms < self.latest;
        self.latest = self.latest.max(at_ms);
        self.heap.push(Reverse((at_ms, position, facts)));
    }

    /// Whether what comes next is due last, as where all have the same delay: then it need not be known yet.
    pub(crate) fn is_in_order(&self) -> bool {
        !self.is_unordered
    }

    /// When the first one is due.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((at, ..))| *at)
    }

    /// Takes one that is due by then: whoever has it gives it a place.
    #[must_use]
    pub(crate) fn take_due(&mut self, by_ms: u64) -> Option<(Position, EntryInfo)> {
        if self.next_due_ms()? > by_ms {
            return None;
        }
        self.heap.pop().map(|Reverse((_, position, facts))| (position, facts))
    }

    /// Forgets those before a position: they are done with.
    pub(crate) fn remove_before(&mut self, position: Position) {
        self.heap.retain(|Reverse((_, of, _))| *of >= position);
    }
}
