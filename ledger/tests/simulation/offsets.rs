//! Maps positions to offsets, which number a managed ledger's entries consecutively across its ledgers.

use std::collections::BTreeMap;

use folio_ledger::Position;

use super::ledger_record::ListedLedger;

/// The gap between the offsets of a deleted managed ledger and those of its successor with the same name.
const GAP: i64 = 1_000_000;

/// The first offset of a ledger and, if it is closed, its number of entries.
#[derive(Clone, Copy, Debug)]
struct Span {
    first: i64,
    entries: Option<i64>,
}

impl Span {
    fn contains(&self, offset: i64) -> bool {
        self.first <= offset && offset < self.first + self.entries.unwrap_or(GAP / 2)
    }
}

/// The offset ranges of all ledgers that a managed ledger has ever listed, by ledger ID.
#[derive(Debug, Default)]
pub(crate) struct OffsetMap {
    spans: BTreeMap<i64, Span>,
    /// Whether the managed ledger was deleted, so that the next ledger starts after a `GAP`.
    is_recreated: bool,
}

impl OffsetMap {
    /// Updates the map from a newly committed ledger list.
    pub(crate) fn update(&mut self, list: &[ListedLedger]) {
        let known = list.first().and_then(|listed| self.spans.get(&listed.ledger));
        let mut next = known.map_or_else(|| self.end(), |span| span.first);
        self.is_recreated &= list.is_empty();
        for ListedLedger { ledger, entries, closed } in list {
            let span = self.spans.entry(*ledger).or_insert(Span { first: next, entries: None });
            assert_eq!(span.first, next, "the first offset of ledger {ledger} changed");
            if *closed {
                let before = *span.entries.get_or_insert(*entries);
                assert_eq!(before, *entries, "the entry count of closed ledger {ledger} changed");
            } else {
                // A writer that does not know whether its close was committed may list the ledger as open
                // again.
                span.entries = None;
            }
            next += entries;
        }
        // Ledgers that the last listed one replaces, or that were dropped after it, were empty.
        let Some(ListedLedger { ledger, .. }) = list.last() else { return };
        let start = self.spans[ledger].first;
        let before = self.spans.range_mut(..ledger).rev().take_while(|(_, span)| span.first == start);
        before.for_each(|(_, span)| span.entries = Some(0));
        let after = self.spans.range_mut(ledger + 1..).filter(|(_, span)| span.first >= start);
        after.for_each(|(_, span)| span.entries = Some(0));
    }

    pub(crate) fn start_after_gap(&mut self) {
        self.is_recreated = true;
    }

    fn end(&self) -> i64 {
        let ends = self.spans.values().map(|span| span.first + span.entries.unwrap_or(0));
        let end = ends.max().unwrap_or(0);
        if self.is_recreated { end + GAP } else { end }
    }

    /// Returns the offset of the first existing or future entry at or after `position`.
    pub(crate) fn offset_of(&self, position: Position) -> i64 {
        if position == Position::EARLIEST {
            // Another owner may have created the name again with a lower ledger ID.
            return self.spans.values().map(|span| span.first).min().unwrap_or(i64::MAX);
        }

        match self.spans.range(position.ledger..).next() {
            Some((ledger, span)) if *ledger == position.ledger => {
                span.first.saturating_add(position.entry.max(0).min(span.entries.unwrap_or(i64::MAX)))
            }
            Some((_, next)) => next.first,
            None => i64::MAX,
        }
    }

    /// Returns the offset of the existing or future entry at exactly `position`.
    pub(crate) fn find(&self, position: Position) -> Option<i64> {
        let span = self.spans.get(&position.ledger)?;
        let offset = span.first.checked_add(position.entry)?;
        span.contains(offset).then_some(offset)
    }

    /// Returns the position of the entry at `offset`, or `LATEST` if no ledger covers it.
    pub(crate) fn position_of(&self, offset: i64) -> Position {
        let mut spans = self.spans.iter().rev();
        let span = spans.find(|(_, span)| span.first <= offset && span.entries != Some(0));
        let span = span.filter(|(_, span)| span.contains(offset));
        span.map_or(Position::LATEST, |(&ledger, span)| Position { ledger, entry: offset - span.first })
    }

    /// Returns the offset that follows the entry at `last`.
    pub(crate) fn offset_after(&self, last: Position) -> i64 {
        self.offset_of(last).saturating_add(i64::from(last.entry >= 0))
    }
}
