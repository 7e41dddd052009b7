//! Tells without reading a span's table whether a change can have made the span worth collecting.

use super::table::Table;

/// The number of ledgers whose exact size is remembered for each span.
const LARGEST: usize = 8;

/// Lower bounds on what a span's ledgers still need of it.
pub(super) struct Usage {
    /// The ledgers that need the span.
    holders: usize,
    /// The bytes that can be deleted before less than half of the span is needed.
    margin: u64,
    /// The tags and sizes of the largest ledgers.
    largest: Vec<(u64, u64)>,
    /// No other ledger is larger than this.
    other_bytes: u64,
}

impl Usage {
    /// Summarizes the `live` sections of a span whose objects have slices of `stored_bytes`.
    pub(super) fn new(live: &Table, holders: usize, stored_bytes: u64) -> Self {
        let mut largest: Vec<_> =
            live.sections.iter().map(|section| (section.tag, section.bytes())).collect();
        largest.sort_unstable_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        let other_bytes = largest.get(LARGEST).map_or(0, |(_, bytes)| *bytes);
        largest.truncate(LARGEST);
        largest.shrink_to_fit();
        Self { holders, margin: live.bytes().saturating_sub(stored_bytes.div_ceil(2)), largest, other_bytes }
    }

    pub(super) const fn is_unused(&self) -> bool {
        self.holders == 0
    }

    /// Counts a ledger that was closed before the span, or `deleted`. Returns `true` if the span is due.
    pub(super) fn release(&mut self, deleted: Option<u64>) -> bool {
        let size =
            |tag| self.largest.iter().find(|known| known.0 == tag).map_or(self.other_bytes, |known| known.1);
        let margin = self.margin.checked_sub(deleted.map_or(0, size));
        (self.holders, self.margin) = (self.holders.saturating_sub(1), margin.unwrap_or(0));
        margin.is_none() || self.is_unused()
    }
}
