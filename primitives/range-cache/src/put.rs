//! Single inserts into a self-trimming cache, which hold no page afterwards.
//!
//! # Orderings
//! A thread that [trims](crate::trim) cannot evict an entry that is charged but not published. The entry's
//! inserter must then see the excess and trim it. An append on credit ensures that with the page word, which
//! both threads update anyway:
//!
//! - If the appender leaves the page first (`Release`), the trimmer sees the entry when it enters (`Acquire`).
//! - Otherwise, the trimmer's fence before it enters (`Release`) pairs with the appender's fence after it leaves
//!   (`Acquire`), so the appender sees the trimmer's charge or budget.
//!
//! [Credit](crate::credit) is charged after its page is linked, so a thread that charges later finds the page.

use folio_sync::atomic::{Ordering, fence};

use crate::core::Core;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::index::{Counted, PageKey};
use crate::range::Position;
use crate::size::PAGE_SLOTS;

/// An insert evicts and charges for later ones only if the budget holds at least this many entries of its
/// weight. In a smaller cache, a batch would be too few entries to save work, and would cost a visible share of
/// the hits.
const MIN_ENTRIES_FOR_SLACK: u64 = 256;

/// The state of the cache after an insert.
#[must_use = "the cache stays over its budget unless the caller trims it"]
pub(crate) enum Inserted {
    WithinLimits,
    MustTrim,
}

impl<V> Core<V> {
    /// Inserts one entry, and evicts what exceeds the budget.
    #[inline]
    pub(crate) fn put(
        &self,
        position: Position,
        value: V,
        weight: u64,
        expected_reads: u32,
    ) -> Result<(), NotInserted<V>> {
        if let Inserted::MustTrim = self.insert(position, value, weight, expected_reads)? {
            self.trim(position, self.put_batch(weight), self.budget.inserters());
        }
        Ok(())
    }

    /// Returns the weight that an insert of `weight` may evict or charge for later inserts.
    #[inline]
    fn put_batch(&self, weight: u64) -> u64 {
        if weight <= self.budget.limit() / MIN_ENTRIES_FOR_SLACK { self.budget.trim_batch() } else { 0 }
    }

    /// Inserts one entry without evicting.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would copy the value and the result through the stack")]
    pub(crate) fn insert(
        &self,
        position: Position,
        value: V,
        weight: u64,
        expected_reads: u32,
    ) -> Result<Inserted, NotInserted<V>> {
        if !self.budget.admits(weight) {
            return Err(NotInserted { position, value, reason: Reason::TooLarge });
        }

        let (key, slot) = PageKey::of(position);
        let generation = self.ranking().generations.timestamp();
        let Some(linked) = self.index.find_hinted(key) else {
            return self.charge_and_insert(None, position, value, weight, expected_reads);
        };
        let appending = if linked.is_counted() { linked.page.claim_next(slot, weight) } else { None };
        let Some(appending) = appending else {
            return self.charge_and_insert(Some(linked), position, value, weight, expected_reads);
        };
        appending.fill(Entry::new(value, weight, expected_reads, generation));
        drop(linked);

        // Acquire: pairs with the fence in `must_trim`. See the module documentation.
        fence(Ordering::Acquire);
        // This entry adds no overhead, so it can leave that to the next insert that is charged.
        Ok(if self.weight() > self.budget.limit() { Inserted::MustTrim } else { Inserted::WithinLimits })
    }

    /// Inserts an entry that is not the next in its page, or that credit does not pay for. `found` is the page.
    #[inline(never)]
    fn charge_and_insert(
        &self,
        found: Option<Counted<'_, Entry<V>>>,
        position: Position,
        value: V,
        weight: u64,
        expected_reads: u32,
    ) -> Result<Inserted, NotInserted<V>> {
        if !self.force_charge(weight) {
            return Err(NotInserted { position, value, reason: Reason::OverBudget });
        }

        let (key, slot) = PageKey::of(position);
        let generation = self.ranking().generations.timestamp();
        let entry = || Entry::new(value, weight, expected_reads, generation);
        let credit = self.put_batch(weight).min(weight.saturating_mul((PAGE_SLOTS - 1 - slot).into()));

        match found.filter(|linked| linked.page.present(u64::MAX) != 0) {
            Some(linked) => {
                if let Some(appending) = linked.page.claim_append(slot, 0) {
                    appending.fill(entry());
                    if credit != 0 && self.is_put_page(&linked) {
                        self.grant_put_credit(&linked, credit);
                    }
                } else if linked.page.reserve(1).is_ok() {
                    let placed = self.place(&linked, slot, entry());
                    self.leave(&linked);
                    placed?;
                } else {
                    self.open_and_insert(key, slot, entry(), credit)?;
                }
            }
            None => self.open_and_insert(key, slot, entry(), credit)?,
        }

        Ok(if self.must_trim() { Inserted::MustTrim } else { Inserted::WithinLimits })
    }

    /// Inserts a charged entry into the page for `key`, which is missing or was empty a moment ago.
    #[cold]
    fn open_and_insert(
        &self,
        key: PageKey,
        slot: u32,
        entry: Entry<V>,
        credit: u64,
    ) -> Result<(), NotInserted<V>> {
        let linked = self.open(key, 1);
        self.renew(&linked);

        let placed = self.place(&linked, slot, entry);
        if placed.is_ok() && credit != 0 && linked.page.has_only_appends() {
            self.grant_put_credit(&linked, credit);
        }
        self.leave(&linked);
        placed
    }
}
