//! The path of every insert: it admits the entries of one page, places them, and then makes space.
//!
//! A queue has a hard limit, so it charges entries to admit them. A cache that trims itself charges them once they are
//! placed, in the step that [synchronizes](crate::budget::Budget::synchronize) it with the other inserts.
//!
//! The entries have been weighed before, so no user code runs between claiming their slots and publishing them.

use std::ops::Deref;

use folio_sync::step;
use folio_sync::time::Instant;

use crate::bits::Bits;
use crate::core::Core;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::eviction::Added;
use crate::index::{Linked, Owned};
use crate::page::{Incoming, Single};
use crate::range::{PageKey, Position};
use crate::ranking;
use crate::registration::Registration;
use crate::weigh::Weigher;

/// The page of a handle's last insert, which one reservation keeps open.
pub(crate) type Held<V> = Option<Hold<V>>;

pub(crate) struct Hold<V> {
    pub(crate) linked: Owned<Entry<V>>,
    /// Whether the handle has [counted](Core::count_opening) this page, which it does before it first places an entry.
    is_counted: bool,
}

impl<V> Deref for Hold<V> {
    type Target = Linked<Entry<V>>;

    #[inline]
    fn deref(&self) -> &Self::Target {
        &self.linked
    }
}

/// The weighed entries of one insert, which are all for one page and usually consecutive.
pub(crate) struct Run<E> {
    pub(crate) page: PageKey,
    /// The total weight of `entries`, saturating at `u64::MAX`.
    pub(crate) weight: u64,
    /// Whether the weight is in bytes.
    pub(crate) counts_bytes: bool,
    /// At least one entry.
    pub(crate) entries: E,
}

/// The weight of entries that are not placed yet. It is released if a pressure callback panics.
struct Charge<'a, V> {
    core: &'a Core<V>,
    weight: u64,
}

impl<V> Drop for Charge<'_, V> {
    fn drop(&mut self) {
        self.core.discharge(self.weight);
    }
}

impl<V> Registration<V> {
    /// Inserts a run of one entry.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would copy the value and the result through the stack")]
    pub(crate) fn insert_one(
        &self,
        held: Option<&mut Held<V>>,
        weigher: &impl Weigher<V>,
        (position, value, expected_reads): (Position, V, u32),
        now: Option<Instant>,
    ) -> Result<(), NotInserted<V>> {
        let weight = weigher.weigh(&value);
        let counts_bytes = weigher.counts_bytes(&value);
        let (page, slot) = PageKey::of(position);
        let entry = Entry::new(value, weight, expected_reads, self.core.budget.time(now));

        let mut refused =
            self.insert(held, Run { page, weight, counts_bytes, entries: Single::new(slot, entry) });
        refused.pop().map_or(Ok(()), Err)
    }

    /// Publishes the entries of `run` in one atomic step, and returns those that it refuses.
    ///
    /// A handle passes the page that it has `held` so far, and then holds that of `run`.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would copy a single entry through the stack")]
    pub(crate) fn insert(
        &self,
        held: Option<&mut Held<V>>,
        run: Run<impl Incoming<Entry<V>>>,
    ) -> Vec<NotInserted<V>> {
        let Run { page, weight, counts_bytes, mut entries } = run;
        let core = &*self.core;
        let generations = core.budget.generations.as_ref();
        let is_admitted = match generations {
            Some(_) => core.budget.admits_uncharged(weight),
            None => weight != u64::MAX && core.charge(weight).is_ok(),
        };
        if !is_admitted {
            return self.insert_admitted(held, Run { page, weight, counts_bytes, entries });
        }

        let slots = entries.mask();
        let is_appended = match &held {
            Some(Some(linked)) => linked.key == page && core.continue_page(linked, &mut entries),
            Some(None) => false,
            None => {
                matches!(core.index.find_hinted(page), Some(linked) if core.continue_page(&linked, &mut entries))
            }
        };
        if !is_appended {
            return self.open_and_insert(held, Run { page, weight, counts_bytes, entries }, weight);
        }

        if generations.is_none_or(|generations| core.charge_append(generations, weight)) {
            self.make_space(Added { page, slots, weight });
        }
        Vec::new()
    }

    /// Inserts those entries of `run` that the budget admits one by one, after it has refused them together.
    #[cold]
    fn insert_admitted(
        &self,
        mut held: Option<&mut Held<V>>,
        mut run: Run<impl Incoming<Entry<V>>>,
    ) -> Vec<NotInserted<V>> {
        let offered = run.entries.mask();
        let mut refused = Vec::new();
        let mut charge = Charge { core: &self.core, weight: 0 };
        for slot in Bits(offered) {
            let weight = run.entries.get(slot).expect("the mask has the slot").weight;
            if let Err(reason) = self.core.charge(weight) {
                self.core.budget.totals.refused.add((reason == Reason::OverBudget).into());
                run.entries.take_each(1 << slot, |slot, entry| {
                    refused.push(NotInserted {
                        position: run.page.position(slot),
                        value: entry.value,
                        reason,
                    });
                });
            } else {
                charge.weight += weight;
            }

            // The callback may evict, and so make space for the next entries.
            if let Some(queue) = &self.queue {
                queue.pressed();
            }
        }

        // A reader must not wait for a refused entry.
        if !refused.is_empty() {
            self.core.record_written(held.as_deref_mut(), run.page, offered & !run.entries.mask());
        }

        if run.entries.mask() != 0 {
            run.weight = std::mem::take(&mut charge.weight);
            refused.append(&mut self.open_and_insert(held, run, 0));
        }
        refused
    }

