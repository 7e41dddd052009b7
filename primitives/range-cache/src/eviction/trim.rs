//! Eviction by the inserts themselves, for a cache made by [`with_budget`](crate::RangeCache::with_budget).
//!
//! # Guarantees
//! *Progress.* Trimming is lock-free. Any number of threads trim at once, and none waits for another.
//!
//! *Order.* Entries are trimmed by *generation*, which they store as their time. A new generation starts whenever half
//! the budget has been inserted. Within a generation, pages are trimmed by [rank](crate::ranking), and the entries of a
//! page in slot order. A page that is empty but stays open, because a handle holds it, is visited at most once, and
//! goes to the back when it is next inserted into.
//!
//! # Protocol
//! An insert publishes its entries, charges their weight and then trims, so a rejected insert evicts nothing. Only an
//! insert whose weight must be checked entry by entry charges it first. A resize stores the limit and then trims.
//!
//! A trim sweeps the pages for the entries of the oldest generation. The next trim resumes at the *hand*, so each page
//! is visited about once per generation. If the [overhead](crate::overhead) alone exceeds the budget, the oldest pages
//! are evicted whole first.
//!
//! # Orderings
//! - Before it decides whether to trim, a thread *synchronizes* by a read-modify-write of the charged weight
//!   (`AcqRel`), which is also an insert's charge. Of two racing inserts or resizes, the later one therefore sees the
//!   other's charge, entries and limit.
//! - The current generation and the hand are `Relaxed`. They decide only the order of eviction.
//!
//! # Limits
//! - Racing trims can each evict the same excess, up to one page each.
//! - The weight leaves out the entries that are published but not charged yet, so the cache can be larger by those.
//! - After the budget shrinks, the remaining generations are still as large as the old budget made them.

use folio_sync::time::Instant;

use super::sweep::{ANY_TIME, Due};
use crate::budget::Space;
use crate::core::{Core, Removed};
use crate::generations::{Generations, Hand};
use crate::page::Reclaimed;
use crate::range::PageKey;
use crate::ranking::Key;

/// An insert that evicts makes space for at most this many inserts of its weight.
const MAX_SLACK_INSERTS: u64 = 128;

/// That space is also at most this weight.
const MAX_SLACK: u64 = 64 << 10;

/// That space is also at most the budget divided by this value.
const SLACK_SHARE: u64 = 16;

/// An insert evicts for later ones only if the budget holds at least this many entries of its weight. In a smaller
/// cache, that would save little work, and would cost a visible share of the hits.
const MIN_ENTRIES_FOR_SLACK: u64 = 256;

/// What an insert has just added.
#[derive(Clone, Copy)]
pub(crate) struct Added {
    pub(crate) page: PageKey,
    /// The slots that it was for, some of which may have been in use.
    pub(crate) slots: u64,
    pub(crate) weight: u64,
}

impl Added {
    /// Returns the weight to evict beyond an excess, so that the next inserts need not evict.
    fn slack(self, limit: u64) -> u64 {
        let entry_weight = self.weight / u64::from(self.slots.count_ones());
        if entry_weight > limit / MIN_ENTRIES_FOR_SLACK {
            return 0;
        }

        let space = self.weight.saturating_mul(MAX_SLACK_INSERTS).min(MAX_SLACK).min(limit / SLACK_SHARE);
        space.saturating_sub(self.weight)
    }
}

impl<V> Core<V> {
    /// Charges the `weight` of an append, and returns `true` if the caller must call [`trim`](Self::trim).
    #[inline]
    #[must_use = "the cache stays over its budget unless the caller trims it"]
    pub(crate) fn charge_append(&self, generations: &Generations, weight: u64) -> bool {
        let budget = &*self.budget;
        let charged = budget.synchronize(weight);

        // The limit is loaded only now, because synchronizing may have acquired a resize. An append adds no overhead,
        // so an estimate of that is enough.
        let max_weight = budget.private_limit().saturating_sub(generations.overhead.get());
        charged > max_weight || generations.is_full(charged, max_weight)
    }

    /// Changes the budget of a cache that trims itself, and returns the totals of what that evicts.
    pub(crate) fn resize(&self, limit: u64) -> Removed {
        // Either the trim sees the entries of a racing insert, or that insert sees the budget.
        self.budget.set_limit(limit);
        self.budget.synchronize(0);
        self.trim(None)
    }

    /// Trims a cache that trims itself, after a handle has gone and its pages have begun to count against the budget.
    pub(crate) fn trim_overhead(&self) {
        if !self.budget.is_shared() && self.budget.charged_overhead() != 0 {
            self.budget.synchronize(0);
            self.trim(None);
        }
    }

