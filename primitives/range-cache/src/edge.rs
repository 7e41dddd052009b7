//! The search for the lowest or highest cached position.
//!
//! # Guarantees
//! The search is lock-free, and finds an entry of any log that is appended in order and is never empty.
//!
//! # Protocol
//! Such a log gains an entry before it loses its last one. An ascending search that finds an entry removed
//! therefore finds a later entry, unless it misses that entry's page. It can miss only a page that was linked
//! after the search began.
//!
//! A thread counts an *opening* after it finds or links a page and before it inserts there, unless the page already has
//! entries. Readers and refused inserts count none. A search without a result starts again if the openings of its
//! ledgers have changed.
//!
//! # Orderings
//! - Counting an opening (`Release`) pairs with the first load (`Acquire`), so the search sees every counted page.
//! - Removing an entry and unlinking its page (`Release`) pair with the fences (`Acquire`), so a search that
//!   misses the entry sees the inserts that preceded its removal.
//!
//! # Limits
//! - The search lists all regions of its ledgers, and visits each empty page that an inserter or a reader holds.
//! - It can be repeated for as long as other threads open pages whose entries are removed before it gets there.
//! - Ledgers whose IDs differ by a multiple of 32 share a count, so they can repeat each other's searches.

use std::slice;

use folio_sync::atomic::{AtomicU64, Ordering, fence};

use crate::core::Core;
use crate::index::Direction;
use crate::page::Page;
use crate::range::{Position, Span};
use crate::size::{LEDGER_GROUPS, PAGE_SLOTS};

#[cfg(all(test, loom))]
mod models;

impl<V> Core<V> {
    /// Counts that the caller has opened a page of `ledger`, and may insert there.
    ///
    /// That includes a page that the caller has found, because a reader or a stalled thread may have linked it.
    pub(crate) fn count_opening(&self, ledger: i64) {
        // Release: publishes the page to the Acquire in `edge`.
        self.counts.openings[group(ledger)].fetch_add(1, Ordering::Release);
    }

    /// Returns the counts of openings that cover the ledgers of `span`.
    fn openings(&self, span: Span) -> &[AtomicU64] {
        let ledger = span.first.0;
        if ledger == span.last.0 {
            return slice::from_ref(&self.counts.openings[group(ledger)]);
        }
        &self.counts.openings
    }

    /// Returns the first cached position of `span` in `direction`. `span` must cover whole pages.
    pub(crate) fn edge(&self, span: Span, direction: Direction) -> Option<Position> {
        let openings = self.openings(span);
        loop {
            // Acquire: pairs with the Release in `count_opening`, so the counted pages are visible.
            let before: u64 = openings.iter().map(|count| count.load(Ordering::Acquire)).sum();
            if let Some(position) = self.search_edge(span, direction) {
                return Some(position);
            }

            // A log can move past a descending search without linking a page.
            let is_empty =
                direction == Direction::Ascending || self.search_edge(span, Direction::Ascending).is_none();

            // Acquire: pairs with the unlinking of the pages that the search missed, so the load below sees
            // the openings that preceded it.
            fence(Ordering::Acquire);
            let after: u64 = openings.iter().map(|count| count.load(Ordering::Relaxed)).sum();
            if is_empty && after == before {
                return None;
            }
        }
    }

    fn search_edge(&self, span: Span, direction: Direction) -> Option<Position> {
        self.index.search(span, direction, |linked, _| {
            // Acquire: as in `edge`, for the inserts into this page.
            fence(Ordering::Acquire);
            edge_slot(&linked.page, direction).map(|slot| linked.key.position(slot))
        })
    }
}

/// Returns the group whose count of openings includes those of `ledger`.
#[expect(clippy::cast_possible_truncation, reason = "only the lowest bits are used")]
fn group(ledger: i64) -> usize {
    ledger.cast_unsigned() as usize % LEDGER_GROUPS
}

/// Returns the first slot in `direction` that has a value.
fn edge_slot<T>(page: &Page<T>, direction: Direction) -> Option<u32> {
    let present = page.list_present(u64::MAX);
    if present != 0 {
        return Some(if direction == Direction::Ascending {
            present.trailing_zeros()
        } else {
            present.ilog2()
        });
    }

    // The pages of a list are loaded one by one, so a log can move from a later page to an earlier one
    // unseen. It cannot move to a lower slot. A descending search is repeated after an ascending one has
    // found the log.
    if direction == Direction::Ascending && page.has_overflow() {
        return (0..PAGE_SLOTS).find(|slot| page.list_present(1 << slot) != 0);
    }
    None
}
