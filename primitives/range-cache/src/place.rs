//! The step that every kind of insert ends with: claiming slots in a page, and publishing entries there.
//!
//! The caller has charged the entries' weight, and holds a reservation that keeps the page open. Entries are appended
//! if the page allows it. Otherwise they take reservations of their own, and each claims its slot if that is free.

use folio_sync::step;
use folio_sync::time::Instant;

use crate::core::Core;
use crate::entry::Entry;
use crate::error::{NotInserted, Reason};
use crate::index::Linked;
use crate::page::Values;

impl<V> Core<V> {
    /// Publishes `entry` in `slot`. Releases its charge if the slot is in use.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "a call would copy the entry and the result through the stack")]
    pub(crate) fn place(
        &self,
        linked: &Linked<Entry<V>>,
        slot: u32,
        entry: Entry<V>,
    ) -> Result<(), NotInserted<V>> {
        let Some(appending) = linked.page.claim_append(slot, 0) else {
            return self.place_unordered(linked, slot, entry);
        };
        appending.fill(entry);
        Ok(())
    }

    #[inline(never)]
    fn place_unordered(
        &self,
        linked: &Linked<Entry<V>>,
        slot: u32,
        entry: Entry<V>,
    ) -> Result<(), NotInserted<V>> {
        linked.page.reserve(1).expect("the caller's reservation prevents sealing");
        let Some(vacant) = linked.page.list_claim(slot) else { return Err(self.refuse(linked, slot, entry)) };

        self.index.count_overflow_pages(vacant.fill(entry));
        Ok(())
    }

    /// Publishes `entries` in one atomic step. They weigh `total`, and have the same `time`.
    ///
    /// Releases the charge of those whose slots are in use, and moves them to `refused`. Returns the filled slots and
    /// their weight.
    #[inline]
    pub(crate) fn place_all(
        &self,
        linked: &Linked<Entry<V>>,
        entries: &mut Values<Entry<V>>,
        total: u64,
        time: Instant,
        refused: &mut Vec<NotInserted<V>>,
    ) -> Placed {
        let slots = entries.mask();
        let Some(appending) = linked.page.claim_all(entries) else {
            return self.place_all_unordered(linked, entries, total, refused);
        };
        if self.ranking.is_some() {
            linked.summary.add(&appending, total, time.as_nanos());
        }
        appending.fill_all(entries);
        Placed { slots, weight: total }
    }

    #[inline(never)]
    fn place_all_unordered(
        &self,
        linked: &Linked<Entry<V>>,
        entries: &mut Values<Entry<V>>,
        total: u64,
        refused: &mut Vec<NotInserted<V>>,
    ) -> Placed {
        linked.page.reserve(entries.mask().count_ones()).expect("the caller's reservation prevents sealing");
        let (slots, overflow_pages) = linked.page.list_insert_all(entries);
        self.index.count_overflow_pages(overflow_pages);

        let mut weight = total;
        while entries.mask() != 0 {
            let slot = entries.mask().trailing_zeros();
            let entry = entries.take(slot).expect("the mask has the slot");
            weight -= entry.weight;
            refused.push(self.refuse(linked, slot, entry));
        }
        Placed { slots, weight }
    }

    /// Releases the charge and the reservation of an entry whose slot is claimed, and returns its error.
    ///
    /// If the slot holds a visible entry, that entry takes the expected reads of the refused one.
    #[cold]
    fn refuse(&self, linked: &Linked<Entry<V>>, slot: u32, entry: Entry<V>) -> NotInserted<V> {
        self.discharge(entry.weight);
        self.leave(linked);

        let reads = entry.expected().unsigned_abs();
        let seen = self.read(linked, 1 << slot, |_, cached| {
            step!("inserter.adopt", cached.expect(reads));
        });
        let reason = if seen == 0 { Reason::Busy } else { Reason::Occupied };
        NotInserted { position: linked.key.position(slot), value: entry.value, reason }
    }
}

/// The entries that [`Core::place_all`] has published.
pub(crate) struct Placed {
    pub(crate) slots: u64,
    pub(crate) weight: u64,
}
