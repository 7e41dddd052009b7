//! The index and counters of one cache, shared by its handles, its inserters and the evictor.

use std::cell::Cell;
use std::iter;

use crossbeam_utils::CachePadded;
use folio_sync::Arc;
use folio_sync::atomic::{AtomicU64, Ordering, fence};

use crate::budget::Budget;
use crate::entry::Entry;
use crate::index::{AlignedBox, Counted, Index, Linked, Opened, Owned, PageKey, Spares};
use crate::page::{Fate, Owner, Reclaimed, Values};
use crate::range::{Position, Span};
use crate::trim::Ranking;

#[cfg(all(test, loom))]
mod models;

/// The number and total weight of the entries that a call removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// The number of removed entries.
    pub entries: u64,
    /// The total weight of the removed entries, saturating at `u64::MAX`.
    pub weight: u64,
}

impl Removed {
    pub(crate) fn add(&mut self, other: Self) {
        self.entries += other.entries;
        // Concurrent inserts can refill the cache during a removal, so the budget does not bound this sum.
        self.weight = self.weight.saturating_add(other.weight);
    }

    fn of<'a, V: 'a>(values: impl Iterator<Item = &'a Entry<V>>) -> Self {
        // Charging checks the total of visible entries. Only retired weight can wrap, as its counters do.
        values.fold(Self::default(), |sum, entry| Self {
            entries: sum.entries + 1,
            weight: sum.weight.wrapping_add(entry.weight),
        })
    }
}

/// The pages of one cache and their weight accounting.
pub(crate) struct Core<V> {
    pub(crate) index: Index<Entry<V>>,
    /// The weight of visible entries plus unused credit.
    weight: CachePadded<AtomicU64>,
    pub(crate) counts: CachePadded<Counts>,
    /// Only a cache that trims itself has any.
    pub(crate) spares: Spares<Entry<V>>,
    /// The number of completed [truncations](crate::truncate).
    pub(crate) truncations: AtomicU64,
    pub(crate) budget: Arc<Budget>,
    /// The eviction order, if the cache trims itself instead of belonging to an eviction queue.
    pub(crate) ranking: Option<Box<Ranking>>,
}

/// The counters that change about once per page. They have their own cache line, which readers do not need.
#[derive(Default)]
pub(crate) struct Counts {
    /// The weight of removed entries that have not been moved out of their pages yet.
    retired: AtomicU64,
    /// The number of linked pages.
    pages: AtomicU64,
    /// The number of times that a page has been linked or [opened](Core::open). See [`edge`](crate::edge).
    pub(crate) links: AtomicU64,
}

/// The [`Owner`] for one page operation. Updates the counters, and unlinks the page if it is sealed.
struct Keeper<'a, V> {
    core: &'a Core<V>,
    linked: &'a Linked<Entry<V>>,
    /// The totals of the entries that this operation removed, excluding those that it only reclaimed.
    removed: Cell<Removed>,
}

impl<V> Keeper<'_, V> {
    /// Subtracts entries that this operation has removed from the cache's weight, and adds them to the totals.
    fn record(&self, mut removed: Removed) {
        subtract(&self.core.weight, removed.weight);
        if let Some(ranking) = &self.core.ranking {
            ranking.generations.removed(removed.weight);
        }

        removed.add(self.removed.get());
        self.removed.set(removed);
    }
}

impl<V> Owner<Entry<V>> for Keeper<'_, V> {
    fn retiring<'a>(&self, values: impl Iterator<Item = &'a Entry<V>>)
    where
        V: 'a,
    {
        let removed = Removed::of(values);
        // No thread can reclaim the values until this callback returns, so the subtraction in `released`
        // cannot underflow.
        add(&self.core.counts.retired, removed.weight);
        add(self.core.budget.retired_counter(), removed.weight);
        self.record(removed);
    }

    fn released(&self, values: &Values<Entry<V>>, retired: bool, fate: Fate) {
        let removed = Removed::of(values.iter());
        if retired {
            subtract(&self.core.counts.retired, removed.weight);
            subtract(self.core.budget.retired_counter(), removed.weight);
        } else {
            self.record(removed);
        }
        if self.core.ranking.is_none() {
            self.core.budget.discharge(removed.weight);
        }
        self.core.settle(self.linked, fate);
    }
}

