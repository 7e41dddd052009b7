//! Per-writer insert handles, which avoid an index lookup for most entries.

use std::fmt;

use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::step;
use folio_sync::time::Instant;

mod batch;
mod trimming;

use crate::cache::Registration;
use crate::core::Core;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::eviction::Key;
use crate::index::{Linked, Owned, PageKey};
use crate::range::Position;
use crate::size::PAGE_SLOTS;
use crate::weigh::{SelfWeigher, Weigher};

/// An inserter's credit is at most what it has charged so far, divided by this value.
const EARNED_SHARE: u64 = 16;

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
/// Each new page takes one allocation. An inserter also charges weight to the budget in advance. This
/// *credit* is limited to the smallest of 64 KiB, 1/4096 of the budget, 1/16 of the budget divided by the
/// number of live inserters, and 1/16 of what the inserter has charged before. Its first 16 single inserts of
/// equal weight therefore leave no credit.
///
/// In a cache made by [`with_budget`](crate::RangeCache::with_budget), the rest of the page replaces the limit of
/// 1/4096, and eviction takes an idle inserter's credit back when it reaches that page. In a cache of an
/// [`EvictionQueue`](crate::EvictionQueue), an idle inserter retains its credit until it [leaves](Self::leave).
///
/// If the number of inserters is what limits their credit, each thread that inserts into a cache of an
/// [`EvictionQueue`](crate::EvictionQueue) also charges up to 1/2048 of the budget in advance, and all threads
/// together up to 1/32. That credit is released when the last inserter is dropped or the budget is set.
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
    /// The page of the last insert, which one reservation keeps open.
    current: Option<Owned<Entry<V>>>,
    /// Weight that has been charged to the budget but not used by an entry yet.
    ///
    /// In a self-trimming cache, this is always 0.
    credit: u64,
    /// Whether the queue's budget was non-zero at creation or at the last page lookup. A budget of 0 rejects
    /// even zero-weight entries.
    caches: bool,
    /// The total weight that the inserter has charged, including its credit.
    charged: u64,
    weigher: W,
}

impl<V, W> Inserter<V, W> {
    pub(crate) fn new(registration: Arc<Registration<V>>, weigher: W) -> Self {
        registration.core.budget.inserter_came();
        let budget = registration.core.budget.limit();
        Self { registration, current: None, credit: 0, caches: budget != 0, charged: 0, weigher }
    }

    pub(crate) fn core(&self) -> &Core<V> {
        &self.registration.core
    }

    /// Releases the inserter's unused credit and its current page, so that the page can be freed once empty.
    ///
    /// Call this before the writer goes idle. The next insert looks up its page again.
    pub fn leave(&mut self) {
        self.leave_page();
        let credit = std::mem::take(&mut self.credit);
        self.registration.core.discharge(credit);
        self.charged = self.charged.saturating_sub(credit);
    }

    fn leave_page(&mut self) {
        if let Some(linked) = self.current.take() {
            if self.trims() {
                let unused = self.registration.core.revoke_credit(&linked);
                self.charged = self.charged.saturating_sub(unused);
            }
            self.registration.core.leave(&linked);
        }
    }

    /// Returns the limit that past inserts set on the credit, so that a writer of a few entries holds little.
    #[inline]
    fn earned_credit(&self) -> u64 {
        self.charged.saturating_sub(self.credit) / EARNED_SHARE
    }

    /// Makes `key` the current page, creating it if necessary. Fails only in a cache of an eviction queue.
    #[inline]
    pub(crate) fn enter(&mut self, key: PageKey) -> Result<(), Reason> {
        if self.current.as_ref().is_some_and(|linked| linked.key == key) { Ok(()) } else { self.go_to(key) }
    }

    /// Returns the page that the caller has entered.
    #[inline]
    fn page(&self) -> &Linked<Entry<V>> {
        let Some(linked) = &self.current else { unreachable!("`enter` sets the current page") };
        linked
    }

    /// Switches to the page for `key`. The slow path of `enter`.
    #[cold]
    fn go_to(&mut self, key: PageKey) -> Result<(), Reason> {
        // Credit pays only for weight, so it could pay for many more pages than the budget has space for.
        let Registration { core, queue } = &*self.registration;
        if let Some((queue, _)) = queue
            && core.budget.charged_overhead() > 0
        {
            queue.pressed();
            if !core.budget.admits_page() {
                let reason = core.budget.rejection();
                self.keep_credit();
                return Err(reason);
            }
        }

        let linked = core.open_near(self.current.as_deref(), key, 1);
        self.announce(&linked);
        self.caches = core.budget.limit() != 0;
        self.leave_page();
        self.current = Some(linked);
        Ok(())
    }

    /// Pushes the page's key to the eviction queue, unless the page is already announced.
    fn announce(&self, linked: &Linked<Entry<V>>) {
        let Some((queue, id)) = &self.registration.queue else { return };
        // Acquire: pairs with the store below, so the key has been pushed if the flag is set.
        if !linked.announced.load(Ordering::Acquire) {
            step!(
                "eviction.leave_key",
                queue.shared().push(Key { cache: *id, page: linked.key, birth: linked.birth })
            );
            // Release: as above.
            step!("eviction.announce", linked.announced.store(true, Ordering::Release));
        }
    }

