//! The memory of the pages, the index nodes and the eviction keys of one budget.
//!
//! Sparse IDs and light entries can make this *overhead* many times their weight. A budget may be small, so only the
//! overhead beyond an [allowance](FREE_BYTES) counts against it.

use folio_sync::{Arc, Counter};

use crate::entry::Entry;
use crate::index::{Linked, NODE_BYTES, SharedNodes, Usage};
use crate::ranking::Ranking;

/// The overhead that every budget allows in addition to itself, in bytes.
pub(crate) const FREE_BYTES: u64 = 4 << 20;

/// The number of index nodes that a page keeps linked on its own: a leaf and a head.
const NODES_PER_PAGE: u64 = 2;

/// The number of pages that a reader can hold.
const PAGES_PER_READER: u64 = 2;

/// See the [module documentation](self).
pub(crate) struct Overhead {
    /// The nodes of the budget's indexes, which count themselves and their pages.
    pub(crate) nodes: Arc<SharedNodes>,
    page_bytes: u64,
    /// The number of live [inserters](crate::Inserter).
    pub(crate) inserters: Counter,
    /// The number of live [readers](crate::LogReader).
    pub(crate) readers: Counter,
}

impl Overhead {
    /// Creates the counters for pages of `V`.
    pub(crate) fn new<V>() -> Self {
        Self {
            nodes: Arc::default(),
            page_bytes: Linked::<Entry<V>>::BYTES,
            inserters: Counter::default(),
            readers: Counter::default(),
        }
    }

    /// Returns the number of pages that handles may keep linked. Eviction cannot free those.
    #[inline]
    pub(crate) fn held_pages(&self) -> u64 {
        self.inserters.get() + self.readers.get() * PAGES_PER_READER
    }

    /// Returns the bytes beyond the allowance, including those of `ranking`.
    #[inline]
    pub(crate) fn excess_bytes(&self, ranking: &Ranking) -> u64 {
        // Charging the held pages could stop all caching.
        let held = self.held_pages();
        let entries = freeable_bytes(self.nodes.usage(), self.page_bytes, held);
        let keys = freeable_bytes(ranking.usage(), Ranking::PAGE_BYTES, held);
        (entries + keys).saturating_sub(FREE_BYTES)
    }
}

/// Returns the memory of an index, without `held` pages, their own nodes and the heads above them.
#[inline]
fn freeable_bytes(usage: Usage, page_bytes: u64, held: u64) -> u64 {
    let pages = usage.pages.saturating_sub(held);
    let nodes = usage.nodes.saturating_sub(held * NODES_PER_PAGE);
    pages * page_bytes + nodes.min(pages * NODES_PER_PAGE) * NODE_BYTES
}
