//! The steps of an inserter that only a [self-trimming](crate::trim) cache needs.
//!
//! Such an inserter keeps its [credit](crate::credit) in its current page, where eviction can take it back.

use folio_sync::time::Instant;

use super::Inserter;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::index::PageKey;
use crate::range::Position;
use crate::size::PAGE_SLOTS;

impl<V, W> Inserter<V, W> {
    /// Returns `true` if the cache trims itself, and `false` if it belongs to an eviction queue.
    #[inline]
    pub(super) fn trims(&self) -> bool {
        self.registration.queue.is_none()
    }

    /// Inserts one entry, and evicts what exceeds the budget.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would copy the value and the result through the stack")]
    pub(super) fn insert_and_trim(
        &mut self,
        position: Position,
        value: V,
        weight: u64,
        expected_reads: u32,
    ) -> Result<(), NotInserted<V>> {
        let (key, slot) = PageKey::of(position);
        let generation = self.timestamp();

        // An entry that credit pays for adds no weight, so there is nothing to trim. It also fits in the
        // budget, because a resize leaves no credit above that.
        if let Some(linked) = &self.current
            && linked.key == key
            && (weight != 0 || self.registration.core.budget.admits(0))
            && let Some(appending) = linked.page.claim_next(slot, weight)
        {
            appending.fill(Entry::new(value, weight, expected_reads, generation));
            // An insert waits for its slot's cache line, which the processor cannot predict among many logs.
            linked.page.prefetch(slot + 2);
            return Ok(());
        }
        self.charge_and_insert(position, value, weight, expected_reads)
    }

    /// Inserts an entry that is not the next in its page, or that the page's credit does not pay for.
    #[inline(never)]
    fn charge_and_insert(
        &mut self,
        position: Position,
        value: V,
        weight: u64,
        expected_reads: u32,
    ) -> Result<(), NotInserted<V>> {
        if !self.registration.core.budget.admits(weight) {
            return Err(NotInserted { position, value, reason: Reason::TooLarge });
        }

        let (key, slot) = PageKey::of(position);
        if let Err(reason) = self.enter(key) {
            return Err(NotInserted { position, value, reason });
        }
        self.renew();

        let core = &self.registration.core;
        let generation = self.timestamp();
        let linked = self.page();
        let is_paid = weight != 0 && linked.page.spend_credit(weight);
        if !is_paid && !core.force_charge(weight) {
            return Err(NotInserted { position, value, reason: Reason::OverBudget });
        }

        core.place(linked, slot, Entry::new(value, weight, expected_reads, generation))?;
        linked.page.prefetch(slot + 2);

        // A new overflow page can exceed the limit on pages.
        if !is_paid || linked.page.has_overflow() {
            self.top_up(slot, weight);
            self.trim(position, weight);
        }
        Ok(())
    }

    /// Tops up the credit of the current page after an entry of `weight` in `slot` has been charged.
    #[inline]
    fn top_up(&mut self, slot: u32, weight: u64) {
        let core = &self.registration.core;
        let rest_of_page = weight.saturating_mul((PAGE_SLOTS - 1 - slot).into());
        let wanted = core.budget.max_trimming_credit().min(self.earned_credit()).min(rest_of_page);

        // Credit for a single entry would cost more than it saves.
        let granted = if wanted / 2 >= weight { core.grant_credit(self.page(), wanted) } else { 0 };
        self.charged = self.charged.saturating_add(weight).saturating_add(granted);
    }

    /// Returns the current generation, as the timestamp for the next entry.
    #[inline]
    pub(super) fn timestamp(&self) -> Instant {
        self.registration.core.ranking().generations.timestamp()
    }

    /// Moves the current page to the back of the eviction order if it is empty.
    #[inline]
    pub(super) fn renew(&self) {
        let linked = self.page();
        if linked.page.present(u64::MAX) == 0 {
            self.registration.core.renew(linked);
        }
    }

    /// Evicts what exceeds the budget after an insert of `weight`, except the entry at `newest`.
    #[inline]
    pub(super) fn trim(&mut self, newest: Position, weight: u64) {
        let core = &self.registration.core;
        if core.must_trim() {
            self.charged = self.charged.saturating_sub(core.revoke_credit(self.page()));
            core.trim(newest, core.budget.trim_batch().saturating_sub(weight), core.budget.inserters() - 1);
        }
    }
}
