//! Eviction by the inserters themselves, for a cache made by [`with_budget`](crate::RangeCache::with_budget).
//!
//! # Guarantees
//! *Progress.* Trimming is lock-free. Any number of inserters trim at once, and none waits for another.
//!
//! *Order.* Entries are trimmed by *generation*. A new generation starts whenever half the budget has been
//! inserted. Within a generation, pages are trimmed in creation order, and the entries of a page in slot
//! order. A page that is emptied but stays open, because an inserter or a reader holds it, counts as newly
//! created when it is next inserted into.
//!
//! *Memory.* There is one key per linked page, plus one per operation in progress.
//!
//! # Protocol
//! Each page has a unique *rank*. The [`Ranking`] maps ranks to page keys, and is itself a small cache.
//! Trimming skips a key if its page is not linked, or has a higher `rank` word.
//!
//! 1. **Add.** A page's creator adds the key before it links the page, so every visible entry can be found.
//! 2. **Move.** An inserter adds a key with a new rank, and replaces `rank` by compare-and-set. It then
//!    removes the old key if that succeeded, and the new key if not.
//! 3. **Remove.** The thread that unlinks the page swaps `rank` with `UNLINKED`, and removes that rank's key.
//!
//! An inserter charges the weight, publishes the entry and then trims, so a rejected insert evicts nothing.
//!
//! A *sweep* visits the pages in rank order and evicts their entries of the oldest generation. The next trim
//! resumes the sweep at the *hand*, so each page is visited about once per generation. If a page's [`Summary`] shows
//! that all its entries are to go, the sweep removes them unread.
//!
//! The budget also covers the [overhead](crate::overhead), which lowers the weight that the cache may have. If the
//! overhead alone exceeds the budget, the oldest pages are evicted whole.
//!
//! An inserter keeps its credit in its page, and a sweep takes back the credit of each page that it visits. The
//! credit of an idle inserter therefore lasts no longer than its entries would.
//!
//! A resize stores the budget. If that is smaller, it takes back all credit and then trims.
//!
//! # Orderings
//! - Moving (`Release`) pairs with the swap (`Acquire`), so the unlinking thread finds the new key.
//! - Between publishing and trimming, a thread *synchronizes* by a read-modify-write of the cache's weight
//!   (`AcqRel`). Of two racing inserters or resizers, the later one therefore sees the other's charge, entry
//!   and budget. Synchronizing also pairs with charging (`AcqRel`), so a trim finds the page of any
//!   credit that was charged before.
//! - A [`put`](crate::put) that credit pays for synchronizes through its page word instead.
//! - The current generation and the hand are `Relaxed`. They decide only the order of eviction.
//!
//! # Limits
//! - Racing trimmers can each evict the same excess, up to one page each.
//! - After the budget shrinks, the remaining generations are still as large as the old budget made them.
//! - Each sweep also visits the empty pages that idle inserters and readers hold.
//! - The first trim after a cache has filled visits all pages, if it has several inserters.

use folio_sync::Arc;
use folio_sync::atomic::{AtomicU64, Ordering, fence};
use folio_sync::step;

mod generations;
#[cfg(all(test, loom))]
mod models;
mod summary;
mod sweep;

use crate::bits::Bits;
use crate::budget::{Budget, Space};
use crate::core::{Core, Removed};
use crate::credit::Filling;
use crate::entry::Entry;
use crate::eviction::EvictionOptions;
use crate::index::{Direction, Linked, PageKey};
use crate::range::{Position, Span};
use generations::Generations;
pub(crate) use summary::Summary;
use sweep::{Goal, Trim};

/// The rank of a page that has been unlinked.
const UNLINKED: u64 = u64::MAX;

/// The keys of a cache's pages, ordered by rank.
pub(crate) struct Ranking {
    keys: Core<PageKey>,
    pub(crate) generations: Generations,
    /// The location of the page that may have [credit](crate::credit) from `put`, or 0.
    pub(crate) put_page: AtomicU64,
    pub(crate) filling: Filling,
}

/// A key of the [`Ranking`].
#[derive(Clone, Copy)]
struct Ranked {
    rank: u64,
    key: PageKey,
    /// The generation in which the key was added.
    generation: u64,
}

/// Returns the position at which the key with `rank` is stored.
fn position(rank: u64) -> Position {
    (0, rank.cast_signed())
}

impl Ranking {
    fn new() -> Self {
        Self {
            keys: Core::new(Arc::new(Budget::new::<PageKey>(&EvictionOptions::default()))),
            generations: Generations::default(),
            put_page: AtomicU64::new(0),
            filling: Filling::default(),
        }
    }

    /// Adds `key` under a rank that has never been used.
    pub(crate) fn add(&self, rank: u64, key: PageKey) {
        let (page, slot) = PageKey::of(position(rank));
        let entry = Entry::new(key, 0, 0, self.generations.timestamp());
        if let Some(keys) = self.keys.index.find_hinted(page)
            && let Some(appending) = keys.page.claim_append(slot, 0)
        {
            appending.fill(entry);
            return;
        }

        let keys = self.keys.open(page, 1);
        self.keys.place(&keys, slot, entry).expect("ranks are unique");
        self.keys.leave(&keys);
    }

    pub(crate) fn remove(&self, rank: u64) {
        self.keys.remove_at(position(rank));
    }