    /// Inserts an admitted `run` into its page, which it finds or creates unless the caller has `held` it.
    ///
    /// A cache that trims itself then charges the weight that is still `uncharged`.
    #[inline(never)]
    fn open_and_insert(
        &self,
        held: Option<&mut Held<V>>,
        mut run: Run<impl Incoming<Entry<V>>>,
        uncharged: u64,
    ) -> Vec<NotInserted<V>> {
        let core = &*self.core;
        if run.counts_bytes {
            core.budget.count_bytes();
        }

        let added = Added { page: run.page, slots: run.entries.mask(), weight: run.weight };
        let mut temporary = None;
        let linked = core.hold_to_insert(held.unwrap_or(&mut temporary), run.page);
        let mut uncharged = if core.budget.is_shared() { 0 } else { uncharged };
        let refused = core.place(linked, &mut run.entries, &mut uncharged);

        core.release(&mut temporary);
        if !core.budget.is_shared() {
            core.budget.synchronize(uncharged);
        }
        self.make_space(added);
        refused
    }

    /// Evicts what exceeds the budget, or leaves that to the pressure callback of the queue.
    fn make_space(&self, added: Added) {
        if let Some(queue) = &self.queue {
            queue.pressed();
        } else {
            self.core.trim(Some(added));
        }
    }
}

impl<V> Core<V> {
    /// Appends `entries` to a page that has others. Returns `false` if that is not possible.
    ///
    /// An empty page needs a new rank, and must be opened for an [edge search](crate::edge) to notice.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would copy a single entry through the stack")]
    pub(crate) fn continue_page(
        &self,
        linked: &Linked<Entry<V>>,
        entries: &mut impl Incoming<Entry<V>>,
    ) -> bool {
        // Among many logs, the processor cannot predict the cache line of the next insert.
        linked.page.prefetch(entries.mask().trailing_zeros() + 2);

        let is_appended = linked.page.present(u64::MAX) != 0 && linked.page.append(entries);
        if is_appended {
            self.ensure_ranked(linked);
        }
        is_appended
    }

    /// Makes `page` the one that is `held`.
    #[inline]
    fn hold<'a>(&self, held: &'a mut Held<V>, page: PageKey) -> &'a mut Hold<V> {
        if held.as_ref().is_none_or(|linked| linked.key != page) {
            let linked = self.open(held.as_deref(), page);
            self.release(held);
            *held = Some(Hold { linked, is_counted: false });
        }
        held.as_mut().expect("the page is open")
    }

    /// Makes `page` the one that is `held`, and returns it once an [edge search](crate::edge) would notice it.
    #[inline]
    pub(crate) fn hold_to_insert<'a>(&self, held: &'a mut Held<V>, page: PageKey) -> &'a Linked<Entry<V>> {
        let linked = self.hold(held, page);
        if !linked.is_counted {
            self.count_opening(page.ledger);
            linked.is_counted = true;
        }
        linked
    }

    /// Records that `slots` of `page` are written, although they get no entries. A handle then holds that page.
    pub(crate) fn record_written(&self, held: Option<&mut Held<V>>, page: PageKey, slots: u64) {
        let mut temporary = None;
        let linked = self.hold(held.unwrap_or(&mut temporary), page);
        linked.history.record_written(&linked.page, slots);
        self.release(&mut temporary);
    }

    /// Releases the page that is `held`, if any.
    #[inline]
    pub(crate) fn release(&self, held: &mut Held<V>) {
        if let Some(linked) = held.take() {
            self.leave(&linked);
        }
    }

    /// Appends admitted entries if the page allows it, and claims their slots otherwise.
    ///
    /// The weight of a refused entry is taken from `uncharged`, or discharged if the caller has charged it.
    ///
    /// The caller must have a reservation in the page.
    pub(crate) fn place(
        &self,
        linked: &Linked<Entry<V>>,
        entries: &mut impl Incoming<Entry<V>>,
        uncharged: &mut u64,
    ) -> Vec<NotInserted<V>> {
        // An empty page counts as new. In a queue, a page whose entries were removed keeps its place until a pass
        // gets there.
        let keeps_place = self.budget.is_shared() && linked.written() != 0 && ranking::is_ranked(linked);
        if !keeps_place && linked.page.list_present(u64::MAX) == 0 {
            self.move_to_back(linked);
        }

        if !linked.page.append(entries) {
            let overflow_pages = linked.history.insert(&linked.page, entries);
            self.index.count_overflow_pages(overflow_pages);
        }
        self.ensure_ranked(linked);

        let mut refused = Vec::new();
        for slot in Bits(entries.mask()) {
            entries.take_each(1 << slot, |slot, entry| {
                match uncharged.checked_sub(entry.weight) {
                    Some(rest) => *uncharged = rest,
                    None => self.discharge(entry.weight),
                }
                refused.push(self.refuse(linked, slot, entry));
            });
        }
        refused
    }

    /// Returns the error for an entry whose slot is claimed.
    ///
    /// If the slot holds a visible entry, that entry takes the expected reads of the refused one.
    #[cold]
    fn refuse(&self, linked: &Linked<Entry<V>>, slot: u32, entry: Entry<V>) -> NotInserted<V> {
        let reads = entry.expected().unsigned_abs();
        let seen = self.read(linked, 1 << slot, |_, cached| {
            step!("inserter.adopt", cached.expect(reads));
        });
        let reason = if seen == 0 { Reason::Busy } else { Reason::Occupied };
        NotInserted { position: linked.key.position(slot), value: entry.value, reason }
    }
}
