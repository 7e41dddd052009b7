//! A lock-free stack that passes the keys of new pages from inserters to the evictor.

use folio_sync::atomic::{AtomicI64, AtomicU32, AtomicU64, Ordering};
use folio_sync::step;

use crate::index::{PageKey, Pool, Pooled};

/// Uniquely identifies a page. A key never matches a later page at the same position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    /// The ID of the page's cache.
    pub(crate) cache: u64,
    pub(crate) page: PageKey,
    /// The page's birth number, which distinguishes successive pages at the same position.
    pub(crate) birth: u64,
}

/// A pooled stack node that stores one key.
///
/// The fields use `Relaxed` because `Inbox::top` orders the accesses: they are written before the cell is
/// pushed, and read after the stack is taken.
#[derive(Default)]
struct Cell {
    /// The next cell in the free list, while this cell is pooled.
    next: AtomicU32,
    /// The number of the next cell in the stack, or 0 at the bottom.
    below: AtomicU32,
    cache: AtomicU64,
    ledger: AtomicI64,
    number: AtomicI64,
    birth: AtomicU64,
}

impl Pooled for Cell {
    fn next(&self) -> &AtomicU32 {
        &self.next
    }
}

/// A stack of keys that are pushed individually and drained all at once.
pub(super) struct Inbox {
    cells: Pool<Cell>,
    /// The number of the top cell, or 0 if the stack is empty.
    top: AtomicU32,
}

impl Inbox {
    pub(super) fn new() -> Self {
        Self { cells: Pool::new(), top: AtomicU32::new(0) }
    }

    /// Pushes `key` onto the stack.
    pub(super) fn push(&self, key: Key) {
        let number = self.cells.take();
        let cell = self.cells.get(number);
        // Relaxed: published by the compare-and-set below.
        cell.cache.store(key.cache, Ordering::Relaxed);
        cell.ledger.store(key.page.ledger, Ordering::Relaxed);
        cell.number.store(key.page.number, Ordering::Relaxed);
        cell.birth.store(key.birth, Ordering::Relaxed);
        // Relaxed: only the initial value for the CAS loop.
        let mut top = self.top.load(Ordering::Relaxed);
        loop {
            // Relaxed: published by the compare-and-set below.
            cell.below.store(top, Ordering::Relaxed);
            // Release: publishes the cell to the Acquire in `take_all`. Every push is a read-modify-write, so
            // the release sequence also covers the cells below.
            match step!(
                "eviction.push",
                self.top.compare_exchange_weak(top, number, Ordering::Release, Ordering::Relaxed)
            ) {
                Ok(_) => return,
                Err(now) => top = now,
            }
        }
    }

    /// Drains the stack and calls `each` for every key, newest first.
    pub(super) fn take_all(&self, mut each: impl FnMut(Key)) {
        // Acquire: pairs with the Release in `push`, so the cells are fully written.
        let mut number = step!("eviction.take", self.top.swap(0, Ordering::Acquire));
        while number != 0 {
            let cell = self.cells.get(number);
            // Relaxed: see `Cell`.
            let key = Key {
                cache: cell.cache.load(Ordering::Relaxed),
                page: PageKey {
                    ledger: cell.ledger.load(Ordering::Relaxed),
                    number: cell.number.load(Ordering::Relaxed),
                },
                birth: cell.birth.load(Ordering::Relaxed),
            };
            let below = cell.below.load(Ordering::Relaxed);
            self.cells.put(number);
            number = below;
            each(key);
        }
    }
}