    /// Removes the key of a page that the caller has unlinked.
    pub(crate) fn unlinked<T>(&self, page: &Linked<T>) {
        // Acquire: pairs with the Release in `move_to_back`, so the key of the rank has been added.
        self.remove(step!("trim.unrank", page.rank.swap(UNLINKED, Ordering::Acquire)));
    }

    /// Changes the rank of `page` from `old` to `new`, unless another thread has moved or unlinked it.
    fn move_to_back<T>(&self, page: &Linked<T>, old: u64, new: u64) {
        self.add(new, page.key);
        // Release: publishes the new key to the Acquire in `unlinked`.
        let moved =
            step!("trim.move", page.rank.compare_exchange(old, new, Ordering::Release, Ordering::Relaxed));
        self.remove(if moved.is_ok() { old } else { new });
    }

    /// Calls `visit` for the keys from the rank `from` onwards, and returns its first `Some` result.
    fn search<R>(&self, from: u64, mut visit: impl FnMut(Ranked) -> Option<R>) -> Option<R> {
        let (start, first_slot) = PageKey::of(position(from));
        self.keys.index.search(start, Direction::Ascending, |keys| {
            let slots = if keys.key == start { u64::MAX << first_slot } else { u64::MAX };
            Bits(keys.page.list_present(slots)).find_map(|slot| visit(self.copy(keys, slot)?))
        })
    }

    /// Copies the key out of `slot`, so that its page is not pinned while a visitor removes the key.
    fn copy(&self, keys: &Linked<Entry<PageKey>>, slot: u32) -> Option<Ranked> {
        let rank = keys.key.position(slot).1.cast_unsigned();
        let mut found = None;
        self.keys.read(keys, 1 << slot, |_, entry| {
            found = Some(Ranked { rank, key: entry.value, generation: entry.generation() });
        });
        found
    }
}

impl<V> Core<V> {
    /// Creates the core of a cache that trims itself to `budget`.
    pub(crate) fn trimming(budget: u64) -> Self {
        let mut core =
            Self::new(Arc::new(Budget::new::<V>(&EvictionOptions { budget, ..EvictionOptions::default() })));
        core.ranking = Some(Box::new(Ranking::new()));
        core
    }

    /// Returns the ranking of a cache that trims itself.
    #[inline]
    pub(crate) fn ranking(&self) -> &Ranking {
        self.ranking.as_deref().expect("the caller has checked that the cache trims itself")
    }

    /// Moves `page` to the back of the eviction order if it is empty.
    #[cold]
    pub(crate) fn renew(&self, page: &Linked<Entry<V>>) {
        // Acquire: pairs with the Release in `move_to_back`, so the key of the rank has been added.
        let rank = page.rank.load(Ordering::Acquire);
        if rank != self.budget.births().wrapping_sub(1) && page.page.list_present(u64::MAX) == 0 {
            self.ranking().move_to_back(page, rank, self.budget.birth());
        }
    }

    /// Synchronizes after an insert or a resize, and returns `true` if the caller must trim the cache.
    #[inline]
    #[must_use = "the cache stays over its budget unless the caller trims it"]
    pub(crate) fn must_trim(&self) -> bool {
        step!("trim.begin", self.synchronize());

        // The budget is loaded only now, because synchronizing may have acquired a resize.
        let Space { max_weight, has_too_many_pages } = self.budget.space();
        let ranking = self.ranking();
        ranking.generations.advance_if_full(|| self.weight(), max_weight);

        let weight = self.weight();
        ranking.filling.observe(weight, max_weight);
        if weight <= max_weight && !has_too_many_pages {
            return false;
        }

        // Release: publishes the caller's charge or budget to the fence in `insert`, through the words of the
        // pages that the caller now visits.
        fence(Ordering::Release);
        true
    }

    /// Evicts the oldest entries if the cache exceeds its limits, but never the entry at `newest`.
    ///
    /// `slack` is the weight to evict beyond an excess. `other_inserters` counts the inserters that may have credit.
    #[cold]
    pub(crate) fn trim(&self, newest: Position, slack: u64, other_inserters: u64) {
        if let Some(linked) = self.put_page() {
            self.revoke_credit(&linked);
        }
        if other_inserters > 0 {
            self.revoke_credit_before_first_eviction();
        }

        let slack = if self.is_over_budget() { slack } else { 0 };
        Trim::run(self, Goal { spared: Some(newest), slack, quota: u64::MAX });
    }

    /// Sets the budget, evicts the entries that exceed it, and returns their totals.
    pub(crate) fn resize(&self, budget: u64) -> Removed {
        let is_smaller = budget < self.budget.limit();
        self.budget.set_budget(budget);

        // Either this call sees the entry of a racing insert, or that insert sees the budget when it trims.
        let must_trim = self.must_trim();
        if !must_trim && !is_smaller {
            return Removed::default();
        }

        // Credit can exceed the whole new budget, and nothing must be evicted for it. The quota leaves out the
        // credit that a racing inserter has not put in its page yet.
        let mut cached = 0_u64;
        self.index.walk(Span::ALL, |linked, slots| {
            self.revoke_credit(linked);
            if must_trim {
                self.read(linked, slots, |_, entry| cached = cached.saturating_add(entry.weight));
            }
        });
        self.ranking().generations.forget_credit(self.weight());

        Trim::run(
            self,
            Goal { spared: None, slack: 0, quota: cached.saturating_sub(self.budget.space().max_weight) },
        )
    }

    #[inline]
    pub(crate) fn is_over_budget(&self) -> bool {
        self.weight() > self.budget.space().max_weight
    }
}
