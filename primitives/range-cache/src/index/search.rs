//! A search for the nearest page that satisfies a condition, in either direction.

use folio_sync::atomic::Ordering;

use super::Index;
use super::key::PageKey;
use super::linked::Counted;
use super::node::WORDS;

/// The order in which a search visits pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    /// Iterates over `low..=high` in this direction.
    fn over(self, low: usize, high: usize) -> impl Iterator<Item = usize> {
        (low..=high).map(move |at| if self == Self::Ascending { at } else { low + high - at })
    }
}

impl<T> Index<T> {
    /// Calls `visit` for the linked pages from `from` onwards, and returns its first `Some` result.
    ///
    /// It may miss pages that are linked during the call.
    pub(crate) fn search<R>(
        &self,
        from: PageKey,
        direction: Direction,
        mut visit: impl FnMut(&Counted<'_, T>) -> Option<R>,
    ) -> Option<R> {
        let (ledger, region) = (from.ledger, from.region());
        let mut search = |region| self.search_region(region, from, direction, &mut visit);

        // Cannot overflow: a region number is an entry ID shifted right.
        search((ledger, region)).or_else(|| match direction {
            Direction::Ascending => {
                self.regions((ledger, region + 1)..=(i64::MAX, i64::MAX)).sorted().find_map(search)
            }
            Direction::Descending => {
                self.regions((i64::MIN, i64::MIN)..=(ledger, region - 1)).sorted().rev().find_map(search)
            }
        })
    }

    fn search_region<R>(
        &self,
        region: (i64, i64),
        from: PageKey,
        direction: Direction,
        visit: &mut impl FnMut(&Counted<'_, T>) -> Option<R>,
    ) -> Option<R> {
        let (low, high) = PageKey::bounds(region);
        let (low, high) = match direction {
            Direction::Ascending => (low.max(from), high),
            Direction::Descending => (low, high.min(from)),
        };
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
                .find_map(|page_at| visit(&self.page(leaf, PageKey::at(region, leaf_at, page_at))?))
        })
    }
}
