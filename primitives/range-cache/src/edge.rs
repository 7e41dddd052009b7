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
//! Every thread increments `links` after it finds or links a page and before it inserts there, unless the
//! page already has entries. A search without a result starts again if `links` has changed.
//!
//! # Orderings
//! - Incrementing `links` (`Release`) pairs with the first load (`Acquire`), so the search sees every counted
//!   page.
//! - Removing an entry and unlinking its page (`Release`) pair with the fences (`Acquire`), so a search that
//!   misses the entry sees the inserts that preceded its removal.
//!
//! # Limits
//! - The search lists all regions of its ledgers, and visits each empty page that an inserter or a reader holds.

use folio_sync::atomic::{Ordering, fence};

use crate::core::Core;
use crate::index::Direction;
use crate::page::Page;
use crate::range::{Position, Span};
use crate::size::PAGE_SLOTS;

#[cfg(all(test, loom))]
mod models;

impl<V> Core<V> {
    /// Returns the first cached position of `span` in `direction`. `span` must cover whole pages.
    pub(crate) fn edge(&self, span: Span, direction: Direction) -> Option<Position> {
        loop {
            // Acquire: pairs with the Release in `count_link`, so the counted pages are visible.
            let links = self.counts.links.load(Ordering::Acquire);
            if let Some(position) = self.search_edge(span, direction) {
                return Some(position);
            }

            // A log can move past a descending search without linking a page.
            let is_empty =
                direction == Direction::Ascending || self.search_edge(span, Direction::Ascending).is_none();

            // Acquire: pairs with the unlinking of the pages that the search missed, so the load below sees
            // the links that preceded it.
            fence(Ordering::Acquire);
            if is_empty && self.counts.links.load(Ordering::Relaxed) == links {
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
