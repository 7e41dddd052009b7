//! Removal of entries, and the contiguous reads that must not span a truncation.
//!
//! A *truncation* is a removal that reaches the end of a ledger.
//!
//! # Guarantees
//! A contiguous read never returns an entry from before a truncation of its position together with an entry
//! that was inserted after that truncation. Neither operation waits for the other.
//!
//! # Protocol
//! A truncation counts itself in the [history](crate::history) of each page in its range that is not sealed, in
//! ascending order and after removing the page's entries. It then increments the cache's count. It does both even if it
//! removes nothing, because a reader may have copied entries that were evicted since.
//!
//! A removal from the middle of a ledger is counted in the pages in the same way, for a
//! [`LogReader`](crate::LogReader). One from the front is not, because a log that is trimmed stays the same log.
//!
//! A reader loads the cache's count first, and a page's count before reading that page. After each further
//! page, it discards that page's entries and stops if both of these hold:
//!
//! 1. The cache's count has changed.
//! 2. The previous page's count has changed, or that page is sealed, so that a truncation did not mark it.
//!
//! # Orderings
//! - Incrementing either count (`Release`) pairs with the reader's first load of it (`Acquire`), so the
//!   reader sees the removals of the counted truncations. That includes an entry that a truncation found
//!   absent, because another thread was removing it.
//! - The second loads are `Relaxed`. Reading an entry acquires everything that preceded its insert.
//!
//! # Limits
//! - A reader also stops if its previous page is sealed while an unrelated range is truncated.
//! - A removal from the middle of a ledger visits all its later pages, if the cache's budget has any `LogReader`.

use std::ptr;

use folio_sync::atomic::Ordering;
use folio_sync::step;

use crate::core::{Core, Removed};
use crate::entry::Entry;
use crate::index::{Counted, Direction, Linked};
use crate::page::Reclaimed;
use crate::range::{PageKey, Position, Span};
use crate::size::PAGE_SLOTS;

#[cfg(all(test, loom))]
mod models;

/// A page that has been read, with its truncation count from before that.
struct PageVersion<'a, V> {
    /// Holding the page keeps another from taking its address.
    linked: Counted<'a, Entry<V>>,
    truncations: u32,
}

impl<V> Core<V> {
    /// Removes the entries in `span`, and returns their number and weight.
    pub(crate) fn remove_range(&self, span: Span) -> Removed {
        let mut sum = Removed::default();
        self.index.walk(span, |linked, slots| {
            if !span.reaches_end_of(linked.key.ledger) {
                return sum.add(self.remove_within_ledger(linked, slots));
            }

            sum.add(self.remove(linked, slots, &mut Reclaimed::new()));
            if !linked.page.is_sealed() {
                linked.history.record_truncation(&linked.page, slots);
            }
        });

        if span.reaches_end_of(span.first.0) {
            // Release: publishes the removals to the Acquire in `collect_pages`.
            step!("cache.truncated", self.counts.truncations.fetch_add(1, Ordering::Release));
        } else if sum.entries != 0 {
            self.report_gap(span.first);
        }
        sum
    }

    /// Removes the entry at `position`, like [`remove_range`](Self::remove_range). Returns `false` if there is none.
    pub(crate) fn remove_at(&self, position: Position) -> bool {
        let (key, slot) = PageKey::of(position);
        let Some(linked) = self.index.find_hinted(key) else { return false };

        let is_removed = self.remove_within_ledger(&linked, 1 << slot).entries != 0;
        if is_removed {
            self.report_gap(position);
        }
        is_removed
    }

    /// Removes the entries in `slots` of a page, for a removal that is not a truncation.
    #[inline]
    fn remove_within_ledger(&self, linked: &Linked<Entry<V>>, slots: u64) -> Removed {
        linked.history.record_removal(&linked.page, slots);
        self.remove(linked, slots, &mut Reclaimed::new())
    }

    /// Reports a removal that began at `first` to the readers that have passed it, unless it was from the front.
    #[inline]
    fn report_gap(&self, first: Position) {
        let (ledger, entry) = first;
        let has_readers = self.budget.overhead.readers.get() != 0;
        if has_readers && entry.checked_sub(1).is_some_and(|before| self.contains((ledger, before))) {
            self.index
                .walk(Span::rest_of_ledger(first), |linked, slots| linked.history.count_truncation(slots));
        }
    }

    /// Returns `true` if an entry is cached at `position`.
    pub(crate) fn contains(&self, position: Position) -> bool {
        let (key, slot) = PageKey::of(position);
        self.index.find(key).is_some_and(|linked| linked.page.list_present(1 << slot) != 0)
    }

    /// Returns `true` if a page knows that `position` or a later one of its ledger is [written](crate::history).
    pub(crate) fn has_reached(&self, position: Position) -> bool {
        let rest = Span::rest_of_ledger(position);
        self.index
            .search(rest, Direction::Ascending, |linked, slots| (linked.written() & slots != 0).then_some(()))
            .is_some()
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
        // Acquire: pairs with the Release in `remove_range`, so the read sees the counted truncations.
        let before = self.counts.truncations.load(Ordering::Acquire);
        let (mut key, mut next_slot) = PageKey::of(from);
        let mut previous = None;
        let mut values = Vec::new();

        while values.len() < max {
            let Some(linked) = self.index.find_hinted(key) else { break };
            let truncations = linked.history.truncations();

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
            if previous.take().is_some_and(|page| self.may_be_truncated(&page, before)) {
                values.truncate(valid);
                break;
            }
            if values.len() - valid != (PAGE_SLOTS - next_slot) as usize {
                break;
            }

            previous = Some(PageVersion { linked, truncations });
            // No page has a number beyond the ledger's last, so the lookup ends the read there.
            key.number += 1;
            next_slot = 0;
        }
        values
    }

    /// Returns `true` if `page` may have been truncated since the cache's count was `before`.
    fn may_be_truncated(&self, page: &PageVersion<'_, V>, before: u64) -> bool {
        // Relaxed: reading an entry acquires everything before its insert, including this count.
        self.counts.truncations.load(Ordering::Relaxed) != before
            && self.index.find(page.linked.key).is_none_or(|linked| {
                !ptr::eq(&raw const *linked, &raw const *page.linked)
                    || linked.page.is_sealed()
                    || linked.history.truncations() != page.truncations
            })
    }
}