/// Adds `weight` to `counter`, skipping the atomic operation for 0.
#[inline]
fn add(counter: &AtomicU64, weight: u64) {
    if weight != 0 {
        // Relaxed: the counter publishes no other memory.
        counter.fetch_add(weight, Ordering::Relaxed);
    }
}

/// Subtracts `weight` from `counter`, skipping the atomic operation for 0.
#[inline]
fn subtract(counter: &AtomicU64, weight: u64) {
    if weight != 0 {
        // Release: pairs with the fence in `reported_weight`, so that credit is not subtracted twice.
        counter.fetch_sub(weight, Ordering::Release);
    }
}

impl<V> Core<V> {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self {
            index: Index::new(Arc::clone(&budget.overhead.nodes)),
            weight: CachePadded::new(AtomicU64::new(0)),
            counts: CachePadded::default(),
            spares: Spares::new(),
            truncations: AtomicU64::new(0),
            budget,
            ranking: None,
        }
    }

    fn keeper<'a>(&'a self, linked: &'a Linked<Entry<V>>) -> Keeper<'a, V> {
        Keeper { core: self, linked, removed: Cell::default() }
    }

    /// Unlinks the page and updates the page counts if `fate` is `Sealed` and the page is still linked.
    pub(crate) fn settle(&self, linked: &Linked<Entry<V>>, fate: Fate) {
        if fate == Fate::Sealed && self.unlink(linked) {
            // Relaxed: only a counter. It cannot underflow, because the page's creator increments it while
            // its reservations still prevent sealing.
            self.counts.pages.fetch_sub(1, Ordering::Relaxed);
            if let Some(ranking) = &self.ranking {
                ranking.unlinked(linked);
            } else {
                self.budget.page_unlinked();
            }
        }
    }

    /// Releases the caller's reservation in a page.
    #[inline]
    pub(crate) fn leave(&self, linked: &Linked<Entry<V>>) {
        self.settle(linked, linked.page.give_back(1));
    }

    /// Unlinks a sealed page. Returns `false` if it was already unlinked.
    fn unlink(&self, linked: &Linked<Entry<V>>) -> bool {
        // No trim could find the credit of an unlinked page.
        if self.ranking.is_some() {
            self.revoke_credit(linked);
        }

        // Acquire: pairs with the Release in `Life::give_back`, so unlinking publishes the removals by other
        // threads to a search that misses the page.
        fence(Ordering::Acquire);
        self.index.unlink(linked)
    }

    /// Finds or creates the page for `key`, and returns it with `reserved` reservations.
    #[inline]
    pub(crate) fn open(&self, key: PageKey, reserved: u32) -> Owned<Entry<V>> {
        self.open_near(None, key, reserved)
    }

    /// Opens a page like [`open`](Self::open), but faster near a `neighbour` in which the caller has a reservation.
    #[cold]
    pub(crate) fn open_near(
        &self,
        neighbour: Option<&Linked<Entry<V>>>,
        key: PageKey,
        reserved: u32,
    ) -> Owned<Entry<V>> {
        let unlink = |sealed: &Linked<_>| self.settle(sealed, Fate::Sealed);
        match self.index.open(neighbour, key, reserved, || self.new_page(key, reserved), unlink) {
            Opened::Created(made) => {
                self.linked();
                made
            }
            Opened::Found(found, unused) => {
                if let (Some(ranking), Some(unused)) = (&self.ranking, unused) {
                    ranking.remove(unused.birth);
                }
                // The page's creator may stall before it counts the link.
                self.count_link();
                found
            }
        }
    }

    /// Allocates an unlinked page, and ranks it if the cache trims itself.
    fn new_page(&self, key: PageKey, reserved: u32) -> AlignedBox<Linked<Entry<V>>> {
        let spare = if self.ranking.is_some() { self.spares.take() } else { None };
        let page = Linked::boxed(key, self.budget.birth(), reserved, spare);
        if let Some(ranking) = &self.ranking {
            ranking.add(page.birth, key);
        }
        page
    }

    /// Counts a newly linked page.
    fn linked(&self) {
        // Relaxed: the counter publishes no other memory.
        self.counts.pages.fetch_add(1, Ordering::Relaxed);
        self.count_link();
        if self.ranking.is_none() {
            self.budget.page_linked();
        }
    }

    fn count_link(&self) {
        // Release: publishes the page to the Acquire in `edge`.
        self.counts.links.fetch_add(1, Ordering::Release);
    }

    /// Charges at least `need`, and up to `wanted` if that is more, to the budget and this cache.
    ///
    /// Returns the amount charged, or `None` if `need` would exceed the hard limit.
    pub(crate) fn charge(&self, need: u64, wanted: u64) -> Option<u64> {
        let taken = self.budget.charge(need, wanted)?;
        add(&self.weight, taken);
        Some(taken)
    }

    /// Moves at least `need` from the thread's credit to this cache, and returns the amount, if there is enough.
    pub(crate) fn take_thread_credit(&self, need: u64, wanted: u64) -> Option<u64> {
        self.budget.take_thread_credit(need, wanted).inspect(|taken| add(&self.weight, *taken))
    }

    /// Charges `weight` to a self-trimming cache, even above its budget. Returns `false` on overflow.
    #[inline]
    pub(crate) fn force_charge(&self, weight: u64) -> bool {
        // AcqRel: publishes the page that credit is charged for to a later `synchronize`.
        self.weight.fetch_update(Ordering::AcqRel, Ordering::Relaxed, |sum| sum.checked_add(weight)).is_ok()
    }

    /// Orders the caller with the threads that charge or resize a self-trimming cache.
    #[inline]
    pub(crate) fn synchronize(&self) {
        // AcqRel: the later of two threads sees the earlier one's charge, pages, entries and budget.
        self.weight.fetch_add(0, Ordering::AcqRel);
    }

    /// Returns unused credit to the budget.
    pub(crate) fn discharge(&self, weight: u64) {
        subtract(&self.weight, weight);
        if self.ranking.is_none() {
            self.budget.discharge(weight);
        }
    }

    /// Calls `visit` for each entry in `slots` of a page, and returns the mask of the visited slots.
    #[inline]
    pub(crate) fn read(
        &self,
        linked: &Linked<Entry<V>>,
        slots: u64,
        visit: impl FnMut(u32, &Entry<V>),
    ) -> u64 {
        linked.page.list_read(slots, visit, &self.keeper(linked), &mut Reclaimed::new())
    }

    /// Maps up to `max` consecutive entries of a page through `collect`, starting at `first`, into `out`.
    ///
    /// Stops before the first entry that `fits` refuses.
    #[inline]
    pub(crate) fn collect_run<T>(
        &self,
        linked: &Linked<Entry<V>>,
        first: u32,
        max: usize,
        fits: impl FnMut(&Entry<V>) -> bool,
        collect: impl FnMut(&Entry<V>) -> T,
        out: &mut Vec<T>,
    ) {
        linked.page.list_collect_run(first, max, fits, collect, out, &self.keeper(linked));
    }

    /// Calls `visit` for every entry of a page. Reclaimed entries are moved into `left` for the caller to
    /// drop.
    pub(crate) fn read_and_keep(
        &self,
        linked: &Linked<Entry<V>>,
        visit: impl FnMut(u32, &Entry<V>),
        left: &mut Reclaimed<Entry<V>>,
    ) {
        linked.page.list_read(u64::MAX, visit, &self.keeper(linked), left);
    }

    /// Removes the entries in `slots` of a page, and returns their number and weight.
    ///
    /// Entries that can be reclaimed immediately are moved into `out` for the caller to drop.
    pub(crate) fn remove(
        &self,
        linked: &Linked<Entry<V>>,
        slots: u64,
        out: &mut Reclaimed<Entry<V>>,
    ) -> Removed {
        let keeper = self.keeper(linked);
        linked.page.list_remove(slots, &keeper, out);
        keeper.removed.get()
    }

    /// Calls `visit` with the entry at `position`. Returns `false` if there is none.
    #[inline]
    pub(crate) fn visit(&self, position: Position, visit: impl FnMut(&Entry<V>)) -> bool {
        let (key, slot) = PageKey::of(position);
        let Some(linked) = self.index.find_to_read(key, slot) else { return false };
        self.visit_slot(&linked, slot, visit)
    }

    /// Calls `visit` with the entry in `slot` of a page. Returns `false` if there is none.
    #[inline]
    pub(crate) fn visit_slot(
        &self,
        linked: &Linked<Entry<V>>,
        slot: u32,
        mut visit: impl FnMut(&Entry<V>),
    ) -> bool {
        if linked.page.has_overflow() {
            return self.visit_overflow(linked, slot, &mut visit);
        }
        // If the entry moves to an overflow page from here on, it was absent in between, so a miss is valid.
        linked.page.read(1 << slot, |_, entry| visit(entry), &self.keeper(linked), &mut Values::new()) != 0
    }

    #[cold]
    fn visit_overflow(&self, linked: &Linked<Entry<V>>, slot: u32, visit: &mut dyn FnMut(&Entry<V>)) -> bool {
        self.read(linked, 1 << slot, |_, entry| visit(entry)) != 0
    }

    /// Calls `visit` for each entry in `span`, in order.
    #[inline]
    pub(crate) fn visit_range(&self, span: Span, mut visit: impl FnMut(Position, &Entry<V>)) {
        self.index.walk(span, |linked, slots| {
            self.read(linked, slots, |slot, entry| visit(linked.key.position(slot), entry));
        });
    }

    /// Maps each entry in `span` through `collect`, and returns the results in order with their positions.
    #[inline]
    pub(crate) fn collect_range<T>(
        &self,
        span: Span,
        mut collect: impl FnMut(&Entry<V>) -> T,
    ) -> Vec<(Position, T)> {
        let mut all = Vec::new();
        self.index.walk(span, |linked, slots| {
            // Reserve once per page. The count rarely changes before the read.
            all.reserve(linked.page.list_present(slots).count_ones() as usize);
            self.read(linked, slots, |slot, entry| {
                // `extend` constructs the element in place. `push` would copy it through the stack and stall
                // on that copy.
                all.extend(iter::once_with(|| (linked.key.position(slot), collect(entry))));
            });
        });
        all
    }

    /// Removes the entry at `position`. Returns `false` if there is none.
    pub(crate) fn remove_at(&self, position: Position) -> bool {
        let (key, slot) = PageKey::of(position);
        self.index
            .find_hinted(key)
            .is_some_and(|linked| self.remove(&linked, 1 << slot, &mut Reclaimed::new()).entries != 0)
    }

    /// Removes the entries in `span`, and returns their number and weight.
    pub(crate) fn remove_range(&self, span: Span) -> Removed {
        let mut sum = Removed::default();
        self.index.walk(span, |linked, slots| self.remove_from(linked, slots, &mut sum));
        sum
    }

    /// Removes the entries in `slots` of a page, adds their totals to `sum`, and drops any reclaimed values.
    pub(crate) fn remove_from(&self, linked: &Counted<'_, Entry<V>>, slots: u64, sum: &mut Removed) {
        let mut out = Reclaimed::new();
        sum.add(self.remove(linked, slots, &mut out));
    }

    /// Returns the number of entries by walking all pages.
    pub(crate) fn len(&self) -> usize {
        let mut len = 0;
        self.index
            .walk(Span::ALL, |linked, slots| len += linked.page.list_present(slots).count_ones() as usize);
        len
    }

    pub(crate) fn weight(&self) -> u64 {
        // Relaxed: the counter publishes no other memory.
        self.weight.load(Ordering::Relaxed)
    }

    pub(crate) fn retired_weight(&self) -> u64 {
        // Relaxed: the counter publishes no other memory.
        self.counts.retired.load(Ordering::Relaxed)
    }

    pub(crate) fn pages(&self) -> u64 {
        // Relaxed: the counter publishes no other memory.
        self.counts.pages.load(Ordering::Relaxed)
    }
}
