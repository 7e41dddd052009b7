//! Eviction by the inserters themselves, for a cache made by [`with_budget`](crate::RangeCache::with_budget).
//!
//! # Guarantees
//! *Progress.* Trimming is lock-free. Any number of inserters trim at once, and none waits for another.
//!
//! *Order.* Pages are trimmed in creation order, and the entries of a page in slot order. A page that is
//! emptied but stays open, because an inserter or a reader holds it, counts as newly created when it is
//! next inserted into or passed over.
//!
//! *Memory.* There is one key per linked page, plus one per operation in progress.
//!
//! # Protocol
//! Each page has a unique *rank*. The [`Ranking`] maps ranks to page keys, and is itself a small cache.
//! Trimming skips a key if its page is not linked, or has a higher `rank` word.
//!
//! 1. **Add.** A page's creator adds the key before it links the page, so every visible entry can be found.
//! 2. **Move.** A trimmer or an inserter adds a key with a new rank, and replaces `rank` by compare-and-set.
//!    It then removes the old key if that succeeded, and the new key if not.
//! 3. **Remove.** The thread that unlinks the page swaps `rank` with `UNLINKED`, and removes that rank's key.
//!
//! An inserter charges the weight, publishes the entry and then trims, so a rejected insert evicts nothing.
//!
//! # Orderings
//! - Moving (`Release`) pairs with the swap (`Acquire`), so the unlinking thread finds the new key.
//! - Trimming starts with a read-modify-write of the weight (`AcqRel`). Of two racing inserters, the later
//!   one therefore sees the other's charge and its entry.
//!
//! # Limits
//! - Racing trimmers can each evict the same excess, up to one page each.

use folio_sync::Arc;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::step;
use folio_sync::time::Instant;

use crate::budget::Budget;
use crate::core::Core;
use crate::entry::Entry;
use crate::eviction::EvictionOptions;
use crate::index::{Direction, Linked, PageKey};
use crate::page::Reclaimed;
use crate::range::Position;

#[cfg(all(test, loom))]
mod models;

/// The rank of a page that has been unlinked.
const UNLINKED: u64 = u64::MAX;

/// The memory that pages may use even if the budget is smaller, in bytes.
const MIN_PAGE_BYTES: u64 = 4 << 20;

/// The keys of a cache's pages, ordered by rank.
pub(crate) struct Ranking {
    keys: Core<PageKey>,
    /// The number of overflow pages of the ranked pages.
    overflows: AtomicU64,
}

/// Returns the position at which the key with `rank` is stored.
fn position(rank: u64) -> Position {
    (0, rank.cast_signed())
}

impl Ranking {
    fn new() -> Self {
        Self {
            keys: Core::new(Arc::new(Budget::new(&EvictionOptions::default()))),
            overflows: AtomicU64::new(0),
        }
    }

    /// Adds `key` under a rank that has never been used.
    pub(crate) fn add(&self, rank: u64, key: PageKey) {
        let (page, slot) = PageKey::of(position(rank));
        let keys = self.keys.open(page, 1);
        keys.page.list_claim(slot).expect("ranks are unique").fill(Entry::new(key, 0, 0, Instant::ORIGIN));
    }

    pub(crate) fn remove(&self, rank: u64) {
        self.keys.remove_at(position(rank));
    }

    /// Removes the key of a page that the caller has unlinked.
    pub(crate) fn unlinked<T>(&self, page: &Linked<T>) {
        // Acquire: pairs with the Release in `move_to_back`, so the key of the rank has been added.
        self.remove(step!("trim.unrank", page.rank.swap(UNLINKED, Ordering::Acquire)));
        // Acquire: pairs with the Release in `overflowed`, so the total includes these pages.
        let overflows = page.overflows.swap(i32::MIN, Ordering::Acquire);
        if overflows != 0 {
            // Relaxed: only a counter.
            self.overflows.fetch_sub(overflows.unsigned_abs().into(), Ordering::Relaxed);
        }
    }

