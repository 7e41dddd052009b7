//! Positions, the keys of their pages, and the conversion of range bounds to inclusive spans.

use std::ops::{Bound, RangeBounds};

use crate::bits::between;
use crate::size::{PAGE_BITS, PAGE_SLOTS};

/// The position of an entry, as `(ledger ID, entry ID)`. All values are valid, including negative ones.
pub type Position = (i64, i64);

/// Identifies a page by its ledger and page number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PageKey {
    pub(crate) ledger: i64,
    /// The entry ID shifted right by `PAGE_BITS`. Negative for negative entry IDs.
    pub(crate) number: i64,
}

impl PageKey {
    /// Splits a position into its page key and slot.
    #[inline]
    #[expect(clippy::cast_possible_truncation, reason = "a slot has only a few bits")]
    pub(crate) fn of((ledger, entry): Position) -> (Self, u32) {
        (Self { ledger, number: entry >> PAGE_BITS }, (entry.cast_unsigned() % u64::from(PAGE_SLOTS)) as u32)
    }

    /// Returns the position that `slot` of this page stores.
    #[inline]
    pub(crate) fn position(self, slot: u32) -> Position {
        (self.ledger, self.number << PAGE_BITS | i64::from(slot))
    }
}

/// A non-empty, inclusive range of positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) first: Position,
    pub(crate) last: Position,
}

impl Span {
    /// All positions.
    pub(crate) const ALL: Self = Self { first: (i64::MIN, i64::MIN), last: (i64::MAX, i64::MAX) };

    /// Returns the span of all positions in `ledger`.
    pub(crate) const fn ledger(ledger: i64) -> Self {
        Self { first: (ledger, i64::MIN), last: (ledger, i64::MAX) }
    }

    /// Returns the span from `first` to the end of its ledger.
    pub(crate) const fn rest_of_ledger(first: Position) -> Self {
        Self { first, last: (first.0, i64::MAX) }
    }

    /// Returns `true` if the span, which must overlap `ledger`, includes its highest position.
    #[inline]
    pub(crate) fn reaches_end_of(&self, ledger: i64) -> bool {
        self.last >= (ledger, i64::MAX)
    }

    /// Converts `range` to a span. Returns `None` if it is empty or ends before it starts.
    #[inline]
    pub(crate) fn of(range: &impl RangeBounds<Position>) -> Option<Self> {
        let first = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => after(*before)?,
            Bound::Unbounded => Self::ALL.first,
        };
        let last = match range.end_bound() {
            Bound::Included(last) => *last,
            Bound::Excluded(end) => before(*end)?,
            Bound::Unbounded => Self::ALL.last,
        };
        (first <= last).then_some(Self { first, last })
    }

    /// Returns the keys of the pages that contain the first and last positions.
    #[inline]
    pub(crate) fn pages(&self) -> (PageKey, PageKey) {
        (PageKey::of(self.first).0, PageKey::of(self.last).0)
    }

    /// Returns the mask of the slots of `page` that are in the span. The page must overlap the span.
    #[inline]
    pub(crate) fn slots(&self, page: PageKey) -> u64 {
        let clipped = |at: Position, whole: u32| match PageKey::of(at) {
            (key, slot) if key == page => slot,
            _ => whole,
        };
        between(clipped(self.first, 0), clipped(self.last, PAGE_SLOTS - 1))
    }
}

/// Returns the next position, or `None` at the maximum.
fn after((ledger, entry): Position) -> Option<Position> {
    match entry.checked_add(1) {
        Some(entry) => Some((ledger, entry)),
        None => Some((ledger.checked_add(1)?, i64::MIN)),
    }
}

/// Returns the previous position, or `None` at the minimum.
#[inline]
fn before((ledger, entry): Position) -> Option<Position> {
    match entry.checked_sub(1) {
        Some(entry) => Some((ledger, entry)),
        None => Some((ledger.checked_sub(1)?, i64::MAX)),
    }
}

#[cfg(all(test, not(any(loom, shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn span_converts_every_kind_of_bound_at_ledger_edges() {
        assert_eq!(Span::of(&..), Some(Span::ALL));
        assert_eq!(Span::of(&((1, 0)..(1, 0))), None);
        assert_eq!(Span::of(&((1, 1)..=(1, 0))), None);
        assert_eq!(Span::of(&(..(2, i64::MIN))), Some(Span { first: Span::ALL.first, last: (1, i64::MAX) }));
        let above = (Bound::Excluded((1, i64::MAX)), Bound::Unbounded);
        assert_eq!(Span::of(&above), Some(Span { first: (2, i64::MIN), last: Span::ALL.last }));
        assert_eq!(Span::of(&(Bound::Excluded(Span::ALL.last), Bound::Unbounded)), None);
        assert_eq!(Span::of(&(..Span::ALL.first)), None);
    }

    #[test]
    fn span_clips_only_its_first_and_last_page() {
        let span = Span { first: (1, -3), last: (1, 129) };
        let slots = |number| span.slots(PageKey { ledger: 1, number });
        assert_eq!(slots(-1), 0b111 << 61);
        assert_eq!(slots(0), u64::MAX);
        assert_eq!(slots(2), 0b11);
    }
}
