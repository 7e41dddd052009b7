//! Ordered traversal of the pages in a range.

use folio_sync::atomic::Ordering;
use folio_sync::step;

use super::key::{FURTHER, PageKey};
use super::linked::Counted;
use super::node::{NodeRef, WORDS};
use super::{Index, Node};
use crate::range::Span;

/// The maximum number of regions that one scan of the heads collects.
const COLLECTED: usize = 32;

/// A walk over at most this many regions of one ledger looks up each region instead of scanning all heads.
const LOOKED_FOR: i64 = 4;

/// The lowest regions that a scan has found, in ascending order.
struct Regions {
    len: usize,
    regions: [(i64, i64); COLLECTED],
}

impl Regions {
    /// Inserts `region` unless it is already listed, retaining only the lowest `COLLECTED` regions.
    fn add(&mut self, region: (i64, i64)) {
        let known = &self.regions[..self.len];
        let Err(at) = known.binary_search(&region) else { return };
        if at == COLLECTED {
            return;
        }
        let moved = self.len.min(COLLECTED - 1);
        self.regions.copy_within(at..moved, at + 1);
        self.regions[at] = region;
        self.len = moved + 1;
    }
}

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
        let mut from = (first.ledger, first.region());
        let to = (last.ledger, last.region());
        loop {
            let found = self.regions(from, to);
            found.regions[..found.len].iter().for_each(|region| walk(*region));
            // If the list is not full, it contained all remaining regions.
            match found.regions[found.len.saturating_sub(1)] {
                // Cannot overflow: a region number is an entry ID shifted right.
                (ledger, region) if found.len == COLLECTED => from = (ledger, region + 1),
                _ => return,
            }
        }
    }

    /// Scans all heads and returns the lowest `COLLECTED` regions in `from..=to`.
    fn regions(&self, from: (i64, i64), to: (i64, i64)) -> Regions {
        let mut found = Regions { len: 0, regions: [(0, 0); COLLECTED] };
        self.each_region(|region| {
            if (from..=to).contains(&region) {
                found.add(region);
            }
        });
        found
    }

    /// Scans all heads and calls `visit` with their regions, in no particular order.
    pub(super) fn each_region(&self, mut visit: impl FnMut((i64, i64))) {
        for word in &self.root {
            // Acquire: pairs with the CAS that linked the node, so the node is initialized.
            if let Some(head) = NodeRef::of(step!("index.collect_node", word.load(Ordering::Acquire))) {
                self.regions_below(self.heads.get(head.number()), &mut visit);
            }
        }
    }

    /// Calls `visit` with the regions of `head` and its descendants.
    fn regions_below(&self, head: &Node, visit: &mut impl FnMut((i64, i64))) {
        visit(head.key());
        for word in &head.words[FURTHER..] {
            // Acquire: as above.
            if let Some(head) = NodeRef::of(step!("index.collect_node", word.load(Ordering::Acquire))) {
                self.regions_below(self.heads.get(head.number()), visit);
            }
        }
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
                if leaf.words[page_at].load(Ordering::Relaxed) == 0 {
                    continue;
                }
                let key = PageKey::at(region, leaf_at, page_at);
                if let Some(page) = Self::page(leaf, key) {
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