    /// Ensures that the inserter has credit for `pending` plus an entry of `weight`, and returns that sum.
    ///
    /// The cache must belong to an eviction queue.
    #[inline]
    fn cover(&mut self, pending: u64, weight: u64) -> Result<u64, Reason> {
        match pending.checked_add(weight) {
            Some(sum) if self.has_credit(sum) => Ok(sum),
            _ if self.core().budget.is_closed() => Err(Reason::Closed),
            sum => self.take_credit(pending, sum.ok_or(Reason::OverBudget)?),
        }
    }

    /// Returns `true` if the inserter may add entries of `weight` without charging the queue's budget.
    #[inline]
    fn has_credit(&self, weight: u64) -> bool {
        weight <= self.credit && self.caches && !self.core().budget.is_closed()
    }

    /// Raises the credit to at least `sum`. The slow path of `cover`.
    #[cold]
    fn take_credit(&mut self, pending: u64, sum: u64) -> Result<u64, Reason> {
        let Registration { core, queue } = &*self.registration;
        let Some((queue, _)) = queue else { unreachable!("only a cache with a queue calls `cover`") };
        let lack = sum.saturating_sub(self.credit);
        if lack == 0 {
            return if sum == 0 { Err(core.budget.rejection()) } else { Ok(sum) };
        }

        // A batch may fill the page, and then returns its excess credit.
        let wanted = self.earned_credit().max(pending.saturating_mul(PAGE_SLOTS.into()));
        if let Some(taken) = core.take_thread_credit(lack, wanted) {
            self.credit += taken;
            self.charged = self.charged.saturating_add(taken);
            return Ok(sum);
        }

        let charged = core.charge(lack, wanted);
        self.credit += charged.unwrap_or(0);
        self.charged = self.charged.saturating_add(charged.unwrap_or(0));
        queue.pressed();
        charged.map(|_| sum).ok_or_else(|| core.budget.rejection())
    }

    /// Returns credit above the per-inserter limit to the budget. A batch can leave such an excess.
    fn keep_credit(&mut self) {
        let core = &self.registration.core;
        let max = core.budget.credit().min(self.earned_credit());
        if let Some(excess) = self.credit.checked_sub(max).filter(|excess| *excess != 0) {
            core.discharge(excess);
            self.credit -= excess;
            self.charged = self.charged.saturating_sub(excess);
        }
    }

    /// Inserts one entry into a cache of an eviction queue.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would copy the value and the result through the stack")]
    fn insert_queued(
        &mut self,
        position: Position,
        value: V,
        weight: u64,
        expected_reads: u32,
        now: Instant,
    ) -> Result<(), NotInserted<V>> {
        let (key, slot) = PageKey::of(position);
        if let Err(reason) = self.cover(0, weight).and_then(|_| self.enter(key)) {
            return Err(NotInserted { position, value, reason });
        }

        self.credit -= weight;
        let placed = self.core().place(self.page(), slot, Entry::new(value, weight, expected_reads, now));
        if placed.is_err() {
            self.charged = self.charged.saturating_sub(weight);
        }
        placed
    }
}

impl<V, W: Weigher<V>> Inserter<V, W> {
    /// Inserts `value` at `position`, with no expected reads and no timestamp.
    ///
    /// This is all that a cache made by [`with_budget`](crate::RangeCache::with_budget) needs. To an
    /// [`EvictionQueue`](crate::EvictionQueue), the entry is as old as [`Instant::ORIGIN`].
    ///
    /// # Errors
    /// Returns the value and a [`Reason`] if it was not inserted. An existing entry is not replaced.
    ///
    /// # Panics
    /// Panics if the [`Weigher`] panics. The cache is unchanged.
    #[inline]
    pub fn put(&mut self, position: Position, value: V) -> Result<(), NotInserted<V>> {
        self.insert(position, value, 0, Instant::ORIGIN)
    }

    /// Inserts `value` at `position`.
    ///
    /// `expected_reads` is the number of deliveries expected for the entry. Eviction requeues the entry a
    /// limited number of times while any are outstanding. `now` is its timestamp for eviction by age, and may
    /// come from a coarse clock.
    ///
    /// # Errors
    /// Returns the value and a [`Reason`] if it was not inserted. If the position is
    /// [occupied](Reason::Occupied), the existing value stays cached and its expected read count is set to
    /// `expected_reads`.
    ///
    /// # Panics
    /// Panics if the [`Weigher`] panics. The cache is unchanged.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "this only chooses between two functions")]
    pub fn insert(
        &mut self,
        position: Position,
        value: V,
        expected_reads: u32,
        now: Instant,
    ) -> Result<(), NotInserted<V>> {
        let weight = self.weigher.weigh(&value);
        if self.trims() {
            self.insert_and_trim(position, value, weight, expected_reads)
        } else {
            self.insert_queued(position, value, weight, expected_reads, now)
        }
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
        self.insert_items(batch.into_iter(), now, &mut refused);
        refused
    }
}

impl<V, W> Drop for Inserter<V, W> {
    fn drop(&mut self) {
        self.leave();
        self.registration.core.budget.inserter_went();
    }
}

impl<V, W> fmt::Debug for Inserter<V, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inserter")
            .field("page", &self.current.as_ref().map(|linked| linked.key.position(0)))
            .field("credit", &(self.credit + self.current.as_ref().map_or(0, |linked| linked.page.credit())))
            .finish_non_exhaustive()
    }
}
