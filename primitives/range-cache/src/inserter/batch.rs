//! Inserts of several entries, which are published page by page.
//!
//! The caller's iterator and the weigher are user code, which must not run between claiming slots and publishing them.
//! The entries of a page therefore wait in a buffer until they have all been weighed.

use folio_sync::time::Instant;

use super::Inserter;
use crate::bits::Bits;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::index::PageKey;
use crate::page::Values;
use crate::range::Position;
use crate::size::PAGE_SLOTS;
use crate::weigh::Weigher;

/// The buffered entries of one page.
struct Buffered<V> {
    page: PageKey,
    /// The total weight of `entries`, saturating at `u64::MAX`.
    weight: u64,
    /// The time of `entries`, or their generation in a cache that trims itself.
    time: Instant,
    entries: Values<Entry<V>>,
}

impl<V> Buffered<V> {
    #[inline]
    fn new() -> Self {
        let page = PageKey { ledger: 0, number: 0 };
        Self { page, weight: 0, time: Instant::ORIGIN, entries: Values::new() }
    }

    /// Moves the entries in `slots` to `refused`.
    #[cold]
    fn refuse(&mut self, slots: u64, reason: Reason, refused: &mut Vec<NotInserted<V>>) {
        self.entries.take_each(slots, |slot, entry| {
            refused.push(NotInserted { position: self.page.position(slot), value: entry.value, reason });
        });
    }
}

impl<V, W: Weigher<V>> Inserter<V, W> {
    /// Inserts items at any positions, and adds the rejected ones to `refused`.
    #[inline]
    pub(super) fn insert_items(
        &mut self,
        items: impl Iterator<Item = (Position, V, u32)>,
        now: Instant,
        refused: &mut Vec<NotInserted<V>>,
    ) {
        let mut buffered = Buffered::new();
        for (position, value, expected_reads) in items {
            let weight = self.weigher.weigh(&value);
            let (page, slot) = PageKey::of(position);
            let slots = buffered.entries.mask();
            if slots == 0 || buffered.page != page || slots >> slot & 1 != 0 {
                self.flush(&mut buffered, refused);
                buffered.page = page;
                buffered.time = self.time_or_generation(now);
            }

            buffered.weight = buffered.weight.saturating_add(weight);
            buffered.entries.put(slot, Entry::new(value, weight, expected_reads, buffered.time));
        }
        self.flush(&mut buffered, refused);
    }

    /// Inserts `values` at consecutive positions from `first`, and adds the rejected ones to `refused`.
    ///
    /// Returns `false` if it has stopped after the highest entry ID, and not at the end of `values`.
    #[inline]
    pub(crate) fn insert_run(
        &mut self,
        (ledger, mut first): Position,
        values: &mut impl Iterator<Item = V>,
        refused: &mut Vec<NotInserted<V>>,
    ) -> bool {
        // Among many logs, the page's cache lines must be fetched, which can overlap with collecting the values.
        if let Some(linked) = &self.current {
            linked.prefetch(PageKey::of((ledger, first)).1);
        }

        let mut buffered = Buffered::new();
        loop {
            let (page, slot) = PageKey::of((ledger, first));
            let time = self.time_or_generation(Instant::ORIGIN);
            let mut total = 0_u64;
            let end = buffered.entries.put_run(slot, || {
                let value = values.next()?;
                let weight = self.weigher.weigh(&value);
                total = total.saturating_add(weight);
                Some(Entry::new(value, weight, 0, time))
            });

            buffered.page = page;
            buffered.weight = total;
            buffered.time = time;
            self.flush(&mut buffered, refused);
            if end < PAGE_SLOTS {
                return true;
            }

            let Some(next) = first.checked_add((end - slot).into()) else { return false };
            first = next;
        }
    }
}

impl<V, W> Inserter<V, W> {
    #[inline]
    fn time_or_generation(&self, now: Instant) -> Instant {
        if self.trims() { self.timestamp() } else { now }
    }

    /// Empties the buffer into the cache, or into `refused`.
    #[inline]
    fn flush(&mut self, buffered: &mut Buffered<V>, refused: &mut Vec<NotInserted<V>>) {
        if buffered.entries.mask() == 0 {
            return;
        }

        if self.trims() {
            self.flush_and_trim(buffered, refused);
        } else {
            self.flush_queued(buffered, refused);
        }
        buffered.weight = 0;
    }

    #[inline(never)]
    fn flush_and_trim(&mut self, buffered: &mut Buffered<V>, refused: &mut Vec<NotInserted<V>>) {
        // If the budget admits the entries together, it admits each of them.
        if !self.core().budget.admits(buffered.weight) || buffered.weight == u64::MAX {
            let budget = &self.core().budget;
            admit_each(buffered, refused, |total, weight| {
                if budget.admits(weight) {
                    total.checked_add(weight).ok_or(Reason::OverBudget)
                } else {
                    Err(Reason::TooLarge)
                }
            });
        }
        if !self.enter_for(buffered, refused) {
            return;
        }

        self.renew();
        if !self.core().force_charge(buffered.weight) {
            return buffered.refuse(u64::MAX, Reason::OverBudget, refused);
        }

        let Buffered { page, weight, time, entries } = buffered;
        let placed = self.core().place_all(self.page(), entries, *weight, *time, refused);
        if let Some(last) = placed.slots.checked_ilog2() {
            self.trim(page.position(last), placed.weight);
        }
    }

    #[inline(never)]
    fn flush_queued(&mut self, buffered: &mut Buffered<V>, refused: &mut Vec<NotInserted<V>>) {
        let excess_credit = ExcessCredit(self);
        let inserter = &mut *excess_credit.0;
        if !inserter.has_credit(buffered.weight) || buffered.weight == u64::MAX {
            admit_each(buffered, refused, |total, weight| inserter.cover(total, weight));
        }
        if !inserter.enter_for(buffered, refused) {
            return;
        }

        let Buffered { weight, time, entries, .. } = buffered;
        inserter.credit -= *weight;
        let placed = inserter.core().place_all(inserter.page(), entries, *weight, *time, refused);
        inserter.charged = inserter.charged.saturating_sub(*weight - placed.weight);
    }

    /// Enters the page of the buffered entries. Returns `false` if there are none, or if they have all been refused.
    #[inline]
    fn enter_for(&mut self, buffered: &mut Buffered<V>, refused: &mut Vec<NotInserted<V>>) -> bool {
        buffered.entries.mask() != 0
            && self.enter(buffered.page).map_err(|reason| buffered.refuse(u64::MAX, reason, refused)).is_ok()
    }
}

/// Refuses the buffered entries that `admit` fails for. It adds an entry's weight to the total of those before.
fn admit_each<V>(
    buffered: &mut Buffered<V>,
    refused: &mut Vec<NotInserted<V>>,
    mut admit: impl FnMut(u64, u64) -> Result<u64, Reason>,
) {
    buffered.weight = 0;
    for slot in Bits(buffered.entries.mask()) {
        let weight = buffered.entries.get(slot).expect("the mask has the slot").weight;
        match admit(buffered.weight, weight) {
            Ok(total) => buffered.weight = total,
            Err(reason) => buffered.refuse(1 << slot, reason, refused),
        }
    }
}

/// Releases the credit that an inserter has taken for a page and not used, even if the queue's callback panics.
struct ExcessCredit<'a, V, W>(&'a mut Inserter<V, W>);

impl<V, W> Drop for ExcessCredit<'_, V, W> {
    #[inline]
    fn drop(&mut self) {
        self.0.keep_credit();
    }
}
