//! The eviction order: the keys of a budget's pages, by rank.
//!
//! # Guarantees
//! *Progress.* All operations are lock-free.
//!
//! *Memory.* There is at most one key per linked page, plus one per operation in progress. Keys are stored like
//! entries, in pages of 64 consecutive ranks, and that memory is part of the [overhead](crate::overhead).
//!
//! *Completeness.* A page has a key once an insert into it has returned, until it is empty again.
//!
//! # Protocol
//! A page's `rank` word holds the unique *rank* of its key, or `UNRANKED`, as in a new page. A sweep skips a key if its
//! page is not linked, or has a higher rank.
//!
//! 1. **Move.** A thread adds a key with a new rank, and replaces `rank` by compare-and-set. It then removes the old
//!    key if that succeeded, and the new key if not. An insert moves an unranked page before it publishes its entries.
//! 2. **Withdraw.** A sweep that leaves a page empty replaces its rank with `UNRANKED`, and then checks that no slot is
//!    claimed. If one is, it restores the rank. Otherwise, or if the word has changed again, it removes the key.
//! 3. **Recheck.** After its claim, an insert loads `rank`, and moves the page if it is unranked.
//! 4. **Unlink.** The thread that unlinks the page swaps `rank` with `UNLINKED`, and removes that rank's key.
//!
//! # Orderings
//! - Moving (`Release`) pairs with the swap and with the next mover's load (`Acquire`), so they find the new key.
//!   Withdrawing and restoring are `Relaxed`, and continue that release sequence.
//! - The [check for claims](crate::page::Page::is_vacant) (`Release`) pairs with claiming (`Acquire`). Either it finds
//!   an insert's claim, or that insert finds the page unranked.
//!
//! # Limits
//! A key whose 63 neighbours have been removed still takes a whole page.

use std::ops::Range;

use crossbeam_utils::CachePadded;
use folio_sync::atomic::{AtomicU64, Ordering};
use folio_sync::time::Instant;
use folio_sync::{Arc, Counter, step};

use crate::bits::Bits;
use crate::index::{Direction, Index, Leaf, Linked, Opened, Usage};
use crate::page::{Fate, Owner, Reclaimed, Single, Values};
use crate::range::{PageKey, Position, Span};

/// The rank of a page that has been unlinked.
const UNLINKED: u64 = u64::MAX;

/// The rank of a page without a key.
///
/// Every key has a higher one, so a sweep can still use a key that is being withdrawn.
const UNRANKED: u64 = 0;

/// Identifies a page among the caches of a budget.
#[derive(Clone, Copy)]
pub(crate) struct Key {
    /// The ID of the page's cache.
    pub(crate) cache: u64,
    pub(crate) page: PageKey,
    pub(crate) leaf: Leaf,
    /// The [time](crate::budget::Budget::time) at which the key was added.
    pub(crate) time: Instant,
}

/// See the [module documentation](self).
pub(crate) struct Ranking {
    keys: Index<Key>,
    counts: CachePadded<Counts>,
}

#[derive(Default)]
struct Counts {
    /// The rank that is handed out next.
    end: AtomicU64,
    keys: Counter,
}

/// Returns the position at which the key with `rank` is stored.
fn position(rank: u64) -> Position {
    (0, rank.cast_signed())
}

/// Returns `false` if `page` has no key, or is about to lose it.
#[inline]
pub(crate) fn is_ranked<T>(page: &Linked<T>) -> bool {
    // Relaxed: an insert's claim has acquired each withdrawal that misses the claim.
    page.rank.load(Ordering::Relaxed) != UNRANKED
}

impl Ranking {
    /// The memory of one page of keys, in bytes.
    pub(crate) const PAGE_BYTES: u64 = Linked::<Key>::BYTES;

    pub(crate) fn new() -> Self {
        Self { keys: Index::new(Arc::default()), counts: CachePadded::default() }
    }

    /// Returns the pages and nodes that store the keys.
    #[inline]
    pub(crate) fn usage(&self) -> Usage {
        self.keys.usage()
    }

    /// Returns the number of keys.
    pub(crate) fn len(&self) -> u64 {
        self.counts.keys.get()
    }

    /// Returns a rank above all that have been handed out.
    pub(crate) fn end(&self) -> u64 {
        // Relaxed: a thread that has seen a key has also seen its rank handed out.
        self.counts.end.load(Ordering::Relaxed)
    }

