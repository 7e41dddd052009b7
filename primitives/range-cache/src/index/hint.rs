//! A shortcut to the leaf of the most recent page, which saves a writer without an inserter most of a lookup.
//!
//! The hint publishes nothing, so its accesses are `Relaxed`. A lookup through a wrong hint is like one
//! through a reused leaf: it finds no page, or a page with another key.

use folio_sync::atomic::Ordering;

use super::Index;
use super::key::PageKey;
use super::linked::{Counted, Linked};

impl<T> Index<T> {
    /// Makes [`find_hinted`](Self::find_hinted) try the leaf of `page` first.
    pub(crate) fn set_hint(&self, page: &Linked<T>) {
        // Relaxed: see the module documentation.
        self.hint.store(page.leaf, Ordering::Relaxed);
    }

    /// Returns the page for `key` like [`find`](Self::find).
    #[inline]
    pub(crate) fn find_hinted(&self, key: PageKey) -> Option<Counted<'_, T>> {
        // Relaxed: see the module documentation.
        let hinted = self.leaves.try_get(self.hint.load(Ordering::Relaxed));
        hinted
            .filter(|leaf| leaf.covers(key))
            .and_then(|leaf| Self::page(leaf, key))
            .or_else(|| self.find(key))
    }
}
