//! The credit of a [self-trimming](crate::trim) cache: weight that is charged in advance of inserts.
//!
//! An insert that credit pays for writes to no counter of the cache. Credit is stored in a page and not in a
//! writer, so that any thread can *revoke* the credit of an idle writer.
//!
//! # Guarantees
//! Credit comes only from free space. The credit of [`put`](crate::put) is invisible once the call has returned:
//! the reported weight leaves it out, and a trim revokes it before it evicts. While a cache fills, it evicts nothing
//! for the credit of inserters either.
//!
//! # Protocol
//! A writer charges credit, adds it to its page, and then synchronizes and trims. Credit is revoked:
//!
//! - by an inserter that leaves the page, or finds the cache over its budget,
//! - by a sweep or a resize that visits the page,
//! - by the trim that first finds a [filling](Filling) cache over its budget,
//! - by the thread that unlinks the page. A sealed page accepts no credit.
//!
//! A `put` has no handle that could remember its page. After it adds credit, it swaps the page's location into
//! `put_page`, and revokes the credit at the previous location. At most one page thus retains such credit.
//!
//! The reported weight is the cache's weight minus the credit of that page, loaded in this order. A page counts
//! its `grants` between charging and adding them, and the loads are repeated if the count has changed.
//!
//! # Orderings
//! - Adding credit (`Release`) pairs with loading, spending and taking it (`Acquire`), so it is charged before
//!   it is subtracted from the weight.
//! - Counting a grant and subtracting weight (`Release`) pair with the loads of a report (`Acquire`), so it
//!   subtracts only credit that the loaded weight includes.
//! - The swaps of `put_page` (`AcqRel`) pair with each other, so a thread sees the credit that it must revoke.
//!
//! # Limits
//! - Of several logs that are written through `put`, only the one with the newest page has credit.
//! - In a full cache, a sweep can evict older entries before it reaches the credit of an idle inserter.
//! - Credit counts as weight for the two steps in which it is revoked.

use folio_sync::atomic::{AtomicU8, Ordering, fence};
use folio_sync::step;

use crate::core::Core;
use crate::entry::Entry;
use crate::index::{Counted, Linked};
use crate::range::Span;

#[cfg(all(test, loom))]
mod models;

/// Whether a cache is still filling, or already evicts for new entries.
///
/// Revoking all credit visits every page, so it happens once each time that the cache fills. The state only decides
/// when to evict, and publishes no other memory, so all accesses are `Relaxed`.
#[derive(Default)]
pub(crate) struct Filling(AtomicU8);

/// Credit is granted, and is revoked before anything is evicted.
const FILLING: u8 = 0;
/// All credit has been revoked, and none is granted until entries fill the rest of the budget.
const ALMOST_FULL: u8 = 1;
/// Credit is granted, and only sweeps revoke it.
const EVICTING: u8 = 2;

impl Filling {
    /// Starts over if removals or a larger budget have left a quarter of the cache free.
    #[inline]
    pub(crate) fn observe(&self, weight: u64, max_weight: u64) {
        if weight < max_weight - max_weight / 4 {
            self.set(FILLING);
        }
    }

    pub(crate) fn begin_evicting(&self) {
        self.set(EVICTING);
    }

    #[inline]
    fn is(&self, state: u8) -> bool {
        // Relaxed: see `Filling`.
        self.0.load(Ordering::Relaxed) == state
    }

    #[inline]
    fn set(&self, state: u8) {
        if !self.is(state) {
            // Relaxed: see `Filling`.
            self.0.store(state, Ordering::Relaxed);
        }
    }
}

impl<V> Core<V> {
    /// Raises the credit of `linked` towards `wanted`, as far as the budget has space. Returns the increase.
    ///
    /// The caller must then synchronize, and revoke the credit if the cache is over its budget.
    pub(crate) fn grant_credit(&self, linked: &Linked<Entry<V>>, wanted: u64) -> u64 {
        if self.ranking().filling.is(ALMOST_FULL) {
            return 0;
        }

        let space = self.budget.space().max_weight.saturating_sub(self.weight());
        let amount = wanted.saturating_sub(linked.page.credit()).min(space);
        if amount == 0 || !self.force_charge(amount) {
            return 0;
        }

        // Release: publishes the charge to the Acquire in `reported_weight`.
        linked.grants.fetch_add(1, Ordering::Release);
        if !linked.page.add_credit(amount) {
            self.discharge(amount);
            return 0;
        }
        amount
    }

    /// Returns the credit of `linked` to the budget. Returns the amount.
    #[inline]
    pub(crate) fn revoke_credit(&self, linked: &Linked<Entry<V>>) -> u64 {
        let credit = linked.page.take_credit();
        self.discharge(credit);
        credit
    }

    /// Revokes the credit of all pages, if it may be all that has taken a filling cache over its budget.
    pub(crate) fn revoke_credit_before_first_eviction(&self) {
        let filling = &self.ranking().filling;
        if filling.is(FILLING) && self.is_over_budget() {
            filling.set(ALMOST_FULL);
            self.index.walk(Span::ALL, |linked, _| {
                self.revoke_credit(linked);
            });
        }
    }

    /// Grants credit like [`grant_credit`](Self::grant_credit), and makes `linked` the only page with credit
    /// from `put`.
    #[cold]
    pub(crate) fn grant_put_credit(&self, linked: &Linked<Entry<V>>, wanted: u64) {
        self.grant_credit(linked, wanted);

        // AcqRel: the thread that replaces a location sees the page there, and its credit.
        let previous =
            step!("credit.move", self.ranking().put_page.swap(linked.location(), Ordering::AcqRel));
        if previous != linked.location()
            && let Some(previous) = self.index.find_at(previous)
        {
            self.revoke_credit(&previous);
        }
    }

    /// Returns `true` if `linked` is the page that may have credit from `put`.
    #[inline]
    pub(crate) fn is_put_page(&self, linked: &Linked<Entry<V>>) -> bool {
        // Relaxed: only decides whether to grant credit.
        self.ranking().put_page.load(Ordering::Relaxed) == linked.location()
    }

    /// Returns the page that may have credit from `put`, if there is one.
    pub(crate) fn put_page(&self) -> Option<Counted<'_, Entry<V>>> {
        // Acquire: pairs with the swap in `grant_put_credit`, so the page's leaf is allocated.
        self.index.find_at(self.ranking.as_ref()?.put_page.load(Ordering::Acquire))
    }

    /// Returns the cache's weight without the credit of `put`.
    pub(crate) fn reported_weight(&self) -> u64 {
        let Some(linked) = self.put_page() else { return self.weight() };
        loop {
            // Acquire: pairs with the Release in `grant_credit`, so the weight includes the counted grants.
            let grants = linked.grants.load(Ordering::Acquire);
            let weight = self.weight();
            // Acquire: pairs with subtractions from the weight, so the credit includes none of what they removed.
            fence(Ordering::Acquire);
            let credit = linked.page.credit();

            // Relaxed: loading the credit has acquired the count of each grant in it.
            if linked.grants.load(Ordering::Relaxed) == grants {
                return weight - credit;
            }
        }
    }
}
