//! Truncation of a ledger, and the contiguous reads that must not span one.
//!
//! # Guarantees
//! A contiguous read never returns an entry from before a truncation of its position together with an entry
//! that was inserted after that truncation. Neither operation waits for the other.
//!
//! # Protocol
//! A truncation increments the `truncations` count of each linked page in its range, in ascending order and after
//! removing the page's entries. The same word records its first slot, for a [`LogReader`](crate::LogReader). It then
//! increments the cache's count. It does both even if it removes nothing, because a reader may have copied entries that
//! were evicted since.
//!
//! A reader loads the cache's count first, and a page's count before reading that page. After each further
//! page, it discards that page's entries and stops if both of these hold:
//!
//! 1. The cache's count has changed.
//! 2. The previous page's count has changed, or that page is unlinked, so that a truncation could not mark
//!    it.
//!
//! # Orderings
//! - Incrementing either count (`Release`) pairs with the reader's first load of it (`Acquire`), so the
//!   reader sees the removals of the counted truncations. That includes an entry that a truncation found
//!   absent, because another thread was removing it.
//! - The second loads are `Relaxed`. Reading an entry acquires everything that preceded its insert.
//!
//! # Limits
//! - A reader also stops if its previous page is unlinked while an unrelated range is truncated.
//! - A page's count wraps after 2^26 truncations.

use folio_sync::atomic::{AtomicU32, Ordering};
use folio_sync::step;

use crate::core::{Core, Removed};
use crate::entry::Entry;
use crate::index::PageKey;
use crate::range::{Position, Span};
use crate::size::{PAGE_BITS, PAGE_SLOTS};

#[cfg(all(test, loom))]
mod models;

/// The number of truncations that have covered a part of a page, above the first slot of the latest.
#[derive(Default)]
pub(crate) struct Truncations(AtomicU32);

/// A past value of a page's [`Truncations`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark(u32);

impl Truncations {
    fn count(&self, first_slot: u32) {
        let count = |word: u32| Some(Mark(word).next_count() | first_slot);
        // Release: publishes the removal to the Acquire in `mark`.
        let _always_succeeds = self.0.fetch_update(Ordering::Release, Ordering::Relaxed, count);
    }

    /// Returns the value from before a read, which then misses the entries that the counted truncations removed.
    #[inline]
    pub(crate) fn mark(&self) -> Mark {
        // Acquire: pairs with the Release in `count`.
        Mark(self.0.load(Ordering::Acquire))
    }

    /// Returns `true` if there has been a truncation since `mark`, as far as the caller has read.
    #[inline]
    pub(crate) fn has_changed(&self, mark: Mark) -> bool {
        // Relaxed: reading an entry acquires everything before its insert, including this word.
        Mark(self.0.load(Ordering::Relaxed)) != mark
    }
}

impl Mark {
    fn next_count(self) -> u32 {
        (self.0 | (PAGE_SLOTS - 1)).wrapping_add(1)
    }

    /// Returns `true` if a truncation since a different, `earlier` mark may have begun before `slot`.
    pub(crate) fn may_precede(self, earlier: Self, slot: u64) -> bool {
        let is_only_one = self.0 >> PAGE_BITS == earlier.next_count() >> PAGE_BITS;
        !is_only_one || u64::from(self.0 & (PAGE_SLOTS - 1)) < slot
    }
}

/// The identity and truncation count of a page before it was read.
#[derive(Clone, Copy)]
struct PageVersion {
    key: PageKey,
    birth: u64,
    truncations: Mark,
}

impl<V> Core<V> {
    /// Removes the entries of `from`'s ledger at and after `from`.
    pub(crate) fn truncate(&self, from: Position) -> Removed {
        let mut sum = Removed::default();
        self.index.walk(Span { first: from, ..Span::ledger(from.0) }, |linked, slots| {
            self.remove_from(linked, slots, &mut sum);
            step!("page.truncated", linked.truncations.count(slots.trailing_zeros()));
        });

        // Release: publishes the removals to the Acquire in `collect_pages`.
        step!("cache.truncated", self.truncations.fetch_add(1, Ordering::Release));
        sum
    }

    /// Maps up to `max` consecutive entries through `collect`, starting at `from`.
    #[inline]
    pub(crate) fn collect_contiguous<T>(
        &self,
        from: Position,
        max: usize,
        mut collect: impl FnMut(&Entry<V>) -> T,
    ) -> Vec<T> {
        if max != 1 {
            return self.collect_pages(from, max, collect);
        }

        // A single entry cannot span a truncation or a gap.
        let (key, slot) = PageKey::of(from);
        let mut value = None;
        if let Some(linked) = self.index.find_hinted(key) {
            self.visit_slot(&linked, slot, |entry| value = Some(collect(entry)));
        }
        value.map_or_else(Vec::new, |value| vec![value])
    }

    /// Collects consecutive entries page by page, until a gap or a possible truncation.
    #[inline(never)]
    fn collect_pages<T>(
        &self,
        from: Position,
        max: usize,
        mut collect: impl FnMut(&Entry<V>) -> T,
    ) -> Vec<T> {
        // Acquire: pairs with the Release in `truncate`, so the read sees the counted truncations.
        let before = self.truncations.load(Ordering::Acquire);
        let (mut key, mut next_slot) = PageKey::of(from);
        let mut previous = None;
        let mut values = Vec::new();

        while values.len() < max {
            let Some(linked) = self.index.find_hinted(key) else { break };
            let truncations = linked.truncations.mark();

            // A reader that polls the tail of a log neither allocates nor pins the page.
            let run = (linked.page.list_present(u64::MAX) >> next_slot).trailing_ones();
            if run == 0 {
                break;
            }

            let valid = values.len();
            if valid == 0 {
                let may_continue = next_slot + run == PAGE_SLOTS;
                let expected = if may_continue { PAGE_SLOTS } else { run };
                values = Vec::with_capacity(max.min(expected as usize));
            }
            self.collect_run(&linked, next_slot, max - valid, |_| true, &mut collect, &mut values);
            if previous.is_some_and(|page| self.may_be_truncated(page, before)) {
                values.truncate(valid);
                break;
            }
            if values.len() - valid != (PAGE_SLOTS - next_slot) as usize {
                break;
            }

            previous = Some(PageVersion { key, birth: linked.birth, truncations });
            // No page has a number beyond the ledger's last, so the lookup ends the read there.
            key.number += 1;
            next_slot = 0;
        }
        values
    }

    /// Returns `true` if `page` may have been truncated since the cache's count was `before`.
    fn may_be_truncated(&self, page: PageVersion, before: u64) -> bool {
        // Relaxed: reading an entry acquires everything before its insert, including this count.
        self.truncations.load(Ordering::Relaxed) != before
            && self.index.find(page.key).is_none_or(|linked| {
                linked.birth != page.birth || linked.truncations.has_changed(page.truncations)
            })
    }
}
