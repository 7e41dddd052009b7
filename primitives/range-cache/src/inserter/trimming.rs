//! The steps of an inserter that only a [self-trimming](crate::trim) cache needs.

use std::mem;

use folio_sync::time::Instant;

use super::Inserter;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::index::PageKey;
use crate::range::Position;

impl<V, W> Inserter<V, W> {
    /// Returns `true` if the cache trims itself, and `false` if it belongs to an eviction queue.
    #[inline]
    pub(super) fn trims(&self) -> bool {
        self.registration.queue.is_none()
    }

    /// Inserts one entry, and evicts what exceeds the budget.
    #[inline(never)]
    pub(super) fn insert_and_trim(
        &mut self,
        position: Position,
        value: V,
        weight: u64,
        expected_reads: u32,
    ) -> Result<(), NotInserted<V>> {
        if let Err(reason) = self.cover_trimming(0, weight) {
            return Err(NotInserted { position, value, reason });
        }

        let (key, slot) = PageKey::of(position);
        self.enter(key, 1);
        self.renew();
        let appended = self.fill(slot, Entry::new(value, weight, expected_reads, self.timestamp()))?;

        // An insert waits for its slot's cache line, which the processor cannot predict among many logs.
        self.page().page.prefetch(slot + 2);
        self.trim(position, weight, appended);
        Ok(())
    }

    /// Returns the current generation, as the timestamp for the next entry.
    #[inline]
    pub(super) fn timestamp(&self) -> Instant {
        self.registration.core.ranking().generations.timestamp()
    }

    /// Ensures that the inserter has credit for `pending` plus an entry of `weight`, and returns that sum.
    #[inline]
    pub(super) fn cover_trimming(&mut self, pending: u64, weight: u64) -> Result<u64, Reason> {
        let budget = self.registration.core.budget.limit();
        if budget != self.budget {
            self.adopt_budget(budget, pending);
        }
        if budget == 0 || weight > budget {
            return Err(Reason::TooLarge);
        }

        let sum = pending.checked_add(weight).ok_or(Reason::OverBudget)?;
        if sum <= self.credit {
            return Ok(sum);
        }

        // This path is not cold: each of many inserters has credit for about one entry.
        let core = &self.registration.core;
        let amount = core.budget.trimming_credit(sum - self.credit, core.weight());
        if !core.force_charge(amount) {
            return Err(Reason::OverBudget);
        }
        self.credit += amount;
        self.must_trim = true;
        Ok(sum)
    }

    /// Releases the credit from an earlier budget, except the `pending` weight of buffered entries.
    #[cold]
    fn adopt_budget(&mut self, budget: u64, pending: u64) {
        self.registration.core.discharge(self.credit - pending);
        self.credit = pending;
        self.budget = budget;

        // The resize could not see the buffered entries.
        self.must_trim = true;
    }

    /// Moves the current page to the back of the eviction order if it is empty.
    #[inline]
    pub(super) fn renew(&self) {
        let linked = self.page();
        if linked.page.present(u64::MAX) == 0 {
            self.registration.core.renew(linked);
        }
    }

    /// Counts `weight` as inserted, and evicts what exceeds the budget, except the entry at `newest`.
    ///
    /// `appended` is `true` if the insert added an overflow page.
    #[inline]
    pub(super) fn trim(&mut self, newest: Position, weight: u64, appended: bool) {
        let inserted = u64::from(self.unrecorded).wrapping_add(weight);
        if !self.must_trim && !appended {
            self.unrecorded = u32::try_from(inserted).unwrap_or(u32::MAX);
            return;
        }

        self.must_trim = false;
        self.unrecorded = 0;
        let core = &self.registration.core;
        if appended {
            core.ranking().overflowed(self.page());
        }

        // Each of many inserters has too little credit to make up a batch.
        let slack = || core.budget.trim_batch().saturating_sub(core.budget.max_trimming_credit());
        core.trim(newest, inserted, slack);
    }

    /// Adds the entries inserted since the last trim to the current generation.
    ///
    /// Without this, short-lived inserters would fill generations too slowly.
    pub(super) fn record_inserts(&mut self) {
        if self.unrecorded != 0 {
            let core = &self.registration.core;
            core.ranking().generations.record(mem::take(&mut self.unrecorded).into(), core.budget.limit());
        }
    }
}
