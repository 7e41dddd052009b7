//! The memory of the pages and index nodes that count against one budget.
//!
//! Sparse IDs and light entries can make this *overhead* many times their weight. A budget may be small, or in another
//! unit than bytes, so only the overhead beyond an [allowance](FREE_BYTES) counts against it.

use folio_sync::{Arc, Counter};

use crate::entry::Entry;
use crate::index::{Linked, NODE_BYTES, SharedNodes, Usage};

/// The overhead that every budget allows in addition to itself, in bytes.
pub(crate) const FREE_BYTES: u64 = 4 << 20;

/// The number of index nodes that a page keeps linked on its own: a leaf and a head.
const NODES_PER_PAGE: u64 = 2;

/// See the [module documentation](self).
pub(crate) struct Overhead {
    /// The nodes of the budget's indexes, which count themselves and their pages.
    pub(crate) nodes: Arc<SharedNodes>,
    page_bytes: u64,
    /// The number of live [readers](crate::LogReader).
    readers: Counter,
}

impl Overhead {
    /// Creates the counters for pages of `V`.
    pub(crate) fn new<V>() -> Self {
        Self { nodes: Arc::default(), page_bytes: Linked::<Entry<V>>::BYTES, readers: Counter::default() }
    }

    /// Returns the overhead that counts against the budget. `inserters` loads their number.
    #[inline]
    pub(crate) fn charged(&self, inserters: impl FnOnce() -> u64) -> u64 {
        let Usage { pages, nodes } = self.nodes.usage();
        if self.bytes(pages, nodes) <= FREE_BYTES {
            return 0;
        }

        // Each handle may keep a page linked, with its own nodes and with the heads above them. Eviction cannot free
        // those, so charging them could stop all caching.
        let handles = inserters() + self.readers.get();
        let pages = pages.saturating_sub(handles);
        let nodes = nodes.saturating_sub(handles * NODES_PER_PAGE);
        self.bytes(pages, nodes.min(pages * NODES_PER_PAGE)).saturating_sub(FREE_BYTES)
    }

    #[inline]
    fn bytes(&self, pages: u64, nodes: u64) -> u64 {
        pages * self.page_bytes + nodes * NODE_BYTES
    }

    pub(crate) fn reader_came(&self) {
        self.readers.add(1);
    }

    pub(crate) fn reader_went(&self) {
        self.readers.add(1_u64.wrapping_neg());
    }
}
