//! Shortcuts to the leaves of recent pages, which save most of a lookup near the tail of a log.
//!
//! A lookup through a wrong hint is like one through a reused leaf: it finds no page, or a page with another
//! key. It then searches from the root.

use std::ptr;

use folio_sync::atomic::Ordering;

use super::Index;
use super::linked::Counted;
use super::node::Node;
use crate::range::PageKey;

impl<T> Index<T> {
    /// Makes [`find_hinted`](Self::find_hinted) try `leaf` first for `key` and its neighbours.
    pub(super) fn set_hint(&self, key: PageKey, leaf: &Node) {
        // Release: publishes the leaf's memory to the Acquire in `find_hinted`.
        self.hints[key.hint_at()].store(ptr::from_ref(leaf).cast_mut(), Ordering::Release);
    }

    /// Returns the page for `key` like [`find`](Self::find).
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would cost about as much as the shortcut saves")]
    pub(crate) fn find_hinted(&self, key: PageKey) -> Option<Counted<'_, T>> {
        // Acquire: pairs with the Release in `set_hint`, so the leaf is initialized.
        let hinted = self.hints[key.hint_at()].load(Ordering::Acquire);
        // SAFETY: a hint is null or points into `self.nodes`, whose nodes never move and do not end before `self`.
        if let Some(leaf) = unsafe { hinted.as_ref() }
            && leaf.covers(key)
            && let Some(page) = self.page(leaf, key)
        {
            return Some(page);
        }
        self.find_unhinted(key)
    }

    #[inline(never)]
    fn find_unhinted(&self, key: PageKey) -> Option<Counted<'_, T>> {
        self.find(key)
    }
}
