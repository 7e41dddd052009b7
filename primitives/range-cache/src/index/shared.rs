//! The pools of nodes and the counts of memory that the indexes of one budget share.
//!
//! A pool never frees a node. With pools of their own, many caches would each retain their peak, long after their
//! entries have been evicted.

use crossbeam_utils::CachePadded;
use folio_sync::Counter;
use folio_sync::atomic::{AtomicU32, Ordering};

use super::node::Node;
use super::pool::{Pool, high, low};

/// The memory of one node, in bytes.
pub(crate) const NODE_BYTES: u64 = size_of::<Node>() as u64;

/// See the [module documentation](self). All indexes that share one must store the same type.
pub(crate) struct SharedNodes {
    pub(super) heads: Pool<Node>,
    pub(super) leaves: Pool<Node>,
    /// The [`Usage`], with the pages in the upper half. Neither half underflows, because a reservation keeps a page or
    /// a node linked until it has been counted.
    linked: CachePadded<Counter>,
    next_index_id: AtomicU32,
}

/// What the indexes have linked.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    /// The number of pages, including overflow pages.
    pub(crate) pages: u64,
    pub(crate) nodes: u64,
}

impl Default for SharedNodes {
    fn default() -> Self {
        Self {
            heads: Pool::new(),
            leaves: Pool::new(),
            linked: CachePadded::default(),
            next_index_id: AtomicU32::new(0),
        }
    }
}

impl SharedNodes {
    pub(super) fn new_index_id(&self) -> u32 {
        // Relaxed: IDs need only be distinct.
        self.next_index_id.fetch_add(1, Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn usage(&self) -> Usage {
        let linked = self.linked.get();
        Usage { pages: high(linked).into(), nodes: low(linked).into() }
    }

    /// Counts linked pages, or unlinked ones if `change` is negative.
    #[inline]
    pub(super) fn count_pages(&self, change: i64) {
        self.linked.add((change << u32::BITS).cast_unsigned());
    }

    /// Counts linked nodes, or unlinked ones if `change` is negative.
    pub(super) fn count_nodes(&self, change: i64) {
        self.linked.add(change.cast_unsigned());
    }
}
