//! One trim of a cache, which sweeps its pages until enough is evicted.

use folio_sync::atomic::Ordering;
use folio_sync::step;

use super::Ranked;
use super::generations::Hand;
use crate::core::{Core, Removed};
use crate::entry::Entry;
use crate::index::{Linked, PageKey};
use crate::page::Reclaimed;
use crate::range::Position;

/// What a trim evicts.
pub(super) struct Goal {
    /// The entry that the caller has just inserted, which is not evicted.
    pub(super) spared: Option<Position>,
    /// The weight to evict beyond the excess, so that later inserts need not evict.
    pub(super) slack: u64,
    /// The evicted weight at which to stop, even if the cache's weight still exceeds the budget.
    pub(super) quota: u64,
}

/// The reason why a sweep ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    GoalReached,
    NothingDue,
}

/// The limit that a sweep enforces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limit {
    Pages,
    Weight,
}

/// The entries of a page that a sweep evicts next.
struct Victims {
    slots: u64,
    covers_excess: bool,
}

pub(super) struct Trim<'a, V> {
    core: &'a Core<V>,
    goal: Goal,
    limit: Limit,
    hand: Hand,
    evicted: Removed,
    /// The weight that remained to be evicted after the last page.
    excess: u64,
}

impl<'a, V> Trim<'a, V> {
    /// Evicts the oldest entries until `goal` is reached or no entry is left, and returns their totals.
    #[cold]
    pub(super) fn run(core: &'a Core<V>, goal: Goal) -> Removed {
        let generations = &core.ranking().generations;
        let newest = generations.current();
        let hand = Hand { generation: 0, rank: 0 };
        let mut trim = Self { core, goal, limit: Limit::Pages, hand, evicted: Removed::default(), excess: 0 };

        // Evicting a generation frees no page that also has newer entries, so the oldest pages go whole.
        trim.excess = trim.measure_excess();
        if trim.excess > 0 {
            trim.sweep(u64::MAX);
        }

        trim.limit = Limit::Weight;
        trim.hand = generations.hand(newest);
        trim.excess = trim.measure_excess();
        if trim.excess == 0 {
            return trim.evicted;
        }

        core.ranking().filling.begin_evicting();

        loop {
            // A page that the hand has passed must not gain due entries. They would outlive the entries that
            // follow them in the next page, and leave a gap in the log.
            if trim.hand.generation >= generations.current() {
                generations.advance();
            }

            // The last sweep takes every entry, because racing inserters can rank pages out of generation
            // order.
            let is_last = trim.hand.generation >= newest && trim.hand.rank == 0;
            let due = if is_last { u64::MAX } else { trim.hand.generation };
            if trim.sweep(due) == End::GoalReached {
                break;
            }

            trim.hand = Hand { generation: trim.hand.generation + 1, rank: 0 };
            if is_last {
                break;
            }
        }

        generations.set_hand(trim.hand);
        trim.evicted
    }

    /// Evicts the entries of generations up to `due`, from the pages at and after the hand.
    fn sweep(&mut self, due: u64) -> End {
        // A sweep for pages must not follow those that it moves to the back.
        let end_rank = if self.limit == Limit::Pages { self.core.budget.births() } else { u64::MAX };
        let end = self.core.ranking().search(self.hand.rank, |ranked| {
            // This page and all later ones were ranked after the due entries had been inserted.
            if ranked.generation > due || ranked.rank >= end_rank {
                return Some(End::NothingDue);
            }

            self.hand.rank = ranked.rank;
            self.sweep_page(ranked, due)
        });
        end.unwrap_or(End::NothingDue)
    }

    /// Evicts the due entries of one page. Returns `None` if the sweep must continue with the next page.
    fn sweep_page(&mut self, Ranked { rank, key, .. }: Ranked, due: u64) -> Option<End> {
        // Relaxed: a stale rank only changes the order of eviction.
        let page =
            self.core.index.find_to_read(key, 0).filter(|page| page.rank.load(Ordering::Relaxed) <= rank)?;
        let spared = match self.goal.spared.map(PageKey::of) {
            Some((newest_page, newest_slot)) if newest_page == key => 1 << newest_slot,
            _ => 0,
        };

        if self.core.revoke_credit(&page) != 0 {
            self.excess = self.measure_excess();
        }

        let end = self.evict_from(&page, !spared, due);

        // A handle keeps this page open. Each sweep for pages starts at the front, and would have to pass it again.
        if self.limit == Limit::Pages && !page.page.is_sealed() {
            self.core.renew(&page);
        }
        if let Some(freed) = page.into_last() {
            self.core.spares.put(freed);
        }
        end
    }

    /// Evicts the due entries in `slots` of a page, like [`sweep_page`](Self::sweep_page).
    fn evict_from(&mut self, page: &Linked<Entry<V>>, slots: u64, due: u64) -> Option<End> {
        loop {
            let Victims { slots: victims, covers_excess } = self.choose(page, slots, due);
            self.evicted.add(step!("trim.evict", self.core.remove(page, victims, &mut Reclaimed::new())));

            self.excess = self.measure_excess();
            if self.excess == 0 {
                return Some(End::GoalReached);
            }

            // If the victims covered the excess, the page may have more due entries. They are needed because
            // another thread has removed victims first, or has added to the excess.
            if !covers_excess {
                return None;
            }
        }
    }

    /// Chooses the lowest due entries in `slots` of a page, until they cover the excess.
    fn choose(&self, page: &Linked<Entry<V>>, slots: u64, due: u64) -> Victims {
        // Loading the slots first makes the checks below at least as recent as each of their entries.
        let visible = page.page.present(slots);
        if page.page.has_only_appends() && page.summary.is_within(visible, self.excess, due) {
            return Victims { slots: visible, covers_excess: false };
        }

        let excess = self.excess;
        let mut freed = 0_u64;
        let mut kept = 0;
        let seen = self.core.read(page, slots, |slot, entry| {
            if freed < excess && entry.generation() <= due {
                freed += entry.weight;
            } else {
                kept |= 1 << slot;
            }
        });
        Victims { slots: seen & !kept, covers_excess: freed >= excess }
    }

    /// Returns how much weight must still be evicted. While there are too many pages, that is all of it.
    fn measure_excess(&self) -> u64 {
        if self.limit == Limit::Pages {
            return if self.core.budget.space().has_too_many_pages { u64::MAX } else { 0 };
        }

        let target = self.core.budget.space().max_weight.saturating_sub(self.goal.slack);
        let quota = self.goal.quota.saturating_sub(self.evicted.weight);
        self.core.weight().saturating_sub(target).min(quota)
    }
}
