//! The index and counters of one cache, shared by its handles, its inserters and the evictor.

use std::cell::Cell;
use std::iter;

use crossbeam_utils::CachePadded;
use folio_sync::atomic::AtomicU64;
use folio_sync::{Arc, Counter};

use crate::budget::Budget;
use crate::entry::Entry;
use crate::error::Reason;
use crate::index::{Index, Linked, Opened, Owned};
use crate::page::{Fate, Owner, Reclaimed, Values};
use crate::range::{PageKey, Position, Span};
use crate::ranking::{self, Key};
use crate::size::LEDGER_GROUPS;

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

    #[inline]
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
    /// Identifies the cache among those of its budget.
    pub(crate) id: u64,
    pub(crate) index: Index<Entry<V>>,
    pub(crate) budget: Arc<Budget>,
    /// The weight of the visible entries. A cache that trims itself uses the charged weight of its budget instead.
    weight: CachePadded<Counter>,
    pub(crate) counts: CachePadded<Counts>,
}

/// The counters that change about once per page. They have their own cache lines, which lookups do not need.
#[derive(Default)]
pub(crate) struct Counts {
    /// The weight of removed entries that have not been moved out of their pages yet.
    pub(crate) retired: Counter,
    /// The number of linked pages. A cache that trims itself uses the count of its budget instead.
    pub(crate) pages: Counter,
    /// For each group of ledgers, the number of times that a page was opened for inserts. See [`edge`](crate::edge).
    pub(crate) openings: [AtomicU64; LEDGER_GROUPS],
    /// The number of completed [truncations](crate::truncate).
    pub(crate) truncations: AtomicU64,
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
        match &self.core.budget.generations {
            _ if removed.weight == 0 => {}
            Some(generations) => {
                // Evicting more would not free an entry that a reader holds, so it is discharged at once.
                self.core.budget.discharge(removed.weight);
                generations.removed(removed.weight);
            }
            None => self.core.weight.subtract(removed.weight),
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
        self.core.counts.retired.add(removed.weight);
        self.core.budget.totals.retired.add(removed.weight);
        self.record(removed);
    }

    fn released(&self, values: &Values<Entry<V>>, retired: bool, fate: Fate) {
        let removed = Removed::of(values.iter());
        if retired {
            self.core.counts.retired.subtract(removed.weight);
            self.core.budget.totals.retired.subtract(removed.weight);
        } else {
            self.record(removed);
        }

        if self.core.budget.is_shared() {
            self.core.budget.discharge(removed.weight);
        }
        self.core.settle(self.linked, fate);
    }
}

impl<V> Core<V> {
    pub(crate) fn new(budget: Arc<Budget>) -> Self {
        Self {
            // No two ranks are equal, so they also serve as IDs. This leaves no page with the rank 0.
            id: budget.ranking.new_rank(),
            index: Index::new(Arc::clone(&budget.overhead.nodes)),
            budget,
            weight: CachePadded::default(),
            counts: CachePadded::default(),
        }
    }

    fn keeper<'a>(&'a self, linked: &'a Linked<Entry<V>>) -> Keeper<'a, V> {
        Keeper { core: self, linked, removed: Cell::default() }
    }

    /// Unlinks the page and removes its key, if `fate` is `Sealed` and the page is still linked.
    pub(crate) fn settle(&self, linked: &Linked<Entry<V>>, fate: Fate) {
        if fate == Fate::Sealed && self.index.unlink(linked) {
            // This cannot underflow, because the page's creator counts it while its reservation prevents sealing.
            self.count_pages(-1);
            self.budget.ranking.unlinked(linked);
        }
    }

    /// Counts linked pages, or unlinked ones if `change` is negative.
    fn count_pages(&self, change: i64) {
        self.budget.totals.pages.add(change.cast_unsigned());
        if self.budget.is_shared() {
            self.counts.pages.add(change.cast_unsigned());
        }
    }

    pub(crate) fn pages(&self) -> u64 {
        if self.budget.is_shared() { self.counts.pages.get() } else { self.budget.totals.pages.get() }
    }

    /// Releases the caller's reservation in a page.
    #[inline]
    pub(crate) fn leave(&self, linked: &Linked<Entry<V>>) {
        self.settle(linked, linked.page.give_back(1));
    }

    /// Finds or creates the page for `key`, and returns it with a reservation.
    ///
    /// That is faster near a `neighbour` in which the caller has a reservation.
    #[cold]
    pub(crate) fn open(&self, neighbour: Option<&Linked<Entry<V>>>, key: PageKey) -> Owned<Entry<V>> {
        let unlink = |sealed: &Linked<_>| self.settle(sealed, Fate::Sealed);
        match self.index.open(neighbour, key, || Linked::boxed(key), unlink) {
            Opened::Created(created) => {
                self.count_pages(1);
                created
            }
            Opened::Found(found) => found,
        }
    }

    /// Moves a page to the back of the eviction order, or adds it there, unless it is sealed.
    #[inline(never)]
    pub(crate) fn move_to_back(&self, linked: &Linked<Entry<V>>) {
        if !linked.page.is_sealed() {
            let key =
                Key { cache: self.id, page: linked.key, leaf: linked.leaf(), time: self.budget.time(None) };
            self.budget.ranking.move_to_back(linked, key);
        }
    }

    /// Adds a page into which the caller has just inserted to the eviction order, if it is not there.
    #[inline]
    pub(crate) fn ensure_ranked(&self, linked: &Linked<Entry<V>>) {
        if !ranking::is_ranked(linked) {
            self.move_to_back(linked);
        }
    }

    /// Charges the `weight` of entries that are about to be inserted.
    #[inline]
    pub(crate) fn charge(&self, weight: u64) -> Result<(), Reason> {
        self.budget.charge(weight)?;
        if self.budget.is_shared() && weight != 0 {
            self.weight.add(weight);
        }
        Ok(())
    }

    /// Releases the charge of an entry that was not inserted.
    pub(crate) fn discharge(&self, weight: u64) {
        if self.budget.is_shared() && weight != 0 {
            self.weight.subtract(weight);
        }
        self.budget.discharge(weight);
    }

    pub(crate) fn weight(&self) -> u64 {
        if self.budget.is_shared() { self.weight.get() } else { self.budget.charged() }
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

    /// Calls `visit` for every entry of a page. Returns the mask of the visited slots.
    ///
    /// Reclaimed entries are moved into `left` for the caller to drop.
    #[inline]
    pub(crate) fn read_and_keep(
        &self,
        linked: &Linked<Entry<V>>,
        visit: impl FnMut(u32, &Entry<V>),
        left: &mut Reclaimed<Entry<V>>,
    ) -> u64 {
        linked.page.list_read(u64::MAX, visit, &self.keeper(linked), left)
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

    /// Returns the number of entries by walking all pages.
    pub(crate) fn len(&self) -> usize {
        let mut len = 0;
        self.index
            .walk(Span::ALL, |linked, slots| len += linked.page.list_present(slots).count_ones() as usize);
        len
    }
}
