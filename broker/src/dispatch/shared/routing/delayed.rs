//! Tracks entries whose delivery time has not been reached.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use folio_ledger::Position;

use super::EntryInfo;

/// A min-heap of entries by delivery time, in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct DelayedEntries {
    heap: BinaryHeap<Reverse<(u64, Position, EntryInfo)>>,
    /// The latest delivery time added since the heap was last empty.
    latest: u64,
    /// Whether an entry, delayed or not, came out of delivery-time order since the heap was last empty.
    is_unordered: bool,
}

impl DelayedEntries {
    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    pub(crate) fn add(&mut self, due_ms: u64, position: Position, info: EntryInfo) {
        if self.heap.is_empty() {
            (self.latest, self.is_unordered) = (0, false);
        }
        self.is_unordered |= due_ms < self.latest;
        self.latest = self.latest.max(due_ms);
        self.heap.push(Reverse((due_ms, position, info)));
    }

    /// Records that an entry without a delay was read after the tracked ones.
    pub(crate) fn on_undelayed_entry(&mut self) {
        self.is_unordered = true;
    }

    /// Returns `true` if the entries were added in delivery-time order, as they are with a fixed delay.
    ///
    /// Unread entries are then likely to be due after these, and need not be read yet.
    pub(crate) fn is_in_order(&self) -> bool {
        !self.is_unordered
    }

    /// Returns the earliest delivery time, or `None` if there are no entries.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((due_ms, ..))| *due_ms)
    }

    /// Removes and returns the earliest entry if it is due by `cutoff_ms`. The caller must queue it.
    #[must_use]
    pub(crate) fn take_due(&mut self, cutoff_ms: u64) -> Option<(Position, EntryInfo)> {
        if self.next_due_ms()? > cutoff_ms {
            return None;
        }
        self.heap.pop().map(|Reverse((_, position, info))| (position, info))
    }

    /// Removes the entries whose position satisfies `matches`.
    pub(crate) fn remove_if(&mut self, matches: impl Fn(Position) -> bool) {
        self.heap.retain(|Reverse((_, position, _))| !matches(*position));
    }
}
