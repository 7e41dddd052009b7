//! Ordered traversal of the pages in a range.

use folio_sync::atomic::Ordering;

use super::Index;
use super::key::PageKey;
use super::linked::Counted;
use super::node::WORDS;
use crate::range::Span;

/// A walk over at most this many regions of one ledger looks up each region instead of scanning for them.
const LOOKED_FOR: i64 = 4;

impl<T> Index<T> {
    /// Calls `visit` in order for each linked page that overlaps `span`, with the mask of its slots in
    /// `span`.
    #[inline]
    pub(crate) fn walk(&self, span: Span, mut visit: impl FnMut(&Counted<'_, T>, u64)) {
        let (first, last) = span.pages();
        let mut walk = |region| self.walk_region(region, span, &mut visit);
        if first.ledger == last.ledger && last.region() - first.region() < LOOKED_FOR {
            (first.region()..=last.region()).for_each(|region| walk((first.ledger, region)));
            return;
        }

        self.regions((first.ledger, first.region())..=(last.ledger, last.region())).sorted().for_each(walk);
    }

    /// Calls `visit` for each linked page of `region` that overlaps `span`.
    #[inline]
    fn walk_region(&self, region: (i64, i64), span: Span, visit: &mut impl FnMut(&Counted<'_, T>, u64)) {
        let (first, last) = PageKey::bounds(region);
        let (from, to) = span.pages();
        let (first, last) = (first.max(from), last.min(to));
        let Some(head) = self.head(first) else { return };
        for leaf_at in first.leaf_at()..=last.leaf_at() {
            let Some(leaf) = self.leaf(head, leaf_at) else { continue };
            let begin = if leaf_at == first.leaf_at() { first.page_at() } else { 0 };
            let end = if leaf_at == last.leaf_at() { last.page_at() } else { WORDS - 1 };
            for page_at in begin..=end {
                // Relaxed: an empty word is a valid miss, and `page` reads a non-empty one again with
                // Acquire.
                if leaf.page_word(page_at).load(Ordering::Relaxed) == 0 {
                    continue;
                }
                let key = PageKey::at(region, leaf_at, page_at);
                if let Some(page) = self.page(leaf, key) {
                    visit(&page, span.slots(key));
                }
            }
        }
    }

    /// Unlinks all remaining pages. The caller must have exclusive access to the index.
    pub(super) fn drop_pages(&self) {
        self.walk(Span::ALL, |page, _| {
            let _alone = self.unlink(page);
        });
    }
}
