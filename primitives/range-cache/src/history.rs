//! What has happened to the slots of a page, for the readers of its log.
//!
//! # Protocol
//! A [truncation](crate::truncate) is counted at the first slot that it covers. The counts only grow, so a reader that
//! finds the sum for some slots unchanged knows that no truncation has begun in them. Most pages are never truncated,
//! so the first truncation allocates the counts.
//!
//! A slot is *written* from an insert until a truncation, even if its entry is refused, evicted or removed. Appends
//! do not update `written`, so the bits of appended slots are inverted, as in a [page](crate::page).
//!
//! Other removals set the bits of the written slots in `removed`. An insert into such a slot replaces an entry, and
//! counts as a truncation of the page before it publishes the new one.
//!
//! # Orderings
//! - Counting a truncation (`Release`) pairs with loading the count (`Acquire`), so a read then misses the removed
//!   entries. Installing the counts (`Release`) pairs with loading their address (`Acquire`).
//! - Updating `written` (`Release`) pairs with loading it (`Acquire`), so a reader that finds a slot written also
//!   finds its entry, unless that has been removed.
//! - `removed` is `Relaxed`. Freeing a slot publishes the bit to the next insert.

use std::ptr;

use folio_sync::atomic::{AtomicPtr, AtomicU32, AtomicU64, Ordering};
use folio_sync::step;

use crate::page::{Incoming, Page};
use crate::size::PAGE_SLOTS;

#[cfg(all(test, loom))]
mod models;

/// For each slot, the number of truncations that began there.
type Counts = [AtomicU32; PAGE_SLOTS as usize];

/// See the [module documentation](self).
#[derive(Default)]
pub(crate) struct History {
    /// Null, or a box that is freed with the history.
    truncations: AtomicPtr<Counts>,
    written: AtomicU64,
    removed: AtomicU64,
}

impl History {
    #[inline]
    fn counts(&self) -> Option<&Counts> {
        // Acquire: pairs with the Release in `count_truncation`, so the counts are initialized.
        let counts = self.truncations.load(Ordering::Acquire);
        // SAFETY: a pointer that is not null is a box, which is freed only when `self` is dropped.
        unsafe { counts.as_ref() }
    }

    /// Returns the number of truncations that began before the slot `end`. It wraps.
    #[inline]
    pub(crate) fn truncations_before(&self, end: u32) -> u32 {
        self.counts().map_or(0, |counts| sum(&counts[..end as usize]))
    }

    /// Returns the number of all truncations. It wraps.
    #[inline]
    pub(crate) fn truncations(&self) -> u32 {
        self.truncations_before(PAGE_SLOTS)
    }

    /// Counts a truncation that begins at the lowest of `slots`.
    pub(crate) fn count_truncation(&self, slots: u64) {
        if self.counts().is_none() {
            let fresh = Box::into_raw(Box::new(std::array::from_fn(|_| AtomicU32::new(0))));
            // Release: publishes the counts to the Acquire in `counts`.
            let installed = self.truncations.compare_exchange(
                ptr::null_mut(),
                fresh,
                Ordering::Release,
                Ordering::Relaxed,
            );
            if installed.is_err() {
                // SAFETY: the counts came from a box, and were not published.
                drop(unsafe { Box::from_raw(fresh) });
            }
        }

        let count =
            &self.counts().expect("a thread has installed the counts")[slots.trailing_zeros() as usize];
        // Release: publishes the removal to the Acquire in `sum`.
        step!("page.truncated", count.fetch_add(1, Ordering::Release));
    }
}

#[cold]
fn sum(counts: &[AtomicU32]) -> u32 {
    // Acquire: pairs with the Release in `count_truncation`.
    counts.iter().fold(0, |sum, count| sum.wrapping_add(count.load(Ordering::Acquire)))
}

impl Drop for History {
    fn drop(&mut self) {
        // Relaxed: `&mut self` guarantees exclusive access.
        let counts = self.truncations.load(Ordering::Relaxed);
        if !counts.is_null() {
            // SAFETY: the counts came from a box, and only `self` points to them.
            drop(unsafe { Box::from_raw(counts) });
        }
    }
}

/// The operations that also need the `page` whose history this is.
impl History {
    /// Returns the slots that have been inserted into since their last truncation.
    #[inline]
    pub(crate) fn written<T>(&self, page: &Page<T>) -> u64 {
        // Acquire: pairs with the Release in `set_written`.
        self.written.load(Ordering::Acquire) ^ page.appended()
    }

    /// Replaces the written slots with the result of `change`.
    fn set_written<T>(&self, page: &Page<T>, change: impl Fn(u64) -> u64) {
        let inverted = page.appended();
        let change = |written: u64| Some(change(written ^ inverted) ^ inverted);
        // Release: publishes the entries, and the appends in `inverted`, to the Acquire in `written`.
        let _always_succeeds = self.written.try_update(Ordering::Release, Ordering::Relaxed, change);
    }

    /// Inserts `values` like [`Page::list_insert`], and records that. Returns the number of new overflow pages.
    pub(crate) fn insert<T>(&self, page: &Page<T>, values: &mut impl Incoming<T>) -> u32 {
        // A reader that finds a new entry must also find that it has replaced another.
        let inserted = page.list_insert(values, |slots| self.record_refill(slots));
        self.record_insert(page, inserted.slots);

        // A slot can be busy with an entry that is being evicted, and a reader must not wait for the refused one.
        self.record_written(page, values.mask());
        inserted.overflow_pages
    }

    /// Records that the entries in `slots` are about to be removed, but not by a truncation or by eviction.
    #[inline]
    pub(crate) fn record_removal<T>(&self, page: &Page<T>, slots: u64) {
        // Relaxed: see the module documentation.
        self.removed.fetch_or(slots & self.written(page), Ordering::Relaxed);
    }

    /// Records that the caller has claimed `slots`, and is about to publish entries there.
    fn record_refill(&self, slots: u64) {
        // Relaxed: see the module documentation.
        let replaced = self.removed.load(Ordering::Relaxed) & slots;
        if replaced != 0 {
            self.count_truncation(replaced);
            self.forget_removal(replaced);
        }
    }

    /// Records that entries have been inserted into `slots`, but not by an append.
    fn record_insert<T>(&self, page: &Page<T>, slots: u64) {
        if slots & !self.written(page) != 0 {
            self.set_written(page, |written| written | slots);
        }
    }

    /// Records that `slots` are written, although their entries were refused or are gone.
    pub(crate) fn record_written<T>(&self, page: &Page<T>, slots: u64) {
        if slots & !self.written(page) != 0 {
            // Publishing an append inverts its bits, so later appends must fail, and one in progress is left out.
            let unpublished = page.close_to_appends() & !page.appended();
            self.record_insert(page, slots & !unpublished);
        }
    }

    /// Records that a truncation has removed the entries in `slots`.
    pub(crate) fn record_truncation<T>(&self, page: &Page<T>, slots: u64) {
        self.set_written(page, |written| written & !slots);
        self.forget_removal(slots);
        self.count_truncation(slots);
    }

    fn forget_removal(&self, slots: u64) {
        // Relaxed: see the module documentation.
        self.removed.fetch_and(!slots, Ordering::Relaxed);
    }
}
