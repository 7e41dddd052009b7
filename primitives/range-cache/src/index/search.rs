//! Ordered traversal of the pages in a range, in either direction.

use folio_sync::atomic::Ordering;

use super::Index;
use super::linked::Counted;
use super::node::WORDS;
use crate::range::{PageKey, Span};

/// A search of at most this many regions of one ledger looks up each region instead of scanning for them.
const LOOKED_FOR: i64 = 4;

/// The order in which a search visits pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    /// Iterates over `low..=high` in this direction.
    #[inline]
    fn over(self, low: usize, high: usize) -> impl Iterator<Item = usize> {
        (low..=high).map(move |at| if self == Self::Ascending { at } else { low + high - at })
    }
}

impl<T> Index<T> {
    /// Calls `visit` in order for each linked page that overlaps `span`, with the mask of its slots in `span`.
    #[inline]
    pub(crate) fn walk(&self, span: Span, mut visit: impl FnMut(&Counted<'_, T>, u64)) {
        self.search(span, Direction::Ascending, |page, slots| {
            visit(page, slots);
            None::<()>
        });
    }

    /// Calls `visit` for the linked pages that overlap `span`, and returns its first `Some` result.
    ///
    /// `visit` also gets the mask of the page's slots in `span`. The search may miss pages that are linked during the
    /// call.
    #[inline]
    pub(crate) fn search<R>(
        &self,
        span: Span,
        direction: Direction,
        mut visit: impl FnMut(&Counted<'_, T>, u64) -> Option<R>,
    ) -> Option<R> {
        let (first, last) = span.pages();
        let low = (first.ledger, first.region());
        let high = (last.ledger, last.region());
        let mut search = |region| self.search_region(region, span, direction, &mut visit);

        // Most searches end in the region in which they start, and need no list of the others.
        let found = search(if direction == Direction::Ascending { low } else { high });
        if found.is_some() || low == high {
            return found;
        }

        // Cannot overflow: a region number is an entry ID shifted right.
        match direction {
            Direction::Ascending if low.0 == high.0 && high.1 - low.1 < LOOKED_FOR => {
                (low.1 + 1..=high.1).find_map(|region| search((low.0, region)))
            }
            Direction::Ascending => self.regions((low.0, low.1 + 1)..=high).sorted().find_map(search),
            Direction::Descending => self.regions(low..=(high.0, high.1 - 1)).sorted().rev().find_map(search),
        }
    }

    #[inline]
    fn search_region<R>(
        &self,
        region: (i64, i64),
        span: Span,
        direction: Direction,
        visit: &mut impl FnMut(&Counted<'_, T>, u64) -> Option<R>,
    ) -> Option<R> {
        let (first, last) = span.pages();
        let (low, high) = PageKey::bounds(region);
        let low = low.max(first);
        let high = high.min(last);

        let head = self.head(low)?;
        direction.over(low.leaf_at(), high.leaf_at()).find_map(|leaf_at| {
            let leaf = self.leaf(head, leaf_at)?;
            let begin = if leaf_at == low.leaf_at() { low.page_at() } else { 0 };
            let end = if leaf_at == high.leaf_at() { high.page_at() } else { WORDS - 1 };
            direction
                .over(begin, end)
                // Relaxed: an empty word is a valid miss, and `page` reads a non-empty one again with
                // Acquire.
                .filter(|page_at| leaf.page_word(*page_at).load(Ordering::Relaxed) != 0)
                .find_map(|page_at| {
                    let key = PageKey::at(region, leaf_at, page_at);
                    visit(&self.page(leaf, key)?, span.slots(key))
                })
        })
    }
}