    /// Returns a rank that has never been used.
    pub(crate) fn new_rank(&self) -> u64 {
        // Relaxed: ranks need only be distinct.
        self.counts.end.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds `key` at the back, and returns its rank.
    pub(crate) fn add(&self, key: Key) -> u64 {
        let rank = self.new_rank();
        self.counts.keys.add(1);

        let (page, slot) = PageKey::of(position(rank));
        let mut key = Single::new(slot, key);
        if self.keys.find_hinted(page).is_some_and(|keys| keys.page.append(&mut key)) {
            return rank;
        }

        let unlink = |sealed: &Linked<Key>| self.keeper(sealed).settle(Fate::Sealed);
        let (Opened::Created(keys) | Opened::Found(keys)) =
            self.keys.open(None, page, || Linked::boxed(page), unlink);
        // No slot is used twice, so the insert succeeds, and needs no overflow page.
        if !keys.page.append(&mut key) {
            keys.page.list_insert(&mut key, |_| ());
        }
        self.keeper(&keys).settle(keys.page.give_back(1));
        rank
    }

    fn remove(&self, rank: u64) {
        if rank == UNRANKED {
            return;
        }

        let (page, slot) = PageKey::of(position(rank));
        if let Some(keys) = self.keys.find_hinted(page) {
            let removed = keys.page.list_remove(1 << slot, &self.keeper(&keys), &mut Reclaimed::new());
            self.counts.keys.subtract(removed.count_ones().into());
        }
    }

    /// Removes the key of a page that the caller has unlinked.
    pub(crate) fn unlinked<T>(&self, page: &Linked<T>) {
        // Acquire: pairs with the Release in `move_to_back`, so the key of the rank has been added.
        self.remove(step!("ranking.unlink", page.rank.swap(UNLINKED, Ordering::Acquire)));
    }

    /// Gives `page` the highest rank, unless another thread moves or unlinks it first.
    pub(crate) fn move_to_back<T>(&self, page: &Linked<T>, key: Key) {
        // Acquire: pairs with the Release below, so the key of the rank has been added.
        let old = page.rank.load(Ordering::Acquire);
        if old == UNLINKED || (old != UNRANKED && old + 1 == self.end()) {
            return;
        }

        let new = self.add(key);
        // Release: publishes the new key to the Acquire above, and to that in `unlinked`.
        let moved =
            step!("ranking.move", page.rank.compare_exchange(old, new, Ordering::Release, Ordering::Relaxed));
        self.remove(if moved.is_ok() { old } else { new });
    }

    /// Removes the key with `rank` from a `page` that a sweep has found empty, so that later sweeps need not visit it.
    ///
    /// Does nothing if the page is sealed, has another rank, or has a claimed slot by now.
    pub(crate) fn withdraw<T>(&self, page: &Linked<T>, rank: u64) {
        if page.page.is_sealed() {
            return;
        }

        // Relaxed: `is_vacant` publishes this to the inserts that it misses.
        if page.rank.compare_exchange(rank, UNRANKED, Ordering::Relaxed, Ordering::Relaxed).is_err() {
            return;
        }

        // Relaxed: the key was published by the move that added it.
        let is_restored = !step!("ranking.withdraw", page.page.is_vacant())
            && page.rank.compare_exchange(UNRANKED, rank, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if !is_restored {
            self.remove(rank);
        }
    }

    /// Calls `visit` for the keys in `ranks` with their ranks, in order, and returns its first `Some` result.
    #[inline]
    pub(crate) fn search<R>(
        &self,
        ranks: Range<u64>,
        mut visit: impl FnMut(u64, Key) -> Option<R>,
    ) -> Option<R> {
        let span = Span::of(&(position(ranks.start)..position(ranks.end)))?;
        self.keys.search(span, Direction::Ascending, |keys, slots| {
            Bits(keys.page.present(slots)).find_map(|slot| {
                // The key is copied out, so that its page is not pinned while `visit` removes it.
                let mut found = None;
                keys.page.read(
                    1 << slot,
                    |_, key| found = Some(*key),
                    &self.keeper(keys),
                    &mut Values::new(),
                );
                visit(keys.key.position(slot).1.cast_unsigned(), found?)
            })
        })
    }

    fn keeper<'a>(&'a self, keys: &'a Linked<Key>) -> Keeper<'a> {
        Keeper { index: &self.keys, keys }
    }
}

/// The [`Owner`] of a page of keys.
struct Keeper<'a> {
    index: &'a Index<Key>,
    keys: &'a Linked<Key>,
}

impl Keeper<'_> {
    fn settle(&self, fate: Fate) {
        if fate == Fate::Sealed {
            self.index.unlink(self.keys);
        }
    }
}

impl Owner<Key> for Keeper<'_> {
    fn retiring<'a>(&self, _: impl Iterator<Item = &'a Key>)
    where
        Key: 'a,
    {
    }

    fn released(&self, _: &Values<Key>, _: bool, fate: Fate) {
        self.settle(fate);
    }
}
