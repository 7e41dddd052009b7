//! The step that all eviction repeats: it removes the due entries of one page, unless they are requeued.

use folio_sync::atomic::Ordering;
use folio_sync::step;
use folio_sync::time::Instant;

use crate::budget::BEFORE_FIRST_PASS;
use crate::core::{Core, Removed};
use crate::entry::Entry;
use crate::index::{Counted, Linked};
use crate::page::Reclaimed;
use crate::ranking::Key;

/// The latest time of all, with which every entry is due.
pub(super) const ANY_TIME: Instant = Instant::from_nanos(u64::MAX);

/// The entries that a sweep evicts.
#[derive(Clone, Copy)]
pub(super) struct Due {
    /// Entries with this time or an earlier one are due.
    pub(super) latest: Instant,
    /// The weight to evict. Entries after it are not due.
    pub(super) weight: u64,
    /// The slot of an entry that is not due if it fits in the budget.
    pub(super) spared: Option<u32>,
    /// The times of the pass, if this is one. Only a pass requeues entries.
    pub(super) pass: Option<PassTimes>,
}

#[derive(Clone, Copy)]
pub(super) struct PassTimes {
    pub(super) now: Instant,
    /// The time of the queue's first pass.
    pub(super) first: Instant,
}

impl PassTimes {
    /// Returns the time for which `time` stands.
    pub(super) fn resolve(self, time: Instant) -> Instant {
        if time == BEFORE_FIRST_PASS { self.first } else { time }
    }
}

/// What a sweep has done in one page.
pub(super) struct Swept {
    pub(super) evicted: Removed,
    /// Whether the page has entries, but none that is old enough.
    pub(super) is_too_young: bool,
    pub(super) has_requeued: bool,
    /// Whether the sweep has stopped at the weight, so that the page may have more due entries.
    pub(super) is_cut_short: bool,
}

impl<V> Core<V> {
    /// Returns the page that has the key with `rank`, unless it has been moved or unlinked.
    pub(super) fn find_ranked(&self, rank: u64, key: Key) -> Option<Counted<'_, Entry<V>>> {
        // Relaxed: a stale rank only changes the order of eviction.
        self.index.find_in_leaf(key.leaf, key.page).filter(|page| page.rank.load(Ordering::Relaxed) <= rank)
    }

    /// Takes a swept page with `rank` out of the eviction order if it is empty, and moves it to the back otherwise.
    pub(super) fn pass_over(&self, page: &Linked<Entry<V>>, rank: u64) {
        if page.page.list_present(u64::MAX) == 0 {
            self.budget.ranking.withdraw(page, rank);
        } else {
            self.move_to_back(page);
        }
    }

    /// Evicts or requeues the due entries of `page`, in slot order.
    ///
    /// The caller drops the values in `evicted`, and those in `left`, which other threads removed during the sweep.
    #[inline]
    pub(super) fn sweep(
        &self,
        page: &Linked<Entry<V>>,
        due: Due,
        left: &mut Reclaimed<Entry<V>>,
        evicted: &mut Reclaimed<Entry<V>>,
    ) -> Swept {
        let max_requeues = self.budget.max_requeues();
        let extends_accessed = self.budget.extends_accessed();
        let mut kept = 0;
        let mut requeued = 0;
        let mut freed = 0_u64;
        let mut retained = 0_u64;

        let judge = |slot: u32, entry: &Entry<V>| {
            let time = due.pass.map_or(entry.time(), |pass| pass.resolve(entry.time()));
            let is_spared = due.spared == Some(slot) && self.budget.admits(entry.weight);

            if freed >= due.weight || time > due.latest || is_spared {
                kept |= 1 << slot;
            } else if due.pass.is_some_and(|pass| entry.requeue(max_requeues, extends_accessed, pass.now)) {
                requeued |= 1 << slot;
                retained = retained.wrapping_add(entry.weight);
            } else {
                freed = freed.saturating_add(entry.weight);
            }
        };
        let seen = step!("sweep.judge", self.read_and_keep(page, judge, left));

        if retained != 0 {
            self.budget.totals.retained.add(retained);
        }
        Swept {
            evicted: step!("sweep.evict", self.remove(page, seen & !(kept | requeued), evicted)),
            is_too_young: seen != 0 && seen == kept,
            has_requeued: requeued != 0,
            is_cut_short: kept != 0 && freed >= due.weight,
        }
    }
}
