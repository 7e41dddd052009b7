//! Per-writer insert handles, which avoid an index lookup for most entries.

use std::fmt;

use folio_sync::Arc;
use folio_sync::atomic::Ordering;
use folio_sync::step;
use folio_sync::time::Instant;

use crate::cache::Registration;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::eviction::Key;
use crate::index::{Link, Linked, Owned, PageKey};
use crate::page::{Fate, Sealed, Values};
use crate::range::Position;
use crate::size::PAGE_SLOTS;
use crate::weigh::Weigh;

/// How many reservations an inserter takes at a time.
const RUN: u32 = PAGE_SLOTS;

/// A handle through which one writer inserts entries into a [`RangeCache`](crate::RangeCache).
///
/// An inserter holds the page of its last insert and reserves 64 inserts at a time, so sequential inserts
/// need only one index lookup per page. Positions may still be inserted in any order.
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
/// *credit* is limited to the smallest of 64 KiB, 1/4096 of the budget, and 1/16 of the budget divided by the
/// number of live inserters.
///
/// # Examples
/// ```
/// use bytes::Bytes;
/// use folio_range_cache::{EvictionQueue, RangeCache, Reason};
/// use folio_sync::time::Instant;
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
pub struct Inserter<V> {
    registration: Arc<Registration<V>>,
    /// The page of the last insert, and the number of unused reservations held in it.
    current: Option<(Owned<Entry<V>>, u32)>,
    /// Weight that has been charged to the budget but not used by an entry yet.
    credit: u64,
    /// Whether the budget was non-zero at creation or at the last page lookup. A budget of 0 rejects even
    /// zero-weight entries.
    caches: bool,
}

impl<V> Inserter<V> {
    pub(crate) fn new(registration: Arc<Registration<V>>) -> Self {
        registration.core.budget.inserter_came();
        let caches = registration.core.budget.limit() != 0;
        Self { registration, current: None, credit: 0, caches }
    }

    /// Releases the inserter's unused credit and its current page, so that the page can be freed once empty.
    ///
    /// Call this before the writer goes idle. The next insert looks up its page again.
    pub fn leave(&mut self) {
        self.leave_page();
        let credit = std::mem::take(&mut self.credit);
        self.registration.core.discharge(credit);
    }

    fn leave_page(&mut self) {
        if let Some((linked, left)) = self.current.take() {
            let fate = linked.page.give_back(left);
            self.registration.core.settle(&linked, fate);
        }
    }

    /// Makes `key` the current page, creating it if necessary, with at least `count` reservations.
    ///
    /// Returns the page and the number of unused reservations.
    #[inline]
    fn enter(&mut self, key: PageKey, count: u32) -> (&Owned<Entry<V>>, &mut u32) {
        let stays = matches!(&self.current, Some((linked, left)) if linked.key == key && *left >= count);
        if !stays {
            self.go_to(key);
        }
        match &mut self.current {
            Some((linked, left)) => (linked, left),
            None => unreachable!("`go_to` always sets the current page"),
        }
    }

    /// Takes `RUN` reservations in the page for `key`, switching pages if necessary. The slow path of
    /// `enter`.
    #[cold]
    fn go_to(&mut self, key: PageKey) {
        if !self.extend(key) {
            self.leave_page();
            self.current = Some((self.look_up(key), RUN));
            self.caches = self.registration.core.budget.limit() != 0;
        }
    }

    /// Takes `RUN` more reservations in the current page. Returns `false` unless it matches `key` and is
    /// open.
    fn extend(&mut self, key: PageKey) -> bool {
        match &mut self.current {
            Some((linked, left)) if linked.key == key && linked.page.reserve(RUN).is_ok() => {
                *left += RUN;
                true
            }
            _ => false,
        }
    }

    /// Finds or creates the page for `key`, and returns it with `RUN` reservations.
    #[cold]
    fn look_up(&self, key: PageKey) -> Owned<Entry<V>> {
        let core = &self.registration.core;
        let mut unused = None;
        loop {
            let found = if let Some(found) = core.index.find(key) {
                found
            } else {
                let fresh = unused.take().unwrap_or_else(|| Linked::boxed(key, core.budget.birth(), RUN));
                match core.index.link(fresh) {
                    Link::Linked(made) => {
                        core.linked();
                        self.announce(&made);
                        return made;
                    }
                    Link::Found(found, fresh) => {
                        unused = Some(fresh);
                        found
                    }
                }
            };
            match found.page.reserve(RUN) {
                Ok(()) => {
                    self.announce(&found);
                    return found.own();
                }
                // Unlink the page instead of waiting for the thread that sealed it.
                Err(Sealed) => core.settle(&found, Fate::Sealed),
            }
        }
    }

    /// Pushes the page's key to the eviction queue, unless the page is already announced.
    fn announce(&self, linked: &Linked<Entry<V>>) {
        // Acquire: pairs with the store below, so the key has been pushed if the flag is set.
        if !linked.announced.load(Ordering::Acquire) {
            let Registration { queue, id, .. } = &*self.registration;
            step!(
                "eviction.leave_key",
                queue.shared().push(Key { cache: *id, page: linked.key, birth: linked.birth })
            );
            // Release: as above.
            step!("eviction.announce", linked.announced.store(true, Ordering::Release));
        }
    }

    /// Ensures that the inserter has at least `weight` of credit. Returns `false` if the budget rejects it.
    #[inline]
    fn cover(&mut self, weight: u64) -> bool {
        if self.registration.core.budget.is_closed() {
            return false;
        }
        let Some(lack) = weight.checked_sub(self.credit).filter(|lack| *lack != 0) else {
            return weight != 0 || self.caches;
        };
        self.take_credit(lack)
    }

