//! Per-writer insert handles, which avoid an index lookup for most entries.

use std::fmt;

use folio_sync::Arc;
use folio_sync::time::Instant;

use crate::core::Core;
use crate::entry::Entry;
use crate::error::NotInserted;
use crate::insert::{Held, Run};
use crate::page::Values;
use crate::range::{PageKey, Position};
use crate::registration::Registration;
use crate::size::PAGE_SLOTS;
use crate::weigh::{SelfWeigher, Weigher};

/// A handle through which one writer inserts entries into a [`RangeCache`](crate::RangeCache).
///
/// An inserter holds the page of its last insert, so sequential inserts need only one index lookup per page.
/// Positions may still be inserted in any order. For the runs of one log, a [`LogWriter`](crate::LogWriter) is simpler.
///
/// The current page stays allocated, even if it is empty, until the inserter moves to another page,
/// [leaves](Self::leave) or is dropped. Keep one inserter per long-lived writer, and create a new one for
/// each storage read that fills the cache.
///
/// # Progress
/// Inserts are lock-free.
///
/// # Memory
/// Each new page takes one allocation. An idle inserter holds no part of the budget.
///
/// # Examples
/// ```
/// use bytes::Bytes;
/// use folio_range_cache::{EvictionQueue, Instant, RangeCache, Reason};
///
/// let cache = RangeCache::new(&EvictionQueue::default());
/// let mut inserter = cache.inserter();
/// let entry = |id: i64| ((7, id), Bytes::from(vec![0; 10]), 1);
/// assert!(inserter.insert_batch((0..100).map(entry), Instant::ORIGIN).is_empty());
/// let (position, value, reads) = entry(99);
/// let rejected = inserter.insert(position, value, reads, Instant::ORIGIN).unwrap_err();
/// assert_eq!(rejected.reason, Reason::Occupied);
/// drop(inserter);
/// assert_eq!((cache.len(), cache.weight(), cache.pages()), (100, 1000, 2));
/// ```
pub struct Inserter<V, W = SelfWeigher> {
    registration: Arc<Registration<V>>,
    held: Held<V>,
    weigher: W,
}

impl<V, W> Inserter<V, W> {
    pub(crate) fn new(registration: Arc<Registration<V>>, weigher: W) -> Self {
        registration.core.budget.overhead.inserters.add(1);
        Self { registration, held: None, weigher }
    }

    pub(crate) fn core(&self) -> &Core<V> {
        &self.registration.core
    }

    /// Moves to the page of `position`, and records there that the position is written.
    pub(crate) fn hold_written(&mut self, position: Position) {
        let (page, slot) = PageKey::of(position);
        self.registration.core.record_written(Some(&mut self.held), page, 1 << slot);
    }

    /// Releases the inserter's current page, so that the page can be freed once empty.
    ///
    /// Call this before the writer goes idle. The next insert looks up its page again.
    pub fn leave(&mut self) {
        self.registration.core.release(&mut self.held);
    }
}

impl<V, W: Weigher<V>> Inserter<V, W> {
    /// Inserts `value` at `position`, with no expected reads.
    ///
    /// This is all that a cache made by [`with_budget`](crate::RangeCache::with_budget) needs. To an
    /// [`EvictionQueue`](crate::EvictionQueue), the entry is as old as the latest pass, or as the first if there has
    /// been none.
    ///
    /// # Errors
    /// Returns the value and a [`Reason`](crate::Reason) if it was not inserted. An existing entry is not replaced.
    ///
    /// # Panics
    /// Panics if the [`Weigher`] panics. The cache is unchanged.
    #[inline]
    pub fn put(&mut self, position: Position, value: V) -> Result<(), NotInserted<V>> {
        self.registration.insert_one(Some(&mut self.held), &self.weigher, (position, value, 0), None)
    }