    /// Evicts the oldest entries until the cache is within its budget, and returns their totals.
    ///
    /// The caller must have synchronized. The trim spares the last entry that it has `added`, unless the budget has
    /// become too small for that alone.
    #[cold]
    pub(crate) fn trim(&self, added: Option<Added>) -> Removed {
        let generations = self.budget.generations.as_ref().expect("the cache trims itself");

        let Space { max_weight, has_too_many_pages } = self.budget.space();
        generations.overhead.set(self.budget.private_limit().saturating_sub(max_weight));
        generations.advance_if_full(|| self.budget.charged(), max_weight);

        let mut trim = Trim {
            core: self,
            spared: added.map(|added| (added.page, added.slots.ilog2())),
            limit: Limit::Pages,
            excess: u64::MAX,
            evicted: Removed::default(),
        };

        // Evicting a generation frees no page that also has newer entries, so the oldest pages go whole.
        if has_too_many_pages {
            trim.sweep(&mut 0, ANY_TIME);
        }

        trim.limit = Limit::Weight { slack: 0 };
        trim.measure();
        if trim.excess > 0 {
            let slack = added.map_or(0, |added| added.slack(self.budget.limit()));
            trim.limit = Limit::Weight { slack };
            trim.excess = trim.excess.saturating_add(slack);
            trim.sweep_generations(generations);
        }
        trim.evicted
    }
}

/// The limit that a sweep enforces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limit {
    Pages,
    /// The weight, and `slack` more.
    Weight {
        slack: u64,
    },
}

/// The reason why a sweep ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    WithinLimit,
    NothingDue,
}

struct Trim<'a, V> {
    core: &'a Core<V>,
    /// The page and the slot of the entry that the caller has just inserted.
    spared: Option<(PageKey, u32)>,
    limit: Limit,
    /// The weight that must still be evicted. While there are too many pages, that is all of it.
    excess: u64,
    evicted: Removed,
}

impl<V> Trim<'_, V> {
    /// Evicts one generation after another, until the cache is within the limit or no entry is left.
    fn sweep_generations(&mut self, generations: &Generations) {
        let newest = generations.current();
        let mut hand = generations.hand(newest);
        loop {
            // A page that the hand has passed must not gain due entries. They would outlive the entries that
            // follow them in the next page, and leave a gap in the log.
            if hand.generation >= generations.current() {
                generations.advance();
            }

            // The last sweep takes every entry, because racing inserts can rank pages out of generation order.
            let is_last = hand.generation >= newest && hand.rank == 0;
            let latest = if is_last { ANY_TIME } else { Instant::from_nanos(hand.generation) };
            if self.sweep(&mut hand.rank, latest) == End::WithinLimit {
                break;
            }

            hand = Hand { generation: hand.generation + 1, rank: 0 };
            if is_last {
                break;
            }
        }
        generations.set_hand(hand);
    }

    /// Evicts the entries up to the generation `latest` from the pages at and after `hand`, and advances that.
    fn sweep(&mut self, hand: &mut u64, latest: Instant) -> End {
        let ranking = &self.core.budget.ranking;

        // A sweep must not follow the pages that it moves to the back.
        let end = ranking.search(*hand..ranking.end(), |rank, key| {
            // This page and all later ones were ranked after the due entries had been inserted.
            if key.time > latest {
                return Some(End::NothingDue);
            }

            *hand = rank;
            self.sweep_page(rank, key, latest);
            (self.excess == 0).then_some(End::WithinLimit)
        });
        end.unwrap_or(End::NothingDue)
    }

    fn sweep_page(&mut self, rank: u64, key: Key, latest: Instant) {
        let Some(page) = self.core.find_ranked(rank, key) else { return };
        let spared = self.spared.filter(|(page, _)| *page == key.page).map(|(_, slot)| slot);

        loop {
            let due = Due { latest, weight: self.excess, spared, pass: None };
            let swept = self.core.sweep(&page, due, &mut Reclaimed::new(), &mut Reclaimed::new());
            self.evicted.add(swept.evicted);

            // More is needed if another thread has removed victims first, or has added to the excess.
            self.measure();
            if self.excess == 0 || !swept.is_cut_short {
                break;
            }
        }

        if page.page.list_present(u64::MAX) == 0 {
            self.core.budget.ranking.withdraw(&page, rank);
        }
    }

    /// Updates `excess`.
    fn measure(&mut self) {
        let Space { max_weight, has_too_many_pages } = self.core.budget.space();
        self.excess = match self.limit {
            Limit::Pages if has_too_many_pages => u64::MAX,
            Limit::Pages => 0,
            Limit::Weight { slack } => {
                self.core.budget.charged().saturating_sub(max_weight.saturating_sub(slack))
            }
        };
    }
}
