//! Page, node and pool sizes. They are small under loom, so that models reach the boundary cases.

/// The base-2 logarithm of the number of slots in a page.
pub(crate) const PAGE_BITS: u32 = if cfg!(loom) { 2 } else { 6 };

/// The number of slots in a page.
pub(crate) const PAGE_SLOTS: u32 = 1 << PAGE_BITS;

/// The base-2 logarithm of the number of child words in an index node.
pub(crate) const NODE_BITS: u32 = if cfg!(loom) { 2 } else { 6 };

/// The maximum number of chunks in a pool.
pub(crate) const CHUNKS: usize = if cfg!(loom) { 4 } else { 104 };

/// The base-2 logarithm of the number of equally sized chunks that a pool allocates before doubling the size.
pub(crate) const ALIKE_BITS: u32 = if cfg!(loom) { 0 } else { 2 };

/// The reader count in a page word at which further readers take an owned reference instead.
pub(crate) const MOST_COUNTED: u64 = if cfg!(loom) { 2 } else { 1 << 13 };

/// The base-2 logarithm of the number of leaves to which an index has shortcuts.
pub(crate) const HINT_BITS: u32 = if cfg!(loom) { 0 } else { 4 };

/// The number of lanes among which the index divides the regions of a ledger. A power of two.
pub(crate) const LANES: i64 = if cfg!(loom) { 2 } else { 16 };

/// The number of groups among which an [edge search](crate::edge) divides the ledgers.
pub(crate) const LEDGER_GROUPS: usize = if cfg!(loom) { 2 } else { 32 };