    /// Inserts `value` at `position`.
    ///
    /// `expected_reads` is the number of deliveries expected for the entry. Eviction requeues the entry a
    /// limited number of times while any are outstanding. `now` is its timestamp for eviction by age, and may
    /// come from a coarse clock.
    ///
    /// # Errors
    /// Returns the value and a [`Reason`](crate::Reason) if it was not inserted. If the position is
    /// [occupied](crate::Reason::Occupied), the existing value stays cached and its expected read count is set to
    /// `expected_reads`.
    ///
    /// # Panics
    /// Panics if the [`Weigher`] panics. The cache is unchanged.
    #[inline]
    pub fn insert(
        &mut self,
        position: Position,
        value: V,
        expected_reads: u32,
        now: Instant,
    ) -> Result<(), NotInserted<V>> {
        let item = (position, value, expected_reads);
        self.registration.insert_one(Some(&mut self.held), &self.weigher, item, Some(now))
    }

    /// Inserts `(position, value, expected_reads)` items, and returns the rejected ones in unspecified order.
    ///
    /// Consecutive items with distinct positions in the same page are published atomically, so readers see
    /// all of the accepted ones or none. If no item is rejected, the call allocates only for new pages.
    ///
    /// # Panics
    /// Panics if the iterator or the [`Weigher`] panics. Items already published stay cached, and the rest
    /// are dropped.
    pub fn insert_batch(
        &mut self,
        batch: impl IntoIterator<Item = (Position, V, u32)>,
        now: Instant,
    ) -> Vec<NotInserted<V>> {
        let mut refused = Vec::new();
        let mut entries = Values::new();
        let mut page = PageKey { ledger: 0, number: 0 };
        let mut time = now;
        let mut total = 0_u64;

        for (position, value, expected_reads) in batch {
            let weight = self.weigher.weigh(&value);
            let (key, slot) = PageKey::of(position);
            if entries.mask() == 0 || key != page || entries.mask() >> slot & 1 != 0 {
                self.flush(page, total, &mut entries, &mut refused);
                page = key;
                time = self.core().budget.time(Some(now));
                total = 0;
            }

            total = total.saturating_add(weight);
            entries.put(slot, Entry::new(value, weight, expected_reads, time));
        }

        self.flush(page, total, &mut entries, &mut refused);
        refused
    }

    /// Inserts `values` at consecutive positions from `first`, and adds the rejected ones to `refused`.
    ///
    /// Returns `false` if it has stopped after the highest entry ID, and not at the end of `values`.
    #[inline]
    pub(crate) fn insert_consecutive(
        &mut self,
        (ledger, mut first): Position,
        values: &mut impl Iterator<Item = V>,
        refused: &mut Vec<NotInserted<V>>,
    ) -> bool {
        // Among many logs, the page's cache lines must be fetched, which can overlap with collecting the values.
        if let Some(linked) = &self.held {
            linked.prefetch(PageKey::of((ledger, first)).1);
        }

        let mut entries = Values::new();
        loop {
            let (page, slot) = PageKey::of((ledger, first));
            let time = self.core().budget.time(None);
            let mut total = 0_u64;
            // A run that starts within a page usually continues the one that is held.
            let held = self.held.as_deref().filter(|_| slot != 0);
            let end = entries.put_run(slot, |slot| {
                let value = values.next()?;
                if let Some(linked) = held {
                    linked.page.prefetch(slot);
                }

                let weight = self.weigher.weigh(&value);
                total = total.saturating_add(weight);
                Some(Entry::new(value, weight, 0, time))
            });

            self.flush(page, total, &mut entries, refused);
            if end < PAGE_SLOTS {
                return true;
            }

            let Some(next) = first.checked_add((end - slot).into()) else { return false };
            first = next;
        }
    }

    /// Inserts `entries`, if there are any, and adds the rejected ones to `refused`.
    #[inline(never)]
    fn flush(
        &mut self,
        page: PageKey,
        weight: u64,
        entries: &mut Values<Entry<V>>,
        refused: &mut Vec<NotInserted<V>>,
    ) {
        let Some(first) = entries.iter().next() else { return };
        let run = Run { page, weight, counts_bytes: self.weigher.counts_bytes(&first.value), entries };
        refused.extend(self.registration.insert(Some(&mut self.held), run));
    }
}

impl<V, W> Drop for Inserter<V, W> {
    fn drop(&mut self) {
        self.leave();
        self.core().budget.overhead.inserters.subtract(1);
        self.core().trim_overhead();
    }
}

impl<V, W> fmt::Debug for Inserter<V, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inserter")
            .field("page", &self.held.as_ref().map(|linked| linked.key.position(0)))
            .finish_non_exhaustive()
    }
}