    /// Counts an overflow page that the caller has appended to `page`, unless `page` has been unlinked since.
    pub(crate) fn overflowed<T>(&self, page: &Linked<T>) {
        // Relaxed (both): only a counter. Release: publishes the increment to the Acquire in `unlinked`.
        self.overflows.fetch_add(1, Ordering::Relaxed);
        if page.overflows.fetch_add(1, Ordering::Release) < 0 {
            self.overflows.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Changes the rank of `page` from `old` to `new`, unless another thread has moved or unlinked it.
    fn move_to_back<T>(&self, page: &Linked<T>, old: u64, new: u64) {
        self.add(new, page.key);
        // Release: publishes the new key to the Acquire in `unlinked`.
        let moved =
            step!("trim.move", page.rank.compare_exchange(old, new, Ordering::Release, Ordering::Relaxed));
        self.remove(if moved.is_ok() { old } else { new });
    }

    /// Returns the lowest rank that is at least `from`, and its key.
    fn lowest(&self, from: u64) -> Option<(u64, PageKey)> {
        let (start, first_slot) = PageKey::of(position(from));
        self.keys.index.search(start, Direction::Ascending, |keys| {
            let mut slots = if keys.key == start { u64::MAX << first_slot } else { u64::MAX };
            loop {
                slots = keys.page.list_present(slots);
                let slot = (slots != 0).then(|| slots.trailing_zeros())?;
                let mut found = None;
                self.keys.read(keys, 1 << slot, |_, key| found = Some(key.value));
                if let Some(key) = found {
                    return Some((keys.key.position(slot).1.cast_unsigned(), key));
                }
            }
        })
    }
}

impl<V> Core<V> {
    /// Creates the core of a cache that trims itself to `budget`.
    pub(crate) fn trimming(budget: u64) -> Self {
        let mut core =
            Self::new(Arc::new(Budget::new(&EvictionOptions { budget, ..EvictionOptions::default() })));
        core.ranking = Some(Box::new(Ranking::new()));
        core
    }

    /// Moves `page` to the back if it is empty, because the caller is about to insert into it.
    #[cold]
    pub(crate) fn renew(&self, ranking: &Ranking, page: &Linked<Entry<V>>) {
        // Acquire: pairs with the Release in `move_to_back`, so the key of the rank has been added.
        let rank = page.rank.load(Ordering::Acquire);
        if rank != self.budget.births().wrapping_sub(1) && page.page.list_present(u64::MAX) == 0 {
            ranking.move_to_back(page, rank, self.budget.birth());
        }
    }

    /// Evicts the oldest entries until the cache is within its budget, but never the entry at `newest`.
    pub(crate) fn trim(&self, ranking: &Ranking, newest: Position) {
        let (newest_page, newest_slot) = PageKey::of(newest);
        let mut excess = self.excess(ranking, step!("trim.begin", self.synchronized_weight()));
        // Pages that are moved from now on are not moved again by this call, so that it ends.
        let end = self.budget.births();
        let mut from = 0;
        while excess != 0 {
            let Some((rank, key)) = ranking.lowest(from) else { return };
            from = rank + 1;
            // Relaxed: a stale rank only changes the order of eviction.
            let is_valid = |page: &Linked<_>| page.rank.load(Ordering::Relaxed) <= rank;
            let Some(page) = self.index.find(key).filter(|page| is_valid(page)) else { continue };
            let spared = if key == newest_page { 1 << newest_slot } else { 0 };
            let (mut victims, mut freed) = (0, 0_u64);
            self.read(&page, !spared, |slot, entry| {
                if freed < excess {
                    victims |= 1 << slot;
                    freed += entry.weight;
                }
            });
            step!("trim.evict", self.remove(&page, victims, &mut Reclaimed::new()));
            excess = self.excess(ranking, self.weight());
            if page.page.list_present(!spared) != 0 {
                // Another thread may have removed the victims first, or have added to the excess.
                from = rank;
            } else if spared == 0 && rank < end && !page.page.is_sealed() {
                ranking.move_to_back(&page, rank, self.budget.birth());
            }
        }
    }

    /// Returns how much weight must be evicted, or `u64::MAX` if there are too many pages.
    fn excess(&self, ranking: &Ranking, weight: u64) -> u64 {
        let budget = self.budget.limit();
        let max_pages = budget.max(MIN_PAGE_BYTES) / size_of::<Linked<Entry<V>>>() as u64;
        // Relaxed: only a counter.
        let pages = self.pages() + ranking.overflows.load(Ordering::Relaxed);
        // Eviction cannot free the page that an inserter holds.
        if pages > max_pages + self.budget.inserters() { u64::MAX } else { weight.saturating_sub(budget) }
    }
}
