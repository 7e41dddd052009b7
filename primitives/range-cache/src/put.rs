//! Single inserts into a self-trimming cache, which take no credit and hold no page afterwards.

use crate::core::Core;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::index::{Counted, PageKey};
use crate::range::Position;

/// An insert evicts for later ones only if the budget holds at least this many entries of its weight. In a
/// smaller cache, a batch would be too few entries to save work, and would cost a visible share of the hits.
const MIN_ENTRIES_FOR_SLACK: u64 = 256;

impl<V> Core<V> {
    /// Charges, publishes and trims in the same order as an inserter.
    #[inline(never)]
    pub(crate) fn put(
        &self,
        position: Position,
        value: V,
        weight: u64,
        expected_reads: u32,
    ) -> Result<(), NotInserted<V>> {
        let ranking = self.ranking();
        let budget = self.budget.limit();
        if budget == 0 || weight > budget {
            return Err(NotInserted { position, value, reason: Reason::TooLarge });
        }
        if !self.force_charge(weight) {
            return Err(NotInserted { position, value, reason: Reason::OverBudget });
        }

        let (key, slot) = PageKey::of(position);
        let linked = match self.index.find_hinted(key) {
            Some(linked) if linked.page.present(u64::MAX) != 0 && linked.page.reserve(1).is_ok() => linked,
            _ => self.open_empty(key),
        };

        let Some(vacant) = linked.page.list_claim(slot) else {
            self.discharge(weight);
            let reason = self.refuse(&linked, slot, expected_reads);
            self.settle(&linked, linked.page.give_back(1));
            return Err(NotInserted { position, value, reason });
        };
        let generation = ranking.generations.timestamp();
        if vacant.fill(Entry::new(value, weight, expected_reads, generation)) {
            ranking.overflowed(&linked);
        }
        drop(linked);

        let slack = || if weight <= budget / MIN_ENTRIES_FOR_SLACK { self.budget.trim_batch() } else { 0 };
        self.trim(position, weight, slack);
        Ok(())
    }

    /// Returns the page for `key` with one reservation. The page is missing or was empty a moment ago.
    #[cold]
    fn open_empty(&self, key: PageKey) -> Counted<'_, Entry<V>> {
        let linked = self.open(key, 1);
        self.renew(&linked);
        self.index.set_hint(&linked);
        linked.into()
    }
}