    /// Charges at least `lack` as credit and invokes the pressure callback. Returns `false` if over budget.
    #[cold]
    fn take_credit(&mut self, lack: u64) -> bool {
        let charged = self.registration.core.charge(lack);
        self.credit += charged.unwrap_or(0);
        self.registration.queue.pressed();
        charged.is_some()
    }

    /// Returns credit above the per-inserter limit to the budget. Rejected entries can leave such an excess.
    fn keep_credit(&mut self) {
        let core = &self.registration.core;
        if let Some(excess) = self.credit.checked_sub(core.budget.credit()).filter(|excess| *excess != 0) {
            core.discharge(excess);
            self.credit -= excess;
        }
    }

    /// Builds the error for an entry whose slot is already claimed.
    ///
    /// If the slot holds a visible entry, that entry takes the rejected entry's expected read count.
    #[cold]
    fn refuse(&self, linked: &Linked<Entry<V>>, slot: u32, entry: Entry<V>) -> NotInserted<V> {
        let reads = entry.expected().unsigned_abs();
        let seen = self.registration.core.read(linked, 1 << slot, |_, cached| {
            step!("inserter.adopt", cached.expect(reads));
        });
        let reason = if seen == 0 { Reason::Busy } else { Reason::Occupied };
        NotInserted { position: linked.key.position(slot), value: entry.value, reason }
    }
}

impl<V: Weigh> Inserter<V> {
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
    /// Panics if [`Weigh::weight`] panics. The cache is unchanged.
    #[inline]
    pub fn insert(
        &mut self,
        position: Position,
        value: V,
        expected_reads: u32,
        now: Instant,
    ) -> Result<(), NotInserted<V>> {
        let weight = value.weight();
        if !self.cover(weight) {
            return Err(NotInserted { position, value, reason: self.registration.core.budget.rejection() });
        }
        let (key, slot) = PageKey::of(position);
        let (linked, left) = self.enter(key, 1);
        match linked.page.insert(slot, Entry::new(value, weight, expected_reads, now)) {
            Ok(()) => {
                *left -= 1;
                self.credit -= weight;
                Ok(())
            }
            Err(entry) => {
                let Some((linked, _)) = &self.current else { unreachable!("`enter` sets the current page") };
                let refused = self.refuse(linked, slot, entry);
                self.keep_credit();
                Err(refused)
            }
        }
    }

    /// Inserts `(position, value, expected_reads)` items, and returns the rejected ones in unspecified order.
    ///
    /// Consecutive items with distinct positions in the same page are published atomically, so readers see
    /// all of the accepted ones or none. If no item is rejected, the call allocates only for new pages.
    ///
    /// # Panics
    /// Panics if the iterator or [`Weigh::weight`] panics. Items already published stay cached, and the rest
    /// are dropped.
    pub fn insert_batch(
        &mut self,
        batch: impl IntoIterator<Item = (Position, V, u32)>,
        now: Instant,
    ) -> Vec<NotInserted<V>> {
        let batch_end = BatchEnd(self);
        batch_end.0.insert_pages(batch, now)
    }

    /// Inserts a batch page by page, and returns the rejected items.
    fn insert_pages(
        &mut self,
        batch: impl IntoIterator<Item = (Position, V, u32)>,
        now: Instant,
    ) -> Vec<NotInserted<V>> {
        let mut refused = Vec::new();
        let mut values = Values::new();
        let mut page = None;
        // The total weight of the entries buffered in `values`.
        let mut pending: u64 = 0;
        for (position, value, expected_reads) in batch {
            let weight = value.weight();
            let (key, slot) = PageKey::of(position);
            if page != Some(key) || values.mask() >> slot & 1 != 0 {
                self.insert_page(page, &mut values, &mut refused);
                (page, pending) = (Some(key), 0);
            }
            if let Some(sum) = pending.checked_add(weight).filter(|sum| self.cover(*sum)) {
                pending = sum;
                values.put(slot, Entry::new(value, weight, expected_reads, now));
            } else {
                refused.push(NotInserted {
                    position,
                    value,
                    reason: self.registration.core.budget.rejection(),
                });
            }
        }
        self.insert_page(page, &mut values, &mut refused);
        refused
    }

    /// Inserts the entries buffered for one page, and appends the rejected ones to `refused`.
    fn insert_page(
        &mut self,
        page: Option<PageKey>,
        values: &mut Values<Entry<V>>,
        refused: &mut Vec<NotInserted<V>>,
    ) {
        let Some(key) = page.filter(|_| values.mask() != 0) else { return };
        let weights = |values: &Values<Entry<V>>| values.iter().map(|entry| entry.weight).sum::<u64>();
        let before = weights(values);
        let (linked, left) = self.enter(key, values.mask().count_ones());
        *left -= linked.page.insert_all(values).count_ones();
        self.credit -= before - weights(values);
        let Some((linked, _)) = &self.current else { unreachable!("`enter` sets the current page") };
        while values.mask() != 0 {
            let slot = values.mask().trailing_zeros();
            refused.extend(values.take(slot).map(|entry| self.refuse(linked, slot, entry)));
        }
        self.keep_credit();
    }
}

/// A guard that releases excess credit when a batch ends, including the credit for entries dropped by a
/// panic.
struct BatchEnd<'a, V>(&'a mut Inserter<V>);

impl<V> Drop for BatchEnd<'_, V> {
    fn drop(&mut self) {
        self.0.keep_credit();
    }
}

impl<V> Drop for Inserter<V> {
    fn drop(&mut self) {
        self.leave();
        self.registration.core.budget.inserter_went();
    }
}

impl<V> fmt::Debug for Inserter<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inserter")
            .field("page", &self.current.as_ref().map(|(linked, _)| linked.key.position(0)))
            .field("credit", &self.credit)
            .finish_non_exhaustive()
    }
}
